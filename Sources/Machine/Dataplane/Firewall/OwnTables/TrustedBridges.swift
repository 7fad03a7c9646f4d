package import Addressing
internal import Glibc
internal import Netlink
internal import Synchronization

/// Decides which bridges hold only this machine's containers and virtual machines.
struct BridgeTrust {
    /// A bridge that is being recreated may get its address before its network card. The latest come last.
    private var formerUplinks: [String] = []

    private static let maxFormerUplinks = 4_096

    /// - Parameters:
    ///   - addressed: the interfaces that have an address.
    ///   - uplinks: see `Interfaces.uplinks`.
    /// - Returns: the names of the trusted bridges.
    mutating func update(_ links: [Link], addressed: Set<String>, uplinks: Set<String>) -> Set<String> {
        let withCards = LAN.bridges(among: links)
        let withPorts = Set(links.compactMap(\.master))
        var outward: Set<String> = []
        var trusted: Set<String> = []
        for bridge in links where bridge.kind == "bridge" {
            let mayAwaitCard = !withPorts.contains(bridge.index) && formerUplinks.contains(bridge.name)
            if uplinks.contains(bridge.name) || withCards.contains(bridge.index) || mayAwaitCard {
                outward.insert(bridge.name)
            } else if addressed.contains(bridge.name), Self.canBeSaved(bridge.name) {
                trusted.insert(bridge.name)
            }
        }
        formerUplinks.removeAll { trusted.contains($0) || outward.contains($0) }
        formerUplinks = (formerUplinks + outward).suffix(Self.maxFormerUplinks)
        return trusted
    }

    /// Whether nft reads the name back as it prints it.
    private static func canBeSaved(_ name: String) -> Bool {
        name.unicodeScalars.allSatisfy { $0 > " " && !"\"\\*\u{FFFD}".unicodeScalars.contains($0) }
    }
}

/// Keeps the names of the trusted bridges in a set of each table, so that a new network changes no rule. Indexes would
/// break a saved ruleset.
///
/// Several threads share it, because a new network must not wait for the thread of `FirewallWorker`, which runs the
/// firewall's tools.
package final class TrustedBridges: Sendable {
    private struct State: ~Copyable {
        var plan: FirewallPlan?
        var trust = BridgeTrust()
        var names: Set<String> = []
        /// The indexes of the trusted bridges, and those of them that `reviewFlows` has seen.
        var indexes: Set<Int32> = []
        var reviewed: Set<Int32> = []
        var tables: Set<FirewallTable> = []
        /// The socket that changes the sets. It stays open, so that `FirewallMonitor` knows its changes as this
        /// process's.
        var socket: InterfaceSetSocket?
    }

    static let set = "bridges"
    /// The conditions for packets from and to a trusted bridge, and for those from any other interface.
    static let isInput = "iifname @\(set)"
    static let isOutput = "oifname @\(set)"
    static let isNotInput = "iifname != @\(set)"

    private let state = Mutex(State())

    package init() {}

    /// The elements for a table that is being written.
    var names: [String] { state.withLock { $0.names.sorted() } }

    /// Reads the machine's interfaces, and updates the sets.
    /// - Parameter plan: nil for that of the last call.
    package func update(for plan: FirewallPlan? = nil) throws(FirewallError) {
        do {
            try state.withLock { state throws(NetlinkError) in
                if let plan { state.plan = plan }
                guard let runtimes = state.plan?.runtimes else { return }
                try Self.update(&state) { $0.isUplink($1, for: runtimes) }
            }
        } catch {
            throw .failed("\(error)")
        }
    }

    /// Updates the sets in the tables that were loaded at the boot, while feltd has no underlay and so no plan.
    /// - Parameter underlay: the underlay's last address. The image's confinement names no uplink, so it stays closed if
    ///   this is unknown.
    package func update(in boot: BootRules.Saved, of instance: Instance, underlay: AnyIPAddress?) {
        let confinement = underlay == nil ? [] : (try? RulesTable.confinement(of: instance)) ?? []
        state.withLock { state in
            state.tables = boot.tables.union(confinement.map(\.table))
            guard !state.tables.isEmpty else { return }
            try? Self.update(&state) { survey, link in
                if survey.outward.contains(link.index) || boot.hasUplink(link.name) { return true }
                guard !confinement.isEmpty else { return false }
                // A LAN's bridge may get its address before its card.
                let hasPorts = survey.links.contains { $0.master == link.index }
                return !hasPorts || survey.hasAddress(link, in: underlay.map { AnyIPBlock(only: $0) })
            }
        }
    }

    private static func update(_ state: inout State, isUplink: (LinkSurvey, Link) -> Bool) throws(NetlinkError) {
        var netlink = try NetlinkSocket()
        let survey = try LinkSurvey(&netlink)
        let addressed = survey.links.filter { survey.addresses[$0.index] != nil }.map(\.name)
        let uplinks = survey.links.filter { isUplink(survey, $0) }.map(\.name)
        let names = state.trust.update(survey.links, addressed: Set(addressed), uplinks: Set(uplinks))
        state.names = names
        for table in state.tables { try synchronise(table, &state) }
        state.indexes = Set(survey.links.filter { names.contains($0.name) }.map(\.index))
        state.reviewed.formIntersection(state.indexes)
    }

    package var hasUnreviewedFlows: Bool { state.withLock { $0.reviewed != $0.indexes && !$0.tables.isEmpty } }

    /// Forgets the flows to peers that began before their bridge was trusted. They are tracked without having passed the
    /// rules for NAT, so they would stay dead for as long as they send. Call this once those rules are in place. It may
    /// take a second, and `update` does not wait for it.
    /// - Returns: false if the kernel has refused. The bridges are then left to the next call.
    package func reviewFlows() -> Bool {
        let (bridges, plan) = state.withLock { state in
            defer { state.reviewed = state.indexes }
            return (state.indexes.subtracting(state.reviewed), state.plan)
        }
        do {
            try Self.forgetFlows(from: bridges, plan)
            return true
        } catch {
            state.withLock { $0.reviewed.subtract(bridges) }
            return false
        }
    }

    private static func forgetFlows(from bridges: Set<Int32>, _ plan: FirewallPlan?) throws {
        var netlink = try NetlinkSocket()
        let routes = try netlink.allRoutes { bridges.contains($0.interfaceIndex) }
        for rules in [plan?.runtimes, plan?.forIPv6?.runtimes].compactMap(\.self) {
            let network = rules.network
            let sources = routes.map(\.destination).filter { $0.family == network.family && !network.contains($0) }
            guard !sources.isEmpty else { continue }
            var socket = try FirewallSocket(network.family)
            try socket.forgetFlows { flow in
                let isForPeer =
                    network.contains(flow.request.destination)
                    && rules.ownSubnet?.contains(flow.request.destination) != true
                return isForPeer && !flow.isAnsweredOrTranslated
                    && sources.contains { $0.contains(flow.request.source) }
            }
        }
    }

    /// Keeps this table's set from now on. A failure is left to the next `update`.
    func keep(in table: FirewallTable) {
        state.withLock { state in
            state.tables.insert(table)
            try? Self.synchronise(table, &state)
        }
    }

    private static func synchronise(_ table: FirewallTable, _ state: inout State) throws(NetlinkError) {
        var socket: InterfaceSetSocket
        if let open = state.socket.take() { socket = open } else { socket = try InterfaceSetSocket() }
        do {
            try socket.setElements(of: set, in: table, to: state.names)
        } catch {
            // The table is gone, or needs no such set.
            guard error.code == ENOENT else { throw error }
        }
        state.socket = consume socket
    }
}
