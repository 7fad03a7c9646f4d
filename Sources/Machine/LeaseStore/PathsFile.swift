package import Addressing
package import LeaseLedger
internal import POSIX

/// The file `paths` beside the database: where peers were last reached, if not at the first endpoint in their records.
/// One line for each peer: nodeID, address and port. Each path is proven again, so a lost file or line only costs time.
package struct PathsFile: Sendable {
    private let path: String

    package init(besideDatabase database: String) { path = Files.parent(of: database) + "/paths" }

    package func read() -> [NodeID: Endpoint] {
        var paths: [NodeID: Endpoint] = [:]
        for line in String(decoding: (try? Files.read(path)) ?? [], as: UTF8.self).split(separator: "\n") {
            let words = line.split(separator: " ")
            guard words.count >= 3, let nodeID = NodeID(hexadecimal: words[0]),
                let address = try? AnyIPAddress(parsing: words[1]), let port = UInt16(words[2]), port != 0
            else { continue }
            paths[nodeID] = Endpoint(address: address, port: port)
        }
        return paths
    }

    package func write(_ paths: [NodeID: Endpoint]) throws {
        let lines = paths.map { "\($0.key) \($0.value.address) \($0.value.port)\n" }
        try Files.write(Array(lines.sorted().joined().utf8), to: path)
    }
}
