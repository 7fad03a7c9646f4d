package import Addressing
internal import LeaseLedger
package import Netlink

/// Keeps the WireGuard device.
final class WireGuardDriver: TunnelDriver {
    private let kernel: KernelSession
    fileprivate var peers = WireGuardPeers()
    /// Whether a device that is no longer wanted has been looked for.
    private var hasSwept = false
    /// Whether `reconcileDevice` has just read the peers, so that `gather` need not.
    private var hasReadPeers = false

    init(_ kernel: KernelSession) { self.kernel = kernel }

    func checkConflicts(_ input: PlanInput, others: () -> [NetworkClaim.Contents]) throws(DataplaneError) {
        let configuration = input.configuration
        guard let options = configuration.wireGuard else { return }
        if let link = try kernel.link(named: configuration.instance.wireGuardDevice) {
            try read(link, configuration)
            if link.isUp { return }
        }
        try peers.checkKernel()
        guard !isUDPPortFree(options.port) else { return }
        // The network's own device may have the port under another name.
        guard try ownDevices(configuration).contains(where: \.isUp) else { throw .wireGuardPortTaken(options.port) }
    }

    func reconcileDevice(_ input: PlanInput, report: inout ReconcileReport) throws(DataplaneError) -> Link? {
        let configuration = input.configuration
        let (name, alias) = (configuration.instance.wireGuardDevice, configuration.instance.deviceAlias)
        guard let tunnel = WireGuardTunnel.offered(in: configuration) else {
            // An earlier instance of feltd may have offered WireGuard.
            if !hasSwept, try kernel.link(named: name) != nil { try removeDevices(configuration, report: &report) }
            hasSwept = true
            return nil
        }
        hasSwept = false
        let mtu = try configuration.effectiveMTU(over: input.underlay, overhead: tunnel.traits.overhead)
        if try kernel.link(named: name) == nil {
            try peers.checkKernel()
            // A renamed device would keep the port.
            try removeDevices(configuration, report: &report)
            try kernel.send([.createLink(name: name, kind: "wireguard", mtu: mtu)], report: &report)
        }
        guard let link = try kernel.link(named: name) else { return nil }
        try read(link, configuration)
        try peers.configure(tunnel.options, link, report: &report)
        var settings = LinkSettings()
        if link.mtu != mtu { settings.mtu = mtu }
        if link.alias != alias { settings.alias = alias }
        if !link.isUp { settings.isUp = true }
        if !settings.isEmpty {
            try kernel.send([.configureLink(index: link.index, name: name, settings: settings)], report: &report)
        }
        hasReadPeers = true
        return link
    }

    func gather(_ evidence: inout KernelEvidence, _ input: PlanInput, device: Link?) throws(DataplaneError) {
        defer { hasReadPeers = false }
        guard let device, device.kind == WireGuardTunnel.deviceKind else { return }
        if !hasReadPeers { try peers.read(device.index) }
        evidence.handshakes = peers.handshakes
    }

    func addPeers(_ desired: DesiredState, to device: Link, report: inout ReconcileReport) throws(DataplaneError) {
        // A peer may send as soon as the device knows it, and the kernel drops what arrives at a device without an
        // address.
        let current = try kernel.withSocket { try $0.allAddresses(of: device.index) }
        try kernel.send(missingAddresses(desired.addresses, on: device, current), report: &report)
        try peers.put(
            desired.wireGuardPeers, proven: desired.provenKeys, steady: desired.steadyKeys, on: device.index,
            report: &report)
    }

    func removePeers(besides desired: DesiredState, from device: Link, report: inout ReconcileReport)
        throws(DataplaneError)
    {
        try peers.removeOthers(than: desired.wireGuardPeers, from: device.index, report: &report)
    }

    /// Reads the key and the peers of the device that has our name.
    /// - Throws: if it belongs to another program or network.
    private func read(_ link: Link, _ configuration: DataplaneConfiguration) throws(DataplaneError) {
        guard link.kind == WireGuardTunnel.deviceKind else { throw .deviceTaken(link.name) }
        try peers.read(link.index)
        if peers.device.privateKey == nil || peers.device.privateKey == configuration.wireGuard?.privateKey { return }
        // The key is that of this machine's previous identity, or of another network. All unnamed networks have the same
        // alias, so a device without routes may belong to any feltd that runs.
        let network = configuration.settings.pool.network
        let isIdle = try kernel.withSocket { try $0.served(by: [link])[link.index] == nil }
        let isContested =
            isIdle && configuration.instance == .unnamed && NetworkClaim.all().contains { $0.network != network }
        guard !isContested, try ownDevices(configuration).contains(where: { $0.index == link.index }) else {
            throw .deviceTaken(link.name)
        }
    }

    private func ownDevices(_ configuration: DataplaneConfiguration) throws(DataplaneError) -> [Link] {
        try kernel.withSocket {
            try $0.tunnelDevices(of: configuration.ownership, kind: WireGuardTunnel.deviceKind).own
        }
    }

    private func removeDevices(_ configuration: DataplaneConfiguration, report: inout ReconcileReport)
        throws(DataplaneError)
    {
        try kernel.send(
            try ownDevices(configuration).map { .deleteLink(index: $0.index, name: $0.name) }, report: &report)
    }
}

extension DataplaneDriver {
    /// The WireGuard device's peers, as the kernel knows them.
    package func wireGuardPeers(of instance: Instance) throws(DataplaneError) -> [WireGuardPeer] {
        try wireGuardDevice(of: instance)?.peers ?? []
    }

    /// Has the next packet for a peer without a session start a handshake at once.
    package func restartHandshake(with key: [UInt8], of instance: Instance) throws(DataplaneError) {
        guard let (driver, index) = try wireGuardDriver(of: instance) else { return }
        try driver.peers.restartHandshake(with: key, on: index)
    }

    /// A UDP port for a device whose packets travel through gossip's port. No peer sees it, so it stays clear of 51820,
    /// which a VPN may need now or later, and of the ports that the kernel hands out. An existing device keeps its port.
    /// - Parameter isReserved: whether feltd needs a port for something else.
    package func hiddenWireGuardPort(of instance: Instance, behind gossip: UInt16, isReserved: (UInt16) -> Bool)
        -> UInt16?
    {
        if let port = try? wireGuardDevice(of: instance)?.port, port != 0, !isReserved(port) { return port }
        // Networks that start at once have different gossip ports.
        return (61_000 + gossip % 4_000...UInt16.max).first { !isReserved($0) && isUDPPortFree($0) }
    }

    private func wireGuardDevice(of instance: Instance) throws(DataplaneError) -> WireGuardDevice? {
        guard let (driver, index) = try wireGuardDriver(of: instance) else { return nil }
        try driver.peers.read(index)
        return driver.peers.device
    }

    private func wireGuardDriver(of instance: Instance) throws(DataplaneError) -> (WireGuardDriver, index: Int32)? {
        guard let driver = drivers[.wireGuard] as? WireGuardDriver,
            let device = try kernel.link(named: instance.wireGuardDevice), device.kind == WireGuardTunnel.deviceKind
        else { return nil }
        return (driver, device.index)
    }
}
