package import Addressing

/// The rules and groups that decide which machines of a managed cluster may connect to each other. The receiver drops
/// what no rule allows.
package struct AccessPolicy: Hashable, Sendable {
    package var rules: [AllowRule]
    /// The groups of each machine that has any.
    package var groups: [NodeID: [String]]
    /// The names of the machines that rules name.
    package var names: [NodeID: String]
    /// The last known addresses of the listed and the removed machines.
    package var lastAddresses: [NodeID: [AnyIPAddress]] = [:]

    package init(rules: [AllowRule] = [], groups: [NodeID: [String]] = [:], names: [NodeID: String] = [:]) {
        self.rules = rules
        self.groups = groups
        self.names = names
    }

    /// Whether the party covers the whole machine, alone or among others. False for a container.
    package func includes(_ party: AllowRule.Party, _ node: NodeID) -> Bool {
        switch party {
        case .all: true
        case .group(let name): groups[node]?.contains(name) == true
        case .machine(let machine): machine == node
        case .container: false
        }
    }

    /// Returns the rules that let one machine and its containers connect to the whole of another machine, or to one of
    /// its containers.
    /// - Parameter names: the names of the receiving container.
    package func rules(from sender: NodeID, to receiver: NodeID, container names: Set<String> = []) -> [AllowRule] {
        rules.filter { rule in
            let isMeant = rule.to.container.map(names.contains) ?? true
            return isMeant && includes(rule.from, sender) && includes(rule.to.host, receiver)
        }
    }

    /// Returns the names of a machine's containers and devices that rules open.
    package func containers(on node: NodeID) -> Set<String> {
        Set(rules.compactMap { rule in rule.to.container.flatMap { includes(rule.to.host, node) ? $0 : nil } })
    }

    /// Checks that some traffic is allowed or denied as an operator expects, for each pair of machines that its two
    /// parties include.
    /// - Parameter aliases: all names of each address that has the receiving container's name, by machine. A rule for
    ///   any of them opens the address.
    /// - Returns: the first pair that violates the expectation, with the rule that allows the traffic if it must be
    ///   denied.
    package func violation(
        of traffic: AllowRule, isAllowed: Bool, among nodes: [NodeID], aliases: [NodeID: [Set<String>]] = [:]
    ) -> (sender: NodeID, receiver: NodeID, rule: AllowRule?)? {
        let wanted = Grant([traffic])
        let receivers = nodes.filter { includes(traffic.to.host, $0) }
        // Traffic to a machine is allowed only if it reaches all of it, and denied only if it reaches no part.
        let meant = Set(traffic.to.container.map { [$0] } ?? (isAllowed ? [] : rules.compactMap(\.to.container)))
        for sender in nodes where includes(traffic.from, sender) {
            var own = self
            own.rules = rules.filter { includes($0.from, sender) }
            for receiver in receivers where receiver != sender {
                for names in aliases[receiver] ?? [meant] {
                    let found = own.rules(from: sender, to: receiver, container: names)
                    if isAllowed {
                        if Grant(found).intersection(wanted) != wanted { return (sender, receiver, nil) }
                    } else if let rule = found.first(where: { $0.sharesService(with: traffic) }) {
                        return (sender, receiver, rule)
                    }
                }
            }
        }
        return nil
    }

    /// Whether both rules allow some of the same traffic between these machines.
    package func overlap(_ one: AllowRule, _ other: AllowRule, among nodes: Set<NodeID>) -> Bool {
        if let first = one.to.container, let second = other.to.container, first != second { return false }
        return one.sharesService(with: other)
            && [(one.from, other.from), (one.to.host, other.to.host)].allSatisfy { first, second in
                nodes.contains { includes(first, $0) && includes(second, $0) }
            }
    }

    package func name(of party: AllowRule.Party) -> String {
        switch party {
        case .all: "all"
        case .group(let name): name
        case .machine(let node): names[node] ?? node.short
        case .container(let label, let host): "\(label).\(name(of: host))"
        }
    }

    /// Returns the rule as an operator writes it: "allow shops hq tcp/5432".
    package func words(of rule: AllowRule) -> String {
        let services = rule.services.isEmpty ? "" : " " + rule.services.words
        return "allow \(name(of: rule.from)) \(name(of: rule.to))\(services)"
    }
}

/// Lets some machines and their containers open connections to others. Replies need no rule.
package struct AllowRule: Hashable, Sendable {
    package enum Party: Hashable, Sendable {
        case all
        case group(String)
        case machine(NodeID)
        /// The containers and devices that have this name on those machines. This party can only be a receiver, because
        /// a machine can give its containers any name.
        indirect case container(String, on: Party)

        /// The machines, without the container.
        package var host: Party { if case .container(_, let host) = self { host } else { self } }
        package var container: String? { if case .container(let name, _) = self { name } else { nil } }

        /// Returns the party with the machine `old` replaced by `new`.
        package func moved(from old: NodeID, to new: NodeID) -> Party {
            guard host == .machine(old) else { return self }
            return container.map { .container($0, on: .machine(new)) } ?? .machine(new)
        }
    }

    package enum Service: Hashable, Sendable, CustomStringConvertible {
        case tcp(ClosedRange<UInt16>)
        case udp(ClosedRange<UInt16>)
        /// ICMP and ICMPv6.
        case icmp

        private static let allPorts: ClosedRange<UInt16> = 1...65_535

        /// Parses `icmp`, `tcp`, `tcp/5432` or `udp/5000-5100`.
        package init?(parsing text: some StringProtocol) {
            let parts = text.lowercased().split(separator: "/", maxSplits: 1, omittingEmptySubsequences: false)
            guard let ports = parts.count == 2 ? Self.ports(in: parts[1]) : Self.allPorts else { return nil }
            switch parts[0] {
            case "tcp": self = .tcp(ports)
            case "udp": self = .udp(ports)
            case "icmp" where parts.count == 1: self = .icmp
            default: return nil
            }
        }

        private static func ports(in text: Substring) -> ClosedRange<UInt16>? {
            let ends = text.split(separator: "-", maxSplits: 1, omittingEmptySubsequences: false)
            guard let first = UInt16(ends[0]), let last = UInt16(ends[ends.count - 1]), 0 < first, first <= last else {
                return nil
            }
            return first...last
        }

        fileprivate func overlaps(_ other: Service) -> Bool {
            switch (self, other) {
            case (.tcp(let own), .tcp(let theirs)), (.udp(let own), .udp(let theirs)): own.overlaps(theirs)
            default: self == other
            }
        }

        package var description: String {
            func suffix(_ ports: ClosedRange<UInt16>) -> String {
                if ports == Self.allPorts { return "" }
                return ports.count == 1 ? "/\(ports.lowerBound)" : "/\(ports.lowerBound)-\(ports.upperBound)"
            }
            return switch self {
            case .tcp(let ports): "tcp" + suffix(ports)
            case .udp(let ports): "udp" + suffix(ports)
            case .icmp: "icmp"
            }
        }
    }

    package var from: Party
    package var to: Party
    /// The allowed protocols and ports. An empty list allows all traffic. Ranges may overlap.
    package var services: [Service]

    package static let everything = AllowRule(from: .all, to: .all)
    package static let maxServices = 64

    package init(from: Party, to: Party, services: [Service] = []) {
        self.from = from
        self.to = to
        self.services = services
    }

    /// The rule's sender and receiver, without the container's name.
    package var hosts: [Party] { [from, to.host] }

    fileprivate func sharesService(with other: AllowRule) -> Bool {
        other.services.isEmpty || other.services.contains(where: allows)
    }

    /// Whether the rule allows at least a part of the service.
    package func allows(_ service: Service) -> Bool { services.isEmpty || services.contains(where: service.overlaps) }
}

extension [AllowRule.Service] {
    /// The list as an operator writes it. If any entry has ports, a whole protocol shows its full range, because
    /// `tcp,udp/53` reads like one port.
    package var words: String {
        let texts = map(\.description)
        let hasPorts = texts.contains { $0.contains("/") }
        return texts.map { hasPorts && ["tcp", "udp"].contains($0) ? "\($0)/1-65535" : $0 }.joined(separator: ",")
    }
}
