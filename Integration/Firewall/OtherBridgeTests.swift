internal import Addressing
import Testing

extension Integration {
    /// The filter trusts only the bridges that hold this machine's containers.
    @Suite(.serialized) struct OtherBridgeTests {
        private func expect(_ open: Set<String>, of letters: [Mailbox.Letter], at boxes: [Mailbox]) async throws {
            let arrived = try await Mailbox.deliver(letters, to: boxes, awaiting: open)
            #expect(arrived == open)
        }

        private func mailboxes(of lab: Lab) async throws -> [Mailbox] {
            var boxes: [Mailbox] = []
            for space in lab.nodes.flatMap(\.pods).map(\.namespace) + [lab.nodes[0].namespace] {
                boxes.append(try await lab.mailbox(in: space))
            }
            return boxes
        }

        @Test func `a stranger on a bridge without an address reaches no container`() async throws {
            let lab = try Lab(nodes: 2)
            let node = lab.nodes[0]
            let stranger = try node.addBridgeWithCard("vmbr1")
            try await lab.joinByToken(.vxlan, flags: ["--ip-masq", "--ipv6", "--ip-forward"])
            let (near, far, subnet) = (node.pods[0], lab.nodes[1].pods[0], try node.subnetEnv().subnet)
            let (forged, translated) = ("\(subnet.base.advanced(by: 77))", "\(subnet.base.advanced(by: 78))")
            try stranger.ip("addr add \(forged)/32 dev lo")
            try node.namespace.shell("iptables -t nat -A PREROUTING -d \(translated) -j DNAT --to \(near.address)")
            let boxes = try await mailboxes(of: lab)
            let letters = [
                stranger.letter("near", to: near.address), stranger.letter("far", to: far.address),
                stranger.letter("IPv6", to: try #require(near.ipv6)),
                stranger.letter("forged, near", to: near.address, from: forged),
                stranger.letter("forged, far", to: far.address, from: forged),
                stranger.letter("translated", to: translated),
                stranger.letter("gateway", to: "\(subnet.base.advanced(by: 1))"),
                stranger.letter("machine", to: node.address), near.namespace.letter("container", to: far.address),
            ]
            // Until the machine has resolved the container's IPv6 address, no datagram for it would arrive in time.
            try await far.exchanges(with: near)
            for isOn in [false, true] {
                try node.setBridgeNetfilter(isOn)
                try await expect(["machine", "container"], of: letters, at: boxes)
            }

            // The machine's address in that LAN may be on an interface on top of the bridge.
            try node.namespace.ip(
                "link set vmbr1 address 02:00:00:00:99:02",
                "link add top link vmbr1 address \(Node.bridgeMAC) up type macvlan", "addr add 203.0.113.1/24 dev top")
            try await waitUntil("feltd has seen it", node.namespace.run("nft", "list table ip6 felt").output) {
                $0.contains("\"top\"")
            }
            try await expect(["machine", "container"], of: letters, at: boxes)
        }

        @Test(arguments: [false, true])
        func `a macvlan without an address lets no stranger in`(isUplink: Bool) async throws {
            let lab = try Lab(nodes: 2)
            let node = lab.nodes[0]
            let stranger = try node.addBridgeWithCard("vmbr1")
            try node.setBridgeNetfilter(true)
            try await lab.joinByToken(.vxlan, flags: ["--ip-masq", "--ipv6", "--ip-forward"])
            if isUplink { try node.namespace.ip("addr add 203.0.113.1/24 dev vmbr1") }
            try node.namespace.ip(
                "link set vmbr1 address 02:00:00:00:99:02",
                "link add top link vmbr1 address \(Node.bridgeMAC) up type macvlan")
            let (near, far, subnet) = (node.pods[0], lab.nodes[1].pods[0], try node.subnetEnv().subnet)
            let forged = "\(subnet.base.advanced(by: 77))"
            try stranger.ip("addr add \(forged)/32 dev lo")
            let boxes = try await mailboxes(of: lab)
            let letters = [
                stranger.letter("near", to: near.address), stranger.letter("far", to: far.address),
                stranger.letter("IPv6", to: try #require(near.ipv6)),
                stranger.letter("forged, far", to: far.address, from: forged),
                stranger.letter("gateway", to: "\(subnet.base.advanced(by: 1))"),
                stranger.letter("machine", to: node.address), near.namespace.letter("container", to: far.address),
            ]
            try await far.exchanges(with: near)
            try await waitUntil("feltd has seen it", node.namespace.run("nft", "list table ip6 felt").output) {
                $0.contains("\"top\"")
            }
            for isOn in [true, false] {
                try node.setBridgeNetfilter(isOn)
                try await expect(["machine", "container"], of: letters, at: boxes)
            }
        }

        @Test func `a bridged uplink that is deleted and returns lets no stranger in`() async throws {
            let lab = try Lab(nodes: 1)
            let node = lab.nodes[0]
            let stranger = try node.addBridgeWithCard("br0")
            try node.namespace.ip("addr add 203.0.113.1/24 dev br0")
            try node.setBridgeNetfilter(true)
            try await node.bringUp()
            let pod = try node.addPod()
            let boxes = try await mailboxes(of: lab)
            let letters = [stranger.letter("container", to: pod.address), stranger.letter("machine", to: node.address)]

            try node.namespace.ip("link del br0")
            try await waitUntil("feltd has seen it", node.namespace.run("nft", "list ruleset").output) {
                !$0.contains("\"br0\"")
            }
            try node.namespace.ip(
                "link add br0 address \(Node.bridgeMAC) up type bridge", "addr add 203.0.113.1/24 dev br0")
            // Once a later network works, feltd has seen the bridge without its card.
            try await node.addNetwork(1).reaches(pod.address)
            try node.stop()
            try node.namespace.ip("link set card master br0")
            try await expect(["machine"], of: letters, at: boxes)
        }

        @Test func `a member in a virtual machine reaches its hypervisor's containers through another card`()
            async throws
        {
            let lab = try Lab(nodes: 2)
            let (host, guest) = (lab.nodes[0], lab.nodes[1])
            try guest.namespace.ip(
                "link set eth0 down", "link set eth0 name eth1", "link set eth1 netns \(host.namespace)")
            try host.namespace.ip(
                "link add vmbr1 up type bridge", "link set eth1 up master vmbr1",
                "link add vm up master vmbr1 type veth peer name eth0 netns \(guest.namespace)")
            try guest.namespace.ip(
                "addr add \(guest.address)/24 dev eth0", "link set eth0 up", "route add default via 192.168.50.254")
            try host.namespace.set("net/ipv4/conf/all/arp_ignore", to: "1")
            try host.setBridgeNetfilter(true)
            try await lab.joinByToken(.hostGateway, flags: ["--ip-masq", "--ipv6", "--ip-forward"])
            try await host.pods[0].exchanges(with: guest.pods[0])

            try await lab.enableRoster()
            try host.leasectl.must("allow", "all", "all", "icmp")
            try host.leasectl.must("allow", "all", "all", "--remove", "--wait")
            try await host.pods[0].exchanges(with: guest.pods[0])

            try host.namespace.ip("addr add 203.0.113.1/24 dev vmbr1", "route add default dev vmbr1 metric 999")
            try await waitUntil("the bridge is an uplink", host.namespace.run("nft", "list table ip6 felt").output) {
                $0.contains("\"vmbr1\" goto outside")
            }
            try await host.pods[0].exchanges(with: guest.pods[0])
        }

        @Test func `a new network changes no rule, and needs feltd only to call Felt's containers`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (node, far) = (lab.nodes[0], try lab.nodes[1].addPod())
            try node.setBridgeNetfilter(true)
            try await lab.enableRoster()
            try node.leasectl.must("allow", "n1", "n2")
            try node.leasectl.must("allow", "all", "all", "--remove", "--wait")
            try node.stop()
            let (pod, container) = (try node.addPod(), try node.addNetwork(1))
            try node.namespace.shell("iptables -t nat -A PREROUTING -d 172.18.1.1 -j DNAT --to \(pod.address)")
            let boxes = try await mailboxes(of: lab)
            let letters = [
                container.letter("direct", to: pod.address), container.letter("published", to: "172.18.1.1"),
                pod.namespace.letter("Felt's", to: far.address),
            ]
            try await expect(["published", "Felt's"], of: letters, at: boxes)
            try await pod.namespace.reaches("172.18.1.2")
            try await node.bringUp()
            try await expect(["direct", "published", "Felt's"], of: letters, at: boxes)

            func handles() throws -> [String] {
                try node.namespace.shell("nft --handle list table ip felt | grep ^table").lines
            }
            let before = try handles()
            for number in 2...4 {
                try await node.addNetwork(number).reaches(pod.address)
                try node.namespace.ip("link del br-\(number)")
            }
            #expect(try handles() == before)
        }
    }
}
