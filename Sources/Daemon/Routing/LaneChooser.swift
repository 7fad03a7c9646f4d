internal import Addressing
internal import DataPath
internal import LeaseLedger

/// Chooses between the plain route and the tunnels for each neighbour, so that both ends of a pair choose alike.
///
/// While the peer's feltd runs, `RouteTrial` decides by round trips, which count only while `PlainRouteProof` passes.
/// While it is stopped, this node takes the lane that `LaneSurvey` finds.
struct LaneChooser: Sendable {
    struct Target: Hashable, Sendable {
        var trial: RouteTrial.Target
        /// Whether the plain route must pass `PlainRouteProof`. False with --direct-routing alone, where the operator
        /// vouches for the link.
        var needsProof: Bool
        /// Whether the peer is live, and this instance has heard from its feltd.
        var isRunning: Bool
    }

    enum Input {
        /// The current targets. Targets outside the scope stay. `initial`: the state of a route that is not known yet.
        case targets([NodeID: Target], initial: PlainRouteState, among: PeerScope = .all)
        /// Test the route to one peer now, or to all.
        case retest(NodeID?)
        /// The path in use carries nothing, and an encrypted tunnel is ready.
        case blocked(NodeID)
        case received(Probe, from: Endpoint)
        /// The peer's kernel has answered. `lane`: the state that corresponds to the interface on which the answer
        /// arrived. Nil if unknown.
        case answered(KernelProbe, lane: PlainRouteState?)
        case notSent(KernelProbe)
        case tick
    }

    enum Effect {
        case send(Probe, to: NodeID, at: Endpoint)
        case sendToKernel(KernelProbe)
        case changed(NodeID, from: PlainRouteState, to: PlainRouteState)
    }

    private let nodeID: NodeID
    private var trial: RouteTrial
    private var proof = PlainRouteProof()
    private var survey = LaneSurvey()
    private var targets: [NodeID: Target] = [:]
    private var initial = PlainRouteState.unproven
    private var effects: [Effect] = []

    /// - Parameter states: the choices that an earlier instance has left in the kernel.
    init(nodeID: NodeID, states: [IPv4Block: PlainRouteState], seed: UInt64) {
        self.nodeID = nodeID
        trial = RouteTrial(nodeID: nodeID, states: states, seed: seed)
    }

    /// The state of each plain route, by the peer's subnet.
    var states: [IPv4Block: PlainRouteState] { trial.states }

    var nextDeadline: Instant? {
        [trial.nextDeadline, proof.nextDeadline, survey.nextDeadline].lazy.compactMap(\.self).min()
    }

    mutating func handle(_ input: Input, at now: Instant) -> [Effect] {
        switch input {
        case .targets(let new, let initial, let scope):
            if let nodes = scope.nodes, nodes.allSatisfy({ targets[$0] == new[$0] }) { break }
            for node in scope.nodes ?? Set(targets.keys).union(new.keys) { targets[node] = new[node] }
            self.initial = initial
            feedTrial(.targets(targets.mapValues(\.trial), initial: initial), now)
            feedProof(.targets(targets.filter { $0.value.needsProof && $0.value.trial.isLive }.mapValues(\.trial)), now)
            feedSurvey(.targets(targets.filter { !$0.value.isRunning }.mapValues(\.trial)), now)
        case .retest(let node):
            feedTrial(.retest(node), now)
            feedProof(.retest(node), now)
        case .blocked(let node): feedTrial(.blocked(node), now)
        case .received(let probe, let source):
            if !probe.isAnswer { send(probe.answer(by: nodeID), to: probe.sender, at: source) }
            if probe.lane == .plain, !mayUsePlainRoute(to: probe.sender) {
                // Repeats this node's proof, because a probe on the plain route shows that the peer's has passed.
                feedProof(.retest(probe.sender), now)
            } else {
                feedTrial(.received(probe), now)
            }
        case .answered(let probe, _) where probe.expires: feedProof(.answered(probe), now)
        case .answered(let probe, let lane): if let lane { feedSurvey(.answered(probe, lane: lane), now) }
        case .notSent(let probe): feedProof(.notSent(probe), now)
        case .tick:
            feedProof(.tick, now)
            feedTrial(.tick, now)
            feedSurvey(.tick, now)
        }
        defer { effects = [] }
        return effects
    }

    /// Whether probes may take the plain route. A route that an earlier instance has chosen stays until a test fails.
    private func mayUsePlainRoute(to node: NodeID) -> Bool {
        guard let target = targets[node] else { return false }
        guard target.needsProof else { return true }
        return proof.verdict(for: node) ?? (states[target.trial.subnet] ?? initial).isInUse
    }

    private mutating func send(_ probe: Probe, to node: NodeID, at endpoint: Endpoint) {
        if probe.lane != .plain || mayUsePlainRoute(to: node) { effects.append(.send(probe, to: node, at: endpoint)) }
    }

    private mutating func feedTrial(_ input: RouteTrial.Input, _ now: Instant) {
        for effect in trial.handle(input, at: now) {
            switch effect {
            case .send(let probe, let node, let endpoint): send(probe, to: node, at: endpoint)
            case .changed(let node, let previous, let state): effects.append(.changed(node, from: previous, to: state))
            }
        }
    }

    private mutating func feedProof(_ input: PlainRouteProof.Input, _ now: Instant) {
        for effect in proof.handle(input, at: now) {
            switch effect {
            case .send(let probe): effects.append(.sendToKernel(probe))
            case .changed(let node): feedTrial(.restart(node), now)
            }
        }
    }

    private mutating func feedSurvey(_ input: LaneSurvey.Input, _ now: Instant) {
        for effect in survey.handle(input, at: now) {
            switch effect {
            case .send(let probe): effects.append(.sendToKernel(probe))
            case .found(let node, let subnet, let state): feedTrial(.follow(node, subnet, state), now)
            }
        }
    }
}
