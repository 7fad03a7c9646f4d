internal import Addressing
import ArgumentParser
internal import ControlAPI
internal import Glibc
internal import Netlink
internal import POSIX

/// Runs beside dnsmasq, as its child, and answers the queries for which dnsmasq has no record.
///
/// A runtime reports a container only once it runs, so its program may ask for its own name before that is published.
/// While a container starts, a query for an unknown name waits for that name. At other times it is refused at once.
struct LateNames: ParsableCommand {
    static let configuration = CommandConfiguration(commandName: "await-names", shouldDisplay: false)
    @Argument var folder: String
    @Argument var server: Int32
    /// The user that dnsmasq becomes.
    @Argument var user: String?

    /// The child inherits its two sockets in these places.
    private static let datagrams = STDIN_FILENO
    private static let listener = STDOUT_FILENO
    /// `server`, for the signal handler.
    private static nonisolated(unsafe) var parent: pid_t = -1

    /// Starts it for this process, which is about to become dnsmasq.
    /// - Returns: its port on 127.0.0.1.
    static func start(for folder: String, user: String?) throws -> UInt16 {
        // The kernel chooses a free port for TCP, which may be taken for UDP.
        for _ in 0..<20 {
            let stream = try bound(SOCK_STREAM, to: 0)
            var own = SocketAddress()
            _ = own.fill { getsockname(stream.number, $0, $1) }
            guard let port = own.endpoint?.port, listen(stream.number, 32) == 0,
                let datagrams = try? bound(SOCK_DGRAM, to: port)
            else { continue }
            let arguments = ["/proc/self/exe", "names", "await-names", folder, "\(getpid())"]
            _ = try spawn(
                arguments + [user].compactMap(\.self), input: datagrams.number, output: stream.number,
                errors: STDERR_FILENO, hasOwnGroup: false)
            return port
        }
        throw ControlError(.failed, "no port of 127.0.0.1 is free; end the program that takes them all")
    }

    private static func bound(_ type: __socket_type, to port: UInt16) throws -> Descriptor {
        let descriptor = Descriptor(owning: socket(AF_INET, Int32(type.rawValue | SOCK_CLOEXEC.rawValue), 0))
        var address = sockaddr_in()
        address.sin_family = sa_family_t(AF_INET)
        address.sin_port = port.bigEndian
        address.sin_addr.s_addr = INADDR_LOOPBACK.bigEndian
        try descriptor.bind(to: address)
        return descriptor
    }

    func run() throws {
        if let user, let id = getpwnam(user)?.pointee.pw_uid { try systemCall("setuid") { Int(setuid(id)) } }
        Self.parent = server
        // dnsmasq would wait for this process in vain. If it ends too, both are started again.
        defer { if getppid() == server { kill(server, SIGTERM) } }
        for number in [SIGTERM, SIGINT, SIGILL, SIGTRAP, SIGSEGV, SIGABRT] {
            signal(number) { _ in
                if getppid() == LateNames.parent { kill(LateNames.parent, SIGTERM) }
                _exit(1)
            }
        }
        var veths = try VethWatch()
        var queries = WaitingQueries(hosts: folder)
        var thread = pthread_t()
        pthread_create(&thread, nil, { _ in while true { LateNames.refuseOverTCP() } }, nil)
        while getppid() == server {
            var waited = [Self.datagrams, veths.number].map { pollfd(fd: $0, events: Int16(POLLIN), revents: 0) }
            poll(&waited, 2, queries.isEmpty ? 5_000 : 20)
            if waited[1].revents != 0, veths.consumeArrivals() { queries.expectNames() }
            if waited[0].revents != 0 {
                var (bytes, sender) = ([UInt8](repeating: 0, count: 512), SocketAddress())
                let count = sender.fill { recvfrom(Self.datagrams, &bytes, bytes.count, Int32(MSG_DONTWAIT), $0, $1) }
                if let question = DNSQuestion(Array(bytes.prefix(max(0, count)))) {
                    queries.add(question, from: sender)
                }
            }
            for (answer, sender) in queries.removeAnswered() {
                _ = sender.withPointer { sendto(Self.datagrams, answer, answer.count, Int32(MSG_DONTWAIT), $0, $1) }
            }
        }
    }

    /// Only a resolver that forwards to dnsmasq's port uses TCP. Each message follows its length (RFC 1035 §4.2.2).
    private static func refuseOverTCP() {
        let connection = Descriptor(owning: accept(listener, nil, nil))
        guard connection.number >= 0 else {
            sleep(1)
            return
        }
        var limit = timeval(tv_sec: 1, tv_usec: 0)
        setsockopt(connection.number, SOL_SOCKET, SO_RCVTIMEO, &limit, socklen_t(MemoryLayout<timeval>.size))
        func read(_ count: Int) -> [UInt8]? {
            var bytes = [UInt8](repeating: 0, count: count)
            return recv(connection.number, &bytes, count, Int32(MSG_WAITALL)) == count ? bytes : nil
        }
        guard let length = read(2), let query = read(Int(length[0]) << 8 | Int(length[1])),
            let answer = DNSQuestion(query)?.answer(nil)
        else { return }
        try? connection.write([UInt8(answer.count >> 8), UInt8(answer.count & 0xFF)] + answer)
    }
}

/// The queries that wait for a name to appear in feltd's hosts files.
private struct WaitingQueries {
    private struct Query {
        var question: DNSQuestion
        var sender: SocketAddress
        var deadline: ContinuousClock.Instant
    }

    /// From a container's veth pair until its name is published, on a slow machine.
    private static let longestStart = Duration.seconds(5)
    /// Docker waits 4 s for an answer, and the C libraries 5 s.
    private static let longestWait = Duration.seconds(3)
    /// dnsmasq refuses all queries that it cannot answer itself while 150 are open.
    private static let mostQueries = 64

    private let folder: String
    private let watch: FolderWatch?
    private var queries: [Query] = []
    private var startEnd = ContinuousClock.now
    /// Nil unless a container starts.
    private var names: [Substring: [AnyIPAddress]]?

    init(hosts folder: String) {
        self.folder = folder
        let watch = try? FolderWatch()
        self.watch = (try? watch?.add(folder)) == nil ? nil : watch
    }

    var isEmpty: Bool { queries.isEmpty }

    mutating func expectNames() { startEnd = .now + Self.longestStart }

    mutating func add(_ question: DNSQuestion, from sender: SocketAddress) {
        let deadline = queries.count < Self.mostQueries ? min(startEnd, .now + Self.longestWait) : .now
        queries.append(Query(question: question, sender: sender, deadline: deadline))
    }

    /// If dnsmasq knows the name and lacks only this type of record, it corrects "no such name" by itself. So the files
    /// are read only while a container starts.
    mutating func removeAnswered() -> [(answer: [UInt8], sender: SocketAddress)] {
        let now = ContinuousClock.now
        if startEnd <= now {
            names = nil
        } else if !queries.isEmpty, watch?.consumeChanges() != false || names == nil {
            names = readNames()
        }
        var answers: [(answer: [UInt8], sender: SocketAddress)] = []
        queries.removeAll { [names] query in
            let addresses = names?[query.question.name[...]]
            guard addresses != nil || query.deadline <= now else { return false }
            answers.append((query.question.answer(addresses), query.sender))
            return true
        }
        return answers
    }

    private func readNames() -> [Substring: [AnyIPAddress]] {
        var names: [Substring: [AnyIPAddress]] = [:]
        for file in Files.entries(of: folder) where !file.hasPrefix(".") {
            let text = String(decoding: (try? Files.read("\(folder)/\(file)")) ?? [], as: UTF8.self)
            for words in text.split(separator: "\n").map({ $0.split(separator: " ") }) {
                guard let first = words.first, let address = try? AnyIPAddress(parsing: first) else { continue }
                for name in words.dropFirst() { names[name, default: []].append(address) }
            }
        }
        return names
    }
}

extension SocketAddress {
    /// Lets a system call write the address and its length.
    fileprivate mutating func fill<Result>(
        _ call: (UnsafeMutablePointer<sockaddr>, UnsafeMutablePointer<socklen_t>) -> Result
    ) -> Result {
        var length = length
        defer { self.length = length }
        return withUnsafeMutablePointer(to: &storage) { pointer in
            pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) { call($0, &length) }
        }
    }
}
