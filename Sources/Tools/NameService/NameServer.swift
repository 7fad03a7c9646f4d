internal import Addressing
package import ControlAPI
internal import Glibc
internal import Inspection
internal import POSIX
internal import StateFiles
internal import Terminal

/// Replaces this process with a dnsmasq that answers from feltd's hosts files and asks no other machine.
package struct NameServer {
    private let daemon: LocalDaemon

    package init(daemon: LocalDaemon) { self.daemon = daemon }

    package func run() throws {
        // The unit does not start again after this error, so a machine that is overloaded at boot must not cause it.
        let version = Requirement.dnsmasq.installed(waitingAtMost: .seconds(600))
        if let problem = Dnsmasq.problem(with: version) {
            throw ControlError(.notFound, "\(problem); \(Dnsmasq.advice)")
        }
        let (suffix, port) = try awaitDiversion()
        let hosts = NameFiles(runDirectory: daemon.runDirectory).hosts
        var arguments = [
            "dnsmasq", "--keep-in-foreground", "--conf-file=/dev/null", "--pid-file=", "--no-resolv", "--no-hosts",
            "--listen-address=127.0.0.1", "--bind-interfaces", "--local=/\(suffix)/", "--local-ttl=1", "--no-negcache",
            // Otherwise dnsmasq answers nothing while the reader of its log stalls.
            "--log-async",
            // Only the cluster's part of these zones is diverted.
            "--local=/in-addr.arpa/", "--local=/ip6.arpa/",
            // This also sizes the hash table of the hosts files' names.
            "--cache-size=10000",
        ]
        var user = geteuid() == 0 ? "nobody" : nil
        if geteuid() == 0, let folder = Self.privateFolder(above: hosts) {
            Console.note("dnsmasq keeps the user root, because other users may not enter \(folder)")
            user = "root"
        }
        if let user { arguments.append("--user=\(user)") }
        if let version, Dnsmasq.followsHostsFolder(version) {
            arguments.append("--hostsdir=\(hosts)")
        } else {
            arguments.append("--addn-hosts=\(hosts)")
            try HostsReloader.start(for: hosts, user: user)
        }
        arguments.append("--port=\(try NameRelay.start(at: port, runDirectory: daemon.runDirectory, user: user))")
        Console.note("answering for \(suffix) at port \(port)")
        execvp(Requirement.path(of: "dnsmasq") ?? "dnsmasq", arguments.map { strdup($0) } + [nil])
        throw ControlError(.failed, "dnsmasq cannot be started: \(errorText(errno))")
    }

    /// The relay listens on all addresses, so it must not start before feltd's table keeps other machines away from it.
    private func awaitDiversion() throws -> (suffix: String, port: UInt16) {
        var (hasAsked, isWaiting) = (false, false)
        let backoff = Backoff(first: .milliseconds(50), limit: .microseconds(999_999))
        var wait = backoff.first
        while true {
            do {
                let client = try daemon.connect()
                guard let status = try client.call(ControlMethods.status).names else { throw ControlError.namesAreOff }
                if hasAsked, status.divertedPort == status.port { return (status.suffix, status.port) }
                if hasAsked, let problem = status.diversionProblem {
                    throw ControlError(.unhealthy, "feltd cannot redirect queries: \(problem)")
                }
                try Self.checkFree(status.port)
                _ = try client.call(ControlMethods.serveNames)
                hasAsked = true
            } catch let error as ControlClientError where error.isOutOfReach {
                if case .unreachable = error, !error.saysNotRunning { throw error }
                if error.saysNotRunning, let diverted = NameFiles(runDirectory: daemon.runDirectory).diverted {
                    try Self.checkFree(diverted.port)
                    return diverted
                }
                if !isWaiting { Console.note("waiting for feltd at \(daemon.socket)") }
                isWaiting = true
            }
            usleep(UInt32(wait / .microseconds(1)))
            wait = backoff.next(after: wait)
        }
    }

    /// Throws if another program has the port. feltd's table would cut that program off from other machines.
    private static func checkFree(_ port: UInt16) throws {
        for type in [SOCK_DGRAM, SOCK_STREAM] {
            let probe = Descriptor(owning: Socket.open(AF_INET, type))
            // Connections that have ended do not count.
            Socket.set(probe.number, SOL_SOCKET, SO_REUSEADDR, type == SOCK_STREAM ? 1 : 0)
            var address = sockaddr_in()
            address.sin_family = sa_family_t(AF_INET)
            address.sin_port = port.bigEndian
            do { try probe.bind(to: address) } catch {
                throw ControlError(
                    .conflict,
                    "port \(port): \(error.reason); unless names are served already, give feltd another --dns-port")
            }
        }
    }

    private static func privateFolder(above path: String) -> String? {
        sequence(first: path) { $0.count > 1 ? Files.parent(of: $0) : nil }.first { folder in
            var status = stat()
            return stat(folder, &status) == 0 && status.st_mode & S_IXOTH == 0
        }
    }
}
