package import Addressing
package import LeaseLedger

/// The table's inputs from gossip, and the effects that gossip carries out for it.
extension PathTable {
    package enum Input {
        /// A peer's record is new or has changed. `stored`: the endpoint that an earlier instance has proven.
        case record(NodeRecord, stored: Endpoint? = nil)
        /// The record of this node has changed. `overlay` is the cluster's network.
        case own(NodeRecord, overlay: IPv4Block)
        case addresses([LocalAddress])
        case seeds([Endpoint])
        case liveness(NodeID, isLive: Bool)
        /// The failure detector has sent a ping on the peer's path.
        case pinged(NodeID, sequence: UInt32)
        /// The failure detector tries to reach a member that is down.
        case reprobed(NodeID)
        /// A datagram of the peer has arrived.
        case heard(NodeID, from: Destination)
        case beacon(Beacon, from: Endpoint)
        /// The peer has answered a ping.
        case acknowledged(sequence: UInt32, by: NodeID, from: Destination)
        /// The peer has answered `Effect.pingFromPort` at this port.
        case answeredAtSparePort(UInt16, by: NodeID, from: Endpoint)
        /// A peer has sent a path message. `isSeed` is true if the source is a seed, an endpoint that the operator has
        /// named.
        case message(PathMessage, by: NodeID, from: Destination, isSeed: Bool)
        /// The peer's path may have failed, for example because the containers' packets do not arrive.
        case doubted(NodeID)
        /// The peer's public name resolves to these endpoints.
        case named([Endpoint], NodeID)
        /// The containers' packets do not arrive on these paths, although gossip does.
        case avoid([Path], NodeID)
        case activity(PathActivity, of: NodeID)
        case paused(Duration)
        /// The node's timer was late by this much.
        case delayed(Duration)
        case tick
    }

    package enum Effect: Equatable {
        case send(PathMessage, to: Destination)
        case ping(NodeID, sequence: UInt32, to: Destination)
        /// Ping from another socket than gossip's. A nil port means any spare port.
        case pingFromPort(UInt16?, NodeID, sequence: UInt32, to: Endpoint)
        /// The endpoint's entry in `movedPorts` has changed.
        case portMoved(Endpoint, to: UInt16?)
        case keepalive(Endpoint, Beacon? = nil)
        /// A search across a metered uplink has found no path.
        case failed(NodeID)
        /// The peer's `PathStatus` has changed in more than the age of its proof.
        case changed(NodeID)
        /// A peer sees this node at an address that is not its own.
        case translated(Endpoint)
        /// The round-trip estimate for the peer has changed.
        case measured(NodeID, RoundTrip)
    }
}
