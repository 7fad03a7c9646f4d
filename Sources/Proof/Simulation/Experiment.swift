internal import Addressing
internal import Gossip
internal import LeaseLedger

/// Plays a scenario on a simulated cluster and measures it.
package struct Experiment {
    package struct Configuration: Sendable {
        package var scenario = Scenario.join
        package var nodes = 64
        package var seed: UInt64 = 1
        package var loss = 0.0
        package var duplication = 0.0
        package var latency: ClosedRange<Duration> = .microseconds(200) ... .microseconds(800)
        /// The last node's uplink. Nil if it is as fast as the others.
        package var link: SlowLink?
        /// The virtual duration of the scenario, without the start and the end.
        package var span = Duration.seconds(60)
        /// Whether, in addition to the scenario, one node in ten is stopped for seconds at a time.
        package var pauses = false
        /// The share of the nodes that a partition separates from the others.
        package var cut = 0.5
        /// The share of the nodes that are behind NAT, each behind a router of its own.
        package var translated = 0.0
        /// The share of the nodes that have --metered.
        package var metered = 0.0
        package var mutant: AccessMutant?

        package init() {}

        /// Whether the experiment begins with a cluster that has been running for a long time. A start of thousands of
        /// nodes would be another experiment, and their tables would share no memory.
        var beginsSettled: Bool {
            translated == 0 && metered == 0 && link == nil
                && (scenario.beginsSettled || (scenario == .churn && nodes > 256))
        }
    }

    /// How many datagrams an idle node may send in a second. Without NAT, it sends two.
    private static let maxIdlePackets = 6.0

    package let configuration: Configuration
    package internal(set) var cluster: SimulatedCluster
    var random: SplitMix64
    /// The durations of joins and of recoveries, in seconds.
    var joins: [Double] = []
    var heals: [Double] = []
    /// How many datagrams each node sent until all had joined.
    var joinPackets: Double?
    /// How much the permanent machines store, sampled while other machines come and go.
    var samples: [StateSample] = []
    var sampledJoins = 0
    /// Reports each sample, because a simulation of years takes a while.
    package var progress: (StateSample) -> Void = { _ in }

    package init(_ configuration: Configuration) throws {
        self.configuration = configuration
        let nodes = max(configuration.nodes, 1)
        let network =
            switch configuration.scenario {
            case .fullPool, .pressure: Self.tightNetwork(for: nodes)
            case .years: "10.244.0.0/16"
            default: "10.0.0.0/8"
            }
        let settings = NetworkSettings(pool: try SubnetPool(network: IPv4Block(parsing: network), subnetLength: 24))
        cluster = SimulatedCluster(seed: configuration.seed, settings: settings)
        cluster.keepsEvents = false
        cluster.hasDoors = [.removal, .theft].contains(configuration.scenario)
        cluster.mutant = configuration.mutant
        if configuration.scenario == .years {
            cluster.lifetimes = .shortened(by: Self.speedUp)
            cluster.reclaimAfter = .seconds(1)
        }
        cluster.network.loss = configuration.loss
        cluster.network.duplication = configuration.duplication
        cluster.network.latency = configuration.latency
        random = SplitMix64(seed: Mixing.mix(configuration.seed))
        for _ in 0..<nodes { cluster.addNode() }
        cluster.network.links[nodes - 1] = configuration.link
        for index in (nodes - Int(Double(nodes) * configuration.metered))..<nodes { cluster.meter(index) }
        if configuration.scenario == .routers {
            buildSites()
            return
        }
        // The seeds, which are the first nodes, have public addresses.
        for index in (nodes - Int(Double(nodes) * configuration.translated))..<nodes {
            cluster.addSite([index], behind: .filtering, firstHost: 10 + UInt32(index % 4))
        }
    }

    /// A network with /24 subnets for at most three quarters of the nodes.
    private static func tightNetwork(for nodes: Int) -> String {
        var length = 22
        while length > 8, 1 << (24 - length + 1) <= nodes * 3 / 4 + 1 { length -= 1 }
        return "10.0.0.0/\(length)"
    }

    /// Whether some machines find no subnet.
    private var isFull: Bool { configuration.scenario == .fullPool || configuration.scenario == .pressure }

    /// How much longer a cluster with metered nodes may take to settle. A contact needs five minutes to declare such a
    /// node down, and the other metered nodes hear of it at their next check-in, up to two minutes later.
    var grace: Duration { configuration.metered > 0 ? .seconds(420) : .zero }

    var seeds: [Int] { Array(0..<min(3, configuration.nodes)) }

    package mutating func run() -> Report {
        begin()
        cluster.judgedFrom = cluster.now
        cluster.spread.audience = cluster.nodes.count(where: \.isRunning) - 1
        let began = (time: cluster.now, nodes: cluster.nodes.map { ($0.datagramsSent, $0.bytesSent) })
        let falseVerdicts = cluster.invariants.falseVerdicts
        play()
        let load = Report.Load(cluster, since: began.time, before: began.nodes)
        if configuration.scenario == .idle, configuration.translated > 0 {
            checkNAT(load, falseVerdicts: cluster.invariants.falseVerdicts - falseVerdicts)
        }
        end()
        return Report(self, load)
    }

    private mutating func begin() {
        guard !configuration.beginsSettled else {
            cluster.startSettled()
            cluster.run(for: .seconds(2))
            return
        }
        for index in cluster.nodes.indices { cluster.start(index, seeds: seeds) }
        let isFull = isFull
        let joined = cluster.run(for: .seconds(120), grain: .milliseconds(20)) {
            isFull ? $0.haveEqualTables && $0.seesAllAlive : $0.isConverged
        }
        if joined {
            joins.append(cluster.now.inSeconds)
            joinPackets = Double(cluster.datagrams) / Double(cluster.nodes.count)
        } else {
            cluster.invariants.broken("C1: no convergence after the start", at: cluster.now)
        }
        if configuration.scenario != .join { cluster.run(for: .seconds(5)) }
    }

    /// N1 and N2: expired NAT mappings cause no false failures, and little traffic.
    private mutating func checkNAT(_ load: Report.Load, falseVerdicts: Int) {
        if falseVerdicts > 0 { cluster.invariants.broken("N1: a live node was taken for dead", at: cluster.now) }
        if load.packetsPerSecond > Self.maxIdlePackets {
            cluster.invariants.broken("N2: an idle node sends \(load.packetsPerSecond) datagrams/s", at: cluster.now)
        }
    }

    /// Ends all faults, waits until nothing changes any more, and checks what must hold then.
    private mutating func end() {
        cluster.network.mend()
        cluster.network.loss = min(cluster.network.loss, 0.05)
        for index in cluster.nodes.indices where !cluster.nodes[index].isRunning && !cluster.nodes[index].isRetired {
            cluster.start(index, seeds: seeds)
        }
        let isFull = isFull
        let rested = cluster.run(for: .seconds(120) + grace, grain: .milliseconds(50)) {
            $0.haveEqualTables && $0.seesAllAlive && (isFull || $0.allHold) && $0.overlaps.isEmpty
        }
        if !rested { cluster.invariants.broken("C1: the cluster does not come to rest", at: cluster.now) }
        if cluster.spread.unfinished > 0, rested, configuration.scenario == .change {
            cluster.invariants.broken("a change has not reached everybody", at: cluster.now)
        }
        cluster.checkQuiescence()
    }

    /// Lets time pass, and pauses some nodes if the configuration says so.
    mutating func pass(_ span: Duration) {
        guard configuration.pauses || configuration.scenario == .pause else {
            cluster.run(for: span)
            return
        }
        let end = cluster.now + span
        while cluster.now < end {
            pauseSome()
            cluster.run(for: min(.milliseconds(500), end - cluster.now))
        }
    }

    /// Stops every tenth node for one to eight seconds, then lets it run for as long.
    private mutating func pauseSome() {
        for index in stride(from: 9, to: cluster.nodes.count, by: 10)
        where cluster.nodes[index].isRunning && !cluster.isPaused(index) {
            cluster.expectFailure(of: index)
            guard Int.random(in: 0..<9, using: &random) == 0 else { continue }
            cluster.pause(index, for: .milliseconds(Int.random(in: 1_000...8_000, using: &random)))
        }
    }

    /// Waits for a condition. If it does not become true in time, that is a violation.
    mutating func expect(
        _ what: String, within limit: Duration, grain: Duration = .milliseconds(10),
        _ condition: @escaping (SimulatedCluster) -> Bool
    ) -> Double? {
        let (began, limit) = (cluster.now, limit + grace)
        guard cluster.run(for: limit, grain: grain, until: condition) else {
            cluster.invariants.broken("C1: \(what): not within \(limit)", at: cluster.now)
            return nil
        }
        return (cluster.now - began).inSeconds
    }
}

extension Instant {
    var inSeconds: Double { (self - .zero).inSeconds }
}
