internal import Access
package import Addressing
package import LeaseLedger

/// A request to a single peer.
package enum PeerRequest: Hashable, Sendable {
    /// An operator's command. With `dryRun` the peer only reports what the command would do.
    case command(LeaseCommand, dryRun: Bool)
    /// Asks how many containers are attached to this subnet of the peer.
    case countContainers(IPv4Block)
    /// Asks the peer to send a packet to this address, as one of its containers would. The address is in the requesting
    /// node's subnet.
    case sendPacket(to: IPv4Address)
    /// Asks the same as `sendPacket` for a port of a device: a datagram, or the first packet of a TCP connection.
    case callPort(UInt16, isTCP: Bool, of: IPv4Address)
    /// Asks what the peer sees at its end of the tunnel to the requesting node. The answer's count holds the report.
    case reportPathEnd
    /// Asks the peer to avoid the direct path between the two nodes for this long, as the requesting node does. Zero
    /// ends that.
    case avoidPath(seconds: UInt16)
    /// Asks for the peer's status, on behalf of an operator.
    case reportStatus
    /// Asks for the last report that the given metered node has sent to the peer.
    case keptReport(of: NodeID)
    /// The report of the requesting metered node, for the peer to keep.
    case keepReport([UInt8])
    /// Asks whether the uplink budget allows an operator's test of the path to the given node.
    case permitTest(of: NodeID)
}

package enum PeerAnswer: Hashable, Sendable {
    case outcome(CommandOutcome)
    /// A number of containers or of sent packets.
    case count(UInt32)
    /// An encoded `StatusReport`. It has an age only if it comes from a stored copy.
    case status([UInt8], ageSeconds: UInt32? = nil)

    package static func permit(_ isGranted: Bool) -> PeerAnswer { .count(isGranted ? 1 : 0) }
}

/// How a request to a peer has ended.
package enum PeerReply: Hashable, Sendable {
    case answered(PeerAnswer)
    /// The node is not a member.
    case unknown
    /// The member is down. Requests do not wait for a node to come back.
    case absent
    /// The member counts as alive but has not answered.
    case unanswered
}

/// Sends requests to single peers, and remembers the outcomes of their commands.
///
/// A request is one datagram, repeated until it is answered. Only members have the cluster key that encrypts it. It
/// names the run nonce of the receiver, so a replay has no effect on a later instance. A command that arrives twice is
/// answered twice but carried out once.
struct CommandRelay: Sendable {
    enum Effect {
        case send(PeerRequest, number: UInt64, to: NodeID)
        case ended(UInt64, PeerReply)
        case obey(LeaseCommand, by: NodeID)
        case answer(PeerAnswer, number: UInt64, to: NodeID)
        /// Pass the request to the daemon, because gossip does not know the answer.
        case askDaemon(PeerRequest, number: UInt64, by: NodeID)
    }

    private struct Pending {
        var request: PeerRequest
        var target: NodeID
        var attemptsLeft: Int
        let interval: Duration
        var nextAttempt: Instant
    }

    private struct CarriedOut {
        var number: UInt64
        var sender: NodeID
        var outcome: CommandOutcome
    }

    private var pending: [UInt64: Pending] = [:]
    /// The latest commands from peers, with their outcomes.
    private var carriedOut: [CarriedOut] = []

    private static let maxPending = 64
    private static let maxCarriedOut = 64
    private static let minInterval = Duration.milliseconds(250)
    private static let minTimeout = Duration.seconds(3)

    // MARK: Requests of this node

    /// - Parameter liveness: the target's liveness. Nil if it is not a member.
    mutating func send(
        _ request: PeerRequest, number: UInt64, to target: NodeID, _ liveness: Liveness?, _ roundTrip: RoundTrip,
        _ now: Instant
    ) -> [Effect] {
        guard let liveness else { return [.ended(number, .unknown)] }
        guard liveness.isLive else { return [.ended(number, .absent)] }
        guard pending.count < Self.maxPending, pending[number] == nil else { return [.ended(number, .unanswered)] }
        let interval = max(Self.minInterval, roundTrip.timeout)
        var attempts = Int((max(Self.minTimeout, roundTrip.failureTimeout) / interval).rounded(.up))
        // A command must arrive twice: once to be carried out, and again when it is on the disk.
        if case .command(_, dryRun: false) = request { attempts *= 2 }
        pending[number] = Pending(
            request: request, target: target, attemptsLeft: attempts, interval: interval, nextAttempt: now)
        return advance(now)
    }

    /// Repeats the requests that are due, and gives up on the requests that have no attempts left.
    mutating func advance(_ now: Instant) -> [Effect] {
        var effects: [Effect] = []
        for (number, request) in pending where request.nextAttempt <= now {
            guard request.attemptsLeft > 0 else {
                pending[number] = nil
                effects.append(.ended(number, .unanswered))
                continue
            }
            pending[number]?.attemptsLeft -= 1
            pending[number]?.nextAttempt = now + request.interval
            effects.append(.send(request.request, number: number, to: request.target))
        }
        return effects
    }

    /// - Parameter signer: this node's identity in a managed cluster, where commands are signed.
    static func message(
        _ request: PeerRequest, number: UInt64, to target: SignedRecord, signedBy signer: LeaseLedger.Identity?
    ) -> GossipMessage {
        let instance = target.version.runNonce
        guard let signer, case .command(let command, let dryRun) = request else {
            return .request(request, number: number, instance: instance)
        }
        var signed = SignedCommand(command: command, dryRun: dryRun, number: number, instance: instance)
        signed.signature = signer.sign(signed.signedBytes(for: target.nodeID))
        return .signedCommand(signed)
    }

    /// Returns the request in a message. Nil if it is meant for another instance of this node, or if it is a command in
    /// a managed cluster that the admin has not signed.
    static func request(
        in message: GossipMessage, from sender: NodeID, to identity: LeaseLedger.Identity, _ access: AccessTracker?
    ) -> (request: PeerRequest, number: UInt64)? {
        switch message {
        case .request(let request, let number, let instance):
            if case .command = request, access?.isManaged == true { return nil }
            return instance == identity.runNonce ? (request, number) : nil
        case .signedCommand(let signed):
            let bytes = signed.signedBytes(for: identity.nodeID)
            guard access?.isFromAdmin(bytes, signature: signed.signature, sender: sender) == true,
                signed.instance == identity.runNonce
            else { return nil }
            return (PeerRequest.command(signed.command, dryRun: signed.dryRun), signed.number)
        default: return nil
        }
    }

    /// Returns the peers whose requests `advance` is about to give up on.
    func failingTargets(_ now: Instant) -> [NodeID] {
        pending.values.filter { $0.nextAttempt <= now && $0.attemptsLeft == 0 }.map(\.target).sorted()
    }

    mutating func receive(_ answer: PeerAnswer, number: UInt64, from sender: NodeID) -> [Effect] {
        guard pending[number]?.target == sender else { return [] }
        pending[number] = nil
        return [.ended(number, .answered(answer))]
    }

    /// When `advance` must be called next. Nil if no request is waiting.
    var nextDeadline: Instant? { pending.values.lazy.map(\.nextAttempt).min() }

    /// Removes all state of a node.
    mutating func remove(_ node: NodeID) -> [Effect] {
        carriedOut.removeAll { $0.sender == node }
        let lost = pending.filter { $0.value.target == node }.map(\.key)
        for number in lost { pending[number] = nil }
        return lost.map { .ended($0, .unknown) }
    }

    // MARK: Requests of peers

    mutating func receive(
        _ request: PeerRequest, number: UInt64, from sender: NodeID, _ ledger: LeaseLedger?
    ) -> [Effect] {
        guard let ledger else { return [] }
        switch request {
        case .command(let command, let dryRun):
            return receive(command, dryRun: dryRun, number: number, from: sender, ledger)
        case .countContainers, .reportPathEnd, .avoidPath, .reportStatus: break
        case .keptReport, .keepReport, .permitTest: return []
        case .sendPacket(let address), .callPort(_, _, let address):
            // The address must be in the sender's own subnet, so that no member can aim this node at others.
            guard ledger.table.standingClaim(of: sender)?.claim.subnet.contains(address) == true else { return [] }
        }
        return [.askDaemon(request, number: number, by: sender)]
    }

    /// Carries a command out, once. It is answered only while this node's record is on the disk, so the answer to a
    /// change goes to one of the sender's repetitions.
    private mutating func receive(
        _ command: LeaseCommand, dryRun: Bool, number: UInt64, from sender: NodeID, _ ledger: LeaseLedger
    ) -> [Effect] {
        let known = carriedOut.first { $0.number == number && $0.sender == sender }
        let outcome = known?.outcome ?? ledger.outcome(of: command)
        if known == nil, !dryRun {
            carriedOut.append(CarriedOut(number: number, sender: sender, outcome: outcome))
            if carriedOut.count > Self.maxCarriedOut { carriedOut.removeFirst() }
            if !outcome.isRefusal, outcome != .unchanged { return [.obey(command, by: sender)] }
        }
        guard dryRun || outcome.isRefusal || ledger.uncommitted == nil else { return [] }
        return [.answer(.outcome(outcome), number: number, to: sender)]
    }
}
