internal import Addressing

/// The traffic that machines gain and lose when rules, groups or members change. Machines to which the same rules apply
/// share a line.
struct TrafficDifference {
    /// The rules that apply to a machine, as indexes.
    struct Role: Hashable {
        let sends: Set<Int>
        let receives: Set<Int>
        /// The additional rules that open only named containers, by container name.
        var containers: [String: Set<Int>] = [:]

        fileprivate func of(container name: String) -> Role {
            Role(sends: [], receives: receives.union(containers[name] ?? []))
        }
    }

    struct Machine {
        let name: String
        /// The machine's rules before and after the change. Nil while it is not a member.
        let before: Role?
        let after: Role?
        /// The name of the host machine, if this entry stands for a container.
        fileprivate var host: String?

        init(name: String, before: Role?, after: Role?) {
            self.name = name
            self.before = before
            self.after = after
        }

        /// The containers that a rule names, each as a receiver of its own.
        fileprivate var containers: [Machine] {
            Set([before, after].flatMap { Array(($0?.containers ?? [:]).keys) }).map { label in
                var container = Machine(
                    name: "\(label).\(name)", before: before?.of(container: label), after: after?.of(container: label))
                container.host = name
                return container
            }
        }
    }

    /// Machines or containers to which the same rules apply.
    private struct Kind {
        let before: Role?
        let after: Role?
        let names: [String]
        let hosts: Set<String>

        init(_ machines: [Machine]) {
            before = machines.first?.before
            after = machines.first?.after
            names = machines.map(\.name).sorted()
            hosts = Set(machines.map { $0.host ?? $0.name })
        }

        /// Returns the names, each followed by the containers that are exempt because they have rules of their own.
        func names(sparing isSpared: (Role?) -> Bool) -> [String] {
            let labels = (after?.containers ?? [:]).keys.filter { isSpared(after?.of(container: $0)) }.sorted()
            guard !labels.isEmpty else { return names }
            return names.map { name in "\(name) (except \(list(labels.map { "\($0).\(name)" })))" }
        }
    }

    private(set) var gains: [String] = []
    private(set) var losses: [String] = []
    /// One phrase for all `losses`. Nil if they are few.
    private(set) var lossSummary: String?
    /// A phrase that names the members that lose the last of their traffic. Empty if there are none.
    private(set) var isolation: [String] = []

    /// The maximum number of kinds. It is limited because every member compares each pair of kinds for its event.
    private static let maxKinds = 256
    /// The most phrases for losses that are read faster than their summary.
    private static let fewLosses = 3

    init(_ machines: [Machine], from old: [AllowRule], to new: [AllowRule]) {
        guard old != new || machines.contains(where: { $0.before != $0.after }) else { return }
        let all = machines + machines.flatMap(\.containers)
        let kinds = Dictionary(grouping: all) { [$0.before, $0.after] }.values.map(Kind.init)
            .sorted { $0.names.lexicographicallyPrecedes($1.names) }
        guard kinds.count <= Self.maxKinds else {
            gains = ["traffic may change; the rules tell more than \(Self.maxKinds) kinds of machines apart"]
            return
        }
        var (hadTraffic, hasTraffic) = (Set<Int>(), Set<Int>())
        var (losers, lostReceivers) = ([String](), Set<String>())
        for (place, sender) in kinds.enumerated() {
            var (gained, lost) = ([String: [String]](), [String: [String]]())
            for (other, receiver) in kinds.enumerated() where sender.hosts.count > 1 || sender.hosts != receiver.hosts {
                let before = old.rules(from: sender.before, to: receiver.before)
                let after = new.rules(from: sender.after, to: receiver.after)
                if !before.isEmpty { hadTraffic.formUnion([place, other]) }
                if !after.isEmpty { hasTraffic.formUnion([place, other]) }
                guard before != after else { continue }
                if let services = after.traffic(beyond: before) { gained[services, default: []] += receiver.names }
                guard let services = before.traffic(beyond: after) else { continue }
                lostReceivers.formUnion(receiver.names)
                lost[services, default: []] += receiver.names { container in
                    before.traffic(beyond: new.rules(from: sender.after, to: container)) != services
                }
            }
            gains += Self.lines(sender.names, "gain", gained)
            losses += Self.lines(sender.names, "lose", lost)
            if !lost.isEmpty { losers += sender.names }
        }
        if losses.count > Self.fewLosses {
            let closes = old.contains(.everything) && !new.contains(.everything)
            let what =
                closes ? "all traffic that no rule allows" : "some traffic to \(Self.list(lostReceivers.sorted()))"
            lossSummary = "\(Self.list(losers.sorted())) lose\(losers.count == 1 ? "s" : "") \(what)"
        }
        let members = Set(machines.filter { $0.after != nil }.map(\.name))
        let isolated = members.intersection(hadTraffic.flatMap { kinds[$0].hosts })
            .subtracting(hasTraffic.flatMap { kinds[$0].hosts })
        guard !isolated.isEmpty, machines.count(where: { $0.after != nil }) > 1 else { return }
        isolation = ["no rule is left that connects \(Self.list(isolated.sorted())) to another machine"]
    }

    /// - Parameter receivers: the receivers' names, keyed by the services.
    private static func lines(_ senders: [String], _ verb: String, _ receivers: [String: [String]]) -> [String] {
        receivers.sorted { $0.key < $1.key }.map {
            "\(list(senders)) \(verb)\(senders.count == 1 ? "s" : "") \($0.key) to \(list($0.value.sorted()))"
        }
    }

    private static func list(_ names: [String]) -> String {
        names.prefix(12).joined(separator: ", ") + (names.count > 12 ? " and \(names.count - 12) more" : "")
    }
}

extension [AllowRule] {
    func role(of node: NodeID, in groups: [String]) -> TrafficDifference.Role {
        let policy = AccessPolicy(groups: [node: groups])
        var role = TrafficDifference.Role(
            sends: Set(indices.filter { policy.includes(self[$0].from, node) }),
            receives: Set(indices.filter { policy.includes(self[$0].to, node) }))
        for (index, rule) in enumerated() where policy.includes(rule.to.host, node) {
            if let name = rule.to.container { role.containers[name, default: []].insert(index) }
        }
        return role
    }

    fileprivate func rules(from sender: TrafficDifference.Role?, to receiver: TrafficDifference.Role?) -> [AllowRule] {
        guard let sender, let receiver else { return [] }
        return sender.sends.intersection(receiver.receives).sorted().map { self[$0] }
    }

    /// Describes the traffic that these rules allow and the other rules do not. Nil if there is none.
    fileprivate func traffic(beyond others: [AllowRule]) -> String? {
        let (own, theirs) = (Grant(self), Grant(others))
        guard case .only(let otherTCP, let otherUDP, let otherICMP) = theirs else { return nil }
        guard case .only(let tcp, let udp, let icmp) = own else {
            return theirs.words.map { "all traffic but \($0)" } ?? "all traffic"
        }
        return Grant.only(tcp: tcp.subtracting(otherTCP), udp: udp.subtracting(otherUDP), icmp: icmp && !otherICMP)
            .words
    }
}

extension Grant {
    /// The services as a rule lists them. Nil for everything and for nothing.
    fileprivate var words: String? {
        guard case .only(let tcp, let udp, let icmp) = self else { return nil }
        func ranges(_ ports: RangeSet<Int>) -> [ClosedRange<UInt16>] {
            ports.ranges.map { UInt16($0.lowerBound)...UInt16($0.upperBound - 1) }
        }
        let services = ranges(tcp).map(AllowRule.Service.tcp) + ranges(udp).map { .udp($0) } + (icmp ? [.icmp] : [])
        return services.isEmpty ? nil : services.words
    }
}
