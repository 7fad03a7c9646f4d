internal import Addressing
internal import Agent
internal import ControlAPI
internal import Dispatch
internal import Formats
internal import Gossip
internal import Keys
internal import LeaseLedger
internal import Netlink
internal import Node
internal import Settings

/// The fuzz targets. A target traps if a property does not hold, or if the code under test traps.
enum FuzzTarget: String, CaseIterable {
    /// A datagram from an unknown sender, before it is opened.
    case sealed
    /// The contents of a datagram from a sender that has the key.
    case datagram
    /// The whole state machine. The bytes are a sequence of inputs.
    case gossip
    /// The contents of records and database rows.
    case record
    /// A test packet of the data path. It is not sealed.
    case probe
    /// A peer's answer to `leasectl status --all`.
    case report
    /// A relayed packet, after it was opened.
    case frame
    case keyring
    case token
    /// The file of `access apply`.
    case rules
    case control
    case configuration
    case netconf
    case netlink
    /// What `leasectl import` reads.
    case document
    /// Database rows that another program may have written.
    case row
    /// A whole database file.
    case database
    /// Files in names.d, peers' lists of names, and saved lists.
    case names
    /// A DNS query at the names' port, over UDP and TCP.
    case query
    /// A roster, the file that holds it, a recovery code, or a rule's service.
    case roster
    /// Messages under the door key.
    case door

    /// Written once, before the fuzzer starts.
    nonisolated(unsafe) static var chosen = FuzzTarget.datagram

    func run(_ bytes: [UInt8]) {
        switch self {
        case .sealed: Self.sealed(bytes)
        case .datagram: Self.datagram(bytes)
        case .gossip: GossipDriver.run(bytes)
        case .record: Self.record(bytes)
        case .probe: PathDriver.probe(bytes)
        case .report: PathDriver.report(bytes)
        case .frame: PathDriver.frame(bytes)
        case .keyring: Self.keyring(bytes)
        case .rules: _ = AccessFile(parsing: String(decoding: bytes, as: UTF8.self))
        case .token:
            if let token = try? JoinToken(foundIn: String(decoding: bytes, as: UTF8.self)) {
                precondition((try? JoinToken(parsing: token.text)) == token)
            }
        case .control: Self.onDaemonStack { for text in [bytes, Self.nested(bytes)] { Self.control(text) } }
        case .configuration:
            Scratch.withFile(bytes) { path in
                _ = try? FeltdConfiguration(flags: [.config: [path]], environment: [:], hostName: "fuzz")
            }
        case .netconf:
            Scratch.withFile(bytes) { path in
                _ = try? FeltdConfiguration(
                    flags: [.netConf: [path]], environment: [:], hostName: "fuzz")
            }
        case .netlink: Self.netlink(bytes)
        case .document: DocumentDriver.run(bytes)
        case .row: RowDriver.run(bytes)
        case .database: DatabaseDriver.run(bytes)
        case .names: NameDriver.run(bytes)
        case .query: QueryDriver.run(bytes)
        case .roster: AccessDriver.roster(bytes)
        case .door: AccessDriver.door(bytes)
        }
    }

    private static let secure = DatagramSealer(ring: ClusterKey(bytes: Array(0..<32)).flatMap { KeyRing([$0]) })
    private static let insecure = DatagramSealer(ring: nil)

    private static func sealed(_ bytes: [UInt8]) {
        if let plaintext = try? secure.open(bytes) {
            // Only inputs from the corpus get here, because nobody can guess a valid one.
            precondition(plaintext.count + secure.overhead == bytes.count)
        }
        // Without a key the key's id has no meaning, so any id is accepted.
        if let plaintext = try? insecure.open(bytes) {
            precondition(insecure.seal(plaintext).dropFirst(8) == bytes.dropFirst(8))
        }
    }

    private static func datagram(_ bytes: [UInt8]) {
        guard let datagram = try? Datagram(decoding: bytes) else { return }
        precondition(DatagramHeader.sender(of: bytes) == datagram.header.sender)
        // Skipped or non-canonical parts may change the encoding, but not the meaning.
        let decoded = try? Datagram(decoding: datagram.encoded())
        precondition(decoded?.header == datagram.header && decoded?.messages == datagram.messages)
    }

    private static func record(_ bytes: [UInt8]) {
        if let record = try? NodeRecord(encoded: bytes) {
            precondition((try? NodeRecord(encoded: record.encoded())) == record)
        }
        let signature = [UInt8](repeating: 0, count: SignedRecord.signatureLength)
        if let revocation = try? SignedRevocation(body: bytes, signature: signature) {
            precondition(revocation.body == bytes)
        }
    }

    /// Makes two rings from one input. Merging must not depend on their order.
    private static func keyring(_ bytes: [UInt8]) {
        guard let whole = try? KeyRingState(encoded: bytes) else { return }
        precondition((try? KeyRingState(encoded: whole.encoded)) == whole)
        precondition(whole.merged(with: whole) == whole)
        precondition(whole.ring.sealing.id == whole.sealingID)
        let half = bytes.count / 2
        if let left = try? KeyRingState(encoded: Array(bytes[..<half])),
            let right = try? KeyRingState(encoded: Array(bytes[half...]))
        {
            precondition(left.merged(with: right) == whole && right.merged(with: left) == whole)
            precondition(whole.merged(with: left) == whole && whole.merged(with: right) == whole)
        }
    }

    /// Runs on a thread like those of the control socket's clients. The fuzzer's own stack is much larger.
    private static func onDaemonStack(_ body: @escaping @Sendable () -> Void) {
        let done = DispatchSemaphore(value: 0)
        Threads.start {
            body()
            done.signal()
        }
        done.wait()
    }

    /// A request with the input at the depth that its first byte gives. Mutations rarely keep brackets balanced.
    private static func nested(_ bytes: [UInt8]) -> [UInt8] {
        let pairs = Int(bytes.first ?? 0)
        let opening = #"{"id":1,"method":"get","params":"# + String(repeating: #"{"a":["#, count: pairs)
        let closing = String(repeating: "]}", count: pairs) + "}"
        return Array(opening.utf8) + Array(bytes.dropFirst()) + Array(closing.utf8)
    }

    private static func control(_ bytes: [UInt8]) {
        if let value = try? JSONValue(parsing: bytes) {
            precondition((try? JSONValue(parsing: value.line.utf8)) == value)
        }
        guard let request = try? ControlRequest(line: bytes) else { return }
        if let selection = try? request.parameters(as: LeaseSelection.self) { _ = try? selection.pick(from: []) }
        _ = try? request.parameters(as: NoParameters.self)
        _ = try? request.parameters(as: KeyAddition.self)
        _ = try? request.parameters(as: KeyChoice.self)
        _ = try? request.parameters(as: LeaseRequest.self)
        let line = request.line
        precondition((try? ControlRequest(line: line.utf8))?.method == request.method)
        precondition(!line.contains("\n"))
    }

    private static func netlink(_ bytes: [UInt8]) {
        bytes.withUnsafeBytes { datagram in
            var messages = NetlinkMessages(datagram)
            while let message = messages.next() { precondition(message.payload.count <= bytes.count) }
            _ = NetlinkNotification.all(in: datagram)
        }
    }
}
