internal import Addressing
internal import ControlAPI
internal import Inspection
internal import Netlink

extension PathReport {
    var isLive: Bool { liveness == .alive }

    var isExpected: Bool { liveness != .left && liveness != .banned }

    /// The peer's own address. Nil if none is known to lead there.
    var host: AnyIPAddress? { isIndirect ? indirectHost : address }

    var remote: Remote { Remote(node: node, host: host?.description) }

    /// Replaces the address in the peer's record by the one to which its packets go.
    mutating func locate(in site: Site) {
        let own = site.address(of: nodeID, published: address, path: verdict)
        let used = (own == nil || verdict?.isProven == true ? verdict?.hop : own) ?? own ?? address
        isIndirect = used != own || verdict?.kind == .relayed
        indirectHost = own
        if used != address {
            address = used
            gossipAddress = used
        }
    }

    /// Whether the machine is not heard, and a network on the way may be the cause.
    var mayLackUDP: Bool { isBeyondLAN && !isIndirect && isExpected && !isLive }

    var isLossy: Bool { loss?.isConfirmed == true }

    /// Whether only the tunnel shows that the machine is up, while no gossip comes from it.
    var answersOnlyInTunnel: Bool { isIndirect && isExpected && !isLive && answersTunnel == true && !isLossy }

    /// Whether feltd runs here and misses the peer's answers.
    var isInDoubt: Bool { verdict.map { !isIndirect && (!isLive || $0.cause == .testing) } ?? false }

    /// Whether the machine is up, but no gossip comes from it.
    var lacksGossip: Bool { isExpected && gossip != .closed && !isLive && answers }

    /// Whether the machine is up, but its VXLAN device does not answer through the tunnel. If the machine answers no
    /// ping either, a firewall may drop pings, and the tunnel may work.
    /// feltd's own probes need no pings.
    var lacksTunnel: Bool {
        if let verdict, verdict.fault { return verdict.cause == .blocked && tunnelAddress != nil }
        // An encrypted tunnel takes nothing from a machine without a subnet.
        if verdict?.cause == .untestable, verdict?.encrypted == true { return false }
        return isExpected && answersTunnel == false && answers && !isLossy
    }

    /// The report without the results that feltd knows better.
    var withVerdict: PathReport {
        var report = self
        if verdict?.isProven == true, verdict?.testing == false, tunnelAddress != nil {
            (report.answersTunnel, report.answersLarge) = (true, nil)
        }
        return report
    }

    /// Whether other nodes hear the peer, but this one does not.
    func isOneWay(members: Int) -> Bool {
        // A node probes one member a second, in turn.
        isLive && (verdict?.gossipVia != nil || (heardSeconds ?? 0) > 20 + 3 * Double(members))
    }
}

extension Facts {
    /// Whether gossip arrives from any machine beyond this LAN.
    fileprivate var hearsBeyondLAN: Bool {
        paths.contains { $0.isLive && $0.isBeyondLAN } || members.contains { $0.path?.cause == .nat }
    }
}

/// The ways to the peers. Tells faults of the machine, gossip port, VXLAN port and MTU apart.
enum PathChecks {
    private static let mostNamed = 8

    /// Accepts the traffic in the firewall here that drops it, or looks for the drop on the peer.
    private static func remedy(_ traffic: Traffic, _ path: PathReport, _ facts: Facts) -> String {
        facts.drops.first { $0.traffic == traffic }.map { $0.remedy(facts) + FirewallDrop.reminder }
            ?? path.remote.command(facts.doctorCommand(at: path.host))
    }

    private static func place(_ traffic: Traffic, _ facts: Facts) -> String {
        facts.drops.first { $0.traffic == traffic }.map { "; here \($0.chain) drops it: \($0.words)" }
            ?? "; no rule here drops it"
    }

    /// Keeps one finding of each remedy: one rule may affect many peers.
    private static func distinct(_ findings: [Finding]) -> [Finding] {
        var remedies: Set<String> = []
        return findings.filter { remedies.insert($0.fix).inserted }
    }

    /// This machine has lost the address at which the others reach it.
    static func ownAddress(_ facts: Facts) -> Finding? {
        guard let address = facts.lostAddress, let interface = facts.underlay?.name else { return nil }
        return Finding(
            "address-lost", subject: interface, what: "\(interface) has lost the address \(address)",
            why: "This machine reaches no other one, and neither do its containers.",
            fix: "ip address add \(address) dev \(interface.asShellWord)   # and find out what removed it")
    }

    /// No machine beyond the LAN is heard. Some answer pings, and none of them shows that a datagram has arrived.
    static func udp(_ facts: Facts) -> Finding? {
        guard facts.isRunning, !facts.drops.contains(where: { $0.traffic == .gossip }) else { return nil }
        guard !facts.hearsBeyondLAN, facts.status?.incompatiblePeers == nil else { return nil }
        let remote = (facts.paths + facts.seedPaths).filter(\.mayLackUDP)
        let pinged = remote.filter { $0.answers && !$0.isLossy }
        guard let first = pinged.first, !remote.contains(where: { $0.gossip == .closed || $0.refusesDatagrams })
        else { return nil }
        return Finding(
            "udp-blocked",
            what: "pings pass between this site and \(pinged.map(\.node).listed(3)), but no UDP does",
            why: "Felt has no other transport. This site's network blocks UDP, as guest and office networks do, or a "
                + "firewall before each of those machines does.",
            fix: "# let UDP to port \(first.gossipPort) and its answers pass those firewalls, or use another uplink")
    }

    static func unreachable(_ facts: Facts) -> [Finding] {
        // Then the peers are not at fault.
        guard facts.lostAddress == nil else { return [] }
        let lacksUDP = udp(facts) != nil
        let silent = facts.paths.filter { $0.isExpected && !$0.isLive && !$0.answers && $0.gossip != .closed }
            .filter { !$0.isIndirect || facts.isRunning && $0.answersTunnel != true }
            .filter { !$0.isLossy && !($0.isIndirect && lacksUDP) }
        if let path = silent.first(where: { !$0.isRouted }) {
            return [
                Finding(
                    "route-missing", subject: path.node,
                    what: "the kernel has no route to \(path.remote.words)",
                    why: "This machine reaches only its own LAN: its default route is gone.",
                    fix: "ip route   # restart the service that configures \(facts.underlay?.name ?? "the network")")
            ]
        }
        // After a LAN is renumbered, each of its machines misses all others. A forgotten one would lose its subnet.
        let isAlone = !facts.paths.contains(where: \.isLive)
        let renumbering = facts.forwardedAddress.map {
            " If this site's public address is no longer \($0), the others cannot find it: `feltd up --public-ip NAME` "
                + "follows dynamic DNS."
        }
        return silent.prefix(mostNamed).map { path in
            let doubt = path.isIndirect ? " Or only its feltd is stopped, or its site blocks UDP." : ""
            let hint = path.isBeyondLAN && !facts.hearsBeyondLAN ? renumbering : nil
            return Finding(
                "peer-unreachable", subject: path.node,
                what: "\(path.remote.words) is \(path.liveness)"
                    + (path.isIndirect ? ", and has no address that doctor could probe" : " and answers no ping"),
                why:
                    "Its containers cannot be reached. The machine is off or has a new address, or the network between "
                    + "is broken.\(doubt)\(hint ?? "")",
                fix: isAlone
                    ? "leasectl token   # if the machine is on, give this to `feltd up --join -` there; it keeps its subnet"
                    : "leasectl node \(facts.status?.access == nil ? "forget" : "remove") \(path.nodeID)   # if the machine is gone for good"
            )
        }
    }

    static func gossip(_ facts: Facts) -> [Finding] {
        // Nobody knows who is alive while our own daemon is down.
        guard facts.isRunning else { return [] }
        let incompatible = facts.status?.incompatiblePeers?.map(\.address) ?? []
        let isDropped = facts.drops.contains { $0.traffic == .gossip }
        let findings = facts.paths.filter { $0.isExpected && $0.gossip == .closed || $0.lacksGossip }
            .filter { !$0.isLossy || $0.gossip != .silent || isDropped }
            .filter { $0.gossip == .closed || !incompatible.contains("\($0.gossipAddress)") }
            .prefix(mostNamed).map { path in
                if path.gossip == .closed {
                    return Finding(
                        "peer-daemon-down", subject: path.node,
                        what: "\(path.remote.words) is up, but nobody listens on its UDP port \(path.gossipPort)",
                        why: "feltd does not run there; its routes stay as they are.",
                        fix: path.remote.command("systemctl start feltd"))
                }
                return Finding(
                    "gossip-blocked", subject: path.node,
                    what: "\(path.remote.words) is up, but no gossip comes from it"
                        + (path.gossip == .forbidden ? " (a firewall refuses ours)" : "") + place(.gossip, facts),
                    why:
                        "Neither node learns of the other's changes: a firewall blocks UDP, in one or both directions.",
                    fix: remedy(.gossip, path, facts))
            }
        // The drop may concern a machine of --from, which is no member.
        guard findings.isEmpty, facts.silentSeeds.isEmpty,
            let drop = facts.drops.first(where: { $0.traffic == .gossip })
        else { return distinct(findings) }
        return [
            Finding(
                "gossip-blocked", subject: drop.chain, what: "\(drop.chain) drops gossip: \(drop.words)",
                why: "The nodes whose packets it drops cannot join.", fix: drop.remedy(facts) + FirewallDrop.reminder)
        ]
    }

    /// The peers behind NAT whose kernel still answers.
    static func stopped(_ facts: Facts) -> [Finding] {
        guard facts.isRunning else { return [] }
        return facts.paths.filter(\.answersOnlyInTunnel).prefix(mostNamed).map { path in
            Finding(
                "peer-daemon-down", subject: path.node,
                what: "\(path.remote.words) answers through \(path.tunnelTitle), but no gossip comes from it",
                why: "feltd probably does not run there; its routes stay as they are.",
                fix: path.remote.command("systemctl start feltd"))
        }
    }

    static func vxlan(_ facts: Facts) -> [Finding] {
        // A rule here that drops what comes out of the tunnel has a finding of its own.
        let isExplained = facts.drops.contains { $0.traffic == .toContainers || $0.traffic == .fromContainers }
        // No peer is to blame for a tunnel that this machine lacks.
        guard facts.isRunning || !facts.differences.contains(where: { $0.actual == nil }) else { return [] }
        let blocked = facts.paths.filter { $0.lacksTunnel && ($0.vxlan == .closed || !isExplained) }
        let findings = blocked.prefix(mostNamed).map { path in
            let (id, tunnel) = (path.tunnelKind, path.tunnelTitle)
            if path.vxlan == .closed {
                return Finding(
                    "\(id)-closed", subject: path.node,
                    what: "\(path.remote.words) has no \(tunnel) device on UDP port \(path.vxlanPort)",
                    why: "Packets for its containers are refused.",
                    fix: path.remote.command("systemctl restart feltd"))
            }
            let target = path.tunnelAddress.map { "\($0)" } ?? "its device"
            let loss = path.verdict.flatMap { $0.cause == .blocked ? $0.message : nil }.map { "; \($0)" } ?? ""
            return Finding(
                "\(id)-blocked", subject: path.node,
                what: "\(path.remote.words) is up, but \(target) does not answer through \(tunnel), "
                    + "UDP port \(path.vxlanPort)" + (path.vxlan == .forbidden ? " (a firewall refuses it)" : "")
                    + loss + place(.vxlan, facts),
                why: "The nodes know each other, and their containers do not reach each other.",
                fix: remedy(.vxlan, path, facts))
        }
        return distinct(Array(findings))
    }

    /// The paths that feltd reports as failed, unless another check says more about them.
    static func failed(_ facts: Facts) -> [Finding] {
        guard facts.accessProblem == nil else { return [] }
        let explained = Set(facts.paths.filter(\.lacksTunnel).map(\.nodeID))
        let findings = facts.members.compactMap { member -> Finding? in
            guard let path = member.path, path.fault, path.cause != .skipped, !explained.contains(member.nodeID) else {
                return nil
            }
            return Finding(
                path.cause == .nat ? "path-nat" : path.cause == .diverted ? "path-diverted" : "path-none",
                subject: member.node, what: "no path to \(member.node): \(path.message ?? "")",
                why: "The nodes know each other, and their containers do not reach each other.",
                fix: path.fix ?? "leasectl status")
        }
        return Array(findings.prefix(mostNamed))
    }

    /// The peers whose packets to the containers never came, although feltd sees no fault in the path.
    static func testPackets(_ facts: Facts) -> [Finding] {
        let network = facts.network.map { "\($0)" } ?? "the cluster's network"
        let tunnelling =
            facts.status?.dataplane.automatic == true
            ? "feltd up --no-plain-routes   # on both machines"
            : "feltd up --backend vxlan   # on all machines, without --direct-routing"
        return facts.paths.filter { facts.missingTestPackets.contains($0.nodeID) && !$0.isLossy }.map { path in
            let way = path.usesPlainRoute ? "over a plain route" : "through \(path.tunnelTitle)"
            let cause =
                path.usesPlainRoute
                ? "A firewall between the machines drops them, though it may pass Felt's ports and pings."
                : "A firewall or a route on that machine loses them, or the tunnel is blocked in this direction."
            return Finding(
                "test-packet-lost", subject: path.node,
                what: "\(path.remote.words) sent test packets to the containers here \(way), and none arrived",
                why: "Packets of its containers do not reach this machine. \(cause)",
                fix: path.usesPlainRoute
                    ? "\(tunnelling); or let that firewall pass all packets within \(network)"
                    : path.remote.command(facts.doctorCommand(at: path.host)))
        }
    }

    /// The paths that neither feltd's probes nor a ping have proven.
    static func unproven(_ facts: Facts) -> [Facts.Unknown] {
        let answered = Set(facts.paths.filter { $0.answersTunnel == true }.map(\.nodeID))
        let untested = facts.members.filter { $0.path?.kind == .unproven && !answered.contains($0.nodeID) }
            .map { Facts.Unknown(what: "the path to \($0.node)", reason: $0.path?.message ?? "") }
        let hidden = facts.paths.filter { !facts.isRunning && $0.isIndirect && !answered.contains($0.nodeID) }
            .map { Facts.Unknown(what: "the path to \($0.node)", reason: "only feltd can find a peer behind NAT") }
        let limited = facts.paths.filter { $0.loss?.isConfirmed == false }.map { path in
            Facts.Unknown(
                what: "the loss on the path to \(path.node)",
                reason: "fast pings are lost, and slow ones do not confirm it; a firewall may limit their rate")
        }
        return Array((untested + hidden + limited).prefix(mostNamed))
    }

    /// Peers that offer WireGuard, and that are reached without it.
    static func wireGuard(_ facts: Facts) -> [Finding] {
        let silent = facts.paths.filter(\.isLive).compactMap { path in path.silentWireGuard.map { (path, $0) } }
        return silent.prefix(mostNamed).map { path, endpoint in
            let offer = path.host == nil ? ", but does not answer" : " at \(endpoint), but does not answer there"
            return Finding(
                "wireguard-silent", subject: path.node,
                what: "\(path.node) offers WireGuard\(offer)" + place(.vxlan, facts),
                why: "Packets to its containers are not encrypted: a firewall blocks the UDP port, here or there.",
                fix: remedy(.vxlan, path, facts))
        }
    }

    static func oneWay(_ facts: Facts) -> [Finding] {
        facts.paths.filter { $0.isOneWay(members: facts.members.count) }.prefix(mostNamed).map { path in
            let silence =
                path.verdict?.gossipVia.map { "exchanges gossip with it only through \($0)" }
                ?? "has not heard it for \(Int(path.heardSeconds ?? 0)) s"
            return Finding(
                "one-way", subject: path.node,
                what: "others hear \(path.node), but this node \(silence)"
                    + place(.gossip, facts),
                why: "Packets from or to \(path.remote.words) are lost, so the two nodes depend on a third.",
                fix: remedy(.gossip, path, facts))
        }
    }

    static func loss(_ facts: Facts) -> [Finding] {
        let interface = facts.underlay?.name.asShellWord ?? "eth0"
        return facts.paths.filter(\.isLossy).prefix(mostNamed).compactMap { path in
            guard let loss = path.loss else { return nil }
            let tunnel = loss.isInTunnel ? " through \(path.tunnelTitle)" : ""
            let search = path.host.map { "`mtr \($0)` shows where" } ?? "test the uplinks of both sites"
            return Finding(
                "packet-loss", subject: path.node,
                what: "\(loss.lost) of \(loss.sent) small pings\(tunnel) to \(path.remote.words) got no answer",
                why: "Connections are slow or stall. A link is faulty or overloaded, or a provider throttles it.",
                fix: "ip -s link show dev \(interface)   # if it counts no errors or drops, \(search)")
        }
    }

    static func pathMTU(_ facts: Facts) -> [Finding] {
        facts.paths.filter { $0.answers && $0.answersLarge == false && !$0.isLossy }.prefix(mostNamed).map { path in
            let found = path.largestBytes.map { "; \($0) come through" } ?? ""
            let interface = facts.underlay?.name.asShellWord ?? "eth0"
            return Finding(
                "mtu-path", subject: path.node,
                what: "packets of \(path.largeBytes) bytes do not reach \(path.remote.words)\(found)",
                why: "Small packets pass and large ones vanish: connections open, then hang.",
                fix:
                    "ip link set \(interface) mtu \(path.largestBytes ?? 1_280)   # on both machines, and in their network's "
                    + "settings; feltd follows")
        }
    }
}

/// Containers' packets that arrived at this machine and were not forwarded.
enum FirewallChecks {
    private static let why = "Containers of different nodes do not reach each other."

    static func drops(_ facts: Facts) -> [Finding] {
        let drops = facts.drops.filter { $0.traffic == .toContainers || $0.traffic == .fromContainers }
        var seen: Set<String> = []
        let places = drops.filter { seen.insert("\($0.chain) \($0.rule ?? "")").inserted }
        return places.prefix(8).map { place in
            let drops = drops.filter { $0.chain == place.chain && $0.rule == place.rule }
            let ways = drops.map { $0.traffic == .toContainers ? "from other nodes" : "to other nodes" }
            return Finding(
                "forward-drop", subject: place.chain,
                what: "\(place.chain) drops containers' packets \(ways.joined(separator: " and ")): \(place.words)",
                why: why, fix: drops.map { $0.remedy(facts) }.joined(separator: "; ") + FirewallDrop.reminder)
        }
    }

    /// Neither a firewall rule nor a setting with a finding of its own explains the loss.
    static func lost(_ facts: Facts) -> [Finding] {
        let isExplained = facts.forwards == false || facts.reversePath.values.contains(1)
        guard !isExplained, let subnet = facts.ownSubnet else { return [] }
        let unexplained = facts.lost.subtracting(facts.drops.map(\.traffic))
        let network = facts.network ?? subnet
        let command = "ip rule add pref 1 to \(network) lookup main"
        let isDiverted = !facts.routingRules.isEmpty && !facts.routingRules.contains { $0.hasPrefix("1:") }
        let isTraced = !facts.unknown.contains { $0.what == Facts.Unknown.droppingRules }
        let ending =
            isTraced ? "no rule of iptables or of an nftables chain for ip drops them" : "nft cannot trace them"
        let search =
            isTraced
            ? "nft list ruleset; tc filter show dev \(facts.deviceName.asShellWord) ingress"
            : facts.packages.install(.nft) + "   # or upgrade it; then doctor can name the rule"
        return [Traffic.toContainers, .fromContainers].filter(unexplained.contains).map { traffic in
            let isComing = traffic == .toContainers
            return Finding(
                "forward-lost", subject: "\(subnet)",
                what:
                    "packets \(isComing ? "from other nodes to" : "to other nodes from") the containers here arrive at "
                    + "this machine and go no further, and \(ending)",
                why: why,
                fix: isDiverted
                    ? "\(command)   # precedes \(quoted(facts.routingRules[0])), as VPNs make them"
                    : search)
        }
    }
}

extension FirewallDrop {
    static let reminder = "   # and add it to your firewall's settings, or it is lost at the next boot"

    /// The rule for people.
    var words: String { rule.map { "the rule `\($0)`" } ?? "its policy, and no rule accepts them" }

    /// The command that accepts the traffic in this chain.
    func remedy(_ facts: Facts) -> String {
        let parts = chain.split(separator: " ").map(String.init)
        let network = facts.network.map { "\($0)" } ?? "NETWORK"
        func port(_ number: UInt16?) -> (String, String) {
            let number = number.map { "\($0)" } ?? "PORT"
            return ("-p udp --dport \(number)", "udp dport \(number)")
        }
        let (tables, nft) =
            switch traffic {
            case .toContainers: ("-s \(network)", "ip saddr \(network)")
            case .fromContainers: ("-d \(network)", "ip daddr \(network)")
            case .gossip: port(facts.gossipPort)
            case .vxlan: port(facts.blockedTunnelPort)
            }
        let number = (traffic == .gossip ? facts.gossipPort : facts.blockedTunnelPort).map { "\($0)" } ?? "PORT"
        let isForwarded = traffic == .toContainers || traffic == .fromContainers
        let table = parts.count > 1 ? FirewallTable(familyName: parts[0], name: parts[1]) : nil
        let own = table.flatMap { OwnTable($0) }
        if own == .access || own != nil && facts.hasAllowRules {
            return "leasectl access   # shows the members and the allow rules"
        }
        // These programs rewrite their own chains.
        if own == .traffic {
            return
                "leasectl list -o wide   # a sender with another address needs feltd --allow-from or --no-tunnel-filter"
        } else if chain.hasPrefix("inet firewalld ") {
            guard !isForwarded else { return "firewall-cmd --zone=trusted --add-source=\(network)" }
            let zone =
                "firewall-cmd --get-zone-of-interface=\((facts.underlay?.name ?? "eth0").asShellWord) 2>/dev/null"
            return "firewall-cmd --zone=\"$(\(zone))\" "
                + "--add-rich-rule='rule priority=-1 port port=\(number) protocol=udp accept'"
        } else if chain.hasPrefix("ip filter ufw-") {
            return isForwarded
                ? "ufw route prepend allow from \(network) to \(network)"
                : "ufw prepend allow \(chain.hasSuffix("output") ? "out" : "in") on "
                    + "\((facts.underlay?.name ?? "eth0").asShellWord) to any port \(number) proto udp"
        }
        // iptables writes the names of its own chains, and mostly those of users, in capitals.
        let isTables =
            parts.count == 3 && parts[0] == "ip" && !parts[2].contains { $0.isLowercase }
            && ["filter", "raw", "mangle", "nat", "security"].contains(parts[1])
        guard isLegacy || isTables else { return "nft insert rule \(chain) \(nft) accept" }
        let program = isLegacy ? "iptables-legacy" : "iptables"
        let option = parts[1] == "filter" ? "" : " -t \(parts[1])"
        let place = option.isEmpty && parts[2].hasPrefix("DOCKER") ? "DOCKER-USER" : parts[2]
        // The rule precedes those that isolate Docker's internal networks, so it must leave these networks out.
        let limits = isForwarded && option.isEmpty ? facts.openNetworks(traffic == .toContainers ? "-d" : "-s") : [""]
        return limits.map { "\(program)\(option) -I \(place) \(tables)\($0) -j ACCEPT" }.joined(separator: "; ")
    }
}
