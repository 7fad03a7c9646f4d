internal import Glibc

/// Searches everything that can happen to a few ledgers, with the real code, and fails if that violates a property:
/// `check-ledger [quick|deep|mutants] [PART OF A NAME] [MOST STATES]`.
///
/// In `mutants` each scenario has an injected fault, which the search must find, and which must be the only one.
@main struct CheckLedger {
    static func main() throws {
        var arguments = CommandLine.arguments.dropFirst()
        let sets = ["quick": Scenarios.quick, "deep": Scenarios.deep, "mutants": Scenarios.mutants]
        let chosen = arguments.first.flatMap { sets[$0] }
        let set = chosen == nil ? "quick" : arguments.removeFirst()
        let part = arguments.popFirst() ?? ""
        let limit = arguments.popFirst().flatMap { Int($0) }
        var isSound = try AccessSearch.run(set, part: part)
        for var scenario in chosen ?? Scenarios.quick where scenario.name.contains(part) {
            if let limit { scenario.maxStates = limit }
            let isMutant = scenario.mutant != nil
            if isMutant {
                let result = try scenario.search()
                print(result.summary(of: scenario))
                let isCaught = !result.faults.isEmpty && result.counterexamples.values.allSatisfy { !$0.isEmpty }
                if !isCaught { print("WRONG: \(scenario.name) was not caught") }
                isSound = isSound && isCaught
                scenario.mutant = nil
            }
            let result = try scenario.search()
            print(result.summary(of: scenario))
            // A search that was cut off, or in which no state comes to rest, proves nothing. The worlds of the mutants
            // are only compared.
            let isProven = isMutant || limit != nil || result.isComplete && result.quiescentStates > 0
            if !result.faults.isEmpty || !isProven { print("WRONG: \(result.report)") }
            isSound = isSound && result.faults.isEmpty && isProven
        }
        exit(isSound ? 0 : 1)
    }
}

extension Scenario {
    /// Searches everything that can happen.
    package func search() throws -> SearchResult {
        var explorer = try Explorer(self)
        return explorer.search()
    }
}
