import Testing

@testable import Agent

@Suite struct WriteQueueTests {
    @Test func `a reader that stalls gets what fits, then the number of lost messages, then new ones`() {
        let (lines, hasStalled, goesOn) = (LineLog(), Semaphore(), Semaphore())
        let queue = WriteQueue(maxBytes: 3) { message in
            if message == "first" {
                hasStalled.signal()
                goesOn.wait()
            }
            lines.add(message)
        }
        queue.append("first")
        hasStalled.wait()
        for number in 1...1_000 { queue.append("\(number)") { "\($0) dropped" } }
        queue.flush(within: .milliseconds(20))
        #expect(!queue.isIdle)
        goesOn.signal()
        queue.flush(within: .seconds(30))
        queue.append("last")
        queue.flush(within: .seconds(30))
        #expect(lines.all == ["first", "1", "2", "3", "997 dropped", "last"])
    }
}
