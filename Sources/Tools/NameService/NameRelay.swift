internal import Addressing
internal import ControlAPI
internal import Dataplane
package import Glibc
internal import Inspection
internal import Netlink
internal import POSIX
internal import StateFiles

/// Runs in front of dnsmasq, as its child. It listens at the names' port, and passes each query on to dnsmasq.
///
/// dnsmasq makes all answers. The relay adds what dnsmasq cannot do: it waits for the name of a container that starts
/// (`OpenQueries`), resolves subdomains and returns a client's cookie (`DNSMessage`), and keeps IPv6 addresses from
/// WireGuard clients. It tells feltd which names had no answer, and after a boot who has got which address.
package enum NameRelay {
    /// `server`, for the signal handler.
    private static nonisolated(unsafe) var parent: pid_t = -1

    /// Starts it for this process, which is about to become dnsmasq.
    /// - Returns: the port of 127.0.0.1 at which dnsmasq must listen.
    static func start(at port: UInt16, runDirectory: String, user: String?) throws -> UInt16 {
        let serverPort = try freePort(except: port)
        let arguments = [
            "/proc/self/exe", "names", "await-names", "\(port)", "\(serverPort)", "\(getpid())", runDirectory,
        ]
        _ = try spawn(
            arguments + [user].compactMap(\.self), input: STDIN_FILENO, output: STDOUT_FILENO, errors: STDERR_FILENO,
            hasOwnGroup: false)
        return serverPort
    }

    /// The kernel chooses a free port for TCP, which may be taken for UDP.
    private static func freePort(except taken: UInt16) throws -> UInt16 {
        for _ in 0..<20 {
            guard let port = try RelaySocket.listening(SOCK_STREAM, .v4, port: 0).port, port != taken else { continue }
            if (try? RelaySocket.listening(SOCK_DGRAM, .v4, port: port)) != nil { return port }
        }
        throw ControlError(.failed, "no port of 127.0.0.1 is free; stop the program that uses them all")
    }

    /// - Parameters:
    ///   - serverPort: dnsmasq's port on 127.0.0.1.
    ///   - user: the user that dnsmasq becomes.
    package static func run(port: UInt16, serverPort: UInt16, server: pid_t, runDirectory: String, user: String?) throws
    {
        // Only root may listen at a low port, and only dnsmasq's user may signal dnsmasq.
        let opened = Result {
            try Relay(port: port, serverPort: serverPort, files: NameFiles(runDirectory: runDirectory))
        }
        if let user, let id = getpwnam(user)?.pointee.pw_uid { try systemCall("setuid") { Int(setuid(id)) } }
        Self.parent = server
        // No query reaches dnsmasq without this process. If dnsmasq ends too, both are started again.
        defer { if getppid() == server { kill(server, SIGTERM) } }
        for number in [SIGTERM, SIGINT, SIGILL, SIGTRAP, SIGSEGV, SIGABRT] {
            signal(number) { _ in
                if getppid() == NameRelay.parent { kill(NameRelay.parent, SIGTERM) }
                _exit(1)
            }
        }
        Self.endWithParent()
        let relay = try opened.get()
        // dnsmasq starts after this process, and would miss the first queries. They wait in the sockets meanwhile.
        while getppid() == server, !relay.probeServer() {}
        while getppid() == server { relay.serve(waitingAtMost: .seconds(5)) }
    }

    /// Frees the port for the next dnsmasq as soon as this one ends (PR_SET_PDEATHSIG, prctl(2)). Call it after setuid,
    /// which clears the setting.
    private static func endWithParent() {
        // Swift does not import variadic functions.
        typealias Prctl = @convention(c) (Int32, UInt, UInt, UInt, UInt) -> Int32
        let setParentDeathSignal: Int32 = 1
        guard let prctl = dlsym(nil, "prctl") else { return }
        // The signal also comes when only the thread that has started this process ends.
        signal(SIGUSR1) { _ in if getppid() != NameRelay.parent { _exit(0) } }
        _ = unsafeBitCast(prctl, to: Prctl.self)(setParentDeathSignal, UInt(SIGUSR1), 0, 0, 0)
    }
}

/// Moves queries and answers between the clients' sockets and dnsmasq.
private final class Relay {
    /// A client's TCP connection and its counterpart to dnsmasq. Only a resolver that forwards to the names' port uses
    /// TCP.
    private struct Connection {
        let client: RelaySocket
        let server: RelaySocket
        var stream = DNSStream()
        var isClientDone = false
    }

    /// dnsmasq serves no more at once.
    private static let maxConnections = 20
    private static let maxReported = 1_024
    /// The most datagrams that one socket gets through before the others have their turn.
    private static let batch = 32
    /// A query for the address of in-addr.arpa, which dnsmasq answers by itself (RFC 1035 §4.1).
    private static let probe: [UInt8] =
        [0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0] + Array("\u{7}in-addr\u{4}arpa".utf8) + [0, 0, 1, 0, 1]

    private let serverPort: UInt16
    private let server: RelaySocket
    private let datagramSockets: [RelaySocket]
    private let listeners: [RelaySocket]
    /// See `NameFiles.openReports`.
    private let reports: Descriptor?
    private let files: NameFiles
    private var connections: [Connection] = []
    private var veths: VethWatch
    /// feltd's file, and the answers that it has been told of since that changed. Each report wakes feltd.
    private var savedAnswers: [UInt8]?
    private var reported: Set<String> = []
    private var queries = OpenQueries<RelaySocket.Client>()

    init(port: UInt16, serverPort: UInt16, files: NameFiles) throws {
        func listen(_ type: __socket_type) throws -> [RelaySocket] {
            // The kernel may lack IPv6.
            let ipv6 = try? RelaySocket.listening(type, .v6, port: port)
            return [try RelaySocket.listening(type, .v4, port: port), ipv6].compactMap(\.self)
        }
        self.serverPort = serverPort
        self.files = files
        reports = files.openReports()
        veths = try VethWatch()
        listeners = try listen(SOCK_STREAM)
        datagramSockets = try listen(SOCK_DGRAM)
        server = try RelaySocket.connected(SOCK_DGRAM, toLocal: serverPort)
    }

    /// Sends dnsmasq a query, and waits 10 ms.
    /// - Returns: whether it has answered this query or an earlier one.
    func probeServer() -> Bool {
        server.send(Self.probe)
        usleep(10_000)
        return server.receive() != nil
    }

    /// Waits for something to do, and does it.
    func serve(waitingAtMost limit: Duration) {
        let ready = readyDescriptors(within: queries.nextRetry.map { $0 - .now } ?? limit)
        if ready.contains(veths.number), veths.consumeArrivals() { queries.containerStarts(at: .now) }
        if ready.contains(server.number) { passAnswers() }
        for socket in datagramSockets where ready.contains(socket.number) { passQueries(from: socket) }
        for query in queries.retry(at: .now) { server.send(query.bytes) }
        connections = connections.compactMap { passBytes(of: $0, ready: ready) }
        for listener in listeners where ready.contains(listener.number) { addConnection(from: listener) }
    }

    private func readyDescriptors(within limit: Duration) -> [Int32] {
        var sockets = [server] + datagramSockets
        sockets += connections.map(\.server)
        sockets += connections.filter { !$0.isClientDone }.map(\.client)
        if connections.count < Self.maxConnections { sockets += listeners }
        let numbers = sockets.map(\.number) + [veths.number]
        var waited = numbers.map { pollfd(fd: $0, events: Int16(POLLIN), revents: 0) }
        let milliseconds = (limit / Duration.milliseconds(1)).rounded(.up)
        poll(&waited, nfds_t(numbers.count), Int32(max(0, milliseconds)))
        return waited.filter { $0.revents != 0 }.map(\.fd)
    }

    private func passQueries(from socket: RelaySocket) {
        if Files.exists(files.loading) { queries.containerStarts(at: .now) }
        for _ in 0..<Self.batch {
            guard let (bytes, client) = socket.receiveFromClient() else { return }
            if let query = DNSMessage(bytes) { server.send(queries.add(query, from: client, at: .now).bytes) }
        }
    }

    private func passAnswers() {
        if case let state = try? Files.read(files.savedAnswers), state != savedAnswers {
            savedAnswers = state
            reported = []
        }
        for _ in 0..<(Self.batch * datagramSockets.count) {
            guard let bytes = server.receive() else { return }
            guard let message = DNSMessage(bytes), case (var answer, let client)? = queries.resolve(message, at: .now)
            else { continue }
            // The pipe fills up while feltd has no use for the names.
            if let name = answer.unansweredName { try? reports?.write(Array("\(name)\n".utf8)) }
            if savedAnswers != nil, !NameQuery.isOwnAnswer(answer.bytes) { report(answer, to: client) }
            // Their tunnel carries only IPv4, so they would call such an address outside it.
            if answer.hasIPv6Addresses, client.interface.map(Instance.isClientDevice) == true {
                answer.removeIPv6Addresses()
            }
            client.socket.send(answer.bytes, to: client)
        }
    }

    private func report(_ answer: DNSMessage, to client: RelaySocket.Client) {
        let addresses = answer.addresses
        guard !addresses.isEmpty, let name = answer.questionName, let source = client.address.endpoint?.address else {
            return
        }
        let line = "\(name) \(source) \(addresses.map(\.description).sorted().joined(separator: " "))\n"
        guard !reported.contains(line), (try? reports?.write(Array(line.utf8))) != nil else { return }
        if reported.count >= Self.maxReported { reported = [] }
        reported.insert(line)
    }

    private func addConnection(from listener: RelaySocket) {
        guard let client = listener.acceptConnection(),
            let server = try? RelaySocket.connected(SOCK_STREAM, toLocal: serverPort)
        else { return }
        connections.append(Connection(client: client, server: server))
    }

    /// - Returns: nil if the connection has ended, or if one side does not read.
    private func passBytes(of connection: Connection, ready: [Int32]) -> Connection? {
        var connection = connection
        if ready.contains(connection.client.number) {
            guard let bytes = connection.client.receive() else { return nil }
            if bytes.isEmpty {
                connection.isClientDone = true
                shutdown(connection.server.number, Int32(SHUT_WR))
            } else if !connection.server.send(connection.stream.passQueries(bytes)) {
                return nil
            }
        }
        if ready.contains(connection.server.number) {
            guard let bytes = connection.server.receive(), !bytes.isEmpty else { return nil }
            guard connection.client.send(connection.stream.passAnswers(bytes)) else { return nil }
        }
        return connection
    }
}
