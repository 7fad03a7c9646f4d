internal import TestNeeds
import Testing

/// Clusters that were given no backend, on a kernel that has WireGuard.
@Suite(.serialized, .timeLimit(.minutes(15)), LabScope(), .needs(.wireGuard)) struct WireGuardDefaultTests {
    enum Site: CaseIterable {
        case lan, routedSubnets, nat, dualStack, ipv6Alone, managed

        func make() throws -> Lab {
            let lab = try Lab(nodes: 2)
            switch self {
            case .lan, .managed, .dualStack: break
            case .routedSubnets: try lab.moveBehindRouter(lab.nodes[1])
            case .nat:
                try lab.nodes[0].namespace.goPublic(as: 1)
                try lab.putBehindNAT(lab.nodes[1], .symmetric).goPublic(as: 2)
            case .ipv6Alone: for node in lab.nodes { try node.namespace.addIPv6(node.index, alone: true) }
            }
            return lab
        }
    }

    @Test(arguments: Site.allCases, [nil, Backend.vxlan])
    func `nobody reads or forges containers' packets, unless the machines name VXLAN`(site: Site, backend: Backend?)
        async throws
    {
        let lab = try site.make()
        let (first, second) = (lab.nodes[0], lab.nodes[1])
        let flags = [.dualStack, .ipv6Alone].contains(site) ? ["--ipv6"] : []
        try await first.setUp(backend, flags: flags)
        // The token of a managed cluster is an invitation.
        if site == .managed { try await lab.enableRoster() }
        try await second.setUp(joining: first, backend, flags: flags)
        if backend == .vxlan {
            try await lab.waitExposed(from: second, to: first)
        } else {
            try await lab.expectEncrypted(from: second, to: first)
            try await first.pods[0].exchanges(with: second.pods[0], size: second.subnetEnv().mtu)
            try await waitUntil("all is well", first.leasectl.run("status", "--all", "--strict")) { $0.succeeded }
        }
    }

    @Test func `a member has WireGuard alone, also when it is restored from a backup`() async throws {
        let lab = try Lab(nodes: 2)
        lab.configure { $0.backend = nil }
        for node in lab.nodes { try await node.bringUp() }
        let node = lab.nodes[1]
        try await waitRouted(lab.nodes[0], node, over: "flannel-wg")
        try await node.waitStored()
        let status = try node.leasectl.status()
        #expect(status.backend == "vxlan")
        #expect(status.dataplane.automatic == true)
        #expect(status.dataplane.encryption == "all traffic to peers is encrypted")
        #expect(try node.tunnels() == ["flannel-wg"])
        #expect(try node.subnetEnv().mtu == 1_440)
        #expect(try node.namespace.ip("route show type blackhole").output.contains("10.244.0.0/16"))
        #expect(try node.leasectl.must("export").output.contains(/"encrypted" ?: ?true/))

        try node.leasectl.must("backup", "\(node.folder)/backup.db")
        for node in lab.nodes { try node.stop() }
        try node.leasectl.must("cleanup")
        try node.wipe()
        try Command.mustRun(["install", "-D", "-m", "600", "\(node.folder)/backup.db", "\(node.stateFolder)/felt.db"])
        try await node.bringUp()
        try await waitUntil("it knows its peer", node.leasectl.lease(of: lab.nodes[0])) { $0 != nil }
        #expect(try node.tunnels() == ["flannel-wg"])
    }

    @Test(arguments: [
        ("--backend auto", ["flannel.1", "flannel-wg"]), ("--backend host-gw", []), ("--direct-routing", ["flannel.1"]),
        ("--net-conf vxlan.json", ["flannel.1"]), ("--net-conf plain.json", ["flannel-wg"]), ("import", ["flannel.1"]),
    ])
    func `a flag, flannel's file or an import that names a backend gets it, also at a public address`(
        words: String, tunnels: [String]
    ) async throws {
        let node = try Lab.onInternet(nodes: 1).nodes[0]
        let vxlan = #"{"Network": "10.244.0.0/16", "Backend": {"Type": "vxlan"}}"#
        try writeText(vxlan, to: "\(node.folder)/vxlan.json")
        try writeText(#"{"Network": "10.244.0.0/16"}"#, to: "\(node.folder)/plain.json")
        var flags = words.split(separator: " ").map { $0.hasSuffix(".json") ? "\(node.folder)/\($0)" : String($0) }
        if words == "import" {
            try writeText("/coreos.com/network/config\n\(vxlan)\n", to: "\(node.folder)/etcd")
            try node.leasectl.must("import", "--format", "flannel-etcd", "--settings-only", "\(node.folder)/etcd")
            flags = []
        }
        try node.configure(flags: flags)
        try await node.bringUp()
        #expect(try node.tunnels() == tunnels)
        try await node.restart()
        #expect(try node.tunnels() == tunnels)
    }

    @Test func `neighbours use their LAN only while both name auto`() async throws {
        let lab = try Lab(nodes: 2)
        let (one, other) = (lab.nodes[0], lab.nodes[1])
        try await one.setUp()
        try await other.setUp(joining: one, .auto)
        try await lab.expectEncrypted(from: one, to: other)
        try await one.restart(naming: .auto)
        try await waitRouted(one, other, over: "eth0")
        try await lab.waitExposed(from: other, to: one, by: .routedAsContainer)
        for backend in [nil, Backend.wireGuard] {
            try await one.restart(naming: backend)
            try await waitRouted(one, other, over: "flannel-wg")
            try await lab.expectEncrypted(from: other, to: one)
        }
    }

    @Test(.needs(.noSanitizer))
    func `a newcomer without WireGuard is refused, and joins once it and a neighbour name auto`() async throws {
        let lab = try Lab(nodes: 2)
        let (member, newcomer) = (lab.nodes[0], lab.nodes[1])
        try await member.setUp()
        try newcomer.hideWireGuard()
        try newcomer.configure(joining: member)
        try newcomer.expectRefusal(saying: "modprobe wireguard", "--backend auto")
        #expect(try newcomer.tunnels() == [])
        #expect(try member.leasectl.list().map(\.node) == ["n1"])
        #expect(try member.leasectl.members().map(\.node) == ["n1"])

        try await newcomer.setUp(joining: member, .auto)
        try await waitUntil("status fails", newcomer.codes()) { $0.contains("no-path") }
        #expect(try !lab.isReadable(from: newcomer, to: member))
        #expect(try !lab.isReadable(from: member, to: newcomer))
        try await member.restart(naming: .auto)
        try await member.pods[0].exchanges(with: newcomer.pods[0])
    }

    @Test func `--backend vxlan is refused on a newcomer and on a member`() async throws {
        let lab = try Lab(nodes: 2)
        let (first, second) = (lab.nodes[0], lab.nodes[1])
        try await first.setUp()
        try second.configure(joining: first, .vxlan)
        try second.expectRefusal(saying: "would reach nobody")
        try await second.setUp(joining: first)
        for node in lab.nodes {
            try await node.waitStored()
            try node.stop()
            node.options.backend = .vxlan
            try node.expectRefusal(saying: "would reach nobody")
            node.options.backend = nil
        }
        try await lab.nodes.bringUp()
        try await lab.expectEncrypted(from: second, to: first)
    }

    @Test func `a new observer that could use no cleartext is refused`() async throws {
        for (backend, flags) in [(nil, []), (.wireGuard, []), (.auto, ["--require-encryption"])]
            as [(Backend?, [String])]
        {
            let lab = try Lab(nodes: 2)
            let (member, observer) = (lab.nodes[0], lab.nodes[1])
            try observer.configure(backend, flags: flags + ["--observer"])
            try observer.expectRefusal(saying: "--observer")
            try observer.wipe()
            try await member.setUp(backend)
            try observer.configure(joining: member, flags: flags + ["--observer"])
            try observer.expectRefusal(saying: "--observer")
        }
    }

    @Test func `a new observer with a key file waits for a VXLAN cluster whose seed is silent`() async throws {
        let lab = try await Lab.cluster(nodes: 1)
        let (member, observer) = (lab.nodes[0], try lab.addNode())
        try member.stop()
        observer.options = member.options
        observer.options.backend = nil
        observer.options.extra = ["--observer"]
        try observer.start()
        try await Task.sleep(for: .seconds(30))
        try await member.bringUp()
        try await observer.waitReady()
        try await observer.namespace.reaches(member.addPod().address)
    }

    @Test func `an observer's status fails for a peer that only WireGuard could reach`() async throws {
        let lab = try Lab(nodes: 3)
        let (near, far, observer) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
        try lab.moveBehindRouter(far)
        try await near.setUp(.auto)
        try observer.configure(joining: near, flags: ["--observer"])
        try await observer.bringUp()
        try await observer.namespace.reaches(near.pods[0].address)
        try observer.leasectl.must("status")
        try await far.setUp(joining: near)
        try await waitUntil("status fails", observer.codes()) { $0.contains("no-path") }
        #expect(try observer.leasectl.run("status").status == .exited(5))
        #expect(try !observer.namespace.attempt(["ping", "-n", "-c", "1", "-W", "1", far.pods[0].address]).succeeded)
    }
}

/// Machines that share a key file meet each other. Each decides once whether it requires encryption.
@Suite(.serialized, .timeLimit(.minutes(15)), LabScope(), .needs(.wireGuard)) struct WireGuardDecisionTests {
    /// Starts nodes at once, and gives each a pod.
    private func start(_ nodes: Node..., seeds: [Node], _ backend: Backend? = nil) async throws {
        for node in nodes {
            node.options.backend = backend
            node.options.join = seeds.map(\.address)
            node.options.extra = ["--join-timeout", "3"]
        }
        try await nodes.bringUp()
        for node in nodes { try node.addPod() }
    }

    private func waitPlainVXLAN(_ nodes: [Node]) async throws {
        for node in nodes {
            try await waitUntil("\(node.name) has only VXLAN", node.tunnels()) { $0 == ["flannel.1"] }
            try await waitUntil("\(node.name) has VXLAN's MTU", node.subnetEnv().mtu) { $0 == 1_450 }
            #expect(try node.leasectl.status().dataplane.automatic != true, "\(node.name)")
        }
    }

    @Test func `newcomers that start together leave a VXLAN cluster as it is`() async throws {
        let lab = try Lab(nodes: 3)
        try await start(lab.nodes[0], seeds: [], .vxlan)
        try await lab.nodes[0].restart(naming: nil)
        try await start(lab.nodes[1], lab.nodes[2], seeds: lab.nodes)
        try await lab.waitConverged()
        try await waitPlainVXLAN(lab.nodes)
    }

    @Test(arguments: [nil, 0, 1])
    func `machines that create a cluster together encrypt, unless one names a backend`(naming: Int?) async throws {
        let lab = try Lab(nodes: 2)
        lab.configure { $0.backend = nil }
        if let naming { lab.nodes[naming].options.backend = .vxlan }
        try await lab.nodes.bringUp()
        for node in lab.nodes { try node.addPod() }
        if naming == nil {
            try await lab.expectEncrypted(from: lab.nodes[0], to: lab.nodes[1])
        } else {
            try await waitPlainVXLAN(lab.nodes)
            try await lab.waitConverged()
        }
    }

    @Test(arguments: [1, 2])
    func `a machine that began alone adopts VXLAN from its first peers, and marks nobody`(others: Int) async throws {
        let lab = try Lab(nodes: others + 1)
        let (lone, members) = (lab.nodes[0], Array(lab.nodes.dropFirst()))
        try lab.partition([lone], members)
        for member in members { try await start(member, seeds: [members[0]], .vxlan) }
        try await members[0].restart(naming: nil)
        try await start(lone, seeds: [members[0]])
        #expect(try lone.tunnels() == ["flannel-wg"])
        try lab.heal()
        try await lone.pods[0].exchanges(with: members[0].pods[0])
        try await waitPlainVXLAN(lab.nodes)

        for node in [lone, members[0]] { try await node.restart() }
        try await start(lab.addNode(), seeds: [lone, members[0]])
        try await waitPlainVXLAN(lab.nodes)
    }

    @Test(.needs(.noSanitizer))
    func `a machine that began alone with VXLAN adopts the encryption of the cluster that it meets`() async throws {
        let lab = try Lab(nodes: 3)
        let (lone, member) = (lab.nodes[0], lab.nodes[1])
        try lab.partition([lone], [member, lab.nodes[2]])
        try await start(member, lab.nodes[2], seeds: [member])
        try lone.hideWireGuard()
        try await start(lone, seeds: [member])
        lone.options.environment = [:]
        try await lone.restart()
        #expect(try lone.tunnels() == ["flannel.1"])
        try lab.heal()
        try await lab.expectEncrypted(from: member, to: lone)
        #expect(try lone.tunnels() == ["flannel-wg"])
    }

    @Test func `--backend vxlan turns the cluster of a machine that has never had a peer into VXLAN`() async throws {
        let lab = try Lab(nodes: 2)
        try await start(lab.nodes[0], seeds: [])
        try await lab.nodes[0].restart(naming: .vxlan)
        try await start(lab.nodes[1], seeds: [lab.nodes[0]])
        try await waitPlainVXLAN(lab.nodes)
        try await lab.waitExposed(from: lab.nodes[1], to: lab.nodes[0])
    }

    @Test func `two halves that have decided differently keep their decisions when they meet`() async throws {
        let lab = try Lab(nodes: 4)
        let (encrypted, plain) = (Array(lab.nodes.prefix(2)), Array(lab.nodes.suffix(2)))
        try lab.partition(encrypted, plain)
        for (half, backend) in [(encrypted, nil), (plain, Backend.vxlan)] {
            for node in half {
                node.options = DaemonOptions(backend: backend, join: [half[0].address], keyFile: lab.keyFile)
                node.options.extra = ["--subnet", "10.244.\(node.index).0/24"]
                try await node.bringUp()
                try node.addPod()
            }
        }
        try lab.heal()
        plain[0].options.join = [encrypted[0].address]
        try await plain[0].restart(naming: nil)
        for node in lab.nodes { try await waitUntil("they meet", node.leasectl.status().peers.alive) { $0 == 3 } }
        for node in [encrypted[0], plain[0]] { try await node.restart() }
        try await waitPlainVXLAN(plain)
        try await lab.expectEncrypted(from: encrypted[1], to: encrypted[0])
        #expect(try !lab.isReadable(from: encrypted[0], to: plain[0]))
        try await waitUntil("status fails", encrypted[0].codes()) { $0.contains("no-path") }
    }
}

extension Integration {
    /// Machines that name no backend, and whose kernel lacks WireGuard.
    @Suite(.serialized, .needs(.noSanitizer)) struct NoWireGuardTests {
        @Test(arguments: ["192.168.50", "100.64.0"])
        func `a private machine creates a VXLAN cluster`(lan: String) async throws {
            let lab = try Lab(nodes: 2)
            for node in lab.nodes {
                try node.hideWireGuard()
                try node.namespace.ip(
                    "addr flush dev eth0", "addr add \(lan).\(node.index)/24 dev eth0",
                    "route add default via \(lan).254")
                try await node.setUp(joining: node.index == 1 ? nil : lab.nodes[0])
                #expect(try node.subnetEnv().mtu == 1_450)
                #expect(try node.leasectl.status().dataplane.automatic != true)
            }
            try await lab.nodes[0].pods[0].exchanges(with: lab.nodes[1].pods[0], size: 1_450)
            try await lab.waitExposed(from: lab.nodes[1], to: lab.nodes[0])
        }

        enum PublicAddress: CaseIterable { case ipv4, ipv6, flag }

        @Test(arguments: PublicAddress.allCases)
        func `a public machine creates or joins a cluster only if it names VXLAN`(address: PublicAddress) async throws {
            let lab = try Lab(nodes: 2)
            for node in lab.nodes {
                try node.hideWireGuard()
                if address == .ipv4 { try node.namespace.goPublic(as: node.index) }
                if address == .ipv6 { try node.namespace.addIPv6(node.index, alone: true) }
                if address == .flag { try node.namespace.ip("addr add 203.0.113.\(node.index)/24 dev eth0") }
                let flags = address == .flag ? ["--public-ip", "203.0.113.\(node.index)"] : []
                let member = node.index == 1 ? nil : lab.nodes[0]
                try node.configure(joining: member, flags: flags)
                try node.expectRefusal(saying: "modprobe wireguard", "--backend vxlan")
                #expect(try node.tunnels() == [])
                #expect(!fileExists(node.subnetFile))
                try await node.setUp(joining: member, .vxlan, flags: flags)
            }
            try await lab.nodes[0].pods[0].exchanges(with: lab.nodes[1].pods[0])
            #expect(try lab.nodes[0].leasectl.list().count == 2)
        }
    }
}
