internal import Formats
internal import Glibc
internal import POSIX
package import Synchronization

/// Standard output and standard error.
package enum Console {
    /// - Returns: 0, or errno.
    package static func write(_ bytes: [UInt8]) -> Int32 {
        var rest = bytes[...]
        while !rest.isEmpty {
            let count = rest.withUnsafeBytes { Glibc.write(STDOUT_FILENO, $0.baseAddress, $0.count) }
            if count < 0, errno == EINTR || errno == EAGAIN { continue }
            guard count > 0 else { return errno }
            rest = rest.dropFirst(count)
        }
        return 0
    }

    package static func print(_ text: String) { print(Array(text.utf8)) }

    /// Ends the program quietly if the reader has closed the pipe.
    package static func print(_ bytes: [UInt8]) {
        let code = write(bytes)
        guard code != 0 else { return }
        if code != EPIPE { note("the output cannot be written: \(errorText(code))") }
        complain(irreplaceable.withLock { $0 })
        exit(code == EPIPE ? 0 : 1)
    }

    /// Output that no later command can show again. It goes to standard error if standard output cannot be written.
    package static let irreplaceable = Mutex("")

    package static func note(_ text: String) { complain("leasectl: \(text.shown)\n") }

    private static let noted = Mutex<Set<String>>([])

    package static func noteOnce(_ text: String) { if noted.withLock({ $0.insert(text).inserted }) { note(text) } }

    /// Writes to standard error without escaping.
    package static func complain(_ text: String) {
        let bytes = Array(text.utf8)
        _ = Glibc.write(STDERR_FILENO, bytes, bytes.count)
    }

    /// Whether the descriptor is a terminal that understands control sequences.
    package static func isTerminal(_ descriptor: Int32) -> Bool {
        let isDumb = getenv("TERM").map { ["", "dumb"].contains(String(cString: $0)) } ?? true
        return !isDumb && isatty(descriptor) == 1
    }

    package static func size(of descriptor: Int32 = STDOUT_FILENO) -> (columns: Int, rows: Int) {
        var size = winsize()
        guard ioctl(descriptor, UInt(TIOCGWINSZ), &size) == 0, size.ws_col > 0, size.ws_row > 0 else {
            return (80, 24)
        }
        return (min(Int(size.ws_col), 500), min(Int(size.ws_row), 500))
    }
}

/// Shows on standard error what a command is waiting for: one line, only on a terminal, erased at the end.
package final class Progress {
    private let isShown = Console.isTerminal(STDERR_FILENO)
    private var isDirty = false

    package init() {}

    deinit { clear() }

    package static func during<Result, Failure: Error>(
        _ text: String, _ body: () throws(Failure) -> Result
    ) throws(Failure) -> Result {
        let progress = Progress()
        progress.show(text)
        defer { progress.clear() }
        return try body()
    }

    package func show(_ text: String) {
        guard isShown else { return }
        isDirty = true
        // A wrapped line could not be erased.
        let room = max(Console.size(of: STDERR_FILENO).columns - 3, 1)
        Console.complain("\r\u{1B}[K\(TextWidth.cut(text.shown, room)) …")
    }

    package func clear() {
        guard isDirty else { return }
        isDirty = false
        Console.complain("\r\u{1B}[K")
    }
}
