internal import Addressing
internal import ControlAPI
internal import Formats
internal import Health
internal import Problems

/// A value of --expect: a container that should be running, so that its name is published.
struct ExpectedName {
    private let name: String
    /// The machine or the group.
    private var machine: String
    /// The group's member that this value stands for. Nil for a value of --expect itself.
    private var member: NodeIdentifier?

    /// Such as till.shop3.
    var text: String { "\(name).\(machine)" }

    init(parsing text: String) throws {
        let labels = text.trimmed.lowercased().split(separator: ".", omittingEmptySubsequences: false)
        let hasSuffix = labels.count == 4 && labels[2].hasPrefix("felt") && labels[3] == "internal"
        guard labels.count == 2 || hasSuffix, labels.allSatisfy(Self.isLabel) else {
            throw ControlError(
                .badRequest,
                "--expect \(quoted(text)): write one NAME.MACHINE or NAME.GROUP as DNS spells it, such as till.shop3; "
                    + "see `leasectl names`"
            )
        }
        name = String(labels[0])
        machine = String(labels[1])
    }

    private static func isLabel(_ text: Substring) -> Bool {
        (1...63).contains(text.utf8.count) && text.allSatisfy(\.isOfPlainName)
    }

    /// For NAME.GROUP, a value for each machine of the group that has a record. Nil unless the last word is a group
    /// with machines, and no machine's name.
    func members(in fleet: Fleet) -> [ExpectedName]? {
        guard machines(in: fleet).isEmpty, !isOnlyListed(in: fleet) else { return nil }
        let rows = fleet.members.filter { $0.groups?.contains(machine) == true }
        guard !rows.isEmpty || fleet.forgotten.contains(where: { $0.groups.contains(machine) }) else { return nil }
        return rows.map { row in
            var expected = self
            expected.machine = String(row.node.lowercased().prefix { $0 != "." })
            expected.member = row.nodeID
            return expected
        }
    }

    /// Whether the fault may be about a machine of this group whose groups are unknown now, or that is gone.
    func mayCover(_ fault: Fault, in fleet: Fleet) -> Bool {
        guard fault.container?.hasPrefix(name + ".") == true, machines(in: fleet).isEmpty else { return false }
        return !fleet.members.contains { $0.groups != nil && fault.nodeIDs.contains($0.nodeID) }
    }

    /// The members that MACHINE stands for. After a new installation there are two.
    func machines(in fleet: Fleet) -> [MachineRow] {
        if let member { return fleet.members.filter { $0.nodeID == member } }
        return fleet.members.filter { row in
            [row.node, row.member?.dnsName].contains { $0?.isMachine(called: machine) == true }
        }
    }

    /// Whether MACHINE is on the member list, but has no record. It then counts as down.
    func isOnlyListed(in fleet: Fleet) -> Bool { fleet.forgotten.contains { $0.node.isMachine(called: machine) } }

    /// Returns the fault that the container is missing, or nil if one of `machines` has the name. If `machines` is
    /// empty, the fault is that MACHINE is unknown.
    func fault(on machines: [MachineRow], among names: [NameInfo]) -> Fault? {
        guard let row = machines.first else {
            return Fault(
                machines: [.init(unknown: machine)], code: Fault.missingContainerCode,
                text: "is not in the cluster, but --expect names it", fix: .run("\(.leasectl) members"), container: text
            )
        }
        let published = names.filter { name in machines.contains { $0.nodeID == name.nodeID } }
        // A member's DNS name may differ from the name that it gives itself.
        let prefix = (member == nil ? text : name) + "."
        guard !published.contains(where: { $0.fullName.hasPrefix(prefix) }) else { return nil }
        let others = "; the machine has no names at all, so its runtime may be down, or its feltd may have --no-names"
        return Fault(
            machines: [.init(row)], code: Fault.missingContainerCode,
            text: "is missing the container \(name)",
            cause: "not running, or not healthy" + (published.isEmpty ? others : ""),
            fix: .run("\(.leasectl) names"), container: text)
    }

    /// The fault while the watcher has no names. Its feltd may have got --no-names after the watcher's start.
    func fault(ofWatcher row: MachineRow) -> Fault {
        Fault(
            machines: [.init(row)], code: Fault.missingContainerCode,
            text: "cannot check --expect: its feltd has --no-names", fix: .run("\(.up) --unset no-names"),
            container: text)
    }
}
