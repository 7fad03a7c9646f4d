import Addressing
import Formats
import Health
import Problems
import TestSupport
import Testing

@testable import ControlAPI
@testable import WebView

@Suite struct PageTests {
    private static let hostile = "<img src=x onerror=alert(1)>\"'&\u{202E}\u{1B}[2J</script>"

    private func page(_ snapshot: ClusterSnapshot, _ events: [EventInfo] = []) -> String {
        Page.html(snapshot, Section.render(snapshot, .pending, events))
    }

    @Test func `a node's name is shown as text, whatever it contains`() {
        var cluster = FakeCluster(size: 12, name: { _ in Self.hostile })
        cluster.isManaged = true
        cluster.blocked = [[0, 1]]
        var snapshot = Sample.snapshot(of: cluster)
        snapshot.access?.machines[1].groups = [Self.hostile]
        snapshot.access?.machines[12].knock?.reason = Self.hostile
        snapshot.access?.rules = [.init(from: Self.hostile, to: Self.hostile, services: [Self.hostile])]
        snapshot.status?.access?.refusal = Self.hostile
        snapshot.leases[1].path?.cure = .run("\(Self.hostile)")
        snapshot.status?.backend = .init(rawValue: Self.hostile)
        snapshot.status?.state = .init(rawValue: Self.hostile)
        snapshot.status?.names?.suffix = Self.hostile
        snapshot.access?.machines[2].node = "shop3"
        snapshot.status?.cluster = Self.hostile
        snapshot.status?.dataplane.failures = [.init(subject: Self.hostile, message: Self.hostile)]
        snapshot.status?.dataplane.skipped = [.init(subject: Self.hostile, message: Self.hostile)]
        snapshot.status?.store.problem = Self.hostile
        var guests = GuestsInfo()
        guests.devices = [DeviceInfo(name: Self.hostile, address: nil, target: "192.0.2.5", interface: Self.hostile)]
        guests.problem = Self.hostile
        snapshot.status?.guests = guests
        snapshot.status?.uplink = UplinkInfo(usage: nil)
        snapshot.status?.uplink?.contact = Self.hostile
        snapshot.problem = Self.hostile
        snapshot.version = VersionInfo(version: Self.hostile, methods: [])
        for index in snapshot.leases.indices {
            snapshot.leases[index].leaseClass = LeaseClass(rawValue: Self.hostile)
        }
        snapshot.leases[0].nodeID = .init(rawValue: Self.hostile)
        snapshot.leases[2].liveness = Liveness(rawValue: Self.hostile)
        for index in snapshot.members.indices { snapshot.members[index].version = Self.hostile }
        let event = EventInfo(kind: EventKind(rawValue: Self.hostile), message: Self.hostile, ageSeconds: 1)
        let text = page(snapshot, [event]) + TraceView.error(Self.hostile)
        #expect(!text.contains("<img") && !text.contains("</script>\"") && !text.unicodeScalars.contains("\u{202E}"))
        #expect(!text.unicodeScalars.contains("\u{1B}"))
        #expect(text.contains("&lt;img src=x"))
        // All tags are the page's own.
        let own = [
            "a", "b", "body", "button", "circle", "code", "dd", "div", "dl", "dt", "footer", "form", "g", "h1", "h2",
            "head", "header", "html", "input", "label", "li", "line", "link", "main", "meta", "meter", "ol", "p",
            "path", "rect", "script", "section", "span", "svg", "table", "tbody", "td", "text", "th", "thead", "time",
            "title", "tr", "ul", "br", "details", "h3", "small", "summary", "!doctype",
        ]
        for tag in text.split(separator: "<").dropFirst() {
            let name = tag.drop { $0 == "/" }.prefix { $0.isLetter || $0.isNumber || $0 == "!" }
            #expect(own.contains(String(name)), "<\(tag.prefix(40))")
        }
        #expect(!text.contains(" on") || !text.contains("onload"))
        #expect(!text.contains(" style="))
    }

    @Test func `the page shows what the uplink costs, and a metered machine's contact`() {
        var snapshot = Sample.snapshot(of: FakeCluster(size: 2))
        snapshot.status?.uplink = UplinkInfo(usage: .init(bytesPerDay: 410_000, measuredSeconds: 86_400))
        #expect(page(snapshot).contains("<dt>Uplink</dt><dd><b>0.4 MB a day</b>"))
        snapshot.status?.uplink?.contact = "hq"
        snapshot.status?.uplink?.contactAnswers = true
        #expect(page(snapshot).contains("metered; its contact is hq"))
        snapshot.status?.uplink?.contactAnswers = false
        #expect(page(snapshot).contains("its contact hq does not answer"))
        snapshot.status?.uplink?.obstacle = .noWireGuard
        #expect(page(snapshot).contains("--metered has no effect: this machine does not use WireGuard"))
    }

    @Test func `the page shows this machine's guests`() {
        var snapshot = Sample.snapshot(of: FakeCluster(size: 2))
        var guests = GuestsInfo()
        guests.devices = [
            DeviceInfo(name: "printer", address: "10.244.1.224", target: "192.168.1.50", interface: "eth0")
        ]
        guests.clients = [ClientInfo(name: "laptop", address: "10.244.1.225", publicKey: "")]
        guests.clients[0].outdated = true
        snapshot.status?.guests = guests
        #expect(page(snapshot).contains("the device 192.168.1.50 on eth0 (all traffic)"))
        #expect(page(snapshot).contains("a client that needs a new configuration"))
    }

    @Test(arguments: [0, 1, 3, 200]) func `tags are balanced, and nothing is loaded from elsewhere`(size: Int) {
        let text = page(size == 0 ? ClusterSnapshot() : Sample.snapshot(size: size))
        let void: Set = ["br", "meta", "link", "input", "!doctype"]
        var open: [Substring] = []
        var rest = text[...]
        while let start = rest.firstIndex(of: "<"), let end = rest[start...].firstIndex(of: ">") {
            let tag = rest[rest.index(after: start)..<end]
            rest = rest[rest.index(after: end)...]
            let name = tag.drop { $0 == "/" }.prefix { !$0.isWhitespace && $0 != "/" }
            if tag.hasPrefix("/") {
                #expect(open.popLast() == name)
            } else if !tag.hasSuffix("/"), !void.contains(String(name)) {
                open.append(name)
            }
        }
        #expect(open.isEmpty)
        #expect(!text.contains("http:") && !text.contains("https:") && !text.contains("src=\"//"))
    }

    @Test func `without JavaScript the table shows every node with its subnet and state`() {
        let snapshot = Sample.snapshot(size: 200)
        let table = Sample.machineTable(snapshot)
        #expect(table.split(separator: "<tr").count - 2 == 200)
        for lease in snapshot.leases {
            #expect(table.contains("</svg>\(lease.node)<") && table.contains(">\(lease.subnet)<"))
        }
    }

    @Test func `a subnet that is claimed twice marks both claims, and no others`() {
        let rows = Sample.snapshot(size: 200).fleet().rows
        #expect(rows.filter { $0.has(.conflict) }.map(\.node).sorted() == ["shop199", "shop200"])
        #expect(Sample.snapshot(size: 9).fleet().rows.allSatisfy { !$0.has(.conflict) })
    }

    @Test func `members without a lease have rows too`() {
        var snapshot = Sample.snapshot(size: 3)
        snapshot.members.append(Sample.member(99, roundTrip: nil, name: "observer"))
        let rows = snapshot.fleet().rows
        #expect(rows.count == 4 && rows.last?.node == "observer" && rows.last?.lease == nil)
    }

    @Test func `of too many rows those with a problem are kept, in their order`() {
        let rows = Sample.snapshot(size: 200).fleet().rows
        let chosen = rows.worst(30)
        #expect(chosen.count == 30)
        let troubled = rows.filter { $0.health != .working }.map(\.nodeID)
        #expect(Set(chosen.map(\.nodeID)).isSuperset(of: troubled))
        let order = rows.map(\.nodeID)
        let places = chosen.compactMap { order.firstIndex(of: $0.nodeID) }
        #expect(places == places.sorted())
    }

    @Test func `a feltd that is down is reported, with the age of the data shown`() {
        var snapshot = Sample.snapshot(size: 3)
        snapshot.isUp = false
        snapshot.problem = "feltd is not running"
        snapshot.ageSeconds = 75
        let text = page(snapshot)
        #expect(text.contains("feltd is not running.") && text.contains("from 75 s ago") && text.contains("shop2"))
        #expect(snapshot.unreadiness == "feltd is not running")
    }

    @Test(
        arguments: [
            (0.0, "now"), (-1, "now"), (59.9, "59 s"), (120, "2 min"), (7_200, "2 h"), (172_800, "2 d"),
            (.infinity, "–"), (.nan, "–"), (1e300, "– d"),
        ])
    func `ages are shown in short form`(seconds: Double, text: String) { #expect(age(seconds) == text) }

    @Test(arguments: [
        (0.0, "0.00"), (1.005, "1.00"), (-0.001, "0.00"), (-2.5, "-2.50"), (.nan, "–"), (123.456, "123.46"),
    ])
    func `a number has the requested digits`(value: Double, text: String) {
        #expect(value.decimal(2) == text)
    }

    @Test func `the table shows each peer's last WireGuard handshake and bytes`() throws {
        var snapshot = Sample.snapshot(size: 3)
        #expect(!Sample.machineTable(snapshot).contains("WireGuard"))
        snapshot.leases[1].wireGuard = WireGuardPeerInfo(
            publicKey: "", endpoint: "192.0.2.9:8473", subnets: [], handshakeSeconds: 57, receivedBytes: 1_234,
            sentBytes: 567)
        let table = Sample.machineTable(snapshot)
        #expect(table.contains("57s ago, 1234 bytes in, 567 out") && snapshot.leases[1].nextHop == "192.0.2.9")
    }
}
