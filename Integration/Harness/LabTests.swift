internal import Addressing
internal import Glibc
import Testing

extension Integration {
    /// Tests the lab itself: it must detect faults. feltd is stopped, so that it repairs nothing.
    @Suite(.serialized) struct LabTests {
        private func abandonedCluster() async throws -> Lab {
            let lab = try await Lab.cluster(nodes: 2)
            for node in lab.nodes { try node.stop() }
            return lab
        }

        @Test(arguments: [
            ("route del SUBNET/24", "routes"), ("route add 10.245.9.0/24 via 192.168.50.2 proto 70", "routes"),
            ("neigh change SUBNET lladdr 02:00:00:00:00:99 dev flannel.1 nud permanent", "neighbours"),
            ("addr add 10.245.9.0/32 dev flannel.1", "addresses"), ("link del flannel.1", "forwarding"),
        ])
        func `a single wrong entry is detected`(damage: String, part: String) async throws {
            let lab = try await abandonedCluster()
            let (node, peer) = (lab.nodes[0], lab.nodes[1])
            let expected = try KernelState(expectedOn: node, peers: [peer], backend: .vxlan)
            #expect(try expected.difference(to: KernelState(observing: node)) == nil)
            try node.namespace.ip(damage.replacing("SUBNET", with: "\(peer.subnetEnv().subnet.base)"))
            let difference = try expected.difference(to: KernelState(observing: node))
            #expect(difference?.contains("\(part):") == true, "\(difference ?? "none")")
        }

        @Test func `a cut loses packets, and healing ends the loss`() async throws {
            let lab = try await abandonedCluster()
            let pods = try lab.nodes.map { try $0.addPod() }
            let ping = try lab.stream(from: pods[0], to: pods[1])
            try await ping.flow()
            try lab.partition([lab.nodes[0]], [lab.nodes[1]])
            #expect(try pods[0].ping(pods[1], limit: 1).status == .exited(1))
            try lab.heal()
            #expect(try await !ping.finish().isEmpty)
            try await lab.stream(from: pods[0], to: pods[1]).finishWithoutLoss()
        }

        @Test(arguments: Backend.allCases)
        func `each method of the stranger reaches a container once the filter is gone`(backend: Backend) async throws {
            let lab = try await Lab.cluster(nodes: 2, backend: backend)
            try await lab.checkPackets()
            for node in lab.nodes {
                try node.stop()
                try node.namespace.run("nft", "flush ruleset")
            }
            try await lab.checkPackets(PacketCheck(connected: lab.nodes, admitsStrangers: true))
            await #expect(throws: LabError.self) { try await lab.checkPackets(.among(lab.nodes)) }
        }

        @Test func `the monitor reports changes of the overlay, and no others`() async throws {
            let lab = try await abandonedCluster()
            let (space, subnet) = (lab.nodes[0].namespace, try lab.nodes[1].subnetEnv().subnet)
            let monitor = try await KernelMonitor(on: lab.nodes[0])
            try space.ip("link add other type bridge")
            #expect(try await monitor.changes() == [])
            for change in [
                "ip route change \(subnet) via \(subnet.base) dev flannel.1 proto 70 mtu 1400 onlink",
                "ip neigh change \(subnet.base) lladdr 02:00:00:00:00:99 dev flannel.1 nud permanent",
                "ip addr add 10.245.9.0/32 dev flannel.1", "ip link set flannel.1 down",
                "bridge fdb add 02:00:00:00:00:99 dev flannel.1 dst 192.168.50.9 self permanent",
            ] {
                let before = try await monitor.changes()
                try space.shell(change)
                let after = try await monitor.changes()
                #expect(after.count > before.count, "after \(change): \(after)")
            }
        }

        @Test func `the remains of a crashed run are removed, those of a running one are not`() async throws {
            // The owner runs during the setup. Otherwise another suite would remove the namespace at its start.
            let owner = try BackgroundProcess(["sleep", "1000"], log: "/dev/null")
            let (abandoned, folder) = (NetworkNamespace(name: "ft\(owner.pid)-1-n1"), "/tmp/ft\(owner.pid)-1")
            let used = NetworkNamespace(name: "ft\(getpid())-0-n1")
            defer { for space in [abandoned, used] { space.remove() } }
            for space in [abandoned, used] { try space.make() }
            try makeFolder(folder)
            // Not in the folder, which a suite that starts beside this one may remove.
            let process = try BackgroundProcess(abandoned.inside(["sleep", "1000"]), log: "/dev/null")
            try await waitUntil("sleep runs inside", Command.run(["ip", "netns", "pids", abandoned.name]).lines) {
                $0 == ["\(process.pid)"]
            }
            try owner.stop(SIGKILL)
            Leftovers.sweep()
            #expect(!folderNames("/run/netns").contains(abandoned.name) && !fileExists(folder))
            #expect(folderNames("/run/netns").contains(used.name))
            try await waitUntil("sleep has ended", process.status) { $0 == .signalled(SIGKILL) }
        }
    }
}
