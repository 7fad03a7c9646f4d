package import Addressing
package import LeaseLedger

/// Asks `relay` to pass the datagram on to `target` unchanged. It is valid only as a datagram's first message.
package struct Forwarding: Hashable, Sendable {
    package var relay: NodeID
    package var target: NodeID

    /// The length of the encoded message.
    package static let length = 35

    package init(relay: NodeID, target: NodeID) {
        self.relay = relay
        self.target = target
    }
}

/// Asks `target` to prove that it receives datagrams on a path. On a relayed path it also means "probe me at these
/// candidates", so that both routers see outgoing datagrams at the same time.
package struct PathChallenge: Hashable, Sendable {
    package var number: UInt64
    package var target: NodeID
    /// The endpoint to which the datagram was sent: the target's, or the relay's.
    package var sentTo: Endpoint
    /// Where other members see the sender.
    package var candidates: [Endpoint]
    /// Whether the sender offers to let the pair's path rest on this relay. Then the target does not search.
    package var offersRest: Bool

    package static let maxCandidates = 3

    package init(number: UInt64, target: NodeID, sentTo: Endpoint, candidates: [Endpoint], offersRest: Bool = false) {
        self.offersRest = offersRest
        self.number = number
        self.target = target
        self.sentTo = sentTo
        self.candidates = candidates
    }
}

/// The answer to a `PathChallenge`. The cluster key does not prove which member sent it, so the sender signs it with
/// its identity.
package struct PathProof: Hashable, Sendable {
    package var number: UInt64
    /// The probe's source, as the sender of this proof saw it.
    package var seenAt: Endpoint
    /// Where other members see the sender.
    package var candidates: [Endpoint]
    package var signature: [UInt8]

    package init(number: UInt64, seenAt: Endpoint, candidates: [Endpoint], signature: [UInt8] = []) {
        self.number = number
        self.seenAt = seenAt
        self.candidates = candidates
        self.signature = signature
    }

    /// The signed bytes. They name both nodes, so a proof that one member has obtained is worthless to another.
    func signedBytes(prover: NodeID, challenger: NodeID, sentTo: Endpoint) -> [UInt8] {
        var writer = ByteWriter(reserving: 128)
        writer.raw(Array("felt proof".utf8))
        writer.integer(number)
        writer.nodeID(prover)
        writer.nodeID(challenger)
        for endpoint in [sentTo, seenAt] + candidates { writer.endpoint(endpoint) }
        return writer.bytes
    }
}

/// A message with which two nodes prove a path.
package enum PathMessage: Hashable, Sendable {
    case probe(PathChallenge)
    case proof(PathProof)
}
