import Addressing
import ControlAPI
import DataPath
import LeaseLedger
import Problems
import Testing

@testable import Gossip
@testable import Paths
@testable import Routing

@Suite struct StatusReportTests {
    private static func node(_ number: Int) -> NodeID { NodeID(bits: UInt128(number) << 64 | 7) }
    private static let nodes = NodesByPrefix((1...300).map(node))

    private static var status: StatusInfo {
        StatusInfo(
            cluster: "c", node: "n", nodeID: .init(rawValue: "1"), ready: true, lease: nil, backend: .vxlan,
            state: .observer,
            peers: .init(), pool: .init(total: 255, used: 1), dataplane: .init(inSync: true, desired: 1),
            store: .init(path: "/", writes: 1, problem: "the disk is full"))
    }

    private static func blocked(_ number: Int) -> PathFinding {
        PathFinding(
            peer: node(number), state: .blocked, side: .there, isFault: true, tunnel: .wireGuard, isEncrypted: true,
            port: 8_473, mtu: 1_380, isNarrow: true, relay: node(1), isAcrossNAT: true)
    }

    @Test func `a report arrives as it was made, without the paths that simply work`() throws {
        let findings = [
            PathFinding(peer: Self.node(2), state: .lan), PathFinding(peer: Self.node(3), state: .down),
            PathFinding(peer: Self.node(4), state: .relayed, relay: Self.node(2)), Self.blocked(5),
        ]
        let report = StatusReport(Self.status, findings: findings, uptime: .seconds(90))
        let read = try StatusReport(encoded: report.encoded, nodes: Self.nodes)
        #expect(read.paths == [findings[3], findings[2]])
        #expect(read.problems == [.store])
        #expect(read.counts.filter { $0.value > 0 } == [.lan: 1, .relayed: 1, .missing: 1])
        #expect(read.uptimeSeconds == 90)
    }

    @Test func `the largest report fits a relay, keeps the faults, and counts the rest`() throws {
        let relayed = (2...250).map { PathFinding(peer: Self.node($0), state: .relayed) }
        var report = StatusReport(
            Self.status, findings: relayed + (251...280).map(Self.blocked), uptime: .seconds(1e12))
        report.problems = Problem.all.filter { $0.number != nil }
        #expect(GossipMessage.answer(.status(report.encoded), number: .max).encoded().count <= 1_100)
        let read = try StatusReport(encoded: report.encoded, nodes: Self.nodes)
        #expect(read.paths.count { $0.isFault } == 30)
        #expect(read.paths.count + read.omittedPaths == 279)
    }

    @Test func `the numbers of a later release are shown as unknown, and its additions are skipped`() throws {
        var writer = ByteWriter()
        writer.field(200) { $0.raw([1, 2, 3]) }
        writer.field(6) { $0.raw([0, 250, 1, 0, 3, 1, 0, 251, 1]) }
        writer.field(5) {
            $0.integer(UInt8(26))
            for peer in [UInt64(2), 999] {
                $0.integer(peer)
                $0.raw([99, 9, 0xF1] + [UInt8](repeating: 0, count: 15))
            }
        }
        let read = try StatusReport(encoded: writer.bytes, nodes: Self.nodes)
        #expect(read.problems == [.unknown, .store])
        #expect(read.paths == [PathFinding(peer: Self.node(2), state: .unknown, isFault: true)])
        #expect(read.omittedPaths == 1)
    }

    @Test(arguments: Problem.all.filter { $0.number != nil })
    func `each problem arrives`(problem: Problem) throws {
        var report = StatusReport(Self.status, findings: [], uptime: .zero)
        report.problems = [problem]
        #expect(try StatusReport(encoded: report.encoded, nodes: Self.nodes).problems == [problem])
    }

    @Test(arguments: [false, true]) func `a later release says whether its problem fails status`(fails: Bool) throws {
        var writer = ByteWriter()
        writer.field(6) { $0.raw([200, 0, fails ? 1 : 0]) }
        let read = try StatusReport(encoded: writer.bytes, nodes: Self.nodes)
        #expect(read.problems.map(\.failsStatus) == [fails])
    }

    @Test(arguments: PathFinding.State.allCases)
    func `no command contains what a peer has chosen`(state: PathFinding.State) throws {
        func end(_ number: Int, at address: AnyIPAddress?) -> PathWords.End {
            let name = "x $(id);`id`'\"\n"
            let host = AnyIPAddress.v4(IPv4Address(bits: 0xC0A8_0100 + UInt32(number)))
            let record = NodeRecord(
                nodeID: Self.node(number), publicKey: [], version: RecordVersion(sequence: 1, runNonce: 1), name: name,
                fingerprint: 0, endpoint: Endpoint(address: host, port: 8_473), publicIP: host, backend: .hostGateway,
                software: name)
            return PathWords.End(record: record, name: name, isLocal: false, sshAddress: address)
        }
        for side in [PathSide.here, .there, nil] {
            let info = PathWords(
                finding: PathFinding(peer: Self.node(2), state: state, side: side, relay: Self.node(3)),
                here: end(1, at: try AnyIPAddress(parsing: "10.244.1.0")), there: end(2, at: nil),
                network: try IPv4Block(parsing: "10.244.0.0/16"), relayName: "$(id)"
            ).info
            #expect(info.fix?.contains { "$`'\"\n".contains($0) } != true, "\(info)")
            #expect(info.isProven || info.message != nil)
            #expect(info.kind != .missing || state == .down || info.fix != nil)
        }
    }

    @Test func `a survey asks 32 machines at a time, and each one once for clients that come together`() {
        var survey = FleetSurvey()
        let (all, start) = ((1...100).map(Self.node), Instant(nanoseconds: 1 << 40))
        var pending = survey.want(all, at: start)
        #expect(pending.count == 32)
        #expect(survey.want(all, at: start).isEmpty)
        var asked: [NodeID] = []
        while let node = pending.popLast() {
            asked.append(node)
            pending += survey.ended(node, report: node == all[0] ? nil : .init(bytes: [1]), at: start)
            #expect(pending.count <= 32)
        }
        #expect(asked.sorted() == all)
        #expect(survey.hasResult(of: all[0], wantedAt: start))
        #expect(survey.report(of: all[0], wantedAt: start) == nil)
        #expect(survey.want(all, at: start + .milliseconds(900)).isEmpty)
        let later = start + .seconds(1)
        #expect(survey.report(of: all[1], wantedAt: later) == nil)
        #expect(survey.want([all[1]], at: later) == [all[1]])
    }
}
