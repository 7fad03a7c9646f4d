internal import Addressing
internal import DataPath
package import Netlink

/// The rules that count containers' IPv4 connections before the machine's other firewalls, and again behind them. The
/// difference shows what those drop, whichever program has written them.
///
/// TCP is counted by the packets of its handshake. A UDP flow has no visible start before connection tracking, so each
/// of its packets counts.
package struct ConnectionCounters: Hashable, Sendable {
    /// Packets between this machine's containers and those of other machines, unless a case says otherwise.
    package enum Flow: String, CaseIterable, Sendable {
        case callsIn = "calls_in"
        case callsOut = "calls_out"
        case answersIn = "answers_in"
        case answersOut = "answers_out"
        case datagramsIn = "datagrams_in"
        case datagramsOut = "datagrams_out"
        /// Packets to the port of `TestTraffic`.
        case testCalls = "test_calls"
        case testDatagrams = "test_datagrams"
        /// The containers' refusals of test calls.
        case testAnswers = "test_answers"
        /// The containers' queries for Felt's names, on their way to this machine's dnsmasq.
        case queries

        func counter(_ stage: Stage) -> String { "\(rawValue)_\(stage)" }
    }

    /// Where a packet is counted.
    package enum Stage: CaseIterable, Sendable {
        case tried, passed
        /// By the allow rules.
        case denied
    }

    /// Before iptables' table raw, and behind all usual filters but before sources are translated.
    static let earlyHook = "filter hook prerouting priority raw - 1"
    static let lateHook = "filter hook postrouting priority srcnat - 10"

    private let network: IPv4Block
    private let subnet: IPv4Block
    /// The parts of the subnet that no container has.
    private let excluded: [String]

    init(network: IPv4Block, subnet: IPv4Block, guests: GuestPlan?) {
        self.network = network
        self.subnet = subnet
        excluded = ["\(subnet.trialAddress)"] + (guests.map { ["\($0.block)"] } ?? [])
    }

    private static let isCall = "tcp flags & (syn | ack) == syn"
    private static let isAnswer = "tcp flags & (syn | ack) == syn | ack"
    private static let isDatagram = "meta l4proto 17"

    /// Each packet counts for the first condition that it meets. Nil leaves it uncounted.
    private typealias Sorting = [(condition: String, flow: Flow?)]

    private static let incoming: Sorting = [
        ("udp dport \(TestTraffic.port)", .testDatagrams), (isDatagram, .datagramsIn),
        ("\(isCall) tcp dport \(TestTraffic.port)", .testCalls), (isCall, .callsIn), (isAnswer, .answersIn),
    ]
    private static let outgoing: Sorting = [
        ("udp dport \(TestTraffic.port)", nil), (isDatagram, .datagramsOut), ("tcp dport \(TestTraffic.port)", nil),
        ("tcp sport \(TestTraffic.port)", .testAnswers), (isCall, .callsOut), (isAnswer, .answersOut),
    ]

    /// The rules for a base chain. They accept nothing, and an established TCP connection meets no others.
    func entries(_ stage: Stage) -> [String] {
        [
            "tcp flags & (syn | rst) != 0 jump \(stage)",
            "\(Self.isDatagram) ip saddr \(network) jump \(stage)",
        ]
    }

    /// The chains to which `entries` lead.
    func chains(_ stage: Stage) -> [TableContents.Chain] {
        func chain(_ name: String, _ sorting: Sorting, ownSide side: String) -> TableContents.Chain {
            let skips = excluded.map { "ip \(side) \($0) return" } + ["fib \(side) type local return"]
            let counts = sorting.map { condition, flow in
                flow.map { "\(condition) counter name \"\($0.counter(stage))\" return" } ?? "\(condition) return"
            }
            return .init(name: name, rules: skips + counts)
        }
        let ways = [
            "ip daddr \(subnet) ip saddr \(network) ip saddr != \(subnet) goto \(stage)_in",
            "ip saddr \(subnet) ip daddr \(network) ip daddr != \(subnet) goto \(stage)_out",
        ]
        return [
            .init(name: "\(stage)", rules: ways), chain("\(stage)_in", Self.incoming, ownSide: "daddr"),
            chain("\(stage)_out", Self.outgoing, ownSide: "saddr"),
        ]
    }

    /// The counters that `chains` use.
    func names(_ stage: Stage) -> [String] { (Self.incoming + Self.outgoing).compactMap { $0.flow?.counter(stage) } }
}

/// One reading of the counters, or the growth between two.
package struct ConnectionCounts: Hashable, Sendable {
    private var packets: [String: UInt64] = [:]

    package init() {}

    /// Reads over netlink, in this order.
    package init(reading tables: [FirewallTable]) throws(NetlinkError) {
        for table in tables {
            for counter in try table.counters() { packets[counter.name, default: 0] &+= counter.packets }
        }
    }

    package subscript(flow: ConnectionCounters.Flow, stage: ConnectionCounters.Stage) -> UInt64 {
        get { packets[flow.counter(stage)] ?? 0 }
        set { packets[flow.counter(stage)] = newValue }
    }

    /// A counter that has fallen began again with a new table.
    package func growth(since earlier: ConnectionCounts) -> ConnectionCounts {
        var growth = self
        for (name, before) in earlier.packets {
            if let now = packets[name], now >= before { growth.packets[name] = now - before }
        }
        return growth
    }
}
