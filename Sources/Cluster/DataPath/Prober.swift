package import Addressing
package import LeaseLedger

/// Tests whether packets pass through the tunnel to each peer, and how large they may be.
///
/// A path is tested at once after a change, and slowly otherwise. One answered probe proves it. While probes are
/// missed, the two nodes compare by gossip what they see (`ReachTest`). The asked node probes in return, which also
/// opens firewalls that admit only answers. A proven path is measured now and then (`SizeSearch`).
///
/// Each path's `PathPolicy` says how often that happens. None of this work is urgent, so budgets limit it too: the
/// paths that change together are tested in turn.
package struct Prober: Sendable {
    /// A peer to whose subnet this node has a route, and that is live or has an active path that has passed. An idle
    /// path is no target. Any change starts a new test.
    package struct Target: Hashable, Sendable {
        package var subnet: IPv4Block
        /// The destination of the probes.
        package var endpoint: Endpoint
        /// Whether the peer has that address only while it has containers. Then it is asked for its report before it is
        /// probed.
        package var mayLackAddress = false
        /// Whether the packets travel in frames, which make them larger.
        package var isRelayed = false
        /// The largest packet that the tunnel takes, in bytes.
        package var mtu: Int
        /// The path's two endpoints on the underlay. Only their changes matter.
        package var underlay: [Endpoint] = []
        /// The addresses at which the two uplinks of a path on demand appear. Unlike `underlay`, they outlast idle
        /// times.
        package var uplinks: [AnyIPAddress?] = []
        /// The run nonce of the peer's feltd, for a path on demand. A peer that has restarted has lost its session, and
        /// sends nothing.
        package var instance: UInt64?

        package init(subnet: IPv4Block, endpoint: Endpoint, mtu: Int) {
            self.subnet = subnet
            self.endpoint = endpoint
            self.mtu = mtu
        }
    }

    package enum Input: Sendable {
        /// The plan or a peer's liveness has changed.
        case targetsMayDiffer
        /// Replaces the targets within the scope; the others stay. `routed` has the subnets of all peers, live or not.
        case targets([NodeID: Target], routed: Set<IPv4Block>, among: PeerScope = .all)
        /// Test and measure the path to one peer, or at an operator's request all paths that are not on demand.
        case retest(NodeID?)
        /// Test and measure one path on demand at an operator's request. The path may still be waking.
        case remeasure(NodeID)
        /// The containers' data get no answer.
        case unanswered(NodeID)
        /// A path on demand has carried enough to be worth another test.
        case busy(NodeID)
        /// A path is no longer quiet. It may have no session.
        case woke(NodeID)
        /// A probe or an answer has arrived. The daemon has already answered it if it is a question.
        case received(Probe)
        /// The peer has asked for this node's report.
        case asked(by: NodeID)
        /// The reports of both ends of the path. `there` is nil if the peer has not answered.
        case reported(NodeID, here: EndReport, there: EndReport?)
        case tick
    }

    package enum Effect: Hashable, Sendable {
        case readTargets
        case send(Probe, to: Endpoint)
        case ask(NodeID)
        /// A path that worked has missed probes.
        case invalidate(NodeID)
        /// The path has failed, or has passed after a failure.
        case changed(NodeID)
        /// A test has ended with the outcome `blocked`.
        case blocked(NodeID)
        /// A test has passed, but not with its first probe.
        case missed(NodeID)
        /// `routeMTUs` has changed. `mtu` is nil if the path has its tunnel's MTU again.
        case resized(NodeID, mtu: Int?)
    }

    private struct Peer {
        var target: Target
        let since: Instant
        var mayProbe: Bool
        var outcome: ProbeOutcome?
        /// The number in the probes. Nil while no answer is awaited.
        var number: UInt64?
        var test: ReachTest?
        var sizeSearch: SizeSearch?
        var awaitsReport = false
        var testedAt: Instant?
        /// The tests in a row without an answer. Between them, single probes find out when the path is back.
        var unansweredTests = 0
        var nextTest: Instant?
        var nextSizeSearch: Instant?
        /// The MTU of the peer's route to this node.
        var theirLimit = 0

        var isTesting: Bool { test != nil || sizeSearch != nil }

        /// Whether `pause` has passed since the last test or single probe.
        func hasPaused(for pause: Duration, _ now: Instant) -> Bool { testedAt.map { now - $0 >= pause } ?? true }
    }

    /// When a peer's next step is due. Each tick reads all turns, so they are kept apart from the large `Peer`.
    private struct Turn {
        var due: Instant
        /// Whether a change has planned the test, and it has not begun.
        var isQueued = false
    }

    /// The state of a path when its MTU was measured. Kept only for paths whose policy gives a measurement a lifetime.
    private struct Measurement {
        let uplinks: [AnyIPAddress?]
        let theirLimit: Int
        let isRelayed: Bool
        let expiry: Instant
        /// How many more tests of a busy path the measurement outlasts. Each test stands for some kilobytes of traffic,
        /// so the next search adds little.
        var testsLeft = 8
    }

    /// The MTUs of the paths that are narrower than their tunnel. They stay while a peer is down.
    package private(set) var routeMTUs: [IPv4Block: UInt32]
    /// A lower bound for the time at which the next `handle(.tick)` is due.
    package private(set) var nextDeadline: Instant?

    private let nodeID: NodeID
    private var random: SplitMix64
    private var peers: [NodeID: Peer] = [:]
    private var turns: [NodeID: Turn] = [:]
    private var heard: [NodeID: Instant] = [:]
    /// The last measurement of each path. It is kept while the path is idle.
    private var measurements: [NodeID: Measurement] = [:]
    private var readsTargetsAt: Instant?
    /// Limits the rate of all steps, so that quick answers cannot speed the probes up.
    private var steps = WorkBudget(burst: 8, interval: .microseconds(6_250))
    /// Limits the rate at which tests begin after changes. In a mass start every node has a test for every other node.
    private var queuedTests = WorkBudget(burst: 16, interval: .milliseconds(100))
    private var burst = (changes: 0, end: Instant.zero)
    private var probedOtherPeersAt: Instant?
    private var effects: [Effect] = []

    private static let maxBurstDuration = Duration.seconds(4)
    private static let shortPause = Duration.milliseconds(50)
    private static let roundLimit = Duration.seconds(1)
    /// How long a peer counts as heard after its last probe or answer.
    private static let heardWindow = Duration.seconds(4)

    /// - Parameter routeMTUs: the MTUs that an earlier instance has left in the kernel.
    package init(nodeID: NodeID, routeMTUs: [IPv4Block: UInt32] = [:], seed: UInt64) {
        self.nodeID = nodeID
        self.routeMTUs = routeMTUs
        random = SplitMix64(seed: seed)
    }

    /// The result of testing the path to the peer. Nil until the first test has ended.
    package func outcome(for node: NodeID) -> ProbeOutcome? { peers[node]?.outcome }

    /// The peers whose packets a routing rule of this machine took in the last test.
    package var divertedPaths: [NodeID] { peers.filter { $0.value.outcome == .diverted(.here) }.keys.sorted() }

    package func isTesting(_ node: NodeID) -> Bool { peers[node]?.isTesting == true }

    /// Returns a small probe for another part's test. The peer treats it like the prober's own. Nil unless the peer is
    /// a target.
    package func probe(for node: NodeID, number: UInt64) -> (probe: Probe, endpoint: Endpoint)? {
        peers[node].map { (Probe(sender: nodeID, number: number, limit: limit(to: node) ?? 0), $0.target.endpoint) }
    }

    /// The prober's part of this node's `EndReport`.
    package func heardFlags(of node: NodeID, at now: Instant) -> EndReport.Flags {
        heard.reduce(into: []) { flags, entry in
            if now - entry.value < Self.heardWindow { flags.insert(entry.key == node ? .hearsPeer : .hearsOthers) }
        }
    }

    package mutating func handle(
        _ input: Input, at now: Instant, roundTrip: (NodeID) -> RoundTrip = { _ in RoundTrip() },
        policy: (NodeID) -> PathPolicy = { _ in PathUse.steady.policy }
    ) -> [Effect] {
        if let due = nextDeadline {
            steps.noteDelay(now - due, at: now)
            queuedTests.noteDelay(now - due, at: now)
        }
        switch input {
        case .targetsMayDiffer:
            // Waits for the end of a burst of changes. Probes within it are lost, and delay the routes that they need.
            if readsTargetsAt == nil { burst = (0, now + Self.maxBurstDuration) }
            burst.changes += 1
            let due = min(now + .milliseconds(min(200 + 10 * burst.changes, 1_500)), burst.end)
            readsTargetsAt = due
            wake(at: due)
        case .targets(let targets, let routed, let scope):
            routeMTUs = routeMTUs.filter { routed.contains($0.key) }
            updateTargets(targets, among: scope, policy, now)
        case .retest(let node?): retest(node, policy(node), now)
        case .retest(nil): for node in peers.keys where !policy(node).isOnDemand { remeasure(node, policy(node), now) }
        case .remeasure(let node): remeasure(node, policy(node), now)
        case .woke(let node): retest(node, isWaking: true, policy(node), now)
        case .unanswered(let node):
            // Ignored after a failed test: the data may be its probes, and another series would count as traffic, too.
            guard peers[node]?.nextTest == nil else { break }
            // Measures the path too, because it can narrow without another sign than that its large packets are lost.
            measurements[node]?.testsLeft = 0
            retest(node, policy(node), now)
        case .busy(let node):
            measurements[node]?.testsLeft -= 1
            if peers[node]?.nextTest == nil { retest(node, policy(node), now) } else { reschedule(node, now) }
        case .received(let probe):
            heard[probe.sender] = now
            if probe.isAnswer {
                acceptAnswer(probe, policy(probe.sender), now)
            } else {
                noteQuestion(probe, policy(probe.sender), now)
            }
        case .asked(let node):
            skipQueue(node, now)
            // Leaves a moment to read the tunnel's counters first.
            reschedule(node, now + Self.shortPause)
            probeOtherPeers(besides: node, policy, now)
        case .reported(let node, let here, let there): acceptReport(of: node, here, there, policy(node), now)
        case .tick: advance(now, roundTrip, policy)
        }
        defer { effects = [] }
        return effects
    }

    // MARK: Scheduling

    /// The time between two tests of a working path. In a large cluster, a node sends about one probe in four seconds.
    private var interval: Duration { .seconds(max(18, 4 * (peers.count - 5))) }

    private mutating func pauseAfterTest(_ policy: PathPolicy) -> Duration {
        (policy.testInterval ?? interval) * Double.random(in: policy.testJitter, using: &random)
    }

    private mutating func wake(at time: Instant) { nextDeadline = min(nextDeadline ?? time, time) }

    private mutating func schedule(_ node: NodeID, at time: Instant) {
        turns[node]?.due = time
        wake(at: time)
    }

    private mutating func jittered(_ span: Duration) -> Duration { span * Double.random(in: 0.8...1, using: &random) }

    private mutating func updateTargets(
        _ targets: [NodeID: Target], among scope: PeerScope, _ policyOf: (NodeID) -> PathPolicy, _ now: Instant
    ) {
        for node in scope.nodes ?? Set(peers.keys) where targets[node] == nil {
            peers[node] = nil
            turns[node] = nil
        }
        heard = heard.filter { now - $0.value < Self.heardWindow }
        measurements = measurements.filter { now < $0.value.expiry }
        for (node, target) in targets where peers[node]?.target != target {
            let policy = policyOf(node)
            // A path that has used up its retries gets no new test. Its ends become idle one after the other, which can
            // change the path. A new series would wake the idle end, and the two would keep each other going.
            if let peer = peers[node], let retries = policy.maxTestRetries, peer.unansweredTests > retries,
                peer.target.uplinks == target.uplinks
            {
                peers[node]?.target = target
                continue
            }
            var peer = Peer(target: target, since: now, mayProbe: !target.mayLackAddress)
            // A proof holds only for its path. A failure stands until a test says otherwise.
            if let previous = peers[node]?.outcome, previous.hasFailed { peer.outcome = previous }
            peer.theirLimit = measurements[node]?.theirLimit ?? 0
            // A path that changes while it wakes still has no session.
            let isWaking = peers[node].map { $0.test?.awaitsSession == true } ?? policy.isOnDemand
            peers[node] = peer
            turns[node] = Turn(due: now)
            retest(node, isWaking: isWaking, policy, now)
        }
    }

    private mutating func retest(_ node: NodeID, isWaking: Bool = false, _ policy: PathPolicy, _ now: Instant) {
        guard let peer = peers[node] else { return }
        peers[node]?.nextSizeSearch = nil
        guard !peer.isTesting else { return }
        peers[node]?.test = ReachTest(lostHandshakes: max(policy.lostHandshakes, isWaking ? 2 : 1))
        turns[node]?.isQueued = true
        schedule(node, at: now)
    }

    private mutating func remeasure(_ node: NodeID, _ policy: PathPolicy, _ now: Instant) {
        measurements[node] = nil
        // Abandons a running search for the path's MTU, which relies on a test from before the request.
        if peers[node]?.sizeSearch.take() != nil { peers[node]?.number = nil }
        retest(node, policy, now)
        skipQueue(node, now)
    }

    /// Exempts the peer's queued test from the `queuedTests` budget, because an operator or the peer waits for it.
    private mutating func skipQueue(_ node: NodeID, _ now: Instant) {
        guard turns[node]?.isQueued == true else { return }
        turns[node]?.isQueued = false
        wake(at: now)
    }

    /// Moves the next probe forward, at most once a second.
    private mutating func reschedule(_ node: NodeID, _ now: Instant) {
        guard let peer = peers[node], !peer.isTesting, peer.hasPaused(for: .seconds(1), now) else { return }
        schedule(node, at: now)
    }

    /// Probes two other peers. Their answers show that this end of the tunnel works, so that their containers' packets
    /// are not taken for filtered probes.
    private mutating func probeOtherPeers(besides node: NodeID, _ policy: (NodeID) -> PathPolicy, _ now: Instant) {
        guard probedOtherPeersAt.map({ now - $0 >= .seconds(1) }) ?? true else { return }
        probedOtherPeersAt = now
        let others = peers.filter { $0.key != node && !$0.value.isTesting && $0.value.outcome?.hasPassed == true }
        for other in others.keys.filter({ policy($0).isProbedForOthers }).sorted().shuffled(using: &random).prefix(2) {
            // Sends a single probe outside any test, so that a miss does not cause probes of yet other peers.
            guard let endpoint = peers[other]?.target.endpoint else { continue }
            effects.append(.send(Probe(sender: nodeID, number: 0, limit: limit(to: other) ?? 0), to: endpoint))
        }
    }

    private mutating func advance(_ now: Instant, _ roundTrip: (NodeID) -> RoundTrip, _ policy: (NodeID) -> PathPolicy)
    {
        if let due = readsTargetsAt, due <= now {
            readsTargetsAt = nil
            effects.append(.readTargets)
        }
        let due = turns.compactMap { $0.value.due <= now ? ($0.value.due, $0.key) : nil }.sorted { $0 < $1 }
        for (_, node) in due where steps.nextStep <= now {
            if turns[node]?.isQueued == true, !queuedTests.spend(at: now) { continue }
            _ = steps.spend(at: now)
            turns[node]?.isQueued = false
            if peers[node]?.sizeSearch == nil {
                advanceTest(of: node, roundTrip(node), policy, now)
            } else {
                advanceSizeSearch(of: node, roundTrip(node), policy, now)
            }
        }
        nextDeadline = readsTargetsAt
        let nextQueued = queuedTests.nextStep
        if let next = turns.values.lazy.map({ $0.isQueued ? max($0.due, nextQueued) : $0.due }).min() {
            wake(at: max(next, steps.nextStep, now))
        }
    }

    // MARK: Testing

    private func limit(to node: NodeID) -> Int? { peers[node].flatMap { routeMTUs[$0.target.subnet] }.map { Int($0) } }

    private mutating func send(to node: NodeID, size: Int = Probe.minSize) {
        guard let peer = peers[node], peer.mayProbe else { return }
        let number = peer.number ?? random.next()
        peers[node]?.number = number
        let probe = Probe(sender: nodeID, number: number, size: size, limit: limit(to: node) ?? 0)
        effects.append(.send(probe, to: peer.target.endpoint))
    }

    private mutating func advanceTest(
        of node: NodeID, _ roundTrip: RoundTrip, _ policyOf: (NodeID) -> PathPolicy, _ now: Instant
    ) {
        guard let peer = peers[node] else { return }
        let policy = policyOf(node)
        if peer.test == nil, let next = peer.nextTest, now < next {
            peers[node]?.testedAt = now
            send(to: node)
            let pause = peer.outcome?.hasFailed == true ? Duration.seconds(2 * unansweredCount) : interval
            return schedule(node, at: policy.isOnDemand ? next : min(next, now + pause))
        }
        var test = peer.test ?? ReachTest(lostHandshakes: policy.lostHandshakes)
        guard !test.isOver else { return endTest(of: node, test.outcome, policy, now) }
        if test.probes == 2, peer.mayProbe, !hasRoomForSeries {
            send(to: node)
            return schedule(node, at: now + jittered(.milliseconds(100 * peers.count)))
        }
        let missed = test.countProbe()
        peers[node]?.test = test
        send(to: node)
        if missed == 2, peer.outcome?.hasPassed == true { effects.append(.invalidate(node)) }
        // The peer is asked for its report with every fourth probe, and at once if it cannot be probed yet.
        let isReportDue = missed % 4 == (peer.mayProbe ? 2 : 0)
        if isReportDue, !peer.awaitsReport {
            peers[node]?.awaitsReport = true
            effects.append(.ask(node))
            if missed > 4 { probeOtherPeers(besides: node, policyOf, now) }
        }
        schedule(node, at: now + test.pause(roundTrip))
    }

    /// Whether another test may continue after its first probes were missed. Overloaded machines miss many at once, and
    /// a series for each would keep them overloaded.
    private var hasRoomForSeries: Bool { peers.count <= 16 || peers.values.count { $0.test?.probes ?? 0 > 2 } < 3 }

    private var unansweredCount: Int { max(1, peers.values.count { $0.unansweredTests > 0 }) }

    private mutating func endTest(of node: NodeID, _ outcome: ProbeOutcome, _ policy: PathPolicy, _ now: Instant) {
        guard var peer = peers[node] else { return }
        let (hadFailed, works) = (peer.outcome?.hasFailed == true, outcome.hasPassed || outcome == .routed)
        if hadFailed ? works : outcome.hasFailed { effects.append(.changed(node)) }
        if case .blocked = outcome { effects.append(.blocked(node)) }
        // Reports lost probes, except in the first test after an idle time, when the path may still change.
        let hasJustWoken = policy.isOnDemand && peer.outcome == nil
        let hasMissed = outcome.hasPassed && (peer.test?.probes ?? 0) > 1
        if hasMissed, policy.measuresLoss, !hasJustWoken { effects.append(.missed(node)) }
        if outcome != .inconclusive || !hadFailed { peer.outcome = outcome }
        peer.test = nil
        peer.nextTest = nil
        peer.testedAt = now
        var pause = Duration.seconds(1)
        if works {
            peer.number = nil
            peer.unansweredTests = 0
            pause = pauseAfterTest(policy)
        } else {
            peer.nextTest = now + pauseAfterFailure(of: peer, policy)
            peer.nextSizeSearch = nil
            peer.unansweredTests += 1
        }
        if outcome.hasPassed, !isMeasured(node, peer, policy, now), peer.nextSizeSearch.map({ $0 <= now }) ?? true {
            peer.sizeSearch = SizeSearch(maxSize: peer.target.mtu, expected: limit(to: node))
            pause = .zero
        }
        peers[node] = peer
        schedule(node, at: now + pause)
    }

    private func pauseAfterFailure(of peer: Peer, _ policy: PathPolicy) -> Duration {
        if let retries = policy.maxTestRetries, peer.unansweredTests >= retries {
            return policy.testInterval ?? interval
        }
        // The limit is lower for a peer that cannot be probed, because only a test finds out that its path is back.
        let longest = max(interval, .seconds((peer.mayProbe ? 120 : 20) * unansweredCount))
        return Backoff(first: .seconds(4), limit: longest, factor: 4).delay(after: peer.unansweredTests)
    }

    private mutating func acceptAnswer(_ probe: Probe, _ policy: PathPolicy, _ now: Instant) {
        let node = probe.sender
        guard let peer = peers[node], let turn = turns[node], peer.number == probe.number else { return }
        guard peer.sizeSearch != nil else { return endTest(of: node, .passed(at: now), policy, now) }
        if peers[node]?.sizeSearch?.noteAnswer(size: probe.size) == true {
            schedule(node, at: min(turn.due, now + Self.shortPause))
        }
    }

    private mutating func noteQuestion(_ probe: Probe, _ policy: PathPolicy, _ now: Instant) {
        guard let peer = peers[probe.sender], let turn = turns[probe.sender] else { return }
        if peer.outcome?.hasPassed != true {
            reschedule(probe.sender, now)
        } else if policy.isTestedByOneEnd, !peer.isTesting, turn.due > now + Self.roundLimit {
            // Postpones this end's test. The peer's is enough: if the answer is lost, that end asks this one.
            schedule(probe.sender, at: now + pauseAfterTest(policy))
        }
        guard probe.limit != peer.theirLimit else { return }
        // The peer has found another MTU, so this end measures too: most paths have the same MTU in both directions.
        peers[probe.sender]?.theirLimit = probe.limit
        peers[probe.sender]?.nextSizeSearch = nil
        if !peer.isTesting { schedule(probe.sender, at: min(turn.due, now + .seconds(1))) }
    }

    private mutating func acceptReport(
        of node: NodeID, _ here: EndReport, _ there: EndReport?, _ policy: PathPolicy, _ now: Instant
    ) {
        peers[node]?.awaitsReport = false
        guard let there, peers[node]?.test != nil else { return }
        let flags = here.flags.union(there.flags)
        guard !flags.contains(.isStarting) else { return }
        peers[node]?.mayProbe = !flags.contains(.cannotProbe)
        peers[node]?.test?.add(here: here, there: there)
        if flags.contains(.cannotProbe), flags.isDisjoint(with: [.lacksRoute, .isDiverted]) {
            endTest(of: node, .routed, policy, now)
        }
    }

    // MARK: Measuring

    /// Whether the last measurement still holds. It ends early if the path is busy, an uplink has changed or the peer
    /// has found another MTU. An MTU that was measured through a relay also holds without one, but not the other way
    /// round.
    private func isMeasured(_ node: NodeID, _ peer: Peer, _ policy: PathPolicy, _ now: Instant) -> Bool {
        guard policy.measurementLifetime != nil, let last = measurements[node], last.testsLeft > 0, now < last.expiry
        else { return false }
        let isSamePath = last.uplinks == peer.target.uplinks && last.theirLimit == peer.theirLimit
        let isNarrower = peer.target.isRelayed && !last.isRelayed
        return isSamePath && !isNarrower
    }

    private mutating func advanceSizeSearch(
        of node: NodeID, _ roundTrip: RoundTrip, _ policyOf: (NodeID) -> PathPolicy, _ now: Instant
    ) {
        // Waits for a previously measured path to leave its relay. A path on demand wakes on the relay, and most such
        // paths then become direct.
        if let peer = peers[node], peer.target.isRelayed, measurements[node] != nil {
            let settledAt = peer.since + max(.seconds(2), roundTrip.timeout * 5)
            if now < settledAt { return schedule(node, at: settledAt) }
        }
        guard let step = peers[node]?.sizeSearch?.nextRound(), let peer = peers[node] else { return }
        let target = peer.target
        let policy = policyOf(node)
        // All searches together send about 30 bytes a second.
        var untilSizeSearch = jittered(.seconds(peers.count * target.mtu / 28)) * policy.measurementFactor
        var untilTest = pauseAfterTest(policy)
        switch step {
        case .send(let sizes):
            for size in sizes { send(to: node, size: size) }
            return schedule(node, at: now + max(Self.roundLimit, roundTrip.timeout * 2))
        case .abandoned:
            untilSizeSearch = interval * 4
            untilTest = .zero
        case .found(let size):
            if let lifetime = policy.measurementLifetime {
                measurements[node] = Measurement(
                    uplinks: target.uplinks, theirLimit: peer.theirLimit, isRelayed: target.isRelayed,
                    expiry: now + lifetime)
            }
            let mtu = size < target.mtu ? size : nil
            guard mtu != limit(to: node) else { break }
            // The cause may be this machine's uplink, so the first path that changes has the others measured.
            let isFirst = mtu.map { !routeMTUs.values.contains(UInt32($0)) }
            routeMTUs[target.subnet] = mtu.map { UInt32($0) }
            effects.append(.resized(node, mtu: mtu))
            for other in Array(peers.keys) where isFirst ?? (limit(to: other) != nil) {
                retest(other, policyOf(other), now)
            }
            // Tests again at once, because the next probe tells the peer.
            untilTest = .zero
        }
        peers[node]?.sizeSearch = nil
        peers[node]?.number = nil
        peers[node]?.nextSizeSearch = now + untilSizeSearch
        schedule(node, at: now + untilTest)
    }
}
