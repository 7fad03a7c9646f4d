import ArgumentParser
internal import ControlAPI
internal import Diagnosis
internal import POSIX

/// A container runtime on this machine.
enum ContainerRuntime: String, CaseIterable, ExpressibleByArgument {
    case docker, podman, incus, lxd

    /// The runtime's command. LXD's has another name, but works like Incus's.
    var program: String { self == .lxd ? "lxc" : rawValue }
    var isLikeDocker: Bool { self == .docker || self == .podman }

    /// On a slow and busy machine, even `docker info` can take more than 15 s.
    private static let limit = Duration.seconds(60)

    /// Asks the runtime something.
    func run(_ arguments: [String]) throws -> String {
        guard let answer = try runUnlessTooLarge(arguments) else {
            throw ControlError(.unhealthy, "\(program) \(arguments[0]): its answer is too large to be read")
        }
        return answer
    }

    /// - Returns: nil if the answer is too large to be read.
    func runUnlessTooLarge(_ arguments: [String]) throws -> String? {
        let (end, text) = try start([program] + arguments)
        if end == .tooMuchOutput { return nil }
        if let interruption = end.interruption(after: Self.limit) {
            let advice = end == .tooLong && self != .podman ? "; restart \(rawValue)'s daemon" : ""
            throw ControlError(.unhealthy, "\(program) \(arguments[0]) \(interruption)\(advice)")
        }
        guard end == .exited(status: 0) else {
            let reason = Self.reason(in: text)
            let advice = reason.contains("dial unix") ? "; start \(rawValue)'s daemon" : ""
            throw ControlError(
                .unhealthy, "\(program) \(arguments.prefix(2).joined(separator: " ")): \(reason)\(advice)")
        }
        return text
    }

    /// The version of Docker's daemon, which need not be its client's.
    func serverVersion() throws -> String {
        String(try run(["version", "--format", "{{.Server.Version}}"]).split(separator: "\n").last ?? "")
    }

    /// Docker 29 can work without iptables.
    func usesNftables() throws -> Bool {
        guard self == .docker else { return false }
        let info = try run(["info", "--format", "{{json .}}"])
        guard !info.contains("buildahVersion") else {
            throw ControlError(.conflict, "`docker` is podman on this machine: run `leasectl network podman`")
        }
        if info.contains("\"Driver\":\"nftables") { return true }
        guard let local = try? DockerEngine(limitSeconds: 60).firewall(), let daemon = local.daemon else {
            return false
        }
        // A context may lead the client to another daemon than the local socket's.
        return local.usesNftables && info.contains(daemon)
    }

    /// Why a command failed: what follows the warnings in its output, as one line.
    static func reason(in output: String) -> String {
        let lines = output.split(separator: "\n")
        let start = lines.lastIndex { $0.hasPrefix("Error") } ?? max(0, lines.count - 1)
        return lines.isEmpty ? "it gives no reason" : lines[start...].joined(separator: " ")
    }

    private func start(_ arguments: [String]) throws -> (end: ChildProcess.End, output: String) {
        do {
            return try ChildProcess.run(arguments, limit: Self.limit)
        } catch {
            throw ControlError(
                .notFound,
                error.isMissing
                    ? "\(rawValue) is not installed on this machine: there is no program `\(program)`"
                    : "\(program) cannot be started: \(error.reason)")
        }
    }
}
