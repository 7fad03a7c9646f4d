internal import Access
internal import Addressing
internal import ControlAPI
internal import Gossip
internal import Inspection
internal import Keys
internal import LeaseLedger
internal import LeaseStore
internal import Logging
internal import POSIX
internal import Routing
internal import Settings

/// Carries out the effects of the `AccessTracker`.
extension Daemon {
    /// Switches the transport to the roster's keys. From the first call on, the `KeyTracker` only holds the door key,
    /// and passes it to members that have missed the open cluster's last rotation.
    func useRosterKeys() {
        guard let file = keyTracker.file, let keys = gossip.access?.keys else { return }
        keyTracker = KeyTracker(file: file, randomSeed: 0)
        context.transport.use(DatagramSealer(keys: keys, open: file.state))
    }

    func save(_ state: AccessState) {
        guard var file = keyTracker.file else { return }
        file.access = state
        let (store, bytes) = (context.store, file.encoded)
        let directory = context.configuration.stateDirectory
        Task { [weak self] in
            do {
                try await store.saveKeyRing(bytes, backupRoster: state.backupRoster, in: directory)
                await self?.savedAccess(problem: nil)
            } catch {
                await self?.savedAccess(problem: "\(error)")
            }
        }
    }

    private func savedAccess(problem: String?) {
        rosterProposal.take()?.resume(returning: problem == nil)
        feedGossip(.access(.saved(succeeded: problem == nil)))
        if let problem { return feedStoreScheduler(.failed(problem: problem)) }
        feedStoreScheduler(.keysWritten)
        showKeys()
        eraseInvitation()
    }

    /// `feltd up` has given up long ago if the first boot had no uplink, or the machine has waited for approval.
    private func eraseInvitation() {
        guard let token = context.configuration.token, token.invitation?.seed != nil else { return }
        Threads.start { ServiceFiles().eraseInPlace(token) }
    }

    /// Saves the cluster's time when feltd stops, so that an invitation that has expired stays expired.
    func storeClusterTime() async {
        guard let time = gossip.ledger?.time(at: clock.now),
            gossip.access?.roster?.invitations.contains(where: { $0.state == .open && $0.expires != nil }) == true
        else { return }
        var own = storeScheduler.own
        own.clusterTime = time
        try? await context.store.commitOwn(own)
    }

    func rosterChanged(from previous: Roster?) {
        guard let roster = gossip.access?.roster else { return }
        let admin = name(of: roster.admin)
        let message = view.describeRosterChange(from: previous, to: roster)
        let isNewAdmin = previous?.appointment != roster.appointment
        log.log(isNewAdmin ? .notice : .info, message, id: "roster-changed", [:])
        store(EventInfo(kind: .rosterChanged, node: admin, nodeID: roster.admin.identifier, message: message))
        guard let previous else { return }
        if previous.keyDigests != roster.keyDigests { publish(.keysChanged, message: message) }
        for removal in roster.standingRemovals where !previous.hasRemoved(removal.nodeID) {
            let (node, nodeID) = (name(of: removal.nodeID), removal.nodeID.identifier)
            let message = "\(node) is removed by \(admin): it gets no key and no route"
            record(
                EventInfo(kind: .memberRemoved, node: node, nodeID: nodeID, message: message), level: .notice,
                isLeaseHistory: true)
        }
        for node in roster.undoneRemovals(of: previous) {
            log.error(
                "\(name(of: node)) was removed, but the recovery on \(admin) lists it again; if it must stay out, run "
                    + "there: leasectl node remove \(node)", id: "removal-undone")
        }
    }

    func refused(_ reason: Refusal.Reason, by member: Endpoint) {
        // A retired machine has nothing to lose, and its operator has given it a new invitation.
        if reason == .removed, gossip.ledger?.own.role == .departed, gossip.access?.hasNewInvitation == true {
            log.notice(
                "this machine has left and was removed, so it joins under a new identity", id: "identity-renewed")
            return finish(.newIdentity)
        }
        log.error(view.describe(reason, by: member), id: "access-refused")
    }

    func notify(waiting machine: WaitingMachine) {
        let message =
            "a machine at \(machine.endpoint) that calls itself \(quoted(machine.name)) was refused (\(machine.reason)); "
            + "see `leasectl access`"
        record(
            EventInfo(kind: .machineWaiting, nodeID: machine.nodeID.identifier, message: message), level: .notice,
            isLeaseHistory: false)
    }
}
