import Addressing
import ControlAPI
import Formats
import Health
import Problems
import TestSupport
import Testing

@Suite struct FleetTests {
    private let cluster = FakeCluster(size: 3)

    private func report(_ member: MemberInfo, problems: [Problem] = [], to faults: [PathSummary.Entry] = [])
        -> MachineReport
    {
        var report = MachineReport(member)
        report.answered = true
        report.ownProblems = problems + (faults.isEmpty ? [] : [.noPath])
        report.paths = PathSummary(faults)
        return report
    }

    private func fault(to member: MemberInfo, _ message: String, side: PathInfo.Side? = nil) -> PathSummary.Entry {
        var path = PathInfo(.missing, cause: .blocked, message: message)
        path.fault = true
        path.side = side
        return PathSummary.Entry(node: member.node, nodeID: member.nodeID, path: path)
    }

    private func fleet(_ members: [MemberInfo], _ reports: [MachineReport]?) -> Fleet {
        Fleet(status: cluster.status, leases: [], members: members, reports: reports)
    }

    @Test func `a fault that both ends report is shown once, in the words of the end that knows the side`() {
        let members = cluster.members
        let fleet = fleet(
            members,
            [
                report(members[0]), report(members[1], to: [fault(to: members[2], "lost")]),
                report(members[2], problems: [.store], to: [fault(to: members[1], "lost at shop3", side: "here")]),
            ])
        let lines = fleet.faultGroups.map { "\($0.subject): \($0.message)" }
        #expect(lines == ["shop2 and shop3: lost at shop3", "shop3: cannot write its store"])
        #expect(fleet.rows.map(\.health) == [.working, .broken, .broken])
        #expect(fleet.rows[2].problemWords == "has no path to shop2; cannot write its store")
    }

    @Test func `a line holds the faults that decide the exit status`() {
        let members = cluster.members
        let reports = [
            report(members[1], to: [fault(to: members[2], "lost")]),
            report(members[2], problems: [.store], to: [fault(to: members[1], "lost")]),
        ]
        let fleet = fleet(members, reports)
        #expect(fleet.faultGroups.map(\.faults.count) == [2, 1])
        #expect(Set(fleet.faultGroups.flatMap(\.faults)) == Set(fleet.faults))
        #expect(fleet.faults.counted.map(\.fails) == [true, true, true])
    }

    @Test func `no fault counts for a machine whose report says that it has left`() {
        let members = cluster.members
        let fleet = fleet(members, [report(members[1], problems: [.departed], to: [fault(to: members[2], "lost")])])
        #expect(fleet.faults.map(\.code) == ["no-path"])
        #expect(fleet.faults.counted.isEmpty)
    }

    @Test func `one closed firewall among 200 machines is one fault`() {
        let members = FakeCluster(size: 200).members.filter { $0.liveness == .alive }
        let closed = members[9]
        let reports = members.filter { $0 != closed }.map { report($0, to: [fault(to: closed, "lost")]) }
        let faults = fleet(members, reports).faultGroups
        #expect(faults.count == 1)
        #expect(faults.first?.subject.hasPrefix("\(closed.node) and ") == true)
        #expect(faults.first?.nodeIDs.count == members.count)
    }

    @Test func `a machine that all others blame on themselves is one fault, in its own words`() {
        let members = cluster.members
        let others = members.prefix(2).map {
            report($0, to: [fault(to: members[2], "\($0.node) lacks it", side: "here")])
        }
        let own = report(members[2], to: members.prefix(2).map { fault(to: $0, "shop3 lacks it", side: "here") })
        #expect(fleet(members, others + [own]).faultGroups.map(\.message) == ["shop3 lacks it"])
    }

    @Test func `the missing paths of a machine that has cut itself off are no faults of their own`() {
        let members = cluster.members
        var reports = members.prefix(2).map { report($0, to: [fault(to: members[2], "lost")]) }
        #expect(fleet(members, reports).faultGroups.map(\.problem) == [.noPath])
        reports.append(report(members[2], problems: [.unenforced]))
        #expect(fleet(members, reports).faultGroups.map(\.problem) == [.unenforced])
    }

    @Test func `a machine that was installed again is told from its previous self`() {
        var members = cluster.members
        members[1].node = members[2].node
        members[1].liveness = .unreachable
        #expect(fleet(members, nil).faultGroups.map(\.subject) == ["shop3 (\(members[1].nodeID.short))"])
    }

    @Test func `a machine without an answer is never shown as free of problems`() {
        for liveness in [Liveness.alive, .suspect, .unreachable, .left] {
            var members = cluster.members
            members[1].liveness = liveness
            let silent = MachineReport(members[1])
            let row = fleet(members, [silent]).rows[1]
            #expect(row.problemWords.hasPrefix("unknown"), "\(row)")
            #expect(row.health != .working)
            #expect(silent.isOverdue == (liveness.isLive == true))
        }
    }

    @Test func `a report has the key that 0.5.1's clients require`() throws {
        #expect(try JSONValue(encoding: MachineReport(cluster.members[1]))["canReport"] == .bool(true))
    }

    @Test func `a missing path shows on both machines before anybody is asked`() {
        var members = cluster.members
        members[2].path = fault(to: members[2], "lost").path
        #expect(fleet(members, nil).rows.map(\.health) == [.broken, .working, .broken])
    }

    @Test func `a live member that lacks the latest roster needs attention`() {
        var access = AccessInfo(managed: true)
        access.version = 5
        access.machines = zip(cluster.members, [UInt64(5), 4, 5]).map { member, version in
            var machine = AccessInfo.Machine(node: member.node, nodeID: member.nodeID, state: "listed")
            machine.liveness = .alive
            machine.version = version
            return machine
        }
        let rows = Fleet(status: cluster.status, leases: [], members: cluster.members, access: access).rows
        #expect(rows.map { $0.has(.oldRoster) } == [false, true, false])
    }

    @Test func `a change that waits for the kernel is a problem only if it goes on waiting`() {
        var status = cluster.status
        status.dataplane.inSync = false
        status.dataplane.waitingSeconds = 0.2
        #expect(status.ownProblems == [])
        status.dataplane.waitingSeconds = 5
        #expect(status.ownProblems == [.notReady])
    }

    @Test func `a metered machine without a contact needs attention`() {
        var status = cluster.status
        status.uplink = UplinkInfo(usage: nil)
        status.uplink?.obstacle = .noCandidate
        #expect(status.ownProblems == [.notSparing])
        #expect(!Problem.notSparing.failsStatus)
        status.uplink = UplinkInfo(usage: nil)
        status.uplink?.excess = .init(.updates)
        #expect(status.ownProblems == [.overBudget])
        #expect(!Problem.overBudget.failsStatus)
    }

    @Test func `status fails on a machine that trusts a removed one, and for names only if their files fail`() {
        var status = cluster.status
        status.names?.problems = ["a line is wrong"]
        #expect(status.ownProblems == [.names])
        #expect(!Problem.names.failsStatus)
        status.names?.isAtFault = true
        #expect(status.ownProblems.filter(\.failsStatus) == [.namesSkipped])
        status.names = nil
        status.access = AccessStatus(admin: "hq", version: 2, refusal: nil)
        status.access?.restored = ["0123"]
        #expect(status.ownProblems.filter(\.failsStatus) == [.trustsRemoved])
    }
}
