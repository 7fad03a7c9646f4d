import Addressing
import Gossip
import LeaseLedger
import Names
import Testing

/// A shop with 10.244.1.0/24 that has booted without its uplink, and uses the saved list of hq.
private struct BootedShop {
    private let own = NodeID(bits: 1 << 64)
    private var hq = NodeID(bits: 2 << 64)
    private var directory = NameDirectory(own: NodeID(bits: 1 << 64))
    private var machines: [NodeID: NameDirectory.Machine] = [:]
    private var answers: SavedAnswers
    /// Whether a third site is heard.
    var hasUplink = false
    private var now = Instant.zero

    /// - Parameter silence: the seconds since the boot.
    init(silence: Int = 3) throws {
        answers = SavedAnswers(afterBootWith: [hq], at: now)
        now = now + .seconds(silence)
        try list("10.244.1.2 nginx", of: own, subnet: 1)
        try hear("10.244.2.2 blog\n10.244.2.3 admin", isHeard: false)
    }

    var blocked: [String] { Self.words(answers.blocked) }
    var exempt: [String] { Self.words(answers.exempt) }
    var blocks: [String] { answers.blocks(in: directory) }
    var problems: [String] { answers.problems(in: directory) }
    var isIdle: Bool { answers.isEmpty && answers.nextDeadline == nil }

    private static func words(_ calls: Set<SavedAnswers.Call>) -> [String] {
        calls.map { "\($0.client?.description ?? "any") \($0.address)" }.sorted()
    }

    private mutating func list(_ text: String, of node: NodeID, subnet: Int) throws {
        let subnets = try ["10.244.\(subnet).0/24", "fd12:0:0:\(subnet)::/64"].map { try AnyIPBlock(parsing: $0) }
        let body = NameList(sources: ["": text], in: subnets).encoded
        let document = SignedDocument(DocumentID(.names, author: node), generation: 1, counter: 1, body: body) { _ in
            Array(repeating: 0, count: SignedRecord.signatureLength)
        }
        machines[node] = .init(list: document, name: node == own ? "shop" : "hq", subnets: subnets, isLive: true)
    }

    mutating func run(_ text: String) throws {
        try list(text, of: own, subnet: 1)
        wait(0)
    }

    mutating func hear(_ text: String, subnet: Int = 2, isHeard: Bool = true, isMetered: Bool = false) throws {
        try list(text, of: hq, subnet: subnet)
        machines[hq]?.isInDoubt = !isHeard
        machines[hq]?.delay = NewsDelay(isHereMetered: isMetered)
        wait(0)
    }

    mutating func wait(_ seconds: Int) {
        now = now + .seconds(seconds)
        _ = directory.update(machines, at: now)
        answers.update(directory, distant: [hq], hasUplink: hasUplink || machines[hq]?.isInDoubt == false, at: now)
    }

    mutating func answer(_ name: String, with address: String, to client: String = "10.244.1.2") throws {
        answers.note(
            try AnyIPAddress(parsing: address), for: try #require(ScopedName(parsing: name)),
            to: try AnyIPAddress(parsing: client), in: machines[own]?.subnets ?? [], from: directory)
    }

    mutating func restart() { answers = SavedAnswers(text: answers.text) }

    mutating func replaceHQ() {
        machines[hq] = nil
        hq = NodeID(bits: 3 << 64)
    }
}

@Suite struct SavedAnswerTests {
    private let unchanged = "10.244.2.2 blog\n10.244.2.3 admin"
    private let swapped = "10.244.2.3 blog\n10.244.2.2 admin"

    @Test(arguments: [false, true], [false, true])
    func `a saved address opens once the current list has had time to arrive`(isMetered: Bool, restarts: Bool) throws {
        var shop = try BootedShop()
        try shop.answer("blog.hq", with: "10.244.2.2")
        if restarts { shop.restart() }
        shop.wait(3_600)
        try shop.hear(unchanged, isMetered: isMetered)
        shop.wait(isMetered ? 14 : 4)
        #expect(shop.blocked == ["10.244.1.2 10.244.2.2"])
        #expect(shop.problems == [])
        shop.wait(1)
        #expect(shop.isIdle)
        try shop.answer("blog.hq", with: "10.244.2.2")
        shop.wait(1)
        #expect(shop.isIdle)
    }

    @Test func `a machine that falls silent again has confirmed nothing`() throws {
        var shop = try BootedShop()
        try shop.answer("blog", with: "10.244.2.2")
        try shop.hear(unchanged)
        try shop.hear(unchanged, isHeard: false)
        shop.wait(60)
        #expect(shop.blocked == ["10.244.1.2 10.244.2.2"])
    }

    @Test func `another site confirms nothing`() throws {
        var shop = try BootedShop()
        try shop.answer("blog", with: "10.244.2.2")
        shop.hasUplink = true
        for _ in 0..<2 { shop.wait(600) }
        #expect(shop.blocked == ["10.244.1.2 10.244.2.2"])
    }

    @Test func `a boot with an uplink blocks nothing, even if a neighbour's list comes first`() throws {
        var shop = try BootedShop(silence: 0)
        try shop.answer("blog", with: "10.244.2.2")
        shop.hasUplink = true
        shop.wait(1)
        #expect(shop.isIdle)
    }

    @Test func `a machine's successor confirms its addresses`() throws {
        var shop = try BootedShop()
        try shop.answer("blog", with: "10.244.2.2")
        shop.replaceHQ()
        try shop.hear(unchanged)
        #expect(shop.isIdle)
    }

    @Test func `a client that asks for the new holder during the wait reaches it afterwards`() throws {
        var shop = try BootedShop()
        try shop.answer("blog", with: "10.244.2.2")
        try shop.hear(swapped)
        try shop.answer("admin", with: "10.244.2.2")
        shop.wait(5)
        #expect(shop.isIdle)
    }

    @Test func `an address that has changed hands stays blocked until its client asks for the new holder`() throws {
        var shop = try BootedShop()
        try shop.answer("www.blog.hq", with: "10.244.2.2")
        // hq has booted too, and its containers start later.
        try shop.hear("")
        shop.wait(60)
        try shop.hear(swapped)
        #expect(shop.problems.count == 1)
        #expect(shop.problems.first?.hasPrefix("nginx got 10.244.2.2 for blog") == true)
        for other in ["10.244.1.3", "127.0.0.1"] { try shop.answer("admin.hq", with: "10.244.2.2", to: other) }
        // A health check in the same container asks again.
        try shop.answer("blog.hq", with: "10.244.2.3")
        shop.restart()
        shop.wait(3_600)
        #expect(shop.blocked == ["10.244.1.2 10.244.2.2"])
        #expect(shop.problems == [])
        try shop.answer("admin.hq", with: "10.244.2.2")
        #expect(shop.isIdle)
    }

    @Test(arguments: ["127.0.0.1", "10.244.1.0", "10.244.1.1", "172.17.0.2", "fd00::2"])
    func `a query that may be forwarded counts for every client`(source: String) throws {
        var shop = try BootedShop()
        try shop.answer("blog.hq", with: "10.244.2.2", to: source)
        try shop.hear(swapped)
        shop.wait(5)
        shop.restart()
        #expect(shop.blocked == ["any 10.244.2.2"])
        try shop.answer("admin.hq", with: "10.244.2.2", to: source)
        #expect(shop.isIdle)
    }

    @Test(arguments: [0, 5]) func `a container's query opens an address that is blocked for all only to itself`(
        delay: Int
    ) throws {
        var shop = try BootedShop()
        try shop.answer("blog.hq", with: "10.244.2.2", to: "127.0.0.1")
        try shop.hear(swapped)
        shop.wait(delay)
        try shop.answer("admin.hq", with: "10.244.2.2")
        shop.wait(5)
        shop.restart()
        #expect(shop.blocked == ["any 10.244.2.2"])
        #expect(shop.exempt == ["10.244.1.2 10.244.2.2"])
        #expect(shop.problems.count == 1)
        try shop.answer("admin.hq", with: "10.244.2.2", to: "127.0.0.1")
        shop.wait(0)
        #expect(shop.isIdle)
    }

    @Test func `containers that have gone leave room for the exemptions of new ones`() throws {
        var shop = try BootedShop()
        try shop.answer("blog.hq", with: "10.244.2.2", to: "127.0.0.1")
        try shop.hear("10.244.2.3 blog\n10.244.2.2 admin api")
        shop.wait(5)
        for client in (2...250).map({ "10.244.1.\($0)" }) {
            for name in ["admin.hq", "api.hq"] { try shop.answer(name, with: "10.244.2.2", to: client) }
            #expect(shop.exempt.contains("\(client) 10.244.2.2"))
        }
        #expect(shop.exempt.contains("10.244.1.2 10.244.2.2"), "nginx still runs")
        #expect(shop.blocked == ["any 10.244.2.2"])
    }

    @Test(arguments: ["10.244.1.3", "fd12:0:0:1::3"])
    func `an IPv6 address is blocked for the container that has asked for it over IPv4`(source: String) throws {
        var shop = try BootedShop()
        try shop.hear("fd12:0:0:2::2 blog", isHeard: false)
        try shop.answer("blog.hq", with: "fd12:0:0:2::2", to: "10.244.1.3")
        #expect(shop.blocked == ["any fd12:0:0:2::2"], "until the container is listed")
        try shop.run("10.244.1.2 web-1 web\n10.244.1.3 web-2 web\nfd12:0:0:1::2 web-1 web\nfd12:0:0:1::3 web-2 web")
        try shop.hear("fd12:0:0:2::2 admin\nfd12:0:0:2::3 blog")
        shop.wait(5)
        for other in ["10.244.1.2", "fd12:0:0:1::2", "127.0.0.1"] {
            try shop.answer("admin.hq", with: "fd12:0:0:2::2", to: other)
        }
        #expect(shop.blocked == ["fd12:0:0:1::3 fd12:0:0:2::2"])
        try shop.answer("admin.hq", with: "fd12:0:0:2::2", to: source)
        #expect(shop.isIdle)
    }

    @Test func `the machine's resolver ends the block of a container that was never listed`() throws {
        var shop = try BootedShop()
        try shop.hear("fd12:0:0:2::2 blog", isHeard: false)
        for client in ["10.244.1.8", "10.244.1.9"] { try shop.answer("blog.hq", with: "fd12:0:0:2::2", to: client) }
        try shop.hear("fd12:0:0:2::2 admin")
        shop.wait(5)
        #expect(shop.blocks.count == 1)
        try shop.answer("admin.hq", with: "fd12:0:0:2::2", to: "127.0.0.1")
        #expect(shop.isIdle)
    }

    @Test func `every block is listed, and a name that has another address warns`() throws {
        var shop = try BootedShop()
        try shop.answer("blog.hq", with: "10.244.2.2")
        let start = "10.244.2.2, the saved address of blog, is blocked for nginx until"
        #expect(shop.blocks == ["\(start) feltd on \(quoted("hq")) confirms it"])
        try shop.hear("10.244.2.2 admin")
        shop.wait(5)
        #expect(shop.blocks == ["\(start) nginx resolves the name that has it now"])
        #expect(shop.problems == [])
        try shop.hear("10.244.3.2 blog", subnet: 3)
        #expect(shop.blocked == ["10.244.1.2 10.244.2.2"], "for the subnet's next owner")
        #expect(shop.blocks.count == 1)
        #expect(shop.problems.count == 1)
    }

    @Test func `an address that nobody has got from a saved list is not blocked`() throws {
        var shop = try BootedShop()
        try shop.answer("nginx.shop", with: "10.244.1.2")
        try shop.hear(swapped)
        shop.wait(5)
        #expect(shop.isIdle)
    }
}
