internal import Addressing
internal import Formats
internal import Glibc
internal import POSIX
internal import Terminal

/// A shell command of the owner. It and its output may contain a secret, so neither is logged.
package struct OwnerCommand {
    struct Failure: Error, CustomStringConvertible { let description: String }

    private let label: String
    private let script: String
    private static let timeout = Duration.seconds(30)

    /// Takes the command from the option, or else from the environment variable. Returns nil if there is no command.
    package init?(_ label: String, _ given: String?, variable: String) {
        guard let script = given ?? getenv(variable).map({ String(cString: $0) }), !script.trimmed.isEmpty else {
            return nil
        }
        self.label = label
        // A command from the environment stays out of the shell's arguments, which every user can read.
        self.script = given ?? "eval \"$\(variable)\""
    }

    func run(input: String = "", showsOutput: Bool = false) throws {
        let (end, output) = try ChildProcess.run(
            ["/bin/sh", "-c", script], input: Array(input.utf8), capturesOutput: showsOutput, limit: Self.timeout)
        guard end != .exited(status: 0) else { return }
        for line in output.suffix(4_000).split(whereSeparator: \.isNewline) {
            Console.complain(String(line).shown + "\n")
        }
        if case .exited(let status) = end { throw Failure(description: "\(label) exited with \(status)") }
        throw Failure(description: "\(label) \(end.interruption(after: Self.timeout) ?? "failed")")
    }
}
