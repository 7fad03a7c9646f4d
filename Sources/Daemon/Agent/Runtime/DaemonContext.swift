internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Keys
internal import LeaseLedger
internal import LeaseStore
internal import Logging
internal import Node
internal import Routing
internal import Settings
internal import StateFiles

/// The daemon's sockets, files and workers, created once by `Launcher`.
struct DaemonContext: Sendable {
    let setup: NodeSetup
    let log: Logger
    let store: StoreWriter
    let dataplane: DataplaneWorker
    let firewall: FirewallWorker
    let transport: Transport
    let services: ServiceManager
    let names: NameWorker
    let inspector: MachineInspector
    let publish: @Sendable (EventInfo) -> Void

    var configuration: FeltdConfiguration { setup.configuration }
    var subnetFile: SubnetFile {
        SubnetFile(path: configuration.subnetFile, copy: configuration.runDirectory + "/subnet.env")
    }

    /// The CNI configuration that feltd keeps up to date. Nil without --cni-conf.
    var cniFile: CNIFile? {
        configuration.cniConfiguration.map {
            CNIFile(path: $0, instance: configuration.instance, runDirectory: configuration.runDirectory)
        }
    }

    /// Reads the kernel's routes and neighbours, the stored paths, and the names that allow rules may need.
    func inheritance(over underlay: Underlay, from start: NodeStart, guests: GuestReading) -> Routing.Inheritance {
        var left = Routing.Inheritance()
        let paths = PathsFile(besideDatabase: store.path)
        left.paths = StoredPaths(
            endpoints: paths.read(), neighbours: paths.readNeighbours(), movedPorts: paths.readMovedPorts(),
            encrypted: paths.readEncrypted())
        left.cleartextSubnets = PathEnd.cleartextSubnets()
        left.link = LinkChange.read(underlay)
        left.flannelLeases = start.state.flannelLeases
        left.routeMTUs = PathEnd.routeMTUs()
        left.plainRoutes = PathEnd.plainRoutes()
        left.namePort = names.inheritedPort
        if configuration.hasNames {
            left.holdsQueries = BootRules(path: StateDirectory(ofDatabase: store.path)[.bootRules]).read().holdsQueries
            left.blockedCalls = names.readBlockedCalls()
            left.namedAddresses = start.isManaged ? names.readNamedAddresses(on: setup.firstRecord.name) : [:]
        }
        left.guests = guests
        left.devices = DeviceTracker(memories: SeenGuestsFile(besideDatabase: store.path).read())
        // So that a restart does not close a device that has been followed.
        let sightings = (try? DeviceSurvey.sightings(of: Set(left.devices.memories.keys))) ?? [:]
        for (link, sighting) in sightings where sighting.isSettled { left.devices.observe(sighting, of: link) }
        return left
    }

    /// The first resource of this network that another network or program uses already. Nil if there is none.
    func conflict(of settings: NetworkSettings, isMember: Bool, underlay: Underlay) async -> StartFailure? {
        let network = settings.pool.network
        if let address = configuration.publicIP?.v4, network.contains(address) {
            return StartFailure(
                "--public-ip \(address) is in the cluster's own network \(network), which the tunnels lead to: give the address "
                    + "at which peers reach this machine without them", status: StartFailure.usage)
        }
        let plan = setup.dataplaneConfiguration(
            settings: settings, vtepMAC: setup.vtepMAC, ownSubnet: setup.firstRecord.claim?.subnet)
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
}
