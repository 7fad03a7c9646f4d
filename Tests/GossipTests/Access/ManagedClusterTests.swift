import Addressing
import LeaseLedger
import Simulation
import TestSeed
import Testing

@testable import Access
@testable import Gossip

extension SimulatedCluster {
    /// Node 0 is the admin.
    fileprivate static func managed(
        _ count: Int, seed: UInt64 = testSeed, lifetimes: Lifetimes = Lifetimes(),
        before: (inout SimulatedCluster) -> Void = { _ in }
    ) throws
        -> SimulatedCluster
    {
        let pool = try SubnetPool(network: IPv4Block(parsing: "10.244.0.0/16"), subnetLength: 24)
        var cluster = SimulatedCluster(seed: seed, settings: NetworkSettings(pool: pool))
        cluster.hasDoors = true
        cluster.lifetimes = lifetimes
        for _ in 0..<count { cluster.start(cluster.addNode(), seeds: [0]) }
        cluster.run(for: .seconds(10))
        before(&cluster)
        try cluster.change(.enable(recoverySeed: recoverySeed), on: 0)
        cluster.agree()
        return cluster
    }

    fileprivate mutating func agree(sourceLocation: SourceLocation = #_sourceLocation) {
        run(for: .seconds(3))
        let agrees = run(for: .seconds(60)) { $0.isConverged && $0.haveEqualRosters }
        #expect(agrees, sourceLocation: sourceLocation)
    }

    fileprivate func nodeID(at index: Int) -> NodeID { nodes[index].identity.nodeID }
    fileprivate func records(at index: Int) -> RecordTable { nodes[index].gossip?.ledger?.table ?? RecordTable() }
    fileprivate func refusal(of index: Int) -> Refusal.Reason? { nodes[index].gossip?.access?.refusal(at: now)?.reason }

    /// Gives a node a message under the current key, in any member's name.
    fileprivate mutating func slip(_ message: GossipMessage, as sender: Int, to index: Int, counter: UInt64) {
        let identity = nodes[sender].gossip
        let header = DatagramHeader(
            clusterID: 1, sender: nodeID(at: sender), incarnation: (identity?.incarnation ?? 0) + 1, runNonce: 1,
            counter: counter)
        give(
            .datagram(Datagram(header: header, messages: [message]).encoded(), from: nodes[sender].endpoint), to: index)
    }
}

@Suite struct ManagedClusterTests {
    private func theft(_ mutant: AccessMutant?) throws -> [String] {
        var configuration = Experiment.Configuration()
        configuration.scenario = .theft
        configuration.nodes = 6
        configuration.seed = testSeed
        configuration.span = .seconds(1)
        configuration.mutant = mutant
        var experiment = try Experiment(configuration)
        return experiment.run().violations
    }

    @Test func `a thief gains nothing from machines that were off or cut off`() throws { #expect(try theft(nil) == []) }

    @Test(arguments: [AccessMutant.trustsVoucher, .trustsKnock, .trustsRoster, .trustsAppointment])
    func `the simulated thief finds a missing check`(mutant: AccessMutant) throws { #expect(try theft(mutant) != []) }

    @Test func `a machine that was off while access was enabled returns by itself`() throws {
        var cluster = try SimulatedCluster.managed(3) { $0.kill(2, power: true) }
        cluster.kill(0, power: true)
        cluster.start(2, seeds: [])
        cluster.agree()
        #expect(cluster.roster(of: 2)?.machines.count == 3)
    }

    @Test func `a machine that missed the roster drops a ban of the admin, and the stranger that sent it`() throws {
        var cluster = try SimulatedCluster.managed(3) { $0.kill(2, power: true) }
        cluster.network.isConnected = { ($0 < 2) == ($1 < 2) }
        cluster.start(2, seeds: [])
        let stranger = cluster.addNode()
        cluster.start(stranger, seeds: [2])
        cluster.run(for: .seconds(10))
        cluster.give(.ledger(.ban(cluster.nodeID(at: 0))), to: stranger)
        cluster.run(for: .seconds(5))
        #expect(cluster.records(at: 2).isBanned(cluster.nodeID(at: 0)))
        cluster.network.mend()
        cluster.run(for: .seconds(30))
        #expect(cluster.refusal(of: stranger) == .notInvited)
        cluster.kill(stranger, power: true)
        cluster.agree()
        #expect(cluster.records(at: 2).count == 3)
    }

    @Test func `bans and revocations from before stay in force`() throws {
        var cluster = try SimulatedCluster.managed(4) { cluster in
            for index in [2, 3] { cluster.kill(index, power: true) }
            cluster.give(.ledger(.ban(cluster.nodeID(at: 2))), to: 1)
            cluster.give(.ledger(.revoke(cluster.nodeID(at: 3), forget: false)), to: 1)
            cluster.run(for: .seconds(5))
        }
        for index in [0, 1] { #expect(cluster.records(at: index).standingClaim(of: cluster.nodeID(at: 3)) == nil) }
        cluster.start(2, seeds: [0])
        cluster.run(for: .seconds(10))
        #expect(cluster.refusal(of: 2) == .removed && cluster.records(at: 1)[cluster.nodeID(at: 2)] == nil)
    }

    @Test func `without the admin, an invitation admits as many machines as it says, and only until it expires`() throws
    {
        var cluster = try SimulatedCluster.managed(3)
        let (once, brief) = (
            try cluster.invite(on: 0, groups: ["shops"]), try cluster.invite(on: 0, uses: 9, validFor: .seconds(60))
        )
        cluster.agree()
        cluster.kill(0, power: true)
        let (first, early) = (cluster.join(with: once, seeds: [0, 1]), cluster.join(with: brief, seeds: [2]))
        cluster.agree()
        #expect(cluster.records(at: 2).policy?.groups == [cluster.nodeID(at: first): ["shops"]])
        cluster.run(for: .seconds(60))
        let (second, late) = (cluster.join(with: once, seeds: [2]), cluster.join(with: brief, seeds: [1]))
        cluster.kill(early, power: true)
        cluster.start(early, seeds: [])
        cluster.run(for: .seconds(5))
        #expect(cluster.refusal(of: second) == .spent && cluster.refusal(of: late) == .expired)
        #expect(cluster.nodes[second].gossip?.access?.keys == [] && cluster.nodes[late].gossip?.access?.keys == [])
        cluster.start(0, seeds: [])
        cluster.run(for: .seconds(60))
        #expect(cluster.roster(of: early)?.machines.count == 5)
        #expect(cluster.roster(of: first)?.invitations.map(\.state) == [.spent, .expired])
    }

    @Test func `an admin that is cut off does not close an invitation that was used in time`() throws {
        var cluster = try SimulatedCluster.managed(3)
        let seed = try cluster.invite(on: 0, uses: 2, validFor: .seconds(60))
        cluster.agree()
        cluster.network.isConnected = { $0 != 0 && $1 != 0 }
        let newcomer = cluster.join(with: seed, seeds: [1])
        cluster.run(for: .seconds(600))
        cluster.network.mend()
        cluster.run(for: .seconds(90))
        #expect(cluster.roster(of: 1)?.machines[cluster.nodeID(at: newcomer)] != nil)
        #expect(cluster.roster(of: 1)?.invitations.map(\.state) == [.expired])
    }

    @Test func `machines that share one use across a partition wait for approval`() throws {
        var cluster = try SimulatedCluster.managed(3)
        let seed = try cluster.invite(on: 0)
        cluster.agree()
        cluster.kill(0, power: true)
        cluster.network.isConnected = { $0 % 2 == $1 % 2 }
        let (one, other) = (cluster.join(with: seed, seeds: [1]), cluster.join(with: seed, seeds: [2]))
        cluster.run(for: .seconds(10))
        cluster.network.mend()
        cluster.agree()
        cluster.start(0, seeds: [])
        cluster.run(for: .seconds(30))
        #expect(cluster.records(at: 1).count == 3 && cluster.nodes[0].gossip?.access?.waiting.count == 2)
        try cluster.change(.approve(cluster.nodeID(at: one)), on: 0)
        cluster.run(for: .seconds(30))
        #expect(cluster.refusal(of: one) == nil && cluster.refusal(of: other) == .overused)
        #expect(cluster.records(at: 2)[cluster.nodeID(at: one)] != nil && cluster.records(at: 2).count == 4)
    }

    @Test func `a receiver obeys only commands that the admin has signed for it`() throws {
        var cluster = try SimulatedCluster.managed(3)
        let instance = try #require(cluster.nodes[2].gossip?.ledger?.own.version.runNonce)
        func command(by signer: Int, for target: Int) -> GossipMessage {
            var signed = SignedCommand(command: .release, dryRun: false, number: 1, instance: instance)
            signed.signature = cluster.nodes[signer].identity.sign(signed.signedBytes(for: cluster.nodeID(at: target)))
            return .signedCommand(signed)
        }
        let genuine = command(by: 0, for: 2)
        let forged = [
            .request(.command(.release, dryRun: false), number: 1, instance: instance), command(by: 1, for: 2),
            command(by: 0, for: 1),
        ]
        for (number, message) in forged.enumerated() {
            for sender in [0, 1] { cluster.slip(message, as: sender, to: 2, counter: UInt64(number + 1)) }
        }
        #expect(cluster.nodes[2].claim != nil)
        cluster.slip(genuine, as: 0, to: 2, counter: 9)
        #expect(cluster.nodes[2].claim == nil)
    }

    @Test func `a member cannot ban, revoke or outbid another`() throws {
        var cluster = try SimulatedCluster.managed(3)
        let (victim, claim) = (cluster.nodeID(at: 1), try #require(cluster.nodes[1].claim))
        var keys = Set(cluster.nodes[2].gossip?.access?.keys ?? [])
        cluster.kill(2, power: true)
        for index in [0, 1] {
            cluster.attack(
                index, by: Thief(cluster.nodes[2].identity, invitationSeed: nil), knowing: &keys, victim: victim)
        }
        cluster.run(for: .seconds(10))
        for table in [0, 1].map(cluster.records) {
            #expect(table[cluster.nodeID(at: 2)]?.claim?.subnet == claim.subnet, "the member's own record counts")
            #expect(
                table.destination(of: claim.subnet)?.nodeID == victim && table.revocations.isEmpty && table.count == 3)
        }
        #expect(cluster.nodes[1].claim?.epoch == claim.epoch)
    }

    @Test func `an admin with a restored disk undoes no removal`() throws {
        var cluster = try SimulatedCluster.managed(4)
        let backup = cluster.disk(of: 0)
        try cluster.change(.remove(cluster.nodeID(at: 3)), on: 0)
        cluster.run(for: .seconds(5))
        cluster.kill(0, power: true)
        cluster.setDisk(0, backup)
        cluster.network.isConnected = { ($0 % 3 == 0) == ($1 % 3 == 0) }
        cluster.start(0, seeds: [])
        for port: UInt16 in 1...5 {
            try cluster.change(.allow(AllowRule(from: .all, to: .all, services: [.tcp(port...port)])), on: 0)
        }
        cluster.run(for: .seconds(5))
        cluster.network.mend()
        let hasReturned = cluster.run(for: .seconds(40)) { $0.records(at: 1)[$0.nodeID(at: 3)] != nil }
        #expect(!hasReturned && cluster.refusal(of: 3) == .removed)
        cluster.kill(3, power: true)
        cluster.agree()
        #expect(cluster.roster(of: 1)?.rules.count == 6)
    }

    @Test func `a recovery brings back the machines that a stolen admin has removed`() throws {
        var cluster = try SimulatedCluster.managed(4)
        for index in [1, 2] { try cluster.change(.remove(cluster.nodeID(at: index)), on: 0) }
        cluster.run(for: .seconds(10))
        #expect(throws: AccessError.wrongRecoveryCode) {
            try cluster.change(.recover(recoverySeed: Thief.ownKey, removing: nil), on: 1)
        }
        try cluster.change(
            .recover(recoverySeed: SimulatedCluster.recoverySeed, removing: cluster.nodeID(at: 0)), on: 1)
        cluster.run(for: .seconds(30))
        #expect(cluster.refusal(of: 0) == .removed)
        cluster.kill(0, power: true)
        cluster.agree()
        #expect(cluster.records(at: 3).count == 3)
    }

    @Test func `a recovery ends a revocation with which a stolen admin has hidden a machine`() throws {
        var cluster = try SimulatedCluster.managed(3)
        let (stolen, victim) = (cluster.nodes[0].identity, cluster.nodeID(at: 2))
        for index in [0, 2] { cluster.kill(index, power: true) }
        let hiding = SignedRevocation(
            Revocation(nodeID: victim, claimEpoch: 1 << 40), issuerKey: stolen.publicKey, reason: .forgotten,
            issuedAt: .max, sign: stolen.sign)
        cluster.slip(.revocation(hiding), as: 0, to: 1, counter: 1)
        #expect(cluster.records(at: 1)[victim] == nil)
        try cluster.change(.recover(recoverySeed: SimulatedCluster.recoverySeed, removing: stolen.nodeID), on: 1)
        cluster.start(2, seeds: [])
        cluster.agree()
    }

    @Test func `a full roster spreads despite losses, and still has room for a removal`() throws {
        var cluster = try SimulatedCluster.managed(4)
        cluster.network.loss = 0.1
        #expect(throws: AccessError.full) {
            for first in stride(from: UInt16(10_000), to: 60_000, by: 64) {
                try cluster.change(
                    .allow(AllowRule(from: .all, to: .all, services: (first..<first + 64).map { .udp($0...65_000) })),
                    on: 0)
            }
        }
        cluster.kill(3, power: true)
        try cluster.change(.disallow(.everything), on: 0)
        try cluster.change(.remove(cluster.nodeID(at: 3)), on: 0)
        cluster.agree()
        #expect(cluster.records(at: 1).count == 3)
    }

    @Test func `a machine that missed hundreds of removals returns, and brings none of them back`() throws {
        var cluster = try SimulatedCluster.managed(3)
        for index in [1, 2] { cluster.kill(index, power: true) }
        for node in [cluster.nodeID(at: 2)] + (1...300).map({ NodeID(bits: $0) }) {
            try cluster.change(.remove(node), on: 0)
        }
        cluster.kill(0)
        for index in 0...2 { cluster.start(index, seeds: []) }
        cluster.run(for: .seconds(30))
        #expect(cluster.roster(of: 1) == cluster.roster(of: 0) && cluster.roster(of: 0)?.machines.count == 2)
        #expect(cluster.records(at: 1).count == 2 && cluster.refusal(of: 2) == .notInvited)
    }

    @Test func `a restored disk does not undo the second removal of a machine`() throws {
        var cluster = try SimulatedCluster.managed(3)
        let node = cluster.nodeID(at: 2)
        try cluster.change(.remove(node), on: 0)
        #expect(throws: AccessError.wasRemoved(node)) { try cluster.change(.approve(node), on: 0) }
        try cluster.change(.approve(node, undoingRemoval: true), on: 0)
        cluster.agree()
        let backup = cluster.disk(of: 0)
        try cluster.change(.remove(node), on: 0)
        cluster.run(for: .seconds(5))
        cluster.kill(0, power: true)
        cluster.setDisk(0, backup)
        cluster.network.isConnected = { $0 != 1 && $1 != 1 }
        cluster.start(0, seeds: [])
        for port: UInt16 in 1...3 {
            try cluster.change(.allow(AllowRule(from: .all, to: .all, services: [.tcp(port...port)])), on: 0)
        }
        cluster.network.mend()
        let hasReturned = cluster.run(for: .seconds(40)) { $0.records(at: 1)[node] != nil }
        #expect(!hasReturned)
        #expect(cluster.refusal(of: 2) == .removed)
    }

    /// Restores the admin's disk, changes the roster while it is cut off, and lets it return.
    private func restore(
        _ cluster: inout SimulatedCluster, losing lost: [AccessChange], then later: [AccessChange], invitations: Int
    ) throws {
        let backup = cluster.disk(of: 0)
        for change in lost { try cluster.change(change, on: 0) }
        cluster.agree()
        cluster.kill(0, power: true)
        cluster.setDisk(0, backup)
        cluster.network.isConnected = { $0 != 0 && $1 != 0 }
        cluster.start(0, seeds: [])
        for change in later { try cluster.change(change, on: 0) }
        for _ in 0..<invitations { _ = try cluster.invite(on: 0) }
        cluster.network.mend()
    }

    @Test(arguments: [0, 9]) func `a restored admin that was cut off adds its edits to the lost ones`(invitations: Int)
        throws
    {
        var cluster = try SimulatedCluster.managed(3)
        let rules = [UInt16(1), 2].map { AllowRule(from: .group("shops"), to: .all, services: [.tcp($0...$0)]) }
        let lost: [AccessChange] = [
            .groups(cluster.nodeID(at: 1), ["shops"]), .allow(rules[0]), .disallow(.everything),
        ]
        try restore(&cluster, losing: lost, then: [.allow(rules[1])], invitations: invitations)
        let hasOpened = cluster.run(for: .seconds(40)) { $0.roster(of: 1)?.rules.contains(.everything) == true }
        #expect(!hasOpened)
        #expect(cluster.haveEqualRosters)
        #expect(cluster.roster(of: 2)?.rules == rules)
        #expect(cluster.roster(of: 2)?.machines[cluster.nodeID(at: 1)]?.groups == ["shops"])
    }

    @Test(arguments: [0, 80])
    func `a restored admin keeps its edits although the members' roster has dropped older ones`(invitations: Int) throws
    {
        var cluster = try SimulatedCluster.managed(3)
        let lost = (1...70).map { AccessChange.groups(cluster.nodeID(at: 1), ["shop\($0)"]) }
        let rule = AllowRule(from: .all, to: .all, services: [.tcp(80...80)])
        try restore(&cluster, losing: lost, then: [.allow(rule), .disallow(.everything)], invitations: invitations)
        cluster.run(for: .seconds(40))
        #expect(cluster.haveEqualRosters)
        #expect(cluster.roster(of: 2)?.rules == [rule])
        #expect(cluster.roster(of: 2)?.machines[cluster.nodeID(at: 1)]?.groups == ["shop70"])
    }

    @Test(arguments: [0, 9], [false, true])
    func `after a restore, the operator's last word on a removal stands`(invitations: Int, removesAgain: Bool) throws {
        var cluster = try SimulatedCluster.managed(3)
        let node = cluster.nodeID(at: 2)
        let lost: [AccessChange] = [.remove(node), .approve(node, undoingRemoval: true)]
        try restore(&cluster, losing: lost, then: removesAgain ? [.remove(node)] : [], invitations: invitations)
        cluster.run(for: .seconds(60))
        for index in [0, 1] { #expect((cluster.records(at: index)[node] == nil) == removesAgain) }
    }

    @Test func `an admin that was off learns of the machines that members have refused meanwhile`() throws {
        var cluster = try SimulatedCluster.managed(3)
        cluster.kill(0, power: true)
        let stranger = cluster.join(with: Thief.ownKey, seeds: [2])
        cluster.run(for: .seconds(30))
        cluster.kill(stranger, power: true)
        cluster.start(0, seeds: [])
        cluster.run(for: .seconds(30))
        #expect(cluster.nodes[0].gossip?.access?.waiting.map(\.nodeID) == [cluster.nodeID(at: stranger)])
    }

    @Test func `a member that knows a new recovery code ignores an admin that the previous code appoints`() throws {
        var cluster = try SimulatedCluster.managed(3)
        cluster.network.isConnected = { $0 != 2 && $1 != 2 }
        var options = RecoveryOptions()
        options.newSeed = ModelCryptography.seed(7)
        try cluster.change(
            .recover(recoverySeed: SimulatedCluster.recoverySeed, removing: nil, options: options), on: 0)
        cluster.run(for: .seconds(10))
        for _ in 0..<3 {
            try cluster.change(.recover(recoverySeed: SimulatedCluster.recoverySeed, removing: nil), on: 2)
        }
        cluster.network.mend()
        cluster.run(for: .seconds(60))
        #expect(cluster.roster(of: 1)?.admin == cluster.nodeID(at: 0))
    }

    @Test(arguments: [testSeed, 5_992_656], [false, true])
    func `a listed machine returns to its subnet after its record has expired`(seed: UInt64, losesDatabase: Bool)
        throws
    {
        var cluster = try SimulatedCluster.managed(3, seed: seed, lifetimes: .shortened(by: 10_000))
        let subnet = try #require(cluster.nodes[2].claim?.subnet)
        cluster.kill(2, power: true)
        cluster.run(for: .seconds(600))
        #expect(cluster.records(at: 1)[cluster.nodeID(at: 2)] == nil)
        cluster.give(.ledger(.command(.pin(subnet))), to: 1)
        cluster.run(for: .seconds(30))
        #expect(cluster.nodes[1].claim?.subnet != subnet)
        if losesDatabase { cluster.loseDatabase(of: 2) }
        cluster.start(2, seeds: [0])
        cluster.run(for: .seconds(60))
        #expect(cluster.records(at: 1).owner(of: subnet)?.nodeID == cluster.nodeID(at: 2))
    }

    @Test func `an idle managed cluster sends no more than an open one`() throws {
        var open = 0
        func traffic(_ cluster: inout SimulatedCluster) -> Int {
            cluster.run(for: .seconds(30))
            let before = cluster.datagrams
            cluster.run(for: .seconds(100))
            return cluster.datagrams - before
        }
        var cluster = try SimulatedCluster.managed(8) { open = traffic(&$0) }
        #expect(traffic(&cluster) <= open * 105 / 100)
    }
}
