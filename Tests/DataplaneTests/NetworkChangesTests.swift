import Netlink
import NetworkTestSupport
import TestNeeds
import Testing

@testable import Dataplane

@Suite(.needs(.namespaces)) struct NetworkChangesTests {
    private static let machine = """
        ip link add uplink type veth peer name switch && ip address add 192.0.2.1/24 dev uplink
        ip link add bare up type veth peer name router && ip link set router up && ip route add 0.0.0.0/1 dev bare
        ip link add cni0 address 02:00:00:00:00:01 mtu 1400 type bridge && ip link add empty type bridge
        """

    /// The kinds of change that these commands cause, after a first container has joined cni0.
    private func kinds(of commands: String) throws -> Set<NetworkChanges.Kind> {
        try inPrivateNamespace {
            try shell("sysctl -qw net.ipv6.conf.default.disable_ipv6=1\n" + Self.machine)
            let monitor = try NetlinkMonitor()
            var changes = try NetworkChanges()
            func run(_ commands: String, until mark: String) throws -> Set<NetworkChanges.Kind> {
                try shell("\(commands) && ip link add \(mark) type bridge")
                var kinds: Set<NetworkChanges.Kind> = []
                while let notifications = try monitor.next() {
                    for notification in notifications {
                        if case .link(let link) = notification, link.name == mark { return kinds }
                        // The kernel reports carriers up to a second late.
                        if case .link(let link) = notification, ["bare", "router"].contains(link.name),
                            link.mtu == 1_500
                        {
                            continue
                        }
                        if let kind = changes.classify(notification) { kinds.insert(kind) }
                    }
                }
                return kinds
            }
            _ = try run(
                "ip link add first mtu 1400 master cni0 type veth peer name inner1 && ip link set cni0 txqueuelen 5",
                until: "mark1")
            return try run(commands, until: "mark2")
        }
    }

    @Test(arguments: [
        "ip link add next mtu 1400 type veth peer name inner2 && ip link set next master cni0 up",
        "sysctl -qw net.ipv6.conf.first.disable_ipv6=0 && ip link set first up && ip address add fe80::1/64 dev first nodad",
        "ip link set first up && ip link set cni0 txqueuelen 7",
        "ip link add next mtu 1400 master cni0 type veth peer name inner2 && ip link delete next",
    ])
    func `further containers change nothing in the machine's network`(commands: String) throws {
        #expect(try kinds(of: commands) == [.container])
    }

    @Test(arguments: [
        "ip link set uplink up", "ip link set bare mtu 1300", "ip link delete uplink", "ip link add other type bridge",
        "ip link set cni0 up",
        "ip address add 198.51.100.1/24 dev inner1", "ip link set inner1 master empty",
        "ip link set inner1 up && ip route add default dev inner1",
    ])
    func `a veth with an address or a default route counts, and so does a bridge's first port`(commands: String) throws
    {
        #expect(try kinds(of: commands).contains(.network))
    }
}
