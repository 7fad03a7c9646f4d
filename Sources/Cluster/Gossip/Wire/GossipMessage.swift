package import Access
package import Addressing
package import LeaseLedger
package import Paths

/// The liveness of a member, in SWIM's order of precedence at equal incarnations (SWIM §4.2). `left` means that the
/// member has announced its departure itself.
package enum Liveness: UInt8, Hashable, Comparable, Sendable, CaseIterable {
    case alive = 0
    case suspect = 1
    case unreachable = 2
    case left = 3

    package static func < (left: Liveness, right: Liveness) -> Bool { left.rawValue < right.rawValue }

    /// Whether the member is probed and can vote.
    package var isLive: Bool { self <= .suspect }
}

/// An alias for files that also use another type called `Liveness`. They cannot write `Gossip.Liveness`, because
/// `Gossip` is also a type.
package typealias MemberLiveness = Liveness

/// A rumour about the liveness of a member.
package struct LivenessUpdate: Hashable, Sendable {
    package var nodeID: NodeID
    package var incarnation: UInt64
    package var liveness: Liveness
    /// The node that has observed this liveness first hand. Independent accusers shorten a suspicion (Lifeguard).
    package var accuser: NodeID

    /// - Parameter accuser: defaults to `nodeID`.
    package init(nodeID: NodeID, incarnation: UInt64, liveness: Liveness = .alive, accuser: NodeID? = nil) {
        self.nodeID = nodeID
        self.incarnation = incarnation
        self.liveness = liveness
        self.accuser = accuser ?? nodeID
    }
}

/// The network settings that a joiner asks for or a member offers.
package struct SettingsOffer: Hashable, Sendable {
    package var settings: NetworkSettings
    /// Whether a cluster uses these settings. Otherwise they are a proposal.
    package var agreed: Bool
    /// How many of the settings an operator has chosen. The others are defaults.
    package var named: UInt8
    /// Whether the operator has chosen a backend. Then a cluster that is created from this offer gets no default.
    package var namesBackend: Bool

    package init(settings: NetworkSettings, agreed: Bool, named: UInt8, namesBackend: Bool = false) {
        self.settings = settings
        self.agreed = agreed
        self.named = named
        self.namesBackend = namesBackend
    }
}

/// A message of the gossip protocol.
package enum GossipMessage: Hashable, Sendable {
    /// SWIM's ping. Only `target` answers it, in case its address now belongs to another node. Different table hashes
    /// start an exchange.
    case ping(sequence: UInt32, target: NodeID, tableHash: UInt64)
    case acknowledgement(sequence: UInt32, tableHash: UInt64)
    case indirectPing(sequence: UInt32, target: NodeID, endpoint: Endpoint)
    /// Lifeguard's nack: the helper is healthy, but the target did not answer it.
    case negativeAcknowledgement(sequence: UInt32)
    case liveness(LivenessUpdate)
    /// A record, and how the sender sees its owner. `lastHeard`: the cluster time at which any node last heard the
    /// owner. Zero if the owner is live or the sender does not know.
    case record(SignedRecord, liveness: Liveness, incarnation: UInt64, lastHeard: UInt32 = 0)
    case revocation(SignedRevocation)
    case joinRequest(SettingsOffer, tableHash: UInt64)
    case welcome(SettingsOffer, tableHash: UInt64)
    /// The 256 bucket hashes of the sender's table, four bytes each.
    case buckets([UInt32])
    /// The entries of one bucket, or a part of them. `last` marks the last part.
    case summary(bucket: UInt8, last: Bool, entries: [TableEntry])
    /// Ends the answer to `buckets` with the number of buckets that differ. Zero: the tables are equal.
    case summarised(differing: UInt16)
    case want([TableEntry])
    /// The sender has this version of the receiver's record, and no claim that it knows precedes the receiver's.
    case claimAcknowledged(RecordVersion)
    /// Members that the sender sees alive, for a node that was cut off.
    case view([LivenessUpdate])
    /// The receiver uses an older incarnation than the sender has seen of it, so its state was probably restored.
    case stale(incarnation: UInt64)
    /// The sender needs a subnet, and asks when any node last heard this owner of a subnet.
    case absenceQuestion(NodeID)
    case absenceReport(AbsenceReport)
    /// Cluster keys, encrypted to the receiver's own key.
    case keyRing([UInt8])
    /// The sender announces itself on the local network, to nodes that look for a cluster (--discover).
    case announcement
    case pathProbe(PathChallenge)
    case pathProof(PathProof)
    case forward(Forwarding)
    /// The sender has received a datagram with its own nodeID, and asks that datagram's sender to prove that it is
    /// running now.
    case twinChallenge(number: UInt64)
    case twinProof(TwinProof)
    /// A request to the receiver. `instance` is the run nonce of the receiver's current instance.
    case request(PeerRequest, number: UInt64, instance: UInt64)
    case answer(PeerAnswer, number: UInt64)
    case document(DocumentMessage)
    /// A message of the door. It travels alone, encrypted with the door key.
    case door(DoorMessage)
    /// A signed command. It replaces the request `command` in a managed cluster.
    case signedCommand(SignedCommand)
    /// A member's report of a knock, sent to the admin.
    case knockReport(KnockReport)
    /// The members' liveness. It follows the acknowledgement of a metered node's ping, if the sender can be its
    /// contact.
    case roll(Roll)
    /// Asks a contact about a metered node. It answers with an acknowledgement, or a negative one if the node is down.
    case inquiry(sequence: UInt32, subject: NodeID)
}

extension GossipMessage {
    /// Whether only members may send the message, because it can raise this node's incarnation or cause many datagrams.
    var isForMembers: Bool {
        switch self {
        case .indirectPing, .buckets, .stale, .absenceQuestion, .absenceReport, .request, .pathProbe, .pathProof,
            .document, .signedCommand, .knockReport, .roll, .inquiry:
            true
        default: false
        }
    }
}

extension GossipMessage {
    init(_ message: PathMessage) {
        switch message {
        case .probe(let probe): self = .pathProbe(probe)
        case .proof(let proof): self = .pathProof(proof)
        }
    }

    /// The message in the form that `PathTable` handles. Nil if it is not about paths.
    var pathMessage: PathMessage? {
        switch self {
        case .pathProbe(let probe): .probe(probe)
        case .pathProof(let proof): .proof(proof)
        default: nil
        }
    }
}
