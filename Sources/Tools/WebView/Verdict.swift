internal import Addressing
internal import ControlAPI
internal import Formats
internal import Health
internal import Problems

/// The head of the page: is everything working?
enum VerdictView {
    static func html(_ snapshot: ClusterSnapshot, _ fleet: Fleet, _ reports: Reports) -> String {
        guard snapshot.isUp, let status = snapshot.status else {
            let source = snapshot.ageSeconds.map { " What is shown is from \(age($0)) ago." } ?? ""
            let problem = sentence(snapshot.problem ?? "feltd has not been asked yet")
            return verdict(
                .down, "Unknown: this machine's feltd does not answer",
                "<p class=\"banner\">\(problem.html)\(source) Trying again.</p>")
        }
        let machines = fleet.rows.distinct
        let counts = machines.countsByHealth.filter { $0.count > 0 }
        var parts = counts.map { "<span class=\"count\">\($0.health.icon())\($0.count) \($0.health.rawValue)</span>" }
        if let count = status.access?.waitingCount {
            parts.append("<a class=\"count\" href=\"#access\">\(count) waiting for approval</a>")
        }
        let banner = snapshot.problem.map { "<p class=\"banner\">\(sentence($0).html) The rest is shown.</p>" } ?? ""
        // A new revision changes this section, upon which the script reads the names again.
        let revision = status.names.map { "<span hidden data-revision=\"\($0.revision)\"></span>" } ?? ""
        return verdict(
            counts.first?.health ?? .unknown, headline(machines, fleet.faultGroups, reports),
            "<p class=\"counts\">\(parts.joined())</p>\(note(freshness(reports, machines).html))\(banner)\(revision)")
    }

    private static func verdict(_ health: MachineRow.Health, _ headline: String, _ details: String) -> String {
        "<div class=\"verdict \(health.rawValue)\"><h2>\(health.icon())<span>\(headline)</span></h2>\(details)</div>"
    }

    private static func headline(_ machines: [MachineRow], _ faults: [FaultGroup], _ reports: Reports) -> String {
        let total = counted(machines.count, "machine")
        guard faults.isEmpty else {
            let affected = Set(faults.flatMap(\.nodeIDs)).count
            return
                "\(counted(faults.count, "fault")) \(faults.count == 1 ? "affects" : "affect") \(affected) of \(total)"
        }
        let working = machines.count { $0.health == .working }
        if working == machines.count, working > 0 {
            return working == 1 ? "The only machine is working" : "All \(total) are working"
        }
        guard case .answered = reports else { return "No fault is visible from this machine" }
        return "\(working) of \(total) \(working == 1 ? "is" : "are") known to work"
    }

    private static func freshness(_ reports: Reports, _ machines: [MachineRow]) -> String {
        switch reports {
        case .pending: return "Asking the machines for their reports."
        case .failed(let error): return sentence("The machines could not be asked: \(error.message.cut(300))")
        case .answered(_, let seconds):
            let answered = machines.count { $0.report?.answered == true }
            let kept = machines.compactMap { $0.report?.ageSeconds }.max().map {
                " Reports across a metered uplink are up to \(shortAge($0)) old."
            }
            return "\(answered) of \(counted(machines.count, "machine")) reported "
                + (seconds < 1 ? "just now" : "\(age(seconds)) ago")
                + ". Each tests its paths in turn, so a new fault can take minutes to show." + (kept ?? "")
        }
    }
}

/// Where it does not work: each fault once, with its fix.
enum FaultList {
    /// The number of faults that are visible at first. The rest are folded away, so that the machines stay on the first
    /// screen.
    static let maxOpen = 4
    static let maxFaults = 100

    /// - Parameter machine: the name of felt-web's machine, for whose shell the fixes are written.
    static func html(_ faults: [FaultGroup], on machine: String?, instance: Instance) -> String {
        guard !faults.isEmpty else { return "" }
        let items = faults.prefix(maxFaults).map { item($0, machine, instance) }
        let open = "<ul class=\"faults\">\(items.prefix(maxOpen).joined())</ul>"
        guard faults.count > maxOpen else { return open }
        let rest = faults.count > maxFaults ? note("<code>leasectl status --all</code> shows the others.") : ""
        return """
            \(open)<details><summary>\(counted(faults.count - maxOpen, "more fault"))</summary>\
            <ul class="faults">\(items.dropFirst(maxOpen).joined())</ul>\(rest)</details>
            """
    }

    private static func item(_ fault: FaultGroup, _ machine: String?, _ instance: Instance) -> String {
        let subject = "<b>\(fault.subject.cut(300).html)</b>"
        let text =
            fault.problem == .noPath ? "No path between \(subject): " : subject + (fault.nodeIDs.count > 1 ? ": " : " ")
        // The reader may be any user.
        let shell = OperatorShell(instance: instance, usesSudo: true)
        let fix = fault.fix.map { cure in
            let line = cure.text(for: shell)
            // A line that is only a comment has nothing to run here.
            let place = line.hasPrefix("#") ? nil : machine
            let label = place.map { "Run on \($0.cut(64).html)" } ?? "Do"
            return "<p class=\"cure\">\(label): <code>\(line.html)</code></p>"
        }
        return "<li><p>\(text)\(sentence(fault.message.cut(400)).html)</p>\(fix ?? "")</li>"
    }
}
