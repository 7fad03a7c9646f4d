import Addressing
import LeaseLedger
import Synchronization
import Testing

@testable import Gossip
@testable import Paths

/// What an attacker with the cluster's key can do to one node: it speaks the protocol, and lies.
@Suite struct KeyHolderTests {
    private static let limit = 16

    /// A node that holds a subnet. A signature of 2 stands for a forged one.
    private func victim(
        network: String = "10.244.0.0/16", onVerification: @escaping @Sendable () -> Void = {}
    ) throws -> SingleNode {
        var configuration = try GossipConfiguration(ofTest: .ofTest(0), hasSeeds: false, network: network)
        configuration.verifyRecord = {
            onVerification()
            return $0.signature.first == 1
        }
        configuration.verifyRevocation = { $0.signature.first == 1 }
        configuration.maxMembers = Self.limit
        var victim = SingleNode(configuration)
        victim.run(for: .seconds(5))
        #expect(victim.gossip.ledger?.heldClaim != nil)
        return victim
    }

    /// A member that sends from its own address.
    private func member(_ number: UInt64, claim: Claim? = nil, of victim: inout SingleNode) -> NodeRecord {
        var record = NodeRecord.ofTest(number)
        record.claim = claim
        victim.hear([.live(record)], by: record)
        return record
    }

    @Test func `records that their owners did not sign are dropped and counted, including those of this node`() throws {
        var victim = try victim()
        let liar = member(1, of: &victim)
        let held = victim.gossip.ledger?.heldClaim
        var mine = NodeRecord.ofTest(0)
        mine.version.sequence = 1 << 40
        for record in [mine, NodeRecord.ofTest(7)] {
            let forged = SignedRecord(ofTest: record, signature: 2)
            victim.hear([.record(forged, liveness: .left, incarnation: 9)], by: liar)
        }
        #expect(victim.gossip.counters[.recordsForged] == 2)
        #expect(victim.gossip.members.count == 1 && victim.gossip.ledger?.heldClaim == held)
    }

    @Test(arguments: [1, 2] as [UInt8]) func `a ban counts only with its issuer's signature`(signer: UInt8) throws {
        var victim = try victim()
        let (issuer, accused) = (member(1, of: &victim), member(2, of: &victim))
        let ban = SignedRevocation(
            Revocation(banning: accused.nodeID), issuerKey: issuer.publicKey, reason: .banned,
            sign: { _ in Array(repeating: signer, count: 64) })
        victim.hear([.revocation(ban)], by: issuer)
        #expect(victim.gossip.ledger?.table.isBanned(accused.nodeID) == (signer == 1))
    }

    @Test(arguments: [4, 5] as [UInt64]) func `a command counts only for the instance that it names`(instance: UInt64)
        throws
    {
        var victim = try victim()
        let sender = member(1, of: &victim)
        victim.hear([.request(.command(.release, dryRun: false), number: 1, instance: instance)], by: sender)
        #expect((victim.gossip.ledger?.heldClaim == nil) == (instance == 5))
    }

    @Test(arguments: [[1, 2], [2, 1]] as [[UInt8]])
    func `a forged newer record in the same batch does not keep out a genuine one`(signers: [UInt8]) throws {
        var victim = try victim()
        let liar = member(1, of: &victim)
        let batch = signers.map { signer in
            var record = NodeRecord.ofTest(7)
            record.version.sequence = UInt64(signer)
            return victim.datagram([.live(record, signature: signer)], by: liar)
        }
        victim.take(.datagrams(batch))
        #expect(victim.gossip.ledger?.table[NodeRecord.ofTest(7).nodeID]?.version.sequence == 1)
        #expect(victim.gossip.counters[.recordsForged] == 1)
    }

    @Test func `of several records of one node in a batch only the newest is taken`() throws {
        let verified = Mutex(0)
        var victim = try victim { verified.withLock { $0 += 1 } }
        let neighbour = member(1, of: &victim)
        let batch = ([1, 3, 2] as [UInt64]).map { sequence in
            var record = NodeRecord.ofTest(7)
            record.version.sequence = sequence
            return victim.datagram([.live(record)], by: neighbour)
        }
        let before = verified.withLock(\.self)
        victim.take(.datagrams(batch))
        #expect(victim.gossip.ledger?.table[NodeRecord.ofTest(7).nodeID]?.version.sequence == 3)
        #expect(verified.withLock(\.self) == before + 1)
    }

    @Test func `a live node refutes the claim that it is dead`() throws {
        var victim = try victim()
        let liar = member(1, of: &victim)
        let before = victim.gossip.incarnation
        let rumour = LivenessUpdate(
            nodeID: victim.gossip.nodeID, incarnation: before, liveness: .unreachable, accuser: liar.nodeID)
        victim.hear([.liveness(rumour)], by: liar)
        #expect(victim.gossip.incarnation > before && victim.gossip.counters[.refutations] == 1)
    }

    @Test func `made-up members are bounded and reported, and silent ones make room for those that send`() throws {
        var victim = try victim()
        let liar = member(1, of: &victim)
        for number in 2..<500 as Range<UInt64> {
            victim.hear([.live(.ofTest(number))], by: liar)
            #expect(victim.gossip.members.count <= Self.limit)
        }
        #expect(victim.gossip.ledger?.table.count == Self.limit + 1)
        #expect(victim.gossip.counters[.membersRefused, default: 0] >= 480)
        let said = victim.events.count { if case .membersFull = $0 { true } else { false } }
        #expect((1...10).contains(said), "said aloud, and not for each: \(said)")
        // The made-up members never answer and are found dead. Then a real node that sends itself is admitted.
        victim.run(for: .seconds(120))
        let honest = member(1_000, of: &victim)
        #expect(victim.gossip.members[honest.nodeID] != nil)
        #expect(victim.gossip.members.count <= Self.limit && victim.gossip.counters[.membersEvicted] == 1)
    }

    @Test func `a wrongly signed record evicts nobody from a full table`() throws {
        var victim = try victim()
        let liar = member(1, of: &victim)
        for number in 2..<50 as Range<UInt64> { victim.hear([.live(.ofTest(number))], by: liar) }
        victim.run(for: .seconds(120))
        let before = Set(victim.gossip.members.all.keys)
        let stranger = NodeRecord.ofTest(1_000)
        victim.hear([.live(stranger, signature: 2)], by: stranger)
        #expect(Set(victim.gossip.members.all.keys) == before)
        #expect(victim.gossip.counters[.recordsForged] == 1)
        victim.hear([.live(stranger)], by: stranger)
        #expect(victim.gossip.counters[.membersEvicted] == 1, "the genuine record does")
    }

    @Test func `a member that has sent something stays, although it was not pinged yet`() {
        let real = NodeRecord.ofTest(2)
        var detector = FailureDetector(nodeID: NodeID(bits: 1), incarnation: 1, timing: GossipTiming(), seed: 1)
        var now = Instant(nanoseconds: 1 << 40)
        _ = detector.handle(.record(real, .alive, incarnation: 5), at: now)
        let header = DatagramHeader(clusterID: 1, sender: real.nodeID, incarnation: 5, runNonce: 1, counter: 1)
        _ = detector.handle(.heard(header, from: Destination(real.endpoint)), at: now)
        now = now + .seconds(1)
        for number in 3..<9 { _ = detector.handle(.record(.ofTest(UInt64(number)), .alive, incarnation: 5), at: now) }
        now = now + .seconds(12)
        for _ in 3..<9 {
            let evicted = detector.evictionCandidate(at: now)
            #expect(evicted != nil && evicted != real.nodeID)
            if let evicted { detector.remove(evicted) }
        }
        #expect(detector.evictionCandidate(at: now) == real.nodeID)
    }

    @Test func `revocations are bounded`() throws {
        var victim = try victim()
        let liar = member(1, of: &victim)
        func revocation(_ number: Int) -> SignedRevocation {
            SignedRevocation(
                Revocation(nodeID: NodeID(bits: UInt128(number) << 64), claimEpoch: 1),
                issuerKey: Array(repeating: 0, count: 32), reason: .operatorRequest,
                sign: { _ in Array(repeating: 1, count: 64) })
        }
        for number in 1..<LeaseLedger.maxRevocations { victim.take(.ledger(.revocation(revocation(number)))) }
        for number in 0..<10 { victim.hear([.revocation(revocation(LeaseLedger.maxRevocations + number))], by: liar) }
        #expect(victim.gossip.ledger?.table.revocations.count == LeaseLedger.maxRevocations)
    }

    @Test func `a claim with the highest epoch does not prevent others from claiming`() throws {
        var victim = try victim()
        let subnet = try #require(victim.gossip.ledger?.heldClaim?.subnet)
        let absurd = Claim(subnet: subnet, claimClass: .pinned, tenure: 63, epoch: Revocation.banEpoch)
        _ = member(1, claim: absurd, of: &victim)
        victim.run(for: .seconds(10))
        // The node publishes its firmer claim again, and that is enough: the loser yields and takes another subnet.
        let claim = try #require(victim.gossip.ledger?.own.claim)
        #expect(claim.subnet != subnet && claim.epoch < 1 << 24, "later claims need higher epochs")
        #expect(victim.events.contains { if case .lease(.lost) = $0 { true } else { false } })
    }

    @Test func `made-up members that claim everything take nothing from an equally firm claim`() throws {
        var victim = try victim(network: "10.244.0.0/21")
        let held = try #require(victim.gossip.ledger?.heldClaim)
        let pool = try #require(victim.gossip.ledger?.pool)
        for number in 1...UInt64(3 * pool.count) {
            let subnet = try #require(pool.subnet(at: Int(number) % pool.count))
            let claim = Claim(subnet: subnet, claimClass: held.claimClass, epoch: 1)
            _ = member(number, claim: claim, of: &victim)
            victim.run(for: .milliseconds(100))
        }
        victim.run(for: .seconds(30))
        #expect(victim.gossip.ledger?.heldClaim?.subnet == held.subnet)
        #expect(!victim.events.contains { if case .lease(.lost) = $0 { true } else { false } })
        #expect(victim.gossip.members.count <= Self.limit)
    }

    @Test func `a node answers unknown peers at a bounded rate`() throws {
        var victim = try victim()
        let before = victim.sent.count
        for number in 1...20_000 as ClosedRange<UInt64> {
            victim.hear([.announcement], by: .ofTest(number))
        }
        let answers = victim.sent.count - before
        #expect(answers <= 600, "\(answers) answers to 20,000 announcements at once")
    }

    @Test(arguments: [NodeRecord.maxCounter, NodeRecord.maxCounter - 2, 1 << 40])
    func `no made-up incarnation evicts a member, or leaves the accused node without a higher one`(absurd: UInt64)
        throws
    {
        var victim = try victim()
        let (liar, accused) = (member(1, of: &victim), member(2, of: &victim))
        for liveness in [Liveness.left, .unreachable, .suspect] {
            let rumours = [accused.nodeID, victim.gossip.nodeID].map { subject in
                GossipMessage.liveness(
                    LivenessUpdate(nodeID: subject, incarnation: absurd, liveness: liveness, accuser: liar.nodeID))
            }
            victim.hear(rumours + [.stale(incarnation: absurd)], by: liar)
        }
        #expect(victim.gossip.members[accused.nodeID]?.liveness == .alive)
        #expect(victim.gossip.incarnation < 1 << 30)
        victim.hear([.stale(incarnation: 1_000)], by: .ofTest(77))
        #expect(victim.gossip.incarnation < 1_000, "a stranger moves no numbers")
        let refuted = victim.gossip.incarnation + 5
        victim.hear([.stale(incarnation: refuted)], by: liar)
        #expect(victim.gossip.incarnation == refuted + 1)
    }

    @Test(arguments: [(5, 1, false), (4, 2, false), (1 << 40, 2, false), (6, 2, true)] as [(UInt64, UInt32, Bool)])
    func `a datagram that is repeated, of an earlier instance or far ahead gets no answer`(
        incarnation: UInt64, nonce: UInt32, isAnswered: Bool
    ) throws {
        var victim = try victim()
        let peer = member(1, of: &victim)
        let header = DatagramHeader(
            clusterID: 1, sender: peer.nodeID, incarnation: incarnation, runNonce: nonce, counter: 1)
        let ping = GossipMessage.ping(sequence: 77, target: victim.gossip.nodeID, tableHash: 0)
        victim.take(.datagram(Datagram(header: header, messages: [ping]).encoded(), from: peer.endpoint))
        let answers = victim.takeSent(to: peer.endpoint).filter {
            if case .acknowledgement(77, _) = $0 { true } else { false }
        }
        #expect(answers.count == (isAnswered ? 1 : 0))
    }

    @Test func `one forged datagram with the highest counter does not silence a member`() throws {
        var victim = try victim()
        let accused = member(2, of: &victim)
        victim.counters[accused.nodeID] = .max - 1
        victim.hear([], by: accused)
        victim.counters[accused.nodeID] = 1
        let replayed = victim.gossip.counters[.datagramsReplayed]
        for _ in 0..<500 { victim.hear([], by: accused) }
        #expect(victim.gossip.counters[.datagramsReplayed] == replayed)
    }

    @Test func `replayed datagrams of a forgotten member are answered once, whoever sends them`() throws {
        var victim = try victim()
        let member = member(2, of: &victim)
        let offer = SettingsOffer(settings: try #require(victim.gossip.settings), agreed: true, named: 0)
        let recorded = (0..<50).map { _ in
            victim.datagram([.joinRequest(offer, tableHash: 0), .buckets([])], by: member)
        }
        victim.take(.ledger(.revoke(member.nodeID, forget: true)))
        victim.run(for: .seconds(10))
        #expect(victim.gossip.members[member.nodeID] == nil)
        victim.take(.datagrams(recorded))
        let before = victim.sent.count
        for _ in 0..<100 {
            victim.run(for: .milliseconds(250))
            victim.take(.datagrams(recorded))
        }
        #expect(victim.sent.count == before)
    }

    @Test func `made-up members that send once do not keep out a real one`() throws {
        var victim = try victim()
        for number in 2..<100 as Range<UInt64> {
            _ = member(number, of: &victim)
            victim.run(for: .milliseconds(100))
        }
        victim.run(for: .seconds(60))
        let honest = member(1_000, of: &victim)
        #expect(victim.gossip.members[honest.nodeID] != nil)
        #expect(victim.gossip.members.count <= Self.limit)
    }
}
