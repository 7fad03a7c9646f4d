internal import Addressing
internal import ControlAPI
internal import Glibc
internal import LeaseStore
internal import POSIX

/// A container on a runtime's network, with everything that it has to keep when the network is recreated.
package struct AttachedContainer: Equatable {
    var name: String
    /// The names by which others on the network find it.
    var aliases: [String] = []
    /// The container's address on the network. Nil for a stopped container that gets an address when it starts.
    var address: IPv4Address?
    /// Whether the runtime gives it this address at every start.
    var isFixed = false
    var mac: String?
    /// Incus and LXD: its project, unless that is the default one.
    var project: String?
    /// Incus and LXD: the device that has the fixed address.
    var device: String?
    /// The container's fixed IPv6 address. Nil unless the address stays the same at every start.
    var ipv6Address: IPv6Address?
    /// Docker: the IPv6 address of a running container, fixed or not.
    var currentIPv6Address: IPv6Address?
    /// Whether Docker has started it with the network's ID, as some versions of Compose ask it to.
    var hasNetworkID = false
    /// Whether Docker would therefore connect it to no new network.
    var isBound = false

    var projectOption: [String] { project.map { ["--project", $0] } ?? [] }

    /// The families in which it has an address that the runtime has chosen.
    var dynamicFamilies: [IPFamily] {
        var families: [IPFamily] = []
        if address != nil, !isFixed { families.append(.v4) }
        if currentIPv6Address != nil, ipv6Address == nil { families.append(.v6) }
        return families
    }

    /// Returns the address in the lease's subnet with the same host part as the container's. Nil if no container can
    /// have that address.
    func address(in lease: LeaseVariables) -> IPv4Address? {
        guard let address else { return nil }
        let subnet = lease.subnet
        let moved = subnet.base.advanced(by: address.bits & (subnet.last.bits - subnet.base.bits))
        return [subnet.base, lease.gateway, subnet.last].contains(moved) ? nil : moved
    }

    func ipv6Address(in lease: LeaseVariables) -> IPv6Address? {
        guard let address = ipv6Address ?? currentIPv6Address, let base = lease.ipv6Subnet?.base.v6 else { return nil }
        return IPv6Address(bits: base.bits | address.bits & UInt128(UInt64.max))
    }

    func addresses(in lease: LeaseVariables) -> [AnyIPAddress] {
        [address(in: lease).map(AnyIPAddress.v4), ipv6Address(in: lease).map(AnyIPAddress.v6)].compactMap(\.self)
    }
}

extension AttachedContainer {
    /// - Parameter words: aliases, and `ip=`, `ip6=`, `fixed=` or `mac=` with an address. Later addresses replace
    ///   earlier ones of their family.
    init(name: String, words: [Substring]) {
        self.name = name
        for word in words {
            let parts = word.split(separator: "=", maxSplits: 1, omittingEmptySubsequences: false)
            switch (parts[0], parts.dropFirst().first) {
            case ("ip", let text?), ("fixed", let text?):
                currentIPv6Address = (try? IPv6Address(parsing: text)) ?? currentIPv6Address
                guard let found = try? IPv4Address(parsing: text) else { continue }
                address = found
                isFixed = parts[0] == "fixed"
            case ("ip6", let text?): ipv6Address = (try? IPv6Address(parsing: text)) ?? ipv6Address
            case ("mac", let text?): if !text.isEmpty { mac = String(text) }
            default: aliases.append(String(word))
            }
        }
    }
}

/// Containers that were taken off the previous network and are not on the new one yet. The file survives a failure
/// between the two, so that the next run connects them.
struct UnconnectedContainers {
    private let path: String

    init(of network: some RuntimeNetwork, beside database: String) {
        path = StateDirectory(ofDatabase: database).unconnectedContainers(
            runtime: network.runtime.rawValue, network: network.name)
    }

    var containers: [AttachedContainer] {
        let text = (try? Files.read(path)).map { String(decoding: $0, as: UTF8.self) } ?? ""
        return text.split(separator: "\n").compactMap { line in
            let words = line.split(separator: " ")
            return words.first.map { AttachedContainer(name: String($0), words: Array(words.dropFirst())) }
        }
    }

    func replace(with containers: [AttachedContainer]) throws {
        guard !containers.isEmpty else {
            unlink(path)
            return
        }
        let lines = containers.map { container in
            let addresses = [
                container.address.map { container.isFixed ? "fixed=\($0)" : "ip=\($0)" },
                container.mac.map { "mac=\($0)" }, container.ipv6Address.map { "ip6=\($0)" },
                container.currentIPv6Address.map { "ip=\($0)" },
            ]
            return ([container.name] + container.aliases + addresses.compactMap(\.self)).joined(separator: " ") + "\n"
        }
        do throws(SystemFailure) {
            try Files.makeDirectories(Files.parent(of: path))
            try Files.write(Array(lines.joined().utf8), to: path)
        } catch {
            throw ControlError(.failed, "\(path) cannot be written: \(error.reason); no container was moved")
        }
    }
}
