internal import Addressing
internal import LeaseLedger

/// Brings a site back whose router or provider has spoilt its UDP flows, although new flows would pass.
///
/// A router that has forwarded a flow before its NAT rule was loaded never translates that flow, and every retry keeps it
/// alive. So while a node behind NAT reaches no public peer, it pings one from a spare port now and then.
/// If that is answered and the usual port still is not, the node sends nothing to that peer until the flow has expired.
struct FlowRenewal: Sendable {
    struct Target: Equatable, Sendable {
        let node: NodeID
        let endpoint: Endpoint
    }

    enum Effect: Equatable {
        case pingFromSparePort(Target)
        /// Probe from the usual port.
        case probe(Target)
        /// `silenced` has changed for this peer.
        case changed(NodeID)
    }

    private enum State: Sendable {
        case waiting
        /// The spare port has been answered. After an ordinary outage, one of these probes is answered too.
        case comparing(Target, probesLeft: Int)
        case silent(Target)
    }

    /// Nil while the node is known to reach a public peer.
    private(set) var nextDeadline: Instant?
    private var state = State.waiting
    private var pings = 0

    private static let pingPauses = Backoff(first: .seconds(15), limit: .seconds(60))
    private static let probes = 5
    private static let probePause = Duration.seconds(2)
    /// Linux remembers a flow for at most 180 seconds.
    private static let silence = Duration.seconds(200)

    /// The peer to whose endpoint nothing may be sent.
    var silenced: Target? { if case .silent(let target) = state { target } else { nil } }

    /// A path is lost, or none has been proven yet.
    mutating func noteDoubt(_ now: Instant) { nextDeadline = nextDeadline ?? now + Self.pingPauses.first }

    /// The usual port reaches a public peer.
    mutating func noteContact() -> [Effect] {
        let changed = silenced.map { [Effect.changed($0.node)] } ?? []
        self = FlowRenewal()
        return changed
    }

    mutating func noteAnswerAtSparePort(from target: Target, _ now: Instant) {
        guard case .waiting = state, nextDeadline != nil else { return }
        state = .comparing(target, probesLeft: Self.probes)
        nextDeadline = now
    }

    /// Call this at the deadline, if the node still reaches no public peer.
    /// - Parameter targets: the public peers.
    mutating func advance(among targets: [Target], _ now: Instant) -> [Effect] {
        switch state {
        case .waiting:
            pings += 1
            nextDeadline = targets.isEmpty ? nil : now + Self.pingPauses.delay(after: pings)
            return targets.isEmpty ? [] : [.pingFromSparePort(targets[pings % targets.count])]
        case .comparing(let target, let probesLeft) where probesLeft > 0:
            state = .comparing(target, probesLeft: probesLeft - 1)
            nextDeadline = now + Self.probePause
            return [.probe(target)]
        case .comparing(let target, _):
            state = .silent(target)
            nextDeadline = now + Self.silence
            return [.changed(target.node)]
        case .silent(let target):
            state = .waiting
            nextDeadline = now + Self.pingPauses.limit
            return [.changed(target.node), .probe(target)]
        }
    }
}
