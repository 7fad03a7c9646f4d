internal import Inspection

/// Decides which of podman's events call for a new listing. Pure.
///
/// podman sends an event for each health check of any container, not only for a change. In podman 4 it may carry the
/// verdict of the check before. So unless the next event follows soon, podman is asked for that container's verdict.
struct PodmanEvents {
    /// The options that add health events to `podman events`, and set the format of its lines.
    static let arguments = ["--filter=event=health_status", "--format={{.Status}} {{.ID}} {{.HealthStatus}}"]
    /// The option that makes `podman container inspect` print each container's ID and health.
    static let inspectFormat = "--format={{.ID}} {{.State.Health.Status}}"

    /// How long a late verdict may take to come with the next event.
    private static let maxWait = Duration.seconds(3)
    /// How long podman 4 may take to store the verdict after the event.
    private static let storingTime = Duration.seconds(1)
    private static let maxLineBytes = 256

    /// The last listing's verdicts on the containers with felt.health=true, by ID.
    var isUnhealthy: [String: Bool] = [:]

    private let areVerdictsLate: Bool
    /// The time of each labelled container's last check, if its verdict is unknown.
    private var openChecks: [String: ContinuousClock.Instant] = [:]
    private var incompleteLine: [UInt8] = []

    /// Returns nil for a podman older than 4.3, which has no health events.
    init?(version: ProgramVersion) {
        guard version >= ProgramVersion(4, 3) else { return nil }
        areVerdictsLate = version < ProgramVersion(5)
    }

    /// When a verdict becomes overdue.
    var deadline: ContinuousClock.Instant? { openChecks.values.min().map { $0 + Self.maxWait } }

    /// Reads the next output of `podman events`.
    /// - Returns: whether the last listing may be outdated.
    mutating func read(_ output: [UInt8], at now: ContinuousClock.Instant) -> Bool {
        var lines = (incompleteLine + output).split(separator: UInt8(ascii: "\n"), omittingEmptySubsequences: false)
        incompleteLine = Array(lines.removeLast().prefix(Self.maxLineBytes))
        var isOutdated = false
        for line in lines where !line.isEmpty {
            let words = line.split(separator: UInt8(ascii: " ")).map { String(decoding: $0, as: UTF8.self) }
            guard words.count > 1, words[0] == "health_status" else {
                isOutdated = true
                continue
            }
            if areVerdictsLate, isUnhealthy[words[1]] != nil { openChecks[words[1]] = now }
            if isNew(verdict: words.last, of: words[1]) { isOutdated = true }
        }
        return isOutdated
    }

    /// - Returns: the containers to inspect now. Others join an overdue one, so that many containers need few calls.
    mutating func removeOverdue(at now: ContinuousClock.Instant) -> [String] {
        guard let deadline, deadline <= now else { return [] }
        let ids = openChecks.filter { now - $0.value >= Self.storingTime }.keys.sorted()
        for id in ids { openChecks[id] = nil }
        return ids.filter { isUnhealthy[$0] != nil }
    }

    /// Whether the last listing differs from the output of `inspectFormat`.
    func differs(from verdicts: String) -> Bool {
        verdicts.split(separator: "\n").contains { line in
            let words = line.split(separator: " ").map(String.init)
            return isNew(verdict: words.last, of: words.first ?? "")
        }
    }

    private func isNew(verdict: String?, of id: String) -> Bool {
        guard let wasUnhealthy = isUnhealthy[id] else { return false }
        return wasUnhealthy != (verdict == "unhealthy")
    }
}
