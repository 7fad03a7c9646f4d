import Addressing
import ControlAPI
import DataPath
import Problems
import Testing

@testable import Access
@testable import Gossip
@testable import LeaseLedger
@testable import Paths
@testable import Routing

/// Decodes what 0.5.1 has encoded. A round trip would not notice a changed number, so never regenerate these bytes.
@Suite struct ReleasedBytesTests {
    private let node = NodeID(bits: 0x1112_1314_1516_1718_191A_1B1C_1D1E_1F20)
    private let other = NodeID(bits: 0x2122_2324_2526_2728_292A_2B2C_2D2E_2F30)
    private let endpoint = Endpoint(address: .v4(IPv4Address(bits: 0xC000_0201)), port: 8_473)
    private let version = RecordVersion(sequence: 4, runNonce: 5)
    private let key = [UInt8](repeating: 0x4B, count: 32)
    private let keyHex = String(repeating: "4b", count: 32)
    private let signature = [UInt8](repeating: 0x5A, count: 64)
    private let signatureHex = String(repeating: "5a", count: 64)
    private let subnet: IPv4Block

    init() throws { subnet = try IPv4Block(parsing: "10.244.7.0/24") }

    /// Ignores spaces and line breaks.
    private func bytes(_ hexadecimal: String) throws -> [UInt8] {
        let digits = Array(hexadecimal.filter { !$0.isWhitespace })
        return try stride(from: 0, to: digits.count, by: 2).map {
            try #require(UInt8(String(digits[$0...].prefix(2)), radix: 16))
        }
    }

    private func expect(_ message: GossipMessage?, _ hexadecimal: String, at place: SourceLocation = #_sourceLocation)
        throws
    {
        var reader = ByteReader(try bytes(hexadecimal))
        let (type, payload) = try reader.field()
        #expect(GossipMessage(type: type, payload: payload, known: { _ in nil }) == message, sourceLocation: place)
    }

    private var stamp: RosterStamp {
        var stamp = RosterStamp(anchor: other)
        stamp.generation = 1
        stamp.admin = 2
        stamp.version = 3
        stamp.digest = 4
        return stamp
    }

    // MARK: Records

    /// The header, and then one field a line.
    private var recordHex: String {
        """
        02 1112131415161718191a1b1c1d1e1f20 \(keyHex) 00000000000000040000000000000005
        01 0006 0573686f7031
        02 0006 05302e352e31
        03 0001 02
        04 0008 0000000000000006
        05 0007 04c00002012119
        05 0013 0620010db8000000000000000000000001211a
        06 0005 04cb007107
        07 000b 0100000007020000000008
        07 0023 04 \(keyHex) ca6c
        07 0002 0501
        08 000f 0af407001860030000000000000009
        09 000f 0af40800182000000000000000000a
        0a 0005 0af4080018
        0b 0028 \(keyHex) 0000000b0000000c
        18 0073 012122232425262728292a2b2c2d2e2f30000000010000000000000002000000000000000300000000000000040100000010
        \(signatureHex) 07
        0c 0000
        0d 0000
        0e 0001 0f
        0f 0000
        10 0011 06fe800000000000000000000000000013
        11 0009 0302000000001405d4
        17 0006 0574696c6c73
        12 000e 0d73686f70312e6578616d706c65
        13 0010 2122232425262728292a2b2c2d2e2f30
        14 0008 000000000000000f
        """
    }

    private func recordWithAllTags() throws -> NodeRecord {
        let next = try IPv4Block(parsing: "10.244.8.0/24")
        var record = NodeRecord(
            nodeID: node, publicKey: key, version: version, name: "shop1", role: .exhausted, fingerprint: 6,
            endpoint: endpoint, publicIP: try AnyIPAddress(parsing: "203.0.113.7"),
            backend: .vxlan(vni: 7, vtepMAC: try MACAddress(parsing: "02:00:00:00:00:08")), software: "0.5.1",
            claim: Claim(subnet: subnet, claimClass: .confirmed, tenure: 3, epoch: 9),
            next: Claim(subnet: next, claimClass: .tentative, epoch: 10), pin: next,
            security: NodeSecurity(agreementKey: key, keyIDs: [11, 12]))
        record.endpoints.append(Endpoint(address: try AnyIPAddress(parsing: "2001:db8::1"), port: 8_474))
        record.tunnels.append(.wireGuard(WireGuardOffer(publicKey: key, port: 51_820)))
        record.tunnels.append(.automatic(requiresEncryption: true))
        record.isBehindNAT = true
        record.relaysPackets = true
        record.hasIPv6 = true
        record.linkLocal = try AnyIPAddress(parsing: "fe80::13")
        record.link = NodeLink(
            hardwareAddress: try MACAddress(parsing: "02:00:00:00:00:14"), hasIPv6Network: true,
            declinesPlainRoutes: true, mtu: 1_492)
        record.publicName = "shop1.example"
        record.isMetered = true
        record.contact = other
        record.guestMark = 15
        record.instance = try Instance(parsing: "tills")
        record.access = NodeAccess(stamp: stamp, voucher: Voucher(invitation: 16, signature: signature))
        record.access?.lacksNames = true
        return record
    }

    @Test func `a record with all tags keeps its values`() throws {
        #expect(try NodeRecord(encoded: bytes(recordHex)) == recordWithAllTags())
    }

    @Test func `a record is sent as 0.5.1 sends it, apart from the retired tag`() throws {
        #expect(try recordWithAllTags().encoded() == bytes(recordHex.replacing("0c 0000\n", with: "")))
    }

    // MARK: Messages

    @Test func `a message with a retired number is skipped`() throws {
        try expect(nil, "34 000f 000000000000000104c00002012119")
        try expect(nil, "40 000f 000000000000000104c00002012119")
        try expect(nil, "41 0048 0000000000000001 \(signatureHex)")
        try expect(nil, "32 0022 00000000000000010000000000000002031112131415161718191a1b1c1d1e1f2001")
    }

    @Test func `the messages of membership keep their values`() throws {
        try expect(
            .ping(sequence: 1, target: node, tableHash: 2),
            "01 001c 000000011112131415161718191a1b1c1d1e1f200000000000000002")
        try expect(.acknowledgement(sequence: 1, tableHash: 2), "02 000c 000000010000000000000002")
        try expect(
            .indirectPing(sequence: 1, target: node, endpoint: endpoint),
            "03 001b 000000011112131415161718191a1b1c1d1e1f2004c00002012119")
        try expect(.negativeAcknowledgement(sequence: 1), "04 0004 00000001")
        try expect(
            .liveness(LivenessUpdate(nodeID: node, incarnation: 1, liveness: .suspect, accuser: other)),
            "05 0029 1112131415161718191a1b1c1d1e1f200000000000000001012122232425262728292a2b2c2d2e2f30")
        try expect(
            .view([LivenessUpdate(nodeID: node, incarnation: 1)]),
            "0f 0018 1112131415161718191a1b1c1d1e1f200000000000000001")
        try expect(.stale(incarnation: 1), "10 0008 0000000000000001")
        try expect(.announcement, "21 0000")
        try expect(.twinChallenge(number: 1), "45 0008 0000000000000001")
        let proof = TwinProof(number: 1, instance: 2, isJoining: true, uptimeMilliseconds: 3, signature: signature)
        try expect(.twinProof(proof), "46 0059 00000000000000010000000000000002010000000000000003 \(signatureHex)")
        try expect(.roll(Roll(tableHash: 1, liveCount: 2, bits: [0, 0x24])), "80 000c 000000000000000100020024")
        try expect(.inquiry(sequence: 1, subject: node), "81 0014 000000011112131415161718191a1b1c1d1e1f20")
    }

    @Test func `the messages of joining keep their values`() throws {
        let pool = try SubnetPool(network: IPv4Block(parsing: "10.244.0.0/16"))
        let asked = NetworkSettings(pool: pool, backend: .hostGateway)
        try expect(
            .joinRequest(SettingsOffer(settings: asked, agreed: false, named: 1), tableHash: 2),
            """
            08 0031 0001002501000e0af4000010180af401000af4ff00020001020300040000000104000221180500010000000000000000
            02
            """)
        var agreed = NetworkSettings(pool: pool, vni: 7, vxlanPort: 4_789, directRouting: true)
        agreed.isAutomatic = true
        try expect(
            .welcome(SettingsOffer(settings: agreed, agreed: true, named: 4), tableHash: 2),
            """
            09 0034 0104002801000e0af4000010180af401000af4ff00020001010300040000000704000212b50500010106000000000000
            00000002
            """)
        try expect(.keyRing([1, 2, 3]), "20 0003 010203")
        try expect(
            .door(.offer(stamp)),
            "70 002d 012122232425262728292a2b2c2d2e2f3000000001000000000000000200000000000000030000000000000004")
        var knock = Knock(publicKey: key, agreementKey: key, name: "shop1", voucher: nil)
        knock.signature = signature
        try expect(
            .knockReport(KnockReport(source: endpoint, isAddressProven: true, ageSeconds: 1, knock: knock)),
            "72 0093 04c000020121190100000001 \(keyHex) \(keyHex) 0573686f703100 \(signatureHex)")
    }

    @Test func `the messages of the table keep their values`() throws {
        let record = try SignedRecord(body: bytes(recordHex), signature: signature)
        try expect(
            .record(record, liveness: .unreachable, incarnation: 1, lastHeard: 2),
            "06 0244 0200000000000000010000000201f5 \(signatureHex) \(recordHex)")
        let revocation = Revocation(nodeID: node, claimEpoch: 1)
        let signed = SignedRevocation(
            revocation, issuerKey: key, reason: .operatorRequest, issuedAt: 2, sign: { _ in signature })
        try expect(
            .revocation(signed),
            "07 0080 003e \(signatureHex) 011112131415161718191a1b1c1d1e1f200000000000000001 \(keyHex) 0000000002")
        try expect(
            .buckets(Array(repeating: 0x0102_0304, count: 256)), "0a 0400" + String(repeating: "01020304", count: 256))
        try expect(
            .summary(bucket: 1, last: true, entries: [.record(node, version), .revocation(revocation)]),
            """
            0b 003e 010100201112131415161718191a1b1c1d1e1f200000000000000004000000000000000501181112131415161718191a
            1b1c1d1e1f200000000000000001
            """)
        try expect(.summarised(differing: 1), "0c 0002 0001")
        try expect(
            .want([.record(node, version)]),
            "0d 0022 00201112131415161718191a1b1c1d1e1f2000000000000000040000000000000005")
        try expect(.claimAcknowledged(version), "0e 0010 00000000000000040000000000000005")
        try expect(.absenceQuestion(node), "11 0010 1112131415161718191a1b1c1d1e1f20")
        try expect(
            .absenceReport(AbsenceReport(owner: node, lastHeard: ClusterTime(seconds: 1), voters: 2)),
            "12 0018 1112131415161718191a1b1c1d1e1f200000000100000002")
        try expect(.document(.digest(.names, 2)), "60 0006 010100000002")
    }

    @Test func `the messages of paths keep their values`() throws {
        try expect(
            .pathProbe(PathChallenge(number: 1, target: node, sentTo: endpoint, candidates: [endpoint])),
            "42 0027 00000000000000011112131415161718191a1b1c1d1e1f2004c000020121190104c00002012119")
        let offer = PathChallenge(number: 1, target: node, sentTo: endpoint, candidates: [], offersRest: true)
        try expect(.pathProbe(offer), "90 0020 00000000000000011112131415161718191a1b1c1d1e1f2004c0000201211900")
        try expect(
            .pathProof(PathProof(number: 1, seenAt: endpoint, candidates: [], signature: signature)),
            "43 0050 000000000000000104c0000201211900 \(signatureHex)")
        try expect(
            .forward(Forwarding(relay: node, target: other)),
            "44 0020 1112131415161718191a1b1c1d1e1f202122232425262728292a2b2c2d2e2f30")
    }

    @Test func `requests and answers keep their values`() throws {
        func request(_ request: PeerRequest) -> GossipMessage { .request(request, number: 1, instance: 2) }
        try expect(
            request(.command(.pin(subnet), dryRun: true)), "30 0017 0000000000000001000000000000000201010af4070018")
        let command = SignedCommand(command: .leave, dryRun: false, number: 1, instance: 2, signature: signature)
        try expect(.signedCommand(command), "71 0052 040000000000000000010000000000000002 \(signatureHex)")
        try expect(request(.countContainers(subnet)), "32 0016 00000000000000010000000000000002010af4070018")
        try expect(request(.sendPacket(to: subnet.base)), "32 0015 00000000000000010000000000000002020af40700")
        try expect(request(.reportPathEnd), "32 0011 0000000000000001000000000000000204")
        try expect(request(.avoidPath(seconds: 3)), "32 0013 00000000000000010000000000000002050003")
        try expect(request(.reportStatus), "32 0011 0000000000000001000000000000000206")
        try expect(
            request(.callPort(9_100, isTCP: true, of: subnet.base)),
            "32 0018 0000000000000001000000000000000207238c010af40700")
        try expect(
            request(.keptReport(of: node)),
            "32 0021 00000000000000010000000000000002081112131415161718191a1b1c1d1e1f20")
        try expect(request(.keepReport([3, 4])), "32 0013 00000000000000010000000000000002090304")
        try expect(
            request(.permitTest(of: node)),
            "32 0021 000000000000000100000000000000020a1112131415161718191a1b1c1d1e1f20")
        try expect(
            .answer(.outcome(.waits(for: subnet, heldBy: node)), number: 1),
            "31 001e 0000000000000001050af40700181112131415161718191a1b1c1d1e1f20")
        try expect(.answer(.count(2), number: 1), "33 000c 000000000000000100000002")
        try expect(.answer(.status([3, 4]), number: 1), "35 000a 00000000000000010304")
        try expect(.answer(.status([3, 4], ageSeconds: 2), number: 1), "36 000e 0000000000000001000000020304")
    }

    // MARK: Status reports

    /// One field a line, and in the last field one path a line.
    private var reportHex: String {
        """
        01 000d 010000005a0000000000000007
        02 0001 03
        06 0006 000301001701
        03 000c 000100020003000400050006
        04 0002 0008
        05 0241 18
        1112131415161718 00 000000000000000000000000000000
        1112131415161718 01 000000000000000000000000000000
        1112131415161718 02 000000000000000000000000000000
        1112131415161718 03 000000000000000000000000000000
        1112131415161718 04 000000000000000000000000000000
        1112131415161718 10 000000000000000000000000000000
        1112131415161718 11 000000000000000000000000000000
        1112131415161718 12 000000000000000000000000000000
        1112131415161718 13 000000000000000000000000000000
        1112131415161718 14 000000000000000000000000000000
        1112131415161718 20 000000000000000000000000000000
        1112131415161718 21 000000000000000000000000000000
        1112131415161718 22 000000000000000000000000000000
        1112131415161718 23 000000000000000000000000000000
        1112131415161718 24 000000000000000000000000000000
        1112131415161718 25 000000000000000000000000000000
        1112131415161718 26 000000000000000000000000000000
        1112131415161718 27 000000000000000000000000000000
        1112131415161718 28 000000000000000000000000000000
        1112131415161718 29 000000000000000000000000000000
        1112131415161718 2a 000000000000000000000000000000
        1112131415161718 2b 000000000000000000000000000000
        1112131415161718 2d 000000000000000000000000000000
        1112131415161718 2c 020f04211905642122232425262728
        """
    }

    @Test func `a status report with each state of a path keeps its values`() throws {
        // The seventh state is retired.
        let states: [PathFinding.State] = [
            .unknown, .lan, .direct, .relayed, .idle, .testing, .unknown, .filtered, .noOwnAddress, .noAddress,
            .down, .skipped, .unprovenLink, .cannotEncrypt, .noCommonFamily, .notEncrypted, .notOnLink, .noRoute, .nat,
            .noRelay, .noPath, .diverted, .noContact,
        ]
        let blocked = PathFinding(
            peer: node, state: .blocked, side: .there, isFault: true, tunnel: .wireGuard, isEncrypted: true,
            port: 8_473, mtu: 1_380, isNarrow: true, relay: other, isAcrossNAT: true)
        let paths = states.map { PathFinding(peer: node, state: $0) } + [blocked]
        let report = try StatusReport(encoded: bytes(reportHex), nodes: NodesByPrefix([node, other]))
        #expect(report.isReady)
        #expect(report.uptimeSeconds == 90)
        #expect(report.rosterVersion == 7)
        #expect(report.problems == [.store, .conntrackFull])
        #expect(report.counts == [.lan: 1, .direct: 2, .relayed: 3, .unproven: 4, .missing: 5, .idle: 6])
        #expect(report.omittedPaths == 8)
        #expect(report.paths == paths)
    }
}
