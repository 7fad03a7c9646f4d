package import Addressing
package import LeaseLedger

/// Tests whether packets pass through the tunnel to each peer, and how large they may be.
///
/// A path is tested at once after a change, and slowly otherwise. One answered probe proves it. While probes are missed,
/// the two nodes compare by gossip what they see (`ReachTest`). The asked node probes in return, which also opens
/// firewalls that admit only answers. A proven path is measured now and then (`SizeSearch`).
///
/// All of this can wait, so it has budgets: the paths that change together are tested in turn.
package struct Prober: Sendable {
    /// A live peer to whose subnet this node has a route.
    package struct Target: Hashable, Sendable {
        package var subnet: IPv4Block
        /// Where probes are sent.
        package var endpoint: Endpoint
        /// Whether the peer has that address only while it has containers. Then it is asked first.
        package var mayLackAddress = false
        /// Whether a metered uplink lies on the path. Then the peer is a target only while containers use the path.
        package var isMetered = false
        /// Whether the packets travel in frames, which make them larger.
        package var isRelayed = false
        /// The largest packet that the tunnel takes, in bytes.
        package var mtu: Int
        /// Both ends of the path on the underlay. Only their changes matter.
        package var underlay: [Endpoint] = []
        /// The addresses at which the two uplinks of a metered path appear. Unlike `underlay`, they outlast idle times.
        package var uplinks: [AnyIPAddress?] = []

        package init(subnet: IPv4Block, endpoint: Endpoint, mtu: Int) {
            (self.subnet, self.endpoint, self.mtu) = (subnet, endpoint, mtu)
        }
    }

    package enum Input: Sendable {
        /// The plan or a peer's liveness has changed.
        case targetsMayDiffer
        /// `routed`: the subnets of all peers, live or not. The targets outside the scope stay.
        case targets([NodeID: Target], routed: Set<IPv4Block>, among: PeerScope = .all)
        /// Test and measure the path to one peer, or at an operator's request all paths that are not metered.
        case retest(NodeID?)
        /// The same at an operator's request for one metered path, which may still be waking.
        case remeasure(NodeID)
        /// Data on a metered path get no answer.
        case unanswered(NodeID)
        /// A metered path has carried enough to be worth another test.
        case busy(NodeID)
        /// A quiet path is tested rarely, and at once when it stops being quiet.
        case quiet(NodeID, Bool)
        /// The daemon has answered it already if it is a question.
        case received(Probe)
        /// The peer has asked for this node's report.
        case asked(by: NodeID)
        /// `there` is nil if the peer has not answered.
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
        /// `routeMTUs` has changed. Nil if the path is as wide as its tunnel again.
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
        var search: SizeSearch?
        var isAsked = false
        var testedAt: Instant?
        /// The tests in a row without an answer. Between them, single probes find out when the path is back.
        var unansweredTests = 0
        var nextTest: Instant?
        var nextSearch: Instant?
        /// The MTU of the peer's route to this node.
        var theirLimit = 0

        var isIdle: Bool { test == nil && search == nil }
    }

    /// When a peer's next step is due. Each tick reads all of these, so they are kept apart from the large `Peer`.
    private struct Turn {
        var due: Instant
        /// Whether a change has planned the test, and it has not begun.
        var isQueued = false
    }

    /// What a metered path was like when it was measured.
    private struct Measurement {
        let uplinks: [AnyIPAddress?]
        let theirLimit: Int
        let isRelayed: Bool
        let at: Instant
        /// How many more tests of a busy path it outlasts. Each stands for some kilobytes, so the next search adds little.
        var testsLeft = 8
    }

    /// The MTUs of the paths that are narrower than their tunnel. They stay while a peer is down.
    package private(set) var routeMTUs: [IPv4Block: UInt32]
    /// No `handle(.tick)` is due earlier.
    package private(set) var nextDeadline: Instant?

    private let nodeID: NodeID
    private var random: SplitMix64
    private var peers: [NodeID: Peer] = [:]
    private var turns: [NodeID: Turn] = [:]
    private var heard: [NodeID: Instant] = [:]
    private var quiet: Set<NodeID> = []
    /// The last one of each path across a metered uplink. It outlasts the times when the path is idle.
    private var measurements: [NodeID: Measurement] = [:]
    private var readsTargetsAt: Instant?
    /// Answers must not speed the probes up.
    private var steps = WorkBudget(burst: 8, interval: .microseconds(6_250))
    /// For the tests after changes. In a mass start every node has one for every other.
    private var queuedTests = WorkBudget(burst: 16, interval: .milliseconds(100))
    private var burst = (changes: 0, end: Instant.zero)
    private var calledWitnessesAt: Instant?
    private var effects: [Effect] = []

    private static let longestBurst = Duration.seconds(4)
    private static let shortPause = Duration.milliseconds(50)
    private static let roundLimit = Duration.seconds(1)
    /// For so long a peer counts as heard.
    private static let recently = Duration.seconds(4)
    /// Longer than the silence after which such a path becomes idle, which the probes would otherwise prevent.
    private static let meteredInterval = Duration.seconds(600)
    /// How often a test without an answer is repeated before it waits for that long.
    private static let meteredRetries = 2
    /// With the test itself, a fault shows within a quarter of an hour.
    private static let quietInterval = Duration.seconds(860)
    /// How many times less often a quiet path is measured.
    private static let quietSearchFactor = 8
    private static let meteredSearchInterval = Duration.seconds(6 * 3_600)

    /// - Parameter routeMTUs: those that an earlier instance has left in the kernel.
    package init(nodeID: NodeID, routeMTUs: [IPv4Block: UInt32] = [:], seed: UInt64) {
        (self.nodeID, self.routeMTUs) = (nodeID, routeMTUs)
        random = SplitMix64(seed: seed)
    }

    /// Nil until the first test has ended.
    package func outcome(for node: NodeID) -> ProbeOutcome? { peers[node]?.outcome }

    /// The peers across a metered uplink whose packets a routing rule of this machine took in the last test.
    package var divertedMeteredPaths: [NodeID] {
        peers.compactMap { $0.value.target.isMetered && $0.value.outcome == .diverted(.here) ? $0.key : nil }.sorted()
    }

    package func isTesting(_ node: NodeID) -> Bool { peers[node]?.isIdle == false }

    /// A small probe for another part's test. The peer takes it for one of the prober's. Nil unless it is a target.
    package func probe(for node: NodeID, number: UInt64) -> (probe: Probe, endpoint: Endpoint)? {
        peers[node].map { (Probe(sender: nodeID, number: number, limit: limit(to: node) ?? 0), $0.target.endpoint) }
    }

    /// The prober's part of this node's `EndReport`.
    package func hearing(of node: NodeID, at now: Instant) -> EndReport.Flags {
        heard.reduce(into: []) { flags, entry in
            if now - entry.value < Self.recently { flags.insert(entry.key == node ? .hearsPeer : .hearsOthers) }
        }
    }

    package mutating func handle(
        _ input: Input, at now: Instant, roundTrip: (NodeID) -> RoundTrip = { _ in RoundTrip() }
    ) -> [Effect] {
        if let due = nextDeadline {
            steps.noteDelay(now - due, at: now)
            queuedTests.noteDelay(now - due, at: now)
        }
        switch input {
        case .targetsMayDiffer:
            // Probes that are sent during a burst of changes are lost, and delay the routes that they wait for.
            if readsTargetsAt == nil { burst = (0, now + Self.longestBurst) }
            burst.changes += 1
            let due = min(now + .milliseconds(min(200 + 10 * burst.changes, 1_500)), burst.end)
            readsTargetsAt = due
            wake(at: due)
        case .targets(let targets, let routed, let scope):
            routeMTUs = routeMTUs.filter { routed.contains($0.key) }
            follow(targets, among: scope, now)
        case .retest(let node?): retest(node, now)
        // After a failed test, the unanswered data may be its probes. Another series would count as traffic, too.
        case .unanswered(let node) where peers[node]?.nextTest != nil: break
        // A path can narrow without another sign than that its large packets are lost.
        case .unanswered(let node):
            measurements[node]?.testsLeft = 0
            retest(node, now)
        case .busy(let node):
            measurements[node]?.testsLeft -= 1
            if peers[node]?.nextTest == nil { retest(node, now) } else { reschedule(node, now) }
        case .retest(nil): for (node, peer) in peers where !peer.target.isMetered { remeasure(node, now) }
        case .remeasure(let node): remeasure(node, now)
        case .quiet(let node, true): quiet.insert(node)
        case .quiet(let node, false): if quiet.remove(node) != nil { retest(node, isWaking: true, now) }
        case .received(let probe):
            heard[probe.sender] = now
            if probe.isAnswer { acceptAnswer(probe, now) } else { noteQuestion(probe, now) }
        case .asked(let node):
            skipQueue(node, now)
            reschedule(node, now)
            callWitnesses(besides: node, now)
        case .reported(let node, let here, let there): acceptReport(of: node, here, there, now)
        case .tick: advance(now, roundTrip)
        }
        defer { effects = [] }
        return effects
    }

    // MARK: Scheduling

    /// Between two tests of a working path. Large clusters send about one probe in four seconds.
    private var interval: Duration { .seconds(max(18, 4 * (peers.count - 5))) }

    private mutating func pause(afterTestOf node: NodeID, _ target: Target) -> Duration {
        if quiet.contains(node) { return Self.quietInterval * Double.random(in: 0.95...1, using: &random) }
        return jittered(target.isMetered ? Self.meteredInterval : interval)
    }

    private mutating func wake(at time: Instant) { nextDeadline = min(nextDeadline ?? time, time) }

    private mutating func schedule(_ node: NodeID, at time: Instant) {
        turns[node]?.due = time
        wake(at: time)
    }

    private mutating func jittered(_ span: Duration) -> Duration { span * Double.random(in: 0.8...1, using: &random) }

    private mutating func follow(_ targets: [NodeID: Target], among scope: PeerScope, _ now: Instant) {
        for node in scope.nodes ?? Set(peers.keys) where targets[node] == nil {
            (peers[node], turns[node]) = (nil, nil)
        }
        heard = heard.filter { now - $0.value < Self.recently }
        measurements = measurements.filter { now - $0.value.at < Self.meteredSearchInterval }
        for (node, target) in targets where peers[node]?.target != target {
            // The ends of a broken metered path become idle one after the other, which can change the path. A new
            // series would wake the idle end, and the two would keep each other going.
            if let peer = peers[node], target.isMetered, peer.unansweredTests > Self.meteredRetries,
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
            let isWaking = peers[node].map { $0.test?.awaitsSession == true } ?? target.isMetered
            peers[node] = peer
            turns[node] = Turn(due: now)
            retest(node, isWaking: isWaking, now)
        }
    }

    /// Nobody waits for the test of a quiet path, so it is the most patient.
    private func newTest(of node: NodeID, isWaking: Bool = false) -> ReachTest {
        ReachTest(lostHandshakes: quiet.contains(node) ? 4 : isWaking ? 2 : 1)
    }

    private mutating func retest(_ node: NodeID, isWaking: Bool = false, _ now: Instant) {
        guard let peer = peers[node] else { return }
        peers[node]?.nextSearch = nil
        guard peer.isIdle else { return }
        let test = newTest(of: node, isWaking: isWaking)
        peers[node]?.test = test
        turns[node]?.isQueued = true
        schedule(node, at: now)
    }

    private mutating func remeasure(_ node: NodeID, _ now: Instant) {
        measurements[node] = nil
        // A search for the path's width rests on a test from before the request.
        if peers[node]?.search.take() != nil { peers[node]?.number = nil }
        retest(node, now)
        skipQueue(node, now)
    }

    /// For a test that an operator or the peer waits for.
    private mutating func skipQueue(_ node: NodeID, _ now: Instant) {
        guard turns[node]?.isQueued == true else { return }
        turns[node]?.isQueued = false
        wake(at: now)
    }

    /// Moves the next probe forward, at most once a second.
    private mutating func reschedule(_ node: NodeID, _ now: Instant) {
        guard let peer = peers[node], peer.isIdle, peer.testedAt.map({ now - $0 >= .seconds(1) }) ?? true else {
            return
        }
        schedule(node, at: now)
    }

    /// Probes two other peers. Their answers show that this end of the tunnel works.
    private mutating func callWitnesses(besides node: NodeID, _ now: Instant) {
        guard calledWitnessesAt.map({ now - $0 >= .seconds(1) }) ?? true else { return }
        calledWitnessesAt = now
        let others = peers.filter { $0.key != node && $0.value.isIdle && $0.value.outcome?.hasPassed == true }
        for other in others.keys.sorted().shuffled(using: &random).prefix(2) {
            // A witness that misses this probe must not call witnesses in turn.
            guard let endpoint = peers[other]?.target.endpoint else { continue }
            effects.append(.send(Probe(sender: nodeID, number: 0, limit: limit(to: other) ?? 0), to: endpoint))
        }
    }

    private mutating func advance(_ now: Instant, _ roundTrip: (NodeID) -> RoundTrip) {
        if let due = readsTargetsAt, due <= now {
            readsTargetsAt = nil
            effects.append(.readTargets)
        }
        let due = turns.compactMap { $0.value.due <= now ? ($0.value.due, $0.key) : nil }.sorted { $0 < $1 }
        for (_, node) in due where steps.nextStep <= now {
            if turns[node]?.isQueued == true, !queuedTests.spend(at: now) { continue }
            _ = steps.spend(at: now)
            turns[node]?.isQueued = false
            if peers[node]?.search == nil {
                advanceTest(of: node, roundTrip(node), now)
            } else {
                advanceSearch(of: node, roundTrip(node), now)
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

    private mutating func advanceTest(of node: NodeID, _ roundTrip: RoundTrip, _ now: Instant) {
        guard let peer = peers[node] else { return }
        if peer.test == nil, let next = peer.nextTest, now < next {
            peers[node]?.testedAt = now
            send(to: node)
            let pause = peer.outcome?.hasFailed == true ? Duration.seconds(2 * unansweredCount) : interval
            return schedule(node, at: peer.target.isMetered ? next : min(next, now + pause))
        }
        var test = peer.test ?? newTest(of: node)
        guard !test.isOver else { return endTest(of: node, test.outcome, now) }
        if test.probes == 2, peer.mayProbe, !hasRoomForSeries {
            send(to: node)
            return schedule(node, at: now + jittered(.milliseconds(100 * peers.count)))
        }
        let missed = test.countProbe()
        peers[node]?.test = test
        send(to: node)
        if missed == 2, peer.outcome?.hasPassed == true { effects.append(.invalidate(node)) }
        if missed % 4 == (peer.mayProbe ? 2 : 0), !peer.isAsked {
            peers[node]?.isAsked = true
            effects.append(.ask(node))
            if missed > 4 { callWitnesses(besides: node, now) }
        }
        schedule(node, at: now + test.pause(roundTrip))
    }

    /// Whether one more test may go on after its first probes were missed. Overloaded machines miss many at once, and
    /// a series for each would keep them overloaded.
    private var hasRoomForSeries: Bool { peers.count <= 16 || peers.values.count { $0.test?.probes ?? 0 > 2 } < 3 }

    private var unansweredCount: Int { max(1, peers.values.count { $0.unansweredTests > 0 }) }

    private mutating func endTest(of node: NodeID, _ outcome: ProbeOutcome, _ now: Instant) {
        guard var peer = peers[node] else { return }
        let (hadFailed, works) = (peer.outcome?.hasFailed == true, outcome.hasPassed || outcome == .routed)
        if hadFailed ? works : outcome.hasFailed { effects.append(.changed(node)) }
        if case .blocked = outcome { effects.append(.blocked(node)) }
        // A path that has just woken may change under its first test, and a quiet one's loss troubles nobody.
        let isUnused = peer.target.isMetered && peer.outcome == nil || quiet.contains(node)
        if outcome.hasPassed, peer.test?.probes ?? 0 > 1, !isUnused { effects.append(.missed(node)) }
        if outcome != .inconclusive || !hadFailed { peer.outcome = outcome }
        (peer.test, peer.nextTest, peer.testedAt) = (nil, nil, now)
        var pause = Duration.seconds(1)
        if works {
            (peer.number, peer.unansweredTests) = (nil, 0)
            pause = self.pause(afterTestOf: node, peer.target)
        } else {
            // Without probes, only a test finds out that the path is back.
            let longest = max(interval, .seconds((peer.mayProbe ? 120 : 20) * unansweredCount))
            let wait = Backoff(first: .seconds(4), limit: longest, factor: 4).delay(after: peer.unansweredTests)
            let mustSpare = peer.target.isMetered && peer.unansweredTests >= Self.meteredRetries
            peer.nextTest = now + (mustSpare ? Self.meteredInterval : wait)
            (peer.nextSearch, peer.unansweredTests) = (nil, peer.unansweredTests + 1)
        }
        if outcome.hasPassed, !isMeasured(node, peer, now), peer.nextSearch.map({ $0 <= now }) ?? true {
            peer.search = SizeSearch(widest: peer.target.mtu, expected: limit(to: node))
            pause = .zero
        }
        peers[node] = peer
        schedule(node, at: now + pause)
    }

    private mutating func acceptAnswer(_ probe: Probe, _ now: Instant) {
        let node = probe.sender
        guard let peer = peers[node], let turn = turns[node], peer.number == probe.number else { return }
        guard peer.search != nil else { return endTest(of: node, .passed(at: now), now) }
        if peers[node]?.search?.noteAnswer(size: probe.size) == true {
            schedule(node, at: min(turn.due, now + Self.shortPause))
        }
    }

    private mutating func noteQuestion(_ probe: Probe, _ now: Instant) {
        guard let peer = peers[probe.sender], let turn = turns[probe.sender] else { return }
        if peer.outcome?.hasPassed != true {
            reschedule(probe.sender, now)
        } else if quiet.contains(probe.sender), peer.isIdle, turn.due > now + Self.roundLimit {
            // One end's test is enough: if the answer is lost, that end asks this one.
            schedule(probe.sender, at: now + pause(afterTestOf: probe.sender, peer.target))
        }
        guard probe.limit != peer.theirLimit else { return }
        // Most paths are equally wide in both directions.
        peers[probe.sender]?.theirLimit = probe.limit
        peers[probe.sender]?.nextSearch = nil
        if peer.isIdle { schedule(probe.sender, at: min(turn.due, now + .seconds(1))) }
    }

    private mutating func acceptReport(of node: NodeID, _ here: EndReport, _ there: EndReport?, _ now: Instant) {
        peers[node]?.isAsked = false
        guard let there, peers[node]?.test != nil else { return }
        let flags = here.flags.union(there.flags)
        guard !flags.contains(.isStarting) else { return }
        peers[node]?.mayProbe = !flags.contains(.cannotProbe)
        peers[node]?.test?.add(here: here, there: there)
        if flags.contains(.cannotProbe), flags.isDisjoint(with: [.lacksRoute, .isDiverted]) {
            endTest(of: node, .routed, now)
        }
    }

    // MARK: Measuring

    /// A metered path is measured rarely, unless it is busy, an uplink has changed or the peer has found another width. A
    /// width that was measured through a relay also holds without one, but not the other way round.
    private func isMeasured(_ node: NodeID, _ peer: Peer, _ now: Instant) -> Bool {
        guard peer.target.isMetered, let last = measurements[node], last.testsLeft > 0 else { return false }
        let isSamePath = last.uplinks == peer.target.uplinks && last.theirLimit == peer.theirLimit
        return isSamePath && (last.isRelayed || !peer.target.isRelayed) && now - last.at < Self.meteredSearchInterval
    }

    private mutating func advanceSearch(of node: NodeID, _ roundTrip: RoundTrip, _ now: Instant) {
        // A metered path wakes on a relay, and most leave it before it is worth measuring again.
        if let peer = peers[node], peer.target.isRelayed, measurements[node] != nil {
            let settledAt = peer.since + max(.seconds(2), roundTrip.timeout * 5)
            if now < settledAt { return schedule(node, at: settledAt) }
        }
        guard let step = peers[node]?.search?.nextRound(), let peer = peers[node] else { return }
        let target = peer.target
        // All searches together send about 30 bytes a second.
        var (untilSearch, untilTest) = (
            jittered(.seconds(peers.count * target.mtu / 28)), pause(afterTestOf: node, target)
        )
        if quiet.contains(node) { untilSearch *= Self.quietSearchFactor }
        switch step {
        case .send(let sizes):
            for size in sizes { send(to: node, size: size) }
            return schedule(node, at: now + max(Self.roundLimit, roundTrip.timeout * 2))
        case .abandoned: (untilSearch, untilTest) = (interval * 4, .zero)
        case .found(let size):
            if target.isMetered {
                measurements[node] = Measurement(
                    uplinks: target.uplinks, theirLimit: peer.theirLimit, isRelayed: target.isRelayed, at: now)
            }
            let mtu = size < target.mtu ? size : nil
            guard mtu != limit(to: node) else { break }
            // The cause may be this machine's uplink, so the first path that changes has the others measured.
            let isFirst = mtu.map { !routeMTUs.values.contains(UInt32($0)) }
            routeMTUs[target.subnet] = mtu.map { UInt32($0) }
            effects.append(.resized(node, mtu: mtu))
            for other in Array(peers.keys) where isFirst ?? (limit(to: other) != nil) { retest(other, now) }
            // The next probe tells the peer.
            untilTest = .zero
        }
        peers[node]?.search = nil
        peers[node]?.number = nil
        peers[node]?.nextSearch = now + untilSearch
        schedule(node, at: now + untilTest)
    }
}
