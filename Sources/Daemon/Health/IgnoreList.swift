internal import Addressing
package import ControlAPI
internal import Formats
internal import Problems

/// A value of --ignore: MACHINE, MACHINE:CODE or :CODE.
package struct IgnoreRule {
    /// The MACHINE part. Nil matches every machine.
    let machine: String?
    /// The CODE part. Nil matches every problem.
    let code: String?

    /// Codes that no problem has any more. An alert.env may still name them, and a refusal would end all alerts.
    private static let retiredCodes = ["rules-ignored"]

    package init(parsing text: String) throws {
        let colon = text.lastIndex(of: ":")
        let name = text[..<(colon ?? text.endIndex)].trimmed
        machine = name.isEmpty ? nil : name
        code = colon.map { text[$0...].dropFirst().trimmed.lowercased() }
        func wrong(_ advice: String) -> ControlError { .init(.badRequest, "--ignore \(quoted(text)): \(advice)") }
        guard !(code ?? name).isEmpty else { throw wrong("write MACHINE, MACHINE:CODE or :CODE") }
        let shown = Problem.all.filter { if case .doctor = $0.source { false } else { true } }
        let known = shown.map(\.code) + [Fault.missingContainerCode] + Self.retiredCodes
        guard let code, !known.contains(code) else { return }
        // doctor's more exact forms lead to the code that `status` shows.
        let distances = shown.map { ($0.name.difference(from: code.prefix(40)).count, $0.code) }
        let nearest = distances.filter { $0.0 <= 4 }.min(by: <)?.1
        let advice = nearest.map { "did you mean `\($0)`?" } ?? "`status --all -o json` shows each machine's `codes`"
        throw wrong("status has no code \(quoted(code)); \(advice)")
    }
}

/// The rules of --ignore, applied to the machines of a cluster.
package struct IgnoreList {
    private var rules: [(nodeIDs: [NodeIdentifier]?, code: String?)] = []
    /// A line for each rule whose machine is unknown.
    package private(set) var notes: [String] = []

    package init(_ given: [IgnoreRule], in fleet: Fleet) {
        for rule in given {
            let nodeIDs = rule.machine.map { Self.machines(called: $0, in: fleet) }
            let unknown = rule.machine.map { [Fault.Machine(unknown: $0).nodeID] } ?? []
            rules.append((nodeIDs.map { $0 + unknown }, rule.code))
            guard let name = rule.machine, nodeIDs == [] else { continue }
            var advice = Problem.all.contains { $0.code == name } ? "write :\(name)" : "it may have been removed"
            if name.contains(",") { advice = "repeat --ignore for each machine" }
            notes.append("--ignore: no machine is called \(quoted(name)); \(advice)")
        }
    }

    private static func machines(called name: String, in fleet: Fleet) -> [NodeIdentifier] {
        if name == NodeChoice.own { return fleet.rows.filter(\.isSelf).map(\.nodeID) }
        let all = fleet.rows.map { ($0.node, $0.nodeID) } + fleet.forgotten.map { ($0.node, $0.nodeID) }
        let lowered = name.lowercased()
        var found = all.filter { node, _ in node == name }
        if found.isEmpty { found = all.filter { node, _ in node.lowercased() == lowered } }
        if found.isEmpty { found = all.filter { node, _ in node.isMachine(called: name) } }
        if found.isEmpty, name.count >= 8 { found = all.filter { _, nodeID in nodeID.rawValue.hasPrefix(lowered) } }
        return found.map(\.1)
    }

    /// - Parameter nodeIDs: one machine, or both ends of a path.
    package func covers(_ code: String, on nodeIDs: [NodeIdentifier]) -> Bool {
        rules.contains { rule in
            let coversMachine = rule.nodeIDs?.contains(where: nodeIDs.contains) ?? true
            return coversMachine && (rule.code == nil || rule.code == code)
        }
    }

    package func covers(_ fault: Fault) -> Bool { covers(fault.code, on: fault.nodeIDs) }

    /// Returns the suffix, such as " (ignored)", for a text that stands for all these faults. Empty if none is ignored.
    package func mark(for faults: [Fault]) -> String {
        let faults = faults.counted
        guard faults.contains(where: covers) else { return "" }
        if faults.allSatisfy(covers) { return " (ignored)" }
        let names = faults.flatMap { fault in fault.machines.filter { covers(fault.code, on: [$0.nodeID]) } }
        return " (ignored for \(Set(names.map(\.node)).sorted().listed(3)))"
    }

    /// Adds the key `ignored` to a machine's JSON if --ignore is given. It lists the codes that no longer count for the
    /// machine.
    package func annotated(_ value: some Encodable, faults: [Fault]) -> some Encodable {
        let codes = Set(faults.map(\.code)).subtracting(faults.filter { !covers($0) }.map(\.code))
        return Annotated(value: value, more: .init(ignored: rules.isEmpty ? nil : codes.sorted()))
    }

    private struct Annotated: Encodable {
        struct More: Encodable { let ignored: [String]? }
        let value: any Encodable
        let more: More

        func encode(to encoder: any Encoder) throws {
            try value.encode(to: encoder)
            try more.encode(to: encoder)
        }
    }
}
