import Testing

/// A managed cluster of a head office, which is its admin, and two shops. Each has a container with a mailbox.
struct Company {
    let lab: Lab
    let pods: [Pod]
    var boxes: [Mailbox] = []
    var hq: Node { lab.nodes[0] }
    var shop: Node { lab.nodes[1] }

    static let rule = "allow shops hq tcp/7000,udp/7001"

    init(_ backend: Backend = .vxlan, flags: [String] = [], nft: NFTFault? = nil) async throws {
        let lab = try Lab(nodes: 3)
        for node in lab.nodes where nft != nil { try node.giveNFT(nft) }
        lab.configure {
            $0.backend = backend
            $0.extra = flags
        }
        try await lab.nodes.bringUp()
        self.lab = lab
        pods = try lab.nodes.map { try $0.addPod() }
        for pod in pods { boxes.append(try await lab.mailbox(in: pod.namespace)) }
        try await waitUntil("all containers reach each other", lab.pingMatrix()) { $0.isEmpty }
    }

    func command(_ lines: String...) throws {
        for line in lines {
            let run = try hq.leasectl.run(line.split(separator: " ").map(String.init) + ["--wait", "--timeout", "50s"])
            guard run.succeeded else { throw LabError(run.report) }
        }
    }

    func enable() async throws {
        try await lab.enableRoster()
        try command("node groups n1 hq", "node groups n2 shops", "node groups n3 shops")
        try command(Self.rule, "allow hq shops")
    }

    func restrict() async throws {
        try command("allow all all --remove")
        try await waitUntil("only hq's pings are answered", lab.pingMatrix(limit: .seconds(1))) { $0.count == 4 }
    }

    /// A datagram between two containers, such as "1>0".
    func letter(_ from: Int, _ to: Int) -> Mailbox.Letter {
        pods[from].namespace.letter("\(from)>\(to)", to: pods[to].address)
    }

    func expect(
        _ open: [Mailbox.Letter], closed: [Mailbox.Letter], sourceLocation: SourceLocation = #_sourceLocation
    ) async throws {
        let wanted = Set(open.map(\.text))
        let arrived = try await Mailbox.deliver(closed + open, to: boxes, awaiting: wanted)
        #expect(arrived == wanted, sourceLocation: sourceLocation)
    }

    func expectShopsApart() async throws {
        let other = lab.nodes[2]
        try await expect(
            [letter(1, 0), letter(2, 0), letter(0, 1), shop.namespace.letter("machine>0", to: pods[0].address)]
                + [shop.namespace.letter("own container", to: pods[1].address)],
            closed: [letter(1, 2), letter(2, 1), other.namespace.letter("machine>1", to: pods[1].address)])
        for target in ["n3", pods[2].address] { try shop.leasectl.must("ping", target) }
    }
}
