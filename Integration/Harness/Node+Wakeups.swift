import Testing

extension Node {
    /// How often each of feltd's threads has gone to sleep (proc(5), voluntary_ctxt_switches).
    func sleeps() throws -> [String: Int] {
        let threads = "/proc/\(try #require(daemon).pid)/task"
        return folderNames(threads).reduce(into: [:]) { counts, thread in
            // A thread that has just ended has no file.
            let lines = (try? readText("\(threads)/\(thread)/status"))?.split(separator: "\n") ?? []
            let count = lines.first { $0.hasPrefix("voluntary_ctxt_switches:") }?.split(separator: "\t").last
            counts[thread] = count.flatMap { Int($0) }
        }
    }

    /// - Parameter before: an earlier result of `sleeps`.
    func wakeups(since before: [String: Int]) throws -> Int {
        try sleeps().reduce(0) { $0 + $1.value - before[$1.key, default: 0] }
    }

    /// Waits for three seconds in which the kernel reports no change, and feltd wakes little more than gossip needs.
    func waitForRest() async throws {
        // A monitor that ends early counts as a change.
        let monitors = ["nft monitor", "ip monitor link address route rule netconf"]
        let monitor =
            monitors.map { "{ timeout 3 \($0) || [ $? = 124 ] || echo 'the failure of \($0)'; } & " }.joined() + "wait"
        try await waitUntil("\(name) comes to rest") {
            let before = try sleeps()
            if let change = try namespace.shell(monitor).lines.first { return "an end of changes like \(change)" }
            let count = try wakeups(since: before)
            return count <= 100 ? nil : "fewer than \(count) wake-ups"
        }
    }
}
