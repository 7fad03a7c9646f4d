import Addressing
import Formats
import StateFiles
import Testing

@testable import Runtimes
@testable import leasectl

/// What `leasectl network docker` plans for a machine with the subnet 10.244.7.0/24.
@Suite struct NetworkPlanTests {
    private func network(_ settings: String = "") throws -> DockerNetwork {
        let text = "FLANNEL_SUBNET=10.244.7.1/24\nFLANNEL_MTU=1450\nFLANNEL_IPMASQ=true\n\(settings)\n"
        return DockerNetwork(name: "felt", lease: try LeaseVariables(subnetFile: text, path: "subnet.env"))
    }

    /// - Parameter label: nil if the network is missing.
    private func facts(label: String? = "10.244.7.1/24 mtu 1450 nat false", _ containers: AttachedContainer...) throws
        -> NetworkFacts
    {
        var facts = NetworkFacts(existing: try label.map { try ExistingNetwork(label: $0, of: network()) })
        facts.containers = containers
        for name in containers.map(\.name) { facts.entries[name] = .init(name: name, inspected: nil) }
        return facts
    }

    private func container(_ name: String, _ words: Substring..., isBound: Bool = false) -> AttachedContainer {
        var container = AttachedContainer(name: name, words: words)
        container.hasNetworkID = isBound
        container.isBound = isBound
        return container
    }

    private func connections(of plan: NetworkPlan) -> [String] {
        plan.steps.filter { $0.container != nil }.map { $0.arguments.dropFirst(3).joined(separator: " ") }
    }

    @Test func `only fixed addresses are asked for, and the containers connect in the order of their addresses`() throws
    {
        var facts = try facts(
            container("off"), container("high", "ip=10.244.7.9"), container("low", "ip=10.244.7.4"),
            container("db", "fixed=10.244.7.77"))
        facts.waiting = [container("left", "fixed=10.244.7.2"), container("between", "ip=10.244.7.6")]
        #expect(
            connections(of: NetworkPlan(for: try network("FLANNEL_MTU=1400"), facts)) == [
                "--ip 10.244.7.2 felt left", "felt low", "felt between", "felt high", "--ip 10.244.7.77 felt db",
                "felt off",
            ])
    }

    @Test func `in a smaller subnet, a fixed address goes before the container that would take it`() throws {
        let facts = try facts(container("web", "ip=10.244.7.2"), container("db", "fixed=10.244.7.130"))
        let plan = NetworkPlan(for: try network("FLANNEL_SUBNET=10.244.9.1/26"), facts)
        #expect(connections(of: plan) == ["--ip 10.244.9.2 felt db", "felt web"])
    }

    @Test(arguments: [false, true])
    func `a network that stays for a bound container is recorded with its masquerading`(masquerades: Bool) throws {
        let facts = try facts(label: "10.244.7.1/24 mtu 1450 nat \(masquerades)", container("web", isBound: true))
        let plan = NetworkPlan(for: try network("FLANNEL_IPMASQ=\(masquerades)"), facts)
        #expect(plan.steps == [])
        #expect(plan.result.keptFor == ["web"])
        #expect(plan.backlog.keptWithoutNAT == (masquerades ? nil : true))
    }

    @Test func `a bound container of a pruned network is to be recreated, and the others are connected`() throws {
        let plan = NetworkPlan(
            for: try network(), try facts(label: nil, container("web", isBound: true), container("db")))
        #expect(connections(of: plan) == ["felt db"])
        #expect(plan.result.toRecreate == ["web"])
        #expect(plan.backlog.disconnected.filter(\.isBound).map(\.name) == ["web"])
    }

    @Test func `only a fixed IPv6 address is asked for`() throws {
        let facts = try facts(
            container("db", "ip=10.244.7.2", "ip=fd00:7::3"), container("web", "ip=10.244.7.3", "ip6=fd00:7::2"))
        let plan = NetworkPlan(for: try network("FLANNEL_IPV6_SUBNET=fd00:7::1/64"), facts)
        #expect(connections(of: plan) == ["felt db", "--ip6 fd00:7::2 felt web"])
    }

    @Test(arguments: [
        ("ip=10.244.7.140", 24), ("ip=10.244.7.90", 25), ("fixed=10.244.7.140", 25), ("ip=10.244.7.230", 25),
    ])
    func `the range reaches the addresses that Docker had chosen, except in the guests' block`(
        address: String, length: Int
    ) throws {
        let command = try network().creating(for: [container("web", address[...])]).asShellText
        #expect(command.contains("--ip-range 10.244.7.0/\(length)"))
    }

    /// .1 is the gateway, a container has .3, and .5 is a guest's.
    private func pool() throws -> DockerPool {
        let text = """
            {"IPAM": {"Config": [{"Subnet": "10.244.7.0/24", "IPRange": "10.244.7.0/25", "Gateway": "10.244.7.1",
                                  "AuxiliaryAddresses": {"guest5": "10.244.7.5"}}]},
             "Containers": {"19ac": {"IPv4Address": "10.244.7.3/24", "IPv6Address": ""}}}
            """
        return try #require(DockerPool(.v4, in: try JSONValue(parsing: text.utf8)))
    }

    private func address(_ hostPart: Int) throws -> AnyIPAddress { try AnyIPAddress(parsing: "10.244.7.\(hostPart)") }

    @Test func `the gaps are the free addresses below a container's`() throws {
        #expect(try pool().reservingGaps(below: address(2)) == [])
        #expect(
            try pool().reservingGaps(below: address(6)).joined(separator: " ")
                == "--subnet 10.244.7.0/24 --ip-range 10.244.7.2/32 --gateway 10.244.7.2 "
                + "--aux-address 10.244.7.4=10.244.7.4"
        )
    }

    @Test(arguments: [(9, 9), (3, 6), (230, 6)])
    func `a container that cannot have its address gets none that another had`(previous: Int, chosen: Int) throws {
        let others = Set(try [2, 4, previous].map(address))
        #expect(try pool().address(previous: address(previous), others: others) == address(chosen))
    }

    /// Only /etc/passwd exists, and /etc/../etc/passwd is another path to it.
    @Test(arguments: [
        ("dockerd --config-file=/snap/daemon.json", "/etc/passwd", "/snap/daemon.json"),
        ("dockerd --config-file /etc/passwd", "/etc/../etc/passwd", "/etc/../etc/passwd"),
        ("dockerd", "/etc/passwd", "/etc/docker/daemon.json"),
        ("dockerd --config-file daemon.json", "/etc/passwd", "/etc/passwd"), ("", "/etc/passwd", "/etc/passwd"),
        ("", "/gone.json", "/etc/docker/daemon.json"),
    ])
    func `without the flag, the file is dockerd's, else the recorded one, else the usual one`(
        command: String, recorded: String, expected: String
    ) {
        let dockerd = DockerCommandLine(Array(command.replacing(" ", with: "\0").utf8))
        #expect(dockerd.daemonFile(recorded: recorded) == expected)
    }

    @Test func `with several daemons, the recorded file stands`() {
        let dockerd = DockerCommandLine(Array("dockerd\0--config-file=/etc/ci.json".utf8), isOneOfSeveral: true)
        #expect(dockerd.daemonFile(recorded: "/etc/passwd") == "/etc/passwd")
        #expect(dockerd.daemonFile(recorded: "/missing") == "/etc/docker/daemon.json")
    }

    @Test func `a second run replaces the containers for which the network stays`() throws {
        for name in ["retired", "new"] {
            let plan = NetworkPlan(for: try network("FLANNEL_MTU=1400"), try facts(container(name, isBound: true)))
            #expect(plan.backlog.keptFor.map(\.name) == [name])
        }
    }
}
