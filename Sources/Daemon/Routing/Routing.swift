internal import Access
package import Addressing
internal import DataPath
package import Dataplane
package import Gossip
package import LeaseLedger
internal import Paths

/// Chooses the path to each peer and the traffic that may come in, and decides when the kernel has to be updated.
///
/// It reads gossip's tables, adds the evidence of its own tests, and derives one `Goal`. It is pure: the daemon and the
/// simulator carry out its effects, and return their results as inputs.
package struct Routing: Sendable {
    /// Gossip's state and the time, which stay fixed during one input.
    private struct Moment {
        let gossip: Gossip
        let now: Instant
    }

    /// The wanted state of the kernel. Nil until the cluster's settings are known.
    @Indirect package private(set) var goal: Goal? = nil
    @Indirect package private(set) var reconciler: Reconciler
    package private(set) var flannel: FlannelPeers
    /// Whether the last lookup of this node's public name gave no usable address.
    package private(set) var isNameUnresolved = false
    /// The time since which a change has been waiting for its reconciliation. Nil if none waits.
    package private(set) var outdatedSince: Instant?

    @Indirect private var options: Options
    private var random: SplitMix64
    @Indirect private var links: LinkProofs
    @Indirect private var prober: Prober
    @Indirect private var lanes: LaneChooser
    @Indirect private var judge: PathJudge
    private var handshakes: HandshakeWatch
    @Indirect private var underlayTrial: UnderlayTrial
    private var pathMemory: PathMemory
    private var names = PublicNames()
    private var traffic: TrafficWatch
    private(set) var permits = TestPermits()
    /// A copy of the router that the frames pass. It gets the same routes, so it gives each peer the same loopback
    /// address.
    @Indirect private var frames: FrameRouter
    private var framePort: UInt16?
    private var awaitsFrameSocket = false
    private var namePort: UInt16?
    /// Until when queries stay held back if no name server starts. It may have been removed or masked since the last boot.
    private let holdsQueriesUntil: Instant?
    private var namedAddresses: [String: Set<AnyIPAddress>]?
    private var blockedCalls: Set<NameDiversion.Call>
    private var sideInterfaces: [String] = []
    @Indirect private var guestTracker: GuestTracker
    /// Whether no other network or program on this machine conflicts with the network's settings.
    private var isKernelFree = false
    /// The inputs from which `goal` was derived.
    @Indirect private var goalSources: Goal.Sources? = nil
    private var gossipRevision: UInt64 = 0
    /// The peers that gossip has changed since `goal` was derived.
    private var changedPeers = PeerScope.all
    /// The peers that have changed since the probes' targets were read, and the uplink's address at that time.
    private var changedTargets = PeerScope.all
    private var uplink: AnyIPAddress?
    /// The value of `Gossip.minorPathChanges` when `goal` was derived.
    private var minorPathChanges: UInt64 = 0
    private var auditedAt: Instant
    /// The last seen version of this node's record. The record can change while gossip's only effects are datagrams.
    private var ownVersion: RecordVersion?
    private var hasChoiceOfUnderlay: Bool
    /// The address that a trial has chosen for the next selection.
    private var chosenUnderlay: AnyIPAddress?
    /// The peers that have been asked for their `EndReport`, by the request's number.
    private var reportRequests: [UInt64: NodeID] = [:]
    /// The plan that the kernel was last given, by peer.
    private var planned: [NodeID: [NetworkPlan.Peer]] = [:]
    /// The peers whose path was reported as lost.
    private var lostPaths: Set<NodeID> = []
    private var isStopping = false
    /// The effects of the input that is being handled.
    private var effects: [Effect] = []

    private static let nameServerTime = Duration.seconds(120)

    package init(
        _ options: Options, attachment: NetworkAttachment, inheriting left: Inheritance, seed: UInt64, at now: Instant
    ) {
        let nodeID = options.firstRecord.nodeID
        self.options = options
        random = SplitMix64(seed: seed)
        reconciler = Reconciler(underlay: attachment.underlay)
        flannel = FlannelPeers(left.flannelLeases)
        links = LinkProofs(stored: left.paths.neighbours, inherited: left.cleartextSubnets)
        prober = Prober(nodeID: nodeID, routeMTUs: left.routeMTUs, seed: random.next())
        lanes = LaneChooser(nodeID: nodeID, states: left.plainRoutes, seed: random.next())
        judge = PathJudge(seed: random.next())
        handshakes = HandshakeWatch(nodeID: nodeID)
        traffic = TrafficWatch(nodeID: nodeID)
        underlayTrial = UnderlayTrial(nodeID: nodeID)
        pathMemory = PathMemory(stored: left.paths)
        frames = FrameRouter(nodeID: nodeID, relays: false)
        namePort = left.namePort
        holdsQueriesUntil = left.holdsQueries ? now + Self.nameServerTime : nil
        namedAddresses = left.namedAddresses
        blockedCalls = left.blockedCalls
        auditedAt = now
        guestTracker = GuestTracker(left.guests, devices: left.devices, mark: options.firstRecord.guestMark)
        hasChoiceOfUnderlay = attachment.hasChoice && !options.isBound
        names.set(options.firstRecord.publicName, of: nodeID, at: now)
        for change in left.link { _ = links.note(change, at: now) }
    }

    package mutating func handle(_ input: Input, _ gossip: Gossip, at now: Instant) -> [Effect] {
        let moment = Moment(gossip: gossip, now: now)
        switch input {
        case .gossip(let effects): follow(effects, moment)
        case .kernelIsFree:
            isKernelFree = true
            endFlannelLeases(moment)
            feedReconciler(.planChanged, moment)
        case .kernel(.reconciled(let outcome, let mayHaveMissed)): reconciled(outcome, mayHaveMissed, moment)
        case .kernel(.rulesKept(let report)):
            guestTracker.noteRules(report)
            probeMovedFlows(report, moment)
            feedReconciler(.rulesKept(report), moment)
        case .kernel(let input): feedReconciler(input, moment)
        case .attachment(let outcome, let destinations):
            if !isStopping, case .success(let attachment) = outcome { survey(attachment, destinations, moment) }
            feedReconciler(.underlaySelected(outcome.map(\.underlay)), moment)
            if isAutomatic { effects.append(.machine(.readLink(reconciler.underlay))) }
        case .link(let changes):
            for change in changes where change.interfaceIndex == reconciler.underlay.interfaceIndex {
                guard links.note(change, at: now) else { continue }
                // The kernel keeps a bridge's entries when a port loses its carrier.
                if case .port = change {
                    effects.append(.machine(.forgetNeighbours(links.watched, on: reconciler.underlay)))
                }
            }
        case .pathEnd(let query, let end, let socket): finish(query, with: report(query, end, socket, now), moment)
        case .frameSocket(let port):
            framePort = port
            awaitsFrameSocket = false
        case .packet(let node): carryOut(traffic.notePacket(of: node, at: now), moment)
        case .counters(let counters): read(counters, moment)
        case .session(let session, let node): review(session, with: node, moment)
        case .probe(let probe, let source): receive(probe, from: source, moment)
        case .kernelAnswer(let probe, let answer): receive(answer, to: probe, moment)
        case .kernelProbeNotSent(let probe): feedLanes(.notSent(probe), moment)
        case .heard(let node, let source): feedUnderlayTrial(.heard(node, from: source), moment)
        case .resolved(let node, let addresses): resolved(node, addresses, moment)
        case .namePort(let port):
            namePort = port
            feedReconciler(.rulesChanged, moment)
        case .namedAddresses(let addresses): namedAddresses = addresses
        case .blockedCalls(let calls): blockedCalls = calls
        case .sideInterfaces(let names): sideInterfaces = names
        case .deviceSightings(let sightings): carryOut(guestTracker.note(sightings), moment)
        case .guests(let file): carryOut(guestTracker.read(file, mark: guestMark(gossip)), moment)
        case .endLease(let lease):
            flannel.end([lease])
            flannelLeasesChanged()
        case .testPaths:
            let metered = gossip.members.all.keys.sorted().filter { node in
                guard let path = peerPath(to: node, moment) else { return false }
                return path.isOnDemand && path.isLive
            }
            // Asks in random order, because the budget may end before all have had their turn.
            permits.want(metered.shuffled(using: &random), at: now)
            feedProber(.retest(nil), moment)
            feedLanes(.retest(nil), moment)
            reviewDivertedPaths(moment)
        case .audit(let hasSilentFirewall): audit(hasSilentFirewall, moment)
        case .stop:
            isStopping = true
            updateGoal(moment)
            storePaths(moment)
        case .tick: advance(moment)
        }
        // A pending reconciliation updates the goal itself when it begins.
        if !reconciler.isPending { updateGoal(moment) }
        let isUnreported = gossip.access.map { $0.awaitsKernel || $0.isUnenforced != reconciler.isUnenforced } ?? false
        if isUnreported, reconciler.hasCaughtUp(with: situation(gossip)) {
            effects.append(.rosterInForce)
        }
        outdatedSince = reconciler.isOutdated ? outdatedSince ?? now : nil
        defer { effects = [] }
        return effects
    }

    /// When `handle(.tick)` is due. Nil if nothing is pending.
    package var nextDeadline: Instant? {
        [
            reconciler.nextDeadline, pathMemory.nextDeadline, prober.nextDeadline, lanes.nextDeadline,
            underlayTrial.nextDeadline, links.nextDeadline, judge.nextDeadline, names.nextDeadline,
            traffic.nextDeadline, permits.nextDeadline,
        ].lazy.compactMap(\.self).min()
    }

    private mutating func advance(_ moment: Moment) {
        func isDue(_ deadline: Instant?) -> Bool { deadline.map { $0 <= moment.now } ?? false }
        if isDue(reconciler.nextDeadline) { feedReconciler(.tick, moment) }
        if isDue(links.nextDeadline) { reviewLinks(among: .all, moment) }
        if isDue(pathMemory.nextDeadline) { storePaths(moment) }
        if isDue(prober.nextDeadline) { feedProber(.tick, moment) }
        if isDue(lanes.nextDeadline) { feedLanes(.tick, moment) }
        if isDue(judge.nextDeadline) { feedJudge(.tick, moment) }
        if isDue(names.nextDeadline) { resolveNames(moment) }
        if isDue(traffic.nextDeadline) { carryOut(traffic.advance(moment.now), moment) }
        if isDue(permits.nextDeadline) { askForPermits() }
        if isDue(underlayTrial.nextDeadline) { feedUnderlayTrial(.tick, moment) }
    }

    // MARK: Queries

    private var isAutomatic: Bool { goal?.input.configuration.isAutomatic == true }

    package var isTryingUnderlay: Bool { underlayTrial.isUnderWay }

    /// Where this machine sends and receives probes. A node without a subnet sends from its own address, like its
    /// programs. Nil until the kernel has a plan.
    package var probeEndpoint: Endpoint? {
        guard let plan = reconciler.report?.plan else { return nil }
        guard let subnet = plan.configuration.ownSubnet else { return Endpoint(address: .unspecified, port: 0) }
        return Endpoint(address: .v4(plan.probeAddress(in: subnet)), port: options.port)
    }

    package func isReady(_ gossip: Gossip) -> Bool { reconciler.isReady && gossip.holding.isSettled }

    /// Returns the cluster's IPv6 pool. Nil unless this machine's containers can use IPv6 now.
    package func usableIPv6Pool(_ gossip: Gossip) -> IPv6Pool? {
        guard reconciler.report?.plan?.configuration.hasIPv6 ?? options.firstRecord.hasIPv6 else { return nil }
        return gossip.settings.map { IPv6Pool($0, clusterID: options.clusterID) }
    }

    package var guests: Guests { guestTracker.current }
    package var devices: DeviceTracker { guestTracker.devices }
    /// Why the guests file cannot be read.
    package var guestProblem: String? { guestTracker.problem }

    /// The mark of the guests' edition that this machine has published.
    package func guestMark(_ gossip: Gossip) -> UInt64 { gossip.ledger?.own.guestMark ?? options.firstRecord.guestMark }

    /// Returns the plan for this machine's guests. Nil without guests, and while the node holds no subnet.
    package func guestPlan(_ gossip: Gossip) -> GuestPlan? {
        GuestPlan(
            guests, in: gossip.ledger?.heldClaim?.subnet, gateway: options.clientGateway,
            followed: devices.followedDevices)
    }

    /// Whether the kernel has the rules and routes of exactly the current guests.
    package func servesGuests(_ gossip: Gossip) -> Bool {
        // While the subnet is undecided, the kernel keeps the rules of an earlier instance.
        guard gossip.holding != .undecided else { return false }
        return guestPlan(gossip) == guestTracker.guarded && guestTracker.guarded == reconciler.report?.guests
    }

    /// Whether containers' packets reach a peer. Nil if none travel between the two nodes.
    /// - Returns: no verdict until the kernel has a plan and gossip has a path.
    func examinePath(to node: NodeID, _ gossip: Gossip, at now: Instant) -> (PathFinding, PathVerdict?)? {
        guard node != gossip.nodeID, let ledger = gossip.ledger, var path = peerPath(to: node, gossip, at: now),
            gossip.settings?.backend.carriesPackets != false, path.peer.backend.kind.carriesPackets,
            path.own.role != .departed, path.peer.role != .departed
        else { return nil }
        let subnet = ledger.table.standingClaim(of: node)?.claim.subnet
        guard subnet != nil || ledger.heldClaim != nil else { return nil }
        if subnet == nil { path.planned = nil }
        guard let plan = reconciler.report?.plan, let status = path.status else {
            return (PathFinding(peer: node, state: path.isLive ? .testing : .down), nil)
        }
        let verdict = PathVerdict(
            path: path, status: status, plan: plan, peerHoldsSubnet: subnet != nil, gossip: gossip, now: now)
        return (verdict.finding, verdict)
    }

    /// Whether a test of the path is running or about to begin. The test of a path that was idle begins a moment after
    /// its first packet.
    func isTestingPath(to node: NodeID, _ gossip: Gossip, at now: Instant) -> Bool {
        guard let path = peerPath(to: node, gossip, at: now), !path.isIdle else { return false }
        let awaitsFirstTest = path.status?.isOnDemand == true && path.isLive && path.outcome == nil
        return awaitsFirstTest || prober.isTesting(node)
    }

    func peerPath(to node: NodeID, _ gossip: Gossip, at now: Instant) -> PeerPath? {
        peerPath(to: node, Moment(gossip: gossip, now: now))
    }

    private func peerPath(to node: NodeID, _ moment: Moment) -> PeerPath? {
        moment.gossip.ledger?.table[node].map { peerPath(to: $0.record, moment) }
    }

    private func peerPath(to peer: NodeRecord, _ moment: Moment) -> PeerPath {
        let node = peer.nodeID
        let own = moment.gossip.ledger?.own ?? options.firstRecord
        var path = PeerPath(own: own, peer: peer, underlay: reconciler.underlay)
        path.status = moment.gossip.path(to: node, at: moment.now)
        path.liveness = moment.gossip.members[node]?.liveness
        path.isAssumed = moment.gossip.isAssumed(node)
        path.isAttended = !isStopping
        if let framePort, let address = frames.loopbackAddress(of: node) {
            path.frameEndpoint = Endpoint(address: .v4(address), port: framePort)
        }
        path.hasLinkProof = path.linkCandidate.map { links.isProven(node, $0, on: reconciler.underlay) } ?? false
        path.hasUsedWireGuard = pathMemory.encrypted.contains(node)
        path.planned = planned[node]?.first { $0.subnet == peer.claim?.subnet }
        path.outcome = prober.outcome(for: node)
        return path
    }

    // MARK: The goal

    private var currentSources: Goal.Sources {
        Goal.Sources(
            gossipRevision: gossipRevision, linkRevision: links.revision,
            auditedAt: auditedAt, underlay: reconciler.underlay,
            sideInterfaces: sideInterfaces, framePort: framePort, namePort: namePort,
            awaitsNames: namePort == nil && holdsQueriesUntil.map { auditedAt < $0 } == true,
            namedAddresses: namedAddresses, blockedCalls: blockedCalls, guests: guests,
            followedDevices: devices.followedDevices,
            guardedGuests: guestTracker.guarded,
            flannelLeases: flannel.leases, flannelGateways: flannel.gateways, plainRoutes: lanes.states,
            routeMTUs: prober.routeMTUs, hasSeenNarrowPath: reconciler.hasSeenNarrowPath, isStopping: isStopping)
    }

    /// Whether `goal` lags on purpose. A pending reconciliation derives it again before the kernel changes. A minor
    /// change of a path waits for any other change or for an audit, because after a mass start every peer causes one.
    package func isGoalDeferred(_ gossip: Gossip) -> Bool {
        if awaitsFrameSocket || minorPathChanges != gossip.minorPathChanges { return true }
        return reconciler.isPending && goalSources != currentSources
    }

    /// Derives the goal from scratch. Unless `isGoalDeferred`, the result equals `goal`.
    package func freshGoal(_ gossip: Gossip) -> Goal? { deriveGoal(gossip, for: .all) }

    private func deriveGoal(_ gossip: Gossip, for scope: PeerScope) -> Goal? {
        guard let settings = gossip.settings else { return nil }
        let moment = Moment(gossip: gossip, now: auditedAt)
        return Goal(currentSources, settings, gossip, options, after: goal, scope: scope) {
            peerPath(to: $0, moment).evidence
        }
    }

    private mutating func updateGoal(_ moment: Moment) {
        let gossip = moment.gossip
        guard !awaitsFrameSocket, goalSources != currentSources, let settings = gossip.settings else { return }
        var scope = changedPeers.take()
        scope.add(PeerScope(Set(gossip.peersWithMinorChanges(since: minorPathChanges))))
        minorPathChanges = gossip.minorPathChanges
        if goalSources?.differsOnlyInPeers(from: currentSources) != true { scope = .all }
        if options.dataplane(settings, options.vtepMAC, nil).isAutomatic {
            reviewLinks(among: scope, moment)
            scope.add(links.takeChangedProofs(on: reconciler.underlay))
        } else if goalSources?.linkRevision != links.revision {
            scope = .all
        }
        if let earlier = goalSources?.plainRoutes, case let routes = lanes.states, routes != earlier {
            let rerouted = goal?.input.peers.filter { routes[$0.subnet] != earlier[$0.subnet] } ?? []
            scope.add(PeerScope(Set(rerouted.map(\.nodeID))))
        }
        changedTargets.add(scope)
        goalSources = currentSources
        let new = deriveGoal(gossip, for: scope)
        guard new != goal else { return }
        goal = new
        feedReconciler(.planChanged, moment)
    }

    private mutating func reviewLinks(among scope: PeerScope, _ moment: Moment) {
        var candidates = scope == .all ? [:] : links.candidates
        for node in scope.nodes ?? Set(moment.gossip.members.all.keys) {
            candidates[node] = peerPath(to: node, moment)?.linkCandidate
        }
        func answeredAt(_ node: NodeID) -> Instant? {
            if case .proven(let time) = moment.gossip.path(to: node, at: moment.now)?.evidence { time } else { nil }
        }
        for effect in links.review(candidates, on: reconciler.underlay, answeredAt: answeredAt, at: moment.now) {
            switch effect {
            case .solicit(let node, let endpoint): ping(node, at: endpoint, moment)
            case .check(let node): effects.append(.gossip(.invalidatePath(node)))
            case .confirm(let addresses):
                effects.append(.machine(.confirmNeighbours(addresses, on: reconciler.underlay)))
            case .learned: pathMemory.scheduleWrite(at: moment.now)
            }
        }
    }

    private func situation(_ gossip: Gossip) -> Reconciler.Situation {
        Reconciler.Situation(
            mayBegin: isKernelFree && goal != nil, holding: goal?.holding ?? .undecided, firewall: goal?.firewall,
            awaitsContainers: gossip.ledger?.heldClaim.map { $0.claimClass < .used } ?? false)
    }

    // MARK: Gossip

    private mutating func follow(_ batch: [GossipEffect], _ moment: Moment) {
        var mayHaveNewMark = false
        for effect in batch {
            switch effect {
            case .pathChanged(let node): pathChanged(to: node, moment)
            case .peersChanged(let nodes):
                for node in nodes {
                    routeFrames(to: node, moment)
                    // Retests an active path unless it has passed: it may have failed while the peer was down.
                    guard let path = peerPath(to: node, moment), path.status?.use == .active else { continue }
                    if path.isLive, path.outcome?.hasPassed != true { feedProber(.retest(node), moment) }
                }
                feedProber(.targetsMayDiffer, moment)
            case .settled:
                for node in moment.gossip.members.all.keys.sorted() { routeFrames(to: node, moment) }
                mayHaveNewMark = true
            case .event(.lease(.adopted)): mayHaveNewMark = true
            case .portMoved: pathMemory.scheduleWrite(at: moment.now)
            case .translated: names.reschedule(moment.gossip.nodeID, at: moment.now)
            case .event(.liveness(let node, _)):
                reviewPath(to: node, moment)
                feedProber(.targetsMayDiffer, moment)
                if hasChoiceOfUnderlay { feedUnderlayTrial(.peersChanged, moment) }
            case .requested(.reportPathEnd, let number, let node):
                wakeIdlePath(to: node, moment)
                // Looks for the containers' waiting packets before this end's probes hide them.
                if traffic.isUnused(node, at: moment.now) { effects.append(.machine(.readCounters)) }
                feedProber(.asked(by: node), moment)
                begin(PathEndQuery(node: node, purpose: .answer(number)), moment)
            case .requested(.avoidPath(let seconds), let number, let node):
                feedJudge(.asked(by: node, .seconds(seconds)), moment)
                effects.append(.gossip(.deliver([.answer(.count(0), number: number)], to: node)))
            case .requestEnded(let number, let reply):
                requestEnded(number, reply, moment)
                permitEnded(number, reply, moment)
            default: break
            }
        }
        if mayHaveNewMark { carryOut(guestTracker.review(mark: guestMark(moment.gossip)), moment) }
        let version = moment.gossip.ledger?.own.version
        let hasChangedQuietly = version != ownVersion || goal?.keepsUnknown != moment.gossip.mayLackPeers
        let scopes = hasChangedQuietly ? [.all] : batch.compactMap(\.concernedPeers)
        guard !scopes.isEmpty else { return }
        for scope in scopes {
            changedPeers.add(scope)
            changedTargets.add(scope)
        }
        ownVersion = version
        gossipRevision += 1
        endFlannelLeases(moment)
    }

    private mutating func pathChanged(to node: NodeID, _ moment: Moment) {
        routeFrames(to: node, moment)
        reviewPath(to: node, moment)
        let status = moment.gossip.path(to: node, at: moment.now)
        // Any change ends a path's quiet state, except its move to the relay on which it rests.
        if status?.use != .resting { carryOut(traffic.noteChange(of: node, at: moment.now), moment) }
        // Tests the new path, unless the probe could wake a path that has just become idle.
        if status?.isOnDemand != true { feedProber(.retest(node), moment) }
        // Requests a new read of the targets, because no reconciliation follows if only the relay has changed.
        feedProber(.targetsMayDiffer, moment)
        if hasChoiceOfUnderlay { feedUnderlayTrial(.peersChanged, moment) }
        guard let status else { return }
        if !status.isProven, let endpoint = status.path.endpoint {
            effects.append(.machine(.forgetSource(for: endpoint)))
        }
        if status.isProven, let first = moment.gossip.members[node]?.endpoint,
            pathMemory.note(status.path, to: node, published: first, at: moment.now)
        {
            effects.append(.notify(.reached(node, status.path)))
        }
    }

    private mutating func routeFrames(to node: NodeID, _ moment: Moment) {
        let path = peerPath(to: node, moment)
        let route = path?.frameRoute
        if route == nil {
            pathMemory.remove(node)
            links.remove(node)
            lostPaths.remove(node)
        }
        if node != moment.gossip.nodeID { names.set(path?.peer.publicName, of: node, at: moment.now) }
        frames.setRoute(route, to: node)
        effects.append(.routeFrames(route, to: node, metering: path?.frameMetering ?? FrameRouter.Metering()))
        guard path?.carrier == .framed, framePort == nil, !awaitsFrameSocket else { return }
        awaitsFrameSocket = true
        effects.append(.machine(.openFrameSocket))
    }

    private mutating func storePaths(_ moment: Moment) {
        let paths = StoredPaths(
            endpoints: moment.gossip.pathsToStore, neighbours: links.addressesToStore,
            movedPorts: moment.gossip.movedPorts,
            encrypted: pathMemory.encrypted.filter { moment.gossip.ledger?.table[$0] != nil })
        if let unsaved = pathMemory.takeUnsaved(paths, at: moment.now) { effects.append(.storePaths(unsaved)) }
    }

    /// Ends the leases of flannel's machines that have joined the cluster, and of subnets that its nodes have taken.
    private mutating func endFlannelLeases(_ moment: Moment) {
        guard !flannel.leases.isEmpty, let table = moment.gossip.ledger?.table else { return }
        let ended = flannel.endMoved(in: table, isLive: moment.gossip.isLive)
        guard !ended.isEmpty else { return }
        effects += ended.map { .notify(.flannelLeaseEnded($0.lease, by: $0.node, isCutOff: $0.isCutOff)) }
        flannelLeasesChanged()
    }

    private mutating func flannelLeasesChanged() {
        effects.append(.gossip(.ledger(.heldOutside(flannel.subnets))))
    }

    // MARK: Guests

    private mutating func carryOut(_ wanted: [GuestTracker.Effect], _ moment: Moment) {
        for effect in wanted {
            switch effect {
            case .publish(let edition): effects.append(.gossip(.ledger(.guests(edition))))
            case .reachChanged: effects.append(.guestsChanged)
            case .store(let memories): effects.append(.storeDevices(memories))
            case .warn(let suspended): effects.append(.notify(.guestsSuspended(suspended)))
            case .changed:
                effects.append(.guestsChanged)
                // Only a full reconciliation writes the files for container runtimes.
                feedReconciler(.audit(includingRules: false), moment)
            }
        }
    }

    // MARK: Containers' traffic

    private mutating func read(_ counters: [[UInt8]: TrafficCounters], _ moment: Moment) {
        let gossip = moment.gossip
        func countersOf(_ node: NodeID) -> TrafficCounters? {
            gossip.ledger?.table[node]?.record.wireGuard.flatMap { counters[$0.publicKey] }
        }
        let wanted = traffic.read(
            countersOf, at: moment.now, isTesting: prober.isTesting, outcome: prober.outcome,
            roundTrip: gossip.roundTrip, isHeld: gossip.mustKeepPathActive)
        carryOut(wanted, moment)
    }

    private mutating func wakeIdlePath(to node: NodeID, _ moment: Moment) {
        if peerPath(to: node, moment)?.isIdle == true { carryOut(traffic.notePacket(of: node, at: moment.now), moment) }
    }

    private mutating func carryOut(_ wanted: [TrafficWatch.Effect], _ moment: Moment) {
        for effect in wanted {
            switch effect {
            case .readCounters: effects.append(.machine(.readCounters))
            case .activity(let activity, let node):
                effects.append(.gossip(.activity(activity, of: node)))
                if activity == .quiet { feedJudge(.policyChanged, moment) }
            case .quietEnded(let node):
                feedProber(.woke(node), moment)
                feedJudge(.policyChanged, moment)
            case .sessionAging(let node):
                guard let (probe, endpoint) = prober.probe(for: node, number: 0) else { continue }
                send(probe, to: endpoint, moment)
            case .sign(.stalled, let node): effects.append(.gossip(.invalidatePath(node)))
            case .sign(.unanswered, let node):
                effects.append(.gossip(.invalidatePath(node)))
                feedProber(.unanswered(node), moment)
            case .sign(.crossed(let received), let node):
                handshakes.noteBytesBeforeCrossing(received, from: node, at: moment.now)
                readSession(with: node, moment)
            case .sign(.busy, let node):
                if moment.gossip.path(to: node, at: moment.now)?.isOnDemand == true { feedProber(.busy(node), moment) }
            }
        }
    }

    private mutating func askForPermits() {
        for (node, number) in permits.advance(using: &random) {
            effects.append(.gossip(.request(.permitTest(of: node), to: node, number: number)))
        }
    }

    private mutating func permitEnded(_ number: UInt64, _ reply: PeerReply, _ moment: Moment) {
        let isGranted = reply == .answered(.permit(true))
        guard let node = permits.ended(number, isGranted: isGranted, at: moment.now) else { return }
        wakeIdlePath(to: node, moment)
        feedProber(.remeasure(node), moment)
    }

    // MARK: Public names

    private mutating func resolveNames(_ moment: Moment) {
        let contact = moment.gossip.contact
        let due = names.takeDue(at: moment.now, isMetered: contact != nil) { node in
            guard let status = moment.gossip.path(to: node, at: moment.now) else { return true }
            if node != contact, status.use == .idle || status.use == .resting { return false }
            return !status.isProven || status.path.relay != nil
        }
        effects += due.map { .machine(.resolve($0.name, of: $0.node)) }
    }

    private mutating func resolved(_ node: NodeID, _ addresses: [AnyIPAddress], _ moment: Moment) {
        let gossip = moment.gossip
        names.finish(node)
        guard node == gossip.nodeID else {
            guard let port = gossip.members[node]?.endpoint.port else { return }
            return effects.append(.gossip(.candidates(addresses.map { Endpoint(address: $0, port: port) }, of: node)))
        }
        let own = gossip.ledger?.own ?? options.firstRecord
        let chosen = PublicNames.choose(
            among: addresses, present: own.publicIP, family: reconciler.underlay.address.family,
            overlay: gossip.settings?.pool.network)
        if chosen == nil, !isNameUnresolved, let name = own.publicName {
            effects.append(.notify(.nameUnresolved(name)))
        }
        isNameUnresolved = chosen == nil
        if let chosen, chosen != own.publicIP { effects.append(.publishAddress(chosen)) }
    }

    // MARK: The kernel

    private mutating func feedReconciler(_ input: Reconciler.Input, _ moment: Moment) {
        updateGoal(moment)
        for effect in reconciler.handle(input, situation(moment.gossip), at: moment.now) {
            switch effect {
            case .selectUnderlay: selectUnderlay(moment)
            case .useUnderlay(let underlay):
                effects.append(.notify(.underlayMoved(underlay)))
                feedJudge(.moved, moment)
                updateGoal(moment)
            default: effects.append(.kernel(effect))
            }
        }
    }

    private mutating func reconciled(
        _ outcome: Result<ReconcileReport, DataplaneError>, _ mayHaveMissed: Bool, _ moment: Moment
    ) {
        // Checks the interfaces: a tunnel's device may be new, or another program may have changed ip_forward.
        if options.forwardsContainers || options.firstRecord.hasIPv6, reconciler.isReadingKernel {
            effects.append(.checkInterfaces)
        }
        if case .success(let report) = outcome {
            changedTargets.add(report.scope)
            for node in report.scope.nodes ?? Set(planned.keys) { planned[node] = nil }
            for peer in report.plan?.peers(in: report.scope) ?? [] {
                planned[peer.nodeID, default: []].append(peer)
                guard let isEncrypted = report.plan?.replacesCleartext(for: peer),
                    pathMemory.note(isEncrypted: isEncrypted, to: peer.nodeID, at: moment.now)
                else { continue }
                changedPeers.add(PeerScope([peer.nodeID]))
            }
            // Stores the leases only now, because the reconciliation recognises flannel's routes by them.
            if let leases = flannel.takeUnsaved() { effects.append(.storeFlannelLeases(leases)) }
        }
        feedReconciler(.reconciled(outcome, mayHaveMissed: mayHaveMissed), moment)
        effects.append(.placeProbeSocket)
        feedProber(.targetsMayDiffer, moment)
        for peer in reconciler.report?.skipped ?? [] { reviewPath(to: peer.nodeID, moment) }
    }

    /// Sends a probe through the tunnel of each flow whose source port has just changed. The peer's WireGuard switches
    /// to the new port at once, but its gossip only after a check.
    private mutating func probeMovedFlows(_ report: FirewallReport, _ moment: Moment) {
        guard let previous = reconciler.firewall?.plan.movedFlows, previous != report.plan.movedFlows else { return }
        let endpoints = Set(previous).symmetricDifference(report.plan.movedFlows).map(\.peer)
        for node in planned.keys.sorted() {
            guard let last = moment.gossip.path(to: node, at: moment.now)?.lastDirect, endpoints.contains(last),
                let (probe, target) = prober.probe(for: node, number: 0)
            else { continue }
            send(probe, to: target, moment)
        }
    }

    private mutating func audit(_ hasSilentFirewall: Bool, _ moment: Moment) {
        auditedAt = moment.now
        endFlannelLeases(moment)
        feedReconciler(.underlayInvalidated, moment)
        let hasFailed = reconciler.rulesProblem != nil || reconciler.firewall?.namesProblem != nil
        feedReconciler(.audit(includingRules: hasSilentFirewall || hasFailed), moment)
        reviewDivertedPaths(moment)
    }

    // MARK: The underlay

    private mutating func selectUnderlay(_ moment: Moment) {
        let present = moment.gossip.members.isEmpty ? nil : reconciler.underlay.address
        let peers = hasChoiceOfUnderlay ? Array(moment.gossip.members.all.keys) : []
        let destinations = Set(peers.flatMap { endpointsInUse(of: $0, moment) }.map(\.address))
        effects.append(.checkInterfaces)
        effects.append(.machine(.readAttachment(keeping: chosenUnderlay.take() ?? present, destinations: destinations)))
    }

    private mutating func survey(_ attachment: NetworkAttachment, _ destinations: Set<AnyIPAddress>, _ moment: Moment) {
        let (gossip, underlay) = (moment.gossip, attachment.underlay.address)
        hasChoiceOfUnderlay = attachment.hasChoice && !options.isBound
        var peers: [UnderlayTrial.Peer] = []
        for node in hasChoiceOfUnderlay ? gossip.members.all.keys.sorted() : [] {
            let (endpoints, path) = (endpointsInUse(of: node, moment), gossip.path(to: node, at: moment.now))
            guard destinations.isSuperset(of: endpoints.map(\.address)) else {
                return feedUnderlayTrial(.peersChanged, moment)
            }
            let routes = endpoints.filter { $0.address.family == underlay.family }.compactMap { endpoint in
                attachment.exits[endpoint.address].map { UnderlayTrial.Route(endpoint: endpoint, exit: $0) }
            }
            let mayWork = path?.isProven == true || path?.evidence == .untested
            let works = mayWork && path?.path.endpoint != nil
            peers.append(
                UnderlayTrial.Peer(
                    nodeID: node, routes: routes, isReached: gossip.isLive(node) && works,
                    isTranslated: path?.isTranslated == true))
        }
        let addresses = attachment.addresses.map(\.underlay.address)
        feedUnderlayTrial(.surveyed(peers, underlay: underlay, addresses: addresses), moment)
    }

    /// Returns the endpoint at a peer's underlay, followed by the endpoint of its path if that differs.
    private func endpointsInUse(of node: NodeID, _ moment: Moment) -> [Endpoint] {
        let gossip = moment.gossip
        guard let first = gossip.members[node]?.endpoint else { return [] }
        guard gossip.isLive(node), let path = gossip.path(to: node, at: moment.now)?.path.endpoint, path != first else {
            return [first]
        }
        return [first, path]
    }

    private mutating func feedUnderlayTrial(_ input: UnderlayTrial.Input, _ moment: Moment) {
        for effect in underlayTrial.handle(input, at: moment.now) {
            switch effect {
            case .survey: feedReconciler(.underlayInvalidated, moment)
            case .ping(let node, let endpoint): ping(node, at: endpoint, moment)
            case .move(let address):
                chosenUnderlay = address
                feedReconciler(.underlayInvalidated, moment)
            }
        }
    }

    private mutating func ping(_ node: NodeID, at endpoint: Endpoint, _ moment: Moment) {
        let ping = GossipMessage.ping(
            sequence: UInt32(truncatingIfNeeded: random.next()), target: node,
            tableHash: moment.gossip.ledger?.table.hash.whole ?? 0)
        effects.append(.gossip(.carry([ping], to: endpoint)))
    }

    // MARK: Probes

    private mutating func feedProber(_ input: Prober.Input, _ moment: Moment) {
        guard !isStopping else { return }
        let wanted = prober.handle(
            input, at: moment.now, roundTrip: moment.gossip.roundTrip,
            policy: { [traffic] in traffic.policy(for: $0, at: moment.now) })
        for effect in wanted {
            switch effect {
            case .readTargets: readTargets(moment)
            case .send(let probe, let endpoint): send(probe, to: endpoint, moment)
            case .ask(let node):
                askForReport(node, moment)
                readSession(with: node, moment)
            case .invalidate(let node):
                effects.append(.gossip(.invalidatePath(node)))
                feedLanes(.retest(node), moment)
            case .changed(let node): reviewPath(to: node, moment)
            case .blocked(let node) where hasEncryptedStandby(node):
                // Lets the pair switch to WireGuard. The peer may not see both machines on one link, for example with
                // another netmask, or a firewall may admit only gossip's port.
                feedLanes(.blocked(node), moment)
            case .blocked(let node):
                // Without a third member there is no relay.
                if moment.gossip.aliveCount > 1 { feedJudge(.blocked(node), moment) }
            case .missed(let node): if moment.gossip.aliveCount > 1 { feedJudge(.missed(node), moment) }
            case .resized(let node, let mtu): effects.append(.notify(.resized(node, mtu: mtu)))
            }
        }
    }

    private mutating func send(_ probe: Probe, to endpoint: Endpoint, _ moment: Moment) {
        effects.append(.machine(.sendProbe(probe, to: endpoint)))
        traffic.noteProbe(to: endpoint.address, at: moment.now)
    }

    /// Asks for the state of the peer's WireGuard session, because packets may be waiting for a handshake. Nearby peers
    /// need this too: two machines that learn of each other send their first probes at the same moment.
    private mutating func readSession(with node: NodeID, _ moment: Moment) {
        guard peerPath(to: node, moment)?.route?.isEncrypted == true, let key = wireGuardKey(of: node, moment)
        else { return }
        effects.append(.machine(.readSession(with: node, key: key)))
    }

    private mutating func review(_ session: TunnelSession, with node: NodeID, _ moment: Moment) {
        let mayRetryEarly = mayRetryHandshakeEarly(with: node, moment)
        guard handshakes.note(session, with: node, mayRetryEarly: mayRetryEarly, at: moment.now),
            let key = wireGuardKey(of: node, moment)
        else { return }
        effects.append(.machine(.restartHandshake(key: key)))
    }

    private func mayRetryHandshakeEarly(with node: NodeID, _ moment: Moment) -> Bool {
        traffic.isUnused(node, at: moment.now) && moment.gossip.path(to: node, at: moment.now)?.isProven == true
            && moment.gossip.roundTrip(to: node).timeout <= HandshakeWatch.maxTimeoutForEarlyRetry
    }

    private func wireGuardKey(of node: NodeID, _ moment: Moment) -> [UInt8]? {
        moment.gossip.ledger?.table[node]?.record.wireGuard?.publicKey
    }

    private mutating func readTargets(_ moment: Moment) {
        guard let plan = reconciler.report?.plan else { return }
        let contactPath = moment.gossip.contact.flatMap { moment.gossip.path(to: $0, at: moment.now) }
        let address = (contactPath?.seenAs ?? moment.gossip.observedEndpoints.first)?.address
        if address != uplink { changedTargets = .all }
        uplink = address
        let scope = changedTargets.take()
        var paths: [NodeID: PeerPath] = [:]
        for node in scope.nodes ?? Set(planned.keys) where planned[node] != nil {
            paths[node] = peerPath(to: node, moment)
        }
        let neighbours = paths.compactMapValues { $0.laneTarget(in: plan) }
        feedLanes(.targets(neighbours, initial: plan.configuration.firstPlainRouteState, among: scope), moment)
        let targets = paths.compactMapValues { $0.probeTarget(in: plan, uplink: address) }
        var watched = paths.mapValues { TrafficWatch.Target(use: $0.use, isDown: $0.sendsToDownPeer) }
        for (node, target) in targets where paths[node]?.mayBeQuiet == true {
            watched[node]?.probeAddress = target.endpoint.address
        }
        carryOut(traffic.watch(watched, among: scope, at: moment.now), moment)
        let routed = prober.routeMTUs.isEmpty ? [] : Set(plan.peers.map(\.subnet))
        feedProber(.targets(targets, routed: routed, among: scope), moment)
        feedJudge(.targets(paths.compactMapValues { $0.judgeTarget(in: plan) }, among: scope), moment)
    }

    private mutating func receive(_ probe: Probe, from source: Endpoint, _ moment: Moment) {
        guard let record = moment.gossip.ledger?.table[probe.sender]?.record, let address = source.address.v4 else {
            return
        }
        if !probe.isAnswer {
            // Answers go only to members.
            let isInSubnet = record.claimants.contains { $0.claim.subnet.contains(address) }
            guard isInSubnet || record.publicIPs.contains(source.address) else { return }
        }
        traffic.noteProbe(of: probe.sender, at: moment.now)
        guard probe.lane == nil else { return feedLanes(.received(probe, from: source), moment) }
        if probe.isAnswer {
            feedJudge(.answered(probe), moment)
        } else {
            effects.append(.machine(.sendProbe(probe.answer(by: moment.gossip.nodeID), to: source)))
            if prober.outcome(for: probe.sender)?.hasPassed == true { traffic.noteTest(by: probe.sender) }
        }
        feedProber(.received(probe), moment)
        if lostPaths.contains(probe.sender) { reviewPath(to: probe.sender, moment) }
    }

    /// Tells the operator once that a path is lost, and once that it is proven again.
    private mutating func reviewPath(to node: NodeID, _ moment: Moment) {
        guard !isStopping, let (finding, _) = examinePath(to: node, moment.gossip, at: moment.now) else { return }
        if finding.isFault, lostPaths.insert(node).inserted { effects.append(.notify(.pathLost(node))) }
        if finding.isProven, lostPaths.remove(node) != nil { effects.append(.notify(.pathRegained(node))) }
    }

    // MARK: Lanes

    private mutating func feedLanes(_ input: LaneChooser.Input, _ moment: Moment) {
        guard !isStopping else { return }
        for effect in lanes.handle(input, at: moment.now) {
            switch effect {
            case .send(let probe, let node, let endpoint):
                if hasRoute(on: probe.lane, to: node, at: endpoint) {
                    effects.append(.machine(.sendProbe(probe, to: endpoint)))
                }
            case .sendToKernel(let probe): send(probe)
            case .changed(let node, let previous, let state):
                if !state.isInUse || !previous.isInUse { effects.append(.notify(.laneChanged(node, state))) }
            }
        }
    }

    /// Whether the kernel has a route for a probe on this lane. Without that route, the probe would take the other
    /// lane.
    private func hasRoute(on lane: Lane?, to node: NodeID, at endpoint: Endpoint) -> Bool {
        let address = endpoint.address
        guard let peer = planned[node]?.first(where: { $0.subnet.contains(address) || $0.ipv6Trial?.target == address })
        else { return false }
        return lane.map { peer.path(on: $0) != nil && reconciler.report?.failures.isEmpty == true } ?? true
    }

    private mutating func send(_ probe: KernelProbe) {
        guard let report = reconciler.report, let plan = report.plan,
            hasRoute(on: probe.lane, to: probe.node, at: probe.destination)
        else { return }
        let isIPv6 = probe.destination.address.family == .v6
        guard let source = isIPv6 ? plan.ipv6Trial?.source : plan.ingress.ownPrefixes[.v4]?.base else { return }
        guard probe.kind == .encryptedRoute else {
            return effects.append(.machine(.sendKernelProbe(probe, from: source, through: nil)))
        }
        guard let device = report.devices[.wireGuard], hasEncryptedStandby(probe.node) else { return }
        effects.append(.machine(.sendKernelProbe(probe, from: source, through: device)))
    }

    private mutating func receive(_ answer: KernelAnswer, to probe: KernelProbe, _ moment: Moment) {
        guard let peer = moment.gossip.ledger?.table[probe.node]?.record, let devices = reconciler.report?.devices
        else {
            return
        }
        // Drops an answer from another machine: a router between the two machines answers, too.
        if let source = answer.source, peer.claim?.subnet.contains(source) != true,
            !peer.endpoints.contains(where: { $0.address == .v4(source) })
        {
            return
        }
        let lane: PlainRouteState? = answer.interfaceIndex.flatMap { index in
            if index == reconciler.underlay.interfaceIndex { return .works }
            if index == devices[.wireGuard] { return .blocked }
            return devices.values.contains(index) ? .unproven : nil
        }
        feedLanes(.answered(probe, lane: lane), moment)
    }

    private func hasEncryptedStandby(_ node: NodeID) -> Bool {
        planned[node]?.contains { $0.standby.contains(where: \.isEncrypted) } == true
    }

    // MARK: Paths that carry nothing, or too little

    private mutating func feedJudge(_ input: PathJudge.Input, _ moment: Moment) {
        guard !isStopping else { return }
        let wanted = judge.handle(input, at: moment.now, roundTrip: moment.gossip.roundTrip, policy: traffic.policy)
        for effect in wanted {
            switch effect {
            case .probe(let node, let number):
                guard let (probe, endpoint) = prober.probe(for: node, number: number) else { continue }
                send(probe, to: endpoint, moment)
            case .avoid(let paths, let node): effects.append(.gossip(.avoidPaths(paths, to: node)))
            case .tell(let node, let span):
                let request = PeerRequest.avoidPath(seconds: UInt16(clamping: span.components.seconds))
                effects.append(.gossip(.request(request, to: node, number: random.next())))
            case .gaveUp(let node, let loss): effects.append(.notify(.gaveUp(node, loss: loss)))
            }
        }
    }

    // MARK: Reports of a path's ends

    private mutating func askForReport(_ node: NodeID, _ moment: Moment) {
        // Where no probe can be sent, gossip's proof decides.
        if moment.gossip.path(to: node, at: moment.now)?.evidence == .untested {
            effects.append(.gossip(.invalidatePath(node)))
        }
        let number = random.next()
        reportRequests[number] = node
        effects.append(.gossip(.request(.reportPathEnd, to: node, number: number)))
    }

    private mutating func requestEnded(_ number: UInt64, _ reply: PeerReply, _ moment: Moment) {
        guard let node = reportRequests.removeValue(forKey: number) else { return }
        var there: EndReport?
        if case .answered(.count(let bits)) = reply { there = EndReport(bits: bits) }
        begin(PathEndQuery(node: node, purpose: .compare(there)), moment)
    }

    /// Asks the kernel whether the rules that have diverted paths on demand are gone. Such paths are tested rarely.
    private mutating func reviewDivertedPaths(_ moment: Moment) {
        for node in prober.divertedPaths where traffic.policy(for: node).isOnDemand {
            begin(PathEndQuery(node: node, purpose: .review), moment)
        }
    }

    /// Asks the kernel about this end of a path, unless the answer is already known.
    private mutating func begin(_ query: PathEndQuery, _ moment: Moment) {
        let (gossip, broken) = (moment.gossip, EndReport([.lacksRoute, .cannotProbe]))
        // Reports this end as broken. Otherwise the peer would blame a firewall between the machines.
        if reconciler.isUnenforced { return finish(query, with: broken, moment) }
        guard let plan = reconciler.report?.plan else {
            let hasFailed = reconciler.problem != nil || reconciler.report != nil
            return finish(query, with: hasFailed ? broken : EndReport(.isStarting), moment)
        }
        var query = query
        query.subnet = gossip.ledger?.table.standingClaim(of: query.node)?.claim.subnet
        guard gossip.holding != .undecided, plan.configuration.ownSubnet == gossip.ledger?.heldClaim?.subnet,
            query.subnet == nil || planned[query.node] != nil
        else { return finish(query, with: EndReport(.isStarting), moment) }
        query.devices = plan.ingress.devices
        query.mayLackAddress = plan.probesBridges
        effects.append(.readPathEnd(query))
    }

    private func report(_ query: PathEndQuery, _ end: PathEnd?, _ socket: ProbeSocketState, _ now: Instant) -> EndReport
    {
        guard let end else { return EndReport(.isStarting) }
        var flags = prober.heardFlags(of: query.node, at: now)
        if socket == .missing { flags.insert(.cannotProbe) }
        if socket == .refused { flags.insert(.refusesOutput) }
        if end.isDiverted { flags.insert(.isDiverted) }
        if end.lacksRoute { flags.insert(.lacksRoute) }
        return EndReport(flags, received: UInt16(truncatingIfNeeded: end.received))
    }

    private mutating func finish(_ query: PathEndQuery, with here: EndReport, _ moment: Moment) {
        switch query.purpose {
        case .answer(let number):
            effects.append(.gossip(.deliver([.answer(.count(here.bits), number: number)], to: query.node)))
        case .compare(let there): feedProber(.reported(query.node, here: here, there: there), moment)
        case .review:
            guard here.flags.isDisjoint(with: [.isDiverted, .lacksRoute, .isStarting]) else { return }
            feedProber(.retest(query.node), moment)
        }
    }
}

extension Gossip {
    /// Whether a path on demand must stay active: it works directly, and the contact through which it would wake is
    /// down.
    fileprivate func mustKeepPathActive(to node: NodeID) -> Bool {
        guard let goBetween = contact ?? members[node]?.contact, goBetween != node else { return false }
        return !isLive(goBetween) && worksDirectly(node)
    }
}

extension GossipEffect {
    /// The peers whose part of the goal may have changed. Nil if the goal stays the same. The default is all peers, so
    /// that a new kind of effect cannot be forgotten.
    fileprivate var concernedPeers: PeerScope? {
        switch self {
        case .send, .sendAtDoor, .sendFromPort, .keepalive, .resolveSeeds, .requested, .requestEnded,
            .documentsChanged, .keyRing, .welcomed:
            nil
        case .pathChanged(let node), .event(.liveness(let node, _)): PeerScope([node])
        case .peersChanged(let nodes): PeerScope(Set(nodes))
        case .event(.lease): .nobody
        default: .all
        }
    }
}
