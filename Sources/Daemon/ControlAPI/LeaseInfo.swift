package import Addressing
package import Formats

/// A claim on a subnet, as a node sees it. The keys are those of `leasectl list -o json`.
package struct LeaseInfo: Codable, Hashable, Sendable {
    package var subnet: IPv4Block
    /// The IPv6 counterpart of `subnet`. Nil unless the node's containers have IPv6.
    package var ipv6Subnet: AnyIPBlock?
    package var node: String
    package var nodeID: NodeIdentifier
    package var publicIP: AnyIPAddress
    /// True if a router translates `publicIP`, and nil otherwise.
    package var behindNAT: Bool?
    /// Where a node behind NAT has last answered directly, or where its peers see the answering node. Nil if unknown.
    package var reachedAt: AnyIPAddress?
    /// vxlan, host-gw or alloc.
    package var backend: BackendName
    /// True if the node chooses a tunnel for each peer (--backend auto). `backend` is only its last resort then.
    package var automatic: Bool?
    /// True if the node belongs to an encrypted cluster, and uses only WireGuard.
    package var encrypted: Bool?
    /// The MAC address of the node's VXLAN device. Nil unless the backend is vxlan.
    package var vtepMAC: MACAddress?
    /// The owner as a peer of this node's WireGuard device. Nil unless both nodes offer WireGuard.
    package var wireGuard: WireGuardPeerInfo?
    /// How containers' packets reach the node. Nil if none travel there, or if feltd does not say.
    package var path: PathInfo?
    package var leaseClass: LeaseClass
    package var liveness: Liveness
    /// Whether the answering node holds it.
    package var isSelf: Bool
    package var seq: UInt64
    package var claimEpoch: UInt64
    /// How long the claim has been held. Of a peer's claim only the power of two below it is known.
    package var tenureSeconds: Int
    /// Seconds since the owner was last heard. Null if it was not heard since the daemon's start.
    @ExplicitNull package var lastSeenSeconds: Double?

    private enum CodingKeys: String, CodingKey {
        case subnet, ipv6Subnet, node, nodeID, publicIP, backend, automatic, encrypted, vtepMAC, wireGuard, path
        case behindNAT, reachedAt
        case leaseClass = "class"
        case liveness
        case isSelf = "self"
        case seq, claimEpoch, tenureSeconds, lastSeenSeconds
    }

    /// - Parameters:
    ///   - tenure: as in the record, ⌊log2 of the seconds held⌋.
    ///   - heldSeconds: more exact than `tenure`. Nil if unknown.
    package init(
        subnet: IPv4Block, node: String, nodeID: NodeIdentifier, publicIP: AnyIPAddress, backend: BackendName,
        vtepMAC: MACAddress? = nil, leaseClass: LeaseClass, liveness: Liveness, isSelf: Bool, seq: UInt64,
        claimEpoch: UInt64, tenure: UInt8, heldSeconds: Int? = nil, lastSeenSeconds: Double? = nil
    ) {
        self.subnet = subnet
        self.node = node
        self.nodeID = nodeID
        self.publicIP = publicIP
        self.backend = backend
        self.vtepMAC = vtepMAC
        self.leaseClass = leaseClass
        self.liveness = liveness
        self.isSelf = isSelf
        self.seq = seq
        self.claimEpoch = claimEpoch
        tenureSeconds = heldSeconds ?? (tenure == 0 ? 0 : 1 << min(Int(tenure), 62))
        self.lastSeenSeconds = lastSeenSeconds
    }

    /// The backend as the operator chose it.
    package var chosenBackend: BackendName { backend.chosen(automatic: automatic, encrypted: encrypted) }

    /// The address at which the node is reached. Nil if only relays have reached it: at other sites, its private address is
    /// a stranger's.
    package var endpoint: AnyIPAddress? { reachedAt ?? (behindNAT == true && !isSelf ? nil : publicIP) }

    /// The machine to which packets for the subnet leave: behind NAT a router, or a relay.
    package var nextHop: AnyIPAddress {
        let endpoint = wireGuard?.handshakeSeconds == nil ? nil : wireGuard?.endpoint
        return endpoint?.address ?? path?.nextHop ?? publicIP
    }

    package func contains(_ address: AnyIPAddress) -> Bool { block(in: address.family)?.contains(address) == true }

    package func block(in family: IPFamily) -> AnyIPBlock? { family == .v4 ? AnyIPBlock(subnet) : ipv6Subnet }

    /// The rows of `list`, sorted by subnet. Of overlapping claims the winner comes first.
    /// - Parameters:
    ///   - claims: all that are not revoked.
    ///   - precedes: `Claimant.precedes` of the claims' claimants.
    ///   - others: rows of subnets without a claim.
    package static func rows<Source>(
        of claims: [(subnet: IPv4Block, source: Source)], precedes: (Source, Source) -> Bool,
        info: (Source) -> LeaseInfo, others: [(subnet: IPv4Block, info: LeaseInfo)] = []
    ) -> [LeaseInfo] {
        let rows = claims.sorted { left, right in
            left.subnet == right.subnet ? precedes(left.source, right.source) : left.subnet < right.subnet
        }.map { (subnet: $0.subnet, info: info($0.source)) }
        return (others.isEmpty ? rows : (rows + others).sorted { $0.subnet < $1.subnet }).map(\.info)
    }
}

/// A node that a name or nodeID may refer to. A reinstalled host leaves behind a node of the same name.
package struct NodeChoice: Hashable, Sendable {
    package var name: String
    package var nodeID: NodeIdentifier
    /// Whether the node is up. Nil if that is unknown because the daemon is down.
    package var isLive: Bool?
    /// Phrases that distinguish the node from others of that name.
    package var details: [String] = []

    /// The word for the node on which a command runs.
    package static let own = "self"

    package init(name: String, nodeID: NodeIdentifier, isLive: Bool?) {
        self.name = name
        self.nodeID = nodeID
        self.isLive = isLive
    }

    /// Finds a node by its name, its nodeID, or the first eight or more digits of its nodeID.
    /// - Parameter prefersLive: of several nodes with one name, picks the only live one (true) or the only absent one
    ///   (false). Nil picks none of them.
    /// - Returns: Nil if there is none.
    /// - Throws: conflict if there are several. The message lists their nodeIDs.
    package static func pick(
        _ text: String, from nodes: some Sequence<NodeChoice>, prefersLive: Bool?
    ) throws(ControlError) -> NodeChoice? {
        let wanted = text.trimmed.lowercased()
        let nodes = Array(nodes)
        var found = nodes.filter { $0.name == text || $0.nodeID.rawValue == wanted }
        if found.isEmpty { found = nodes.filter { $0.name.lowercased() == wanted } }
        if found.isEmpty, wanted.utf8.count >= 8 { found = nodes.filter { $0.nodeID.rawValue.hasPrefix(wanted) } }
        if found.count > 1, let prefersLive {
            let fitting = found.filter { $0.isLive == prefersLive }
            if fitting.count == 1 { found = fitting }
        }
        guard found.count > 1 else { return found.first }
        let identities = found.sorted { $0.nodeID < $1.nodeID }.map { node -> String in
            var details = node.details
            if let isLive = node.isLive { details.insert(isLive ? "alive" : "absent", at: 0) }
            return details.isEmpty ? "\(node.nodeID)" : "\(node.nodeID) (\(details.joined(separator: ", ")))"
        }
        throw ControlError(
            .conflict,
            "\(found.count) nodes are called \(quoted(text)); name one by nodeID: \(identities.joined(separator: ", "))"
        )
    }
}

/// Selects one lease by exactly one of the three.
package struct LeaseSelection: Codable, Hashable, Sendable {
    /// ADDRESS/LENGTH.
    package var subnet: String?
    /// A node's name, its nodeID, or the first eight or more digits of its nodeID.
    package var node: String?
    /// An address in the subnet, or the node's public address.
    package var address: String?

    package init(subnet: String? = nil, node: String? = nil, address: String? = nil) {
        self.subnet = subnet
        self.node = node
        self.address = address
    }

    package init(_ subnet: IPv4Block) { self.init(subnet: subnet.description) }

    /// Tells whether a person wrote a subnet, an address or a node. "10.244.1.0-24" is a subnet as flannel writes it.
    package init(parsing text: String) throws(ControlError) {
        let text = text.trimmed
        let flannel = text.split(separator: "-", omittingEmptySubsequences: false)
        if text.contains("/") {
            do {
                self.init(subnet: try AnyIPBlock(parsing: text).description)
            } catch {
                throw ControlError(.badRequest, error.description)
            }
        } else if flannel.count == 2, let block = try? IPv4Block(parsing: "\(flannel[0])/\(flannel[1])") {
            self.init(subnet: block.description)
        } else if let address = try? AnyIPAddress(parsing: text) {
            self.init(address: address.description)
        } else if text.isEmpty {
            throw ControlError(.badRequest, "an empty text names no lease; give a node, a subnet or an address")
        } else {
            self.init(node: text)
        }
    }

    /// - Parameter leases: as `list` returns them, so that the winner of a subnet is found.
    package func pick(from leases: [LeaseInfo]) throws(ControlError) -> LeaseInfo {
        let found: LeaseInfo?
        let problem: String
        switch (subnet, node, address) {
        case (let subnet?, nil, nil):
            found = leases.first { "\($0.subnet)" == subnet || $0.ipv6Subnet?.description == subnet }
            problem = "nobody holds \(quoted(subnet))"
        case (nil, NodeChoice.own?, nil):
            found = leases.first(where: \.isSelf)
            problem = "this node holds no lease"
        case (nil, let name?, nil):
            let nodes = leases.map { NodeChoice(name: $0.node, nodeID: $0.nodeID, isLive: $0.liveness.isLive) }
            let node = try NodeChoice.pick(name, from: Set(nodes), prefersLive: true)
            found = leases.first { $0.nodeID == node?.nodeID }
            problem = "no node \(quoted(name)) holds a lease"
        case (nil, nil, let text?):
            let holder = (try? AnyIPAddress(parsing: text)).flatMap { address in leases.first { $0.contains(address) } }
            found = holder ?? leases.first { $0.reachedAt?.description == text || "\($0.publicIP)" == text }
            problem = "no lease contains \(quoted(text))"
        default: throw ControlError(.badRequest, "give exactly one of subnet, node and address")
        }
        guard let found else { throw ControlError(.notFound, "\(problem); see `leasectl list`") }
        return found
    }
}

/// The parameters of every operation. Each operation uses some of them.
package struct LeaseRequest: Codable, Hashable, Sendable {
    /// "self", a node's name, its nodeID, or the first eight or more digits of its nodeID.
    package var node: String?
    /// ADDRESS/LENGTH, or "any".
    package var subnet: String?
    /// The node that takes another's place.
    package var successor: String?
    package var dryRun: Bool?
    /// Whether to proceed even if running containers lose their network.
    package var force: Bool?

    package init(
        node: String? = nil, subnet: String? = nil, successor: String? = nil, dryRun: Bool? = nil, force: Bool? = nil
    ) {
        self.node = node
        self.subnet = subnet
        self.successor = successor
        self.dryRun = dryRun
        self.force = force
    }
}

/// The effect of an operation.
package struct LeaseChange: Codable, Hashable, Sendable {
    package struct State: OpenName {
        package let rawValue: String
        package init(rawValue: String) { self.rawValue = rawValue }

        /// The operation had nothing to do.
        package static let unchanged = State(rawValue: "unchanged")
        package static let done = State(rawValue: "done")
        /// The node is claiming. The claim is confirmed within seconds.
        package static let pending = State(rawValue: "pending")
        /// Another node holds the subnet. The operation ends when it is released.
        package static let waiting = State(rawValue: "waiting")
    }

    /// The operation's name, as in `ControlMethods`.
    package var operation: String
    /// The node whose lease changes.
    package var node: String
    package var nodeID: NodeIdentifier
    package var state: State
    /// The subnet that the node gets. Nil if it gets none, or chooses one itself.
    package var subnet: IPv4Block?
    /// The subnet that it held before.
    package var formerSubnet: IPv4Block?
    /// The epoch of the claim on `formerSubnet`.
    package var formerEpoch: UInt64?
    /// The node that holds `subnet` while the state is `waiting`.
    package var heldBy: EventInfo.Party?
    package var dryRun: Bool
    /// A description of what running containers lose. Nil if they lose nothing, or if that is unknown.
    package var loss: String?
    /// The effect as a human-readable sentence.
    package var message: String
    /// The consequences of a replacement, a phrase each, the gravest first.
    package var effects: [String]?
    /// The steps that are left to the operator.
    package var notes: [String]?

    package init(
        operation: String, node: String, nodeID: NodeIdentifier, state: State, subnet: IPv4Block? = nil,
        formerSubnet: IPv4Block? = nil, formerEpoch: UInt64? = nil, heldBy: EventInfo.Party? = nil, dryRun: Bool,
        message: String
    ) {
        self.operation = operation
        self.node = node
        self.nodeID = nodeID
        self.state = state
        self.subnet = subnet
        self.formerSubnet = formerSubnet
        self.formerEpoch = formerEpoch
        self.heldBy = heldBy
        self.dryRun = dryRun
        self.message = message
    }
}
