import ArgumentParser
internal import LeaseLedger
internal import PathSimulation
internal import Simulation

/// Plays scenarios with whole nodes, and judges them by the containers' packets.
struct Paths: ParsableCommand {
    static let configuration = CommandConfiguration(
        abstract: "Send containers' packets through unkind networks; exit 5 if a property did not hold.",
        discussion: "Example: felt-sim paths --scenario mixed --seed 7 --runs 100")

    @Option(help: "One of: \(PathScenario.allCases.map(\.rawValue).joined(separator: ", ")). Default: all.")
    var scenario: String?
    @Option(help: "The first seed.") var seed: UInt64 = 1
    @Option(help: "How many seeds for each scenario.") var runs: UInt16 = 1
    @Flag(help: "Give about half of the machines --metered.") var metered = false
    @Flag(help: "Play each mutant instead; exit 5 if one is not found.") var mutants = false
    @Flag(help: "After every input, compare the machine's goal with a fresh one. This is slow.") var checkGoals = false
    @OptionGroup var uplink: LinkOptions

    func run() throws {
        let scenarios = PathScenario.allCases.filter { scenario == nil || $0.rawValue == scenario }
        guard !scenarios.isEmpty else { throw ValidationError("unknown scenario \(scenario ?? ""); see --help") }
        guard runs > 0 else { throw ValidationError("--runs must be at least 1") }
        let results =
            try mutants
            ? PathMutant.allCases.filter { scenarios.contains($0.scenario) }.map(isFound) : scenarios.map(holds)
        if results.contains(false) { throw ExitCode(5) }
    }

    private func holds(_ scenario: PathScenario) throws -> Bool {
        var (failed, slowest) = (0, Duration.zero)
        for seed in (0..<runs).map({ seed &+ UInt64($0) }) {
            let experiment = try PathExperiment(scenario, isMetered: metered, link: uplink.link, seed: seed)
            let result = experiment.run(checksGoals: checkGoals)
            slowest = max(slowest, result.recovery)
            guard !result.violations.isEmpty else { continue }
            failed += 1
            let options = "--scenario \(scenario.rawValue) --seed \(seed)\(metered ? " --metered" : "")"
            print("SWIFT_DETERMINISTIC_HASHING=1 felt-sim paths \(options)")
            for violation in result.violations { print("  \(violation)") }
        }
        print(
            "\(scenario.rawValue): \(failed) of \(runs) runs failed; the slowest recovery took \(slowest.inSeconds) s")
        return failed == 0
    }

    private func isFound(_ mutant: PathMutant) throws -> Bool {
        let violation = try PathExperiment(mutant.scenario, mutant: mutant, seed: seed).run().violations.first
        print("\(mutant.rawValue): \(violation ?? "NOT FOUND")")
        return violation != nil
    }
}
