import ArgumentParser

/// Simulates clusters of thousands of nodes on virtual time, with the state machines of the daemon.
@main struct FeltSim: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "felt-sim", abstract: "Simulate a Felt cluster on virtual time.",
        subcommands: [Run.self, Paths.self, Uplink.self])
}
