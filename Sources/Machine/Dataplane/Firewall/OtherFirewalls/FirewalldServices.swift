internal import Addressing
internal import LeaseLedger

/// Decides which of the machine's own services the cluster reaches behind firewalld. A zone's rich rules do not concern
/// forwarded or redirected packets, so containers, guests and names need none.
struct FirewalldServices: Equatable {
    /// The priorities of the rules. A zone's copies take six, to keep the order of the originals.
    enum Priority {
        static let felt = 8_474
        static let copiesOfTrusted = 8_480
        static let allowed = 8_486
        static let copiesOfUplink = 8_490
        static let last = 8_499
    }

    let rules: RuntimeRules
    /// The conditions for the packets that allow rules admit, each with a space at its end.
    private var allowed: [String] = []

    init(_ rules: RuntimeRules, access: AccessPlan?) {
        self.rules = rules
        // Allow rules do not guard the machine's other addresses, so they open nothing there.
        guard let access, let subnet = rules.ownSubnet else { return }
        let opening = access.policy.rules.filter { $0 != .everything && access.policy.includes($0.to, access.own) }
        func admit(_ rules: [AllowRule], from source: String) {
            allowed += Grant(rules).richConditions.map { source + subnet.asDestination + $0 }
        }
        guard !access.restricts else {
            // `AccessRules` checks the senders.
            admit(opening, from: "")
            return
        }
        admit(opening.filter { $0.from == .all }, from: rules.network.asSource)
        for (source, nodes) in access.senders.sorted(by: { $0.key < $1.key }) where source.family == subnet.family {
            let own = opening.filter { rule in
                rule.from != .all && nodes.allSatisfy { access.policy.includes(rule.from, $0) }
            }
            admit(own, from: source.asSource)
        }
    }

    /// Returns the rules for the zone of the cluster's packets. The refusals come last, so that adding the rules in
    /// this order never closes a port that stays open.
    func richRules(uplink: FirewalldZones.Zone, trusted: FirewalldZones.Zone, isInTrusted: Bool) -> [String] {
        guard rules.zoneSource != nil || !rules.devices.isEmpty else { return [] }
        // A machine may also send through a tunnel from an address outside the network.
        let here = (rules.ownSubnet ?? rules.network).asDestination
        let cluster = [rules.network.asSource, here]
        let icmp = "protocol value=\"\(rules.network.family == .v4 ? "icmp" : "ipv6-icmp")\" "
        let probes = [icmp] + rules.ports.map { "port port=\"\($0)\" protocol=\"udp\" " }
        var open = cluster.flatMap { way in probes.map { way + $0 } }
        if isInTrusted {
            // The zone's other sources and interfaces, such as podman's and Incus's, keep their way to the subnet.
            let others = Set(trusted.networks + trusted.routed).sorted().filter {
                $0.family == rules.network.family && !$0.overlaps(rules.network)
            }
            open += others.map { $0.asSource + here }
        }
        var result = open.map { rule(Priority.felt, $0 + "accept") }
        if !isInTrusted { result += copies(of: trusted, from: Priority.copiesOfTrusted) }
        // The owner's refusals in `trusted` come first, for this machine's containers too.
        let own = [rules.ownSubnet?.asSource].compactMap(\.self)
        let ssh = cluster.map { $0 + "service name=\"ssh\" " }
        result += (own + ssh + allowed).map { rule(Priority.allowed, $0 + "accept") }
        result += copies(of: uplink, from: Priority.copiesOfUplink)
        return result + cluster.map { rule(Priority.last, $0 + (uplink.target == "ACCEPT" ? "accept" : "reject")) }
    }

    /// Returns what a zone opens and refuses, narrowed to the cluster's sources.
    private func copies(of zone: FirewalldZones.Zone, from first: Int) -> [String] {
        let offers = zone.offers.map { RichRule([$0, "accept"]) }
        // ICMP is open already, and firewalld refuses a type that the rule's family lacks.
        return (zone.ownersRules + offers).filter { !$0.rest.contains("icmp-type") }.compactMap { original in
            guard let accepts = original.accepts, let source = original.sources(in: rules.network) else { return nil }
            // firewalld tries negative priorities, then the refusals and the offers without one, then positive ones.
            let rank = 2 * (original.priority.signum() + 1) + (accepts ? 1 : 0)
            return rule(first + rank, source.asSource + original.rest.joined(separator: " "))
        }
    }

    private func rule(_ priority: Int, _ rest: String) -> String { RichRule.text(priority, rules.network.family, rest) }
}

/// A rich rule, as firewall-cmd prints it. See firewalld.richlanguage(5).
struct RichRule {
    /// No other program uses these priorities. They count after the administrator's, and before the zone's target.
    static let ownPriorities = portPriority...FirewalldServices.Priority.last
    /// The priority of the rules that open Felt's UDP ports.
    static let portPriority = 8_473

    let text: String
    let priority: Int
    /// Nil if the rule is for both families.
    let family: IPFamily?
    /// The words after the source.
    let rest: ArraySlice<String>
    /// The source's attribute, such as `address="10.0.0.0/8"`. Nil if the rule is for all sources.
    private let source: String?
    private let isSourceInverted: Bool

    /// - Parameter words: the words after `rule`.
    init(_ words: [String]) {
        var rest = words[...]
        func take(_ prefix: String) -> String? { rest.first?.hasPrefix(prefix) == true ? rest.popFirst() : nil }
        text = (["rule"] + words).joined(separator: " ")
        priority = take("priority=").flatMap { Int($0.filter { $0.isNumber || $0 == "-" }) } ?? 0
        family = take("family=").map { $0.contains("ipv6") ? .v6 : .v4 }
        let hasSource = rest.first == "source" && rest.popFirst() != nil
        isSourceInverted = take("NOT") != nil
        source = hasSource ? rest.popFirst() : nil
        self.rest = rest
    }

    static func text(_ priority: Int, _ family: IPFamily, _ rest: String) -> String {
        "rule priority=\"\(priority)\" family=\"\(family.description.lowercased())\" \(rest)"
    }

    var opensPort: Bool { priority == Self.portPriority }
    /// Whether the rule accepts or refuses. Nil if it does neither, but logs, marks or translates.
    var accepts: Bool? { rest.last(where: ["accept", "reject", "drop"].contains).map { $0 == "accept" } }

    /// Returns the part of a network whose packets the rule matches. If that is no block, a refusal gets the whole
    /// network. Nil for sets, which mostly hold banned hosts.
    func sources(in network: AnyIPBlock) -> AnyIPBlock? {
        guard family == nil || family == network.family else { return nil }
        guard let source else { return network }
        let block = Self.block(in: source)
        if isSourceInverted {
            let isMatched = accepts == true ? block?.overlaps(network) == false : block?.contains(network) != true
            return isMatched ? network : nil
        }
        guard let block, block.overlaps(network) else { return nil }
        return block.contains(network) ? network : block
    }

    /// Whether one of Felt's rules is this network's. A copy names the network in its source, and keeps the owner's
    /// destination. The other rules name it in their destination if they have one.
    func belongs(to network: AnyIPBlock) -> Bool {
        typealias Priority = FirewalldServices.Priority
        let isCopy = ![Priority.felt, Priority.allowed, Priority.last].contains(priority)
        let address = !isCopy && rest.first == "destination" ? rest.dropFirst().first : source
        return address.flatMap(Self.block).map { network.contains($0) } == true
    }

    private static func block(in attribute: String) -> AnyIPBlock? {
        let parts = attribute.split { $0 == "\"" || $0 == "/" }
        guard parts.count > 1, parts[0] == "address=", let address = try? AnyIPAddress(parsing: parts[1]) else {
            return nil
        }
        guard parts.count > 2 else { return AnyIPBlock(only: address) }
        // The length may be written as a mask.
        let mask = parts[2].split(separator: ".").compactMap { UInt8($0)?.nonzeroBitCount }
        return AnyIPBlock(containing: address, prefixLength: Int(parts[2]) ?? mask.reduce(0, +))
    }
}

extension AnyIPBlock {
    fileprivate var asSource: String { "source address=\"\(self)\" " }
    fileprivate var asDestination: String { "destination address=\"\(self)\" " }
}

extension Grant {
    /// A condition for each range of ports. ICMP is always open.
    fileprivate var richConditions: [String] {
        guard case .only(let tcp, let udp, _) = self else { return [""] }
        return [("tcp", tcp), ("udp", udp)].flatMap { transport, ports in
            ports.ranges.map { range in
                let last = range.count == 1 ? "" : "-\(range.upperBound - 1)"
                return "port port=\"\(range.lowerBound)\(last)\" protocol=\"\(transport)\" "
            }
        }
    }
}
