internal import Addressing
import ArgumentParser
internal import ControlAPI
internal import Dataplane
internal import Formats
internal import Runtimes
internal import StateFiles
internal import Terminal

/// The options of the commands that change this machine's devices and clients.
struct GuestOptions: ParsableArguments {
    @OptionGroup(visibility: .hidden) var options: GlobalOptions
    @Flag(help: "Only print what would happen.")
    var dryRun = false

    /// The rules of other firewalls can take far longer than --timeout's default.
    private static let minTimeout = 60.0

    /// Says what is left to do, and returns when the kernel has followed the change.
    func finish(_ change: GuestChange) throws {
        if let block = change.reserved {
            note("\(block) is for guests now" + (adviceOnNetwork().map { ". \($0)" } ?? ""))
        }
        guard !change.dryRun else { return }
        var patient = options
        patient.timeout = max(options.timeout, Self.minTimeout)
        let guests = try Waiter(patient).wait(for: { try options.connect().call(ControlMethods.guests) }) {
            $0.inEffect || $0.problem != nil ? nil : "the kernel's rules and routes"
        }
        do { try HostLocalRecords(beside: options.database)?.reserve(for: guests) } catch {
            note("podman may give a container a guest's address: \(error); run `leasectl network podman` as root")
        }
        if !guests.inEffect, let problem = guests.problem {
            throw ControlError(.unhealthy, "the change is stored, but not in effect: \(problem)")
        }
        guests.problem.map(note)
    }

    /// Returns advice to run `leasectl network` again if the network that it created may give a container a guest's
    /// address. Otherwise nil.
    private func adviceOnNetwork() -> String? {
        guard let made = MadeNetwork(beside: options.database), let runtime = ContainerRuntime(rawValue: made.runtime),
            var lease = try? LeaseVariables.read(options.daemon.subnetFile)
        else { return nil }
        // feltd has yet to write the block into the file.
        lease.guests = lease.subnet.guestBlock
        let daemonFile = runtime.daemonFile(beside: options.database)
        let network = try? runtime.network(named: made.name, lease: lease, daemonFile: daemonFile)
        guard let network, network.presence(of: try? network.inspect()) == .improvable else { return nil }
        return "The network \(made.name) spares it only after `leasectl network \(made.runtime) --name \(made.name)`, "
            + "which reconnects its containers"
    }

    func resume(_ name: String) throws {
        let change = try options.connect().call(ControlMethods.guestResume, GuestChoice(name: name, dryRun: dryRun))
        try finish(change)
        try options.print(change, names: [name]) { _ in
            line("\(name.lowercased()) " + (change.state == .resumed ? "is resumed" : "was not suspended"))
        }
    }

    func note(_ text: String) { Console.note(options.instance.qualified(sentence: text)) }

    /// Formats a line for standard output. In a dry run it begins with "would: ".
    func line(_ text: String) -> String { ((dryRun ? "would: " : "") + text).shown + "\n" }
}

extension GuestsInfo {
    /// A message that lists the suspended guests. Nil if no guest is suspended.
    var suspensionWords: String? {
        suspended.isEmpty ? nil : "suspended after a restore: \(suspended.listed(8)); see `leasectl doctor`"
    }
}

extension GlobalOptions {
    func guests() throws -> GuestsInfo {
        let guests = try connect().call(ControlMethods.guests)
        if guests.isEmpty, let problem = guests.problem { throw ControlError(.unhealthy, problem) }
        guests.problem.map(Console.note)
        guests.suspensionWords.map(Console.note)
        return guests
    }

    /// The guest of any machine that has this address. Nil for a container, and without names.
    func guest(at address: AnyIPAddress) -> NameInfo? {
        (try? connect().names(NameSelection(address: "\(address)")))?.first {
            $0.guest != nil && $0.address == address
        }
    }
}
