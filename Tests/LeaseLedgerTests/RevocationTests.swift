import Addressing
import TestSeed
import Testing

@testable import LeaseLedger

@Suite struct RevocationTests {
    private func block(_ text: String) throws -> IPv4Block { try IPv4Block(parsing: text) }

    @Test func `a revoked node takes another subnet if one is free, and otherwise the same one again`() throws {
        for isOtherFree in [true, false] {
            var node = try LedgerHarness(network: "10.244.0.0/22")
            node.start()
            let claim = try #require(node.claim)
            for slot in 1...3 where !isOtherFree {
                let subnet = try block("10.244.\(slot).0/24")
                if subnet != claim.subnet {
                    node.give(.record(try LedgerHarness.peer(UInt64(slot) + 1, subnet.description)))
                }
            }
            node.give(.revocation(LedgerHarness.revocation(1, claim.epoch)))
            #expect((try #require(node.claim).subnet == claim.subnet) == !isOtherFree)
        }
    }

    @Test func `a revocation is dropped as soon as the owner's next record is known, and not before`() throws {
        var owner = try LedgerHarness()
        owner.start()
        let first = try #require(owner.announced.last)
        let epoch = try #require(owner.claim).epoch
        var witness = try LedgerHarness(2)
        witness.start()
        witness.give(.record(first))
        witness.give(.revoke(LedgerHarness.nodeID(1), forget: false))
        #expect(witness.ledger.table.claims(on: try #require(first.claim).subnet).isEmpty)
        let issued = try #require(witness.revoked.last)
        #expect(issued.revocation.claimEpoch == epoch)
        #expect(witness.ledger.table.revocations.count == 1)
        owner.give(.revocation(issued))
        #expect(owner.ledger.table.revocations.isEmpty)
        witness.give(.record(try #require(owner.announced.last)))
        #expect(witness.ledger.table.revocations.isEmpty)
        // Late messages change nothing: neither the old record nor the revocation comes back.
        let hash = witness.ledger.table.hash
        witness.give(.record(first))
        witness.give(.revocation(issued))
        #expect(witness.ledger.table.hash == hash)
    }

    @Test func `a revocation that arrives before its claim stands until the claim has ended`() throws {
        var witness = try LedgerHarness(2)
        witness.start()
        witness.give(.record(LedgerHarness.signed(LedgerHarness.record(1, sequence: 3 << 20))))
        witness.give(.revocation(LedgerHarness.revocation(1, 4)))
        #expect(witness.ledger.table.revocations.count == 1)
        var record = LedgerHarness.record(1, sequence: 5 << 20)
        record.claim = Claim(subnet: try block("10.244.7.0/24"), claimClass: .confirmed, epoch: 4)
        witness.give(.record(LedgerHarness.signed(record)))
        #expect(witness.ledger.table.claims(on: try block("10.244.7.0/24")).isEmpty)
        #expect(witness.ledger.table.revocations.count == 1)
        record = LedgerHarness.record(1, sequence: 6 << 20)
        witness.give(.record(LedgerHarness.signed(record)))
        #expect(witness.ledger.table.revocations.isEmpty)
    }

    @Test(arguments: [testSeed])
    func `tables that merged the same records and revocations in any order are equal`(seed: UInt64) throws {
        var random = SplitMix64(seed: seed)
        for _ in 0..<100 {
            var records: [SignedRecord] = []
            var revocations: [SignedRevocation] = []
            for node in 1...3 as ClosedRange<UInt64> {
                var owner = try LedgerHarness(node, runNonce: node)
                owner.start()
                for _ in 0..<4 {
                    if let epoch = owner.claim?.epoch {
                        let revocation = LedgerHarness.revocation(node, epoch)
                        revocations.append(revocation)
                        if Bool.random(using: &random) { owner.give(.revocation(revocation)) }
                    }
                    owner.give(.command([.move, .release, .claimAny].randomElement(using: &random) ?? .move))
                }
                records += owner.announced
            }
            var tables = [RecordTable(), RecordTable()]
            for record in records { _ = tables[0].merge(record) }
            for revocation in revocations { _ = tables[0].merge(revocation) }
            for revocation in revocations.shuffled(using: &random) { _ = tables[1].merge(revocation) }
            for record in records.shuffled(using: &random) { _ = tables[1].merge(record) }
            #expect(tables[0].hash == tables[1].hash, "seed \(seed)")
            #expect(tables[0].revocations == tables[1].revocations, "seed \(seed)")
        }
    }

    @Test func `a forgotten node is hidden until it publishes again, which it does when it hears that it is forgotten`()
        throws
    {
        var owner = try LedgerHarness()
        owner.start()
        var witness = try LedgerHarness(2)
        witness.start()
        for command in [LeaseCommand.claimAny, .release] {
            owner.give(.command(command))
            witness.give(.record(try #require(owner.announced.last)))
            witness.give(.revoke(LedgerHarness.nodeID(1), forget: true))
            #expect(witness.ledger.table.isForgotten(LedgerHarness.nodeID(1)))
            #expect(witness.ledger.table.claims(on: try block("10.244.1.0/24")).isEmpty)
            for revocation in witness.revoked { owner.give(.revocation(revocation)) }
            witness.give(.record(try #require(owner.announced.last)))
            #expect(!witness.ledger.table.isForgotten(LedgerHarness.nodeID(1)))
            #expect(witness.ledger.table.revocations.isEmpty)
        }
    }

    @Test func `an absurd epoch is merged but changes no clock`() throws {
        var node = try LedgerHarness()
        node.give(.record(try LedgerHarness.peer(5, "10.244.9.0/24", epoch: 1 << 47)))
        node.give(.record(try LedgerHarness.peer(6, "10.244.8.0/24", epoch: 70)))
        node.start()
        #expect(node.claim?.epoch == 71)
        #expect(node.ledger.table.owner(of: try block("10.244.9.0/24")) != nil)
    }

    // MARK: Reclaiming

    private func exhausted(_ configure: (inout LedgerHarness) throws -> Void = { _ in }) throws -> LedgerHarness {
        var node = try LedgerHarness(network: "10.244.0.0/22", reclaimAfter: .seconds(60))
        for slot in 1...3 as ClosedRange<UInt64> {
            node.give(.liveness(LedgerHarness.nodeID(slot + 1), isLive: true))
            node.give(.record(try LedgerHarness.peer(slot + 1, "10.244.\(slot).0/24", sequence: 5)))
        }
        try configure(&node)
        node.start()
        #expect(node.ledger.phase == .exhausted)
        return node
    }

    @Test func `under pool pressure only the longest absent owner loses its claim, once the peers agree`()
        throws
    {
        var node = try exhausted()
        node.give(.liveness(LedgerHarness.nodeID(3), isLive: false))
        node.wait(.seconds(10))
        node.give(.liveness(LedgerHarness.nodeID(2), isLive: false))
        node.wait(.seconds(49))
        #expect(node.asked.isEmpty)
        let deadline = try #require(node.ledger.nextDeadline)
        node.wait(deadline - node.now)
        #expect(node.asked == [LedgerHarness.nodeID(3)] && node.revoked.isEmpty)
        // Four nodes have a vote: this one, 2, 3 and 4. Half of them is not enough.
        node.hearAbsence(of: LedgerHarness.nodeID(3), from: 4)
        #expect(node.revoked.isEmpty)
        node.give(.liveness(LedgerHarness.nodeID(5), isLive: true))
        node.hearAbsence(of: LedgerHarness.nodeID(3), from: 5)
        #expect(node.revoked.map(\.revocation.nodeID) == [LedgerHarness.nodeID(3)])
        #expect(node.revoked.first?.reason == .poolPressure)
        #expect(node.claim?.subnet == (try block("10.244.2.0/24")))
        node.wait(.seconds(600))
        #expect(node.revoked.count == 1)
    }

    @Test func `an owner that returns in time, is heard by a peer, or is pinned keeps its claim`() throws {
        var node = try exhausted()
        node.give(.liveness(LedgerHarness.nodeID(3), isLive: false))
        node.wait(.seconds(50))
        node.give(.liveness(LedgerHarness.nodeID(3), isLive: true))
        node.wait(.seconds(50))
        #expect(node.asked.isEmpty)
        node.give(.liveness(LedgerHarness.nodeID(3), isLive: false))
        node.wait(.seconds(61))
        node.hearAbsence(of: LedgerHarness.nodeID(3), for: .zero, from: 4)
        node.hearAbsence(of: LedgerHarness.nodeID(3), from: 2)
        #expect(node.revoked.isEmpty && node.ledger.absentOwner == nil)
        node.give(.liveness(LedgerHarness.nodeID(3), isLive: true))
        node.give(.record(try LedgerHarness.peer(2, "10.244.1.0/24", .pinned, sequence: 9)))
        node.give(.liveness(LedgerHarness.nodeID(2), isLive: false))
        node.wait(.seconds(100_000))
        #expect(node.revoked.isEmpty && node.ledger.phase == .exhausted)
    }

    @Test func `a claim in use is taken back after a day of absence, not earlier`() throws {
        var node = try exhausted { try $0.give(.record(LedgerHarness.peer(3, "10.244.2.0/24", .used, sequence: 9))) }
        node.give(.liveness(LedgerHarness.nodeID(3), isLive: false))
        node.wait(.seconds(86_000))
        #expect(node.asked.isEmpty)
        node.wait(.seconds(500))
        for peer in [2, 4] as [UInt64] { node.hearAbsence(of: LedgerHarness.nodeID(3), from: peer) }
        #expect(node.revoked.count == 1)
    }

    @Test func `a node that was cut off or suspended cannot take back a claim on its own`() throws {
        var node = try exhausted()
        for peer in 2...4 as ClosedRange<UInt64> { node.give(.liveness(LedgerHarness.nodeID(peer), isLive: false)) }
        node.wait(.seconds(80_000))
        #expect(node.revoked.isEmpty)
        // It was suspended for a week. That time does not count as listening.
        node.now = node.now + .seconds(7 * 86_400)
        node.give(.paused(.seconds(7 * 86_400)))
        node.wait(.seconds(100))
        #expect(node.revoked.isEmpty)
    }

    @Test func `machines that end one by one lose their vote after an hour, and those lost at once after a day`()
        throws
    {
        for pause in [Duration.seconds(1), .seconds(7_200)] {
            var node = try exhausted { node in
                for peer in 5...8 as ClosedRange<UInt64> {
                    node.give(.liveness(LedgerHarness.nodeID(peer), isLive: true))
                }
            }
            for peer in 3...8 as ClosedRange<UInt64> {
                node.give(.liveness(LedgerHarness.nodeID(peer), isLive: false))
                node.wait(pause)
            }
            node.wait(.seconds(7_200))
            // Two of eight nodes are left.
            node.hearAbsence(of: LedgerHarness.nodeID(3), from: 2)
            #expect(node.revoked.isEmpty == (pause == .seconds(1)))
        }
    }

    @Test func `several nodes without a subnet ask for the claims of different absent owners`() throws {
        var asked: [NodeID] = []
        for rank in 0...1 as ClosedRange<UInt64> {
            var node = try exhausted { node in
                // A peer without a subnet that sorts before or after this node.
                var other = LedgerHarness.record(rank == 0 ? 9 : 0, sequence: 5)
                other.role = .exhausted
                node.give(.liveness(other.nodeID, isLive: true))
                node.give(.record(LedgerHarness.signed(other)))
            }
            node.give(.liveness(LedgerHarness.nodeID(3), isLive: false))
            node.wait(.seconds(1))
            node.give(.liveness(LedgerHarness.nodeID(2), isLive: false))
            node.wait(.seconds(60))
            asked += node.asked
        }
        #expect(asked == [3, 2].map { LedgerHarness.nodeID($0) })
    }
}
