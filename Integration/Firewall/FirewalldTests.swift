internal import Addressing
internal import TestNeeds
import Testing

/// A machine behind firewalld, whose services answer with the number of their port.
private final class Server {
    static let ports = [22, 80, 5_432, 7_000, 9_090]

    let machine: Machine
    private var firewall: [BackgroundProcess] = []
    private var listeners: [BackgroundProcess] = []

    init(_ node: Node) async throws {
        machine = try await Machine(node)
        Firewall.prepare(machine)
        // feltd looks at the files of the machine's firewalld.
        let script = #"mount --bind "$0" /etc/firewalld && exec "$@""#
        node.wrapper = ["unshare", "--mount", "sh", "-c", script, "\(node.folder)/etc/firewalld"]
        // Otherwise most refusals would take a second.
        for limit in ["ipv4/icmp_ratelimit", "ipv6/icmp/ratelimit"] { try node.namespace.set("net/\(limit)", to: "0") }
        for port in Self.ports {
            let listener = ["socat", "TCP6-LISTEN:\(port),fork,reuseaddr,ipv6only=0", "SYSTEM:echo \(port)"]
            listeners.append(try BackgroundProcess(node.namespace.inside(listener), log: "\(node.folder)/\(port).log"))
        }
        firewall = try await Firewall.firewalld.start(on: machine)
    }

    @discardableResult func run(_ script: String) throws -> String {
        let environment = machine.node.options.environment
        let command = try machine.run(["sh", "-euc", script], environment: environment, limit: Firewall.timeout)
        guard command.succeeded else { throw LabError(command.report) }
        return command.output
    }

    func waitUntil(prints wanted: String, _ script: String) async throws {
        try await IntegrationTests.waitUntil("`\(script)` prints \(wanted)", within: Firewall.timeout) {
            let output = try run(script)
            return output.contains(wanted) ? nil : output
        }
    }

    /// Waits until a container reaches exactly these ports at a node's address in its subnet, in each family.
    func expect(_ open: [Int], from pod: Pod, at node: Node? = nil) async throws {
        let env = try (node ?? machine.node).subnetEnv()
        let addresses = ["\(env.gateway)"] + [env.ipv6Subnet].compactMap { $0.map { "[\($0.base.advanced(by: 1))]" } }
        for address in addresses {
            try await IntegrationTests.waitUntil("\(pod.address) reaches \(open) at \(address)", within: .seconds(90)) {
                let reached = try Self.ports.filter { try pod.namespace.call(address, $0) == ["\($0)"] }
                return reached == open ? nil : "\(reached)"
            }
        }
    }
}

extension Integration {
    /// Who reaches the services of a machine with firewalld.
    @Suite(.serialized, .needs(.firewalls)) struct FirewalldTests {
        @Test(arguments: Backend.allCases)
        func `other machines reach only the services that the owner has opened, before and after a reload`(
            backend: Backend
        ) async throws {
            let company = try await Company(backend, flags: ["--ipv6"])
            let (hq, pods) = (company.hq, company.pods)
            let env = try hq.subnetEnv()
            try hq.stop()
            let server = try await Server(hq)
            func expect(_ open: [Int]) async throws {
                try await server.expect(open, from: pods[1])
                try await server.expect(Server.ports, from: pods[0])
                let letters = try [(1, 0), (0, 1)].flatMap { from, to in
                    [
                        company.letter(from, to),
                        pods[from].namespace.letter("IPv6 to \(to)", to: try #require(pods[to].ipv6)),
                    ]
                }
                try await company.expect(letters, closed: [])
            }

            // The settings of version 0.5.1, which the owner has saved, and the owner's later rules.
            let binding =
                backend == .vxlan
                ? "--add-interface=flannel.1 --add-source=\(env.subnet)" : "--add-source=10.244.0.0/16"
            try server.run(
                """
                for option in \(binding); do firewall-cmd --zone=trusted $option; done
                for port in 8472 8473
                do firewall-cmd --add-rich-rule="rule priority=8473 family=ipv4 port port=$port protocol=udp accept"; done
                firewall-cmd --runtime-to-permanent
                firewall-cmd --zone=public --add-service=http
                """)
            let guest = try hq.addNetwork(1)
            try server.run("firewall-cmd --zone=trusted --add-interface=br-1")
            let ticker = try BackgroundProcess(
                hq.namespace.inside(["socat", "TCP-LISTEN:9101", "SYSTEM:while echo tick; do sleep 0.1; done"]),
                log: "\(hq.folder)/ticker")
            try await waitUntil("the ticker listens", hq.namespace.shell("ss -Hltn sport 9101").lines) { !$0.isEmpty }
            let connection = try await pods[1].namespace.listen(to: "\(env.gateway)", log: "\(hq.folder)/ticks")
            let stream = try company.lab.stream(from: pods[1], to: pods[0], interval: "0.05")
            try await hq.bringUp()
            try await expect([22, 80])
            try await server.waitUntil(prints: "ACCEPT", "firewall-cmd --permanent --zone=via-felt --get-target")
            try await stream.finishWithoutLoss()
            try await guest.expectAnswer(["5432"], from: "\(env.gateway)", 5_432)
            #expect(try server.run("firewall-cmd --zone=public --list-services").contains("http"))

            // The reload forgets http.
            try server.run("firewall-cmd --reload")
            try await server.waitUntil(prints: "10.244.", "firewall-cmd --zone=via-felt --list-sources")
            try await expect([22])
            #expect(try await connection.isFlowing, "\(ticker.log)")
            let trusted = try server.run(
                "firewall-cmd --info-zone=trusted; firewall-cmd --permanent --info-zone=trusted")
            #expect(!trusted.contains("10.244."))
            #expect(!trusted.contains("flannel.1"))
            try await waitUntil("doctor finds no fault", company.shop.doctor().ids) { $0.isEmpty }

            try server.run("firewall-cmd --zone=public --add-port=9090/tcp")
            try await server.expect([22, 9_090], from: pods[1])
            // `allow all all` stands beside the rule at first.
            try await company.enable()
            try await server.expect([22, 7_000, 9_090], from: pods[1])
            try company.command("node groups n3 hq")
            try await server.expect([22, 9_090], from: pods[2])
            try company.command("allow all all --remove")
            try await server.expect([7_000], from: pods[1])
            try await server.expect([], from: pods[2])

            try server.run("firewall-cmd --runtime-to-permanent")
            try hq.stop()
            try server.run("leasectl cleanup")
            let left = try server.run("firewall-cmd --list-all-zones; firewall-cmd --permanent --list-all-zones")
            #expect(!left.contains("priority=\"84"), "\(left)")
            #expect(!left.contains("10.244."))
            #expect(!left.contains("flannel.1"))
            #expect(try !server.run("firewall-cmd --permanent --get-zones").contains("via-felt"))
        }

        @Test func `two networks share the zone, which stays until the last one is removed`() async throws {
            let lab = try Lab(nodes: 2)
            lab.configure()
            let others = try lab.secondNetwork()
            for node in others {
                node.options.network = "10.245.0.0/16"
                node.options.extra = ["--bind", "0.0.0.0:8475", "--vni", "2", "--instance", "second"]
            }
            let server = try await Server(lab.nodes[0])
            others[0].options.environment = lab.nodes[0].options.environment
            try await (lab.nodes + others).bringUp()
            let pods = try (lab.nodes + others).map { try $0.addPod() }
            // The owner's refusals count, in the uplink's zone and in `trusted`.
            try server.run(
                """
                firewall-cmd --zone=public --add-port=80/tcp --add-port=9090/tcp
                firewall-cmd --zone=public \
                --add-rich-rule='rule family=ipv4 source address=10.244.0.0/16 port port=80 protocol=tcp reject' \
                --add-rich-rule='rule family=ipv4 source address=10.245.0.0/16 port port=5432 protocol=tcp accept'
                firewall-cmd --zone=trusted --add-rich-rule='rule port port=9090 protocol=tcp reject'
                """)
            func expectBoth() async throws {
                try await server.expect(Server.ports.filter { $0 != 9_090 }, from: pods[0])
                try await server.expect([22], from: pods[1])
                try await server.expect([22, 80, 5_432], from: pods[3], at: others[0])
            }
            try await expectBoth()
            try await server.waitUntil(prints: "ACCEPT", "firewall-cmd --permanent --zone=via-felt --get-target")
            try server.run("firewall-cmd --runtime-to-permanent; firewall-cmd --reload")
            for device in ["flannel.1", "flannel.2"] {
                try await server.waitUntil(prints: device, "firewall-cmd --zone=via-felt --list-interfaces")
            }
            try await expectBoth()

            // firewalld cannot save a device in one zone while another saved zone still has it.
            try await waitUntil("trusted is clean", server.run("firewall-cmd --permanent --info-zone=trusted")) {
                !$0.contains("flannel.") && !$0.contains("10.24")
            }
            // A saved copy may name the owner's service, and firewalld would fail once that is deleted.
            try server.run("firewall-cmd --runtime-to-permanent")
            try await waitUntil(
                "no copy is saved", server.run("firewall-cmd --permanent --zone=via-felt --list-rich-rules")
            ) {
                !$0.contains("10.244.")
            }

            try lab.nodes[0].stop()
            try server.run("leasectl cleanup")
            try server.run("firewall-cmd --reload")
            try await server.expect([22, 80, 5_432], from: pods[3], at: others[0])
            #expect(try server.run("firewall-cmd --get-zones").contains("via-felt"))
        }
    }
}
