import Addressing
import Health
import Synchronization
import TestSupport
import Testing

@testable import ControlAPI
@testable import WebView

/// What the page says about the whole fleet, and when it asks.
@Suite struct FleetPageTests {
    private func render(_ cluster: FakeCluster, _ reports: Reports? = nil) -> [Section: String] {
        Section.render(Sample.snapshot(of: cluster), reports ?? .answered(cluster.reports, ageSeconds: 3), [])
    }

    /// The health of each machine in a section, by the order of its first appearance.
    private func health(in html: String?, after start: String) -> [String] {
        (html ?? "").split(separator: start).dropFirst().map { String($0.prefix { $0.isLetter }) }
    }

    @Test(arguments: [5, 200]) func `a healthy fleet has one verdict, with the age of the reports`(size: Int) throws {
        let page = render(Sample.cluster(size: size))
        #expect(page[.summary]?.contains("All \(size) machines are working") == true)
        #expect(page[.summary]?.contains("\(size) of \(size) machines reported 3 s ago") == true)
        #expect(page[.faults] == "")
    }

    @Test func `a report that was kept shows its age`() {
        let cluster = Sample.cluster(size: 3)
        var reports = cluster.reports
        reports[1].ageSeconds = 240
        let page = render(cluster, .answered(reports, ageSeconds: 3))
        #expect(page[.nodes]?.ranges(of: "reported 4m ago").count == 1)
        #expect(page[.summary]?.contains("up to 4m old") == true)
    }

    @Test func `a version is shortened, with the whole on hover`() throws {
        var snapshot = Sample.snapshot(size: 2)
        let version = "0.4.1~git20270102.2302.a3caf28"
        snapshot.version?.version = version
        for index in snapshot.members.indices { snapshot.members[index].version = version }
        let page = Section.render(snapshot, .pending, [])
        #expect(page[.nodes]?.ranges(of: "title=\"\(version)\">0.4.1</td>").count == 2)
        #expect(page[.own]?.contains("title=\"\(version)\"><dt>Version</dt><dd><b>0.4.1</b>") == true)
    }

    @Test func `only builds that share a number show their commits`() {
        var snapshot = Sample.snapshot(size: 4)
        let versions = [
            "0.3.0~git20261228.0359.fe849b0", "0.3.0~git20261231.0225.125b0dc", "0.3.0",
            "0.4.1~git20270102.2302.a3caf28",
        ]
        for (index, version) in versions.enumerated() { snapshot.members[index].version = version }
        let table = Sample.machineTable(snapshot)
        for cell in ["0.3.0 <small>fe849b0</small>", "0.3.0 <small>125b0dc</small>", "0.3.0", "0.4.1"] {
            #expect(table.contains(">\(cell)</td>"), "\(cell)")
        }
    }

    @Test func `a machine that is off shows since when`() {
        let page = render(FakeCluster(size: 8))
        #expect(page[.faults]?.contains("<b>shop8</b> has not answered for 1s") == true)
    }

    @Test func `a machine that is off is called down everywhere, and its fix says where to run it`() throws {
        let cluster = FakeCluster(size: 8)
        let event = EventInfo(kind: .memberUnreachable, message: "shop8 is unreachable; its routes stay")
        let page = Section.render(Sample.snapshot(of: cluster), .answered(cluster.reports, ageSeconds: 0), [event])
        #expect(page[.faults]?.contains("Run on shop1: <code>sudo leasectl doctor</code>") == true)
        #expect(page[.events]?.contains("shop8 is down; its routes stay") == true)
        let row = try #require(page[.nodes]?.split(separator: "<tr ").first { $0.contains("shop8") })
        #expect(row.contains(">down</td>"))
        #expect(row.contains(">not tested</td>"))
        #expect(page[.map]?.contains("path: not tested") == true)
        #expect("x is unreachable is unreachable".inPageWords == "x is unreachable is down")
    }

    @Test func `a missing path between two other machines is one fault, and both look broken everywhere`() throws {
        let page = render(Sample.cluster(size: 5, blocked: [3, 4]))
        #expect(page[.summary]?.contains("1 fault affects 2 of 5 machines") == true)
        #expect(page[.faults]?.ranges(of: "<li>").count == 1)
        #expect(page[.faults]?.contains("No path between <b>shop4 and shop5</b>: VXLAN packets") == true)
        #expect(page[.faults]?.contains("<code>ssh -t 192.168.50.5 sudo leasectl doctor</code>") == true)
        #expect(
            health(in: page[.nodes], after: "<tr class=\"") == ["broken", "broken", "working", "working", "working"])
        #expect(health(in: page[.map], after: "class=\"node ").count { $0 == "broken" } == 2)
        #expect(health(in: page[.map], after: "class=\"link ").count { $0 == "missing" } == 1)
        #expect(health(in: page[.pool], after: "class=\"cell ").count { $0 == "broken" } == 2)
    }

    @Test(arguments: [
        (Reports.pending, "Asking the machines"),
        (.failed(ControlError(.unavailable, "<busy>")), "could not be asked: &lt;busy&gt;"),
    ])
    func `without reports the other machines are unknown, and the page says why`(reports: Reports, reason: String) {
        let page = render(Sample.cluster(size: 3), reports)
        #expect(page[.summary]?.contains("No fault is visible from this machine") == true)
        #expect(page[.summary]?.contains(reason) == true)
        #expect(health(in: page[.nodes], after: "<tr class=\"") == ["unknown", "unknown", "working"])
    }

    @Test func `many faults are folded away, and commands for other machines lack this one's instance`() throws {
        var cluster = Sample.cluster(size: 20)
        cluster.blocked = (0..<10).map { [2 * $0, 2 * $0 + 1] }
        let faults = Sample.snapshot(of: cluster).fleet(reports: cluster.reports).faultGroups
        let html = FaultList.html(faults, on: "hq", instance: try Instance(parsing: "shop"))
        #expect(html.ranges(of: "sudo leasectl doctor").count == 10)
        #expect(!html.contains("--instance"))
        #expect(html.contains("<summary>6 more faults</summary>"))
    }

    @Test func `a managed cluster shows its groups, rules, invitations and waiting machines`() throws {
        let page = render(Sample.cluster(size: 3))
        let access = try #require(page[.access])
        for text in [
            "<b>shops</b>: shop2, shop3", "<b>shops</b> may reach <b>shop1</b>: tcp/5432",
            "admits 3 more machines into shops", "<b>shop4</b> at 192.168.50.4:8473 has an invitation that has expired",
        ] {
            #expect(access.contains(text), "\(text)")
        }
        #expect(page[.summary]?.contains("1 waiting for approval") == true)
        #expect(render(FakeCluster(size: 3))[.access]?.contains("This cluster is open") == true)
    }

    private final class Counter: Sendable {
        private let value = Mutex(0)

        var count: Int { value.withLock { $0 } }
        func increment() { value.withLock { $0 += 1 } }
    }

    @Test func `only the page asks the machines, once for all clients, and it does not wait for a slow answer`() async {
        let asked = Counter()
        let (gate, opener) = AsyncStream<Void>.makeStream()
        defer { opener.finish() }
        let reports = ReportFeed {
            asked.increment()
            for await _ in gate {}
            return .success([])
        }
        let site = Site(
            feed: Feed { Sample.snapshot(size: 3) }, dataplane: DataplaneFeed { _ in .failure(.namesAreOff) },
            reports: reports, isLocal: false)
        for target in ["/metrics", "/healthz", "/readyz", "/api/status", "/api/members", "/api/trace?address=shop2"] {
            #expect(await site.answer(method: "GET", target: target, host: nil).status == 200)
        }
        #expect(asked.count == 0)
        await withTaskGroup(of: Void.self) { group in
            for _ in 0..<20 {
                group.addTask { #expect(await site.answer(method: "GET", target: "/", host: nil).status == 200) }
            }
        }
        while asked.count == 0 { await Task.yield() }
        #expect(asked.count == 1)
    }

    @Test func `the machines are not asked again during the pause, and old reports are dropped`() async {
        let asked = Counter()
        let (arrivals, arrival) = AsyncStream<Void>.makeStream()
        let feed = ReportFeed(pause: .seconds(600), lifetime: .zero) {
            asked.increment()
            return .success(FakeCluster(size: 3).reports)
        }
        _ = await feed.reports { arrival.finish() }
        for await _ in arrivals {}
        #expect(await feed.reports(within: .milliseconds(100)) {}.all.isEmpty)
        #expect(asked.count == 1)
    }
}
