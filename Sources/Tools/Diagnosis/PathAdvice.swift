internal import Addressing
internal import ControlAPI
internal import Formats
internal import Problems

/// Suggests fixes for packets that are lost between this machine and another.
///
/// doctor sees only this machine's firewall. If that drops nothing, it sends the operator to the other machine's doctor,
/// with --from. A doctor with --from sends nobody on, so the search ends after one hop.
struct PathAdvice {
    private let facts: Facts

    init(_ facts: Facts) { self.facts = facts }

    /// The end of a sentence that says whether a rule here drops the packets.
    func place(_ traffic: Traffic, _ path: PingResults) -> String {
        if let drop = drops(traffic, path).first { return "; here \(drop.chain) drops them: \(drop.words)" }
        return facts.isTraced ? "; no rule here drops them" : ""
    }

    /// Accepts the packets in the firewall here that drops them, or continues the search.
    func remedy(_ traffic: Traffic, _ path: PingResults) -> Fix {
        let drops = drops(traffic, path)
        guard drops.isEmpty else { return FirewallDrop.remedy(for: drops, facts) }
        let fix = traffic == .gossip ? open(path.gossipPort, to: path.node) : openTunnel(path)
        return search(on: facts.login(to: path), at: path.host, isTraced: facts.isTraced, otherwise: fix)
    }

    /// The remedy for a path that feltd reports as failed. Where feltd advises doctor, doctor must know better.
    func remedy(for path: PathInfo, to member: MemberInfo) -> Fix {
        let peer = facts.login(to: member.node, nodeID: member.nodeID)
        let host = facts.host(of: member)
        switch path.cause {
        case .blocked?:
            let report = facts.paths.first { $0.nodeID == member.nodeID && !$0.usesPlainRoute && $0.vxlanPort != 0 }
            let fix = report.map(openTunnel) ?? openPlainRoute(to: member.node)
            return search(on: peer, at: host, isTraced: facts.isTraced, otherwise: fix)
        case .noRoute? where path.side == .here: return .run(.restart, note: "feltd then recreates its routes")
        case .noRoute?:
            let unit = Instance(ofPeer: peer.instance).unit
            return search(on: peer, at: host, isTraced: false, otherwise: "run there: \(.systemctl) restart \(unit)")
        default: return path.cure ?? .run("\(.leasectl) status")
        }
    }

    /// The remedy for a machine that has never heard the machines of its --join.
    var forSilentSeeds: Fix {
        let drops = facts.drops.filter { $0.traffic == .gossip }
        guard drops.isEmpty else { return FirewallDrop.remedy(for: drops, facts) }
        let places = facts.silentSeeds
        let literal = places.compactMap { try? AnyIPAddress(parsing: $0.host) }
        // A token lists private addresses, too, which may be those of another site.
        let address = facts.seedPaths.first(where: \.answers)?.address ?? literal.first(where: facts.site.isOnLink)
        let name =
            address?.description ?? facts.seedPaths.first?.address.description ?? places.first?.host ?? "a member"
        let port = (places.first { $0.host == name } ?? places.first)?.port ?? facts.gossipPort ?? 0
        return search(
            on: Fix.Peer(node: name, host: address?.description), at: try? AnyIPAddress(parsing: name),
            isTraced: facts.isTraced, otherwise: open(port, to: name))
    }

    /// - Parameters:
    ///   - host: the peer's address outside the cluster.
    ///   - isTraced: whether doctor would have found a rule that drops the packets.
    ///   - fix: what helps if neither doctor finds a cause.
    func search(on peer: Fix.Peer, at host: AnyIPAddress?, isTraced: Bool, otherwise fix: Wording) -> Fix {
        guard facts.suspect != nil else {
            return Fix.run(facts.doctorCommand(at: host), note: "if that finds no cause, \(fix)").on(peer)
        }
        let conclusion = isTraced ? "neither machine drops the packets: " : ""
        return .byHand("if doctor on \(peer.node) has found no cause either, \(conclusion)\(fix)")
    }

    /// A cluster cannot change from host-gw or direct routing to VXLAN, but any two machines can add WireGuard.
    func openPlainRoute(to peer: String) -> Wording {
        let network = facts.network.map { "\($0)" } ?? "the cluster's network"
        let flag = facts.status?.dataplane.automatic == true ? "--no-plain-routes" : "--backend wireguard"
        return "let packets within \(network) pass \(between(peer)), or run on both: \(facts.upOnAll) \(flag)"
    }

    private func openTunnel(_ path: PingResults) -> Wording {
        if let endpoint = path.silentWireGuard, !path.lacksTunnel {
            return open(endpoint.port, to: path.node)
        }
        let mayChange = path.tunnelKind == .vxlan && facts.status?.dataplane.automatic != true
        let opening = open(path.vxlanPort, to: path.node)
        guard mayChange else { return opening }
        return "\(opening), or run on both: \(facts.upOnAll) --backend auto"
    }

    private func open(_ port: UInt16, to peer: String) -> Wording { "open UDP port \(port) in \(between(peer))" }

    private func between(_ peer: String) -> String {
        "the network between \(facts.status?.node ?? "this machine") and \(peer)"
    }

    func drops(_ traffic: Traffic, _ path: PingResults) -> [FirewallDrop] {
        facts.drops.filter { $0.traffic == traffic && ($0.machine ?? path.address) == path.address }
    }
}

extension Facts {
    /// Whether the kernel could name the rules that drop packets.
    var isTraced: Bool { daemon.isRunning && !unknown.contains { $0.what == Unknown.droppingRules } }
}
