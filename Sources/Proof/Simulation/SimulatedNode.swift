package import Addressing
package import Gossip
package import LeaseLedger
internal import Paths

/// A simulated machine: the daemon's state machine and a disk.
package struct SimulatedNode {
    /// The state that survives a crash: the last commit, and the stored peers.
    package struct Disk {
        package var own: OwnCommit?
        package var reserved: UInt64
        package var peers: [StoredMember] = []
        package var revocations: [SignedRevocation] = []
        package var time = ClusterTime.zero
        package var settings: NetworkSettings?
        package var paths: [NodeID: Endpoint] = [:]
        /// The kernel's rules follow these at once.
        package var movedPorts: [Endpoint: UInt16] = [:]
        package var access: AccessState?
    }

    /// The running state machine. A class, because it is large and handles each input in place.
    package final class Process {
        package internal(set) var gossip: Gossip

        init(_ gossip: Gossip) { self.gossip = gossip }

        /// Calls `body` without copying the state machine.
        func inPlace<Result>(_ body: (inout Gossip) -> Result) -> Result { body(&gossip) }
    }

    package let index: Int
    package internal(set) var identity: LeaseLedger.Identity
    package internal(set) var endpoint: Endpoint
    /// A second address of a public node, in a private network. See `Router.routedNodes`.
    var privateAddress: LocalAddress?
    /// The index of the router in front of the node. Nil if it has a public address.
    package internal(set) var router: Int?
    /// Whether the node relays its peers' packets. False stands for --no-relay.
    var relaysPackets = true
    var isMetered = false
    /// Whether the kernel has WireGuard, so that the node creates and joins encrypted clusters.
    var canEncrypt = false
    /// The spare ports that wait for an answer.
    var sparePorts: Set<UInt16> = []
    package internal(set) var process: Process?
    package internal(set) var disk: Disk
    /// Whether the kernel runs and answers. False after a loss of power.
    package internal(set) var isMachineUp = true
    /// The time until which the process is stopped (SIGSTOP). Its datagrams wait meanwhile.
    package internal(set) var pausedUntil: Instant?
    /// Whether no fault has hit the node. False once it was stopped, cut off or damaged: then peers may rightly declare
    /// it failed.
    package internal(set) var isSpared = true
    package internal(set) var events: [(time: Instant, event: NodeEvent)] = []
    package internal(set) var wantsNewIdentity = false
    package internal(set) var replies: [UInt64: PeerReply] = [:]
    package internal(set) var contradictions: [String] = []
    package internal(set) var datagramsSent = 0
    package internal(set) var bytesSent = 0
    /// The part of `bytesSent` that was addressed to the node's LAN.
    package internal(set) var bytesSentOnLAN = 0
    /// The datagrams and keepalives for addresses in any site's LAN.
    package internal(set) var packetsSentToLANs = 0
    package internal(set) var pingsFromOtherPorts = 0
    var backlog: [IncomingDatagram] = []
    var scheduledTick: Instant?
    var seeds: [Int] = []
    package internal(set) var startedAt = Instant.zero
    /// Whether the machine is gone permanently.
    package internal(set) var isRetired = false
    /// The number of the present run. A commit of an earlier run is ignored.
    var run = 0
    var seen = Census.Entry()

    /// The most datagrams that wait in the socket's buffer.
    static let socketBuffer = 256

    var privateEndpoint: Endpoint? { privateAddress.map { Endpoint(address: $0.address, port: endpoint.port) } }
    package var gossip: Gossip? { process?.gossip }
    package var isRunning: Bool { process != nil }
    package var claim: Claim? { process?.gossip.ledger?.heldClaim }
}
