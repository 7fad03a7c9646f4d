internal import Addressing
internal import Dataplane
internal import Formats
internal import Inspection
internal import Problems

/// An owner's rules that drop the test packets, but let some of the ports pass on which containers listen.
struct PortList {
    /// A test call that has passed, such as "tcp/80".
    typealias Call = (service: String, isIncoming: Bool)

    /// The rules that drop the other ports.
    private(set) var drops: [FirewallDrop] = []
    /// Whether the rules stand against the peers' calls. Otherwise they drop only the containers' own.
    let isIncoming: Bool
    /// The machine whose calls pass, if those of another machine do not.
    var admitted: String?
    /// The interface of the plain routes, if members that come through a tunnel may bypass the rules.
    var plainInterface: String?
    private let passed: Set<String>
    private let open: Set<String>
    private let closed: Set<String>

    /// Sorts the listeners' ports into open and closed. Returns nil unless a port that is in use passes in the
    /// direction in which the test packets are dropped.
    /// - Parameters:
    ///   - calls: those that have passed: to the listeners, to the port of the test packets, and to the same ports of
    ///     a peer.
    ///   - drops: all rules that drop the test packets.
    init?(_ listeners: [Listener], calls: [Call], drops: [FirewallDrop]) {
        let isIncoming = drops.contains { $0.traffic == .toContainers }
        let passed = Set(calls.filter { $0.isIncoming == isIncoming }.map(\.service))
        let offered = Set(listeners.filter(\.isService).map { "\($0.isTCP ? "tcp" : "udp")/\($0.port)" })
        self.isIncoming = isIncoming
        self.passed = passed
        // What looks like a client's socket counts only if the rules single it out.
        open = passed.filter { offered.contains($0) || !passed.contains("\($0.prefix(3))/\(TestPacket.port)") }
        closed = offered.subtracting(passed)
        self.drops = drops.filter { drop in
            let isMeant = isIncoming ? drop.traffic.isForwarded : drop.traffic == .fromContainers
            return isMeant && drop.ownTable == nil && !drop.isGenerated
        }
        if open.isEmpty || self.drops.isEmpty { return nil }
    }

    /// The drops that cut containers off all the same. A closed protocol is the owner's choice until somebody needs it.
    /// - Parameter cutProtocols: those for which feltd reports `forward-drop`.
    func faults(among all: [FirewallDrop], cutProtocols: [String]) -> [FirewallDrop] {
        let cutTransport = cutProtocols.first { name in !passed.contains { $0.hasPrefix(name) } }
        return all.compactMap { drop in
            guard drops.contains(drop) else { return drop }
            guard let cutTransport, [nil, cutTransport].contains(drop.transport) else { return nil }
            var narrowed = drop
            narrowed.onlyTransport = cutTransport
            return narrowed
        }
    }

    func note(_ facts: Facts) -> String {
        let ports = open.sorted().listed(8)
        let others = closed.isEmpty ? "other ports" : "\(closed.sorted().listed(8)) and other ports"
        var text = "your firewall lets \(ports) pass between containers; \(drops[0].chain) closes \(others)"
        if let admitted {
            text = "your firewall lets \(ports) pass between containers here and on \(admitted); "
            text += "\(drops[0].chain) drops the packets of other machines"
        }
        text += ": \(drops[0].words)"
        guard let plainInterface else { return text }
        return "\(text); a rule for \(plainInterface) meets members only on plain routes, and "
            + "\(facts.mention("\(.up) --no-plain-routes")) lets them bypass it"
    }
}
