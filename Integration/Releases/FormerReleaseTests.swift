internal import Addressing
internal import ControlAPI
internal import Glibc
internal import TestNeeds
import Testing

/// Real programs of a former release in one cluster with the new ones.
@Suite(.serialized, .timeLimit(.minutes(15)), LabScope(), .needs(.formerRelease, .wireGuard))
struct FormerReleaseTests {
    @Test(arguments: [Backend.vxlan, .hostGateway])
    func `a mixed cluster is upgraded in place without losing a packet`(backend: Backend) async throws {
        try await upgradeUnderTraffic(mixedCluster(backend.rawValue))
    }

    @Test func `an encrypted mixed cluster is upgraded in place without losing a packet`() async throws {
        try await upgradeUnderTraffic(mixedCluster(Backend.wireGuard.rawValue))
    }

    @Test func `a mixed cluster without a data plane keeps its leases through the upgrade`() async throws {
        try await upgrade(mixedCluster("alloc")) {}
    }

    @Test func `the former release knows a name that has subdomains`() async throws {
        let lab = try await mixedCluster(Backend.vxlan.rawValue)
        try lab.nodes[1].publish("proxy *.proxy web")
        try await lab.nodes[0].expectNames("proxy", "web")
    }

    @Test func `each release gets the other's reports, and the former one has a name`() async throws {
        let lab = try await mixedCluster(Backend.vxlan.rawValue)
        try await lab.waitConverged()
        let (old, new) = (lab.nodes[0], lab.nodes[1])
        for node in [old, new] {
            let all = try node.leasectl.must("status", "--all")
            #expect(!all.output.contains("unknown"), "\(all)")
        }
        let (dns, server) = (try lab.startDNS(), try new.serveNames())
        try await Resolvers(in: lab).expect("n1.felt.internal", ["\(old.subnetEnv().subnet.base)"], in: new.namespace)
        withExtendedLifetime((dns, server)) {}
    }

    @Test func `names resolve in both directions, and an upgrade interrupts no replica`() async throws {
        let lab = try await mixedCluster(Backend.vxlan.rawValue)
        try await lab.waitConverged()
        let (old, new, other) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
        let (resolvers, servers) = (try Resolvers(in: lab), try [lab.startDNS(), old.serveNames(), new.serveNames()])
        let addresses = try lab.nodes.map { try $0.publish("web # felt.shared=true") }
        // As the former release's watcher writes it, until the upgrade has restarted that too.
        other.withdrawNames()
        try writeText("\(addresses[2]) web\n", to: "\(other.runFolder)/names.d/docker", mode: 0o644)
        try await upgrade(lab) {
            for client in [old, new] {
                try await resolvers.expect("web.felt.internal", addresses, in: client.namespace)
                for (node, address) in zip(lab.nodes, addresses) {
                    try await resolvers.expect("web.\(node.name).felt.internal", [address], in: client.namespace)
                }
            }
        }
        withExtendedLifetime(servers) {}
    }

    @Test func `the former release reaches a device, and tells a restored machine of its removal`() async throws {
        let lab = try await Lab.shops(2) { lab in
            let old = lab.nodes[0]
            old.program = try Binaries.former("feltd")
            old.options.extra = []
            try old.namespace.set("net/ipv4/ip_forward", to: "1")
        }
        let (pod, shop) = (lab.nodes[0].pods[0].namespace, lab.nodes[1])
        let lan = try await ShopLAN(behind: shop)
        let (printer, till) = (try shop.addDevice("printer"), try shop.addDevice("till", ShopLAN.till))
        try await shop.backUp()
        try shop.leasectl.must("device", "remove", "till")
        try await pod.expectAnswer(lan.answer, from: printer)
        try await pod.expectAnswer([], from: till)
        try await shop.restore()
        try await waitUntil("both are suspended", shop.devices().map(\.suspended)) { $0 == [true, true] }
        try await pod.expectAnswer([], from: till)
    }

    @Test
    func `managed shops of the former release follow an approval, a restored admin and a new code`() async throws {
        let (lab, code) = try await Lab.chain(nodes: 3)
        let (admin, shops) = (lab.nodes[0], Array(lab.nodes.dropFirst()))
        for shop in shops {
            shop.program = try Binaries.former("feltd")
            try await shop.restart()
        }
        let id = try shops[0].leasectl.status().nodeID
        try admin.leasectl.must("node", "remove", "n2", "--force", "--wait", "--timeout", "30")
        try await lab.expectMail(to: shops[1], from: [admin, shops[0]], arrives: [admin])
        try admin.leasectl.must("node", "approve", id, "--undo-removal")
        try await lab.expectMail(to: shops[1], from: [admin, shops[0]], arrives: [admin, shops[0]])
        #expect(try admin.doctor().finding("recovery-unprepared") == nil)
        let result: AccessResult = try admin.leasectl.decode(
            admin.leasectl.run("-o", "json", "access", "recover", "--new-code", "--wait", "-", input: code))
        try await lab.waitRoster()
        try await lab.restoreAdminFromOldBackup(code: #require(result.recoveryCode))
    }

    @Test(arguments: [false, true])
    func `a member of the former release lets a successor knock, and applies its rules`(isFormer: Bool) async throws {
        let (lab, _) = try await Lab.chain(nodes: 3)
        let (admin, old, stolen) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
        old.program = try Binaries.former("feltd")
        try await old.restart()
        try admin.leasectl.must("allow", "n3", "n2", "udp/\(Mailbox.port)")
        try lab.restrictShops()
        try await lab.expectMail(to: old, from: [admin, stolen], arrives: [stolen])
        #expect(try old.leasectl.must("connections").errors.contains("denials are unknown"))
        let subnet = try stolen.subnetEnv().subnet

        let result = try admin.leasectl.changeRoster("invite", "--replace", "n3", "--force", "--wait")
        let new = try await lab.addSuccessor(of: stolen, token: result.token) { new in
            if isFormer { new.program = try Binaries.former("feltd") }
            // It reaches the admin only once it has joined.
            try new.namespace.ip("route add blackhole \(admin.address)")
        }
        try new.namespace.ip("route del blackhole \(admin.address)")
        #expect(try new.subnetEnv().subnet == subnet)
        try await lab.expectMail(to: old, from: [admin, stolen, new], arrives: [new])
        try await lab.expectMail(to: admin, from: [stolen, new], arrives: [new])
        #expect(try admin.connections().contains { $0.hasSuffix("udp/\(Mailbox.port) unanswered") })
    }

    @Test func `doctor's fix upgrades a managed shop, and ends the mix`() async throws {
        let (lab, _) = try await Lab.chain(nodes: 3)
        let (shop, administrator) = (lab.nodes[2], lab.administrator)
        shop.program = try Binaries.former("feltd")
        try await shop.restart()
        try await lab.waitRoster()
        try await administrator.fix("versions-differ") { fix, _ in
            #expect(fix.contains("ssh \(shop.address) "))
            #expect(administrator.calls.last == "apt-get install ./felt_*.deb")
            shop.program = nil
            try await shop.restart()
        }
    }

    /// The former release on n1 founds the cluster. The new one on n2 joins with n1's token, and the former one on n3
    /// with n2's.
    private func mixedCluster(_ backend: String) async throws -> Lab {
        let lab = try Lab(nodes: 3)
        var token: [String] = []
        for node in lab.nodes {
            node.options = DaemonOptions(backend: nil, join: token, extra: ["--backend", backend])
            if node.index != 2 { node.program = try Binaries.former("feltd") }
            try await node.bringUp()
            token = try node.leasectl.must("token").lines
        }
        return lab
    }

    private func upgradeUnderTraffic(_ lab: Lab) async throws {
        let pods = try lab.nodes.map { try $0.addPod() }
        try await waitUntil("every pod reaches every other", lab.pingMatrix()) { $0.isEmpty }
        let streams = try [(0, 1), (1, 2), (2, 0)].map { try lab.stream(from: pods[$0], to: pods[$1]) }
        try await upgrade(lab) { for stream in streams { try await stream.flow() } }
        for stream in streams { try await stream.finishWithoutLoss() }
    }

    /// Upgrades one node after the other. Before and after each, `check` runs, and leasectl of both releases must list
    /// the same live owners on every node.
    private func upgrade(_ lab: Lab, check: () async throws -> Void) async throws {
        let owners = try lab.nodes.map { try $0.leasectl.status() }.map { "\($0.nodeID) \($0.lease ?? "") alive" }
        let programs = [try Binaries.former("leasectl"), try Binaries.path("leasectl")]
        while true {
            for node in lab.nodes {
                for program in programs {
                    try await waitUntil("\(program) lists all leases on \(node.name)") {
                        let list = try Command.run([program, "--socket", node.leasectl.socket, "-o", "json", "list"])
                        let leases: [Lease] = try node.leasectl.decode(list)
                        let found = leases.map { "\($0.nodeID) \($0.subnet) \($0.liveness)" }
                        return difference("leases", expected: owners, observed: found)
                    }
                }
            }
            try await check()
            guard let next = lab.nodes.first(where: { $0.program != nil }) else { return }
            next.program = nil
            try await next.restart()
        }
    }
}
