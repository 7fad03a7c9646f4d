import Addressing
import LeaseLedger
import LeaseStore
import NetworkTestSupport
import Testing

@Suite struct PathsFileTests {
    @Test func `the paths that abc102d stored are read, and written in the same form`() throws {
        let lines = [
            String(repeating: "a", count: 32) + " 203.0.113.7 40001",
            String(repeating: "b", count: 32) + " 2001:db8::7 8473",
        ]
        let folder = String(try shell("mktemp -d").dropLast())
        defer { _ = try? shell("rm -r \(folder)") }
        try shell("printf '%s\\n' '\(lines[0])' '\(lines[1])' >\(folder)/paths")
        let file = PathsFile(besideDatabase: "\(folder)/felt.db")
        let paths = file.read()
        #expect(paths.values.map(\.description).sorted() == ["203.0.113.7:40001", "[2001:db8::7]:8473"])
        try file.write(paths)
        #expect(try shell("cat \(folder)/paths") == lines.map { $0 + "\n" }.joined())
    }
}
