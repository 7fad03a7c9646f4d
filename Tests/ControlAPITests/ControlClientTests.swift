import Glibc
import TestSupport
import Testing

@testable import ControlAPI

/// The client with well-behaved and misbehaving daemons.
@Suite struct ControlClientTests {
    @Test func `an answer to another request is ignored`() throws {
        let server = try FakeFeltd(
            .pieces(["{\"id\":0,\"result\":[]}\n{\"id\":1,\"resu", "lt\":{\"token\":\"t\"}}\n"]))
        let client = try ControlClient(path: server.path, timeout: 10)
        #expect(try client.call(ControlMethods.token).token == "t")
    }

    @Test(
        arguments: [
            (
                #"{"id":1,"error":{"code":"novel","message":"m"}}"#,
                ControlClientError.refused(.init(.init(rawValue: "novel"), "m"))
            ),
            (#"{"id":null,"error":{"code":"unavailable","message":"m"}}"#, .refused(.init(.unavailable, "m"))),
        ])
    func `a daemon's error is thrown unchanged`(line: String, expected: ControlClientError) throws {
        let server = try FakeFeltd(.pieces([line + "\n"]))
        let client = try ControlClient(path: server.path, timeout: 10)
        #expect(throws: expected) { try client.call(ControlMethods.token) }
    }

    @Test(arguments: ["nonsense\n", "{\"id\":1}\n", "{\"id\":1,\"result\":[]}\n", "\n"])
    func `a malformed answer is a protocol violation`(text: String) throws {
        let server = try FakeFeltd(.pieces([text]))
        let client = try ControlClient(path: server.path, timeout: 10)
        let error = #expect(throws: ControlClientError.self) { try client.call(ControlMethods.token) }
        if case .protocolViolation? = error {} else { Issue.record("\(String(describing: error))") }
    }

    @Test func `a closed connection and a missing answer are different errors`() throws {
        let ended = try FakeFeltd(.pieces([], closes: true))
        let client = try ControlClient(path: ended.path, timeout: 10)
        #expect(throws: ControlClientError.closed(ended.path)) { try client.call(ControlMethods.token) }
        let silent = try FakeFeltd(.pieces([]))
        let waiting = try ControlClient(path: silent.path, timeout: 0.05)
        #expect(throws: ControlClientError.timedOut(silent.path, 0.05)) { try waiting.call(ControlMethods.token) }
        #expect(throws: ControlClientError.timedOut(silent.path, 0.05)) { try waiting.watch { _ in true } }
    }

    @Test func `connecting also times out if the daemon accepts no connection`() throws {
        let server = try FakeFeltd(.none)
        var clients: [ControlClient] = []
        let error = #expect(throws: ControlClientError.self) {
            while true { clients.append(try ControlClient(path: server.path, timeout: 0.05)) }
        }
        #expect(error == .timedOut(server.path, 0.05))
    }

    @Test func `a missing socket, a long path and a regular file are different errors`() throws {
        #expect(throws: ControlClientError.unreachable("/tmp/none/feltd.sock", ENOENT)) {
            try ControlClient(path: "/tmp/none/feltd.sock", timeout: 1)
        }
        let long = "/" + String(repeating: "x", count: 200)
        #expect(throws: ControlClientError.unreachable(long, ENAMETOOLONG)) {
            try ControlClient(path: long, timeout: 1)
        }
        // connect(2) needs the permission to write.
        let file = "/tmp/felt-no-socket-\(getpid())"
        close(creat(file, 0o600))
        defer { unlink(file) }
        #expect(throws: ControlClientError.unreachable(file, ECONNREFUSED)) {
            try ControlClient(path: file, timeout: 1)
        }
    }
}
