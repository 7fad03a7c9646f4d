internal import CLinux
internal import Glibc
internal import POSIX

/// Why the lab could not do what a test needed.
struct LabError: Error, CustomStringConvertible {
    let description: String

    init(_ description: String) { self.description = description }
}

/// How a process ended.
enum ExitStatus: Equatable, Sendable, CustomStringConvertible {
    case exited(Int32)
    case signalled(Int32)

    var description: String {
        switch self {
        case .exited(let code): "exit status \(code)"
        case .signalled(let number): "signal \(number)"
        }
    }
}

/// A program that runs beside the test, at the latest until this object is released. It is reaped exactly once, so that
/// no signal goes to a reused process id.
final class BackgroundProcess {
    let pid: pid_t
    private let arguments: [String]
    private let logPath: String
    private var ended: ExitStatus?

    /// Starts the program. Both outputs are appended to the file.
    convenience init(_ arguments: [String], environment: [String: String] = [:], log: String) throws {
        let file = try Descriptor(opening: log, flags: O_WRONLY | O_CREAT | O_APPEND, mode: 0o600)
        try self.init(arguments, environment, output: file.number, errors: file.number, log: log)
    }

    /// The program reads /dev/null and finds the system's tools by PATH.
    fileprivate init(
        _ arguments: [String], _ environment: [String: String], output: Int32, errors: Int32, log: String
    ) throws {
        let others = runtimeFolders.map { $0 + ":" }.joined()
        var variables = [
            "PATH": others + "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL": "C",
        ]
        // The options of the sanitizers, which decide what happens when they find something.
        for name in ["ASAN_OPTIONS", "TSAN_OPTIONS"] { variables[name] = getenv(name).map { String(cString: $0) } }
        variables.merge(environment) { $1 }
        let nothing = try Descriptor(opening: "/dev/null", flags: O_RDONLY)
        pid = try spawn(
            arguments, environment: variables.map { "\($0)=\($1)" }, input: nothing.number, output: output,
            errors: errors, hasOwnGroup: false)
        self.arguments = arguments
        logPath = log
    }

    deinit {
        signal(SIGKILL)
        if ended == nil { waitpid(pid, nil, 0) }
    }

    /// Nil while the program runs.
    var status: ExitStatus? {
        var word: Int32 = 0
        if ended == nil, waitpid(pid, &word, WNOHANG) == pid {
            ended = word & 0x7F == 0 ? .exited(word >> 8 & 0xFF) : .signalled(word & 0x7F)
        }
        return ended
    }

    var log: String { (try? readText(logPath)) ?? "" }

    func signal(_ number: Int32) { if status == nil { kill(pid, number) } }

    /// Sends a signal and waits for the end. Kills the program and throws if it is still running after the limit.
    @discardableResult
    func stop(_ signal: Int32 = SIGTERM, limit: Duration = .seconds(60)) throws -> ExitStatus {
        self.signal(signal)
        if let status = wait(limit) { return status }
        self.signal(SIGKILL)
        throw LabError("\(arguments.joined(separator: " ")): still running \(limit) after signal \(signal)\n\(log)")
    }

    fileprivate func wait(_ limit: Duration) -> ExitStatus? {
        let deadline = ContinuousClock.now + limit
        var microseconds: UInt32 = 1_000
        while status == nil, ContinuousClock.now < deadline {
            usleep(microseconds)
            microseconds = min(microseconds + microseconds / 8, 100_000)
        }
        return status
    }
}

/// A program that has ended, with its output and status.
struct Command: CustomStringConvertible {
    let arguments: [String]
    let status: ExitStatus
    let output: String
    let errors: String

    var succeeded: Bool { status == .exited(0) }

    /// The lines of standard output, trimmed, without empty ones.
    var lines: [String] { trimmedLines(output) }

    var description: String { report }
    var report: String { "\(arguments.joined(separator: " ")): \(status)\n\(output)\(errors)" }

    /// Runs a program and collects its output. Kills it and throws if it is still running after the limit.
    static func run(
        _ arguments: [String], environment: [String: String] = [:], limit: Duration = .seconds(60)
    ) throws -> Command {
        // Files in memory, so that the program never waits for a reader.
        let (output, errors) = (clinux_memory_file(), clinux_memory_file())
        defer { for file in [output, errors] { close(file) } }
        func text(_ file: Int32) throws -> String { try readText("/proc/self/fd/\(file)") }
        let process = try BackgroundProcess(arguments, environment, output: output, errors: errors, log: "")
        guard let status = process.wait(limit) else {
            let printed = try text(output) + text(errors)
            throw LabError("\(arguments.joined(separator: " ")): still running after \(limit)\n\(printed)")
        }
        return Command(arguments: arguments, status: status, output: try text(output), errors: try text(errors))
    }

    /// Like `run`, but the program must succeed.
    @discardableResult static func mustRun(
        _ arguments: [String], environment: [String: String] = [:], limit: Duration = .seconds(60)
    ) throws -> Command {
        let command = try run(arguments, environment: environment, limit: limit)
        guard command.succeeded else { throw LabError(command.report) }
        return command
    }
}

/// The lines of a tool's output, without leading, trailing and repeated blanks and without empty lines.
func trimmedLines(_ text: String) -> [String] {
    text.split(separator: "\n").map { $0.split(separator: " ").joined(separator: " ") }.filter { !$0.isEmpty }
}
