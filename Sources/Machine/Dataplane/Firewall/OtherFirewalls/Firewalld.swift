internal import Addressing
internal import Glibc
internal import Netlink

/// firewalld's zones, as `firewall-cmd --list-all-zones` prints them.
///
/// The cluster's packets get a zone of their own, which forwards everything. `FirewalldServices` guards the machine's
/// services in it. A new zone takes effect only after a reload, which discards the owner's runtime rules and, in older
/// versions, all rules of iptables. So feltd never reloads, and guards the packets in `trusted` until the owner does.
struct FirewalldZones {
    struct Zone {
        /// `default`, unless the administrator has chosen to accept, drop or reject everything.
        var target = "default"
        var interfaces: [String] = []
        /// Networks, single addresses and sets.
        var sources: [String] = []
        /// The services, ports and protocols that the zone opens, in the words of a rich rule.
        var offers: [String] = []
        var ownRules: [RichRule] = []
        var ownersRules: [RichRule] = []
        /// The networks behind the zone's interfaces. Read only for `trusted`, while the cluster is there.
        var routed: [AnyIPBlock] = []

        var networks: [AnyIPBlock] { sources.compactMap { try? AnyIPBlock(parsing: $0) } }
    }

    /// The zone of all Felt networks. firewalld tries overlapping sources in the order of their zones' names, so this
    /// name follows `trusted`.
    static let ownZone = "via-felt"
    private static let maxRouted = 512
    /// Closes the zone after a reload, until feltd has added its rules. It drops, so that TCP tries again.
    private static let lastRule = #"rule priority="32767" drop"#

    private var zones: [String: Zone] = [:]
    private subscript(name: String) -> Zone { zones[name] ?? Zone() }
    /// Whether the own zone exists and has its target.
    var hasOwnZone: Bool { self[Self.ownZone].target != "default" }

    init(listing: String) throws(FirewallError) {
        var name = ""
        for line in listing.split(separator: "\n") {
            let words = line.split(whereSeparator: \.isWhitespace).map(String.init)
            guard let key = words.first else { continue }
            guard line.first?.isWhitespace == true else {
                name = key
                continue
            }
            zones[name, default: Zone()].read(key, Array(words.dropFirst()))
        }
        guard zones["trusted"] != nil else { throw .notUnderstood("firewall-cmd --list-all-zones") }
    }

    static func read(permanent: Bool = false) throws(FirewallError) -> FirewalldZones {
        try FirewalldZones(listing: run(["--list-all-zones"], permanent: permanent))
    }

    /// Finds the networks behind the owner's interfaces in `trusted`, because a rich rule cannot name an interface.
    mutating func readTrustedRoutes() {
        guard !hasOwnZone, var netlink = try? NetlinkSocket(), let links = try? netlink.links() else { return }
        let indexes = Set(links.filter { self["trusted"].interfaces.contains($0.name) }.map(\.index))
        let routes = try? netlink.allRoutes { indexes.contains($0.interfaceIndex) && $0.destination.prefixLength > 1 }
        let networks = Set((routes ?? []).map(\.destination)).filter { $0.base.v6?.isLinkLocal != true }
        zones["trusted"]?.routed = Array(networks.sorted().prefix(Self.maxRouted))
    }

    @discardableResult fileprivate static func run(_ arguments: [String], permanent: Bool = false)
        throws(FirewallError) -> String
    {
        try FirewallCommand.run(["firewall-cmd"] + (permanent ? ["--permanent"] : []) + arguments)
    }

    /// The arguments of firewall-cmd that add the missing settings and remove the outdated ones.
    ///
    /// The tunnels' devices join the zone, and so do this node's containers. Peers that send without a tunnel are known
    /// only by their containers' addresses.
    /// - Parameters:
    ///   - closed: a port that this network has needed until now.
    ///   - bindsDevices: false if the other family does that, once it has its rules too.
    func changes(
        for services: FirewalldServices, alternatives: [String], closed: UInt16? = nil, bindsDevices: Bool = true
    ) throws(FirewallError) -> [[String]] {
        let rules = services.rules
        let (home, other) = hasOwnZone ? (Self.ownZone, "trusted") : ("trusted", Self.ownZone)
        let uplink = try zone(of: rules.underlay)
        let wanted = services.richRules(uplink: self[uplink], trusted: self["trusted"], isInTrusted: !hasOwnZone)
        let present = Set(serviceRules(of: rules, in: home))

        let devices = bindsDevices ? rules.devices.filter { !self[home].interfaces.contains($0) } : []
        var bindings = devices.map { "--change-interface=\($0)" }
        if let source = rules.zoneSource, !self[home].networks.contains(source) {
            bindings.append("--\(self[other].networks.contains(source) ? "change" : "add")-source=\(source)")
        }
        // In `trusted`, the rules come before the packets that they judge. The own zone is closed by itself, so its
        // containers need not wait for them after a reload.
        let adding = Self.commands("add", wanted.filter { !present.contains($0) }, in: home)
        let binding = bindings.map { ["--zone=\(home)", $0] }
        var changes = try portChanges(for: rules, uplink: uplink, alternatives: alternatives, closed: closed)
        changes += hasOwnZone ? binding + adding : adding + binding
        for name in [home, other] {
            changes += previousSources(of: rules, in: name).map { ["--zone=\(name)", "--remove-source=\($0)"] }
        }
        changes += Self.commands("remove", present.subtracting(wanted).sorted(), in: home)
        return changes + Self.commands("remove", serviceRules(of: rules, in: other), in: other)
    }

    /// Subnets that this node held before, and the whole network if the node used plain routes until now.
    private func previousSources(of rules: RuntimeRules, in name: String) -> [AnyIPBlock] {
        let zone = self[name]
        let sources = zone.networks.filter { rules.network.contains($0) }
        // An administrator's own entry for the network would stand beside a subnet. podman adds parts of the subnet.
        let hadOnlyNetwork =
            sources == [rules.network] && rules.zoneSource != nil
            && rules.devices.contains(where: zone.interfaces.contains)
        return sources.filter { source in
            let isSubnet = source.family == .v6 || source.prefixLength == rules.ownSubnet?.prefixLength
            return source != rules.zoneSource && (name == Self.ownZone || isSubnet || hadOnlyNetwork)
        }
    }

    private func serviceRules(of rules: RuntimeRules, in name: String) -> [String] {
        self[name].ownRules.filter { $0.belongs(to: rules.network) }.map(\.text)
    }

    /// firewalld takes about two seconds for a hundred rules.
    private static func commands(_ verb: String, _ richRules: [String], in zone: String) -> [[String]] {
        stride(from: 0, to: richRules.count, by: 100).map { start in
            ["--zone=\(zone)"] + richRules[start...].prefix(100).map { "--\(verb)-rich-rule=\($0)" }
        }
    }

    /// Opens the ports in each zone that may get peers' packets, and closes gossip's in the others. A zone with sources
    /// precedes the zone of the interface.
    private func portChanges(for rules: RuntimeRules, uplink: String, alternatives: [String], closed: UInt16?)
        throws(FirewallError)
        -> [[String]]
    {
        var open: [String: [UInt16]] = [:]
        for (interface, ports) in rules.portsOfOtherInterfaces(alternatives) { open[try zone(of: interface)] = ports }
        for (name, zone) in zones where !zone.sources.isEmpty && !rules.pathPorts.isEmpty {
            open[name] = rules.opensUnderlay ? rules.ports : rules.pathPorts
        }
        open = open.filter { zones[$0.key]?.target == "default" }
        if rules.opensUnderlay { open[uplink] = rules.ports }
        return zones.sorted { $0.key < $1.key }.flatMap { name, zone -> [[String]] in
            let wanted = (open[name] ?? []).map(rules.richRule)
            let present = zone.ownRules.map(\.text)
            let missing = wanted.filter { !present.contains($0) }
            // Only gossip's port is certain to be this network's: networks can share VXLAN's.
            let surplus = [rules.ports.first, closed].compactMap(\.self).map(rules.richRule).filter {
                present.contains($0) && !wanted.contains($0)
            }
            return Self.commands("add", missing, in: name) + Self.commands("remove", surplus, in: name)
        }
    }

    private func zone(of interface: String) throws(FirewallError) -> String {
        if let zone = zones.first(where: { $0.value.interfaces.contains(interface) }) { return zone.key }
        let name = String(try Self.run(["--get-default-zone"]).prefix { !$0.isWhitespace })
        guard zones[name] != nil else { throw .notUnderstood("firewall-cmd --get-default-zone") }
        return name
    }

    // MARK: The permanent configuration

    /// Whether --runtime-to-permanent has saved Felt's settings. Otherwise all permanent settings are the owner's.
    private var hasSavedSettings: Bool { zones.values.contains { !$0.ownRules.isEmpty } }

    /// The arguments that create the own zone, and take saved settings out of `trusted`, where a reload would put them.
    /// The own zone loses its saved rules as well: firewalld would not load it once the owner deletes a service they name.
    func permanentChanges(for rules: RuntimeRules) -> [[String]] {
        var changes = zones[Self.ownZone] == nil ? [["--new-zone=\(Self.ownZone)"]] : []
        let settings = hasOwnZone ? [] : ["--add-rich-rule=\(Self.lastRule)", "--set-target=ACCEPT"]
        changes += settings.map { ["--zone=\(Self.ownZone)", $0] }
        guard hasSavedSettings else { return changes }
        changes += Self.commands("remove", serviceRules(of: rules, in: Self.ownZone), in: Self.ownZone)
        let sources = self["trusted"].networks.filter { $0 == rules.zoneSource }
        return changes + removals(of: rules, sources + previousSources(of: rules, in: "trusted"), from: "trusted")
    }

    // MARK: Removal

    /// Removes a network's settings and their saved copies. The own zone goes with the last network, unless the owner
    /// uses it.
    /// - Returns: a description of each setting.
    static func remove(_ rules: RuntimeRules, dryRun: Bool) throws(FirewallError) -> [String] {
        let (runtime, saved) = (try read(), try read(permanent: true))
        var removals = runtime.removals(of: rules)
        if saved.hasSavedSettings { removals += saved.removals(of: rules).map { ["--permanent"] + $0 } }
        var found = removals.flatMap { arguments in
            let options = arguments.drop { $0 == "--permanent" }
            let kind = options.count < arguments.count ? "permanent zone" : "zone"
            let zone = options.prefix(1).joined().trimmingPrefix("--zone=")
            return options.dropFirst().map { "firewalld's \(kind) \(zone): \($0.trimmingPrefix("--remove-"))" }
        }
        if rules.network.family == .v4, !runtime.servesOthers(than: rules), saved.isOwnZoneUnused(besides: rules) {
            // firewalld cannot load a policy that names a missing zone. Versions before 0.9 have no policies.
            let policies = (try? run(["--list-all-policies"], permanent: true)) ?? ""
            if !policies.contains(ownZone) {
                removals.append(["--permanent", "--delete-zone=\(ownZone)"])
                found.append("firewalld's permanent zone \(ownZone)")
            }
        }
        for arguments in removals where !dryRun { try run(arguments) }
        return found
    }

    private func removals(of rules: RuntimeRules) -> [[String]] {
        let own = ["trusted", Self.ownZone].flatMap { name in
            removals(of: rules, self[name].networks.filter { rules.network.contains($0) }, from: name)
        }
        return zones.sorted { $0.key < $1.key }.flatMap { name, zone in
            let ports = zone.ownRules.filter { $0.opensPort && $0.family == rules.network.family }
            return Self.commands("remove", ports.map(\.text), in: name)
        } + own
    }

    private func removals(of rules: RuntimeRules, _ sources: [AnyIPBlock], from name: String) -> [[String]] {
        let devices = self[name].interfaces.filter(rules.devices.contains)
        let options = devices.map { "--remove-interface=\($0)" } + sources.map { "--remove-source=\($0)" }
        return options.map { ["--zone=\(name)", $0] }
            + Self.commands("remove", serviceRules(of: rules, in: name), in: name)
    }

    private func servesOthers(than rules: RuntimeRules) -> Bool {
        zones.values.flatMap(\.ownRules).contains {
            $0.family == .v4 && !$0.opensPort && !$0.belongs(to: rules.network)
        }
    }

    private func isOwnZoneUnused(besides rules: RuntimeRules) -> Bool {
        guard let zone = zones[Self.ownZone] else { return false }
        return zone.offers.isEmpty && zone.ownersRules.allSatisfy { $0.text == Self.lastRule }
            && zone.interfaces.allSatisfy(rules.devices.contains)
    }
}

extension FirewalldZones.Zone {
    /// Reads one line of the listing.
    fileprivate mutating func read(_ key: String, _ values: [String]) {
        switch key {
        case "target:": target = values.first ?? target
        case "interfaces:": interfaces = values
        case "sources:": sources = values
        case "services:": offers += values.map { "service name=\"\($0)\"" }
        case "protocols:": offers += values.map { "protocol value=\"\($0)\"" }
        case "ports:", "source-ports:":
            offers += values.map { "\(key.dropLast(2)) port=\"\($0.replacing("/", with: "\" protocol=\""))\"" }
        case "rule":
            let rule = RichRule(values)
            if RichRule.ownPriorities.contains(rule.priority) {
                ownRules.append(rule)
            } else {
                ownersRules.append(rule)
            }
        default: break
        }
    }
}

/// Keeps a network's settings in firewalld, which forgets them when it is reloaded.
struct FirewalldDriver {
    /// The settings that were last found in place, and firewalld's table at that time. firewall-cmd takes half a
    /// second, so it is asked again only if either has changed.
    private var kept: (services: FirewalldServices, alternatives: [String], table: [FirewallTable.Rule])?
    /// The clients' port, until it has been closed again.
    private var clientPort: UInt16?
    /// Whether the permanent configuration has been checked since the runtime settings last had to change.
    private var hasCheckedPermanent = false
    /// When the own zone was last saved. --runtime-to-permanent changes nothing else that feltd could notice.
    private var savedAt: Int?

    var hasNewSave: Bool { Self.lastSave() != savedAt }

    /// - Returns: whether anything was changed.
    mutating func keep(_ plan: FirewallPlan, on interfaces: Interfaces) throws(FirewallError) -> Bool {
        let services = FirewalldServices(plan.runtimes, access: plan.access?.plan)
        let table = try? TableListing.read("firewalld", nil)?.rules
        let lastSave = Self.lastSave()
        if lastSave != savedAt {
            savedAt = lastSave
            hasCheckedPermanent = false
            kept = nil
        }
        if let kept, kept.services == services, kept.alternatives == interfaces.alternatives, kept.table == table {
            return false
        }
        kept = nil
        var zones = try FirewalldZones.read()
        zones.readTrustedRoutes()
        // In `trusted`, a device would be open to IPv6 until that family has its rules.
        let awaitsIPv6 = plan.network.family == .v4 && plan.forIPv6?.runtimes.devices.isEmpty == false
        let changes = try zones.changes(
            for: services, alternatives: interfaces.alternatives, closed: clientPort,
            bindsDevices: zones.hasOwnZone || !awaitsIPv6)
        for change in changes { try FirewalldZones.run(change) }
        clientPort = plan.runtimes.clientPort
        // The permanent configuration waits for the check that these changes cause, so it does not delay the start.
        guard changes.isEmpty else {
            hasCheckedPermanent = false
            return true
        }
        if !hasCheckedPermanent {
            let saved = try FirewalldZones.read(permanent: true)
            for change in saved.permanentChanges(for: plan.runtimes) { try FirewalldZones.run(change, permanent: true) }
            hasCheckedPermanent = true
        }
        kept = table.map { (services, interfaces.alternatives, $0) }
        return false
    }

    /// In nanoseconds. Nil if the zone has no file.
    private static func lastSave() -> Int? {
        var file = stat()
        guard stat("/etc/firewalld/zones/\(FirewalldZones.ownZone).xml", &file) == 0 else { return nil }
        return file.st_mtim.tv_sec &* 1_000_000_000 &+ file.st_mtim.tv_nsec
    }
}

extension RuntimeRules {
    /// The addresses that join the zone.
    var zoneSource: AnyIPBlock? { usesPlainRoutes ? network : ownSubnet }

    fileprivate func richRule(for port: UInt16) -> String {
        RichRule.text(RichRule.portPriority, network.family, "port port=\"\(port)\" protocol=\"udp\" accept")
    }
}
