internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Keys
internal import LeaseLedger
internal import LeaseStore
internal import Logging
internal import Routing
internal import Settings
internal import StateFiles

/// The daemon's configuration and workers, created once by `Launcher`.
struct DaemonContext: Sendable {
    let configuration: FeltdConfiguration
    let encryption: EncryptionPolicy
    let log: Logger
    let clusterID: UInt64
    /// The key ring at the start. Nil for an insecure cluster.
    let keyRing: KeyRingFile?
    /// The keys of --key-file at the start.
    let keyFileKeys: KeyRing?
    /// Opens key rings that peers seal to this node.
    let keySealing: KeyRingSealing?
    let seeds: [HostPort]
    /// The VXLAN device's address, unless another node turns out to have the same one.
    let vtepMAC: MACAddress
    let wireGuardKey: WireGuardKey?
    let clientKey: WireGuardKey?
    /// The WireGuard device's port.
    let wireGuardPort: UInt16
    /// Whether WireGuard's packets travel through gossip's port.
    let sharesPort: Bool
    /// Whether the disk belonged to another identity at the start.
    let hasNewIdentity: Bool
    /// The node's record until the ledger starts.
    let firstRecord: NodeRecord
    let storePath: String
    let store: StoreWriter
    let dataplane: DataplaneWorker
    let firewall: FirewallWorker
    /// The imported flannel leases in the store at the start.
    let flannelLeases: [FlannelLease]
    let transport: Transport
    let services: ServiceManager
    let names: NameWorker
    let publish: @Sendable (EventInfo) -> Void
    /// The revocations in the store at the start.
    let storedRevocations: Set<Revocation>
    let storedAbsences: Set<NodeID>
    let storedPaths: StoredPaths
    /// Peers' records from the store whose signatures have not been verified since they were read.
    let unverified: [NodeID: RecordVersion]

    var bindPort: UInt16 { configuration.bindPort }
    /// The address given with --public-ip. If that is a DNS name, the address it last resolved to.
    var publicAddress: AnyIPAddress? {
        let wasResolved = firstRecord.publicName != nil && firstRecord.endpoints.count > 1
        return configuration.publicIP ?? (wasResolved ? firstRecord.publicIP : nil)
    }
    var masquerades: Bool { configuration.masquerades }
    var subnetFile: SubnetFile {
        SubnetFile(path: configuration.subnetFile, copy: configuration.runDirectory + "/subnet.env")
    }

    /// The CNI configuration that feltd keeps up to date. Nil without --cni-conf.
    var cniFile: CNIFile? {
        configuration.cniConfiguration.map {
            CNIFile(path: $0, instance: configuration.instance, runDirectory: configuration.runDirectory)
        }
    }

    var clientGateway: ClientGateway {
        ClientGateway(
            instance: configuration.instance, port: configuration.clientPort, privateKey: clientKey?.privateKey ?? [],
            publicKey: clientKey?.publicKey ?? [])
    }

    var routingOptions: Routing.Options {
        var options = Routing.Options(clusterID: clusterID, firstRecord: firstRecord, vtepMAC: vtepMAC) {
            dataplaneConfiguration(settings: $0, vtepMAC: $1, ownSubnet: $2)
        }
        options.bridge = configuration.cniConfiguration.map { _ in configuration.instance.bridge }
        options.allowedSources = configuration.allowedSources
        options.clientGateway = clientGateway
        options.filtersTunnels = configuration.filtersTunnels
        options.forwardsContainers = configuration.forwardsContainers
        options.isBound = configuration.boundAddress != nil
        options.isInsecure = configuration.insecure
        options.keepsRuntimeRules = configuration.keepsRuntimeRules
        options.masquerades = masquerades
        options.tracksTunnel = configuration.tracksTunnel
        return options
    }

    /// Reads the kernel's routes and neighbours, and the names that allow rules may need.
    func inheritance(over underlay: Underlay, guests: GuestReading, isManaged: Bool) -> Routing.Inheritance {
        var left = Routing.Inheritance()
        left.paths = storedPaths
        left.cleartextSubnets = PathEnd.cleartextSubnets()
        left.link = LinkChange.read(underlay)
        left.flannelLeases = flannelLeases
        left.routeMTUs = PathEnd.routeMTUs()
        left.plainRoutes = PathEnd.plainRoutes()
        left.namePort = names.inheritedPort
        if configuration.hasNames {
            left.namedAddresses = isManaged ? names.readNamedAddresses(on: firstRecord.name) : [:]
        }
        left.guests = guests
        left.devices = DeviceTracker(memories: SeenGuestsFile(besideDatabase: storePath).read())
        // So that a restart does not close a device that has been followed.
        let sightings = (try? DeviceSurvey.sightings(of: Set(left.devices.memories.keys))) ?? [:]
        for (link, sighting) in sightings where sighting.isSettled { left.devices.observe(sighting, of: link) }
        return left
    }

    func dataplaneConfiguration(
        settings: NetworkSettings, vtepMAC: MACAddress, ownSubnet: IPv4Block?
    ) -> DataplaneConfiguration {
        var dataplane = DataplaneConfiguration(
            instance: configuration.instance, settings: settings, forwards: configuration.forwards, vtepMAC: vtepMAC,
            ownSubnet: ownSubnet)
        dataplane.apply(encryption.options)
        dataplane.wireGuard = wireGuard(in: settings)
        dataplane.ipv6Pool = IPv6Pool(settings, clusterID: clusterID)
        dataplane.hasIPv6 = firstRecord.hasIPv6
        return dataplane
    }

    /// The first resource of this network that another network or program uses already. Nil if there is none.
    func conflict(of settings: NetworkSettings, isMember: Bool, underlay: Underlay) async -> StartFailure? {
        let network = settings.pool.network
        if !isMember, let address = configuration.publicIP?.v4, network.contains(address) {
            return StartFailure(
                "--public-ip \(address) is in the cluster's own network \(network), which the tunnels lead to: give the address "
                    + "at which peers reach this machine without them", status: StartFailure.usage)
        }
        let plan = dataplaneConfiguration(
            settings: settings, vtepMAC: vtepMAC, ownSubnet: firstRecord.claim?.subnet)
        let previous = sharedSubnetFile.previousLease(beside: network, isMember: isMember)
        let machine = DataplaneWorker.Machine(
            isMember: isMember, underlay: underlay, subnetFile: subnetFile.path,
            lease: previous.address.map { FlannelSetup(address: $0, place: previous.path) },
            bridge: configuration.cniConfiguration.map { _ in configuration.instance.bridge },
            previous: previous.network, previousIPv6: previous.ipv6Network,
            left: isMember ? [] : configuration.leftNetworks)
        let conflict = await dataplane.conflict(plan, on: machine)
        return conflict.map { StartFailure("\($0)", status: StartFailure.usage) }
    }

    /// The tunnels in this node's record.
    func tunnels(_ settings: NetworkSettings) -> [BackendData] {
        let port = wireGuard(in: settings)?.publicPort
        let mark = BackendData.automatic(requiresEncryption: encryption.options.requiresEncryption(in: settings))
        let tunnels = settings.tunnels(
            vtepMAC: vtepMAC,
            wireGuard: wireGuardKey.flatMap { key in
                port.map { WireGuardOffer(publicKey: key.publicKey, port: $0) }
            })
        return encryption.options.isAutomatic(in: settings) ? tunnels + [mark] : tunnels
    }

    /// Returns the key and ports of the WireGuard device, or nil if this node does not offer WireGuard.
    func wireGuard(in settings: NetworkSettings) -> WireGuardOptions? {
        guard encryption.options.offersWireGuard(in: settings), let wireGuardKey else { return nil }
        return WireGuardOptions(
            privateKey: wireGuardKey.privateKey, port: wireGuardPort, sharedPort: sharesPort ? bindPort : nil)
    }
}

extension FeltdConfiguration {
    /// Why this machine cannot run in a cluster with these settings. Nil if it can.
    func objection(to settings: NetworkSettings) -> StartFailure? {
        guard settings.backend.isKnown else {
            return StartFailure(
                "the cluster's backend (\(settings.backend)) is of a newer release; install that release here, too",
                status: StartFailure.usage)
        }
        do { try checkPinnedSubnet(in: settings) } catch { return StartFailure("\(error)", status: StartFailure.usage) }
        return nil
    }

    var choosesInterface: Bool {
        !interfaces.isEmpty || !interfaceExpressions.isEmpty || canReach != nil || publicIP != nil
    }
}
