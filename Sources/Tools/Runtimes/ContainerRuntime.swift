internal import ControlAPI
internal import POSIX

/// A container runtime on this machine.
package enum ContainerRuntime: String, CaseIterable, Sendable {
    case docker, podman, incus, lxd

    /// The runtime's command. LXD's has another name, but works like Incus's.
    var program: String { self == .lxd ? "lxc" : rawValue }
    /// The name of Felt's network. With Incus and LXD, that is also its bridge's name.
    var usualNetwork: String { self == .docker || self == .podman ? "felt" : "felt0" }

    /// The timeout for each command. On a slow and busy machine, even `docker info` can take more than 15 s.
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

    /// Asks about a network. Nil if the runtime does not have it.
    func runUnlessMissing(_ arguments: [String]) throws -> String? {
        do {
            return try run(arguments)
        } catch let error as ControlError where error.code != .notFound {
            guard ["not found", "no such network"].contains(where: error.message.lowercased().contains) else {
                throw error
            }
            return nil
        }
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
