package import ControlAPI
package import Problems

/// One problem of one machine, or a path that one machine misses. The exit status, `--ignore`, alerts and all lines
/// about faults come from these values.
package struct Fault: Codable, Hashable, Sendable {
    package struct Machine: Codable, Hashable, Sendable {
        package var node: String
        package var nodeID: NodeIdentifier

        package init(node: String, nodeID: NodeIdentifier) {
            self.node = node
            self.nodeID = nodeID
        }

        package init(_ row: MachineRow) { self.init(node: row.label, nodeID: row.nodeID) }

        /// A machine that the cluster does not know. Its name stands for its ID, so that `--ignore` can cover it.
        package init(unknown name: String) { self.init(node: name, nodeID: .init(rawValue: name.lowercased())) }
    }

    /// `leasectl alert` stores faults under these keys.
    private enum CodingKeys: CodingKey {
        case machines, code, text, cause, culprit, fix, fails, isOnlyListed, container
    }

    /// The code of a container that `alert --expect` misses. No other view has such faults.
    package static let missingContainerCode = "container-missing"

    /// The machine that has the problem. For a missing path, the other end follows.
    package var machines: [Machine]
    package let code: String
    /// Completes a sentence that begins with the first machine's name.
    package let text: String
    /// Why the path or the container is missing.
    package let cause: String?
    /// The end of the path at which that cause lies. Nil if it is unknown.
    package let culprit: NodeIdentifier?
    package let fix: Fix?
    /// Whether the fault fails `status` even without --strict.
    package let fails: Bool
    /// True if the machine is on the member list, but has no record.
    package internal(set) var isOnlyListed = false
    /// The NAME.MACHINE of `alert --expect` that is missing, or that cannot be checked.
    package let container: String?
    /// False for a fault that is only shown: another one explains or repeats it, or its machine has left the cluster.
    package internal(set) var counts = true
    /// Whether `fix` only refers to doctor, because the path names no fix of its own.
    var hasFallbackFix = false

    package init(
        machines: [Machine], code: String, text: String, cause: String? = nil, culprit: NodeIdentifier? = nil,
        fix: Fix? = nil, fails: Bool = false, container: String? = nil
    ) {
        self.machines = machines
        self.code = code
        self.text = text
        self.cause = cause
        self.culprit = culprit
        self.fix = fix
        self.fails = fails
        self.container = container
    }

    package var problem: Problem { Problem.all.first { $0.name == code } ?? .unknown }
    package var nodeIDs: [NodeIdentifier] { machines.map(\.nodeID) }
    package var isPath: Bool { machines.count > 1 }
    package var isSilence: Bool { code == Problem.down.code || code == Problem.unanswered.code }
    package var isMissingContainer: Bool { container != nil && cause != nil }
    package var sentence: String { "\(machines.first?.node ?? "") \(text)" }
}

extension [Fault] {
    /// The faults that fail `status --all --strict`, and that `--ignore` and alerts consider.
    package var counted: [Fault] { filter(\.counts) }
}
