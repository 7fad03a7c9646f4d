package import Addressing
package import ControlAPI
internal import Glibc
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

    package static func path(beside database: String) -> String { Files.parent(of: database) + "/runtime-network" }

    /// The bridge of the Docker network with this name.
    package static func dockerBridge(of name: String) -> String { "\(name.prefix(14))0" }

    /// The command that brings it up to date.
    package var command: Wording { "\(.leasectl) network \(runtime) --name \(name.asShellWord)" }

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

    /// Whether the runtime answers that it has no such network.
    package var isMissing: Bool {
        let verb = runtime == "docker" || runtime == "podman" ? "inspect" : "show"
        let command = [runtime == "lxd" ? "lxc" : runtime, "network", verb, name]
        guard let run = try? ChildProcess.run(command, limit: .seconds(5)), run.end != .exited(status: 0) else {
            return false
        }
        return ["not found", "no such network"].contains { run.output.lowercased().contains($0) }
    }
}

extension NameFiles {
    /// The runtimes whose watchers should run and do not.
    /// - Parameters:
    ///   - wanted: the network whose containers should have names, even if its watcher has never run.
    ///   - root: a prefix of the path of systemd's files.
    package func deadWatchers(of instance: Instance, wanted: MadeNetwork?, root: String = "") -> [String] {
        Self.runtimes.filter { runtime in
            if let file = try? Descriptor(opening: lock(of: runtime), flags: O_RDONLY | O_NONBLOCK) {
                guard lockf(file.number, F_TEST, 0) == 0 else { return false }
                if Files.exists("\(sources)/\(runtime)") { return true }
            }
            let unit = "\(root)/etc/systemd/system/\(instance.nameWatcherUnit(runtime)).service"
            return wanted?.runtime == runtime && Files.target(ofLink: unit) != "/dev/null"
        }
    }
}
