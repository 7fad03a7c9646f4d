internal import ControlAPI
internal import Glibc
import Testing

/// What one daemon has done, according to strace.
private struct Cost: CustomStringConvertible {
    var processes = 0
    /// Netlink dumps of nftables' tables, chains, rules or sets.
    var rulesetDumps = 0
    /// Netlink dumps of links, addresses, routes or neighbours.
    var routingDumps = 0
    /// Gossip and probes, beyond what an idle node may send meanwhile.
    var datagrams = 0

    func isWithin(_ limit: Cost) -> Bool {
        processes <= limit.processes && rulesetDumps <= limit.rulesetDumps && routingDumps <= limit.routingDumps
            && datagrams <= limit.datagrams
    }

    var description: String {
        "\(processes) processes, \(rulesetDumps) + \(routingDumps) dumps, \(datagrams) datagrams"
    }
}

/// A cluster in which strace follows one node, while things happen to its peers.
private struct WatchedCluster {
    enum Event: CaseIterable { case join, newAddress, suspicion, comeback }

    let lab: Lab
    var watched: Node { lab.nodes[1] }
    private var peer: Node { lab.nodes[2] }
    private var trace: String { "\(lab.folder)/trace" }

    /// An idle node pings once a second, and answers about as often.
    private static let idleDatagramsPerSecond: Int64 = 3

    init() async throws {
        lab = try Lab(nodes: 4)
        // -D makes the tracer the child, so that signals reach feltd itself.
        watched.wrapper = ["strace", "-D", "-f", "-qq", "-e", "trace=execve,sendto,sendmsg", "-o", trace]
        try await lab.startCluster()
    }

    /// Waits until the watched node has started no process for two seconds.
    func settle() async throws {
        for _ in 0..<20 {
            if try await cost(of: {}).processes == 0 { return }
        }
        throw LabError("\(watched.name) keeps starting processes")
    }

    /// Counts from the start of `cause` until two seconds after its end.
    func cost(of cause: () async throws -> Void) async throws -> Cost {
        let (known, start) = (try calls().count, ContinuousClock.now)
        try await cause()
        try await Task.sleep(for: .seconds(2))
        let new = try calls().dropFirst(known)
        let idle = Int((ContinuousClock.now - start).components.seconds * Self.idleDatagramsPerSecond)
        let dumps = new.filter { $0.contains("NLM_F_DUMP") }
        return Cost(
            processes: Set(new.filter { $0.contains("execve(") }.map { $0.prefix { $0 != " " } }).count,
            rulesetDumps: dumps.count { $0.contains("NFNL_SUBSYS_NFTABLES") },
            routingDumps: dumps.count { $0.contains("RTM_GET") },
            datagrams: max(0, new.count { $0.contains("htons(8473)") } - idle))
    }

    private func calls() throws -> [Substring] {
        try Command.mustRun(["grep", "-E", "execve|NLM_F_DUMP|htons", trace]).output.split(separator: "\n")
    }

    /// Causes each event once.
    /// - Parameter invitation: the token for the machine that joins. Nil in an open cluster.
    func costs(invitation: String?) async throws -> [Event: Cost] {
        let newcomer = try invitation == nil ? lab.addNode() : lab.addNode(token: invitation)
        if invitation == nil { newcomer.options.join = [lab.nodes[0].address] }
        try await settle()
        var costs: [Event: Cost] = [:]
        costs[.join] = try await cost {
            try await newcomer.bringUp()
            try await waitAdmitted(newcomer.address)
        }
        try await settle()
        costs[.newAddress] = try await cost {
            let former = peer.address
            try peer.changeAddress(to: "192.168.50.\(100 + newcomer.index)")
            try await waitAdmitted(peer.address, insteadOf: former)
        }
        try await settle()
        let process = try #require(peer.daemon).pid
        costs[.suspicion] = try await cost {
            kill(process, SIGSTOP)
            try await waitPeer(is: "unreachable")
        }
        costs[.comeback] = try await cost {
            kill(process, SIGCONT)
            try await waitPeer(is: "alive")
        }
        return costs
    }

    /// Waits until the watched node's filter has the address.
    func waitAdmitted(_ address: String, insteadOf former: String? = nil) async throws {
        try await waitUntil("\(address) is admitted", watched.namespace.run("nft", "list set ip felt sources")) { set in
            let words = set.output.split { $0.isWhitespace || $0 == "," }.map(String.init)
            return words.contains(address) && !words.contains { $0 == former }
        }
    }

    private func waitPeer(is liveness: String) async throws {
        try await waitUntil("\(peer.name) is \(liveness)", watched.leasectl.members()) { members in
            members.contains { $0.node == peer.name && $0.liveness == liveness }
        }
    }

    /// The daemon's audit may add its dumps to any event, and a busy machine may add repetitions. So an event gets five
    /// attempts to keep its limit, but none may start too many processes.
    func expectCosts(within limits: [Event: Cost], invite: () throws -> String? = { nil }) async throws {
        var tooHigh: [Event: [Cost]] = limits.mapValues { _ in [] }
        for _ in 0..<5 where !tooHigh.isEmpty {
            for (event, cost) in try await costs(invitation: invite()) {
                let limit = try #require(limits[event])
                print("\(event): \(cost)")
                #expect(cost.processes <= limit.processes, "\(event)")
                if cost.isWithin(limit) { tooHigh[event] = nil } else { tooHigh[event]?.append(cost) }
            }
        }
        #expect(tooHigh.isEmpty)
    }
}

extension Integration {
    /// Every node pays for every peer's change. These tests count the work, and time nothing.
    @Suite(.serialized) struct ChangeCostTests {
        /// A peer's liveness costs one dump, of the machine's addresses.
        private let liveness = Cost(routingDumps: 3, datagrams: 70)
        /// feltd does not read the entries back that it has changed.
        private let entries = Cost(routingDumps: 6, datagrams: 50)

        @Test func `in an open cluster, a peer's change starts no process and reads no ruleset`() async throws {
            let cluster = try await WatchedCluster()
            try await cluster.expectCosts(
                within: [.join: entries, .newAddress: entries, .suspicion: liveness, .comeback: liveness])

            // Another program's change of the same set is still repaired, which also shows that the counting works.
            let repair = try await cluster.cost {
                try cluster.watched.namespace.run("nft", "flush set ip felt sources")
                try await cluster.waitAdmitted(cluster.lab.nodes[0].address)
            }
            #expect(repair.rulesetDumps > 0)
            #expect(repair.routingDumps > 0)
            try cluster.watched.namespace.run("nft", "add element ip felt sources { 192.0.2.77 }")
            try await cluster.waitAdmitted(cluster.lab.nodes[0].address, insteadOf: "192.0.2.77")
            let reload = try await cluster.cost {
                try cluster.watched.namespace.run("nft", "flush ruleset")
                try await cluster.waitAdmitted(cluster.lab.nodes[0].address)
            }
            #expect(reload.processes > 0)
        }

        @Test func `with allow rules, only a join or a new address runs nft, a few times`() async throws {
            let cluster = try await WatchedCluster()
            let admin = cluster.lab.nodes[0].leasectl
            try await cluster.lab.enableRoster()
            try admin.must("allow", "all", "all", "tcp/7000", "--wait", "--timeout", "50s")
            try admin.must("allow", "all", "all", "--remove", "--wait", "--timeout", "50s")
            // One check writes the table of allow rules, and up to two follow the notifications of that. A check takes
            // about 27 dumps of the ruleset, and 16 of the routing tables.
            let reload = Cost(processes: 6, rulesetDumps: 85, routingDumps: 50, datagrams: 100)
            // A join takes a fourth check if the admin lists the newcomer after the others have ended.
            let join = Cost(processes: 6, rulesetDumps: 112, routingDumps: 66, datagrams: 100)
            try await cluster.expectCosts(
                within: [.join: join, .newAddress: reload, .suspicion: liveness, .comeback: liveness]
            ) { try admin.changeRoster("invite", "--wait").token }
        }
    }
}
