import Addressing
import Gossip
import LeaseLedger
import Names
import TestSeed
import Testing

@Suite struct NameDirectoryTests {
    private func subnet(_ number: Int) -> [AnyIPBlock] {
        ["10.244.\(number).0/24", "fd00:\(number)::/64"].compactMap { try? AnyIPBlock(parsing: $0) }
    }
    private func id(_ number: Int) -> NodeID { NodeID(bits: UInt128(number) << 64) }
    private func pairs(_ list: NameList) -> [String] { list.entries.map { "\($0.address) \($0.label)" } }

    /// A machine whose containers are replicas and have these names, from the address .2 on.
    private func machine(_ number: Int, _ names: [String], isLive: Bool = true, name: String? = nil)
        -> NameDirectory.Machine
    {
        let text = names.enumerated().map { "10.244.\(number).\(2 + $0 % 250) \($1)\n" }.joined()
        var names = NameList(sources: ["": text], in: subnet(number))
        names.marksReplicas = false
        let list = SignedDocument(
            DocumentID(.names, author: id(number)), generation: 1, counter: 1,
            body: names.encoded, sign: { _ in [] })
        return .init(list: list, name: name ?? "Shop\(number).example.com", subnets: subnet(number), isLive: isLive)
    }

    private func directory(on own: Int = 1, _ machines: [NameDirectory.Machine]) -> NameDirectory {
        var directory = NameDirectory(own: id(own))
        _ = directory.update(
            Dictionary(uniqueKeysWithValues: machines.map { ($0.list.stamp.id.author, $0) }), at: .zero)
        return directory
    }

    private func addresses(of name: String, in directory: NameDirectory) -> [Substring] {
        directory.listings.keys.flatMap { directory.hosts(of: $0, suffix: "x").values }.flatMap {
            $0.split(separator: "\n")
        }
        .map { $0.split(separator: " ") }.filter { $0.contains("\(name).x") }.map { $0[0] }.sorted()
    }

    @Test func `a list says which names are guests'`() throws {
        let printer = NameList.Entry(
            label: try #require(NameLabel("printer")), address: try AnyIPAddress(parsing: "10.244.1.224"),
            guest: .device)
        let list = NameList(sources: ["file": "10.244.1.2 db\n10.244.1.230 web"], guests: [printer], in: subnet(1))
        let read = NameList(encoded: list.encoded, in: subnet(1))
        #expect(pairs(read) == ["10.244.1.2 db", "10.244.1.224 printer", "10.244.1.230 web"])
        #expect(read.entries.map(\.guest) == [nil, .device, nil])
    }

    @Test func `subdomains lie below the full name, and have only the addresses that ask for them`() {
        let directory = directory([machine(1, ["*.Proxy proxy web", "proxy"]), machine(2, ["proxy"])])
        #expect(addresses(of: "*.proxy.shop1", in: directory) == ["10.244.1.2"])
        #expect(addresses(of: "proxy.shop1", in: directory) == ["10.244.1.2", "10.244.1.3"])
        for name in ["*.proxy", "*.proxy.shop2", "*.web.shop1", "*.shop1"] {
            #expect(addresses(of: name, in: directory) == [])
        }
    }

    @Test func `a wildcard may be in another file than its name`() {
        let list = NameList(sources: ["a": "10.244.1.2 *.web", "b": "10.244.1.2 web # by a watcher"], in: subnet(1))
        #expect(list.entries.map(\.hasSubdomains) == [true])
        #expect(list.problems == [])
    }

    @Test(arguments: ["*.db", "*", "*.", "*web", "*.*.web", "a.*.web", "*..web"])
    func `a wrong wildcard is reported, and adds no name`(word: String) {
        let list = NameList(sources: ["file": "10.244.1.2 web \(word)"], in: subnet(1))
        #expect(list.entries.map(\.hasSubdomains) == [false])
        #expect(list.problems.count == 1)
        #expect(list.problems.joined().contains(word))
    }

    @Test func `wildcards displace no name from a full list`() {
        let text = (0..<1_000).map { "10.244.1.2 web\($0) *.web\($0)\n" }.joined()
        let list = NameList(sources: ["file": text], in: subnet(1))
        #expect(list.entries.count == 1_000)
        #expect(list.encoded.count <= NameList.maxEncodedBytes)
        #expect(list.problems.count == 5)
    }

    @Test func `a name omits the machines that have lost the device, unless all have`() throws {
        func gateway(_ number: Int, isLost: Bool, isLive: Bool = true) throws -> NameDirectory.Machine {
            let printer = NameList.Entry(
                label: try #require(NameLabel("printer")), address: try AnyIPAddress(parsing: "10.244.\(number).224"),
                guest: .device, isLost: isLost)
            let list = SignedDocument(
                DocumentID(.names, author: id(number)), generation: 1, counter: 1,
                body: NameList(sources: [:], guests: [printer], in: subnet(number)).encoded, sign: { _ in [] })
            return .init(list: list, name: "shop\(number)", subnets: subnet(number), isLive: isLive)
        }
        let one = directory(try [gateway(1, isLost: true), gateway(2, isLost: false)])
        #expect(addresses(of: "printer", in: one) == ["10.244.2.224"])
        #expect(addresses(of: "printer.shop1", in: one) == ["10.244.1.224"])
        let down = try gateway(3, isLost: false, isLive: false)
        let all = directory(try [gateway(1, isLost: true), gateway(2, isLost: true), down])
        #expect(addresses(of: "printer", in: all) == ["10.244.1.224", "10.244.2.224"])
    }

    @Test func `a bad line is reported by its number, and the other names stay`() {
        let text = [
            "# tills", " 10.244.1.2\tDB my.App_1 db # two", "", "web 10.244.1.3", "10.244.2.3 other", "10.244.1.4",
            "10.244.1.5 \(String(repeating: "x", count: 64)) <é\u{1B}>",
        ].joined(separator: "\r\n")
        let list = NameList(sources: ["file": text], in: subnet(1))
        #expect(pairs(list) == ["10.244.1.2 db", "10.244.1.2 my-app_1"])
        #expect(list.problems.map { String($0.prefix(12)) } == (4...7).map { "file, line \($0)" })
    }

    @Test(arguments: [
        ("db.felt.internal DB.Shop1.felt.internal. web.", ["db", "web"], false),
        ("web,shop, till", ["shop", "till", "web"], false),
        ("cache#spare", ["cache"], false), ("till ; the old one", ["till"], true),
        ("till - the old one", ["till"], true),
        ("till // old", ["till"], true), ("касса till", ["till"], true), ("bäcker böcker", [], true),
        ("\"db\"", [], true),
        ("db:5432", [], true), ("*.web", [], true), ("db.shop2.felt.internal", [], true),
        ("db.felt-b.internal", [], true),
        ("felt.internal", [], true), ("a..b .c", [], true), ("10.244.1.3 db", [], true), ("\u{212A}asse", [], true),
        ("my.app\n10.244.1.3 my-app", ["my-app"], true), ("db\n10.244.1.3 DB.felt.internal", ["db", "db"], false),
    ])
    func `a word is understood or reported, and never garbled`(words: String, names: [String], isReported: Bool) {
        let spelling = NameSpelling(machine: "shop1.example.com")
        let list = NameList(sources: ["file": "10.244.1.2 \(words)"], in: subnet(1), spelling: spelling)
        #expect(list.entries.map(\.label.description) == names)
        #expect(list.problems.count == (isReported ? 1 : 0))
    }

    @Test func `machines whose names are in another script share no domain, and are reported`() {
        let directory = directory([machine(1, ["db"], name: "касса"), machine(2, ["db"], name: "склад")])
        #expect(addresses(of: "db.-----", in: directory) == [])
        #expect(addresses(of: "db", in: directory).count == 2)
        #expect(directory.problems.count == 2)
    }

    @Test func `of the machines that share a label, the live ones answer`() {
        let machines = [machine(2, ["db", "till"], isLive: false, name: "shop"), machine(3, ["db"], name: "shop.lan")]
        #expect(addresses(of: "db.shop", in: directory(machines)) == ["10.244.3.2"])
        #expect(addresses(of: "till.shop", in: directory(machines)) == ["10.244.2.3"])
    }

    @Test func `a source over the limit is cut, and displaces no other`() {
        let many = (0..<3_000).map { "10.244.1.2 name\($0)\n" }.joined()
        let list = NameList(sources: ["a": many, "z": "10.244.1.9 database-of-the-shop"], in: subnet(1))
        #expect(pairs(list).contains("10.244.1.9 database-of-the-shop"))
        #expect((NameList.maxEncodedBytes - 20...NameList.maxEncodedBytes).contains(list.encoded.count))
        #expect(list.problems.count == 1 && list.problems[0].hasPrefix("a: "))
    }

    @Test func `a peer can publish neither another subnet's address nor anything but a label`() {
        var writer = ByteWriter()
        for (subnet, name) in [(2, "db"), (1, "a\n1.2.3.4 b"), (1, "db.shop2"), (1, ""), (1, "web"), (1, "web")] {
            writer.raw([4, 10, 244, UInt8(subnet), 2] as [UInt8])
            writer.text(name)
        }
        #expect(pairs(NameList(encoded: writer.bytes + [4, 10], in: subnet(1))) == ["10.244.1.2 web"])
        #expect(NameList(encoded: writer.bytes, in: []).entries.isEmpty)
    }

    @Test func `a name has the containers of live machines, or of the others if there are none`() {
        let directory = directory([machine(1, ["db"]), machine(2, ["db"]), machine(3, ["db", "till"], isLive: false)])
        #expect(addresses(of: "db", in: directory) == ["10.244.1.2", "10.244.2.2"])
        #expect(addresses(of: "db.shop3", in: directory) == ["10.244.3.2"])
        #expect(addresses(of: "till", in: directory) == ["10.244.3.3"])
    }

    @Test func `an answer has sixteen addresses at most: the machine's own, then its own sample`() {
        let machines = (1...9).map { machine($0, Array(repeating: "web", count: 5), name: "shop.site\($0)") }
        for name in ["web", "web.shop"] {
            let found = addresses(of: name, in: directory(machines))
            #expect(found.count == 16 && found.count { $0.hasPrefix("10.244.1.") } == 5)
        }
        #expect(
            addresses(of: "web", in: directory(on: 20, machines))
                != addresses(of: "web", in: directory(on: 21, machines)))
    }

    @Test func `IPv6 addresses count only within the machine's own subnet`() {
        let list = NameList(sources: ["file": "fd00:1::2 web\nfd00:2::2 other\n10.244.1.2 web"], in: subnet(1))
        #expect(pairs(list) == ["10.244.1.2 web", "fd00:1::2 web"] && list.problems.count == 1)
        #expect(pairs(NameList(encoded: list.encoded, in: [subnet(1)[0]])) == ["10.244.1.2 web"])
    }

    @Test func `an address stays in its file when its subnet passes to another machine`() {
        let shop = machine(2, (0..<40).map { "till\($0)" })
        var directory = NameDirectory(own: id(1))
        for owner in [id(2), id(3)] {
            _ = directory.update([owner: shop], at: .zero)
            let lines = directory.hosts(of: owner, suffix: "x").mapValues { $0.split(separator: "\n").count }
            #expect(lines == ["10.244.2.0": 30, "10.244.2.32": 10])
        }
    }

    @Test func `beyond the cluster's limit only the longest lists are cut`() {
        let directory = directory((2...21).map { machine($0, (0..<1_200).map { "n\($0)" }) } + [machine(30, ["db"])])
        #expect((NameDirectory.maxNames - 20...NameDirectory.maxNames).contains(directory.count))
        #expect(directory.listings[id(30)]?.entries.count == 1 && directory.problems.count == 1)
    }

    @Test func `writing only the machines that an update names gives the same files as writing all`() {
        var random = SplitMix64(seed: testSeed)
        var (updated, machines, files) = (
            NameDirectory(own: id(1)), [NodeID: NameDirectory.Machine](), [NodeID: [String: String]]()
        )
        for step in 0..<300 {
            let number = Int.random(in: 1...8, using: &random)
            let names = (0..<Int.random(in: 0...20, using: &random)).map { _ in
                "n\(Int.random(in: 0...2, using: &random))"
            }
            let isLive = number == 1 || Bool.random(using: &random)
            machines[id(number)] = step % 7 == 0 ? nil : machine(number, names, isLive: isLive, name: "m\(step % 3)")
            for node in updated.update(machines, at: .zero) { files[node] = updated.hosts(of: node, suffix: "x") }
            let fresh = directory(Array(machines.values))
            #expect(
                (1...8).map(id).allSatisfy { files[$0, default: [:]] == fresh.hosts(of: $0, suffix: "x") },
                "seed \(testSeed)")
        }
    }
}
