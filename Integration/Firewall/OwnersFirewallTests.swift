internal import Addressing
import Testing

extension Integration {
    /// The owner's rules in iptables, beside containers and a peer.
    @Suite(.serialized) struct OwnersFirewallTests {
        /// Docker 28's chains, for a network on the bridge.
        private static let docker = """
            -N DOCKER-USER; -N DOCKER-FORWARD; -A FORWARD -j DOCKER-USER; -A FORWARD -j DOCKER-FORWARD; \
            -A DOCKER-FORWARD -o cni0 -m conntrack --ctstate DNAT -j ACCEPT; -A DOCKER-FORWARD -i cni0 -j ACCEPT; \
            -A DOCKER-FORWARD ! -i cni0 -o cni0 -j DROP
            """

        /// The arguments of iptables, and the ways that they close.
        private static let cases: [(rules: String, closed: Set<String>)] = [
            ("-A FORWARD -s 192.168.50.200 -j REJECT", ["published"]),
            ("-A FORWARD -o eth1 -j REJECT; -A FORWARD -j REJECT", ["LAN"]),
            ("-N bans; -A bans -s 192.168.50.0/24 -j DROP; -I FORWARD -j bans", ["published", "allowed"]),
            ("-N wall; -A wall -o eth1 -j DROP; -A wall -j LOG; -A wall -j DROP; -A FORWARD -j wall", ["LAN"]),
            ("-A FORWARD -j DROP; -A FORWARD -p tcp -j ACCEPT", []),
            (
                "-A FORWARD -j REJECT; -A FORWARD -s 192.168.50.200 -j DROP; -A FORWARD -o cni0 -p tcp -j DROP",
                ["published"]
            ),
            (
                "-A FORWARD -p udp -j DROP; -A FORWARD -o cni0 -s 10.244.0.0/16 -j DROP",
                ["published", "allowed", "LAN", "in"]
            ),
            ("-t raw -A PREROUTING -s 192.168.50.0/24 -d 10.0.0.0/8 -j DROP", ["allowed"]),
            (
                "\(docker); -A FORWARD -s 192.168.50.0/24 -d 10.0.0.0/8 -m conntrack ! --ctstate DNAT -j DROP",
                ["allowed"]
            ),
            ("\(docker); -A DOCKER-USER -o eth1 -j DROP; -I FORWARD -s 10.0.0.0/8 -d 10.0.0.0/8 -j DROP", ["LAN"]),
            // `ufw route deny` wins between members, although Docker accepts the container's packets before it.
            (
                "\(docker); -N ufw-before-forward; -N ufw-user-forward; -A FORWARD -j ufw-before-forward; "
                    + "-A ufw-before-forward -j ufw-user-forward; -A ufw-user-forward -i cni0 -d 10.0.0.0/8 -j DROP; "
                    + "-A FORWARD -p tcp -d 10.244.0.0/16 -j DROP",
                ["out"]
            ),
        ]

        @Test(arguments: [(Backend.vxlan, "nft"), (.hostGateway, "legacy")])
        func `the owner decides about outsiders, and cuts the overlay only by naming it`(
            backend: Backend, variant: String
        )
            async throws
        {
            let lab = try Lab(nodes: 2)
            let (node, peer) = (lab.nodes[0], lab.nodes[1])
            lab.configure { $0.backend = backend }
            // The block includes the peer's own address.
            node.options.extra = ["--ip-masq", "--allow-from", "192.168.50.0/24"]
            node.options.environment["PATH"] = "\(node.folder):/usr/sbin:/usr/bin"
            for name in ["save", "restore"] {
                try node.namespace.run(
                    "ln", "-s", "/usr/sbin/iptables-\(variant)-\(name)", "\(node.folder)/iptables-\(name)")
            }
            try await lab.nodes.bringUp()
            try await lab.waitConverged(backend: backend)
            let (pod, other) = (try node.addPod(), try peer.addPod())
            let (host, behind) = (try lab.addHost("host"), try lab.addNamespace("behind"))
            let allowed = try lab.addHost("allowed", address: "192.168.50.201")
            try allowed.ip("route add 10.244.0.0/16 via \(node.address)")
            try lab.connectSecondLAN(behind, to: node)
            let publish = "ip daddr \(node.address) udp dport \(Mailbox.port) dnat to \(pod.address)"
            try node.namespace.run(
                "nft", "table ip ports { chain p { type nat hook prerouting priority -100; \(publish); }; }")
            var boxes: [Mailbox] = []
            for space in [pod.namespace, other.namespace, behind] { boxes.append(try await lab.mailbox(in: space)) }
            let letters = [
                host.letter("published", to: node.address), allowed.letter("allowed", to: pod.address),
                pod.namespace.letter("LAN", to: Lab.secondLANHost), pod.namespace.letter("out", to: other.address),
                other.namespace.letter("in", to: pod.address),
                peer.namespace.letter("member", to: pod.address, from: peer.address),
            ]
            func saved() throws -> [String] {
                try node.namespace.run("iptables-\(variant)-save").lines.filter { $0.hasPrefix("-A") }
            }

            for (rules, closed) in Self.cases {
                let script = "-F; -X; -t raw -F; -P FORWARD DROP; \(rules)".split(separator: "; ")
                try node.namespace.run(
                    "sh", "-euc", script.map { "iptables-\(variant) -w \($0)" }.joined(separator: "; "))
                // iptables-legacy sends no notification.
                if variant == "legacy" { try await node.restart() }
                let open = Set(letters.map(\.text)).subtracting(closed)
                // Until feltd has followed, a packet may pass that its rules will stop, or the other way round.
                var arrived = try await Mailbox.deliver(letters, to: boxes, awaiting: open)
                for _ in 0..<20 where arrived != open {
                    try await Task.sleep(for: .milliseconds(500))
                    arrived = try await Mailbox.deliver(letters, to: boxes, awaiting: open)
                }
                #expect(arrived == open, "\(rules)")
            }
            if variant == "nft" { try await node.waitForRest() }
            try node.stop()
            let owners = try saved().filter { !$0.contains("felt-") }
            #expect(try node.leasectl.run(["cleanup"], environment: node.options.environment).succeeded)
            #expect(try saved() == owners)
            #expect(try !node.namespace.run("iptables-\(variant)-save").output.contains("felt-"))
        }

        @Test func `a fix leaves the owner's narrower rules in force`() async throws {
            // Otherwise feltd would accept the packets.
            let lab = try await Lab.cluster(nodes: 2) { $0.extra = ["--no-runtime-rules"] }
            let node = lab.nodes[0]
            let (pod, other) = (try node.addPod(), try lab.nodes[1].addPod())
            let boxes = [try await lab.mailbox(in: pod.namespace), try await lab.mailbox(in: other.namespace)]
            let letters = [
                other.namespace.letter("in", to: pod.address), pod.namespace.letter("out", to: other.address),
            ]
            let table = "table inet mine { chain f { type filter hook forward priority 5;"
            let narrow = "ip daddr \(pod.address) udp dport \(Mailbox.port) counter drop;"
            let forward = "FORWARD -d \(pod.address) -p udp --dport \(Mailbox.port) -j DROP"
            var walls = [
                ("nft '\(table) policy drop; \(narrow) }; }'", "nft delete table inet mine"),
                ("nft '\(table) \(narrow) counter reject; }; }'", "nft delete table inet mine"),
                ("nft '\(table) policy drop; \(narrow) return; }; }'", "nft delete table inet mine"),
            ]
            for program in ["iptables", "iptables-legacy"] {
                let undo = "\(program) -F; \(program) -P FORWARD ACCEPT"
                walls += ["-P FORWARD DROP", "-A FORWARD -j REJECT"].map {
                    ("\(program) -A \(forward); \(program) \($0)", undo)
                }
            }
            for (wall, undo) in walls {
                try node.namespace.run("sh", "-euc", wall)
                try await lab.administrator.fix("forward-drop")
                #expect(try await Mailbox.deliver(letters, to: boxes, awaiting: ["out"]) == ["out"], "\(wall)")
                try node.namespace.run("sh", "-euc", undo)
            }
            #expect(try await Mailbox.deliver(letters, to: boxes, awaiting: ["in", "out"]) == ["in", "out"])
        }

        @Test func `a fix for a rule against UDP leaves later rules for TCP in force`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            let (pod, other) = (try node.addPod(), try lab.nodes[1].addPod())
            let box = try await lab.mailbox(in: pod.namespace)
            let listener = try pod.answerCallers(log: "\(lab.folder)/callers")
            defer { withExtendedLifetime(listener) {} }
            let chain = "type filter hook forward priority 5; meta l4proto udp drop; tcp dport 7000 drop;"
            var walls = [("nft 'table inet mine { chain f { \(chain) }; }'", "nft delete table inet mine")]
            for program in ["iptables -t mangle", "iptables-legacy -t mangle"] {
                let rules = ["udp", "tcp --dport 7000"].map { "\(program) -A FORWARD -p \($0) -j DROP" }
                walls.append((rules.joined(separator: "; "), "\(program) -F"))
            }
            for (wall, undo) in walls {
                try await waitUntil("TCP passes without rules", other.call(pod)) { !$0.lines.isEmpty }
                try node.namespace.run("sh", "-euc", wall)
                try await lab.administrator.carryOut(lab.administrator.find("forward-drop").fix)
                let letter = other.namespace.letter("in", to: pod.address)
                #expect(try await Mailbox.deliver([letter], to: [box], awaiting: ["in"]) == ["in"], "\(wall)")
                #expect(try other.call(pod).lines.isEmpty, "\(wall)")
                try node.namespace.run("sh", "-euc", undo)
            }
        }

        @Test func `a listener of an unrelated namespace with a container's address excuses no rule`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            let pod = try node.addPod()
            _ = try lab.nodes[1].addPod()
            let nested = try lab.addNamespace("nested")
            try nested.ip("link set lo up", "addr add \(pod.address)/32 dev lo")
            let box = try await lab.mailbox(in: nested)
            defer { withExtendedLifetime(box) {} }
            try node.namespace.run("sh", "-euc", "iptables -t mangle -A FORWARD -i flannel.1 -p tcp -j DROP")
            try lab.administrator.find("forward-drop", saying: ["tcp"], isAlone: true)
        }

        @Test func `doctor names the owner's rule, also if a packet ends in its copy`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            let (pod, other) = (try node.addPod(), try lab.nodes[1].addPod())
            let rules = "\(Self.docker); -N MINE; -A MINE -i flannel.1 -j DROP; -A FORWARD -j MINE".split(
                separator: "; ")
            try node.namespace.run("sh", "-euc", rules.map { "iptables \($0)" }.joined(separator: "; "))
            try await waitUntil("feltd has followed", node.namespace.run("iptables-save").output) {
                $0.contains("copy of MINE")
            }
            #expect(try !other.ping(pod, limit: 1).succeeded)
            try lab.administrator.find("forward-drop", of: "ip filter MINE", saying: ["flannel.1"], isAlone: true)
            try await lab.administrator.fix("forward-drop")

            try node.namespace.run("sh", "-euc", "iptables -F MINE; iptables -A MINE -i flannel.1 -p tcp -j DROP")
            try await node.waitForRest()
            try await lab.administrator.fix("forward-drop", of: "ip filter MINE", saying: ["tcp"], isAlone: true)
        }
    }
}
