import Addressing
import ControlAPI
import Problems
import TestSupport
import Testing

@testable import Diagnosis

/// This machine is 192.168.1.1. The peer publishes 192.168.1.2, which may be on this LAN or on another with that range.
@Suite struct SiteTests {
    private let published: AnyIPAddress
    private let router: AnyIPAddress

    init() throws {
        published = try AnyIPAddress(parsing: "192.168.1.2")
        router = try AnyIPAddress(parsing: "203.0.113.7")
    }

    private func path(
        _ kind: PathInfo.Kind, _ cause: PathInfo.Cause? = nil, hop: AnyIPAddress, encrypted: Bool = true
    ) -> PathInfo {
        var path = PathInfo(kind, cause: cause)
        path.nextHop = hop
        path.encrypted = encrypted
        return path
    }

    private func lease(_ nodeID: NodeIdentifier, _ path: PathInfo?, isHeard: Bool = true) throws -> LeaseInfo {
        var lease = LeaseInfo(
            subnet: try IPv4Block(parsing: "10.244.\(nodeID).0/24"), node: "beta", nodeID: nodeID, publicIP: published,
            backend: "vxlan", leaseClass: .confirmed, liveness: .unreachable, isSelf: false, seq: 1, claimEpoch: 1,
            tenure: 0, lastSeenSeconds: isHeard ? 60 : nil)
        lease.path = path
        return lease
    }

    private func site(_ leases: [LeaseInfo], lastPath: AnyIPAddress? = nil, isBehindNAT: Bool = true) throws -> Site {
        var site = Site(leases: leases)
        site.lans = [try AnyIPBlock(parsing: "192.168.1.0/24")]
        site.records["2"] = .init(addresses: [published], isBehindNAT: isBehindNAT, lastPath: lastPath)
        return site
    }

    private func address(
        _ path: PathInfo?, lastPath: AnyIPAddress? = nil, isHeard: Bool = true,
        _ change: (inout Site) -> Void = { _ in }
    ) throws -> AnyIPAddress? {
        var site = try site([try lease("2", path, isHeard: isHeard)], lastPath: lastPath)
        change(&site)
        return site.address(of: "2", published: published, path: path)
    }

    @Test func `a peer that is not behind NAT is at its address, even if it was never heard`() throws {
        let site = try site([], isBehindNAT: false)
        #expect(site.address(of: "2", published: published, path: nil) == published)
    }

    @Test(arguments: [nil, "10.244.2.0", "192.168.1.2"])
    func `just after a join, feltd knows of NAT before the database does`(sshAddress: String?) throws {
        var site = try site([], isBehindNAT: false)
        var member = MemberInfo(
            node: "beta", nodeID: "2", address: "192.168.1.2:8473", liveness: .alive, incarnation: 1, version: "1")
        member.lastSeenSeconds = 1
        member.sshAddress = try sshAddress.map { try AnyIPAddress(parsing: $0) }
        site.learn(from: [member])
        let found = site.address(of: "2", published: published, path: path(.unproven, .testing, hop: published))
        #expect(found == (sshAddress == "192.168.1.2" ? published : nil))
    }

    @Test func `a peer that is reached through a router or a relay has no address`() throws {
        #expect(try address(path(.direct, hop: router)) == nil)
        #expect(try address(path(.relayed, hop: router)) == nil)
        #expect(try address(path(.relayed, hop: published)) == nil)
        #expect(try address(path(.missing, .nat, hop: published, encrypted: false)) == nil)
        #expect(try address(path(.missing, .noRelay, hop: published)) == nil)
    }

    @Test func `a peer of another site has no address while either feltd is down`() throws {
        #expect(try address(path(.missing, .down, hop: router), lastPath: router) == nil)
        #expect(try address(path(.missing, .down, hop: published, encrypted: false), lastPath: router) == nil)
        #expect(try address(path(.missing, .down, hop: published)) == nil)
        #expect(try address(nil, lastPath: router) { $0.isRunning = false } == nil)
        #expect(try address(nil) { $0.isRunning = false } == nil)
    }

    @Test func `the address that a restarted feltd guesses is no evidence`() throws {
        let guess = path(.missing, .down, hop: published)
        #expect(try address(guess, isHeard: false) { $0.handshakes["10.244.2.0/24"] = published } == nil)
    }

    @Test func `a neighbour behind the same router keeps its address`() throws {
        let down = path(.missing, .down, hop: published)
        #expect(try address(path(.lan, hop: published)) == published)
        #expect(try address(path(.missing, .down, hop: published, encrypted: false)) == published)
        #expect(try address(down) { $0.handshakes["10.244.2.0/24"] = published } == published)
        #expect(try address(down, isHeard: false) { $0.gateways["10.244.2.0/24"] = published } == published)
        #expect(try address(nil, lastPath: published, isHeard: false) == published)
    }

    @Test func `a relay on this LAN is not taken for the peer that has the same address elsewhere`() throws {
        let down = path(.missing, .down, hop: published, encrypted: false)
        let site = try site([try lease("2", down), try lease("3", path(.lan, hop: published))])
        #expect(site.address(of: "2", published: published, path: down) == nil)
    }

    @Test func `a public address counts behind NAT, too`() {
        var site = Site()
        site.records["2"] = .init(addresses: [router, published], isBehindNAT: true)
        #expect(site.address(of: "2", published: router, path: nil) == router)
    }

    @Test(arguments: [Liveness.alive, .unreachable], [true, false, nil])
    func `no finding names the private address of another site`(liveness: Liveness, answersTunnel: Bool?) throws {
        var verdict = path(.missing, liveness == .alive ? .blocked : .down, hop: published)
        verdict.fault = liveness == .alive
        var facts = Facts()
        facts.site = try site([try lease("2", verdict)], lastPath: router)
        facts.members = [("1", "192.168.1.9", Liveness.alive), ("2", "192.168.1.2", liveness)].map {
            MemberInfo(
                node: "beta", nodeID: "\($0)", address: "\($1):8473", liveness: $2, incarnation: 1,
                version: $0 == "1" ? "2" : "1")
        }
        facts.machines = ["1", "2"].map { .init(node: "beta", nodeID: "\($0)", fingerprint: 1) }
        var report = PingResults(
            node: "beta", nodeID: "2", address: published, liveness: liveness, heardSeconds: 100,
            gossipAddress: published)
        report.verdict = verdict
        report.answersTunnel = answersTunnel
        report.losesIPv6 = true
        report.tunnelAddress = try IPv4Address(parsing: "10.244.2.0")
        report.silentWireGuard = "192.168.1.2:8473"
        report.locate(in: facts.site)
        #expect(report.isIndirect)
        // A peer has only one finding, so each copy lacks one more symptom.
        facts.paths = [report]
        report.verdict = nil
        facts.paths.append(report)
        report.nodeID = "3"
        facts.paths.append(report)
        report.silentWireGuard = nil
        facts.paths.append(report)
        facts.missingTestPackets = ["2"]
        let findings = Diagnosis.findings(of: facts)
        #expect(findings.count >= (liveness == .alive ? 8 : 3), "\(findings.map(\.id))")
        for finding in findings {
            #expect(!"\(finding.what) \(finding.why) \(finding.fix)".contains("192.168.1.2"), "\(finding)")
        }
    }

    @Test func `a node is not forgotten because one at another site has its name and address`() throws {
        var facts = Facts()
        facts.site = try site([], lastPath: router)
        facts.members = [("1", Liveness.alive), ("2", .unreachable)].map {
            MemberInfo(
                node: "pi", nodeID: "\($0)", address: "192.168.1.2:8473", liveness: $1, incarnation: 1, version: "1")
        }
        #expect(Diagnosis.findings(of: facts).map { $0.fix.hasPrefix("leasectl members") } == [true])
    }

    @Test func `another site is not told to look for packets from this machine's private address`() throws {
        var facts = Facts()
        facts.site = try site([])
        facts.underlayAddress = "192.168.1.1"
        #expect(facts.doctorCommand(at: published).text(for: facts.shell) == "leasectl doctor --from 192.168.1.1")
        #expect(facts.doctorCommand(at: router).text(for: facts.shell) == "leasectl doctor")
        #expect(facts.doctorCommand(at: nil).text(for: facts.shell) == "leasectl doctor")
    }

    @Test func `across NAT, addresses in the cluster lead to a machine and name it`() throws {
        var facts = Facts()
        facts.site = try site([], lastPath: router)
        var member = MemberInfo(
            node: "beta", nodeID: "2", address: "192.168.1.2:8473", liveness: .alive, incarnation: 1, version: "1")
        member.machineAddress = "10.244.2.0"
        var report = PingResults(node: "beta", nodeID: "2", address: router, liveness: .alive, gossipAddress: router)
        report.isIndirect = true
        facts.members = [member]
        facts.paths = [report]
        #expect(Fix.run("true").on(facts.login(to: report)).text(for: facts.shell) == "# on beta: true")
        facts.members[0].sshAddress = "10.244.2.0"
        #expect(Fix.run("true").on(facts.login(to: report)).text(for: facts.shell) == "ssh 10.244.2.0 true")
        facts.suspect = try AnyIPAddress(parsing: "10.244.2.0")
        #expect(facts.suspectAddress == router)
    }
}
