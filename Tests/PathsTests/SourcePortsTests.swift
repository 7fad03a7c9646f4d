import Addressing
import LeaseLedger
import Testing

@testable import Paths

@Suite struct SourcePortsTests {
    private let node = NodeID.node(2)
    private let endpoint = Endpoint.open(2)

    @Test func `one answer at a spare port moves nothing, and its comparison ends`() {
        var ports = SourcePorts(moved: [:])
        var effects = ports.noteAnswer(atSparePort: 40_000, by: node, from: endpoint, .zero)
        for second in 0..<20 { effects += ports.advance(.zero + .seconds(second)) { _ in node } }
        #expect(effects.count == 16)
        #expect(ports.moved == [:])
        #expect(ports.nextDeadline == nil)
    }

    @Test func `a moved port is forgotten once no peer is at its endpoint`() {
        var ports = SourcePorts(moved: [endpoint: 40_000])
        ports.start(.zero)
        let effects = ports.advance(.zero + .seconds(200)) { _ in nil }
        #expect(effects == [.portMoved(endpoint, to: nil)])
        #expect(ports.nextDeadline == nil)
    }

    @Test func `the hold-down triples up to four hours, and begins anew after a flow that has lasted`() {
        var ports = SourcePorts(moved: [:])
        var now = Instant.zero
        func minutesHeldDown(afterFlowOf seconds: Int) -> Int {
            for _ in 0..<5 { _ = ports.noteAnswer(atSparePort: 40_000, by: node, from: endpoint, now) }
            for _ in 0..<seconds {
                now = now + .seconds(1)
                _ = ports.advance(now) { _ in node }
            }
            ports.noteFailedSearch(for: node, relaysSuffice: true, now)
            #expect(!ports.isHeldDown(node, at: .open(3), now))
            var minutes = 0
            while ports.isHeldDown(node, at: endpoint, now) {
                now = now + .seconds(60)
                minutes += 1
            }
            return minutes
        }
        let holdDowns = [20, 20, 120, 20, 20, 20, 121, 20].map(minutesHeldDown)
        #expect(holdDowns == [5, 15, 45, 135, 240, 240, 0, 5])
    }
}
