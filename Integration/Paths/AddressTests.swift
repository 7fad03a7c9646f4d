import Addressing
import Agent
import Glibc
import Keys
import TestNeeds
import Testing

extension Integration {
    /// Machines with several addresses, or with changing ones.
    @Suite(.serialized) struct AddressTests {
        @Test func `a new default route and a further address cost no packet, also across a restart`() async throws {
            let lab = try Lab(nodes: 2)
            let (node, peer) = (lab.nodes[0], lab.nodes[1])
            // As from DHCP. At a first start, a permanent address would be preferred.
            try node.namespace.ip("addr change \(node.address)/24 dev eth0 valid_lft 3600 preferred_lft 3600")
            try await lab.bringUpByToken()
            try await lab.waitForPackets()
            let stream = try lab.stream(from: peer.pods[0], to: node.pods[0])
            try await stream.flow()
            try node.namespace.ip(
                "link add docker0 up type bridge", "addr add 172.17.0.1/16 dev docker0",
                "addr add 192.168.50.99/24 dev eth0", "addr add 172.20.0.1/24 dev eth0")
            try lab.addUplink(to: node, address: "10.64.0.15")
            try await waitUntil("the peer knows the stable addresses", peer.tokenAddresses()) {
                $0 == [peer.address, node.address, "172.20.0.1", "10.64.0.15"]
            }
            // Peers are stored in batches. A machine that has none chooses its address anew.
            let query = ["sqlite3", "-readonly", "\(node.stateFolder)/felt.db", "SELECT count(*) FROM peers"]
            try await waitUntil("the peer is on the disk", Command.run(query).lines) { $0 == ["1"] }
            try await node.restart(SIGKILL)
            try await stream.flow()
            try await stream.finishWithoutLoss()
            #expect(!node.log.contains("underlay-changed"))
            node.options.extra = ["--iface", node.address]
            try await node.restart()
            #expect(try node.tokenAddresses() == [node.address, peer.address])
        }

        @Test func `machines find each other after their LAN is renumbered, also while they were off`() async throws {
            let lab = try Lab(nodes: 3)
            try await lab.bringUpByToken()
            try await lab.waitForPackets()
            // This one reads its peers' datagrams before it learns of its new address.
            try lab.nodes[0].whilePaused {
                try lab.renumber(to: "192.168.178")
                sleep(1)
            }
            try await lab.waitForPackets()
            #expect(!lab.nodes.contains { $0.log.contains("behind-nat") })
            for node in lab.nodes {
                try node.stop(SIGKILL)
                try node.namespace.ip("link del flannel.1")
            }
            try lab.renumber(to: "10.0.0")
            try await lab.nodes.bringUp()
            try await lab.waitForPackets()
        }

        @Test(arguments: [false, true])
        func `with --no-discover a renumbered LAN needs doctor's advice, which costs no subnet`(isManaged: Bool)
            async throws
        {
            let lab = try Lab(nodes: 2)
            for node in lab.nodes { node.options.extra = ["--no-discover"] }
            try await lab.bringUpByToken()
            if isManaged { try await lab.enableRoster() }
            // It has joined by a token, and is not the admin.
            let node = lab.nodes[1]
            try await lab.waitForPackets()
            let tap = try PacketTap(in: node.namespace)
            try lab.renumber(to: "192.168.178")
            try await waitUntil("the peer is missed", node.leasectl.status()) { $0.peers.unreachable == 1 }
            try await lab.administrator.fix("down", on: node) { fix, _ in
                #expect(!tap.take().contains { $0.target.hasPrefix("239.") })
                #expect(fix.hasSuffix("run here: feltd up --join ADDRESS"))
                node.options.join = ["192.168.178.1"]
                try await node.restart()
            }
            try await lab.waitForPackets()
        }

        @Test func `a search for a missing peer leaves the other clusters of the LAN alone`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (sameKey, otherKey) = (try lab.addNode(), try lab.addNode())
            try otherKey.useAnotherKey()
            try await [sameKey, otherKey].bringUp()
            let tap = try PacketTap(in: sameKey.namespace)
            try lab.nodes[1].stop(SIGKILL)
            try await waitUntil("the search is heard", sameKey.leasectl.count("datagramsReceived")) { $0 >= 2 }
            #expect(tap.gossip(from: sameKey.address).isEmpty)
            #expect(try sameKey.leasectl.members().count == 1)
            #expect(try otherKey.leasectl.count("datagramsRejected") == 0)
        }

        @Test func `a second network carries the packets only while the first one is broken`() async throws {
            let lab = try Lab(nodes: 2)
            let (node, peer) = (lab.nodes[0], lab.nodes[1])
            let router = try lab.addRoutedNetwork(for: "10.64.0.0/16")
            peer.options.join = [node.address]
            try await lab.nodes.bringUp()
            try await lab.waitForPackets()
            try lab.partition([node], [peer])
            try await lab.waitForPackets()
            try lab.heal()
            try await waitUntil("both are back on the LAN", node.leasectl.list().map(\.publicIP).sorted()) {
                $0 == [node.address, peer.address]
            }
            try router.set("net/ipv4/ip_forward", to: "0")
            try await lab.waitForPackets()
        }

        @Test func `routed underlays stay when the machines also share a LAN`() async throws {
            let lab = try Lab(nodes: 2)
            try lab.addRoutedNetwork(for: "default")
            lab.nodes[1].options.join = ["10.64.1.2"]
            try await lab.nodes.bringUp()
            try await lab.waitForPackets()
            let stream = try lab.stream(from: lab.nodes[0].pods[0], to: lab.nodes[1].pods[0])
            // Longer than a trial.
            try await Task.sleep(for: .seconds(3))
            try await stream.finishWithoutLoss()
            #expect(try lab.nodes[0].leasectl.list().map(\.publicIP).sorted() == ["10.64.1.2", "10.64.2.2"])
        }

        /// Vagrant gives all machines the same address, and mobile networks give them different ones.
        @Test(arguments: [(true, Backend.vxlan), (false, .hostGateway)])
        func `machines whose default routes lead elsewhere use their shared LAN`(isSame: Bool, backend: Backend)
            async throws
        {
            let lab = try Lab(nodes: 3)
            for node in lab.nodes {
                try lab.addUplink(to: node, address: "10.0.\(isSame ? 2 : node.index).15")
                node.options.backend = backend
                node.options.extra = ["--no-discover"]
            }
            try await lab.nodes[0].bringUp()
            // Before the move: the first container makes the node store its record.
            try lab.nodes[0].addPod()
            for node in lab.nodes.dropFirst() { try node.useToken(of: lab.nodes[0]) }
            try await lab.nodes.dropFirst().bringUp()
            try await lab.waitForPackets()
            for node in lab.nodes { try node.stop() }
            try await lab.nodes[0].bringUp()
            #expect(try lab.nodes[0].tokenAddresses().first == lab.nodes[0].address)
        }
    }

    @Suite(.serialized) struct TokenTests {
        @Test func `holders of a token wait for the cluster's settings, also together and across a restart`()
            async throws
        {
            let lab = try Lab(nodes: 3)
            let (first, joiners) = (lab.nodes[0], Array(lab.nodes.dropFirst()))
            first.options.network = "10.77.0.0/16"
            first.options.backend = .hostGateway
            try await first.bringUp()
            try lab.partition([first], joiners)
            for node in joiners {
                try node.useToken(of: first)
                node.options.join += joiners.map(\.address)
                node.options.extra = ["--join-timeout", "1"]
                try node.start()
            }
            for node in joiners { try await waitUntil("\(node.name) waits", node.log) { $0.contains("join-waiting") } }
            try lab.administrator.find("seeds-silent", on: joiners[0])
            try joiners[0].stop(SIGKILL)
            try joiners[0].start()
            try await waitUntil("it waits again", joiners[0].log) { $0.ranges(of: "join-waiting").count == 2 }
            #expect(!joiners.contains { fileExists($0.subnetFile) })
            try lab.heal()
            for node in joiners { try await node.waitReady() }
            try await lab.waitForPackets()
            #expect(try joiners.allSatisfy { try $0.leasectl.status().backend == "host-gw" })
        }

        @Test func `a token works while its machine is off: through its other addresses, or on the LAN`() async throws {
            let lab = try Lab(nodes: 4)
            let (first, second, early, late) = (lab.nodes[0], lab.nodes[1], lab.nodes[2], lab.nodes[3])
            first.options.network = "10.77.0.0/16"
            try await first.bringUp()
            for node in [second, early] { try node.useToken(of: first) }
            try await second.bringUp()
            try late.useToken(of: first)
            late.options.extra = ["--no-discover"]
            try first.stop(SIGKILL)
            try await [early, late].bringUp()
            try await lab.waitForPackets(among: [second, early, late])
            // After a restart, the peers know a higher incarnation than a node without a database has.
            try await second.restart()
            try await waitUntil("it is back", second.leasectl.status()) { $0.peers.alive == 2 }
            let lease = try second.leasectl.status().lease
            try second.stop(SIGKILL)
            try second.namespace.shell("rm \(second.stateFolder)/felt.db*")
            try await second.bringUp()
            #expect(try second.leasectl.status().lease == lease)
            try await lab.waitForPackets(among: [second, early, late])
        }

        @Test func `the tokens of a cloud machine and its peers gain the public address that a peer has used`()
            async throws
        {
            let lab = try Lab(nodes: 3)
            let (cloud, home, next) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            try lab.putBehindNAT(cloud, .open)
            try await cloud.bringUp()
            try home.useToken(of: cloud)
            home.options.join.append("192.168.50.101")
            try await home.bringUp()
            for node in [cloud, home] {
                try await waitUntil("\(node.name) knows it", node.tokenAddresses()) { $0.contains("192.168.50.101") }
            }
            try home.stop()
            try next.useToken(of: cloud)
            try await next.bringUp()
        }

        @Test(arguments: [true, false])
        func `a copy of the first machine's disk joins the original as a new node`(usesUp: Bool) async throws {
            let lab = try Lab(nodes: 2)
            let (original, copy) = (lab.nodes[0], lab.nodes[1])
            original.options.keyFile = nil
            try await original.bringUp()
            let before = try original.leasectl.status()
            try original.whilePaused { try Command.mustRun(["cp", "-a", original.stateFolder, copy.stateFolder]) }
            try copy.useToken(of: original)
            let machine = try await Machine(copy)
            let script = "echo \(copy.options.join[0]) | feltd \(usesUp ? "up" : "") --join - --name n2"
            let process = try machine.start(["sh", "-c", script], log: copy.logFile)
            try await waitUntil("the copy has a subnet of its own", copy.leasectl.status()) {
                $0.ready && $0.nodeID != before.nodeID && $0.lease != before.lease
            }
            try await lab.waitForPackets()
            let after = try original.leasectl.status()
            #expect(after.nodeID == before.nodeID && after.lease == before.lease)
            if usesUp {
                try await waitUntil("up shows the token", process.log) {
                    $0.contains("leads to 192.168.50.2:8473, 192.168.50.1:8473:\n  echo felt1-")
                }
            }
            try withExtendedLifetime(process) { try machine.end() }
        }
    }
}

@Suite(.serialized, LabScope(), .needs(.formerRelease)) struct FormerJoinTests {
    @Test func `the former release joins by a later address of a token`() async throws {
        let lab = try Lab(nodes: 3)
        let (first, second, former) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
        first.options.network = "10.77.0.0/16"
        for node in [first, second] {
            for lan in 1...3 { try node.namespace.ip("addr add 172.2\(node.index).\(lan).1/24 dev eth0") }
        }
        try await first.bringUp()
        try second.useToken(of: first)
        try await second.bringUp()
        #expect(try first.tokenAddresses().count == 8)
        try former.useToken(of: first)
        former.program = try Binaries.former("feltd")
        try first.stop(SIGKILL)
        try await former.bringUp()
        try await lab.waitForPackets(among: [second, former])
    }
}

extension Lab {
    /// Gives each node a pod, and waits until all pods answer each other.
    fileprivate func waitForPackets(among some: [Node]? = nil) async throws {
        let members = some ?? nodes
        for node in members where node.pods.isEmpty { try node.addPod() }
        try await waitUntil("all pods answer", Self.pingMatrix(of: members, limit: .milliseconds(500))) { $0.isEmpty }
    }

    /// Moves the node's default route to a new interface that leads to no other node.
    fileprivate func addUplink(to node: Node, address: String) throws {
        let gateway = address.split(separator: ".").dropLast().joined(separator: ".") + ".2"
        try addNamespace("u\(node.index)").ip(
            "link add wan up type veth peer name wwan0 netns \(node.namespace)", "addr add \(gateway)/24 dev wan")
        try node.namespace.ip(
            "addr add \(address)/24 dev wwan0", "link set wwan0 up", "route replace default via \(gateway)")
    }

    /// Connects each node to one router, as 10.64.<index>.2, and routes this destination there.
    @discardableResult fileprivate func addRoutedNetwork(for destination: String) throws -> NetworkNamespace {
        let router = try addNamespace("wan")
        try router.set("net/ipv4/ip_forward", to: "1")
        for node in nodes {
            let (port, lan) = ("w\(node.index)", "10.64.\(node.index)")
            try router.ip(
                "link add \(port) up type veth peer name wan0 netns \(node.namespace)",
                "addr add \(lan).1/24 dev \(port)")
            try node.namespace.ip(
                "addr add \(lan).2/24 dev wan0", "link set wan0 up", "route replace \(destination) via \(lan).1")
        }
        return router
    }

    /// No machine gets its new address while another still has its old one.
    fileprivate func renumber(to lan: String) throws {
        for node in nodes { try node.namespace.ip("-4 addr flush dev eth0") }
        for node in nodes {
            try node.namespace.ip("addr add \(lan).\(node.index)/24 dev eth0", "route add default via \(lan).254")
        }
    }
}

extension Node {
    /// Leaves the key and the network's settings to the cluster.
    fileprivate func useToken(of member: Node) throws {
        options.keyFile = nil
        options.network = nil
        options.backend = nil
        options.join = try member.leasectl.must("token").lines
    }

    fileprivate func tokenAddresses() throws -> [String] {
        try JoinToken(foundIn: leasectl.must("token").output).seeds.map { "\($0.address)" }
    }
}
