internal import Addressing
internal import ControlAPI
internal import Glibc
import Testing

extension Integration {
    /// Operator commands on leases.
    @Suite(.serialized) struct LeaseOperationTests {
        /// A cluster in which every node knows that all leases are confirmed.
        private func cluster(nodes: Int, network: String = "10.244.0.0/16") async throws -> Lab {
            let lab = try await Lab.cluster(nodes: nodes) { $0.network = network }
            for node in lab.nodes {
                try await waitUntil("\(node.name) knows \(nodes) confirmed leases", node.leasectl.list()) { leases in
                    leases.count == nodes && leases.allSatisfy { $0.class == "confirmed" }
                }
            }
            return lab
        }

        /// A network with three subnets.
        private static let small = "10.244.0.0/22"

        @Test func `a node is pinned from another one, moves, keeps the pin over a restart, and its pods are reached`()
            async throws
        {
            let lab = try await cluster(nodes: 2, network: Self.small)
            let (one, two) = (lab.nodes[0], lab.nodes[1])
            let held = try one.leasectl.list().map(\.subnet)
            let wanted = try #require((1...3).map { "10.244.\($0).0/24" }.first { !held.contains($0) })
            let before = try two.subnetEnv().subnet
            let dry = try one.leasectl.must("reserve", "n2", wanted, "--dry-run")
            #expect(dry.output.contains(wanted) && dry.output.contains("would"))
            try one.leasectl.must("reserve", "n2", wanted, "--wait", "--timeout", "30")
            #expect(try one.leasectl.lease(of: two)?.class == "static")
            try await waitUntil("subnet.env follows", two.subnetEnv().subnet) { "\($0)" == wanted }
            try await lab.waitConverged()
            #expect(two.log.contains("moved from \(before) to \(wanted)"))
            for node in lab.nodes { try node.addPod() }
            #expect(try lab.pingMatrix() == [])
            try await two.restart()
            #expect(try two.leasectl.lease(of: two)?.class == "static")
            try await waitUntil("n1 knows that n2 is back", one.leasectl.lease(of: two)?.liveness) { $0 == "alive" }
            #expect(try one.leasectl.must("reserve", "n2", wanted, "-o", "json").output.contains("unchanged"))
        }

        @Test func `a refused command says why, has the documented exit status, and changes nothing`()
            async throws
        {
            let lab = try await cluster(nodes: 3, network: Self.small)
            let (one, two) = (lab.nodes[0], lab.nodes[1])
            let before = try one.leasectl.list().map { [$0.node, $0.subnet] }
            // The subnet belongs to another node. This node waits and keeps its own, and moves once the other one is
            // revoked.
            let wanted = try #require(try one.leasectl.lease(of: two)).subnet
            for (command, status) in [
                ("drain n2", 6), ("reserve nobody 10.244.1.0/24", 4), ("reserve self 10.99.1.0/24", 64),
                ("reserve self rubbish", 64), ("node forget n2", 5), ("node replace n2 n3", 5),
                ("revoke 10.244.0.0/24", 4), ("explain nobody", 4), ("reserve self \(wanted)", 5),
                ("reserve self \(wanted) --force --wait --timeout 1", 124),
            ] as [(String, Int32)] {
                let run = try one.leasectl.run(command.split(separator: " ").map(String.init))
                #expect(run.status == .exited(status), "\(run)")
            }
            #expect(try one.leasectl.list().map { [$0.node, $0.subnet] } == before)
            try two.stop()
            try await waitUntil("n2 has left", one.leasectl.lease(of: two)?.liveness) { $0 == "left" }
            #expect(try one.leasectl.run("reserve", "n2", "10.244.1.0/24").status == .exited(5))
            try one.leasectl.must("revoke", wanted, "--wait")
            try await waitUntil("the pinned subnet is taken", one.leasectl.lease(of: one)) {
                $0?.subnet == wanted && $0?.class == "static"
            }
            try await two.bringUp()
            #expect(try one.leasectl.lease(of: two)?.subnet != wanted)
            #expect(try one.leasectl.must("explain", wanted).output.contains("n1"))
        }

        @Test func `a pod makes its node's claim USED permanently, even over a restart`() async throws {
            let lab = try await cluster(nodes: 2)
            let (one, two) = (lab.nodes[0], lab.nodes[1])
            #expect(try two.leasectl.lease(of: one)?.class == "confirmed")
            try one.addPod()
            try await waitUntil("n1's claim is used", two.leasectl.lease(of: one)?.class) { $0 == "used" }
            #expect(one.log.contains("endpoint-attached"))
            #expect(try two.leasectl.lease(of: two)?.class == "confirmed")
            try one.stop(SIGKILL)
            try one.namespace.ip("link del cni0")
            try await one.bringUp()
            #expect(try one.leasectl.lease(of: one)?.class == "used")
        }

        @Test func `an observer holds no subnet, is ready, and reaches all pods`() async throws {
            let lab = try Lab(nodes: 3)
            lab.configure()
            let observer = lab.nodes[2]
            // Another network's CNI configuration is not Felt's to remove.
            let foreign = "\(lab.folder)/cbr0.conflist"
            try writeText(#"{"name":"cbr0"}"#, to: foreign)
            observer.options.extra = ["--observer", "--cni-conf", foreign]
            try await lab.nodes.bringUp()
            let pod = try lab.nodes[0].addPod()
            try await waitUntil("the observer lists both leases", observer.leasectl.list().map(\.node).sorted()) {
                $0 == ["n1", "n2"]
            }
            #expect(!fileExists(observer.subnetFile) && fileExists(foreign))
            #expect(try observer.leasectl.must("status").output.contains("observer"))
            try await waitUntil(
                "the observer reaches a pod", observer.namespace.attempt(["ping", "-c", "1", "-W", "2", pod.address])
            ) { $0.succeeded }
            // Without the flag it claims a subnet.
            try observer.stop()
            observer.options.extra = []
            try await observer.bringUp()
            try await lab.waitConverged()
        }

        @Test
        func `release, move and leave do as told, and the journal shows it while the daemon is down`()
            async throws
        {
            let lab = try await cluster(nodes: 2)
            let (one, two) = (lab.nodes[0], lab.nodes[1])
            let first = try two.subnetEnv().subnet
            try one.leasectl.must("drain", "n2", "--wait", "--timeout", "30")
            try await waitUntil("n2 has moved", two.subnetEnv().subnet) { $0 != first }
            try one.leasectl.must("release", "n2", "--wait", "--timeout", "30")
            try await waitUntil("n2 hands out nothing", fileExists(two.subnetFile)) { !$0 }
            try await two.restart()
            #expect(try two.leasectl.lease(of: two) == nil)
            try two.leasectl.must("reserve", "self", "any", "--wait", "--timeout", "30")
            try await waitUntil("n2 has a subnet again", fileExists(two.subnetFile)) { $0 }
            try two.leasectl.must("leave", "--wait")
            try await waitUntil("n2's lease is gone everywhere", one.leasectl.lease(of: two)) { $0 == nil }
            try two.stop()
            try await waitUntil("n2 has left", one.leasectl.members().map(\.liveness)) { $0.contains("left") }
            try one.leasectl.must("node", "forget", "n2")
            #expect(try one.leasectl.members().map(\.node) == ["n1"])
            let events = try two.leasectl.must("events")
            #expect(events.errors.contains("not running"), "\(events)")
            for word in ["claimed", "confirmed", "moved", "released"] {
                #expect(events.output.contains(word), "\(word) is not in \(events.output)")
            }
        }

        @Test func `events shows a machine's outages and returns, also across a restart`() async throws {
            let lab = try await cluster(nodes: 2)
            let (one, two) = (lab.nodes[0], lab.nodes[1])
            func history() throws -> [EventKind] {
                let events: [EventInfo] = try one.leasectl.decode(["events"])
                return events.filter { $0.node == "n2" && $0.kind.rawValue.hasPrefix("member") }.map(\.kind)
            }
            try lab.partition([one], [two])
            try await waitUntil("n2 is down", history()) { $0 == [.memberUnreachable] }
            try lab.heal()
            try await waitUntil("n2 is back", history()) { $0 == [.memberUnreachable, .memberAlive] }
            try two.stop()
            try await waitUntil("n2 has stopped", history()) { $0.last == .memberLeft }
            try await one.restart()
            try await two.bringUp()
            try await waitUntil("n2 is back again", history()) {
                $0 == [.memberUnreachable, .memberAlive, .memberLeft, .memberAlive]
            }
        }

        @Test func `a reinstalled machine with the same name takes its predecessor's subnet when told to`()
            async throws
        {
            let lab = try await cluster(nodes: 2)
            let (one, two) = (lab.nodes[0], lab.nodes[1])
            let before = try two.leasectl.status()
            try two.stop(SIGKILL)
            try two.wipe()
            try two.namespace.ip("link del flannel.1")
            try await waitUntil("the old one is missed", one.leasectl.lease(of: two)?.liveness) { $0 == "unreachable" }
            try await two.bringUp()
            let fresh = try two.leasectl.status()
            #expect(fresh.nodeID != before.nodeID && fresh.lease != before.lease)
            try one.leasectl.must("node", "replace", "n2", "n2", "--wait", "--timeout", "30")
            try await waitUntil("the new one has the subnet", two.leasectl.status().lease) { $0 == before.lease }
            #expect(try one.leasectl.members().count == 2)
            try await lab.waitConverged()
        }
    }
}
