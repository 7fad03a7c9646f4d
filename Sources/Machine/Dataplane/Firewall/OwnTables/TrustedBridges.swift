internal import Addressing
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
/// Two threads share it, because a new network must not wait for the one that runs the firewall's tools.
package final class TrustedBridges: Sendable {
    private struct State: ~Copyable {
        var runtimes: RuntimeRules?
        var trust = BridgeTrust()
        var names: Set<String> = []
        var tables: Set<FirewallTable> = []
        /// It stays open, so that `FirewallMonitor` knows its changes as this process's.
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
                if let plan { state.runtimes = plan.runtimes }
                guard let runtimes = state.runtimes else { return }
                var netlink = try NetlinkSocket()
                let survey = try LinkSurvey(&netlink)
                let addressed = survey.links.filter { survey.addresses[$0.index] != nil }.map(\.name)
                let uplinks = survey.links.filter { survey.isUplink($0, for: runtimes) }.map(\.name)
                state.names = state.trust.update(survey.links, addressed: Set(addressed), uplinks: Set(uplinks))
                for table in state.tables { try Self.synchronise(table, &state) }
            }
        } catch {
            throw .failed("\(error)")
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
