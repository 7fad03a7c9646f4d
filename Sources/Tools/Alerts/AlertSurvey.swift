internal import ControlAPI
internal import Health
internal import Problems

/// The state of each fault, as one survey of the cluster shows it. Pure.
struct AlertSurvey {
    /// The published names, among which the watcher looks for the containers of --expect.
    enum Names {
        case listed([NameInfo])
        /// feltd has not answered, or was not asked.
        case unknown
        /// The watcher's feltd has --no-names.
        case off
    }

    /// The faults that are present and wanted, by `key`.
    private(set) var faults: [String: Fault] = [:]
    /// The faults that only --ignore keeps out of `faults`, by `key`.
    private(set) var hiddenFaults: [String: Fault] = [:]
    /// A fault for every peer if none of them is heard. Otherwise empty.
    private(set) var lostPeers: [Fault] = []
    /// The peers that are heard directly.
    private(set) var callers: Set<NodeIdentifier> = []
    /// The machines on the member list that have no record.
    private(set) var onlyListed: Set<NodeIdentifier> = []
    private var rows: [NodeIdentifier: MachineRow] = [:]
    private var own: MachineReport?
    private var removed: Set<NodeIdentifier> = []
    private var heard: Set<NodeIdentifier> = []
    /// The expected names that are certainly there.
    private var foundNames: Set<String> = []
    private var isWanted: (Fault) -> Bool = { _ in true }

    /// The grace period after feltd starts, in seconds. Containers may still be starting, and metered machines may not
    /// have connected yet.
    private static let startTime = 300

    /// The survey of a machine whose own feltd does not answer. No rule ignores that.
    init(withoutFeltdOn name: String) {
        let fault = Fault(
            machines: [.init(node: name, nodeID: .init(rawValue: NodeChoice.own))], code: Problem.daemonDown.name,
            text: "cannot watch: its feltd is down", fix: .doctor, fails: true)
        faults[fault.key] = fault
    }

    init(
        _ fleet: Fleet, ignoring ignored: IgnoreList, warnings: Bool, expecting expected: [ExpectedName] = [],
        names: Names = .unknown
    ) {
        rows = Dictionary(fleet.rows.map { ($0.nodeID, $0) }) { first, _ in first }
        own = fleet.rows.first(where: \.isSelf)?.report
        removed = fleet.removed
        onlyListed = Set(fleet.forgotten.map(\.nodeID))
        let running = fleet.rows.filter { $0.liveness.isLive == true && $0.report?.isOverdue == false }
        // A metered machine's stored report does not show that this machine's uplink works. Its calls do, every 120 s.
        let calling = running.filter { !$0.isSelf && ($0.report?.ageSeconds == nil || $0.lastSeenSeconds ?? 0 < 130) }
        callers = Set(calling.map(\.nodeID))
        let hasUplink = !calling.isEmpty
        heard = Set(running.filter { $0.isSelf || hasUplink }.map(\.nodeID))
        let containers = Set(expected.flatMap { [$0] + ($0.members(in: fleet) ?? []) }.map(\.text))
        let counts = { (fault: Fault) -> Bool in
            guard let container = fault.container else { return fault.fails || fault.isSilence || warnings }
            return containers.contains(container) || expected.contains { $0.mayCover(fault, in: fleet) }
        }
        isWanted = { counts($0) && !ignored.covers($0) }
        let missing = expected.flatMap { check($0, in: fleet, names) }
        for fault in fleet.faults.counted + missing where counts(fault) && !isExplained(fault) {
            if ignored.covers(fault) {
                hiddenFaults[fault.key] = hiddenFaults[fault.key] ?? fault
            } else {
                faults[fault.key] = faults[fault.key] ?? fault
            }
        }
        let peers = fleet.members.filter { !$0.isSelf && $0.liveness != .left && $0.member != nil }
        if !hasUplink { lostPeers = peers.map { Fault(.down, of: $0) }.filter(isWanted) }
    }

    /// A machine's silence explains the missing paths to it, and a successor explains that a listed machine is gone.
    private func isExplained(_ fault: Fault) -> Bool {
        if fault.isOnlyListed { return hasNamesake(fault.machines[0]) }
        return fault.isPath && !heard.isSuperset(of: fault.nodeIDs)
    }

    private func hasNamesake(_ machine: Fault.Machine) -> Bool {
        rows.values.contains { $0.node == machine.node && $0.nodeID != machine.nodeID }
    }

    /// Checks one value of --expect.
    /// - Returns: a fault for each container that is certainly missing, or one if the watcher's --no-names prevents the
    ///   check.
    private mutating func check(_ expected: ExpectedName, in fleet: Fleet, _ names: Names) -> [Fault] {
        guard isReady, let watcher = fleet.rows.first(where: \.isSelf) else { return [] }
        if case .off = names { return [expected.fault(ofWatcher: watcher)] }
        guard case .listed(let names) = names else { return [] }
        let members = expected.members(in: fleet)
        // This ends the fault that the group is unknown, or cannot be checked.
        if members != nil { foundNames.insert(expected.text) }
        return (members ?? [expected]).compactMap { check($0, in: fleet, among: names, from: watcher) }
    }

    /// Checks one container. If its name is published, adds it to `foundNames`.
    /// - Returns: nil if the name is published, or if the survey cannot tell yet.
    private mutating func check(
        _ expected: ExpectedName, in fleet: Fleet, among names: [NameInfo], from watcher: MachineRow
    ) -> Fault? {
        let machines = expected.machines(in: fleet)
        let running = machines.filter { heard.contains($0.nodeID) && $0.report?.ready != false }
        let isUnknown = machines.isEmpty && !expected.isOnlyListed(in: fleet)
        guard isUnknown || !running.isEmpty else { return nil }
        guard let fault = expected.fault(on: running, among: names) else {
            foundNames.insert(expected.text)
            return nil
        }
        let uptimes = ([watcher] + running).compactMap(\.report?.uptimeSeconds)
        return uptimes.allSatisfy { $0 >= Self.startTime } ? fault : nil
    }

    /// Whether the watcher's feltd is ready. False while it is down, or is still joining and knows no members.
    var isReady: Bool { own?.ready == true }

    /// Whether each peer is on the watcher's LAN. A peer without a working path is left out.
    var isNeighbour: [NodeIdentifier: Bool] {
        rows.compactMapValues { row in
            row.path.flatMap { [.lan, .direct, .relayed, .idle].contains($0.kind) ? $0.kind == .lan : nil }
        }
    }

    /// Whether the machine has said that it stops, which shows that it was still heard.
    func isStopped(_ fault: Fault) -> Bool { row(of: fault)?.liveness == .left }

    func isMember(_ nodeID: NodeIdentifier) -> Bool { rows[nodeID] != nil }

    func ignores(_ fault: Fault) -> Bool { fault.problem != .daemonDown && !isWanted(fault) }

    /// How long the machine has been off already, in seconds. Zero for any other fault, and for a metered machine,
    /// which the watcher may not have heard for weeks.
    func age(of fault: Fault) -> Int {
        guard fault.isSilence, !isMetered(fault), let row = row(of: fault), row.liveness.isLive == false else {
            return 0
        }
        return Int(min(max(0, row.lastSeenSeconds ?? 0), 1e9))
    }

    /// Whether a metered machine may only be slow to notice that its contact has failed or restarted.
    func mayBeResting(_ fault: Fault) -> Bool {
        guard fault.isSilence, isMetered(fault) else { return false }
        return fault.problem == .unanswered || own?.uptimeSeconds ?? 0 < Self.startTime
    }

    /// Whether a fault that is no longer reported may still be there, because only containers' traffic shows it.
    func isUntested(_ fault: Fault) -> Bool {
        guard fault.isPath else { return fault.problem == .forwardDrop }
        let ends = fault.nodeIDs.compactMap { rows[$0] }
        guard ends.contains(where: { $0.path?.metered == true }) else { return false }
        if ends.contains(where: \.isSelf) { return ends.contains { $0.path?.kind == .idle } }
        // A report only counts the idle paths and the direct ones, and lists all others.
        return ends.allSatisfy { $0.report?.paths?[.idle] != 0 && $0.listedPath(of: fault) == nil }
    }

    /// How a fault that is not among `faults` has ended. Nil unless this survey proves that it has.
    func ending(of fault: Fault) -> AlertMessage.Event? {
        if fault.problem == .daemonDown { return .recovered }
        if let container = fault.container {
            if foundNames.contains(container) { return .recovered }
            // A name that could not be checked may turn out to be missing, which is another fault.
            let isChecked = faults.values.contains { $0.isMissingContainer && $0.container == container }
            guard fault.isMissingContainer else { return isChecked ? .recovered : nil }
        }
        let ends = fault.nodeIDs.compactMap { rows[$0] }
        if !removed.isDisjoint(with: fault.nodeIDs) { return .removed }
        if ends.contains(where: { $0.has(.departed) }) { return .left }
        guard ends.count == fault.machines.count else { return isReady ? .expired : nil }
        guard fault.container == nil else { return nil }
        return ends.allSatisfy { heard.contains($0.nodeID) && !$0.mayHide(fault) } ? .recovered : nil
    }

    func isMetered(_ fault: Fault) -> Bool { row(of: fault)?.path?.metered == true }

    /// The machines under their current names.
    func renamed(_ machines: [Fault.Machine]) -> [Fault.Machine] {
        machines.map { machine in
            guard let row = rows[machine.nodeID], row.liveness != .banned else { return machine }
            return Fault.Machine(row)
        }
    }

    /// Whether the machine is gone, and another has its name.
    func isReplaced(_ machine: Fault.Machine) -> Bool {
        let isGone = rows[machine.nodeID].map { $0.liveness == .banned } ?? true
        return isGone && hasNamesake(machine)
    }

    private func row(of fault: Fault) -> MachineRow? { fault.nodeIDs.first.flatMap { rows[$0] } }
}

extension Fault {
    /// The same for both directions of a path, and while a silent machine goes from `unanswered` to `down`.
    var key: String {
        if let container { return "\(isMissingContainer ? code : "unchecked") \(container)" }
        var kind = isSilence ? Problem.down.code : code
        if isOnlyListed { kind = "listed" }
        return ([kind] + nodeIDs.map(\.rawValue).sorted()).joined(separator: " ")
    }
}

extension MachineRow {
    /// Whether the machine's report could omit the fault although the fault persists.
    fileprivate func mayHide(_ fault: Fault) -> Bool {
        guard !fault.isSilence, let report else { return false }
        if fault.problem.follows(from: report.ownProblems ?? []) { return true }
        guard fault.isPath else { return !report.answered && fault.problem.number != nil }
        guard let path = listedPath(of: fault) else {
            return report.omittedPaths ?? 0 > 0 && report.paths?[.missing] != 0
        }
        return path.kind == .missing || path.cause == .testing
    }

    /// The fault's path, if its report lists that as unusual.
    fileprivate func listedPath(of fault: Fault) -> PathInfo? {
        report?.unusualPaths?.first { $0.nodeID.map(fault.nodeIDs.contains) == true }?.path
    }
}
