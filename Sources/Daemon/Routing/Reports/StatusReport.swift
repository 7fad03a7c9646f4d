internal import ControlAPI
internal import DataPath
package import Gossip
internal import Health
package import LeaseLedger
internal import Problems

/// A machine's report on itself, sent when an operator asks. It fits in one datagram, even through a relay.
///
/// It holds numbers and no text: an answer is encrypted but not signed, and the operator pastes the advice into a root
/// shell. The fields are tag 1 · length 2 · value. A later version can add tags, and append to a value or to a path.
///
///     1 state: ready 1, uptime in seconds 4, version of the roster 8 (0: none) ·
///     3 counts of paths: LAN, direct, relayed, unproven, missing, idle, 2 each · 4 omitted paths 2 ·
///     5 paths: length of each 1, then for each: the peer's first bytes 8, state 1, side 1 (1: here, 2: there),
///     flags 1 (1: fault, 2: encrypted, 4: narrow, 8: across NAT), tunnel 1 (0: none), port 2, MTU 2,
///     the relay's first bytes 8 (0: none) · 6 problems: number 2, fails status 1, for each
package struct StatusReport: Hashable, Sendable {
    var isReady = false
    var uptimeSeconds: UInt32 = 0
    var rosterVersion: UInt64?
    var problems: [Problem] = []
    var counts: [PathInfo.Kind: Int] = [:]
    /// The unusual paths, faults first.
    var paths: [PathFinding] = []
    var omittedPaths = 0

    static let maxPaths = 40
    private static let pathLength: UInt8 = 24
    static let maxProblems = 16

    /// The numbers are sent, so they never change. 2 is retired: never reuse it.
    private enum Tag: UInt8 {
        case state = 1
        case counts = 3
        case omitted = 4
        case paths = 5
        case problems = 6
    }

    /// - Parameter findings: the paths to all peers.
    init(_ status: StatusInfo, findings: [PathFinding], uptime: Duration) {
        isReady = status.ready
        uptimeSeconds = UInt32(clamping: uptime.components.seconds)
        rosterVersion = status.access?.version
        problems = status.ownProblems
        for finding in findings where finding.state != .down { counts[finding.state.kind, default: 0] += 1 }
        func order(_ finding: PathFinding) -> (Int, NodeID) {
            (finding.isFault ? 0 : finding.isProven ? 2 : 1, finding.peer)
        }
        paths = findings.filter(\.isUnusual).sorted { order($0) < order($1) }
    }

    package var encoded: [UInt8] {
        var writer = ByteWriter()
        func write(_ tag: Tag, _ writeValue: (inout ByteWriter) -> Void) { writer.field(tag.rawValue, writeValue) }
        write(.state) {
            $0.integer(UInt8(isReady ? 1 : 0))
            $0.integer(uptimeSeconds)
            $0.integer(rosterVersion ?? 0)
        }
        write(.problems) {
            for problem in sentProblems {
                $0.integer(problem.number ?? 0)
                $0.integer(UInt8(problem.failsStatus ? 1 : 0))
            }
        }
        write(.counts) { for kind in PathInfo.Kind.all { $0.integer(UInt16(clamping: counts[kind] ?? 0)) } }
        write(.omitted) { $0.integer(UInt16(clamping: omittedPaths + max(0, paths.count - Self.maxPaths))) }
        write(.paths) {
            $0.integer(Self.pathLength)
            for path in paths.prefix(Self.maxPaths) { path.write(to: &$0) }
        }
        return writer.bytes
    }

    /// The report in the form that a metered node passes to gossip.
    package var asOwnReport: OwnReport {
        var timeless = self
        timeless.uptimeSeconds = 0
        let faults = problems.map { UInt64($0.number ?? 0) } + paths.filter(\.isFault).map(\.peer.prefix)
        return OwnReport(bytes: encoded, content: timeless.encoded, faults: Set(faults))
    }

    /// The problems to send. If there are too many, the problems that fail `status` take priority.
    private var sentProblems: [Problem] {
        guard problems.count > Self.maxProblems else { return problems }
        return Array((problems.filter(\.failsStatus) + problems.filter { !$0.failsStatus }).prefix(Self.maxProblems))
    }

    /// Decodes a report. A path to a machine that is not among `nodes` counts as omitted.
    package init(encoded: [UInt8], nodes: NodesByPrefix) throws(DecodingFailure) {
        var reader = ByteReader(encoded)
        while reader.remaining > 0 {
            let (tag, bytes) = try reader.field()
            var value = ByteReader(bytes)
            switch Tag(rawValue: tag) {
            case .state:
                isReady = try value.integer(UInt8.self) == 1
                uptimeSeconds = try value.integer()
                let version = try value.integer(UInt64.self)
                rosterVersion = version == 0 ? nil : version
            case .problems: problems = try Self.readProblems(&value).distinct
            case .counts:
                for kind in PathInfo.Kind.all where value.remaining > 0 {
                    counts[kind] = Int(try value.integer(UInt16.self))
                }
            case .omitted: omittedPaths += Int(try value.integer(UInt16.self))
            case .paths: try readPaths(&value, nodes)
            case nil: break
            }
        }
    }

    private static func readProblems(_ reader: inout ByteReader) throws(DecodingFailure) -> [Problem] {
        var problems: [Problem] = []
        while reader.remaining > 0, problems.count < maxProblems {
            let number = try reader.integer(UInt16.self)
            problems.append(problem(number, fails: try reader.integer(UInt8.self) != 0))
        }
        return problems
    }

    private static func problem(_ number: UInt16, fails: Bool) -> Problem {
        Problem.all.first { $0.number == number } ?? (fails ? .unknown : .unknownWarning)
    }

    private mutating func readPaths(_ reader: inout ByteReader, _ nodes: NodesByPrefix) throws(DecodingFailure) {
        let length = try reader.integer(UInt8.self)
        guard length >= Self.pathLength else { throw .lengthOutOfRange }
        while reader.remaining > 0 {
            var entry = ByteReader(try reader.slice(Int(length)))
            if let path = try PathFinding(reading: &entry, nodes) { paths.append(path) } else { omittedPaths += 1 }
        }
    }
}

/// Finds a node by the first eight bytes of its ID.
package struct NodesByPrefix: Sendable {
    private let nodes: [UInt64: NodeID]

    package init(_ all: some Sequence<NodeID>) {
        nodes = Dictionary(all.map { ($0.prefix, $0) }) { first, _ in first }
    }

    subscript(prefix: UInt64) -> NodeID? { nodes[prefix] }
}

extension NodeID {
    fileprivate var prefix: UInt64 { UInt64(truncatingIfNeeded: bits >> 64) }
}

extension PathFinding {
    private struct Flags: OptionSet {
        let rawValue: UInt8

        static let fault = Flags(rawValue: 1)
        static let encrypted = Flags(rawValue: 2)
        static let narrow = Flags(rawValue: 4)
        static let acrossNAT = Flags(rawValue: 8)
    }

    fileprivate func write(to writer: inout ByteWriter) {
        var flags: Flags = []
        if isFault { flags.insert(.fault) }
        if isEncrypted { flags.insert(.encrypted) }
        if isNarrow { flags.insert(.narrow) }
        if isAcrossNAT { flags.insert(.acrossNAT) }
        writer.integer(peer.prefix)
        writer.integer(state.rawValue)
        writer.integer(UInt8(side == nil ? 0 : side == .here ? 1 : 2))
        writer.integer(flags.rawValue)
        writer.integer(tunnel?.rawValue ?? 0)
        writer.integer(port ?? 0)
        writer.integer(UInt16(clamping: mtu ?? 0))
        writer.integer(relay?.prefix ?? 0)
    }

    /// Decodes one path. Returns nil if the peer is not among `nodes`.
    fileprivate init?(reading reader: inout ByteReader, _ nodes: NodesByPrefix) throws(DecodingFailure) {
        guard let peer = nodes[try reader.integer()] else { return nil }
        self.init(peer: peer, state: State(rawValue: try reader.integer()) ?? .unknown)
        let sideNumber = try reader.integer(UInt8.self)
        side = sideNumber == 1 ? .here : sideNumber == 2 ? .there : nil
        let flags = Flags(rawValue: try reader.integer())
        isFault = flags.contains(.fault)
        isEncrypted = flags.contains(.encrypted)
        isNarrow = flags.contains(.narrow)
        isAcrossNAT = flags.contains(.acrossNAT)
        let tunnelNumber = try reader.integer(UInt8.self)
        tunnel = tunnelNumber == 0 ? nil : BackendKind(rawValue: tunnelNumber)
        let portNumber = try reader.integer(UInt16.self)
        port = portNumber == 0 ? nil : portNumber
        let size = try reader.integer(UInt16.self)
        mtu = size == 0 ? nil : UInt32(size)
        relay = nodes[try reader.integer()]
    }
}
