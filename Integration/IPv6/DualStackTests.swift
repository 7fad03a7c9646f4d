internal import Addressing
internal import TestNeeds
import Testing

extension Integration {
    /// IPv6 for containers.
    @Suite(.serialized) struct DualStackTests {
        @Test(arguments: [
            (Backend.vxlan, false, "flannel.1"), (.hostGateway, false, "eth0"), (.auto, false, "flannel.1"),
            (.auto, true, "eth0"),
        ])
        func `full packets of both families pass, also after damage`(
            backend: Backend, linkHasIPv6: Bool, device: String
        ) async throws {
            let lab = try Lab(nodes: 2)
            let (node, peer) = (lab.nodes[0], lab.nodes[1])
            for node in lab.nodes where linkHasIPv6 { try node.namespace.addIPv6(node.index) }
            try await lab.joinByToken(backend, flags: ["--ipv6"])
            let address = try #require(peer.pods[0].ipv6)
            if backend == .auto { try await waitRouted(node, peer, over: "eth0") }
            try await waitUntil("IPv6 takes \(device)", node.namespace.ip("route get \(address)").output) {
                $0.contains(device)
            }
            var damage = [
                "true", "ip -6 route flush proto 70", "nft delete table ip6 felt",
                "sysctl net.ipv6.conf.all.forwarding=0",
            ]
            if backend == .vxlan {
                damage += [
                    "ip -6 neigh flush dev flannel.1 nud permanent", "ip -6 addr flush flannel.1",
                    "ip link del flannel.1",
                ]
            }
            for script in damage {
                // ip complains if entries come back while it flushes.
                _ = try node.namespace.attempt(["sh", "-c", script])
                try await node.pods[0].exchanges(with: peer.pods[0], size: node.subnetEnv().mtu)
                try await node.namespace.reaches(address)
            }
            try await peer.pods[0].namespace.expectCall(
                from: node.pods[0].namespace.inside([]), at: address, seenAs: node.pods[0].ipv6, in: lab)
            for member in lab.nodes { try member.namespace.set("net/bridge/bridge-nf-call-ip6tables", to: "1") }
            #expect(
                try node.pods[0].namespace.attempt(["ping", "-c", "1", "-W", "5", "-s", "4000", address]).succeeded)
            try node.leasectl.must("routes", "--diff")
            try node.leasectl.must("trace", address, "--probe")
            #expect(try node.leasectl.must("explain", address).output.contains("n2"))
            #expect(try node.leasectl.must("ping", "-6", "n2").output.contains("::1"))
            #expect(try node.leasectl.must("list").output.contains("\(#require(peer.subnetEnv().ipv6Subnet))"))
            #expect(try node.doctor().ids == [])
            try await node.restart()
            #expect(try node.leasectl.status().dataplane.changes == 0)
            try node.namespace.run("nft", "list table ip6 felt")
        }

        @Test func `a pair with auto keeps to its tunnel while the LAN drops its containers' IPv6`() async throws {
            let lab = try Lab(nodes: 2)
            let (node, peer) = (lab.nodes[0], lab.nodes[1])
            for member in lab.nodes {
                try member.namespace.addIPv6(member.index)
                // firewalld's reverse path filter.
                let rules = "icmpv6 type nd-neighbor-solicit accept; fib saddr . iif oif missing drop;"
                try member.namespace.run(
                    "nft", "table ip6 strict { chain c { type filter hook prerouting priority 10; \(rules) }; }")
            }
            try await lab.joinByToken(.auto, flags: ["--ipv6"])
            try await waitRouted(node, peer, over: "eth0")

            let rule = "iifname \"p-n2\" ip6 saddr \(try #require(peer.subnetEnv().ipv6Subnet)) drop;"
            try lab.fabric.run(
                "nft", "table bridge cloud { chain c { type filter hook forward priority 0; \(rule) }; }")
            // Allow rules must let the proof pass.
            try await lab.enableRoster()
            try node.leasectl.must("allow", "all", "all", "icmp")
            try node.leasectl.must("allow", "all", "all", "--remove", "--wait")
            try await waitRouted(node, peer, over: "flannel.1")
            try await node.pods[0].exchanges(with: peer.pods[0])
            try node.leasectl.must("routes", "--diff")

            try lab.fabric.run("nft", "delete table bridge cloud")
            try await waitRouted(node, peer, over: "eth0")
            try await node.pods[0].exchanges(with: peer.pods[0])
        }

        @Test func `a cluster turns IPv6 on and off machine by machine, and it follows a moved subnet`() async throws {
            let lab = try await Lab.cluster(nodes: 3)
            let (node, peer, disabled) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            let state =
                "ip -6 route show proto 70; ip -6 neigh show nud permanent; ip -6 -o addr show flannel.1 scope global; nft list tables; sysctl net.ipv6.conf.all.forwarding"
            let before = try node.namespace.shell(state).output
            try disabled.namespace.set("net/ipv6/conf/all/disable_ipv6", to: "1")
            for member in lab.nodes {
                member.options.extra = ["--ipv6"]
                try await member.restart()
                try member.addPod()
            }
            #expect(try disabled.pods[0].ipv6 == nil && disabled.doctor().ids == ["ipv6-unusable"])
            for other in [peer, disabled] { try await node.pods[0].exchanges(with: other.pods[0]) }

            let subnet = try lab.freeSubnet()
            try peer.leasectl.must("reserve", "self", subnet, "--force")
            try await waitUntil("it has moved", peer.subnetEnv().subnet) { "\($0)" == subnet }
            try await node.pods[0].namespace.reaches(peer.giveIPv6(to: peer.pods[0].namespace))
            try await waitUntil(
                "the former subnet is refused", node.pods[0].ping(#require(peer.pods[0].ipv6), limit: 1)
            ) { $0.output.contains("unreachable") }

            try peer.namespace.run(
                "nft", "table ip6 admin { chain incoming { type filter hook input priority 0; drop; }; }")
            #expect(try node.doctor().finding("ipv6-lost")?.subject == "n2")

            node.options.extra = []
            try await node.restart()
            try await waitUntil("IPv6 is gone", node.namespace.shell(state).output) { $0 == before }
            try await waitUntil("the peer knows", peer.namespace.ip("-6 route show proto 70").lines) { $0.count == 1 }
            #expect(try node.subnetEnv().ipv6Subnet == nil)
            try await node.pods[0].exchanges(with: disabled.pods[0])
        }

        @Test(.needs(.runtimes), arguments: [false, true])
        func `CNI's containers leave with the machine's address, unless their prefix is public`(isPublic: Bool)
            async throws
        {
            let lab = try Lab(nodes: 1)
            let (node, outside, path) = (lab.nodes[0], try lab.addHost(), "\(lab.folder)/felt.conflist")
            try node.namespace.addIPv6(1)
            try outside.addIPv6(200)
            try outside.ip("route add 2001:db8:100::/56 via 2001:db8:50::1")
            let network = isPublic ? "2001:db8:100::/56" : "fd00:1::/48"
            try writeText(
                #"{"Network": "10.244.0.0/16", "EnableIPv6": true, "IPv6Network": "\#(network)"}"#,
                to: "\(lab.folder)/net.json")
            node.options.extra =
                ["--net-conf", "\(lab.folder)/net.json", "--cni-conf", path] + (isPublic ? [] : ["--ip-masq"])
            try await node.bringUp()
            #expect(try node.subnetEnv().ipv6Network?.description == network)
            let pod = try CNIPlugins(node: node, path: path).add(lab.addNamespace("pod"))
            try await outside.expectCall(
                from: pod.namespace.inside([]), at: "2001:db8:50::200", seenAs: isPublic ? pod.ipv6 : "2001:db8:50::1",
                in: lab)
            #expect(try !outside.attempt(["ping", "-c", "1", "-W", "1", #require(pod.ipv6)]).succeeded)
        }

        @Test func `in its sandbox feltd keeps the advertised default route, and publishes no temporary address`()
            async throws
        {
            let lab = try Lab(nodes: 2)
            for node in lab.nodes {
                try node.namespace.set("net/ipv6/conf/eth0/use_tempaddr", to: "2")
                try node.namespace.ip("-4 addr flush dev eth0")
            }
            let router = try lab.advertiseRoutes()
            let writable = try SystemdUnit("feltd.service")["ReadWritePaths"].flatMap { $0.split(separator: " ") }.map {
                $0.trimmingPrefix("-")
            }.filter { $0.hasPrefix("/proc/sys") }
            let mounts =
                (["/proc/sys"] + writable).map { "mount --bind \($0) \($0); " }.joined()
                + "mount -o remount,bind,ro /proc/sys; exec \"$@\""
            for node in lab.nodes {
                node.wrapper = ["sh", "-ec", mounts, "sh"]
                try await waitUntil(
                    "it is configured", node.namespace.ip("-6 -o addr show scope global -tentative").lines
                ) { $0.count == 2 }
            }
            // A container runtime has started first.
            try lab.nodes[1].namespace.set("net/ipv6/conf/all/forwarding", to: "1")
            try router.stop()
            try await lab.joinByToken(.vxlan, flags: ["--ipv6"])
            try await lab.nodes[0].pods[0].exchanges(with: lab.nodes[1].pods[0])
            try lab.nodes[0].namespace.ip("-6 route del default")
            let again = try lab.advertiseRoutes()
            try lab.fabric.ip("addr add 2001:db8:99::1 dev lo")
            for node in lab.nodes {
                try await node.pods[0].namespace.reaches("2001:db8:99::1")
                let published = try #require(try node.leasectl.lease(of: node)).publicIP
                #expect(
                    try !node.namespace.ip("-6 addr show temporary").output.contains(published)
                        && !node.log.contains("behind NAT"))
            }
            try again.stop()
        }

        @Test func `a narrow link stops a new machine with one line, and leaves a member its IPv4`() async throws {
            let lab = try Lab(nodes: 2)
            let (node, peer) = (lab.nodes[0], lab.nodes[1])
            try node.namespace.ip("link set eth0 mtu 1300")
            let refused = try node.runFeltd(node.feltdArguments + ["--ipv6"])
            #expect(refused.status == .exited(64) && refused.errors.contains("IPv6 needs an MTU of 1280"))
            try node.namespace.ip("link set eth0 mtu 1500")
            try await lab.joinByToken(.vxlan, flags: ["--ipv6"])
            try node.namespace.ip("link set eth0 mtu 1300")
            try await node.restart()
            #expect(try node.subnetEnv().ipv6Subnet == nil)
            try await node.pods[0].namespace.reaches(peer.pods[0].address)
            try node.namespace.ip("link set eth0 mtu 1500")
            try await node.pods[0].exchanges(with: peer.pods[0])
        }
    }
}
