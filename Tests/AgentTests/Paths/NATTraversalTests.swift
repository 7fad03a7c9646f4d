import Addressing
import LeaseLedger
import Testing

@testable import Agent

/// How WireGuard finds a way across NAT, tested without a network.
@Suite struct NATTraversalTests {
    private static let own = NodeID(bits: 1)
    private static let peer = NodeID(bits: 2)
    private static let helper = NodeID(bits: 3)
    private static let relays = [NodeID(bits: 4), NodeID(bits: 5), NodeID(bits: 6)]

    /// A node behind NAT with a peer behind another router, and a member that it reaches directly.
    private struct Bench {
        var traversal = NATTraversal(nodeID: NATTraversalTests.own)
        var now = Instant(nanoseconds: 1 << 40)
        var relays = NATTraversalTests.relays
        /// What has arrived from the peer.
        var received: UInt64 = 0
        var presentEndpoint: Endpoint?

        static func endpoint(_ text: String) throws -> Endpoint {
            let parsed = try HostPort(parsing: text)
            return Endpoint(address: try AnyIPAddress(parsing: parsed.host), port: parsed.port ?? 0)
        }

        mutating func observe(after span: Duration = .zero) throws -> [NATTraversal.Effect] {
            now = now + span
            let reachable = try Self.endpoint("192.0.2.1:51820")
            let peers = [
                NATTraversal.Peer(
                    nodeID: NATTraversalTests.peer, endpoint: try Self.endpoint("10.0.0.2:51820"),
                    presentEndpoint: presentEndpoint, received: received),
                NATTraversal.Peer(
                    nodeID: NATTraversalTests.helper, endpoint: reachable, presentEndpoint: reachable, received: 100),
            ]
            return traversal.handle(.observed(peers, relays: relays), at: now)
        }

        mutating func answer(_ endpoint: Endpoint, relayed: Bool) -> [NATTraversal.Effect] {
            traversal.handle(.answered(about: NATTraversalTests.peer, relayed: relayed, endpoint), at: now)
        }

        /// Looks for the peer until the search has reached the relay.
        mutating func reachRelay() throws -> NodeID? {
            _ = try observe()
            _ = try observe(after: .milliseconds(300))
            guard case .ask(let relay, _, relayed: true) = try observe(after: .milliseconds(5_500)).first else {
                return nil
            }
            return relay
        }
    }

    @Test func `a silent peer is reached where another member sees it`() throws {
        var bench = Bench()
        #expect(try bench.observe() == [])
        #expect(bench.traversal.nextDeadline == bench.now + .milliseconds(300))
        #expect(
            try bench.observe(after: .milliseconds(300)) == [.ask(Self.helper, about: Self.peer, relayed: false)])
        let seen = try Bench.endpoint("198.51.100.7:40001")
        #expect(bench.answer(seen, relayed: false) == [.reconcile])
        #expect(bench.traversal.endpoint(of: Self.peer) == seen)
        // The handshake has succeeded: nothing more is asked, also after a long time.
        (bench.received, bench.presentEndpoint) = (148, seen)
        for _ in 0..<20 {
            #expect(try bench.observe(after: .seconds(30)) == [])
            bench.received += 32
        }
        #expect(bench.traversal.nextDeadline == nil)
    }

    @Test func `until a member knows where the peer is, it is asked again ever later`() throws {
        var bench = Bench()
        _ = try bench.observe()
        let question = NATTraversal.Effect.ask(Self.helper, about: Self.peer, relayed: false)
        for span in [300, 300, 300, 600, 1_200, 2_400] {
            #expect(try bench.observe(after: .milliseconds(span)) == [question])
            #expect(try bench.observe(after: .zero) == [])
        }
    }

    @Test func `if that fails, both nodes choose the same relay, and renew its port`() throws {
        var bench = Bench()
        let relay = try #require(try bench.reachRelay())
        var other = Bench(traversal: NATTraversal(nodeID: Self.peer))
        let peers = [
            NATTraversal.Peer(
                nodeID: Self.own, endpoint: try Bench.endpoint("10.0.0.3:51820"), presentEndpoint: nil, received: 0)
        ]
        var asked: [NATTraversal.Effect] = []
        for span in [0, 300, 5_500] {
            other.now = other.now + .milliseconds(span)
            asked = other.traversal.handle(.observed(peers, relays: Self.relays.reversed()), at: other.now)
        }
        #expect(asked == [.ask(relay, about: Self.own, relayed: true)])

        // A late answer about the former way changes nothing.
        #expect(bench.answer(try Bench.endpoint("198.51.100.7:40001"), relayed: false) == [])
        let port = try Bench.endpoint("192.0.2.9:51900")
        #expect(bench.answer(port, relayed: true) == [.reconcile])
        (bench.received, bench.presentEndpoint) = (148, port)
        #expect(try bench.observe(after: .seconds(29)) == [])
        #expect(try bench.observe(after: .seconds(1)).first == .ask(relay, about: Self.peer, relayed: true))
        #expect(bench.answer(port, relayed: true) == [])
    }

    @Test func `a peer that each member sees at another port is reached by relay as soon`() throws {
        var bench = Bench()
        _ = try bench.observe()
        _ = try bench.observe(after: .milliseconds(300))
        var asked: [NATTraversal.Effect] = []
        for port in 1...4 where asked.isEmpty {
            _ = bench.answer(try Bench.endpoint("198.51.100.7:4000\(port)"), relayed: false)
            asked = try bench.observe(after: .seconds(5)).filter {
                $0 != .ask(Self.helper, about: Self.peer, relayed: false)
            }
        }
        #expect(asked.count == 1)
    }

    @Test func `both nodes knock now and then, and stop using the relay when the packets come directly`() throws {
        var bench = Bench()
        let relay = try #require(try bench.reachRelay())
        let (port, router) = (try Bench.endpoint("192.0.2.9:51900"), try Bench.endpoint("198.51.100.7:40001"))
        _ = bench.answer(port, relayed: true)
        bench.presentEndpoint = port
        func observe() throws -> [NATTraversal.Effect] {
            bench.received += 32
            return try bench.observe(after: .seconds(30))
        }
        let keeping = NATTraversal.Effect.ask(relay, about: Self.peer, relayed: true)
        let knocking = [.invite(Self.peer), NATTraversal.Effect.ask(Self.helper, about: Self.peer, relayed: false)]
        let rounds = try (0..<8).map { _ in try observe() }
        #expect(rounds.allSatisfy { $0.first == keeping })
        #expect(rounds.map { $0.count > 1 } == [true, true, false, true, false, false, false, true])
        #expect(rounds[0].dropFirst() == knocking[...])
        #expect(bench.answer(router, relayed: false) == [.knock(Self.peer, at: router)])
        #expect(bench.traversal.handle(.invited(by: Self.peer), at: bench.now) == [knocking[1]])
        #expect(bench.traversal.endpoint(of: Self.peer) == port)
        bench.presentEndpoint = router
        for _ in 0..<30 { #expect(try observe() == []) }
        // The router forgot the way, and the kernel has gone back to the relay.
        bench.presentEndpoint = port
        #expect(try observe().first == keeping)
    }

    @Test func `a dead relay and a silent path are replaced`() throws {
        var bench = Bench()
        let relay = try #require(try bench.reachRelay())
        let port = try Bench.endpoint("192.0.2.9:51900")
        _ = bench.answer(port, relayed: true)
        (bench.received, bench.presentEndpoint) = (148, port)
        _ = try bench.observe(after: .seconds(1))
        bench.relays.removeAll { $0 == relay }
        let punching = [NATTraversal.Effect.ask(Self.helper, about: Self.peer, relayed: false)]
        #expect(try bench.observe(after: .seconds(1)) == punching)
        // Packets arrive again, and stop.
        bench.received += 32
        #expect(try bench.observe(after: .seconds(30)) == [])
        #expect(try bench.observe(after: .seconds(30)) == [])
        #expect(try bench.observe(after: .seconds(31)) == punching)
    }

    @Test func `a helper that is found later is asked at once`() throws {
        var traversal = NATTraversal(nodeID: Self.own)
        let now = Instant(nanoseconds: 1 << 40)
        let reachable = try Bench.endpoint("192.0.2.1:51820")
        func observe(after span: Int, received: UInt64) throws -> [NATTraversal.Effect] {
            let peers = [
                NATTraversal.Peer(
                    nodeID: Self.peer, endpoint: try Bench.endpoint("10.0.0.2:1"), presentEndpoint: nil, received: 0),
                NATTraversal.Peer(
                    nodeID: Self.helper, endpoint: reachable, presentEndpoint: reachable, received: received),
            ]
            return traversal.handle(.observed(peers, relays: []), at: now + .milliseconds(span))
        }
        for span in [0, 300, 600] { #expect(try observe(after: span, received: 0) == []) }
        #expect(try observe(after: 900, received: 1) == [.ask(Self.helper, about: Self.peer, relayed: false)])
    }

    @Test func `without a relay the search goes on at a low rate and never spins`() throws {
        var bench = Bench()
        bench.relays = []
        var questions = 0
        for _ in 0..<1_000 {
            questions += try bench.observe().count
            guard let due = bench.traversal.nextDeadline else {
                bench.now = bench.now + .seconds(30)
                continue
            }
            #expect(due > bench.now)
            bench.now = due
            #expect(bench.traversal.handle(.tick, at: bench.now) == [.reconcile])
        }
        #expect((900...1_000).contains(questions))
    }

    @Test func `a peer whose record names another endpoint is tried there first`() throws {
        var traversal = NATTraversal(nodeID: Self.own)
        let now = Instant(nanoseconds: 1 << 40)
        func peer(_ address: String) throws -> NATTraversal.Peer {
            NATTraversal.Peer(
                nodeID: Self.peer, endpoint: try Bench.endpoint(address), presentEndpoint: nil, received: 0)
        }
        for span in [0, 300] {
            _ = traversal.handle(.observed([try peer("10.0.0.2:1")], relays: []), at: now + .milliseconds(span))
        }
        _ = traversal.handle(
            .answered(about: Self.peer, relayed: false, try Bench.endpoint("198.51.100.7:40001")),
            at: now + .milliseconds(300))
        _ = traversal.handle(.observed([try peer("192.0.2.8:1")], relays: []), at: now + .milliseconds(400))
        #expect(traversal.endpoint(of: Self.peer) == nil)
    }
}
