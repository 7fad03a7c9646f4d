internal import Access
internal import Addressing
internal import Dataplane
internal import Gossip
internal import Keys
internal import LeaseLedger

/// The effects and the reply of an operator's command. The `…Operations` derive a decision from a `ClusterView` and a
/// request, and the `CommandRunner` carries it out.
///
/// A command that needs a fact from the kernel or from a peer throws a `Question`. It then runs again, on a fresh view
/// that holds the answer. So its checks and its first effect always see the same state.
package struct Decision<Reply: Sendable>: Sendable {
    package typealias Step = @Sendable (ClusterView) throws -> Decision

    enum Next: Sendable {
        case reply(Reply)
        /// The rest depends on what the effects have led to.
        case resume(Step)
    }

    /// The effects, in the order in which they run. A failure ends the command.
    let effects: [CommandEffect]
    let next: Next

    init(_ reply: Reply, effects: [CommandEffect] = []) {
        self.effects = effects
        next = .reply(reply)
    }

    init(effects: [CommandEffect], then step: @escaping Step) {
        self.effects = effects
        next = .resume(step)
    }

    /// Goes on with this decision's reply, once its effects have happened.
    func then<Later>(_ step: @escaping @Sendable (Reply, ClusterView) throws -> Decision<Later>) -> Decision<Later> {
        Decision<Later>(effects: effects) { [next] view in
            switch next {
            case .reply(let reply): try step(reply, view)
            case .resume(let rest): try rest(view).then(step)
            }
        }
    }

    func map<Other>(_ transform: @escaping @Sendable (Reply, ClusterView) throws -> Other) -> Decision<Other> {
        then { reply, view in Decision<Other>(try transform(reply, view)) }
    }

    /// The same decision without the type of its reply.
    package var erased: Decision<any Sendable> {
        switch next {
        case .reply(let reply): Decision<any Sendable>(reply, effects: effects)
        case .resume(let step): Decision<any Sendable>(effects: effects) { try step($0).erased }
        }
    }
}

enum CommandEffect: Sendable {
    case ledger(LedgerInput)
    /// Send a request to a peer. Its reply goes into `Answers.peerReply`.
    case request(PeerRequest, to: NodeID)
    /// Answer a peer's request.
    case answer(PeerAnswer, number: UInt64, to: NodeID)
    case endFlannelLease(FlannelLease)
    /// Wait until the view proves that a change is on this node's disk. Fails if it does not in time.
    case awaitStored(on: NodeID, isStored: @Sendable (ClusterView) -> Bool)
    /// Save a version of the roster, then publish it.
    case publishRoster(Edition)
    /// Give this node's kernel and the live members a moment to apply that version.
    case awaitRoster(version: UInt64)
    /// Edit the key ring of an open cluster, and save it.
    case changeKeys(@Sendable (inout KeyRingState) throws -> Void)
    /// Give these members time to show the same keys as this node, even across a slow link.
    case awaitKeys(Set<NodeID>)
    /// Give the live members time to confirm the ban of this node.
    case confirmBan(NodeID)
    /// Read, edit and write the file of guests in one step. The result goes into `Answers.guests`.
    case changeGuests(dryRun: Bool, @Sendable (inout Guests) throws -> Void)
    /// The result goes into `Answers.isPacketSent`.
    case sendTestPacket(Listener, from: IPv4Address)
    /// The result goes into `Answers.findings`.
    indirect case inspect(MachineJob.Inspection)
    /// Read the kernel's counters of dropped connections and of wrong checksums.
    case readCounters
    /// Give this metered node's report to gossip.
    case offerReport(OwnReport)
    /// Keep this node's report for the next peers that ask.
    case keepReport([UInt8])
    case askForReports([NodeID])
    /// Wait until each of these machines has answered or has been given up.
    case awaitReports(of: [NodeID], wantedAt: Instant, until: Instant)
    case log(String)
}

/// A fact that only the kernel, the disk or a peer knows. Asking changes nothing.
enum Question: Error, Sendable {
    /// How many containers run in each of these subnets.
    case containers([NodeSubnet])
    /// The outcome that a command would have on a peer.
    case outcome(LeaseCommand, on: NodeID)
    /// Wait until the disk has the last version of the roster.
    case rosterSaved
    /// Fetch the members' rosters for a recovery.
    case survey(seed: [UInt8], usesLocalCopy: Bool)
    case deviceLink(to: IPv4Address, outside: IPv4Block)
    /// The guests' addresses in this subnet that containers already use.
    case takenAddresses(in: IPv4Block)
    /// Whether anything keeps this machine from serving clients.
    case clientGateway(network: IPv4Block)
}

struct NodeSubnet: Hashable, Sendable {
    let node: NodeID
    let subnet: IPv4Block
}

/// The answers to one command's questions, and the results of its effects.
struct Answers: Sendable {
    enum Containers: Hashable, Sendable {
        case counted(Int)
        /// The peer is absent or hangs.
        case unknown(wasLive: Bool)
    }

    /// Taken anew before each step.
    var readings: ClusterView.Readings?
    var containers: [NodeSubnet: Containers] = [:]
    var outcomes: [NodeID: PeerReply] = [:]
    var peerReply = PeerReply.unanswered
    var hasSurveyed = false
    var deviceLink: Result<DeviceLink, DeviceLink.Refusal>?
    var takenAddresses: [IPv4Block: Set<IPv4Address>] = [:]
    var clientGateway: Result<Void, any Error>?
    /// The addresses of the machine's interfaces. They are read together with `clientGateway`.
    var ownAddresses: [AnyIPAddress] = []
    var guests = (before: Guests(), after: Guests())
    var isPacketSent = false
    var findings: MachineJob.Findings?
}
