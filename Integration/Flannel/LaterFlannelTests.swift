internal import Addressing
import Testing

extension Integration {
    /// A flannel that is installed on machines which run Felt.
    @Suite(.serialized) struct LaterFlannelTests {
        /// Runs flannel on all machines until it has set them up, with the subnets NETWORK.N.0/24.
        private func installFlannel(in lab: Lab, network: String, subnets: [Int]) async throws {
            let etcd = try Etcd(in: lab.folder)
            try etcd.write(.vxlan, zip(lab.nodes, subnets).map { ($0, $1) })
            var leases = try readText(etcd.file).replacing("10.244", with: network)
            // flannel adopts the device, and publishes its MAC address.
            for node in lab.nodes {
                let mac = try KernelState.linkAddress("flannel.1", in: node.namespace)
                leases.replace("62:77:9a:41:db:0\(node.index)", with: mac)
            }
            try writeText(leases, to: etcd.file)
            for node in lab.nodes { try await Flanneld(on: node, etcd: etcd).stop() }
        }

        /// A pod in the subnet that the subnet file names.
        private func addFlannelsPod(to node: Node) throws -> Pod {
            let env = try node.subnetEnv()
            let pod = Pod(
                namespace: try node.lab.addNamespace("k\(node.index)"), address: "\(env.subnet.base.advanced(by: 2))")
            try node.namespace.ip(
                "link add kube up type bridge", "addr add \(env.gateway)/24 dev kube",
                "link add kube-pod up master kube type veth peer name eth0 netns \(pod.namespace)")
            try pod.namespace.ip(
                "addr add \(pod.address)/24 dev eth0", "link set eth0 up", "route add default via \(env.gateway)")
            return pod
        }

        @Test(arguments: [Backend.vxlan, .auto])
        func `a flannel of another network keeps its entries and its file, and both networks work`(backend: Backend)
            async throws
        {
            let lab = try Lab(nodes: 2)
            lab.configure { $0.backend = backend }
            try await lab.nodes.bringUp()
            let node = lab.nodes[0]
            let pods = try lab.nodes.map { try $0.addPod() }
            try await installFlannel(in: lab, network: "10.42", subnets: [0, 1])
            let flannels = try lab.nodes.map(addFlannelsPod)
            func expectBothNetworks() async throws {
                try await flannels[0].exchanges(with: flannels[1])
                try await pods[0].exchanges(with: pods[1])
                try await node.namespace.reaches(pods[1].address)
                #expect(try node.subnetEnv().subnet.description == "10.42.0.0/24")
                try await waitUntil("doctor reports flannel", node.doctor()) {
                    $0.ids == ["flannel-device", "flannel-file"]
                }
            }
            try await expectBothNetworks()
            // As after a boot at which feltd was slower, but had made the device.
            try node.stop()
            try Command.mustRun(["rm", "-r", node.runFolder])
            let base = pods[0].address.dropLast() + "0"
            try node.namespace.ip("addr del \(base)/32 dev flannel.1", "addr add \(base)/32 dev flannel.1")
            try await node.bringUp()
            try await expectBothNetworks()
            guard backend == .vxlan else { return }

            // The checks by packets need Felt's leases.
            lab.nodes[1].subnetFile = "\(lab.nodes[1].runFolder)/subnet.env"
            try await lab.administrator.fix("flannel-file") { _, _ in node.subnetFile = "\(node.runFolder)/lease.env" }
            try await lab.administrator.fix("flannel-device", of: "flannel.1")
        }

        @Test func `a flannel of the same network is reported, and Felt keeps its paths`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let held = try lab.nodes.map { try $0.subnetEnv() }
            for node in lab.nodes { try node.addPod() }
            let free = (1...4).filter { number in !held.contains { "\($0.subnet)" == "10.244.\(number).0/24" } }
            try await installFlannel(in: lab, network: "10.244", subnets: free)
            try await waitUntil("the subnet files are Felt's", lab.nodes.map { try $0.subnetEnv() }) { $0 == held }
            try await lab.administrator.fix("flannel-network")
        }
    }
}
