internal import POSIX

/// Where in a chain a cure's rule goes. It goes as late as it can, so that the owner's rules above it stay in force.
enum RulePosition: Comparable {
    /// Above the rule with this index. The first rule has index 0.
    case before(Int)
    case end

    static let top = before(0)

    /// - Parameters:
    ///   - rule: the firewall rule that drops the packets. Nil if the chain's policy or a later chain drops them.
    ///   - rules: the chain's rules, in order.
    init(ahead rule: String?, among rules: [String]) {
        if let rule {
            self = .before(rules.firstIndex(of: rule) ?? 0)
        } else if let exit = rules.firstIndex(where: Self.mayLeaveChain) {
            self = .before(exit)
        } else {
            self = rules.isEmpty ? .top : .end
        }
    }

    private static func mayLeaveChain(_ rule: String) -> Bool {
        rule.split { $0 == " " || $0 == "," }.contains { ["return", "goto", "RETURN", "-g"].contains($0) }
    }
}

/// Lists the rules of a chain, in the words of a trace or of `LegacyCounters`.
enum ChainListing {
    /// Empty if the chain cannot be read.
    static func read(family: String, table: String, chain: String, isLegacy: Bool) -> [String] {
        let command =
            isLegacy
            ? ["iptables-legacy", "-w", "-t", table, "-S", chain]
            : ["nft", "-a", "list", "chain", family, table, chain]
        guard let run = try? ChildProcess.run(command, limit: .seconds(5)), run.end == .exited(status: 0) else {
            return []
        }
        return isLegacy ? legacyRules(in: run.output) : nftRules(in: run.output)
    }

    /// Parses `-A CHAIN RULE`.
    static func legacyRules(in text: String) -> [String] {
        text.split(separator: "\n").filter { $0.hasPrefix("-A ") }.map {
            $0.split(separator: " ").dropFirst(2).joined(separator: " ")
        }
    }

    /// Parses `RULE # handle N` after two tabs. Lines with more belong to a chain that is written inside a rule.
    static func nftRules(in text: String) -> [String] {
        text.split(separator: "\n").compactMap { line in
            guard line.prefix(while: { $0 == "\t" }).count == 2, let end = line.ranges(of: " # handle ").last else {
                return nil
            }
            return TracedPacket.withoutCounter(line[..<end.lowerBound].dropFirst(2))
        }
    }
}
