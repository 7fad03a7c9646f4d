internal import Addressing
internal import Dataplane
internal import Gossip
internal import LeaseLedger
internal import Routing
internal import Synchronization

/// A member's machine: a disk, a kernel, a processor, and feltd's state machines while it runs.
final class Machine: Host {
    /// A running instance of feltd.
    final class Process {
        var gossip: Gossip
        var routing: Routing
        var frames: FrameRouter
        let framePort: UInt16
        /// The datagrams and inputs that have arrived while the processor was busy.
        var datagrams: [IncomingDatagram] = []
        var inputs: [World.Input] = []
        var scheduledAt: Instant?

        init(gossip: Gossip, routing: Routing, frames: FrameRouter, framePort: UInt16) {
            self.gossip = gossip
            self.routing = routing
            self.frames = frames
            self.framePort = framePort
        }
    }

    struct Disk {
        var own: OwnCommit?
        var reserved: UInt64 = 0
        var peers: [StoredMember] = []
        var settings: NetworkSettings?
        var paths = StoredPaths()
    }

    /// Counts the signatures that are made or checked.
    final class Meter: Sendable {
        let signatures = Atomic(0)

        func count() { signatures.add(1, ordering: .relaxed) }
    }

    let nodeID: NodeID
    let meter = Meter()
    var process: Process?
    var kernel = Kernel()
    var disk = Disk()
    var hasStrictReversePath = false
    /// A firewall keeps the probes from feltd.
    var dropsProbes = false
    /// WireGuard takes no packet, on any path.
    var dropsWireGuard = false
    /// Whether the machine relays its peers' packets. False stands for --no-relay.
    var relaysPackets = true
    var isMetered = false
    /// Whether the machine's status report names a problem.
    var hasProblem = false
    /// --public-ip NAME, and what that last led to.
    var publicName: String?
    var publicAddress: AnyIPAddress?
    var busyUntil = Instant.zero

    init(index: Int, nodeID: NodeID, site: Site, address: AnyIPAddress) {
        self.nodeID = nodeID
        super.init(index: index, site: site, address: address)
    }

    var name: String { "n\(index)" }
    var publicKey: [UInt8] { nodeID.networkBytes + nodeID.networkBytes }
    var endpoints: [Endpoint] {
        (publicAddress.map { [Endpoint(address: $0, port: endpoint.port)] } ?? []) + [endpoint]
    }

    /// A dummy status report, as long as a real report without unusual paths.
    var reportBytes: [UInt8] { [UInt8](repeating: hasProblem ? 1 : 0, count: 46) }
    var report: OwnReport { OwnReport(bytes: reportBytes, content: reportBytes, faults: hasProblem ? [1] : []) }

    var underlay: Underlay {
        Underlay(
            interfaceIndex: Kernel.Interface.underlay.rawValue, name: "eth0", address: address,
            prefixLength: Site.prefixLength, mtu: 1_500)
    }

    var link: LinkChange {
        let index = underlay.interfaceIndex
        return hasCarrier ? .table(neighbours.mapValues(\.hardwareAddress), on: index) : .carrierLost(on: index)
    }

    /// Creates feltd's state machines from the disk and the kernel.
    func launch(_ settings: NetworkSettings, hasSeeds: Bool, using random: inout SplitMix64, at now: Instant) {
        let record = firstRecord(settings)
        let vtepMAC = record.backend.vtepMAC ?? hardwareAddress
        disk.reserved += 1 << 16
        let options = Routing.Options(clusterID: 1, firstRecord: record, vtepMAC: vtepMAC) {
            settings, vtepMAC, subnet in
            var configuration = DataplaneConfiguration(settings: settings, vtepMAC: vtepMAC, ownSubnet: subnet)
            configuration.isAutomatic = settings.isAutomatic
            guard settings.isAutomatic else { return configuration }
            configuration.wireGuard = WireGuardOptions(privateKey: [], port: 61_000, sharedPort: Packet.gossipPort)
            return configuration
        }
        var left = kernel.inheritance
        left.paths = disk.paths
        left.link = [link]
        process = Process(
            gossip: Gossip(
                configuration: configuration(record, settings, hasSeeds: hasSeeds, using: &random), restored: disk.peers
            ),
            routing: Routing(
                options, attachment: NetworkAttachment(only: underlay), inheriting: left, seed: random.next(), at: now),
            frames: FrameRouter(nodeID: nodeID, relays: record.relaysPackets),
            framePort: UInt16.random(in: 32_768...60_999, using: &random))
    }

    /// Ends feltd. The peers' records are on the disk by then.
    func kill() {
        guard let gossip = process.take()?.gossip, let ledger = gossip.ledger else { return }
        disk.peers = ledger.table.all.filter { $0.nodeID != nodeID }.sorted { $0.nodeID < $1.nodeID }.map { record in
            StoredMember(
                record: record, incarnation: gossip.members[record.nodeID]?.incarnation ?? 0,
                lastHeard: ledger.lastHeard(record.nodeID))
        }
    }

    private func firstRecord(_ settings: NetworkSettings) -> NodeRecord {
        let vtepMAC = MACAddress(locallyAdministered: UInt64(index) + 1)
        var record =
            disk.own?.record.record
            ?? NodeRecord(
                nodeID: nodeID, publicKey: publicKey, version: RecordVersion(sequence: 0, runNonce: 0), name: name,
                fingerprint: UInt64(index), endpoint: endpoint, publicIP: address, backend: .alloc, software: "sim")
        record.version.sequence = max(disk.reserved, record.version.sequence)
        record.isBehindNAT = record.isBehindNAT && record.endpoints == endpoints
        record.endpoints = endpoints
        record.publicIP = publicAddress ?? address
        record.publicName = publicName
        record.relaysPackets = relaysPackets && !isMetered
        record.isMetered = isMetered
        record.link = NodeLink(hardwareAddress: hardwareAddress)
        record.tunnels = settings.tunnels(vtepMAC: vtepMAC)
        if settings.isAutomatic {
            let offer = WireGuardOffer(publicKey: publicKey, port: Packet.gossipPort)
            record.tunnels += [.wireGuard(offer), .automatic(requiresEncryption: false)]
        }
        return record
    }

    private func configuration(
        _ record: NodeRecord, _ settings: NetworkSettings, hasSeeds: Bool, using random: inout SplitMix64
    ) -> GossipConfiguration {
        let meter = meter
        @Sendable func verify() -> Bool {
            meter.count()
            return true
        }
        let identity = LeaseLedger.Identity(clusterID: 1, nodeID: nodeID, publicKey: publicKey, runNonce: random.next())
        {
            _ in
            meter.count()
            return [UInt8](repeating: 0, count: SignedRecord.signatureLength)
        }
        var configuration = GossipConfiguration(
            identity: identity, own: record, reserved: disk.reserved, hint: disk.own?.hint,
            offer: SettingsOffer(settings: settings, agreed: disk.settings != nil, named: 1),
            verifyRecord: { _ in verify() }, verifyRevocation: { _ in verify() }, tunnels: { _ in record.tunnels },
            hasSeeds: hasSeeds, randomSeed: random.next())
        configuration.verify = { _, _, _ in verify() }
        configuration.storedPaths = disk.paths.endpoints
        return configuration
    }
}
