package import Addressing
internal import LeaseLedger
package import Netlink

/// Keeps the clients' WireGuard device and its peers.
///
/// It is not the peers' device: that one's key changes at each boot, which would void every client's configuration.
final class ClientDriver {
    /// The reason why clients cannot connect, and what to do. The rest of the data plane is not affected.
    struct Obstacle: Error, CustomStringConvertible {
        let description: String
    }

    private let kernel: KernelSession
    private var peers = WireGuardPeers()
    private var lastFence: Fence?

    private static let aliasPrefix = "felt-clients "

    init(_ kernel: KernelSession) { self.kernel = kernel }

    /// Throws unless the machine can have the device. Changes nothing.
    func checkConflicts(_ gateway: ClientGateway, network: IPv4Block) throws {
        guard (try? peers.checkKernel()) != nil else {
            throw Obstacle(description: "this kernel has no WireGuard; use Linux 5.6 or later, or another machine")
        }
        if let link = try kernel.link(named: gateway.device) {
            guard try isOwn(link, network) else {
                throw Obstacle(
                    description: "\(link.name) belongs to another network or program; give this feltd an --instance")
            }
            try peers.read(link.index)
            if link.isUp, peers.device.port == gateway.port { return }
        }
        guard isUDPPortFree(gateway.port) else {
            throw Obstacle(description: "UDP port \(gateway.port) is in use; give feltd another --client-port")
        }
    }

    /// Creates, repairs or removes the device.
    /// - Parameter addresses: those of the machine's interfaces.
    /// - Returns: the device's index. Nil if no device is wanted.
    func reconcile(
        _ guests: GuestPlan?, _ ownership: Ownership, addresses: [InterfaceAddress], report: inout ReconcileReport
    ) throws -> Int32? {
        guard let guests, !guests.clients.isEmpty, let network = ownership.settings?.pool.network else {
            try send(try leftovers(of: ownership), report: &report)
            return nil
        }
        let gateway = guests.gateway
        try checkConflicts(gateway, network: network)
        if try kernel.link(named: gateway.device) == nil {
            try send([.createLink(name: gateway.device, kind: "wireguard", mtu: ClientGateway.mtu)], report: &report)
        }
        guard let link = try kernel.link(named: gateway.device) else { return nil }
        var settings = LinkSettings()
        if link.alias != Self.aliasPrefix + "\(network)" { settings.alias = Self.aliasPrefix + "\(network)" }
        if link.mtu != ClientGateway.mtu { settings.mtu = ClientGateway.mtu }
        try configure(link, settings, report: &report)
        try keepFence(on: link, around: network, resolvers: Set(guests.clients.compactMap(\.resolver)))
        try peers.read(link.index)
        let wanted = guests.clients.map {
            WireGuardPeer(
                publicKey: $0.publicKey, endpoint: nil, subnets: [AnyIPBlock(only: .v4(guests.address(of: $0)))])
        }
        try peers.removeOthers(than: wanted, from: link.index, report: &report)
        try peers.configure(WireGuardOptions(privateKey: gateway.privateKey, port: gateway.port), link, report: &report)
        if !link.isUp { try configure(link, LinkSettings(isUp: true), report: &report) }
        // Queries for names are redirected to the address of the device on which they arrive.
        let (base, current) = (
            AnyIPAddress.v4(guests.subnet.base), addresses.filter { $0.interfaceIndex == link.index }
        )
        let previous = current.filter { $0.address != base }.map(KernelChange.removeAddress)
        try send(missingAddresses([base], on: link, current) + previous, report: &report)
        try peers.put(wanted, proven: [], steady: [], on: link.index, report: &report)
        return link.index
    }

    /// The changes that remove the device.
    func leftovers(of ownership: Ownership) throws(DataplaneError) -> [KernelChange] {
        guard let link = try kernel.link(named: ownership.instance.clientDevice), let network = link.clientNetwork,
            ownership.settings?.pool.network ?? network == network
        else { return [] }
        return [.deleteLink(index: link.index, name: link.name)]
    }

    /// The device's peers, as the kernel knows them.
    func peers(of instance: Instance) throws(DataplaneError) -> [WireGuardPeer] {
        guard let link = try kernel.link(named: instance.clientDevice), link.clientNetwork != nil else { return [] }
        try peers.read(link.index)
        return peers.device.peers
    }

    /// A device without an alias and a key is what a crash has left right after creating it.
    private func isOwn(_ link: Link, _ network: IPv4Block) throws(DataplaneError) -> Bool {
        guard link.kind == WireGuardTunnel.deviceKind, link.alias ?? "" == "" else {
            return link.clientNetwork == network
        }
        try peers.read(link.index)
        return peers.device.privateKey == nil
    }

    /// The device outlives the firewall's rules if they are flushed while feltd is stopped. A kernel that lacks the
    /// filter refuses it, and only those rules apply.
    private func keepFence(on link: Link, around network: IPv4Block, resolvers: Set<IPv4Address>) throws {
        let fence = Fence(interfaceIndex: link.index, network: network, resolvers: resolvers)
        guard fence != lastFence else { return }
        var ignored = ReconcileReport()
        try kernel.send([.putFenceHook(interfaceIndex: link.index), .putFence(fence)], report: &ignored)
        lastFence = fence
    }

    private func configure(_ link: Link, _ settings: LinkSettings, report: inout ReconcileReport) throws {
        guard !settings.isEmpty else { return }
        try send([.configureLink(index: link.index, name: link.name, settings: settings)], report: &report)
    }

    /// A refusal stays out of the report's failures, which would keep the node from becoming ready.
    private func send(_ changes: [KernelChange], report: inout ReconcileReport) throws {
        var own = ReconcileReport()
        try kernel.send(changes, report: &own)
        report.changesSent += own.changesSent
        if let failure = own.failures.first { throw Obstacle(description: "the kernel refused to \(failure)") }
    }

    fileprivate static func network(inAlias alias: String) -> IPv4Block? {
        alias.hasPrefix(aliasPrefix) ? try? IPv4Block(parsing: alias.dropFirst(aliasPrefix.count)) : nil
    }
}

extension Link {
    /// The network whose clients use this device. Nil for any other device.
    var clientNetwork: IPv4Block? { alias.flatMap(ClientDriver.network) }
}

extension DataplaneDriver {
    /// Throws if clients could not connect to this machine. Changes nothing.
    package func checkClientGateway(_ gateway: ClientGateway, network: IPv4Block) throws {
        try clients.checkConflicts(gateway, network: network)
    }

    package func clientPeers(of instance: Instance) throws(DataplaneError) -> [WireGuardPeer] {
        try clients.peers(of: instance)
    }
}
