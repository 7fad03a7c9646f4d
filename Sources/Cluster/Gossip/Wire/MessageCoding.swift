internal import Access
internal import Addressing
internal import LeaseLedger
internal import Paths

/// The encoding of messages, as fields: type 1 · length 2 · payload. A later release can add types, and append to
/// payloads that do not end with a list.
extension GossipMessage {
    /// The numbers are sent, so they never change. 52, 64, 65 and the code 3 of a question are retired: never reuse
    /// them.
    private enum Kind: UInt8 {
        case ping = 1
        case acknowledgement = 2
        case indirectPing = 3
        case negativeAcknowledgement = 4
        case liveness = 5
        case record = 6
        case revocation = 7
        case joinRequest = 8
        case welcome = 9
        case buckets = 10
        case summary = 11
        case summarised = 12
        case want = 13
        case claimAcknowledged = 14
        case view = 15
        case stale = 16
        case absenceQuestion = 17
        case absenceReport = 18
        case keyRing = 32
        case announcement = 33
        case command = 48
        case commandOutcome = 49
        case question = 50
        case answer = 51
        case status = 53
        case keptStatus = 54
        case pathProbe = 66
        case pathProof = 67
        case forward = 68
        case twinChallenge = 69
        case twinProof = 70
        case document = 96
        case door = 112
        case signedCommand = 113
        case knockReport = 114
        case roll = 128
        case inquiry = 129
        case restOffer = 144
    }

    static let forwardType = Kind.forward.rawValue

    /// Returns the traffic category of a decrypted datagram, judged by its first message.
    package static func purpose(of plaintext: [UInt8]) -> UplinkPurpose {
        var reader = ByteReader(plaintext.dropFirst(DatagramHeader.length))
        if DatagramHeader.isForwarded(plaintext) { _ = try? reader.field() }
        guard let (type, payload) = try? reader.field(), let kind = Kind(rawValue: type) else { return .updates }
        switch kind {
        case .ping, .acknowledgement, .indirectPing, .negativeAcknowledgement, .liveness, .joinRequest, .welcome, .view:
            return .pings
        case .pathProbe, .pathProof, .restOffer: return .paths
        case .status, .keptStatus, .answer, .command, .commandOutcome, .signedCommand: return .requests
        case .question:
            var question = ByteReader(payload.dropFirst(16))
            switch try? question.question() {
            case .reportPathEnd?, .avoidPath?: return .paths
            default: return .requests
            }
        default: return .updates
        }
    }

    /// Returns the message as type, length and payload.
    package func encoded() -> [UInt8] {
        var writer = ByteWriter(reserving: 64)
        append(to: &writer)
        return writer.bytes
    }

    func append(to writer: inout ByteWriter) {
        let (kind, values) = encoding
        writer.field(kind.rawValue) { writer in for value in values { value.write(to: &writer) } }
    }

    private var encoding: (Kind, [any WireValue]) {
        switch self {
        case .ping(let sequence, let target, let tableHash): (.ping, [sequence, target, tableHash])
        case .acknowledgement(let sequence, let tableHash): (.acknowledgement, [sequence, tableHash])
        case .indirectPing(let sequence, let target, let endpoint): (.indirectPing, [sequence, target, endpoint])
        case .negativeAcknowledgement(let sequence): (.negativeAcknowledgement, [sequence])
        case .liveness(let update):
            (.liveness, [update.nodeID, update.incarnation, update.liveness.rawValue, update.accuser])
        case .record(let record, let liveness, let incarnation, let lastHeard):
            (.record, [liveness.rawValue, incarnation, lastHeard, record])
        case .revocation(let revocation): (.revocation, [revocation])
        case .joinRequest(let offer, let tableHash): (.joinRequest, [offer, tableHash])
        case .welcome(let offer, let tableHash): (.welcome, [offer, tableHash])
        case .buckets(let hashes): (.buckets, hashes)
        case .summary(let bucket, let last, let entries): (.summary, ([bucket, last] as [any WireValue]) + entries)
        case .summarised(let differing): (.summarised, [differing])
        case .want(let entries): (.want, entries)
        case .claimAcknowledged(let version): (.claimAcknowledged, [version])
        case .view(let updates): (.view, updates.flatMap { [$0.nodeID, $0.incarnation] as [any WireValue] })
        case .stale(let incarnation): (.stale, [incarnation])
        case .absenceQuestion(let owner): (.absenceQuestion, [owner])
        case .absenceReport(let report): (.absenceReport, [report.owner, report.lastHeard.seconds, report.voters])
        case .keyRing(let bytes): (.keyRing, bytes)
        case .announcement: (.announcement, [])
        case .document(let message): (.document, [message])
        case .door(let message): (.door, [message])
        case .signedCommand(let command): (.signedCommand, [command])
        case .knockReport(let report): (.knockReport, [report])
        case .roll(let roll): (.roll, ([roll.tableHash, roll.liveCount] as [any WireValue]) + roll.bits)
        case .inquiry(let sequence, let subject): (.inquiry, [sequence, subject])
        case .pathProbe(let probe): (probe.offersRest ? .restOffer : .pathProbe, [probe])
        case .pathProof(let proof): (.pathProof, [proof])
        case .forward(let forwarding): (.forward, [forwarding.relay, forwarding.target])
        case .twinChallenge(let number): (.twinChallenge, [number])
        case .twinProof(let proof): (.twinProof, [proof])
        case .request(.command(let command, let dryRun), let number, let run):
            (.command, [number, run, dryRun, command])
        case .request(.countContainers(let subnet), let number, let run): (.question, [number, run, UInt8(1), subnet])
        case .request(.sendPacket(let address), let number, let run):
            (.question, [number, run, UInt8(2), address.bits])
        case .request(.callPort(let port, let isTCP, let address), let number, let run):
            (.question, [number, run, UInt8(7), port, isTCP, address.bits])
        case .request(.reportPathEnd, let number, let run): (.question, [number, run, UInt8(4)])
        case .request(.avoidPath(let seconds), let number, let run): (.question, [number, run, UInt8(5), seconds])
        case .request(.reportStatus, let number, let run): (.question, [number, run, UInt8(6)])
        case .request(.keptReport(let node), let number, let run): (.question, [number, run, UInt8(8), node])
        case .request(.keepReport(let bytes), let number, let run):
            (.question, ([number, run, UInt8(9)] as [any WireValue]) + bytes)
        case .request(.permitTest(let node), let number, let run): (.question, [number, run, UInt8(10), node])
        case .answer(.status(let bytes, nil), let number): (.status, ([number] as [any WireValue]) + bytes)
        case .answer(.status(let bytes, let age?), let number):
            (.keptStatus, ([number, age] as [any WireValue]) + bytes)
        case .answer(.outcome(let outcome), let number): (.commandOutcome, [number, outcome])
        case .answer(.count(let count), let number): (.answer, [number, count])
        }
    }

    /// Decodes a message. Nil if this release does not understand it: an unknown type, or a value of a later release.
    init?(type: UInt8, payload: ArraySlice<UInt8>, known: (NodeID) -> SignedRecord?) {
        guard let kind = Kind(rawValue: type) else { return nil }
        var reader = ByteReader(payload)
        guard let message = try? Self.read(kind, from: &reader, known: known) else { return nil }
        self = message
    }

    private static func readRecord(
        from reader: inout ByteReader, known: (NodeID) -> SignedRecord?
    ) throws(DecodingFailure) -> GossipMessage {
        var liveness = Liveness(rawValue: try reader.integer())
        var incarnation = try reader.incarnation()
        // An unknown liveness of a later release says nothing about the owner.
        if liveness == nil {
            liveness = .unreachable
            incarnation = 0
        }
        let lastHeard = try reader.integer(UInt32.self)
        let bytes = try reader.signed()
        let signature = bytes.prefix(SignedRecord.signatureLength)
        let body = bytes.dropFirst(SignedRecord.signatureLength)
        let record: SignedRecord
        if let known = NodeRecord.nodeID(ofEncoded: body).flatMap(known), known.isSame(signatureAndBody: bytes) {
            record = known
        } else {
            record = try SignedRecord(body: Array(body), signature: Array(signature))
        }
        return .record(record, liveness: liveness ?? .unreachable, incarnation: incarnation, lastHeard: lastHeard)
    }

    private static func read(
        _ kind: Kind, from reader: inout ByteReader, known: (NodeID) -> SignedRecord?
    ) throws(DecodingFailure) -> GossipMessage {
        switch kind {
        case .ping:
            return .ping(
                sequence: try reader.integer(), target: try reader.nodeID(), tableHash: try reader.integer())
        case .acknowledgement:
            return .acknowledgement(sequence: try reader.integer(), tableHash: try reader.integer())
        case .indirectPing:
            return .indirectPing(
                sequence: try reader.integer(), target: try reader.nodeID(), endpoint: try reader.endpoint())
        case .negativeAcknowledgement:
            return .negativeAcknowledgement(sequence: try reader.integer())
        case .liveness:
            let nodeID = try reader.nodeID()
            let incarnation = try reader.incarnation()
            return .liveness(
                LivenessUpdate(
                    nodeID: nodeID, incarnation: incarnation, liveness: try reader.liveness(),
                    accuser: try reader.nodeID()))
        case .record:
            return try readRecord(from: &reader, known: known)
        case .revocation:
            let bytes = try reader.signed()
            return .revocation(
                try SignedRevocation(
                    body: Array(bytes.dropFirst(SignedRecord.signatureLength)),
                    signature: Array(bytes.prefix(SignedRecord.signatureLength))))
        case .joinRequest:
            return .joinRequest(try reader.settingsOffer(), tableHash: try reader.integer())
        case .welcome:
            return .welcome(try reader.settingsOffer(), tableHash: try reader.integer())
        case .buckets:
            var hashes: [UInt32] = []
            while hashes.count < TableHash.bucketCount { hashes.append(try reader.integer()) }
            return .buckets(hashes)
        case .summary:
            let bucket = try reader.integer(UInt8.self)
            let last = try reader.integer(UInt8.self) == 1
            return .summary(bucket: bucket, last: last, entries: try reader.tableEntries())
        case .summarised:
            return .summarised(differing: try reader.integer())
        case .want:
            return .want(try reader.tableEntries())
        case .claimAcknowledged:
            return .claimAcknowledged(
                RecordVersion(sequence: try reader.integer(), runNonce: try reader.integer()))
        case .view:
            var updates: [LivenessUpdate] = []
            while reader.remaining > 0 {
                updates.append(LivenessUpdate(nodeID: try reader.nodeID(), incarnation: try reader.incarnation()))
            }
            return .view(updates)
        case .stale:
            return .stale(incarnation: try reader.incarnation())
        case .absenceQuestion: return .absenceQuestion(try reader.nodeID())
        case .absenceReport:
            return .absenceReport(
                AbsenceReport(
                    owner: try reader.nodeID(), lastHeard: ClusterTime(seconds: try reader.integer()),
                    voters: try reader.integer()))
        case .keyRing: return .keyRing(Array(try reader.slice(reader.remaining)))
        case .announcement: return .announcement
        case .document: return .document(try reader.documentMessage())
        case .door: return .door(try reader.doorMessage())
        case .signedCommand: return .signedCommand(try reader.signedCommand())
        case .knockReport: return .knockReport(try reader.knockReport())
        case .roll:
            return .roll(
                Roll(
                    tableHash: try reader.integer(), liveCount: try reader.integer(),
                    bits: Array(try reader.slice(reader.remaining))))
        case .inquiry: return .inquiry(sequence: try reader.integer(), subject: try reader.nodeID())
        case .pathProbe, .restOffer:
            return .pathProbe(
                PathChallenge(
                    number: try reader.integer(), target: try reader.nodeID(), sentTo: try reader.endpoint(),
                    candidates: try reader.candidates(), offersRest: kind == .restOffer))
        case .pathProof:
            return .pathProof(
                PathProof(
                    number: try reader.integer(), seenAt: try reader.endpoint(), candidates: try reader.candidates(),
                    signature: Array(try reader.slice(SignedRecord.signatureLength))))
        case .forward: return .forward(Forwarding(relay: try reader.nodeID(), target: try reader.nodeID()))
        case .twinChallenge: return .twinChallenge(number: try reader.integer())
        case .twinProof:
            return .twinProof(
                TwinProof(
                    number: try reader.integer(), instance: try reader.integer(),
                    isJoining: try reader.integer(UInt8.self) == 1, uptimeMilliseconds: try reader.integer(),
                    signature: Array(try reader.slice(SignedRecord.signatureLength))))
        case .command:
            let (number, instance) = (try reader.integer(UInt64.self), try reader.integer(UInt64.self))
            let dryRun = try reader.integer(UInt8.self) == 1
            return .request(.command(try reader.leaseCommand(), dryRun: dryRun), number: number, instance: instance)
        case .commandOutcome:
            let number = try reader.integer(UInt64.self)
            return .answer(.outcome(try reader.commandOutcome()), number: number)
        case .question:
            let (number, instance) = (try reader.integer(UInt64.self), try reader.integer(UInt64.self))
            return .request(try reader.question(), number: number, instance: instance)
        case .answer:
            let number = try reader.integer(UInt64.self)
            return .answer(.count(try reader.integer()), number: number)
        case .status:
            let number = try reader.integer(UInt64.self)
            return .answer(.status(Array(try reader.slice(reader.remaining))), number: number)
        case .keptStatus:
            let (number, age) = (try reader.integer(UInt64.self), try reader.integer(UInt32.self))
            return .answer(.status(Array(try reader.slice(reader.remaining)), ageSeconds: age), number: number)
        }
    }
}
