internal import Addressing
internal import DataPath
internal import LeaseLedger

/// Knows which paths through NAT are *quiet*: they work, and for three minutes no container has used them and nothing
/// about them has changed.
///
/// Only WireGuard's counters show the containers' packets. They include feltd's own probes, so a reading around a probe
/// says nothing. Nor does the reading in which a probe leaves that has waited for a handshake.
struct QuietWatch: Sendable {
    enum Effect: Equatable {
        case quiet(NodeID, Bool)
        /// Containers' packets have passed since the last reading.
        case used(NodeID, since: TrafficCounters?)
    }

    private struct Peer {
        var counters: TrafficCounters?
        var probedAt: Instant?
        /// Whether the counters have yet to show the last probe that this node has sent.
        var hasWaitingProbe = false
        /// When the path was last used or changed. Nil while it is quiet.
        var activeAt: Instant?
    }

    private var peers: [NodeID: Peer] = [:]
    /// By the address at which they are probed.
    private var owners: [AnyIPAddress: NodeID] = [:]
    private var readAt = Instant.zero

    private static let quietTime = Duration.seconds(180)
    /// How long a probe can cause handshakes. Its keepalive follows after ten seconds, and may renew the session. If that
    /// or the answer is lost, WireGuard begins a handshake after 15 seconds, and repeats it every five.
    private static let handshakeTime = Duration.seconds(40)

    var isEmpty: Bool { peers.isEmpty }

    /// - Parameter nodes: the peers in the scope whose paths may become quiet, and the addresses at which they are probed.
    mutating func watch(_ nodes: [NodeID: AnyIPAddress], among scope: PeerScope = .all, at now: Instant) -> [Effect] {
        var effects: [Effect] = []
        for node in (scope.nodes ?? Set(peers.keys)).sorted() where nodes[node] == nil {
            if let ended = peers.removeValue(forKey: node), ended.activeAt == nil {
                effects.append(.quiet(node, false))
            }
        }
        owners = owners.filter { !scope.contains($0.value) }
        owners.merge(nodes.map { ($0.value, $0.key) }, uniquingKeysWith: min)
        for node in nodes.keys where peers[node] == nil { peers[node] = Peer(activeAt: now) }
        return effects
    }

    mutating func noteProbe(of node: NodeID, at now: Instant) { peers[node]?.probedAt = now }

    mutating func noteProbe(to address: AnyIPAddress, at now: Instant) {
        guard let node = owners[address] else { return }
        peers[node]?.probedAt = now
        peers[node]?.hasWaitingProbe = true
    }

    mutating func noteChange(of node: NodeID, at now: Instant) -> [Effect] {
        guard let peer = peers[node] else { return [] }
        peers[node]?.activeAt = now
        return peer.activeAt == nil ? [.quiet(node, false)] : []
    }

    /// - Parameters:
    ///   - isTesting: whether a probe awaits its answer. It may still wait for a handshake, and is counted only then.
    ///   - outcome: that of the path's last test.
    mutating func follow(
        _ countersOf: (NodeID) -> TrafficCounters?, at now: Instant, isTesting: (NodeID) -> Bool = { _ in false },
        outcome: (NodeID) -> ProbeOutcome?
    ) -> [Effect] {
        var effects: [Effect] = []
        for (node, peer) in peers.sorted(by: { $0.key < $1.key }) {
            let counters = countersOf(node)
            peers[node]?.counters = counters
            if let counters, let previous = peer.counters, Self.hasData(counters.sent &- previous.sent) {
                peers[node]?.hasWaitingProbe = false
            }
            if let counters, !isTesting(node), wasUsed(peer, counters, now) {
                effects += noteChange(of: node, at: now) + [.used(node, since: peer.counters)]
            } else if let outcome = outcome(node), !outcome.hasPassed {
                effects += noteChange(of: node, at: now)
            } else if let activeAt = peer.activeAt, now - activeAt >= Self.quietTime, outcome(node) != nil {
                peers[node]?.activeAt = nil
                effects.append(.quiet(node, true))
            }
        }
        readAt = now
        return effects
    }

    private func wasUsed(_ peer: Peer, _ counters: TrafficCounters, _ now: Instant) -> Bool {
        // The kernel may count a probe a moment after feltd has sent it.
        guard let previous = peer.counters, peer.probedAt.map({ $0 + .seconds(1) < readAt }) ?? true,
            counters.sent >= previous.sent, counters.received >= previous.received
        else { return false }
        let (sent, received) = (counters.sent - previous.sent, counters.received - previous.received)
        let (initiation, response) = (TrafficCounters.initiation, TrafficCounters.response)
        if let probedAt = peer.probedAt, now - probedAt < Self.handshakeTime {
            return Self.hasData(received) || Self.hasData(sent) && !peer.hasWaitingProbe
        }
        // On a dead path, the attempts at a handshake are all that shows of the containers' packets.
        return Self.hasData(sent, besides: [response]) || Self.hasData(received, besides: [initiation, response])
    }

    /// What one side sends of a handshake. It sends both messages if two handshakes cross.
    private static let handshakes = [
        TrafficCounters.initiation, TrafficCounters.response, TrafficCounters.initiation + TrafficCounters.response,
    ]

    /// Whether the bytes are more than one of these handshake messages and two keepalives.
    private static func hasData(_ bytes: UInt64, besides handshakes: [UInt64] = handshakes) -> Bool {
        let keepalive = TrafficCounters.keepalive
        return !([0] + handshakes).contains { [$0, $0 + keepalive, $0 + 2 * keepalive].contains(bytes) }
    }
}
