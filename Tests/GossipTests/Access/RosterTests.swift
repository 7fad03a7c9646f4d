import Access
import Addressing
import Gossip
import LeaseLedger
import Simulation
import Testing

@Suite struct RosterTests {
    private let identity = ModelCryptography.identity(NodeID(bits: 1))
    private let situation = AccessTracker.Situation(
        table: RecordTable(), time: .zero, isSynchronised: true, hasMajority: true)
    private var tracker: AccessTracker

    init() throws {
        tracker = AccessTracker(identity: identity, name: "hq", crypto: ModelCryptography(identity), stored: nil)
        try change(.enable(recoverySeed: SimulatedCluster.recoverySeed))
    }

    private mutating func change(_ change: AccessChange, isSaved: Bool = true) throws {
        guard let edition = try tracker.draft(change, RecordTable()) else { return }
        for input in [.propose(edition), .saved(succeeded: isSaved)] as [AccessTracker.Input] {
            _ = tracker.handle(input, situation, at: .zero)
        }
    }

    private mutating func answers(to message: DoorMessage, from host: UInt32) -> [DoorMessage] {
        tracker.handle(
            .message(message, from: Endpoint(address: .v4(IPv4Address(bits: host)), port: 1)), situation, at: .zero
        )
        .compactMap { if case .send(let answer, _) = $0 { answer } else { nil } }
    }

    private var knock: DoorMessage {
        var knock = Knock(publicKey: identity.publicKey, agreementKey: identity.publicKey, name: "hq", voucher: nil)
        knock.signature = identity.sign(knock.signedBytes)
        return .knock(knock)
    }

    @Test func `no prefix of a signature begins another`() {
        let prefixes = AccessPurpose.allCases.map { $0.message([]) }
        for prefix in prefixes { #expect(prefixes.count { $0.starts(with: prefix) } == 1) }
    }

    @Test func `a signature's purpose keeps the name that stored signatures cover`() {
        let released = """
            appointment roster voucher knock refusal command newKey keyDigest ticket recovery formerSelf rescue cookie \
            laterCode firstCode edit
            """
        #expect(AccessPurpose.allCases.map(\.rawValue).joined(separator: " ").hasPrefix(released))
    }

    @Test mutating func `a change that the disk refuses is not published`() throws {
        let before = (tracker.signed, tracker.keys)
        try change(.remove(NodeID(bits: 2)), isSaved: false)
        #expect(tracker.signed == before.0 && tracker.keys == before.1)
    }

    @Test mutating func `a service is removed wherever it was added`() throws {
        func rule(_ services: AllowRule.Service...) -> AllowRule {
            AllowRule(from: .group("shops"), to: .all, services: services)
        }
        for added in [rule(.tcp(80...80), .icmp), rule(.icmp, .udp(53...53)), rule(.icmp)] { try change(.allow(added)) }
        try change(.disallow(rule(.icmp, .udp(53...53))))
        #expect(tracker.roster?.rules == [.everything, rule(.tcp(80...80))])
        let unchanged = tracker
        for missing in [rule(), rule(.icmp)] {
            #expect(throws: AccessError.noSuchRule) { try unchanged.draft(.disallow(missing), RecordTable()) }
        }
    }

    @Test(arguments: ["", "tcp/", "tcp/0", "tcp/65536", "tcp/9-8", "tcp/1-", "icmp/8", "5432", "sctp/1", "tcp/1; drop"])
    func `a wrong service is refused`(text: String) { #expect(AllowRule.Service(parsing: text) == nil) }

    @Test func `fields of a later release are kept, and its rules allow nothing`() throws {
        let roster = try #require(tracker.roster)
        // An unknown tag, a rule with an unknown party, and a rule with a further condition.
        let bytes = roster.encoded + [99, 0, 1, 7] + [4, 0, 3, 9, 0, 0] + [4, 0, 4, 0, 0, 0, 1]
        let later = try Roster(encoded: bytes[...])
        #expect(later.rules == roster.rules && later.encoded == bytes)
    }

    @Test mutating func `pages go only to the address that got the grant`() throws {
        guard case .grant(_, _, let ticket, _) = answers(to: knock, from: 1).first else { throw AccessError.notManaged }
        let (here, elsewhere) = (
            answers(to: .want(ticket: ticket, pages: .max), from: 1),
            answers(to: .want(ticket: ticket, pages: .max), from: 2)
        )
        #expect(here.count == 1 && elsewhere.isEmpty)
    }

    @Test mutating func `a token every half hour for two months fills no roster, even if the admin is cut off`() throws
    {
        for number: UInt32 in 1...2_880 {
            let time = ClusterTime(seconds: number * 1_800)
            let invitation = Roster.Invitation(
                key: ModelCryptography.seed(UInt64(number)), expires: time + .seconds(86_400))
            try change(.invite(invitation, at: time))
        }
        let open = try #require(tracker.roster).invitations.filter { $0.state == .open }
        #expect(open.count { !$0.hasExpired(at: ClusterTime(seconds: 2_880 * 1_800)) } == 48)
        #expect(open.count < 200)
    }

    @Test mutating func `a rule between two removed machines returns with the second one`() throws {
        let nodes = [NodeID(bits: 2), NodeID(bits: 3)]
        let rule = AllowRule(from: .machine(nodes[0]), to: .machine(nodes[1]))
        for step in nodes.map({ AccessChange.approve($0) }) + [.allow(rule)] + nodes.map(AccessChange.remove) {
            try change(step)
        }
        try change(.approve(nodes[0], undoingRemoval: true))
        #expect(tracker.roster?.rules == [.everything])
        try change(.approve(nodes[1], undoingRemoval: true))
        #expect(tracker.roster?.rules == [.everything, rule])
    }

    @Test func `a listed machine keeps its subnet after its record has expired`() throws {
        let pool = try SubnetPool(network: IPv4Block(parsing: "10.0.0.0/22"), subnetLength: 24)
        let (newcomer, subnets) = (ModelCryptography.identity(NodeID(bits: 99)), (0..<pool.count).map(pool.subnet))
        var roster = try #require(tracker.roster)
        roster.machines[newcomer.nodeID] = Roster.Machine(name: "newcomer")
        for (number, subnet) in subnets.enumerated() {
            roster.machines[NodeID(bits: UInt128(10 + number)), default: Roster.Machine(name: "")].subnet = subnet
        }
        let address = AnyIPAddress.v4(IPv4Address(bits: 1))
        let own = NodeRecord(
            nodeID: newcomer.nodeID, publicKey: newcomer.publicKey, version: RecordVersion(sequence: 1, runNonce: 1),
            name: "newcomer", fingerprint: 0, endpoint: Endpoint(address: address, port: 1), publicIP: address,
            backend: .hostGateway, software: "")
        func claim(under roster: Roster) -> IPv4Block? {
            var ledger = LeaseLedger(identity: newcomer, pool: pool, own: own, reserved: 1)
            _ = ledger.handle(.authority(Authority(roster) { _, _, _ in true }), at: .zero)
            _ = ledger.handle(.start(peersExpected: false, joinTimeout: .zero), at: .zero)
            return ledger.own.claim?.subnet
        }
        #expect(claim(under: roster) == nil)
        roster.machines[NodeID(bits: 10)] = nil
        #expect(claim(under: roster) == subnets[0])
    }

    @Test func `a stolen admin that fills the roster to the last byte does not prevent its removal`() throws {
        let heir = ModelCryptography.identity(NodeID(bits: 2))
        var roster = try #require(tracker.roster)
        roster.machines[heir.nodeID] = Roster.Machine(name: "heir")
        roster.machines[identity.nodeID]?.endpoints = [Endpoint(address: .v4(IPv4Address(bits: 1)), port: 1)]
        roster.earlierEdits = (1 << 31) - 1
        let room = { Roster.maxBytes - SignedRecord.signatureLength - roster.encoded.count }
        roster.rules += [AllowRule](repeating: .everything, count: room() / 6 - 2)
        let padding = String(repeating: "x", count: room())
        roster.machines[heir.nodeID]?.name += padding
        var state = AccessState(anchor: try #require(tracker.anchor))
        state.signedRoster = SignedRoster(roster, ModelCryptography(identity), sign: identity.sign).bytes
        state.keys = tracker.keys
        #expect(state.signedRoster.count == Roster.maxBytes)
        let member = AccessTracker(identity: heir, name: "heir", crypto: ModelCryptography(heir), stored: state)
        let recovery = AccessChange.recover(recoverySeed: SimulatedCluster.recoverySeed, removing: identity.nodeID)
        #expect(try member.draft(recovery, RecordTable())?.roster.hasRemoved(identity.nodeID) == true)
    }

    @Test mutating func `a flood of knocks costs little, and keeps no other machine out`() {
        var answered = 0
        for _ in 0..<1_000 { answered += answers(to: knock, from: 1).count }
        let other = answers(to: knock, from: 2)
        #expect(answered == 64 && other.count == 1)
    }
}
