internal import Addressing
internal import TestNeeds
import Testing

extension Integration {
    /// Firewalls with the default configuration of their packages, enabled.
    @Suite(.serialized) struct FirewallTests {
        @Test(.needs(.firewalls), arguments: Firewall.allCases, Backend.allCases)
        func `peers reach containers behind a firewall's defaults, unless feltd is told to leave other rules alone`(
            firewall: Firewall, backend: Backend
        ) async throws {
            try await Lab.with(nodes: 2) { lab in
                var machines: [Machine] = []
                lab.configure {
                    $0.backend = backend
                    $0.extra = ["--no-runtime-rules"]
                }
                for node in lab.nodes {
                    let machine = try await Machine(node)
                    machines.append(machine)
                    Firewall.prepare(machine)
                    try node.start()
                    try await node.waitReady()
                }
                try await lab.waitConverged(backend: backend)
                let pods = try lab.nodes.map { try $0.addPod() }
                #expect(try lab.pingMatrix() == [])
                var services: [BackgroundProcess] = []
                for machine in machines { services += try await firewall.start(on: machine) }
                // ufw accepts pings, and host-gw sends them as they are. Only TCP shows whether it drops packets.
                let listeners = try pods.map { try $0.answerCallers(log: "\(lab.folder)/callers") }
                try await waitUntil("the firewalls separate the containers") {
                    let call = try pods[0].call(pods[1])
                    return call.lines.isEmpty ? nil : call.report
                }

                for node in lab.nodes {
                    try node.stop()
                    node.options.extra = []
                    try node.start()
                }
                for node in lab.nodes { try await node.waitReady() }
                try await expectConnected(pods)
                let reload = firewall == .ufw ? ["ufw", "reload"] : ["firewall-cmd", "--reload"]
                try machines[0].mustRun(reload, environment: lab.nodes[0].options.environment)
                try await expectConnected(pods)
                #expect(listeners.allSatisfy { $0.status == nil })
                if firewall == .firewalld { try expectGuarded(machines[0], from: lab.nodes[1]) }
                if firewall == .ufw {
                    try machines[0].mustRun(["ufw", "default", "deny", "outgoing"])
                    // Rules about other hosts leave the members' way open.
                    for (verb, host, ports) in [("allow", 77, "8000:9000"), ("deny", 78, "8472")] {
                        try machines[0].mustRun([
                            "sh", "-c", "ufw \(verb) from 192.168.50.\(host) to any port \(ports) proto udp",
                        ])
                    }
                    try await lab.nodes[0].restart()
                    try await expectConnected(pods)
                }
                if backend == .vxlan {
                    // A rule of the administrator's counts more than feltd's.
                    let port =
                        firewall == .ufw
                        ? ["ufw", "deny", "8472/udp"]
                        : ["firewall-cmd", "--add-rich-rule=rule family=ipv4 port port=8472 protocol=udp drop"]
                    try machines[0].mustRun(port, environment: lab.nodes[0].options.environment)
                    try await waitUntil("the firewall separates the containers again") {
                        let call = try pods[1].call(pods[0])
                        return call.lines.isEmpty ? nil : call.report
                    }
                    let fix = try #require(lab.nodes[0].doctor().finding("vxlan-blocked")).fix
                    #expect(fix.hasPrefix(firewall == .ufw ? "# a ufw rule of yours" : port[0]))
                    let script = firewall == .ufw ? "ufw delete deny 8472/udp" : fix
                    try machines[0].mustRun(["sh", "-c", script], environment: lab.nodes[0].options.environment)
                    try await expectConnected(pods)
                }
                if firewall == .firewalld {
                    try lab.nodes[0].leasectl.must("move", "--force", "--wait")
                    let sources = ["sh", "-c", "firewall-cmd --list-all-zones | sed -n 's/^ *sources: *1/1/p'"]
                    let wanted = backend == .vxlan ? "\(try lab.nodes[0].subnetEnv().subnet)" : "10.244.0.0/16"
                    try await waitUntil(
                        "only the node's own subnet is in a zone",
                        machines[0].mustRun(sources, environment: lab.nodes[0].options.environment)
                    ) { $0.lines == [wanted] }
                }
                // Only the firewall's own rules remain.
                let node = lab.nodes[0]
                try node.stop()
                let cleanup = try machines[0].mustRun(["leasectl", "cleanup"], environment: node.options.environment)
                #expect(cleanup.output.contains("firewall  "), "\(cleanup.report)")
                // Without counters, whose digits could look like the port.
                let rules = try machines[0].mustRun(["sh", "-c", "iptables-save | grep ^-; nft -s list ruleset"])
                #expect(!["10.244.", "flannel.1", "8473"].contains { rules.output.contains($0) }, "\(rules.report)")
            }
        }

        @Test(.needs(.firewalls), arguments: Firewall.allCases)
        func `gossip's port opens on a second interface, unless the administrator closes that`(firewall: Firewall)
            async throws
        {
            let lab = try Lab(nodes: 1)
            let (node, host) = (lab.nodes[0], try lab.addNamespace("host"))
            let machine = try await Machine(node)
            Firewall.prepare(machine)
            let services = try await firewall.start(on: machine)
            defer { withExtendedLifetime(services) {} }
            try await node.bringUp()
            try lab.connectSecondLAN(host, to: node)
            func expect(isOpen: Bool, after command: String = "true") async throws {
                try machine.mustRun(["sh", "-euc", command], environment: node.options.environment)
                try await waitUntil(
                    "the port is \(isOpen ? "open" : "closed") after `\(command)`", within: Firewall.timeout
                ) {
                    let before = try node.leasectl.count("datagramsNotFelt")
                    try host.shell("echo no gossip | socat -u - UDP-SENDTO:192.168.60.1:8473; sleep 1")
                    return try (node.leasectl.count("datagramsNotFelt") > before) == isOpen ? nil : "it is not"
                }
            }
            try await expect(isOpen: true)
            let closing = firewall == .ufw ? "ufw deny in on eth1" : "firewall-cmd --zone=drop --change-interface=eth1"
            try await expect(isOpen: false, after: closing)
            try await node.restart()
            try await expect(isOpen: false)
            if firewall == .firewalld {
                try await expect(isOpen: true, after: "firewall-cmd --zone=work --add-source=\(Lab.secondLANHost)")
                return
            }
            try await expect(isOpen: true, after: "ufw delete deny in on eth1")
            node.options.extra = ["--iface", "eth0"]
            try await node.restart()
            try await expect(isOpen: false)
        }

        @Test
        func `the tunnel opens on a second interface of its LAN once gossip comes in there, unless that is excluded`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 2)
            let (node, peer) = (lab.nodes[0], lab.nodes[1])
            let pods = try lab.nodes.map { try $0.addPod() }
            try lab.fabric.ip(
                "link add p-side type veth peer name eth1 netns \(node.namespace)", "link set p-side master br0 up")
            for scope in ["all", "eth1"] { try node.namespace.set("net/ipv4/conf/\(scope)/rp_filter", to: "2") }
            func route(toMAC interface: String) throws {
                let address = try node.namespace.shell("ip -br link show \(interface) | awk '{print $3}'").lines[0]
                try peer.namespace.ip("neigh replace \(node.address) lladdr \(address) dev eth0 nud permanent")
            }
            func expect(reaches: Bool, _ situation: String) async throws {
                try await waitUntil(situation) {
                    let passed = try (0..<3).map { _ in try pods[1].ping(pods[0], limit: 1).succeeded }
                    return passed.allSatisfy { $0 == reaches } ? nil : "\(passed)"
                }
            }
            try route(toMAC: "eth0")
            try node.namespace.ip("addr add 192.168.50.101/24 dev eth1 metric 600", "link set eth1 up")
            try node.namespace.shell("iptables -P INPUT DROP; iptables -A INPUT -i lo -j ACCEPT")
            let rules = { try node.namespace.shell("iptables -S INPUT").lines.filter { $0.contains("-i eth1") } }
            try await waitUntil("gossip's port opens there", rules()) { !$0.isEmpty }
            try await expect(reaches: true, "the first interface carries the tunnel")
            #expect(try !rules().contains { $0.contains("8472") })

            try route(toMAC: "eth1")
            try await expect(reaches: true, "the second interface carries it")
            try node.namespace.shell("iptables -A INPUT -i eth1 -j DROP")
            try await expect(reaches: false, "the owner's rule wins")
            try node.namespace.shell("iptables -D INPUT -i eth1 -j DROP")
            try await expect(reaches: true, "the owner's rule is gone")

            try node.namespace.shell("iptables -A INPUT -p udp --dport 8473 -j ACCEPT")
            node.options.extra = ["--iface", "eth0"]
            try await node.restart()
            try await lab.waitConverged()
            try await expect(reaches: false, "--iface keeps it closed")
        }

        @Test(.needs(.firewalls)) func `doctor's fix for ufw-docker's chain leaves a denied port closed`() async throws
        {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            let pod = try node.addPod()
            let other = try lab.nodes[1].addPod()
            let box = try await lab.mailbox(in: pod.namespace)
            let listener = try pod.answerCallers(log: "\(lab.folder)/callers")
            defer { withExtendedLifetime(listener) {} }
            let machine = try await Machine(node)
            _ = try await Firewall.ufw.start(on: machine)
            let rules = [
                "-N DOCKER-USER", "-N ufw-docker-logging-deny", "-A ufw-docker-logging-deny -j DROP",
                "-A DOCKER-USER -j ufw-user-forward", "-A DOCKER-USER -d 10.0.0.0/8 -j ufw-docker-logging-deny",
                "-I FORWARD -j DOCKER-USER",
            ]
            let denial = "ufw route deny proto udp to any port \(Mailbox.port)"
            try machine.mustRun(["sh", "-euc", ([denial] + rules.map { "iptables \($0)" }).joined(separator: "; ")])
            try await node.waitForRest()
            #expect(try other.call(pod).lines.isEmpty)

            let fix = try lab.administrator.find("forward-drop", of: "ip filter ufw-docker-logging-deny").fix
            try machine.mustRun(["sh", "-c", fix])
            try await waitUntil("TCP passes", other.call(pod)) { !$0.lines.isEmpty }
            let letters = [other.namespace.letter("denied", to: pod.address)]
            #expect(try await Mailbox.deliver(letters, to: [box], awaiting: []) == [], "\(fix)")
            try machine.mustRun(["sh", "-c", denial.replacing("route", with: "route delete")])
            #expect(try await Mailbox.deliver(letters, to: [box], awaiting: ["denied"]) == ["denied"])
        }

        @Test(.needs(.firewalls), arguments: Firewall.allCases)
        func `doctor's rules let containers through a firewall that feltd leaves alone, and not into the machine`(
            firewall: Firewall
        ) async throws {
            let lab = try await Lab.cluster(nodes: 2) { $0.extra = ["--no-runtime-rules"] }
            let node = lab.nodes[0]
            let (pod, other) = (try node.addPod(), try lab.nodes[1].addPod())
            let machine = try await Machine(node)
            Firewall.prepare(machine)
            let services = try await firewall.start(on: machine)
            defer { withExtendedLifetime(services) {} }
            let ports =
                firewall == .ufw
                ? "ufw allow 8472:8473/udp" : "firewall-cmd --permanent --add-port=8472-8473/udp; firewall-cmd --reload"
            try machine.mustRun(["sh", "-euc", ports], environment: node.options.environment)
            var fixes: [String] = []
            try await waitUntil("doctor names the firewall", within: Firewall.timeout) {
                let report = try node.doctor()
                fixes = report.findings.map(\.fix)
                return report.ids == ["forward-drop"] ? nil : "\(report)"
            }
            for fix in fixes { try machine.mustRun(["sh", "-c", fix], environment: node.options.environment) }
            try await lab.checkPackets()
            let boxes = try await [
                lab.mailbox(in: node.namespace), lab.mailbox(in: pod.namespace), lab.mailbox(in: other.namespace),
            ]
            let letters = [
                other.namespace.letter("in", to: pod.address), pod.namespace.letter("out", to: other.address),
                other.namespace.letter("machine", to: "\(try node.subnetEnv().gateway)"),
            ]
            #expect(
                try await Mailbox.deliver(letters, to: boxes, awaiting: ["in", "out"]) == ["in", "out"], "\(fixes)")
        }

        @Test(.needs(.firewalls))
        func `a fix for an early firewalld policy against UDP leaves its rule for TCP in force`() async throws {
            let lab = try await Lab.cluster(nodes: 2) { $0.extra = ["--no-runtime-rules"] }
            let node = lab.nodes[0]
            let (pod, other) = (try node.addPod(), try lab.nodes[1].addPod())
            let box = try await lab.mailbox(in: pod.namespace)
            let listener = try pod.answerCallers(log: "\(lab.folder)/callers")
            try await waitUntil("TCP passes without rules", other.call(pod)) { !$0.lines.isEmpty }
            let machine = try await Machine(node)
            Firewall.prepare(machine)
            let services = try await Firewall.firewalld.start(on: machine)
            defer { withExtendedLifetime((listener, services)) {} }
            let wall = """
                firewall-cmd --permanent --add-port=8472-8473/udp
                firewall-cmd --permanent --zone=trusted --add-interface=flannel.1 --add-interface=cni0
                firewall-cmd --permanent --new-policy=a_wall
                for option in --set-priority=-100 --add-ingress-zone=ANY --add-egress-zone=ANY \
                '--add-rich-rule=rule priority=-5 protocol value=udp drop' \
                '--add-rich-rule=rule port port=7000 protocol=tcp drop'
                do firewall-cmd --permanent --policy=a_wall "$option"; done
                firewall-cmd --reload
                """
            try machine.mustRun(["sh", "-euc", wall], environment: node.options.environment)
            var fix: String?
            try await waitUntil("doctor names the policy", within: Firewall.timeout) {
                let report = try node.doctor()
                fix = report.finding("forward-drop")?.fix
                return fix == nil ? "\(report)" : nil
            }
            try machine.mustRun(["sh", "-euc", #require(fix)], environment: node.options.environment)
            let letter = other.namespace.letter("in", to: pod.address)
            #expect(try await Mailbox.deliver([letter], to: [box], awaiting: ["in"]) == ["in"])
            #expect(try other.call(pod).lines.isEmpty)
        }

        @Test func `a drop rule that Docker adds, removes and adds again never cuts a container off for long`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 2)
            let (node, pod, other) = (lab.nodes[0], try lab.nodes[0].addPod(), try lab.nodes[1].addPod())
            let rule = "PREROUTING -d \(pod.address) ! -i cni0 -j DROP"
            for _ in 0..<2 {
                try node.namespace.shell("iptables -t raw -A \(rule)")
                try await waitUntil("the peer reaches the container") {
                    try other.ping(pod, limit: 1).succeeded ? nil : "no answer"
                }
                try node.namespace.shell("iptables -t raw -D \(rule)")
                try await waitUntil("feltd has removed its own rule", node.namespace.shell("iptables-save -t raw")) {
                    !$0.output.contains("felt")
                }
            }
        }

        /// A machine on the LAN reaches no service of the host in the name of one of its containers.
        private func expectGuarded(_ machine: Machine, from other: Node) throws {
            let container = machine.node.pods[0].address
            let service = try machine.start(
                ["socat", "-u", "UDP-RECV:9999", "STDOUT"], log: "\(machine.node.folder)/udp")
            defer { withExtendedLifetime(service) {} }
            try other.namespace.ip("addr add \(container)/32 dev eth0")
            defer { _ = try? other.namespace.ip("addr del \(container)/32 dev eth0") }
            let target = "UDP-SENDTO:\(machine.node.address):9999,bind=\(container)"
            for _ in 0..<5 { try other.namespace.shell("echo forged | socat -u - \(target)") }
            #expect(service.log.isEmpty)
        }

        private func expectConnected(_ pods: [Pod]) async throws {
            for (from, to) in [(pods[0], pods[1]), (pods[1], pods[0])] {
                try await waitUntil("\(from.address) reaches \(to.address)", within: Firewall.timeout) {
                    let (ping, call) = (try from.ping(to, limit: 1), try from.call(to))
                    return ping.succeeded && call.lines == [from.address] ? nil : ping.report + call.report
                }
            }
        }
    }
}
