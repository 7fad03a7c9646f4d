import Addressing
import LeaseLedger
import TestSeed
import Testing

@testable import Gossip
@testable import Paths

@Suite struct WireTests {
    private func anyRecord(_ random: inout SplitMix64) throws -> SignedRecord {
        var record = NodeRecord(
            nodeID: anyNodeID(&random), publicKey: Array(repeating: 7, count: 32),
            version: RecordVersion(sequence: UInt64.random(in: 0..<1 << 40, using: &random), runNonce: random.next()),
            name: "node-ä\(random.next() % 100)", fingerprint: random.next(),
            endpoint: Endpoint(address: .v4(IPv4Address(bits: 0x0A00_0001)), port: 8473),
            publicIP: .v6(IPv6Address(bits: 1)), backend: .vxlan(vni: 1, vtepMAC: MACAddress(locallyAdministered: 5)),
            software: "0.1.0")
        if Bool.random(using: &random) {
            record.claim = Claim(
                subnet: try IPv4Block(parsing: "10.244.7.0/24"), claimClass: .confirmed, tenure: 3, epoch: 9)
            record.next = Claim(
                subnet: try IPv4Block(parsing: "10.244.8.0/24"), claimClass: .tentative, epoch: 10)
            record.pin = record.next?.subnet
        }
        if Bool.random(using: &random) {
            record.security = NodeSecurity(agreementKey: Array(repeating: 4, count: 32), keyIDs: [1, 2])
        }
        return SignedRecord(record, sign: { _ in Array(repeating: 1, count: 64) })
    }

    private func anyNodeID(_ random: inout SplitMix64) -> NodeID {
        NodeID(bits: UInt128(random.next()) << 64 | UInt128(random.next()))
    }

    private func everyMessage(_ random: inout SplitMix64) throws -> [GossipMessage] {
        let nodeID = anyNodeID(&random)
        let endpoint = Endpoint(address: .v4(IPv4Address(bits: 0x0A00_0002)), port: 1)
        let version = RecordVersion(sequence: 4, runNonce: random.next())
        let offer = SettingsOffer(settings: try testSettings(), agreed: true, named: 2)
        let revocation = Revocation(nodeID: nodeID, claimEpoch: 12)
        return [
            .ping(sequence: 1, target: nodeID, tableHash: random.next()),
            .acknowledgement(sequence: 2, tableHash: random.next()),
            .pathProbe(PathChallenge(number: 6, target: nodeID, sentTo: endpoint, candidates: [endpoint, endpoint])),
            .pathProbe(PathChallenge(number: 6, target: nodeID, sentTo: endpoint, candidates: [], offersRest: true)),
            .pathProof(
                PathProof(number: 7, seenAt: endpoint, candidates: [], signature: Array(repeating: 3, count: 64))),
            .forward(Forwarding(relay: nodeID, target: anyNodeID(&random))), .twinChallenge(number: 8),
            .twinProof(
                TwinProof(
                    number: 9, instance: 1, isJoining: true, uptimeMilliseconds: 2,
                    signature: Array(repeating: 3, count: 64))),
            .indirectPing(sequence: 3, target: nodeID, endpoint: endpoint),
            .negativeAcknowledgement(sequence: 4),
            .liveness(LivenessUpdate(nodeID: nodeID, incarnation: 5, liveness: .suspect, accuser: nodeID)),
            .record(try anyRecord(&random), liveness: .alive, incarnation: 6, lastHeard: 7),
            .revocation(
                SignedRevocation(
                    revocation, issuerKey: Array(repeating: 3, count: 32), reason: .operatorRequest,
                    issuedAt: 13, sign: { _ in Array(repeating: 2, count: 64) })),
            .joinRequest(offer, tableHash: 7), .welcome(offer, tableHash: 8),
            .buckets((0..<256).map { UInt32($0) }),
            .summary(bucket: 9, last: true, entries: [.record(nodeID, version), .revocation(revocation)]),
            .summarised(differing: 10), .want([.record(nodeID, version)]), .claimAcknowledged(version),
            .view([LivenessUpdate(nodeID: nodeID, incarnation: 11)]), .stale(incarnation: 12),
            .roll(Roll(tableHash: 13, liveCount: 14, bits: [0, 0x24])), .inquiry(sequence: 15, subject: nodeID),
            .keyRing([1, 2, 3]), .announcement,
        ] + requests(nodeID, try IPv4Block(parsing: "10.244.7.0/24"))
    }

    private func requests(_ nodeID: NodeID, _ subnet: IPv4Block) -> [GossipMessage] {
        let commands: [LeaseCommand] = [.pin(subnet), .claimAny, .release, .leave, .move]
        let outcomes: [CommandOutcome] = [
            .unchanged, .pins(subnet), .claims(subnet), .moves(to: subnet), .waits(for: subnet, heldBy: nodeID),
            .gives(subnet), .gives(nil), .outsidePool(subnet), .heldOutside(subnet), .poolFull, .holdsNothing,
            .isPinned(subnet), .notReady,
        ]
        let questions: [PeerRequest] = [
            .countContainers(subnet), .sendPacket(to: subnet.base),
            .callPort(9_100, isTCP: true, of: subnet.base), .keptReport(of: nodeID), .keepReport([1, 2]),
            .permitTest(of: nodeID),
        ]
        let answers: [PeerAnswer] = [.count(4), .status([6], ageSeconds: 7)]
        return (commands.map { .command($0, dryRun: $0 == .move) } + questions).map {
            .request($0, number: 1, instance: 2)
        }
            + (outcomes.map { .outcome($0) } + answers).map { .answer($0, number: 3) }
    }

    private func datagram(_ messages: [GossipMessage], _ random: inout SplitMix64) -> Datagram {
        Datagram(
            header: DatagramHeader(
                clusterID: 1, sender: anyNodeID(&random), incarnation: 2, runNonce: 3, counter: 1 << 40,
                clusterTime: 5),
            messages: messages)
    }

    @Test(arguments: [testSeed])
    func `every message stays the same through encoding`(seed: UInt64) throws {
        var random = SplitMix64(seed: seed)
        for message in try everyMessage(&random) {
            let sent = datagram([message], &random)
            #expect(try Datagram(decoding: sent.encoded()) == sent, "seed \(seed)")
        }
    }

    @Test(arguments: [testSeed])
    func `a datagram that is truncated, except between messages, is refused`(seed: UInt64) throws {
        var random = SplitMix64(seed: seed)
        for message in try everyMessage(&random) {
            let bytes = datagram([message], &random).encoded()
            // The receiver decides what a key ring contains and where it ends. Its length comes first.
            for length in 0..<bytes.count where length != DatagramHeader.length {
                #expect(throws: DecodingFailure.self, "seed \(seed), \(length) bytes of \(message)") {
                    try Datagram(decoding: Array(bytes.prefix(length)))
                }
            }
        }
    }

    @Test(arguments: [testSeed])
    func `altered bytes are refused or decoded, and never trap`(seed: UInt64) throws {
        var random = SplitMix64(seed: seed)
        let messages = try everyMessage(&random)
        for _ in 0..<5_000 {
            guard let message = messages.randomElement(using: &random) else { continue }
            var bytes = datagram([message], &random).encoded()
            for _ in 0..<Int.random(in: 1...4, using: &random) {
                bytes[Int.random(in: 0..<bytes.count, using: &random)] = UInt8.random(in: 0...255, using: &random)
            }
            if let decoded = try? Datagram(decoding: bytes) { _ = decoded.encoded() }
        }
    }

    @Test func `a message of a later release is skipped, and the messages around it are read`() throws {
        var random = SplitMix64(seed: 1)
        var bytes = datagram([.negativeAcknowledgement(sequence: 1)], &random).encoded()
        bytes += [200, 0, 3, 1, 2, 3]
        bytes += GossipMessage.stale(incarnation: 5).encoded()
        #expect(
            try Datagram(decoding: bytes).messages == [
                .negativeAcknowledgement(sequence: 1), .stale(incarnation: 5),
            ])
    }

    @Test func `a datagram of a newer release is read if it allows this release to do so`() throws {
        var random = SplitMix64(seed: 1)
        let sent = datagram([.negativeAcknowledgement(sequence: 1)], &random)
        var bytes = sent.encoded()
        bytes[0] = DatagramHeader.protocolVersion + 1
        #expect(try Datagram(decoding: bytes) == sent)
        bytes[1] = DatagramHeader.protocolVersion + 1
        #expect(throws: DecodingFailure.unknownFormat(bytes[0])) { try Datagram(decoding: bytes) }
        bytes[0] = DatagramHeader.oldestUnderstood - 1
        #expect(throws: DecodingFailure.unknownFormat(bytes[0])) { try Datagram(decoding: bytes) }
    }

    @Test func `fields that a later release appends to a message are skipped`() throws {
        var random = SplitMix64(seed: 1)
        var bytes = datagram([], &random).encoded()
        bytes += [4, 0, 6, 0, 0, 0, 1, 99, 99]
        bytes += GossipMessage.stale(incarnation: 5).encoded()
        #expect(
            try Datagram(decoding: bytes).messages == [
                .negativeAcknowledgement(sequence: 1), .stale(incarnation: 5),
            ])
    }

    @Test func `a known record is reused only if the bytes are the same`() throws {
        var random = SplitMix64(seed: 1)
        let record = try anyRecord(&random)
        let bytes = datagram([.record(record, liveness: .alive, incarnation: 1)], &random).encoded()
        var asked = 0
        let known = { (nodeID: NodeID) -> SignedRecord? in
            asked += 1
            return nodeID == record.nodeID ? record : nil
        }
        #expect(try Datagram(decoding: bytes, known: known).messages.count == 1)
        #expect(asked == 1)
        var altered = bytes
        altered[DatagramHeader.length + 20] ^= 1  // Part of the signature.
        let message = try Datagram(decoding: altered, known: known).messages.first
        guard case .record(let other, _, _, _) = message else { return #expect(Bool(false), "\(message as Any)") }
        #expect(other != record)
    }

    @Test(arguments: 0...255 as ClosedRange<UInt8>)
    func `a false length is refused before memory is allocated for it`(kind: UInt8) {
        var random = SplitMix64(seed: 1)
        let header = datagram([], &random).encoded()
        for claimed in [1, 255, 65_535] {
            let bytes = header + [kind, UInt8(claimed >> 8), UInt8(claimed & 255)]
            #expect(throws: DecodingFailure.truncated) { try Datagram(decoding: bytes) }
        }
    }

    @Test func `a message with an absurd incarnation is skipped`() throws {
        var random = SplitMix64(seed: 1)
        let absurd = datagram([.stale(incarnation: 1 << 60), .announcement], &random).encoded()
        let datagram = try Datagram(decoding: absurd)
        #expect(datagram.messages == [.announcement] && datagram.skipped == 1)
    }

    @Test func `a join request with the longest settings and the longest record fits one datagram`() throws {
        var random = SplitMix64(seed: 1)
        func fill(_ bytes: [UInt8], to length: Int) -> [UInt8] {
            var writer = ByteWriter()
            writer.raw(bytes)
            writer.field(200) { $0.raw([UInt8](repeating: 1, count: length - bytes.count - 3)) }
            return writer.bytes
        }
        let settings = try NetworkSettings(
            encoded: fill(try testSettings().encoded, to: NetworkSettings.maxEncodedBytes))
        let record = try anyRecord(&random)
        let longest = try SignedRecord(
            body: fill(record.body, to: SignedRecord.maxBodyBytes), signature: record.signature)
        let messages: [GossipMessage] = [
            .joinRequest(SettingsOffer(settings: settings, agreed: true, named: 1), tableHash: 1),
            .record(longest, liveness: .alive, incarnation: 1),
        ]
        // A node joins on a direct path.
        #expect(messages.map { $0.encoded().count }.reduce(0, +) <= DatagramHeader.messageCapacity + Forwarding.length)
        let sent = datagram(messages, &random)
        #expect(try Datagram(decoding: sent.encoded()) == sent)
    }

    private static func header(_ counter: UInt64) -> DatagramHeader {
        DatagramHeader(clusterID: 1, sender: NodeID(bits: 1), incarnation: 1, runNonce: 1, counter: counter)
    }

    @Test(arguments: [testSeed])
    func `a replay window takes each counter once, in any order within a burst`(seed: UInt64) {
        var random = SplitMix64(seed: seed)
        var window = ReplayWindow(Self.header(0))
        var taken: Set<UInt64> = [0]
        var next: UInt64 = 1
        for _ in 0..<200 {
            // This node gets only a few datagrams of a burst. The others go to other members.
            var burst: [UInt64] = []
            for _ in 0..<Int.random(in: 1...ReplayWindow.width / 2, using: &random) {
                next += UInt64.random(in: 1...1_000, using: &random)
                burst.append(next)
            }
            for counter in (burst + burst).shuffled(using: &random) {
                let isTaken = window.admit(counter)
                #expect(isTaken == taken.insert(counter).inserted, "seed \(seed)")
            }
            let isReplayTaken = window.admit(taken.randomElement(using: &random) ?? 0)
            #expect(!isReplayTaken, "seed \(seed)")
        }
    }

    @Test func `a forged datagram with the highest counter does not lock out a member`() {
        var window = ReplayWindow(Self.header(5))
        let refused = ([.max] + Array(6...2_000) as [UInt64]).filter { !window.admit($0) }
        #expect(refused.isEmpty)
    }
}
