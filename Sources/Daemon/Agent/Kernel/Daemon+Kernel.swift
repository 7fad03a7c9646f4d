internal import Access
internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Gossip
internal import LeaseLedger
internal import Logging
internal import Netlink
internal import Routing
internal import Settings

/// Carries out the effects of the `Reconciler`.
extension Daemon {
    func feedReconciler(_ input: Reconciler.Input) { feedRouting(.kernel(input)) }

    func carryOut(_ effect: Reconciler.Effect) {
        switch effect {
        case .reconcile(let depth): reconcileNow(depth)
        // `Routing` turns these into effects of its own.
        case .selectUnderlay, .useUnderlay: break
        case .keepRules(let plan):
            let worker = context.firewall
            if routing.reconciler.report == nil, let input = routing.goal?.input {
                worker.members.begin(with: input.ingress)
            }
            Task { [weak self] in await self?.rulesKept(await worker.keep(plan)) }
        case .searchContainers: searchContainers()
        case .publishLease(let subnet, let mtu): publishLease(subnet, mtu: mtu)
        case .withdrawLease: withdrawLease()
        case .ready: ready()
        case .notify(let notice): notify(notice)
        }
    }

    private func rulesKept(_ report: FirewallReport) {
        feedReconciler(.rulesKept(report))
        readConnections(afterRepair: report.outcome == .success(true))
        Task { [bridges = context.firewall.bridges] in await bridges.reviewFlows() }
    }

    func checkInterfaces() {
        let worker = context.firewall
        let hasRules = routing.reconciler.firewall != nil
        Task { [weak self] in
            // A check of the firewall tries again, and reports a lasting failure.
            do { try await worker.bridges.update() } catch { await self?.feedReconciler(.rulesChanged) }
            if hasRules { await worker.bridges.reviewFlows() }
        }
        Task { [weak self] in if await worker.isOutdated() { await self?.feedReconciler(.rulesChanged) } }
    }

    private func reconcileNow(_ depth: Reconciler.Depth) {
        guard let goal = routing.goal else { return }
        let devices = isStopping ? nil : routing.guestPlan(gossip)?.links
        deviceWatch.watch(devices ?? []) { [weak self] in await self?.feedRouting(.deviceSightings($0)) }
        let input = goal.input
        let (worker, watch, members) = (context.dataplane, kernelWatch, context.firewall.members)
        let disconnects = routing.reconciler.mustDisconnect
        // A task of this actor goes straight to the worker's thread and back.
        Task {
            let outcome = await worker.reconcile(
                input, members: members, keepsUnknown: goal.keepsUnknown, depth: depth, disconnects: disconnects)
            var mayHaveMissed = false
            if case .success(let report) = outcome {
                mayHaveMissed = watch.follow(
                    KernelInterest(input, devices: report.devices),
                    requester: report.requester)
            }
            if !hasEnded { reconciled(outcome, mayHaveMissed: mayHaveMissed) }
        }
    }

    /// Has the kernel keep the routers' mappings open while feltd is stopped.
    func handOverKeepalives() async {
        guard let goal = routing.goal, routing.reconciler.report != nil,
            goal.input.configuration.wireGuard?.isAttended == false
        else { return }
        let outcome = await context.dataplane.reconcile(
            goal.input, members: context.firewall.members, keepsUnknown: goal.keepsUnknown, depth: .changes,
            disconnects: routing.reconciler.mustDisconnect)
        guard case .failure(let error) = outcome else { return }
        log.error("idle peers may not reach this machine until feltd runs again: \(error)", id: "dataplane-failed")
    }

    private func reconciled(_ outcome: Result<ReconcileReport, DataplaneError>, mayHaveMissed: Bool) {
        if case .success = outcome, routing.reconciler.report == nil { verifyRestored() }
        feedReconciler(.reconciled(outcome, mayHaveMissed: mayHaveMissed))
        // An owner's rule may tell members' addresses from others.
        if context.firewall.members.hasOutdatedList { feedReconciler(.rulesChanged) }
    }

    /// Checks whether something is attached to the node's own subnet, until something is. From then on the claim is
    /// USED for as long as it stands. That is written to the disk before it is published, and neither a restart nor a
    /// container's end undoes it.
    private func searchContainers() {
        guard let subnet = gossip.ledger?.heldClaim?.subnet else { return feedReconciler(.containersSearched) }
        let (worker, device) = (context.dataplane, overlay)
        Task { [weak self] in
            let found = await worker.attachedEndpoints(in: subnet, besides: device).first
            await self?.searched(subnet, found)
        }
    }

    private func searched(_ subnet: IPv4Block, _ found: String?) {
        feedReconciler(.containersSearched)
        guard let found, gossip.ledger?.heldClaim?.subnet == subnet else { return }
        log.notice(
            "\(found) is attached to \(subnet): the subnet is in use from now on", id: "endpoint-attached",
            ["subnet": "\(subnet)"])
        feedGossip(.ledger(.endpointAttached))
    }

    private var overlay: String { context.configuration.device ?? gossip.settings?.deviceName ?? "" }

    /// How many containers are attached to a subnet of this node.
    func countEndpoints(in subnet: IPv4Block) async -> Int {
        await context.dataplane.attachedEndpoints(in: subnet, besides: overlay).count
    }

    // MARK: Files for container runtimes

    private func publishLease(_ subnet: IPv4Block, mtu: UInt32) {
        guard let lease = LeaseForRuntimes(subnet, mtu: mtu, masquerades: context.masquerades, routing, gossip) else {
            return
        }
        var published: IPv4Block?
        do {
            // `write` compares with the file itself, so a deleted file is written again.
            if try context.sharedSubnetFile.write(lease) {
                log.warning(
                    "flannel has written \(context.subnetFile.path); see `leasectl doctor`", id: "dataplane-note")
            }
            published = subnet
            try context.cniFile?.write(lease)
            feedReconciler(.leasePublished(published, problem: nil))
        } catch {
            feedReconciler(.leasePublished(published, problem: "\(error)"))
        }
    }

    private func withdrawLease() {
        var removed = context.subnetFile.withdraw() ? [context.configuration.subnetFile] : []
        if let file = context.cniFile, file.withdraw() { removed.append(file.path) }
        for path in removed {
            log.notice("removed \(path): this node holds no subnet", id: "subnet-file-removed", ["path": path])
        }
        feedReconciler(.leasePublished(nil, problem: nil))
    }

    // MARK: Messages for the operator

    private func ready() {
        feedNames(.start)
        guard let subnet = gossip.ledger?.heldClaim?.subnet else {
            log.notice("ready: this node routes and holds no subnet", id: "ready")
            context.services.notify("READY=1\nSTATUS=holds no subnet")
            return
        }
        log.notice("ready: this node holds \(subnet)", id: "ready", ["subnet": "\(subnet)"])
        context.services.notify("READY=1\nSTATUS=holds \(subnet)")
    }

    private func notify(_ notice: Reconciler.Notice) {
        switch notice {
        case .repaired(let changes):
            publish(.dataplaneRepaired, message: "\(changes) changes restored entries that another program had changed")
        case .repairsSlowed:
            log.warning(
                "another program keeps changing this node's routes or entries; they are now restored less often; "
                    + "find it with `ip monitor`", id: "repairs-slowed")
        case .changed(let changes):
            log.debug("the data plane was changed", id: "dataplane-changed", ["changes": "\(changes)"])
        case .failed(let problem):
            log.error("cannot set up the data plane: \(problem); trying again", id: "dataplane-failed")
            publish(.dataplaneFailed, message: problem)
        case .refused(let failure):
            log.warning("the kernel refused \(failure); trying again", id: "kernel-refused")
            publish(.dataplaneFailed, message: "the kernel refused \(failure)")
        case .skipped(let peer): log.warning("no route to \(name(of: peer.nodeID)): \(peer.reason)", id: "peer-skipped")
        case .note(let note): log.warning("\(note)", id: "dataplane-note")
        case .rulesPlaced: log.notice("the traffic rules have been put in place", id: "traffic-rules")
        case .rulesFailed(let problem):
            log.error("the firewall: \(problem); trying again", id: "traffic-rules-failed")
            publish(.dataplaneFailed, message: "the firewall: \(problem)")
        case .namesNotDiverted(let problem):
            let suffix = context.configuration.instance.nameSuffix
            log.error("queries for \(suffix) cannot be diverted: \(problem)", id: "names-not-diverted")
        case .leaseNotPublished(let problem): log.error("\(problem); trying again", id: "subnet-file-failed")
        }
    }
}
