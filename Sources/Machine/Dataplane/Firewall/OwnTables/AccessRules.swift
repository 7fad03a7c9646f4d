package import Addressing
internal import DataPath
package import LeaseLedger

/// The packets by which `leasectl ping`, doctor and feltd test the way to a container. They pass without an allow rule,
/// since their contents are fixed.
package enum TestTraffic {
    package static let echoText = Array("felt trace".utf8)
    /// traceroute(8) begins at this port. Nothing listens there.
    package static let port: UInt16 = 33_434
    package static let datagramText = Array("felt test packet".utf8)
}

/// The allow rules as an nftables table for both families. It believes source addresses; the `PacketFilter` checks them.
///
/// Every packet of a connection is judged, so the connection ends with its rule. One lookup leads from the peer's address
/// to the chain of its `Grant`, and another finds the port, however many rules there are. With rules for containers,
/// a lookup of the own address comes first.
package struct AccessRules: Hashable, Sendable {
    let plan: AccessPlan
    let identity: IPv4Block
    let ingress: Ingress
    private let probePort: UInt16
    /// --allow-from.
    private let allowed: [AnyIPBlock]
    /// Whether the table checks that a VXLAN packet's source is its sender's, because the `PacketFilter` does not.
    var checksSenders = false
    var guests: GuestPlan?
    /// The addresses of this machine's containers and devices, by the names that rules have.
    package var named: [String: Set<AnyIPAddress>] = [:]
    /// Tells the packets that these rules drop from those that another firewall does.
    var counters: ConnectionCounters?
    /// Whether the table has the sets of `Denials`.
    var notesDenials = true

    private typealias Chain = TableContents.Chain
    private typealias ContainerGrants = [(addresses: [AnyIPAddress], grants: Grants)]

    /// The two directions of a connection that a peer has opened.
    private enum Direction: String {
        case from, to

        var peerAddress: String { self == .from ? "saddr" : "daddr" }
        var ownAddress: String { self == .from ? "daddr" : "saddr" }
        var ownPort: String { self == .from ? "dport" : "sport" }
    }

    /// The chain that drops what a peer may not send.
    static let denyingChain = "\(Direction.from)_denied"
    private static let denial = "counter name \"denied\" drop"

    package init(
        _ plan: AccessPlan, _ configuration: DataplaneConfiguration, probePort: UInt16, allowed: [AnyIPBlock] = []
    ) {
        self.plan = plan
        self.probePort = probePort
        self.allowed = allowed
        identity = configuration.settings.pool.network
        ingress = Ingress(configuration)
    }

    /// - Parameter atBoot: grants nothing, because the rules may have changed while the machine was off.
    func contents(on interfaces: Interfaces, atBoot: Bool = false) -> TableContents {
        // This rule also turns connection tracking on. A connection that is older than the tracking can be tracked
        // backwards, so it is there before any rule restricts.
        var arriving = Chain(
            name: "arriving", hook: "filter hook prerouting priority dstnat - 5", rules: ["ct direction reply accept"])
        guard plan.restricts else { return TableContents(network: identity, chains: [arriving], family: "inet") }
        let fromPeers = ingress.ownPrefixes.compactMap { own in
            ingress.networks[own.family].map { network in
                let ip = own.family.keyword
                let isFromPeer = "\(ip) saddr \(own.quickMatch("!=")) \(ip) saddr \(network)"
                return "\(ip) daddr \(own.quickMatch()) \(isFromPeer) ct direction reply goto answer"
            }
        }
        arriving.rules.insert(contentsOf: fromPeers, at: 0)
        arriving.rules += ingress.acceptingFlannelsPackets(interfaces)
        arriving.rules += ingress.devices.map { "iifname \($0.asInterface) goto from_peer" }
        arriving.rules += matching("daddr", ingress.networks, "goto untunnelled")
        let (inbound, outbound) = atBoot ? (Grants(), Grants()) : (plan.inbound, plan.outbound)
        let containers = atBoot ? [] : plan.inbound(to: named)
        let judging =
            [Direction.from, .to].flatMap { chains($0, inbound, containers) + [exceptions($0)] } + answers(outbound)
        let counting = counters?.chains(.denied) ?? []
        let noting = notesDenials ? [Denials.chain(in: deniedFamilies)] : []
        return TableContents(
            network: identity, counters: ["denied"] + ConnectionCounters.names(in: counting), denials: deniedFamilies,
            chains: [arriving, untunnelled(interfaces), answering] + routed(interfaces, atBoot: atBoot) + judging
                + counting + noting
                + (atBoot ? [] : senders(interfaces)), family: "inet")
    }

    /// Whether a peer's containers may connect to this port.
    package func allows(_ listener: Listener, from peer: NodeID) -> Bool {
        let names = named.filter { $0.value.contains(.v4(listener.address)) }.keys
        let rules = plan.policy.rules(from: peer, to: plan.own, container: Set(names))
        guard case .only(let tcp, let udp, _) = Grant(rules) else { return true }
        return (listener.isTCP ? tcp : udp).contains(Int(listener.port))
    }

    /// Leads from the address of a VXLAN packet's sender to a chain with the sources that the sender may use.
    private func senders(_ interfaces: Interfaces) -> [Chain] {
        guard checksSenders, !ingress.vxlanConditions.isEmpty else { return [] }
        var sources: [NodeID: [AnyIPBlock]] = [:]
        var entries: [IPFamily: [String]] = [:]
        // Several machines may publish one address.
        var groups: [[NodeID]: Int] = [:]
        for (source, nodes) in plan.senders.sorted(by: { $0.key < $1.key }) {
            for node in nodes { sources[node, default: []].append(source) }
            guard ingress.networks[source.family]?.contains(source) != true else { continue }
            let number = groups[nodes] ?? groups.count
            groups[nodes] = number
            entries[source.family, default: []].append("\(source.base) : goto sender_\(number)")
        }
        let lookups = IPFamily.allCases.compactMap { family in
            entries[family].map { "\(family.keyword) saddr vmap { \($0.joined(separator: ", ")) }" }
        }
        let outer = Chain(
            name: "outer", hook: "filter hook input priority filter - 5",
            rules: ingress.acceptingFlannelsFrames(interfaces) + ingress.vxlanConditions.map { "\($0) goto senders" })
        let each = groups.sorted { $0.value < $1.value }.map { nodes, number in
            let rules = nodes.flatMap { sources[$0] ?? [] }.map {
                "\(IPFamily.innerEtherType) \($0.family.etherType) \($0.isInnerSource) accept"
            }
            return Chain(name: "sender_\(number)", rules: rules + [Self.denial])
        }
        return [outer, Chain(name: "senders", rules: lookups + [Self.denial])] + each
    }

    private func matching(_ field: String, _ blocks: [AnyIPBlock], _ rest: String) -> [String] {
        blocks.map { "\($0.family.keyword) \(field) \($0.quickMatch()) \(rest)" }
    }

    /// Tells plain routes from this machine's containers, which may use only their own addresses.
    private func untunnelled(_ interfaces: Interfaces) -> Chain {
        var rules = interfaces.overlaps.flatMap { overlap in
            matching("daddr", [AnyIPBlock(only: overlap.address)], "accept")
                + matching("daddr", [overlap.lan], "fib daddr oifname \(overlap.name.asInterface) accept")
        }
        rules += (guests?.callers ?? []).map { "\($0) accept" }
        for name in interfaces.lateUplinks {
            rules += ingress.networks.map {
                "iifname \(name.asInterface) \(isForeign("daddr", in: $0)) fib daddr type != local accept"
            }
        }
        rules += interfaces.uplinks.map { "iifname \($0.asInterface) goto from_peer" }
        rules += matching("saddr", ingress.ownPrefixes, "\(TrustedBridges.isInput) accept")
        rules += matching("saddr", ingress.ownPrefixes, "fib saddr . iif oif exists accept")
        rules += ["iifname \"lo\" accept", "\(TrustedBridges.isInput) fib saddr . iif oif exists accept"]
        if interfaces.recognisesBridged {
            rules += betweenForeignSubnets.map { "meta iifkind \"bridge\" \($0) fib daddr type != local accept" }
        }
        rules += ["\(TrustedBridges.isInput) \(Self.denial)", "\(BridgedPackets.isConfined) accept"]
        let mayBeBridged = "meta iifkind \"bridge\" fib daddr type != local"
        // At boot there may be no filter that has confined these.
        rules += matching("saddr", ingress.ownPrefixes, "\(mayBeBridged) \(BridgedPackets.confinement)")
        rules += ingress.networks.map { "\(isForeign("daddr", in: $0)) \(mayBeBridged) accept" }
        return Chain(name: "untunnelled", rules: rules + ["goto from_peer"])
    }

    /// Judges the packets that `untunnelled` could not tell from `BridgedPackets`.
    private func routed(_ interfaces: Interfaces, atBoot: Bool) -> [Chain] {
        guard interfaces.recognisesBridged else { return [] }
        var rules = ["ct direction reply accept", "ct status dnat accept"]
        rules += (guests?.callers ?? []).map { "\($0) accept" }
        rules += interfaces.overlaps.flatMap { matching("daddr", [$0.lan], "oifname \($0.name.asInterface) accept") }
        for name in interfaces.lateUplinks {
            rules += ingress.networks.map { "iifname \(name.asInterface) \(isForeign("daddr", in: $0)) goto from_peer" }
        }
        // `untunnelled` has checked these sources.
        rules += matching("saddr", ingress.ownPrefixes, "accept")
        // At boot the routes to peers and to containers are missing, so even a trusted bridge's packets would leave for
        // the router.
        let untrusted = atBoot ? "" : " \(TrustedBridges.isNotInput)"
        rules += ingress.networks.map { "\(isForeign("daddr", in: $0))\(untrusted) goto from_peer" }
        for exit in atBoot ? interfaces.exits : [] {
            rules += matching("daddr", ingress.ownPrefixes, "oifname \(exit.asInterface) \(Self.denial)")
        }
        rules += betweenForeignSubnets.map { "\($0) \(Self.denial)" }
        let hook = "filter hook postrouting priority filter - 3"
        return [
            Chain(name: "routed", hook: hook, rules: ["meta iifkind \"bridge\" goto from_bridge"]),
            Chain(name: "from_bridge", rules: rules),
        ]
    }

    /// The condition that an address lies in the network, but not in this node's subnet.
    private func isForeign(_ field: String, in network: AnyIPBlock) -> String {
        let address = "\(network.family.keyword) \(field)"
        let isNotOwn = ingress.ownPrefixes[network.family].map { " \(address) \($0.quickMatch("!="))" }
        return "\(address) \(network)" + (isNotOwn ?? "")
    }

    private var betweenForeignSubnets: [String] {
        ingress.networks.map { "\(isForeign("saddr", in: $0)) \(isForeign("daddr", in: $0))" }
    }

    /// The chain that judges this node's answers to peers. It runs after sources are translated back, so that ports
    /// which are published on the LAN are not affected.
    private var answering: Chain {
        Chain(
            name: "answering", hook: "filter hook postrouting priority srcnat + 5",
            rules: ingress.ownPrefixes.map { own in
                let ip = own.family.keyword
                return
                    "\(ip) saddr \(own.quickMatch()) ct direction reply \(ip) daddr \(own.quickMatch("!=")) goto to_peer"
            })
    }

    /// Judges a connection that a peer has opened.
    private func chains(_ way: Direction, _ grants: Grants, _ containers: ContainerGrants) -> [Chain] {
        let (lookups, ofContainers) = judging(containers, way)
        var rules = lookups
        for network in ingress.networks {
            let (ip, peer) = (network.family.keyword, "\(network.family.keyword) \(way.peerAddress)")
            if let own = ingress.ownPrefixes[network.family] {
                rules += lookup(peer, in: network, grants, chains: "\(way)").map {
                    "\(ip) \(way.ownAddress) \(own.quickMatch()) \($0)"
                }
            }
            guard way == .from else { continue }
            let machines = plan.previousSenders.union(grants.peers.map(\.source))
            let outer = machines.filter { $0.family == network.family && !network.contains($0) }
            let members = ([network] + outer.sorted()).map(\.description).joined(separator: ", ")
            rules += allowed.filter { $0.family == network.family }.map {
                "\(peer) \($0) \(peer) != { \(members) } accept"
            }
        }
        if way == .from { rules.append("goto \(Self.denyingChain)") }
        return [Chain(name: "\(way)_peer", rules: rules)]
            + chains("\(way)", grants, port: way.ownPort, otherwise: "goto \(way)_denied") + ofContainers
    }

    /// Accepts what the rules for single containers allow, and returns the rest to those for the whole machine.
    private func judging(_ containers: ContainerGrants, _ way: Direction) -> (lookups: [String], chains: [Chain]) {
        var entries: [IPFamily: [String]] = [:]
        var result: [Chain] = []
        for (number, (addresses, grants)) in containers.enumerated() {
            let name = "\(way)_named\(number)"
            for address in addresses { entries[address.family, default: []].append("\(address) : jump \(name)") }
            let peers = ingress.networks.flatMap {
                lookup("\($0.family.keyword) \(way.peerAddress)", in: $0, grants, chains: name)
            }
            result += [Chain(name: name, rules: peers)] + chains(name, grants, port: way.ownPort, otherwise: "return")
        }
        for index in result.indices { result[index].mayLoadLater = true }
        let lookups = IPFamily.allCases.compactMap { family in
            entries[family].map { "\(family.keyword) \(way.ownAddress) vmap { \($0.joined(separator: ", ")) }" }
        }
        return (lookups, result)
    }

    /// A packet is no answer just because this machine has sent one the other way: the peer may have dropped that. Two
    /// programs with fixed ports would then talk without any rule. So an answer needs a rule for the connection that it
    /// answers, or else one of its own.
    private func answers(_ grants: Grants) -> [Chain] {
        let peers = ingress.networks.flatMap { lookup("\($0.family.keyword) saddr", in: $0, grants, chains: "answer") }
        let pings = ingress.networks.map { "\($0.family.icmp) type echo-reply accept" }
        return [Chain(name: "answer", rules: peers), Chain(name: "unasked", rules: pings + ["goto from_peer"])]
            + chains("answer", grants, port: "sport", otherwise: "goto unasked")
    }

    /// The rules that lead from a peer's address to the chain of its grant.
    private func lookup(_ address: String, in network: AnyIPBlock, _ grants: Grants, chains name: String) -> [String] {
        let entries = grants.peers.filter { $0.source.family == network.family }.map {
            "\($0.source) : goto \(name)_\($0.grant)"
        }
        // A newcomer has the common grant before the table names it.
        return (entries.isEmpty ? [] : ["\(address) vmap { \(entries.joined(separator: ", ")) }"])
            + ["\(address) \(network) goto \(name)_0"]
    }

    /// Returns a chain for each distinct grant.
    private func chains(_ name: String, _ grants: Grants, port: String, otherwise: String) -> [Chain] {
        grants.distinct.enumerated().map { number, grant in
            guard case .only(let tcp, let udp, let icmp) = grant else {
                return Chain(name: "\(name)_\(number)", rules: ["accept"])
            }
            let ports = [("tcp", tcp), ("udp", udp)].filter { !$1.isEmpty }.map { transport, ports in
                let ranges = ports.ranges.map {
                    $0.count == 1 ? "\($0.lowerBound)" : "\($0.lowerBound)-\($0.upperBound - 1)"
                }
                return "\(transport) \(port) { \(ranges.joined(separator: ", ")) } accept"
            }
            // By number, because nft looks the names up in /etc/protocols.
            let rules = ports + (icmp ? ["meta l4proto { 1, 58 } accept"] : []) + [otherwise]
            return Chain(name: "\(name)_\(number)", rules: rules)
        }
    }

    private var deniedFamilies: [IPFamily] { notesDenials ? ingress.networks.map(\.family) : [] }

    /// Returns the chain that drops denied packets. It lets ICMP's errors, neighbour discovery and Felt's own tests
    /// pass without an allow rule.
    private func exceptions(_ way: Direction) -> Chain {
        func contains(_ text: [UInt8]) -> String { "@th,64,\(text.count * 8) 0x\(text.map(\.hexadecimal).joined())" }
        var rules = ["ct state related accept"]
        for own in ingress.ownPrefixes {
            let (here, icmp) = ("\(own.family.keyword) \(way.ownAddress)", own.family.icmp)
            let machine = "\(here) \(own) fib \(way.ownAddress) type local"
            rules.append("\(machine) udp \(way.ownPort) \(probePort) accept")
            guard way == .from else {
                rules.append("\(icmp) type echo-reply accept")
                continue
            }
            if let address = own.v4.map({ .v4($0.trialAddress) }) ?? IPv6Trial(in: own)?.target,
                ingress.acceptsPlainRoutes
            {
                // A `KernelProbe` goes no further than to this machine.
                let hops = own.family == .v4 ? "ip ttl" : "ip6 hoplimit"
                let trial = "\(here) \(address) \(hops) 1 fib daddr type != local"
                rules += ["tcp", "udp"].map { "\(trial) \($0) dport \(KernelProbe.port) accept" }
            }
            let (echo, datagram) = (TestTraffic.echoText, TestTraffic.datagramText)
            let length = 28 + Int(own.family.extraHeader) + echo.count
            let discovery = own.family == .v6 ? ", nd-neighbor-solicit, nd-neighbor-advert" : ""
            rules += [
                "\(machine) \(icmp) type { echo-request\(discovery) } accept",
                "\(here) \(own) \(icmp) type echo-request meta length \(length) \(contains(echo)) accept",
                "\(here) \(own) udp dport \(TestTraffic.port) udp length \(8 + datagram.count) \(contains(datagram)) accept",
            ]
            // A bare SYN has at most 60 bytes. No answer to it may leave, so it opens no connection.
            guard own.family == .v4 else { continue }
            let isBareSYN = "tcp flags & (syn | ack) == syn meta length <= 60"
            rules.append("\(here) \(own) tcp dport \(TestTraffic.port) \(isBareSYN) accept")
        }
        if way == .from { rules += counters?.entries(.denied) ?? [] }
        if way == .from, notesDenials { rules.append("jump \(Denials.chainName)") }
        return Chain(name: "\(way)_denied", rules: rules + [Self.denial])
    }
}

extension IPFamily {
    /// The name of its ICMP header in nft.
    fileprivate var icmp: String { self == .v4 ? "icmp" : "icmpv6" }
}
