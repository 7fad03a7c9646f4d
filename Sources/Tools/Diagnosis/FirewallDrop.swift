internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Formats
internal import Netlink
internal import Problems

/// A firewall rule or chain policy that drops packets of the overlay.
struct FirewallDrop: Equatable {
    var traffic: Traffic
    /// Family, table and chain, as `ip filter FORWARD`.
    var chain: String
    /// The rule as the firewall's program shows it. Nil for the chain's policy.
    var rule: String?
    /// Whether iptables-legacy made it.
    var isLegacy = false
    /// The machine whose packets to Felt's ports are dropped, or the machine or device to which they go. Nil if it
    /// may be any, or if they are containers' IPv4 packets.
    var machine: AnyIPAddress?
    /// The packets' destination port.
    var port: UInt16 = 0
    /// The interfaces by which the packets came and would have left. Nil where the chain knows none.
    var input: String?
    var output: String?
    /// Where the rules of the fix go.
    var position = RulePosition.top
    /// The protocol to which the fix is limited, because the owner's list of ports serves the other.
    var onlyTransport: String?

    /// The rule for people.
    var words: String { rule.map { "the rule `\($0)`" } ?? "its policy, and no rule accepts them" }

    var dropsEverything: Bool { rule == nil || rule == "drop" }

    /// Returns the fix for all these drops: one command line that accepts their packets, and none that are not Felt's.
    static func remedy(for drops: [FirewallDrop], _ facts: Facts) -> Fix {
        if let table = drops.lazy.compactMap(\.ownTable).first {
            if table == .access || facts.hasAllowRules {
                return .run("\(.leasectl) access", note: "shows the members and the allow rules")
            }
            if table == .traffic {
                return .run(
                    "\(.leasectl) members", note: "a sender with another address needs feltd --allow-from ADDRESS")
            }
        }
        // Docker rewrites its table. It passes the peers' packets once the network has the right gateway mode.
        if drops.contains(where: \.isInDockersTable) {
            return facts.dockerNetworkFix
                ?? .run("\(.leasectl) network docker", note: "with --compose, restart Docker and recreate the projects")
        }
        // A rule at the end would not help, and one at the top would override the owner's other rules.
        if drops.contains(where: \.isOwnersUFWRule) {
            return .byHand(
                "a ufw rule of yours drops them; unless you want that, narrow or delete it: `ufw status numbered` lists it"
            )
        }
        var all = drops + drops.flatMap { $0.untestedTunnels(facts) + $0.untestedWayOut(facts) }
        all += all.compactMap { $0.untestedIPv6(facts) }
        // The commands that share a search follow it.
        var groups: [(search: String?, commands: [String])] = []
        for drop in all {
            let index = groups.firstIndex { $0.search == drop.search } ?? groups.endIndex
            if index == groups.endIndex { groups.append((drop.search, [])) }
            for command in drop.commands(facts) where !groups[index].commands.contains(command) {
                groups[index].commands.append(command)
            }
        }
        let forwarded = drops.filter(\.traffic.isForwarded)
        let transports = Set(forwarded.map { $0.transport?.uppercased() })
        let ports = transports.count == 1 ? transports.first?.map { "\($0) port" } : nil
        let opening = "opens every \(ports ?? "port") between this machine's containers and all members; "
        let script = groups.map(script).joined(separator: "; ")
        return .run("\(script)", note: "\(forwarded.isEmpty ? "" : opening)\(reminder)")
    }

    /// Changes nothing if the search finds no rule.
    private static func script(after search: String?, _ commands: [String]) -> String {
        search.map { ([$0] + commands).joined(separator: " && ") } ?? commands.joined(separator: "; ")
    }

    private static let reminder: Wording = "make it permanent in your firewall's settings"

    // MARK: The packets to accept

    /// A member that is not heard sends no test packets, but a rule that bans it drops those of its tunnels too.
    private func untestedTunnels(_ facts: Facts) -> [FirewallDrop] {
        guard traffic == .gossip, facts.paths.contains(where: { $0.address == machine && !$0.isLive }) else {
            return []
        }
        return facts.tunnels.compactMap(\.port).map { port in
            var drop = self
            drop.port = port
            return drop
        }
    }

    /// Infers the drop of outgoing packets when no container runs here to send a test packet. A policy that drops the
    /// packets to containers would drop the packets from them too.
    private func untestedWayOut(_ facts: Facts) -> [FirewallDrop] {
        guard traffic == .toContainers, dropsEverything, facts.containers.isEmpty else { return [] }
        var drop = self
        drop.traffic = .fromContainers
        return [drop]
    }

    /// A table of the family `inet` drops the containers' IPv6 as well.
    private func untestedIPv6(_ facts: Facts) -> FirewallDrop? {
        guard traffic.isForwarded, family == "inet", dropsEverything, facts.mayOpenIPv6 else { return nil }
        var drop = self
        drop.machine = facts.ipv6?.subnet.base
        return drop
    }

    /// doctor cannot send a client's packets, and a client may be added later.
    private func untestedClientDevice(_ facts: Facts) -> [String?] {
        let concernsTunnel = facts.tunnels.compactMap(\.device).contains { rule?.contains($0) == true }
        // The rules for firewalld name no interface, and clients have no IPv6.
        return concernsTunnel || isFirewalld || isIPv6 ? [] : [facts.instance.clientDevice]
    }

    /// The only protocol of containers' packets that the rule drops. Nil if it may drop several. A fix names it too,
    /// because the packets that it accepts skip the owner's later rules.
    var transport: String? {
        guard traffic.isForwarded, let rule, onlyTransport == nil else { return onlyTransport }
        let words = rule.split(separator: " ").prefix { $0 != "comment" && $0 != "log" }
        let conditions = " \(words.joined(separator: " ")) "
        return ["tcp", "udp"].first { name in
            if isLegacy { return IPTables.Rule(table: table, text: rule).required("-p") == name[...] }
            // nft leaves the protocol out if a field of its header implies it.
            return ["l4proto", "protocol", "nexthdr"].contains { conditions.contains(" \($0) \(name) ") }
                || ["sport", "dport", "flags"].contains { conditions.contains(" \(name) \($0) ") }
        }
    }

    /// The conditions of one rule. An empty list or nil is no condition.
    private struct Match {
        var sources: [String] = []
        var destinations: [String] = []
        var input: String?
        /// Whether the packets may come from any interface but `input`.
        var excludesInput = false
        var output: String?
        var port: UInt16?
    }

    /// The maximum number of members that a rule lists. With more members, it lists none.
    private static let maxListed = 8

    private func matches(_ facts: Facts) -> [Match] {
        // Felt's own table keeps all but diverted queries from that port.
        if traffic == .queries { return [Match(sources: facts.network.map { ["\($0)"] } ?? [], port: port)] }
        guard traffic.isForwarded else { return [portMatch(facts)] }
        let network = (isIPv6 ? facts.status?.pool.ipv6Network?.description : facts.network?.description) ?? "NETWORK"
        let underlay = facts.underlay?.name
        // Only these chains know the interfaces at which containers' packets enter and leave the machine.
        let knowsInterfaces = ["ip", "ip6", "inet"].contains(family) && name.lowercased() != "postrouting"
        let devices = facts.tunnels.map { $0.device ?? underlay }
        let ways = knowsInterfaces && !devices.isEmpty ? devices + untestedClientDevice(facts) : [nil]
        if traffic == .fromContainers, knowsInterfaces, output == nil {
            return localBlocks(facts, within: network).map {
                Match(sources: [$0], destinations: [network], input: underlay, excludesInput: true)
            }
        }
        let subnet = (isIPv6 ? facts.ipv6?.subnet.description : facts.ownSubnet?.description) ?? network
        return ways.flatMap { way in
            // With br_netfilter, such a rule also meets the packets of bridged virtual machines. Their pods may use the
            // same network.
            let meetsBridged = facts.underlayIsBridge && (way == underlay || way == nil || isFirewalld)
            return localBlocks(facts, within: meetsBridged ? subnet : network).map { own in
                traffic == .toContainers
                    ? Match(sources: [network], destinations: [own], input: way)
                    : Match(sources: [own], destinations: [network], output: way)
            }
        }
    }

    private func localBlocks(_ facts: Facts, within block: String) -> [String] {
        isIPv6 ? [block] : facts.openNetworks(within: block)
    }

    /// Names all members: once a rule of iptables admits chosen hosts to a port, feltd opens it only to known members.
    private func portMatch(_ facts: Facts) -> Match {
        let peers = facts.paths.filter { $0.isExpected && $0.address.family == machine?.family }
        let addresses = Set(peers.map(\.address) + [machine].compactMap(\.self)).sorted().map(\.description)
        // A router's address changes without notice.
        let listed = addresses.count <= Self.maxListed && !peers.contains(where: \.isIndirect) ? addresses : []
        guard input == nil, let output else { return Match(sources: listed, input: input, port: port) }
        return Match(destinations: listed, output: output, port: port)
    }

    // MARK: Each firewall's words

    private var parts: [String] { chain.split(separator: " ").map(String.init) }
    private var family: String { parts.first ?? "" }
    private var table: String { parts.dropFirst().first ?? "" }
    private var name: String { parts.dropFirst(2).first ?? "" }
    private var isIPv6: Bool { family == "ip6" || machine?.family == .v6 }

    /// Felt's table that drops the packets. Nil if the table is not Felt's.
    var ownTable: OwnTable? { FirewallTable(familyName: family, name: table).flatMap { OwnTable($0) } }

    /// Whether a container runtime has written the rule.
    var isGenerated: Bool { isInDockersTable || guardsOneContainer || isIPTables && RuntimeChains.contain(name) }

    private var isInDockersTable: Bool { table == DockerIsolation.dockerTable }
    private var isFirewalld: Bool { table == "firewalld" }
    private var isUFW: Bool { table == "filter" && name.hasPrefix("ufw") }
    private var isOwnersUFWRule: Bool { isUFW && ["ufw-user-", "ufw6-user-"].contains(where: name.hasPrefix) }
    /// iptables writes the names of its own chains, and mostly those of users, in capitals.
    private var isIPTables: Bool {
        isLegacy
            || ["ip", "ip6"].contains(family) && !name.contains { $0.isLowercase }
                && ["filter", "raw", "mangle", "nat", "security"].contains(table)
    }

    /// Docker rewrites its chains, but they yield to DOCKER-USER.
    private var fixChain: String { isIPTables && table == "filter" && name.hasPrefix("DOCKER") ? "DOCKER-USER" : name }

    /// Docker has such a rule for each container, and the fix must precede them all.
    private var guardsOneContainer: Bool {
        table == "raw" && name == "PREROUTING" && ["iifname != ", "! -i "].contains { rule?.contains($0) == true }
    }

    func readPosition() -> RulePosition {
        guard !guardsOneContainer, !isFirewalld, !isUFW else { return .top }
        func nftRules(_ options: String) -> [String] {
            ChainListing.nftRules(
                in: ChainListing.output(of: ["nft", options, "list", "chain", family, table, fixChain]))
        }
        // A trace has the words of nft, also for the rules of iptables.
        let listed =
            isIPTables
            ? IPTables(saved: ChainListing.output(of: iptablesProgram + ["-w", "-S", fixChain])).rules.map(
                \.specification)
            : nftRules("-as")
        return RulePosition(
            ahead: fixChain == name ? rule : nil, among: isLegacy ? listed : nftRules("-a"), listed: listed)
    }

    /// The shell command that sets `n` to the number or handle of the rule above which the fix goes. It fails if that
    /// rule is gone. Nil if the fix needs none.
    private var search: String? {
        guard case .above(let rule, let repeats) = position else { return nil }
        guard isIPTables else {
            let listing = "nft -as list chain \(chain) | tr '\\t' @"
            return "n=$(\(listing) | grep -Fm1 \("@\(rule) # handle ".asShellWord) | grep -o '[0-9]*$')"
        }
        let listing = "\(iptablesProgram.joined(separator: " ")) -S \(fixChain.asShellWord) | grep '^-A'"
        // Counted from the end: a like rule that is added later can then only move the fix down.
        let matches = "grep -nFx -e \("-A \(fixChain) \(rule)".asShellWord) | tail -n \(repeats + 1)"
        return "n=$(\(listing) | \(matches) | grep -om1 '^[0-9]*')"
    }

    private func commands(_ facts: Facts) -> [String] {
        // These programs rewrite their own chains.
        if isFirewalld { return matches(facts).flatMap(firewalld) }
        if isUFW { return matches(facts).flatMap(ufw) }
        return matches(facts).map(isIPTables ? iptables : nft)
    }

    /// Returns one command line that accepts the connections which Felt forwards to devices. A rule for a device's own
    /// address would also open its other ports.
    func remedy(forDevicesIn block: String) -> Fix {
        // By themselves, both let these connections pass.
        guard !isFirewalld, !isUFW else {
            let program = isUFW ? "ufw" : "firewalld"
            return .byHand("delete your \(program) rule that covers the device; feltd limits its services")
        }
        // Such a chain may come before connection tracking.
        guard output != nil else { return .byHand("change that rule, so that it passes the device's packets") }
        let command =
            isIPTables
            ? "\(iptablesInsert) \(Self.iptablesMatch(forDevicesIn: block)) -j ACCEPT"
            : "\(nftInsert) 'ct status dnat ct original ip daddr \(block) accept'"
        return .run("\(Self.script(after: search, [command]))", note: Self.reminder)
    }

    /// Matches the connections that Felt leads to devices, in both directions.
    static func iptablesMatch(forDevicesIn block: String) -> String {
        "-m conntrack --ctstate DNAT --ctorigdst \(block)"
    }

    private func nft(_ match: Match) -> String {
        func addresses(_ side: String, _ list: [String]) -> String? {
            let value = list.count > 1 ? "{ \(list.joined(separator: ", ")) }" : list.first
            return value.map { "\(isIPv6 ? "ip6" : "ip") \(side) \($0)" }
        }
        let words = [
            match.input.map { "iifname \(match.excludesInput ? "!= " : "")\"\($0)\"" },
            match.output.map { "oifname \"\($0)\"" }, addresses("saddr", match.sources),
            addresses("daddr", match.destinations), match.port.map { "udp dport \($0)" },
            transport.map { "meta l4proto \($0)" }, "accept",
        ]
        return "\(nftInsert) \(words.compactMap(\.self).joined(separator: " ").asShellWord)"
    }

    private var nftInsert: String {
        switch position {
        case .top: "nft insert rule \(chain)"
        case .above: "nft insert rule \(chain) position $n"
        case .end: "nft add rule \(chain)"
        }
    }

    private var iptablesProgram: [String] {
        let program = (isIPv6 ? "ip6tables" : "iptables") + (isLegacy ? "-legacy" : "")
        return table == "filter" ? [program] : [program, "-t", table]
    }

    private var iptablesInsert: String {
        let (program, chain) = (iptablesProgram.joined(separator: " "), fixChain.asShellWord)
        return switch position {
        case .top: "\(program) -I \(chain)"
        case .above: "\(program) -I \(chain) $n"
        case .end: "\(program) -A \(chain)"
        }
    }

    private func iptables(_ match: Match) -> String {
        func addresses(_ option: String, _ list: [String]) -> String? {
            list.isEmpty ? nil : "\(option) \(list.joined(separator: ","))"
        }
        let words = [
            iptablesInsert, addresses("-s", match.sources), addresses("-d", match.destinations),
            match.input.map { "\(match.excludesInput ? "! " : "")-i \($0.asShellWord)" },
            match.output.map { "-o \($0.asShellWord)" }, match.port.map { "-p udp --dport \($0)" },
            transport.map { "-p \($0)" }, "-j ACCEPT",
        ]
        return words.compactMap(\.self).joined(separator: " ")
    }

    /// ufw appends the rule, so the owner's rules stay in force.
    private func ufw(_ match: Match) -> [String] {
        let way = match.output.map { " out on \($0.asShellWord)" } ?? match.input.map { " in on \($0.asShellWord)" }
        let start = "ufw \(traffic.isForwarded ? "route " : "")allow\(match.excludesInput ? "" : way ?? "")"
        let end = match.port.map { " port \($0) proto udp" } ?? transport.map { " proto \($0)" } ?? ""
        return (match.sources.isEmpty ? ["any"] : match.sources).flatMap { source in
            (match.destinations.isEmpty ? ["any"] : match.destinations).map { "\(start) from \(source) to \($0)\(end)" }
        }
    }

    /// The firewalld policy that the chain belongs to. Nil for the chain of a zone.
    private var firewalldPolicy: String? {
        let prefix = "filter_FWD_policy_"
        guard name.hasPrefix(prefix) else { return nil }
        let suffix = ["_pre", "_deny", "_post"].first(where: name.hasSuffix) ?? ""
        return String(name.dropFirst(prefix.count).dropLast(suffix.count))
    }

    /// A source in the zone `trusted` would also reach the machine's own services. A policy concerns only forwarding.
    private func firewalld(_ match: Match) -> [String] {
        let rule = "rule priority=\(firewalldPolicy == nil ? -1 : Int16.min) family=\(isIPv6 ? "ipv6" : "ipv4")"
        guard let port = match.port else {
            let ends = zip(match.sources, match.destinations).map { "source address=\($0) destination address=\($1)" }
            let accept = transport.map { "protocol value=\($0) accept" } ?? "accept"
            // A new policy might run after the owner's, so the fix goes into the policy that drops the packets.
            let policy = "firewall-cmd --permanent --policy=\((firewalldPolicy ?? "felt").asShellWord)"
            let rules = ends.map { "\(policy) --add-rich-rule='\(rule) \($0) \(accept)' && firewall-cmd --reload" }
            if firewalldPolicy != nil { return rules }
            // firewalld 2 skips such a policy for packets between two interfaces that are in the default zone only by
            // default. This names one of them there.
            let binding = (match.input ?? match.output).map(\.asShellWord).map {
                "firewall-cmd --get-zone-of-interface=\($0) >/dev/null 2>&1 || firewall-cmd --permanent --add-interface=\($0)"
            }
            return [binding].compactMap(\.self) + [
                "firewall-cmd --permanent --new-policy=felt",
                "\(policy) --add-ingress-zone=ANY", "\(policy) --add-egress-zone=ANY",
            ] + rules
        }
        let zone = "firewall-cmd --get-zone-of-interface=\((match.input ?? match.output ?? "").asShellWord) 2>/dev/null"
        let starts = match.sources.isEmpty ? ["rule priority=-1"] : match.sources.map { "\(rule) source address=\($0)" }
        let rules = starts.map { "--add-rich-rule='\($0) port port=\(port) protocol=udp accept'" }
        return ["firewall-cmd --zone=\"$(\(zone))\" \(rules.joined(separator: " "))"]
    }
}

extension Traffic {
    /// Whether the packets are those of containers.
    var isForwarded: Bool { self == .toContainers || self == .fromContainers }
}

extension Facts {
    /// A rule for the whole IPv6 network would also open Docker's internal networks in it.
    var mayOpenIPv6: Bool { kernel.ipv6 != nil && !workloads.closedNetworks.contains { $0.family == .v6 } }

    /// The blocks that a rule for this machine's containers may name. The rule runs before Docker isolates its
    /// internal networks, so it must leave these networks out.
    fileprivate func openNetworks(within network: String) -> [String] {
        guard let ownSubnet = plan.ownSubnet, !workloads.closedNetworks.isEmpty else { return [network] }
        let open = Set(kernel.addresses.map(\.block)).filter { block in
            ownSubnet.contains(block) && !workloads.closedNetworks.contains { $0.overlaps(AnyIPBlock(block)) }
        }
        return open.isEmpty ? ["\(ownSubnet.base)"] : open.map { AnyIPBlock($0) }.sorted().map(\.description)
    }
}
