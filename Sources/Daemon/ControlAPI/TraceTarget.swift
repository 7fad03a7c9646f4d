package import Addressing

/// The destination of a trace: a machine, a container or an address, perhaps with a port.
package struct TraceTarget: Sendable {
    package let host: String
    package let port: TracedPort?

    /// Parses HOST, HOST:PORT and [IPV6]:PORT. The port may end in /tcp, which is the default, or in /udp.
    package init(parsing text: String) throws(ControlError) {
        let text = text.trimmed
        let transport = ["tcp", "udp"].first { text.lowercased().hasSuffix("/\($0)") }
        let place = text.dropLast(transport == nil ? 0 : 4)
        // Without brackets, several colons make an IPv6 address or subnet. A node's name may have one, too.
        let endsInNumber = place.split(separator: ":").dropFirst().last?.allSatisfy(\.isNumber) == true
        guard place.hasPrefix("[") || place.count(where: { $0 == ":" }) == 1 && endsInNumber else {
            host = text
            port = nil
            return
        }
        do {
            let parsed = try HostPort(parsing: place)
            host = parsed.host
            port = parsed.port.map { TracedPort(transport: transport ?? "tcp", number: $0) }
        } catch {
            throw ControlError(.badRequest, error.description)
        }
    }

    private init(node: String) {
        host = node
        port = nil
    }

    /// A node's own name counts before a reading as HOST:PORT.
    package init(parsing text: String, among leases: [LeaseInfo]) throws(ControlError) {
        if leases.contains(where: { $0.node == text }) {
            self.init(node: text)
        } else {
            try self.init(parsing: text)
        }
    }

    /// Finds where packets for a node or a container go.
    /// - Parameters:
    ///   - text: an address, a container's name, or what selects a lease: then its gateway's address is returned.
    ///   - containers: the containers of a name. Nil if names are unknown.
    /// - Returns: the address, and the lease that contains it. Nil if nobody holds it.
    package static func destination(
        of text: String, among leases: [LeaseInfo], ipv6: Bool, containers: (String) -> [NameInfo]?
    ) throws(ControlError) -> (address: AnyIPAddress, lease: LeaseInfo?) {
        if let address = try? AnyIPAddress(parsing: text),
            address.family == .v4 || leases.contains(where: { $0.ipv6Subnet != nil })
        {
            return (address, leases.first { $0.contains(address) })
        }
        let lease: LeaseInfo
        do {
            lease = try LeaseSelection(parsing: text).pick(from: leases)
        } catch {
            guard error.code != .conflict, let called = containers(text) else { throw error }
            let containers = called.filter { $0.reason(against: text) == nil }
            guard !containers.isEmpty else {
                if let machine = machine(called: text, among: leases) {
                    return try destination(of: "\(machine.nodeID)", among: leases, ipv6: ipv6) { _ in nil }
                }
                if let reason = called.first?.reason(against: text) { throw ControlError(.conflict, reason) }
                throw error.code == .notFound
                    ? ControlError(.notFound, "\(error), and for containers `leasectl names`") : error
            }
            guard let address = address(of: containers, ipv6: ipv6) else {
                throw ControlError(.notFound, "\(quoted(text)) has no IPv6 address; see `leasectl names`")
            }
            return (address, leases.first { $0.contains(address) })
        }
        guard let subnet = lease.block(in: ipv6 || text == lease.ipv6Subnet?.description ? .v6 : .v4) else {
            throw ControlError(.conflict, "\(lease.node) has no IPv6 subnet; run `feltd up --ipv6` there")
        }
        return (subnet.base.advanced(by: 1), lease)
    }

    /// The machine whose name in the DNS this is, such as shop2.felt.internal. Prefers a live one.
    private static func machine(called name: String, among leases: [LeaseInfo]) -> LeaseInfo? {
        let found = leases.filter { $0.node.isMachine(called: name) }
        return found.first { $0.liveness.isLive == true } ?? found.first
    }

    /// Prefers a container on a live machine.
    private static func address(of containers: [NameInfo], ipv6: Bool) -> AnyIPAddress? {
        let ranked = containers.filter { $0.liveness.isLive == true } + containers.filter { $0.liveness.isLive != true }
        let addresses = ranked.map(\.address)
        return addresses.first { $0.family == (ipv6 ? .v6 : .v4) } ?? (ipv6 ? nil : addresses.first)
    }
}

package struct TracedPort: Sendable {
    let transport: String
    let number: UInt16

    /// - Parameter access: nil if no rules apply.
    package func verdict(_ access: AccessVerdict?) -> PortVerdict {
        let rules = access.map { $0.unlimited ? $0.rules : $0.rules.filter(isNamed) }
        return PortVerdict(service: "\(transport)/\(number)", allowed: rules?.isEmpty != true, rules: rules ?? [])
    }

    /// Returns whether the port is among the services of one of this machine's devices, which needs no allow rule.
    package func verdict(on device: DeviceInfo) -> PortVerdict {
        let isOpen = device.services.isEmpty || isNamed(in: device.services.joined(separator: ","))
        return PortVerdict(service: "\(transport)/\(number)", allowed: isOpen, rules: [], device: device.name)
    }

    /// - Parameter rule: one that ends with its services, such as `allow shops hq tcp/80-90,udp`.
    private func isNamed(in rule: String) -> Bool {
        (rule.split(separator: " ").last ?? "").split(separator: ",").contains { service in
            let parts = service.split(separator: "/")
            let ends = parts.dropFirst().flatMap { $0.split(separator: "-") }.compactMap { UInt16($0) }
            return parts.first == transport[...] && ends.first ?? 0 <= number && number <= ends.last ?? .max
        }
    }
}

/// Whether the allow rules let this machine and its containers open a connection to one port.
package struct PortVerdict: Codable, Hashable, Sendable {
    /// Such as tcp/5432.
    package var service: String
    package var allowed: Bool
    /// The rules that allow it. Empty if none does, or if none is needed.
    package var rules: [String]

    /// The device whose services decide. Nil if allow rules do.
    package var device: String?

    package var words: String {
        if let device { return "\(service) is \(allowed ? "" : "not ")among the services of \(device)" }
        guard allowed else { return "\(service) is denied: no rule allows it from this machine" }
        guard !rules.isEmpty else { return "\(service) is allowed: no allow rules apply" }
        return "\(service) is allowed by " + rules.map { "`\($0)`" }.joined(separator: ", ")
    }
}

extension DataplaneInfo {
    /// Returns whether the allow rules open a port of the lease's holder. Nil if rules apply and feltd has no verdict
    /// on this peer.
    package func verdict(on port: TracedPort, of owner: LeaseInfo, at address: AnyIPAddress? = nil) -> PortVerdict? {
        guard access != nil, !owner.isSelf else { return port.verdict(nil) }
        return access(to: owner, at: address).map(port.verdict)
    }
}

extension String {
    /// Whether the DNS has this name for a machine with this one, with or without Felt's suffix.
    package func isMachine(called name: String) -> Bool {
        let labels = name.lowercased().split(separator: ".")
        let hasSuffix = labels.count == 3 && labels[1].hasPrefix("felt") && labels[2] == "internal"
        return (hasSuffix || labels.count == 1) && lowercased().prefix { $0 != "." } == labels[0]
    }
}
