internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Health
internal import Netlink
internal import Problems

/// The kernel's state on a machine whose containers should have IPv6.
struct IPv6Facts {
    let subnet: AnyIPBlock
    /// A peer that answers this machine's pings, but not a container's.
    var peerOutOfReach: String?
    /// The rule that drops those, once for each direction that it concerns.
    var drops: [FirewallDrop] = []
    /// Interfaces with an address from a router whose advertisements they now ignore.
    var deafInterfaces: [String] = []
}

extension IPv6Facts {
    init(subnet: AnyIPBlock, links: [Link], addresses: [InterfaceAddress]) {
        func setting(_ path: String) -> String? { HostFiles().text("/proc/sys/net/ipv6/conf/\(path)")?.trimmed }
        self.subnet = subnet
        for link in links {
            let own = addresses.filter { $0.interfaceIndex == link.index }
            if own.contains(where: { $0.address.family == .v6 && !$0.isPermanent }),
                setting("\(link.name)/accept_ra") == "1", setting("\(link.name)/forwarding") != "0"
            {
                deafInterfaces.append(link.name)
            }
        }
    }
}

/// Whether containers can use the IPv6 that --ipv6 asks for.
enum IPv6Checks {
    static func machine(_ facts: Facts) -> [Finding] {
        var findings = facts.evidence(of: Detectors.ipv6Unusable).map {
            Finding(
                .ipv6Unusable, what: "--ipv6: \($0.message)",
                why: "This machine's containers reach the others only over IPv4.")
        }
        guard let ipv6 = facts.ipv6 else { return findings }
        if facts.has(Detectors.ipv6Forward) {
            findings.append(
                Finding(
                    .ipv6Forward, what: "net.ipv6.conf.all.forwarding is 0",
                    why:
                        "The kernel drops the containers' IPv6 packets. feltd turns it on once its rules are in place.")
            )
        }
        if let peer = ipv6.peerOutOfReach { findings.append(forwardDrop(to: peer, ipv6, facts)) }
        findings += ipv6.deafInterfaces.map {
            Finding(
                .ipv6AcceptRA, subject: $0, what: "\($0) ignores router advertisements, because forwarding is on",
                why: "The machine loses its IPv6 default route, and later its address.",
                by: .setting(path: "net/ipv6/conf/\($0)/accept_ra", value: "2"))
        }
        return findings
            + facts.evidence(of: Detectors.ipv6Bridge).map { bridge in
                let runtime =
                    facts.addresses.first { $0.device == bridge }?.runtime ?? OverlapChecks.runtime(of: bridge)
                return Finding(
                    .ipv6Bridge, subject: bridge, what: "\(bridge) has no address of this machine's IPv6 subnet",
                    why: "Its containers have only IPv4.",
                    fix: facts.dockerNetworkFix ?? runtime.map { Fix.run("\(.leasectl) network \($0)") }
                        ?? .byHand(
                            "restart its containers, if CNI sets them up; otherwise run: \(.leasectl) network RUNTIME"))
            }
    }

    private static func forwardDrop(to peer: String, _ ipv6: IPv6Facts, _ facts: Facts) -> Finding {
        let culprit = ipv6.drops.first.map { "; \($0.chain) drops their packets: \($0.words)" }
        let why =
            culprit == nil
            ? "A forward chain here drops the containers' IPv6 packets, or they lack a route."
            : "This machine's containers reach the others only over IPv4."
        let isCurable = !ipv6.drops.isEmpty && facts.mayOpenIPv6
        let search = Fix.run(
            "nft list ruleset; ip6tables -S FORWARD",
            note: "in that chain, accept the packets from \(network(facts)) to \(network(facts))")
        return Finding(
            .ipv6ForwardDrop, subject: "\(ipv6.subnet)",
            what: "\(peer) answers this machine over IPv6, but not its containers\(culprit ?? "")",
            why: why, fix: isCurable ? FirewallDrop.remedy(for: ipv6.drops, facts) : search)
    }

    static func paths(_ facts: Facts) -> [Finding] {
        facts.paths.filter { $0.isLive && $0.losesIPv6 && !$0.isLossy }.map {
            Finding(
                .ipv6Lost, subject: $0.node,
                what: "\($0.node) answers at its containers' IPv4 gateway, but not over IPv6",
                why: "A firewall or a switch drops IPv6, that machine cannot use it now, or the path is too narrow "
                    + "for packets of 1280 bytes.",
                fix: PathAdvice(facts).search(
                    on: facts.login(to: $0), at: $0.host, isTraced: false,
                    otherwise: """
                        let IPv6 packets of 1280 bytes within \(network(facts)) pass both machines' firewalls \
                        and the network between them
                        """))
        }
    }

    private static func network(_ facts: Facts) -> String {
        facts.status?.pool.ipv6Network?.description ?? "the cluster's IPv6 network"
    }
}
