package import Addressing
internal import Glibc
internal import Netlink
internal import POSIX

/// A port on which a container accepts connections or datagrams.
package struct Listener: Hashable, Sendable {
    package let address: IPv4Address
    package let port: UInt16
    package let isTCP: Bool
    /// The addresses that have a connection to it.
    package var clients: Set<IPv4Address> = []

    package init(address: IPv4Address, port: UInt16, isTCP: Bool) {
        self.address = address
        self.port = port
        self.isTCP = isTCP
    }

    /// Whether the socket is likely to be a server's. False for a UDP socket in Linux's range for clients, which may
    /// only wait for an answer.
    package var isService: Bool { isTCP || port < 32_768 }

    package func hasClient(in subnet: IPv4Block) -> Bool { clients.contains { subnet.contains($0) } }

    /// Reads the sockets of each network namespace through one of its processes (proc_net(5)). That needs no privilege.
    package static func all(of containers: [IPv4Address]) -> [Listener] {
        var seen: Set = [Files.place(of: "/proc/thread-self/net/tcp")]
        var found: Set<Listener> = []
        var netlink = try? NetlinkSocket()
        _ = try? netlink?.links()
        for process in Files.entries(of: "/proc").compactMap({ Int32($0) }) {
            guard seen.insert(Files.place(of: "/proc/\(process)/net/tcp")).inserted else { continue }
            // A namespace without a link to this machine may use the same addresses, as a nested cluster's pods do.
            guard (try? netlink?.knowsNamespace(ofProcess: process)) != false else { continue }
            func text(_ name: String) -> String {
                let bytes = try? Descriptor(opening: "/proc/\(process)/net/\(name)", flags: O_RDONLY).read(
                    limit: 64 << 10)
                return String(decoding: bytes ?? [], as: UTF8.self)
            }
            let routes = text("fib_trie").split(separator: "\n")
            let local = zip(routes, routes.dropFirst()).filter { $1.hasSuffix("/32 host LOCAL") }.map(\.0)
            for address in containers where local.contains(where: { $0.hasSuffix(" \(address)") }) {
                found.formUnion(all(in: text("tcp") + text("tcp6"), at: address, isTCP: true))
                found.formUnion(all(in: text("udp") + text("udp6"), at: address, isTCP: false))
            }
        }
        return found.sorted { ($0.port, $0.address) < ($1.port, $1.address) }
    }

    /// Parses lines such as `0: 00000000:0050 00000000:0000 0A`. A mapped IPv4 address ends its IPv6 form.
    static func all(in sockets: String, at address: IPv4Address, isTCP: Bool) -> [Listener] {
        func parse(_ word: Substring) -> IPv4Address? {
            UInt32(word.suffix(8), radix: 16).map { IPv4Address(bits: UInt32(bigEndian: $0)) }
        }
        var ports: [UInt16] = []
        var clients: [UInt16: Set<IPv4Address>] = [:]
        for line in sockets.split(separator: "\n") {
            let words = line.split { $0 == " " || $0 == ":" }
            guard words.count > 5, let port = UInt16(words[2], radix: 16), let bound = parse(words[1]),
                [0, address.bits].contains(bound.bits)
            else { continue }
            // The states of net/tcp_states.h: LISTEN, or CLOSE for UDP, and ESTABLISHED.
            if words[5] == (isTCP ? "0A" : "07") { ports.append(port) }
            if words[5] == "01", let client = parse(words[3]) { clients[port, default: []].insert(client) }
        }
        return ports.map { port in
            var listener = Listener(address: address, port: port, isTCP: isTCP)
            listener.clients = clients[port] ?? []
            return listener
        }
    }
}
