internal import ControlAPI
internal import Problems
import Testing

extension Integration {
    /// A routing rule sends all packets of a machine's only container to a VPN's table.
    @Suite(.serialized) struct RoutedContainerTests {
        @Test(arguments: [Backend.vxlan, .auto])
        func `status fails for the VPN's blackhole, and not for a VPN that is up`(backend: Backend) async throws {
            let lab = try Lab(nodes: 3)
            let caller = lab.nodes[0]
            let blackholed = lab.nodes[1]
            let tunnelled = lab.nodes[2]
            if backend == .auto { caller.options.extra += ["--no-plain-routes"] }
            try await lab.joinByToken(backend)
            let pods = [blackholed, tunnelled].map { $0.pods[0] }
            let listeners = try pods.map { try $0.answerCallers(log: "\(lab.folder)/callers") }
            defer { withExtendedLifetime(listeners) {} }
            for pod in pods { try await waitUntil("it answers", caller.pods[0].call(pod)) { !$0.lines.isEmpty } }
            try await caller.waitForHealthyFleet(of: lab.nodes.count)

            for (node, route) in [(blackholed, "blackhole default"), (tunnelled, "default dev vpn")] {
                try node.namespace.ip(
                    "link add vpn up type veth peer name provider", "link set provider up",
                    "route add \(route) table 200", "rule add pref 100 from \(node.pods[0].address) lookup 200")
            }
            try await waitUntil("the blackhole shows", within: .seconds(120)) {
                for pod in pods {
                    let call = ["socat", "-u", "/dev/null", "TCP:\(pod.address):7000,connect-timeout=0.5"]
                    #expect(try !caller.pods[0].namespace.attempt(call).succeeded)
                }
                let problems = try caller.reports()[blackholed.name]?.ownProblems
                return problems == [.forwardDrop] ? nil : "\(problems ?? [])"
            }
            #expect(try caller.leasectl.run("status", "--all").status == .exited(5))
            #expect(try caller.reports()[tunnelled.name]?.ownProblems == [])

            for node in [blackholed, tunnelled] {
                try node.namespace.ip("rule add pref 1 to 10.244.0.0/16 lookup main")
                #expect(try !caller.pods[0].call(node.pods[0]).lines.isEmpty)
            }
            try await caller.waitForHealthyFleet(of: lab.nodes.count)
        }
    }
}
