internal import Addressing
internal import ControlAPI
internal import Formats
internal import StateFiles

/// A managed bridge of Incus or LXD. Both change a network in place, and its containers follow when they restart.
struct IncusNetwork: RuntimeNetwork {
    let runtime: ContainerRuntime
    let name: String
    let lease: LeaseVariables

    private static let labelKey = "user.\(ExistingNetwork.labelName)"

    var bridge: String? { name }

    // MARK: Reading

    func inspect() throws -> ExistingNetwork? {
        guard let answer = try runtime.runUnlessMissing(["network", "get", name, Self.labelKey]) else { return nil }
        var network = try ExistingNetwork(label: String(answer.split(separator: "\n").last ?? ""), of: self)
        let leases = (try? runtime.run(["network", "list-leases", name, "--format", "csv"])) ?? ""
        network.leasedAddresses = leases.split { $0 == "," || $0.isNewline }.compactMap { try? .init(parsing: $0) }
        return network
    }

    func containers(on existing: ExistingNetwork?) throws -> [AttachedContainer] {
        struct Instance: Decodable {
            var name: String
            var project: String?
            var devices: [String: [String: String]]
        }
        guard existing != nil else { return [] }
        // Lines such as "- /1.0/instances/web?project=shop".
        let paths = try runtime.run(["network", "show", name]).split(whereSeparator: \.isWhitespace)
        return try paths.filter { $0.hasPrefix("/1.0/instances/") }.map { path in
            let instance = try JSONLine.decode(Instance.self, from: Array(runtime.run(["query", String(path)]).utf8))
            let fixed = instance.devices.first { _, device in
                (device["network"] ?? device["parent"]) == name && device["ipv4.address"] != nil
            }
            return AttachedContainer(
                name: instance.name, address: fixed?.value["ipv4.address"].flatMap { try? IPv4Address(parsing: $0) },
                project: instance.project == "default" ? nil : instance.project, device: fixed?.key)
        }
    }

    func backlogEntry(for name: String) -> NetworkBacklog.Container { .init(name: name, inspected: nil) }

    // MARK: Planning

    func reservation(forContainers count: Int) -> GuestReservation? { GuestReservation(.dhcpRanges, in: lease.subnet) }

    func creating(for containers: [AttachedContainer]) -> NetworkStep {
        let ranges = reservation(forContainers: 0)?.options(besides: []) ?? []
        let ipv6 = ipv6Subnet == nil ? ["ipv6.address=none"] : []
        return NetworkStep(arguments: [runtime.program, "network", "create", name] + settings + ranges + ipv6)
    }

    /// Returns no steps, because no container is ever disconnected.
    func connecting(_ containers: [AttachedContainer]) -> [NetworkStep] { [] }

    func changing(_ existing: ExistingNetwork, with containers: [AttachedContainer], waiting: [AttachedContainer])
        -> NetworkChange
    {
        let ranges =
            reservation(forContainers: containers.count)?.options(besides: existing.leasedAddresses)
            ?? (existing.sparesGuests ? [GuestReservation.rangesKey] : [])
        // IPv6 that the user has added stays.
        let ipv6 = ipv6Subnet == nil && existing.hasIPv6 ? ["ipv6.address=none"] : []
        var steps = [NetworkStep(arguments: [runtime.program, "network", "set", name] + settings + ranges + ipv6)]
        for container in containers {
            guard let device = container.device, let address = container.address(in: lease),
                address != container.address
            else { continue }
            // A device cannot be changed while its address lies outside the network.
            let command = [runtime.program, "config", "device"]
            let place = container.projectOption + [container.name, device]
            steps.insert(NetworkStep(arguments: command + ["unset"] + place + ["ipv4.address"]), at: 0)
            steps.append(NetworkStep(arguments: command + ["set"] + place + ["ipv4.address=\(address)"]))
        }
        let advice = restartAdvice(for: containers, keeping: existing.hasSubnet(of: lease) ? "MTU" : "addresses")
        return NetworkChange(steps: steps, toRestart: containers.map(\.name), advice: advice)
    }

    private var settings: [String] {
        // feltd masquerades IPv6 itself.
        let ipv6 = ipv6Subnet.map { ["ipv6.address=\($0.base.advanced(by: 1))/\($0.prefixLength)", "ipv6.nat=false"] }
        return (ipv6 ?? []) + [
            "ipv4.address=\(lease.gateway)/\(lease.subnet.prefixLength)", "ipv4.nat=\(!lease.isMasqueraded)",
            "bridge.mtu=\(mtu)", "\(Self.labelKey)=\(label(sparingGuests: reservation(forContainers: 0) != nil))",
        ]
    }

    private func restartAdvice(for containers: [AttachedContainer], keeping setting: String) -> String? {
        guard !containers.isEmpty else { return nil }
        let commands = Dictionary(grouping: containers, by: \.projectOption).map { project, containers in
            NetworkStep(arguments: [runtime.program, "restart"] + project + containers.map(\.name)).asShellText
        }
        return "these containers keep their old \(setting) until `\(commands.sorted().joined(separator: "; "))`"
    }

    // MARK: Applying

    func finish(reconnected: [AttachedContainer], daemon: LocalDaemon) -> [String] { [] }
}
