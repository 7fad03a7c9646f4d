internal import Access
internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Gossip
internal import Inspection
internal import LeaseLedger
internal import LeaseStore
internal import Logging

/// Reports events to the log, to watchers and to the journal.
extension Daemon {
    func name(of nodeID: NodeID) -> String { makeView().name(of: nodeID) }

    func notify(_ event: NodeEvent) {
        switch event {
        case .lease(let event): notify(event)
        case .liveness(let nodeID, let liveness):
            notify(nodeID, liveness)
            feedAddresses(.tick)
        case .clusterSilent:
            guard gossip.access?.refusal(at: clock.now) == nil else { break }
            log.warning(
                "no machine of the token's cluster answers; this node waits for the cluster's settings and has no subnet "
                    + "until then", id: "join-waiting")
        case .foreignSettings(let endpoint):
            log.warning(
                "\(endpoint) belongs to a cluster with other network settings; nothing is exchanged with it",
                id: "foreign-settings")
        case .tunnelAddressYielded(let shared, let peer, let fresh): notifyYielded(shared, to: peer, fresh)
        case .banned(let nodeID): notifyBanned(nodeID)
        case .waiting(let machine): notify(waiting: machine)
        case .contact(let contact?):
            log.notice("\(name(of: contact)) is now this metered machine's contact", id: "metered-contact")
        case .contact(nil):
            log.warning(
                "this metered machine has no contact, and uses its uplink like any other; see `leasectl doctor`",
                id: "metered-without-contact")
        case .membersFull(let nodeID):
            let message =
                "the member table is full; \(nodeID.short) was refused. Is a node inventing members? "
                + "See `leasectl members`, and ban it"
            log.error(message, id: "members-full")
            publish(.membersFull, message: message)
        case .commanded(let command, let sender):
            log.notice("command from \(name(of: sender)): \(command.words)", id: "ordered", ["node": "\(sender)"])
        case .protocolVersion(let version, let endpoint):
            log.warning(
                "\(endpoint) uses gossip protocol \(version), this release \(DatagramHeader.protocolVersion); nothing "
                    + "is exchanged with it: bring both to neighbouring releases", id: "protocol-version")
        }
    }

    private func notifyYielded(_ shared: MACAddress, to peer: NodeID, _ fresh: MACAddress) {
        let message =
            "\(name(of: peer)) has this node's VTEP MAC address \(shared) too (a copied disk?); this node takes \(fresh)"
        log.warning(message, id: "vtep-address-shared", ["node": "\(peer)"])
        publish(.addressChanged, message: message)
        feedStoreScheduler(.vtepMAC(fresh))
    }

    private func notify(_ nodeID: NodeID, _ liveness: MemberLiveness) {
        let node = name(of: nodeID)
        let (kind, message): (EventKind, String) =
            switch liveness {
            case .alive: (.memberAlive, "\(node) is alive")
            case .suspect: (.memberSuspect, "\(node) does not answer")
            case .unreachable: (.memberUnreachable, "\(node) is unreachable; its routes stay")
            case .left: (.memberLeft, "\(node) has stopped; its lease stays")
            }
        let info = EventInfo(kind: kind, node: node, nodeID: nodeID.identifier, message: message)
        record(info, level: liveness == .unreachable ? .warning : .info, isLeaseHistory: false)
        guard liveness != .suspect else { return }
        feedStoreScheduler(.liveness(journalEvent(info), peer: nodeID, isDown: liveness != .alive))
    }

    private func notify(_ event: LeaseEvent) {
        let (info, level) = makeView().describe(event)
        record(info, level: level, isLeaseHistory: true)
    }

    func record(_ info: EventInfo, level: Logger.Level, isLeaseHistory: Bool) {
        var details: [String: String] = [:]
        if let subnet = info.subnet { details["subnet"] = subnet.description }
        if let node = info.node { details["node"] = node }
        if let other = info.other { details["other"] = "\(other.node) \(other.nodeID)" }
        log.log(level, info.message, id: info.kind.rawValue, details)
        if isLeaseHistory { store(info) } else { context.publish(info) }
    }

    /// Publishes an event, and adds it to the journal.
    func store(_ info: EventInfo) {
        context.publish(info)
        feedStoreScheduler(.event(journalEvent(info)))
    }

    private func journalEvent(_ info: EventInfo) -> JournalEvent {
        var info = info
        info.unixTime = JournalClock.now.unixTime
        return JournalEvent(
            kind: info.kind.rawValue, json: String(decoding: info.json, as: UTF8.self),
            bootSeconds: UInt64(max(clock.now.nanoseconds, 0) / 1_000_000_000))
    }

    func publish(_ kind: EventKind, message: String) {
        let node = name(of: gossip.nodeID)
        context.publish(
            EventInfo(kind: kind, node: node, nodeID: gossip.nodeID.identifier, message: message))
    }

    private func notifyBanned(_ nodeID: NodeID) {
        let event = view.describeBan(of: nodeID)
        log.error(event.message, id: "member-banned", ["nodeID": nodeID.description])
        context.publish(event)
    }
}
