internal import Access
internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Gossip
internal import LeaseLedger
internal import LeaseStore
internal import Logging
internal import Names
internal import Routing

/// Carries out operators' commands: answers their questions, and applies their effects.
extension Daemon {
    /// A command asks again only if the cluster has changed while it waited.
    private static let maxQuestions = 64
    /// Members call a silent admin about every five seconds.
    private static let callingPeriod = Duration.seconds(8)
    private static let surveyTimeout = Duration.seconds(14)
    /// Enough for the retry of a failed write, and for a move across a slow link.
    private static let storeTimeout = Duration.seconds(8)

    func run<Reply>(_ command: @escaping Decision<Reply>.Step) async throws -> Reply {
        var step = command
        var answers = Answers()
        var questions = 0
        while questions < Self.maxQuestions {
            let decision: Decision<Reply>
            do {
                decision = try step(view.adding(answers))
            } catch let question as Question {
                questions += 1
                try await answer(question, in: &answers)
                continue
            }
            for effect in decision.effects { try await carryOut(effect, &answers) }
            switch decision.next {
            case .reply(let reply): return reply
            case .resume(let next): step = next
            }
        }
        throw ControlError(.timedOut, "the cluster keeps changing while this command runs; try again")
    }

    // MARK: Questions

    private func answer(_ question: Question, in answers: inout Answers) async throws {
        switch question {
        case .containers(let places):
            let counts = places.map { place in Task { await self.countContainers(in: place) } }
            for (place, count) in zip(places, counts) { answers.containers[place] = await count.value }
        case .outcome(let command, let peer):
            answers.outcomes[peer] = await ask(.command(command, dryRun: true), of: peer)
        case .rosterSaved: try await awaitRosterWrite()
        case .survey(let seed, let usesLocalCopy):
            try await survey(seed, usesLocalCopy: usesLocalCopy)
            answers.hasSurveyed = true
        case .deviceLink(let target, let network):
            do {
                answers.deviceLink = .success(try await context.dataplane.link(to: target, outside: network))
            } catch let refusal as DeviceLink.Refusal {
                answers.deviceLink = .failure(refusal)
            }
        case .takenAddresses(let subnet):
            let named = context.names.directory?.listings[nodeID]?.entries.filter { $0.guest == nil } ?? []
            let taken = try await context.dataplane.takenGuestAddresses(in: subnet)
            answers.takenAddresses[subnet] = taken.union(named.compactMap(\.address.v4))
        case .clientGateway(let network):
            do {
                try await context.dataplane.checkClientGateway(context.clientGateway, network: network)
                answers.ownAddresses = try await context.dataplane.ownAddresses()
                answers.clientGateway = .success(())
            } catch {
                answers.clientGateway = .failure(error)
            }
        }
    }

    private func countContainers(in place: NodeSubnet) async -> Answers.Containers {
        if place.node == nodeID { return .counted(await countEndpoints(in: place.subnet)) }
        // Read before the request: a node that hangs counts as absent before its request times out.
        let wasLive = gossip.isLive(place.node)
        guard case .answered(.count(let count)) = await ask(.countContainers(place.subnet), of: place.node) else {
            return .unknown(wasLive: wasLive)
        }
        return .counted(Int(count))
    }

    private func awaitRosterWrite() async throws {
        let deadline = clock.now + .seconds(3)
        while gossip.access?.isSaving == true {
            guard clock.now < deadline else {
                throw ControlError(.timedOut, "the disk has not finished the last change of the roster; try again")
            }
            try await Task.sleep(for: .milliseconds(5))
        }
    }

    private func survey(_ seed: [UInt8], usesLocalCopy: Bool) async throws {
        feedGossip(.access(.survey(seed)))
        let deadline = clock.now + Self.surveyTimeout
        // A member that this machine's copy does not list may have yet to call.
        try await Task.sleep(for: Self.callingPeriod)
        while clock.now < deadline, !view.isSurveyComplete(seed, usesLocalCopy: usesLocalCopy) {
            try await Task.sleep(for: .milliseconds(200))
        }
    }

    // MARK: Effects

    private func carryOut(_ effect: CommandEffect, _ answers: inout Answers) async throws {
        switch effect {
        case .ledger(let input): feedGossip(.ledger(input))
        case .command(let command, let peer):
            answers.commandReply = await ask(.command(command, dryRun: false), of: peer)
        case .endFlannelLease(let lease):
            feedRouting(.endLease(lease))
            try await context.store.saveFlannelLeases(view.flannel.leases)
        case .awaitStored(let node, let isStored):
            let deadline = clock.now + Self.storeTimeout
            while !isStored(makeView()) {
                guard clock.now < deadline else { throw view.notStored(on: node) }
                try await Task.sleep(for: .milliseconds(10))
            }
        case .publishRoster(let edition):
            let isSaved = await withCheckedContinuation { waiting in
                rosterProposal = waiting
                feedGossip(.access(.propose(edition)))
            }
            guard isSaved else {
                let problem = storeScheduler.problem ?? "the disk refuses the roster"
                throw ControlError(.failed, "nothing has changed: \(problem)")
            }
        case .awaitRoster(let version):
            let deadline = clock.now + .milliseconds(1_500)
            repeat {
                try await Task.sleep(for: .milliseconds(20))
            } while !view.isRosterInForce(version) && clock.now < deadline
        case .changeKeys(let edit): try await changeKeys(edit)
        case .awaitKeys(let members): await awaitKeys(for: .seconds(15), at: members.contains)
        case .confirmBan(let node): await confirmBan(of: node)
        case .changeGuests(let dryRun, let edit): answers.guests = try await changeGuests(dryRun: dryRun, edit)
        case .log(let command): log.notice("operator command: \(command)", id: "ordered")
        }
    }
}

extension ClusterView.Setup {
    init(_ context: DaemonContext) {
        self.init(
            configuration: context.configuration, clusterID: context.clusterID, firstRecord: context.firstRecord,
            seeds: context.seeds, hasNewIdentity: context.hasNewIdentity, storePath: context.storePath,
            clientGateway: context.clientGateway, encryption: context.encryption, cryptography: context.cryptography)
    }
}
