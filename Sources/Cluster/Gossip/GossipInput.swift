package import Access
package import Addressing
package import LeaseLedger
package import Paths

/// An event or a command for a node's `Gossip`.
package enum GossipInput: Sendable {
    case start
    /// Decrypted datagrams that arrived together. Of several records of one node, only the newest is verified.
    case datagrams([IncomingDatagram])
    /// Nothing listens at this endpoint (ICMP port unreachable).
    case portUnreachable(Endpoint)
    case beacon(Beacon, from: Endpoint)
    /// The result of `sendFromPort`.
    case answeredAtSparePort(UInt16, IncomingDatagram)
    /// The addresses that the seeds' names currently resolve to.
    case seeds([Endpoint])
    /// An input for the ledger: a commit, a new address, an operator command.
    case ledger(LedgerInput)
    /// Send these messages for other parts of the daemon, such as keys and announcements.
    case carry([GossipMessage], to: Endpoint)
    /// Send these messages as `carry` does, but to a member, on its path.
    case deliver([GossipMessage], to: NodeID)
    /// The current addresses of this machine. They decide which peers are on its LANs.
    case addresses([LocalAddress])
    /// Packets for this peer's containers do not arrive: test its path now.
    case invalidatePath(NodeID)
    /// The peer's public name resolves to these endpoints.
    case candidates([Endpoint], of: NodeID)
    /// Find a detour for the containers' packets: these paths answer gossip, but do not carry them. Replaces the
    /// previous list.
    case avoidPaths([Path], to: NodeID)
    /// The containers' activity on the path to this peer has changed.
    case activity(PathActivity, of: NodeID)
    /// Send a request to a peer. `requestEnded` reports the result with the same number.
    case request(PeerRequest, to: NodeID, number: UInt64)
    /// Ask live members to confirm the ban of this node. Repeat it until `Gossip.holders(ofBanOf:)` has them all.
    case confirmBan(NodeID)
    /// The current report of this metered node.
    case report(OwnReport)
    /// Publish this body as this node's document of that kind.
    case publish(DocumentKind, [UInt8])
    /// A document that was stored.
    case document(SignedDocument)
    /// A new version of the roster, or the result of `saveAccess`.
    case access(AccessTracker.Input)
    /// The daemon stops. Its lease stays.
    case leave
    case tick
}

extension GossipInput {
    package static func datagram(_ bytes: [UInt8], from source: Endpoint) -> GossipInput {
        .datagrams([IncomingDatagram(bytes: bytes, source: source)])
    }
}

/// A decrypted datagram and its source.
package struct IncomingDatagram: Hashable, Sendable {
    package var bytes: [UInt8]
    package var source: Endpoint
    /// Whether the door key decrypted the datagram. In an open cluster, that is the key that encrypts gossip.
    package var isAtDoor: Bool

    package init(bytes: [UInt8], source: Endpoint, isAtDoor: Bool = false) {
        self.isAtDoor = isAtDoor
        self.bytes = bytes
        self.source = source
    }
}

/// An action for the caller of `Gossip.handle(_:at:)` to carry out, or a change for it to note.
package enum GossipEffect: Sendable {
    /// Encrypt and send.
    case send([UInt8], to: Endpoint)
    /// Encrypt with the door key and send.
    case sendAtDoor([UInt8], to: Endpoint)
    /// Write this to disk, then call `handle(.access(.saved))`.
    case saveAccess(AccessState)
    /// A new roster applies. Encrypt and decrypt with its keys from now on, including the datagrams of this input.
    case rosterChanged(previous: Roster?)
    /// A member does not let this node in.
    case refused(Refusal.Reason, by: Endpoint)
    /// Encrypt and send from another local port. Nil means a spare port, whose first answer goes to
    /// `answeredAtSparePort`.
    case sendFromPort(UInt16?, [UInt8], to: Endpoint)
    /// The endpoint's entry in `Gossip.movedPorts` has changed.
    case portMoved(Endpoint, to: UInt16?)
    /// Send an empty datagram, or the beacon, so that the routers on the path keep their mappings.
    case keepalive(to: Endpoint, Beacon? = nil)
    /// The path to this peer, or the evidence for it, has changed.
    case pathChanged(NodeID)
    /// Resolve the names of the seeds, then call `handle(.seeds)`.
    case resolveSeeds
    /// Write this node's record to disk, then call `handle(.ledger(.committed(version)))`.
    case commit(OwnCommit)
    /// These peers' records or incarnations have changed, and with them perhaps the owners of their subnets.
    case peersChanged([NodeID])
    case revocationsChanged
    case documentsChanged(DocumentKind)
    /// The owner of any subnet may have changed.
    case ownersChanged
    /// The cluster uses these settings: store them.
    case settled(NetworkSettings)
    /// The cluster uses settings that contradict the operator's.
    case contradicted(NetworkSettings)
    /// This machine cannot use the settings, for the reason that `GossipConfiguration.objection` has given.
    case objected(String)
    case takeNewIdentity
    /// A member sends cluster keys, encrypted to this node.
    case keyRing([UInt8], from: NodeID)
    /// This node has answered the join request of a node that was not a member.
    case welcomed(NodeID)
    case requestEnded(UInt64, PeerReply)
    /// This node is behind NAT. Members see it at this endpoint.
    case translated(Endpoint)
    /// A peer asks about this machine. Answer with `deliver` and an `answer` with the same number.
    case requested(PeerRequest, number: UInt64, by: NodeID)
    case event(NodeEvent)
}

/// Events for operators and programs that watch.
package enum NodeEvent: Hashable, Sendable {
    case lease(LeaseEvent)
    case liveness(NodeID, Liveness)
    /// The join has timed out without an answer from a member, and this node may not create a cluster.
    case clusterSilent
    /// A peer uses other network settings. Nothing is exchanged with it.
    case foreignSettings(Endpoint)
    /// A peer uses an incompatible version of the protocol. Nothing is exchanged with it.
    case protocolVersion(UInt8, Endpoint)
    /// Another live node has the same VTEP MAC address, so this node has taken a new one.
    case tunnelAddressYielded(MACAddress, to: NodeID, now: MACAddress)
    /// A node was banned, possibly this one.
    case banned(NodeID)
    /// The member table is full, so the given node was refused.
    case membersFull(NodeID)
    /// This node carries out an operator command from another node.
    case commanded(LeaseCommand, by: NodeID)
    /// A member has refused this machine. Only the admin gets this event.
    case waiting(WaitingMachine)
    /// This metered node has changed its contact. Nil if it has none now.
    case contact(NodeID?)
}

/// The categories by which the traffic on an uplink is counted.
package enum UplinkPurpose: CaseIterable, Sendable {
    /// Pings, beacons and reconnection.
    case pings
    /// Searches, tests and keepalives of the containers' paths.
    case paths
    /// Records, names, keys and rosters.
    case updates
    /// Reports and commands.
    case requests
}

/// A node's counters. `leasectl status` shows them by these names.
package enum GossipCounter: String, CaseIterable, Sendable {
    case datagramsSent, bytesSent, datagramsReceived, datagramsMalformed
    /// Messages that this release does not understand.
    case messagesSkipped
    case datagramsOtherVersion, datagramsOtherCluster, datagramsOwn, datagramsReplayed, datagramsBanned
    /// Datagrams that this node has passed on between two peers.
    case datagramsForwarded
    /// Datagrams that were discarded unread because this node was overloaded.
    case datagramsOverdue
    case recordsForged, membersRefused, membersEvicted
    case probes, probesFailed, suspicions, refutations, exchanges, exchangesAborted, oversleeps
}
