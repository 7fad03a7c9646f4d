internal import Addressing
internal import Formats
internal import StateFiles

/// A network of Docker or podman. Neither runtime can change a network, so it is replaced under its containers.
protocol ReplaceableNetwork: RuntimeNetwork {
    /// The settings that decide whether the runtime accepts IPv6. A network that had to do without IPv6 stores this
    /// text in a label.
    var ipv6Conditions: String { get }

    func container(_ name: String) throws -> AttachedContainer
    /// How many addresses the network's range must offer to these containers.
    func addressCount(for containers: [AttachedContainer]) -> Int

    /// The command that creates the network, without its name.
    /// - Parameters:
    ///   - common: the options for the IPv4 subnet and the label.
    ///   - reserved: the options that spare the guests' block.
    ///   - ipv6: the options for the IPv6 subnet. Empty without one.
    func creation(common: [String], reserved: [String], ipv6: [String]) -> [String]
}

extension ReplaceableNetwork {
    private var refusalLabelName: String { "felt.ipv6-refused" }

    // MARK: Reading

    /// The runtime's description of the network. Nil if it has none.
    func description() throws -> JSONValue? {
        try runtime.runUnlessMissing(["network", "inspect", name]).map {
            (try? JSONValue(parsing: $0.utf8))?.elements.first ?? .null
        }
    }

    /// - Parameter hasLowerHalf: whether the runtime assigns addresses only from the lower half of the subnet.
    func existingNetwork(labels: JSONValue?, hasLowerHalf: Bool) throws -> ExistingNetwork {
        var network = try ExistingNetwork(label: labels?[ExistingNetwork.labelName]?.string ?? "", of: self)
        if let conditions = labels?[refusalLabelName]?.string {
            network.wasRefusedIPv6 = true
            network.hasOutdatedOptions = conditions != ipv6Conditions
        }
        if hasLowerHalf {
            let count = try containerNames().count
            let isCrowded = GuestReservation.crowd(count, lowerHalfOf: lease.subnet)
            network.needsWiderRange = isCrowded && reservation(forContainers: count)?.method != .lowerHalf
        }
        return network
    }

    var lowerHalf: IPv4Block? { IPv4Block(containing: lease.subnet.base, prefixLength: lease.subnet.prefixLength + 1) }

    func containerNames() throws -> [String] {
        let names = try runtime.run(["ps", "--all", "--filter", "network=\(name)", "--format", "{{.Names}}"])
        return names.split(separator: "\n").map { String($0) }
    }

    /// A container's aliases and addresses, as `AttachedContainer` parses them.
    /// - Parameter rest: the end of the template, which begins inside the container's settings for this network.
    func words(of container: String, rest: String) throws -> [Substring] {
        let format =
            "{{.Id}}{{with index .NetworkSettings.Networks \"\(name)\"}}{{range .Aliases}} {{.}}{{end}}"
            + " ip={{.IPAddress}} mac={{.MacAddress}}" + rest
        let words = try runtime.run(["inspect", "--format", format, container]).split(whereSeparator: \.isWhitespace)
        // The runtime adds the container's ID as an alias by itself.
        let aliases = words.dropFirst().prefix { !$0.hasPrefix("ip=") }
        return aliases.filter { !words[0].hasPrefix($0) && $0 != container } + words.dropFirst(1 + aliases.count)
    }

    func backlogEntry(for name: String) -> NetworkBacklog.Container {
        let text = (try? runtime.run(["container", "inspect", name])) ?? ""
        let json = text.split(separator: "\n").drop { !$0.hasPrefix("[") }.joined(separator: "\n")
        return NetworkBacklog.Container(name: name, inspected: try? JSONValue(parsing: json.utf8).elements.first)
    }

    func hasKeptAddress(_ previous: AttachedContainer) -> Bool {
        previous.address == nil || (try? container(previous.name))?.address == previous.address
    }

    // MARK: Planning

    func addressCount(for containers: [AttachedContainer]) -> Int { containers.count }

    func creating(for containers: [AttachedContainer]) -> NetworkStep {
        let reservation = reservation(forContainers: addressCount(for: containers))
        let reserved = reservation?.options(besides: containers.compactMap { $0.address(in: lease) }) ?? []
        let label = "\(ExistingNetwork.labelName)=\(label(sparingGuests: reservation != nil))"
        let common = ["--subnet", "\(lease.subnet)", "--gateway", "\(lease.gateway)", "--label", label]
        let ipv4 = creation(common: common, reserved: reserved, ipv6: [])
        guard let ipv6Subnet else { return NetworkStep(arguments: ipv4 + [name]) }
        let ipv6 = ["--ipv6", "--subnet", "\(ipv6Subnet)", "--gateway", "\(ipv6Subnet.base.advanced(by: 1))"]
        return NetworkStep(
            arguments: creation(common: common, reserved: reserved, ipv6: ipv6) + [name],
            ipv4Arguments: ipv4 + ["--label", "\(refusalLabelName)=\(ipv6Conditions)", name])
    }

    func replacing(with containers: [AttachedContainer], waiting: [AttachedContainer]) -> NetworkChange {
        let command = [runtime.program, "network"]
        let others = waiting.filter { container in !containers.contains { $0.name == container.name } }
        var steps = containers.map {
            NetworkStep(arguments: command + ["disconnect", "--force", name, $0.name], stoppable: $0.name)
        }
        steps += [NetworkStep(arguments: command + ["rm", name]), creating(for: containers + others)]
        steps += connecting(containers + others)
        return NetworkChange(steps: steps, unconnected: others + containers)
    }

    /// Sorts containers by their addresses in the lease's subnet. Containers without an address come last. In a
    /// smaller subnet, two containers may want the same address, and then the one whose address is fixed must get it.
    func sorted(_ containers: [AttachedContainer]) -> [AttachedContainer] {
        func place(of container: AttachedContainer) -> (UInt32, Int) {
            (container.address(in: lease)?.bits ?? .max, container.isFixed ? 0 : 1)
        }
        return containers.sorted { place(of: $0) < place(of: $1) }
    }

    /// The command that connects a container, with its aliases and its fixed IPv6 address.
    func connecting(_ container: AttachedContainer, options: [String]) -> NetworkStep {
        let command =
            [runtime.program, "network", "connect"] + container.aliases.flatMap { ["--alias", $0] } + options
        let operands = [name, container.name]
        guard ipv6Subnet != nil, container.ipv6Address != nil, let address = container.ipv6Address(in: lease) else {
            return NetworkStep(arguments: command + operands, container: container)
        }
        return NetworkStep(
            arguments: command + ["--ip6", "\(address)"] + operands, ipv4Arguments: command + operands,
            container: container)
    }
}
