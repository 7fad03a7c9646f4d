package import Addressing
package import ControlAPI
internal import Formats
internal import Glibc
internal import POSIX
package import Problems
package import StateFiles

extension MadeNetwork {
    /// The command that brings it up to date.
    package var command: Wording { "\(.leasectl) network \(runtime) --name \(name.asShellWord)" }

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

/// What is left of the backlog, and how the operator repairs it.
extension NetworkBacklog {
    /// The disconnected containers that run, and have no route to the machine's subnet.
    package func runningOutside(_ subnet: IPv4Block) -> [Container] {
        guard !disconnected.isEmpty else { return [] }
        let processes = ContainerProcesses()
        var running: [Container] = []
        for var container in disconnected {
            let own = processes.of(container.id)
            if own.isEmpty || own.contains(where: { ContainerProcesses.hasRoute($0, into: subnet) }) { continue }
            container.isRunning = true
            running.append(container)
        }
        return running
    }

    package func reconnection(of containers: [Container]) -> ContainerRepair {
        let first = containers.allSatisfy(\.isBound) ? nil : network.command
        return ContainerRepair(
            what: "without the network \(network.name): \(containers.titles)",
            fix: Self.recreating(containers.filter(\.isBound), after: first))
    }

    /// Replaces the network that was kept.
    package var replacement: Fix { Self.recreating(keptFor, after: "\(network.command) --force") }

    /// The same for `status`, which cannot tell whether the list of containers still holds.
    func replacement(because fault: String) -> ContainerRepair {
        ContainerRepair(
            what: "\(network.name) \(fault); Docker would not reconnect \(keptFor.titles)",
            fix: replacement.noting("if projects have changed, `\(network.command)` prints a fresh command"))
    }

    private static func recreating(_ containers: [Container], after first: Wording?) -> Fix {
        let plain = containers.filter { $0.service == nil }.map(\.name)
        let byHand: Wording = "recreate \(plain.listed(8)), and give the network by its name instead of its ID"
        var script = first
        for command in ComposeService.commands(recreating: containers) {
            script = script.map { "\($0) && \(command)" } ?? "\(command)"
        }
        guard let script else { return .byHand(byHand) }
        return .run(script, note: plain.isEmpty ? nil : "then \(byHand)")
    }
}

extension [NetworkBacklog.Container] {
    /// The containers' names and Compose projects, for a message.
    package var titles: String {
        map { container in container.name + (container.service.map { " (Compose project \($0.project))" } ?? "") }
            .listed(8)
    }
}

extension ComposeService {
    /// Returns the Compose commands that recreate the containers. Unlike `down`, they keep anonymous volumes. A service
    /// that they name needs no profile.
    fileprivate static func commands(recreating containers: [NetworkBacklog.Container]) -> [String] {
        var operands: [[String]: [String]] = [:]
        for case (let service?, let replicas) in Dictionary(grouping: containers, by: \.service) {
            let start = replicas.contains(where: \.isRunning) ? "-d" : "--no-start"
            let command = ["docker", "compose"] + service.options + ["up", start, "--force-recreate", "--no-deps"]
            let scale = replicas.count > 1 ? ["--scale=\(service.name)=\(replicas.count)"] : []
            operands[command, default: []] += scale + [service.name]
        }
        return operands.map { ($0 + $1.sorted()).map(\.asShellWord).joined(separator: " ") }.sorted()
    }
}

/// The machine's processes by their control groups, which Docker and podman name after a container's ID.
private struct ContainerProcesses {
    private var byGroup: [String: [String]] = [:]

    init() {
        for process in Files.entries(of: "/proc") where Int32(process) != nil {
            byGroup[Self.text("cgroup", of: process), default: []].append(process)
        }
    }

    /// Leaves out podman's monitor, which is in the machine's own network.
    func of(_ id: String) -> [String] {
        id.isEmpty ? [] : byGroup.filter { $0.key.contains(id) && !$0.key.contains("conmon") }.flatMap(\.value)
    }

    static func hasRoute(_ process: String, into subnet: IPv4Block) -> Bool {
        // The second column has the destination's bytes as one hexadecimal number.
        text("net/route", of: process).split(separator: "\n").contains { line in
            guard let column = line.split(separator: "\t").dropFirst().first, let bits = UInt32(column, radix: 16)
            else { return false }
            return subnet.contains(IPv4Address(bits: UInt32(bigEndian: bits)))
        }
    }

    private static func text(_ file: String, of process: String) -> String {
        String(decoding: (try? Files.read("/proc/\(process)/\(file)", limit: 64 << 10)) ?? [], as: UTF8.self)
    }
}
