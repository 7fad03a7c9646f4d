import Addressing
import POSIX
import StateFiles
import Testing

@testable import Agent

/// The addresses of containers on two networks, as feltd reads them from names.d.
@Suite struct ConnectedAddressTests {
    /// - Parameter kernel: each container's addresses.
    private func connected(isStale: Bool, kernel: [String]) throws -> [String] {
        let scratch = try Scratch()
        defer { withExtendedLifetime(scratch) {} }
        let files = NameFiles(runDirectory: scratch.path)
        try Files.makeDirectories(files.sources)
        let text = "10.244.1.3 db\n#connected 10.244.1.2 172.17.0.2 nonsense\r\n#connected \n"
        try NameFiles.replace(files.sources + "/docker", with: Array(text.utf8))
        // A lock that nobody holds is that of a watcher which has ended.
        if isStale { try Files.write([], to: files.lock(of: "docker")) }
        var store = NameStore(files: files, suffix: "")
        #expect(store.readSources() == [])
        _ = store.checkWatchers()
        let containers = try kernel.map { Set(try $0.split(separator: " ").map { try AnyIPAddress(parsing: $0) }) }
        return store.connectedAddresses { containers }.sorted().map(\.description)
    }

    @Test func `a current report needs no confirmation`() throws {
        #expect(try connected(isStale: false, kernel: []) == ["10.244.1.2", "172.17.0.2"])
    }

    @Test(
        arguments: [
            (["10.244.1.2 172.17.0.2 172.18.0.2"], ["10.244.1.2", "172.17.0.2"]),
            (["10.244.1.2", "172.17.0.2"], ["10.244.1.2"]), (["172.17.0.2"], []), ([], []),
        ] as [([String], [String])])
    func `a stale report counts only as far as one container still has its addresses`(
        kernel: [String], expected: [String]
    ) throws {
        #expect(try connected(isStale: true, kernel: kernel) == expected)
    }
}
