internal import Addressing
internal import Glibc
internal import Netlink
package import POSIX

/// Runs nft(8) and similar tools, with their input on standard input. Blocks until they have ended.
package enum FirewallCommand {
    /// Whether nft is installed and the kernel has nftables.
    package static var isAvailable: Bool {
        guard (try? FirewallTable.all()) != nil else { return false }
        let folders = getenv("PATH").map { String(cString: $0) } ?? "/usr/sbin:/usr/bin:/sbin:/bin"
        return folders.split(separator: ":").contains { access("\($0)/nft", X_OK) == 0 }
    }

    /// Runs a script atomically.
    package static func apply(_ script: String) throws(FirewallError) { _ = try run(["nft", "-f", "-"], script) }

    /// Nil if there is no such table.
    static func listing(of table: String, _ family: IPFamily = .v4) throws(FirewallError) -> NFTListing? {
        guard hasTable(where: { $0.family == family.number && $0.name == table }) else { return nil }
        do {
            return try NFTListing.read(["table", family.keyword, table])
        } catch .refused, .notUnderstood {
            // It is gone, or damaged: nft 1.0.6 cannot print a dormant table. Either way it is written anew.
            return nil
        }
    }

    /// Asks the kernel, which takes much less time than starting nft. True if it gives no answer.
    static func hasTable(where isWanted: (FirewallTable) -> Bool) -> Bool {
        (try? FirewallTable.all())?.contains(where: isWanted) ?? true
    }

    /// - Returns: the tool's output.
    static func run(_ arguments: [String], _ input: String = "") throws(FirewallError) -> String {
        let (end, output): (ChildProcess.End, String)
        do { (end, output) = try ChildProcess.run(arguments, input: Array(input.utf8), limit: .seconds(30)) } catch {
            throw .notStarted(arguments[0], error)
        }
        if end == .exited(status: 0) { return output }
        if end == .tooLong { throw .refused(arguments[0], "it did not end within 30 s") }
        throw .refused(arguments[0], output.split(separator: "\n").first.map(String.init) ?? "no reason given")
    }
}

/// Why firewall rules are not in place.
package enum FirewallError: Error, Hashable, Sendable, CustomStringConvertible {
    case notStarted(String, SystemFailure)
    case refused(String, String)
    /// The command whose output has an unknown form.
    case notUnderstood(String)
    case failed(String)
    /// The allow rules are not in force. `isBarred`: the firewall drops all of the peers' packets instead.
    indirect case unenforced(FirewallError, isBarred: Bool)

    package var description: String {
        switch self {
        case .notStarted(let tool, let failure):
            "\(tool) cannot be started: \(failure.reason); install \(tool == "nft" ? "nftables" : tool)"
        case .notUnderstood(let command):
            "the output of `\(command)` is not understood; add the rules by hand and use --no-runtime-rules"
        case .failed(let problem): problem
        case .unenforced(let cause, isBarred: true):
            "the allow rules cannot be enforced, so this machine's containers are cut off from the cluster: \(cause)"
        case .unenforced(let cause, isBarred: false):
            "the allow rules cannot be enforced, so this machine's tunnels and routes are removed; its LAN may still "
                + "reach its containers: \(cause)"
        case .refused(let tool, let words):
            "\(tool) refused the rules: \(words)"
                + (words.contains("must be root")
                    ? "; iptables-legacy needs a line CapabilityBoundingSet=CAP_NET_RAW in `systemctl edit feltd`" : "")
        }
    }

    var isMissingTool: Bool { if case .notStarted(_, let failure) = self { failure.code == ENOENT } else { false } }
}
