internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Inspection

/// An owner's rules that drop the test packets, but let some of the ports pass on which containers listen.
struct PortList {
    /// The rules that drop the other ports.
    private(set) var drops: [FirewallDrop] = []
    private let open: Set<String>
    private let closed: Set<String>
    /// A protocol with services that are all closed, although the other has a list.
    private let cutTransport: String?

    /// Nil unless a port passes in a direction in which the port of the test packets does not.
    /// - Parameters:
    ///   - calls: those that have passed: to the listeners, to the port of the test packets, and to the same ports of
    ///     a peer.
    ///   - drops: all rules that drop the test packets.
    init?(_ listeners: [Listener], calls: [(service: String, isIncoming: Bool)], drops: [FirewallDrop]) {
        func passing(isIncoming: Bool) -> Set<String> {
            Set(calls.filter { $0.isIncoming == isIncoming }.map(\.service))
        }
        func listed(among services: Set<String>) -> Set<String> {
            services.filter { !services.contains("\($0.prefix(3))/\(TestPacket.port)") }
        }
        let isIncoming = drops.contains { $0.traffic == .toContainers }
        let passed = passing(isIncoming: isIncoming)
        open = listed(among: passed)
        self.drops = drops.filter { drop in
            let isMeant = isIncoming ? drop.traffic.isForwarded : drop.traffic == .fromContainers
            return isMeant && drop.ownTable == nil && !drop.isGenerated
        }
        if open.isEmpty || self.drops.isEmpty { return nil }
        let offered = Set(listeners.filter(\.isService).map { "\($0.isTCP ? "tcp" : "udp")/\($0.port)" })
        closed = offered.subtracting(passed)
        cutTransport = ["tcp", "udp"].first { name in
            offered.contains { $0.hasPrefix(name) } && !passed.contains { $0.hasPrefix(name) }
        }
    }

    /// The drops that cut containers off all the same.
    func faults(among all: [FirewallDrop]) -> [FirewallDrop] {
        all.compactMap { drop in
            guard drops.contains(drop) else { return drop }
            guard let cutTransport, [nil, cutTransport].contains(drop.transport) else { return nil }
            var narrowed = drop
            narrowed.onlyTransport = cutTransport
            return narrowed
        }
    }

    var note: String {
        let others = closed.isEmpty ? "other ports" : "\(closed.sorted().listed(8)) and other ports"
        return "your firewall lets \(open.sorted().listed(8)) pass between containers; "
            + "\(drops[0].chain) closes \(others): \(drops[0].words)"
    }
}
