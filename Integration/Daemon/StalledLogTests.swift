internal import Addressing
internal import Glibc
import Testing

extension Integration {
    /// feltd's standard error is a pipe that is full.
    @Suite(.serialized) struct StalledLogTests {
        @Test(arguments: [true, false])
        func `feltd works and stops while nobody reads its log, and a late reader misses nothing`(
            readerReturns: Bool
        ) async throws {
            let lab = try Lab(nodes: 2)
            let (node, peer, path) = (lab.nodes[0], lab.nodes[1], "\(lab.folder)/pipe")
            try #require(mkfifo(path, 0o600) == 0)
            let pipe = open(path, O_RDWR | O_NONBLOCK | O_CLOEXEC)
            defer { close(pipe) }
            var chunk = [UInt8](repeating: UInt8(ascii: "\n"), count: 4_096)
            while write(pipe, chunk, chunk.count) > 0 {}
            lab.configure()
            node.wrapper = ["sh", "-c", #"exec "$@" 2>"$0""#, path]
            try await lab.nodes.bringUp()
            try await lab.waitConverged()
            #expect(try node.addPod().ping(peer.addPod()).succeeded)
            let subnet = try node.subnetEnv().subnet

            node.daemon?.signal(SIGTERM)
            if readerReturns {
                try await Task.sleep(for: .milliseconds(300))
                var log = ""
                try await waitUntil("the log is complete") {
                    while case let count = read(pipe, &chunk, 4_096), count > 0 {
                        log += String(decoding: chunk.prefix(count), as: UTF8.self)
                    }
                    return log.contains("\(subnet)") && log.contains("stopping") ? nil : String(log.suffix(2_000))
                }
            }
            // Signal 0 only waits.
            #expect(try node.stop(0, limit: .seconds(10)) == .exited(0))
        }
    }
}
