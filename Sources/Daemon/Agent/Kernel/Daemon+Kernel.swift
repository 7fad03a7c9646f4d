internal import Addressing
internal import ControlAPI
internal import DataPath
internal import Dataplane
internal import Gossip
internal import LeaseLedger
internal import Logging
internal import Netlink

/// Everything that a reconciliation takes from the cluster.
struct KernelGoal: Equatable, Sendable {
    let input: PlanInput
    let holding: Reconciler.Situation.Holding
    /// Fail static: until a peer has sent its state, routes that an earlier instance left may be right.
    let keepsUnknown: Bool

    /// Nil until the cluster's settings are known.
    init?(_ view: ClusterView) {
        guard let input = view.planInput else { return nil }
        (self.input, holding, keepsUnknown) = (input, view.holding, !view.gossip.isSynchronised && !view.hasExpelled)
    }
}

/// Carries out the effects of the `Reconciler`.
extension Daemon {
    /// Call this when the desired state of the kernel may have changed.
    func reconcile() {
        endFlannelLeases()
        if let lastGoal {
            guard !reconciler.isPending, KernelGoal(view) != lastGoal else { return }
        }
        feedReconciler(.planChanged)
    }

    func feedReconciler(_ input: Reconciler.Input) {
        // Not in one statement: the view must be gone before the reconciler changes.
        let situation = view.situation
        for effect in reconciler.handle(input, situation, at: clock.now) { carryOut(effect) }
        showRosterIfInForce()
        arm()
    }

    // MARK: The reconciler's effects

    private func carryOut(_ effect: Reconciler.Effect) {
        switch effect {
        case .reconcile(let depth): reconcileNow(depth)
        case .selectUnderlay:
            checkInterfaces()
            selectUnderlay()
        case .useUnderlay(let underlay): logMove(to: underlay)
        case .keepRules(let plan):
            let worker = context.firewall
            if reconciler.report == nil, let input = lastGoal?.input ?? view.planInput {
                worker.members.begin(with: input.ingress)
            }
            Task { [weak self] in
                let outcome = await worker.keep(plan)
                await self?.feedReconciler(.rulesKept(outcome, plan))
            }
        case .searchContainers: searchContainers()
        case .publishLease(let subnet, let mtu): publishLease(subnet, mtu: mtu)
        case .withdrawLease: withdrawLease()
        case .ready: ready()
        case .notify(let notice): notify(notice)
        }
    }

    private func checkInterfaces() {
        let worker = context.firewall
        Task { [weak self] in if await worker.isOutdated() { await self?.feedReconciler(.rulesChanged) } }
    }

    private func reconcileNow(_ depth: Reconciler.Depth) {
        guard let goal = KernelGoal(view), case let input = goal.input else { return }
        lastGoal = goal
        let (worker, watch, members) = (context.dataplane, kernelWatch, context.firewall.members)
        let disconnects = reconciler.mustDisconnect
        Task { [weak self] in
            let outcome = await worker.reconcile(
                input, members: members, keepsUnknown: goal.keepsUnknown, depth: depth, disconnects: disconnects)
            var mayHaveMissed = false
            if case .success(let report) = outcome {
                mayHaveMissed = watch.follow(
                    KernelInterest(input, devices: report.devices),
                    requester: report.requester)
            }
            await self?.reconciled(outcome, depth, mayHaveMissed: mayHaveMissed)
        }
    }

    private func reconciled(
        _ outcome: Result<ReconcileReport, DataplaneError>, _ depth: Reconciler.Depth, mayHaveMissed: Bool
    ) {
        if case .success = outcome, reconciler.report == nil { verifyRestored() }
        // A tunnel's device may be new, or another program may have changed ip_forward.
        if context.configuration.forwardsContainers || context.firstRecord.hasIPv6, depth > .changes {
            checkInterfaces()
        }
        // Not earlier: the reconciliation recognises flannel's routes by the leases.
        if case .success = outcome { saveFlannelLeases() }
        let wasNarrow = reconciler.hasSeenNarrowPath
        feedReconciler(.reconciled(outcome, mayHaveMissed: mayHaveMissed))
        if reconciler.hasSeenNarrowPath != wasNarrow { feedReconciler(.rulesChanged) }
        placeProbeSocket()
        feedProber(.targetsMayDiffer)
    }

    private func logMove(to underlay: Underlay) {
        log.notice(
            "the underlay is now \(underlay.name) \(underlay.address)", id: "underlay-changed",
            ["interface": underlay.name, "address": "\(underlay.address)", "mtu": "\(underlay.mtu)"])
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
        guard let network = gossip.settings?.pool.network else { return }
        var lease = LeaseForRuntimes(network: network, subnet: subnet, mtu: mtu, masquerades: context.masquerades)
        if let pool = view.usableIPv6Pool {
            (lease.ipv6Network, lease.ipv6Subnet) = (pool.network, pool.subnet(beside: subnet))
        }
        var published: IPv4Block?
        do {
            // `write` compares with the file itself, so a deleted file is written again.
            try context.subnetFile.write(lease)
            published = subnet
            if let path = context.configuration.cniConfiguration {
                try CNIFile(path: path, instance: context.configuration.instance).write(lease)
            }
            feedReconciler(.leasePublished(published, problem: nil))
        } catch {
            feedReconciler(.leasePublished(published, problem: "\(error)"))
        }
    }

    private func withdrawLease() {
        var removed = context.subnetFile.withdraw() ? [context.configuration.subnetFile] : []
        if let path = context.configuration.cniConfiguration,
            CNIFile(path: path, instance: context.configuration.instance).withdraw()
        {
            removed.append(path)
        }
        for path in removed {
            log.notice("removed \(path): this node holds no subnet", id: "subnet-file-removed", ["path": path])
        }
        feedReconciler(.leasePublished(nil, problem: nil))
    }

    // MARK: Messages for the operator

    private func ready() {
        startNames()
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
        case .leaseNotPublished(let problem): log.error("\(problem); trying again", id: "subnet-file-failed")
        }
    }
}
