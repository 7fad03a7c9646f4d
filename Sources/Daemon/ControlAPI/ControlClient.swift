internal import Formats
package import Glibc
internal import POSIX
internal import Problems

/// The address of a Unix socket in the file system (unix(7)).
package struct UnixSocketAddress: Sendable {
    /// Bytes in sun_path without its terminating zero.
    package static let maxPathBytes = 107

    package let path: String

    /// Fails if the path is empty, too long, or contains a zero byte.
    package init?(path: String) {
        guard (1...Self.maxPathBytes).contains(path.utf8.count), !path.utf8.contains(0) else { return nil }
        self.path = path
    }

    package func withPointer<Result>(_ body: (UnsafePointer<sockaddr>, socklen_t) -> Result) -> Result {
        var address = sockaddr_un()
        address.sun_family = sa_family_t(AF_UNIX)
        withUnsafeMutableBytes(of: &address.sun_path) { $0.copyBytes(from: path.utf8) }
        return withUnsafePointer(to: &address) { pointer in
            pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) {
                body($0, socklen_t(MemoryLayout<sockaddr_un>.size))
            }
        }
    }
}

/// Why a request got no result.
package enum ControlClientError: Error, Hashable, Sendable, CustomStringConvertible {
    case unreachable(String, Int32)
    case timedOut(String, Double)
    case closed(String)
    case protocolViolation(String)
    case refused(ControlError)

    package var description: String {
        switch self {
        case .unreachable(let path, ENOENT), .unreachable(let path, ECONNREFUSED):
            "feltd is not running (nobody answers at \(path)); see `leasectl doctor`, or name its socket with --socket"
        case .unreachable(let path, EACCES): "\(path) may not be opened; use sudo, or \(Self.wayIntoGroup(of: path))"
        case .unreachable(let path, let code): "feltd cannot be reached at \(path): \(errorText(code))"
        case .timedOut(let path, let seconds):
            "feltd at \(path) did not answer within \(seconds) s; see its log, or give a longer --timeout"
        case .closed(let path): "feltd at \(path) closed the connection; it has stopped"
        case .protocolViolation(let problem): problem
        case .refused(let error): error.message
        }
    }

    /// How a user may get to read over the socket.
    private static func wayIntoGroup(of path: String) -> String {
        var status = stat()
        guard stat(path, &status) == 0, status.st_gid != 0 else {
            return "join the group that feltd's --control-group names (felt, for the packaged service)"
        }
        var entry = group()
        var found: UnsafeMutablePointer<group>?
        var strings = [CChar](repeating: 0, count: 64 << 10)
        let name = strings.withUnsafeMutableBufferPointer { buffer -> String in
            guard let start = buffer.baseAddress, getgrgid_r(status.st_gid, &entry, start, buffer.count, &found) == 0,
                found != nil
            else { return "\(status.st_gid)" }
            return String(cString: entry.gr_name)
        }
        return "join the group \(name) with `sudo usermod -aG \(name) $USER` and log in again"
    }

    /// The description for doctor, which gives its own advice if feltd is not running.
    package var withoutAdvice: String {
        guard saysNotRunning, case .unreachable(let path, _) = self else { return description }
        return "feltd is not running (nobody answers at \(path))"
    }

    /// Whether the database can answer instead: no daemon is running, or it is still starting.
    package var allowsDatabase: Bool {
        if case .refused(let error) = self { error.code == .unavailable && !waitsForDisk } else { saysNotRunning }
    }

    /// Whether feltd cannot start because the disk does not respond. Reading the database would hang, too.
    package var waitsForDisk: Bool { problems.contains(.storeSlow) }

    package var isStarting: Bool { problems.contains(.notReady) }

    private var problems: [Problem] { if case .refused(let error) = self { error.codes?.all ?? [] } else { [] } }

    /// Whether feltd does not run, has just stopped, or is not ready for requests.
    package var isOutOfReach: Bool {
        switch self {
        case .unreachable, .closed: true
        case .refused(let error): error.code == .unavailable
        case .timedOut, .protocolViolation: false
        }
    }

    package var saysNotRunning: Bool {
        if case .unreachable(_, let code) = self { code == ENOENT || code == ECONNREFUSED } else { false }
    }
}

/// A blocking client of a running feltd, over its Unix socket.
package final class ControlClient {
    private let path: String
    private let socket: Descriptor
    private let timeout: Double?
    private var input: [UInt8] = []
    private var lastID: Int64 = 0

    /// Connects.
    /// - Parameter timeout: seconds for connecting and then for each answer. Nil waits forever.
    package init(path: String, timeout: Double?) throws(ControlClientError) {
        guard let address = UnixSocketAddress(path: path) else { throw .unreachable(path, ENAMETOOLONG) }
        let number = Socket.open(AF_UNIX, SOCK_STREAM)
        guard number >= 0 else { throw .unreachable(path, errno) }
        self.path = path
        self.timeout = timeout
        socket = Descriptor(owning: number)
        // Bounds send(2), and connect(2), which waits while the daemon's queue of connections is full (unix(7)).
        if let timeout { Socket.setTimeout(number, .seconds(min(max(timeout, 0.001), 86_400)), for: SO_SNDTIMEO) }
        guard address.withPointer({ connect(number, $0, $1) }) == 0 else {
            if errno == EAGAIN { throw .timedOut(path, timeout ?? 0) }
            throw .unreachable(path, errno)
        }
    }

    /// Sends one request and waits for its answer.
    package func call<Parameters, Result>(
        _ method: ControlMethod<Parameters, Result>, _ parameters: Parameters
    ) throws(ControlClientError) -> Result {
        try send(method, parameters)
        return try answer(within: timeout)
    }

    package func call<Result>(_ method: ControlMethod<NoParameters, Result>) throws(ControlClientError) -> Result {
        try call(method, NoParameters())
    }

    /// Streams events until `body` returns false. Throws `closed` when the daemon stops. The first event is of kind
    /// `watching`: no later event is missed. The timeout applies only to that first event.
    package func watch(_ body: (EventInfo) throws -> Bool) throws {
        try send(ControlMethods.watch, NoParameters())
        var limit = timeout
        while try body(try answer(within: limit)) { limit = nil }
    }

    private func send<Parameters, Result>(
        _ method: ControlMethod<Parameters, Result>, _ parameters: Parameters
    ) throws(ControlClientError) {
        lastID += 1
        var rest: ArraySlice<UInt8>
        do {
            rest = Array((try ControlRequest(id: lastID, method: method.name, parameters).line + "\n").utf8)[...]
        } catch {
            throw .protocolViolation("the request could not be written: \(error)")
        }
        while !rest.isEmpty {
            let count = rest.withUnsafeBytes {
                Glibc.send(socket.number, $0.baseAddress, $0.count, Int32(MSG_NOSIGNAL))
            }
            if count < 0 {
                if errno == EINTR { continue }
                if errno == EAGAIN { throw .timedOut(path, timeout ?? 0) }
                // The daemon may have said why before it closed.
                if errno == EPIPE || errno == ECONNRESET { return }
                throw .closed(path)
            }
            rest = rest.dropFirst(count)
        }
    }

    private struct Answer<Result: Decodable>: Decodable {
        var id: Int64?
        var result: Result?
        var error: ControlError?
    }

    private struct AnswerHeader: Decodable {
        var id: Int64
    }

    private func answer<Result: Decodable>(within timeout: Double?) throws(ControlClientError) -> Result {
        let deadline = timeout.map { ContinuousClock.now + .seconds($0) }
        while true {
            let line = try nextLine(timeout, deadline)
            let answer: Answer<Result>
            do {
                answer = try JSONLine.decode(Answer<Result>.self, from: line)
            } catch {
                // The late answer to an earlier call may have a result of another type.
                if let header = try? JSONLine.decode(AnswerHeader.self, from: line), header.id != lastID { continue }
                throw .protocolViolation("feltd's answer is not understood: \(JSONLine.explain(error))")
            }
            if let id = answer.id, id != lastID { continue }
            if let error = answer.error { throw .refused(error) }
            guard let result = answer.result else {
                throw .protocolViolation("feltd's answer has neither result nor error")
            }
            return result
        }
    }

    private func nextLine(
        _ timeout: Double?, _ deadline: ContinuousClock.Instant?
    ) throws(ControlClientError) -> [UInt8] {
        var buffer = [UInt8](repeating: 0, count: 64 << 10)
        var searched = 0
        while true {
            if let end = input[searched...].firstIndex(of: UInt8(ascii: "\n")) {
                let line = Array(input[..<end])
                input.removeFirst(end + 1)
                return line
            }
            searched = input.count
            guard input.count <= ControlProtocol.maxAnswerBytes else {
                throw .protocolViolation("feltd's answer is too long")
            }
            var waited = pollfd(fd: socket.number, events: Int16(POLLIN), revents: 0)
            let milliseconds = deadline.map { max(0, min(($0 - .now) / .milliseconds(1), 1e9)) }
            let ready = poll(&waited, 1, milliseconds.map { Int32($0.rounded(.up)) } ?? -1)
            if ready < 0, errno == EINTR { continue }
            if ready == 0 { throw .timedOut(path, timeout ?? 0) }
            let count = read(socket.number, &buffer, buffer.count)
            if count < 0, errno == EINTR { continue }
            guard count > 0 else { throw .closed(path) }
            input += buffer[..<count]
        }
    }
}
