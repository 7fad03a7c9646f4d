import Addressing
import Problems
import TestSupport
import Testing

@testable import Alerts
@testable import ControlAPI
@testable import Health
@testable import leasectl

/// Which messages a series of surveys gives.
@Suite final class AlertTests {
    private var cluster = WatchedCluster()
    private var tracker = AlertTracker()
    private var rules: [IgnoreRule] = []
    private var warnings = false
    private var isFeltdDown = false
    private var canReport = true
    private var time = 0
    private var expected: [ExpectedName] = []
    /// Replaces the cluster's own list of names.
    private var names: AlertSurvey.Names?
    private var last: AlertMessage?
    private var lastText: String { last?.text ?? "" }

    /// - Returns: the verdict of each message.
    private func pass(_ minutes: Int) -> [String] {
        let fleet = cluster.fleet
        var survey = AlertSurvey(
            fleet, ignoring: IgnoreList(rules, in: fleet), warnings: warnings, expecting: expected,
            names: names ?? .listed(cluster.names))
        if isFeltdDown { survey = AlertSurvey(withoutFeltdOn: "shop1") }
        return (0..<minutes).compactMap { _ in
            time += 60
            let changes = tracker.update(with: survey, at: time, wait: 2, canReport: canReport)
            guard !changes.isEmpty else { return nil }
            let words = AlertText(from: "shop1", open: tracker.open)
            last = AlertMessage(changes, isolation: tracker.isolation(explaining: changes, in: survey), in: words)
            #expect(lastText.utf8.count < 2_000)
            let lines = lastText.trimmingPrefix("Felt: ").split(separator: "\n").map { $0.replacing(":", with: "") }
            #expect(zip(lines, lines.dropFirst()).allSatisfy(!=), "\(lastText)")
            return String(lastText.prefix { $0 != "\n" }.trimmingPrefix("Felt: "))
        }
    }

    private func expect(_ names: String...) throws { expected = try names.map(ExpectedName.init(parsing:)) }

    @Test func `a reboot gives no message, and a power cut one and an all-clear`() {
        cluster.liveness[2] = .left
        #expect(pass(2) == [])
        cluster.liveness = [:]
        #expect(pass(1) == [])
        cluster.unanswered = [2]
        #expect(pass(1) == [])
        cluster.liveness[2] = .unreachable
        #expect(pass(2) == ["shop2 does not answer"])
        #expect(lastText.contains("Run on shop1: sudo leasectl doctor"))
        #expect(pass(87) == [])
        cluster = WatchedCluster()
        #expect(pass(2) == [])
        #expect(pass(1) == ["shop2 recovered"])
        #expect(lastText.contains("after 90m"))
        #expect(pass(61) == [])
        #expect(tracker.entries.isEmpty)
    }

    @Test(arguments: [1, 3, 10, 25]) func `a link that flaps for hours gives a handful of messages`(up: Int) {
        var count = 0
        for _ in 0..<30 {
            cluster.liveness[2] = .unreachable
            count += pass(3).count
            cluster.liveness = [:]
            count += pass(up).count
        }
        #expect(count <= 9)
        #expect(pass(31 - up) == ["shop2 recovered"])
    }

    @Test func `a fault stays open while its machine or the watcher's feltd is silent`() {
        cluster.problems[2] = [.store]
        cluster.fake.blocked = [[1, 2]]
        #expect(pass(9) == ["faults on shop2, shop3"])
        cluster.liveness[2] = .unreachable
        #expect(pass(9) == ["shop2 does not answer"])
        isFeltdDown = true
        #expect(pass(9) == ["shop1 cannot watch: its feltd is down"])
        #expect(tracker.open.count == 4)
        isFeltdDown = false
        cluster.liveness = [:]
        #expect(pass(9) == ["shop1, shop2 recovered, but 2 faults remain"])
    }

    @Test func `a fault that a deeper one hides has not ended`() {
        cluster.problems[2] = [.dataplane]
        #expect(pass(9).count == 1)
        cluster.problems[2] = [.addressLost]
        #expect(pass(9).count == 1)
        #expect(tracker.open.count == 2)
    }

    @Test(arguments: [false, true])
    func `a machine that leaves, is removed or expires is never called recovered`(isManaged: Bool) {
        cluster.fake.isManaged = isManaged
        cluster.liveness = [2: .left, 3: .left, 4: .left]
        #expect(pass(9) == ["shop2, shop3, shop4 are down"])
        cluster.departed = [2]
        #expect(pass(9) == ["shop2 left the cluster"])
        cluster.liveness[3] = .banned
        #expect(pass(9) == ["shop3 removed from the cluster"])
        cluster.expired = [4]
        #expect(pass(99) == ["shop4 expired or forgotten"])
        #expect(lastText.contains("leasectl node remove ") == isManaged)
        #expect(tracker.open.isEmpty)
    }

    @Test func `faults that two successive surveys find share a message`() {
        cluster.liveness[2] = .unreachable
        #expect(pass(1) == [])
        cluster.liveness[3] = .unreachable
        #expect(pass(9) == ["shop2, shop3 are down"])
        #expect(!lastText.contains("Either side"))
    }

    @Test func `the loss of all peers is one message, although a metered one still counts as alive`() {
        cluster.liveness = [2: .unreachable, 3: .unreachable]
        cluster.metered[4] = 180
        #expect(pass(9) == ["shop1 has lost all other machines"])
        #expect(lastText.contains("Either side may be at fault"))
        #expect(lastText.contains("shop4: does not answer"))
        cluster.liveness[4] = .unreachable
        #expect(pass(9) == [])
    }

    @Test func `a reboot of the last running peer is not reported with the others' outage`() {
        cluster.liveness = [2: .unreachable, 3: .unreachable]
        #expect(pass(2) == [])
        cluster.liveness[4] = .unreachable
        #expect(pass(1).count == 1)
        #expect(!lastText.contains("shop4"))
    }

    @Test func `an all-clear has the machine's current name`() {
        cluster.liveness[2] = .left
        #expect(pass(3).count == 1)
        cluster = WatchedCluster(fake: FakeCluster(size: 4) { "site\($0 + 1)" })
        #expect(pass(3) == ["site2 recovered"])
    }

    @Test func `a metered machine may be silent, and has time to find another contact`() {
        cluster.metered[4] = 9_000
        #expect(pass(60) == [])
        cluster.unanswered = [4]
        #expect(pass(6) == [])
        #expect(pass(2).count == 1)
        cluster.unanswered = []
        #expect(pass(3) == ["shop4 recovered"])
    }

    @Test func `warnings are optional, and a fault that becomes ignored is dropped in silence`() throws {
        cluster.problems[2] = [.deviceSilent]
        #expect(pass(9) == [])
        warnings = true
        #expect(pass(9).count == 1)
        rules = [try IgnoreRule(parsing: ":device-silent")]
        #expect(pass(9) == [])
        #expect(tracker.open.count == 0)
    }

    @Test func `a change waits while the outbox is full`() {
        canReport = false
        cluster.liveness[2] = .unreachable
        #expect(pass(9) == [])
        canReport = true
        #expect(pass(1) == ["shop2 does not answer"])
    }

    @Test func `names stay text, and a message about many machines stays short`() {
        cluster.fake = FakeCluster(size: 40) { "\($0)<!here> @all [a](b)\r\nBcc: \u{1B}" }
        cluster.fake.blocked = (1..<40).map { [0, $0] }
        #expect(pass(3).count == 1)
        #expect(lastText.utf8.count < 2_000)
        #expect(!lastText.unicodeScalars.contains { "<@[\r\u{1B}".unicodeScalars.contains($0) })
    }

    // MARK: What a message claims

    @Test func `a cut that only traffic shows is not called recovered`() {
        cluster.problems = [2: [.forwardDrop], 3: [.store]]
        #expect(pass(9).count == 1)
        cluster.problems[2] = []
        #expect(pass(9) == ["fault on shop2 no longer seen, but not tested; 1 fault remains"])
        #expect(last?.faults.map(\.event) == [.recovered])
        #expect(last?.faults.map(\.untested) == [true])
        cluster.problems = [:]
        #expect(pass(9) == ["shop3 recovered"])
        #expect(last?.faults.map(\.untested) == [nil])
    }

    @Test(arguments: [PathInfo.Kind.idle, .direct])
    func `a metered path has recovered only if it is in use`(kind: PathInfo.Kind) {
        cluster.metered[4] = 10
        cluster.fake.blocked = [[0, 3]]
        #expect(pass(9) == ["shop1 has no path to shop4"])
        #expect(lastText.contains("\nCause: VXLAN packets"))
        cluster.fake.blocked = []
        cluster.paths[4] = kind
        #expect(pass(9).map { $0.hasSuffix("not tested") } == [kind == .idle])
    }

    @Test func `a message ends with the machines that still have a fault, and equal faults share a paragraph`() {
        cluster.fake = FakeCluster(size: 5)
        cluster.liveness = [2: .unreachable, 3: .unreachable, 4: .unreachable]
        #expect(pass(9) == ["shop2, shop3, shop4 are down"])
        #expect(lastText.ranges(of: "Since ").count == 1)
        cluster.liveness = [3: .unreachable]
        #expect(pass(9) == ["shop2, shop4 recovered, but 1 fault remains"])
        #expect(lastText.hasSuffix("Open faults: 1, on shop3.\n"))
    }

    @Test func `of several paths, the first line names the end that they share`() {
        cluster.fake.blocked = [[0, 3], [1, 3], [2, 3]]
        #expect(pass(9) == ["faults on shop4"])
        cluster.fake.blocked = [[1, 3]]
        #expect(pass(9) == ["shop4 recovered, but 1 fault remains"])
        #expect(lastText.hasSuffix("on shop2, shop4.\n"))
    }

    @Test(arguments: [([3, 4], true), ([4], false), ([2, 4], false)])
    func `a neighbour does not vouch for the watcher's uplink`(silent: [Int], isInDoubt: Bool) {
        cluster.paths[2] = .lan
        #expect(pass(1) == [])
        for number in silent { cluster.liveness[number] = .unreachable }
        #expect(pass(9).count == 1)
        #expect(lastText.contains("shop1 hears only its own LAN. Either side may be at fault.") == isInDoubt)
    }

    @Test func `machines that fall silent on the watcher's own LAN leave no doubt`() {
        cluster.paths = [2: .lan, 3: .lan, 4: .lan]
        #expect(pass(1) == [])
        cluster.liveness = [3: .unreachable, 4: .unreachable]
        #expect(pass(9) == ["shop3, shop4 are down"])
    }

    @Test func `shops that say goodbye cast no doubt on the watcher's uplink`() {
        #expect(pass(1) == [])
        cluster.liveness = [2: .left, 3: .left, 4: .left]
        #expect(pass(9) == ["shop2, shop3, shop4 are down"])
        #expect(!lastText.contains("Either side"))
    }

    @Test func `the end that paths share is not blamed for causes at their other ends`() {
        let hub = Fault.Machine(unknown: "hub")
        let changes = ["a", "b"].map(Fault.Machine.init(unknown:)).map { shop in
            let fault = Fault(machines: [hub, shop], code: "no-path", text: "", culprit: shop.nodeID)
            return AlertMessage.Change(event: .began, fault: fault, since: 0, until: nil)
        }
        let text = AlertText(from: "hub", open: changes).text(on: changes, isolation: .none)
        #expect(text.hasPrefix("Felt: faults on a, b\n"))
        #expect(text.hasSuffix(", on a, b.\n"))
    }

    @Test func `a metered machine is down since the first survey that misses it`() {
        cluster.metered[4] = 14 * 86_400
        #expect(pass(5) == [])
        cluster.liveness[4] = .unreachable
        #expect(pass(9).count == 1)
        #expect(last?.faults.map(\.since) == [6 * 60])
    }

    @Test(arguments: [false, true])
    func `a replaced machine raises no alarm under its successor's name`(wasReported: Bool) {
        cluster.fake = FakeCluster(size: 4) { "shop\(min($0 + 1, 3))" }
        cluster.fake.isManaged = true
        cluster.liveness[3] = .unreachable
        #expect(pass(wasReported ? 9 : 1).count == (wasReported ? 1 : 0))
        cluster.expired = [3]
        let id = cluster.fake.members[2].nodeID
        #expect(pass(99) == (wasReported ? ["shop3 (\(id.short)) expired or forgotten"] : []))
        #expect(lastText.contains("run on the admin: sudo leasectl node remove \(id)") == wasReported)
    }

    @Test func `in JSON, a fault ends under its first name although a successor has taken that`() {
        cluster.fake = FakeCluster(size: 4) { "shop\($0 + 1)" }
        cluster.liveness[3] = .unreachable
        #expect(pass(9) == ["shop3 does not answer"])
        cluster.fake = FakeCluster(size: 4) { "shop\(min($0 + 1, 3))" }
        cluster.expired = [3]
        #expect(pass(9) == ["shop3 (\(cluster.fake.members[2].nodeID.short)) expired or forgotten"])
        #expect(last?.faults.flatMap(\.machines).map(\.node) == ["shop3"])
    }

    @Test func `a forgotten machine that returns is watched again, and an unreported one is reported`() {
        cluster.fake.isManaged = true
        cluster.expired = [3]
        cluster.liveness[4] = .unreachable
        #expect(pass(9) == ["shop3, shop4 are down"])
        cluster.expired = [3, 4]
        #expect(pass(99) == ["shop4 expired or forgotten"])
        cluster.expired = [3]
        #expect(pass(9) == ["shop4 does not answer"])
    }

    // MARK: --expect

    @Test func `each missing container is a fault of its own, and recreating one is none`() throws {
        try expect("till.shop2", "DB.shop2.felt.internal", "till.shop3")
        cluster.containers = [2: ["till", "db"], 3: ["till"]]
        #expect(pass(9) == [])
        cluster.containers[2] = ["db"]
        #expect(pass(2) == [])
        cluster.containers[2] = ["till", "db"]
        #expect(pass(1) == [])
        cluster.containers[2] = ["db"]
        #expect(pass(3) == ["shop2 is missing the container till"])
        #expect(last?.faults.map(\.container) == ["till.shop2"])
        cluster.containers[2] = []
        #expect(pass(9).count == 1)
        #expect(lastText.contains("--no-names"))
        cluster.containers[2] = ["till"]
        #expect(pass(9) == ["shop2 recovered, but 1 fault remains"])
        try expect("till.shop2")
        #expect(pass(9) == [])
        #expect(tracker.open.isEmpty)
    }

    @Test func `a machine that is down gives one message, and its containers get five minutes to start`() throws {
        try expect("till.shop2", "db.shop2")
        cluster.liveness[2] = .left
        #expect(pass(9) == ["shop2 is stopped"])
        cluster.liveness = [:]
        cluster.uptimes[2] = 299
        #expect(pass(9) == ["shop2 recovered"])
        cluster.uptimes = [1: 299]
        #expect(pass(9) == [])
        cluster.uptimes = [:]
        #expect(pass(3) == ["faults on shop2"])
    }

    @Test(arguments: [false, true])
    func `an error or an unready feltd neither begins nor ends a fault`(isOpen: Bool) throws {
        try expect("till.shop2")
        if isOpen { #expect(pass(3).count == 1) }
        cluster.containers[2] = isOpen ? ["till"] : []
        names = .unknown
        #expect(pass(9) == [])
        names = nil
        for number in [1, 2] {
            cluster.unready = [number]
            #expect(pass(9) == [])
        }
        cluster.unready = []
        #expect(pass(3).count == 1)
    }

    @Test func `missing containers share a paragraph, below the machines that are down`() throws {
        expected = try (1...12).map { try ExpectedName(parsing: "app\($0).shop2") }
        cluster.liveness[3] = .left
        #expect(pass(9) == ["faults on shop2, shop3"])
        #expect(lastText.contains("\n\nshop3: is stopped\n"))
        #expect(lastText.ranges(of: "not healthy").count == 1)
        #expect(lastText.contains("app9.shop2"))
    }

    @Test(arguments: [false, true])
    func `the containers of a forgotten machine raise no alarm until it is removed`(wasMissing: Bool) throws {
        try expect("till.shop3")
        cluster.fake.isManaged = true
        cluster.containers[3] = wasMissing ? [] : ["till"]
        #expect(pass(9).count == (wasMissing ? 1 : 0))
        cluster.liveness[3] = .unreachable
        #expect(pass(9).count == 1)
        cluster.expired = [3]
        #expect(pass(99) == ["shop3 expired or forgotten"])
        #expect(tracker.open.isEmpty)
        cluster.fake.isManaged = false
        #expect(pass(9) == ["shop3 is not in the cluster, but --expect names it"])
        cluster.liveness = [:]
        cluster.expired = []
        cluster.containers[3] = []
        #expect(pass(9) == ["shop3 is missing the container till"])
        #expect(tracker.open.count == 1)
    }

    @Test func `a metered machine's container gets twelve minutes`() throws {
        try expect("till.shop4")
        cluster.metered[4] = 10
        #expect(pass(12) == [])
        #expect(pass(1).count == 1)
    }

    @Test(arguments: [nil, "shop9", "SHOP9:container-missing"])
    func `an unknown machine is a fault, unless it is ignored`(rule: String?) throws {
        try expect("till.shop9")
        rules = try rule.map { [try IgnoreRule(parsing: $0)] } ?? []
        #expect(pass(9) == (rule == nil ? ["shop9 is not in the cluster, but --expect names it"] : []))
    }

    @Test func `a group's container is expected on each of its machines, also on one that joins later`() throws {
        try expect("till.shops")
        cluster.fake.isManaged = true
        cluster.containers = [2: ["till"], 3: ["till"], 4: ["till"]]
        #expect(pass(9) == [])
        cluster.containers[3] = ["db"]
        #expect(pass(3) == ["shop3 is missing the container till"])
        #expect(last?.faults.map(\.container) == ["till.shop3"])
        cluster.containers[3] = ["till"]
        #expect(pass(9) == ["shop3 recovered"])
        cluster.fake = FakeCluster(size: 5)
        cluster.fake.isManaged = true
        #expect(pass(3) == ["shop5 is missing the container till"])
    }

    @Test func `a group's fault outlasts a survey without groups, and is dropped if the machine leaves the group`()
        throws
    {
        try expect("till.shops", "db.office")
        cluster.fake.isManaged = true
        cluster.containers = [1: ["db"], 2: ["till"], 4: ["till"]]
        #expect(pass(3).count == 1)
        cluster.fake.isManaged = false
        #expect(pass(1) == [])
        cluster.fake.isManaged = true
        #expect(pass(9) == [])
        #expect(tracker.open.count == 1)
        cluster.fake.group = "depots"
        #expect(pass(1) == [])
        #expect(tracker.open.isEmpty)
    }

    @Test func `a group without machines is a fault until it has one`() throws {
        try expect("till.depots")
        cluster.fake.isManaged = true
        cluster.containers = [2: ["till"], 3: ["till"], 4: ["till"]]
        #expect(pass(9) == ["depots is not in the cluster, but --expect names it"])
        cluster.fake.group = "depots"
        #expect(pass(9) == ["depots recovered"])
    }

    @Test func `a group's machine that expires closes its fault`() throws {
        try expect("till.shops")
        cluster.fake.isManaged = true
        cluster.containers = [2: ["till"], 4: ["till"]]
        #expect(pass(3).count == 1)
        cluster.expired = [3]
        #expect(pass(99) == ["shop3 expired or forgotten"])
    }

    @Test func `a word that names a machine and a group means the machine`() throws {
        try expect("till.shop2")
        cluster.fake.isManaged = true
        cluster.fake.group = "shop2"
        #expect(pass(9) == ["shop2 is missing the container till"])
    }

    @Test func `a watcher that loses its names says so`() throws {
        try expect("till.shop2")
        names = .off
        #expect(pass(9) == ["shop1 cannot check --expect: its feltd has --no-names"])
    }

    @Test(arguments: ["", "till", "till.", ".shop2", "my.app.shop2", "a.shop2,b.shop2", "till.shop 2", "bäcker.shop2"])
    func `--expect takes only one NAME.MACHINE`(text: String) {
        #expect(throws: ControlError.self) { try ExpectedName(parsing: text) }
    }

    // MARK: --remind

    @Test func `a reminder is due once in each interval, also if the clock is set back`() {
        let due = [0, 599, 600, 601, 5, 1_199, 1_200].filter { tracker.takeReminder(every: 600, at: $0) }
        #expect(due == [600, 1_200])
        tracker.noteReminderSent(at: 3_000)
        #expect([3_060, 3_600].filter { tracker.takeReminder(every: 600, at: $0) } == [3_600])
        let isDueWhenOff = tracker.takeReminder(every: nil, at: 9_000)
        #expect(!isDueWhenOff)
    }

    @Test func `a reminder about many machines stays short`() {
        cluster.fake = FakeCluster(size: 60) { "\($0)" + String(repeating: "@", count: 60) }
        cluster.fake.blocked = stride(from: 0, to: 60, by: 2).map { [$0, $0 + 1] }
        #expect(pass(3).count == 1)
        let words = AlertText(from: String(repeating: "<", count: 60), open: tracker.open)
        #expect(AlertMessage(remindingOf: cluster.fleet.faults.counted, in: words).text.utf8.count < 2_000)
    }
}
