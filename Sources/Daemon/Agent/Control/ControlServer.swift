package import ControlAPI
internal import Glibc
internal import POSIX
internal import Synchronization

/// Serves the control socket (JSON lines). Each client has a thread of its own, which works on one request after the
/// other. A client that sends many requests at once has to wait. A client that stops reading is disconnected, and the
/// log says so.
package final class ControlServer: Sendable {
    /// The most clients at once. A further client replaces the one that has been idle longest, or is asked to try
    /// again.
    package static let maxClients = 64
    /// How many of them may be read-only clients, so that root always finds a place.
    static let maxReaders = 48
    /// How many invalid lines in a row are tolerated.
    private static let maxBadLines = 32

    private let socket: ControlListener.BoundSocket
    private let connections = Mutex<[ControlConnection]>([])
    /// The clients that receive events, and the ids of their `watch` requests.
    private let watchers = Mutex<[(connection: ControlConnection, id: Int64)]>([])
    private let handler: @Sendable (ControlRequest) async -> ControlReply
    private let stall: Duration
    private let log: @Sendable (String) -> Void

    /// Creates the socket (mode 0660) and its directory. No request is answered before `start`.
    /// - Parameters:
    ///   - group: the id of the group that may use the socket, besides its owner.
    ///   - stall: how long a client may leave an answer unread, or a request unfinished.
    ///   - handler: answers all requests but `watch`.
    package init(
        path: String, group: UInt32? = nil, stall: Duration = .seconds(10),
        log: @escaping @Sendable (String) -> Void = { _ in },
        handler: @escaping @Sendable (ControlRequest) async -> ControlReply
    ) throws(ControlServerError) {
        socket = try ControlListener.open(path, group: group)
        self.handler = handler
        self.stall = stall
        self.log = log
    }

    package func start() {
        Threads.start { [self] in
            while let connection = accept() { admit(connection) }
        }
    }

    /// Removes the socket and closes all connections. May be called more than once.
    package func stop() {
        socket.remove()
        shutdown(socket.descriptor, Int32(SHUT_RDWR))
        connections.withLock { $0.forEach { $0.end() } }
    }

    /// Sends an event to all watchers. Never blocks, and costs next to nothing while there are none.
    package func publish(_ event: EventInfo) {
        let dropped = watchers.withLock { watchers in
            guard !watchers.isEmpty else { return 0 }
            let (reply, count) = (ControlReply(event), watchers.count)
            watchers.removeAll { !$0.connection.sendNow(reply.line(id: $0.id)) }
            return count - watchers.count
        }
        for _ in 0..<dropped { logDropped("it does not keep up with the events it watches") }
    }

    private func logDropped(_ reason: String) { log("dropped a client of the control socket: \(reason)") }

    // MARK: Clients

    /// The next client. Nil once the server has stopped.
    private func accept() -> ControlConnection? {
        while true {
            let descriptor = Glibc.accept(socket.descriptor, nil, nil)
            if descriptor >= 0 { return ControlConnection(descriptor, stall: stall) }
            switch errno {
            case EINVAL: return nil
            case EINTR, ECONNABORTED: continue
            default:
                log("cannot take a client of the control socket: \(errorText(errno)); trying again")
                sleep(1)
            }
        }
    }

    private func admit(_ connection: ControlConnection) {
        if makeRoom(for: connection), Threads.startIfPossible({ [self] in serve(connection) }) { return }
        remove(connection)
        let error = ControlError(.unavailable, "feltd has too many clients; close one, or try again")
        _ = connection.sendNow(ControlReply.failure(error).line(id: nil))
        log("refused a client of the control socket: too many are connected")
    }

    /// Adds a client, or returns false if there is no room. If there are too many clients, the new client replaces the
    /// client that has been idle longest, which can connect again. A read-only client never replaces a client that may
    /// make changes.
    private func makeRoom(for newcomer: ControlConnection) -> Bool {
        connections.withLock { connections in
            let isFull =
                connections.count >= Self.maxClients
                || !newcomer.mayChange && connections.count { !$0.mayChange } >= Self.maxReaders
            if isFull {
                let idle = connections.compactMap { client in
                    newcomer.mayChange || !client.mayChange ? client.idleSince.map { (client, since: $0) } : nil
                }
                guard let (longest, _) = idle.min(by: { $0.since < $1.since }), longest.endIfIdle() else {
                    return false
                }
                connections.removeAll { $0 === longest }
            }
            connections.append(newcomer)
            return true
        }
    }

    private func remove(_ connection: ControlConnection) {
        watchers.withLock { $0.removeAll { $0.connection === connection } }
        connections.withLock { $0.removeAll { $0 === connection } }
    }

    private func serve(_ connection: ControlConnection) {
        defer { remove(connection) }
        var (input, badLines) = ([UInt8](), 0)
        do throws(ControlConnection.Problem) {
            while badLines < Self.maxBadLines, let line = try connection.readLine(&input) {
                switch Result(catching: { () throws(ControlError) in try ControlRequest(line: line) }) {
                case .success(let request):
                    badLines = 0
                    try answer(request, on: connection)
                case .failure(let error):
                    badLines += 1
                    try connection.send(ControlReply.failure(error).line(id: nil))
                }
            }
        } catch {
            switch error {
            case .hasHungUp: break
            case .sendsTooMuch:
                let error = ControlError(
                    .badRequest, "a request is longer than \(ControlProtocol.maxRequestBytes) bytes")
                _ = connection.sendNow(ControlReply.failure(error).line(id: nil))
            case .doesNotRead: logDropped("it does not read its answers")
            case .doesNotFinish: logDropped("it does not finish its request")
            }
        }
    }

    private func answer(
        _ request: ControlRequest, on connection: ControlConnection
    ) throws(ControlConnection.Problem) {
        guard connection.mayChange || ControlMethods.forReaders.contains(request.method) else {
            let error = ControlError(
                .notPermitted, "only root may do this (\(request.method)): members of the socket's group may only read")
            return try connection.send(ControlReply.failure(error).line(id: request.id))
        }
        guard request.method != ControlMethods.watch.name else { return watch(connection, id: request.id) }
        let answer = Answer()
        Task { [handler] in answer.give(await handler(request)) }
        try connection.send(answer.wait().line(id: request.id))
    }

    /// Lets the client receive events until it hangs up.
    private func watch(_ connection: ControlConnection, id: Int64) {
        let begun = EventInfo(kind: .watching, message: "watching; new events follow")
        watchers.withLock { watchers in
            // The client receives every event after this answer, and none before it.
            if connection.sendNow(ControlReply(begun).line(id: id)) { watchers.append((connection, id)) }
        }
        connection.awaitEnd()
    }

    /// The answer to a request, for which the client's thread waits.
    private final class Answer: Sendable {
        private let reply = Mutex<ControlReply?>(nil)
        private let isThere = Semaphore()

        func give(_ reply: ControlReply) {
            self.reply.withLock { $0 = reply }
            isThere.signal()
        }

        func wait() -> ControlReply {
            isThere.wait()
            return reply.withLock { $0 } ?? .failure(ControlError(.failed, "there is no answer"))
        }
    }
}

/// A client's connection. Only the client's own thread reads from it.
final class ControlConnection: Sendable {
    enum Problem: Error {
        case hasHungUp
        case sendsTooMuch
        case doesNotRead
        case doesNotFinish
    }

    private struct State {
        /// The time since which the client has had no request. Nil while it has one.
        var idleSince: ContinuousClock.Instant? = .now
        var hasEnded = false
    }

    private let descriptor: Int32
    private let stall: Duration
    private let state = Mutex(State())
    /// Whether the client may use all methods, not only those for reading (see `ControlMethods.forReaders`).
    let mayChange: Bool

    /// How long a client must have been idle before a new one may replace it.
    private static let minIdle = Duration.seconds(1)
    /// Bytes that the kernel keeps for a client that reads slowly: room for about a thousand events.
    private static let sendBuffer: Int32 = 512 << 10

    init(_ descriptor: Int32, stall: Duration) {
        self.descriptor = descriptor
        self.stall = stall
        mayChange = PeerUser.isTrusted(descriptor)
        _ = fcntl(descriptor, F_SETFD, FD_CLOEXEC)
        Socket.set(descriptor, SOL_SOCKET, SO_SNDBUFFORCE, Self.sendBuffer)
        Socket.setTimeout(descriptor, stall, for: SO_RCVTIMEO, SO_SNDTIMEO)
    }

    deinit { close(descriptor) }

    var idleSince: ContinuousClock.Instant? { state.withLock(\.idleSince) }

    /// Closes the connection, and wakes its thread.
    func end() {
        state.withLock { $0.hasEnded = true }
        shutdown(descriptor, Int32(SHUT_RDWR))
    }

    /// Closes the connection if the client has been idle for a while.
    func endIfIdle() -> Bool {
        let isIdle = state.withLock { state in
            guard let since = state.idleSince, since + Self.minIdle <= .now else { return false }
            state.hasEnded = true
            return true
        }
        if isIdle { end() }
        return isIdle
    }

    // MARK: Reading

    /// The next line that is not blank, without its line break. Nil if the client sends no more.
    /// - Parameter input: what was received and not returned yet.
    func readLine(_ input: inout [UInt8]) throws(Problem) -> [UInt8]? {
        let line = try nextLine(&input)
        return state.withLock { state in
            state.idleSince = nil
            return state.hasEnded ? nil : line
        }
    }

    private func nextLine(_ input: inout [UInt8]) throws(Problem) -> [UInt8]? {
        var begun: ContinuousClock.Instant?
        while true {
            while let end = input.firstIndex(of: UInt8(ascii: "\n")), end <= ControlProtocol.maxRequestBytes {
                let line = Array(input[..<end])
                input.removeFirst(end + 1)
                if !Self.isBlank(line) { return line }
            }
            guard input.count <= ControlProtocol.maxRequestBytes else { throw .sendsTooMuch }
            if input.isEmpty {
                state.withLock { $0.idleSince = $0.idleSince ?? .now }
            } else {
                state.withLock { $0.idleSince = nil }
                begun = begun ?? .now
                if let begun, begun + stall <= .now { throw .doesNotFinish }
            }
            guard try receive(&input) else {
                // The last line may lack a line break.
                defer { input = [] }
                return Self.isBlank(input) ? nil : input
            }
        }
    }

    /// - Returns: false if the client has closed its side.
    private func receive(_ input: inout [UInt8]) throws(Problem) -> Bool {
        var chunk = [UInt8](repeating: 0, count: 16 << 10)
        let count = recv(descriptor, &chunk, chunk.count, 0)
        if count < 0, errno != EAGAIN, errno != EINTR { throw .hasHungUp }
        input += chunk.prefix(max(0, count))
        return count != 0
    }

    private static func isBlank(_ line: [UInt8]) -> Bool {
        line.allSatisfy { $0 == UInt8(ascii: " ") || $0 == UInt8(ascii: "\t") || $0 == UInt8(ascii: "\r") }
    }

    /// Waits until the client hangs up.
    func awaitEnd() {
        var waited = pollfd(fd: descriptor, events: 0, revents: 0)
        while poll(&waited, 1, -1) < 0, errno == EINTR {}
    }

    // MARK: Writing

    /// Sends an answer, at the speed at which the client reads.
    func send(_ bytes: [UInt8]) throws(Problem) {
        var rest = bytes[...]
        while !rest.isEmpty {
            let count = rest.withUnsafeBytes { Glibc.send(descriptor, $0.baseAddress, $0.count, Int32(MSG_NOSIGNAL)) }
            if count < 0, errno != EINTR { throw errno == EAGAIN ? .doesNotRead : .hasHungUp }
            rest = rest.dropFirst(max(0, count))
        }
    }

    /// Sends a line without waiting. Closes the connection if there is no room for it.
    func sendNow(_ line: [UInt8]) -> Bool {
        let flags = Int32(MSG_NOSIGNAL) | Int32(MSG_DONTWAIT)
        let isSent = Glibc.send(descriptor, line, line.count, flags) == line.count
        if !isSent { end() }
        return isSent
    }
}

/// The user at the other end of a Unix socket.
enum PeerUser {
    /// Whether the client runs as root or as this process's user: SO_PEERCRED, unix(7).
    static func isTrusted(_ descriptor: Int32) -> Bool {
        // struct ucred: process, user, group.
        var credentials: [UInt32] = [0, .max, .max]
        var length = socklen_t(MemoryLayout<UInt32>.stride * credentials.count)
        guard getsockopt(descriptor, SOL_SOCKET, SO_PEERCRED, &credentials, &length) == 0 else { return false }
        return credentials[1] == 0 || credentials[1] == geteuid()
    }
}

/// Why the control socket cannot be made.
package struct ControlServerError: Error, Hashable, Sendable, CustomStringConvertible {
    package enum Problem: Hashable, Sendable {
        case inUse
        /// The path exists and is not a socket.
        case occupied
        case pathTooLong
        case system(String, Int32)
    }

    package let path: String
    package let problem: Problem

    package var description: String {
        let what = "control socket \(path)"
        switch problem {
        case .inUse:
            return "\(what) is answered by another feltd; stop that one or name another directory with --run-dir"
        case .occupied: return "\(what) exists and is not a socket; move it away or name another --run-dir"
        case .pathTooLong:
            return "\(what) has too long a path for a Unix socket (107 bytes); name a shorter one with --run-dir"
        case .system(let call, let code):
            return
                "\(what) cannot be made: \(call): \(errorText(code)); make its directory writable or name "
                + "another with --run-dir"
        }
    }
}

/// Creates the listening socket with mode 0660. Replaces the socket of a dead daemon, but not that of a running one.
enum ControlListener {
    /// A listening socket, and its name in the file system.
    final class BoundSocket: Sendable {
        let descriptor: Int32
        private let path: String
        private let device: UInt
        private let inode: UInt

        fileprivate init(descriptor: Int32, path: String, status: stat) {
            self.descriptor = descriptor
            self.path = path
            device = UInt(status.st_dev)
            inode = UInt(status.st_ino)
        }

        deinit { close(descriptor) }

        /// Removes the name, unless another daemon has taken it by now.
        func remove() {
            var status = stat()
            guard lstat(path, &status) == 0, UInt(status.st_dev) == device, UInt(status.st_ino) == inode else { return }
            unlink(path)
        }
    }

    static func open(_ path: String, group: UInt32?) throws(ControlServerError) -> BoundSocket {
        guard let address = UnixSocketAddress(path: path) else {
            throw ControlServerError(path: path, problem: .pathTooLong)
        }
        let directory = Files.parent(of: path)
        do { try Files.makeDirectories(directory) } catch {
            throw ControlServerError(path: path, problem: .system("mkdir \(directory)", error.code))
        }
        let listener = Socket.open(AF_UNIX, SOCK_STREAM)
        guard listener >= 0 else { throw ControlServerError(path: path, problem: .system("socket", errno)) }
        do throws(ControlServerError) {
            try clear(address)
            guard address.withPointer({ bind(listener, $0, $1) }) == 0 else {
                throw ControlServerError(path: path, problem: .system("bind", errno))
            }
            // Set the mode before anyone can connect. umask(2) would change it for every thread.
            guard chmod(path, 0o660) == 0 else {
                throw ControlServerError(path: path, problem: .system("chmod", errno))
            }
            if let group, chown(path, uid_t.max, group) != 0 {
                throw ControlServerError(path: path, problem: .system("chown", errno))
            }
            var status = stat()
            guard lstat(path, &status) == 0, listen(listener, 64) == 0 else {
                throw ControlServerError(path: path, problem: .system("listen", errno))
            }
            return BoundSocket(descriptor: listener, path: path, status: status)
        } catch {
            close(listener)
            throw error
        }
    }

    /// Removes the socket of a daemon that died.
    private static func clear(_ address: UnixSocketAddress) throws(ControlServerError) {
        var status = stat()
        guard lstat(address.path, &status) == 0 else { return }
        guard status.st_mode & S_IFMT == S_IFSOCK else {
            throw ControlServerError(path: address.path, problem: .occupied)
        }
        let probe = Socket.open(AF_UNIX, SOCK_STREAM, isBlocking: false)
        guard probe >= 0 else { throw ControlServerError(path: address.path, problem: .system("socket", errno)) }
        defer { close(probe) }
        // EAGAIN: a daemon is listening, but is busy (unix(7)).
        if address.withPointer({ connect(probe, $0, $1) }) == 0 || errno == EAGAIN {
            throw ControlServerError(path: address.path, problem: .inUse)
        }
        guard unlink(address.path) == 0 || errno == ENOENT else {
            throw ControlServerError(path: address.path, problem: .system("unlink", errno))
        }
    }
}
