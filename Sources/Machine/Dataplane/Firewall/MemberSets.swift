internal import Addressing
internal import Netlink
internal import Synchronization

/// Keeps the cluster's members in the sets of the `PacketFilter`.
///
/// Two threads share it. The one that adds a peer's route adds its elements first, over netlink. The one that runs nft
/// says which table has the sets, and repairs them.
package final class MemberSets: Sendable {
    /// A subnet is in a set as its base address: all have one length, so a mask and a hash lookup find it.
    enum Name: String {
        /// Pairs of a machine's address and a source that it may use.
        case senders
        /// All members' addresses and subnets.
        case sources

        var declaration: String {
            "set \(rawValue) { \(self == .senders ? "typeof ip saddr . @th,336,32" : "type ipv4_addr"); }"
        }
    }

    private typealias Elements = Set<FirewallSocket.Element>

    private struct State: ~Copyable {
        var ingress: Ingress?
        var keepsUnknown = true
        var table = ""
        var names: [Name] = []
        /// What the kernel has. Nil if it has to be read.
        var present: [Name: Elements] = [:]
        /// What was wanted at the last change.
        var known: [Name: Elements] = [:]
        var socket: FirewallSocket?
    }

    private let state = Mutex(State())

    /// A record with more addresses would make too many pairs.
    private static let mostAddresses = 16

    package init() {}

    /// A failure is left to the keeper, which the change that caused it has called.
    /// - Parameter keepsUnknown: whether elements that an earlier instance left stay, as its routes do.
    package func admit(_ ingress: Ingress, keepsUnknown: Bool) {
        state.withLock { state in
            let isCurrent = state.ingress == ingress && state.keepsUnknown == keepsUnknown
            guard !isCurrent || state.present.count < state.names.count else { return }
            (state.ingress, state.keepsUnknown) = (ingress, keepsUnknown)
            try? Self.synchronise(&state)
        }
    }

    /// The members until the first call of `admit`.
    package func begin(with ingress: Ingress) {
        state.withLock { if $0.ingress == nil { $0.ingress = ingress } }
    }

    /// Reads the sets of this table, repairs them, and keeps them from now on.
    func keep(_ names: [Name], in table: String) throws(NetlinkError) {
        try state.withLock { state throws(NetlinkError) in
            (state.table, state.names, state.present) = (table, names, [:])
            try Self.synchronise(&state)
        }
    }

    /// The commands that fill the sets of a table that is being replaced, so that no member's packet is lost.
    func script(for names: [Name], in table: String) -> String {
        state.withLock { state in
            var script = ""
            if state.socket == nil { state.socket = try? FirewallSocket() }
            for name in names {
                var elements = Self.elements(of: name, state.ingress)
                if state.keepsUnknown, let left = try? state.socket?.elements(of: name.rawValue, in: table) {
                    elements.formUnion(left)
                }
                let words = elements.map { element in
                    element.enumerated().map { $0 == 0 ? "\($1)" : "\($1.bits)" }.joined(separator: " . ")
                }
                if !words.isEmpty {
                    script += "add element ip \(table) \(name.rawValue) { \(words.joined(separator: ", ")) }\n"
                }
            }
            return script
        }
    }

    private static func synchronise(_ state: inout State) throws(NetlinkError) {
        guard !state.names.isEmpty else { return }
        var socket: FirewallSocket
        if let open = state.socket.take() { socket = open } else { socket = try FirewallSocket() }
        for name in state.names {
            let wanted = elements(of: name, state.ingress)
            let present: Elements
            if let cached = state.present.removeValue(forKey: name) {
                present = cached
            } else {
                present = try socket.elements(of: name.rawValue, in: state.table)
            }
            var surplus = present.subtracting(wanted)
            if state.keepsUnknown { surplus.formIntersection(state.known[name] ?? []) }
            try socket.add(wanted.subtracting(present), to: name.rawValue, in: state.table)
            try socket.remove(surplus, from: name.rawValue, in: state.table)
            state.present[name] = present.union(wanted).subtracting(surplus)
            state.known[name] = wanted
        }
        state.socket = consume socket
    }

    private static func elements(of name: Name, _ ingress: Ingress?) -> Elements {
        guard let ingress else { return [] }
        let networks = ingress.networks.compactMap(\.v4)
        var elements = Elements()
        for member in ingress.members {
            let machine = member.addresses.compactMap(\.v4).prefix(mostAddresses)
            // A member states its addresses itself, and must not pass for another one's container.
            let sources =
                member.prefixes.compactMap(\.v4?.base)
                + machine.filter { address in !networks.contains { $0.contains(address) } }
            for source in sources { elements.formUnion(name == .sources ? [[source]] : machine.map { [$0, source] }) }
        }
        return elements
    }
}
