internal import Addressing
package import LeaseLedger

/// Finds out whether the plain route to a peer carries packets like the containers'.
///
/// `RouteTrial`'s probes use Felt's port and the machines' own addresses. A firewall may pass only those, and a wifi
/// repeater forwards only to addresses that have sent something. So this test sends TCP and UDP to another port, at an
/// address that sends nothing, in each family that would take the route. It proves one direction. A node without this
/// proof neither sends nor answers `RouteTrial`'s probes on the plain route, so the pair uses that route only while
/// both nodes have the proof.
package struct PlainRouteProof: Sendable {
    package enum Input: Sendable {
        case targets([NodeID: RouteTrial.Target])
        /// Test the route to one peer now, or to all.
        case retest(NodeID?)
        case answered(KernelProbe)
        /// This machine had no socket for the probe. That says nothing about the route.
        case notSent(KernelProbe)
        case tick
    }

    package enum Effect: Hashable, Sendable {
        case send(KernelProbe)
        case changed(NodeID)
    }

    private struct Peer {
        let target: RouteTrial.Target
        var due: Instant
        var sentAt: Instant?
        var verdict: Bool?
        /// The unanswered probes of the current test. Empty between two tests.
        var missing: [KernelProbe] = []
        /// The attempts since the last test that passed.
        var attempts = 0
    }

    package private(set) var nextDeadline: Instant?

    private var peers: [NodeID: Peer] = [:]
    private var budget = WorkBudget(burst: 16, interval: .milliseconds(25))
    private var effects: [Effect] = []

    private static let pause = Duration.milliseconds(600)
    /// The number of attempts after which a test fails. It is high enough that a lossy link is rarely mistaken for a
    /// filter.
    private static let maxAttempts = 8

    package init() {}

    /// Whether the plain route to the peer passed its last test. Nil until the first test has ended.
    package func verdict(for node: NodeID) -> Bool? { peers[node]?.verdict }

    package mutating func handle(_ input: Input, at now: Instant) -> [Effect] {
        if let due = nextDeadline { budget.noteDelay(now - due, at: now) }
        switch input {
        case .targets(let targets):
            peers = peers.filter { targets[$0.key] == $0.value.target }
            for (node, target) in targets where peers[node] == nil { peers[node] = Peer(target: target, due: now) }
        case .retest(let node): for node in node.map({ [$0] }) ?? Array(peers.keys) { reschedule(node, now) }
        case .answered(let probe): accept(probe, now)
        case .notSent(let probe): if verdict(for: probe.node) == true { peers[probe.node]?.attempts = 0 }
        case .tick:
            let due = peers.filter { $0.value.due <= now }.map { ($0.value.due, $0.key) }.sorted { $0 < $1 }
            for (_, node) in due where budget.spend(at: now) { attempt(node, now) }
        }
        nextDeadline = peers.values.lazy.map(\.due).min().map { max($0, budget.nextStep) }
        defer { effects = [] }
        return effects
    }

    /// The time between two tests of one peer. A kernel sends each machine one ICMP error a second, after a burst of
    /// six.
    private var interval: Duration { .seconds(max(5, 2 * peers.count)) }

    private mutating func reschedule(_ node: NodeID, _ now: Instant) {
        guard let peer = peers[node] else { return }
        let minGap =
            peer.attempts == 0 ? Duration.seconds(2) : peer.attempts < Self.maxAttempts ? Self.pause : .seconds(1)
        peers[node]?.due = min(peer.due, max(now, peer.sentAt.map { $0 + minGap } ?? now))
    }

    private mutating func attempt(_ node: NodeID, _ now: Instant) {
        guard var peer = peers[node] else { return }
        if peer.attempts >= Self.maxAttempts, peer.verdict != false {
            peer.verdict = false
            effects.append(.changed(node))
        }
        // A route that has failed must pass all packets at once.
        if peer.missing.isEmpty || peer.verdict == false { peer.missing = Self.probes(for: node, peer.target) }
        effects += peer.missing.map { .send($0) }
        peer.attempts += 1
        let backoff = Backoff(first: Self.pause, limit: max(interval, .seconds(10)))
        peer.sentAt = now
        peer.due = now + backoff.delay(after: peer.attempts - Self.maxAttempts)
        peers[node] = peer
    }

    private static func probes(for node: NodeID, _ target: RouteTrial.Target) -> [KernelProbe] {
        let addresses = [.v4(target.subnet.trialAddress), target.ipv6?.target].compactMap(\.self)
        return addresses.flatMap { address in
            let destination = Endpoint(address: address, port: KernelProbe.port)
            return [.tcp, .udp].map { KernelProbe(node: node, kind: $0, destination: destination) }
        }
    }

    private mutating func accept(_ probe: KernelProbe, _ now: Instant) {
        guard var peer = peers[probe.node], let index = peer.missing.firstIndex(of: probe) else { return }
        peer.missing.remove(at: index)
        if peer.missing.isEmpty {
            if peer.verdict != true { effects.append(.changed(probe.node)) }
            peer.verdict = true
            peer.attempts = 0
            peer.due = now + interval
        }
        peers[probe.node] = peer
    }
}
