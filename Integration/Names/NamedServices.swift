internal import ControlAPI
internal import Glibc
import Testing

/// A cluster in which the first machine runs a client, and every machine a server that answers with its machine's name
/// at the start. A test gives the servers their names.
final class NamedServices {
    let lab: Lab
    let client: Node
    private var servers: [BackgroundProcess] = []
    private var nameServer: BackgroundProcess
    private let resolvConf: String

    init(in lab: Lab) async throws {
        self.lab = lab
        client = lab.nodes[0]
        resolvConf = "\(lab.folder)/resolv.conf"
        try writeText(Lab.resolvConf, to: resolvConf, mode: 0o644)
        nameServer = try client.serveNames()
        servers = [try lab.startDNS()]
        for node in lab.nodes {
            for (space, answer) in [(try node.addPod().namespace, node.name), (node.namespace, "host-\(node.name)")] {
                let server = ["socat", "TCP-LISTEN:7000,fork,reuseaddr", "SYSTEM:echo \(answer)"]
                servers.append(try BackgroundProcess(space.inside(server), log: "\(node.folder)/\(answer).log"))
            }
        }
        try await waitUntil("every pod reaches every other", lab.pingMatrix()) { $0.isEmpty }
    }

    /// Connects to the name ten times.
    /// - Returns: the servers that have answered, with "unknown" for a name without an answer.
    func reached(_ name: String) throws -> [String] { try reached(host: "\(name).felt.internal") }

    /// The same for an address that the client has kept, or for a whole name.
    func reached(host: String) throws -> [String] {
        let script = """
            import socket, sys
            for _ in range(10):
                try:
                    print(socket.create_connection((sys.argv[1], 7000), 0.5).recv(99).decode().strip())
                except socket.gaierror as error:
                    print("unknown" if error.errno in (socket.EAI_NONAME, socket.EAI_NODATA) else error)
                except OSError:
                    print("unreachable")
                    break
            """
        let run = try inClient(["python3", "-c", script, host])
        return Set(run.lines).sorted()
    }

    /// Asks Felt's server as soon as it listens, and waits as long as the C library does.
    /// - Returns: the address, "unknown" or "no answer".
    func firstAnswer(for name: String) throws -> [String] {
        let script = #"""
            import socket, sys, time
            query = b"".join(bytes([len(label)]) + label.encode() for label in sys.argv[1].split("."))
            client = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
            client.settimeout(5)
            for _ in range(200):
                try:
                    client.connect(("127.0.0.1", 8453))
                    client.send(b"\0\1\1\0\0\1" + bytes(6) + query + b"\0\0\1\0\1")
                    answer = client.recv(512)
                    sys.exit(print(socket.inet_ntoa(answer[-4:]) if answer[7] else "unknown"))
                except ConnectionError:
                    time.sleep(0.05)
                except TimeoutError:
                    sys.exit(print("no answer"))
            """#
        return try client.namespace.attempt(["python3", "-c", script, "\(name).felt.internal"]).lines
    }

    private func inClient(_ command: [String]) throws -> Command {
        let script = #"mount --bind "$0" /etc/resolv.conf && exec "$@""#
        return try client.pods[0].namespace.attempt(["sh", "-c", script, resolvConf] + command)
    }

    func expect(_ name: String, reaches expected: String...) async throws {
        try await waitUntil("\(name) reaches \(expected)", reached(name)) { $0 == expected }
    }

    /// Waits until the client's machine lists exactly these machines for the name.
    func expectListed(_ name: String, on machines: String...) async throws {
        try await waitUntil("\(name) is on \(machines)", client.names().filter { $0.name == name }.map(\.node)) {
            $0 == machines
        }
    }

    /// Restarts the client's name server with a dnsmasq that takes a second to start, as on a busy machine.
    func restartNameServerSlowly() throws {
        let folder = "\(lab.folder)/slow"
        try makeFolder(folder)
        let script = "#!/bin/sh\nsleep 1\nPATH=${PATH#*:}:/usr/sbin exec dnsmasq \"$@\"\n"
        try writeText(script, to: "\(folder)/dnsmasq", mode: 0o755)
        try nameServer.stop(SIGTERM)
        nameServer = try client.serveNames(through: ["sh", "-c", #"PATH=$0:$PATH exec "$@""#, folder])
    }

    /// Turns the client's machine off, as far as Felt is concerned, and boots it. SIGKILL is a power cut.
    func rebootClient(after signal: Int32 = SIGKILL, whileOff: () throws -> Void = {}) async throws {
        try client.stop(signal)
        try nameServer.stop(SIGKILL)
        try client.namespace.shell("nft flush ruleset; rm -r \(client.runFolder)")
        try whileOff()
        try await client.bringUp()
        nameServer = try client.serveNames()
    }
}

extension Node {
    func withdrawNames() { unlink("\(runFolder)/names.d/script2") }
}
