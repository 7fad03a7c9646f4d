import Addressing
import ControlAPI
import Formats
import Glibc
import Health
import POSIX
import Problems
import TestSupport
import Testing

@testable import Diagnosis

@Suite struct CheckTests {
    private static func path(
        _ liveness: Liveness, answers: Bool, gossip: PingResults.Port = .silent
    ) throws -> PingResults {
        let address = try AnyIPAddress(parsing: "192.0.2.2")
        var path = PingResults(node: "beta", nodeID: "2", address: address, liveness: liveness, gossipAddress: address)
        path.answers = answers
        path.gossip = gossip
        path.gossipPort = 8_473
        return path
    }

    private static func ids(_ change: (inout Facts) throws -> Void) rethrows -> [String] {
        var facts = Facts()
        facts.backend = "vxlan"
        try change(&facts)
        return Diagnosis.findings(of: facts).map(\.id)
    }

    @Test func `empty facts give no findings`() {
        #expect(Self.ids { _ in }.isEmpty)
    }

    @Test func `an admin whose recovery line was never shown is told to save it`() {
        var facts = Facts()
        facts.status = StatusInfo(
            cluster: "1", node: "hq", nodeID: "0", ready: true, lease: nil, backend: "vxlan", state: "idle",
            peers: .init(), pool: .init(total: 9, used: 1), dataplane: .init(inSync: true, desired: 0),
            store: .init(path: "", writes: 0))
        facts.status?.access = AccessStatus(admin: "hq", version: 1, refusal: nil)
        #expect(DaemonChecks.recovery(facts) == nil)
        facts.status?.access?.lacksRecoveryLine = true
        #expect(DaemonChecks.recovery(facts)?.fix.contains("access recovery-line") == true)
    }

    @Test func `a routing rule that takes the packets to all peers has one fix`() {
        var path = PathInfo(.missing, cause: .diverted)
        path.fault = true
        path.cure = .run("ip rule add pref 1 to 10.244.0.0/16 lookup main")
        let members = ["2", "3"].map { id in
            var member = MemberInfo(
                node: "n\(id)", nodeID: "\(id)", address: "192.0.2.\(id):8473", liveness: .alive, incarnation: 1,
                version: "1")
            member.path = path
            return member
        }
        #expect(Self.ids { $0.members = members } == ["path-diverted"])
    }

    @Test func `faults of the machine, the port and the daemon are distinguished`() throws {
        #expect(try Self.ids { $0.paths = [try Self.path(.alive, answers: false)] }.isEmpty)
        #expect(try Self.ids { $0.paths = [try Self.path(.left, answers: false)] }.isEmpty)
        #expect(try Self.ids { $0.paths = [try Self.path(.unreachable, answers: false)] } == ["down"])
        // If the host does not answer at all, no port refuses the datagram. A router reports that the host is
        // unreachable.
        #expect(
            try Self.ids { $0.paths = [try Self.path(.unreachable, answers: false, gossip: .forbidden)] }
                == ["down"])
        #expect(try Self.ids { $0.paths = [try Self.path(.suspect, answers: true)] } == ["gossip-blocked"])
        #expect(
            try Self.ids { $0.paths = [try Self.path(.unreachable, answers: false, gossip: .closed)] }
                == ["peer-daemon-down"])
    }

    @Test func `a block within the own subnet is no overlap, and neither is a default route`() throws {
        func ids(_ block: String) throws -> [String] {
            try Self.ids { facts in
                facts.network = try IPv4Block(parsing: "10.244.0.0/16")
                facts.ownSubnet = try IPv4Block(parsing: "10.244.7.0/24")
                facts.addresses = [.init(block: try IPv4Block(parsing: block), device: "cni0", text: block)]
            }
        }
        #expect(try ids("10.244.7.0/24").isEmpty)
        #expect(try ids("10.245.0.0/16").isEmpty)
        #expect(try ids("10.244.8.0/24") == ["overlap-address"])
        #expect(try ids("10.0.0.0/8") == [])
    }

    @Test func `no remedy cuts off running containers, whether the node holds a subnet or not`() throws {
        for own in ["10.244.7.0/24", nil] {
            var facts = Facts()
            facts.backend = "vxlan"
            facts.network = try IPv4Block(parsing: "10.244.0.0/16")
            facts.ownSubnet = try own.map { try IPv4Block(parsing: $0) }
            let (bridge, single) = (try IPv4Block(parsing: "10.244.8.0/24"), try IPv4Block(parsing: "10.244.8.9/32"))
            facts.addresses = [.init(block: bridge, device: "cni0", text: "10.244.8.1/24", containers: 2)]
            facts.machine.routes = [.init(block: single, device: "veth1", text: "\(single) dev veth1")]
            facts.machine.routes[0].isOfContainer = true
            let findings = Diagnosis.findings(of: facts)
            #expect(findings.map(\.id) == ["containers-stale", "containers-stale"])
            #expect(findings.allSatisfy { $0.fix.hasPrefix("leasectl reserve self 10.244.8.0/24 ") }, "\(findings)")
            facts.shell = OperatorShell(instance: try Instance(parsing: "shop"))
            #expect(Diagnosis.findings(of: facts)[0].fix.hasPrefix("leasectl --instance shop reserve self "))
        }
    }

    @Test func `no remedy removes the address at which the machine is reached`() throws {
        var facts = Facts()
        facts.network = try IPv4Block(parsing: "10.244.0.0/16")
        facts.underlay = .init(name: "eth0", mtu: 1_500)
        facts.addresses = [.init(block: try IPv4Block(parsing: "10.244.8.0/22"), device: "eth0", text: "10.244.8.5/22")]
        #expect(Diagnosis.findings(of: facts).map { $0.fix.hasPrefix("# move") } == [true])
    }

    @Test func `a route that hides the own containers is reported, but not one within the own subnet`() throws {
        func ids(leadsAway: Bool) throws -> [String] {
            try Self.ids { facts in
                facts.network = try IPv4Block(parsing: "10.244.0.0/16")
                let own = try IPv4Block(parsing: "10.244.7.0/24")
                facts.ownSubnet = own
                facts.machine.routes = [.init(block: own, device: "eth0", text: "\(own) via 192.0.2.1")]
                facts.machine.routes[0].leadsAway = leadsAway
            }
        }
        #expect(try ids(leadsAway: true) == ["hidden-subnet"])
        #expect(try ids(leadsAway: false) == [])
    }

    @Test func `datagrams under an unknown key, and more members than the network can need, are reported`() {
        #expect(Self.ids { $0.counted = ["datagramsUnknownKey": 0] }.isEmpty)
        #expect(Self.ids { $0.counted = ["datagramsUnknownKey": 3] } == ["key-unknown"])
        func ids(members: Int, subnets: Int) -> [String] {
            Self.ids { facts in
                facts.status = StatusInfo(
                    cluster: "1", node: "a", nodeID: "0", ready: true, lease: nil, backend: "vxlan", state: "idle",
                    peers: .init(), pool: .init(total: subnets, used: 1), dataplane: .init(inSync: true, desired: 0),
                    store: .init(path: "", writes: 0))
                facts.members = (0..<members).map {
                    MemberInfo(
                        node: "n\($0)", nodeID: "\($0)", address: nil, liveness: .alive, incarnation: 1, version: "1")
                }
            }
        }
        #expect(ids(members: 4_095, subnets: 255).isEmpty)
        #expect(ids(members: 4_096, subnets: 255) == ["members-full"])
        #expect(ids(members: 5_000, subnets: 4_096).isEmpty)
    }

    @Test func `a few wrong checksums are noise, and so is a small share of many packets`() {
        func ids(_ errors: UInt64, of received: UInt64) -> [String] {
            Self.ids {
                $0.machine.packetCounters = ["Udp:InDatagrams": received, "Udp:InCsumErrors": errors]
                $0.reported = [.checksumErrors]
            }
        }
        #expect(ids(9, of: 10).isEmpty)
        #expect(ids(10, of: 1_000_000).isEmpty)
        #expect(ids(10, of: 1_000) == ["checksum-errors"])
        #expect(ids(.max, of: .max) == ["checksum-errors"])
    }

    /// Peers choose their names, and an attacker with the key also their addresses. Root pastes what doctor prints.
    @Test func `no printed command executes text from a node's name`() throws {
        let root = try MachineRoot(["/bin/ssh": "#!/bin/sh\nshift; sh -c \"$*\"\n"])
        let proof = "\(root.path)/proof"
        // Swift sees a quote with an accent as a single character.
        let hostile = "x'\u{301}; : >\(proof); '$(: >\(proof))`: >\(proof)`;: >\(proof);\n: >\(proof)"
        var facts = Facts()
        facts.backend = "vxlan"
        facts.network = try IPv4Block(parsing: "10.244.0.0/16")
        facts.tunnels = [
            .init(
                kind: "vxlan", title: "VXLAN", device: hostile, port: 8_472, mtu: 1_450, overhead: 50, encrypted: false,
                steps: [])
        ]
        facts.devicesFound = [.init(name: hostile, mtu: 1_500)]
        facts.underlay = .init(name: hostile, mtu: 1_500)
        facts.rivalTunnel = hostile
        facts.reversePath = [hostile: 1]
        facts.usesPlainRoutes = true
        facts.store.path = "/var/\(hostile)/felt.db"
        facts.status = StatusInfo(
            cluster: "1", node: hostile, nodeID: "0", ready: true, lease: nil, backend: "vxlan", state: "idle",
            peers: .init(), pool: .init(total: 1, used: 1),
            dataplane: .init(
                inSync: false, desired: 0,
                failures: [hostile, "dataplane"].map { .init(subject: $0, message: hostile) },
                skipped: [.init(subject: hostile, message: hostile)]), store: .init(path: "", writes: 0))
        facts.status?.store.problem = hostile
        facts.members = (0..<3).map { number in
            MemberInfo(
                node: hostile, nodeID: "\(number)", address: "192.0.2.2:1", liveness: .alive, incarnation: 1,
                version: "0.\(number)")
        }
        facts.machines = (0..<3).map { .init(node: hostile, nodeID: "\($0)", fingerprint: 1) }
        var path = try Self.path(.alive, answers: true)
        path.node = hostile
        facts.paths = [path, path, path]
        facts.paths[0].answersLarge = false
        facts.paths[1].answersTunnel = false
        facts.paths[2].heardSeconds = 1_000
        facts.addresses = [
            .init(block: try IPv4Block(parsing: "10.244.1.0/24"), device: hostile, text: "10.244.1.1/24")
        ]
        let findings = Diagnosis.findings(of: facts)
        #expect(Set(findings.map(\.id)).count >= 9, "\(findings.map(\.id))")
        #expect(chmod("\(root.path)/bin/ssh", 0o755) == 0)
        for finding in findings {
            // Only ssh is available, because an injected command needs no program.
            let script = "PATH=\(root.path)/bin; \(finding.fix)"
            _ = try ChildProcess.run(["sh", "-c", script], limit: .seconds(10))
            #expect(!root.files.exists("/proof"), "\(finding.id): \(finding.fix)")
        }
    }

    @Test func `no list of findings is cut short, so their count is true`() throws {
        var facts = Facts()
        facts.network = try IPv4Block(parsing: "10.244.0.0/16")
        facts.machine.routes = try (1...20).map {
            .init(block: try IPv4Block(parsing: "10.244.\($0).0/25"), device: "eth0", text: "route \($0)")
        }
        facts.paths = try (1...20).map { _ in try Self.path(.unreachable, answers: false) }
        #expect(Diagnosis.findings(of: facts).count == 40)
    }

    @Test func `doctor is not content while status fails, and a cause hides what follows from it`() throws {
        #expect(Self.ids { $0.reported = [.alone, .split] } == ["alone"])
        let ids = try Self.ids { facts in
            facts.paths = [try Self.path(.unreachable, answers: false)]
            facts.underlay = .init(name: "eth0", mtu: 1_500)
            facts.machine.lostAddress = "192.0.2.1"
        }
        #expect(ids == ["address-lost"])
    }

    @Test func `a finding keeps its id in JSON, and has the code that status gives its problem`() throws {
        var facts = Facts()
        facts.machine.forwards = false
        let json = String(decoding: try JSONLine.encode(Diagnosis.findings(of: facts)), as: UTF8.self)
        #expect(json.contains(#""id":"forwarding-off""#))
        #expect(json.contains(#""code":"forwarding-off""#))
    }

    @Test func `without a backend in the kernel there are no findings about the kernel`() {
        #expect(
            Self.ids { facts in
                facts.backend = "alloc"
                facts.machine.forwards = false
                facts.reversePath = ["eth0": 1]
                facts.managers.networkdRoutes = "somewhere"
            }.isEmpty)
    }
}
