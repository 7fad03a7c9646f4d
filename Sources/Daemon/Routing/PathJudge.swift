internal import Addressing
internal import DataPath
internal import Gossip
internal import LeaseLedger
internal import Paths

/// Gives up a path that answers gossip, but does not carry the containers' encrypted packets.
///
/// A path that carries nothing is avoided, so gossip looks for a relay. A direct path that misses a probe is measured
/// with a series of probes. If its loss is high, a relay is measured the same way, and kept only if it is clearly
/// better. The peer is told, because WireGuard answers where a packet came from. An avoided path gets another chance
/// after a hold-down, which grows each time. An avoided relay is retried sooner, because it also fails while the peer
/// answers on the direct path.
struct PathJudge: Sendable {
    /// A live peer whose packets can take a relay.
    struct Target: Hashable, Sendable {
        var path: Path
        /// The direct path that was last proven.
        var direct: Path?
        /// The run nonce of the peer's feltd.
        var instance: UInt64 = 0
    }

    enum Input {
        /// The current targets. Targets outside the scope stay.
        case targets([NodeID: Target], among: PeerScope = .all)
        /// The prober has found that nothing passes.
        case blocked(NodeID)
        /// A test has passed only after some of its probes were lost.
        case missed(NodeID)
        case answered(Probe)
        /// The peer avoids its direct path for this long. Zero ends the request.
        case asked(by: NodeID, Duration)
        /// A path's policy has changed, so a measurement that had to wait may begin.
        case policyChanged
        /// This machine's underlay has changed, and with it all paths.
        case moved
        case tick
    }

    enum Effect: Equatable {
        case probe(NodeID, number: UInt64)
        /// Have gossip avoid exactly these paths.
        case avoid([Path], to: NodeID)
        case tell(NodeID, Duration)
        /// Log that a path was given up. `loss`: the percentage of round trips that were lost.
        case gaveUp(NodeID, loss: Int)
    }

    private struct Peer {
        var target: Target
        var changedAt: Instant
        var avoided: [Path] = []
        /// When `avoided` ends.
        var until: Instant?
        /// The direct path that the peer has asked this node to avoid, and when that request ends.
        var asked: (path: Path, until: Instant)?
        var holdDown = flapDamping.first
        /// The number of probes that the direct path has lost. Nil unless a relay is on trial.
        var directLoss: Int?
        /// Whether the relay on trial has failed its first series.
        var isSecondSeries = false
        /// Whether the direct path has to be measured once it is back in use.
        var isBackFromHoldDown = false
        /// The earliest time for the next series.
        var nextMeasurement = Instant.zero
        /// The end of a pause in which no path is given up, because all paths have failed alike.
        var backoffUntil = Instant.zero
        /// The earliest time at which the avoided relays are tried again.
        var nextRelayRetry = Instant.zero
        var relayBackoff = relayRetries.first
    }

    private struct Series {
        let node: NodeID
        let firstNumber: UInt64
        var sent = 0
        /// A bitmap of the probes that were answered.
        var answers: UInt64 = 0
        var due: Instant
        /// The wait for the last answer.
        var timeout = Duration.zero

        /// The most probes that were lost in a row.
        var longestGap: Int {
            var gap = 0
            var longest = 0
            for index in 0..<sent {
                gap = answers & (1 << index) == 0 ? gap + 1 : 0
                longest = max(longest, gap)
            }
            return longest
        }
    }

    private var random: SplitMix64
    private var peers: [NodeID: Peer] = [:]
    /// When each direct path was last avoided. An entry stays until the path is measured again, even across an outage
    /// of the peer.
    private var doubtedAt: [NodeID: Instant] = [:]
    /// When each direct path on demand last carried nothing. An entry stays until the path is measured again, even
    /// while the path is idle.
    private var deadAt: [NodeID: Instant] = [:]
    /// The running measurement. Only one runs at a time.
    private var series: Series?
    private var nextSeries = Instant.zero
    private var effects: [Effect] = []

    private static let flapDamping = Backoff(first: .seconds(300), limit: .seconds(4 * 3_600), factor: 3)
    private static let deadPathLifetime = Duration.seconds(7 * 86_400)
    /// The backoff for avoided relays. It is longer than two tests, so that the two nodes cannot keep triggering each
    /// other's retries.
    private static let relayRetries = Backoff(first: .seconds(30), limit: flapDamping.first)
    /// The shortest time to find a relay and measure it.
    private static let trialTime = Duration.seconds(20)
    private static let maxAvoided = 3
    private static let length = 64
    private static let minPause = Duration.milliseconds(50)
    /// A series ends early if the probes in `cleanStartMask` are all answered. After a hold-down, it also ends if the
    /// first `silentProbes` get no answer at all.
    private static let cleanStartMask: UInt64 = 0xFF
    private static let silentProbes = 20
    /// The most lost probes that are tolerated: a fifth of a series.
    private static let tolerableLoss = 12

    init(seed: UInt64) { random = SplitMix64(seed: seed) }

    private(set) var nextDeadline: Instant?

    mutating func handle(
        _ input: Input, at now: Instant, roundTrip: (NodeID) -> RoundTrip = { _ in RoundTrip() },
        policy: (NodeID) -> PathPolicy = { _ in PathUse.steady.policy }
    ) -> [Effect] {
        switch input {
        case .targets(let targets, let scope): follow(targets, among: scope, now)
        case .blocked(let node):
            // Ignores the verdict just after a change, because the test may have begun on the previous path.
            guard let peer = peers[node], now - peer.changedAt >= .seconds(3) else { break }
            giveUp(node, loss: Self.length, policy(node), now)
        case .missed(let node):
            guard let peer = peers[node], series == nil, now >= max(peer.nextMeasurement, nextSeries) else { break }
            if peer.target.path.relay == nil, peer.avoided.isEmpty, peer.asked == nil { measure(node, now) }
        case .answered(let probe): accept(probe, policy(probe.sender), now)
        case .asked(let node, let span):
            acceptAvoidRequest(node, for: min(span, Self.flapDamping.limit), policy(node), now)
        case .policyChanged: break
        case .moved:
            for node in peers.keys.sorted() where peers[node]?.until != nil { release(node, pausingFor: .zero, now) }
        case .tick:
            if let node = series?.node { series?.timeout = roundTrip(node).timeout }
            advance(policy, now)
        }
        if series == nil { measureWaiting(policy, now) }
        let ends = peers.values.lazy.flatMap { [$0.until, $0.asked?.until] }.compactMap(\.self)
        nextDeadline = [ends.min(), series?.due].compactMap(\.self).min()
        defer { effects = [] }
        return effects
    }

    private mutating func follow(_ targets: [NodeID: Target], among scope: PeerScope, _ now: Instant) {
        for node in (scope.nodes ?? Set(peers.keys)).sorted() where targets[node] == nil {
            guard let peer = peers[node] else { continue }
            if peer.until != nil || peer.asked != nil { effects.append(.avoid([], to: node)) }
            peers[node] = nil
        }
        doubtedAt = doubtedAt.filter { now - $0.value < Self.flapDamping.limit * 2 }
        deadAt = deadAt.filter { now - $0.value < Self.deadPathLifetime }
        for (node, target) in targets.filter({ peers[$0.key]?.target != $0.value }).sorted(by: { $0.key < $1.key }) {
            let previous = peers[node]?.target
            peers[node, default: Peer(target: target, changedAt: now)].target = target
            peers[node]?.changedAt = now
            if previous == nil, deadAt[node] != nil { peers[node]?.isBackFromHoldDown = true }
            if let previous, previous.instance != target.instance { noteRestart(of: node, now) }
            if let direct = target.direct, direct.endpoint?.address != previous?.direct?.endpoint?.address {
                updateAddress(of: node, to: direct, now)
            }
        }
        // Abandons the series if its path has changed or gone, so that it does not mix two paths.
        guard let node = series?.node else { return }
        let isUnchanged = peers[node].map { $0.changedAt != now } == true
        if !isUnchanged { series = nil }
    }

    /// Handles a restart of the peer, which has forgotten what the two agreed on. It sends on the direct path, and
    /// WireGuard answers there.
    private mutating func noteRestart(of node: NodeID, _ now: Instant) {
        if peers[node]?.asked != nil { endRequest(of: node) }
        if peers[node]?.until != nil { startOver(with: node, now) }
    }

    private mutating func startOver(with node: NodeID, _ now: Instant) {
        release(node, pausingFor: .zero, now)
        peers[node]?.isBackFromHoldDown = true
    }

    /// Handles a new address of the peer. Its request still holds, but this node's measurements do not.
    private mutating func updateAddress(of node: NodeID, to direct: Path, _ now: Instant) {
        guard let peer = peers[node] else { return }
        peers[node]?.asked?.path = direct
        if peer.until != nil {
            startOver(with: node, now)
        } else if peer.asked != nil {
            announce(node)
        }
    }

    private mutating func advance(_ policy: (NodeID) -> PathPolicy, _ now: Instant) {
        for (node, peer) in peers.sorted(by: { $0.key < $1.key }) {
            if let asked = peer.asked, asked.until <= now { endRequest(of: node) }
            guard let until = peer.until, until <= now else { continue }
            // A trial that times out has found no relay.
            release(node, pausingFor: peer.directLoss == nil ? .zero : .seconds(60), now)
            peers[node]?.isBackFromHoldDown = peer.directLoss == nil
        }
        guard let current = series, current.due <= now else { return }
        let isSilent = current.answers == 0 && current.sent >= Self.silentProbes
        if isSilent, peers[current.node]?.isBackFromHoldDown == true {
            return judge(current.node, lost: Self.length, policy(current.node), now)
        }
        guard current.sent < Self.length else {
            return judge(current.node, lost: Self.length - current.answers.nonzeroBitCount, policy(current.node), now)
        }
        effects.append(.probe(current.node, number: current.firstNumber &+ UInt64(current.sent)))
        series?.sent += 1
        // The first answers have time to arrive before the series counts as silent.
        let pause = max(Self.minPause, current.timeout / (Self.silentProbes - 4))
        series?.due = now + (current.sent + 1 < Self.length ? pause : max(.seconds(1), current.timeout))
    }

    // MARK: Measuring

    private mutating func measure(_ node: NodeID, _ now: Instant) {
        series = Series(node: node, firstNumber: random.next(), due: now)
    }

    /// Measures a relay on trial, or a direct path that was avoided and is back in use. The prober's single probes may
    /// pass such a path for minutes.
    private mutating func measureWaiting(_ policy: (NodeID) -> PathPolicy, _ now: Instant) {
        let waiting = peers.filter { node, peer in
            guard peer.target.path.relay == nil else { return peer.directLoss != nil }
            let isDoubted = doubtedAt[node] != nil && peer.avoided.isEmpty && now >= peer.nextMeasurement
            let isWorthMeasuring = isDoubted && policy(node).measuresLoss
            return peer.asked == nil && (peer.isBackFromHoldDown || isWorthMeasuring)
        }
        if let node = waiting.keys.min() { measure(node, now) }
    }

    private mutating func accept(_ answer: Probe, _ policy: PathPolicy, _ now: Instant) {
        guard let current = series, current.node == answer.sender else { return }
        let index = answer.number &- current.firstNumber
        guard index < current.sent else { return }
        let answers = current.answers | 1 << index
        series?.answers = answers
        // A relay is kept for a long time, so it gets the whole series.
        let isClean = answers & Self.cleanStartMask == Self.cleanStartMask && peers[current.node]?.directLoss == nil
        if isClean { judge(current.node, lost: 0, policy, now) }
    }

    private mutating func judge(_ node: NodeID, lost: Int, _ policy: PathPolicy, _ now: Instant) {
        // One long gap is an outage, as while the peer learns a new address. It does not make a path lossy.
        let gap = series?.longestGap ?? 0
        // A series lasts five timeouts, and the first timeout of a new path is long.
        let trialTime = max(Self.trialTime, (series?.timeout ?? .zero) * 16)
        let scattered = gap > Self.tolerableLoss ? lost - gap : lost
        series = nil
        nextSeries = now + .seconds(1)
        guard let peer = peers[node] else { return }
        peers[node]?.isBackFromHoldDown = false
        if peer.directLoss == nil {
            doubtedAt[node] = nil
            deadAt[node] = nil
        }
        if let directLoss = peer.directLoss {
            let isBetter = 3 * lost <= directLoss
            if !isBetter, !peer.isSecondSeries {
                // The peer may have been slow to switch, or down for a moment. A wrong verdict would last a long time.
                peers[node]?.isSecondSeries = true
                return keepAvoiding(node, for: trialTime, policy, now)
            }
            peers[node]?.directLoss = nil
            guard isBetter else { return release(node, pausingFor: lengthenHoldDown(of: node), now) }
            effects.append(.gaveUp(node, loss: 100 * directLoss / Self.length))
            keepAvoiding(node, for: lengthenHoldDown(of: node), policy, now)
        } else if lost == Self.length {
            // Gives up only a path that has failed before. Any other path may just be waiting for a handshake, which
            // the prober allows for.
            if peer.isBackFromHoldDown { giveUp(node, loss: lost, policy, now) }
        } else if scattered > Self.tolerableLoss {
            peers[node]?.directLoss = lost
            peers[node]?.isSecondSeries = false
            peers[node]?.avoided = [peer.target.path]
            keepAvoiding(node, for: trialTime, policy, now)
        } else {
            peers[node]?.nextMeasurement = now + .seconds(lost == 0 ? 0 : 15)
        }
    }

    // MARK: Avoiding

    private mutating func giveUp(_ node: NodeID, loss: Int, _ policy: PathPolicy, _ now: Instant) {
        guard let peer = peers[node], now >= peer.backoffUntil else { return }
        guard !peer.avoided.contains(peer.target.path) else {
            // No other path was found, so the relays are tried again. The peer is told, and tries them at the same time.
            if let limit = policy.maxRelayBackoff, peer.relayBackoff > limit { return }
            if let until = peer.until, retryRelays(to: node, now) { keepAvoiding(node, for: until - now, policy, now) }
            return
        }
        // If no path carries anything, the fault lies at one of the ends.
        guard peer.avoided.count < Self.maxAvoided else {
            peers[node]?.backoffUntil = now + Self.flapDamping.first
            return release(node, pausingFor: Self.flapDamping.first, now)
        }
        if series?.node == node { series = nil }
        if policy.isOnDemand, peer.target.path.relay == nil { deadAt[node] = now }
        peers[node]?.avoided.append(peer.target.path)
        peers[node]?.directLoss = nil
        effects.append(.gaveUp(node, loss: 100 * loss / Self.length))
        let remaining = peer.directLoss == nil ? peer.until.map { $0 - now } : nil
        keepAvoiding(node, for: remaining ?? lengthenHoldDown(of: node), policy, now)
    }

    /// Stops avoiding the relays, with a backoff.
    /// - Returns: whether any relay is back in use.
    private mutating func retryRelays(to node: NodeID, _ now: Instant) -> Bool {
        guard var peer = peers[node], now >= peer.nextRelayRetry else { return false }
        guard peer.avoided.contains(where: { $0.relay != nil }) else { return false }
        peer.avoided.removeAll { $0.relay != nil }
        peer.nextRelayRetry = now + peer.relayBackoff
        peer.relayBackoff = Self.relayRetries.next(after: peer.relayBackoff)
        peers[node] = peer
        return true
    }

    /// - Returns: the hold-down that begins now.
    private mutating func lengthenHoldDown(of node: NodeID) -> Duration {
        let holdDown = peers[node]?.holdDown ?? Self.flapDamping.first
        peers[node]?.holdDown = Self.flapDamping.next(after: holdDown)
        return holdDown
    }

    private mutating func keepAvoiding(_ node: NodeID, for span: Duration, _ policy: PathPolicy, _ now: Instant) {
        peers[node]?.until = now + span
        doubt(node, policy, now)
        announce(node)
        guard let peer = peers[node], peer.avoided.contains(where: { $0.relay == nil }) else { return }
        effects.append(.tell(node, span))
    }

    /// Marks the direct path for a measurement once it is back in use. A path on demand is measured only after a missed
    /// probe or a hold-down.
    private mutating func doubt(_ node: NodeID, _ policy: PathPolicy, _ now: Instant) {
        if !policy.isOnDemand { doubtedAt[node] = now }
    }

    private mutating func release(_ node: NodeID, pausingFor pause: Duration, _ now: Instant) {
        if series?.node == node { series = nil }
        peers[node]?.avoided = []
        peers[node]?.until = nil
        peers[node]?.directLoss = nil
        peers[node]?.nextMeasurement = now + pause
        peers[node]?.relayBackoff = Self.relayRetries.first
        announce(node)
        if peers[node] != nil { effects.append(.tell(node, .zero)) }
    }

    private mutating func acceptAvoidRequest(_ node: NodeID, for span: Duration, _ policy: PathPolicy, _ now: Instant) {
        guard span > .zero else { return endRequest(of: node) }
        guard let peer = peers[node] else { return }
        peers[node]?.asked = peer.target.direct.map { ($0, now + span) }
        if series?.node == node, peer.directLoss == nil { series = nil }
        doubt(node, policy, now)
        // Counts the relay as new: until now the peer's answers may have taken the direct path, also in a running test.
        if peer.target.path.relay != nil { peers[node]?.changedAt = now }
        _ = retryRelays(to: node, now)
        announce(node)
    }

    /// Ends the peer's request to avoid the direct path.
    private mutating func endRequest(of node: NodeID) {
        peers[node]?.asked = nil
        if series?.node == node, peers[node]?.directLoss == nil { series = nil }
        announce(node)
    }

    private mutating func announce(_ node: NodeID) {
        guard let peer = peers[node] else { return }
        effects.append(.avoid(peer.avoided + [peer.asked?.path].compactMap(\.self), to: node))
    }
}
