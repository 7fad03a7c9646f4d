import Glibc
import Testing

@testable import Agent

@Suite(.waitsForFreeThread) struct ServiceManagerTests {
    /// The service manager's end of the notification socket.
    private final class Manager {
        let descriptor: Int32

        /// - Parameter name: a path, or an abstract name after a zero byte.
        init(_ name: [UInt8]) throws {
            descriptor = socket(AF_UNIX, Int32(SOCK_DGRAM.rawValue | SOCK_CLOEXEC.rawValue), 0)
            var address = sockaddr_un()
            address.sun_family = sa_family_t(AF_UNIX)
            withUnsafeMutableBytes(of: &address.sun_path) { $0.copyBytes(from: name) }
            let length = socklen_t(MemoryLayout<sa_family_t>.size + name.count)
            let bound = withUnsafePointer(to: address) { pointer in
                pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) { bind(descriptor, $0, length) }
            }
            try #require(bound == 0)
        }

        deinit { close(descriptor) }

        func received() -> String? {
            var bytes = [UInt8](repeating: 0, count: 512)
            let count = recv(descriptor, &bytes, bytes.count, Int32(MSG_DONTWAIT))
            return count < 0 ? nil : String(decoding: bytes.prefix(count), as: UTF8.self)
        }
    }

    @Test func `systemd is notified through a socket with a path`() throws {
        let scratch = try Scratch()
        let manager = try Manager(Array("\(scratch.path)/notify".utf8))
        let services = ServiceManager(path: "\(scratch.path)/notify", watchdog: nil)
        #expect(services.notify("READY=1\nSTATUS=holds 10.244.3.0/24"))
        #expect(manager.received() == "READY=1\nSTATUS=holds 10.244.3.0/24")
        services.status("one\nREADY=1")
        #expect(manager.received() == "STATUS=one READY=1", "a status cannot become a state")
        services.signOfLife()
        #expect(manager.received() == "WATCHDOG=1")
    }

    @Test func `systemd is notified through an abstract socket`() throws {
        let name = "felt-test-\(getpid())-\(UInt64.random(in: .min ... .max))"
        let manager = try Manager([0] + Array(name.utf8))
        #expect(ServiceManager(path: "@\(name)", watchdog: nil).notify("STOPPING=1"))
        #expect(manager.received() == "STOPPING=1")
    }

    @Test func `a service manager that stalls holds up nobody, and gets all messages later`() async throws {
        let scratch = try Scratch()
        let manager = try Manager(Array("\(scratch.path)/notify".utf8))
        let services = ServiceManager(path: "\(scratch.path)/notify", watchdog: nil)
        // More than the socket holds, which is 10 or 512 by default (net.unix.max_dgram_qlen).
        let messages = (1...600).map { "STATUS=\($0)" }
        for message in messages { try #require(services.notify(message)) }
        var received: [String] = []
        // A deadline would also count the time for which other tests have all threads.
        for _ in 0..<30_000 where received.count < messages.count {
            while let message = manager.received() { received.append(message) }
            try await Task.sleep(for: .milliseconds(1))
        }
        #expect(received == messages)
    }

    @Test func `a long start is reported as done, and its signs of life end when the daemon runs`() async throws {
        let scratch = try Scratch()
        let manager = try Manager(Array("\(scratch.path)/notify".utf8))
        func next() async throws -> String? {
            for _ in 0..<600 {
                if let message = manager.received() { return message }
                try await Task.sleep(for: .milliseconds(50))
            }
            return nil
        }
        let services = ServiceManager(path: "\(scratch.path)/notify", watchdog: .seconds(30))
        let notifier = StartupNotifier(services, timeout: .zero)
        #expect(try await next()?.hasPrefix("STATUS=not ready yet") == true)
        #expect(try await next() == "READY=1")
        #expect(try await next() == "WATCHDOG=1")
        notifier.handOver()
        // Messages that the socket had no room for still follow.
        var isQuiet = false
        for _ in 0..<20 where !isQuiet {
            while manager.received() != nil {}
            try await Task.sleep(for: .seconds(1))
            isQuiet = manager.received() == nil
        }
        #expect(isQuiet)
    }

    @Test(arguments: [nil, "", "/nowhere/notify", String(repeating: "x", count: 200)] as [String?])
    func `without a service manager nothing happens`(path: String?) {
        #expect(!ServiceManager(path: path, watchdog: nil).notify("READY=1"))
    }

    @Test(
        arguments: [
            ("3000000", nil, .seconds(3)), ("3000000", "42", .seconds(3)), ("3000000", "43", nil), (nil, "42", nil),
            ("0", nil, nil), ("-1", nil, nil), ("soon", nil, nil),
        ] as [(String?, String?, Duration?)])
    func `the watchdog interval is used only if systemd meant it for this process`(
        microseconds: String?, process: String?, expected: Duration?
    ) {
        #expect(ServiceManager.watchdog(microseconds: microseconds, process: process, own: 42) == expected)
    }
}
