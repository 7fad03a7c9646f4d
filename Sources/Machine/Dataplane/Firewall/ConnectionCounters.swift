internal import Addressing
internal import DataPath
package import Netlink

/// The rules that count containers' IPv4 connections before the machine's other firewalls, and again behind them. The
/// difference shows what those drop, whichever program has written them.
///
/// TCP is counted by the packets of its handshake. A UDP flow has no visible start before connection tracking, so each
/// of its packets counts. Incoming ones that start a flow are also counted apart, behind connection tracking: a stateful
/// firewall may drop all of those while the answers to the containers' own datagrams pass.
package struct ConnectionCounters: Hashable, Sendable {
    /// Packets between this machine's containers and those of other machines, unless a case says otherwise.
    package enum Flow: String, CaseIterable, Sendable {
        case callsIn = "calls_in"
        case callsOut = "calls_out"
        case answersIn = "answers_in"
        case answersOut = "answers_out"
        case datagramsIn = "datagrams_in"
        case datagramsOut = "datagrams_out"
        case newDatagramsIn = "new_datagrams_in"
        /// Packets to the port of `TestTraffic`.
        case testCalls = "test_calls"
        case testDatagrams = "test_datagrams"
        /// The calls into which the containers' refusals of test calls are turned.
        case testCallsOut = "test_calls_out"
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
    /// Behind connection tracking, and before destinations are translated.
    static let trackedHook = "filter hook prerouting priority dstnat - 10"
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

    /// These two flags of TCP. As raw bytes they can be tested before the protocol, which costs the kernel more.
    private static let synAndReset = "@th,104,8 & 6"
    /// The condition for the packets that no `entries` lead anywhere.
    static let isEstablished = "\(synAndReset) == 0 meta l4proto 6"
    private static let isCall = "tcp flags & (syn | ack) == syn"
    private static let isAnswer = "tcp flags & (syn | ack) == syn | ack"
    private static let isDatagram = "meta l4proto 17"

    /// Each packet counts for the first condition that it meets. Nil leaves it uncounted.
    private typealias Sorting = [(condition: String, flow: Flow?)]

    private static let incoming: Sorting = [
        ("udp dport \(TestTraffic.port)", .testDatagrams), (isDatagram, .datagramsIn),
        ("\(isCall) tcp dport \(TestTraffic.port)", .testCalls), (isCall, .callsIn), (isAnswer, .answersIn),
    ]
    private static let starting: Sorting = [("udp dport \(TestTraffic.port)", nil), (isDatagram, .newDatagramsIn)]
    private static let outgoing: Sorting = [
        ("udp dport \(TestTraffic.port)", nil), (isDatagram, .datagramsOut), ("tcp dport \(TestTraffic.port)", nil),
        (isCall, .callsOut), (isAnswer, .answersOut),
    ]

    /// Tests the way out. feltd cannot send from a container, so it turns the container's refusal of a test call into a
    /// call from the next port, and drops that once it has passed the other firewalls.
    ///
    /// The refusal has the sequence number 0, the flags RST and ACK, and no window (RFC 9293 §3.10.7.1). The call has
    /// SYN, and a window that keeps the checksum right: 0x5014 = 0x5002 + 0x11 + 1. The kernel refuses to write
    /// the byte before the flags, and nft would save either field alone as a statement that changes the checksum.
    private static func testOfWayOut(_ stage: Stage) -> [String] {
        let (port, next) = (TestTraffic.port, TestTraffic.port + 1)
        let count = "counter name \"\(Flow.testCallsOut.counter(stage))\""
        let isRefusal = "tcp sport \(port) @th,32,32 0 @th,96,32 0x50140000"
        return switch stage {
        case .tried: ["\(isRefusal) @th,104,24 set 0x020011 @th,8,8 set \(next & 0xFF) \(count) return"]
        case .passed: ["tcp sport \(next) @th,96,32 0x50020011 \(count) drop"]
        case .denied: []
        }
    }

    /// The rules for a base chain. They accept nothing, and an established TCP connection meets no others.
    func entries(_ stage: Stage) -> [String] {
        [
            "\(Self.synAndReset) != 0 meta l4proto 6 jump \(stage)",
            "ip saddr \(network) \(Self.isDatagram) jump \(stage)",
        ]
    }

    /// The chains to which `entries` lead. Those of `tried` come too early to count new datagrams.
    func chains(_ stage: Stage) -> [TableContents.Chain] {
        let ways = [
            "ip daddr \(subnet) \(isFromPeer) goto \(stage)_in",
            "ip saddr \(subnet) ip daddr \(network) ip daddr != \(subnet) goto \(stage)_out",
        ]
        let counting = [
            chain("in", stage, Self.incoming, ownSide: "daddr"),
            chain("out", stage, Self.outgoing, ownSide: "saddr", tests: Self.testOfWayOut(stage)),
        ]
        guard stage != .tried else { return [.init(name: "\(stage)", rules: ways)] + counting }
        let new = newDatagrams(stage)
        return [.init(name: "\(stage)", rules: [new.entry] + ways), new.chain] + counting
    }

    /// The counters that `chains` use.
    func names(_ stage: Stage) -> [String] {
        let others: [Flow] = stage == .tried ? [.queries, .newDatagramsIn] : [.queries]
        return Flow.allCases.filter { !others.contains($0) }.map { $0.counter(stage) }
    }

    /// The chain that counts `newDatagramsIn`, and the rule that leads there.
    func newDatagrams(_ stage: Stage) -> (entry: String, chain: TableContents.Chain) {
        let isNew = "ip daddr \(AnyIPBlock(subnet).quickMatch()) \(Self.isDatagram) ct state new"
        return ("\(isNew) \(isFromPeer) jump \(stage)_new", chain("new", stage, Self.starting, ownSide: "daddr"))
    }

    private var isFromPeer: String { "ip saddr \(network) ip saddr != \(subnet)" }

    private func chain(
        _ name: String, _ stage: Stage, _ sorting: Sorting, ownSide side: String, tests: [String] = []
    ) -> TableContents.Chain {
        let skips = excluded.map { "ip \(side) \($0) return" } + ["fib \(side) type local return"]
        let counts = sorting.map { condition, flow in
            flow.map { "\(condition) counter name \"\($0.counter(stage))\" return" } ?? "\(condition) return"
        }
        return .init(name: "\(stage)_\(name)", rules: skips + tests + counts)
    }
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
