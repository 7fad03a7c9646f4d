package import Addressing
internal import DataPath

/// The rules that other firewalls on the machine need so that peers can reach its containers.
///
/// Docker drops packets from other machines to a container (raw table, since 28.2) and everything that it does not know
/// (policy of FORWARD). ufw and firewalld also drop the tunnel and gossip. A drop is final in every table, so our rules
/// stand before theirs in iptables' chains, and firewalld gets settings. They exist only if there is another firewall.
/// What the owner has decided counts: rules for our UDP ports, and those that `OwnerRules` lets win.
package struct RuntimeRules: Hashable, Sendable {
    /// The cluster's IPv4 network, which marks the rules of both families.
    package let identity: IPv4Block
    /// The cluster's network in the address family of these rules.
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
    /// Other interfaces in the underlay's LAN on which peers' packets have come in. There all ports are open, but only
    /// against a firewall's default.
    package var sideInterfaces: [String] = []
    /// Whether the ports are opened on `underlay`. False if no peer depends on this family. Then `underlay` counts as
    /// one of the other interfaces.
    var opensUnderlay = true
    /// The node's published addresses, and the ports at which a path may end there: all but VXLAN's. On other interfaces
    /// than `underlay`, they override only a firewall's default.
    package var pathAddresses: [AnyIPAddress] = []
    package var pathPorts: [UInt16] = []
    /// The bridge of the containers that --cni-conf configures. Docker and podman add rules for theirs.
    package var bridge: String?
    /// The port to which `NameDiversion` sends queries. firewalld accepts diverted packets by itself.
    package var namePort: UInt16?
    /// The guests that this node serves. Nil without guests, and for IPv6.
    var guests: GuestPlan?
    /// The one of `ports` that is open only while there are clients.
    var clientPort: UInt16?

    package init(
        network: IPv4Block, ownSubnet: IPv4Block? = nil, devices: [String], usesPlainRoutes: Bool = false,
        ports: [UInt16] = [], underlay: String = "", bridge: String? = nil
    ) {
        identity = network
        self.network = AnyIPBlock(network)
        self.ownSubnet = ownSubnet.map { AnyIPBlock($0) }
        self.devices = devices
        self.usesPlainRoutes = usesPlainRoutes
        self.ports = ports
        self.underlay = underlay
        self.bridge = bridge
    }

    /// The rules that iptables should have.
    /// - Parameters:
    ///   - ipv4: the rules for IPv4, if these are for IPv6. A port that is restricted there must not be open to all here.
    ///   - own: what our own table has. Nil if it is not in place.
    ///   - members: the members' own addresses. It is called only if the owner's rules make them matter.
    func wanted(
        in tables: IPTables, ipv4: IPTables?, behind own: TrafficRules?, on interfaces: Interfaces,
        members: () -> [AnyIPAddress]
    ) -> IPTables.Wanted {
        let restricted = ports.filter {
            tables.admitsChosenHosts(to: $0, of: ports) || ipv4?.restricts($0, of: ports) == true
        }
        var wanted = forwarding(tables, own, interfaces, members: members)
        addLocalRules(to: &wanted, tables, interfaces, restricted: restricted, members: members)
        return wanted
    }

    /// Removes our rules from iptables and our settings from firewalld.
    /// - Returns: a description of each rule.
    func remove(among firewalls: OtherFirewalls, dryRun: Bool = false) throws(FirewallError) -> [String] {
        var found: [String] = []
        if firewalls.usesTables {
            let tables = try IPTables.read(network.family)
            let nothing = IPTables.Wanted(identity: identity)
            let program = "\(network.family.keyword)tables"
            found = tables.rules.filter { $0.text.contains(nothing.mark) && !IPTables.isFelts(chain: $0.chain) }.map {
                "\(program) -t \($0.table) -A \($0.text)"
            }
            for table in ["filter", "raw"] {
                found += tables.ownChains(of: table, nothing).map { "\(program) -t \(table) -N \($0)" }
            }
            if !dryRun { _ = try tables.replace(by: nothing) }
        }
        if firewalls.canConfigureFirewalld { found += try FirewalldZones.remove(self, dryRun: dryRun) }
        return found
    }

    /// The ports that are open on other interfaces than the underlay.
    /// - Parameter alternatives: those with a published address.
    func portsOfOtherInterfaces(_ alternatives: [String]) -> [(name: String, ports: [UInt16])] {
        let sides = opensUnderlay ? sideInterfaces : []
        return alternatives.filter { !sides.contains($0) }.map { ($0, ports.filter(pathPorts.contains)) }
            + sides.map { ($0, ports) }
    }

    // MARK: iptables

    private func plain(_ names: [String]) -> [String] { names.filter { $0.plainInterfacePrefix == $0 } }

    /// Whether the pods' way out stands behind kube-proxy's rules. It does not if that would let another program accept
    /// a packet that the owner refuses.
    private func yieldsToKubeProxy(from bridge: String, to exits: [String], _ tables: IPTables) -> Bool {
        guard tables.others(in: "FORWARD").contains(where: { $0.target == "KUBE-SERVICES" }) else { return false }
        var authors = RuleAuthors(of: "filter", tables)
        return !authors.acceptsAboveRefusal(from: network, on: exits.map { IPTables.Way(input: bridge, output: $0) })
    }

    /// The rules for containers' packets.
    /// - Parameter members: the members' own addresses. It is called only if the owner's rules make them matter.
    func forwarding(_ tables: IPTables, _ own: TrafficRules?, _ interfaces: Interfaces, members: () -> [AnyIPAddress])
        -> IPTables.Wanted
    {
        let (exits, answers) = (plain(interfaces.exits), "-m conntrack --ctstate RELATED,ESTABLISHED")
        // The raw table comes before connection tracking and routing, so it sees only where packets arrive.
        var early = OwnerRules.Packets()
        var forwarded = OwnerRules.Packets()
        early.ofAnyone = plain(devices).map { "-d \(network) -i \($0)" }
        forwarded.ofAnyone = plain(devices).map { "-s \(network) -o \($0)" }
        var routed: [String] = []
        if usesPlainRoutes {
            for exit in exits {
                // With br_netfilter, the packets of virtual machines on a bridge come here too.
                guard let local = interfaces.uplinkBridges.contains(exit) ? ownSubnet : network else { continue }
                early.ofAnyone.append("-s \(network) -d \(local) -i \(exit)")
                forwarded.ofAnyone.append("-s \(local) -d \(network) -o \(exit)")
            }
            // The machines themselves send from their own addresses, which our filter has checked.
            if own?.filter?.admitsOnlyMembers == true, let ownSubnet {
                routed = plain([underlay] + sideInterfaces).map { "-d \(ownSubnet) -i \($0)" }
                forwarded.answers = ["-s \(ownSubnet) \(answers)"]
            }
        }
        for host in own?.filter?.allowed ?? [] {
            let isAnyone = host.prefixLength == 0
            routed.append((isAnyone ? "" : "-s \(host) ") + "-d \(network)")
            forwarded.answers.append("-s \(network) " + (isAnyone ? "" : "-d \(host) ") + answers)
        }

        // Felt's own table sets the guests' limits.
        var tunnels = devices
        if let guests = own?.guests {
            if !guests.devices.isEmpty {
                forwarded.ofOutsiders.append("-m conntrack --ctstate DNAT --ctorigdst \(guests.block)")
            }
            for device in guests.devices.filter(\.calls) {
                let (target, lans) = (device.link.target, guests.interfaces(of: device))
                early.ofOutsiders += plain(lans).map { "-s \(target)/32 -d \(network) -i \($0)" }
                forwarded.ofOutsiders.append("-s \(network) -d \(target)/32 \(answers)")
            }
            if !guests.clients.isEmpty {
                tunnels.append(guests.gateway.device)
                early.ofAnyone.append("-i \(guests.gateway.device)")
                forwarded.ofAnyone.append("-o \(guests.gateway.device)")
            }
        }
        forwarded.ofAnyone = early.ofAnyone + routed.map { "\($0) -m conntrack ! --ctstate DNAT" } + forwarded.ofAnyone
        forwarded.ofOutsiders += early.ofOutsiders
        early.ofAnyone += routed

        for bridge in plain([bridge].compactMap(\.self) + unknownBridges(to: tables, interfaces)) {
            // To each other and to the outside, with the answers, and to and from published ports.
            forwarded.ofAnyone.append("-i \(bridge) -o \(bridge)")
            let toUnderlay = exits.filter { $0 == underlay }.map { "-i \(bridge) -o \($0)" }
            let toOthers = exits.filter { $0 != underlay }.map { "-i \(bridge) -o \($0)" }
            if bridge == self.bridge, yieldsToKubeProxy(from: bridge, to: exits, tables) {
                // A call to a Service without endpoints takes this way, and kube-proxy must get to refuse it.
                forwarded.lastingWayOut = toUnderlay + toOthers
                forwarded.ofMembers = toUnderlay
            } else {
                forwarded.ofAnyone += toUnderlay
                forwarded.ofOutsiders += toOthers
            }
            forwarded.ofAnyone += ["-i", "-o"].map { "\($0) \(bridge) \(answers),DNAT" }
        }
        if own?.masquerades == true || own?.isPublic == true, let ownSubnet {
            // A way out for all containers, however they are attached, as flannel gives them.
            forwarded.wayOut = exits.map { "-s \(ownSubnet) -o \($0)" } + ["-d \(ownSubnet) \(answers)"]
        }
        forwarded.isolated = IsolatedNetworks(in: network, tables).conditions
        for outer in tunnels + exits {
            early.ways.append(.init(input: outer, output: ""))
            for inner in interfaces.ownBridges + [bridge ?? ""] {
                forwarded.ways += [.init(input: outer, output: inner), .init(input: inner, output: outer)]
            }
        }

        var wanted = IPTables.Wanted(identity: identity)
        for (table, chain, packets) in [("raw", "PREROUTING", early), ("filter", "FORWARD", forwarded)] {
            var owner = OwnerRules(of: chain, in: table, tables, network: network) { [network, tunnels] in
                $0.names(tunnels, orPartOf: network)
            }
            owner.admit(packets, members: members, into: &wanted)
        }
        return wanted
    }

    /// Adds the INPUT and OUTPUT rules for feltd's own packets and the tunnels'.
    /// - Parameter restricted: the ports that are opened only to the members' addresses.
    func addLocalRules(
        to wanted: inout IPTables.Wanted, _ tables: IPTables, _ interfaces: Interfaces, restricted: [UInt16],
        members: () -> [AnyIPAddress]
    ) {
        let udp = "-p udp -m udp"
        let queries = namePort.map { ["\(udp) --dport \($0) -m conntrack --ctstate DNAT"] } ?? []
        let answers = namePort.map { ["\(udp) --sport 53 -m conntrack --ctstate DNAT --ctreplsrcport \($0)"] } ?? []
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
        if tables.chains["filter"]?["OUTPUT"] == "DROP" {
            // A peer behind NAT has another port.
            let own = ports.map { "--dport \($0)" } + ports.prefix(1).map { "--sport \($0)" }
            let outer = plain(opensUnderlay ? [underlay] : []).flatMap { name in own.map { "-o \(name) \(udp) \($0)" } }
            // The test packets, which doctor would take for containers' packets that are dropped.
            var tests = ["udp", "tcp"].map { "-d \(network) -p \($0) -m \($0) --dport \(TestTraffic.port)" }
            if usesPlainRoutes { tests.append("-d \(network) -p tcp -m tcp --dport \(KernelProbe.port)") }
            let others = plain(interfaces.alternatives).flatMap { name in
                pathPorts.map { "-o \(name) \(udp) --sport \($0)" }
            }
            let end = tables.others(in: "OUTPUT").count
            wanted.add(outer + paths("-o") + tests + queries, in: "OUTPUT", at: 0...end)
            wanted.add(others, in: "OUTPUT", at: end...end)
        }
        guard tables.filters("filter", "INPUT", besides: wanted.mark) else { return }
        let admitted = restricted.isEmpty ? [] : members()
        let forMembers = wanted.chain(admitted.map { "-s \($0) -j ACCEPT" }, of: "filter")
        func openings(_ ports: [UInt16], on interface: String) -> [OwnerRules.Opening] {
            let open = plain([interface]).isEmpty ? [] : ports.filter { !restricted.contains($0) || !admitted.isEmpty }
            return open.map {
                ("-i \(interface) \(udp) --dport \($0)", restricted.contains($0) ? forMembers : "ACCEPT")
            }
        }
        let inner: [OwnerRules.Opening] = (paths("-i") + queries).map { ($0, "ACCEPT") }
        let first = openings(opensUnderlay ? ports : [], on: underlay) + inner
        let others = portsOfOtherInterfaces(interfaces.alternatives).flatMap { openings($0.ports, on: $0.name) }
        let numbers = ports + [namePort].compactMap(\.self)
        var owner = OwnerRules(of: "INPUT", in: "filter", tables, network: network) { $0.names(numbers) }
        let end = tables.others(in: "INPUT").count
        // The answer to this machine's own query arrives on lo, in the name of a distant server. It looks forged.
        let authors = RuleAuthors(of: "filter", tables)
        let sourceFilter = authors["INPUT"].firstIndex { rule in
            authors.reached(from: [rule]) { $0.mayMatch(.init(input: "lo", output: "")) }
                .contains { $0.refuses && $0.required("-s") != nil }
        }
        wanted.add(answers.map { "-i lo \($0)" }, in: "INPUT", at: 0...(sourceFilter ?? end))
        let current = tables.position(of: wanted, in: "INPUT")
        owner.admit(first, from: current, into: &wanted)
        wanted.keep(behind: current, in: "INPUT")
        for (condition, target) in others { wanted.add([condition], to: target, in: "INPUT", at: end...end) }
    }

    /// The bridges of this node's subnet that no runtime's iptables rule names: those made by hand, and those of Incus
    /// and LXD. These two accept packets in nftables, in vain if iptables' policy of FORWARD is to drop them.
    private func unknownBridges(to tables: IPTables, _ interfaces: Interfaces) -> [String] {
        guard let ownSubnet else { return [] }
        let known = RuleAuthors(of: "filter", tables).generatedWords
        return interfaces.ownBridges.filter {
            $0 != bridge && known.isDisjoint(with: [Substring($0), Substring("\(ownSubnet)")])
        }
    }
}
