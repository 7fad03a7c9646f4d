internal import Access
internal import ControlAPI
internal import Gossip
internal import LeaseLedger
internal import LeaseStore

/// The inputs of a managed cluster. Every signature counts as valid, so that mutations reach the code behind the checks.
enum AccessDriver {
    private struct Credulous: AccessCryptography {
        let entropy = key
        let agreementKey = key
        func digest(_ bytes: [UInt8]) -> [UInt8] { key }
        func nodeID(of publicKey: [UInt8]) -> NodeID { FuzzRecords.record(of: publicKey.first ?? 0).nodeID }
        func publicKey(ofSeed seed: [UInt8]) -> [UInt8] { seed }
        func sign(_ bytes: [UInt8], withSeed seed: [UInt8]) -> [UInt8] { FuzzRecords.signature }
        func verify(_ signature: [UInt8], _ bytes: [UInt8], _ publicKey: [UInt8]) -> Bool { true }
        func seal(_ secret: [UInt8], to agreementKey: [UInt8]) -> [UInt8]? { secret }
        func open(_ sealed: [UInt8]) -> [UInt8]? { sealed }
    }

    private static let key = [UInt8](repeating: 1, count: 32)
    private static let (own, peer) = (FuzzRecords.record(of: 1).nodeID, FuzzRecords.record(of: 2).nodeID)
    private static let header = DatagramHeader(clusterID: 1, sender: peer, incarnation: 1, runNonce: 1, counter: 1)

    /// Reads the bytes as a roster, a keys file, a recovery code and a service. A roster must also survive every change.
    static func roster(_ bytes: [UInt8]) {
        let text = String(decoding: bytes, as: UTF8.self)
        if let code = try? RecoveryCode(foundIn: text) { precondition((try? RecoveryCode(foundIn: code.text)) == code) }
        if let service = AllowRule.Service(parsing: text) {
            precondition(AllowRule.Service(parsing: "\(service)") == service)
        }
        var reader = ByteReader(bytes)
        if let state = try? KeysFile.readHeader(&reader) {
            precondition((try? AccessState(encoded: state.encoded[...])) == state)
        }
        guard let roster = try? Roster(encoded: bytes[...]) else { return }
        precondition((try? Roster(encoded: roster.encoded[...])) == roster)
        let tracker = tracker(roster)
        let changes: [AccessChange] = [
            .remove(peer), .approve(peer), .recover(recoverySeed: key, removing: peer), .disallow(.everything),
            .allow(AllowRule(from: .all, to: .machine(own), services: [.icmp])),
        ]
        for change in changes {
            guard let next = try? tracker.draft(change, RecordTable()) else { continue }
            precondition(tracker.signed.map { $0.stamp < next.stamp } == true)
        }
    }

    /// Reads the bytes as messages for an admin's door.
    static func door(_ bytes: [UInt8]) {
        guard let datagram = try? Datagram(decoding: Datagram(header: header, messages: []).encoded() + bytes) else {
            return
        }
        var (tracker, now) = (tracker(sample), Instant.zero)
        let situation = AccessTracker.Situation(
            table: RecordTable(), time: .zero, isSynchronised: true, hasMajority: true)
        for case .door(let message) in datagram.messages {
            let before = tracker.signed?.stamp
            now = now + .milliseconds(100)
            _ = tracker.handle(.message(message, from: FuzzRecords.endpoint(of: 2)), situation, at: now)
            _ = tracker.handle(.saved(succeeded: true), situation, at: now)
            guard let before, let after = tracker.signed?.stamp else { preconditionFailure("the roster is gone") }
            precondition(before <= after && before.anchor == after.anchor)
        }
    }

    private static func state(_ roster: Roster) -> AccessState {
        var state = AccessState(anchor: own)
        state.keys = [key]
        state.signedRoster = FuzzRecords.signature + roster.encoded
        return state
    }

    private static func tracker(_ roster: Roster) -> AccessTracker {
        let identity = LeaseLedger.Identity(clusterID: 1, nodeID: own, publicKey: key, runNonce: 1) { _ in
            FuzzRecords.signature
        }
        return AccessTracker(identity: identity, name: "n1", crypto: Credulous(), stored: state(roster))
    }

    private static var sample: Roster {
        var roster = Roster(Roster.Appointment(recoveryKey: key, generation: 1, admin: own, adminKey: key))
        roster.appointment.signature = FuzzRecords.signature
        roster.keyDigests = [key]
        roster.machines = [own: .init(name: "n1", groups: ["hq"]), peer: .init(name: "n2", invitation: 7)]
        roster.invitations = [.init(key: key, groups: ["shops"], expires: ClusterTime(seconds: 9))]
        roster.rules = [
            .everything, AllowRule(from: .group("shops"), to: .machine(own), services: [.tcp(1...9), .icmp]),
        ]
        roster.removals = [.init(FuzzRecords.record(of: 3).nodeID, name: "n3", invitation: 7)]
        return roster
    }

    static func writeSeeds(to folder: String) throws {
        var file = ByteWriter()
        KeysFile.writeHeader(state(sample), to: &file)
        let texts = ["felt-recovery" + String(repeating: "-3f2a", count: 8), "udp/5000-5100"].map { Array($0.utf8) }
        for (number, bytes) in ([sample.encoded, file.bytes] + texts).enumerated() {
            try Seeds.write(bytes, "\(folder)/roster", number)
        }
        var fork = sample
        fork.version = 5
        fork.removals = []
        let signed = SignedRoster(fork, Credulous()) { _ in FuzzRecords.signature }
        var knock = Knock(
            publicKey: key.map { $0 + 8 }, agreementKey: key, name: "n9",
            voucher: Credulous().voucher(for: peer, invitationSeed: key))
        knock.signature = FuzzRecords.signature
        let stories: [[DoorMessage]] = [
            [.knock(knock), .want(ticket: 0x0101_0101_0101_0101, pages: .max)],
            [
                .offer(signed.stamp), .grant(signed.stamp, length: signed.bytes.count, ticket: 1, sealedKeys: key),
                .page(ticket: 1, number: 0, bytes: signed.bytes),
            ],
        ]
        for (number, story) in stories.enumerated() {
            try Seeds.write(story.flatMap { GossipMessage.door($0).encoded() }, "\(folder)/door", number)
            try Seeds.write(
                Datagram(header: header, messages: story.map { .door($0) }).encoded(), "\(folder)/datagram",
                112 + number)
        }
    }
}
