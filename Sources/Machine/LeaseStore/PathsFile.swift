package import Addressing
package import LeaseLedger
internal import POSIX

/// The file `paths` beside the database: where peers were last reached, unless their records suffice to find them.
/// One line for each peer: nodeID, address and port. Each path is proven again, so a lost file or line only costs time.
///
/// A line of nodeID, "link" and a hardware address names a neighbour whose record does not. A line of "port", an
/// address, its port and a source port names a moved flow. A line of nodeID and "wireguard" names a peer to which
/// WireGuard has replaced cleartext. Without that line, cleartext flows after a boot until the next handshake.
package struct PathsFile: Sendable {
    let path: String

    package init(besideDatabase database: String) { path = StateDirectory(ofDatabase: database)[.paths] }

    package func read() -> [NodeID: Endpoint] {
        var paths: [NodeID: Endpoint] = [:]
        for words in lines {
            guard words.count >= 3, let nodeID = NodeID(hexadecimal: words[0]),
                let address = try? AnyIPAddress(parsing: words[1]), let port = UInt16(words[2]), port != 0
            else { continue }
            paths[nodeID] = Endpoint(address: address, port: port)
        }
        return paths
    }

    package func readNeighbours() -> [NodeID: MACAddress] {
        var neighbours: [NodeID: MACAddress] = [:]
        for words in lines where words.count >= 3 && words[1] == "link" {
            guard let nodeID = NodeID(hexadecimal: words[0]) else { continue }
            neighbours[nodeID] = try? MACAddress(parsing: words[2])
        }
        return neighbours
    }

    package func readMovedPorts() -> [Endpoint: UInt16] {
        var ports: [Endpoint: UInt16] = [:]
        for words in lines where words.count >= 4 && words[0] == "port" {
            guard let address = try? AnyIPAddress(parsing: words[1]), address.family == .v4,
                let port = UInt16(words[2]), let source = UInt16(words[3]), source != 0
            else { continue }
            ports[Endpoint(address: address, port: port)] = source
        }
        return ports
    }

    package func readEncrypted() -> Set<NodeID> {
        Set(lines.filter { $0.dropFirst().first == "wireguard" }.compactMap { NodeID(hexadecimal: $0[0]) })
    }

    package func write(
        _ paths: [NodeID: Endpoint], neighbours: [NodeID: MACAddress] = [:], movedPorts: [Endpoint: UInt16] = [:],
        encrypted: Set<NodeID> = []
    ) throws {
        var lines = paths.map { "\($0.key) \($0.value.address) \($0.value.port)\n" }
        lines += neighbours.map { "\($0.key) link \($0.value)\n" }
        lines += movedPorts.map { "port \($0.key.address) \($0.key.port) \($0.value)\n" }
        lines += encrypted.map { "\($0) wireguard\n" }
        try Files.write(Array(lines.sorted().joined().utf8), to: path)
    }

    private var lines: [[Substring]] {
        let text = String(decoding: (try? Files.read(path)) ?? [], as: UTF8.self)
        return text.split(separator: "\n").map { $0.split(separator: " ") }
    }
}
