import Addressing
import ControlAPI
import Dataplane
import Formats
import Netlink
import TestSupport
import Testing

@testable import Diagnosis

/// As the office sees it. Its subnet is 10.244.1.0/24, and that of vps 10.244.2.0/24.
@Suite struct ConnectionListTests {
    private let book: AddressBook
    private let leases: [LeaseInfo]

    init() throws {
        let leases = try ["office", "vps", "shop 3"].enumerated().map { index, name in
            var lease = LeaseInfo(
                subnet: try IPv4Block(parsing: "10.244.\(index + 1).0/24"), node: name,
                nodeID: NodeIdentifier(rawValue: String(repeating: "\(index + 1)", count: 32)),
                publicIP: try AnyIPAddress(parsing: "192.0.2.\(index + 1)"), backend: "vxlan", leaseClass: .used,
                liveness: .alive, isSelf: index == 0, seq: 1, claimEpoch: 1, tenure: 0)
            lease.ipv6Subnet = try AnyIPBlock(parsing: "fd00:\(index + 1)::/64")
            return lease
        }
        let names = try [
            ("shop-db-1", "10.244.1.5", 0), ("db", "10.244.1.5", 0), ("db", "fd00:1::5", 0), ("web", "10.244.2.7", 1),
        ]
        .map { name, address, index in
            NameInfo(
                name: name, fullName: "\(name).\(leases[index].node).felt.internal",
                address: try AnyIPAddress(parsing: address), node: leases[index].node, nodeID: leases[index].nodeID,
                liveness: .alive)
        }
        self.leases = leases
        book = AddressBook(leases: leases, names: names)
    }

    /// An established TCP connection.
    private func flow(
        _ from: String, _ to: String, _ port: UInt16?, _ edit: (inout TrackedFlow) throws -> Void = { _ in }
    )
        throws -> TrackedFlow
    {
        let (source, destination) = (try AnyIPAddress(parsing: from), try AnyIPAddress(parsing: to))
        var flow = TrackedFlow(
            request: .init(source: source, destination: destination, sourcePort: 40_000, destinationPort: port),
            reply: .init(source: destination, destination: source, sourcePort: port, destinationPort: 40_000),
            protocolNumber: 6)
        flow.status = 0x6
        flow.tcpState = 3
        try edit(&flow)
        return flow
    }

    private func denial(_ from: String, _ to: String, _ port: UInt16?, number: UInt8 = 6) throws -> Denials.Entry {
        Denials.Entry(
            source: try AnyIPAddress(parsing: from), destination: try AnyIPAddress(parsing: to), protocolNumber: number,
            port: port)
    }

    private func list(_ flows: [TrackedFlow], _ denials: [Denials.Entry] = []) -> ConnectionList {
        var list = ConnectionList(
            book, probePorts: [8_473], timeouts: FlowTimeouts(seconds: ["tcp_timeout_time_wait": 120]))
        for sample in flows.compactMap(list.sample) { list.add(sample) }
        for denial in denials { list.add(denial) }
        return list
    }

    private func rows(_ connections: [ConnectionInfo]) -> [String] {
        connections.map { "\($0.from) \($0.to) \($0.service) \($0.state) \($0.count)" }
    }

    @Test func `flows are grouped by their ends, and named in both families`() throws {
        let flows = try [
            flow("10.244.2.7", "10.244.1.5", 5_432) { $0.bytes = 10 },
            flow("10.244.2.7", "10.244.1.5", 5_432) { $0.bytes = 5 },
            flow("fd00:2::9", "fd00:1::5", 5_432), flow("192.0.2.2", "10.244.1.9", 22),
            flow("10.244.1.0", "10.244.2.7", 80) { $0.status = 0 },
        ]
        let connections = list(flows).connections()
        #expect(
            rows(connections) == [
                "fd00:2::9 db.office tcp/5432 open 1", "office web.vps tcp/80 unanswered 1",
                "vps 10.244.1.9 tcp/22 open 1",
                "web.vps db.office tcp/5432 open 2",
            ])
        #expect(connections.map(\.bytes) == [nil, nil, nil, 15])
    }

    @Test func `local traffic, the Internet, strangers and probes are left out`() throws {
        let flows = try [
            flow("10.244.1.5", "10.244.1.6", 80), flow("10.244.1.5", "198.51.100.1", 443),
            flow("198.51.100.1", "10.244.1.5", 80), flow("192.0.2.1", "192.0.2.2", 22),
            flow("10.244.2.0", "10.244.1.0", 8_473) { $0.protocolNumber = 17 },
            flow("10.244.1.5", "10.244.2.2", 33_434),
            flow("10.244.2.0", "10.244.1.1", nil) { $0.protocolNumber = 1 },
            flow("10.244.2.1", "10.244.1.5", 5_432) { $0.status = 0x2 },
            flow("10.244.1.0", "10.244.2.2", nil) {
                $0.protocolNumber = 1
                $0.status = 0
            },
        ]
        #expect(list(flows, [try denial("10.244.2.1", "10.244.1.5", 5_432)]).connections().isEmpty)
        let alike = try [
            flow("10.244.2.7", "10.244.1.5", 8_473) { $0.protocolNumber = 17 }, flow("10.244.2.1", "10.244.1.5", 80),
        ]
        #expect(list(alike).connections().count == 2)
    }

    @Test func `a translated flow is shown as the receiver's rules see it`() throws {
        let published = try flow("10.244.2.7", "10.244.1.0", 8_080) {
            $0.reply.source = try AnyIPAddress(parsing: "10.244.1.5")
            $0.reply.sourcePort = 80
        }
        let service = try flow("172.17.0.2", "10.96.0.10", 443) {
            $0.reply = .init(
                source: try AnyIPAddress(parsing: "10.244.2.7"), destination: try AnyIPAddress(parsing: "10.244.1.0"),
                sourcePort: 8_443)
        }
        #expect(
            rows(list([published, service]).connections()) == [
                "office web.vps tcp/8443 open 1", "web.vps office tcp/8080 open 1",
            ])
    }

    @Test func `an ended connection has an age, and a denied one is no longer open`() throws {
        let ended = try flow("10.244.2.7", "10.244.1.5", 80) {
            $0.tcpState = 7
            $0.secondsLeft = 79
        }
        #expect(list([ended]).connections().map(\.lastSeconds) == [40])
        let denied = list([ended], [try denial("10.244.2.7", "10.244.1.5", 80)])
        #expect(rows(denied.connections()) == ["web.vps db.office tcp/80 denied 1"])
    }

    @Test(arguments: [("vps", 2), ("db", 2), ("web.vps", 1), ("10.244.3.2", 1), ("self", 3), ("10.9.9.9", 0)])
    func `an argument selects a machine, a name or an address`(word: String, count: Int) throws {
        let flows = try [
            flow("10.244.2.7", "10.244.1.5", 1), flow("10.244.2.8", "10.244.1.6", 1),
            flow("10.244.3.2", "10.244.1.5", 1),
        ]
        #expect(try list(flows).connections(of: book.selection(word)).count == count)
        #expect(throws: ControlError.self) { _ = try book.selection("nobody") }
    }

    @Test func `the advice has one rule for each sender and receiver, and none for a stranger or a scan`() throws {
        let denials = try [
            denial("10.244.2.7", "10.244.1.5", 5_432), denial("fd00:2::7", "fd00:1::5", 5_432),
            denial("10.244.2.8", "10.244.1.5", nil, number: 1), denial("10.244.3.2", "10.244.1.6", 53, number: 17),
            denial("198.51.100.1", "10.244.1.5", 22),
        ]
        let scan = try (1...9).map { try denial("10.244.2.7", "10.244.1.6", $0) }
        let unanswered = try flow("10.244.1.5", "10.244.2.7", 80) { $0.status = 0 }
        let advice = ConnectionAdvice(book, access: AccessInfo(managed: true))
            .paragraphs(on: list([unanswered], denials + scan).connections())
        let rules = advice.flatMap { $0.split(separator: "\n") }.filter { $0.hasPrefix("  allow") }
        #expect(rules == ["  allow vps db.office icmp,tcp/5432", "  allow 33333333 office udp/53"])
        #expect(advice.map { $0.contains("to office and all its containers") }.prefix(2) == [false, true])
        #expect(advice.last?.contains("run on vps:") == true)
    }

    @Test func `doctor notes a single public address, unless it has a name or a second one exists`() throws {
        var facts = Facts()
        facts.leases = leases
        facts.members = leases.map {
            MemberInfo(
                node: $0.node, nodeID: $0.nodeID, address: Endpoint(address: $0.publicIP, port: 8_473),
                liveness: .alive,
                incarnation: 1, version: "1")
        }
        facts.leases[0].behindNAT = true
        #expect(ClusterChecks.singleAddressNote(facts) == nil)
        facts.leases[2].behindNAT = true
        #expect(ClusterChecks.singleAddressNote(facts)?.hasSuffix("on vps: feltd up --public-ip NAME") == true)
        facts.members[1].publicName = "vps.example.org"
        #expect(ClusterChecks.singleAddressNote(facts) == nil)
    }
}
