package import Addressing

/// Who may open connections to whom in a managed cluster. The receiver drops what no rule allows.
package struct AccessPolicy: Hashable, Sendable {
    package var rules: [AllowRule]
    /// The groups of each machine that has any.
    package var groups: [NodeID: [String]]
    /// The names of the machines that rules name.
    package var names: [NodeID: String]
    /// Where the listed and the removed machines were last.
    package var lastAddresses: [NodeID: [AnyIPAddress]] = [:]

    package init(rules: [AllowRule] = [], groups: [NodeID: [String]] = [:], names: [NodeID: String] = [:]) {
        (self.rules, self.groups, self.names) = (rules, groups, names)
    }

    package func includes(_ party: AllowRule.Party, _ node: NodeID) -> Bool {
        switch party {
        case .all: true
        case .group(let name): groups[node]?.contains(name) == true
        case .machine(let machine): machine == node
        }
    }

    /// The rules that let one machine's containers open connections to another's.
    package func rules(from sender: NodeID, to receiver: NodeID) -> [AllowRule] {
        rules.filter { includes($0.from, sender) && includes($0.to, receiver) }
    }

    /// Checks what an operator expects of some traffic, for each pair of the machines that its two parties include.
    /// - Returns: the first pair for which it does not hold, with the rule that allows the traffic if it must be denied.
    package func violation(of traffic: AllowRule, isAllowed: Bool, among nodes: [NodeID])
        -> (sender: NodeID, receiver: NodeID, rule: AllowRule?)?
    {
        let wanted = Grant([traffic])
        let receivers = nodes.filter { includes(traffic.to, $0) }
        for sender in nodes where includes(traffic.from, sender) {
            var own = self
            own.rules = rules.filter { includes($0.from, sender) }
            for receiver in receivers where receiver != sender {
                let found = own.rules(from: sender, to: receiver)
                if isAllowed {
                    if Grant(found).intersection(wanted) != wanted { return (sender, receiver, nil) }
                } else if let rule = found.first(where: { $0.sharesService(with: traffic) }) {
                    return (sender, receiver, rule)
                }
            }
        }
        return nil
    }

    /// Whether both rules allow some of the same traffic between these machines.
    package func overlap(_ one: AllowRule, _ other: AllowRule, among nodes: Set<NodeID>) -> Bool {
        one.sharesService(with: other)
            && [(one.from, other.from), (one.to, other.to)].allSatisfy { first, second in
                nodes.contains { includes(first, $0) && includes(second, $0) }
            }
    }

    package func name(of party: AllowRule.Party) -> String {
        switch party {
        case .all: "all"
        case .group(let name): name
        case .machine(let node): names[node] ?? node.short
        }
    }

    /// The rule as an operator writes it: "allow shops hq tcp/5432".
    package func words(of rule: AllowRule) -> String {
        let services = rule.services.isEmpty ? "" : " " + rule.services.map(\.description).joined(separator: ",")
        return "allow \(name(of: rule.from)) \(name(of: rule.to))\(services)"
    }
}

/// Lets some machines and their containers open connections to others. Answers need no rule.
package struct AllowRule: Hashable, Sendable {
    package enum Party: Hashable, Sendable {
        case all
        case group(String)
        case machine(NodeID)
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
    /// Empty: all traffic. Ranges may overlap.
    package var services: [Service]

    package static let everything = AllowRule(from: .all, to: .all)
    package static let maxServices = 64

    package init(from: Party, to: Party, services: [Service] = []) {
        (self.from, self.to, self.services) = (from, to, services)
    }

    fileprivate func sharesService(with other: AllowRule) -> Bool {
        other.services.isEmpty || other.services.contains(where: allows)
    }

    /// Whether the rule allows at least a part of the service.
    package func allows(_ service: Service) -> Bool { services.isEmpty || services.contains(where: service.overlaps) }
}
