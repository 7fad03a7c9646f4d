internal import Addressing
import Testing

/// A machine that forwards only for Felt, a peer, and a stranger on their LAN who tries the tunnel and a plain route.
struct FilteredSite {
    let lab: Lab
    var node: Node { lab.nodes[0] }
    private let pods: [Pod]
    private let stranger: NetworkNamespace
    private let boxes: [Mailbox]

    /// - Parameter prepare: runs before feltd starts.
    init(_ backend: Backend = .vxlan, flags: [String] = [], prepare: (Node) throws -> Void) async throws {
        let lab = try Lab(nodes: 2)
        try lab.nodes[0].namespace.set("net/ipv4/ip_forward", to: "0")
        try prepare(lab.nodes[0])
        lab.configure {
            $0.backend = backend
            $0.extra = ["--forward-containers", "--ip-masq"] + flags
        }
        try await lab.nodes.bringUp()
        self.lab = lab
        pods = try lab.nodes.map { try $0.addPod() }
        stranger = try lab.addHost("stranger")
        let (node, behind) = (lab.nodes[0], try lab.addNamespace("behind"))
        try lab.connectSecondLAN(behind, to: node)
        boxes = [try await lab.mailbox(in: pods[0].namespace), try await lab.mailbox(in: behind)]
        try stranger.ip("route replace default via \(node.address)")
        guard backend == .vxlan else { return }
        let mac = try node.namespace.run("cat", "/sys/class/net/flannel.1/address").lines[0]
        try stranger.ip(
            "link add vx type vxlan id 1 dstport 8472 remote \(node.address)", "link set vx up",
            "addr add \(pods[1].address)/32 dev vx", "neigh add \(pods[0].address) lladdr \(mac) dev vx",
            "route add \(pods[0].address) dev vx table 7", "rule add from \(pods[1].address) table 7")
    }

    /// - Parameter masquerades: whether containers must also get out of the cluster.
    func expectOnlyMembers(masquerades: Bool = true, sourceLocation: SourceLocation = #_sourceLocation) async throws {
        let target = pods[0].address
        var open = [
            pods[1].namespace.letter("container", to: target), lab.nodes[1].namespace.letter("machine", to: target),
            pods[0].namespace.letter("masqueraded", to: Lab.secondLANHost),
        ]
        let closed = [
            stranger.letter("routed", to: target), stranger.letter("tunnelled", to: target, from: pods[1].address),
            stranger.letter("transit", to: Lab.secondLANHost),
        ]
        if let ipv6 = pods[0].ipv6 { open.append(pods[1].namespace.letter("IPv6", to: ipv6)) }
        let wanted = Set(open.map(\.text))
        let arrived = try await Mailbox.deliver(closed + open, to: boxes, awaiting: wanted)
        #expect(arrived == wanted, sourceLocation: sourceLocation)
        guard masquerades else { return }
        try await waitUntil("a container gets out", pods[0].ping("192.168.50.254", limit: 1)) { $0.succeeded }
    }

    /// The control: without any rule, the stranger's packets do arrive.
    func expectStrangerPassesWithoutFelt() async throws {
        try node.stop()
        try node.namespace.run("nft", "flush", "ruleset")
        let letters = [
            stranger.letter("routed", to: pods[0].address), stranger.letter("transit", to: Lab.secondLANHost),
            stranger.letter("tunnelled", to: pods[0].address, from: pods[1].address),
        ]
        _ = try await Mailbox.deliver(letters, to: boxes, awaiting: Set(letters.map(\.text)))
    }
}
