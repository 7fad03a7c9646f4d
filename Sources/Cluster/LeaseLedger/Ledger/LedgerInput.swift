package import Addressing

/// An event or command that the ledger handles.
package enum LedgerInput: Sendable {
    /// The daemon has started. `peersExpected`: it has seeds or stored peers, so it listens before it claims.
    case start(peersExpected: Bool, joinTimeout: Duration)
    /// The node has exchanged its whole table with a peer.
    case synchronised
    /// Records from the store, before the start. They cause no events. `lastHeard`: for the peers that were absent when
    /// the last instance stopped, at cluster time `time`.
    case restored([SignedRecord], lastHeard: [NodeID: ClusterTime] = [:], time: ClusterTime = .zero)
    /// Records from the store whose signatures turned out to be wrong. The peers still have the correct records.
    case discarded([SignedRecord])
    /// A record with a valid signature. `lastHeard`: when any node last heard from its owner, according to the peer
    /// that sent the record. Nil if the owner is live or the peer does not know.
    case record(SignedRecord, lastHeard: ClusterTime? = nil)
    /// A revocation with a valid signature.
    case revocation(SignedRevocation)
    /// A peer has become reachable or unreachable.
    case liveness(NodeID, isLive: Bool)
    /// A live peer has this version of our record and knows no claim that precedes ours.
    case acknowledged(by: NodeID, RecordVersion)
    /// The record of this version is on disk.
    case committed(RecordVersion)
    /// The node's address or backend has changed. `others`: its further endpoints. Nil if they stay as they are.
    case located(endpoint: Endpoint, publicIP: AnyIPAddress, backend: BackendData, others: [Endpoint]? = nil)
    /// The underlay's link-local address has changed. The value is nil if it has none.
    case linkLocal(AnyIPAddress?)
    /// The underlay's interface has changed.
    case link(NodeLink)
    /// The node offers these tunnels now.
    case tunnels([BackendData])
    /// A router translates this node's address.
    case behindNAT
    /// The metered node's contact has changed. The value is nil if it has none.
    case contact(NodeID?)
    /// The list of guests on the disk has this edition.
    case guests(GuestEdition)
    /// The node's cluster keys have changed.
    case secured(NodeSecurity)
    /// The cluster is managed, and this roster applies from now on.
    case authority(Authority)
    /// The node has stored another roster.
    case access(NodeAccess)
    /// A live peer answers a question that `askAbsence` has asked.
    case absence(AbsenceReport, by: NodeID)
    /// The cluster time of a peer is ahead.
    case time(ClusterTime)
    /// The process was suspended or starved of CPU time for this long.
    case paused(Duration)
    /// The time within which most peers answer.
    case answerTime(Duration)
    /// Remove this member: the table is full, and the member is fabricated or long gone.
    case evicted(NodeID)
    /// A container has attached to this node's subnet.
    case endpointAttached
    /// An operator's command to this node. `outcome(of:)` says beforehand what it will lead to.
    case command(LeaseCommand)
    /// An operator revokes all claims of the given node. `forget` also removes its record until it publishes a new one.
    case revoke(NodeID, forget: Bool)
    /// An operator bans a node permanently.
    case ban(NodeID)
    /// Raise the node's sequence and its reservation to this number, because lower numbers are already in use.
    case reserve(UInt64)
    /// The subnets that machines outside the cluster use now.
    case heldOutside(Set<IPv4Block>)
    case tick
}

/// An action that the ledger asks its caller to perform.
package enum LedgerEffect: Sendable {
    /// Write this node's record to disk, then call `handle(.committed)`. The record is announced only after that.
    case commit(OwnCommit)
    /// Broadcast the new version of this node's record.
    case announce(SignedRecord)
    /// Tell the owner of an unconfirmed claim that no claim known here precedes it.
    case acknowledge(NodeID, RecordVersion)
    /// A peer's record has changed, and with it perhaps the owner of a subnet that it claims or has claimed.
    case peerChanged(NodeID)
    /// Remove all state of this peer.
    case peerGone(NodeID)
    /// Ask all live peers when they last heard from this owner.
    case askAbsence(of: NodeID)
    /// The owner of any subnet may have changed: update the kernel.
    case ownersChanged
    case event(LeaseEvent)
    /// Store and broadcast a revocation that this node has issued.
    case revoke(SignedRevocation)
    /// Remove all state of the banned node, and ignore it from now on. If the local node is banned, stop: its peers
    /// ignore it.
    case banned(NodeID)
    /// Revocations were added or dropped.
    case revocationsChanged
    /// Create a new identity. Another machine uses this identity, and has the longer tenure or, on a tie, the higher
    /// run nonce.
    case takeNewIdentity
}

/// The state that must be on disk before this node's record is announced.
package struct OwnCommit: Hashable, Sendable {
    package var record: SignedRecord
    /// The end of the reserved numbers, where a restart begins. No sequence number or incarnation at or above it has
    /// been published.
    package var reserved: UInt64
    /// The subnet to try first after a restart.
    package var hint: IPv4Block?

    package init(record: SignedRecord, reserved: UInt64, hint: IPv4Block?) {
        self.record = record
        self.reserved = reserved
        self.hint = hint
    }
}

/// Lease events for operators and programs that watch.
package enum LeaseEvent: Hashable, Sendable {
    case claimed(IPv4Block)
    case confirmed(IPv4Block)
    /// The node holds the subnet without the agreement of a peer: none is live, or none has acknowledged the claim.
    case isolated(IPv4Block, peers: Int)
    case lost(IPv4Block, to: NodeID, by: Claimant.Component)
    case revoked(IPv4Block, by: SignedRevocation.Reason)
    case released(IPv4Block)
    /// The pool has no free subnet.
    case exhausted
    /// Peers had a newer record of this node than its own store.
    case adopted(RecordVersion)
    case leaseAdded(NodeID, IPv4Block)
    case leaseChanged(NodeID, IPv4Block)
    case leaseRemoved(NodeID, IPv4Block)
    /// Another node's claim was revoked.
    case leaseRevoked(NodeID, IPv4Block, by: SignedRevocation.Reason)
    /// The node has moved: its new subnet is confirmed, and the previous subnet is free.
    case moved(from: IPv4Block, to: IPv4Block)
    /// Another node holds the pinned subnet. This node keeps its current subnet until the pinned subnet is free.
    case waiting(IPv4Block, for: NodeID)
    /// Two other nodes claim one subnet. Traffic goes to the winner.
    case conflict(IPv4Block, winner: NodeID, loser: NodeID, by: Claimant.Component)
    case addressChanged(NodeID, from: AnyIPAddress, to: AnyIPAddress)
    case nameConflict(String, NodeID, NodeID)
}
