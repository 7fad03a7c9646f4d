internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Glibc
internal import Inspection
internal import POSIX

/// Finds the firewall rules that drop packets. The kernel traces the packets through all chains (`nft monitor trace`).
/// It does not trace rules of iptables-legacy: their counters reveal them.
struct FirewallTrace {
    /// Packets to follow.
    struct Subject {
        var traffic: Traffic
        var source: AnyIPBlock?
        var destination: AnyIPBlock?
        var port: UInt16
        var isTCP = false

        /// The other machine, for packets to Felt's ports.
        fileprivate var machine: AnyIPAddress? {
            traffic.isForwarded || traffic == .queries ? nil : (source ?? destination)?.base
        }

        /// The destination port before it is translated.
        private var originalPort: UInt16 { traffic == .queries ? 53 : port }

        /// The condition in nft's syntax.
        fileprivate var condition: String {
            func text(_ block: AnyIPBlock) -> String {
                block.prefixLength == block.family.bitWidth ? "\(block.base)" : "\(block)"
            }
            let ip = (source ?? destination)?.family == .v6 ? "ip6" : "ip"
            let parts = [source.map { "\(ip) saddr \(text($0))" }, destination.map { "\(ip) daddr \(text($0))" }]
            return (parts.compactMap(\.self) + ["\(isTCP ? "tcp" : "udp") dport \(originalPort)"]).joined(
                separator: " ")
        }

        fileprivate func matches(_ drop: TracedDrop) -> Bool {
            [port, originalPort].contains(drop.port) && source.map { $0.contains(drop.source) } ?? true
                && destination.map { $0.contains(drop.destination) } ?? true
        }
    }

    static let tableName = "inet felt_doctor"
    /// A packet to this machine's port `discard` shows when nft listens. It goes no further than doctor's table.
    private static let marker = (address: IPv4Address(bits: 0x7F00_0001), port: UInt16(9))

    let subjects: [Subject]
    /// The interface of the packets whose drop only a counter shows.
    let underlay: String

    /// - Parameters:
    ///   - limit: how long to wait for such packets.
    ///   - send: causes some.
    func run(limit: Duration, send: () -> Void) throws -> [FirewallDrop] {
        try Self.tracing(subjects.map(\.condition)) { signals, monitor in
            let before = LegacyCounters.read()
            var (drops, legacy): ([FirewallDrop], [FirewallDrop]) = ([], [])
            var readBytes = 0
            let deadline = ContinuousClock.now + limit
            while .now < deadline, !signals.isPending, !isExplained(by: drops + legacy) {
                // A packet may be lost.
                send()
                guard !monitor.wait(until: min(deadline, .now + .milliseconds(250))) else {
                    throw DoctorFailure("nft monitor ended: \(monitor.errorText)")
                }
                // Many machines make a long trace, so it is parsed again only if its new lines may show a drop.
                let text = monitor.text
                if text.withCString({ strstr($0 + min(readBytes, text.utf8.count), "drop") != nil }) {
                    drops = self.drops(in: text)
                }
                readBytes = text.utf8.count - text.utf8.reversed().prefix { $0 != UInt8(ascii: "\n") }.count
                if !before.isEmpty { legacy = LegacyCounters.risen(since: before, of: subjects, on: underlay) }
            }
            return Self.located(drops + legacy)
        }
    }

    /// Finds the rule that drops a container's test packets to an address, or their answers. A rule that drops everything
    /// stands for both directions.
    /// - Parameter holdsBack: whether the packets are to end at this machine, even if they pass its firewall.
    static func drops(exchangingWith target: AnyIPAddress, holdsBack: Bool = false, send: () -> Void) throws
        -> [FirewallDrop]
    {
        let conditions =
            target.family == .v6
            ? ["saddr", "daddr"].map { "ip6 \($0) \(target) meta l4proto 58" }
            : ["ip daddr \(target) udp dport \(TestPacket.port)"]
        var dropped: [TracedPacket] = []
        try tracing(conditions, holdsBack: holdsBack) { _, monitor in
            send()
            // nft takes a moment to print.
            for _ in 0..<10 where dropped.isEmpty {
                _ = monitor.wait(until: .now + .milliseconds(100))
                dropped = TracedPacket.all(in: monitor.text).filter {
                    [$0.source, $0.destination].contains(target) && $0.droppingChain != nil
                }
            }
        }
        let packet = dropped.first { $0.droppingChain?.hasPrefix(tableName) == false }
        guard let packet, let chain = packet.droppingChain else { return [] }
        let drops = [Traffic.toContainers, .fromContainers].map {
            FirewallDrop(
                traffic: $0, chain: chain, rule: packet.droppingRule, machine: target.family == .v6 ? target : nil,
                input: packet.input, output: packet.output)
        }
        let traffic: Traffic = packet.source == target ? .toContainers : .fromContainers
        return located(drops.filter { $0.traffic == traffic || $0.dropsEverything })
    }

    /// Has the kernel trace the packets that meet one of these conditions, while `body` reads `nft monitor trace`.
    /// That takes seconds to start on a busy machine, so `body` is called once it has printed a packet.
    static func tracing<Result>(
        _ conditions: [String], holdsBack: Bool = false, _ body: (BlockedSignals, inout ChildProcess) throws -> Result
    ) throws -> Result {
        let markerRule = "ip daddr \(marker.address) udp dport \(marker.port) meta nftrace set 1 drop;"
        let rules = ([markerRule] + conditions.map { "\($0) meta nftrace set 1;" }).joined(separator: " ")
        // Before all other chains, even those of iptables' table raw.
        var chains = ["prerouting", "output"].map { hook in
            "chain \(hook) { type filter hook \(hook) priority -450; \(rules) };"
        }.joined(separator: " ")
        if holdsBack {
            let drops = conditions.map { "\($0) drop;" }.joined(separator: " ")
            chains += " chain postrouting { type filter hook postrouting priority 450; \(drops) };"
        }
        let table = "table \(tableName)"
        // Ctrl-C ends the search, and then the table is still removed.
        let signals = BlockedSignals()
        defer { signals.release() }
        // Replaces the table of a doctor that was killed.
        try FirewallCommand.apply("\(table); delete \(table); \(table) { \(chains) }")
        defer { try? FirewallCommand.apply("delete \(table)") }
        var monitor = try ChildProcess(["nft", "monitor", "trace"])
        let deadline = ContinuousClock.now + .seconds(10)
        while monitor.text.isEmpty, .now < deadline, !signals.isPending {
            TestPacket.call(marker.port, isTCP: false, of: marker.address)
            if monitor.wait(until: .now + .milliseconds(50)) { break }
        }
        return try body(signals, &monitor)
    }

    /// Adds where in the owner's chains the fixes belong.
    static func located(_ drops: [FirewallDrop]) -> [FirewallDrop] {
        var located: [FirewallDrop] = []
        for var drop in inOriginalChains(drops) {
            let alike = located.first { ($0.chain, $0.rule, $0.isLegacy) == (drop.chain, drop.rule, drop.isLegacy) }
            drop.position = alike?.position ?? drop.readPosition()
            located.append(drop)
        }
        return located
    }

    /// A packet may be dropped in feltd's copy of a chain. The owner knows only the original.
    private static func inOriginalChains(_ drops: [FirewallDrop]) -> [FirewallDrop] {
        guard drops.contains(where: { $0.chain.contains(" felt-") }), let copies = try? CopiedChains.read() else {
            return drops
        }
        return drops.map { drop in
            let words = drop.chain.split(separator: " ").map(String.init)
            guard let original = words.last.flatMap(copies.original) else { return drop }
            var drop = drop
            drop.chain = (words.dropLast() + [original]).joined(separator: " ")
            return drop
        }
    }

    private func isExplained(by drops: [FirewallDrop]) -> Bool {
        subjects.allSatisfy { subject in
            drops.contains { $0.traffic == subject.traffic && $0.machine == subject.machine }
        }
    }

    private func drops(in text: String) -> [FirewallDrop] {
        var drops: [FirewallDrop] = []
        for drop in TracedDrop.all(in: text) {
            for subject in subjects where subject.matches(drop) {
                let found = FirewallDrop(
                    traffic: subject.traffic, chain: drop.chain, rule: drop.rule, machine: subject.machine,
                    port: drop.port, input: drop.input, output: drop.output)
                if !drops.contains(found) { drops.append(found) }
            }
        }
        return drops
    }
}

extension FirewallTrace {
    /// The packets that are lost, and those of the machine of --from.
    /// - Parameter isTCP: whether the lost test packets are TCP's.
    static func subjects(of facts: Facts, isTCP: Bool = false) -> [Subject] {
        var subjects: [Subject] = []
        let own = facts.ownSubnet.map { AnyIPBlock($0) }
        let hasBlockedPath = facts.paths.contains { $0.isBlocked && $0.isLive }
        if facts.lost.contains(.toContainers) || hasBlockedPath {
            subjects.append(Subject(traffic: .toContainers, destination: own, port: TestPacket.port, isTCP: isTCP))
        }
        if facts.lost.contains(.fromContainers) || hasBlockedPath {
            subjects.append(Subject(traffic: .fromContainers, source: own, port: TestPacket.port, isTCP: isTCP))
        }
        /// The packets from a machine and those to it.
        func add(_ traffic: Traffic, _ address: AnyIPAddress, here: UInt16, there: UInt16) {
            let machine = AnyIPBlock(only: address)
            subjects.append(Subject(traffic: traffic, source: machine, port: here))
            subjects.append(Subject(traffic: traffic, destination: machine, port: there))
        }
        if let port = facts.gossipPort {
            for path in facts.paths where path.lacksGossip || path.isOneWay(members: facts.members.count) {
                add(.gossip, path.address, here: port, there: path.gossipPort)
            }
            // A rule here may drop all packets of a machine, so that it looks as if it were off.
            for path in facts.paths.filter({ $0.isUnheard && !$0.lacksGossip }).prefix(32) where facts.hasFirewall {
                add(.gossip, path.address, here: port, there: path.gossipPort)
            }
            if let suspect = facts.suspectAddress { add(.gossip, suspect, here: port, there: port) }
            // The cluster's other machines are not known yet.
            if !facts.silentSeeds.isEmpty { subjects.append(Subject(traffic: .gossip, port: port)) }
        }
        for path in facts.paths where path.lacksTunnel {
            add(.vxlan, path.address, here: path.ownTunnelPort, there: path.vxlanPort)
        }
        if let port = facts.wireGuardPort {
            for path in facts.paths where path.silentWireGuard != nil {
                add(.vxlan, path.address, here: port, there: port)
            }
        }
        if let suspect = facts.suspectAddress {
            for port in facts.tunnels.compactMap(\.port) { add(.vxlan, suspect, here: port, there: port) }
        }
        return subjects
    }
}

/// A dropped UDP or TCP packet in the output of `nft monitor trace`.
struct TracedDrop: Equatable {
    var source: AnyIPAddress
    var destination: AnyIPAddress
    var port: UInt16
    var chain: String
    var rule: String?
    var input: String?
    var output: String?

    static func all(in text: String) -> [TracedDrop] {
        TracedPacket.all(in: text, onlyDropped: true).compactMap { packet in
            guard let chain = packet.droppingChain, packet.transport != .icmp else { return nil }
            return TracedDrop(
                source: packet.source, destination: packet.destination, port: packet.destinationPort, chain: chain,
                rule: packet.droppingRule, input: packet.input, output: packet.output)
        }
    }
}

/// The number of packets that each rule and policy of iptables-legacy has dropped.
enum LegacyCounters {
    struct Place: Hashable {
        var chain: String
        var rule: String?
    }

    static func read() -> [Place: UInt64] {
        // Without tables there is nothing to read, and the program would create them.
        guard HostFiles().text("/proc/thread-self/net/ip_tables_names")?.isEmpty == false,
            let run = try? ChildProcess.run(["iptables-legacy-save", "-c"], limit: .seconds(5)),
            run.end == .exited(status: 0)
        else { return [:] }
        return counts(in: IPTables(saved: run.output))
    }

    static func counts(in tables: IPTables) -> [Place: UInt64] {
        var counts: [Place: UInt64] = [:]
        for policy in tables.policyDrops { counts[Place(chain: "ip \(policy.table) \(policy.chain)")] = policy.packets }
        for rule in tables.rules where rule.target == "DROP" || rule.target == "REJECT" {
            counts[Place(chain: "ip \(rule.table) \(rule.chain)", rule: rule.specification), default: 0] += rule.packets
        }
        return counts
    }

    /// The counters do not tell which packets were dropped, so each place counts for all that can pass its chain.
    static func risen(
        since before: [Place: UInt64], of subjects: [FirewallTrace.Subject], on underlay: String
    ) -> [FirewallDrop] {
        let risen = read().filter { $0.value > before[$0.key, default: 0] }.keys
        let places = risen.sorted { ($0.chain, $0.rule ?? "") < ($1.chain, $1.rule ?? "") }
        return places.flatMap { place in
            let name = place.chain.lowercased()
            let isOutgoing = name.hasSuffix("output") || name.hasSuffix("postrouting")
            let isRouted = !name.hasSuffix("prerouting") && !name.hasPrefix("ip raw ")
            let possible = subjects.filter { subject in
                switch subject.traffic {
                case .toContainers: !name.hasSuffix("input") && !name.hasSuffix("output")
                case .fromContainers: !name.hasSuffix("input")
                case .queries: !name.hasSuffix("forward") && !isOutgoing
                // Nothing else shows that a packet to a device was lost, so the counter may be that of any other.
                case .toDevice: false
                case .gossip, .vxlan: !name.hasSuffix("forward") && subject.machine?.family != .v6
                }
            }
            return possible.map { subject in
                FirewallDrop(
                    traffic: subject.traffic, chain: place.chain, rule: place.rule, isLegacy: true,
                    machine: subject.machine, port: subject.port, input: isOutgoing ? nil : underlay,
                    output: isOutgoing || isRouted ? underlay : nil)
            }
        }
    }
}

/// Delays the signals that end a program, until `release`.
package struct BlockedSignals {
    private static let numbers = [SIGINT, SIGTERM, SIGHUP, SIGQUIT]
    private var previous = sigset_t()

    package init() {
        var blocked = sigset_t()
        sigemptyset(&blocked)
        for signal in Self.numbers { sigaddset(&blocked, signal) }
        pthread_sigmask(SIG_BLOCK, &blocked, &previous)
    }

    package var isPending: Bool {
        var pending = sigset_t()
        sigpending(&pending)
        return Self.numbers.contains { sigismember(&pending, $0) == 1 }
    }

    package func release() {
        var previous = previous
        pthread_sigmask(SIG_SETMASK, &previous, nil)
    }
}
