internal import Addressing
internal import Netlink

/// firewalld's zones, as `firewall-cmd --list-all-zones` prints them.
struct FirewalldZones {
    struct Zone {
        var interfaces: [String] = []
        var sources: [AnyIPBlock] = []
        /// Whether the zone has any source, including the single addresses and sets that `sources` leaves out.
        var hasSources = false
        /// Whether the zone's target is `default`. False if the administrator has chosen to accept, drop or reject
        /// everything.
        var hasDefaultTarget = false
        /// Felt's own rich rules in the zone.
        var richRules: [String] = []
    }

    /// Marks our rich rules: no other program uses this priority. They count after the administrator's, and before the
    /// zone's default.
    fileprivate static let mark = "priority=\"8473\""

    private var zones: [String: Zone] = [:]
    private var trusted: Zone { zones["trusted"] ?? Zone() }

    init(listing: String) throws(FirewallError) {
        var name = ""
        for line in listing.split(separator: "\n") {
            let words = line.split(whereSeparator: \.isWhitespace).map(String.init)
            if line.first?.isWhitespace == false {
                name = words[0]
            } else if words.first == "interfaces:" {
                zones[name, default: Zone()].interfaces = Array(words.dropFirst())
            } else if words.first == "sources:" {
                zones[name, default: Zone()].sources = words.compactMap { try? AnyIPBlock(parsing: $0) }
                zones[name]?.hasSources = words.count > 1
            } else if words.first == "target:" {
                zones[name, default: Zone()].hasDefaultTarget = words.last == "default"
            } else if words.contains(Self.mark) {
                zones[name, default: Zone()].richRules.append(words.joined(separator: " "))
            }
        }
        guard zones["trusted"] != nil else { throw .notUnderstood("firewall-cmd --list-all-zones") }
    }

    static func read() throws(FirewallError) -> FirewalldZones {
        try FirewalldZones(listing: FirewallCommand.run(["firewall-cmd", "--list-all-zones"]))
    }

    /// The arguments of firewall-cmd that add the missing settings.
    ///
    /// The tunnels' devices join the zone `trusted`, and so do this node's containers. Peers that send without a tunnel
    /// are known only by their containers' addresses.
    /// - Parameter closed: a port that this network has needed until now.
    func changes(for rules: RuntimeRules, alternatives: [String], closed: UInt16? = nil) throws(FirewallError)
        -> [[String]]
    {
        var changes = rules.devices.filter { !trusted.interfaces.contains($0) }.map { "--change-interface=\($0)" }
        let source = rules.usesPlainRoutes ? rules.network : rules.ownSubnet
        if let source, !trusted.sources.contains(source) { changes.append("--add-source=\(source)") }
        // Subnets that this node held before.
        let previous = trusted.sources.filter {
            rules.network.contains($0) && $0 != source
                && ($0.family == .v6 || $0.prefixLength == rules.ownSubnet?.prefixLength)
        }
        // The node used plain routes until now. An administrator's own entry would stand beside a subnet.
        let hadOnlyNetwork = trusted.sources.filter { rules.network.contains($0) } == [rules.network]
        if rules.network.family == .v4, !rules.usesPlainRoutes, source != nil, hadOnlyNetwork,
            rules.devices.contains(where: trusted.interfaces.contains)
        {
            changes.append("--remove-source=\(rules.network)")
        }
        changes += previous.map { "--remove-source=\($0)" }
        return try portChanges(for: rules, alternatives: alternatives, closed: closed)
            + changes.map { ["--zone=trusted", $0] }
    }

    /// Opens the ports in each zone that may get peers' packets, and closes gossip's in the others. A zone with sources
    /// precedes the zone of the interface.
    private func portChanges(for rules: RuntimeRules, alternatives: [String], closed: UInt16?) throws(FirewallError)
        -> [[String]]
    {
        var open: [String: [UInt16]] = [:]
        for (interface, ports) in rules.portsOfOtherInterfaces(alternatives) { open[try zone(of: interface)] = ports }
        for (name, zone) in zones where zone.hasSources && !rules.pathPorts.isEmpty {
            open[name] = rules.opensUnderlay ? rules.ports : rules.pathPorts
        }
        open = open.filter { zones[$0.key]?.hasDefaultTarget == true }
        if rules.opensUnderlay { open[try zone(of: rules.underlay)] = rules.ports }
        return zones.sorted { $0.key < $1.key }.flatMap { name, zone -> [[String]] in
            let wanted = (open[name] ?? []).map(rules.richRule)
            let missing = wanted.filter { !zone.richRules.contains($0) }
            // Only gossip's port is certain to be this network's: networks can share VXLAN's.
            let surplus = [rules.ports.first, closed].compactMap(\.self).map(rules.richRule).filter {
                zone.richRules.contains($0) && !wanted.contains($0)
            }
            return [missing.map { "--add-rich-rule=\($0)" }, surplus.map { "--remove-rich-rule=\($0)" }]
                .filter { !$0.isEmpty }.map { ["--zone=\(name)"] + $0 }
        }
    }

    /// Our settings, as firewall-cmd's options name them.
    func settings(of rules: RuntimeRules) -> [(zone: String, setting: String)] {
        let own =
            trusted.interfaces.filter(rules.devices.contains).map { "interface=\($0)" }
            + trusted.sources.filter { rules.network.contains($0) }.map { "source=\($0)" }
        let rich = zones.sorted { $0.key < $1.key }.flatMap { name, zone in
            zone.richRules.filter { $0.contains(rules.richFamily) }.map { (zone: name, setting: "rich-rule=\($0)") }
        }
        return rich + own.map { (zone: "trusted", setting: $0) }
    }

    private func zone(of interface: String) throws(FirewallError) -> String {
        if let zone = zones.first(where: { $0.value.interfaces.contains(interface) }) { return zone.key }
        let name = String(try FirewallCommand.run(["firewall-cmd", "--get-default-zone"]).prefix { !$0.isWhitespace })
        guard zones[name] != nil else { throw .notUnderstood("firewall-cmd --get-default-zone") }
        return name
    }
}

/// Keeps a network's settings in firewalld, which forgets them when it is reloaded.
struct FirewalldKeeper {
    /// The settings that were last found in place, and firewalld's table at that time. firewall-cmd takes half a
    /// second, so it is asked again only if either has changed.
    private var kept: (rules: RuntimeRules, alternatives: [String], table: [FirewallTable.Rule])?
    /// The clients' port, until it has been closed again.
    private var clientPort: UInt16?

    /// - Returns: whether anything was changed.
    mutating func keep(_ plan: FirewallPlan, on interfaces: Interfaces) throws(FirewallError) -> Bool {
        let rules = plan.runtimes
        let table = try? TableListing.read("firewalld", nil)?.rules
        if let kept, kept.rules == rules, kept.alternatives == interfaces.alternatives, kept.table == table {
            return false
        }
        let changes = try FirewalldZones.read().changes(
            for: rules, alternatives: interfaces.alternatives, closed: clientPort)
        kept = changes.isEmpty ? table.map { (rules, interfaces.alternatives, $0) } : nil
        for change in changes { _ = try FirewallCommand.run(["firewall-cmd"] + change) }
        clientPort = rules.clientPort
        return !changes.isEmpty
    }
}

extension RuntimeRules {
    fileprivate var richFamily: String { "family=\"\(network.family.description.lowercased())\"" }

    fileprivate func richRule(for port: UInt16) -> String {
        "rule \(FirewalldZones.mark) \(richFamily) port port=\"\(port)\" protocol=\"udp\" accept"
    }
}
