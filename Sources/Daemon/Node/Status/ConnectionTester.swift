internal import Addressing
internal import Dataplane
internal import Gossip
internal import LeaseLedger
internal import Problems
internal import Routing

/// Passes the firewall's counters to the `ConnectionWatch`, and runs the tests that it wants, one subject after the
/// other. Pure.
package struct ConnectionTester: Sendable {
    /// Why the counters are read.
    package enum Occasion: Sendable {
        case audit
        /// Somebody has asked for the status.
        case status
        /// A check of the firewall has changed nothing.
        case rulesChecked
        case rulesChanged
        case testRound
    }

    enum Input {
        case counts(ConnectionCounts?, Occasion)
        /// The result of `findListeners`.
        case listeners([Listener], containers: [IPv4Address])
        case requestEnded(UInt64, PeerReply)
        case tick
    }

    enum Effect {
        /// Read the counters for `testRound`.
        case readCounts
        case findListeners(in: IPv4Block)
        case gossip(GossipInput)
        /// A test has just shown that a firewall cuts the containers off.
        case foundCut
    }

    private enum Phase {
        case idle
        case findingListeners
        case awaitingPermit(number: UInt64, of: NodeID)
        /// Peers have been asked for the packets of a round.
        case sending(Trial, requests: Set<UInt64>, sent: Int)
        case pausing(Trial, until: Instant)
        case counting(Trial)
    }

    /// The test of one subject.
    private struct Trial {
        let test: ConnectionTest
        var round = 0
        /// False if half or more of the packets for a port that is in use were not sent.
        var isSent = true
    }

    /// The node's state and the time, which stay fixed during one input.
    private struct Moment {
        let gossip: Gossip
        let routing: Routing
        let now: Instant
    }

    private(set) var watch = ConnectionWatch()

    private let isMetered: Bool
    private var random: SplitMix64
    private var phase = Phase.idle
    /// The subjects to test. The first is under test.
    private var subjects: [ConnectionWatch.Subject] = []
    private var containers: [IPv4Address] = []
    private var listeners: [Listener] = []
    private var wasCut = false
    private var hasUsedMeteredUplink = false

    /// - Parameter isMetered: whether this machine's uplink is metered.
    init(isMetered: Bool, seed: UInt64) {
        self.isMetered = isMetered
        random = SplitMix64(seed: seed)
    }

    var nextDeadline: Instant? { if case .pausing(_, let end) = phase { end } else { nil } }

    mutating func handle(_ input: Input, _ gossip: Gossip, _ routing: Routing, at now: Instant) -> [Effect] {
        let moment = Moment(gossip: gossip, routing: routing, now: now)
        switch (input, phase) {
        case (.counts(let counts, let occasion), _): return note(counts, occasion, moment)
        case (.listeners(let listeners, let containers), .findingListeners):
            return begin(containers: containers, listeners: listeners, moment)
        case (.requestEnded(let ended, let reply), .awaitingPermit(let number, let peer)) where ended == number:
            return beginTrial(from: reply == .answered(.permit(true)) ? [peer] : [], isMetered: true, moment)
        case (.requestEnded(let ended, let reply), .sending(let trial, let requests, let sent))
        where requests.contains(ended):
            awaitPackets(
                trial, requests.subtracting([ended]), sent: reply == .answered(.count(1)) ? sent + 1 : sent, now)
            return []
        case (.tick, .pausing(let trial, let end)) where end <= now:
            phase = .counting(trial)
            return [.readCounts]
        default: return []
        }
    }

    private mutating func note(_ counts: ConnectionCounts?, _ occasion: Occasion, _ moment: Moment) -> [Effect] {
        if let counts {
            if occasion == .rulesChanged { watch.restart(with: counts) } else { watch.note(counts, at: moment.now) }
        }
        switch (occasion, phase) {
        case (.audit, .idle), (.status, .idle):
            subjects = watch.beginTest(at: moment.now, isAwaited: occasion == .status)
            guard !subjects.isEmpty else { return [] }
            guard let subnet = moment.gossip.ledger?.heldClaim?.subnet else {
                return begin(containers: [], listeners: [], moment)
            }
            phase = .findingListeners
            return [.findListeners(in: subnet)]
        case (.testRound, .counting(var trial)):
            trial.round += 1
            return sendRound(of: trial, moment)
        default: return []
        }
    }

    // MARK: A test

    private mutating func begin(containers: [IPv4Address], listeners: [Listener], _ moment: Moment) -> [Effect] {
        self.containers = containers
        self.listeners = listeners
        wasCut = watch.problems(at: moment.now).contains(.forwardDrop)
        hasUsedMeteredUplink = false
        return testNextSubject(moment)
    }

    /// The senders are peers that cost no metered uplink anything, or else one whose budget permits a test.
    private mutating func testNextSubject(_ moment: Moment) -> [Effect] {
        guard let subject = subjects.first else {
            phase = .idle
            watch.endTest(isMetered: hasUsedMeteredUplink, at: moment.now)
            return !wasCut && watch.problems(at: moment.now).contains(.forwardDrop) ? [.foundCut] : []
        }
        let peers = livePeers(on: subject.way, moment).shuffled(using: &random)
        guard !containers.isEmpty, let peer = peers.first else {
            watch.dismiss(subjects.removeFirst())
            return testNextSubject(moment)
        }
        let free = peers.filter { moment.gossip.members[$0]?.isWatched == true }
        guard free.isEmpty else { return beginTrial(from: free, isMetered: isMetered, moment) }
        let number = random.next()
        phase = .awaitingPermit(number: number, of: peer)
        return [.gossip(.request(.permitTest(of: peer), to: peer, number: number))]
    }

    private func livePeers(on way: ConnectionCounters.Way, _ moment: Moment) -> [NodeID] {
        (moment.routing.reconciler.report?.plan?.peers ?? []).filter { peer in
            guard let path = peer.path(for: .v4), moment.gossip.members[peer.nodeID]?.liveness == .alive else {
                return false
            }
            return (path.tunnel == .hostGateway) == (way == .plain)
        }.map(\.nodeID)
    }

    private mutating func beginTrial(from senders: [NodeID], isMetered: Bool, _ moment: Moment) -> [Effect] {
        if isMetered { hasUsedMeteredUplink = true }
        let test = ConnectionTest(
            isTCP: subjects[0].isTCP, from: senders.compactMap { moment.gossip.ledger?.table[$0]?.record },
            to: containers, listeners: listeners, rules: moment.routing.reconciler.firewall?.plan.access,
            isMetered: isMetered)
        return sendRound(of: Trial(test: test), moment)
    }

    /// A trial ends with the first round of which a packet passes.
    private mutating func sendRound(of trial: Trial, _ moment: Moment) -> [Effect] {
        let isComplete = trial.round == trial.test.rounds.count
        guard !isComplete, watch.needsPackets(for: subjects[0]) else {
            let triedAllPorts = isComplete && trial.isSent && trial.test.triesAllPorts
            watch.conclude(subjects.removeFirst(), triedAllPorts: triedAllPorts)
            return testNextSubject(moment)
        }
        var requests: Set<UInt64> = []
        var effects: [Effect] = []
        for (sender, target) in trial.test.rounds[trial.round] {
            let isPlainDatagram = !target.isTCP && target.port == TestTraffic.port
            let call = PeerRequest.callPort(target.port, isTCP: target.isTCP, of: target.address)
            let number = random.next()
            requests.insert(number)
            effects.append(
                .gossip(.request(isPlainDatagram ? .sendPacket(to: target.address) : call, to: sender, number: number)))
        }
        phase = .sending(trial, requests: requests, sent: 0)
        return effects
    }

    private mutating func awaitPackets(_ trial: Trial, _ requests: Set<UInt64>, sent: Int, _ now: Instant) {
        guard requests.isEmpty else {
            phase = .sending(trial, requests: requests, sent: sent)
            return
        }
        var trial = trial
        if trial.round > 0, sent * 2 <= trial.test.rounds[trial.round].count { trial.isSent = false }
        // A peer has sent its packet before its answer, but the tunnel may need a handshake first.
        let isLast = trial.round == trial.test.rounds.count - 1
        phase = .pausing(trial, until: now + (isLast ? .seconds(2) : .milliseconds(100)))
    }
}
