internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Formats
internal import Health
internal import Inspection
internal import LeaseLedger
internal import Problems

/// Finds out what is wrong, from facts alone: tests need no machine.
package enum Diagnosis {
    typealias Check = @Sendable (Facts) -> [Finding]

    /// A check with at most one finding.
    private static func one(_ check: @escaping @Sendable (Facts) -> Finding?) -> Check {
        { facts in check(facts).map { [$0] } ?? [] }
    }

    /// The checks, in the order in which a person should read their findings. Findings that explain most come first.
    private static let checks: [Check] = [
        one(DaemonChecks.down), one(DaemonChecks.notReady), one(DaemonChecks.separated), DaemonChecks.waiting,
        one(PeerChecks.ownAddress), one(PeerChecks.udp), one(DaemonChecks.alone),
        one(MachineChecks.clock), one(MachineChecks.alerts), ProgramChecks.versions, ProgramChecks.cni,
        one(StoreChecks.unreadable), one(StoreChecks.damaged), one(StoreChecks.unwritable), one(StoreChecks.slow),
        one(StoreChecks.busy), one(DaemonChecks.unenforced), DaemonChecks.undoneRemovals,
        one(ClusterChecks.unknownKey), one(ClusterChecks.fullTable), ClusterChecks.names, ClusterChecks.fingerprints,
        ClusterChecks.gossipVersions,
        one(FlannelChecks.subnetFile), FlannelChecks.device,
        OverlapChecks.detours, OverlapChecks.routes, OverlapChecks.addresses, OverlapChecks.pools,
        one(KernelChecks.connections), one(KernelChecks.forwarding), KernelChecks.reversePath,
        one(KernelChecks.deviceMTU),
        one(BridgeChecks.cut), BridgeChecks.unrouted, KernelChecks.interfaces,
        BridgeChecks.stranded,
        one(BridgeChecks.missingNetwork), ContainerChecks.routes,
        ContainerChecks.reversePath,
        FirewallChecks.drops, FirewallChecks.lost,
        IPv6Checks.machine, IPv6Checks.paths, KernelChecks.entries, DaemonChecks.refused, DaemonChecks.skipped,
        DaemonChecks.settings,
        one(ManagerChecks.udev), one(ManagerChecks.networkd), one(ManagerChecks.networkdRoutes),
        one(ManagerChecks.networkManager), one(ManagerChecks.dhcpcd),
        one(PeerChecks.publicAddress), PeerChecks.peers,
        one(NameChecks.answers), NameChecks.droppedQueries, NameChecks.publishing, ContainerChecks.resolvers,
        ContainerChecks.shadowedServices,
        one(MachineChecks.checksums), one(ClusterChecks.fullPool), one(ClusterChecks.versions),
        one(DaemonChecks.recovery), one(MeteredChecks.contact), one(MeteredChecks.peers),
        one(GuestChecks.problem), GuestChecks.devices, GuestChecks.addresses, GuestChecks.clients,
        GuestChecks.suspended, GuestChecks.blocked, GuestChecks.forwarding,
    ]

    package static var checkCount: Int { checks.count }

    package static func findings(of facts: Facts) -> [Finding] {
        // The other machines are silent on purpose, and no firewall is to blame.
        let findings = DaemonChecks.outside(facts).map { [$0] } ?? rootCauses(of: facts.withoutWaitingMachines)
        return findings.map { finding in
            var finding = finding
            finding.shell = facts.shell
            return finding
        }
    }

    private static func rootCauses(of facts: Facts) -> [Finding] {
        var findings = checks.flatMap { $0(facts) }
        if findings.isEmpty { findings = DaemonChecks.reported(facts) }
        let problems = Array(Set(findings.map(\.problem)))
        findings.removeAll { $0.problem.follows(from: problems) }
        // Started without --join, feltd founds a cluster.
        if facts.hasNeverJoined { findings.removeAll { $0.structuredFix.command?.contains(.unit) == true } }
        return findings
    }
}

extension Facts {
    /// The same facts without the paths to unreachable machines in whose place a refused machine asks to join. No
    /// firewall is to blame for those paths.
    fileprivate var withoutWaitingMachines: Facts {
        let waiting = daemon.status?.access?.waiting ?? []
        var facts = self
        facts.paths.removeAll { path in
            !path.isLive
                && waiting.contains { $0.knock?.claimsToHaveBeen?.nodeID == path.nodeID || $0.node == path.node }
        }
        return facts
    }
}

extension Facts {
    func evidence<Evidence>(of detector: Detector<Evidence>) -> [Evidence] { detector.evidence(judged) }

    func has<Evidence>(_ detector: Detector<Evidence>) -> Bool { !evidence(of: detector).isEmpty }

    /// Whether the kernel lacks the module for one of Felt's devices.
    var lacksModule: Bool { evidence(of: Detectors.dataplane).contains { $0.missingModule != nil } }

    /// Whether feltd would report the problem, given these facts.
    func wouldReport(_ detector: some ProblemDetector) -> Bool { detector.isReported(in: judged) }

    /// The survey's facts, with what doctor knows of the cluster and what its own packets have shown.
    private var judged: MachineFacts {
        var facts = kernel.machine
        facts.status = daemon.status
        facts.ownAddresses = [ownAddress].compactMap(\.self)
        facts.ownSubnet = plan.ownSubnet
        facts.peerSubnets = daemon.leases.filter { !$0.isSelf }.map(\.subnet)
        facts.closedNetworks = workloads.closedNetworks
        facts.dnsmasqProblem = names?.dnsmasqProblem
        facts.deadWatchers = names?.deadWatchers ?? []
        if let (name, failure) = names?.unresolved {
            if failure == .unanswered { facts.unansweredName = name }
            if failure == .noRoute { facts.unaskedName = name }
        }
        guard let guests = daemon.status?.guests else { return facts }
        facts.guestAddresses = guests.devices.compactMap(\.address) + guests.clients.map(\.address)
        for (index, device) in guests.devices.enumerated() {
            facts.status?.guests?.devices[index].state = reach(of: device)
        }
        return facts
    }

    /// doctor has just asked the device, so its result replaces feltd's.
    private func reach(of device: DeviceInfo) -> DeviceReach {
        switch workloads.devices[device.name] {
        case .moved: .moved
        case .silent: .silent
        default: workloads.unforwardedLANs.contains(device.currentInterface) ? .unforwarded : .unknown
        }
    }
}

/// The input of the checks. What could not be found out is nil or empty, and listed in `unknown`.
///
/// Most facts are stored by subject. A check need not know which: `facts.status` is `facts.daemon.status`.
@dynamicMemberLookup package struct Facts: Sendable {
    struct Device {
        var name: String
        var mtu: UInt32
    }

    /// An address that Felt did not make.
    struct Foreign {
        var block: IPv4Block
        var device: String
        /// The address or route in the notation of ip(8).
        var text: String
        /// How many containers use it.
        var containers = 0
        /// Incus or LXD, if the device is the bridge of a network of theirs.
        var runtime: String?
    }

    package struct Unknown: Encodable, Sendable {
        static let droppingRules = "who drops packets"

        package var what: String
        package var reason: String
    }

    /// The machine on which a node made its identity.
    struct Machine {
        var node: String
        var nodeID: NodeIdentifier
        var fingerprint: UInt64
    }

    /// A device of ours, and the file or setting by which another program manages it.
    struct Managed: Sendable {
        var device: String
        var source: String
    }

    /// Why other programs would change Felt's devices or routes. Nil if they leave them alone.
    struct Managers {
        var udev: Managed?
        var networkd: Managed?
        var networkdRoutes: String?
        var networkManager: Managed?
        var dhcpcd: Managed?
    }

    struct Store {
        var path = ""
        var exists = true
        /// Whether the disk answers.
        var isReadable = true
        /// Why it could not be read.
        var failure: String?
        /// Whether the file is no database.
        var isForeign = false
        /// The result of a full check.
        var problems: [String] = []
        /// Transactions while doctor ran.
        var writes: UInt64 = 0
        /// How long doctor ran.
        var seconds: Double = 0
    }

    var daemon = Daemon()
    var plan = Plan()
    var database = Database()
    var kernel = Kernel()
    var programs = Programs()
    var peers = Peers()
    var workloads = Workloads()
    var firewall = Firewall()

    /// Seconds since 1970.
    var wallClock: Int64 = 1 << 31
    var hasIdleAlerts = false
    /// The problems that feltd has reported both before and after the checks.
    var reported: [Problem] = []
    var shell = OperatorShell()
    var instance: Instance { shell.instance }
    /// The misleading lines of /etc/default/feltd.
    var environmentProblems: [ServiceEnvironment.Problem] = []
    var names: NameFacts?
    /// The increase of the daemon's counters while doctor ran.
    var counted: [String: UInt64] = [:]
    /// Notes on anything that is weaker than planned on this machine, or stops some of its traffic, but is not a fault.
    package var weaknesses: [String] {
        let notes = daemon.status?.dataplane.notes ?? []
        let filter = notes.filter { $0.subject == .filter }.map { "the filter \($0.message)" }
        let publicIP = notes.filter { $0.subject == .publicIP }.map { "--public-ip: \($0.message)" }
        let encryption = notes.filter { $0.subject == .encryption }.map { "encryption \($0.message)" }
        let iptables = notes.filter { $0.subject == .iptables }.map(\.message)
        return filter + publicIP + encryption + iptables
            + [firewall.portList?.note(self), firewall.wayOut, ClusterChecks.singleAddressNote(self)].compactMap(\.self)
            + MachineChecks.checksumNotes(self)
    }

    /// The machine of --from. Its doctor has sent the operator here.
    var suspect: AnyIPAddress?
    /// Kernel entries that are not as they should be.
    var differences: [RouteRow] = []
    package internal(set) var dropped: [DroppedPackets] = []
    package internal(set) var unknown: [Unknown] = []
    package internal(set) var warnings: [Warning] = []

    /// Whether feltd has cut this machine off. Test packets would then blame firewalls and routes.
    var hasCutItselfOff: Bool { has(Detectors.unenforced) }

    private var ownPlace: Endpoint? { daemon.members.first { $0.nodeID == daemon.status?.nodeID }?.address }

    /// The port at which this node receives gossip.
    var gossipPort: UInt16? { ownPlace?.port }

    /// The address at which peers reach this machine, for commands that run there.
    var ownAddress: AnyIPAddress? { ownPlace?.address ?? plan.underlayAddress }

    /// The machines of --join, if this node has never heard another one.
    var silentSeeds: [HostPort] {
        // A machine among flannel's nodes is not alone, although it hears no feltd.
        daemon.leases.count <= 1 ? evidence(of: Detectors.seedsSilent) : []
    }

    /// Packets for these addresses reach a guest instead of the container.
    var containersAtGuestAddresses: [AnyIPBlock] {
        evidence(of: Detectors.guestAddressTaken).map { AnyIPBlock(only: .v4($0)) }
    }

    /// An address of the subnet that a container is unlikely to have, and no guest has.
    var spareAddress: IPv4Address? {
        (daemon.status?.guests?.block?.base ?? plan.ownSubnet?.last)?.advanced(by: .max)
    }

    /// The prefix length of the nodes' subnets.
    var subnetLength: Int { plan.ownSubnet?.prefixLength ?? daemon.leases.first?.subnet.prefixLength ?? 24 }
}

/// A block from which a container runtime assigns addresses.
struct AddressPool {
    enum Owner: String {
        case docker = "Docker"
        case podman
    }

    var owner: Owner
    var block: IPv4Block
    /// The file that configures it. Nil for a default.
    var file: String?
    /// The contents of dockerd's configuration file.
    var settings: JSONValue?
    /// The name of podman's network. Nil for a pool.
    var network: String?
    /// Whether `leasectl network` made the network.
    var isOfLeasectl = false
}

/// The overlay's packets, as a firewall can tell them apart.
enum Traffic {
    case toContainers, fromContainers, toDevice, gossip, vxlan, queries
}

/// The results of probing one peer.
struct PingResults {
    /// The response of a UDP port to an unexpected datagram.
    enum Port {
        /// The port did not respond: the datagram was accepted, or lost on the way.
        case silent
        /// Nobody listens (ICMP port unreachable).
        case closed
        /// A firewall refused the datagram, or there is no route.
        case forbidden
    }

    /// The result of a series of small pings of which too many were lost.
    struct Loss {
        var sent: Int
        var lost: Int
        var isInTunnel = false
        /// Whether slow pings were lost, too. Otherwise a firewall may only limit their rate.
        var isConfirmed = true
    }

    var node: String
    var nodeID: NodeIdentifier
    /// Where the peer's packets go on the underlay.
    var address: AnyIPAddress
    /// Whether `address` may belong to another machine: the peer's router, a relay or an unrelated host. Such an
    /// address is not probed.
    var isIndirect = false
    /// The peer's own address if `isIndirect`. Nil if none is known to lead there.
    var indirectHost: AnyIPAddress?
    /// The path as feltd's own probes have found it.
    var verdict: PathInfo?
    var liveness: Liveness
    /// Seconds since the peer was last heard. Nil if it was not heard since the daemon's start.
    var heardSeconds: Double?
    var gossipAddress: AnyIPAddress
    var gossipPort: UInt16 = 0
    var gossip = Port.silent
    /// Whether the machine itself has refused a datagram, which proves that UDP gets there.
    var refusesDatagrams = false
    /// Whether a router lies between the two machines.
    var isBeyondLAN = false
    /// The peer's end of the tunnel. Nil if packets go there without one.
    var vxlan: Port?
    var vxlanPort: UInt16 = 0
    var usesPlainRoute = false
    /// Whether the peer's replies bypass the tunnel, because this node has no subnet.
    var bypassesTunnel = false
    /// The names of the tunnel in identifiers and in messages.
    var tunnelKind = BackendName.vxlan
    var tunnelTitle = "VXLAN"
    /// The UDP port of this node's end of the tunnel.
    var ownTunnelPort: UInt16 = 0
    /// Where the peer should answer WireGuard, but has not yet. The old tunnel is used until then.
    var silentWireGuard: Endpoint?
    /// Whether the machine answers a ping.
    var answers = false
    /// Whether the machine rejects pings just as it rejects datagrams, which only a firewall does.
    var rejectsPings = false
    /// The size of the largest packets that the backend sends.
    var largeBytes = 0
    /// Whether the machine answers a ping of `largeBytes`. Nil if it was not sent one.
    var answersLarge: Bool?
    /// The largest size that was answered, if `largeBytes` was not.
    var largestBytes: Int?
    var loss: Loss?
    /// The address of the peer's VXLAN device. Nil if no tunnel leads there.
    var tunnelAddress: IPv4Address?
    /// Whether `tunnelAddress` answers a ping.
    var answersTunnel: Bool?
    /// The addresses of the peer's device, and whether only IPv4 reaches it.
    var gateways: (ipv4: AnyIPAddress, ipv6: AnyIPAddress)?
    var losesIPv6 = false
    var answersIPv6 = false
}
