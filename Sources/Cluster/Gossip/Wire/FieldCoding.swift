internal import Access
internal import Addressing
internal import LeaseLedger
internal import Paths

/// Fields that several messages share.
extension ByteReader {
    /// Reads an incarnation, and rejects a value that no node can reach. Accepting it could lock a node out.
    mutating func incarnation() throws(DecodingFailure) -> UInt64 {
        let incarnation = try integer(UInt64.self)
        guard incarnation <= NodeRecord.maxCounter else { throw .valueOutOfRange }
        return incarnation
    }

    mutating func liveness() throws(DecodingFailure) -> Liveness {
        guard let liveness = Liveness(rawValue: try integer()) else { throw .valueOutOfRange }
        return liveness
    }

    /// Reads entries to the end, each as kind 1 · length 1 · value. Entries of unknown kinds are skipped.
    mutating func tableEntries() throws(DecodingFailure) -> [TableEntry] {
        var entries: [TableEntry] = []
        while remaining > 0 {
            let kind = try integer(UInt8.self)
            var value = ByteReader(try slice(Int(try integer(UInt8.self))))
            switch kind {
            case 0:
                let nodeID = try value.nodeID()
                let version = RecordVersion(sequence: try value.integer(), runNonce: try value.integer())
                entries.append(.record(nodeID, version))
            case 1:
                let nodeID = try value.nodeID()
                guard let revocation = Revocation(nodeID: nodeID, code: try value.integer()) else { break }
                entries.append(.revocation(revocation))
            default: break
            }
        }
        return entries
    }

    /// Reads flags 1 (1: agreed, 2: names a backend) · number of chosen settings 1 · length 2 · the settings' fields.
    mutating func settingsOffer() throws(DecodingFailure) -> SettingsOffer {
        let flags = try integer(UInt8.self)
        let named = try integer(UInt8.self)
        let settings = try NetworkSettings(encoded: Array(try slice(Int(try integer(UInt16.self)))))
        return SettingsOffer(settings: settings, agreed: flags & 1 != 0, named: named, namesBackend: flags & 2 != 0)
    }

    /// Reads length of the body 2 · signature 64 · body.
    /// - Returns: the signature, then the body.
    mutating func signed() throws(DecodingFailure) -> ArraySlice<UInt8> {
        let length = Int(try integer(UInt16.self))
        return try slice(SignedRecord.signatureLength + length)
    }

    /// Reads count 1 · endpoints.
    mutating func candidates() throws(DecodingFailure) -> [Endpoint] {
        let count = Int(try integer(UInt8.self))
        guard count <= PathChallenge.maxCandidates else { throw .lengthOutOfRange }
        var endpoints: [Endpoint] = []
        while endpoints.count < count { endpoints.append(try endpoint()) }
        return endpoints
    }

    // MARK: Requests and answers

    /// Reads code 1 [pin: base 4, length 1].
    mutating func leaseCommand() throws(DecodingFailure) -> LeaseCommand {
        switch try integer(UInt8.self) {
        case 1: .pin(try block())
        case 2: .claimAny
        case 3: .release
        case 4: .leave
        case 5: .move
        default: throw .valueOutOfRange
        }
    }

    /// Reads code 1, then depending on the code a subnet (base 4, length 1) and a nodeID 16.
    mutating func commandOutcome() throws(DecodingFailure) -> CommandOutcome {
        switch try integer(UInt8.self) {
        case 1: .unchanged
        case 2: .pins(try block())
        case 3: .claims(try block())
        case 4: .moves(to: try block())
        case 5: .waits(for: try block(), heldBy: try nodeID())
        case 6: .gives(try block())
        case 7: .gives(nil)
        case 16: .outsidePool(try block())
        case 17: .poolFull
        case 18: .holdsNothing
        case 19: .isPinned(try block())
        case 20: .notReady
        case 21: .heldOutside(try block())
        default: throw .valueOutOfRange
        }
    }

    /// Reads code 1, then the request's values, such as a subnet, an address 4, or a nodeID 16.
    mutating func question() throws(DecodingFailure) -> PeerRequest {
        switch try integer(UInt8.self) {
        case 1: .countContainers(try block())
        case 2: .sendPacket(to: IPv4Address(bits: try integer()))
        case 4: .reportPathEnd
        case 5: .avoidPath(seconds: try integer())
        case 6: .reportStatus
        case 7: .callPort(try integer(), isTCP: try integer(UInt8.self) == 1, of: IPv4Address(bits: try integer()))
        case 8: .keptReport(of: try nodeID())
        case 9: .keepReport(Array(try slice(remaining)))
        case 10: .permitTest(of: try nodeID())
        default: throw .valueOutOfRange
        }
    }
}

/// A value with the same encoding in all messages.
protocol WireValue {
    func write(to writer: inout ByteWriter)
}

extension UInt8: WireValue { func write(to writer: inout ByteWriter) { writer.integer(self) } }
extension UInt16: WireValue { func write(to writer: inout ByteWriter) { writer.integer(self) } }
extension UInt32: WireValue { func write(to writer: inout ByteWriter) { writer.integer(self) } }
extension UInt64: WireValue { func write(to writer: inout ByteWriter) { writer.integer(self) } }
extension Bool: WireValue { func write(to writer: inout ByteWriter) { writer.integer(UInt8(self ? 1 : 0)) } }
extension NodeID: WireValue { func write(to writer: inout ByteWriter) { writer.nodeID(self) } }
extension Endpoint: WireValue { func write(to writer: inout ByteWriter) { writer.endpoint(self) } }
extension IPv4Block: WireValue { func write(to writer: inout ByteWriter) { writer.block(self) } }
extension DoorMessage: WireValue {}
extension KnockReport: WireValue {}

extension RecordVersion: WireValue {
    func write(to writer: inout ByteWriter) {
        writer.integer(sequence)
        writer.integer(runNonce)
    }
}

extension TableEntry: WireValue {
    func write(to writer: inout ByteWriter) {
        let values: [any WireValue] =
            switch self {
            case .record(let nodeID, let version): [UInt8(0), UInt8(32), nodeID, version]
            case .revocation(let revocation): [UInt8(1), UInt8(24), revocation.nodeID, revocation.code]
            }
        for value in values { value.write(to: &writer) }
    }
}

extension SettingsOffer: WireValue {
    func write(to writer: inout ByteWriter) {
        let settings = self.settings.encoded
        writer.integer(UInt8(agreed ? 1 : 0) | (namesBackend ? 2 : 0))
        writer.integer(named)
        writer.integer(UInt16(settings.count))
        writer.raw(settings)
    }
}

extension SignedRecord: WireValue {
    func write(to writer: inout ByteWriter) { writer.signed(body, signature) }
}

extension SignedRevocation: WireValue {
    func write(to writer: inout ByteWriter) { writer.signed(body, signature) }
}

extension PathChallenge: WireValue {
    func write(to writer: inout ByteWriter) {
        writer.integer(number)
        writer.nodeID(target)
        writer.endpoint(sentTo)
        writer.candidates(candidates)
    }
}

extension PathProof: WireValue {
    func write(to writer: inout ByteWriter) {
        writer.integer(number)
        writer.endpoint(seenAt)
        writer.candidates(candidates)
        writer.raw(signature)
    }
}

extension TwinProof: WireValue {
    func write(to writer: inout ByteWriter) {
        writer.integer(number)
        writer.integer(instance)
        isJoining.write(to: &writer)
        writer.integer(uptimeMilliseconds)
        writer.raw(signature)
    }
}

extension LeaseCommand: WireValue {
    func write(to writer: inout ByteWriter) {
        switch self {
        case .pin(let subnet): writer.code(1, subnet)
        case .claimAny: writer.code(2)
        case .release: writer.code(3)
        case .leave: writer.code(4)
        case .move: writer.code(5)
        }
    }
}

extension CommandOutcome: WireValue {
    func write(to writer: inout ByteWriter) {
        switch self {
        case .unchanged: writer.code(1)
        case .pins(let subnet): writer.code(2, subnet)
        case .claims(let subnet): writer.code(3, subnet)
        case .moves(let subnet): writer.code(4, subnet)
        case .waits(let subnet, let holder):
            writer.code(5, subnet)
            writer.nodeID(holder)
        case .gives(let subnet?): writer.code(6, subnet)
        case .gives(nil): writer.code(7)
        case .outsidePool(let subnet): writer.code(16, subnet)
        case .poolFull: writer.code(17)
        case .holdsNothing: writer.code(18)
        case .isPinned(let subnet): writer.code(19, subnet)
        case .notReady: writer.code(20)
        case .heldOutside(let subnet): writer.code(21, subnet)
        }
    }
}

extension ByteWriter {
    fileprivate mutating func candidates(_ endpoints: [Endpoint]) {
        integer(UInt8(clamping: endpoints.count))
        for candidate in endpoints { endpoint(candidate) }
    }

    fileprivate mutating func signed(_ body: [UInt8], _ signature: [UInt8]) {
        integer(UInt16(body.count))
        raw(signature)
        raw(body)
    }

    fileprivate mutating func code(_ code: UInt8, _ subnet: IPv4Block? = nil) {
        integer(code)
        if let subnet { block(subnet) }
    }
}
