import Inspection
import Testing

@Suite struct NameQueryTests {
    @Test func `a client's query that happens to have the ID of Felt's tests is none of them`() {
        #expect(NameQuery.isOwnAnswer([0xFE, 0x17, 0x85, 0x90]))
        #expect(!NameQuery.isOwnAnswer([0xFE, 0x17, 0x85, 0x80]))
        #expect(!NameQuery.isOwnAnswer([0xFE, 0x18, 0x85, 0x90]))
        #expect(!NameQuery.isOwnAnswer([0xFE, 0x17]))
    }
}
