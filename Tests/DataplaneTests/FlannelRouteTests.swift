import Addressing
import LeaseLedger
import Netlink
import NetworkTestSupport
import TestNeeds
import Testing

@testable import Dataplane

/// Taking over the routes that flanneld leaves in the kernel (without protocol and metric), and handing them back.
@Suite(.needs(.namespaces)) struct FlannelRouteTests {
    /// Flannel's route to a subnet, in the syntax of `ip route`.
    private static func route(_ number: Int, _ backend: BackendKind) -> String {
        let machine = number == 78 ? "192.168.50.2" : "192.168.50.3"
        let gateway = backend == .vxlan ? "10.244.\(number).0 dev flannel.1 onlink" : machine
        return "10.244.\(number).0/24 via \(gateway)"
    }

    @Test(arguments: [BackendKind.vxlan, .hostGateway])
    func `flannel's route is removed, whether it comes before or after ours, and ours stays`(backend: BackendKind)
        throws
    {
        try withDriver { driver in
            let (wanted, peers) = (try configuration(backend), try twoPeers(backend))
            #expect(try driver.reconcile(wanted, peers).isInSync)
            let before = try shell("ip route")
            for place in ["append", "prepend"] {
                try shell("ip route \(place) \(Self.route(78, backend))")
                #expect(try shell("ip route show 10.244.78.0/24 | wc -l") == "2\n")
                #expect(try driver.reconcile(wanted, peers).changesSent == 1)
                #expect(try shell("ip route") == before)
            }
        }
    }

    @Test(arguments: [BackendKind.vxlan, .hostGateway])
    func `a flannel route that hides this machine's containers is removed, even before the node knows its peers`(
        backend: BackendKind
    ) throws {
        try withDriver { driver in
            var wanted = try configuration(backend)
            #expect(try driver.reconcile(wanted).isInSync)
            try shell("ip route add \(Self.route(94, backend))")
            try shell("ip link add cni0 type bridge; ip addr add 10.244.94.1/24 dev cni0; ip link set cni0 up")
            wanted.ownSubnet = try block("10.244.94.0/24")
            wanted.flannelGateways = [try block("10.244.94.0/24"): try address("192.168.50.3")]
            let report = try driver.reconcile(wanted, keepsUnknown: true)
            #expect(report.isInSync && report.notes.filter { $0.subject.hasPrefix("route ") } == [])
            #expect(try shell("ip route get 10.244.94.2 | head -1").contains("dev cni0"))
        }
    }

    @Test func `a foreign route that hides this machine's containers stays and is reported`() throws {
        try withDriver { driver in
            try shell(
                """
                ip route add 10.244.89.0/24 via 192.168.50.9
                ip link add cni0 type bridge; ip addr add 10.244.89.1/24 dev cni0; ip link set cni0 up
                """)
            for looks in [true, false] {
                let report = try driver.reconcile(try configuration(), findsForeignRoutes: looks)
                #expect(report.notes.map(\.subject).contains("route 10.244.89.0/24 via 192.168.50.9 dev eth0"))
            }
            #expect(try shell("ip route show 10.244.89.0/24 | head -1") == "10.244.89.0/24 via 192.168.50.9 dev eth0\n")
            try shell("ip route del 10.244.89.0/24 via 192.168.50.9 dev eth0")
            let report = try driver.reconcile(try configuration())
            #expect(!report.notes.contains { $0.subject.hasPrefix("route ") })
        }
    }

    @Test(arguments: [BackendKind.vxlan, .hostGateway], ["10.244.0.0/16", "10.240.0.0/12"])
    func `handing over leaves the routes that flannel would make, and none of ours`(
        backend: BackendKind, network: String
    ) throws {
        try withDriver { driver in
            var wanted = try configuration(backend, network: network)
            wanted.blackhole = true
            #expect(try driver.reconcile(wanted, try twoPeers(backend)).isInSync)
            // Flannel already runs, and has added a route of its own after ours.
            try shell("ip route append \(Self.route(94, backend))")
            #expect(try driver.handOverToFlannel(try driver.leftovers(of: wanted.ownership)).failures == [])
            let device = backend == .vxlan ? "" : " dev eth0"
            #expect(
                try shell("ip route | grep ^10.244") == """
                    \(Self.route(78, backend))\(device)
                    \(Self.route(94, backend))\(device)

                    """)
            #expect(try shell("ip route show proto 70; ip link show | grep -c alias || true") == "0\n")
            #expect(try driver.leftovers(of: wanted.ownership) == [])
            #expect(try driver.handOverToFlannel(try driver.leftovers(of: wanted.ownership)).changesSent == 0)
        }
    }

    /// Creates what flannel makes on a machine with the lease 10.244.89.0/24.
    private static func setUp(_ backend: BackendKind) throws {
        if backend == .vxlan {
            try shell(
                """
                ip link add flannel.1 type vxlan id 1 dev eth0 local 192.168.50.1 dstport 8472 nolearning
                ip addr add 10.244.89.0/32 dev flannel.1; ip link set flannel.1 up
                """)
        }
        try shell("ip route add \(route(78, backend))")
    }

    @Test(arguments: [BackendKind.vxlan, .hostGateway])
    func `a machine set up by flannel is refused, unless the node has flannel's subnet or has replaced flannel`(
        backend: BackendKind
    ) throws {
        try withUnderlay {
            let file = FlannelSetup(address: try address("10.244.89.1"), place: "/run/flannel/subnet.env")
            let found =
                backend == .vxlan ? FlannelSetup(address: try address("10.244.89.0"), place: "flannel.1") : file
            let imported = try configuration(backend)
            func check(_ wanted: DataplaneConfiguration) throws {
                try DataplaneDriver().checkFlannel(wanted, written: file)
            }
            let fresh = [
                try configuration(ownSubnet: nil), try configuration(.hostGateway, ownSubnet: "10.244.7.0/24"),
            ]
            // The subnet file alone may be feltd's own.
            for wanted in fresh { try check(wanted) }
            try Self.setUp(backend)
            for wanted in fresh { #expect(throws: DataplaneError.flannelInPlace(found)) { try check(wanted) } }
            try check(imported)
            try check(try configuration(network: "10.245.0.0/16", ownSubnet: nil))
            // feltd takes over. It may lose its database later.
            let peers = try twoPeers(backend)
            #expect(try DataplaneDriver().reconcile(imported, peers).isInSync)
            for wanted in fresh { try check(wanted) }
            // Back to flannel.
            let driver = try DataplaneDriver()
            #expect(try driver.handOverToFlannel(try driver.leftovers(of: imported.ownership)).failures == [])
            for wanted in fresh { #expect(throws: DataplaneError.flannelInPlace(found)) { try check(wanted) } }
        }
    }

    @Test func `a flannel device without a lease is no obstacle`() throws {
        try withUnderlay {
            try shell("ip link add flannel.1 type vxlan id 1 dev eth0 local 192.168.50.1 dstport 8472 nolearning")
            try DataplaneDriver().checkFlannel(try configuration(ownSubnet: nil), written: nil)
        }
    }
}
