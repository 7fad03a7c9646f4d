internal import Access
internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Gossip
internal import Keys
internal import LeaseLedger
internal import Logging
internal import Names
internal import Routing

/// Runs commands: it answers their questions, has their effects carried out one after the other, and waits where they
/// must. Any number of commands may be under way. Pure.
struct CommandRunner: Sendable {
    typealias Step = Decision<any Sendable>.Step

    /// Work for the node. It ends an action that has a ticket with `finish` or `note`.
    enum Action {
        case effect(Node.Effect)
        case gossip(GossipInput)
        case endFlannelLease(FlannelLease, ticket: UInt64)
        case publishRoster(Edition, ticket: UInt64)
        case changeKeys(@Sendable (inout KeyRingState) throws -> Void, ticket: UInt64)
        case readCounters
        case askForReports([NodeID])
        case keepReport([UInt8])
    }

    private var runs: [Run] = []
    private var random: SplitMix64

    init(seed: UInt64) { random = SplitMix64(seed: seed) }

    /// - Parameter number: that of the reply. Nil if nobody waits for one.
    mutating func add(_ step: @escaping Step, number: UInt64? = nil) {
        runs.append(Run(step, number: number, seed: random.next()))
    }

    var nextDeadline: Instant? { runs.lazy.compactMap(\.nextCheck).min() }

    func hasWork(at now: Instant) -> Bool { runs.contains { $0.mayAdvance(at: now) } }

    /// Takes one command one step further. That command stays first until it has to wait, so that no other one acts
    /// between its checks and its effects.
    mutating func advance(_ view: ClusterView) -> [Action] {
        guard let index = runs.firstIndex(where: { $0.mayAdvance(at: view.now) }) else { return [] }
        runs.swapAt(0, index)
        let actions = runs[0].advance(view)
        if runs[0].hasEnded { runs.removeFirst() }
        return actions
    }

    // MARK: Results

    /// - Parameter error: ends the command.
    mutating func finish(_ ticket: UInt64, error: (any Error)? = nil) {
        end(ticket) { _, _ in if let error { throw error } }
    }

    /// Ignores the requests of other parts.
    mutating func note(_ reply: PeerReply, for ticket: UInt64) {
        end(ticket) { answers, subject in
            switch (subject, reply) {
            case (.containers(let place, _), .answered(.count(let count))):
                answers.containers[place] = .counted(Int(count))
            case (.containers(let place, let wasLive), _): answers.containers[place] = .unknown(wasLive: wasLive)
            case (.outcome(let peer), _): answers.outcomes[peer] = reply
            case (.other, _): answers.peerReply = reply
            }
        }
    }

    mutating func note(_ result: Result<MachineJob.Outcome, any Error>, for ticket: UInt64) {
        end(ticket) { answers, subject in
            switch try result.get() {
            case .readings(let readings): answers.readings = readings
            case .findings(let findings): answers.findings = findings
            case .containers(let count):
                if case .containers(let place, _) = subject { answers.containers[place] = .counted(count) }
            case .link(let link): answers.deviceLink = link
            case .takenAddresses(let taken, let subnet): answers.takenAddresses[subnet, default: []].formUnion(taken)
            case .clientGateway(let addresses):
                answers.ownAddresses = (try? addresses.get()) ?? []
                answers.clientGateway = addresses.map { _ in }
            case .packet(let isSent): answers.isPacketSent = isSent
            case .guests(_, let edit): answers.guests = try edit.get()
            }
        }
    }

    private mutating func end(_ ticket: UInt64, with store: (inout Answers, Run.Subject) throws -> Void) {
        for index in runs.indices { runs[index].end(ticket, with: store) }
    }
}

/// One command on its way.
private struct Run: Sendable {
    typealias Action = CommandRunner.Action

    /// What the result of a ticket is about.
    enum Subject {
        /// `wasLive` is read before the request: a node that hangs counts as absent before its request times out.
        case containers(NodeSubnet, wasLive: Bool)
        case outcome(on: NodeID)
        case other
    }

    private enum Work {
        case takeReadings
        case step(CommandRunner.Step)
        case effect(CommandEffect)
        case wait(Wait)
        case reply(Result<any Sendable, any Error>)
    }

    /// A wait for something that many inputs may bring about. It is checked at intervals, because a check can be costly.
    private struct Wait {
        var delay = Duration.zero
        let interval: Duration
        let timeout: Duration
        /// Whether the interval grows to a tenth of the time so far.
        var slowsDown = false
        /// Repeated after each check that fails.
        var reminder: GossipInput?
        /// The error that ends the command after the timeout. Nil if it goes on.
        var failure: (@Sendable (ClusterView) -> ControlError)?
        let isOver: @Sendable (ClusterView) -> Bool
    }

    private let number: UInt64?
    private var work: [Work]
    private var answers = Answers()
    private var questions = 0
    private var tickets: [UInt64: Subject] = [:]
    private var waiting: (wait: Wait, since: Instant, nextCheck: Instant)?
    private var random: SplitMix64

    /// A command asks again only if the cluster has changed while it waited.
    private static let maxQuestions = 64

    init(_ step: @escaping CommandRunner.Step, number: UInt64?, seed: UInt64) {
        self.number = number
        work = [.takeReadings, .step(step)]
        random = SplitMix64(seed: seed)
    }

    var hasEnded: Bool { work.isEmpty }
    var nextCheck: Instant? { waiting?.nextCheck }

    func mayAdvance(at now: Instant) -> Bool { tickets.isEmpty && (nextCheck ?? now) <= now }

    mutating func end(_ ticket: UInt64, with store: (inout Answers, Subject) throws -> Void) {
        guard let subject = tickets.removeValue(forKey: ticket) else { return }
        do { try store(&answers, subject) } catch { fail(error) }
    }

    mutating func advance(_ view: ClusterView) -> [Action] {
        if let (wait, since, _) = waiting.take() { return check(wait, since: since, view) }
        switch work.removeFirst() {
        case .takeReadings: return [job(.takeReadings)]
        case .step(let step): return decide(step, view)
        case .effect(let effect): return begin(effect, view)
        case .wait(let wait):
            waiting = (wait, view.now, view.now + wait.delay)
            return []
        case .reply(let result): return number.map { [.effect(.reply(result, number: $0))] } ?? []
        }
    }

    private mutating func decide(_ step: @escaping CommandRunner.Step, _ view: ClusterView) -> [Action] {
        do {
            let decision = try step(view.adding(answers))
            work = decision.effects.map(Work.effect)
            switch decision.next {
            case .reply(let reply): work.append(.reply(.success(reply)))
            case .resume(let next): work += [.takeReadings, .step(next)]
            }
        } catch let question as Question where questions < Self.maxQuestions {
            questions += 1
            work = [.takeReadings, .step(step)]
            return ask(question, view)
        } catch is Question {
            fail(ControlError(.timedOut, "the cluster keeps changing while this command runs; try again"))
        } catch {
            fail(error)
        }
        return []
    }

    private mutating func check(_ wait: Wait, since start: Instant, _ view: ClusterView) -> [Action] {
        if wait.isOver(view) { return [] }
        let end = start + wait.timeout
        guard view.now < end else {
            if let failure = wait.failure { fail(failure(view)) }
            return []
        }
        let pause = wait.slowsDown ? max(wait.interval, (view.now - start) / 10) : wait.interval
        waiting = (wait, start, min(view.now + pause, end))
        return wait.reminder.map { [.gossip($0)] } ?? []
    }

    private mutating func fail(_ error: any Error) { work = [.reply(.failure(error))] }

    private mutating func then(_ wait: Wait) { work.insert(.wait(wait), at: 0) }

    private mutating func ticket(for subject: Subject = .other) -> UInt64 {
        let ticket = random.next()
        tickets[ticket] = subject
        return ticket
    }

    private mutating func job(_ job: MachineJob, for subject: Subject = .other) -> Action {
        .effect(.job(job, ticket: ticket(for: subject)))
    }

    private mutating func request(_ request: PeerRequest, of peer: NodeID, for subject: Subject = .other) -> Action {
        .gossip(.request(request, to: peer, number: ticket(for: subject)))
    }

    // MARK: Questions

    private mutating func ask(_ question: Question, _ view: ClusterView) -> [Action] {
        switch question {
        case .containers(let places):
            let device = view.setup.overlayDevice(in: view.gossip.settings)
            return places.map { place in
                let subject = Subject.containers(place, wasLive: view.gossip.isLive(place.node))
                return place.node == view.nodeID
                    ? job(.countContainers(in: place.subnet, besidesDevice: device), for: subject)
                    : request(.countContainers(place.subnet), of: place.node, for: subject)
            }
        case .outcome(let command, let peer):
            return [request(.command(command, dryRun: true), of: peer, for: .outcome(on: peer))]
        case .rosterSaved:
            var wait = Wait(interval: .milliseconds(5), timeout: .seconds(3)) { $0.gossip.access?.isSaving != true }
            wait.failure = { _ in
                ControlError(.timedOut, "the disk has not finished the last change of the roster; try again")
            }
            then(wait)
            return []
        case .survey(let seed, let usesLocalCopy):
            // A member that this machine's copy does not list may have yet to call. Members call a silent admin about
            // every five seconds.
            then(
                Wait(delay: .seconds(8), interval: .milliseconds(200), timeout: .seconds(14)) {
                    $0.isSurveyComplete(seed, usesLocalCopy: usesLocalCopy)
                })
            answers.hasSurveyed = true
            return [.gossip(.access(.survey(seed)))]
        case .deviceLink(let target, let network): return [job(.findLink(to: target, outside: network))]
        case .takenAddresses(let subnet):
            let named = answers.readings?.directory?.listings[view.nodeID]?.entries.filter { $0.guest == nil } ?? []
            answers.takenAddresses[subnet] = Set(named.compactMap(\.address.v4))
            return [job(.findTakenAddresses(in: subnet))]
        case .clientGateway(let network): return [job(.checkClientGateway(network: network))]
        }
    }

    // MARK: Effects

    private mutating func begin(_ effect: CommandEffect, _ view: ClusterView) -> [Action] {
        switch effect {
        case .ledger(let input): return [.gossip(.ledger(input))]
        case .request(let wanted, let peer): return [request(wanted, of: peer)]
        case .answer(let answer, let number, let peer):
            return [.gossip(.deliver([.answer(answer, number: number)], to: peer))]
        case .endFlannelLease(let lease): return [.endFlannelLease(lease, ticket: ticket())]
        case .awaitStored(let node, let isStored):
            // Enough for the retry of a failed write, and for a move across a slow link.
            var wait = Wait(interval: .milliseconds(10), timeout: .seconds(8), isOver: isStored)
            wait.failure = { $0.notStored(on: node) }
            then(wait)
        case .publishRoster(let edition): return [.publishRoster(edition, ticket: ticket())]
        case .awaitRoster(let version):
            then(
                Wait(delay: .milliseconds(20), interval: .milliseconds(20), timeout: .milliseconds(1_500)) {
                    $0.isRosterInForce(version)
                })
        case .changeKeys(let edit):
            // If the ring changes, the peers get a moment to receive it.
            let previous = view.keyTracker.file
            then(
                Wait(interval: .milliseconds(50), timeout: .seconds(3)) {
                    $0.keyTracker.file == previous || $0.peersLackingKeys.isEmpty
                })
            return [.changeKeys(edit, ticket: ticket())]
        case .awaitKeys(let members):
            then(
                Wait(interval: .milliseconds(50), timeout: .seconds(15)) {
                    members.isDisjoint(with: $0.peersLackingKeys)
                })
        case .confirmBan(let node):
            var wait = Wait(delay: .milliseconds(250), interval: .milliseconds(250), timeout: .seconds(10)) {
                $0.gossip.holders(ofBanOf: node).isSuperset(of: $0.gossip.liveKeyPeers.map(\.nodeID))
            }
            wait.reminder = .confirmBan(node)
            then(wait)
            return [.gossip(.confirmBan(node))]
        case .changeGuests(let dryRun, let edit):
            let (mark, edition) = (view.routing.guestMark(view.gossip), random.next())
            let change = MachineJob.changeGuests(dryRun: dryRun) { guests in
                let before = guests.checked(against: mark)
                try guests.change(after: mark, random: edition, edit)
                return (before, guests)
            }
            return [job(change)]
        case .sendTestPacket(let target, let source): return [job(.sendTestPacket(to: target, from: source))]
        case .inspect(let inspection): return [job(.inspect(inspection))]
        case .readCounters: return [.readCounters]
        case .offerReport(let report): return [.gossip(.report(report))]
        case .keepReport(let bytes): return [.keepReport(bytes)]
        case .askForReports(let nodes): return [.askForReports(nodes)]
        case .awaitReports(let nodes, let start, let end):
            var wait = Wait(interval: .milliseconds(10), timeout: end - view.now) { view in
                view.isStopping || nodes.allSatisfy { view.reports.fleet.hasResult(of: $0, wantedAt: start) }
            }
            // A slow member would otherwise cost a hundred wakeups a second while a page is open.
            wait.slowsDown = true
            then(wait)
        case .log(let command): return [.effect(.log(.notice, "operator command: \(command)", id: "ordered"))]
        }
        return []
    }
}

extension ClusterView {
    /// The live peers whose records show other keys than this node's.
    fileprivate var peersLackingKeys: [NodeID] { gossip.liveKeyPeers.filter(keyTracker.lacksKeys).map(\.nodeID) }
}
