internal import Addressing

/// The part of the `PacketFilter` that keeps this machine's other networks from reaching other machines.
///
/// A trusted bridge's packets would be masqueraded, and so pass for the machine's own. They are judged when they are
/// forwarded, because only then are the way out and the translated destination known.
struct OtherNetworkRules {
    let filter: PacketFilter
    let interfaces: Interfaces

    private typealias Chain = TableContents.Chain

    /// The set in which the kernel remembers the sources of dropped packets for a minute.
    static let droppedSet = "dropped"
    static let maxDropped = 64
    static let droppedSeconds = 60

    private var network: AnyIPBlock { filter.network }
    private var ip: String { network.family.keyword }
    private var isContainer: String { "\(ip) saddr @\(MemberSets.Name.containers.rawValue)" }

    /// The rules for prerouting that find a bridge's connections in the name of another network: those to other machines,
    /// and those to this machine in a peer's name. A published port would send its answers to that peer as the machine's.
    var findingForgeries: [String] {
        func isPeer(_ side: String) -> String {
            "\(ip) \(side) \(network)" + filter.own.map { " \(ip) \(side) \($0.quickMatch("!="))" }.joined()
        }
        let isForged = "\(TrustedBridges.isInput) \(PacketFilter.lacksRouteBack)"
        return [
            "\(isPeer("daddr")) ct state new \(isForged) jump misrouted",
            "ct state new \(isPeer("saddr")) \(isForged) fib daddr type local jump confine",
        ]
    }

    var chains: [TableContents.Chain] {
        let entry = "\(ip) saddr != \(network) \(TrustedBridges.isInput) jump other_network"
        // A container may bind to either of its addresses, and still send by its default route.
        let senders = filter.own.map { "\(ip) saddr \($0)" } + interfaces.ownBridges.map { "iifname \($0.asInterface)" }
        let bound = senders.map { "\($0) \(isContainer) return" }
        return [
            Chain(name: "forwarded", hook: "filter hook forward priority filter - 11", rules: stacked + [entry]),
            Chain(name: "other_network", rules: selecting),
            Chain(name: "to_member", rules: judging),
            Chain(name: "misrouted", rules: bound + ["goto confine"]),
        ]
    }

    /// Selects the packets that would reach a member's containers. Other packets in the cluster's range are not Felt's.
    private var selecting: [String] {
        var rules = ["\(TrustedBridges.isOutput) return"]
        // Anyone can write a VXLAN packet with an ordinary socket. A virtual machine may be a member itself.
        for isFrame in filter.vxlan {
            rules.append("\(isFrame) \(ip) saddr @sources return")
            rules += filter.ingress.networks.map { "\(isFrame) \($0.isInnerDestination) goto to_member" }
        }
        rules.append("\(ip) daddr != \(network) return")
        rules += interfaces.overlaps.map { "oifname \($0.name.asInterface) \(ip) daddr \($0.lan) return" }
        rules += filter.ingress.devices.map { "oifname \($0.asInterface) goto to_member" }
        if filter.ingress.acceptsPlainRoutes { rules.append("\(filter.isInMembersSubnet("daddr")) goto to_member") }
        return rules
    }

    /// Drops, and does not reject: a container's first packet may be ahead of its runtime's report, and TCP tries again.
    private var judging: [String] {
        let admitted =
            ["ct status dnat"] + PacketFilter.answerConditions + filter.callers + [isContainer]
            + filter.allowed.map { "\(ip) saddr \($0)" }
        return admitted.map { "\($0) return" }
            + ["update @\(Self.droppedSet) { \(ip) saddr }", PacketFilter.Drop.outsiders.verdict]
    }

    /// Drops what a LAN sends through `Interfaces.bareStacks`. Such an interface takes a confined packet back.
    private var stacked: [String] {
        ["daddr", "saddr"].flatMap { side in
            filter.fromBareStacks(interfaces).map {
                "\($0) \(ip) \(side) \(network) \(PacketFilter.Drop.outsiders.verdict)"
            }
        }
    }
}
