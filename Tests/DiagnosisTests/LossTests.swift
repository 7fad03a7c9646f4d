import Addressing
import ControlAPI
import Health
import Problems
import TestSupport
import Testing

@testable import Diagnosis

/// Packets that vanish are blamed on the right cause.
@Suite struct LossTests {
    /// Facts with one peer that answers pings.
    private func facts(_ liveness: Liveness = .alive, _ change: (inout PingResults) -> Void = { _ in }) throws -> Facts
    {
        let address = try AnyIPAddress(parsing: "203.0.113.2")
        var path = PingResults(node: "beta", nodeID: "2", address: address, liveness: liveness, gossipAddress: address)
        path.answers = true
        path.gossipPort = 8_473
        path.isBeyondLAN = true
        change(&path)
        var facts = Facts()
        facts.paths = [path]
        return facts
    }

    private func ids(_ facts: Facts) -> [String] { Diagnosis.findings(of: facts).map(\.id) }

    @Test(arguments: [Liveness.alive, .suspect])
    func `loss is not taken for a narrow path or a firewall`(liveness: Liveness) throws {
        let facts = try facts(liveness) { path in
            path.answersLarge = false
            path.answersTunnel = false
            path.losesIPv6 = true
            path.loss = .init(sent: 25, lost: 12)
        }
        #expect(ids(facts) == ["packet-loss"])
    }

    /// Each test result by which a peer can fail, the one that explains most first.
    private static let symptoms: [(id: String, cause: @Sendable (inout PingResults) -> Void)] = [
        ("peer-daemon-down", { $0.gossip = .closed }), ("packet-loss", { $0.loss = .init(sent: 25, lost: 12) }),
        ("gossip-blocked", { $0.liveness = .suspect }), ("vxlan-blocked", { $0.answersTunnel = false }),
        ("mtu-path", { $0.answersLarge = false }), ("wireguard-silent", { $0.silentWireGuard = "203.0.113.2:8473" }),
        ("one-way", { $0.heardSeconds = 1_000 }),
    ]

    @Test func `a peer has one finding, besides a lack of encryption, and none while this machine has no address`()
        throws
    {
        for choice in 1..<1 << Self.symptoms.count {
            let symptoms = Self.symptoms.indices.filter { choice >> $0 & 1 == 1 }.map { Self.symptoms[$0] }
            var facts = try facts { path in
                path.isBeyondLAN = false
                for symptom in symptoms { symptom.cause(&path) }
            }
            let carriesPackets = ["packet-loss", "mtu-path"].contains(symptoms[0].id) && facts.paths[0].isLive
            let cleartext = symptoms.map(\.id).filter { carriesPackets && $0 == "wireguard-silent" }
            #expect(ids(facts) == [symptoms[0].id] + cleartext)
            facts.underlay = .init(name: "eth0", mtu: 1_500)
            facts.machine.lostAddress = "192.0.2.1"
            #expect(ids(facts) == ["address-lost"])
        }
    }

    /// Facts with two silent peers in the LAN. doctor has not probed a third.
    private func factsWithSilentPeers() throws -> Facts {
        var facts = try facts(.unreachable) { path in
            path.answers = false
            path.isBeyondLAN = false
        }
        facts.paths.append(facts.paths[0])
        facts.paths[1].node = "gamma"
        facts.paths[1].nodeID = "3"
        facts.underlay = .init(name: "eth0", mtu: 1_500)
        facts.members = [("beta", "2"), ("gamma", "3"), ("delta", "4")].map { node, id in
            MemberInfo(
                node: node, nodeID: "\(id)", address: "192.0.2.\(id):8473", liveness: .unreachable, incarnation: 1,
                version: "1")
        }
        return facts
    }

    private func warnedMachines(_ facts: Facts) -> [String] {
        let status = StatusInfo(
            cluster: "1", node: "a", nodeID: "0", ready: true, lease: nil, backend: "vxlan", state: "idle",
            peers: .init(), pool: .init(total: 255, used: 2), dataplane: .init(inSync: true, desired: 0),
            store: .init(path: "", writes: 0))
        let fleet = Fleet(status: status, leases: [], members: facts.members, reports: [])
        var warned = facts
        warned.addWarnings(besides: Diagnosis.findings(of: facts)) { fleet }
        return warned.warnings.map(\.subject)
    }

    @Test func `a machine that is cut off by its own fault advises switching no peer on`() throws {
        let connected = try factsWithSilentPeers()
        #expect(ids(connected) == ["down", "down"])
        #expect(warnedMachines(connected) == ["delta"])

        var withoutLink = connected
        withoutLink.underlayIsDown = true
        var withoutAddress = connected
        withoutAddress.machine.lostAddress = "192.0.2.1"
        for (facts, id) in [(withoutLink, "route-missing"), (withoutAddress, "address-lost")] {
            #expect(ids(facts) == [id])
            #expect(warnedMachines(facts) == [])
        }
    }

    @Test func `a link that is down is no finding while the peers answer on another`() throws {
        var facts = try facts()
        facts.underlay = .init(name: "eth0", mtu: 1_500)
        facts.underlayIsDown = true
        #expect(ids(facts) == [])
    }

    @Test(arguments: [
        ("ip filter ufw-docker-logging-deny", "ufw route allow from "),
        ("ip filter ufw-reject-forward", "ufw route allow "),
        ("ip filter ufw-user-forward", "# a ufw rule of yours"),
        ("ip6 filter ufw6-user-forward", "# a ufw rule of yours"),
    ])
    func `a fix for ufw overrides none of the owner's rules`(chain: String, start: String) throws {
        var facts = Facts()
        facts.network = try IPv4Block(parsing: "10.244.0.0/16")
        facts.drops = [.init(traffic: .toContainers, chain: chain, rule: "drop", output: "cni0")]
        let fix = try #require(Diagnosis.findings(of: facts).first { $0.id == "forward-drop" }).fix
        #expect(fix.hasPrefix(start))
        #expect(!fix.contains("prepend"))
    }

    @Test func `a limit on the rate of pings is no loss, and no success either`() throws {
        let facts = try facts { $0.loss = .init(sent: 25, lost: 20, isConfirmed: false) }
        #expect(ids(facts).isEmpty)
        #expect(PeerChecks.unproven(facts).map(\.what) == ["the loss on the path to beta"])
    }

    @Test(arguments: [(true, "# let packets within "), (false, "ssh 203.0.113.2 leasectl doctor")])
    func `a test packet that never came is a finding`(usesPlainRoute: Bool, fix: String) throws {
        var facts = try facts { $0.usesPlainRoute = usesPlainRoute }
        facts.missingTestPackets = ["2"]
        #expect(ids(facts) == ["test-packet-lost"])
        #expect(Diagnosis.findings(of: facts).first?.fix.hasPrefix(fix) == true)
    }

    @Test(arguments: [false, true])
    func `only an absence of days mentions giving a machine up, and never as the command`(isManaged: Bool) throws {
        for seconds: Double? in [nil, 30, 86_400, 432_000] {
            var facts = try facts(.unreachable) {
                $0.answers = false
                $0.heardSeconds = seconds
            }
            facts.status = StatusInfo(
                cluster: "1", node: "a", nodeID: "0", ready: true, lease: nil, backend: "vxlan", state: "idle",
                peers: .init(), pool: .init(total: 255, used: 2), dataplane: .init(inSync: true, desired: 0),
                store: .init(path: "", writes: 0))
            if isManaged { facts.status?.access = AccessStatus(admin: "b", version: 1, refusal: nil) }
            let finding = try #require(PeerChecks.peers(facts).first)
            #expect(finding.fix.hasPrefix("# switch beta on"))
            #expect(!finding.fix.contains("leasectl"))
            let mention = isManaged ? "`leasectl node remove 2` on the admin" : "`leasectl node forget 2`"
            #expect(finding.why.contains(mention) == (seconds == 432_000))
        }
    }

    @Test func `no advice for a named instance runs feltd up, which would change another network`() throws {
        var lost = try facts { $0.usesPlainRoute = true }
        lost.missingTestPackets = ["2"]
        lost.machine.forwards = false
        lost.paths += try facts(.unreachable) {
            $0.answers = false
            $0.nodeID = "3"
        }.paths
        lost.shell = OperatorShell(instance: try Instance(parsing: "shop"))
        let fixes = Diagnosis.findings(of: lost).map(\.fix)
        #expect(fixes.count == 3)
        #expect(
            fixes.allSatisfy { $0.contains("restart this network's feltd with --") && !$0.contains("feltd up") },
            "\(fixes)")
    }

    @Test func `UDP is blocked if only pings pass beyond the LAN`() throws {
        #expect(ids(try facts(.unreachable)) == ["udp-blocked", "gossip-blocked"])
        #expect(ids(try facts(.unreachable) { $0.refusesDatagrams = true }) == ["gossip-blocked"])
        #expect(ids(try facts(.unreachable) { $0.isBeyondLAN = false }) == ["gossip-blocked"])
        #expect(ids(try facts(.unreachable) { $0.gossip = .closed }) == ["peer-daemon-down"])
        #expect(ids(try facts(.unreachable) { $0.answers = false }) == ["down"])
    }

    @Test func `the site is not blamed if another site is heard, or a rule here drops gossip`() throws {
        var heard = try facts(.unreachable)
        heard.paths += try facts().paths
        #expect(ids(heard) == ["gossip-blocked"])
        var dropped = try facts(.unreachable)
        dropped.drops = [.init(traffic: .gossip, chain: "inet mine input")]
        #expect(ids(dropped) == ["gossip-blocked"])
    }

    @Test(arguments: [nil, "oifname cni0 drop", "iifname flannel.1 drop"])
    func `a fix also opens the ways that doctor has not tested`(rule: String?) throws {
        var facts = Facts()
        facts.network = try IPv4Block(parsing: "10.244.0.0/16")
        facts.drops = [.init(traffic: .toContainers, chain: "inet mine forward", rule: rule, output: "cni0")]
        facts.tunnels = [
            .init(
                kind: "vxlan", title: "VXLAN", device: "flannel.1", port: 8_472, mtu: 1_450, overhead: 50,
                encrypted: false, steps: [])
        ]
        let fix = try #require(Diagnosis.findings(of: facts).first { $0.id == "forward-drop" }).fix
        #expect(fix.contains(#"iifname "flannel.1""#))
        #expect(fix.contains(#"iifname "felt-clients""#) == (rule != "iifname flannel.1 drop"))
        for way in [#"oifname "flannel.1""#, #"oifname "felt-clients""#] {
            #expect(fix.contains(way) == (rule == nil))
        }
    }

    @Test(arguments: [false, true])
    func `a fix opens nothing between the virtual machines on a bridged uplink`(isBridge: Bool) throws {
        var facts = Facts()
        facts.network = try IPv4Block(parsing: "10.244.0.0/16")
        facts.ownSubnet = try IPv4Block(parsing: "10.244.1.0/24")
        facts.underlay = .init(name: "up0", mtu: 1_500)
        facts.underlayIsBridge = isBridge
        facts.tunnels = ["flannel.1", nil].map {
            .init(
                kind: "auto", title: "auto", device: $0, port: nil, mtu: 1_450, overhead: 0, encrypted: false, steps: []
            )
        }
        func fix(in chain: String) throws -> String {
            facts.drops = [.init(traffic: .toContainers, chain: chain, output: "cni0")]
            return try #require(Diagnosis.findings(of: facts).first { $0.id == "forward-drop" }).fix
        }
        // The whole network stays right if the machine's subnet changes.
        let (all, own) = ("10.244.0.0/16", isBridge ? "10.244.1.0/24" : "10.244.0.0/16")
        let iptables = try fix(in: "ip filter FORWARD")
        #expect(iptables.contains("-s \(all) -d \(own) -i up0") && iptables.contains("-s \(own) -d \(all) -o up0"))
        #expect(iptables.contains("-s \(all) -d \(all) -i flannel.1"))
        // These rules name no interface.
        #expect(try fix(in: "inet mine postrouting").contains("saddr \(all) ip daddr \(all)") == !isBridge)
        let firewalld = try fix(in: "inet firewalld filter_FORWARD")
        #expect(firewalld.contains("address=\(all) destination address=\(all)") == !isBridge)
    }

    @Test(arguments: [(949, 1_000, false), (950, 1_000, true), (1_001, 1_000, true), (5, 0, false)])
    func `the table of connections is full from 95 percent on`(count: Int, limit: Int, isFull: Bool) {
        var facts = Facts()
        facts.machine.connections = (count, limit)
        #expect(ids(facts) == (isFull ? ["conntrack-full"] : []))
    }

    @Test func `a machine with a fixed public address that has lost all sites is told about dynamic DNS`() throws {
        func isTold(_ facts: Facts) -> Bool {
            Diagnosis.findings(of: facts).contains { $0.why.contains("dynamic DNS") }
        }
        var lost = try facts(.unreachable) { $0.answers = false }
        #expect(!isTold(lost))
        lost.forwardedAddress = try AnyIPAddress(parsing: "198.51.100.1")
        #expect(isTold(lost))
        lost.paths += try facts().paths
        #expect(!isTold(lost))
    }

    @Test(arguments: [("198.51.100.1", true), ("home.example.org", false)])
    func `only a literal public address is fixed`(value: String, isFixed: Bool) throws {
        let root = try MachineRoot(["/etc/felt/feltd.json": #"{"public-ip": "\#(value)"}"#])
        #expect((root.files.fixedPublicAddress != nil) == isFixed)
    }
}
