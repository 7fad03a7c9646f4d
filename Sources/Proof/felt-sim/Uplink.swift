import ArgumentParser
internal import PathSimulation
internal import Simulation

extension UplinkExperiment.Case: ExpressibleByArgument {}

/// Prints what a site costs.
struct Uplink: ParsableCommand {
    static let configuration = CommandConfiguration(
        abstract: "Count a site's bytes at its router; exit 5 above --limit, or if a machine cannot call it.",
        discussion: "Example: felt-sim uplink --machines 200 --metered 199 --reboots 1")

    @Option(help: "How many machines.") var machines = 10
    @Option(name: .customLong("public"), help: "How many of them have a public address.") var publicMachines = 1
    @Option(help: "How many have --metered, the measured one first.") var metered = 0
    @Option(help: "How often in a day each machine boots.") var reboots = 0.0
    @Option(name: .customLong("case"), help: "What happens meanwhile.") var activity = UplinkExperiment.Case.idle
    @Option(help: "Virtual minutes of counting.") var minutes = 40
    @Option(help: "The most megabytes a day that pass.") var limit = Double.infinity
    @Option(help: "The seed.") var seed: UInt64 = 1
    @OptionGroup var uplink: LinkOptions

    func validate() throws {
        guard (2...250).contains(machines) else { throw ValidationError("--machines must be from 2 to 250") }
        guard (1..<machines).contains(publicMachines) else {
            throw ValidationError("--public must be at least 1, and below --machines")
        }
        guard (0...1_000).contains(reboots) else { throw ValidationError("--reboots must be from 0 to 1,000") }
        guard (1...10_000).contains(minutes) else { throw ValidationError("--minutes must be from 1 to 10,000") }
    }

    func run() throws {
        var configuration = UplinkExperiment.Configuration()
        configuration.machines = machines
        configuration.publicMachines = publicMachines
        configuration.metered = min(max(metered, 0), machines)
        configuration.reboots = reboots
        configuration.activity = activity
        configuration.span = .seconds(60 * minutes)
        configuration.seed = seed
        configuration.link = uplink.link
        let result = try UplinkExperiment(configuration).run()
        let total = result.bytesPerDay.values.reduce(0, +)
        for (kind, bytes) in result.bytesPerDay.sorted(by: { ($0.value, $0.key) > ($1.value, $1.key) }) + [
            ("all", total)
        ] {
            print("\(kind): \((bytes / 1e4).rounded() / 100) MB a day")
        }
        for violation in result.violations { print(violation) }
        if total > limit * 1e6 || !result.violations.isEmpty { throw ExitCode(5) }
    }
}
