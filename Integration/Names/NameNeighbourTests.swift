import TestNeeds
import Testing

extension Integration {
    /// Names beside other software that handles the machine's packets or queries.
    @Suite(.serialized) struct NameNeighbourTests {
        @Test(.needs(.firewalls), arguments: Firewall.allCases)
        func `names resolve behind a firewall, also after it is reloaded`(firewall: Firewall) async throws {
            let lab = try Lab(nodes: 1)
            let (node, resolvers) = (lab.nodes[0], try Resolvers(in: lab))
            let machine = try await Machine(node)
            Firewall.prepare(machine)
            var services = try await firewall.start(on: machine)
            try await node.bringUp()
            let (pod, address) = (try node.addPod(), try node.publish("db"))
            services.append(try node.serveNames())
            for script in [
                "true", firewall == .ufw ? "ufw default deny outgoing; ufw reload" : "firewall-cmd --reload",
            ] {
                try machine.mustRun(["sh", "-ec", script], environment: node.options.environment)
                for space in [pod.namespace, node.namespace] {
                    try await resolvers.expect("db.felt.internal", [address], in: space)
                }
            }
            #expect(services.allSatisfy { $0.status == nil })
        }

        @Test(.needs(.resolved))
        func `names resolve through systemd-resolved, which keeps answering all others`() async throws {
            let lab = try Lab(nodes: 1)
            let (node, resolvers) = (lab.nodes[0], try Resolvers(in: lab))
            let machine = try await Machine(node)
            try await node.bringUp()
            let server = try node.serveNames()
            let services = [try lab.startDNS(), try machine.startResolved()]
            func expect(_ name: String, _ addresses: String...) async throws {
                try await resolvers.expect(name, addresses) { try machine.run($0) }
                try await waitUntil("resolved's NSS module agrees", machine.askResolved(name)) {
                    $0.lines == addresses
                }
            }
            try await expect("example.test", Lab.outsideAddress)
            try await expect("db.felt.internal")
            try await expect("db.felt.internal", node.publish("db"))
            try server.stop()
            try await expect("other.test", Lab.outsideAddress)
            #expect(services.allSatisfy { $0.status == nil })
        }
    }
}
