/// Each VXLAN packet counts as new, because no answer comes from its port. So the tunnel can stay out of connection
/// tracking unless another firewall treats new and untracked UDP packets differently.
extension OtherFirewalls {
    /// False if in doubt.
    var passUntrackedPackets: Bool {
        if usesTables, (try? IPTables.read())?.rules.contains(where: \.needsTracking) != false { return false }
        return !hasTables || (try? NFTListing.read(["ruleset"], as: Ruleset.self))?.needsTracking == false
    }
}

extension IPTables.Rule {
    fileprivate var needsTracking: Bool {
        // ufw's own rules for new packets only repeat its policy, or log.
        let isHarmless = chain == "FORWARD" || chain.hasPrefix("ufw-track-") || target == "LOG"
        guard !isFelts, !isHarmless, text.contains("! -p ") || [nil, "udp"].contains(value(of: "-p")),
            let states = (value(of: "--ctstate") ?? value(of: "--state"))?.split(separator: ",")
        else { return false }
        return states.contains("NEW") != states.contains("UNTRACKED")
    }
}

/// The output of `nft --json list ruleset`.
private struct Ruleset: Decodable {
    struct Rule: Decodable {
        var family: String
        var expr: [Words]

        var needsTracking: Bool {
            let isOtherProtocol = expr.contains {
                $0.all.contains("==") && !$0.all.contains("udp") && !$0.all.isDisjoint(with: ["tcp", "icmp", "ip6"])
            }
            guard family != "ip6", !isOtherProtocol else { return false }
            return expr.contains { statement in
                let named = statement.all.intersection(["new", "untracked"]).count
                return statement.all.contains("ct") && (named == 1 || named == 2 && statement.all.contains("vmap"))
            }
        }
    }

    struct Object: Decodable { var rule: Rule? }

    var nftables: [Object]
    var needsTracking: Bool { nftables.contains { $0.rule?.needsTracking == true } }
}

/// The keys and strings of a JSON value, at any depth.
private struct Words: Decodable {
    var all: Set<String> = []

    init(from decoder: any Decoder) {
        if let object = try? [String: Words](from: decoder) {
            all = Set(object.keys).union(object.values.flatMap(\.all))
        } else if let list = try? [Words](from: decoder) {
            all = Set(list.flatMap(\.all))
        } else if let text = try? String(from: decoder) {
            all = [text]
        }
    }
}
