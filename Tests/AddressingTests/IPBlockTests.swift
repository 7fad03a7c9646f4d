import NetworkTestSupport
import TestSeed
import Testing

@testable import Addressing

@Suite struct IPBlockTests {
    @Test(arguments: ["0.0.0.0/0", "10.244.0.0/16", "10.3.1.0/24", "255.255.255.255/32"])
    func `a valid IPv4 block prints as it was written`(text: String) throws {
        #expect(try IPv4Block(parsing: text).description == text)
    }

    @Test(arguments: [
        "", "/", "10.0.0.0", "10.0.0.0/", "10.0.0.0/-1", "10.0.0.0/+8", "10.0.0/8", "a/8", "10.0.0.0/8/8",
    ])
    func `text that is no block is refused, and the error names it`(text: String) {
        let error = #expect(throws: AddressError.self) { try IPv4Block(parsing: text) }
        #expect(error?.description.contains("is not an IPv4") == true)
    }

    @Test func `set host bits are refused with the network that was probably meant`() {
        let error = #expect(throws: AddressError.self) { try IPv4Block(parsing: "10.244.1.0/16") }
        #expect(error?.description == #""10.244.1.0/16" is not a network: host bits are set; write 10.244.0.0/16"#)
    }

    @Test func `a prefix longer than the address family allows is refused`() {
        let error = #expect(throws: AddressError.self) { try IPv4Block(parsing: "10.0.0.0/33") }
        #expect(error?.description == #""10.0.0.0/33" has a prefix length outside 0 to 32"#)
    }

    @Test func `a block contains exactly the addresses between its base and its last`() throws {
        var random = TestRandom(state: testSeed)
        for _ in 0..<200 {
            let address = IPv4Address(bits: .random(in: 0 ... .max, using: &random))
            let block = try #require(IPv4Block(containing: address, prefixLength: .random(in: 0...32, using: &random)))
            let other = IPv4Address(bits: .random(in: 0 ... .max, using: &random))
            #expect(block.contains(address))
            #expect(block.contains(other) == (block.base...block.last).contains(other), "\(block), \(other)")
        }
    }

    @Test func `two blocks overlap when one contains the other`() throws {
        var random = TestRandom(state: testSeed)
        for _ in 0..<200 {
            let blocks = (0..<2).compactMap { _ in
                IPv4Block(
                    containing: IPv4Address(bits: .random(in: 0..<16, using: &random) << 28),
                    prefixLength: .random(in: 0...5, using: &random))
            }
            let expected = blocks[0].base <= blocks[1].last && blocks[1].base <= blocks[0].last
            #expect(blocks[0].overlaps(blocks[1]) == expected, "\(blocks)")
        }
    }
}
