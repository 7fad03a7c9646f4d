internal import Access
internal import Addressing
internal import ControlAPI
internal import DataPath
internal import Dataplane
internal import Formats
internal import Gossip
internal import Inspection
internal import Keys
internal import LeaseLedger
internal import Logging
internal import Paths
internal import Routing
internal import Settings

/// A message for the operator, and where it goes.
enum Message {
    case log(Logger.Level, String, id: String, _ details: [String: String] = [:])
    /// For watchers and hooks.
    case event(EventInfo)
    /// For them and the journal.
    case history(EventInfo)
    /// The same, as long as the journal's budget for paths lasts.
    case pathHistory(EventInfo)
    /// For the journal, as far as the `OutageLog` admits it.
    case outage(EventInfo, of: NodeID, isDown: Bool)

    /// The log's line for an event. The event's kind is its identifier.
    fileprivate static func line(_ level: Logger.Level, of event: EventInfo) -> Message {
        var details: [String: String] = [:]
        if let subnet = event.subnet { details["subnet"] = subnet.description }
        if let node = event.node { details["node"] = node }
        if let other = event.other { details["other"] = "\(other.node) \(other.nodeID)" }
        return .log(level, event.message, id: event.kind.rawValue, details)
    }
}

/// Puts what happens to a node into words.
extension ClusterView {
    private func event(_ kind: EventKind, of node: NodeID? = nil, _ message: String) -> EventInfo {
        let node = node ?? nodeID
        return EventInfo(kind: kind, node: name(of: node), nodeID: node.identifier, message: message)
    }

    // MARK: Gossip

    func messages(about event: NodeEvent) -> [Message] {
        switch event {
        case .lease(let event):
            let (info, level) = describe(event)
            return [.line(level, of: info), .history(info)]
        case .liveness(let node, let liveness): return messages(about: liveness, of: node)
        case .clusterSilent:
            guard gossip.access?.refusal(at: now) == nil else { return [] }
            let text =
                "no machine of the token's cluster answers; this node waits for the cluster's settings and has no subnet "
                + "until then"
            return [.log(.warning, text, id: "join-waiting")]
        case .foreignSettings(let endpoint):
            let text = "\(endpoint) belongs to a cluster with other network settings; nothing is exchanged with it"
            return [.log(.warning, text, id: "foreign-settings")]
        case .tunnelAddressYielded(let shared, let peer, let fresh):
            let text =
                "\(name(of: peer)) has this node's VTEP MAC address \(shared) too (a copied disk?); this node takes \(fresh)"
            return [
                .log(.warning, text, id: "vtep-address-shared", ["node": "\(peer)"]),
                .event(self.event(.addressChanged, text)),
            ]
        case .banned(let node):
            let info = describeBan(of: node)
            return [.log(.error, info.message, id: "member-banned", ["nodeID": node.description]), .event(info)]
        case .waiting(let machine):
            let text =
                "a machine at \(machine.endpoint) that calls itself \(quoted(machine.name)) was refused (\(machine.reason)); "
                + "see `leasectl access`"
            let info = EventInfo(kind: .machineWaiting, nodeID: machine.nodeID.identifier, message: text)
            return [.line(.notice, of: info), .event(info)]
        case .contact(let contact?):
            return [.log(.notice, "\(name(of: contact)) is now this metered machine's contact", id: "metered-contact")]
        case .contact(nil):
            let text = "this metered machine has no contact, and uses its uplink like any other; see `leasectl doctor`"
            return [.log(.warning, text, id: "metered-without-contact")]
        case .membersFull(let node):
            let text =
                "the member table is full; \(node.short) was refused. Is a node inventing members? "
                + "See `leasectl members`, and ban it"
            return [.log(.error, text, id: "members-full"), .event(self.event(.membersFull, text))]
        case .commanded(let command, let sender):
            let text = "command from \(name(of: sender)): \(command.words)"
            return [.log(.notice, text, id: "ordered", ["node": "\(sender)"])]
        case .protocolVersion(let version, let endpoint):
            let text =
                "\(endpoint) uses gossip protocol \(version), this release \(DatagramHeader.protocolVersion); nothing "
                + "is exchanged with it: bring both to neighbouring releases"
            return [.log(.warning, text, id: "protocol-version")]
        }
    }

    private func messages(about liveness: MemberLiveness, of peer: NodeID) -> [Message] {
        let node = name(of: peer)
        let info =
            switch liveness {
            case .alive: event(.memberAlive, of: peer, "\(node) is alive")
            case .suspect: event(.memberSuspect, of: peer, "\(node) does not answer")
            case .unreachable: event(.memberUnreachable, of: peer, "\(node) is unreachable; its routes stay")
            case .left: event(.memberLeft, of: peer, "\(node) has stopped; its lease stays")
            }
        let messages = [Message.line(liveness == .unreachable ? .warning : .info, of: info), .event(info)]
        return liveness == .suspect ? messages : messages + [.outage(info, of: peer, isDown: liveness != .alive)]
    }

    func messages(aboutPort port: UInt16?, for endpoint: Endpoint) -> [Message] {
        let source = port.map { "port \($0), because only new flows are answered" } ?? "the usual port again"
        let text = "packets to \(endpoint) leave from \(source)"
        return [.log(.notice, text, id: "port-moved", ["endpoint": "\(endpoint)"])]
    }

    func messages(aboutTranslationAs endpoint: Endpoint) -> [Message] {
        let text = "peers see this node at \(endpoint): it is behind NAT"
        return [.log(.info, text, id: "behind-nat", ["endpoint": "\(endpoint)"])]
    }

    func messages(aboutUnresolved seeds: Set<HostPort>) -> [Message] {
        seeds.map {
            .log(.warning, "no address is found for \($0), given with --join", id: "seed-unresolved", ["seed": "\($0)"])
        }
    }

    var messagesAboutContestedIdentity: [Message] {
        let text = "another machine runs with this node's identity (a cloned disk?); taking a new identity and subnet"
        return [.log(.error, text, id: "identity-contested")]
    }

    // MARK: Keys and the roster

    var messagesAboutRenewedIdentity: [Message] {
        let text = "this machine has left and was removed, so it joins under a new identity"
        return [.log(.notice, text, id: "identity-renewed")]
    }

    func messages(aboutRosterAfter previous: Roster?) -> [Message] {
        guard let roster else { return [] }
        let text = describeRosterChange(from: previous, to: roster)
        let isNewAdmin = previous?.appointment != roster.appointment
        var messages: [Message] = [
            .log(isNewAdmin ? .notice : .info, text, id: "roster-changed"),
            .history(event(.rosterChanged, of: roster.admin, text)),
        ]
        guard let previous else { return messages }
        if previous.keyDigests != roster.keyDigests { messages.append(.event(event(.keysChanged, text))) }
        let admin = name(of: roster.admin)
        for removal in roster.standingRemovals where !previous.hasRemoved(removal.nodeID) {
            let text = "\(name(of: removal.nodeID)) is removed by \(admin): it gets no key and no route"
            let info = event(.memberRemoved, of: removal.nodeID, text)
            messages += [.line(.notice, of: info), .history(info)]
        }
        for node in roster.undoneRemovals(of: previous) {
            let text =
                "\(name(of: node)) was removed, but the recovery on \(admin) lists it again; if it must stay out, run "
                + "there: leasectl node remove \(node)"
            messages.append(.log(.error, text, id: "removal-undone"))
        }
        return messages
    }

    func messages(aboutKeys ring: KeyRingState) -> [Message] {
        let held = ring.ids.map(\.description).joined(separator: ", ")
        let text = "this node encrypts with key \(ring.sealingID), and accepts \(held)"
        return [.log(.notice, text, id: "keys-changed"), .event(event(.keysChanged, text))]
    }

    func messages(about notice: KeyTracker.Notice) -> [Message] {
        switch notice {
        case .received(let sender):
            let text = "\(name(of: sender)) has passed on a change of the cluster's keys"
            return [.log(.notice, text, id: "keys-received")]
        case .refused(let sender):
            let text = "\(name(of: sender)) sent more keys than a ring can hold; they are ignored"
            return [.log(.warning, text, id: "keys-unreadable")]
        }
    }

    func messages(aboutUnreadableKeysOf sender: NodeID) -> [Message] {
        [.log(.warning, "the keys that \(name(of: sender)) sent cannot be read", id: "keys-unreadable")]
    }

    func messages(aboutOutdatedStranger datagram: OpenedDatagram) -> [Message] {
        let text =
            "\(datagram.source) is unknown and encrypts with key \(datagram.key), which is being retired: ignored. "
            + "A new node needs a new token"
        return [.log(.warning, text, id: "key-outdated-stranger")]
    }

    // MARK: The store

    /// - Parameter isRouting: whether the disk accepted writes at the start.
    func messages(aboutStore problem: String, isRouting: Bool) -> [Message] {
        let result = isRouting ? "routing goes on" : "until it works, feltd adds no route and contacts no peer"
        return [
            .log(.error, "the store fails: \(problem); \(result)", id: "store-problem"),
            .event(event(.storeProblem, problem)),
        ]
    }

    func messages(aboutDamaged records: [SignedRecord]) -> [Message] {
        records.map(\.nodeID).map { node in
            let text = "the stored record of \(name(of: node)) is damaged and was dropped; peers have an intact copy"
            return .log(.warning, text, id: "stored-record-damaged", ["nodeID": "\(node)"])
        }
    }

    // MARK: Paths

    func messages(about notice: Routing.Notice) -> [Message] {
        switch notice {
        case .underlayMoved(let underlay):
            let text = "the underlay is now \(underlay.name) \(underlay.address)"
            let details = ["interface": underlay.name, "address": "\(underlay.address)", "mtu": "\(underlay.mtu)"]
            return [.log(.notice, text, id: "underlay-changed", details)]
        case .reached(let node, let path):
            let (peer, endpoint) = (name(of: node), path.endpoint?.description ?? "")
            let place = path.relay.map { "via \(name(of: $0))" } ?? "at \(endpoint)"
            return [.log(.info, "reaches \(peer) \(place)", id: "nat-path", ["node": peer, "endpoint": endpoint])]
        case .pathLost(let node): return messages(aboutPathTo: node, .pathLost, .warning, id: "path-failed")
        case .pathRegained(let node): return messages(aboutPathTo: node, .pathRegained, .notice, id: "path-restored")
        case .resized(let node, let mtu):
            let size = mtu.map { "at most \($0) bytes" } ?? "the full size again"
            let text = "the path to \(name(of: node)) carries packets of \(size); its route follows"
            return [.log(.notice, text, id: "path-mtu")]
        case .gaveUp(let node, let loss):
            let text =
                "the path to \(name(of: node)) loses \(loss) % of the containers' round trips; "
                + "another one is preferred for a while"
            return [.log(.warning, text, id: "path-given-up")]
        case .nameUnresolved(let name):
            return [
                .log(.warning, "--public-ip: \(Self.unresolved(name))", id: "public-name-unresolved", ["name": name])
            ]
        case .guestsSuspended(let names):
            let text =
                "the guests come from a backup that is older than a removal, so these are suspended: "
                + "\(names.sorted().listed(8)); see `leasectl doctor`"
            return [.log(.warning, text, id: "guests-suspended")]
        case .laneChanged(let node, let state) where state.isInUse:
            return [.log(.info, "packets for \(name(of: node)) take a plain route", id: "plain-route-works")]
        case .laneChanged(let node, let state):
            let tunnel = state == .blocked ? "WireGuard" : "VXLAN"
            let text = "the plain route to \(name(of: node)) carries no containers' packets; they take \(tunnel)"
            return [.log(.warning, text, id: "plain-route-failed")]
        case .flannelLeaseEnded(let lease, let node, isCutOff: true):
            let text =
                "\(node.name) has taken \(lease.subnet), which flannel's machine \(lease.publicIP) held: if that one still "
                + "runs, its containers are cut off; import its lease there, or restart them"
            return [.log(.warning, text, id: "flannel-lease-lost", ["subnet": "\(lease.subnet)"])]
        case .flannelLeaseEnded(let lease, let node, isCutOff: false):
            let text = "\(lease.publicIP) has moved from flannel: it is \(node.name) now"
            return [.log(.notice, text, id: "flannel-lease-ended", ["subnet": "\(lease.subnet)"])]
        }
    }

    private func messages(aboutPathTo node: NodeID, _ kind: EventKind, _ level: Logger.Level, id: String) -> [Message] {
        guard let path = path(to: node) else { return [] }
        let info = event(kind, of: node, "the path to \(name(of: node)) is now \(path.details)")
        return [.log(level, info.message, id: id, ["node": name(of: node)]), .pathHistory(info)]
    }

    // MARK: The kernel

    func messages(about notice: Reconciler.Notice) -> [Message] {
        switch notice {
        case .repaired(let changes):
            let text = "\(changes) changes restored entries that another program had changed"
            return [.event(event(.dataplaneRepaired, text))]
        case .repairsSlowed:
            let text =
                "another program keeps changing this node's routes or entries; they are now restored less often; "
                + "find it with `ip monitor`"
            return [.log(.warning, text, id: "repairs-slowed")]
        case .changed(let changes):
            return [.log(.debug, "the data plane was changed", id: "dataplane-changed", ["changes": "\(changes)"])]
        case .failed(let problem):
            return [
                .log(.error, "cannot set up the data plane: \(problem); trying again", id: "dataplane-failed"),
                .event(event(.dataplaneFailed, problem)),
            ]
        case .refused(let failure):
            return [
                .log(.warning, "the kernel refused \(failure); trying again", id: "kernel-refused"),
                .event(event(.dataplaneFailed, "the kernel refused \(failure)")),
            ]
        case .skipped(let peer):
            return [.log(.warning, "no route to \(name(of: peer.nodeID)): \(peer.reason)", id: "peer-skipped")]
        case .note(let note): return [.log(.warning, "\(note)", id: "dataplane-note")]
        case .rulesPlaced: return [.log(.notice, "the traffic rules have been put in place", id: "traffic-rules")]
        case .rulesFailed(let problem):
            return [
                .log(.error, "the firewall: \(problem); trying again", id: "traffic-rules-failed"),
                .event(event(.dataplaneFailed, "the firewall: \(problem)")),
            ]
        case .namesNotDiverted(let problem):
            let suffix = setup.configuration.instance.nameSuffix
            return [.log(.error, "queries for \(suffix) cannot be diverted: \(problem)", id: "names-not-diverted")]
        case .leaseNotPublished(let problem):
            return [.log(.error, "\(problem); trying again", id: "subnet-file-failed")]
        }
    }

    var messagesAboutReadiness: [Message] {
        guard let subnet = gossip.ledger?.heldClaim?.subnet else {
            return [.log(.notice, "ready: this node routes and holds no subnet", id: "ready")]
        }
        return [.log(.notice, "ready: this node holds \(subnet)", id: "ready", ["subnet": "\(subnet)"])]
    }

    func messages(aboutAttached endpoint: String, to subnet: IPv4Block) -> [Message] {
        let text = "\(endpoint) is attached to \(subnet): the subnet is in use from now on"
        return [.log(.notice, text, id: "endpoint-attached", ["subnet": "\(subnet)"])]
    }

    var messagesAboutDroppedConnections: [Message] {
        let text = "a firewall on this machine drops its containers' connections; `leasectl doctor` names the rule"
        return [.log(.warning, text, id: "connections-dropped")]
    }

    func messages(aboutFailedHandOver problem: String) -> [Message] {
        let text = "idle peers may not reach this machine until feltd runs again: \(problem)"
        return [.log(.error, text, id: "dataplane-failed")]
    }
}
