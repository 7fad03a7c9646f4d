internal import Addressing
internal import Formats
internal import Health
internal import Inspection
internal import Problems

/// Containers' packets that arrived at this machine and were not forwarded.
enum FirewallChecks {
    private static let why = "Containers of different machines do not reach each other."

    static func drops(_ facts: Facts) -> [Finding] {
        let drops = facts.drops.filter(\.traffic.isForwarded)
        var seen: Set<String> = []
        let places = drops.filter { seen.insert("\($0.chain) \($0.rule ?? "")").inserted }
        return places.map { place in
            let drops = drops.filter { $0.chain == place.chain && $0.rule == place.rule }
            let packets = place.onlyTransport.map { "\($0.uppercased()) packets" } ?? "packets"
            let ways = [(Traffic.toContainers, "from other machines"), (.fromContainers, "to other machines")]
                .filter { traffic, _ in drops.contains { $0.traffic == traffic } }.map(\.1)
            return Finding(
                .forwardDrop, subject: place.chain,
                what: "\(place.chain) drops containers' \(packets) \(ways.joined(separator: " and ")): \(place.words)",
                why: why, fix: FirewallDrop.remedy(for: drops, facts))
        }
    }

    /// Neither a firewall rule nor a setting with a finding of its own explains the loss.
    static func lost(_ facts: Facts) -> [Finding] {
        let isExplained = facts.machine.forwards == false || facts.reversePath.values.contains(1)
        guard !isExplained, let subnet = facts.ownSubnet else { return [] }
        let unexplained = facts.lost.subtracting(facts.drops.map(\.traffic))
        let network = facts.network ?? subnet
        let command = "ip rule add pref 1 to \(network) lookup main"
        let isDiverted = !facts.routingRules.isEmpty && !facts.routingRules.contains { $0.hasPrefix("1:") }
        let problem: Problem = isDiverted && facts.reported.contains(.hiddenSubnet) ? .hiddenByRule : .forwardLost
        let isTraced = facts.isTraced
        let ending =
            isTraced ? "no rule of iptables or of an nftables chain for ip drops them" : "nft cannot trace them"
        let search: Fix =
            isTraced
            ? .run("nft list ruleset; tc filter show dev \(facts.plan.deviceName.asShellWord) ingress")
            : facts.packages.install(.nft).noting("or upgrade it; then doctor can name the rule")
        return [Traffic.toContainers, .fromContainers].filter(unexplained.contains).map { traffic in
            let isComing = traffic == .toContainers
            return Finding(
                problem, subject: "\(subnet)",
                what:
                    "packets \(isComing ? "from other machines to" : "to other machines from") the containers here arrive at "
                    + "this machine and go no further, and \(ending)",
                why: why,
                fix: isDiverted
                    ? .run("\(command)", note: "precedes \(quoted(facts.routingRules[0])), as VPNs make them")
                    : search)
        }
    }
}
