internal import Addressing
internal import Problems
import Testing

extension Integration {
    /// Rules that nft, ipset and other firewalls put into iptables' tables.
    @Suite(.serialized) struct OtherToolsRuleTests {
        /// Docker 28's chains, for a network on a bridge.
        private static func docker(on bridge: String) -> String {
            """
            iptables -F; iptables -X; iptables -P FORWARD DROP; iptables -N DOCKER-USER; iptables -N DOCKER-FORWARD
            iptables -A FORWARD -j DOCKER-USER; iptables -A FORWARD -j DOCKER-FORWARD
            iptables -A DOCKER-FORWARD -i \(bridge) -j ACCEPT
            iptables -A DOCKER-FORWARD ! -i \(bridge) -o \(bridge) -j DROP
            """
        }

        @Test func `the kernel decides about a rule that iptables-save prints incompletely`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            let (pod, other) = (try node.addPod(), try lab.nodes[1].addPod())
            let (host, banned) = (try lab.addHost("host"), try lab.addHost("banned", address: "192.168.50.201"))
            let publish = "ip daddr \(node.address) udp dport \(Mailbox.port) dnat to \(pod.address)"
            try node.namespace.run(
                "nft", "table ip ports { chain p { type nat hook prerouting priority -100; \(publish); }; }")
            let boxes = [try await lab.mailbox(in: pod.namespace)]
            let letters = [
                host.letter("host", to: node.address), banned.letter("banned", to: node.address),
                other.namespace.letter("member", to: pod.address),
            ]
            func expect(_ open: Set<String>, after commands: String) async throws {
                try node.namespace.run("sh", "-euc", commands)
                try await node.waitForRest()
                #expect(try await Mailbox.deliver(letters, to: boxes, awaiting: open) == open, "\(commands)")
                try await waitUntil("status passes", node.leasectl.run("status")) { $0.succeeded }
            }
            let rules = [
                "ip saddr @banned drop", "ip saddr 192.168.50.201-192.168.50.209 drop",
                "ip saddr vmap { 192.168.50.201 : drop }", "ip saddr != 192.168.50.200 ip saddr != 10.0.0.0/8 drop",
            ]
            try node.namespace.run(
                "nft", "table ip filter { set banned { type ipv4_addr; elements = { 192.168.50.201 }; }; }")
            for rule in rules {
                let added = ["udp dport { 25, 465 } drop", rule].map { "nft 'add rule ip filter FORWARD \($0)'" }
                let commands = ([Self.docker(on: "docker0")] + added).joined(separator: "\n")
                try await expect(["host", "member"], after: commands)
                #expect(try !node.leasectl.run("status").output.contains("cannot copy"))
            }

            try await expect(
                ["member"], after: Self.docker(on: "cni0") + "\nnft add rule ip filter FORWARD \(rules[0])")
            #expect(try node.leasectl.run("status").output.contains("`\(rules[0])` in ip filter FORWARD"))
            try await lab.nodes[1].expectProblems([.ruleSkipped], on: node)

            // iptables-save warns of this chain, and prints the rest.
            let chain = "nft 'add chain ip filter input { type filter hook input priority 0; }'"
            try await expect(["host", "banned", "member"], after: Self.docker(on: "docker0") + "\n" + chain)
        }

        @Test(arguments: [false, true])
        func `kube-proxy refuses a pod's call to a Service without endpoints`(hasDocker: Bool) async throws {
            let lab = try Lab(nodes: 2)
            let node = lab.nodes[0]
            node.options.extra = ["--cni-conf", "\(node.folder)/net.d/10-felt.conflist"]
            try await lab.joinByToken(.vxlan, flags: ["--ip-masq"])
            let (pod, host) = (node.pods[0], Pod(namespace: try lab.addHost("host"), address: "192.168.50.200"))
            let kubeProxy = """
                iptables -N KUBE-SERVICES; iptables -N KUBE-FORWARD
                iptables -I FORWARD -m conntrack --ctstate NEW -j KUBE-SERVICES; iptables -I FORWARD -j KUBE-FORWARD
                iptables -A KUBE-FORWARD -m conntrack --ctstate INVALID -j DROP
                iptables -A KUBE-SERVICES -d 10.96.0.9 -p tcp -j REJECT
                iptables -N NETAVARK_FORWARD; iptables -I FORWARD -j NETAVARK_FORWARD
                iptables -A NETAVARK_FORWARD -d 10.88.0.0/16 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
                iptables -A NETAVARK_FORWARD -s 10.88.0.0/16 -j ACCEPT; iptables -A FORWARD -d 198.51.100.7 -j REJECT
                """
            try node.namespace.run("sh", "-euc", (hasDocker ? Self.docker(on: "docker0") : "") + "\n" + kubeProxy)
            try await node.waitForRest()

            let router = try PacketTap(in: lab.fabric)
            let call = try pod.call(Pod(namespace: lab.fabric, address: "10.96.0.9"))
            #expect(call.errors.contains("Connection refused"), "\(call)")
            #expect(!router.take().contains { $0.target == "10.96.0.9" })
            let server = try host.answerCallers(log: "\(lab.folder)/calls")
            defer { withExtendedLifetime(server) {} }
            try await pod.namespace.expectAnswer([node.address], from: host.address, 7_000)
            try await pod.exchanges(with: lab.nodes[1].pods[0])

            // Docker changes the policy when it starts, and feltd may follow only later.
            try node.whilePaused {
                try node.namespace.run("iptables", "-P", "FORWARD", "DROP")
                #expect(try pod.call(host).lines == [node.address])
            }
            // An owner's rule for the LAN does not apply to members' own addresses.
            try node.namespace.shell("iptables -I FORWARD -i cni0 -d 192.168.0.0/16 -j REJECT")
            try await node.waitForRest()
            try await pod.namespace.reaches(lab.nodes[1].address)
            #expect(try pod.call(host).errors.contains("Connection refused"))
        }

        @Test func `beside kube-proxy, Calico keeps its last place, and lets no pod past the owner's block`()
            async throws
        {
            let lab = try Lab(nodes: 1)
            let node = lab.nodes[0]
            node.options.extra = ["--cni-conf", "\(node.folder)/net.d/10-felt.conflist", "--ip-masq"]
            try await node.bringUp()
            let (pod, host) = (try node.addPod(), Pod(namespace: try lab.addHost("host"), address: "192.168.50.200"))
            let server = try host.answerCallers(log: "\(lab.folder)/calls")
            defer { withExtendedLifetime(server) {} }
            try node.namespace.shell(
                """
                iptables -N KUBE-SERVICES; iptables -I FORWARD -m conntrack --ctstate NEW -j KUBE-SERVICES
                iptables -N KUBE-FORWARD; iptables -I FORWARD -j KUBE-FORWARD
                iptables -A KUBE-FORWARD -m conntrack --ctstate INVALID -j DROP
                iptables -N cali-FORWARD; iptables -A cali-FORWARD -j MARK --set-xmark 0x10000/0x10000
                iptables -I FORWARD -m comment --comment cali:first -j cali-FORWARD
                """)
            try await node.waitForRest()
            try node.namespace.shell(
                "iptables -A FORWARD -m comment --comment cali:last -m mark --mark 0x10000/0x10000 -j ACCEPT")
            try await node.waitForRest()
            #expect(try node.namespace.shell("iptables -S FORWARD | tail -n 1").output.contains("cali:last"))
            try await pod.namespace.expectAnswer([node.address], from: host.address, 7_000)

            try node.namespace.shell("iptables -A FORWARD -d \(host.address) -j REJECT")
            try await waitUntil("the block holds", pod.call(host).errors) { $0.contains("Connection refused") }
        }

        @Test func `with --ip-masq and a policy to drop, Calico keeps its last place`() async throws {
            let lab = try Lab(nodes: 1)
            let node = lab.nodes[0]
            node.options.extra = ["--ip-masq"]
            try node.namespace.shell(
                """
                iptables -P FORWARD DROP; iptables -N cali-FORWARD
                iptables -I FORWARD -m comment --comment cali:first -j cali-FORWARD
                """)
            try await node.bringUp()
            let (pod, host) = (try node.addPod(), Pod(namespace: try lab.addHost("host"), address: "192.168.50.200"))
            let server = try host.answerCallers(log: "\(lab.folder)/calls")
            defer { withExtendedLifetime(server) {} }
            try node.namespace.shell(
                "iptables -A FORWARD -m comment --comment cali:last -m mark --mark 0x10000/0x10000 -j ACCEPT")
            try await node.waitForRest()
            #expect(try node.namespace.shell("iptables -S FORWARD | tail -n 1").output.contains("cali:last"))
            try await pod.namespace.expectAnswer([node.address], from: host.address, 7_000)

            try node.namespace.shell("iptables -A FORWARD -d \(host.address) -j REJECT")
            try await waitUntil("the block holds", pod.call(host).errors) { $0.contains("Connection refused") }
        }

        @Test func `DOCKER-USER loads alone, whatever rules follow Docker's`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (node, pod, other) = (lab.nodes[0], try lab.nodes[0].addPod(), try lab.nodes[1].addPod())
            let empty = try lab.addNamespace("empty")
            for rule in ["-p udp -j LOG", "-s 192.0.2.9 -j DROP", "-i flannel.1 -p udp --dport 9 -j DROP"] {
                try node.namespace.run("sh", "-euc", Self.docker(on: "cni0") + "\niptables -A FORWARD \(rule)")
                try await node.waitForRest()
                #expect(try other.ping(pod).succeeded)
                let saved = try node.namespace.run("iptables", "-S", "DOCKER-USER").output
                try empty.run("sh", "-euc", #"printf '*filter\n%sCOMMIT\n' "$0" | iptables-restore"#, saved)
            }
        }

        @Test func `a fix stays right after the rules have changed, and changes nothing once its rule is gone`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            let (pod, other) = (try node.addPod(), try lab.nodes[1].addPod())
            let listener = try pod.answerCallers(log: "\(lab.folder)/callers")
            defer { withExtendedLifetime(listener) {} }
            let boxes = [try await lab.mailbox(in: pod.namespace)]
            let letters = [other.namespace.letter("closed", to: pod.address)]
            let table = "nft 'table inet mine { chain f { type filter hook forward priority 5; }; }'"
            let walls = [
                // iptables lists both rules as `-j DROP`.
                (
                    "iptables -N DOCKER-USER; iptables -A FORWARD -j DOCKER-USER", "iptables -A DOCKER-USER -j DROP",
                    "nft insert rule ip filter DOCKER-USER ip protocol { udp, sctp } drop", "iptables -F DOCKER-USER"
                ),
                (
                    "iptables -P FORWARD DROP; iptables -A FORWARD -s 192.0.2.9 -j DROP",
                    "iptables -A FORWARD -i flannel.1 -m comment --comment \"it's \\$HOME\" -j REJECT",
                    "iptables -I FORWARD -d \(pod.address) -p udp --dport \(Mailbox.port) -j DROP", "iptables -F"
                ),
                (
                    table, "nft add rule inet mine f iifname flannel.1 counter drop",
                    "nft insert rule inet mine f udp dport \(Mailbox.port) iifname flannel.1 counter drop",
                    "nft flush chain inet mine f"
                ),
            ]
            for (start, wall, narrow, flush) in walls {
                try node.namespace.run("sh", "-euc", "\(start); \(wall)")
                try await node.waitForRest()
                let fix = try lab.administrator.find("forward-drop", isAlone: true).fix
                // As in a boot script: feltd's rules are gone, and the owner has added one.
                try node.whilePaused { try node.namespace.run("sh", "-euc", "\(flush); \(wall); \(narrow); \(fix)") }
                try await waitUntil("TCP passes", other.call(pod)) { !$0.lines.isEmpty }
                #expect(try await Mailbox.deliver(letters, to: boxes, awaiting: []) == [], "\(fix)")

                try node.whilePaused {
                    try node.namespace.run("sh", "-euc", flush)
                    let before = try node.namespace.shell("nft -s list ruleset").output
                    _ = try node.namespace.attempt(["sh", "-c", fix])
                    #expect(try node.namespace.shell("nft -s list ruleset").output == before)
                }
            }
        }

        @Test func `doctor notes a way out that is dead, and no rule that stops nothing`() async throws {
            let lab = try await Lab.cluster(nodes: 2) { $0.extra = ["--no-runtime-rules"] }
            let node = lab.nodes[0]
            try node.addPod()
            try node.namespace.ip("route replace default via 192.168.50.254")
            let cases = [
                ("true", "is not masqueraded"),
                ("iptables -t nat -A POSTROUTING -o eth0 -j MASQUERADE", nil),
                ("iptables -A FORWARD -o virbr0 -j REJECT; iptables -A FORWARD -d 100.64.0.0/10 -j DROP", nil),
                ("iptables -A FORWARD -o eth0 -j DROP", "is dropped by the rule"),
                ("iptables -F; iptables-legacy -A FORWARD -o eth0 -j DROP", "is dropped on this machine"),
            ]
            for (commands, words) in cases {
                try node.namespace.run("sh", "-euc", commands)
                let doctor = try node.leasectl.run("doctor")
                #expect(doctor.succeeded, "\(doctor)")
                #expect(doctor.output.contains(words ?? "packet") == (words != nil), "\(doctor)")
            }
        }
    }
}
