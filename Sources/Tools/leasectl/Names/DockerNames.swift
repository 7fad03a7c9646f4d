internal import Addressing
internal import ControlAPI
internal import Glibc
internal import POSIX

/// Docker's containers, from its Engine API. `docker events` would take more memory than feltd.
struct DockerNames: NameSource {
    private let socket: UnixSocketAddress

    init() throws {
        let host = getenv("DOCKER_HOST").map { String(cString: $0) } ?? ""
        let path = host.isEmpty ? "/var/run/docker.sock" : host.hasPrefix("unix://") ? String(host.dropFirst(7)) : ""
        guard let socket = UnixSocketAddress(path: path) else {
            throw ControlError(
                .badRequest, "DOCKER_HOST \(quoted(host)) is no socket of this machine; write unix://PATH")
        }
        self.socket = socket
    }

    func subscribe() throws -> Subscription {
        // Without the filter, each health check would cause three events.
        let filter = #"{"event":["start","die","rename","connect","disconnect"]}"#
        return Subscription(try request("/events?filters=" + filter.utf8.map { "%\($0.hexadecimal)" }.joined()))
    }

    func list() throws -> (containers: [NamedAddress], isPending: Bool) {
        guard let running = try get("/containers/json") else {
            throw ControlError(.unavailable, "\(socket.path) is not Docker's socket")
        }
        // The list lacks the aliases.
        let inspected = try running.elements.compactMap { $0["Id"]?.string }.compactMap {
            try get("/containers/\($0)/json")
        }
        return (inspected.flatMap { NamedAddress.all(ofInspected: $0) }, false)
    }

    /// With HTTP/1.0, the answer has no chunks and ends with the connection.
    private func request(_ path: String) throws -> Descriptor {
        let number = Glibc.socket(AF_UNIX, Int32(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue), 0)
        let connection = Descriptor(owning: number)
        var limit = timeval(tv_sec: 15, tv_usec: 0)
        for option in [SO_SNDTIMEO, SO_RCVTIMEO] {
            setsockopt(number, SOL_SOCKET, option, &limit, socklen_t(MemoryLayout<timeval>.size))
        }
        guard socket.withPointer({ connect(number, $0, $1) }) == 0 else {
            throw ControlError(.unavailable, "Docker does not answer at \(socket.path): \(errorText(errno))")
        }
        try connection.write(Array("GET \(path) HTTP/1.0\r\nHost: docker\r\n\r\n".utf8))
        return connection
    }

    /// Nil if there is no such object.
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

/// podman's containers. It has no daemon, but describes them as Docker does.
struct PodmanNames: NameSource {
    func subscribe() throws -> Subscription {
        let events = ["start", "restart", "died", "cleanup", "remove", "rename", "connect", "disconnect"]
        return try Subscription(running: ["podman", "events"] + events.map { "--filter=event=\($0)" })
    }

    func list() throws -> (containers: [NamedAddress], isPending: Bool) {
        let podman = ContainerRuntime.podman
        let running = try JSONValue(parsing: podman.run(["ps", "--pod", "--format", "json"]).utf8).elements
        let ids = running.compactMap { $0["Id"]?.string }
        // The description of one container takes about 10 KB.
        let inspected = try stride(from: 0, to: ids.count, by: 50).flatMap { start in
            try JSONValue(parsing: podman.run(["container", "inspect"] + ids[start...].prefix(50)).utf8).elements
        }
        let containers = inspected.flatMap { container in
            NamedAddress.all(
                ofInspected: container, pod: running.first { $0["Id"] == container["Id"] }?["PodName"]?.string)
        }
        return (containers, false)
    }
}

extension NamedAddress {
    /// Reads what `inspect` says of a container.
    static func all(ofInspected container: JSONValue, pod: String? = nil) -> [NamedAddress] {
        let (state, labels) = (container["State"], container["Config"]?["Labels"])
        guard state?["Running"] == .bool(true) || state?["Paused"] == .bool(true) else { return [] }
        var names = [pod ?? ""]
        if container["IsInfra"] != .bool(true) {
            names.append(String((container["Name"]?.string ?? "").trimmingPrefix("/")))
        }
        let project = labels?["com.docker.compose.project"]?.string
        // A container of `compose run` does not serve.
        if let project, let service = labels?["com.docker.compose.service"]?.string,
            labels?["com.docker.compose.oneoff"] != .string("True")
        {
            names.append("\(project)-\(service)")
        }
        let process = (state?["Pid"]?.wholeNumber).flatMap { isRunning($0) ? $0 : nil }
        return (container["NetworkSettings"]?["Networks"]?.members ?? []).flatMap { network in
            // On a project's own network, an alias such as db means only that project's service.
            let isPrivate = project.map { network.key.hasPrefix($0 + "_") } ?? false
            let aliases = (network.value["Aliases"]?.elements ?? []).compactMap(\.string).filter { alias in
                // The runtime adds the short ID of the container, or of its pod's first one.
                !isPrivate && !(alias.count == 12 && alias.allSatisfy(\.isHexDigit))
            }
            return ["IPAddress", "GlobalIPv6Address"].compactMap { network.value[$0]?.string }.filter { !$0.isEmpty }
                .map {
                    NamedAddress(address: $0, names: names + aliases, process: process)
                }
        }
    }
}
