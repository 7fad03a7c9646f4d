package import Addressing
package import Formats
package import Problems

/// The state of a node. The keys are those of `leasectl status -o json`.
package struct StatusInfo: Codable, Hashable, Sendable {
    package struct Peers: Codable, Hashable, Sendable {
        package var alive: Int
        package var suspect: Int
        package var unreachable: Int
        package var left: Int

        package init(alive: Int = 0, suspect: Int = 0, unreachable: Int = 0, left: Int = 0) {
            self.alive = alive
            self.suspect = suspect
            self.unreachable = unreachable
            self.left = left
        }
    }

    /// Subnets of the network.
    package struct Pool: Codable, Hashable, Sendable {
        package var total: Int
        package var used: Int
        package var free: Int
        /// The network, and the first and the last subnet that may be leased. Nil until the settings are known.
        package var network: IPv4Block?
        package var first: IPv4Block?
        package var last: IPv4Block?
        /// The IPv6 network, and this node's subnet in it. Nil unless this node's containers have IPv6.
        package var ipv6Network: AnyIPBlock?
        package var ipv6Subnet: AnyIPBlock?

        package init(
            total: Int, used: Int, network: IPv4Block? = nil, first: IPv4Block? = nil, last: IPv4Block? = nil,
            ipv6Network: AnyIPBlock? = nil, ipv6Subnet: AnyIPBlock? = nil
        ) {
            self.ipv6Network = ipv6Network
            self.ipv6Subnet = ipv6Subnet
            self.total = total
            self.used = used
            free = max(0, total - used)
            self.network = network
            self.first = first
            self.last = last
        }
    }

    /// Something that the data plane did not do, and why.
    package struct Note: Codable, Hashable, Sendable {
        /// A part of the data plane, or the name of a kernel entry, a peer or a setting.
        package struct Subject: OpenName {
            package let rawValue: String
            package init(rawValue: String) { self.rawValue = rawValue }

            /// The allow rules.
            package static let access = Subject(rawValue: "access")
            /// The filter that keeps strangers out.
            package static let filter = Subject(rawValue: "filter")
            /// The other rules.
            package static let firewall = Subject(rawValue: "firewall")
            /// The devices and routes as a whole.
            package static let dataplane = Subject(rawValue: "dataplane")
            /// A rule of another program that feltd cannot copy.
            package static let iptables = Subject(rawValue: "iptables")
            /// Traffic that is unencrypted although the operator has not chosen that.
            package static let encryption = Subject(rawValue: "encryption")
            package static let clients = Subject(rawValue: "clients")
            package static let ipv6 = Subject(rawValue: "--ipv6")
            package static let publicIP = Subject(rawValue: "--public-ip")
        }

        package struct Kind: OpenName {
            package let rawValue: String
            package init(rawValue: String) { self.rawValue = rawValue }

            /// A setting, edited while feltd runs, will stop feltd at its next start.
            package static let fatal = Kind(rawValue: "fatal")
        }

        package var subject: Subject
        package var message: String
        /// Nil for an ordinary note.
        package private(set) var kind: Kind?
        /// The settings that are known to be at fault, by their keys.
        package private(set) var settings: [String]?
        /// The package whose absence is the cause.
        package var missingPackage: String?
        /// The kernel module whose absence is the cause.
        package var missingModule: String?
        /// The package whose program has crashed.
        package var crashedPackage: String?
        /// True if a peer gets no plain route because it is not on the link.
        package var isBeyondLink: Bool?

        package init(_ subject: Subject, message: String) {
            self.subject = subject
            self.message = message
        }

        package init(subject: String, message: String) { self.init(Subject(rawValue: subject), message: message) }

        package static func fatal(subject: String, problem: String, settings: [String] = []) -> Note {
            // 0.5.1's tools know such a note by these words.
            var note = Note(subject: subject, message: "stops feltd at its next start: " + problem)
            note.kind = .fatal
            note.settings = settings.isEmpty ? nil : settings
            return note
        }

        package var isFatal: Bool { kind == .fatal }
    }

    package struct Dataplane: Codable, Hashable, Sendable {
        package var inSync: Bool
        /// How long a change has waited for the kernel. Nil if none waits.
        package var waitingSeconds: Double?
        /// How many kernel entries should be there.
        package var desired: Int
        /// Netlink messages that changed something, since the daemon's start.
        package var changes: Int?
        /// Seconds since the last repair. Null if there was none.
        @ExplicitNull package var lastRepairSeconds: Double?
        /// Entries that the kernel refused.
        package var failures: [Note]
        /// Peers left out on purpose, such as one that is not on-link with host-gw.
        package var skipped: [Note]
        /// Hints about the machine, such as forwarding that is off.
        package var notes: [Note]?
        /// How many subnets of peers are reached without encryption. Nil if this node does not offer WireGuard.
        package var unencrypted: Int?
        /// A description of which traffic is encrypted. Nil if the node carries none.
        package var encryption: String?
        /// Whether the node chooses a tunnel for each peer (--backend auto).
        package var automatic: Bool?
        /// True if the node belongs to an encrypted cluster, and uses only WireGuard.
        package var encrypted: Bool?
        /// WireGuard's UDP port. Nil unless WireGuard has a port of its own.
        package var wireGuardPort: UInt16?
        /// The protocols for which feltd reports `forward-drop`: "tcp", "udp". Nil if there are none.
        package var cutProtocols: [String]?

        package init(
            inSync: Bool, desired: Int, changes: Int? = nil, lastRepairSeconds: Double? = nil, failures: [Note] = [],
            skipped: [Note] = [], notes: [Note] = [], unencrypted: Int? = nil
        ) {
            self.inSync = inSync
            self.desired = desired
            self.changes = changes
            self.lastRepairSeconds = lastRepairSeconds
            self.failures = failures
            self.skipped = skipped
            self.notes = notes
            self.unencrypted = unencrypted
        }
    }

    package struct Store: Codable, Hashable, Sendable {
        package var path: String
        /// Transactions written since the daemon's start.
        package var writes: UInt64
        package var problem: String?
        /// How long the current write has taken. Nil if there is none.
        package var writingSeconds: Double?

        package init(path: String, writes: UInt64, problem: String? = nil, writingSeconds: Double? = nil) {
            self.path = path
            self.writes = writes
            self.problem = problem
            self.writingSeconds = writingSeconds
        }
    }

    /// A machine that has recently sent gossip of a version that this node cannot read.
    package struct IncompatiblePeer: Codable, Hashable, Sendable {
        package var address: AnyIPAddress
        package var gossipVersion: Int
        package var ownGossipVersion: Int

        package init(address: AnyIPAddress, gossipVersion: Int, ownGossipVersion: Int) {
            self.address = address
            self.gossipVersion = gossipVersion
            self.ownGossipVersion = ownGossipVersion
        }
    }

    package var cluster: String
    package var node: String
    package var nodeID: NodeIdentifier
    package var ready: Bool
    /// The subnet of this node. Null if it holds none.
    @ExplicitNull package var lease: IPv4Block?
    package var backend: BackendName
    package var state: NodeState
    package var peers: Peers
    /// The paths to the peers, counted by kind.
    package var paths: PathSummary?
    package var pool: Pool
    package var dataplane: Dataplane
    package var store: Store
    /// The ids of the cluster's keys, and the nodes that hold each. Nil in an insecure cluster.
    package var keys: KeyRingInfo?
    /// The ids of the keys in --key-file that the cluster has never had. Nil if there are none.
    package var unknownKeys: [String]?
    /// The machines of --join.
    package var seeds: [HostPort]?
    /// Banned nodes, by name or nodeID.
    package var banned: [String]?
    /// The machines whose recent gossip this node cannot read. Nil if there are none.
    package var incompatiblePeers: [IncompatiblePeer]?
    /// Wrong settings with which only a machine that has state starts. Nil if there are none.
    package var settingWarnings: [Note]?
    /// The state of containers' names on this machine. Nil with --no-names.
    package var names: NamesStatus?
    /// The admin, the roster's version and this node's admission. Nil in an open cluster.
    package var access: AccessStatus?
    /// True if the node has a new identity or subnet, of which none of its peers has heard.
    package var alone: Bool?
    /// True if `node` is the host name that the machine had when feltd started.
    package var namedByHost: Bool?
    /// The address at which other sites call this machine, if it lacks --public-ip and no member is public.
    package var unpublishedAddress: AnyIPAddress?
    /// feltd's traffic on the uplink, and the state of --metered.
    package var uplink: UplinkInfo?
    /// The machine's LAN devices and clients. Nil without guests.
    package var guests: GuestsInfo?
    /// The codes of its problems.
    package var codes: ProblemList?
    /// The details of `containers-disconnected`, `network-mtu` and `network-masquerade`. Nil without that problem.
    package var disconnectedContainers: ContainerRepair?
    package var oversizedNetwork: ContainerRepair?
    package var unmasqueradedNetwork: ContainerRepair?
    /// The details of `other-network-dropped`. Nil without that problem.
    package var droppedNetworks: ContainerRepair?
    /// Counters by name.
    package var gossip: [String: UInt64]

    package init(
        cluster: String, node: String, nodeID: NodeIdentifier, ready: Bool, lease: IPv4Block?, backend: BackendName,
        state: NodeState,
        peers: Peers, paths: PathSummary? = nil, pool: Pool, dataplane: Dataplane, store: Store,
        gossip: [String: UInt64] = [:],
        keys: KeyRingInfo? = nil, seeds: [HostPort]? = nil, banned: [String]? = nil,
        incompatiblePeers: [IncompatiblePeer]? = nil, settingWarnings: [Note] = [], names: NamesStatus? = nil
    ) {
        self.settingWarnings = settingWarnings.isEmpty ? nil : settingWarnings
        self.names = names
        self.cluster = cluster
        self.node = node
        self.nodeID = nodeID
        self.ready = ready
        self.lease = lease
        self.paths = paths
        self.backend = backend
        self.state = state
        self.peers = peers
        self.pool = pool
        self.dataplane = dataplane
        self.store = store
        self.gossip = gossip
        self.keys = keys
        self.seeds = seeds
        self.banned = banned
        self.incompatiblePeers = incompatiblePeers
    }
}

/// A node of the cluster, as another one sees it. The keys are those of `leasectl members -o json`.
package struct MemberInfo: Codable, Hashable, Sendable {
    package var node: String
    package var nodeID: NodeIdentifier
    /// The node's gossip endpoint. Nil for a banned node.
    @DashIfNil package var address: Endpoint?
    package var liveness: Liveness
    package var incarnation: UInt64
    /// The smoothed round trip. Nil if none was measured.
    package var rttMilliseconds: Double?
    /// The node's release.
    package var version: String
    /// How containers' packets reach the node. Nil if none travel there, or if feltd does not say.
    package var path: PathInfo?
    /// Why the node holds no subnet: observer, exhausted, released or departed. Nil for an ordinary member.
    package var role: NodeState?
    /// Seconds since the node was last heard. Nil if that is unknown.
    package var lastSeenSeconds: Double?
    /// The machine's own address in the cluster, to which its name leads. Nil without a subnet.
    package var machineAddress: IPv4Address?
    /// Such as shop2.felt.internal. Nil unless the answering node resolves it to this machine alone.
    package var dnsName: String?
    /// Why DNS does not use the name that a managed machine gives itself, and how to fix that. Nil if it does.
    package var dnsNote: String?
    /// An address at which the answering node reaches the machine itself. Nil if none is known to work.
    package var sshAddress: AnyIPAddress?
    /// The machine's --instance for this network. Nil without one.
    package var instance: String?
    /// The age of the last report that feltd has of the machine. Nil unless a metered uplink lies between the two.
    package var reportAgeSeconds: Int?
    /// The host name in the machine's --public-ip. Nil without one.
    package var publicName: String?

    package init(
        node: String, nodeID: NodeIdentifier, address: Endpoint?, liveness: Liveness, incarnation: UInt64,
        rttMilliseconds: Double? = nil, version: String
    ) {
        self.node = node
        self.nodeID = nodeID
        self.liveness = liveness
        self.address = address
        self.incarnation = incarnation
        self.rttMilliseconds = rttMilliseconds
        self.version = version
    }
}

/// The ids of the cluster's keys and the nodes that hold them; never a key itself. The keys are those of
/// `leasectl key list -o json`.
package struct KeyRingInfo: Codable, Hashable, Sendable {
    package struct Key: Codable, Hashable, Sendable {
        package var id: String
        /// Whether the answering node seals with it.
        package var seals: Bool
        /// How many nodes hold it.
        package var holders: Int
        /// The live nodes that do not hold it.
        package var missing: [String]

        package init(id: String, seals: Bool, holders: Int, missing: [String]) {
            self.id = id
            self.seals = seals
            self.holders = holders
            self.missing = missing
        }
    }

    package struct Node: Codable, Hashable, Sendable {
        package var node: String
        package var nodeID: NodeIdentifier
        package var liveness: Liveness
        /// The ids of its keys, the sealing one first. Empty for a release without key rotation.
        package var keys: [String]

        package init(node: String, nodeID: NodeIdentifier, liveness: Liveness, keys: [String]) {
            self.node = node
            self.nodeID = nodeID
            self.liveness = liveness
            self.keys = keys
        }
    }

    package var cluster: String
    package var sealing: String
    package var keys: [Key]
    package var nodes: [Node]

    package init(cluster: String, sealing: String, keys: [Key], nodes: [Node]) {
        self.cluster = cluster
        self.sealing = sealing
        self.keys = keys
        self.nodes = nodes
    }
}

/// The parameters of `keyAdd`: a key in base64. Nil makes a new one.
package struct KeyAddition: Codable, Hashable, Sendable {
    package var key: String?
    package var dryRun: Bool?

    package init(key: String? = nil) { self.key = key }
}

package struct KeyAddedInfo: Codable, Hashable, Sendable {
    package var id: String
    /// The key itself, if the daemon made it.
    package var key: String?
    package var ring: KeyRingInfo

    package init(id: String, key: String? = nil, ring: KeyRingInfo) {
        self.id = id
        self.key = key
        self.ring = ring
    }
}

/// The parameters of `keyUse` and `keyRemove`.
package struct KeyChoice: Codable, Hashable, Sendable {
    package var id: String
    /// Whether to proceed even if a live node would lose the cluster.
    package var force: Bool?
    package var dryRun: Bool?

    package init(id: String, force: Bool? = nil) {
        self.id = id
        self.force = force
    }
}

/// The effect of a ban.
package struct BanInfo: Codable, Hashable, Sendable {
    /// The change of an open cluster's key. A dry run reports what would happen.
    package struct Rotation: Codable, Hashable, Sendable {
        /// The id of the sealing key. Null if a dry run would make a new one.
        @ExplicitNull package var key: String?
        /// Whether this command has made that key.
        package var changed: Bool
        /// Whether the cluster has dropped every key that the banned node could know.
        package var finished: Bool
        /// The members that are off, or have not confirmed the ban and the key.
        package var waitingFor: [String]

        package init(key: String?, changed: Bool, finished: Bool, waitingFor: [String]) {
            self.key = key
            self.changed = changed
            self.finished = finished
            self.waitingFor = waitingFor
        }
    }

    package var node: String
    package var nodeID: NodeIdentifier
    /// The subnet that the node loses. Null if it holds none.
    @ExplicitNull package var subnet: IPv4Block?
    package var liveness: Liveness
    package var alreadyBanned: Bool
    package var dryRun: Bool
    /// The operator's next steps, in words.
    package var advice: String
    /// Null in a managed cluster, and in a cluster without a key.
    @ExplicitNull package var rotation: Rotation?

    package init(
        node: String, nodeID: NodeIdentifier, subnet: IPv4Block?, liveness: Liveness, alreadyBanned: Bool, dryRun: Bool,
        advice: String
    ) {
        self.node = node
        self.nodeID = nodeID
        self.subnet = subnet
        self.liveness = liveness
        self.alreadyBanned = alreadyBanned
        self.dryRun = dryRun
        self.advice = advice
    }
}

/// The answer to `hello` and `version`.
package struct VersionInfo: Codable, Hashable, Sendable {
    package var version: String
    /// Increased when a request or an answer changes its meaning, not for additions.
    package var protocolVersion: Int
    package var methods: [String]

    private enum CodingKeys: String, CodingKey {
        case version
        case protocolVersion = "protocol"
        case methods
    }

    package init(version: String, protocolVersion: Int = ControlProtocol.version, methods: [String]) {
        self.version = version
        self.protocolVersion = protocolVersion
        self.methods = methods
    }
}

/// The secret with which a new node joins.
package struct TokenInfo: Codable, Hashable, Sendable {
    /// Contains the cluster's key.
    package var token: String

    package init(token: String) { self.token = token }
}

package struct KeyFileInfo: Codable, Hashable, Sendable {
    /// The id of the key.
    package var id: String
    /// The content of a file for --key-file. Contains the cluster's key.
    package var text: String

    package init(id: String, text: String) {
        self.id = id
        self.text = text
    }
}

package struct TestPacketRequest: Codable, Hashable, Sendable {
    /// The peer's nodeID.
    package var node: String
    /// Addresses in this machine's subnet.
    package var addresses: [String]
    /// A port for each address, such as tcp/9100. Nil for the port of test packets.
    package var ports: [String]?

    package init(node: String, addresses: [String]) {
        self.node = node
        self.addresses = addresses
    }
}

package struct TestPacketInfo: Codable, Hashable, Sendable {
    package var sent: Int

    package init(sent: Int) { self.sent = sent }
}

/// A fault of containers that only their owner may repair.
package struct ContainerRepair: Codable, Hashable, Sendable {
    package let what: String
    package let fix: Fix

    package init(what: String, fix: Fix) {
        self.what = what
        self.fix = fix
    }
}
