/// A Felt network on a machine that may run several. Its name is part of its file names, device aliases and nftables
/// tables. A machine with one network needs no name.
package struct Instance: Hashable, Sendable {
    /// The name, such as `shop`. Nil for the unnamed instance.
    package let name: String?

    package static let unnamed = Instance(name: nil)
    /// The maximum length of a name in bytes. The bridge is called `cni-NAME`, and a device name has 15 bytes at most.
    package static let maxNameLength = 11

    private init(name: String?) { self.name = name }

    package init(parsing text: String) throws(InstanceError) {
        let isPlain = text.utf8.allSatisfy { byte in
            (UInt8(ascii: "a")...UInt8(ascii: "z")).contains(byte)
                || (UInt8(ascii: "0")...UInt8(ascii: "9")).contains(byte)
                || byte == UInt8(ascii: "-")
        }
        guard isPlain, (1...Self.maxNameLength).contains(text.utf8.count), !text.hasPrefix("-") else {
            throw InstanceError(text: text)
        }
        self.init(name: text)
    }

    /// Another machine's instance. A name that only a later release accepts counts as none.
    package init(ofPeer name: String?) { self = name.flatMap { try? Instance(parsing: $0) } ?? .unnamed }

    package var stateDirectory: String { named("/var/lib/felt") }
    package var runDirectory: String { named("/run/felt") }
    package var socket: String { runDirectory + "/feltd.sock" }
    package var subnetFile: String { named("/run/flannel") + "/subnet.env" }
    /// The systemd unit.
    package var unit: String { name.map { "feltd@\($0)" } ?? "feltd" }
    /// The alias of the instance's devices (IFLA_IFALIAS).
    package var deviceAlias: String { name.map { "felt \($0)" } ?? "felt" }
    /// The nftables table, in the family ip.
    package var table: String { named("felt") }

    /// The bridge of the CNI network that --cni-conf describes.
    package var bridge: String { name.map { "cni-\($0)" } ?? "cni0" }

    /// The WireGuard device. A device name has 15 bytes at most.
    package var wireGuardDevice: String {
        let device = named("flannel-wg")
        return device.utf8.count <= 15 ? device : "wg-\(name ?? "")"
    }

    /// The domain of its containers' names.
    package var nameSuffix: String { table + ".internal" }
    /// The systemd unit of `leasectl names serve`.
    package var nameServerUnit: String { name.map { "felt-dns@\($0)" } ?? "felt-dns" }

    /// The systemd unit of `leasectl names watch`.
    package func nameWatcherUnit(_ runtime: String) -> String {
        "felt-names@\(runtime)" + (name.map { ":\($0)" } ?? "")
    }

    private func named(_ text: String) -> String { name.map { "\(text)-\($0)" } ?? text }
}

package struct InstanceError: Error, Hashable, Sendable, CustomStringConvertible {
    package let text: String

    package var description: String {
        "\(quoted(text)) cannot name an instance: write 1 to \(Instance.maxNameLength) lower-case letters, digits and -, such as shop"
    }
}
