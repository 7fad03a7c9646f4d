import Testing

/// A firewall in the lab's switch: no machine sees its rules.
struct NetworkFirewall {
    private let lab: Lab

    /// Drops the packets that match an nft condition, in place of all earlier rules.
    init(in lab: Lab, dropping condition: String) throws {
        self.lab = lab
        try lab.fabric.run(
            "nft",
            "add table bridge between; flush table bridge between; "
                + "table bridge between { chain c { type filter hook forward priority 0; \(condition) drop; }; }")
    }

    /// Lets exactly those packets pass that the advice names.
    func open(as advice: String) throws {
        let rule: String
        if let port = advice.firstMatch(of: /open UDP port (\d+) in the network between/)?.1 {
            rule = "udp dport \(port)"
        } else if let network = advice.firstMatch(of: /packets .*within (\S+) pass .*the network between/)?.1 {
            let ip = network.contains(":") ? "ip6" : "ip"
            rule = "\(ip) saddr \(network) \(ip) daddr \(network)"
        } else {
            throw LabError("the advice says nothing about the network: \(advice)")
        }
        try lab.fabric.run("nft", "insert rule bridge between c \(rule) accept")
    }
}

extension Administrator {
    /// Runs a finding's command on a machine, which leads to another machine's doctor and no further.
    /// - Returns: that doctor's advice.
    @discardableResult func search(_ id: String, on node: Node) async throws -> [String] {
        let fix = try find(id, on: node).fix
        #expect(fix.hasPrefix("ssh ") && fix.contains(" leasectl doctor --from "), "\(fix)")
        try await carryOut(fix, on: node)
        return remoteAdvice
    }
}
