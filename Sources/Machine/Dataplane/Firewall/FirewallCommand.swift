internal import Glibc
internal import Netlink
package import POSIX
internal import Synchronization

/// Runs nft(8) and similar tools, with their input on standard input. Blocks until they have ended.
package enum FirewallCommand {
    /// Whether nft is installed and the kernel has nftables.
    package static var isAvailable: Bool { (try? FirewallTable.all()) != nil && isInstalled("nft") }

    static func isInstalled(_ tool: String) -> Bool {
        let folders = getenv("PATH").map { String(cString: $0) } ?? "/usr/sbin:/usr/bin:/sbin:/bin"
        return folders.split(separator: ":").contains { access("\($0)/\(tool)", X_OK) == 0 }
    }

    /// A task-local value must not be a bare function: Swift 6.3 crashes on that in optimised code.
    final class Chore: Sendable {
        let run: @Sendable () -> Void

        init(_ run: @escaping @Sendable () -> Void) { self.run = run }
    }

    /// Runs twice a second while a tool keeps its caller waiting.
    @TaskLocal static var meanwhile: Chore?

    /// Runs a script atomically.
    package static func apply(_ script: String) throws(FirewallError) { _ = try run(["nft", "-f", "-"], script) }

    /// Whether nft and the kernel would take a script. Changes nothing.
    static func accepts(_ script: String) -> Bool { (try? run(["nft", "--check", "-f", "-"], script)) != nil }

    /// - Parameter timeout: a short time limit, for a caller that has another way. Nil for the usual one.
    /// - Returns: the tool's output.
    static func run(_ arguments: [String], _ input: String = "", timeout: Duration? = nil) throws(FirewallError)
        -> String
    {
        let isNFT = arguments[0] == "nft"
        let limit = isNFT ? try limitOfNFT(mayTest: timeout == nil) : .seconds(30)
        do {
            return try run(arguments, input, limit: timeout ?? limit)
        } catch {
            if case .hung = error, isNFT, timeout == nil { nft.withLock { $0 = .hung(at: .now) } }
            throw error
        }
    }

    private static func run(_ arguments: [String], _ input: String, limit: Duration) throws(FirewallError) -> String {
        let tool = arguments[0]
        var child: ChildProcess
        do { child = try ChildProcess(arguments, input: Array(input.utf8)) } catch { throw .notStarted(tool, error) }
        let deadline = ContinuousClock.now + limit
        while true {
            let pause = min(deadline, .now + .milliseconds(500))
            // Too much output ends the wait early.
            if child.wait(until: pause) || pause == deadline || .now < pause { break }
            meanwhile?.run()
        }
        let end = child.end()
        switch end {
        case .exited(status: 0): return child.text
        case .exited(let status):
            // iptables begins its warnings with #.
            let lines = "\(child.errorText)\n\(child.text)".split(separator: "\n")
            let reason = lines.first { !$0.hasPrefix("#") }.map(String.init)
            throw .refused(tool, reason ?? "it ended with status \(status) and no message")
        case .tooMuchOutput: throw .failed("\(tool) \(end.interruption(after: limit) ?? "")")
        case .killed(let signal): throw .crashed(tool, signal: signal)
        case .tooLong: throw .hung(tool)
        }
    }

    // MARK: An nft that hangs

    private enum Health {
        case good
        case hung(at: ContinuousClock.Instant)
        /// nft has exceeded its time limit once, but answers.
        case slow
    }

    private static let nft = Mutex(Health.good)

    /// Returns the time limit for the next run of nft. An nft that has hung gets no more work until it passes a quick
    /// test, because each check of the rules runs nft several times, and the next check waits for it.
    private static func limitOfNFT(mayTest: Bool) throws(FirewallError) -> Duration {
        switch nft.withLock({ $0 }) {
        case .good: return .seconds(10)
        case .slow: return .seconds(30)
        case .hung(let time):
            guard mayTest, .now - time > .seconds(5) else { throw .hung("nft") }
            do {
                _ = try run(["nft", "--check", "-f", "-"], "add table inet felt-test", limit: .seconds(2))
            } catch {
                nft.withLock { $0 = .hung(at: .now) }
                throw error
            }
            nft.withLock { $0 = .slow }
            return .seconds(30)
        }
    }
}

/// Why firewall rules are not in place.
package enum FirewallError: Error, Hashable, Sendable, CustomStringConvertible {
    case notStarted(String, SystemFailure)
    case refused(String, String)
    case crashed(String, signal: Int32)
    case hung(String)
    /// The command whose output has an unknown form.
    case notUnderstood(String)
    case failed(String)
    /// nft is missing, and only nft can load the rules for the time between a boot and the start of feltd.
    case noBootRules
    case lacksModule(String)
    case noNFTables
    /// nft failed, so feltd has written the network's table itself. `losses`: what that table does not do.
    indirect case weakened(FirewallError, losses: [String])
    /// The network's table could not be written in any way.
    indirect case unfiltered(FirewallError)
    /// The allow rules are not in force. `isBarred`: the firewall drops all of the peers' packets instead.
    indirect case unenforced(FirewallError, isBarred: Bool)

    package var description: String {
        switch self {
        case .notStarted(let tool, let failure):
            "\(tool) cannot be started: \(failure.reason); install \(Self.package(of: tool))"
        case .crashed(let tool, let signal): "\(tool) crashed (signal \(signal)); upgrade \(Self.package(of: tool))"
        case .hung(let tool): "\(tool) did not end in time"
        case .weakened(let cause, let losses):
            "strangers stay out, but \(losses.joined(separator: ", and ")): \(cause)"
        case .unfiltered(let cause):
            "Felt's filter is not in place, so other hosts may reach this machine's containers: \(cause)"
        case .notUnderstood(let command):
            "the output of `\(command)` is not understood; add the rules by hand and use --no-runtime-rules"
        case .failed(let problem): problem
        case .noBootRules: "without nft, nothing holds back cleartext from a boot until feltd runs; install nftables"
        case .lacksModule(let name): "the kernel lacks \(name)"
        case .noNFTables:
            "the kernel has no nftables, so feltd creates no VXLAN device unless --no-tunnel-filter opens it to anyone; "
                + "reboot if the kernel was upgraded, or else install a kernel with nf_tables"
        case .unenforced(let cause, isBarred: true):
            "the allow rules cannot be enforced, so this machine's containers are cut off from the cluster: \(cause)"
        case .unenforced(let cause, isBarred: false):
            "the allow rules cannot be enforced, so this machine's tunnels and routes are removed; its LAN may still "
                + "reach its containers: \(cause)"
        case .refused(let tool, let words):
            "\(tool) refused the rules: \(words)"
                + (words.contains("must be root") || words.contains("ipset") ? "; give feltd CAP_NET_RAW" : "")
                + (isTooLarge ? "; in an unprivileged container, raise \(Self.sendBufferLimits) on its host" : "")
        }
    }

    package var missingPackage: String? {
        switch rootCause {
        case .notStarted(let tool, _): Self.package(of: tool)
        case .noBootRules: Self.package(of: "nft")
        default: nil
        }
    }

    package var crashedPackage: String? {
        if case .crashed(let tool, _) = rootCause { Self.package(of: tool) } else { nil }
    }

    package var missingModule: String? { if case .lacksModule(let name) = rootCause { name } else { nil } }

    private var rootCause: FirewallError {
        switch self {
        case .weakened(let cause, _), .unfiltered(let cause), .unenforced(let cause, _): cause.rootCause
        default: self
        }
    }

    var isRefusal: Bool { if case .refused = self { true } else { false } }

    /// Whether a transaction exceeds the tool's send buffer, which it cannot enlarge in a user namespace (EMSGSIZE).
    var isTooLarge: Bool { if case .refused(_, let words) = self { words.contains("Message too long") } else { false } }

    private static let sendBufferLimits = "net.core.wmem_default and net.core.wmem_max"

    private static func package(of tool: String) -> String {
        switch tool {
        case "nft": "nftables"
        case "firewall-cmd": "firewalld"
        default: "iptables"
        }
    }
}
