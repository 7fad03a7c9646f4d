package import Problems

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

/// A member's report about itself. The keys are those of `leasectl status --all -o json`.
package struct MachineReport: Codable, Hashable, Sendable {
    package var node: String
    package var nodeID: NodeIdentifier
    package var liveness: Liveness
    /// The member's release.
    package var version: String
    /// Sent only because 0.5.1's clients require the key. It can go with `LastRelease`.
    private var canReport: Bool? = true
    /// The properties below are nil unless this is true.
    package var answered = false

    /// The report's age. Nil unless the report was kept, to spare a metered uplink.
    package var ageSeconds: Int?
    package var ready: Bool?
    /// The member's problems by their codes.
    package private(set) var problems: ProblemList?
    /// The same as `problems`.
    package private(set) var codes: ProblemList?
    package var paths: PathSummary?
    /// The member's paths that are relayed, narrow, unproven or missing, the faults first.
    package var unusualPaths: [PathSummary.Entry]?
    /// How many more of these did not fit into the report.
    package var omittedPaths: Int?
    package var uptimeSeconds: Int?
    /// The version of the member's roster. Nil in an open cluster.
    package var rosterVersion: UInt64?

    package init(_ member: MemberInfo) {
        node = member.node
        nodeID = member.nodeID
        liveness = member.liveness
        version = member.version
    }

    package var ownProblems: [Problem]? {
        get { codes?.all }
        set {
            codes = newValue.map { ProblemList($0) }
            problems = codes
        }
    }

    /// Whether the machine runs, but has not answered.
    package var isOverdue: Bool { !answered && liveness.isLive == true }
}
