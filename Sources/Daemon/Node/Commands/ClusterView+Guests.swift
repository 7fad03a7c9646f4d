internal import Addressing
package import ControlAPI
internal import Dataplane
internal import Gossip
internal import Inspection
internal import LeaseLedger
internal import LeaseStore
internal import Names
package import Netlink
internal import Routing
internal import Settings

extension ClusterView {
    /// - Parameter peers: those of the clients' device, as the kernel knows them.
    package func guests(_ peers: [WireGuardPeer] = []) -> GuestsInfo {
        let (plan, subnet) = (routing.guestPlan(gossip), gossip.ledger?.heldClaim?.subnet)
        let reconciler = routing.reconciler
        var info = GuestsInfo()
        info.block = plan?.block
        info.devices = routing.guests.devices.map { device in
            var row = DeviceInfo(device, in: subnet)
            row.suspended = routing.guests.suspended.contains(device.name)
            row.state = DeviceReach(row.suspended ? .unknown : routing.devices.reach(of: device.link))
            let lastSeen = routing.devices.memories[device.link]?.interface
            row.followedInterface = lastSeen == device.link.interface ? nil : lastSeen
            return row
        }
        info.clients = routing.guests.clients.map { client in
            var row = ClientInfo(client)
            row.suspended = routing.guests.suspended.contains(client.name)
            row.outdated = subnet != nil && !row.suspended && plan?.clients.contains(client) != true
            row.handshakeSeconds = peers.first { $0.publicKey == client.publicKey }.flatMap {
                WireGuardPeerInfo($0).handshakeSeconds
            }
            return row
        }
        info.inEffect = routing.servesGuests(gossip)
        var kernelProblem = reconciler.problem
        if case .unfiltered = reconciler.rulesProblem { kernelProblem = reconciler.rulesProblem?.description }
        let clientProblem = reconciler.report?.clientProblem.map { "clients cannot connect: \($0)" }
        let isWaiting = !info.inEffect && !(info.isEmpty && (reconciler.report == nil || subnet == nil))
        info.problem = routing.guestProblem ?? (isWaiting ? kernelProblem : info.isEmpty ? nil : clientProblem)
        return info
    }

    var subnetForGuests: (network: IPv4Block, subnet: IPv4Block) {
        get throws(ControlError) {
            let ledger = try ledger
            guard gossip.settings?.backend.carriesPackets == true else {
                throw ControlError(.conflict, "with --backend alloc feltd carries no packets, so it can have no guests")
            }
            guard let subnet = ledger.heldClaim?.subnet else {
                throw ControlError(.conflict, "a guest needs an address of this machine's subnet, and it holds none")
            }
            return (ledger.pool.network, subnet)
        }
    }

    func change(of name: String, _ state: GuestChange.State, dryRun: Bool?) -> GuestChange {
        var change = GuestChange(state: state, dryRun: dryRun == true, node: self.name(of: gossip.nodeID))
        change.suffix = readings.names?.suffix
        let labels = [name, NameLabel(machine: change.node)?.description].compactMap(\.self)
        change.fullName = change.suffix.map { (labels + [$0]).joined(separator: ".") }
        return change
    }

    /// Where a client connects to.
    /// - Parameter text: --endpoint.
    func clientEndpoint(_ text: String?) throws(ControlError) -> HostPort {
        let (own, configuration) = (try ledger.own, setup.configuration)
        guard text != nil || !own.isBehindNAT || configuration.publicIP != nil || configuration.publicName != nil else {
            throw ControlError(
                .badRequest,
                "this machine is behind NAT: forward UDP port \(configuration.clientPort) to it, and give the router's "
                    + "address with --endpoint")
        }
        let given = text?.trimmed ?? configuration.publicName ?? "\(own.publicIP)"
        guard var endpoint = try? HostPort(parsing: given), Self.isHost(endpoint.host) else {
            throw ControlError(
                .badRequest, "--endpoint \(quoted(given)) is not a host; write HOST, HOST:PORT or [IPV6]:PORT")
        }
        if let address = try? AnyIPAddress(parsing: endpoint.host), try ledger.pool.network.contains(address) {
            throw ControlError(.badRequest, "--endpoint \(address) lies inside the tunnel; give an address outside it")
        }
        endpoint.port = endpoint.port ?? configuration.clientPort
        return endpoint
    }

    /// wg-quick(8) runs parts of a configuration as root, so nothing else may get into it.
    private static func isHost(_ text: String) -> Bool {
        if let address = try? AnyIPAddress(parsing: text) { return address.isUsableUnicast }
        let labels = text.split(separator: ".", omittingEmptySubsequences: false).dropLast(text.hasSuffix(".") ? 1 : 0)
        return labels.allSatisfy { Guests.name(String($0)) != nil } && labels.last?.allSatisfy(\.isNumber) == false
    }
}

extension DeviceReach {
    fileprivate init(_ reach: DeviceTracker.Reach) {
        switch reach {
        case .unknown: self = .unknown
        case .answers: self = .answers
        case .silent: self = .silent
        case .moved: self = .moved
        case .unforwarded: self = .unforwarded
        }
    }
}

extension DeviceInfo {
    init(_ device: Guests.Device, in subnet: IPv4Block?) {
        self.init(
            name: device.name, address: subnet?.base.advanced(by: device.host),
            target: device.link.target, interface: device.link.interface)
        gateway = device.link.gateway
        services = device.services.map(\.description)
        calls = device.calls
    }
}

extension ClientInfo {
    init(_ client: Guests.Client) {
        self.init(
            name: client.name, address: client.subnet.base.advanced(by: client.host),
            publicKey: ClientKey.text(ofPublic: client.publicKey))
        dns = client.resolver
    }
}
