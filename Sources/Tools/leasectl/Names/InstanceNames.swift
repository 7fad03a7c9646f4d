internal import ControlAPI

/// The instances of Incus or LXD, in all projects. No event announces an address from DHCP.
struct InstanceNames: NameSource {
    let runtime: ContainerRuntime
    /// Says whether an address from a router advertisement is to be expected, too.
    let subnetFile: String

    func subscribe() throws -> Subscription {
        try Subscription(running: [runtime.program, "monitor", "--type=lifecycle", "--all-projects"])
    }

    func list() throws -> (containers: [NamedAddress], isPending: Bool) {
        let answer = try runtime.run(["query", "/1.0/instances?recursion=2&all-projects=true"])
        let running = try JSONValue(parsing: answer.utf8).elements.filter { $0["status"] != .string("Stopped") }
        let interfaces = running.flatMap { instance in
            let (names, devices) = ([instance["name"]?.string ?? ""], instance["state"]?["network"]?.members ?? [])
            // Only interfaces that lead to this machine have a device here.
            return devices.map(\.value).filter { $0["host_name"]?.string?.isEmpty == false }.map { device in
                (device["addresses"]?.elements ?? []).filter {
                    $0["family"] == .string("inet") || $0["scope"] == .string("global")
                }.map {
                    NamedAddress(address: $0["address"]?.string ?? "", names: names)
                }
            }
        }
        let expectsIPv6 = (try? LeaseVariables.read(subnetFile))?.ipv6Subnet != nil
        let isPending = interfaces.contains { addresses in
            !addresses.contains { !$0.address.contains(":") }
                || expectsIPv6 && !addresses.contains { $0.address.contains(":") }
        }
        return (Array(interfaces.joined()), isPending)
    }
}
