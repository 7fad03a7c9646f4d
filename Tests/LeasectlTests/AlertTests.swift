import Addressing
import TestSupport
import Testing

@testable import ControlAPI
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
    private var lastText = ""

    /// - Returns: the verdict of each message.
    private func pass(_ minutes: Int) -> [String] {
        let fleet = cluster.fleet
        var survey = AlertSurvey(fleet, ignoring: IgnoreList(rules, in: fleet), warnings: warnings)
        if isFeltdDown { survey = AlertSurvey(withoutFeltdOn: "shop1") }
        return (0..<minutes).compactMap { _ in
            time += 60
            let changes = tracker.update(with: survey, at: time, wait: 2, canReport: canReport)
            guard !changes.isEmpty else { return nil }
            let isCutOff = !survey.lostPeers.isEmpty
            lastText = AlertMessage(changes, from: "shop1", openCount: tracker.openCount, isCutOff: isCutOff).text
            return String(lastText.prefix { $0 != "\n" }.trimmingPrefix("Felt: "))
        }
    }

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
        #expect(tracker == AlertTracker())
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
        #expect(tracker.openCount == 4)
        isFeltdDown = false
        cluster.liveness = [:]
        #expect(pass(9) == ["shop1, shop2 recovered, but 2 faults remain"])
    }

    @Test func `a fault that a deeper one hides has not ended`() {
        cluster.problems[2] = [.dataplane]
        #expect(pass(9).count == 1)
        cluster.problems[2] = [.addressLost]
        #expect(pass(9).count == 1)
        #expect(tracker.openCount == 2)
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
        #expect(pass(9).count == 1)
        #expect(lastText.contains("shop4: expired"))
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
        #expect(tracker.openCount == 0)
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
}
