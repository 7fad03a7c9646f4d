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
}
