internal import Addressing
internal import ControlAPI
internal import Glibc
import Testing

extension Integration {
    /// feltd tests the paths itself. What it and the tools say is compared with TCP between containers.
    @Suite(.serialized) struct DoctorVerdictTests {
        /// Whether a megabyte gets from the container of one node to that of another.
        private func transfers(from node: Node, to peer: Node) throws -> Bool {
            let target = peer.pods[0]
            let server = try BackgroundProcess(
                target.namespace.inside([
                    "socat", "-T", "5", "TCP-LISTEN:7001,reuseaddr", "SYSTEM:head -c 1000000 | wc -c",
                ]),
                log: "\(peer.folder)/server")
            defer { _ = try? server.stop(SIGKILL) }
            _ = try target.namespace.attempt([
                "timeout", "10", "sh", "-c", "until ss -ltn | grep -q :7001; do sleep 0.05; done",
            ])
            let client =
                "head -c 1000000 /dev/zero | timeout 5 socat -t 5 - TCP:\(target.address):7001,connect-timeout=1"
            return try node.pods[0].namespace.attempt(["sh", "-c", client + ",shut-none"]).output.contains("1000000")
        }

        @discardableResult
        private func waitPath(from node: Node, to peer: Node, _ isRight: (PathInfo) -> Bool) async throws -> PathInfo {
            var path: PathInfo?
            try await waitUntil("\(node.name) has the expected path to \(peer.name)") {
                let members: [MemberInfo] = try node.leasectl.decode(["members"])
                path = members.first { $0.node == peer.name }?.path
                return path.map(isRight) == true ? nil : "\(members)"
            }
            return try #require(path)
        }

        /// Two nodes with a container each. `prepare` runs before they start.
        private func pair(
            _ backend: Backend = .vxlan, prepare: (Lab) throws -> Void = { _ in }
        ) async throws -> (Lab, Node, Node) {
            let lab = try Lab(nodes: 2)
            lab.configure { $0.backend = backend }
            try prepare(lab)
            try await lab.nodes.bringUp()
            for node in lab.nodes { try node.addPod() }
            return (lab, lab.nodes[0], lab.nodes[1])
        }

        private func guardInput(of node: Node, admitting rules: String) throws {
            try node.namespace.run(
                "nft", "table inet mine { chain i { type filter hook input priority 0; policy drop; \(rules); }; }")
        }

        @Test func `a firewall that passes only gossip is named by both sides, in every tool`() async throws {
            let (lab, node, peer) = try await pair {
                try guardInput(of: $0.nodes[1], admitting: "udp dport 8473 accept")
            }
            #expect(try !transfers(from: node, to: peer))
            try await waitPath(from: peer, to: node) { $0.cause == .blocked && $0.side == .here }
            try await waitPath(from: node, to: peer) { $0.cause == .blocked && $0.side == .there }
            for words in [["status"], ["trace", "n2"]] {
                let command = try node.leasectl.run(words)
                #expect(command.status == .exited(5) && command.output.contains("do not arrive at n2"), "\(command)")
            }
            #expect(try node.leasectl.must("list", "-o", "wide").output.contains("none (blocked)"))
            try await lab.administrator.fix("vxlan-blocked", saying: ["at this machine", "inet mine"], on: peer)
            try await waitPath(from: node, to: peer) { $0.kind == .lan }
            #expect(try transfers(from: node, to: peer))
            try peer.stop()
            try await waitPath(from: node, to: peer) { $0.cause == .down && !$0.fault }
        }

        @Test func `a VXLAN machine behind NAT is told to use WireGuard`() async throws {
            let (lab, node, peer) = try await pair { try $0.putBehindNAT($0.nodes[1]) }
            #expect(try !transfers(from: peer, to: node))
            try await waitPath(from: node, to: peer) { $0.cause == .nat && $0.side == .there }
            try await waitPath(from: peer, to: node) { $0.cause == .nat && $0.side == .here }
            let finding = try lab.administrator.find("path-nat", of: "n2", isAlone: true)
            #expect(finding.fix.contains("--backend wireguard"))
        }

        @Test func `a VPN's routing rule is found on the machine that has it`() async throws {
            let (lab, node, peer) = try await pair {
                try $0.nodes[1].namespace.ip(
                    "link add vpn type veth peer name far", "link set vpn up", "link set far up",
                    "route add 10.0.0.0/8 dev vpn table 52", "rule add pref 5270 lookup 52")
            }
            #expect(try !transfers(from: node, to: peer))
            try await waitPath(from: peer, to: node) { $0.cause == .diverted && $0.side == .here }
            try await waitPath(from: node, to: peer) { $0.cause == .diverted && $0.side == .there }
            try await lab.administrator.fix("path-diverted", saying: ["on n2"], isAlone: true)
            #expect(try transfers(from: node, to: peer))
        }

        @Test func `a network that drops the containers' addresses fails host-gw`() async throws {
            let (lab, node, peer) = try await pair(.hostGateway)
            try await waitPath(from: node, to: peer) { $0.kind == .lan }
            try peer.namespace.run(
                "nft",
                "table ip cloud { chain c { type filter hook prerouting priority raw; iif eth0 ip saddr 10.0.0.0/8 drop; }; }"
            )
            #expect(try !transfers(from: node, to: peer))
            try await waitUntil("doctor says so", lab.nodes[0].doctor()) {
                $0.finding("no-path")?.what.contains("do not arrive at n2") == true
            }
            try await lab.administrator.fix("no-path")
            #expect(try transfers(from: node, to: peer))
        }

        @Test(arguments: [true, false])
        func `firewalls that admit nothing new from the tunnel cause no fault`(admitAnswers: Bool) async throws {
            let rules = "iifname eth0 accept" + (admitAnswers ? "; ct state established accept" : "")
            let (lab, node, peer) = try await pair {
                for node in $0.nodes { try guardInput(of: node, admitting: rules) }
            }
            let path = try await waitPath(from: node, to: peer) { $0.cause != .testing }
            #expect(admitAnswers ? path.kind == .lan : path.cause == .filtered, "\(path)")
            #expect(try transfers(from: lab.nodes[0], to: peer))
        }

        @Test func `an observer proves its paths, too`() async throws {
            let lab = try Lab(nodes: 2)
            lab.configure()
            lab.nodes[1].options.extra = ["--observer"]
            try await lab.nodes[0].bringUp()
            try lab.nodes[1].start()
            try await waitPath(from: lab.nodes[1], to: lab.nodes[0]) { $0.kind == .lan }
            try await waitPath(from: lab.nodes[0], to: lab.nodes[1]) { $0.kind == .lan }
        }

        @Test(arguments: [(Backend.vxlan, UInt32(1_442)), (.hostGateway, 1_492)])
        func `TCP passes a link that silently drops large packets, also after a restart`(backend: Backend, mtu: UInt32)
            async throws
        {
            let (lab, node, peer) = try await pair(backend) { lab in
                let chain = "type filter hook ingress device eth0 priority 0; ip length > 1492 drop;"
                for node in lab.nodes { try node.namespace.run("nft", "table netdev pppoe { chain i { \(chain) }; }") }
            }
            // Otherwise a virtual link carries many segments as one packet.
            for node in lab.nodes { try node.pods[0].namespace.ip("link set eth0 gso_max_segs 1") }
            // host-gw would find the new bridges only with its next test.
            if backend == .hostGateway { try await node.restart() }
            try await waitPath(from: node, to: peer) { $0.mtu == mtu }
            try await waitPath(from: peer, to: node) { $0.mtu == mtu }
            #expect(try transfers(from: node, to: peer) && transfers(from: peer, to: node))
            try await node.waitStored()
            try node.stop(SIGKILL)
            try node.leasectl.must("routes", "--diff")
            try await node.bringUp()
            try await waitPath(from: node, to: peer) { $0.isProven && !$0.testing }
            let status: StatusInfo = try node.leasectl.decode(["status"])
            #expect(status.dataplane.changes == 0)
            for node in lab.nodes { try node.namespace.run("nft", "delete table netdev pppoe") }
            #expect(try node.doctor().ids.isEmpty)
            try await waitPath(from: peer, to: node) { $0.mtu == mtu + 8 }
        }
    }
}
