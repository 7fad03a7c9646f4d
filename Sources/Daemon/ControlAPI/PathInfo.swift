package import Addressing
internal import Formats
package import Problems

/// Whether and how containers' packets reach a peer. feltd derives it, and every tool shows it as it is.
package struct PathInfo: Codable, Hashable, Sendable {
    package struct Kind: OpenName {
        package let rawValue: String
        package init(rawValue: String) { self.rawValue = rawValue }

        package static let lan = Kind(rawValue: "lan")
        package static let direct = Kind(rawValue: "direct")
        package static let relayed = Kind(rawValue: "relayed")
        /// Packets are sent, but nothing shows whether they arrive.
        package static let unproven = Kind(rawValue: "unproven")
        package static let missing = Kind(rawValue: "none")
        /// A metered uplink lies on the path, and no container uses it. That is no fault and no proof.
        package static let idle = Kind(rawValue: "idle")

        package static let all = [lan, direct, relayed, unproven, missing, idle]

        package var words: String { self == .lan ? "LAN" : rawValue }
    }

    /// Why a path is unproven or missing.
    package struct Cause: OpenName {
        package let rawValue: String
        package init(rawValue: String) { self.rawValue = rawValue }

        package static let testing = Cause(rawValue: "testing")
        package static let filtered = Cause(rawValue: "filtered")
        package static let untestable = Cause(rawValue: "untestable")
        package static let down = Cause(rawValue: "down")
        package static let skipped = Cause(rawValue: "skipped")
        package static let noRoute = Cause(rawValue: "no-route")
        package static let nat = Cause(rawValue: "nat")
        package static let noRelay = Cause(rawValue: "no-relay")
        package static let noPath = Cause(rawValue: "no-path")
        package static let diverted = Cause(rawValue: "diverted")
        package static let blocked = Cause(rawValue: "blocked")
    }

    /// An end of the path.
    package struct Side: OpenName {
        package let rawValue: String
        package init(rawValue: String) { self.rawValue = rawValue }

        package static let here = Side(rawValue: "here")
        package static let there = Side(rawValue: "there")
    }

    package var kind: Kind
    /// Whether the peer is alive and should have a path, and the search for one has failed.
    package var fault = false
    /// Whether a test is under way.
    package var testing = false
    /// The name of the node that relays.
    package var via: String?
    /// The name of the node that relays gossip, if the containers' packets need none.
    package var gossipVia: String?
    /// The address to which the packets leave: the peer's, its router's or the relay's.
    package var nextHop: AnyIPAddress?
    /// The age of the proof.
    package var provenSeconds: Double?
    /// The largest packet of a container, in bytes.
    package var mtu: UInt32?
    /// True if the network between the two nodes carries smaller packets than their own links do.
    package var narrow: Bool?
    /// The tunnel that carries the packets: vxlan, wireguard, or host-gw for a plain route.
    package var tunnel: BackendName?
    package var encrypted: Bool?
    /// True if a metered uplink lies between the two nodes, so that they do not ping each other.
    package var metered: Bool?
    /// True if doctor's latest test has left the path out, because a metered uplink's budget did not allow it.
    package var spared: Bool?
    package var cause: Cause?
    /// The machine at fault. Nil if unknown.
    package var side: Side?
    /// The cause in words.
    package var message: String?
    /// `cure` as root would paste it on the answering machine.
    package var fix: String?
    /// The fix, in a form that can be adapted to the operator's shell.
    package var cure: Fix?

    package init(_ kind: Kind, cause: Cause? = nil, message: String? = nil) {
        self.kind = kind
        self.cause = cause
        self.message = message
    }

    package var isProven: Bool { [.lan, .direct, .relayed].contains(kind) }

    /// LAN, direct, via NODE, idle, unproven or none.
    package var words: String { kind == .relayed ? "via \(via ?? "a relay")" : kind.words }

    /// How packets travel, such as "through WireGuard via hq, encrypted". Nil if the peer has no route.
    package var route: String? {
        guard let tunnel else { return nil }
        let carrier: [BackendName: String] = [
            .vxlan: "through VXLAN", .wireGuard: "through WireGuard", .hostGW: "by a plain route",
        ]
        let place = kind == .lan ? " on the LAN" : kind == .relayed ? " \(words)" : kind == .direct ? ", direct" : ""
        return "\(carrier[tunnel] ?? "through \(tunnel)")\(place), \(encrypted == true ? "encrypted" : "unencrypted")"
    }

    /// `words`, with the proof or the cause.
    package var details: String {
        if let message { return "\(words): \(message)" }
        let secrecy = encrypted.map { $0 ? ", encrypted" : ", unencrypted" } ?? ""
        return words + (provenSeconds.map { ", proven \($0.decimal(0)) s ago" } ?? "")
            + (mtu.map { ", MTU \($0)" } ?? "") + secrecy
    }
}

/// The paths to all peers that are not down.
package struct PathSummary: Codable, Hashable, Sendable {
    package struct Entry: Codable, Hashable, Sendable {
        package var node: String
        /// The peer's ID.
        package var nodeID: NodeIdentifier?
        package var path: PathInfo

        package init(node: String, nodeID: NodeIdentifier? = nil, path: PathInfo) {
            self.node = node
            self.nodeID = nodeID
            self.path = path
        }
    }

    /// The number of paths of each kind.
    package var counts: [String: Int]
    package var faults: [Entry] = []
    /// How many unproven paths carry packets, but no probes. Nil if there are none.
    package var filtered: Int?

    package init(_ paths: [Entry]) {
        counts = Dictionary(uniqueKeysWithValues: PathInfo.Kind.all.map { ($0.rawValue, 0) })
        for entry in paths where entry.path.cause != .down {
            counts[entry.path.kind.rawValue, default: 0] += 1
            if entry.path.fault { faults.append(entry) }
            if entry.path.cause == .filtered { filtered = (filtered ?? 0) + 1 }
        }
        faults.sort { $0.node < $1.node }
    }

    package subscript(kind: PathInfo.Kind) -> Int { counts[kind.rawValue] ?? 0 }

    /// Such as "2 LAN, 1 relayed". Empty without peers.
    package var words: String {
        PathInfo.Kind.all.filter { self[$0] > 0 }.map { "\(self[$0]) \($0.words)" }.joined(separator: ", ")
    }
}
