package import Addressing
internal import Netlink
internal import Synchronization

/// Keeps the cluster's members in the sets of the `PacketFilter`.
///
/// Two threads share it. The one that adds a peer's route adds its elements first, over netlink. The one that runs nft
/// says which table has the sets, and repairs them.
package final class MemberSets: Sendable {
    /// A subnet is in a set as its base address: all have one length, so a mask and a hash lookup find it.
    enum Name: String {
        /// Pairs of a machine's address and an IPv4 or IPv6 source that it may use.
        case senders, senders6
        /// The addresses and subnets of all members, and the gateways of plain routes to them.
        case sources
        /// The machines' addresses, where the pairs cannot be used.
        case machines
        /// The addresses of this machine's containers that are on Felt's network and on another one.
        case containers

        static func senders(of inner: IPFamily) -> Name { inner == .v4 ? .senders : .senders6 }

        /// The family of the sources in a table of this family.
        func sourceFamily(in family: IPFamily) -> IPFamily { !hasPairs ? family : self == .senders ? .v4 : .v6 }

        var hasPairs: Bool { self == .senders || self == .senders6 }

        /// The expression whose values the set holds, in nft's syntax.
        func key(in family: IPFamily) -> String {
            let source = hasPairs ? " . \(sourceFamily(in: family).innerSource)" : ""
            return "\(family.keyword) saddr\(source)"
        }
    }

    private typealias Elements = Set<FirewallSocket.Element>

    private struct State: ~Copyable {
        let family: IPFamily
        var ingress: Ingress?
        var containers: Elements = []
        var keepsUnknown = true
        var table = ""
        var names: [Name] = []
        /// The elements that the kernel has in each set. A set without an entry has to be read.
        var present: [Name: Elements] = [:]
        /// The elements that were wanted in each set at the last change.
        var known: [Name: Elements] = [:]
        var socket: FirewallSocket?
        /// The addresses that rules of iptables list, which cannot read the sets. Nil if none do.
        var listed: [AnyIPAddress]?
    }

    private let state: Mutex<State>
    /// The sets of the IPv6 table. Nil if these are they.
    private let ipv6: MemberSets?

    /// A record with more addresses would make too many pairs.
    private static let maxAddresses = 16

    package init(_ family: IPFamily = .v4) {
        state = Mutex(State(family: family))
        ipv6 = family == .v4 ? MemberSets(.v6) : nil
    }

    subscript(family: IPFamily) -> MemberSets { family == .v6 ? ipv6 ?? self : self }

    /// A failure is left to the driver, which the change that caused it has called.
    /// - Parameter keepsUnknown: whether elements that an earlier instance left stay, as its routes do.
    package func admit(_ ingress: Ingress, keepsUnknown: Bool) {
        ipv6?.admit(ingress, keepsUnknown: keepsUnknown)
        state.withLock { state in
            let (previous, keptUnknown) = (state.ingress, state.keepsUnknown)
            let isComplete = state.present.count == state.names.count
            state.ingress = ingress
            state.keepsUnknown = keepsUnknown
            if isComplete, state.names.isEmpty || previous == ingress && keptUnknown == keepsUnknown { return }
            if isComplete, !keptUnknown, !keepsUnknown, let previous, previous.networks == ingress.networks {
                try? Self.update(&state, from: previous, to: ingress)
            } else {
                try? Self.synchronise(&state)
            }
        }
    }

    /// Replaces the elements of `Name.containers`. A failure is left to the driver.
    package func admit(containers: Set<AnyIPAddress>) {
        ipv6?.admit(containers: containers)
        state.withLock { state in
            let elements = Elements(containers.filter { $0.family == state.family }.map { [$0] })
            guard elements != state.containers else { return }
            state.containers = elements
            try? Self.synchronise(&state)
            // A container's first packets may have been ahead of its report.
            let dropped = (try? state.socket?.elements(of: OtherNetworkRules.droppedSet, in: state.table)) ?? []
            try? state.socket?.remove(
                dropped.intersection(elements), from: OtherNetworkRules.droppedSet, in: state.table)
        }
    }

    /// The members until the first call of `admit`.
    package func begin(with ingress: Ingress) {
        ipv6?.begin(with: ingress)
        state.withLock { if $0.ingress == nil { $0.ingress = ingress } }
    }

    /// The members' own addresses, for rules that have to be replaced when these change.
    func listAddresses() -> [AnyIPAddress] {
        state.withLock { state in
            let addresses = Self.addresses(in: state.family, state.ingress)
            state.listed = addresses
            return addresses
        }
    }

    func forgetList() { state.withLock { $0.listed = nil } }

    /// Whether the last result of `listAddresses` no longer holds, in either family.
    package var hasOutdatedList: Bool {
        let isOutdated = state.withLock { state in
            guard let listed = state.listed else { return false }
            return listed != Self.addresses(in: state.family, state.ingress)
        }
        return isOutdated || ipv6?.hasOutdatedList == true
    }

    private static func addresses(in family: IPFamily, _ ingress: Ingress?) -> [AnyIPAddress] {
        elements(of: .machines, in: family, ingress).joined().sorted()
    }

    /// Reads the sets of this table, repairs them, and keeps them from now on.
    func keep(_ names: [Name], in table: String) throws(NetlinkError) {
        try state.withLock { state throws(NetlinkError) in
            state.table = table
            state.names = names
            state.present = [:]
            try Self.synchronise(&state)
        }
    }

    /// The elements for a set of a table that is being replaced, so that no member's packet is lost.
    func elements(of name: Name, replacing table: String) -> [FirewallSocket.Element] {
        state.withLock { state in
            guard name != .containers else { return Array(state.containers) }
            var elements = Self.elements(of: name, in: state.family, state.ingress)
            guard state.keepsUnknown else { return Array(elements) }
            if state.socket == nil { state.socket = try? FirewallSocket(state.family) }
            if let left = try? state.socket?.elements(of: name.rawValue, in: table) { elements.formUnion(left) }
            return Array(elements)
        }
    }

    /// Those elements in nft's syntax.
    func words(for names: [Name], replacing table: String) -> TableContents.Elements {
        var words = TableContents.Elements()
        for name in names {
            words[name.rawValue] = elements(of: name, replacing: table).map { element in
                element.enumerated().map { $0 == 0 ? "\($1)" : $1.asNumber }.joined(separator: " . ")
            }
        }
        return words
    }

    /// Changes only the elements of the members that differ.
    private static func update(_ state: inout State, from previous: Ingress, to ingress: Ingress) throws(NetlinkError) {
        let changed = ingress.members.nodes(differingFrom: previous.members)
        var (old, new) = (previous, ingress)
        old.members = previous.members.only(changed)
        // Another member may need the same element, as behind one router.
        let lost = Set(old.members.flatMap { $0.addresses + $0.prefixes.map(\.base) + [$0.gateway].compactMap(\.self) })
        new.members = ingress.members.filter { member in
            changed.contains(member.nodeID) || member.addresses.contains(where: lost.contains)
                || member.prefixes.contains { lost.contains($0.base) } || member.gateway.map(lost.contains) == true
        }
        var socket: FirewallSocket
        if let open = state.socket.take() { socket = open } else { socket = try FirewallSocket(state.family) }
        for name in state.names {
            guard var present = state.present.removeValue(forKey: name) else { continue }
            let wanted = elements(of: name, in: state.family, new)
            let surplus = elements(of: name, in: state.family, old).subtracting(wanted)
            try socket.add(wanted.filter { !present.contains($0) }, to: name.rawValue, in: state.table)
            try socket.remove(surplus, from: name.rawValue, in: state.table)
            present.formUnion(wanted)
            present.subtract(surplus)
            state.present[name] = present
            state.known[name]?.formUnion(wanted)
            state.known[name]?.subtract(surplus)
        }
        state.socket = consume socket
    }

    private static func synchronise(_ state: inout State) throws(NetlinkError) {
        guard !state.names.isEmpty else { return }
        var socket: FirewallSocket
        if let open = state.socket.take() { socket = open } else { socket = try FirewallSocket(state.family) }
        for name in state.names {
            let wanted = name == .containers ? state.containers : elements(of: name, in: state.family, state.ingress)
            let present: Elements
            if let cached = state.present.removeValue(forKey: name) {
                present = cached
            } else {
                present = try socket.elements(of: name.rawValue, in: state.table)
            }
            var surplus = present.subtracting(wanted)
            if state.keepsUnknown, name != .containers {
                let withheld = elements(of: name, in: state.family, state.ingress, \.withheld)
                surplus.formIntersection(withheld.union(state.known[name] ?? []))
            }
            try socket.add(wanted.subtracting(present), to: name.rawValue, in: state.table)
            try socket.remove(surplus, from: name.rawValue, in: state.table)
            state.present[name] = present.union(wanted).subtracting(surplus)
            state.known[name] = wanted
        }
        state.socket = consume socket
    }

    private static func elements(
        of name: Name, in family: IPFamily, _ ingress: Ingress?,
        _ members: KeyPath<Ingress, [Ingress.Member]> = \.members
    ) -> Elements {
        guard let ingress, name != .containers else { return [] }
        let (networks, inner) = (ingress.networks, name.sourceFamily(in: family))
        var elements = Elements()
        for member in ingress[keyPath: members] {
            let addresses = member.addresses.prefix(maxAddresses)
            let machine = addresses.filter { $0.family == family }
            guard name != .machines else {
                elements.formUnion(machine.map { [$0] })
                continue
            }
            // A member states its addresses itself, and must not pass for another one's container.
            let sources =
                member.prefixes.map(\.base)
                + addresses.filter { address in !networks.contains { $0.contains(address) } }
            if name == .sources, let gateway = member.gateway, gateway.family == family { elements.insert([gateway]) }
            for source in sources where source.family == inner {
                elements.formUnion(name == .sources ? [[source]] : machine.map { [$0, source] })
            }
        }
        return elements
    }
}
