internal import Addressing
internal import Dataplane
internal import Gossip
internal import Keys
internal import LeaseLedger
internal import LeaseStore
internal import Names
internal import Node
internal import Routing
internal import Settings
internal import Simulation
internal import Synchronization

/// A member's machine: a disk, a kernel, a processor, containers, and feltd while it runs.
final class Machine: Host {
    /// A running instance of feltd: the node, and the state of its shell.
    final class Process {
        var node: Node
        var frames: FrameRouter
        let framePort: UInt16
        /// The ids of the keys that open datagrams. The first one seals.
        private(set) var keys: [KeyID] = []
        var groups: Set<AnyIPAddress> = []
        var probeEndpoint: Endpoint?
        var names: NameThread?
        /// The database's writes that have failed. As in `StoreWriter`, the next one repeats them.
        var unwritten: [Node.Write.Content] = []
        /// The datagrams and events that have arrived while the processor was busy.
        var datagrams: [OpenedDatagram] = []
        var pending: [World.Event] = []
        var scheduledAt: Instant?

        init(_ node: Node, frames: FrameRouter, framePort: UInt16) {
            self.node = node
            self.frames = frames
            self.framePort = framePort
            use(node.keys)
        }

        var gossip: Gossip { node.gossip }
        var routing: Routing { node.routing }

        func use(_ new: GossipKeys) { keys = new.ring?.keys.map(\.id) ?? [] }
    }

    /// Counts the signatures that are made or checked.
    final class Meter: Sendable {
        let signatures = Atomic(0)

        func count() { signatures.add(1, ordering: .relaxed) }
    }

    let nodeID: NodeID
    let meter = Meter()
    /// The public key of the WireGuard device.
    var wireGuardKey: [UInt8]
    var process: Process?
    var kernel = Kernel()
    var disk = Disk()
    /// The lists of names in the run directory, which outlast feltd but not a boot.
    var savedNames: NameSnapshot?
    /// The subnet that subnet.env names.
    var lease: IPv4Block?
    /// Every subnet that the machine has claimed. A peer may send it a previous one's packets for a moment.
    var claimedSubnets: Set<IPv4Block> = []
    /// The names of the running containers, by their addresses.
    var containers: [AnyIPAddress: String] = [:]
    var hasStrictReversePath = false
    /// A firewall keeps the probes from feltd.
    var dropsProbes = false
    /// WireGuard takes no packet, on any path.
    var dropsWireGuard = false
    /// Whether the machine relays its peers' packets. False stands for --no-relay.
    var relaysPackets = true
    var isMetered = false
    /// Whether feltd's survey of the machine finds a problem.
    var hasProblem = false
    /// --public-ip, as a name or as an address.
    var publicName: String?
    var publicAddress: AnyIPAddress?
    var busyUntil = Instant.zero

    static let clusterID: UInt64 = 1

    init(index: Int, nodeID: NodeID, site: Site, address: AnyIPAddress) {
        self.nodeID = nodeID
        wireGuardKey = nodeID.networkBytes + nodeID.networkBytes
        super.init(index: index, site: site, address: address)
    }

    var name: String { "n\(index)" }
    var publicKey: [UInt8] { nodeID.networkBytes + nodeID.networkBytes }

    var underlay: Underlay {
        Underlay(
            interfaceIndex: Kernel.Interface.underlay.rawValue, name: "eth0", address: address,
            prefixLength: Site.prefixLength, mtu: 1_500)
    }

    var attachment: NetworkAttachment {
        var attachment = NetworkAttachment(only: underlay)
        attachment.hardwareAddress = hardwareAddress
        return attachment
    }

    var link: LinkChange {
        let index = underlay.interfaceIndex
        return hasCarrier ? .table(neighbours.mapValues(\.hardwareAddress), on: index) : .carrierLost(on: index)
    }

    /// Creates the node from the disk and the kernel, by the decisions of feltd's start.
    /// - Parameter common: the settings that the machine shares with others.
    func launch(_ common: FeltdConfiguration, using random: inout SplitMix64, at now: Instant) throws(StartFailure) {
        let configuration = configuration(common)
        var start = NodeStart(configuration, state: disk.contents.state, keyRing: disk.contents.keyRing)
        start.backupRoster = start.keyRing?.access?.backupRoster ?? []
        let offer = try start.settingsOffer()
        let vtepMAC = start.state.own?.vtepMAC ?? MACAddress(locallyAdministered: UInt64(index) + 1)
        if disk.isFull {
            start.writeProblem = World.diskFull
        } else {
            disk.edit { [own = start.ownState(of: nodeID, vtepMAC: vtepMAC)] in $0.state.own = own }
        }
        let signer = signer(runNonce: random.next())
        let cryptography = ModelCryptography(signer.identity)
        let record = start.firstRecord(
            of: signer.identity, on: attachment, hasIPv6: false, settings: offer.settings, vtepMAC: vtepMAC,
            fingerprint: UInt64(index), software: "sim", cryptography: cryptography)
        let encryption = EncryptionPolicy(
            configuration, address: address, isNew: !offer.agreed, ties: start.ties, hasWireGuard: true)
        var setup = NodeSetup(
            configuration, encryption: encryption, clusterID: Self.clusterID, firstRecord: record, vtepMAC: vtepMAC)
        setup.cryptography = cryptography
        setup.wireGuard = NodeSetup.WireGuard(privateKey: [], publicKey: wireGuardKey, port: 61_000, sharesPort: true)
        setup.hasKernelIPv6 = false
        var left = kernel.inheritance
        left.paths = disk.contents.paths
        left.link = [link]
        let node = Node(
            setup, from: start, offer: offer, signer: signer, attachment: attachment, inheriting: left,
            seed: random.next(), at: now)
        process = Process(
            node, frames: FrameRouter(nodeID: nodeID, relays: record.relaysPackets),
            framePort: UInt16.random(in: 32_768...60_999, using: &random))
    }

    /// SIGKILL. The writes that are under way are lost.
    func kill() {
        savedNames = process.take()?.names?.runSnapshot ?? savedNames
    }

    func cutPower(at now: Instant) {
        process = nil
        disk.cutPower(at: now)
        kernel = Kernel()
        savedNames = nil
        lease = nil
        containers = [:]
    }

    private func configuration(_ common: FeltdConfiguration) -> FeltdConfiguration {
        var configuration = common
        configuration.name = name
        configuration.relays = relaysPackets
        configuration.isMetered = isMetered
        configuration.publicName = publicName
        configuration.publicIP = publicAddress
        return configuration
    }

    /// Nobody forges anything here, so a check only costs time.
    private func signer(runNonce: UInt64) -> Signer {
        let (meter, sign) = (meter, ModelCryptography.identity(nodeID).sign)
        @Sendable func verify() -> Bool {
            meter.count()
            return true
        }
        let identity = LeaseLedger.Identity(
            clusterID: Self.clusterID, nodeID: nodeID, publicKey: publicKey, runNonce: runNonce
        ) {
            meter.count()
            return sign($0)
        }
        return Signer(
            identity: identity, verifyRecord: { _ in verify() }, verifyRevocation: { _ in verify() },
            verify: { _, _, _ in verify() })
    }
}
