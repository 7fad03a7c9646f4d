package import Addressing
internal import DataPath

/// The rules that other firewalls on the machine need so that peers can reach its containers.
///
/// Docker drops packets from other machines to a container (raw table, since 28.2) and everything that it does not know
/// (policy of FORWARD). ufw and firewalld also drop the tunnel and gossip. A drop is final in every table, so our rules
/// stand before theirs in iptables' chains, and firewalld gets settings. They cover the cluster's network on the
/// overlay, and exist only if there is another firewall. What the administrator has decided counts: rules for our UDP
/// ports, and those in DOCKER-USER and of `ufw route`.
package struct RuntimeRules: Hashable, Sendable {
    /// The cluster's IPv4 network, which marks the rules of both families.
    package let identity: IPv4Block
    /// Its family is that of the rules.
    package var network: AnyIPBlock
    /// This node's subnet. Nil if it is unknown.
    package var ownSubnet: AnyIPBlock?
    /// The tunnels' devices.
    package var devices: [String]
    /// Whether peers' packets may also arrive on the machine's own interface, without a tunnel.
    package var usesPlainRoutes: Bool
    /// UDP ports at which peers reach this node, on `underlay`. Gossip's is the first.
    package var ports: [UInt16]
    package var underlay: String
    /// False if no peer depends on this family. Then `underlay` counts as one of the other interfaces.
    var opensUnderlay = true
    /// The node's published addresses, and the ports at which a path may end there: all but VXLAN's. On other interfaces
    /// than `underlay`, they override only a firewall's default.
    package var pathAddresses: [AnyIPAddress] = []
    package var pathPorts: [UInt16] = []
    /// The bridge of the containers that --cni-conf configures. Docker and podman add rules for theirs.
    package var bridge: String?
    /// The port to which `NameDiversion` sends queries. firewalld accepts diverted packets by itself.
    package var namePort: UInt16?
    /// Nil without guests, and for IPv6.
    var guests: GuestPlan?
    /// The one of `ports` that is open only while there are clients.
    var clientPort: UInt16?

    package init(
        network: IPv4Block, ownSubnet: IPv4Block? = nil, devices: [String], usesPlainRoutes: Bool = false,
        ports: [UInt16] = [], underlay: String = "", bridge: String? = nil
    ) {
        (identity, self.network) = (network, AnyIPBlock(network))
        self.ownSubnet = ownSubnet.map { AnyIPBlock($0) }
        self.devices = devices
        self.usesPlainRoutes = usesPlainRoutes
        self.ports = ports
        self.underlay = underlay
        self.bridge = bridge
    }

    /// Adds the rules that are missing in iptables.
    /// - Parameter own: what our own table has. Nil if it is not in place.
    /// - Returns: whether anything was changed.
    func keepTables(behind own: TrafficRules?, on interfaces: Interfaces) throws(FirewallError) -> Bool {
        let tables = try IPTables.read(network.family)
        var open = ports.filter { !tables.admitsChosenHosts(to: $0, of: ports) }
        // A port that the administrator has restricted for IPv4 must not be open to everyone over IPv6.
        if network.family == .v6, OtherFirewalls(.v4).usesTables {
            let ipv4 = try IPTables.read(.v4)
            open.removeAll { ipv4.restricts($0, of: ports) }
        }
        let wanted = forwarding(tables, own, interfaces) + local(tables, interfaces, open: open)
        let isChanged = try tables.replace(mark, by: wanted)
        guard tables.lacksFilter, OtherFirewalls.guardsForwarding(network.family) else { return isChanged }
        throw .failed(
            "iptables cannot read the table \(network.family.keyword) filter, which may drop peers' packets; move the rules "
                + "that nft added there to another table, or accept peers by hand and use --no-runtime-rules")
    }

    /// Removes our rules from iptables and our settings from firewalld.
    /// - Returns: a description of each rule.
    func remove(among firewalls: OtherFirewalls, dryRun: Bool = false) throws(FirewallError) -> [String] {
        var found: [String] = []
        if firewalls.usesTables {
            let tables = try IPTables.read(network.family)
            found = tables.rules.filter { $0.text.contains(mark) }.map {
                "\(network.family.keyword)tables -t \($0.table) -A \($0.text)"
            }
            if !dryRun { _ = try tables.replace(mark, by: []) }
        }
        if firewalls.hasFirewalld {
            for (zone, setting) in try FirewalldZones.read().settings(of: self) {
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
    private var mark: String { "-m comment \(IPTables.mark)\(identity)\"" }

    /// In the format of iptables-save.
    private func rule(_ chain: String, _ condition: String, to target: String = "ACCEPT", isLast: Bool = false)
        -> IPTables.Rule
    {
        IPTables.Rule(
            table: chain == "PREROUTING" ? "raw" : "filter", text: "\(chain) \(condition) \(mark) -j \(target)",
            isLast: isLast)
    }

    private func plain(_ names: [String]) -> [String] { names.filter { $0.plainInterfacePrefix == $0 } }

    private func forwarding(_ tables: IPTables, _ own: TrafficRules?, _ interfaces: Interfaces) -> [IPTables.Rule] {
        var incoming = plain(devices).map { "-d \(network) -i \($0)" }
        var outgoing = plain(devices).map { "-s \(network) -o \($0)" }
        let (exits, answers) = (plain(interfaces.exits), "-m conntrack --ctstate RELATED,ESTABLISHED")
        var routed: [String] = []
        if usesPlainRoutes {
            incoming += exits.map { "-s \(network) -d \(network) -i \($0)" }
            outgoing += exits.map { "-s \(network) -d \(network) -o \($0)" }
            // The machines themselves send from their own addresses, which our filter has checked.
            if own?.filter?.admitsOnlyMembers == true { routed = plain([underlay]).map { "-d \(network) -i \($0)" } }
        }
        routed += (own?.filter?.allowed ?? []).map { ($0.prefixLength == 0 ? "" : "-s \($0) ") + "-d \(network)" }
        // Felt's own table sets the guests' limits.
        let guests = own?.guests.map(conditions)
        incoming += guests?.incoming ?? []
        outgoing += guests?.others ?? []
        if !routed.isEmpty { outgoing.append("-s \(network) \(answers)") }
        let cluster = incoming + routed.map { "\($0) -m conntrack ! --ctstate DNAT" } + outgoing

        /// Docker's internal networks and the rules of `ufw route` come later in FORWARD, and must still count.
        func accept(_ conditions: [String], in chain: String) -> [IPTables.Rule] {
            let ufw = "ufw-before-forward"
            let targets = tables.chains["filter"]?[ufw] == nil ? ["ACCEPT"] : [ufw, "ACCEPT"]
            return IsolatedNetworks(in: network, tables).conditions.map { rule(chain, $0, to: "DROP") }
                + conditions.flatMap { condition in targets.map { rule(chain, condition, to: $0) } }
        }
        var rules: [IPTables.Rule] = []
        if tables.filters("raw", "PREROUTING", besides: mark) {
            rules += (incoming + routed).map { rule("PREROUTING", $0) }
        }
        if tables.chains["filter"]?["DOCKER-USER"] != nil { rules += accept(cluster, in: "DOCKER-USER") }
        guard tables.filters("filter", "FORWARD", besides: mark) else { return rules }
        let bridges = plain([bridge].compactMap(\.self) + unknownBridges(to: tables, interfaces)).flatMap { bridge in
            // To each other and to the outside, with the answers, and to and from published ports.
            ([bridge] + exits).map { "-i \(bridge) -o \($0)" } + ["-i", "-o"].map { "\($0) \(bridge) \(answers),DNAT" }
        }
        rules += accept(cluster + bridges, in: "FORWARD")
        guard own?.masquerades == true || own?.isPublic == true, let ownSubnet else { return rules }
        // A way out for all containers, however they are attached, as flannel gives them.
        return rules
            + (exits.map { "-s \(ownSubnet) -o \($0)" } + ["-d \(ownSubnet) \(answers)"]).map {
                rule("FORWARD", $0, isLast: true)
            }
    }

    /// - Returns: the conditions for guests' packets to containers, and for all their other packets.
    private func conditions(for guests: GuestPlan) -> (incoming: [String], others: [String]) {
        var incoming: [String] = []
        var others = guests.devices.isEmpty ? [] : ["-m conntrack --ctstate DNAT --ctorigdst \(guests.block)"]
        for link in guests.devices.filter(\.calls).map(\.link) {
            incoming += plain([link.interface]).map { "-s \(link.target)/32 -d \(network) -i \($0)" }
            others.append("-s \(network) -d \(link.target)/32 -m conntrack --ctstate RELATED,ESTABLISHED")
        }
        if !guests.clients.isEmpty {
            incoming.append("-i \(guests.gateway.device)")
            others.append("-o \(guests.gateway.device)")
        }
        return (incoming, others)
    }

    /// For feltd's own packets and the tunnels'.
    private func local(_ tables: IPTables, _ interfaces: Interfaces, open: [UInt16]) -> [IPTables.Rule] {
        let udp = "-p udp -m udp"
        let queries = namePort.map { ["\(udp) --dport \($0) -m conntrack --ctstate DNAT"] } ?? []
        // Between the ends of a path, for feltd's probes, `leasectl ping` and doctor.
        let pings =
            network.family == .v4
            ? [8, 0].map { "-p icmp -m icmp --icmp-type \($0)" }
            : [128, 129].map { "-p ipv6-icmp -m icmp6 --icmpv6-type \($0)" }
        let probes = pings + ports.prefix(1).map { "\(udp) --dport \($0)" }
        func paths(_ direction: String) -> [String] {
            let paths =
                plain(devices).map { "\(direction) \($0)" } + (usesPlainRoutes ? ["-s \(network) -d \(network)"] : [])
            return paths.flatMap { path in probes.map { "\(path) \($0)" } }
        }
        var rules: [IPTables.Rule] = []
        if tables.chains["filter"]?["OUTPUT"] == "DROP" {
            // A peer behind NAT has another port.
            let own = ports.map { "--dport \($0)" } + ports.prefix(1).map { "--sport \($0)" }
            let outer = plain(opensUnderlay ? [underlay] : []).flatMap { name in own.map { "-o \(name) \(udp) \($0)" } }
            // doctor's test packets, which it would take for containers' packets that are dropped.
            var tests = ["-d \(network) \(udp) --dport 33434"]
            if usesPlainRoutes { tests.append("-d \(network) -p tcp -m tcp --dport \(KernelProbe.port)") }
            rules += (outer + paths("-o") + tests + queries).map { rule("OUTPUT", $0) }
            rules += plain(interfaces.alternatives).flatMap { name in
                pathPorts.map { rule("OUTPUT", "-o \(name) \(udp) --sport \($0)", isLast: true) }
            }
        }
        if tables.filters("filter", "INPUT", besides: mark) {

            let outer = plain(opensUnderlay ? [underlay] : []).flatMap { name in
                open.map { "-i \(name) \(udp) --dport \($0)" }
            }
            rules += (outer + paths("-i") + queries).map { rule("INPUT", $0) }
            rules += plain(interfaces.alternatives).flatMap { name in
                open.filter(pathPorts.contains).map { rule("INPUT", "-i \(name) \(udp) --dport \($0)", isLast: true) }
            }
        }
        return rules
    }

    /// The bridges of this node's subnet that no other program's iptables rule names: those made by hand, and those of
    /// Incus and LXD. These two accept packets in nftables, in vain if iptables' policy of FORWARD is to drop them.
    private func unknownBridges(to tables: IPTables, _ interfaces: Interfaces) -> [String] {
        guard let ownSubnet else { return [] }
        let known = tables.otherForwardingWords
        return interfaces.ownBridges.filter {
            $0 != bridge && known.isDisjoint(with: [Substring($0), Substring("\(ownSubnet)")])
        }
    }
}
