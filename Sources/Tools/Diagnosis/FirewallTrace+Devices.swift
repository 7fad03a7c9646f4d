internal import Addressing
internal import ControlAPI
internal import Inspection

extension FirewallTrace {
    struct DeviceOutcome {
        /// Another firewall's rule that drops a device's packets, by the name of the device.
        var drops: [String: FirewallDrop] = [:]
        /// The devices for which no test packet got as far as the translation. Nothing is known about them.
        var unreached: [String] = []
    }

    /// Finds the rules of other firewalls that drop packets on their way to this machine's devices.
    /// - Parameter send: has a peer send a test packet to each of these addresses.
    static func follow(_ devices: [DeviceInfo], send: ([String]) -> Void) throws -> DeviceOutcome {
        let routes = devices.compactMap { device -> (name: String, address: AnyIPAddress, target: AnyIPAddress)? in
            guard let address = device.address.flatMap({ try? AnyIPAddress(parsing: $0) }),
                let target = try? AnyIPAddress(parsing: device.target)
            else { return nil }
            return (device.name, address, target)
        }
        var outcome = DeviceOutcome()
        guard !routes.isEmpty else { return outcome }
        let subjects = routes.map {
            Subject(
                traffic: .toDevice, destination: AnyIPBlock(only: $0.address), port: TestPacket.port, target: $0.target)
        }
        let traced = try FirewallTrace(subjects: subjects, underlay: "").run(limit: .seconds(3)) {
            send(routes.map(\.address.description))
        }
        for route in routes {
            // Felt itself drops the test packets to a device with a list of services, after they have been forwarded.
            outcome.drops[route.name] = traced.drops.last { $0.ownTable == nil && $0.machine == route.address }
            if !traced.destinations.contains(route.target) { outcome.unreached.append(route.name) }
        }
        return outcome
    }
}
