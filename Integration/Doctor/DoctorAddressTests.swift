internal import ControlAPI
import Testing

extension NetworkNamespace {
    /// Gives eth0 an address of the Internet in place of the lab's private one.
    fileprivate func goPublic(as number: Int) throws {
        try ip(
            "addr flush dev eth0", "addr add 203.0.113.\(number)/24 dev eth0",
            "route add default via 203.0.113.254")
    }
}

extension Integration {
    /// The address at which the sites call their one public machine.
    @Suite(.serialized) struct DoctorAddressTests {
        @Test func `a machine behind a port forward is told to publish its address`() async throws {
            let lab = try Lab(nodes: 2)
            try lab.putBehindNAT(lab.nodes[0], .open).goPublic(as: 1)
            try lab.putBehindNAT(lab.nodes[1]).goPublic(as: 2)
            lab.configure { $0.join = ["203.0.113.1"] }
            let (hub, shop) = (lab.nodes[0], lab.nodes[1])
            hub.options.join = []
            try await lab.nodes.bringUp()
            try await waitUntil("status names the flag", hub.leasectl.run("status")) {
                $0.output.contains("--public-ip")
            }
            #expect(try !shop.leasectl.run("status").output.contains("--public-ip"))
            try await lab.administrator.cure("public-ip-missing", saying: ["203.0.113.1"], packets: .among([]))
            try await waitUntil("the shop has the address", shop.leasectl.must("list").output) {
                $0.contains("203.0.113.1")
            }
        }
    }
}
