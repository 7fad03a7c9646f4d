internal import ControlAPI
import Testing

extension Leasectl {
    func roster() throws -> AccessInfo { try decode(["access"]) }

    /// Runs a command that changes the roster.
    @discardableResult func changeRoster(_ words: String...) throws -> AccessResult { try decode(words) }

    /// Runs a command with a text on its standard input.
    func run(_ words: String..., input: String) throws -> Command {
        try Command.run(["sh", "-c", #"printf %s "$0" | "$@""#, input] + base + words)
    }
}

extension Lab {
    /// Makes the first node the admin.
    /// - Returns: the recovery code.
    @discardableResult func enableRoster() async throws -> String {
        try await waitUntil("access can be enabled", nodes[0].leasectl.run("access", "enable", "--dry-run")) {
            $0.succeeded
        }
        let code = try #require(try nodes[0].leasectl.changeRoster("access", "enable").recoveryCode)
        try await waitRoster()
        return code
    }

    /// Waits until the nodes have stored the same roster and see each other alive. By default all running nodes.
    func waitRoster(_ chosen: [Node]? = nil) async throws {
        let nodes = chosen ?? nodes.filter { $0.daemon != nil }
        for node in nodes {
            try await waitUntil("\(node.name) sees the others with its roster", node.leasectl.roster()) { roster in
                nodes.allSatisfy { other in
                    roster.machines.contains {
                        $0.node == other.name && $0.liveness == .alive && $0.version == roster.version
                    }
                }
            }
        }
    }

    /// Adds a machine that has only this token.
    func addNode(token: String?) throws -> Node {
        let node = try addNode()
        node.options = DaemonOptions(network: nil, backend: nil, join: [try #require(token)])
        return node
    }
}

extension Node {
    func waitRefused(_ reason: String) async throws {
        try await waitUntil("\(name) says why it is refused", leasectl.run("status")) {
            $0.status == .exited(5) && $0.output.contains(reason)
        }
    }

    func hasRoute(toward subnet: String) throws -> Bool { try !namespace.ip("route show \(subnet)").lines.isEmpty }
}

extension Lab {
    /// A managed cluster with a pod on each machine. The others are in `shops`, which may only send datagrams to the
    /// mailbox of n1, the admin.
    /// - Returns: also the recovery code.
    static func chain(nodes count: Int, backend: Backend = .vxlan) async throws -> (Lab, code: String) {
        let lab = try await Lab.cluster(nodes: count, backend: backend)
        for node in lab.nodes { try node.addPod() }
        let code = try await lab.enableRoster()
        for shop in lab.nodes.dropFirst() { try lab.nodes[0].leasectl.must("node", "groups", shop.name, "shops") }
        return (lab, code)
    }

    func restrictShops() throws {
        try nodes[0].leasectl.must("allow", "shops", "n1", "udp/\(Mailbox.port)")
        try nodes[0].leasectl.must("allow", "all", "all", "--remove", "--wait", "--timeout", "30")
    }

    /// Checks by datagrams which of the senders' first pods reach the receiver's.
    func expectMail(
        to receiver: Node, from senders: [Node], arrives expected: [Node],
        sourceLocation: SourceLocation = #_sourceLocation
    ) async throws {
        let pod = receiver.pods[0]
        let box = try await Mailbox(pod.namespace.inside([]), log: "\(folder)/mail-\(UInt32.random(in: 0 ... .max))")
        let letters = senders.map { $0.pods[0].namespace.letter($0.name, to: pod.address) }
        let names = Set(expected.map(\.name))
        #expect(try await Mailbox.deliver(letters, to: [box], awaiting: names) == names, sourceLocation: sourceLocation)
    }
}

extension Node {
    /// Makes the next feltd find its disk on other hardware.
    func changeHardware() throws {
        try writeText("\(UInt64.random(in: 0 ... .max))\n", to: "\(folder)/machine-id")
        bindMachineID = "\(folder)/machine-id"
    }

    /// Copies the state directory of a stopped feltd.
    /// - Returns: the command that puts it back.
    func copyState() throws -> () throws -> Void {
        let (state, copy) = (stateFolder, "\(folder)/copy")
        try Command.mustRun(["cp", "-a", state, copy])
        return { try Command.mustRun(["sh", "-c", #"rm -rf "$1" && cp -a "$0" "$1""#, copy, state]) }
    }

    /// The machine in this node's waiting room.
    func waitForKnock(of name: String) async throws -> AccessInfo.Machine {
        func find() throws -> AccessInfo.Machine? {
            try leasectl.roster().machines.first { $0.node == name && $0.knock != nil }
        }
        try await waitUntil("\(name) waits on \(self.name)", find()) { $0 != nil }
        return try #require(try find())
    }
}
