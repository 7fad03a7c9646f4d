package import Addressing
internal import Glibc
internal import LeaseLedger
internal import Netlink

/// Keeps the VXLAN device. An existing device that fits is adopted as it is, and one that does not fit is replaced.
final class VXLANDriver: TunnelDriver {
    private let kernel: KernelSession
    /// The index of the device in use. It stays the same if the device is renamed.
    private var deviceIndex: Int32?
    /// Whether devices of an earlier instance have been looked for.
    private var hasSwept: Bool
    /// Whether this driver serves the `SecondVXLANTunnel`. The first driver looks for an earlier instance's devices for
    /// both.
    private let isSecond: Bool
    /// Whether the kernel has been seen with nftables. A module may still be installed later.
    private var hasNFTables = false

    init(_ kernel: KernelSession, isSecond: Bool) {
        self.kernel = kernel
        self.isSecond = isSecond
        hasSwept = isSecond
    }

    private func tunnel(in configuration: DataplaneConfiguration) -> VXLANTunnel? {
        isSecond ? SecondVXLANTunnel.offered(in: configuration)?.vxlan : VXLANTunnel.offered(in: configuration)
    }

    /// The machine's VXLAN devices, without that of this network's other driver.
    private func devices(_ configuration: DataplaneConfiguration) throws(DataplaneError) -> TunnelDevices {
        var found = try kernel.withSocket {
            try $0.tunnelDevices(of: configuration.ownership, kind: VXLANTunnel.deviceKind, known: deviceIndex)
        }
        if isSecond || SecondVXLANTunnel.offered(in: configuration) != nil {
            found.own.removeAll { ($0.vxlan?.isOverIPv6 == true && $0.name != configuration.deviceName) != isSecond }
        }
        return found
    }

    func checkConflicts(_ input: PlanInput, others: () -> [NetworkClaim.Contents]) throws(DataplaneError) {
        let configuration = input.configuration
        guard let desired = try tunnel(in: configuration)?.device(over: input.underlay) else { return }
        let port = desired.parameters.port
        if let named = try kernel.withSocket({ try $0.link(named: desired.name) }), named.kind != "vxlan" {
            throw .deviceTaken(named.name)
        }
        let found = try devices(configuration)
        try found.checkConflicts(for: desired)
        let isOpen = (found.own + found.others + found.ownerless).contains {
            $0.isUp && $0.vxlan?.port == port && $0.vxlan?.isOverIPv6 == desired.parameters.isOverIPv6
        }
        // The device of another feltd that starts now may have taken the port since the devices were read. They share
        // it.
        guard
            isOpen || desired.parameters.isOverIPv6 || isUDPPortFree(port)
                || others().contains(where: { $0.tunnel?.port == port })
        else {
            throw .portTaken(port)
        }
    }

    func reconcileDevice(_ input: PlanInput, report: inout ReconcileReport) throws(DataplaneError) -> Link? {
        do {
            return try keepDevice(input, report: &report)
        } catch {
            // The peers with IPv4 must not depend on the second device.
            guard isSecond, error.isConflict else { throw error }
            report.notes.append(DataplaneNote(subject: "VXLAN over IPv6", message: "\(error)"))
            return nil
        }
    }

    func gather(_ evidence: inout KernelEvidence, _ input: PlanInput, device: Link?) throws(DataplaneError) {
        guard !isSecond, let device else { return }
        let network = input.configuration.settings.pool.network
        let addresses = try kernel.withSocket { try $0.addresses(of: device.index) }
        evidence.foreignAddresses = addresses.filter(\.isHostAddress).map(\.address).filter { !network.contains($0) }
    }

    private func keepDevice(_ input: PlanInput, report: inout ReconcileReport) throws(DataplaneError) -> Link? {
        let configuration = input.configuration
        guard let desired = try tunnel(in: configuration)?.device(over: input.underlay), isSafe(configuration) else {
            if !hasSwept || deviceIndex != nil { _ = try find(nil, configuration, report: &report) }
            return nil
        }
        let name = desired.name
        var observed = try kernel.withSocket { try $0.link(named: name) }
        if !hasSwept || observed == nil || observed?.index != deviceIndex {
            observed = try find(desired, configuration, report: &report) ?? observed
        }
        switch deviceDifference(desired, observed) {
        case .keep:
            refuseRouterAdvertisements(on: name)
            deviceIndex = observed?.index
            return observed
        case .configure(let link, let settings):
            refuseRouterAdvertisements(on: name)
            try kernel.send([.configureLink(index: link.index, name: name, settings: settings)], report: &report)
        case .replace(let previous, let wanted):
            if let previous {
                try kernel.send([.deleteLink(index: previous.index, name: previous.name)], report: &report)
            }
            try create(wanted, report: &report)
        }
        let made = try kernel.withSocket { try $0.link(named: name) }
            .flatMap { $0.kind == "vxlan" && $0.vxlan == desired.parameters ? $0 : nil }
        deviceIndex = made?.index
        return made
    }

    /// Without the filter, a VXLAN device would take packets from any host.
    private func isSafe(_ configuration: DataplaneConfiguration) -> Bool {
        guard configuration.needsFilter else { return true }
        if !hasNFTables { hasNFTables = !FirewallTable.isUnsupported }
        return hasNFTables
    }

    /// Finds the network's device under any name, renames it back, and deletes other devices of this network. An
    /// earlier instance may have left them, and they would occupy the VNI.
    private func find(
        _ desired: DesiredDevice?, _ configuration: DataplaneConfiguration, report: inout ReconcileReport
    ) throws(DataplaneError) -> Link? {
        let found = try devices(configuration)
        let device = desired.flatMap { found.candidate(for: $0, index: deviceIndex) }
        do {
            if let desired { try found.checkConflicts(for: desired) }
        } catch {
            // If two networks' devices swapped names, each waits for the other's name. A spare name resolves it.
            if case .deviceTaken = error, let device, case let spare = "felt-\(device.index)", device.name != spare {
                _ = try rename(device, to: spare, report: &report)
            }
            throw error
        }
        let previous = found.own.filter { $0.index != device?.index }
        try kernel.send(previous.map { .deleteLink(index: $0.index, name: $0.name) }, report: &report)
        hasSwept = true
        deviceIndex = device?.index
        guard let device, let desired, device.name != desired.name else { return device }
        return try rename(device, to: desired.name, report: &report)
    }

    private func rename(
        _ device: Link, to name: String, report: inout ReconcileReport
    ) throws(DataplaneError) -> Link? {
        if let inTheWay = try kernel.withSocket({ try $0.link(named: name) }) {
            try kernel.send([.deleteLink(index: inTheWay.index, name: name)], report: &report)
        }
        let renaming = KernelChange.configureLink(
            index: device.index, name: device.name, settings: LinkSettings(name: name))
        var attempt = ReconcileReport()
        try kernel.send([renaming], report: &attempt)
        if attempt.failures.contains(where: { $0.code == EBUSY }) {
            // Before Linux 6.2 the device has to be down.
            attempt.failures = []
            let down = KernelChange.configureLink(
                index: device.index, name: device.name, settings: LinkSettings(isUp: false))
            try kernel.send([down, renaming], report: &attempt)
        }
        report.changesSent += attempt.changesSent
        report.failures += attempt.failures
        return try kernel.withSocket { try $0.link(index: device.index) }
    }

    private func create(_ device: DesiredDevice, report: inout ReconcileReport) throws(DataplaneError) {
        let made = KernelChange.createVXLAN(
            name: device.name, parameters: device.parameters, mac: device.mac, mtu: device.mtu)
        try kernel.send([made], report: &report)
        let link = try kernel.withSocket { try $0.link(named: device.name) }
        guard let link, link.vxlan == device.parameters else { return }
        // Before the device is up, so that it never accepts a router advertisement.
        refuseRouterAdvertisements(on: device.name)
        if case .configure(let link, let settings) = deviceDifference(device, link) {
            try kernel.send([.configureLink(index: link.index, name: link.name, settings: settings)], report: &report)
        }
    }

}

/// How the VXLAN device becomes what it should be.
private enum DevicePlan: Hashable, Sendable {
    case keep
    /// The device fits. These settings are changed in place. Changing the MAC address, or setting the device down,
    /// flushes its tables.
    case configure(Link, LinkSettings)
    /// Deletes the first device, if there is one, and creates the second.
    case replace(Link?, by: DesiredDevice)
}

private func deviceDifference(_ desired: DesiredDevice, _ observed: Link?) -> DevicePlan {
    guard let observed, observed.kind == "vxlan", observed.vxlan == desired.parameters else {
        return .replace(observed, by: desired)
    }
    var settings = LinkSettings()
    if observed.mac != desired.mac { settings.mac = desired.mac }
    if observed.mtu != desired.mtu { settings.mtu = desired.mtu }
    if observed.alias != desired.alias { settings.alias = desired.alias }
    if !observed.isUp { settings.isUp = true }
    // Without IPv6 the kernel reports no mode, and takes none.
    if let mode = observed.addressGeneration, mode != .eui64 { settings.addressGeneration = .eui64 }
    return settings.isEmpty ? .keep : .configure(observed, settings)
}

extension TunnelDevices {
    /// The device to adopt, whatever its name and parameters.
    /// - Parameter index: the index of the device in use until now.
    fileprivate func candidate(for desired: DesiredDevice, index: Int32?) -> Link? {
        let usable = own + ownerless.filter { $0.name == desired.name }
        return usable.first { $0.index == index } ?? usable.first { $0.vxlan == desired.parameters }
            ?? usable.first { $0.name == desired.name }
    }

    /// Throws if another network's device has the name, the VNI or the UDP port that the desired one needs.
    fileprivate func checkConflicts(for desired: DesiredDevice) throws(DataplaneError) {
        let wanted = desired.parameters
        for device in others + ownerless.filter({ $0.name != desired.name }) {
            if let vxlan = device.vxlan, vxlan.port == wanted.port, vxlan.isOverIPv6 == wanted.isOverIPv6 {
                if !vxlan.sharesPort(with: wanted) {
                    if device.isUp { throw .portNotShared(wanted.port, with: device.name) }
                } else if vxlan.vni == wanted.vni {
                    throw .vniTaken(wanted.vni, port: wanted.port, by: device.name)
                }
            }
            if device.name == desired.name { throw .deviceTaken(device.name) }
        }
    }
}

extension DataplaneDriver {
    /// The MAC address of an existing VXLAN device. A node that has none stored may keep it.
    package func existingVTEPAddress(of name: String) throws(DataplaneError) -> MACAddress? {
        let link = try kernel.withSocket { try $0.link(named: name) }
        return link.flatMap { $0.kind == "vxlan" && $0.mac?.isUnicast == true ? $0.mac : nil }
    }
}
