internal import Addressing
internal import ControlAPI
internal import Glibc
internal import POSIX

/// Whether containers' names work on this machine.
struct NameFacts: Sendable {
    /// Why a real name did not resolve.
    enum Failure: Sendable {
        /// dnsmasq does not give its address.
        case unanswered
        /// The machine cannot send a query to any server in resolv.conf.
        case noRoute
        /// dnsmasq has the address, but a query to the machine's own server does not get there.
        case notDiverted
    }

    var instance = Instance.unnamed
    var status: NamesStatus
    var dnsmasqProblem: String?
    var unresolved: (name: String, failure: Failure)?
    /// The runtimes whose watchers should run and do not.
    var deadWatchers: [String] = []
    /// The machines that publish names, by their label.
    var machines: [String: Set<String>] = [:]
}

extension NameFacts {
    /// - Parameter list: asks feltd for all names.
    init(
        _ status: NamesStatus, of instance: Instance, files: NameFiles, host: HostFiles, network: MadeNetwork?,
        list: () -> [NameInfo]
    ) {
        self.init(instance: instance, status: status)
        let names = status.total > 0 ? list() : []
        // The container may have stopped just now, so a failure counts only the second time.
        unresolved = resolve(oneOf: names, host).flatMap { _ in resolve(oneOf: list(), host) }
        if status.divertedPort == nil || unresolved != nil { dnsmasqProblem = Dnsmasq.problem }
        for name in names {
            let labels = name.fullName.split(separator: ".")
            if labels.count == 4 { machines[String(labels[1]), default: []].insert(name.node) }
        }
        deadWatchers = ["docker", "podman", "incus", "lxd", "cni"].filter { runtime in
            if let lock = try? Descriptor(opening: files.lock(of: runtime), flags: O_RDONLY) {
                guard lockf(lock.number, F_TEST, 0) == 0 else { return false }
                if Files.exists("\(files.sources)/\(runtime)") { return true }
            }
            let unit = "\(host.root)/etc/systemd/system/\(instance.nameWatcherUnit(runtime)).service"
            let isMasked = Files.target(ofLink: unit) == "/dev/null"
            return status.divertedPort != nil && network?.runtime == runtime && !isMasked
        }
    }

    private func resolve(oneOf names: [NameInfo], _ host: HostFiles) -> (name: String, failure: Failure)? {
        guard status.diversionProblem == nil, let name = names.first(where: { !$0.address.contains(":") })?.fullName
        else { return nil }
        let addresses = names.filter { $0.fullName == name }.compactMap { try? IPv4Address(parsing: $0.address) }
        guard let port = status.divertedPort, Self.ask("127.0.0.1", port: port, for: name, expecting: addresses) == true
        else { return (name, .unanswered) }
        let servers = (host.text("/etc/resolv.conf") ?? "").split(separator: "\n")
            .map { $0.split(whereSeparator: \.isWhitespace) }.filter { $0.count > 1 && $0[0] == "nameserver" }
        // A resolver uses the first three servers, or this machine if there is none (resolv.conf(5)).
        for server in servers.isEmpty ? ["127.0.0.1"] : servers.prefix(3).map({ String($0[1]) }) {
            guard let isRight = Self.ask(server, port: 53, for: name, expecting: addresses) else { continue }
            return isRight ? nil : (name, .notDiverted)
        }
        return (name, .noRoute)
    }

    /// Sends a query for a name's A records (RFC 1035 §4.1).
    /// - Returns: whether the last record has one of the addresses. Nil if the query could not be sent.
    private static func ask(_ server: String, port: UInt16, for name: String, expecting addresses: [IPv4Address])
        -> Bool?
    {
        var hints = addrinfo()
        (hints.ai_flags, hints.ai_socktype) = (AI_NUMERICHOST, Int32(SOCK_DGRAM.rawValue))
        var found: UnsafeMutablePointer<addrinfo>?
        guard getaddrinfo(server, "\(port)", &hints, &found) == 0, let place = found?.pointee else { return nil }
        defer { freeaddrinfo(found) }
        var waited = pollfd(fd: socket(place.ai_family, place.ai_socktype, 0), events: Int16(POLLIN), revents: 0)
        defer { close(waited.fd) }
        var query: [UInt8] = [0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0]
        for label in name.split(separator: ".") { query += [UInt8(clamping: label.utf8.count)] + label.utf8 }
        query += [0, 0, 1, 0, 1]
        guard connect(waited.fd, place.ai_addr, place.ai_addrlen) == 0 else { return nil }
        guard send(waited.fd, query, query.count, 0) > 0, poll(&waited, 1, 1_000) > 0 else { return false }
        var answer = [UInt8](repeating: 0, count: 512)
        let length = recv(waited.fd, &answer, answer.count, 0)
        return length > query.count && addresses.contains { $0.networkBytes[...] == answer[..<length].suffix(4) }
    }
}
