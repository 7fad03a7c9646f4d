internal import Addressing
internal import Agent
internal import LeaseStore
internal import Node
internal import POSIX
internal import Settings
internal import StateFiles

/// The systemd unit of the package.
enum SystemdService {
    private static let unit = "feltd.service"

    static var isInstalled: Bool {
        guard Files.exists("/run/systemd/system") else { return false }
        // `cat` fails if a drop-in was deleted since the last reload.
        return (try? run("systemctl", "cat", unit)) != nil || property("LoadState") == "loaded"
    }

    static var isEnabled: Bool { (try? run("systemctl", "is-enabled", unit)) == "enabled" }

    /// Whether feltd runs. systemd calls it active only once it has a subnet, or has waited long for one.
    static var isActive: Bool {
        (try? run("systemctl", "is-active", "--quiet", unit)) != nil || property("SubState") == "start"
    }

    private static func property(_ name: String) -> String? {
        try? run("systemctl", "show", "--property", name, "--value", unit)
    }

    /// Makes the service start at each boot.
    static func enable() throws(StartFailure) { try run("systemctl", "enable", "--quiet", unit) }

    /// Starts the service with its present settings, now and at each boot. Returns while it starts.
    static func restart() throws(StartFailure) {
        // A package manager has done the first two already; an unpacked archive has not.
        try run("systemd-sysusers", "felt.conf")
        try run("systemctl", "daemon-reload")
        try enable()
        // `restart --no-block` would leave the previous process running for a moment, and it would answer.
        try stop()
        // While the start is queued, systemd would still show how the last one ended.
        _ = try? run("systemctl", "reset-failed", unit)
        try run("systemctl", "start", "--no-block", unit)
    }

    static func stop() throws(StartFailure) { try run("systemctl", "stop", unit) }

    /// Returns once a service that is starting runs, or has failed.
    static func awaitStart() { _ = try? run("systemctl", "start", unit) }

    /// Starts the units for containers' names. The filter needs the watchers with --no-names too. doctor reports their
    /// faults.
    /// - Parameter anew: whether dnsmasq's settings or Felt's version have changed.
    static func startNames(_ settings: FeltdConfiguration, anew: Bool) {
        guard isInstalled else { return }
        _ = try? run("systemctl", anew ? "restart" : "start", "--no-block", settings.instance.nameServerUnit)
        // Removing the package disables the watchers, and leaves the runtime's network.
        let made = MadeNetwork(beside: StateDirectory(settings.stateDirectory)[.database])
        for runtime in [settings.cniConfiguration == nil ? nil : "cni", made?.runtime].compactMap(\.self) {
            _ = try? run("systemctl", "enable", "--now", "--no-block", settings.instance.nameWatcherUnit(runtime))
        }
    }

    /// Stops a service whose settings were refused, which systemd would otherwise start again, also at the next boot.
    static func disable() throws(StartFailure) { try run("systemctl", "disable", "--now", "--quiet", unit) }

    /// Why feltd has exited since `start`. Nil if it has not, or was only too slow for systemd, which tries again.
    static func failure(since start: ContinuousClock.Instant) -> String? {
        guard ["failed", "auto-restart"].contains(property("SubState")),
            !["success", "timeout", "watchdog"].contains(property("Result"))
        else { return nil }
        let seconds = (ContinuousClock.now - start).components.seconds + 1
        // Without --lines: beside --since, some versions would print the oldest line.
        let log = try? run(
            "journalctl", "--identifier", "feltd", "--boot", "--since=-\(seconds)s", "--output", "cat", "--priority",
            "err", "--quiet")
        return log.flatMap { $0.isEmpty ? nil : String($0.trimmingPrefix("feltd: ")) }
            ?? "\(unit) has failed: see journalctl -u feltd"
    }

    @discardableResult private static func run(_ command: String...) throws(StartFailure) -> String {
        let (end, output): (ChildProcess.End, String)
        let limit = Duration.seconds(30)
        do { (end, output) = try ChildProcess.run(command, limit: limit) } catch {
            throw StartFailure("\(command[0]) does not start: \(error.reason)")
        }
        let text = output.split(separator: "\n").last.map(String.init) ?? ""
        if end == .exited(status: 0) { return text }
        let name = "`\(command.joined(separator: " "))`"
        let advice = "see `systemctl status \(unit)`, and try again"
        if let interruption = end.interruption(after: limit) {
            throw StartFailure("\(name) \(interruption); \(advice)")
        }
        throw StartFailure(text.isEmpty ? "\(name) failed without a message; \(advice)" : "\(name) failed: \(text)")
    }
}
