internal import Addressing
internal import ControlAPI
internal import Inspection

extension FirewallTrace {
    /// Finds the rules of other firewalls that drop packets on their way to this machine's devices.
    /// - Parameter send: has a peer send a test packet to each of these addresses.
    /// - Returns: such a rule for each device that has one, by the name of the device.
    static func drops(to devices: [DeviceInfo], send: ([String]) -> Void) throws -> [String: FirewallDrop] {
        var names: [AnyIPAddress: String] = [:]
        var subjects: [Subject] = []
        for device in devices {
            guard let address = device.address.flatMap({ try? AnyIPAddress(parsing: $0) }),
                let target = try? AnyIPAddress(parsing: device.target)
            else { continue }
            names[address] = device.name
            subjects.append(
                Subject(
                    traffic: .toDevice, destination: AnyIPBlock(only: address), port: TestPacket.port, target: target))
        }
        guard !subjects.isEmpty else { return [:] }
        let drops = try FirewallTrace(subjects: subjects, underlay: "").drops(limit: .seconds(3)) {
            send(names.keys.map(\.description))
        }
        var found: [String: FirewallDrop] = [:]
        // Felt itself drops the test packets to a device with a list of services, after they have been forwarded.
        for drop in drops where drop.ownTable == nil {
            if let name = drop.machine.flatMap({ names[$0] }) { found[name] = drop }
        }
        return found
    }
}
