import Addressing
import LeaseLedger
import Netlink
import NetworkTestSupport
import TestNeeds
import Testing

@testable import Dataplane

@Suite(.needs(.namespaces)) struct DriverTests {
    @Test func `containers are found on a bridge, and behind a route of their own before they send anything`() throws {
        try withDriver { _ in
            let subnet = try IPv4Block(parsing: "10.244.89.0/24")
            func find() throws -> [String] { try EndpointSearch.find(in: subnet, besides: "flannel.1") }
            #expect(try find() == [])
            _ = try shell(
                """
                ip link add vp type veth peer name vq && ip link set vp up && ip address add 10.244.89.1/32 dev vp &&
                ip route add 10.244.89.7/32 dev vp
                """)
            #expect(try find() == ["10.244.89.7 on vp"])
            _ = try shell(
                """
                ip link add cni0 type bridge && ip address add 10.244.89.1/24 dev cni0 && ip link set vq master cni0
                """)
            #expect(try find() == ["10.244.89.7 on vp", "vq on cni0"])
        }
    }

    @Test func `the kernel's state for VXLAN equals flannel's, except for the protocol of the routes`() throws {
        try withDriver { driver in
            let peers = try twoPeers()
            let report = try driver.reconcile(try configuration(), peers)
            #expect(report.failures == [])
            #expect(report.effectiveMTU == 1450)
            let link = try shell("ip -d link show flannel.1")
            #expect(link.contains("<BROADCAST,MULTICAST,UP,LOWER_UP> mtu 1450 qdisc noqueue state UNKNOWN"))
            #expect(link.contains("link/ether \(ownMAC) brd ff:ff:ff:ff:ff:ff promiscuity 0"))
            #expect(link.contains(" nolearning "))
            // A newer iproute2 moves nolearning, omits the default checksums, and adds the mask of reserved bits.
            let varying: Set<Substring> = [
                "nolearning", "udpcsum", "noudp6zerocsumtx", "noudp6zerocsumrx", "reserved_bits", "0xf7ffffff000000ff",
            ]
            let options: String = link.split(separator: " ").filter { !varying.contains($0) }.joined(separator: " ")
            #expect(
                options.contains(
                    """
                    vxlan id 1 local 192.168.50.1 dev eth0 srcport 0 0 dstport 8472 ttl auto ageing 300 \
                    addrgenmode eui64 numtxqueues 1
                    """))
            #expect(try shell("ip -4 addr show flannel.1").contains("inet 10.244.89.0/32 scope global flannel.1\n"))
            #expect(
                try shell("ip route show proto 70") == """
                    10.244.78.0/24 via 10.244.78.0 dev flannel.1 onlink
                    10.244.94.0/24 via 10.244.94.0 dev flannel.1 onlink

                    """)
            #expect(
                try shell("ip route show 10.244.78.0/24") == """
                    10.244.78.0/24 via 10.244.78.0 dev flannel.1 proto 70 onlink

                    """)
            #expect(
                try shell("ip neigh show dev flannel.1 | sort") == """
                    10.244.78.0 lladdr \(MACAddress(locallyAdministered: 1)) PERMANENT
                    10.244.94.0 lladdr \(MACAddress(locallyAdministered: 2)) PERMANENT

                    """)
            #expect(
                try shell("bridge fdb show dev flannel.1 | sort") == """
                    \(MACAddress(locallyAdministered: 1)) dst 192.168.50.2 self permanent
                    \(MACAddress(locallyAdministered: 2)) dst 192.168.50.3 self permanent

                    """)
            #expect(try shell("cat /proc/sys/net/ipv6/conf/flannel.1/accept_ra") == "0\n")
        }
    }

    @Test func `the kernel's state for host-gw equals flannel's, except for the protocol of the routes`() throws {
        try withUnderlay {
            try shell("ip route add default via 192.168.50.254")
            let driver = try DataplaneDriver()
            let peers = [
                try hostPeer(1, "10.244.4.0/24", "192.168.50.3"), try hostPeer(2, "10.244.85.0/24", "192.168.50.2"),
                try hostPeer(3, "10.244.86.0/24", "198.51.100.4"),
            ]
            let report = try driver.reconcile(try configuration(.hostGateway), peers)
            #expect(report.failures == [])
            #expect(report.effectiveMTU == 1500)
            #expect(report.devices.isEmpty)
            #expect(
                report.skipped.map(\.description) == [
                    "node 00000000, subnet 10.244.86.0/24: its address 198.51.100.4 is not on-link"
                ])
            #expect(
                try shell("ip route") == """
                    default via 192.168.50.254 dev eth0
                    10.244.4.0/24 via 192.168.50.3 dev eth0 proto 70
                    10.244.85.0/24 via 192.168.50.2 dev eth0 proto 70
                    192.168.50.0/24 dev eth0 proto kernel scope link src 192.168.50.1

                    """)
            #expect(try driver.reconcile(try configuration(.hostGateway), peers).onlyObserved)
        }
    }

    @Test func `entries in sync get no message, whoever made them, and peers are added, changed and removed`() throws {
        try withUnderlay {
            let wanted = try configuration()
            var peers = try manyPeers(300).map { peer in
                var peer = peer
                peer.subnet = try #require(
                    IPv4Block(
                        containing: IPv4Address(bits: 0x0AF4_0000 | peer.subnet.base.bits & 0xFFFF), prefixLength: 24))
                return peer
            }
            peers = Array(peers.filter { wanted.ownSubnet?.overlaps($0.subnet) == false }.prefix(200))
            let driver = try DataplaneDriver()
            #expect(try driver.reconcile(wanted, peers).changesSent == 2 + 1 + 600)
            let before = try shell("ip -d link show flannel.1")
            // A restart: another driver without any state.
            let restarted = try DataplaneDriver()
            #expect(try restarted.reconcile(wanted, peers.reversed()).onlyObserved)
            #expect(restarted.changesSent == 0)
            #expect(try shell("ip -d link show flannel.1") == before)
            // One peer moves: only its forwarding entry changes, and the previous endpoint is removed.
            peers[3].publicIP = .v4(try address("192.168.50.77"))
            #expect(try restarted.reconcile(wanted, peers).changesSent == 1)
            #expect(
                try shell("bridge fdb show dev flannel.1 | grep \(MACAddress(locallyAdministered: 3))")
                    == "\(MACAddress(locallyAdministered: 3)) dst 192.168.50.77 self permanent\n")
            peers.remove(at: 3)
            #expect(try restarted.reconcile(wanted, peers).changesSent == 3)
            #expect(try shell("ip route show proto 70 | wc -l") == "199\n")
        }
    }

    @Test func `foreign state is never touched, and cleanup leaves it too`() throws {
        try withUnderlay {
            try shell(
                """
                set -e
                ip route add 10.200.0.0/24 via 192.168.50.9
                ip route add 10.244.200.0/24 via 192.168.50.9 proto static
                ip route add 10.244.201.0/24 via 192.168.50.9 proto 70 table 100
                ip neigh add 192.168.50.9 lladdr 02:00:00:00:00:09 dev eth0
                ip link add other type vxlan id 77 dstport 4789 dev eth0
                bridge fdb add 02:00:00:00:00:09 dst 192.168.50.9 dev other
                """)
            let foreign = """
                ip -d link show dev eth0; ip -d link show dev other; bridge fdb show dev other; ip route show table 100
                ip neigh show dev eth0 nud permanent; ip route show | grep -v 'proto 70'; ip -4 addr show dev eth0
                """
            let before = try shell(foreign)
            let driver = try DataplaneDriver()
            let wanted = try configuration()
            let peers = try onePeer()
            #expect(try driver.reconcile(wanted, peers).isInSync)
            // Foreign entries on our device.
            try shell(
                """
                set -e
                bridge fdb append 00:00:00:00:00:00 dst 192.168.50.8 dev flannel.1
                ip neigh add 10.244.9.9 lladdr 02:00:00:00:00:09 dev flannel.1 nud reachable
                ip addr add 172.16.0.1/24 dev flannel.1
                """)
            #expect(try driver.reconcile(wanted, peers).onlyObserved)
            #expect(try shell(foreign).contains("172.16.0.0/24 dev flannel.1"))
            #expect(try driver.cleanup().failures == [])
            let after = try shell(foreign)
            #expect(after == before)
            #expect(try shell("ip route show proto 70; ip link show type vxlan").contains("flannel.1") == false)
            #expect(try driver.cleanup().changesSent == 0)
        }
    }

    @Test func `a foreign route in the place of a wanted one is replaced`() throws {
        try withUnderlay {
            try shell("ip route add 10.244.78.0/24 via 192.168.50.9")
            let driver = try DataplaneDriver()
            let peers = try onePeer()
            #expect(try driver.reconcile(try configuration(), peers).isInSync)
            #expect(
                try shell("ip route show 10.244.78.0/24")
                    == "10.244.78.0/24 via 10.244.78.0 dev flannel.1 proto 70 onlink\n")
        }
    }

    @Test func `an error names the refused object, and the other changes are made`() throws {
        try withDriver { driver in
            // This makes the gateway of a peer an address of this host. The kernel refuses a route through it.
            try shell("ip addr add 10.244.78.0/31 dev eth0")
            let peers = try twoPeers()
            let report = try driver.reconcile(try configuration(), peers)
            #expect(report.failures.map(\.change.object) == ["route 10.244.78.0/24 via 10.244.78.0"])
            #expect(report.failures.first?.reason.hasPrefix("Nexthop has invalid gateway") == true)
            #expect(try shell("ip route show proto 70") == "10.244.94.0/24 via 10.244.94.0 dev flannel.1 onlink\n")
            // It is refused again, and repaired as soon as that is possible.
            #expect(try driver.reconcile(try configuration(), peers).failures.count == 1)
            try shell("ip addr del 10.244.78.0/31 dev eth0")
            #expect(try driver.reconcile(try configuration(), peers).isInSync)
            #expect(try shell("ip route show proto 70 | wc -l") == "2\n")
        }
    }

    @Test func `the error for a missing underlay names it`() throws {
        try withDriver { driver in
            let underlay = try eth0()
            try shell("ip link del eth0")
            let error = #expect(throws: DataplaneError.self) {
                try driver.reconcile(PlanInput(try configuration(), underlay: underlay, peers: []))
            }
            #expect(error == .underlayGone(underlay))
        }
    }

    @Test func `the alloc backend changes nothing`() throws {
        try withDriver { driver in
            let before = try shell("ip route; ip link")
            let report = try driver.reconcile(
                try configuration(.alloc), [try hostPeer(1, "10.244.1.0/24", "192.168.50.2")])
            #expect(report.onlyObserved && report.effectiveMTU == 1500)
            #expect(try shell("ip route; ip link") == before)
        }
    }
}
