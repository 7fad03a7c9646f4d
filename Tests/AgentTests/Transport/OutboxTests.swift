import Addressing
import LeaseLedger
import Testing

@testable import Agent

@Suite struct OutboxTests {
    private let destinations: [Outbox.Destination] =
        (1...3).map { .peer(Endpoint(address: .v4(IPv4Address(bits: $0)), port: 8473)) } + [
            .device(from: IPv4Address(bits: 1))
        ]

    /// - Returns: the datagrams of each call of sendmsg.
    private func calls(_ datagrams: [(to: Int, bytes: [UInt8])], in outbox: inout Outbox) -> [(
        to: Int, datagrams: [[UInt8]]
    )] {
        for (place, bytes) in datagrams { bytes.withUnsafeBytes { outbox.add($0, for: destinations[place]) } }
        var calls: [(to: Int, datagrams: [[UInt8]])] = []
        outbox.drain { segments, destination in
            calls.append(
                (destinations.firstIndex(of: destination) ?? -1, (0..<segments.count).map { Array(segments[$0]) }))
        }
        return calls
    }

    @Test(arguments: [
        ([100, 100, 100], [3]), ([100, 100, 40, 40, 100], [3, 1, 1]), ([40, 100, 100], [1, 2]), ([0], []),
        (Array(repeating: 10, count: 70), [64, 6]), (Array(repeating: 1_472, count: 64), [44, 20]),
        ([65_527, 1], [1, 1]),
    ])
    func `datagrams share a call as far as the kernel can cut them apart`(lengths: [Int], counts: [Int]) {
        var outbox = Outbox()
        let datagrams = lengths.map { (to: 0, bytes: [UInt8](repeating: 1, count: $0)) }
        #expect(calls(datagrams, in: &outbox).map(\.datagrams.count) == counts)
    }

    @Test func `a stream and its acknowledgements need one call each`() {
        var outbox = Outbox()
        let datagrams = (0..<20).map { (to: $0 % 2, bytes: [UInt8](repeating: 1, count: [1_400, 150][$0 % 2])) }
        #expect(calls(datagrams, in: &outbox).map(\.to) == [0, 1])
    }

    @Test func `each destination gets its datagrams whole and in order, also from reused buffers`() {
        var (outbox, random) = (Outbox(), SplitMix64(seed: 1))
        for _ in 0..<100 {
            let datagrams = (0..<Int.random(in: 0...Inbox.capacity, using: &random)).map { number in
                let length = [1, 75, 150, 1_400, 1_400, 1_400, 9_000].randomElement(using: &random) ?? 1
                return (
                    to: Int.random(in: destinations.indices, using: &random),
                    bytes: [UInt8](repeating: UInt8(number), count: length)
                )
            }
            let sent = calls(datagrams, in: &outbox)
            for place in destinations.indices {
                #expect(
                    sent.filter { $0.to == place }.flatMap(\.datagrams)
                        == datagrams.filter { $0.to == place }.map(\.bytes))
            }
        }
    }
}
