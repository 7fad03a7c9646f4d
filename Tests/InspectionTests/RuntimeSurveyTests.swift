import Addressing
import ControlAPI
import Health
import NetworkTestSupport
import POSIX
import Problems
import TestNeeds
import Testing

@testable import Inspection
@testable import StateFiles

/// What the survey finds about runtimes' networks, on a machine with the subnet 10.77.3.0/24.
@Suite(.needs(.namespaces)) final class RuntimeSurveyTests {
    private let root: String
    private let subnet: IPv4Block
    private var database: String { root + "/felt.db" }

    init() throws {
        root = try shell("mktemp -d").split(separator: "\n").joined()
        subnet = try IPv4Block(parsing: "10.77.3.0/24")
    }

    deinit { _ = try? shell("rm -r \(root)") }

    private func write(_ text: String, to path: String) throws {
        try Files.makeDirectories(Files.parent(of: root + path))
        try Files.write(Array(text.utf8), to: root + path)
    }

    private func addBridge(_ name: String, _ address: String) throws {
        try shell("ip link add \(name) up type bridge && ip address add \(address) dev \(name)")
    }

    private func survey() throws -> MachineFacts {
        var survey = MachineSurvey(
            network: try IPv4Block(parsing: "10.77.0.0/16"), instance: .unnamed, database: database)
        survey.ownSubnet = subnet
        survey.root = root
        survey.runDirectory = root
        var facts = MachineFacts()
        try survey.readKernel(into: &facts)
        return facts
    }

    @Test(arguments: [
        ("docker", "felt", "felt0"), ("incus", "lan", "lan"), ("podman", "felt", "podman1"),
        ("podman", "old", "cni-podman1"),
    ])
    func `the bridge that leasectl made is found in another range, and no other bridge is`(
        runtime: String, name: String, bridge: String
    ) throws {
        try write(#"{"network_interface": "podman1"}"#, to: "/etc/containers/networks/felt.json")
        try write(#"{"plugins": [{"bridge": "cni-podman1"}]}"#, to: "/etc/cni/net.d/old.conflist")
        try inPrivateNamespace {
            try addBridge("docker0", "172.17.0.1/16")
            try addBridge("cni0", "10.244.2.1/24")
            try addBridge(bridge, "10.244.1.1/24")
            #expect(try survey().formerBridges == [])
            MadeNetwork(runtime: runtime, name: name).remember(beside: database)
            #expect(try survey().formerBridges.map(\.name) == [bridge])
            try shell("ip address add 10.77.3.1/24 dev \(bridge)")
            #expect(try survey().formerBridges == [])
        }
    }

    @Test(arguments: [("203.0.113.9", true), ("10.77.9.2", false)])
    func `a container outside the cluster's range is healthy while its address is routed to a current bridge`(
        address: String, isOwners: Bool
    ) throws {
        let space = root.split(separator: "/").joined()
        defer { _ = try? shell("ip netns delete \(space)") }
        try inPrivateNamespace {
            MadeNetwork(runtime: "incus", name: "felt0").remember(beside: database)
            try addBridge("felt0", "10.77.3.1/24")
            try shell(
                "ip netns add \(space) && ip link add web up master felt0 type veth peer name eth0 netns \(space)")
            try shell("ip -n \(space) link set eth0 up && ip -n \(space) address add \(address)/32 dev eth0")
            #expect(try survey().strandedContainers.count == 1)
            try shell("ip route add \(address) dev felt0")
            #expect(try survey().strandedContainers.isEmpty == isOwners)
            try shell("ip address add 10.244.1.1/24 dev felt0 && ip address delete 10.77.3.1/24 dev felt0")
            #expect(try survey().strandedContainers.count == 1)
        }
    }

    @Test(arguments: ["10.77.3.0/24", "10.244.1.0/24"])
    func `a CNI bridge counts only if its configuration has this machine's subnet`(range: String) throws {
        let plugin = #"{"bridge": "cni0", "ipam": {"ranges": [[{"subnet": "\#(range)"}]]}}"#
        try write(#"{"plugins": [\#(plugin)]}"#, to: "/opt/cni/config/felt.conflist")
        try inPrivateNamespace {
            try addBridge("cni0", "10.244.1.1/24")
            #expect(try survey().formerBridges.map(\.owner) == (range == "\(subnet)" ? [.cni] : []))
        }
    }

    @Test func `a former pool of Compose is remembered for as long as a network uses it`() throws {
        try inPrivateNamespace {
            ComposePool.remember(try IPv4Block(parsing: "10.244.1.0/24"), in: "/daemon.json", beside: database)
            try addBridge("br-blog", "10.244.1.33/27")
            try addBridge("br-own", "172.18.0.1/16")
            ComposePool.remember(subnet, in: "/daemon.json", beside: database)
            #expect(try survey().formerBridges.map(\.name) == ["br-blog"])
            try shell("ip link delete br-blog")
            ComposePool.remember(subnet, in: "/daemon.json", beside: database)
            #expect(ComposePool(beside: database).subnets == [subnet])
        }
    }

    @Test func `a covering route is a problem only while the subnet is Docker's only pool`() throws {
        func setPools(_ bases: String...) throws {
            let pools = bases.map { #"{"base": "\#($0)", "size": 27}"# }.joined(separator: ", ")
            try write(#"{"default-address-pools": [\#(pools)]}"#, to: ComposePool.usualDaemonFile)
        }
        try inPrivateNamespace {
            try shell("ip link add vpn up type bridge && ip route add 10.0.0.0/8 dev vpn")
            #expect(try survey().coveredPool == nil)
            try setPools("10.77.3.0/24", "172.30.0.0/16")
            #expect(try survey().coveredPool == nil)
            try setPools("10.77.3.0/24", "fd00::/64")
            #expect(try survey().coveredPool?.route == "10.0.0.0/8 dev vpn")
            #expect(try survey().problems.contains(.composePoolCovered))
            try shell("ip route delete 10.0.0.0/8")
            #expect(try survey().coveredPool == nil)
        }
    }

    @Test func `a network that an earlier release has kept is still reported, with a way to a fresh command`() throws {
        let recorded = Files.parent(of: Files.parent(of: #filePath)) + "/Recorded/efae8c87/network-backlog"
        try Files.write(Files.read(recorded), to: root + "/network-backlog")
        try write("FLANNEL_MTU=1400\nFLANNEL_IPMASQ=false\n", to: "/subnet.env")
        try inPrivateNamespace {
            try addBridge("felt0", "10.77.3.1/24")
            let fix = try #require(try survey().oversizedNetwork?.fix).text(for: OperatorShell())
            #expect(fix.hasPrefix("leasectl network docker --name felt --force && docker compose -p blog "))
            #expect(fix.hasSuffix("have changed, `leasectl network docker --name felt` prints a fresh command"))
            #expect(try survey().unmasqueradedNetwork == nil)
        }
    }

    @Test(arguments: [false, true], [false, true])
    func `a kept network is reported only if neither Docker nor feltd masquerades`(docker: Bool, feltd: Bool) throws {
        var backlog = NetworkBacklog(network: MadeNetwork(runtime: "docker", name: "felt"))
        backlog.keptFor = [.init(name: "web", inspected: nil)]
        backlog.keptWithoutNAT = docker ? nil : true
        try backlog.save(beside: database)
        try write("FLANNEL_IPMASQ=\(feltd)\n", to: "/subnet.env")
        try inPrivateNamespace {
            #expect(try survey().unmasqueradedNetwork == nil)
            try addBridge("felt0", "10.77.3.1/24")
            #expect(try survey().problems.contains(.networkMasquerade) == (!docker && !feltd))
        }
    }

    /// The versions that mind a route are among 20.10.5, 20.10.24, 28.2 and an unknown one, in this order.
    @Test(arguments: [
        ("10.0.0.0/8 dev vpn", 4), ("0.0.0.0/1 dev vpn", 2), ("10.0.0.0/8 via 192.0.2.2", 1), ("default dev vpn", 0),
        ("10.0.0.0/8 dev vpn table 52", 0), ("10.78.0.0/16 dev vpn", 0),
    ])
    func `which routes cover a pool depends on Docker's version`(route: String, minding: Int) throws {
        try inPrivateNamespace {
            try addBridge("vpn", "192.0.2.1/24")
            try shell("ip route add \(route)")
            let versions = [ProgramVersion(20, 10, 5), ProgramVersion(20, 10, 24), ProgramVersion(28, 2), nil]
            let covered = try versions.map { version in try CoveringRoute.over(subnet, docker: { version }) != nil }
            #expect(covered == versions.indices.map { $0 < minding })
        }
    }
}
