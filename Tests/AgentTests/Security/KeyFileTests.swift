import Glibc
import POSIX
import Testing

@testable import Agent
@testable import Keys

@Suite struct KeyFileTests {
    let scratch: Scratch

    init() throws { scratch = try Scratch() }

    private func problem(_ text: String, mode: mode_t = 0o600) throws -> KeyFileError {
        let path = try scratch.file("key", text, mode: mode)
        let error = try #require(#expect(throws: KeyFileError.self) { try KeyFile(path: path).read() })
        #expect(error.description.contains(path), "\(error)")
        return error
    }

    @Test func `the first key seals and all keys open, and comments, empty lines and white space are ignored`() throws {
        let keys = (0..<3).map { _ in ClusterKey() }
        let text = "# ours\r\n\n  \(keys[0].base64) \r\n\(keys[1].base64)\n\n\t\(keys[2].base64)"
        let ring = try KeyFile(path: try scratch.file("key", text)).read()
        #expect(ring.keys == keys && ring.sealing == keys[0])
    }

    @Test(arguments: [0o644, 0o640, 0o604, 0o620, 0o601] as [mode_t])
    func `a key file that others can read or change is refused`(mode: mode_t) throws {
        let error = try problem(ClusterKey().base64, mode: mode)
        #expect(error.problem == .file(.exposed(mode: mode)))
        #expect(error.description.contains("chmod 600") && error.description.contains(String(mode, radix: 8)))
    }

    @Test(arguments: [0o600, 0o400] as [mode_t]) func `a key file of the owner's own is accepted`(mode: mode_t) throws {
        let key = ClusterKey()
        #expect(try KeyFile(path: scratch.file("key", key.base64, mode: mode)).read().keys == [key])
    }

    @Test func `the error for an invalid line has its number in the file`() throws {
        let good = ClusterKey().base64
        #expect(try problem("# comment\n\n\(good)\n\nnot base64!\n").problem == .notBase64(line: 5))
        #expect(try problem("\(good)\n\nAAAA\n").problem == .wrongLength(line: 3, length: 3))
        #expect(try problem("\(good)\(good)\n").problem == .notBase64(line: 1), "padding inside")
        #expect(try problem(String(good.dropLast())).problem == .notBase64(line: 1), "padding missing")
    }

    @Test(arguments: ["", "\n\n", "# nothing\n"]) func `a file without a key is refused`(text: String) throws {
        #expect(try problem(text).problem == .empty)
        #expect(try problem(text).description.hasSuffix("see KEY FILE in `man 5 felt`"))
    }

    @Test func `a key file that is missing, too long or no regular file is refused`() throws {
        func problem(_ path: String) throws -> KeyFileError.Problem {
            try #require(#expect(throws: KeyFileError.self) { try KeyFile(path: path).read() }).problem
        }
        #expect(try problem("\(scratch.path)/none") == .file(.system(SystemFailure(call: "open", code: ENOENT))))
        #expect(
            try problem(try scratch.file("file", "") + "/below")
                == .file(.system(SystemFailure(call: "open", code: ENOTDIR))))
        #expect(try problem(scratch.path) == .file(.notAFile))
        #expect(try problem("/dev/null") == .file(.notAFile))
        #expect(try problem("/proc/self/mem") == .file(.system(SystemFailure(call: "read", code: EIO))))
        #expect(mkfifo("\(scratch.path)/fifo", 0o600) == 0)
        #expect(try problem("\(scratch.path)/fifo") == .file(.notAFile))
        let long = try scratch.file("long", String(repeating: "#\n", count: 40_000))
        #expect(try problem(long) == .file(.tooLong))
        let denied = KeyFileError(path: "/k", problem: .file(.system(SystemFailure(call: "open", code: EACCES))))
        #expect(denied.description.contains("Permission denied"))
    }

    @Test func `printing a key does not reveal it`() {
        let key = ClusterKey()
        for shown in ["\(key)", String(reflecting: key), "\(JoinToken(key: key, clusterID: 1, seeds: []))"] {
            #expect(!shown.contains(key.base64) && !shown.contains("\(key.bytes)"))
        }
        var dumped = ""
        dump(key, to: &dumped)
        #expect(!dumped.contains("- \(key.bytes[0])\n"))
    }

    @Test func `each key has a hint and a cluster ID of its own`() throws {
        let key = try #require(ClusterKey(bytes: Array(0..<32)))
        let other = try #require(ClusterKey(bytes: Array(1..<33)))
        // Computed with python3's hashlib over the text and the key.
        #expect(key.hint == GoldenKey.hint)
        #expect(key.clusterID == GoldenKey.clusterID)
        #expect(key.hint != other.hint && key.clusterID != other.clusterID)
        #expect(ClusterKey.insecureClusterID != key.clusterID)
        #expect(ClusterKey(bytes: Array(0..<31)) == nil && KeyRing([]) == nil)
        #expect(ClusterKey(base64: key.base64) == key)
    }
}

private enum GoldenKey {
    static let hint: UInt32 = 0xb53ae5d6
    static let clusterID: UInt64 = 0xbeca0aca7573695a
}
