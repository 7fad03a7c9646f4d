internal import Addressing
internal import Gossip
internal import LeaseLedger
internal import Names

/// Reads the bytes as a file in names.d, as a peer's list, and as a saved document.
enum NameDriver {
    static func run(_ bytes: [UInt8]) {
        if let document = try? SignedDocument(encoded: bytes) { precondition(bytes.starts(with: document.encoded)) }
        if let snapshot = NameSnapshot(encoded: bytes) { precondition(NameSnapshot(encoded: snapshot.encoded) != nil) }
        let (subnets, text) = (
            ["10.244.7.0/24", "fd00:0:0:7::/64"].compactMap { try? AnyIPBlock(parsing: $0) },
            String(decoding: bytes, as: UTF8.self)
        )
        let own = NameList(sources: ["file": text], in: subnets)
        precondition(own.encoded.count <= NameList.maxEncodedBytes)
        precondition(NameList(encoded: own.encoded, in: subnets).entries == own.entries)

        let node = NodeID(bits: 1)
        var directory = NameDirectory(own: node)
        for body in [own.encoded, bytes] {
            let list = SignedDocument(DocumentID(.names, author: node), generation: 1, counter: 1, body: body) { _ in []
            }
            _ = directory.update(
                [node: .init(list: list, name: String(text.suffix(8)), subnets: subnets, isLive: true)], at: .zero)
            for line in directory.hosts(of: node, suffix: "felt.internal").values.flatMap({ $0.split(separator: "\n") })
            {
                precondition(
                    (try? AnyIPAddress(parsing: line.prefix { $0 != " " })).map { subnets[$0.family]?.contains($0) }
                        == true)
                precondition(line.allSatisfy { "abcdefghijklmnopqrstuvwxyz0123456789_-.:* ".contains($0) })
                precondition(line.split(separator: " ").dropFirst().allSatisfy { $0.hasSuffix(".felt.internal") })
            }
        }
    }
}
