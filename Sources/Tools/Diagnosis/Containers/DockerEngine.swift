internal import Addressing
internal import ControlAPI
internal import Formats
internal import Glibc
package import POSIX

/// A client of Docker's Engine API. The `docker` command would take more memory than feltd.
package struct DockerEngine {
    private let socket: UnixSocketAddress
    private let limitSeconds: Int

    /// The IDs of the dockerd processes in this network namespace.
    package static var processes: [String] {
        let network = Files.place(of: "/proc/thread-self/ns/net")
        return Files.entries(of: "/proc").filter { name in
            Int32(name) != nil && (try? Files.read("/proc/\(name)/comm")) == Array("dockerd\n".utf8)
                && Files.place(of: "/proc/\(name)/ns/net") == network
        }
    }

    package init(limitSeconds: Int) throws {
        let host = getenv("DOCKER_HOST").map { String(cString: $0) } ?? ""
        let path = host.isEmpty ? "/var/run/docker.sock" : host.hasPrefix("unix://") ? String(host.dropFirst(7)) : ""
        guard let socket = UnixSocketAddress(path: path) else {
            throw ControlError(
                .badRequest, "DOCKER_HOST \(quoted(host)) is no socket of this machine; write unix://PATH")
        }
        self.socket = socket
        self.limitSeconds = limitSeconds
    }

    /// A connection on which Docker writes these events.
    package func events(_ names: [String]) throws -> Descriptor {
        let filter = JSONValue.object(["event": .array(names.map { .string($0) })]).line
        return try request("/events?filters=" + filter.utf8.map { "%\($0.hexadecimal)" }.joined())
    }

    /// The running containers, and all networks.
    package func inventory() throws -> (containers: [RuntimeContainer], networks: [RuntimeNetworkInfo]) {
        // A network exists before its containers, so in this order each container's network is known.
        guard let running = try get("/containers/json") else {
            throw ControlError(.unavailable, "\(socket.path) is not Docker's socket")
        }
        // The list lacks the aliases.
        let inspected = try running.elements.compactMap { $0["Id"]?.string }.compactMap {
            try get("/containers/\($0)/json")
        }
        let networks = try get("/networks")?.elements.map(RuntimeNetworkInfo.init) ?? []
        return (inspected.compactMap { RuntimeContainer(inspected: $0, networks: networks) }, networks)
    }

    /// The daemon's ID, and whether it works without iptables. Only API 1.49 and later tell that, so an older client's
    /// `docker info` does not. A request without a version gets the daemon's latest.
    package func firewall() throws -> (daemon: String?, usesNftables: Bool) {
        let info = try get("/info")
        return (info?["ID"]?.string, info?["FirewallBackend"]?["Driver"]?.string?.hasPrefix("nftables") == true)
    }

    /// Sends a GET request and returns the connection. Uses HTTP/1.0, so that the response is not chunked and ends with
    /// the connection.
    private func request(_ path: String) throws -> Descriptor {
        let number = Socket.open(AF_UNIX, SOCK_STREAM)
        let connection = Descriptor(owning: number)
        Socket.setTimeout(number, .seconds(limitSeconds), for: SO_SNDTIMEO, SO_RCVTIMEO)
        guard socket.withPointer({ connect(number, $0, $1) }) == 0 else {
            throw ControlError(.unavailable, "Docker does not answer at \(socket.path): \(errorText(errno))")
        }
        try connection.write(Array("GET \(path) HTTP/1.0\r\nHost: docker\r\n\r\n".utf8))
        return connection
    }

    /// Fetches an object of Docker's API. Returns nil if there is no such object.
    private func get(_ path: String) throws -> JSONValue? {
        let answer = try request(path).read(limit: 64 << 20)
        let status = String(decoding: answer.dropFirst("HTTP/1.0 ".count).prefix(3), as: UTF8.self)
        if status == "404" { return nil }
        guard status == "200", let gap = answer.firstRange(of: Array("\r\n\r\n".utf8)) else {
            throw ControlError(.unavailable, "Docker answers \(path) with status \(quoted(status))")
        }
        return try JSONValue(parsing: answer[gap.upperBound...])
    }
}
