import Addressing
import LeaseLedger
import Testing

@testable import Dataplane
@testable import Routing

/// When the kernel is compared and repaired, tested without a kernel.
@Suite struct ReconcilerTests {
    /// A reconciler on virtual time. It counts how often each kind of work began.
    private struct Bench {
        var reconciler: Reconciler
        var situation: Reconciler.Situation
        var now = Instant(nanoseconds: 1 << 40)
        private(set) var effects: [Reconciler.Effect] = []

        static func subnet() throws -> IPv4Block { try IPv4Block(parsing: "10.244.7.0/24") }

        init() throws {
            situation = Reconciler.Situation(mayBegin: true, holding: .subnet(try Self.subnet()))
            reconciler = Reconciler(
                underlay: Underlay(
                    interfaceIndex: 2, name: "eth0", address: try AnyIPAddress(parsing: "192.0.2.1"), prefixLength: 24,
                    mtu: 1_500))
        }

        /// The number of effects that match. Clears all effects.
        mutating func count(_ isWanted: (Reconciler.Effect) -> Bool) -> Int {
            defer { effects.removeAll(where: isWanted) }
            return effects.count(where: isWanted)
        }

        mutating func reconciliations() -> Int { count { if case .reconcile = $0 { true } else { false } } }

        mutating func give(_ input: Reconciler.Input) { effects += reconciler.handle(input, situation, at: now) }

        mutating func finish(after span: Duration = .milliseconds(1), changes: Int = 0) {
            now = now + span
            var report = ReconcileReport()
            report.changesSent = changes
            give(.reconciled(.success(report), mayHaveMissed: false))
        }

        /// Applies a new plan, lets 100 ms pass, and ends the work that begins meanwhile.
        /// - Returns: the rules that were checked.
        mutating func change(to plan: FirewallPlan, outcome: Result<Bool, FirewallError> = .success(true))
            -> [FirewallPlan]
        {
            var checked: [FirewallPlan] = []
            situation.firewall = plan
            give(.planChanged)
            for _ in 0..<10 {
                while let effect = effects.popLast() {
                    if case .reconcile = effect { finish(after: .zero) }
                    guard case .keepRules(let rules) = effect else { continue }
                    checked.append(rules)
                    give(.rulesKept(FirewallReport(rules, outcome)))
                }
                run(for: .milliseconds(10))
            }
            return checked
        }

        /// The rules of a managed cluster in which each peer is in the group shops.
        func firewall(peers: UInt8, rules: [AllowRule] = []) throws -> FirewallPlan {
            let pool = try SubnetPool(network: IPv4Block(parsing: "10.244.0.0/16"))
            let configuration = DataplaneConfiguration(
                settings: NetworkSettings(pool: pool), vtepMAC: MACAddress(locallyAdministered: 1))
            var input = PlanInput(configuration, underlay: reconciler.underlay, peers: [])
            var policy = AccessPolicy(rules: rules)
            for number in 1...peers {
                let (node, address) = (NodeID(bits: UInt128(number)), try AnyIPAddress(parsing: "192.0.2.\(number)"))
                input.members.append(Ingress.Member(nodeID: node, addresses: [address], prefixes: []))
                policy.groups[node] = ["shops"]
            }
            var plan = FirewallPlan(
                masquerades: false, runtimes: RuntimeRules(network: pool.network, devices: []), keepsRuntimes: true)
            plan.enforce(AccessRules(AccessPlan(policy, own: NodeID(bits: 0), input), configuration, probePort: 8473))
            return plan
        }

        /// Lets time pass and ticks at each deadline.
        mutating func run(for span: Duration) {
            let end = now + span
            while let next = reconciler.nextDeadline, next <= end {
                now = max(now, next)
                give(.tick)
            }
            now = end
        }
    }

    @Test func `the first change is applied at once, and many changes during that cause one reconciliation`() throws {
        var bench = try Bench()
        bench.give(.planChanged)
        #expect(bench.reconciliations() == 1)
        for _ in 0..<1_000 { bench.give(.planChanged) }
        #expect(bench.reconciliations() == 0)
        bench.finish()
        bench.run(for: .milliseconds(50))
        #expect(bench.reconciliations() == 1)
        bench.finish()
        bench.run(for: .seconds(60))
        #expect(bench.reconciliations() == 0)
    }

    @Test func `nothing changes before the node is allowed to change the kernel`() throws {
        var bench = try Bench()
        bench.situation.mayBegin = false
        bench.give(.planChanged)
        bench.give(.audit(includingRules: true))
        bench.run(for: .seconds(60))
        #expect(bench.reconciliations() == 0)
        bench.situation.mayBegin = true
        bench.give(.planChanged)
        #expect(bench.reconciliations() == 1)
    }

    @Test func `failed work is retried less and less often`() throws {
        var bench = try Bench()
        bench.give(.planChanged)
        var tries = 0
        let start = bench.now
        while bench.now - start < .seconds(60) {
            tries += bench.reconciliations()
            bench.give(.reconciled(.failure(.notPermitted), mayHaveMissed: false))
            guard let next = bench.reconciler.nextDeadline else { break }
            bench.run(for: max(next - bench.now, .milliseconds(1)))
        }
        // 0.25, 0.5, 1 … 32 s, and 32 again.
        #expect((7...9).contains(tries), "\(tries)")
        #expect(bench.count { if case .notify(.failed) = $0 { true } else { false } } == 1)
        #expect(bench.reconciler.problem != nil)
    }

    @Test func `the kernel is polled for as long as a moved endpoint can be drawn back`() throws {
        var bench = try Bench()
        bench.give(.planChanged)
        let start = bench.now
        var polls: [Duration] = []
        while bench.reconciliations() > 0, polls.count < 100 {
            var report = ReconcileReport()
            report.hasMovedEndpoints = polls.isEmpty
            report.isWatchingEndpoints = bench.now - start < .seconds(3)
            polls.append(bench.now - start)
            bench.give(.reconciled(.success(report), mayHaveMissed: false))
            if let next = bench.reconciler.nextDeadline { bench.run(for: next - bench.now) }
        }
        #expect(polls == [0, 20, 60, 140, 300, 620, 1_260, 2_540, 5_100].map { .milliseconds($0) })
    }

    @Test func `foreign changes are reverted at once, unless they never stop`() throws {
        var bench = try Bench()
        bench.give(.planChanged)
        bench.finish()
        _ = bench.reconciliations()
        bench.run(for: .seconds(1))
        bench.give(.kernelChanged(mayBeInFront: false))
        #expect(bench.reconciliations() == 1)
        bench.finish(changes: 1)
        #expect(bench.count { if case .notify(.repaired(1)) = $0 { true } else { false } } == 1)
        // Each of their changes costs 10 ms of work, for a minute.
        var repairs = 0
        for _ in 0..<6_000 {
            bench.run(for: .milliseconds(10))
            bench.give(.kernelChanged(mayBeInFront: false))
            guard bench.reconciliations() > 0 else { continue }
            repairs += 1
            bench.finish(after: .milliseconds(10), changes: 1)
        }
        #expect((60...500).contains(repairs), "\(repairs)")
        #expect((1...2).contains(bench.count { if case .notify(.repairsSlowed) = $0 { true } else { false } }))
        // At most once a second.
        #expect(bench.count { if case .notify(.repaired) = $0 { true } else { false } } <= 122)
    }

    @Test func `slow checks that find nothing blame no other program`() throws {
        var bench = try Bench()
        bench.give(.planChanged)
        bench.finish()
        _ = bench.reconciliations()
        var checks = 0
        for _ in 0..<600 {
            bench.run(for: .milliseconds(100))
            bench.give(.kernelChanged(mayBeInFront: false))
            guard bench.reconciliations() > 0 else { continue }
            checks += 1
            bench.finish(after: .milliseconds(500), changes: 0)
        }
        #expect((2...300).contains(checks), "the budget must slow them")
        #expect(bench.count { if case .notify(.repairsSlowed) = $0 { true } else { false } } == 0)
    }

    @Test func `a restart removes no route before the node knows its subnet`() throws {
        var bench = try Bench()
        bench.situation.holding = .undecided
        bench.give(.planChanged)
        bench.give(.audit(includingRules: false))
        bench.run(for: .seconds(60))
        #expect(bench.reconciliations() == 0)
        bench.situation.holding = .none(isWanted: true)
        bench.give(.planChanged)
        #expect(bench.reconciliations() == 1)
        bench.finish()
        // From then on it routes to its peers also while it looks for another subnet.
        bench.situation.holding = .undecided
        bench.give(.planChanged)
        bench.run(for: .seconds(1))
        #expect(bench.reconciliations() == 1)
    }

    @Test func `a node is ready when its lease is routed and published to container runtimes`() throws {
        var bench = try Bench()
        let subnet = try Bench.subnet()
        bench.give(.planChanged)
        bench.finish()
        #expect(bench.count { if case .publishLease(subnet, _) = $0 { true } else { false } } == 1)
        #expect(!bench.reconciler.isReady, "the file is not written yet")
        bench.give(.leasePublished(subnet, problem: nil))
        #expect(bench.count { if case .ready = $0 { true } else { false } } == 1)
        bench.give(.audit(includingRules: true))
        #expect(bench.count { if case .ready = $0 { true } else { false } } == 0)
    }

    @Test func `subnet.env is written again at each reconciliation until that succeeds, and reported once`() throws {
        var bench = try Bench()
        bench.give(.planChanged)
        bench.finish()
        for _ in 0..<5 {
            #expect(bench.count { if case .publishLease = $0 { true } else { false } } == 1)
            bench.give(.leasePublished(nil, problem: "read-only"))
            #expect(!bench.reconciler.isReady)
            bench.run(for: .seconds(30))
            bench.give(.audit(includingRules: false))
            bench.finish()
        }
        #expect(bench.count { if case .notify(.leaseNotPublished) = $0 { true } else { false } } == 1)
        bench.give(.leasePublished(try Bench.subnet(), problem: nil))
        #expect(bench.reconciler.isReady)
    }

    @Test func `subnet.env is removed when the node holds no subnet, but not while it claims another`() throws {
        var bench = try Bench()
        func withdrawals(_ bench: inout Bench) -> Int {
            bench.give(.planChanged)
            bench.run(for: .seconds(1))
            bench.finish()
            return bench.count { if case .withdrawLease = $0 { true } else { false } }
        }
        #expect(withdrawals(&bench) == 0)
        bench.situation.holding = .undecided
        #expect(withdrawals(&bench) == 0)
        for isWanted in [true, false] {
            bench.situation.holding = .none(isWanted: isWanted)
            #expect(withdrawals(&bench) == 1)
        }
    }

    @Test func `a node that wants no subnet is ready once its routes are in place`() throws {
        var bench = try Bench()
        bench.situation.holding = .none(isWanted: false)
        bench.give(.planChanged)
        #expect(!bench.reconciler.isReady)
        bench.finish()
        #expect(bench.reconciler.isReady)
    }

    @Test func `only one selection of the underlay runs at a time, and it is repeated if something changed meanwhile`()
        throws
    {
        var bench = try Bench()
        func selections(_ bench: inout Bench) -> Int {
            bench.count { if case .selectUnderlay = $0 { true } else { false } }
        }
        for _ in 0..<3 { bench.give(.networkChanged) }
        #expect(selections(&bench) == 1)
        var moved = bench.reconciler.underlay
        moved.name = "eth1"
        bench.give(.underlaySelected(.success(moved)))
        #expect(bench.count { if case .useUnderlay = $0 { true } else { false } } == 1)
        #expect(selections(&bench) == 1 && bench.reconciliations() == 1)
        bench.give(.underlaySelected(.success(moved)))
        #expect(selections(&bench) == 0 && bench.reconciliations() == 0)
    }

    @Test func `a container's link starts only the search for the first container, also during a search`() throws {
        var bench = try Bench()
        func searches(_ bench: inout Bench) -> Int {
            bench.count { if case .searchContainers = $0 { true } else { false } }
        }
        bench.situation.awaitsContainers = true
        for _ in 0..<3 { bench.give(.containersChanged) }
        #expect(searches(&bench) == 1)
        bench.give(.containersSearched(hasFound: false))
        #expect(searches(&bench) == 1)
        bench.give(.containersChanged)
        bench.give(.containersSearched(hasFound: true))
        bench.situation.awaitsContainers = false
        bench.give(.containersChanged)
        #expect(bench.effects.isEmpty)
    }

    @Test(arguments: [true, false])
    func `the first routes wait for the filter, but not for a tool that hangs`(hangs: Bool) throws {
        var bench = try Bench()
        let pool = try SubnetPool(network: IPv4Block(parsing: "10.244.0.0/16"))
        var plan = FirewallPlan(
            masquerades: false, runtimes: RuntimeRules(network: pool.network, devices: []), keepsRuntimes: true)
        plan.filter = PacketFilter(
            DataplaneConfiguration(settings: NetworkSettings(pool: pool), vtepMAC: MACAddress(locallyAdministered: 1)))
        bench.situation.firewall = plan
        bench.give(.planChanged)
        bench.run(for: .seconds(4))
        #expect(bench.reconciliations() == 0)
        if hangs { bench.run(for: .seconds(1)) } else { bench.give(.rulesKept(FirewallReport(plan, .success(true)))) }
        #expect(bench.reconciliations() == 1)
        #expect(bench.reconciler.nextDeadline == nil)
    }

    @Test(arguments: [true, false])
    func `WireGuard's device comes after the rules that give it gossip's port`(areKept: Bool) throws {
        var bench = try Bench()
        let runtimes = RuntimeRules(network: try IPv4Block(parsing: "10.244.0.0/16"), devices: ["flannel-wg"])
        let plan = FirewallPlan(
            masquerades: false, runtimes: runtimes, keepsRuntimes: true, sharedPort: .init(8473, wireGuard: 51_820))
        bench.situation.firewall = plan
        for _ in 0..<2 { bench.give(.planChanged) }
        #expect(bench.reconciliations() == 0)
        bench.give(.rulesKept(FirewallReport(plan, areKept ? .success(true) : .failure(.refused("nft", "no")))))
        #expect(bench.reconciliations() == 1)
    }

    @Test func `the first rules are placed beside the routes, and tried again five times if that fails`() throws {
        var bench = try Bench()
        let runtimes = RuntimeRules(network: try IPv4Block(parsing: "10.244.0.0/16"), devices: ["flannel.1"])
        let plan = FirewallPlan(masquerades: false, runtimes: runtimes, keepsRuntimes: true)
        bench.situation.firewall = plan
        bench.give(.planChanged)
        #expect(bench.reconciliations() == 1)
        for attempt in 0...6 {
            #expect(bench.count { if case .keepRules = $0 { true } else { false } } == (attempt < 6 ? 1 : 0))
            bench.give(.rulesKept(FirewallReport(plan, .failure(.refused("firewall-cmd", "not running")))))
            bench.run(for: .seconds(16))
        }
    }

    @Test func `firewall rules that another program keeps removing are restored once a second`() throws {
        var bench = try Bench()
        let runtimes = RuntimeRules(
            network: try IPv4Block(parsing: "10.244.0.0/16"), ownSubnet: try IPv4Block(parsing: "10.244.7.0/24"),
            devices: ["flannel.1"], ports: [8473], underlay: "eth0")
        let plan = FirewallPlan(masquerades: true, runtimes: runtimes, keepsRuntimes: true)
        bench.situation.firewall = plan
        var kept = 0
        for _ in 0..<600 {
            bench.give(.rulesChanged)
            bench.run(for: .milliseconds(100))
            guard bench.count({ if case .keepRules = $0 { true } else { false } }) > 0 else { continue }
            kept += 1
            bench.give(.rulesKept(FirewallReport(plan, .success(true))))
        }
        #expect((60...110).contains(kept), "\(kept)")
    }

    @Test func `ten joins a second change the allow rules once a second, and the last one is applied`() throws {
        var bench = try Bench()
        _ = bench.change(to: try bench.firewall(peers: 1))
        let second = try bench.firewall(peers: 2)
        #expect(bench.change(to: second) == [second])
        var checked: [FirewallPlan] = []
        for peers in UInt8(3)...41 { checked += bench.change(to: try bench.firewall(peers: peers)) }
        let last = try bench.firewall(peers: 41)
        for _ in 0..<20 { checked += bench.change(to: last) }
        #expect((4...5).contains(checked.count))
        #expect(checked.last == last)
    }

    @Test(arguments: [true, false])
    func `a new allow rule or a lost group does not wait for a batch of joins`(isRule: Bool) throws {
        var bench = try Bench()
        for peers in UInt8(1)...3 { _ = bench.change(to: try bench.firewall(peers: peers)) }
        let rule = AllowRule(from: .group("shops"), to: .all)
        let plan = try isRule ? bench.firewall(peers: 3, rules: [rule]) : bench.firewall(peers: 1)
        #expect(bench.change(to: plan) == [plan])
    }

    @Test func `a repair does not wait for a batch of joins, and does not end it early`() throws {
        var bench = try Bench()
        for peers in UInt8(1)...3 { _ = bench.change(to: try bench.firewall(peers: peers)) }
        let (applied, waiting) = (try bench.firewall(peers: 2), try bench.firewall(peers: 3))
        bench.give(.rulesChanged)
        #expect(bench.count { if case .keepRules(applied) = $0 { true } else { false } } == 1)
        bench.give(.rulesKept(FirewallReport(applied, .success(true))))
        #expect(bench.change(to: waiting) == [])
        #expect(Set((0..<10).flatMap { _ in bench.change(to: waiting) }) == [waiting])
    }

    @Test func `peers' changes do not try rules again that have failed`() throws {
        var bench = try Bench()
        let runtimes = RuntimeRules(network: try IPv4Block(parsing: "10.244.0.0/16"), devices: ["flannel.1"])
        var plan = FirewallPlan(masquerades: false, runtimes: runtimes, keepsRuntimes: true)
        let failure = Result<Bool, FirewallError>.failure(.refused("nft", "no"))
        for _ in 0..<400 { _ = bench.change(to: plan, outcome: failure) }
        for _ in 0..<100 { #expect(bench.change(to: plan, outcome: failure) == []) }
        plan.masquerades = true
        #expect(bench.change(to: plan) == [plan])
    }

    @Test func `queries for names are diverted while no route can be set, and their failure fails nothing else`() throws
    {
        var bench = try Bench()
        var plan = try bench.firewall(peers: 1)
        _ = bench.change(to: plan)
        let pool = try SubnetPool(network: IPv4Block(parsing: "10.244.0.0/16"))
        let configuration = DataplaneConfiguration(
            settings: NetworkSettings(pool: pool), vtepMAC: MACAddress(locallyAdministered: 1))
        plan.names = NameDiversion(
            configuration, suffix: "felt.internal", port: 8453, underlay: bench.reconciler.underlay)
        bench.situation.firewall = plan
        bench.give(.planChanged)
        bench.give(.reconciled(.failure(.notPermitted), mayHaveMissed: false))
        #expect(bench.count { if case .keepRules(plan) = $0 { true } else { false } } == 1)
        var report = FirewallReport(plan, .success(false))
        report.namesProblem = "the kernel lacks nft_redir"
        bench.give(.rulesKept(report))
        #expect(bench.count { if case .notify(.namesNotDiverted) = $0 { true } else { false } } == 1)
        #expect(bench.reconciler.rulesProblem == nil)
    }

    @Test func `the kernel is read after its notifications and at an audit, and not for a changed plan`() throws {
        var bench = try Bench()
        let steps: [(Reconciler.Input, Reconciler.Depth)] = [
            (.planChanged, .allRoutes), (.planChanged, .changes), (.kernelChanged(mayBeInFront: false), .ownEntries),
            (.planChanged, .changes), (.audit(includingRules: false), .allRoutes),
        ]
        for (input, depth) in steps {
            bench.give(input)
            #expect(bench.count { if case .reconcile(depth) = $0 { true } else { false } } == 1)
            bench.finish()
            bench.run(for: .seconds(1))
        }
    }
}
