internal import Addressing
internal import Glibc
internal import LeaseStore
internal import POSIX

/// The network that `leasectl network` has made. A file beside the database names it, so that doctor can miss it.
package struct MadeNetwork: Codable, Equatable, Sendable {
    package let runtime: String
    package let name: String

    package init(runtime: String, name: String) {
        self.runtime = runtime
        self.name = name
    }

    package init?(beside database: String) {
        let bytes = (try? Files.read(Self.path(beside: database), limit: 4_096)) ?? []
        let words = String(decoding: bytes, as: UTF8.self).split(whereSeparator: \.isWhitespace)
        guard words.count == 2, ["docker", "podman", "incus", "lxd"].contains(words[0]), !words[1].hasPrefix("-") else {
            return nil
        }
        self.init(runtime: String(words[0]), name: String(words[1]))
    }

    package static func path(beside database: String) -> String {
        StateDirectory(ofDatabase: database)[.runtimeNetwork]
    }

    /// The bridge of the Docker network with this name.
    package static func dockerBridge(of name: String) -> String { "\(name.prefix(14))0" }

    /// Whether `leasectl network` has chosen the options of this bridge of Docker's. --compose does that for all.
    package static func hasConfigured(_ bridge: String, beside database: String) -> Bool {
        guard let made = MadeNetwork(beside: database) else { return !ComposePool(beside: database).subnets.isEmpty }
        return made.runtime == "docker" && bridge == dockerBridge(of: made.name)
    }

    /// Does nothing for a user who may not write there.
    package func remember(beside database: String) {
        guard self != MadeNetwork(beside: database) else { return }
        try? Files.write(Array("\(runtime) \(name)\n".utf8), to: Self.path(beside: database))
    }

    package static func forget(beside database: String) { unlink(path(beside: database)) }

}
