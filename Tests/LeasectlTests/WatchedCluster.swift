import Addressing
import TestSupport

@testable import ControlAPI
@testable import Formats
@testable import Health
@testable import Problems
@testable import leasectl

/// A cluster whose machines a test breaks, as shop1 sees it. Machines are numbered from 1, like their names.
struct WatchedCluster {
    var fake = FakeCluster(size: 4)
    var liveness: [Int: Liveness] = [:]
    var problems: [Int: [Problem]] = [:]
    var unanswered: Set<Int> = []
    var departed: Set<Int> = []
    var expired: Set<Int> = []
    /// The seconds since each metered machine has called.
    var metered: [Int: Double] = [:]
    /// The kind of shop1's path to each machine, if it is not direct.
    var paths: [Int: PathInfo.Kind] = [:]
    /// In seconds, if it is not an hour.
    var uptimes: [Int: Int] = [:]
    var unready: Set<Int> = []
    /// The names of each machine's containers.
    var containers: [Int: [String]] = [:]
    var hasNames = true

    private var machines: [(member: MemberInfo, report: MachineReport)] {
        var fake = fake
        fake.isHealthy = true
        return zip(1..., zip(fake.members, fake.reports)).filter { !expired.contains($0.0) }.map { number, machine in
            var (member, report) = machine
            member.liveness = liveness[number] ?? .alive
            member.role = departed.contains(number) ? .departed : nil
            member.lastSeenSeconds = metered[number]
            if let kind = paths[number], member.liveness == .alive { member.path?.kind = kind }
            if member.liveness != .alive { member.path = PathInfo(.missing, cause: .down) }
            member.path?.metered = metered[number] != nil
            report.ownProblems = (report.ownProblems ?? []) + (problems[number] ?? [])
            report.ageSeconds = metered[number].map { Int($0) }
            report.uptimeSeconds = uptimes[number] ?? 3_600
            report.ready = !unready.contains(number)
            let answers = member.liveness == .alive && !unanswered.contains(number)
            return (member, answers ? report : MachineReport(member))
        }
    }

    var names: [NameInfo] {
        zip(1..., fake.members).flatMap { number, member in
            (containers[number] ?? []).map {
                NameInfo(
                    name: $0, fullName: "\($0).\(member.node).felt.internal", address: "10.244.1.2", node: member.node,
                    nodeID: member.nodeID, liveness: .alive)
            }
        }
    }

    var fleet: Fleet {
        let machines = machines
        return Fleet(
            status: fake.status, leases: [], members: machines.map(\.member), access: fake.access,
            reports: machines.map(\.report))
    }

    func serve() throws -> FakeFeltd {
        func result(_ value: some Encodable) throws -> [String] {
            ["\"result\":" + (try JSONValue(encoding: value).line)]
        }
        var status = fake.status
        status.codes = machines[0].report.codes
        status.uplink = try JSONLine.decode(UplinkInfo.self, from: "{\"metered\":\(metered[1] != nil)}".utf8)
        if !hasNames { status.names = nil }
        var answers = fake.answers
        answers["names"] = try result(NamePage(names: names))
        answers["status"] = try result(status)
        answers["list"] = try result([LeaseInfo]())
        answers["members"] = try result(machines.map(\.member))
        answers["fleet"] = try result(machines.map(\.report))
        return try FakeFeltd(answers)
    }

    func run(_ arguments: [String]) throws -> LeasectlRun {
        let feltd = try serve()
        defer { feltd.stop() }
        return try LeasectlRun(arguments + ["--socket", feltd.path])
    }
}
