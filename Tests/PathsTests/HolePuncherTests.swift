import Addressing
import LeaseLedger
import Testing

@testable import Paths

@Suite struct HolePuncherTests {
    private let peer = NodeID.node(2)
    private var peers: PeerPaths
    private var searches = HolePuncher()
    private var random = SplitMix64(seed: 1)
    private var now = start

    /// Two sites and three servers, of which this site reaches all.
    init() throws {
        peers = try PeerPaths(of: .site(1), .site(2), .server(3), .server(4), .server(5))
        for server: UInt8 in 3...5 { peers.reach(.node(server), on: .direct(.open(server))) }
        _ = peers.noteReported([.router(2)], of: peer)
        searches.restart(peer, start)
    }

    /// Waits until the search is due.
    private mutating func step() throws -> HolePuncher.Step {
        searches.reschedule(now)
        now = try #require(searches.nextDeadline)
        return searches.step(for: peer, among: peers, now)
    }

    /// Plays one search to its end, and returns its rounds.
    private mutating func search() throws -> [(paths: [Path], members: [NodeID])] {
        var rounds: [(paths: [Path], members: [NodeID])] = []
        while rounds.count < 20, case .probe(let paths, let members) = try step() { rounds.append((paths, members)) }
        return rounds
    }

    @Test mutating func `without a path, five rounds probe every candidate, and try the relays in turn`() throws {
        let rounds = try search()
        #expect(rounds.map(\.paths) == Array(repeating: [.direct(.lan(2)), .direct(.router(2))], count: 5))
        #expect(rounds.map(\.members.count) == [2, 1, 2, 1, 2])
        #expect(Set(rounds.prefix(2).flatMap(\.members)) == [.node(3), .node(4), .node(5)])
    }

    @Test mutating func `once a relay has introduced the two, three rounds probe only the direct paths`() throws {
        peers.reach(peer, on: .relayed(by: .node(3)))
        searches.noteIntroduction(to: peer, relaySuffices: true)
        #expect(try search().map(\.members) == [[], [], []])
    }

    @Test mutating func `a path through NAT leaves one round, for the address in the peer's record`() throws {
        peers.reach(peer, on: .direct(.router(2)))
        _ = peers.noteSeen(at: .router(1), by: peer)
        #expect(try step() == .probe([.direct(.lan(2))], through: []))
        #expect(try step() == .exhausted)
    }

    @Test mutating func `the best path is probed until the peer has said where it sees this node`() throws {
        let server = NodeID.node(3)
        searches.restart(server, now)
        #expect(searches.step(for: server, among: peers, now) == .probe([.direct(.open(3))], through: []))
        _ = peers.noteSeen(at: .router(1), by: server)
        #expect(searches.step(for: server, among: peers, now) == .done)
        #expect(!searches.contains(server))
    }

    @Test mutating func `an idle path is searched only on this machine's LAN`() throws {
        try peers.becomeMetered(contact: .node(3))
        #expect(try step() == .done)
        var neighbour = NodeRecord.site(2).withPauses
        neighbour.endpoint.address = try AnyIPAddress(parsing: "192.168.1.7")
        _ = peers.update(neighbour)
        searches.restart(peer, now)
        #expect(try step() == .probeLAN([.direct(neighbour.endpoint)]))
    }

    @Test mutating func `a path may become idle after the last round of a search`() throws {
        _ = try search()
        try peers.becomeMetered(contact: .node(3))
        var neighbour = NodeRecord.site(2).withPauses
        neighbour.endpoint.address = try AnyIPAddress(parsing: "192.168.1.7")
        _ = peers.update(neighbour)
        #expect(try step() == .probeLAN([.direct(neighbour.endpoint)]))
    }

    @Test mutating func `the pause between searches doubles up to its limit`() throws {
        for longest in [1.0, 2, 4, 8, 16, 32, 60, 60] {
            _ = try search()
            searches.pause(peer, among: peers, now, using: &random)
            searches.reschedule(now)
            let pause = try #require(searches.nextDeadline) - now
            #expect((0.75 * longest...longest).contains(pause.inSeconds))
        }
    }

    /// Otherwise two nodes could keep starting each other's.
    @Test mutating func `a search is brought forward only four seconds after the last one began`() throws {
        for _ in 0..<3 {
            _ = try search()
            searches.pause(peer, among: peers, now, using: &random)
        }
        // Five rounds take three seconds while the round trip is unknown.
        let began = now + .seconds(-3)
        for (milliseconds, expected) in [(3_999, []), (4_000, [peer])] {
            let time = began + .milliseconds(milliseconds)
            searches.bringForward(peer, among: peers, time)
            #expect(searches.takeDue(time) == expected)
        }
    }

    @Test mutating func `only 16 of many searches take their round at once, and the others follow soon`() {
        for number: UInt8 in 10..<100 { searches.restart(.node(number), start) }
        #expect(searches.takeDue(start).count == 16)
        searches.reschedule(start)
        #expect(searches.nextDeadline == start + .milliseconds(20))
    }
}
