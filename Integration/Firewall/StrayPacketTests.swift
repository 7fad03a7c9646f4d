internal import Addressing
import Testing

extension Integration {
    /// Packets for a machine that has no bridge for its containers yet.
    @Suite(.serialized) struct StrayPacketTests {
        @Test(arguments: [nil, NFTFault.lacksPairs])
        func `the machine's own multicast on a tunnel is dropped, and not blamed on members`(fault: NFTFault?)
            async throws
        {
            let lab = try Lab(nodes: 1)
            let node = lab.nodes[0]
            try node.giveNFT(fault)
            try await lab.joinByToken(.vxlan, flags: ["--ipv6"])
            // As systemd-resolved does for LLMNR. The kernel hands each datagram back to the sender's own group.
            let llmnr = """
                import select, socket, struct
                index = socket.if_nametoindex("flannel.1")
                v4, v6 = (socket.socket(family, socket.SOCK_DGRAM) for family in (socket.AF_INET, socket.AF_INET6))
                group = struct.pack("4s4xi", socket.inet_aton("224.0.0.252"), index)
                for option in (socket.IP_ADD_MEMBERSHIP, socket.IP_MULTICAST_IF):
                    v4.setsockopt(socket.IPPROTO_IP, option, group)
                group = struct.pack("16si", socket.inet_pton(socket.AF_INET6, "ff02::1:3"), index)
                v6.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, group)
                v4.bind(("", 5355))
                v6.bind(("", 5356))
                v4.sendto(b"query", ("224.0.0.252", 5355))
                v6.sendto(b"query", ("ff02::1:3", 5356, 0, index))
                print(sum(len(select.select([each], [], [], 0.5)[0]) for each in (v4, v6)))
                """
            #expect(try node.namespace.run("python3", "-c", llmnr).lines == ["0"])
            let doctor = try node.leasectl.run("doctor").output
            #expect(!doctor.contains("Dropped"), "\(doctor)")

            try node.stop()
            try node.namespace.run("nft", "flush ruleset")
            #expect(try node.namespace.run("python3", "-c", llmnr).lines == ["2"])
        }

        /// A caller that accepts redirects, as it does with --forward-containers, and a container's future address.
        private func makeLab(_ backend: Backend, flags: [String]) async throws -> (Lab, target: String) {
            let lab = try Lab(nodes: 2)
            lab.configure {
                $0.backend = backend
                $0.extra = flags
            }
            try await lab.nodes.bringUp()
            let isTunnelled = backend == .vxlan && !flags.contains("--direct-routing")
            try await waitRouted(lab.nodes[0], lab.nodes[1], over: isTunnelled ? "flannel.1" : "eth0")
            try lab.nodes[0].namespace.set("net/ipv4/conf/all/accept_redirects", to: "1")
            // The kernel follows a redirect only to a known neighbour.
            try lab.nodes[0].namespace.run("ping", "-c", "1", "192.168.50.254")
            return (lab, "\(try lab.nodes[1].subnetEnv().subnet.base.advanced(by: 2))")
        }

        private func ping(_ target: String, from node: Node) throws -> Bool {
            try node.namespace.attempt(["ping", "-n", "-c", "2", "-i", "0.2", "-W", "0.5", target]).succeeded
        }

        private func redirects(at tap: PacketTap) -> Int {
            tap.take().count { $0.bytes[9] == 1 && $0.bytes.dropFirst(20).first == 5 }
        }

        @Test(arguments: [
            (Backend.hostGateway, [String]()), (.vxlan, ["--direct-routing"]), (.vxlan, ["--no-tunnel-filter"]),
        ])
        func `neither the packets nor a redirect leave, and the first container is reached at once`(
            backend: Backend, flags: [String]
        ) async throws {
            let (lab, target) = try await makeLab(backend, flags: flags)
            let (caller, booted) = (lab.nodes[0], lab.nodes[1])
            try lab.fabric.run(
                "nft",
                "table ip router { chain c { type filter hook prerouting priority 0; "
                    + "ether daddr \(try KernelState.linkAddress("br0", in: lab.fabric)) ip daddr \(target) counter; }; }"
            )
            func hasStrayed() throws -> Bool {
                try !lab.fabric.run("nft", "list table ip router").output.contains("packets 0 ")
            }
            let tap = try PacketTap(in: caller.namespace)
            #expect(try !ping(target, from: caller))
            #expect(redirects(at: tap) == 0)
            #expect(try !hasStrayed())
            try booted.addPod()
            #expect(try ping(target, from: caller))

            // Without Felt's rules they do.
            try booted.stop()
            try booted.namespace.shell("nft flush ruleset; ip link del cni0")
            #expect(try !ping(target, from: caller))
            #expect(try hasStrayed())
        }

        @Test(arguments: [false, true])
        func `the packets do not follow a wide route into a second LAN or a modem either`(isModem: Bool) async throws {
            let (lab, target) = try await makeLab(.vxlan, flags: [])
            let (caller, booted) = (lab.nodes[0], lab.nodes[1])
            let behind = try lab.addNamespace("behind")
            try lab.connectSecondLAN(behind, to: booted)
            if isModem {
                // Without ARP, an interface sends to its own MAC address, and its routes need no gateway.
                try behind.ip("link set eth0 address 02:00:00:00:00:07")
                try booted.namespace.ip("link set eth1 address 02:00:00:00:00:07 arp off")
            }
            try booted.namespace.ip("route add 10.0.0.0/8 " + (isModem ? "dev eth1" : "via \(Lab.secondLANHost)"))
            try await booted.restart()
            try behind.run(
                "nft",
                "table ip seen { chain c { type filter hook prerouting priority 0; ip daddr \(target) counter; }; }")
            func hasStrayed() throws -> Bool {
                _ = try ping(target, from: caller)
                return try !behind.run("nft", "list table ip seen").output.contains("packets 0 ")
            }
            #expect(try !hasStrayed())
            try booted.stop()
            try booted.namespace.run("nft", "flush ruleset")
            #expect(try hasStrayed())
        }

        @Test func `a member ignores the redirect of a machine whose feltd has not started`() async throws {
            let (lab, target) = try await makeLab(.hostGateway, flags: [])
            let (caller, booted) = (lab.nodes[0], lab.nodes[1])
            try booted.stop()
            try booted.namespace.run("nft", "flush ruleset")
            let tap = try PacketTap(in: caller.namespace)
            #expect(try !ping(target, from: caller))
            #expect(redirects(at: tap) > 0)
            try booted.addPod()
            #expect(try ping(target, from: caller))

            // A redirect that came before Felt's rules is named.
            try booted.namespace.ip("link del cni0")
            try caller.stop()
            try caller.namespace.run("nft", "flush ruleset")
            try await waitUntil("the caller is misled") {
                _ = try ping(target, from: caller)
                let route = try caller.namespace.ip("route get \(target)").output
                return route.contains("via 192.168.50.254") ? nil : route
            }
            try await caller.bringUp()
            #expect(try caller.leasectl.run("trace", target).output.contains("ICMP redirect"))
        }
    }
}
