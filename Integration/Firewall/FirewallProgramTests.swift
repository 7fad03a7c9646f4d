internal import TestNeeds
import Testing

/// A machine with Docker, fail2ban and Shorewall. Its container `web` answers members, and the LAN at a published port.
private struct Server {
    let lab: Lab
    let docker: ContainerRuntime
    private let pod: Pod
    private var services: [BackgroundProcess] = []
    private var address = ""

    var node: Node { lab.nodes[0] }

    init() async throws {
        lab = try await Lab.cluster(nodes: 2)
        pod = try lab.nodes[1].addPod()
        docker = try await ContainerRuntime(.docker, on: lab.nodes[0])
        let programs = try #require(environmentVariable("FELT_FIREWALL_PROGRAMS"))
        try run(
            """
            mount -t overlay -o lowerdir=\(programs)/usr:/usr overlay /usr
            mount -t tmpfs tmpfs /var/log
            cp -a \(programs)/etc/fail2ban \(programs)/etc/shorewall /etc
            mkdir -p /run/fail2ban /var/lib/fail2ban /var/lib/shorewall
            """)
        try await docker.start()
        try docker.install()
    }

    @discardableResult func run(_ script: String) throws -> Command {
        try docker.machine.mustRun(["sh", "-euc", script])
    }

    func write(_ text: String, to file: String) throws {
        try writeText(text + "\n", to: node.folder + file, mode: 0o644)
    }

    mutating func startContainer() async throws {
        _ = try docker.fitNetwork()
        try docker.startContainer("web", options: ["--publish", "7000:7000"])
        address = try await docker.address(of: "web")
        services = try [docker.answerCallers(of: "web"), pod.answerCallers(log: "\(lab.folder)/calls")]
    }

    func expectMembersPass() async throws {
        try await pod.namespace.expectAnswer([pod.address], from: address, 7_000)
        try await waitUntil("the container reaches the peer's", call(pod.address, 7_000, from: docker.inside("web"))) {
            $0 == [address]
        }
        try await lab.nodes[1].expectProblems([], on: node)
    }

    /// Whether a host of the LAN reaches the container under its own address.
    func isOpen(to host: NetworkNamespace) throws -> Bool {
        try host.ip("route replace 10.244.0.0/16 via \(node.address)")
        return try !host.call(address, 7_000).isEmpty
    }
}

extension Integration {
    /// Programs that write an owner's iptables rules, beside Docker.
    @Suite(.serialized, .needs(.runtimes, .firewallPrograms)) struct FirewallProgramTests {
        @Test(arguments: ["DOCKER-USER", "FORWARD"])
        func `fail2ban bans a host with an ipset, and members still pass`(chain: String) async throws {
            var server = try await Server()
            let (visitor, intruder) = ("192.168.50.200", "192.168.50.201")
            let hosts = try [visitor, intruder].map { try server.lab.addHost("h\($0.suffix(3))", address: $0) }
            try server.write(
                "[Definition]\nfailregex = login failed from <HOST>", to: "/etc/fail2ban/filter.d/web.conf")
            try server.write(
                """
                [sshd]
                enabled = false
                [web]
                enabled = true
                backend = polling
                logpath = /var/log/web
                maxretry = 1
                action = iptables-ipset[type=allports, name=web, chain=\(chain)]
                """, to: "/etc/fail2ban/jail.local")
            try server.run(
                """
                touch /var/log/web
                fail2ban-client start
                echo "$(date '+%F %T') login failed from \(intruder)" >>/var/log/web
                """)
            try await waitUntil("the host is banned", server.run("ipset list; iptables -S \(chain)").output) {
                $0.contains(intruder) && $0.contains("--match-set")
            }
            try await server.startContainer()
            func expectPublishedPort(for host: Int) async throws {
                try await hosts[host].expectAnswer([[visitor, intruder][host]], from: server.node.address, 7_000)
            }
            try await server.expectMembersPass()
            try await expectPublishedPort(for: 0)
            #expect(try !server.isOpen(to: hosts[0]))
            // Docker puts the rules of a new network above the ban in FORWARD. A restart puts the ban first again.
            try server.run("fail2ban-client restart")
            try await waitUntil("the ban is back", hosts[1].call(server.node.address, 7_000)) { $0.isEmpty }
            try await server.expectMembersPass()
            #expect(try hosts[1].call(server.node.address, 7_000) == [])

            try server.run("fail2ban-client unban \(intruder)")
            try await expectPublishedPort(for: 1)
            try server.run("fail2ban-client stop")
            try await server.expectMembersPass()
            #expect(try server.run("ipset list -name").lines == [])
        }

        @Test func `Shorewall starts, reloads and restarts with Docker's chains, and its rules hold`() async throws {
            var server = try await Server()
            let (visitor, stranger) = (
                try server.lab.addHost("visitor"), try server.lab.addHost("stranger", address: "192.168.50.201")
            )
            try await server.startContainer()
            let files = [
                "zones": "fw firewall\nnet ipv4\ndock ipv4",
                "interfaces": "?FORMAT 2\nnet eth0\ndock docker0 bridge\ndock felt0 bridge",
                "policy": "fw all ACCEPT\ndock all ACCEPT\nnet all DROP\nall all REJECT",
                "rules": "DROP net:192.168.50.201 all\nACCEPT net dock tcp 7000",
            ]
            for (name, text) in files { try server.write(text, to: "/etc/shorewall/\(name)") }
            try server.run("sed -i s/^DOCKER=No/DOCKER=Yes/ /etc/shorewall/shorewall.conf")
            for commands in [["start"], ["reload"], ["restart"], ["stop", "start"]] {
                for command in commands { try server.run("shorewall \(command)") }
                try await server.expectMembersPass()
                try await visitor.expectAnswer(["192.168.50.200"], from: server.node.address, 7_000)
                #expect(try stranger.call(server.node.address, 7_000) == [], "\(commands)")
                #expect(try !server.isOpen(to: visitor), "\(commands)")
            }
        }
    }
}
