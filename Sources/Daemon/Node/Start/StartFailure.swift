package import Keys
package import Settings

/// Why feltd does not start, or does not go on.
package struct StartFailure: Error, Codable, Hashable, Sendable, CustomStringConvertible {
    package enum Kind: String, Codable, Sendable {
        /// The cluster has other values for `settings`.
        case contradiction
        case other
    }

    /// What is wrong. Except for a contradiction, it also says what to do.
    package let problem: String
    package let status: Int32
    package private(set) var kind = Kind.other
    /// The settings that are known to be at fault.
    package private(set) var settings: [Setting] = []

    /// EX_USAGE of sysexits.h: the configuration is wrong.
    package static let usage: Int32 = 64

    package init(_ problem: String, status: Int32 = 1, settings: [Setting] = []) {
        self.problem = problem
        self.status = status
        self.settings = settings
    }

    package init(_ failure: KeyRingFile.Failure) {
        self.init("\(failure)", status: failure.needsOperator ? Self.usage : 1)
    }

    package static let otherCluster = StartFailure(
        "the token in --join belongs to another cluster than this machine; to change clusters, run "
            + "`leasectl leave` here and join again: the node gets a new subnet", status: usage)

    package static func contradiction(_ differences: [NetworkSettingsRequest.Difference]) -> StartFailure {
        var failure = StartFailure(
            "the cluster's network settings contradict this node's: " + differences.map(\.text).joined(separator: "; "),
            status: usage, settings: differences.map(\.setting))
        failure.kind = .contradiction
        return failure
    }

    package var description: String {
        guard kind == .contradiction else { return problem }
        return problem + "; leave these out to take the cluster's (`feltd up --unset NAME` removes a stored one)"
    }
}
