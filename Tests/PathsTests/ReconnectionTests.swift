import Addressing
import LeaseLedger
import Testing

@testable import Paths

/// A site whose only peer is a server.
@Suite struct ReconnectionTests {
    private let server = NodeID.node(2)
    private var peers: PeerPaths
    private var reconnection = Reconnection(movedPorts: [:])
    private var random = SplitMix64(seed: 1)

    init() throws { peers = try PeerPaths(of: .site(1), .server(2)) }

    /// Counts the calls until this second.
    private mutating func calls(until second: Int) -> (probes: Int, sparePings: Int) {
        var counts = (probes: 0, sparePings: 0)
        while let now = reconnection.nextDeadline, now < start + .seconds(second) {
            let round = reconnection.advance(among: peers, now, using: &random)
            counts.probes += round.probes.count
            counts.sparePings += round.effects.count
        }
        return counts
    }

    private mutating func answerAtSparePort(from endpoint: Endpoint, times: Int) -> [PathTable.Effect] {
        (0..<times).flatMap { _ in
            reconnection.noteAnswer(atSparePort: 40_000, by: server, from: endpoint, among: peers, start)
        }
    }

    @Test mutating func `a site that is cut off calls eagerly for three minutes, and then every four seconds`() {
        reconnection.start(isBehindNAT: true, start)
        #expect(calls(until: 181) == (probes: 90, sparePings: 22))
        #expect(calls(until: 341) == (probes: 30, sparePings: 10))
    }

    @Test mutating func `the calls end with a path to a public peer, and the next outage begins eagerly`() {
        reconnection.start(isBehindNAT: true, start)
        _ = calls(until: 600)
        var connected = peers
        connected.reach(server, on: .direct(.open(2)))
        _ = reconnection.advance(among: connected, start + .seconds(604), using: &random)
        #expect(reconnection.nextDeadline == nil)
        reconnection.noteLoss(of: server, among: peers, start + .seconds(700))
        #expect(calls(until: 721).probes == 10)
    }

    @Test mutating func `a server that loses a peer calls nobody`() throws {
        reconnection.start(isBehindNAT: false, start)
        reconnection.noteLoss(of: server, among: try PeerPaths(of: .server(1), .server(2)), start)
        #expect(reconnection.nextDeadline == nil)
    }

    @Test mutating func `answers at a spare port move the flow, but only those from the peer's endpoint`() {
        #expect(answerAtSparePort(from: .open(9), times: 5) == [])
        #expect(reconnection.nextDeadline == nil)
        #expect(answerAtSparePort(from: .open(2), times: 5) == [.portMoved(.open(2), to: 40_000)])
        #expect(reconnection.movedPorts == [.open(2): 40_000])
    }

    @Test mutating func `a moved port outlasts the end of an outage, but not its peer`() {
        reconnection = Reconnection(movedPorts: [.open(2): 40_000])
        peers.reach(server, on: .direct(.open(2)))
        reconnection.start(isBehindNAT: true, start)
        _ = calls(until: 300)
        #expect(reconnection.movedPorts == [.open(2): 40_000])
        peers.remove(server)
        _ = calls(until: 900)
        #expect(reconnection.movedPorts == [:])
    }

    @Test mutating func `failed searches try at most three new flows at once`() {
        let pings = (0..<10).flatMap { _ in
            reconnection.tryNewFlows(to: server, relaysSuffice: false, among: peers, start)
        }
        #expect(pings.count == 3)
    }

    @Test mutating func `no new flow is tried at an endpoint where another peer answers`() {
        peers.add(.site(3), stored: nil)
        peers.reach(.node(3), on: .direct(.open(2)))
        #expect(reconnection.tryNewFlows(to: server, relaysSuffice: false, among: peers, start) == [])
    }
}
