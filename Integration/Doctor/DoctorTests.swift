internal import Addressing
internal import Glibc
internal import Problems
import Testing

extension Integration {
    /// Each test breaks something on a healthy cluster, lets `leasectl doctor` find it, and follows doctor's
    /// instructions until the fault is gone.
    @Suite(.serialized) struct DoctorTests {
        @Test func `a healthy node has no finding of its own making`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            // It is no container of this machine.
            try lab.addNamespace("unrelated").ip("addr add \(node.subnetEnv().subnet.base.advanced(by: 9)) dev lo")
            let bare = try node.doctor()
            let isAsExpected = bare.unknown.map(\.what) == ["the containers' way through the firewall"]
            #expect(bare.ids.isEmpty && isAsExpected, "\(bare)")
            try node.addPod()
            let report = try node.doctor()
            #expect(report.ids.isEmpty && report.ok && report.unknown.isEmpty, "\(report)")
        }

        @Test func `routes and addresses in the cluster's network`() async throws {
            // The nodes hold other subnets than the foreign ones below.
            let lab = try await Lab.cluster(nodes: 2) { $0.extra = ["--subnet-max", "10.244.63.0"] }
            try lab.nodes[0].namespace.ip(
                "link add f0 type veth peer name f1", "link set f0 up", "addr add 10.244.77.1/24 dev f0",
                "route add 10.244.64.0/22 dev eth0")
            try lab.administrator.find("overlap-unused", saying: ["10.244.64.0/22"])
            try await lab.administrator.fix("overlap-address", saying: ["10.244.77.1/24"])
            try await lab.administrator.fix("overlap-unused")
            // That of a VPN, for example.
            try lab.nodes[0].namespace.ip("route add 10.0.0.0/8 dev eth0", "addr add 10.1.2.3/8 dev f0")
            #expect(try lab.nodes[0].doctor().ids.isEmpty)
        }

        @Test func `a bridge with running containers in the cluster's network keeps its address`() async throws {
            let lab = try await Lab.cluster(nodes: 2) { $0.extra = ["--subnet-max", "10.244.63.0"] }
            let (node, container) = (lab.nodes[0], try lab.addNamespace("container"))
            try node.namespace.ip(
                "link add lan type bridge", "addr add 10.244.64.1/20 dev lan", "link set lan up",
                "link add port type veth peer name eth0 netns \(container)", "link set port master lan",
                "link set port up")
            try container.ip(
                "addr add 10.244.64.2/20 dev eth0", "link set eth0 up", "route add default via 10.244.64.1")
            let finding = try lab.administrator.find("overlap-address", of: "lan", saying: ["10.244.64.1/20"])
            #expect(finding.fix.hasPrefix("# move one of them: another network there"), "\(finding)")
            try container.ip("addr flush dev eth0", "addr add 172.20.0.2/24 dev eth0")
            try node.namespace.ip("addr flush dev lan", "addr add 172.20.0.1/24 dev lan")
            #expect(try node.doctor().ids.isEmpty)
        }

        @Test func `containers that were left behind by a change of the subnet are repaired`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            let (pod, other) = (try node.addPod(), try lab.nodes[1].addPod())
            try node.leasectl.must("move", "--force", "--wait")
            try await waitUntil("doctor sees them", node.doctor()) { $0.finding("containers-stale") != nil }
            try await lab.administrator.fix("containers-stale", saying: ["1 container on cni0"])
            try await waitUntil("the pods reach each other", other.ping(pod)) { $0.succeeded }
        }

        @Test func `containers that were left behind in a subnet that another node took are reported`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            try node.addPod()
            let old = try node.subnetEnv().subnet
            try node.leasectl.must("move", "--force", "--wait")
            try await waitUntil("n2 knows that the subnet is free", lab.nodes[1].leasectl.list()) { leases in
                !leases.contains { $0.subnet == "\(old)" }
            }
            try lab.nodes[1].leasectl.must("reserve", "self", "\(old)", "--wait")
            try await waitUntil("doctor knows who holds it", node.doctor()) {
                $0.finding("containers-stale")?.fix.contains("n2 holds it") == true
            }
            let remedy = try lab.administrator.find("containers-stale").fix
            let explanation = try await lab.administrator.carryOut(remedy)
            #expect(explanation.output.contains("n2"), "\(explanation)")
        }

        @Test(arguments: ["addr flush dev cni0", "link set cni0 down"])
        func `a bridge that is down or has lost its address is set up again`(breakage: String) async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (pod, other) = (try lab.nodes[0].addPod(), try lab.nodes[1].addPod())
            // Another machine of a test lab, which happens to have the same subnet.
            try lab.addNamespace("twin").ip(
                "address add \(lab.nodes[0].subnetEnv().subnet.base.advanced(by: 1))/24 dev lo")
            try lab.nodes[0].namespace.ip(breakage)
            try await lab.administrator.fix("containers-cut", of: "cni0", saying: [pod.address])
            #expect(try other.ping(pod).succeeded)
            // With a second such bridge, doctor cannot tell which one is theirs.
            try lab.nodes[0].namespace.ip(
                "link add spare type bridge", "link add p0 type veth peer name p1", "link set p0 master spare", breakage
            )
            let unclear = try await lab.administrator.carryOut(lab.administrator.find("containers-cut").fix)
            #expect(unclear.output.contains(pod.address))
        }

        @Test func `a route that hides the machine's own containers is found, also by status`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            try node.addPod()
            let route = "\(try node.subnetEnv().subnet) via 192.168.50.9 dev eth0"
            try node.namespace.ip("route prepend \(route)")
            try await waitUntil("status names it", node.leasectl.run("status")) { $0.output.contains(route) }
            try await lab.administrator.fix("hidden-subnet")
            try await waitUntil("status is content", node.leasectl.run("status")) { !$0.output.contains(route) }
        }

        @Test func `pools of Docker and podman in the cluster's network`() async throws {
            let lab = try await Lab.cluster(nodes: 2) { $0.extra = ["--subnet-max", "10.244.199.0"] }
            let node = lab.nodes[0]
            let report = try node.doctor(files: [
                "etc/docker/daemon.json": #"{"bip":"10.244.200.1/24","mtu":1400}"#,
                "etc/containers/containers.conf":
                    "[network]\ndefault_subnet_pools = [{\"base\" = \"10.244.0.0/16\", \"size\" = 24}]\n",
                "etc/containers/networks/lab.json": #"{"subnets":[{"subnet":"10.244.201.0/24"}]}"#,
            ])
            let administrator = lab.administrator
            try await administrator.fix("overlap-docker", of: "10.244.200.0/24")
            #expect(administrator.calls == ["systemctl restart docker"])
            #expect(try readText("\(node.folder)/root/etc/docker/daemon.json").contains(#""mtu":1400"#))
            // podman itself does not run here. The remedy follows its manual.
            let podman = report.findings.filter { $0.id == "overlap-podman" }
            #expect(podman.map(\.subject) == ["10.244.201.0/24", "10.244.0.0/16"], "\(report)")
            for finding in podman { try await administrator.carryOut(finding.fix) }
            #expect(administrator.calls.suffix(2) == ["podman network rm lab", "podman network create lab"])
            #expect(try node.doctor().findings.map(\.subject) == ["10.244.201.0/24"])
        }

        @Test func `disabled forwarding and a strict rp_filter are found, and --fix repairs both`() async throws {
            // Without a tunnel, packets may return by another interface.
            let lab = try await Lab.cluster(nodes: 2, backend: .hostGateway)
            let node = lab.nodes[0]
            func spoil() throws {
                try node.namespace.set("net/ipv4/conf/eth0/rp_filter", to: "1")
                try node.namespace.set("net/ipv4/ip_forward", to: "0")
            }
            try spoil()
            #expect(try node.doctor().ids == ["forwarding-off", "rp-filter"])
            try await lab.administrator.fix("forwarding-off")
            try await lab.administrator.fix("rp-filter")
            // Takes the first fix back.
            node.options.extra = []
            try await node.restart()
            try node.namespace.set("net/ipv4/ip_forward", to: "1")
            try spoil()
            let dry = try node.doctor(["--fix", "--dry-run"])
            #expect(dry.ids == ["forwarding-off", "rp-filter"] && !dry.ok, "\(dry)")
            #expect(try node.namespace.setting("net/ipv4/ip_forward") == "0")
            let fixed = try node.doctor(["--fix"])
            #expect(fixed.ok && fixed.findings.allSatisfy { $0.fixed == true }, "\(fixed)")
            #expect(try node.namespace.setting("net/ipv4/ip_forward") == "1")
            #expect(try node.namespace.setting("net/ipv4/conf/eth0/rp_filter") == "2")
            #expect(try node.doctor().ok)
            try await lab.checkPackets()
        }

        @Test func `a firewall that drops containers' packets is found, whatever the chain`() async throws {
            // Otherwise feltd would accept the packets.
            let lab = try await Lab.cluster(nodes: 2) { $0.extra = ["--no-runtime-rules"] }
            let node = lab.nodes[0]
            let (pod, other) = (try node.addPod(), try lab.nodes[1].addPod())
            for (rules, subject, words) in [
                // Rules of classic firewalls and of Docker before 28.
                (
                    "iptables -P FORWARD DROP; iptables -A FORWARD -m conntrack --ctstate ESTABLISHED -j ACCEPT",
                    "ip filter FORWARD", "its policy"
                ),
                // Docker since 28.2: only its own bridge may send to a container.
                (
                    "iptables -t raw -A PREROUTING -d \(pod.address) ! -i cni0 -j DROP", "ip raw PREROUTING",
                    "iifname != \"cni0\" ip daddr \(pod.address) drop"
                ),
                // One chain for each bridge, reached through a verdict map.
                (
                    """
                    nft -f - <<'END'
                    table ip bridges {
                        map filter-forward-in-jumps {
                            type ifname : verdict
                            elements = { "cni0" : jump filter-forward-in__cni0 }
                        }
                        chain filter-FORWARD {
                            type filter hook forward priority filter; policy accept;
                            oifname vmap @filter-forward-in-jumps
                        }
                        chain filter-forward-in__cni0 {
                            ct state established,related counter accept
                            iifname "cni0" counter accept
                            counter drop comment "UNPUBLISHED PORT DROP"
                        }
                    }
                    END
                    """, "ip bridges filter-forward-in__cni0", "UNPUBLISHED PORT DROP"
                ),
                (
                    """
                    nft 'table inet mine { chain f { type filter hook forward priority 5; jump g; }; chain g { }; }'
                    nft 'add rule inet mine g oifname flannel.1 reject; add rule inet mine g iifname flannel.1 drop'
                    """, "inet mine g", "flannel.1"
                ),
            ] {
                try node.namespace.run("sh", "-euc", rules)
                #expect(try !other.ping(pod, limit: 1).succeeded)
                let report = try node.doctor()
                try lab.administrator.find("forward-drop", of: subject, saying: [words], isAlone: true)
                for finding in report.findings { try await lab.administrator.carryOut(finding.fix) }
                try await lab.checkPackets()
                #expect(try node.doctor().ids.isEmpty)
            }
        }

        @Test func `a firewall is named on a machine where nft takes seconds to begin its trace`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            _ = (try node.addPod(), try lab.nodes[1].addPod())
            try node.namespace.run("nft", "table inet mine { chain f { type filter hook forward priority 0; drop; }; }")
            let slow = "#!/bin/sh\n[ \"$1\" != monitor ] || sleep 4\nexec /usr/sbin/nft \"$@\"\n"
            try writeText(slow, to: "\(lab.folder)/nft", mode: 0o755)
            lab.administrator.examine = { try $0.doctor(environment: ["PATH": "\(lab.folder):/usr/sbin:/usr/bin"]) }
            try lab.administrator.find("forward-drop", of: "inet mine f", isAlone: true)
        }

        @Test func `a firewall that accepts containers by the names of their bridges has no finding`() async throws {
            let node = try await Lab.cluster(nodes: 2).nodes[0]
            try node.addPod()
            for rule in ["-P FORWARD DROP", "-A FORWARD -o cni0 -j ACCEPT", "-A FORWARD -i cni0 -j ACCEPT"] {
                try node.namespace.shell("iptables \(rule)")
            }
            let report = try node.doctor()
            #expect(report.ids.isEmpty, "\(report)")
        }

        @Test func `an unconnected network namespace with an address of the subnet has no finding`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            try node.addPod()
            let stranger = try lab.addNamespace("x")
            try stranger.ip(
                "link add eth0 type bridge", "addr add \(node.subnetEnv().subnet.base.advanced(by: 99))/24 dev eth0",
                "link set eth0 up")
            #expect(try node.doctor().ids == [])
        }

        @Test func `an iptables-legacy rule that drops forwarded packets`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            try lab.nodes[0].addPod()
            try lab.nodes[0].namespace.run("iptables-legacy", "-P", "FORWARD", "DROP")
            let finding = try lab.administrator.find("forward-drop", isAlone: true)
            #expect(finding.fix.hasPrefix("iptables-legacy -A FORWARD -s 10.244.0.0/16"), "\(finding)")
            try await lab.administrator.fix("forward-drop")
            #expect(try lab.nodes[0].doctor().ids.isEmpty)
        }

        @Test func `a routing rule that diverts containers' packets`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let pod = try lab.nodes[0].addPod()
            let subnet = try lab.nodes[0].subnetEnv().subnet
            try lab.nodes[0].namespace.ip("rule add to \(subnet) prohibit priority 10")
            try await lab.nodes[1].expectProblems([.hiddenSubnet], on: lab.nodes[0])
            try await lab.administrator.fix("hidden-by-rule", isAlone: true)
            try await lab.nodes[1].expectProblems([], on: lab.nodes[0])
            // In a family of chains that the trace does not show.
            try lab.nodes[0].namespace.run(
                "nft",
                "table netdev broken { chain i { type filter hook ingress device flannel.1 priority 0; "
                    + "ip daddr \(pod.address) drop; }; }")
            try await lab.administrator.fix("forward-lost", isAlone: true) { _, shown in
                #expect(shown.contains("table netdev broken"), "\(shown)")
                try lab.nodes[0].namespace.run("nft", "delete table netdev broken")
            }
        }

        @Test func `udev, systemd-networkd, NetworkManager and dhcpcd managing our device, and files that stop them`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            let files = [
                "usr/lib/systemd/systemd-udevd": "",
                "usr/lib/systemd/network/99-default.link":
                    "[Match]\nOriginalName=*\n[Link]\nMACAddressPolicy=persistent\n",
                "run/systemd/netif/state": "", "etc/systemd/network/80-all.network": "[Match]\nName=*\n",
                "run/NetworkManager/state": "", "etc/NetworkManager/NetworkManager.conf": "[main]\n",
                "etc/dhcpcd.conf": "hostname\n", "etc/systemd/system/multi-user.target.wants/dhcpcd.service": "",
            ]
            let ids = [
                "dhcpcd-device", "networkd-device", "networkd-routes", "networkmanager-device", "udev-mac-policy",
            ]
            #expect(try node.doctor(files: files).ids == ids)
            try await lab.administrator.fix("dhcpcd-device")
            try await lab.administrator.fix("networkd-device")
            try await lab.administrator.fix("networkd-routes")
            try await lab.administrator.fix("networkmanager-device")
            try await lab.administrator.fix("udev-mac-policy")
            let calls = lab.administrator.calls
            let services = ["udevadm control", "networkctl reload", "nmcli general", "systemd-networkd", "dhcpcd"]
            #expect(services.allSatisfy { service in calls.contains { $0.contains(service) } }, "\(calls)")
            try Command.mustRun(["rm", "-rf", "\(node.folder)/root"])
            #expect(try node.doctor(files: files).ids == ids)
            let fixed = try node.doctor(["--fix"])
            #expect(fixed.ids == ids && fixed.ok, "\(fixed)")
            #expect(try node.doctor().ok)
        }

        @Test func `an overlay device whose MTU is too large for the underlay`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            // feltd would adapt the MTU.
            try lab.nodes[0].stop(SIGKILL)
            try lab.nodes[0].namespace.ip("link set eth0 mtu 1460")
            try await lab.administrator.fix("mtu-device", saying: ["1450", "1460"]) { _, _ in
                _ = try lab.nodes[1].doctor()
            }
        }

        @Test func `stale, wrong and missing kernel entries, and a daemon that does not run`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 2) { $0.extra = ["--subnet-max", "10.244.249.0"] }
            let (node, administrator) = (lab.nodes[0], lab.administrator)
            let subnet = try lab.nodes[1].subnetEnv().subnet
            // feltd would repair them.
            try node.stop()
            let stopped = try node.doctor()
            #expect(stopped.ids.contains("daemon-down"), "\(stopped)")
            #expect(!stopped.ids.contains { $0.hasPrefix("kernel-") }, "\(stopped)")
            try node.namespace.ip(
                "route add 10.244.250.0/24 via 10.244.250.0 dev flannel.1 onlink proto 70")
            try await administrator.fix("kernel-stale", of: "10.244.250.0/24")
            let fixed = try node.doctor()
            #expect(fixed.ids.isEmpty, "\(fixed)")
            try node.stop()
            try node.namespace.ip("route del \(subnet)")
            try await administrator.fix("kernel-missing", of: "\(subnet)")
            try node.stop()
            try node.namespace.ip("neigh replace \(subnet.base) lladdr 02:00:00:00:00:99 dev flannel.1 nud permanent")
            try await administrator.fix("kernel-differs", of: "\(subnet.base)", saying: ["02:00:00:00:00:99"])
            try node.stop()
            try await administrator.fix("daemon-down")
        }

        @Test func `a foreign VXLAN device with our VNI`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            try node.whilePaused {
                try node.namespace.ip(
                    "link del flannel.1", "link add other0 type vxlan id 1 dev eth0 dstport 8472 nolearning")
            }
            try await waitUntil("feltd finds the VNI taken", node.doctor()) { $0.finding("dataplane") != nil }
            try await lab.administrator.fix("dataplane", saying: ["\"other0\""])
            try await lab.waitConverged()
            #expect(try node.doctor().ids.isEmpty)
        }

        @Test(arguments: [
            "nft insert rule inet mine i accept", "nft insert rule inet mine i ip saddr 192.168.50.2 accept",
            "nft insert rule inet mine f accept",
        ])
        func `the tests notice a fix that opens too much`(fix: String) async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            try node.namespace.run(
                "nft",
                """
                table inet mine { chain i { type filter hook input priority 0; udp dport 7999 drop; }; \
                chain f { type filter hook forward priority 0; drop; }; }
                """)
            let closed = try await ClosedPaths(in: lab)
            try await closed.checkStillClosed(after: "nothing")
            try node.namespace.shell(fix)
            await #expect(throws: LabError.self) { try await closed.checkStillClosed(after: fix) }
        }

        @Test func `every finding is fixed in a test, or listed with the reason why it is not`() throws {
            let folder = DocumentationPage.packageFolder
            /// The identifiers in the first column of the table below a heading.
            func ids(below heading: String, in page: String) throws -> Set<Substring> {
                let sections = try readText("\(folder)/Documentation/\(page)").split(separator: "\n## ")
                let lines = try #require(sections.first { $0.hasPrefix("\(heading)\n") }).split(separator: "\n")
                let cells = lines.filter { $0.hasPrefix("| `") }.map { $0.split(separator: "|")[0] }
                return Set(cells.flatMap { $0.matches(of: /`([a-z0-9-]+)`/).map(\.1) })
            }
            let all = Set(Problem.all.filter(\.hasCheck).map { $0.name[...] })
            let excused = try ids(below: "Doctor's fixes", in: "internals/testing.md")
            let calls = try Command.mustRun([
                "grep", "-rhzoP", #"\.fix\(\s*"[a-z0-9-]+""#, "--include=*.swift", "\(folder)/Integration",
            ])
            let fixed = Set(calls.output.matches(of: /"([a-z0-9-]+)"/).map(\.1))
            #expect(all.subtracting(fixed).sorted() == excused.sorted())
        }

        @Test func `some test has seen every finding`() throws {
            let folder = DocumentationPage.packageFolder
            // The checks of other programs' versions are tested on facts alone.
            let places = ["\(folder)/Integration", "\(folder)/Tests/DiagnosisTests/ProgramTests.swift"]
            let pattern = #""[a-z0-9]+(-[a-z]+)*""#
            let tests = try Command.mustRun(["grep", "-rhoE", pattern, "--include=*.swift"] + places).output
            for id in Problem.all.filter(\.hasCheck).map(\.name) {
                #expect(tests.contains("\"\(id)\""), "no test sees \(id)")
            }
        }
    }
}
