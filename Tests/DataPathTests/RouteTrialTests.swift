import Addressing
import LeaseLedger
import TestSeed
import Testing

@testable import DataPath

@Suite struct RouteTrialTests {
    /// Machines on one link, on virtual time.
    final class Link {
        var trials: [RouteTrial]
        var carries: (Lane, _ from: Int, _ to: Int) -> Bool = { _, _, _ in true }
        var probes = 0
        var fallbacks = 0
        private let initial: PlainRouteState
        private var now = Instant.zero

        init(_ count: Int, _ initial: PlainRouteState) {
            self.initial = initial
            trials = (0..<count).map { RouteTrial(nodeID: Network.id($0), seed: testSeed &+ UInt64($0)) }
            for node in 0..<count {
                var targets: [NodeID: RouteTrial.Target] = [:]
                for peer in 0..<count where peer != node {
                    targets[Network.id(peer)] = .init(
                        subnet: Network.subnet(peer), endpoint: Endpoint(address: .unspecified, port: 1))
                }
                feed(node, .targets(targets, initial: initial))
            }
        }

        func state(_ node: Int, _ peer: Int) -> PlainRouteState { trials[node].states[Network.subnet(peer)] ?? initial }
        var pair: [PlainRouteState] { [state(0, 1), state(1, 0)] }

        func run(seconds: Int) {
            let end = now + .seconds(seconds)
            while let due = trials.compactMap(\.nextDeadline).min(), due <= end {
                now = max(now, due)
                for node in trials.indices where trials[node].nextDeadline == due { feed(node, .tick) }
            }
            now = end
        }

        func feed(_ node: Int, _ input: RouteTrial.Input) {
            for effect in trials[node].handle(input, at: now) {
                switch effect {
                case .send(let probe, let peer, _): send(probe, from: node, to: Int(peer.bits))
                case .changed(_, _, let state): if state == .unproven { fallbacks += 1 }
                }
            }
        }

        private func send(_ sent: Probe, from node: Int, to peer: Int) {
            probes += 1
            guard let probe = Probe(sent.bytes), let lane = probe.lane, lane == .plain || state(node, peer) != .works,
                carries(lane, node, peer)
            else { return }
            if !probe.isAnswer { send(probe.answer(by: Network.id(peer)), from: peer, to: node) }
            feed(peer, .received(probe))
        }
    }

    @Test(arguments: [PlainRouteState.works, .unproven], [false, true])
    func `both ends leave a plain route that fails, and return to it`(initial: PlainRouteState, oneWay: Bool) {
        let link = Link(2, initial)
        link.run(seconds: 1)
        #expect(link.pair == [.works, .works])
        link.carries = { lane, from, _ in lane == .tunnel || oneWay && from == 0 }
        link.run(seconds: 7)
        #expect(link.pair == [.unproven, .unproven])
        link.probes = 0
        link.run(seconds: 3_600)
        #expect(link.probes < 1_500 && link.fallbacks == 2)
        link.carries = { _, _, _ in true }
        link.run(seconds: 13)
        #expect(link.pair == [.works, .works])
    }

    @Test func `a plain route stays while the tunnel answers no better`() {
        let link = Link(2, .works)
        link.carries = { _, _, _ in false }
        link.run(seconds: 600)
        link.carries = { _, _, _ in true }
        link.run(seconds: 11)
        #expect(link.pair == [.works, .works] && link.fallbacks == 0)
    }

    @Test func `loss on both lanes does not make a pair change back and forth`() {
        let link = Link(2, .unproven)
        var random = SplitMix64(seed: testSeed)
        link.carries = { _, _, _ in Int.random(in: 0..<10, using: &random) > 0 }
        link.run(seconds: 3_600)
        #expect(link.fallbacks == 0 && !link.pair.contains(.unproven))
    }

    @Test func `one failed route has the machine's others tested, and no other pair changes`() {
        let link = Link(16, .unproven)
        link.run(seconds: 1)
        link.carries = { lane, from, _ in lane == .tunnel || from != 0 }
        link.feed(0, .retest(Network.id(1)))
        link.run(seconds: 10)
        #expect((1..<16).allSatisfy { link.state(0, $0) == .unproven && link.state($0, 0) == .unproven })
        #expect(link.fallbacks == 30)
    }

    @Test func `an answer with another number proves nothing`() {
        let link = Link(2, .unproven)
        link.feed(0, .received(Probe(sender: Network.id(1), number: 7, isAnswer: true, lane: .plain)))
        #expect(link.state(0, 1) == .unproven)
    }
}
