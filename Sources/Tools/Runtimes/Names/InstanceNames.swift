internal import Formats

/// The instances of Incus or LXD, in all projects. No event announces an address from DHCP.
struct InstanceNames: NameSource {
    let runtime: ContainerRuntime
    /// Says whether an address from a router advertisement is to be expected, too.
    let subnetFile: String

    func subscribe() throws -> Subscription {
        try Subscription(running: [runtime.program, "monitor", "--type=lifecycle", "--all-projects"])
    }

    func list() throws -> NameListing {
        let running = try instances().filter { $0["status"] != .string("Stopped") }
        let interfaces = running.flatMap { instance in
            let (names, devices) = ([instance["name"]?.string ?? ""], instance["state"]?["network"]?.members ?? [])
            let label = instance["expanded_config"]?["user.felt.shared"]?.string
            let isShared = (try? Bool(parsing: label ?? "")) == true
            // Only interfaces that lead to this machine have a device here.
            return devices.map(\.value).filter { $0["host_name"]?.string?.isEmpty == false }.map { device in
                (device["addresses"]?.elements ?? []).filter {
                    $0["family"] == .string("inet") || $0["scope"] == .string("global")
                }.map {
                    NamedAddress(address: $0["address"]?.string ?? "", names: names, isShared: isShared)
                }
            }
        }
        let expectsIPv6 = (try? LeaseVariables.read(subnetFile))?.ipv6Subnet != nil
        let isPending = interfaces.contains { addresses in
            !addresses.contains { !$0.address.contains(":") }
                || expectsIPv6 && !addresses.contains { $0.address.contains(":") }
        }
        return NameListing(addresses: Array(interfaces.joined()).withSiblingsFromKernel(), isPending: isPending)
    }

    /// Returns all instances with their states. A single query gives them all, but includes their snapshots. If that
    /// answer is too large, each instance is queried separately.
    private func instances() throws -> [JSONValue] {
        let answer = try runtime.runUnlessTooLarge(["query", "/1.0/instances?recursion=2&all-projects=true"])
        if let answer, let all = try? JSONValue(parsing: answer.utf8) { return all.elements }
        let paths = try JSONValue(parsing: runtime.run(["query", "/1.0/instances?all-projects=true"]).utf8)
        // Such as "/1.0/instances/web?project=shop".
        return try paths.elements.compactMap(\.string).map { path in
            let instance = path.prefix { $0 != "?" }
            let state = try JSONValue(
                parsing: runtime.run(["query", "\(instance)/state\(path[instance.endIndex...])"]).utf8)
            let name = String(instance.split(separator: "/").last ?? "")
            let settings = try JSONValue(parsing: runtime.run(["query", path]).utf8)["expanded_config"] ?? .null
            return .object([
                "name": .string(name), "status": state["status"] ?? .null, "state": state, "expanded_config": settings,
            ])
        }
    }
}
