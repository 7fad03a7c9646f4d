import FoundationEssentials
import Testing

/// Serialized, because the targets share one scratch folder.
@Suite(.serialized) struct CorpusTests {
    /// A target traps if one of its properties does not hold.
    @Test(arguments: FuzzTarget.allCases)
    func `every input of the corpus passes its fuzz target`(target: FuzzTarget) throws {
        let folder = URL(filePath: #filePath).deletingLastPathComponent().path + "/Corpus/\(target.rawValue)"
        let names = try FileManager.default.contentsOfDirectory(atPath: folder)
        #expect(!names.isEmpty)
        for name in names.sorted() { target.run(try #require(Scratch.read("\(folder)/\(name)"))) }
    }

    @Test func `a query that is cut off or has one wrong byte passes its fuzz target`() throws {
        let folder = URL(filePath: #filePath).deletingLastPathComponent().path + "/Corpus/query"
        for name in ["cookie", "answer"] {
            let query = try #require(Scratch.read("\(folder)/\(name)"))
            for place in query.indices {
                FuzzTarget.query.run(Array(query.prefix(place)))
                for byte: UInt8 in [0, 1, 63, 64, 0xC0, 0xFF] {
                    var damaged = query
                    damaged[place] = byte
                    FuzzTarget.query.run(damaged)
                }
            }
        }
    }
}
