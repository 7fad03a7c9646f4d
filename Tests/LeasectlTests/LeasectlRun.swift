import Glibc
import POSIX
import Testing

/// A run of leasectl.
struct LeasectlRun {
    var status: Int32
    var output: String
    var errors: String

    /// - Parameter output: a file to write to. Then the output is not read back.
    init(_ arguments: [String], environment: [String: String] = [:], output: Int32? = nil) throws {
        try self.init(program: Self.program, arguments, environment: environment, output: output)
    }

    /// Runs a shell command on a terminal of its own (script(1)). `output` contains what it writes there, on either
    /// stream.
    init(onTerminal command: String, environment: [String: String]) throws {
        try self.init(
            program: "/usr/bin/script", ["-qec", command, "/dev/null"],
            environment: environment.merging(["PATH": "/usr/bin:/bin", "SHELL": "/bin/sh"]) { mine, _ in mine })
    }

    /// CI names the release build, which starts much faster.
    static let program = getenv("FELT_BIN_DIR").map { String(cString: $0) + "/leasectl" } ?? debugProgram

    /// The program in the same folder as the tests. It checks the declarations of all commands when it starts.
    static let debugProgram: String = {
        var path = [CChar](repeating: 0, count: Int(PATH_MAX))
        let length = max(readlink("/proc/self/exe", &path, path.count - 1), 0)
        let tests = String(decoding: path[..<length].map { UInt8(bitPattern: $0) }, as: UTF8.self)
        return (tests.lastIndex(of: "/").map { String(tests[...$0]) } ?? "") + "leasectl"
    }()

    init(
        program: String, _ arguments: [String], environment: [String: String], output: Int32? = nil
    ) throws {
        var files: [Int32] = []
        for _ in 0..<2 {
            var template = Array("/tmp/felt-leasectl-XXXXXX".utf8CString)
            files.append(mkstemp(&template))
            unlink(template)
        }
        defer { for file in files { close(file) } }
        var environment = environment
        // These options are for the sanitizer of the tests, not for leasectl.
        for name in ["ASAN_OPTIONS", "TSAN_OPTIONS"] { environment[name] = getenv(name).map { String(cString: $0) } }
        let nothing = try Descriptor(opening: "/dev/null", flags: O_RDONLY)
        let pid = try spawn(
            [program] + arguments, environment: environment.map { "\($0)=\($1)" }, input: nothing.number,
            output: output ?? files[0], errors: files[1], hasOwnGroup: false)
        var status: Int32 = 0
        try #require(waitpid(pid, &status, 0) == pid)
        // WIFSIGNALED and WEXITSTATUS of wait(2).
        self.status = status & 0x7F == 0 ? status >> 8 & 0xFF : -(status & 0x7F)
        self.output = Self.text(files[0])
        errors = Self.text(files[1])
    }

    private static func text(_ file: Int32) -> String {
        var bytes: [UInt8] = []
        var buffer = [UInt8](repeating: 0, count: 1 << 16)
        lseek(file, 0, SEEK_SET)
        while true {
            let count = read(file, &buffer, buffer.count)
            guard count > 0 else { return String(decoding: bytes, as: UTF8.self) }
            bytes += buffer[..<count]
        }
    }
}
