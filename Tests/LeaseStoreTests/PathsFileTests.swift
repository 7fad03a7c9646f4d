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

    @Test func `moved ports are stored beside the paths, and damaged lines are skipped`() throws {
        let folder = String(try shell("mktemp -d").dropLast())
        defer { _ = try? shell("rm -r \(folder)") }
        let file = PathsFile(besideDatabase: "\(folder)/felt.db")
        let endpoint = Endpoint(address: try AnyIPAddress(parsing: "203.0.113.7"), port: 8473)
        try file.write([NodeID(bits: 1): endpoint], movedPorts: [endpoint: 40_001], encrypted: [NodeID(bits: 1)])
        #expect(file.readEncrypted() == [NodeID(bits: 1)])
        try shell("printf '%s\\n' 'port 203.0.113.8 8473' 'port 203.0.113.9 8473 0' 'port ::1 1 2' >>\(folder)/paths")
        #expect(file.readMovedPorts() == [endpoint: 40_001])
        #expect(file.read() == [NodeID(bits: 1): endpoint])
    }
}
