internal import Addressing
internal import Glibc
internal import TestNeeds
import Testing

extension Integration {
    /// Debian's containernetworking-plugins with the file that `feltd --cni-conf` maintains.
    @Suite(.serialized, .needs(.runtimes)) struct CNITests {
        private func start(_ lab: Lab, backend: Backend, _ more: [String] = []) async throws -> [CNIPlugins] {
            lab.configure { $0.backend = backend }
            let plugins = lab.nodes.map { CNIPlugins(node: $0, path: "\($0.folder)/net.d/10-felt.conflist") }
            for (node, plugin) in zip(lab.nodes, plugins) {
                node.options.extra = ["--cni-conf", plugin.path] + more
                try node.start()
            }
            for node in lab.nodes { try await node.waitReady() }
            try await lab.waitConverged(backend: backend)
            return plugins
        }

        @Test(arguments: Backend.allCases, [true, false])
        func `containers connected by CNI plugins reach those of the other node under their own addresses`(
            backend: Backend, masquerading: Bool
        ) async throws {
            try await Lab.with(nodes: 2) { lab in
                let plugins = try await start(lab, backend: backend, masquerading ? ["--ip-masq"] : [])
                var pods: [Pod] = []
                for (index, plugin) in plugins.enumerated() {
                    for number in 1...2 {
                        let pod = try plugin.add(try lab.addNamespace("c\(index)\(number)"))
                        let subnet = try plugin.node.subnetEnv().subnet
                        #expect(subnet.contains(try IPv4Address(parsing: pod.address)))
                        #expect(try pod.ping("127.0.0.1").succeeded)
                        pods.append(pod)
                    }
                }
                for from in pods {
                    for to in pods where to.address != from.address {
                        let ping = try from.ping(to)
                        #expect(ping.succeeded, "\(ping.report)")
                    }
                }
                let listener = try pods[2].answerCallers(log: "\(lab.folder)/listener")
                try await waitUntil("the container sees the caller's own address") {
                    let call = try pods[0].call(pods[2])
                    return call.lines == [pods[0].address] ? nil : call.report + listener.log
                }
                for (pod, plugin) in zip(pods, [plugins[0], plugins[0], plugins[1], plugins[1]]) {
                    try plugin.delete(pod)
                    #expect(
                        try Command.run(["ip", "-n", pod.namespace.name, "link", "show", "eth0"]).succeeded == false)
                }
            }
        }

        @Test func `containers reach each other and the LAN, and are published, although FORWARD drops the rest`()
            async throws
        {
            try await Lab.with(nodes: 1) { lab in
                let plugins = try await start(lab, backend: .vxlan)
                let node = lab.nodes[0]
                try node.namespace.shell("iptables -P FORWARD DROP")
                let pods = try ["a", "b"].map { try plugins[0].add(try lab.addNamespace($0)) }
                try await waitUntil("feltd accepts their packets", node.namespace.run("iptables-save")) {
                    $0.output.contains("-o cni0")
                }
                #expect(try pods[0].ping(pods[1]).succeeded && pods[0].ping("192.168.50.254").succeeded)
                let listener = try pods[1].answerCallers(log: "\(lab.folder)/listener")
                // As the portmap plugin does for a published port.
                let target = "\(pods[1].address):7000"
                try node.namespace.shell("iptables -t nat -A PREROUTING -p tcp --dport 8080 -j DNAT --to \(target)")
                try await waitUntil("a machine on the LAN reaches the published port") {
                    let call = try lab.fabric.attempt([
                        "socat", "-T", "2", "-", "TCP:\(node.address):8080,connect-timeout=1",
                    ])
                    return call.lines == ["192.168.50.254"] ? nil : call.report + listener.log
                }
            }
        }

        @Test func `after a change of subnet the CNI file has the new one, and new containers get it and are reached`()
            async throws
        {
            try await Lab.with(nodes: 2) { lab in
                let plugins = try await start(lab, backend: .vxlan)
                let (node, other) = (lab.nodes[0], lab.nodes[1])
                let old = try node.subnetEnv().subnet
                let before = try plugins[0].add(try lab.addNamespace("before"))
                let far = try plugins[1].add(try lab.addNamespace("far"))
                #expect(try far.ping(before).succeeded)

                let refused = try node.leasectl.run(["move"])
                #expect(refused.status == .exited(5), "\(refused.report)")
                #expect(refused.errors.contains("1 running container loses its network"), "\(refused.report)")
                // Another node requests this one's subnet, pinned or not.
                #expect(try node.leasectl.run(["reserve", "self", "\(old)", "--wait"]).succeeded)
                let taken = "\(try other.subnetEnv().subnet)"
                let commands = [
                    ["release", node.name], ["revoke", node.name], ["reserve", node.name, try lab.freeSubnet()],
                    // Otherwise it would lose its subnet when the other one is free.
                    ["reserve", node.name, taken],
                ]
                for command in commands {
                    let elsewhere = try other.leasectl.run(command)
                    #expect(elsewhere.status == .exited(5), "\(elsewhere.report)")
                    #expect(elsewhere.errors.contains("1 running container loses its network"), "\(elsewhere.report)")
                    let dry = try other.leasectl.run(command + ["--dry-run"])
                    #expect(dry.output.contains("1 running container loses its network"), "\(dry.report)")
                }
                #expect(try node.leasectl.run(["reserve", "self", "any", "--wait"]).succeeded)
                let move = try node.leasectl.run(["move", "--force", "--wait", "--timeout", "60"])
                #expect(move.succeeded, "\(move.report)")
                try await waitUntil("the files name another subnet") {
                    let subnet = try node.subnetEnv().subnet
                    return try subnet != old && readText(plugins[0].path).contains("\"\(subnet)\"") ? nil : "\(subnet)"
                }
                try await lab.waitConverged(backend: .vxlan)

                let after = try plugins[0].add(try lab.addNamespace("after"))
                #expect(try node.subnetEnv().subnet.contains(try IPv4Address(parsing: after.address)))
                #expect(try far.ping(after).succeeded)
                #expect(try after.ping(far).succeeded)
                // As documented: containers that ran before are cut off, and can still be removed.
                #expect(try far.ping(before, limit: 1).succeeded == false)
                try plugins[0].delete(before)
                #expect(try far.ping(after).succeeded)
                #expect(other.log.contains("fatal") == false)
            }
        }

        /// Ends the containers without a word to the plugins, and boots again. Only the disk keeps its contents.
        private func cutPower(of node: Node, with pods: [Pod]) async throws {
            try node.stop(SIGKILL)
            for pod in pods { try pod.namespace.ip("link del eth0") }
            try node.namespace.ip("link del cni0")
            try Command.mustRun(["rm", "-r", node.runFolder])
            try await node.bringUp()
        }

        @Test(arguments: [false, true])
        func `containers keep their addresses through an upgrade, and return under their IDs after a power cut`(
            isUpgraded: Bool
        ) async throws {
            let lab = try Lab(nodes: 1)
            let (node, disk) = (lab.nodes[0], "\(lab.nodes[0].folder)/var-lib")
            // feltd sees the same /var/lib as the plugins.
            try makeFolder(disk)
            node.wrapper = ["unshare", "--mount", "sh", "-c", #"mount --bind "$0" /var/lib && exec "$@""#, disk]
            let dualStack = ["--ip-masq", "--ipv6-network", "fd12:3456:789a::/48"]
            let plugins = try await start(lab, backend: .vxlan, dualStack)[0]
            try node.stop()
            if isUpgraded {
                // Earlier releases left the folder to host-local.
                let lines = try readText(plugins.path).split(separator: "\n").filter { !$0.contains("dataDir") }
                try writeText(lines.joined(separator: "\n"), to: plugins.path, mode: 0o644)
                try Command.mustRun(["rm", "-rf", "\(node.runFolder)/cni"])
            }
            var pods = try ["a", "b"].map { try plugins.add(try lab.addNamespace($0)) }
            try await node.bringUp()
            pods.append(try plugins.add(try lab.addNamespace("c")))
            #expect(Set(pods.map(\.address)).count == 3)
            #expect(Set(pods.compactMap(\.ipv6)).count == 3)
            // host-local refuses an ID whose address it has not released.
            try plugins.delete(pods[0])
            pods[0] = try plugins.add(pods[0].namespace)

            try await cutPower(of: node, with: pods)
            pods = try pods.map { try plugins.add($0.namespace) }
            #expect(Set(pods.map(\.address)).count == 3)
            #expect(try pods[0].ping(pods[2]).succeeded)
        }

        @Test func `doctor finds what keeps the plugins from connecting a container`() async throws {
            let lab = try Lab(nodes: 2)
            let (node, administrator) = (lab.nodes[0], lab.administrator)
            let machine = try await Machine(node)
            let plugins = CNIPlugins(node: node, path: "\(node.folder)/etc/cni/net.d/10-felt.conflist")
            lab.configure()
            node.options.extra = ["--cni-conf", plugins.path]
            try await lab.nodes.bringUp()
            let folder = "\(node.folder)/plugins"
            administrator.examine = {
                try $0.leasectl.decode(
                    machine.run(["leasectl", "doctor", "-o", "json"], environment: ["CNI_PATH": folder]))
            }
            try await administrator.fix("cni-plugin-missing") { _, _ in
                #expect(administrator.calls == ["apt-get install containernetworking-plugins"])
                symlink(CNIPlugins.folder, folder)
            }

            try writeText(readText(plugins.path).replacing("0.4.0", with: "9.0.0"), to: plugins.path, mode: 0o644)
            let container = try lab.addNamespace("container")
            #expect(throws: LabError.self) { try plugins.add(container) }
            try await administrator.fix("cni-version")

            // FELT_RUNTIMES may have another one.
            let programs = try machine.run(["sh", "-c", "readlink -f $(which -a iptables) | sort -u"]).lines
            for program in programs { try machine.mustRun(["mount", "--bind", "/dev/null", program]) }
            try await administrator.fix("cni-no-iptables") { _, _ in
                #expect(administrator.calls.last == "apt-get install iptables")
                try machine.mustRun(["umount"] + programs)
            }
            #expect(try lab.nodes[1].addPod().ping(plugins.add(container)).succeeded)
        }

        /// flannel's own plugin, which Debian does not package, reads the variables under these names and requires the
        /// first three (flannel-io/cni-plugin, flannel.go: loadFlannelSubnetEnv).
        @Test(arguments: [[], ["--ip-masq"]])
        func `subnet.env holds what flannel's CNI plugin needs, once each, without quotes`(more: [String]) async throws
        {
            try await Lab.with(nodes: 1) { lab in
                _ = try await start(lab, backend: .vxlan, more)
                let lines = try readText(lab.nodes[0].subnetFile).split(separator: "\n")
                let pairs = lines.map { $0.split(separator: "=", maxSplits: 1).map(String.init) }
                #expect(pairs.allSatisfy { $0.count == 2 && !$0[1].contains("\"") && !$0[1].contains(" ") })
                let values = try #require(Optional(Dictionary(grouping: pairs, by: { $0[0] })))
                #expect(values.values.allSatisfy { $0.count == 1 })
                let network = try IPv4Block(parsing: try #require(values["FLANNEL_NETWORK"]?[0][1]))
                let bridge = try #require(values["FLANNEL_SUBNET"]?[0][1]).split(separator: "/")
                #expect(network.contains(try IPv4Address(parsing: bridge[0])) && Int(bridge[1]) == 24)
                #expect(UInt(try #require(values["FLANNEL_MTU"]?[0][1])) == 1450)
                #expect(values["FLANNEL_IPMASQ"]?[0][1] == (more.isEmpty ? "false" : "true"))
            }
        }
    }
}
