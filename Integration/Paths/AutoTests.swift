internal import Glibc
internal import TestNeeds
import Testing

extension Lab {
    /// Makes the switch drop packets with containers' addresses, as a cloud's network does.
    fileprivate func checkSources(_ isOn: Bool, of port: String = "p-*") throws {
        let rule = isOn ? "iifname \"\(port)\" ip saddr 10.244.0.0/16 drop;" : ""
        try fabric.run(
            "nft",
            "add table bridge cloud; flush table bridge cloud; "
                + "table bridge cloud { chain c { type filter hook forward priority 0; \(rule) }; }")
    }

    /// Only the first node names the backend.
    fileprivate func startAuto() async throws {
        var token: [String] = []
        for node in nodes {
            node.options = DaemonOptions(backend: token.isEmpty ? .auto : nil, join: token, extra: ["--ip-masq"])
            try await node.bringUp()
            if token.isEmpty { token = try node.leasectl.must("token").lines }
        }
    }
}

/// Waits until both nodes route to each other through this device.
func waitRouted(_ one: Node, _ other: Node, over device: String) async throws {
    for (node, peer) in [(one, other), (other, one)] {
        try await waitUntil(
            "\(node.name) reaches \(peer.name) over \(device)",
            node.namespace.ip("route show \(peer.subnetEnv().subnet)")
        ) { $0.output.contains(" dev \(device) ") }
    }
}

extension PacketTap {
    /// The packets since the last call that show containers' addresses, as they are or in VXLAN.
    fileprivate func cleartext() -> [String] {
        take().filter { packet in
            let isVXLAN = packet.bytes[9] == 17 && Array(packet.bytes.dropFirst(22).prefix(2)) == [0x21, 0x18]
            return packet.target.hasPrefix("10.244.") || isVXLAN
        }.map { "\($0.source) > \($0.target)" }
    }
}

extension Integration {
    /// --backend auto and --direct-routing on one link. `WireGuardAutoTests` has the paths beyond it.
    @Suite(.serialized) struct AutoTests {
        @Test(arguments: [(true, "0"), (true, "1"), (false, "0")])
        func `connections outlast a plain route that fails and works again`(isAuto: Bool, reversePath: String)
            async throws
        {
            let lab = try Lab(nodes: 2)
            let (one, other) = (lab.nodes[0], lab.nodes[1])
            for node in lab.nodes {
                for device in ["all", "eth0"] {
                    try node.namespace.set("net/ipv4/conf/\(device)/rp_filter", to: reversePath)
                }
            }
            lab.configure { $0.extra = ["--direct-routing", "--ip-masq"] }
            if isAuto { try await lab.startAuto() } else { try await lab.nodes.bringUp() }
            let pods = try lab.nodes.map { try $0.addPod() }
            try await waitRouted(one, other, over: "eth0")
            var conversations: [Conversation] = []
            for (port, space) in zip(7_000..., [pods[0].namespace] + (isAuto ? [one.namespace] : [])) {
                conversations.append(try await Conversation(from: space, to: pods[1], port: port, folder: one.folder))
            }
            for (isCloud, device) in [(false, "eth0"), (true, "flannel.1"), (false, "eth0")] {
                try lab.checkSources(isCloud, of: "p-n2")
                try await waitRouted(one, other, over: device)
                for conversation in conversations { try await conversation.flow() }
                #expect(try lab.nodes.allSatisfy { try $0.subnetEnv().mtu == (isAuto ? 1_440 : 1_450) })
            }
        }

        @Test(arguments: [["--ip-masq"], []])
        func `masqueraded connections outlast a change of path, and no other network gains access`(flags: [String])
            async throws
        {
            let lab = try Lab(nodes: 2)
            let (one, other) = (lab.nodes[0], lab.nodes[1])
            func addContainer(on bridge: String, in network: String) throws -> Pod {
                let pod = Pod(namespace: try lab.addNamespace(bridge), address: "\(network).2")
                try one.namespace.ip(
                    "link add \(bridge) up type bridge", "addr add \(network).1/16 dev \(bridge)",
                    "link add v-\(bridge) up master \(bridge) type veth peer name eth0 netns \(pod.namespace)")
                try pod.namespace.ip(
                    "addr add \(pod.address)/16 dev eth0", "link set eth0 up", "route add default via \(network).1")
                return pod
            }
            let masqueraded = try addContainer(on: "docker0", in: "172.17.0")
            let routed = try addContainer(on: "br-routed", in: "172.18.0")
            try one.namespace.shell("iptables -t nat -A POSTROUTING -s 172.17.0.0/16 ! -o docker0 -j MASQUERADE")
            lab.configure {
                $0.backend = .auto
                $0.extra = flags
            }
            one.options.extra += ["--allow-from", "172.16.0.0/12"]
            try await lab.nodes.bringUp()
            let pod = try other.addPod()
            try await waitRouted(one, other, over: "eth0")
            #expect(try routed.ping(pod, limit: 1).succeeded == flags.contains("--ip-masq"))
            let talk = try await Conversation(from: masqueraded.namespace, to: pod, port: 7_000, folder: one.folder)
            for (isCloud, device) in [(false, "eth0"), (true, "flannel.1"), (false, "eth0")] {
                try lab.checkSources(isCloud, of: "p-n2")
                try await waitRouted(one, other, over: device)
                try await talk.flow()
            }
        }

        @Test(arguments: [false, true])
        func `a pair keeps its route through a restart, and no packet takes an untried route`(isCloud: Bool)
            async throws
        {
            let lab = try Lab(nodes: 2)
            try lab.checkSources(isCloud)
            try await lab.startAuto()
            let (node, pods) = (lab.nodes[1], try lab.nodes.map { try $0.addPod() })
            let stream = try lab.stream(from: pods[0], to: pods[1])
            try await waitRouted(lab.nodes[0], node, over: isCloud ? "flannel.1" : "eth0")
            try await waitUntil("the path is proven", node.leasectl.must("list", "-o", "wide").output) {
                $0.contains("LAN") && $0.contains("unencrypted") && $0.contains("host-gw") != isCloud
            }
            try node.leasectl.must("routes", "--diff")
            try node.stop()
            try node.leasectl.must("routes", "--diff")
            try await node.bringUp()
            try await stream.finishWithoutLoss()
            #expect(try node.leasectl.status().dataplane.changes == 0)
            try await waitUntil("doctor finds nothing", node.doctor()) { $0.findings.isEmpty }
        }

        @Test func `a VXLAN cluster turns to auto node by node, and only joiners inherit it`() async throws {
            let lab = try await Lab.cluster(nodes: 3)
            let pods = try lab.nodes.map { try $0.addPod() }
            let streams = try [(0, 1), (1, 2)].map { try lab.stream(from: pods[$0], to: pods[$1]) }
            for node in lab.nodes {
                node.options.backend = node.index < 3 ? .auto : nil
                try await node.restart()
            }
            let joiner = try lab.addNode()
            joiner.options.backend = nil
            joiner.options.join = [lab.nodes[0].address]
            try await joiner.bringUp()
            for node in [lab.nodes[1], joiner] { try await waitRouted(lab.nodes[0], node, over: "eth0") }
            try await waitRouted(lab.nodes[0], lab.nodes[2], over: "flannel.1")
            for stream in streams { try await stream.finishWithoutLoss() }
            #expect(try lab.nodes[2].subnetEnv().mtu == 1_450)
            #expect(try joiner.leasectl.must("status").output.contains("1 peer without auto: unencrypted"))
            // The flag holds only while it is given, because the cluster keeps its mark.
            for (backend, device, mtu) in [(Backend.vxlan, "flannel.1", 1_450), (nil, "eth0", 1_440)] {
                try await joiner.restart(naming: backend)
                try await waitRouted(lab.nodes[0], joiner, over: device)
                #expect(try joiner.subnetEnv().mtu == mtu)
            }
        }

        @Test func `--no-plain-routes at one end keeps the pair in VXLAN`() async throws {
            let lab = try Lab(nodes: 3)
            try await lab.startAuto()
            let pods = try lab.nodes.map { try $0.addPod() }
            try await waitRouted(lab.nodes[0], lab.nodes[2], over: "eth0")
            lab.nodes[2].options.extra.append("--no-plain-routes")
            try await lab.nodes[2].restart()
            try await waitRouted(lab.nodes[0], lab.nodes[2], over: "flannel.1")
            try await waitRouted(lab.nodes[0], lab.nodes[1], over: "eth0")
            try await Conversation(from: pods[0].namespace, to: pods[2], port: 7_000, folder: lab.folder).flow()
            #expect(try !lab.nodes[2].namespace.ip("route show proto 70").output.contains("eth0"))

            // A neighbour whose feltd is stopped keeps its plain route, so the pair does until it runs again.
            try lab.nodes[0].stop()
            lab.nodes[1].options.extra.append("--no-plain-routes")
            try await lab.nodes[1].restart()
            try await waitRouted(lab.nodes[0], lab.nodes[1], over: "eth0")
            try await Conversation(from: pods[0].namespace, to: pods[1], port: 7_001, folder: lab.folder).flow()
            try await lab.nodes[0].bringUp()
            try await waitRouted(lab.nodes[0], lab.nodes[1], over: "flannel.1")
        }

        @Test func `a public name without a usable address stops nothing, and status and doctor say so`() async throws {
            let lab = try Lab(nodes: 1)
            let node = lab.nodes[0]
            node.options.extra = ["--public-ip", "nowhere.invalid"]
            let hosts = "\(lab.folder)/hosts"
            try node.namespace.shell("echo 127.0.1.1 nowhere.invalid >\(hosts)")
            node.wrapper = ["unshare", "--mount", "sh", "-c", "mount --bind \(hosts) /etc/hosts && exec \"$@\"", "-"]
            try await node.bringUp()
            for command in ["status", "doctor"] {
                try await waitUntil("\(command) names it", node.leasectl.run(command).output) {
                    $0.contains("nowhere.invalid has no address")
                }
            }
        }

        @Test func `doctor finds the filter that drops the replies to an observer`() async throws {
            let lab = try Lab(nodes: 2)
            lab.configure { $0.backend = .auto }
            lab.nodes[1].options.extra = ["--observer"]
            try lab.nodes[1].namespace.shell("sysctl -w net.ipv4.conf.all.rp_filter=1 net.ipv4.conf.eth0.rp_filter=1")
            try await lab.nodes.bringUp()
            try lab.nodes[0].addPod()
            try await waitUntil("doctor names the filter", lab.nodes[1].doctor()) { $0.finding("rp-filter") != nil }
        }

        @Test func `no cleartext reaches the router, with or without WireGuard, also at boot`() async throws {
            let lab = try Lab(nodes: 2)
            let node = lab.nodes[0]
            try lab.moveBehindRouter(lab.nodes[1])
            let tap = try PacketTap(in: lab.fabric)
            try await lab.startAuto()
            let pods = try lab.nodes.map { try $0.addPod() }
            if try KernelState.hasDevice("flannel-wg", in: node.namespace) {
                try await waitUntil("the pods reach each other", lab.pingMatrix()) { $0.isEmpty }
            } else {
                try await waitUntil("status names the cause", node.leasectl.run("status")) {
                    $0.status == .exited(5) && $0.output.contains("modprobe wireguard")
                }
                #expect(try !pods[0].ping(pods[1], limit: 1).succeeded)
            }
            try node.stop(SIGKILL)
            try node.namespace.shell("nft flush ruleset; ip route flush proto 70; nft -f \(node.stateFolder)/boot.nft")
            let flood = try BackgroundProcess(
                pods[0].namespace.inside(["ping", "-q", "-i", "0.002", "-w", "60", pods[1].address]),
                log: "\(node.folder)/flood")
            #expect(try !pods[0].ping(pods[1], limit: 1).succeeded)
            try await node.bringUp()
            #expect(flood.status == nil && tap.cleartext() == [])

            try node.stop()
            try node.leasectl.must("cleanup")
            try await waitUntil("the capture shows what Felt held back", tap.cleartext()) { !$0.isEmpty }
        }
    }

    @Suite(.serialized) struct UntrackedTunnelTests {
        /// Pings between the pods, and returns the second machine's entries for the tunnel.
        private func trackedFlows(_ lab: Lab, _ pods: [Pod]) throws -> Int {
            try lab.nodes[1].namespace.run("conntrack", "-F")
            guard try pods[0].ping(pods[1], limit: 1).succeeded else { throw LabError("the pod does not answer") }
            return try lab.nodes[1].namespace.run("conntrack", "-L").lines.count { $0.contains("dport=8472") }
        }

        @Test func `the tunnel is tracked only behind a firewall that would drop it otherwise`() async throws {
            let lab = try await Lab.cluster(nodes: 2) { $0.extra = ["--ip-masq"] }
            let (space, pods) = (lab.nodes[1].namespace, try lab.nodes.map { try $0.addPod() })
            let base = """
                table inet own { chain i { type filter hook input priority 0; ct state invalid drop; \
                tcp dport 22 ct state new accept; }; chain o { type filter hook output priority 0; }; }
                """
            for rule in [
                "nft add rule inet own i ct state untracked drop",
                "nft add rule inet own o 'ct state != { new, established } drop'",
                "nft 'add rule inet own i udp dport 8472 ct state new accept; add rule inet own i udp dport 8472 drop'",
                "iptables -A OUTPUT -m conntrack --ctstate INVALID,UNTRACKED -j DROP",
                "iptables -t mangle -A PREROUTING -m state --state UNTRACKED -j DROP",
                "iptables -t nat -A OUTPUT -d 192.168.50.99 -j DNAT --to 192.168.50.1",
                "nft 'add map inet own m { typeof ct state : verdict; elements = { untracked : drop }; }; "
                    + "add rule inet own i ct state vmap @m'",
                "nft 'add table ip felting; add chain ip felting c; add rule ip felting c ct state untracked drop'",
                "nft 'add chain inet own n { type nat hook output priority 0; }'; sleep 2; "
                    + "nft add rule inet own n ip daddr 192.168.50.99 dnat ip to 192.168.50.1",
                "iptables-legacy -A INPUT -m state --state UNTRACKED -j DROP",
            ] {
                try space.run("nft", "flush ruleset; \(base)")
                try await waitUntil("the rules are back", space.run("nft", "list ruleset")) {
                    $0.output.contains("notrack")
                }
                try await waitUntil("the tunnel is untracked", trackedFlows(lab, pods)) { $0 == 0 }
                try space.shell(rule)
                try await waitUntil("packets pass `\(rule)`", trackedFlows(lab, pods)) { $0 > 0 }
            }
        }
    }
}

@Suite(.serialized, .timeLimit(.minutes(15)), LabScope(), .needs(.wireGuard)) struct WireGuardAutoTests {
    @Test func `a machine that leaves the link encrypts from then on, and keeps its connections`() async throws {
        let lab = try Lab(nodes: 2)
        let (one, other) = (lab.nodes[0], lab.nodes[1])
        try await lab.startAuto()
        let pods = try lab.nodes.map { try $0.addPod() }
        try await waitRouted(one, other, over: "eth0")
        let conversation = try await Conversation(from: pods[0].namespace, to: pods[1], port: 7_000, folder: one.folder)
        try await conversation.flow()
        try lab.moveBehindRouter(other)
        try await waitRouted(one, other, over: "flannel-wg")
        let tap = try PacketTap(in: lab.fabric)
        try await conversation.flow()
        try one.namespace.ip("link del flannel-wg")
        try await conversation.flow()
        #expect(tap.cleartext() == [])
        try lab.heal()
        try other.namespace.ip(
            "addr flush dev eth0", "addr add \(other.address)/24 dev eth0", "route add default via 192.168.50.254")
        try await waitRouted(one, other, over: "eth0")
        try await conversation.flow()
    }

    @Test func `a feltd that can open no file for a minute changes no route`() async throws {
        let lab = try Lab(nodes: 2)
        let (node, peer) = (lab.nodes[0], lab.nodes[1])
        try await lab.startAuto()
        let pods = try lab.nodes.map { try $0.addPod() }
        try await waitRouted(node, peer, over: "eth0")
        try await node.waitForHealthyFleet(of: 2)
        let stream = try lab.stream(from: pods[0], to: pods[1], interval: "0.5")
        let monitor = try await KernelMonitor(on: node)
        let pid = try #require(node.daemon).pid
        let (prlimit, open) = (["prlimit", "--pid", "\(pid)"], folderNames("/proc/\(pid)/fd"))
        let limit = try Command.mustRun(prlimit + ["--nofile", "--output=SOFT", "--noheadings"]).lines[0]
        // The lowest free number, as when all files are in use. A lower limit would also make poll(2) fail.
        let lowest = (0..<open.count).first { !open.contains("\($0)") } ?? open.count
        try Command.mustRun(prlimit + ["--nofile=\(lowest):"])
        // Two audits.
        try await Task.sleep(for: .seconds(65))
        try Command.mustRun(prlimit + ["--nofile=\(limit):"])
        try await stream.finishWithoutLoss()
        let changes = try await monitor.changes().filter { $0.contains("proto 70") }
        #expect(changes == [])
        try await node.waitForHealthyFleet(of: 2)
    }

    @Test func `required encryption overrides auto on the same link`() async throws {
        let lab = try Lab(nodes: 2)
        lab.configure { $0.backend = .auto }
        lab.nodes[1].options.extra = ["--require-encryption"]
        let tap = try PacketTap(in: lab.fabric)
        try await lab.nodes.bringUp()
        for node in lab.nodes { try node.addPod() }
        try await waitUntil("the pods reach each other", lab.pingMatrix()) { $0.isEmpty }
        #expect(tap.cleartext() == [])
    }

    @Test func `a pair that disagrees about its netmask ends up encrypted, and stays so through a restart`()
        async throws
    {
        let lab = try Lab(nodes: 2)
        let (one, other) = (lab.nodes[0], lab.nodes[1])
        try other.namespace.ip(
            "addr flush dev eth0", "addr add \(other.address)/32 dev eth0", "route add default dev eth0")
        try await lab.startAuto()
        let pods = try lab.nodes.map { try $0.addPod() }
        try await waitRouted(one, other, over: "flannel-wg")
        try await waitUntil("the pods reach each other", lab.pingMatrix()) { $0.isEmpty }
        let stream = try lab.stream(from: pods[0], to: pods[1])
        try await one.restart()
        try await stream.finishWithoutLoss()
    }
}
