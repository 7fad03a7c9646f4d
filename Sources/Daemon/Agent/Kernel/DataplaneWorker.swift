internal import Addressing
internal import Dataplane
internal import Inspection
internal import LeaseLedger
internal import Netlink
internal import Node
internal import Routing
internal import Settings

/// Reads and changes the kernel's state on its own thread: netlink blocks for milliseconds if there are thousands of
/// entries.
actor DataplaneWorker {
    private let executor = ThreadExecutor()
    private var request: UnderlayRequest
    private var driver: DataplaneDriver?

    nonisolated var unownedExecutor: UnownedSerialExecutor { executor.asUnownedSerialExecutor() }

    init(request: UnderlayRequest) {
        self.request = request
    }

    func reconcile(_ work: Node.Reconciliation, members: MemberSets) -> Result<ReconcileReport, DataplaneError> {
        let (input, keepsUnknown, depth) = (work.goal.input, work.goal.keepsUnknown, work.depth)
        return Result { () throws(DataplaneError) in
            let driver = try openedDriver()
            // Before the routes, so that the answer to the first packet is let in.
            members.admit(input.ingress, keepsUnknown: keepsUnknown)
            let updated =
                work.disconnects ? try driver.disconnect(input) : depth == .changes ? try? driver.update(input) : nil
            var report =
                if let updated { updated } else {
                    try driver.reconcile(input, keepsUnknown: keepsUnknown, findsForeignRoutes: depth == .allRoutes)
                }
            report.changesEver = driver.changesSent
            report.requester = driver.requester
            return report
        }
    }

    /// Runs after the reconciliation that may have caused the notifications.
    func isConfirmed(by notifications: [NetlinkNotification]) -> Bool { driver?.isConfirmed(by: notifications) == true }

    /// The machine that a network is to run on.
    struct Machine: Sendable {
        /// Whether the cluster already runs here. Then its network stays even if it overlaps the LAN, and peers in the
        /// overlap are skipped.
        let isMember: Bool
        let underlay: Underlay
        let subnetFile: String
        /// The address in the subnet file, with that file's path.
        let lease: FlannelSetup?
        /// The bridge of --cni-conf, if that is given.
        let bridge: String?
        /// The network that the subnet file names.
        let previous: IPv4Block?
        let previousIPv6: AnyIPBlock?
        /// The networks of clusters that the machine has left. Leaving removes the subnet file, but not the devices.
        let left: [(network: IPv4Block, ipv6: AnyIPBlock)]
    }

    /// The first resource of this network that another program or the LAN uses already. Nil if there is none, or if
    /// that cannot be determined.
    func conflict(_ configuration: DataplaneConfiguration, on machine: Machine) -> DataplaneError? {
        let (previous, bridge) = (machine.previous, machine.bridge)
        guard configuration.changesKernel else { return nil }
        do {
            if !machine.isMember {
                try configuration.checkNetwork(over: machine.underlay)
                try LAN.check(configuration.settings.pool, besides: machine.lease?.address)
            }
            if configuration.hasIPv6, let pool = configuration.ipv6Pool, pool.network != machine.previousIPv6 {
                try LAN.check(pool)
            }
            let driver = try openedDriver()
            let network = configuration.settings.pool.network
            // Before the claim, which would protect the remains of a cluster with the same network.
            for left in machine.left {
                try driver.removePrevious(left.network, ipv6Network: left.ipv6, of: configuration.instance)
            }
            try driver.claim(
                .init(
                    network: network, tunnel: configuration.claimedTunnel, bridge: bridge,
                    subnetFile: machine.subnetFile))
            // After the claim only this daemon uses the subnet file, so the previous network was its own.
            if let previous, !previous.overlaps(network) {
                try driver.removePrevious(previous, ipv6Network: machine.previousIPv6, of: configuration.instance)
                try driver.checkSubnetFile(machine.subnetFile, of: previous, written: machine.lease)
            }
            try driver.checkFlannel(configuration, written: machine.lease)
            if previous?.overlaps(network) != true {
                try driver.checkLeftovers(configuration, isMember: machine.isMember)
            }
            let own = [network, previous].compactMap(\.self) + machine.left.map(\.network)
            if let bridge { try driver.checkBridge(bridge, for: own) }
            try driver.checkConflicts(configuration, underlay: machine.underlay)
            try driver.raiseFence(configuration)
            return nil
        } catch {
            return error.isConflict ? error : nil
        }
    }

    func plan(_ input: PlanInput) throws(DataplaneError) -> NetworkPlan { try openedDriver().plan(input) }

    /// The port of a WireGuard device whose packets travel through gossip's port.
    func hiddenWireGuardPort(_ configuration: FeltdConfiguration, _ settings: NetworkSettings) -> UInt16? {
        try? openedDriver().hiddenWireGuardPort(of: configuration.instance, behind: configuration.bindPort) { port in
            [configuration.bindPort, settings.vxlanPort].contains(port)
        }
    }

    /// The WireGuard device's peers, as the kernel knows them.
    func wireGuardPeers(of instance: Instance) -> [WireGuardPeer] {
        (try? openedDriver().wireGuardPeers(of: instance)) ?? []
    }

    /// Makes the next packet for a WireGuard peer without a session start a handshake at once. After a failure, the
    /// next audit puts the peer back.
    func restartHandshake(with key: [UInt8], of instance: Instance) {
        try? openedDriver().restartHandshake(with: key, of: instance)
    }

    func clientPeers(of instance: Instance) -> [WireGuardPeer] { (try? openedDriver().clientPeers(of: instance)) ?? [] }

    func checkClientGateway(_ gateway: ClientGateway, network: IPv4Block) throws {
        try openedDriver().checkClientGateway(gateway, network: network)
    }

    func ownAddresses() throws -> [AnyIPAddress] {
        var socket = try NetlinkSocket()
        return try socket.addresses().map(\.address)
    }

    func link(to target: IPv4Address, outside network: IPv4Block) throws -> DeviceLink {
        try DeviceLink(to: target, outside: network)
    }

    /// The addresses of the guests' block that containers have.
    func takenGuestAddresses(in subnet: IPv4Block) throws -> Set<IPv4Address> {
        try EndpointSearch.taken(among: subnet.guestAddresses) { TestPacket.send(to: $0) }
    }

    /// The port of the socket that changes the kernel. 0 if there is none.
    var requester: UInt32 { (try? openedDriver().requester) ?? 0 }

    /// Adds peers to the underlay request. Without a default route, the route to one of them selects the underlay.
    func prefer(wayTo peers: [AnyIPAddress]) { request.seeds += peers }

    /// - Parameter kept: the address by which peers know this machine. Nil if it is the same as before.
    func attachment(
        keeping kept: AnyIPAddress?, destinations: Set<AnyIPAddress> = []
    ) -> Result<NetworkAttachment, UnderlaySelectionError> {
        request.kept = kept ?? request.kept
        return Result { () throws(UnderlaySelectionError) in
            let attachment = try NetworkAttachment(request, destinations: destinations)
            let address = attachment.underlay.address
            if address.family == .v4, attachment.routesIPv4 || address == request.kept { request.allowsIPv6 = false }
            return attachment
        }
    }

    func attachedEndpoints(in subnet: IPv4Block, besides device: String) -> [String] {
        (try? EndpointSearch.find(in: subnet, besides: device)) ?? []
    }

    func pathEnd(to subnet: IPv4Block?, from source: IPv4Address?, devices: [String]) -> PathEnd? {
        try? PathEnd(to: subnet, from: source, devices: devices)
    }

    func existingVTEPAddress(_ name: String) -> MACAddress? {
        try? openedDriver().existingVTEPAddress(of: name)
    }

    /// The driver belongs to this thread and is opened on first use.
    private func openedDriver() throws(DataplaneError) -> DataplaneDriver {
        if let driver { return driver }
        let opened = try DataplaneDriver()
        driver = opened
        return opened
    }
}
