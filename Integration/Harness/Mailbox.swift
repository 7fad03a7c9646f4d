/// Collects the UDP datagrams that arrive at a port. Unlike a ping, it shows a way in that has no way back.
struct Mailbox {
    static let port = 7_001

    private let listener: BackgroundProcess

    /// - Parameter inside: the arguments that run a program in the receiver's network.
    init(_ inside: [String], log: String) async throws {
        listener = try BackgroundProcess(
            inside + ["socat", "-u", "UDP6-RECV:\(Self.port),ipv6only=0", "STDOUT"], log: log)
        try await waitUntil("the mailbox listens", Command.run(inside + ["ss", "-Hlun", "sport", "\(Self.port)"])) {
            !$0.lines.isEmpty
        }
    }

    var messages: Set<String> { Set(listener.log.split(separator: "\n").map(String.init)) }

    /// A datagram for a mailbox.
    struct Letter {
        var text: String
        /// The arguments that run a program in the sender's network.
        var sender: [String]
        var address: String
        /// The address to send from, perhaps with a port.
        var source: String?
        var port = Mailbox.port

        func send() throws {
            let host = address.contains(":") ? "UDP6-SENDTO:[\(address)]" : "UDP4-SENDTO:\(address)"
            let target = "\(host):\(port)" + (source.map { ",bind=\($0)" } ?? "")
            _ = try Command.run(sender + ["sh", "-c", #"echo "$0" | socat -u - "$1""#, text, target])
        }
    }

    /// Sends all letters until the awaited ones have arrived, and then once more.
    /// - Returns: the texts of those that arrived.
    static func deliver(_ letters: [Letter], to boxes: [Mailbox], awaiting awaited: Set<String>) async throws -> Set<
        String
    > {
        var arrived: Set<String> = []
        for _ in 0..<2 {
            let mark = " \(UInt32.random(in: 0 ... .max))"
            try await waitUntil("the datagrams have arrived") {
                for var letter in letters {
                    letter.text += mark
                    try letter.send()
                }
                let messages = boxes.flatMap(\.messages)
                let found = Set(letters.map(\.text).filter { messages.contains($0 + mark) })
                arrived.formUnion(found)
                return awaited.isSubset(of: found) ? nil : "\(awaited.subtracting(found).sorted())"
            }
        }
        return arrived
    }
}

extension NetworkNamespace {
    func letter(_ text: String, to address: String, from source: String? = nil) -> Mailbox.Letter {
        Mailbox.Letter(text: text, sender: inside([]), address: address, source: source)
    }
}

extension Lab {
    /// The host that `connectSecondLAN` sets up.
    static let secondLANHost = "192.168.60.2"

    func mailbox(in space: NetworkNamespace) async throws -> Mailbox {
        try await Mailbox(space.inside([]), log: "\(folder)/mail-\(space)")
    }

    /// Puts a host on a LAN behind the node's eth1.
    func connectSecondLAN(_ host: NetworkNamespace, to node: Node) throws {
        try node.namespace.ip(
            "link add eth1 type veth peer name eth0 netns \(host)", "addr add 192.168.60.1/24 dev eth1",
            "link set eth1 up")
        try host.ip(
            "addr add \(Self.secondLANHost)/24 dev eth0", "link set eth0 up", "route add default via 192.168.60.1")
    }
}
