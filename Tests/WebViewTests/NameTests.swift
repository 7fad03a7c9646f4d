import Addressing
import TestSupport
import Testing

@testable import ControlAPI
@testable import WebView

/// The DNS names and addresses that the page shows for machines.
@Suite struct MachineDomainTests {
    private func domains(_ snapshot: ClusterSnapshot, containerNames: Set<String> = []) -> [String?] {
        let domains = MachineDomains(snapshot, containerNames: containerNames)
        return snapshot.members.map { domains[$0.nodeID] }
    }

    @Test func `each machine's name and address can be copied`() {
        let table = Sample.machineTable(Sample.snapshot(size: 2))
        for text in ["shop1.felt.internal", "10.244.1.0", "shop2.felt.internal", "10.244.98.0"] {
            #expect(table.contains("<span class=\"copy\">\(text)</span>"), "\(text)")
        }
    }

    @Test(
        arguments: [
            ("Shop2.example.org", "shop2.felt.internal"), ("my shop_2", "my-shop_2.felt.internal"),
            ("<b>", "-b-.felt.internal"), ("bäcker", nil), (".local", nil), (String(repeating: "w", count: 64), nil),
        ] as [(String, String?)])
    func `a name is spelled as in DNS`(name: String, domain: String?) {
        #expect(domains(Sample.snapshot(size: 1) { _ in name }) == [domain])
    }

    @Test func `an instance has its own suffix, and without names only the address is shown`() {
        var snapshot = Sample.snapshot(size: 1)
        snapshot.status?.names?.suffix = "felt-shop.internal"
        #expect(domains(snapshot) == ["shop1.felt-shop.internal"])
        snapshot.status?.names = nil
        #expect(domains(snapshot) == [nil])
        #expect(Sample.machineTable(snapshot).contains(">10.244.1.0<"))
    }

    @Test func `a machine without an address has no name`() {
        var snapshot = Sample.snapshot(size: 2)
        snapshot.members[1].machineAddress = nil
        #expect(domains(snapshot) == ["shop1.felt.internal", nil])
    }

    @Test func `namesakes have no name, unless one has replaced the other`() {
        var snapshot = Sample.snapshot(size: 2) { _ in "shop" }
        #expect(domains(snapshot) == [nil, nil])
        snapshot.members[1].liveness = .unreachable
        #expect(domains(snapshot) == ["shop.felt.internal", nil])
        snapshot.members[1].node = "shop.example.org"
        #expect(domains(snapshot) == [nil, nil])
    }

    @Test func `in a managed cluster, only the roster gives names`() {
        var snapshot = Sample.snapshot(of: Sample.cluster(size: 3))
        snapshot.members[1].node = "shop1"
        snapshot.access?.machines[2].state = .invited
        #expect(domains(snapshot) == ["shop1.felt.internal", "shop2.felt.internal", nil])
    }

    @Test func `the page leaves out a machine's name that a container has`() async throws {
        let container = NameInfo(
            name: "shop2", fullName: "shop2.shop1.felt.internal", address: "10.244.1.2", node: "shop1", nodeID: "",
            liveness: .alive)
        let site = Site(
            feed: Feed { Sample.snapshot(size: 2) }, dataplane: DataplaneFeed { _ in .failure(.namesAreOff) },
            names: NameFeed { [container] }, reports: ReportFeed { .success([]) }, isLocal: false)
        guard case .bytes(let bytes) = await site.answer(method: "GET", target: "/", host: nil).body else {
            Issue.record("the page is a stream")
            return
        }
        let page = String(decoding: bytes, as: UTF8.self)
        #expect(page.contains(">shop1.felt.internal<"))
        #expect(!page.contains(">shop2.felt.internal<"))
    }
}

/// The table of containers.
@Suite struct ContainerTests {
    private static func name(_ name: String, _ address: AnyIPAddress, on node: String = "shop1") -> NameInfo {
        NameInfo(
            name: name, fullName: "\(name).\(node).felt.internal", address: address, node: node,
            nodeID: NodeIdentifier(rawValue: node), liveness: .alive)
    }

    private static let names = [
        name("blog-web", "10.244.1.2"), name("blog-web", "10.244.1.3"), name("blog-web-1", "10.244.1.2"),
        name("blog-web-2", "10.244.1.3"), name("db", "fd00::4"), name("db", "10.244.1.4"),
    ]

    private func lines(_ containers: [Container]) -> [String] {
        containers.map { container in
            let names = container.fullNames.map { $0.replacing(".felt.internal", with: "") }
            return (names + container.addresses.map(\.description)).joined(separator: " ")
        }
    }

    @Test func `a container has one row with all of its names and both of its addresses`() {
        let containers = Container.all(in: Self.names)
        #expect(
            lines(containers) == [
                "blog-web.shop1 blog-web-1.shop1 10.244.1.2", "blog-web.shop1 blog-web-2.shop1 10.244.1.3",
                "db.shop1 10.244.1.4 fd00::4",
            ])
        let table = NameView.table(containers, NamesStatus(suffix: "felt.internal", port: 8453))
        #expect(table.ranges(of: "<tr><td>").count == 3)
    }

    @Test func `containers that only share a name, or an address on two machines, stay apart`() {
        let names = [
            Self.name("web", "10.244.1.2"), Self.name("web", "10.244.1.3"), Self.name("web", "fd00::2"),
            Self.name("web", "10.244.1.2", on: "shop2"),
        ]
        #expect(
            lines(Container.all(in: names)) == [
                "web.shop1 10.244.1.2", "web.shop1 10.244.1.3", "web.shop1 fd00::2", "web.shop2 10.244.1.2",
            ])
    }

    @Test func `a search for one name finds the whole container, and in JSON only that name`() async {
        let feed = NameFeed { Self.names }
        let snapshot = Sample.snapshot(size: 1)
        let found = await feed.containers(matching: "WEB-2", in: snapshot)
        #expect(lines(found) == ["blog-web.shop1 blog-web-2.shop1 10.244.1.3"])
        #expect(await feed.names(matching: "WEB-2", in: snapshot).map(\.name) == ["blog-web-2"])
    }

    @Test func `a container with subdomains shows its wildcard, and is found by a subdomain`() async {
        var proxy = Self.name("proxy", "10.244.1.9")
        proxy.subdomains = true
        let feed = NameFeed { [proxy] in Self.names + [proxy] }
        let snapshot = Sample.snapshot(size: 1)
        let found = await feed.containers(matching: "grafana.proxy.shop1.felt.internal", in: snapshot)
        let table = NameView.table(found, snapshot.status?.names)
        #expect(lines(found) == ["proxy.shop1 *.proxy.shop1 10.244.1.9"])
        #expect(table.contains(">*.proxy.shop1.felt.internal<"))
        #expect(await feed.containers(matching: "grafana.db.shop1.felt.internal", in: snapshot).isEmpty)
    }

    @Test func `a container's names are shown as text`() {
        let containers = Container.all(in: [Self.name("<img>", "10.244.1.2", on: "<img>")])
        let table = NameView.table(containers, NamesStatus(suffix: "felt.internal", port: 8453))
        #expect(!table.contains("<img"))
        #expect(table.contains("&lt;img&gt;"))
    }
}
