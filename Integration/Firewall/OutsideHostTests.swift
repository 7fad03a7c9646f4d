import TestNeeds
import Testing

extension Integration {
    @Suite(.serialized) struct OutsideHostTests {
        @Test(arguments: [Backend.vxlan, .hostGateway, .auto])
        func `a host reaches all containers through a member that admits and masquerades it`(backend: Backend)
            async throws
        {
            try await expectEntryByMasquerading(backend)
        }
    }
}

@Suite(.serialized, .timeLimit(.minutes(15)), LabScope(), .needs(.wireGuard)) struct WireGuardOutsideHostTests {
    @Test func `a host reaches all containers through a member that admits and masquerades it`() async throws {
        try await expectEntryByMasquerading(.wireGuard)
    }
}

/// Follows "Let other hosts in" of Documentation/guide/firewalls.md, for a VPN client behind the first node.
private func expectEntryByMasquerading(_ backend: Backend) async throws {
    let lab = try Lab(nodes: 2)
    let (entry, client) = (lab.nodes[0], try lab.addNamespace("client"))
    try entry.namespace.ip(
        "link add vpn type veth peer name eth0 netns \(client)", "addr add 10.8.0.1/24 dev vpn", "link set vpn up")
    try client.ip("addr add 10.8.0.2/24 dev eth0", "link set eth0 up", "route add default via 10.8.0.1")
    try entry.namespace.set("net/ipv4/ip_forward", to: "0")
    lab.configure { $0.backend = backend }
    entry.options.extra = ["--forward-containers", "--allow-from", "10.8.0.0/24"]
    try await lab.nodes.bringUp()
    let (near, far) = (try entry.addPod(), try lab.nodes[1].addPod())
    let server = try far.answerCallers(log: "\(lab.folder)/callers")
    let caller = Pod(namespace: client, address: "10.8.0.2")
    try await waitUntil("the members' containers reach each other", near.call(far)) { $0.lines == [near.address] }
    #expect(try !caller.call(far).succeeded)

    entry.options.extra.append("--ip-masq")
    try await entry.restart()
    try await waitUntil("the client reaches the other machine's container", caller.call(far)) { !$0.lines.isEmpty }
    #expect(server.status == nil)
}
