internal import Access
package import Addressing
package import ControlAPI
package import Dataplane
internal import Gossip
package import LeaseLedger
package import Names
internal import Routing

/// The node's state, as far as names depend on it.
package struct NameSituation: Equatable, Sendable {
    /// Whether allow rules apply, and if so, whether they name only this machine or also its containers.
    package enum Rules { case unmanaged, forMachine, forContainers }

    package var ownName: String
    package var ownSubnets: [AnyIPBlock]
    package var guests: [NameList.Entry]
    package var machines: [NodeID: NameDirectory.Machine]
    package var machineNames: MachineNames
    package var disputes = DisputedNames()
    /// See `ArchivedLists.awaited`.
    package var awaited: Set<NodeID> = []
    /// The members beyond the LAN.
    package var distant: Set<NodeID> = []
    /// See `ArchivedLists.due`.
    package var hasUplink = false
    package var rules = Rules.unmanaged
    /// The containers that the rules name on this machine.
    package var openedNames: Set<String> = []
}

/// Decides whose names count, at which addresses, and when the `NameDriver` has to hear of that. Pure.
struct NamePlanner: Sendable {
    enum Input {
        /// The routes are in place, or will not be soon. Until then names would delay them.
        case start
        /// Gossip has the lists of the run directory again. `archived`: those from before the boot.
        case restored(hasLists: Bool, archived: [SignedDocument])
        /// Gossip has the lists of `Effect.add`.
        case added
        /// The machine at this endpoint has said that nothing listens there.
        case refused(Endpoint)
        case listsChanged
        /// Owners, the roster or the guests have changed.
        case changed
        /// The records or the liveness of these peers have changed.
        case peersChanged([NodeID])
        case tick
    }

    enum Effect {
        /// Read the saved lists, pass them to gossip, and then give `restored`.
        case restore
        case update(NameSituation)
        /// Pass these lists to gossip, and then give `added`.
        case add([SignedDocument])
    }

    private enum Phase { case new, restoring, running }

    /// The parts of a peer's record and liveness on which names depend.
    private struct Facts: Equatable {
        let name: String
        let role: NodeRole
        let claims: [Claim?]
        let hasIPv6: Bool
        let isLive: Bool
        let isAssumed: Bool
        let isInDoubt: Bool
        let lastHeard: ClusterTime?

        init?(of node: NodeID, _ gossip: Gossip) {
            guard let record = gossip.ledger?.table[node]?.record else { return nil }
            name = record.name
            role = record.role
            claims = [record.claim, record.next]
            hasIPv6 = record.hasIPv6
            isLive = gossip.isLive(node)
            isAssumed = gossip.isAssumed(node)
            isInDoubt = gossip.isInDoubt(node)
            lastHeard = gossip.ledger?.lastHeard(node)
        }
    }

    var nextDeadline: Instant? { deadlines.min() }

    private var deadlines: [Instant] = []
    private var archived = ArchivedLists()
    /// Whether a machine beyond the LAN has refused gossip just after the start.
    private var wasRefused = false
    private var phase = Phase.new
    /// How many `Effect.add` are under way. Each update reads all records, so their lists share one.
    private var additions = 0
    private var facts: [NodeID: Facts] = [:]
    /// The time until which a peer that has not been heard since the start counts as live if it was live before.
    private let graceEnd: Instant
    private let storedAbsences: Set<NodeID>

    init(storedAbsences: Set<NodeID>, at now: Instant) {
        self.storedAbsences = storedAbsences
        graceEnd = now + .seconds(5)
    }

    mutating func handle(_ input: Input, _ gossip: Gossip, _ routing: Routing, at now: Instant) -> Effect? {
        switch input {
        case .start:
            guard phase == .new, gossip.ledger != nil else { return nil }
            phase = .restoring
            return .restore
        case .restored(let hasLists, let lists):
            phase = .running
            archived = ArchivedLists(lists, beside: gossip.documents(of: .names), at: now)
            deadlines = archived.deadlines + (hasLists || !lists.isEmpty ? [graceEnd] : [])
        case .added: additions -= 1
        case .refused(let endpoint):
            guard !wasRefused, phase != .running || !deadlines.isEmpty else { return nil }
            wasRefused = gossip.distantMembers.contains { gossip.directEndpoint(of: $0) == endpoint }
            guard wasRefused else { return nil }
        case .listsChanged: guard additions == 0 else { return nil }
        case .changed: break
        case .peersChanged(let nodes):
            var hasChanged = false
            for node in nodes {
                let new = Facts(of: node, gossip)
                if new == nil || new != facts[node] { hasChanged = true }
                facts[node] = new
            }
            guard hasChanged else { return nil }
        case .tick:
            deadlines.removeAll { $0 <= now }
            let due = archived.due(
                beside: gossip.documents(of: .names), at: now, heard: gossip.heardMembers, hasUplink: hasUplink(gossip),
                sharesLAN: gossip.sharesLAN)
            if !due.isEmpty {
                additions += 1
                return .add(due)
            }
        }
        guard phase == .running, let ledger = gossip.ledger else { return nil }
        func isLive(_ node: NodeID) -> Bool {
            gossip.isAssumed(node) && now < graceEnd ? !storedAbsences.contains(node) : gossip.isLive(node)
        }
        // A machine without IPv6 must not answer with addresses that its containers cannot reach.
        let pool = routing.usableIPv6Pool(gossip)
        let named = ledger.table.policy?.containers(on: gossip.nodeID)
        let disputes = DisputedNames(ledger.table)
        return .update(
            NameSituation(
                ownName: ledger.own.name, ownSubnets: ledger.own.subnets(beside: ledger.heldClaim?.subnet, in: pool),
                guests: routing.guestPlan(gossip)?.nameEntries(routing.devices) ?? [],
                machines: Self.machines(gossip, ledger, pool, isLive),
                machineNames: Self.machineNames(gossip, ledger, without: disputes, isLive), disputes: disputes,
                awaited: archived.awaited(beside: gossip.documents(of: .names), at: now),
                distant: gossip.distantMembers, hasUplink: hasUplink(gossip),
                rules: named.map { $0.isEmpty ? .forMachine : .forContainers } ?? .unmanaged, openedNames: named ?? []))
    }

    private func hasUplink(_ gossip: Gossip) -> Bool {
        wasRefused || gossip.heardMembers.contains { !gossip.sharesLAN(with: $0) }
    }

    /// A list counts only for a subnet that its author owns, and not once a later installation has the author's name.
    private static func machines(
        _ gossip: Gossip, _ ledger: LeaseLedger, _ pool: IPv6Pool?, _ isLive: (NodeID) -> Bool
    ) -> [NodeID: NameDirectory.Machine] {
        let (lists, roster) = (gossip.documents(of: .names), gossip.access?.roster)
        let rosterNames = roster.map(RosterNames.init)
        // In a managed cluster, no machine joins the answers for another's containers, or a group's, by taking its name.
        func name(of record: NodeRecord) -> String {
            let isTaken = rosterNames?.isTaken(record.name, for: record.nodeID) == true
            return isTaken ? roster?.machines[record.nodeID]?.name ?? record.name : record.name
        }
        func installation(_ record: NodeRecord) -> Installation {
            Installation(
                name: name(of: record), isLive: isLive(record.nodeID), lastHeard: ledger.lastHeard(record.nodeID))
        }
        // The table is searched only while a machine with names is down.
        let down = Set(
            lists.map(\.stamp.id.author).filter { !isLive($0) }.compactMap { ledger.table[$0]?.record }.map(name))
        let namesakes = down.isEmpty ? [] : ledger.table.all.map(\.record).filter { down.contains(name(of: $0)) }
        let latest = LatestInstallations(namesakes.filter { $0.role != .departed }.map(installation))
        let groups = ledger.table.policy?.groups ?? [:]
        // A word that names both a machine and a group means the machine. A newcomer is not listed yet.
        let newcomers =
            groups.isEmpty ? [] : ledger.table.all.map(\.record).filter { roster?.machines[$0.nodeID] == nil }
        let newLabels = Set(newcomers.compactMap { NameLabel(machine: $0.name) })
        func scope(ofGroup group: String) -> NameLabel? {
            guard rosterNames?.sharingLabel(with: group).isEmpty == true, let label = NameLabel(group) else {
                return nil
            }
            return newLabels.contains(label) ? nil : label
        }
        var machines: [NodeID: NameDirectory.Machine] = [:]
        for list in lists {
            let node = list.stamp.id.author
            guard let record = ledger.table[node]?.record else { continue }
            let subnet = ledger.table.standingClaim(of: node)?.claim.subnet
            let isOwner = subnet.flatMap { ledger.table.destination(of: $0) }?.nodeID == node
            let counts = isOwner && !latest.isReplaced(installation(record))
            machines[node] = NameDirectory.Machine(
                list: list, name: name(of: record), subnets: record.subnets(beside: counts ? subnet : nil, in: pool),
                isLive: isLive(node))
            machines[node]?.isInDoubt = gossip.isInDoubt(node)
            machines[node]?.lastHeard = gossip.isInDoubt(node) ? gossip.members[node]?.lastHeard : nil
            machines[node]?.delay = NewsDelay(
                roundTrip: gossip.members[node]?.roundTripTime, isMetered: record.isMetered,
                isHereMetered: ledger.own.isMetered)
            machines[node]?.groups = groups[node, default: []].compactMap(scope)
        }
        return machines
    }

    private static func machineNames(
        _ gossip: Gossip, _ ledger: LeaseLedger, without disputes: DisputedNames, _ isLive: (NodeID) -> Bool
    )
        -> MachineNames
    {
        var names = MachineNames(disputed: disputes.labels)
        let listed = gossip.access?.roster?.machines
        for signed in ledger.table.all {
            guard let address = gossip.machineAddress(of: signed.nodeID) else { continue }
            // In a managed cluster, no machine gets another's connections by taking its name.
            guard let name = listed == nil ? signed.record.name : listed?[signed.nodeID]?.name else { continue }
            let isUp = isLive(signed.nodeID)
            let lastHeard = isUp ? nil : ledger.lastHeard(signed.nodeID)
            names.add(signed.nodeID, Installation(name: name, isLive: isUp, lastHeard: lastHeard), at: address)
        }
        return names
    }
}

extension NamesStatus {
    /// Adds what the last check of the firewall has found about the diversion of queries.
    package func with(_ report: FirewallReport?) -> NamesStatus {
        var status = self
        status.diversionProblem = report?.namesProblem
        status.missingModule = report?.missingModule
        status.divertedPort = report?.namesProblem == nil ? report?.plan.names?.port : nil
        return status
    }
}

extension [GossipEffect] {
    /// The inputs for the `NamePlanner` that follow from these effects.
    var nameInputs: [NamePlanner.Input] {
        var peers: [NodeID] = []
        var change: NamePlanner.Input?
        for effect in self {
            switch effect {
            case .peersChanged(let nodes): peers += nodes
            case .event(.liveness(let node, _)): peers.append(node)
            case .documentsChanged: change = change ?? .listsChanged
            case .ownersChanged, .commit, .rosterChanged: change = .changed
            default: break
            }
        }
        return (peers.isEmpty ? [] : [.peersChanged(peers)]) + (change.map { [$0] } ?? [])
    }
}

extension Gossip {
    fileprivate var heardMembers: Set<NodeID> { Set(members.all.keys.filter { isLive($0) && !isInDoubt($0) }) }
    fileprivate var distantMembers: Set<NodeID> { Set(members.all.keys.filter { !sharesLAN(with: $0) }) }

    /// See `NameDirectory.Machine.isInDoubt`.
    fileprivate func isInDoubt(_ node: NodeID) -> Bool {
        isAssumed(node) || [.suspect, .unreachable].contains(members[node]?.liveness)
    }
}

extension NodeRecord {
    /// The subnet, and its IPv6 counterpart if the node has one.
    fileprivate func subnets(beside subnet: IPv4Block?, in pool: IPv6Pool?) -> [AnyIPBlock] {
        subnet.map { [AnyIPBlock($0), hasIPv6 ? pool?.subnet(beside: $0) : nil].compactMap(\.self) } ?? []
    }
}

extension GuestPlan {
    fileprivate func nameEntries(_ tracker: DeviceTracker) -> [NameList.Entry] {
        func entry(_ name: String, _ address: IPv4Address, _ kind: NameList.GuestKind, isLost: Bool) -> NameList.Entry?
        {
            NameLabel(name).map { NameList.Entry(label: $0, address: .v4(address), guest: kind, isLost: isLost) }
        }
        return devices.compactMap {
            entry($0.name, address(of: $0), .device, isLost: tracker.reach(of: $0.link).isLost)
        }
            + clients.compactMap { entry($0.name, address(of: $0), .client, isLost: false) }
    }
}
