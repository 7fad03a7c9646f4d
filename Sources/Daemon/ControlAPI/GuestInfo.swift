package import Addressing
package import Formats

/// This machine's devices and clients: the answer to `guests`, and `guests` in `leasectl status -o json`.
package struct GuestsInfo: Codable, Hashable, Sendable {
    /// The part of the subnet that containers leave to them. Nil without guests or a subnet.
    package var block: IPv4Block?
    package var devices: [DeviceInfo] = []
    package var clients: [ClientInfo] = []
    /// Whether the kernel has followed the last change.
    package var inEffect = true
    /// Why it cannot, and what to do.
    package var problem: String?

    package init() {}

    package var isEmpty: Bool { devices.isEmpty && clients.isEmpty }
    package var outdatedClients: [String] { clients.filter(\.outdated).map(\.name) }
    package func devices(in state: DeviceReach) -> [String] { devices.filter { $0.state == state }.map(\.name) }
    package func device(at address: AnyIPAddress) -> DeviceInfo? {
        devices.first { $0.address.map(AnyIPAddress.v4) == address }
    }
    /// The names of the suspended devices and clients.
    package var suspended: [String] {
        devices.filter(\.suspended).map(\.name) + clients.filter(\.suspended).map(\.name)
    }

    /// Such as "2 devices, 1 client".
    package var words: String {
        let counts = [(devices.count, "device"), (clients.count, "client")].filter { $0.0 > 0 }
        return counts.isEmpty ? "none" : counts.map { "\($0) \($1)\($0 == 1 ? "" : "s")" }.joined(separator: ", ")
    }
}

/// Whether a machine reaches its device.
package struct DeviceReach: OpenName {
    package let rawValue: String
    package init(rawValue: String) { self.rawValue = rawValue }

    /// The device has not been asked yet, or cannot be.
    package static let unknown = DeviceReach(rawValue: "unknown")
    package static let answers = DeviceReach(rawValue: "answers")
    package static let silent = DeviceReach(rawValue: "silent")
    package static let moved = DeviceReach(rawValue: "moved")
    package static let unforwarded = DeviceReach(rawValue: "unforwarded")
}

/// A host on a machine's LAN. The keys are those of `leasectl device -o json`.
package struct DeviceInfo: Codable, Hashable, Sendable {
    package var name: String
    /// The device's address in the cluster. Null while the machine holds no subnet.
    @ExplicitNull package var address: IPv4Address?
    /// The device's address on the LAN.
    package var target: IPv4Address
    package var interface: String
    /// The other interface on which its MAC address has answered last. Nil if there is none.
    package var followedInterface: String?
    /// The router before it. Nil if it is on the interface's link.
    package var gateway: IPv4Address?
    /// The device's open protocols and ports, such as tcp/9100. Empty for all traffic.
    package var services: [String] = []
    /// Whether the device may open connections to containers.
    package var calls = false
    /// Whether the device comes from a backup that is older than a removal, and is cut off until the operator resumes
    /// it.
    package var suspended = false
    /// Whether the machine reaches the device. Nil in the answer to a change.
    package var state: DeviceReach?

    package init(name: String, address: IPv4Address?, target: IPv4Address, interface: String) {
        self.name = name
        self.address = address
        self.target = target
        self.interface = interface
    }

    package var currentInterface: String { followedInterface ?? interface }
    package var serviceWords: String { services.isEmpty ? "all traffic" : services.joined(separator: ", ") }

    /// Such as "192.168.1.50 on eth0 (tcp/9100, icmp)".
    package var words: String {
        let way = gateway.map { " via \($0)" } ?? ""
        return "\(target)\(way) on \(interface) (\(serviceWords)\(calls ? "; may open connections" : ""))"
    }

    /// The command that adds it as it is.
    package var command: String {
        let list = services.isEmpty ? "" : " " + services.joined(separator: ",")
        return "leasectl device add \(name) \(target)\(list)\(calls ? " --calls" : "")"
    }
}

/// A WireGuard app. The keys are those of `leasectl client -o json`.
package struct ClientInfo: Codable, Hashable, Sendable {
    package var name: String
    /// The address in its configuration.
    package var address: IPv4Address
    package var publicKey: String
    /// The DNS server that answers its queries.
    package var dns: IPv4Address?
    /// Seconds since its last handshake. Null if there was none, and in `status`.
    @ExplicitNull package var handshakeSeconds: Int? = nil
    /// Whether the machine's subnet, key or port is no longer that of its configuration, so that it cannot connect.
    package var outdated = false
    /// Whether the client is cut off until the operator resumes it. See `DeviceInfo.suspended`.
    package var suspended = false

    package init(name: String, address: IPv4Address, publicKey: String) {
        self.name = name
        self.address = address
        self.publicKey = publicKey
    }
}

/// The parameters of `deviceAdd`.
package struct DeviceRequest: Codable, Hashable, Sendable {
    package var name: String
    package var target: String
    /// The protocols and ports to open, such as tcp/9100. Nil for all traffic.
    package var services: [String]?
    package var calls: Bool?
    package var dryRun: Bool?

    package init(name: String, target: String) {
        self.name = name
        self.target = target
    }
}

/// The parameters of `clientAdd`.
package struct ClientRequest: Codable, Hashable, Sendable {
    package var name: String
    package var publicKey: String
    /// HOST or HOST:PORT. Nil for the machine's public address.
    package var endpoint: String?
    package var dns: String?
    package var dryRun: Bool?

    package init(name: String, publicKey: String) {
        self.name = name
        self.publicKey = publicKey
    }
}

/// The parameters of `deviceRemove`, `clientRemove` and `guestResume`.
package struct GuestChoice: Codable, Hashable, Sendable {
    package var name: String
    package var dryRun: Bool?

    package init(name: String, dryRun: Bool?) {
        self.name = name
        self.dryRun = dryRun
    }
}

/// The part of the answer that all changes of guests share.
package struct GuestChange: Codable, Hashable, Sendable {
    /// The outcome for the guest.
    package struct State: OpenName {
        package let rawValue: String
        package init(rawValue: String) { self.rawValue = rawValue }

        package static let added = State(rawValue: "added")
        package static let changed = State(rawValue: "changed")
        package static let resumed = State(rawValue: "resumed")
        package static let unchanged = State(rawValue: "unchanged")
        package static let removed = State(rawValue: "removed")
    }

    package var state: State
    package var dryRun: Bool
    package var node: String
    /// Such as felt.internal. Nil with --no-names.
    package var suffix: String?
    /// Such as printer.shop2.felt.internal. Nil with --no-names.
    package var fullName: String?
    /// The block that the first guest takes from the containers. Nil for later guests.
    package var reserved: IPv4Block?

    package init(state: State, dryRun: Bool, node: String) {
        self.state = state
        self.dryRun = dryRun
        self.node = node
    }
}

package struct DeviceChange: Codable, Hashable, Sendable {
    package var device: DeviceInfo
    package var change: GuestChange
    /// The device before the change. Nil unless it was changed.
    package var former: DeviceInfo?

    package init(device: DeviceInfo, change: GuestChange, previous: DeviceInfo? = nil) {
        self.device = device
        self.former = previous
        self.change = change
    }
}

package struct ClientChange: Codable, Hashable, Sendable {
    /// The machine's part of a client's configuration.
    package struct Gateway: Codable, Hashable, Sendable {
        package var publicKey: String
        package var endpoint: String
        /// The UDP port on the machine itself.
        package var port: UInt16
        package var mtu: UInt32
        /// The networks that the client routes into the tunnel.
        package var allowedIPs: [String]
        /// Where the client asks for Felt's names.
        package var nameServer: String
        /// Where it sends all queries. Nil without `dns`.
        package var dns: String?

        package init(
            publicKey: String, endpoint: String, port: UInt16, mtu: UInt32, allowedIPs: [String], nameServer: String,
            dns: String? = nil
        ) {
            self.publicKey = publicKey
            self.endpoint = endpoint
            self.port = port
            self.mtu = mtu
            self.allowedIPs = allowedIPs
            self.nameServer = nameServer
            self.dns = dns
        }
    }

    package var client: ClientInfo
    package var change: GuestChange
    /// The values for the client's configuration. Nil after a removal.
    package var gateway: Gateway?

    package init(client: ClientInfo, change: GuestChange, gateway: Gateway? = nil) {
        self.client = client
        self.change = change
        self.gateway = gateway
    }
}
