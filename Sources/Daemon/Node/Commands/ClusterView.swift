internal import Access
package import Addressing
package import ControlAPI
internal import Dataplane
package import Gossip
internal import Inspection
internal import Keys
internal import LeaseLedger
internal import LeaseStore
internal import Logging
package import Names
package import Netlink
internal import Paths
package import Routing
internal import Settings

/// A snapshot of a node's state: copies of its parts. It answers questions without the node, in the
/// words of the control socket.
///
/// Drop it before the next wait: it is outdated by then, and the node has to copy each table that it changes while an
/// older copy exists.
package struct ClusterView: Sendable {
    /// The counters and state that the sockets and the workers report.
    package struct Readings: Sendable {
        package var counters: [String: UInt64] = [:]
        package var incompatiblePeers: [StatusInfo.IncompatiblePeer]?
        package var uplink: UplinkMeter.Reading?
        package var storeWrites: UInt64 = 0
        /// How long the current write has taken. Nil if there is none.
        package var storeWritingSeconds: Double?
        /// The state of the files for containers' names. Nil if names are off.
        package var names: NamesStatus?
        /// The machines' lists of names. Nil until the saved lists have been read, and if names are off.
        package var directory: NameDirectory?
        /// See `MachineNames.uniqueNames`.
        package var machineDNSNames: [IPv4Address: String] = [:]

        package init() {}
    }

    let setup: NodeSetup
    let gossip: Gossip
    let keyTracker: KeyTracker
    let storeScheduler: StoreScheduler
    let routing: Routing
    var connections = ConnectionWatch()
    let reports: ReportTracker
    var readings: Readings
    var claimAges = ClaimAges()
    var isStopping = false
    let now: Instant
    /// The answers to the current command's questions. Empty unless an operator's command runs on this view.
    var answers = Answers()

    func adding(_ answers: Answers) -> ClusterView {
        var view = self
        view.answers = answers
        if let readings = answers.readings { view.readings = readings }
        return view
    }

    var nodeID: NodeID { gossip.nodeID }
    var flannel: FlannelPeers { routing.flannel }
    private var reconciler: Reconciler { routing.reconciler }

    var ipv6Pool: IPv6Pool? { gossip.settings.map { IPv6Pool($0, clusterID: setup.clusterID) } }

    /// The cluster's IPv6 pool. Nil unless this machine's containers can use IPv6 now.
    var usableIPv6Pool: IPv6Pool? { routing.usableIPv6Pool(gossip) }

    var paths: PathReporter { PathReporter(routing, gossip, at: now, name: name) }

    /// Describes how containers' packets reach a peer. Nil if none travel between the two nodes.
    func path(to node: NodeID) -> PathInfo? { paths.path(to: node) }

    private var pathSummary: PathSummary {
        let paths = paths
        let entries = gossip.ledger?.table.all.compactMap { peer in
            paths.path(to: peer.nodeID).map {
                PathSummary.Entry(node: peer.record.name, nodeID: peer.nodeID.identifier, path: $0)
            }
        }
        return PathSummary(entries ?? [])
    }

    // MARK: Nodes

    var ledger: LeaseLedger {
        get throws(ControlError) {
            guard let ledger = gossip.ledger else {
                let reason =
                    storeScheduler.problem.map {
                        "this node waits until it can write to its disk: \($0); \(Self.deadDiskAdvice(for: nodeID))"
                    }
                    ?? "this node has not joined its cluster yet; try again in a few seconds"
                throw ControlError(.unavailable, reason)
            }
            return ledger
        }
    }

    func claim(of nodeID: NodeID) throws(ControlError) -> Claim? { try ledger.table.standingClaim(of: nodeID)?.claim }

    func name(of nodeID: NodeID) -> String {
        if let name = gossip.ledger?.table.banned[nodeID], !name.isEmpty { return name }
        let record = gossip.ledger?.table[nodeID]?.record ?? setup.firstRecord
        if record.nodeID == nodeID { return record.name }
        if let name = rosterName(of: nodeID) { return name }
        return flannel.leases.first { $0.nodeID == nodeID }.map { "\($0.publicIP)" } ?? nodeID.short
    }

    /// The node's name and the beginning of its nodeID.
    func label(of nodeID: NodeID) -> String { "\(quoted(name(of: nodeID))) (\(nodeID.short))" }

    private func party(_ nodeID: NodeID) -> EventInfo.Party {
        EventInfo.Party(node: name(of: nodeID), nodeID: nodeID.identifier)
    }

    /// Finds a node by "self", its name, its nodeID or the beginning of that.
    /// - Parameter prefersLive: see `NodeChoice.pick`.
    func node(_ text: String, prefersLive: Bool?) throws(ControlError) -> NodeID {
        if text.trimmed == NodeChoice.own { return gossip.nodeID }
        let table = try ledger.table
        guard let roster else { return try table.node(called: text, isLive: gossip.isLive, prefersLive: prefersLive) }
        let node = try machine(text, prefersLive: prefersLive)
        if table[node] != nil, !table.isForgotten(node) { return node }
        if roster.hasRemoved(node) {
            throw ControlError(.notFound, "\(label(of: node)) was removed from the cluster; see: leasectl access")
        }
        throw ControlError(.notFound, "there is no node \(quoted("\(node)")); see `leasectl members`")
    }

    /// Finds a node to ban. One that is unknown here can be banned by its full nodeID.
    func nodeToBan(_ text: String) throws(ControlError) -> NodeID {
        if text.trimmed == NodeChoice.own { return gossip.nodeID }
        let nodes = members.map { NodeChoice(name: $0.node, nodeID: $0.nodeID, isLive: $0.liveness.isLive) }
        let found = try NodeChoice.pick(text, from: nodes, prefersLive: nil)
        if let nodeID = NodeID(hexadecimal: found?.nodeID.rawValue ?? text.lowercased()) { return nodeID }
        throw ControlError(.notFound, "there is no node \(quoted(text)); see: leasectl members")
    }

    var members: [MemberInfo] { members(withPaths: false) }
    package var membersWithPaths: [MemberInfo] { members(withPaths: true) }

    private func members(withPaths: Bool) -> [MemberInfo] {
        guard let table = gossip.ledger?.table else { return [] }
        let banned = table.banned.keys.map { nodeID in
            MemberInfo(
                node: name(of: nodeID), nodeID: nodeID.identifier, address: nil, liveness: .banned,
                incarnation: 0, version: "-")
        }
        let (own, known) = (gossip.nodeID, gossip.members)
        let paths = paths
        let members = table.all.filter { !table.isForgotten($0.nodeID) }.map { record in
            let isSelf = record.nodeID == own
            let member = known[record.nodeID]
            var info = MemberInfo(
                node: record.record.name, nodeID: record.nodeID.identifier,
                address: record.record.endpoint, liveness: isSelf ? .alive : Self.liveness(member),
                incarnation: isSelf ? gossip.incarnation : member?.incarnation ?? 0,
                rttMilliseconds: isSelf ? nil : member?.roundTripTime?.inMilliseconds, version: record.record.software)
            guard withPaths else { return info }
            info.path = paths.path(to: record.nodeID)
            if record.record.role != .member { info.role = NodeState(rawValue: "\(record.record.role)") }
            // Only the ledger knows of a node that went down before this instance started.
            let silence = member?.silence(at: now) ?? gossip.ledger?.silence(of: record.nodeID, at: now)
            info.lastSeenSeconds = isSelf ? 0 : silence?.inSeconds
            info.machineAddress = gossip.machineAddress(of: record.nodeID)
            info.dnsName = info.machineAddress.flatMap { readings.machineDNSNames[$0] }
            info.dnsNote = dnsNote(on: record.record)
            info.sshAddress = paths.sshAddress(of: record.nodeID)
            info.reportAgeSeconds = gossip.reportAge(of: record.nodeID, at: now).map { Int($0.components.seconds) }
            info.instance = record.record.instance.name
            info.publicName = record.record.publicName
            return info
        }
        return (members + banned).sorted { ($0.node, $0.nodeID) < ($1.node, $1.nodeID) }
    }

    package static func liveness(_ member: Member?) -> ControlAPI.Liveness {
        switch member?.liveness {
        case .alive: .alive
        case .suspect: .suspect
        case .left: .left
        case .unreachable, nil: .unreachable
        }
    }

    // MARK: Leases

    /// - Parameter tunnels: the WireGuard device's peers, as the kernel knows them.
    package func leases(_ tunnels: [WireGuardPeer]) -> [LeaseInfo] {
        guard let table = gossip.ledger?.table else { return [] }
        let tunnels = Dictionary(tunnels.map { ($0.publicKey, WireGuardPeerInfo($0)) }, uniquingKeysWith: { $1 })
        let (held, members, paths) = (flannel.subnets, gossip.members, paths)
        let claims = table.all.compactMap { signed in
            table.standingClaim(of: signed.nodeID).map { (claimant: $0, record: signed.record) }
        }.filter { !held.contains($0.claimant.claim.subnet) }.map { (subnet: $0.claimant.claim.subnet, source: $0) }
        return LeaseInfo.rows(
            of: claims, precedes: { $0.claimant.precedes($1.claimant).wins },
            info: { claimant, record in
                var info = lease(claimant, record, members[claimant.nodeID])
                info.wireGuard = record.wireGuard.flatMap { tunnels[$0.publicKey] }
                info.path = paths.path(to: claimant.nodeID)
                if record.isBehindNAT {
                    let last =
                        info.isSelf
                        ? gossip.observedEndpoints.first : gossip.path(to: record.nodeID, at: now)?.lastDirect
                    info.behindNAT = true
                    info.reachedAt = last?.address
                }
                if record.tunnels.contains(where: { $0.kind == .automatic }) { info.automatic = true }
                if gossip.settings?.isEncrypted(for: record) == true { info.encrypted = true }
                if record.hasIPv6 { info.ipv6Subnet = ipv6Pool?.subnet(beside: claimant.claim.subnet) }
                return info
            },
            others: flannel.leases.map { ($0.subnet, LeaseInfo($0, backend: gossip.settings?.backend ?? .vxlan)) })
    }

    private func lease(_ claimant: Claimant, _ record: NodeRecord, _ member: Member?) -> LeaseInfo {
        let isSelf = claimant.nodeID == gossip.nodeID
        return LeaseInfo(
            subnet: claimant.claim.subnet, node: record.name, nodeID: claimant.nodeID.identifier,
            publicIP: record.publicIP, backend: record.backend.kind.name, vtepMAC: record.backend.vtepMAC,
            leaseClass: LeaseClass(rawValue: claimant.claim.claimClass.label),
            liveness: isSelf ? .alive : Self.liveness(member), isSelf: isSelf, seq: record.version.sequence,
            claimEpoch: claimant.claim.epoch, tenure: claimant.claim.tenure,
            heldSeconds: isSelf ? gossip.ledger.map { Int($0.tenureSeconds(at: now)) } : knownSeconds(claimant),
            lastSeenSeconds: isSelf ? 0 : member?.silence(at: now)?.inSeconds)
    }

    private func knownSeconds(_ claimant: Claimant) -> Int {
        let published = claimant.claim.tenure == 0 ? 0 : 1 << min(Int(claimant.claim.tenure), 62)
        guard let since = claimAges.firstSeen(claimant) else { return published }
        return max(published, Int((now - since).inSeconds))
    }

    /// Explains why a node holds its subnet.
    package func explain(_ selection: LeaseSelection) throws -> Explanation {
        let ledger = try ledger
        return try Explanation(
            selection, in: ledger.table, pool: ledger.pool, ipv6Pool: ipv6Pool, clusterID: setup.clusterID,
            node: { try node($0, prefersLive: true) }, party: party,
            liveness: { $0 == gossip.nodeID ? .alive : Self.liveness(gossip.members[$0]) })
    }

    // MARK: Keys

    /// The ids of the cluster's keys, and the nodes that hold each. Nil for an insecure cluster.
    var keyRing: KeyRingInfo? {
        guard let state = keysInUse else { return nil }
        let nodes = members.filter { $0.liveness != .banned }.map { member in
            let nodeID = NodeID(hexadecimal: member.nodeID.rawValue)
            let shown = nodeID.flatMap { gossip.ledger?.table[$0]?.record.security?.keyIDs } ?? []
            return KeyRingInfo.Node(
                node: member.node, nodeID: member.nodeID, liveness: member.liveness,
                keys: nodeID == gossip.nodeID ? state.ids.map(\.description) : shown.map { KeyID(bits: $0).description }
            )
        }
        let keys = state.ids.map { id in
            KeyRingInfo.Key(
                id: "\(id)", seals: id == state.sealingID, holders: nodes.count { $0.keys.contains("\(id)") },
                missing: nodes.filter {
                    ($0.liveness == .alive || $0.liveness == .suspect) && !$0.keys.contains("\(id)")
                }.map(\.node))
        }
        return KeyRingInfo(
            cluster: setup.clusterID.hexadecimal, sealing: "\(state.sealingID)", keys: keys, nodes: nodes)
    }

    // MARK: Status

    package var status: StatusInfo {
        let ledger = gossip.ledger
        var peers = StatusInfo.Peers()
        for member in gossip.members.all.values {
            switch member.liveness {
            case .alive: peers.alive += 1
            case .suspect: peers.suspect += 1
            case .unreachable: peers.unreachable += 1
            case .left: peers.left += 1
            }
        }
        let held = flannel.subnets
        let used = ledger.map { ledger in
            held.count
                + ledger.table.claimedSubnets.count {
                    ledger.pool.slot(of: $0) != nil && !held.contains($0) && !ledger.table.claims(on: $0).isEmpty
                }
        }
        var counters = Dictionary(
            uniqueKeysWithValues: GossipCounter.allCases.map { ($0.rawValue, gossip.counters[$0] ?? 0) })
        counters.merge(readings.counters) { $1 }
        counters["datagramsOutdatedStranger"] = keyTracker.outdatedUnknown
        var status = StatusInfo(
            cluster: setup.clusterID.hexadecimal, node: name(of: gossip.nodeID), nodeID: gossip.nodeID.identifier,
            ready: routing.isReady(gossip) && ledger?.isBanned != true,
            lease: ledger?.heldClaim?.subnet,
            backend: gossip.settings?.backend.name ?? .unsettled, state: state, peers: peers,
            paths: pathSummary,
            pool: StatusInfo.Pool(
                total: ledger?.pool.count ?? 0, used: used ?? 0, network: ledger?.pool.network,
                first: ledger?.pool.subnet(at: 0),
                last: ledger.flatMap { $0.pool.subnet(at: $0.pool.count - 1) },
                ipv6Network: usableIPv6Pool?.network,
                ipv6Subnet: ledger?.heldClaim.flatMap { usableIPv6Pool?.subnet(beside: $0.subnet) }),
            dataplane: dataplane,
            store: StatusInfo.Store(
                path: setup.storePath, writes: readings.storeWrites, problem: storeScheduler.problem,
                writingSeconds: readings.storeWritingSeconds),
            gossip: counters, keys: keyRing, seeds: setup.configuration.seeds,
            banned: ledger?.table.banned.keys.map { name(of: $0) }.sorted(),
            incompatiblePeers: readings.incompatiblePeers,
            settingWarnings: setup.configuration.warnings.map { .init(subject: $0.input, message: $0.problem) },
            names: readings.names?.with(reconciler.firewall))
        status.access = accessStatus
        status.uplink = UplinkInfo(readings.uplink, gossip, name: name)
        if case let guests = guests(), !guests.isEmpty || guests.problem != nil { status.guests = guests }
        if isAlone { status.alone = true }
        if setup.configuration.isNamedByHost { status.namedByHost = true }
        status.unpublishedAddress = gossip.unpublishedAddress
        if status.access?.refusal != nil {
            status.ready = false
            status.state = .refused
        }
        return status
    }

    /// Whether the node knows peers, but none of them knows its subnet. Their containers cannot answer its own.
    private var isAlone: Bool {
        guard let ledger = gossip.ledger, let claim = ledger.heldClaim else { return false }
        let isUnconfirmed = claim.claimClass == .isolated
        let hearsNobody = gossip.members.all.values.allSatisfy { $0.lastHeard == nil }
        guard setup.hasNewIdentity ? isUnconfirmed || hearsNobody : isUnconfirmed && hearsNobody else { return false }
        // A record with this node's name is that of its previous identity.
        return ledger.table.all.contains {
            $0.record.name != ledger.own.name && ledger.table.standingClaim(of: $0.nodeID) != nil
        }
    }

    static func unresolved(_ name: String) -> String {
        "\(name) has no address that peers could use, so the last one stays; check the name and this machine's DNS"
    }

    private var dataplane: StatusInfo.Dataplane {
        let report = reconciler.report
        // If the data plane failed as a whole, earlier refusals are out of date.
        var failures = (reconciler.problem == nil ? report?.failures ?? [] : []).map { failure in
            let module = MissingModule(causing: failure)
            var note = StatusInfo.Note(
                subject: "\(failure.change.object)", message: module?.description ?? failure.reason)
            note.missingModule = module?.name
            note.missingPackage = module?.packages
            return note
        }
        if let problem = reconciler.rulesProblem {
            let subject: StatusInfo.Note.Subject =
                switch problem {
                case .unenforced: .access
                case .unfiltered: .filter
                default: .firewall
                }
            var note = StatusInfo.Note(subject, message: "\(problem)")
            note.missingPackage = problem.missingPackage
            note.crashedPackage = problem.crashedPackage
            failures.append(note)
        }
        if let problem = reconciler.problem {
            failures.append(StatusInfo.Note(.dataplane, message: problem))
        }
        var info = StatusInfo.Dataplane(
            inSync: report != nil && failures.isEmpty && !reconciler.isOutdated, desired: report?.desiredCount ?? 0,
            changes: report?.changesEver ?? 0, lastRepairSeconds: reconciler.lastRepair.map { (now - $0).inSeconds },
            failures: failures,
            skipped: (report?.skipped ?? []).map { peer in
                var note = StatusInfo.Note(subject: name(of: peer.nodeID), message: "\(peer.reason)")
                if case .notOnLink = peer.reason { note.isBeyondLink = true }
                return note
            },
            notes: (report?.notes ?? []).map { StatusInfo.Note(subject: $0.subject, message: $0.message) },
            unencrypted: report?.plan?.unencryptedCount)
        info.waitingSeconds = routing.outdatedSince.map { (now - $0).inSeconds }
        if let note = reconciler.firewall?.note {
            info.notes?.append(StatusInfo.Note(.filter, message: note))
        }
        if let rule = reconciler.firewall?.skippedRule {
            info.notes?.append(StatusInfo.Note(.iptables, message: rule))
        }
        if routing.isNameUnresolved, let name = setup.configuration.publicName {
            info.notes = (info.notes ?? []) + [StatusInfo.Note(.publicIP, message: Self.unresolved(name))]
        }
        if let plan = report?.plan, let warning = setup.encryption.warning(about: plan) {
            info.notes?.append(StatusInfo.Note(.encryption, message: warning))
        }
        if let wireGuard = report?.plan?.configuration.wireGuard, wireGuard.sharedPort == nil {
            info.wireGuardPort = wireGuard.port
        }
        info.encryption = report?.plan?.encryption
        info.automatic = report?.plan?.configuration.isAutomatic
        if let own = gossip.ledger?.own, gossip.settings?.isEncrypted(for: own) == true { info.encrypted = true }
        let cutProtocols = connections.cutProtocols(at: now)
        if !cutProtocols.isEmpty { info.cutProtocols = cutProtocols }
        return info
    }

    /// The node's current activity, in one word.
    private var state: NodeState {
        guard let ledger = gossip.ledger else { return .joining }
        if ledger.isBanned { return .banned }
        switch ledger.phase {
        case .stopped, .listening: return .listening
        case .claiming: return NodeState(rawValue: ledger.own.claim?.claimClass.label ?? "claiming")
        case .holding: return NodeState(rawValue: ledger.own.claim?.claimClass.label ?? "holding")
        case .exhausted: return .exhausted
        case .idle: return NodeState(rawValue: "\(ledger.own.role)")
        }
    }
}

// MARK: In words

extension ClusterView {
    /// Fills `change` in with a command's outcome on the node that `change` names.
    /// - Throws: the reason why the command is refused.
    func describe(
        _ outcome: CommandOutcome, of command: LeaseCommand, in change: inout LeaseChange
    ) throws(ControlError) {
        let node = quoted(change.node)
        switch outcome {
        case .unchanged:
            change.state = .unchanged
            change.subnet = change.formerSubnet
            change.message = "nothing to do for \(node)"
        case .pins(let subnet):
            change.subnet = subnet
            change.message = "\(node) keeps \(subnet), which is now reserved for it"
        case .claims(let subnet):
            change.state = change.formerSubnet == subnet ? .done : .pending
            change.subnet = subnet
            change.message = change.state == .done ? "\(node) keeps \(subnet)" : "\(node) claims \(subnet)"
        case .moves(let subnet):
            change.state = .pending
            change.subnet = subnet
            let previous = change.formerSubnet?.description ?? "its subnet"
            change.message = "\(node) claims \(subnet), and gives \(previous) back once that is confirmed"
        case .waits(let subnet, let holder):
            change.state = .waiting
            change.subnet = subnet
            change.heldBy = party(holder)
            change.message =
                "\(label(of: holder)) holds \(subnet): \(node) keeps its present subnet, and moves once this one is "
                + "free, which cuts off the containers that run then; `leasectl revoke \(subnet)` takes it back"
        case .gives(let subnet):
            change.message = subnet.map { "\(node) gives \($0) back" } ?? "\(node) holds no subnet"
            change.message += command == .leave ? " and leaves the cluster" : " and claims no other"
        case .outsidePool(let subnet):
            let pool = gossip.ledger.map {
                ": give a /\($0.pool.subnetLength) from \($0.pool.subnetMin) to \($0.pool.subnetMax)"
            }
            throw ControlError(.badRequest, "\(subnet) is not one of the cluster's subnets\(pool ?? "")")
        case .heldOutside(let subnet):
            throw ControlError(.conflict, "a machine that runs flannel holds \(subnet); choose another subnet")
        case .poolFull: throw ControlError(.poolExhausted, "no other subnet is free")
        case .holdsNothing: throw ControlError(.conflict, "\(node) holds no subnet")
        case .isPinned(let subnet):
            throw ControlError(
                .conflict,
                "\(node) is pinned to \(subnet); `leasectl reserve \(change.nodeID.short) any` unpins it"
            )
        case .notReady: throw ControlError(.conflict, "\(node) has not settled yet; try again in a few seconds")
        }
    }

    /// The end of each message about a change of subnet: how to reconnect the containers.
    private static let advice =
        ". Running containers keep their old addresses and are cut off until `leasectl network RUNTIME`"

    /// The node that signed the latest such revocation.
    private func issuer(against nodeID: NodeID, _ reason: SignedRevocation.Reason) -> NodeID? {
        let all = gossip.ledger?.table.revocations.values.filter {
            $0.revocation.nodeID == nodeID && $0.reason == reason
        }
        return all?.max { $0.revocation.claimEpoch < $1.revocation.claimEpoch }
            .map { NodeIdentity.nodeID(of: $0.issuerKey) }
    }

    private func place(of issuer: NodeID?) -> String { issuer.map { " on \(name(of: $0))" } ?? "" }

    func describeBan(of nodeID: NodeID) -> EventInfo {
        let issuer = issuer(against: nodeID, .banned)
        let by = issuer.map { " by \(name(of: $0)) (\($0.short))" } ?? ""
        let message =
            nodeID == gossip.nodeID
            ? "this node is banned from the cluster\(by); all others ignore it. If that was a mistake, remove "
                + StateDirectory(setup.configuration.stateDirectory)[.identity]
                + " and start again with a token: it returns as a new node"
            : "\(name(of: nodeID)) is banned\(by): its identity is refused and its claim revoked"
        return EventInfo(
            kind: .memberBanned, node: name(of: nodeID), nodeID: nodeID.identifier, message: message,
            other: issuer.map(party))
    }

    /// The event as watchers, the log and the journal show it, and its log level.
    func describe(_ event: LeaseEvent) -> (EventInfo, Logger.Level) {
        func theirs(
            _ kind: EventKind, _ nodeID: NodeID, _ subnet: IPv4Block?, _ message: String,
            other: EventInfo.Party? = nil, by: Claimant.Component? = nil
        ) -> EventInfo {
            EventInfo(
                kind: kind, subnet: subnet, node: name(of: nodeID), nodeID: nodeID.identifier,
                message: message, other: other, by: by?.rawValue)
        }
        func mine(
            _ kind: EventKind, _ subnet: IPv4Block?, _ message: String, other: NodeID? = nil,
            by: Claimant.Component? = nil
        ) -> EventInfo {
            theirs(kind, gossip.nodeID, subnet, message, other: other.map(party), by: by)
        }
        switch event {
        case .claimed(let subnet): return (mine(.claimed, subnet, "claimed \(subnet)"), .info)
        case .confirmed(let subnet): return (mine(.confirmed, subnet, "\(subnet) is confirmed"), .notice)
        case .isolated(let subnet, let peers):
            let why = peers == 0 ? "no peer was heard" : "none of \(peers) peers has confirmed it; still asking"
            return (mine(.isolated, subnet, "holds \(subnet) alone: \(why)"), peers == 0 ? .notice : .warning)
        case .lost(let subnet, let winner, let by):
            let message =
                "lost \(subnet) to \(name(of: winner)) (\(winner.short)), whose claim precedes (decided by \(by.rawValue)); "
                + "claiming another\(Self.advice)"
            return (mine(.lost, subnet, message, other: winner, by: by), .warning)
        case .revoked(let subnet, let reason):
            let issuer = issuer(against: gossip.nodeID, reason)
            let message = "\(subnet) was revoked\(place(of: issuer)) (\(reason.words)); claiming another\(Self.advice)"
            return (mine(.revoked, subnet, message, other: issuer), .warning)
        case .released(let subnet): return (mine(.released, subnet, "gave \(subnet) back"), .notice)
        case .moved(let old, let new):
            return (mine(.moved, new, "moved from \(old) to \(new); \(old) is given back\(Self.advice)"), .notice)
        case .waiting(let subnet, let holder):
            let message = "waits for \(subnet), which \(name(of: holder)) holds; keeps its present subnet"
            return (mine(.waiting, subnet, message, other: holder), .notice)
        case .exhausted:
            let message = "no subnet is free; waiting for one. Release one, or make the network larger"
            return (mine(.exhausted, nil, message), .error)
        case .adopted(let version):
            let message = "peers hold a newer record of this node (\(version)) than its own disk; using that one"
            return (mine(.identityChanged, nil, message), .warning)
        case .leaseAdded(let nodeID, let subnet):
            return (theirs(.leaseAdded, nodeID, subnet, "\(name(of: nodeID)) holds \(subnet)"), .info)
        case .leaseChanged(let nodeID, let subnet):
            return (theirs(.leaseChanged, nodeID, subnet, "\(name(of: nodeID))'s backend has changed"), .info)
        case .leaseRemoved(let nodeID, let subnet):
            return (theirs(.leaseRemoved, nodeID, subnet, "\(name(of: nodeID)) no longer holds \(subnet)"), .info)
        case .leaseRevoked(let nodeID, let subnet, let reason):
            let issuer = issuer(against: nodeID, reason)
            let message = "\(name(of: nodeID))'s claim on \(subnet) was revoked\(place(of: issuer)) (\(reason.words))"
            return (theirs(.leaseRevoked, nodeID, subnet, message, other: issuer.map(party)), .notice)
        case .conflict(let subnet, let winner, let loser, let by):
            let message =
                "\(name(of: winner)) and \(name(of: loser)) both claim \(subnet); \(name(of: winner)) keeps it (decided "
                + "by \(by.rawValue))"
            return (theirs(.leaseChanged, winner, subnet, message, other: party(loser), by: by), .warning)
        case .addressChanged(let nodeID, let from, let to):
            return (
                theirs(.addressChanged, nodeID, nil, "\(name(of: nodeID)) has moved from \(from) to \(to)"), .notice
            )
        case .nameConflict(let name, let first, let second):
            let message =
                "\(first.short) and \(second.short) are both called \(quoted(name)); rename one of them with --name"
            let other = EventInfo.Party(node: name, nodeID: second.identifier)
            return (theirs(.nameConflict, first, nil, message, other: other), .warning)
        }
    }
}

extension LeaseCommand {
    /// The operation's name in JSON.
    var name: String {
        switch self {
        case .pin, .claimAny: "reserve"
        case .release: "release"
        case .leave: "leave"
        case .move: "drain"
        }
    }

    /// A human-readable description.
    var words: String {
        switch self {
        case .pin(let subnet): "hold \(subnet)"
        case .claimAny: "hold any subnet"
        case .release: "give the subnet back"
        case .leave: "leave for good"
        case .move: "move to another subnet"
        }
    }
}

extension SignedRevocation.Reason {
    /// A human-readable description.
    fileprivate var words: String {
        switch self {
        case .operatorRequest: "by an operator"
        case .poolPressure: "its owner was absent and the pool full"
        case .longAbsence: "the pool was full, and nobody had heard its owner for a day"
        case .banned: "its owner is banned"
        case .forgotten: "its owner was forgotten"
        default: "for a reason that a newer release gives"
        }
    }
}
