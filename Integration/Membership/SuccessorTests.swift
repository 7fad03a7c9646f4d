internal import ControlAPI
internal import TestNeeds
import Testing

extension Lab {
    /// Starts a machine with the line of `invite --replace`, and adds a pod.
    func addSuccessor(of node: Node, token: String?, placing place: (Node) throws -> Void = { _ in }) async throws
        -> Node
    {
        let new = try addNode(token: token)
        new.calledName = node.name
        try place(new)
        try await new.bringUp()
        try new.addPod()
        return new
    }
}

/// `invite --replace` across NAT.
@Suite(.serialized, .timeLimit(.minutes(15)), LabScope(), .needs(.wireGuard)) struct WireGuardSuccessorTests {
    @Test func `the only public machine is replaced at its address, and the sites find each other again`() async throws
    {
        let lab = try Lab.onInternet(nodes: 3)
        let (office, vps, shop) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
        for site in [office, shop] { try lab.putBehindNAT(site, .symmetric).goPublic(as: 100 + site.index) }
        try await vps.setUp()
        for site in [office, shop] { try await site.setUp(joining: vps) }
        try await lab.enableRoster()
        for rule in [["n3", "n1"], ["n2", "n1"], ["all", "all", "--remove"]] {
            #expect(try office.leasectl.run(["allow"] + rule).succeeded)
        }
        try await lab.expectMail(to: office, from: [vps, shop], arrives: [vps, shop])
        #expect(try office.doctor().notes.contains { $0.hasSuffix("on n2: feltd up --public-ip NAME") })
        #expect(try vps.leasectl.must("list", "n3").output.contains("203.0.113.103"))
        #expect(try !office.leasectl.must("list").output.contains("10.99."))
        let subnet = try vps.subnetEnv().subnet

        try vps.stop()
        try vps.namespace.ip("link set eth0 down", "addr flush dev eth0")
        let result = try office.leasectl.changeRoster("invite", "--replace", "n2", "--force")
        #expect(result.notes.contains { $0.contains("it relays to n3") })
        let new = try await lab.addSuccessor(of: vps, token: result.token) { try $0.namespace.goPublic(as: vps.index) }
        #expect(try new.subnetEnv().subnet == subnet)
        try await lab.expectMail(to: office, from: [new, shop], arrives: [new, shop])
        try await lab.expectMail(to: shop, from: [new], arrives: [])
    }
}
