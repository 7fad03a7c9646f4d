/// The parameters of `fleet`.
package struct FleetRequest: Codable, Hashable, Sendable {
    /// Asks only this node: "self", a name, a nodeID or its beginning.
    package var node: String?
    /// feltd answers after this time with the reports that it has. At most 30, and 4 by default.
    package var timeoutSeconds: Double?

    package init(node: String? = nil, timeoutSeconds: Double? = nil) {
        self.node = node
        self.timeoutSeconds = timeoutSeconds
    }
}

/// What a member has said about itself. The keys are those of `leasectl status --all -o json`.
package struct MachineReport: Codable, Hashable, Sendable {
    package var node: String
    package var nodeID: NodeIdentifier
    package var liveness: Liveness
    /// Its release.
    package var version: String
    /// False for a release that sends no reports.
    package var canReport: Bool
    /// The properties below are nil unless this is true.
    package var answered = false

    /// Nil unless the report was kept, to spare a metered uplink.
    package var ageSeconds: Int?
    package var ready: Bool?
    /// Its problems by their released names, some of which stand for several codes.
    package private(set) var problems: ProblemList?
    /// Nil from an older daemon.
    package private(set) var codes: ProblemList?
    package var paths: PathSummary?
    /// Its paths that are relayed, narrow, unproven or missing, the faults first.
    package var unusualPaths: [PathSummary.Entry]?
    /// How many more of these did not fit into the report.
    package var omittedPaths: Int?
    package var uptimeSeconds: Int?
    /// Nil in an open cluster.
    package var rosterVersion: UInt64?

    package init(_ member: MemberInfo, canReport: Bool) {
        node = member.node
        nodeID = member.nodeID
        liveness = member.liveness
        version = member.version
        self.canReport = canReport
    }

    package var ownProblems: [Problem]? {
        get { (codes ?? problems)?.all }
        set {
            codes = newValue.map { ProblemList($0) }
            problems = newValue.map { ProblemList($0.released) }
        }
    }

    /// Whether the machine runs and could have answered, but has not.
    package var isOverdue: Bool { !answered && canReport && liveness.isLive == true }
}
