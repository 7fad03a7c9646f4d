import Addressing
import TestSupport
import Testing

@testable import ControlAPI
@testable import WebView

/// The DNS names and addresses that the page shows for machines.
@Suite struct MachineDomainTests {
    @Test func `each machine's name and address can be copied`() {
        let table = Sample.machineTable(Sample.snapshot(size: 2))
        for text in ["shop1.felt.internal", "10.244.1.0", "shop2.felt.internal", "10.244.98.0"] {
            #expect(table.contains("<span class=\"copy\">\(text)</span>"), "\(text)")
        }
    }

    @Test func `the page shows only the names that feltd reports, as text`() {
        var snapshot = Sample.snapshot(size: 2)
        snapshot.members[0].dnsName = nil
        snapshot.members[1].dnsName = "<b>.felt-shop.internal"
        let table = Sample.machineTable(snapshot)
        #expect(!table.contains(".felt.internal"))
        #expect(table.contains(">10.244.1.0<"))
        #expect(table.contains(">&lt;b&gt;.felt-shop.internal<"))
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
