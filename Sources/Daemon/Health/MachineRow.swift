package import Addressing
package import ControlAPI
internal import Formats
package import Problems

/// Everything that is shown about one machine. `Fleet` makes the rows, and every view prints them.
package struct MachineRow: Hashable, Sendable {
    /// A machine's overall state, ordered from worst to best.
    package enum Health: String, CaseIterable, Comparable, Sendable {
        /// The machine runs, and something does not work.
        case broken
        /// The machine does not answer.
        case down
        /// The machine works as far as is known, but needs attention or its path has no proof.
        case doubtful
        /// The machine's report is wanted and missing.
        case unknown
        /// The machine's feltd was stopped, or the machine has left the cluster or is banned.
        case stopped
        case working

        package static func < (left: Health, right: Health) -> Bool {
            allCases.firstIndex(of: left) ?? 0 < allCases.firstIndex(of: right) ?? 0
        }
    }

    /// A problem in the words of a table's cell. One stands for all missing paths.
    package struct Summary: Hashable, Sendable {
        package var id: Problem
        /// Completes a sentence that begins with the machine's name.
        package var words: String

        init(_ id: Problem, _ words: String? = nil) {
            self.id = id
            self.words = words ?? id.text
        }
    }

    package var node: String
    package var nodeID: NodeIdentifier
    package var isSelf: Bool
    package var liveness: Liveness
    /// The machine's entry in the member list. Nil if it is not a member, for example because it still runs flannel.
    package var member: MemberInfo?
    package var lease: LeaseInfo?
    /// The path from this node. Nil for the node itself, and if no containers' packets travel between the two.
    package var path: PathInfo?
    /// The machine's groups in the roster. Nil in an open cluster.
    package var groups: [String]?
    package var isAdmin = false
    /// Whether another row has the same name, as after a machine was installed again.
    package var sharesName = false
    /// True if the row comes from the database, which does not know who is up.
    package var isStored = false
    /// The machine's report about itself. Nil unless the machines were asked.
    package var report: MachineReport?
    /// True if the machines were asked and this one has not answered, or has joined since.
    package var lacksReport = false
    /// The machine's problems. Without a report, only the problems that this node sees.
    package var problems: [Summary] = []
    /// Its own faults, and then the paths that it misses.
    package internal(set) var faults: [Fault] = []

    /// The name, and the beginning of the ID if the name is not enough.
    package var label: String { sharesName ? "\(node) (\(nodeID.short))" : node }
    package var block: IPv4Block? { lease?.subnet }
    /// The machine's address outside the overlay.
    package var address: String {
        (lease == nil ? member?.address?.description : lease?.endpoint?.description) ?? "-"
    }
    package var release: String? { member?.version }
    /// The smoothed round trip from this node. Nil for a machine that does not answer.
    package var roundTripMilliseconds: Double? {
        guard liveness.isLive == true, let time = member?.rttMilliseconds, time.isFinite, time >= 0 else { return nil }
        return time
    }
    package var lastSeenSeconds: Double? { member?.lastSeenSeconds ?? lease?.lastSeenSeconds }

    var hasDeparted: Bool { member?.role == .departed }

    package func has(_ problem: Problem) -> Bool { problems.contains { $0.id == problem } }

    package var health: Health {
        if liveness == .left || liveness == .banned || has(.departed) { return .stopped }
        if isStored { return .unknown }
        if liveness.isLive == false { return .down }
        if problems.contains(where: \.id.failsStatus) { return .broken }
        let lacksProof = path.map { $0.kind == .unproven && $0.cause != .testing } ?? false
        if liveness == .suspect || !problems.isEmpty || lacksProof { return .doubtful }
        return lacksReport ? .unknown : .working
    }

    // MARK: In words

    /// LAN, direct, via NODE, unproven or none. A dash if there is no path to speak of.
    package var pathWords: String { path?.words ?? "-" }

    /// Whether the packets that this node sends there are encrypted, also if they do not arrive.
    package var encryptionWords: String { path?.encrypted.map { $0 ? "encrypted" : "unencrypted" } ?? "-" }

    package var groupWords: String { groups.flatMap { $0.isEmpty ? nil : $0.joined(separator: ",") } ?? "-" }

    /// The machine's own paths, such as "3 direct, 1 none". A question mark without its report.
    package var pathCountWords: String {
        report?.paths.map { $0.words.isEmpty ? "-" : $0.words } ?? "?"
    }

    /// Such as "4m ago". Nil unless the report was kept, to spare a metered uplink.
    package var reportAgeWords: String? { report?.ageSeconds.map { "\(shortAge($0)) ago" } }

    /// The problems in one line, or a dash if there are none. Never a dash for a machine that was asked and has not
    /// answered.
    package var problemWords: String {
        var reasons = problems.filter(\.id.explainsSilence).map(\.words)
        if liveness == .left {
            reasons.append("its feltd was stopped" + (lastSeenSeconds.map { " \(shortAge($0)) ago" } ?? ""))
        }
        var parts = problems.filter { !$0.id.explainsSilence }.map(\.words)
        if lacksReport {
            let why = reasons.isEmpty ? "" : " (\(reasons.joined(separator: "; ")))"
            parts.append((parts.isEmpty ? "unknown" : "otherwise unknown") + why)
        } else {
            parts += reasons
        }
        return parts.isEmpty ? "-" : parts.joined(separator: "; ")
    }
}

extension Problem {
    fileprivate var explainsSilence: Bool { self == .down || self == .unanswered }
}
