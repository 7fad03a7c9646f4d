package import Addressing
internal import Glibc
internal import Netlink
internal import POSIX

/// The rules that other firewalls on the machine need so that peers can reach its containers.
///
/// Docker drops packets from other machines to a container (raw table, since 28.2) and everything that it does not know
/// (policy of FORWARD). ufw and firewalld also drop the tunnel and gossip. A drop is final in every table, so our rules
/// stand before theirs in iptables' chains, and firewalld gets settings. They cover the cluster's network on the
/// overlay, and exist only if there is another firewall. What the administrator has decided counts: rules for our UDP
/// ports, and those in DOCKER-USER and of `ufw route`.
package struct RuntimeRules: Hashable, Sendable {
    package var network: IPv4Block
    /// This node's subnet. Nil if it is unknown.
    package var ownSubnet: IPv4Block?
    /// The tunnels' devices.
    package var devices: [String]
    /// Whether peers' packets may also arrive on the machine's own interface, without a tunnel.
    package var usesPlainRoutes: Bool
    /// UDP ports at which peers reach this node, on `underlay`.
    package var ports: [UInt16]
    package var underlay: String
    /// The bridge of the containers that --cni-conf configures. Docker and podman add rules for theirs.
    package var bridge: String?

    package init(
        network: IPv4Block, ownSubnet: IPv4Block? = nil, devices: [String], usesPlainRoutes: Bool = false,
        ports: [UInt16] = [], underlay: String = "", bridge: String? = nil
    ) {
        self.network = network
        self.ownSubnet = ownSubnet
        self.devices = devices
        self.usesPlainRoutes = usesPlainRoutes
        self.ports = ports
        self.underlay = underlay
        self.bridge = bridge
    }

    /// Adds the rules that are missing in other firewalls.
    /// - Returns: whether anything was changed.
    package func keep(among firewalls: OtherFirewalls) throws(FirewallError) -> Bool {
        var isChanged = false
        if firewalls.usesTables {
            let tables = try IPTables.read()
            isChanged = try tables.replace(mark, by: rules(among: tables))
        }
        if firewalls.hasFirewalld, try keepFirewalldSettings() { isChanged = true }
        return isChanged
    }

    /// Reverses `keep`.
    /// - Returns: a description of each rule.
    func remove(among firewalls: OtherFirewalls, dryRun: Bool = false) throws(FirewallError) -> [String] {
        var found: [String] = []
        if firewalls.usesTables {
            let tables = try IPTables.read()
            found = tables.rules.filter { $0.text.contains(mark) }.map { "iptables -t \($0.table) -A \($0.text)" }
            if !dryRun { _ = try tables.replace(mark, by: []) }
        }
        if firewalls.hasFirewalld {
            let zones = try FirewallCommand.run(["firewall-cmd", "--list-all-zones"])
            for (zone, setting) in firewalldSettings(in: zones) {
                found.append("firewalld's zone \(zone): \(setting)")
                if !dryRun {
                    _ = try FirewallCommand.run(["firewall-cmd", "--zone=\(zone)", "--remove-\(setting)"])
                }
            }
        }
        return found
    }

    // MARK: iptables

    /// Distinguishes our rules from others', and those of two networks from each other.
    private var mark: String { "-m comment \(IPTables.mark)\(network)\"" }

    /// In the format of iptables-save.
    private func rules(among tables: IPTables) -> [IPTables.Rule] {
        func rule(_ table: String, _ chain: String, _ condition: String) -> IPTables.Rule {
            IPTables.Rule(table: table, text: "\(chain) \(condition) \(mark) -j ACCEPT")
        }
        let plain = usesPlainRoutes ? ["-s \(network) -d \(network)"] : []
        let incoming = devices.map { "-d \(network) -i \($0)" } + plain
        var rules: [IPTables.Rule] = []
        func accept(_ table: String, _ chain: String) { rules += incoming.map { rule(table, chain, $0) } }
        if tables.filters("raw", "PREROUTING", besides: mark) { accept("raw", "PREROUTING") }
        if tables.chains["filter"]?["DOCKER-USER"] != nil { accept("filter", "DOCKER-USER") }
        if tables.filters("filter", "FORWARD", besides: mark) {
            accept("filter", "FORWARD")
            rules += devices.map { rule("filter", "FORWARD", "-s \(network) -o \($0)") }
            for bridge in [bridge].compactMap(\.self) + unknownBridges(to: tables) {
                // To each other and to the outside, with the answers, and from the outside to published ports.
                rules += ["-i \(bridge)", "-o \(bridge) -m conntrack --ctstate RELATED,ESTABLISHED,DNAT"].map {
                    rule("filter", "FORWARD", $0)
                }
            }
        }
        if tables.chains["filter"]?["OUTPUT"] == "DROP" {
            rules += ports.map { rule("filter", "OUTPUT", "-o \(underlay) -p udp -m udp --dport \($0)") }
        }
        if tables.filters("filter", "INPUT", besides: mark) {
            rules += ports.filter { !tables.decides(aboutPort: $0) }.map {
                rule("filter", "INPUT", "-i \(underlay) -p udp -m udp --dport \($0)")
            }
            // Pings of the tunnel's end and their answers, for `leasectl ping` and doctor.
            for device in devices {
                rules += [8, 0].map { rule("filter", "INPUT", "-i \(device) -p icmp -m icmp --icmp-type \($0)") }
            }
        }
        return rules
    }

    /// The bridges of this node's subnet that no other program's iptables rule names: those made by hand, and those of
    /// Incus and LXD. These two accept packets in nftables, in vain if iptables' policy of FORWARD is to drop them.
    private func unknownBridges(to tables: IPTables) -> [String] {
        guard let ownSubnet, var netlink = try? NetlinkSocket(), let links = try? netlink.links(),
            let addresses = try? netlink.addresses()
        else { return [] }
        let own = Set(addresses.filter { ownSubnet.contains($0.address) }.map(\.interfaceIndex))
        let known = tables.otherForwardingWords
        return links.filter { link in
            link.kind == "bridge" && own.contains(link.index) && link.name != bridge
                && known.isDisjoint(with: [Substring(link.name), Substring("\(ownSubnet)")])
        }.map(\.name)
    }

    // MARK: firewalld

    /// Marks our rich rules: no other program uses this priority. They count after the administrator's, and before the
    /// zone's default.
    private static let firewalldMark = "priority=\"8473\""

    /// Adds the settings that are missing. firewalld forgets them when it is reloaded.
    ///
    /// The tunnels' devices join the zone `trusted`, and so do this node's containers. Peers that send without a tunnel
    /// are known only by their containers' addresses.
    private func keepFirewalldSettings() throws(FirewallError) -> Bool {
        let printed = try FirewallCommand.run(["nft", "-s", "list", "table", "inet", "firewalld"])
        let listing = FirewalldTable(listing: printed)
        var commands: [[String]] = []
        for device in devices where listing.zone(of: "iifname \"\(device)\"") != "trusted" {
            commands.append(["--zone=trusted", "--change-interface=\(device)"])
        }
        let source = usesPlainRoutes ? network : ownSubnet
        if let source, listing.zone(of: "ip saddr \(source)") != "trusted" {
            commands.append(["--zone=trusted", "--add-source=\(source)"])
        }
        // Subnets that this node held before.
        let former = listing.trustedSources.filter {
            network.contains($0) && $0 != source && $0.prefixLength == ownSubnet?.prefixLength
        }
        commands += former.map { ["--zone=trusted", "--remove-source=\($0)"] }
        if let zone = listing.zone(of: "iifname \"\(underlay)\"") ?? listing.defaultZone {
            let missing = ports.filter { !listing.accepts(port: $0, in: zone) }.map { port in
                let rule = "family=\"ipv4\" port port=\"\(port)\" protocol=\"udp\" accept"
                return "--add-rich-rule=rule \(Self.firewalldMark) \(rule)"
            }
            if !missing.isEmpty { commands.append(["--zone=\(zone)"] + missing) }
        }
        for command in commands { _ = try FirewallCommand.run(["firewall-cmd"] + command) }
        return !commands.isEmpty
    }

    /// Our settings in the output of `firewall-cmd --list-all-zones`, as its options name them.
    func firewalldSettings(in listing: String) -> [(zone: String, setting: String)] {
        var (zone, settings) = ("", [(zone: String, setting: String)]())
        for line in listing.split(separator: "\n") {
            let words = line.split(separator: " ")
            if line.first?.isWhitespace == false {
                zone = String(words[0])
            } else if line.contains(Self.firewalldMark) {
                settings.append((zone, "rich-rule=\(line.drop { $0.isWhitespace })"))
            } else if zone == "trusted", words.first == "interfaces:" {
                settings += words.dropFirst().filter { devices.contains(String($0)) }.map { (zone, "interface=\($0)") }
            } else if zone == "trusted", words.first == "sources:" {
                let own = words.dropFirst().filter { source in
                    (try? IPv4Block(parsing: String(source))).map { network.contains($0) } == true
                }
                settings += own.map { (zone, "source=\($0)") }
            }
        }
        return settings
    }
}

/// The table that firewalld writes, as nft prints it.
struct FirewalldTable {
    private var chains: [Substring: [String]] = [:]

    init(listing: String) {
        var chain: Substring = ""
        for line in listing.split(separator: "\n") {
            let words = line.split(whereSeparator: \.isWhitespace)
            if words.first == "chain", words.count > 1 {
                chain = words[1]
            } else {
                chains[chain, default: []].append(words.joined(separator: " "))
            }
        }
    }

    private static let jump = "goto filter_IN_"

    /// The zone of the packets with this property. Nil if the default zone has them.
    func zone(of property: String) -> String? {
        let start = "\(property) \(Self.jump)"
        let rule = chains["filter_INPUT_ZONES"]?.first { $0.hasPrefix(start) }
        return rule.map { String($0.dropFirst(start.count)) }
    }

    /// The sources whose packets have the zone `trusted`.
    var trustedSources: [IPv4Block] {
        (chains["filter_INPUT_ZONES"] ?? []).compactMap { rule in
            let words = rule.split(separator: " ")
            guard words.starts(with: ["ip", "saddr"]), words.last == "filter_IN_trusted" else { return nil }
            return try? IPv4Block(parsing: String(words[2]))
        }
    }

    var defaultZone: String? {
        chains["filter_INPUT_ZONES"]?.last { $0.hasPrefix(Self.jump) }.map { String($0.dropFirst(Self.jump.count)) }
    }

    /// Whether a rule with a positive priority accepts datagrams to this port.
    func accepts(port: UInt16, in zone: String) -> Bool {
        chains["filter_IN_\(zone)_post"]?.contains { $0.hasSuffix("udp dport \(port) accept") } == true
    }
}

/// The other firewalls that the machine has now.
package struct OtherFirewalls: Hashable, Sendable {
    /// Whether the machine uses iptables, either its nftables variant or the legacy one.
    package var usesTables: Bool
    package var hasFirewalld: Bool
    /// Whether another program changes the source addresses of connections.
    package var masquerades: Bool

    /// Reads the kernel's chains. Without nft, it finds only the tables of iptables-legacy.
    package static func find() throws(FirewallError) -> OtherFirewalls {
        guard FirewallCommand.hasTable(where: { $0.family != 2 || !$0.name.hasPrefix("felt") }) else {
            return OtherFirewalls(chains: "", legacy: legacyTables)
        }
        do {
            return OtherFirewalls(chains: try FirewallCommand.run(["nft", "list", "chains"]), legacy: legacyTables)
        } catch {
            guard error.isMissingTool else { throw error }
            return OtherFirewalls(chains: "", legacy: legacyTables)
        }
    }

    /// Whether iptables-legacy has tables. Changes to them cause no notification.
    package static var hasLegacyTables: Bool { !legacyTables.isEmpty }

    private static var legacyTables: [String] {
        let names = (try? Files.read("/proc/thread-self/net/ip_tables_names")) ?? []
        return String(decoding: names, as: UTF8.self).split(separator: "\n").map(String.init)
    }

    /// - Parameters:
    ///   - chains: what `nft list chains` prints.
    ///   - legacy: names of iptables-legacy's tables.
    init(chains: String, legacy: [String]) {
        var table = ""
        (usesTables, hasFirewalld, masquerades) = (!legacy.isEmpty, false, legacy.contains("nat"))
        for line in chains.split(separator: "\n") {
            let words = line.split(whereSeparator: \.isWhitespace)
            if words.first == "table" {
                table = words.dropFirst().prefix(2).joined(separator: " ")
                if ["ip filter", "ip raw"].contains(table) { usesTables = true }
                if table == "inet firewalld" { hasFirewalld = true }
            } else if words.starts(with: ["type", "nat", "hook", "postrouting"]), !table.hasPrefix("ip felt") {
                masquerades = true
            }
        }
    }
}

/// The output of iptables-save.
struct IPTables {
    struct Rule: Hashable {
        var table: String
        /// The chain, conditions and target.
        var text: String

        var chain: Substring { text.prefix { $0 != " " } }
        /// The chain or verdict to which it leads.
        var target: Substring? {
            let words = text.split(separator: " ")
            return words.firstIndex { $0 == "-j" || $0 == "-g" }.flatMap { words.dropFirst($0 + 1).first }
        }
    }

    /// The policy of each chain, by table. User-defined chains have "-".
    private(set) var chains: [String: [String: String]] = [:]
    private(set) var rules: [Rule] = []

    init(saved text: String) {
        var table = ""
        for line in text.split(separator: "\n") {
            if line.hasPrefix("*") {
                table = String(line.dropFirst())
            } else if line.hasPrefix(":") {
                let words = line.dropFirst().split(separator: " ")
                if words.count >= 2 { chains[table, default: [:]][String(words[0])] = String(words[1]) }
            } else if line.hasPrefix("-A ") {
                rules.append(Rule(table: table, text: String(line.dropFirst(3))))
            }
        }
    }

    static func read() throws(FirewallError) -> IPTables { IPTables(saved: try FirewallCommand.run(["iptables-save"])) }

    /// Makes `wanted` the only rules with this mark.
    /// - Returns: whether anything was changed.
    func replace(_ mark: String, by wanted: [Rule]) throws(FirewallError) -> Bool {
        guard let script = self.script(wanted: wanted, mark: mark) else { return false }
        _ = try FirewallCommand.run(["iptables-restore", "--wait", "5", "--noflush"], script)
        return true
    }

    /// Whether a chain may drop packets: its policy says so, or it has rules without our mark.
    func filters(_ table: String, _ chain: String, besides mark: String) -> Bool {
        guard let policy = chains[table]?[chain] else { return false }
        return policy == "DROP"
            || rules.contains { $0.table == table && $0.text.hasPrefix(chain + " ") && !$0.text.contains(mark) }
    }

    /// Whether a rule that is not Felt's names this UDP port of the machine.
    func decides(aboutPort port: UInt16) -> Bool {
        let chains = inputChains
        return rules.contains { rule in
            let words = rule.text.split(separator: " ")
            guard rule.table == "filter", chains.contains(rule.chain), words.contains("udp"),
                !rule.text.contains(Self.mark),
                let option = words.firstIndex(where: { $0 == "--dport" || $0 == "--dports" }), option + 1 < words.count
            else { return false }
            return words[option + 1].split(separator: ",").contains { range in
                let ends = range.split(separator: ":").compactMap { UInt16($0) }
                return ends.first.map { $0 <= port } == true && ends.last.map { $0 >= port } == true
            }
        }
    }

    /// The words of all rules that are not Felt's and do not concern packets to the machine itself.
    var otherForwardingWords: Set<Substring> {
        let input = inputChains
        let others = rules.filter { $0.table == "filter" && !$0.text.contains(Self.mark) && !input.contains($0.chain) }
        return Set(others.flatMap { $0.text.split(separator: " ") })
    }

    /// INPUT, and the chains to which it leads.
    private var inputChains: Set<Substring> {
        var (found, open): (Set<Substring>, [Substring]) = (["INPUT"], ["INPUT"])
        while let chain = open.popLast() {
            for rule in rules where rule.table == "filter" && rule.chain == chain {
                if let target = rule.target, found.insert(target).inserted { open.append(target) }
            }
        }
        return found
    }

    /// How the comment of each of Felt's rules begins. The network follows.
    static let mark = "--comment \"felt-"

    /// The networks of all of Felt's rules.
    var networks: Set<IPv4Block> {
        Set(
            rules.compactMap { rule in
                rule.text.firstRange(of: Self.mark).flatMap {
                    try? IPv4Block(parsing: String(rule.text[$0.upperBound...].prefix { $0 != "\"" }))
                }
            })
    }

    /// The number of the last rule in a chain by which an administrator decides; 0 if there is none. DOCKER-USER has
    /// only such rules, and perhaps Docker's own at the end. FORWARD begins with the way to them.
    private static func lastDecision(among rules: [Rule]) -> Int {
        let places = rules.enumerated().filter { !$0.element.text.contains(mark) }
        guard rules.first?.chain != "DOCKER-USER" else {
            return (places.last { $0.element.text != "DOCKER-USER -j RETURN" }?.offset ?? -1) + 1
        }
        let chains: Set<Substring> = ["DOCKER-USER", "ufw-before-logging-forward", "ufw-before-forward"]
        let decisions = places.prefix {
            $0.element.chain == "FORWARD" && $0.element.target.map(chains.contains) == true
        }
        return (decisions.last?.offset ?? -1) + 1
    }

    /// The input for iptables-restore that leaves only the wanted rules with this mark, each right after the
    /// administrator's. Nil if nothing has to change.
    func script(wanted: [Rule], mark: String) -> String? {
        let chains = Dictionary(grouping: rules) { "\($0.table) \($0.chain)" }
        let surplus = chains.values.flatMap { rules in
            let decided = Self.lastDecision(among: rules)
            return rules.enumerated().filter { place, rule in
                rule.text.contains(mark) && (place < decided || !wanted.contains(rule))
            }.map(\.element)
        }
        let kept = rules.filter { $0.text.contains(mark) && !surplus.contains($0) }
        let missing = wanted.filter { !kept.contains($0) }
        func insertion(_ rule: Rule) -> String {
            let others = (chains["\(rule.table) \(rule.chain)"] ?? []).filter { !surplus.contains($0) }
            return "-I \(rule.chain) \(Self.lastDecision(among: others) + 1)\(rule.text.dropFirst(rule.chain.count))"
        }
        let tables = Set((surplus + missing).map(\.table)).sorted()
        guard !tables.isEmpty else { return nil }
        return tables.map { table in
            let changes =
                surplus.filter { $0.table == table }.map { "-D \($0.text)" }
                + missing.filter { $0.table == table }.map(insertion)
            return (["*\(table)"] + changes + ["COMMIT", ""]).joined(separator: "\n")
        }.joined()
    }
}
