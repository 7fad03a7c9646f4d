package import Addressing
internal import Dataplane
internal import Formats
internal import Glibc
internal import Gossip
internal import Inspection
internal import LeaseLedger
internal import Node
package import POSIX
internal import Routing
internal import Settings

/// subnet.env in flannel's format, from which container runtimes configure their bridge.
///
/// flannel may write the same file. So Felt keeps a copy of what it wrote last, and removes the file only if it still
/// says that.
package struct SubnetFile: Sendable {
    private let file: RuntimeFile
    private let copy: RuntimeFile

    package init(path: String, copy: String) {
        file = RuntimeFile(kind: .subnetFile, path: path)
        self.copy = RuntimeFile(kind: .subnetFile, path: copy)
    }

    package var path: String { file.path }

    func write(_ lease: LeaseForRuntimes) throws(RuntimeFileError) {
        for file in [copy, file] { try file.write(Self.text(of: lease)) }
    }

    /// Removes the file if it still says what Felt wrote last.
    /// - Returns: whether a file was removed.
    package func withdraw() -> Bool {
        guard let written = copy.text else { return false }
        unlink(copy.path)
        return file.text == written && unlink(file.path) == 0
    }

    /// The network that the file names. Nil if there is no file, or if it names none.
    var network: IPv4Block? { value(of: "FLANNEL_NETWORK").flatMap { try? IPv4Block(parsing: String($0)) } }

    var ipv6Network: AnyIPBlock? { value(of: "FLANNEL_IPV6_NETWORK").flatMap { try? AnyIPBlock(parsing: $0) } }

    /// The subnet's first address. Nil as above.
    var address: IPv4Address? {
        value(of: "FLANNEL_SUBNET")?.split(separator: "/").first.flatMap { try? IPv4Address(parsing: String($0)) }
    }

    private func value(of key: String) -> Substring? {
        (file.text ?? "").split(separator: "\n").first { $0.hasPrefix(key + "=") }?.dropFirst(key.count + 1)
    }

    static func text(of lease: LeaseForRuntimes) -> String {
        let families = zip([AnyIPBlock(lease.network), lease.ipv6Network].compactMap(\.self), lease.subnets).map {
            network, subnet in
            let key = network.family == .v4 ? "FLANNEL" : "FLANNEL_IPV6"
            return "\(key)_NETWORK=\(network)\n\(key)_SUBNET=\(subnet.base.advanced(by: 1))/\(subnet.prefixLength)\n"
        }
        return families.joined() + "FLANNEL_MTU=\(lease.mtu)\nFLANNEL_IPMASQ=\(lease.masquerades)\n"
            + (lease.guests.map { "FELT_GUESTS=\($0)\n" } ?? "")
    }
}

/// A CNI network configuration list for the bridge, host-local, portmap and loopback plugins. --cni-conf keeps it in
/// step with the lease. It follows the specification 0.4.0, because plugins before 1.0 refuse a later one.
package struct CNIFile: Sendable {
    private let file: RuntimeFile
    /// The instance, which names the network and its bridge.
    private let instance: Instance
    private let reservations: AddressReservations

    package init(path: String, instance: Instance = .unnamed, runDirectory: String) {
        file = RuntimeFile(kind: .cniConfiguration, path: path)
        self.instance = instance
        reservations = AddressReservations(runDirectory: runDirectory)
    }

    var path: String { file.path }

    func write(_ lease: LeaseForRuntimes) throws(RuntimeFileError) {
        // The bridge plugin creates the bridge for the first container.
        let hasBridge = if_nametoindex(instance.bridge) != 0
        do {
            try reservations.prepare(replacing: currentDataFolder, mayHaveContainers: hasBridge)
        } catch {
            throw RuntimeFileError(file: RuntimeFile(kind: .reservations, path: reservations.folder), reason: error)
        }
        try file.write(text(of: lease))
    }

    /// The folder in which the file, as it is now, has host-local keep its reservations.
    private var currentDataFolder: String {
        let list = file.text.flatMap { try? JSONValue(parsing: $0.utf8) }
        return list?["plugins"]?.elements.first?["ipam"]?["dataDir"]?.string ?? AddressReservations.defaultFolder
    }

    /// Removes the file if Felt wrote it.
    /// - Returns: whether it was removed.
    func withdraw() -> Bool {
        // A stored file may have the version 1.0.0.
        let heads = [head(version: Self.version), head(version: "1.0.0")]
        return heads.contains { file.text?.hasPrefix($0) == true } && unlink(file.path) == 0
    }

    private static let version = Requirement.cni.oldest.description

    /// Returns the beginning of the file, which does not depend on the lease.
    private func head(version: String) -> String {
        """
        {
          "cniVersion": "\(version)",
          "name": "\(instance.name.map { "felt-\($0)" } ?? "felt")",
          "disableCheck": true,
          "plugins": [
            {
              "type": "bridge",
              "bridge": "\(instance.bridge)",
        """
    }

    /// Returns the file's text. It disables CHECK, because the portmap plugin up to 1.1.1 wrongly reports an error once
    /// a port is published. Nomad leaves the loopback interface to the list; other runtimes have set it up already.
    private func text(of lease: LeaseForRuntimes) -> String {
        let end = lease.guests.map { #", "rangeEnd": "\#($0.base.advanced(by: .max))""# } ?? ""
        let ranges = lease.subnets.map { #"[{ "subnet": "\#($0)"\#($0.family == .v4 ? end : "") }]"# }
            .joined(separator: ", ")
        let routes = lease.subnets.map { #"{ "dst": "\#($0.family.unspecified)/0" }"# }.joined(separator: ", ")
        return head(version: Self.version) + """

                  "isGateway": true,
                  "forceAddress": true,
                  "hairpinMode": true,
                  "ipMasq": \(!lease.masquerades),
                  "mtu": \(lease.mtu),
                  "ipam": {
                    "type": "host-local",
                    "dataDir": \(JSONValue.string(reservations.folder).line),
                    "ranges": [\(ranges)],
                    "routes": [\(routes)]
                  }
                },
                { "type": "portmap", "capabilities": { "portMappings": true } },
                { "type": "loopback" }
              ]
            }

            """
    }
}

/// A file that container runtimes read, with mode 0644 in directories with 0755. It is replaced atomically, and only if
/// it changes.
package struct RuntimeFile: Hashable, Sendable {
    package enum Kind: String, Hashable, Sendable {
        case subnetFile = "subnet file"
        case cniConfiguration = "CNI configuration"
        case reservations = "folder for containers' addresses"
    }

    package let kind: Kind
    package let path: String

    /// The file's text. Nil if it cannot be read.
    var text: String? {
        guard let bytes = try? Files.read(path, limit: 4_096) else { return nil }
        return String(decoding: bytes, as: UTF8.self)
    }

    func write(_ text: String) throws(RuntimeFileError) {
        guard self.text != text else { return }
        do {
            try Files.makeDirectories(Files.parent(of: path))
            try Files.write(Array(text.utf8), to: path, mode: 0o644, isDurable: false)
        } catch {
            throw RuntimeFileError(file: self, reason: error)
        }
    }
}

/// Why a file for container runtimes could not be written, and what to do.
package struct RuntimeFileError: Error, Hashable, Sendable, CustomStringConvertible {
    package let file: RuntimeFile
    package let reason: SystemFailure

    package var description: String {
        let setting: Setting =
            switch file.kind {
            case .subnetFile: .subnetFile
            case .cniConfiguration: .cniConf
            case .reservations: "run-dir"
            }
        return "\(file.kind.rawValue) \(shownPath(file.path)) cannot be written: \(reason.reason); "
            + "make its directory writable or name another with \(setting.flag)"
    }
}
