import Documents
import LeaseStore
import Testing

@Suite struct ImportLimitTests {
    @Test func `an import gives a node no more members than it keeps`() throws {
        var document = try FeltDocument(parsing: Array(#"{"format": "felt", "version": 1}"#.utf8), file: "f")
        let peers = try (1...4_097).map { StoredPeer(record: try storedRecord($0, on: 1)) }
        // The member in the database counts too.
        try withStore({ try $0.writePeers(upserts: [peers[0]]) }) { directory, _ in
            let target = try ImportTarget(database: directory + "/felt.db", document: "f")
            document.peers = Array(peers[1...])
            let error = try #require(throws: DocumentError.self) { try ImportPlan(document, into: target) }
            #expect(error.problem.contains("the limit is 4096"))
            document.peers.removeLast()
            #expect(try ImportPlan(document, into: target).lines.count == 4_095)
        }
    }
}
