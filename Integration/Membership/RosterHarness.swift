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
