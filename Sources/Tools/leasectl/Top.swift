internal import Addressing
import ArgumentParser
internal import ControlAPI
internal import Diagnosis
internal import Documents
internal import Formats
internal import Glibc
internal import Health
internal import POSIX
internal import Problems
internal import Terminal

struct Top: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "top",
        abstract: "Watch the cluster live, until you press q.",
        discussion: """
            Use it to follow a change while it happens. For scripts, see `leasectl list`.

            Shows this machine, the other machines with their subnets and paths, and the latest events. It keeps \
            running while feltd is down.

            Example: leasectl top --interval 5
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions
    @Option(help: ArgumentHelp("Time between updates (default: 1s).", valueName: "duration"), transform: seconds(in:))
    var interval = 1.0
    @Flag(help: "Print one screen and exit. Needs no terminal.")
    var once = false

    func validate() throws {
        guard interval >= 0.1, interval <= 3_600 else {
            throw ValidationError("--interval must be from 0.1 to 3600 seconds")
        }
    }

    func run() throws {
        guard !once else {
            let sample = TopSample(options)
            Console.print(sample.screen(after: nil, width: 160, height: 200).joined(separator: "\n") + "\n")
            if let problem = sample.problem { throw problem }
            return
        }
        guard isatty(STDIN_FILENO) == 1, isatty(STDOUT_FILENO) == 1 else {
            throw ControlError(.badRequest, "top needs a terminal; use top --once, or leasectl events --follow")
        }
        let terminal = try Terminal()
        defer { terminal.restore() }
        var previous: TopSample?
        while true {
            let sample = TopSample(options)
            let size = Console.size()
            guard terminal.draw(sample.screen(after: previous, width: size.columns, height: size.rows)),
                terminal.wait(interval)
            else { return }
            previous = sample
        }
    }
}

/// The daemon's answers for one screen.
struct TopSample {
    var time = ContinuousClock.now
    var status: StatusInfo?
    var members: [MemberInfo] = []
    var leases: [LeaseInfo] = []
    var access: AccessInfo?
    var events: [EventInfo] = []
    var problem: ControlClientError?

    private static let maxEvents = 8

    init() {}

    init(_ options: GlobalOptions) {
        do throws(ControlClientError) {
            let client = try options.connect()
            status = try client.call(ControlMethods.status)
            members = try client.call(ControlMethods.members)
            leases = try client.call(ControlMethods.list)
            if status?.access != nil { access = try client.call(ControlMethods.access) }
            events = try client.call(ControlMethods.events, EventSelection(sinceSeconds: 3_600))
        } catch {
            problem = error
        }
    }

    func screen(after previous: TopSample?, width: Int, height: Int) -> [String] {
        lines(after: previous, width: width, height: height).map { $0.tone.applied(to: $0.text) }
    }

    /// - Parameter previous: the sample before this one, for rates.
    func lines(after previous: TopSample?, width: Int, height: Int) -> [(text: String, tone: Tone)] {
        var lines: [(text: String, tone: Tone)] = []
        func add(_ text: String, _ tone: Tone = .plain) {
            lines.append((TextWidth.cut(text.shown, max(width, 1)), tone))
        }
        if let status { for line in head(status, previous) { add(line.text, line.isBad ? .bad : .strong) } }
        if let problem { add("\(problem)", .bad) }
        add("")
        let events = events.suffix(Self.maxEvents)
        let room = max(height - lines.count - (events.isEmpty ? 0 : events.count + 2) - 1, 1)
        let rows = Fleet(status: status, leases: leases, members: members, access: access).rowsByHealth
        let table = table(rows).text(headings: true, isStyled: false).split(separator: "\n").map(String.init)
        for (index, line) in table.prefix(room).enumerated() {
            add(line, index == 0 ? .faint : Tone(rows[index - 1].health))
        }
        if table.count > room { add("… and \(table.count - room) more") }
        if !events.isEmpty { add("") }
        for event in events.reversed() {
            let age = TextWidth.padded(event.ageText, 5)
            add("\(age) \(TextWidth.padded(event.kind.rawValue, 17)) \(event.message)", .faint)
        }
        return Array(lines.prefix(max(height, 1)))
    }

    private func head(_ status: StatusInfo, _ previous: TopSample?) -> [(text: String, isBad: Bool)] {
        let (peers, plane) = (status.peers, status.dataplane)
        let problem = status.ownProblems.first(where: \.failsStatus)
        var rate = ""
        if let previous, let old = previous.status, time > previous.time {
            func perSecond(_ name: String) -> Int {
                let (new, old) = (status.gossip[name] ?? 0, old.gossip[name] ?? 0)
                return Int(Double(new - min(new, old)) / ((time - previous.time) / .seconds(1)))
            }
            rate = "   messages \(perSecond("datagramsSent")) out, \(perSecond("datagramsReceived")) in a second"
        }
        return [
            (
                "felt \(status.cluster)   \(status.node)   \(status.lease?.description ?? "no lease")   \(status.chosenBackend)   "
                    + (problem?.text ?? "ready"), problem != nil
            ),
            (
                "peers \(peers.words)   pool \(status.pool.used)/\(status.pool.total)\(rate)",
                peers.unreachable > 0
            ),
            (
                "kernel \(plane.inSync ? "in sync" : "NOT in sync"), \(plane.desired) entries   "
                    + "store \(status.store.writes) writes\(status.store.problem.map { ": \($0)" } ?? "")",
                !plane.inSync || status.store.problem != nil
            ),
        ]
    }

    /// A narrow terminal cuts off the last columns.
    private func table(_ rows: [MachineRow]) -> Table {
        let columns: [MachineColumn] = [
            .node(maxWidth: 18), .state,
            MachineColumn(.init("SUBNET", maxWidth: 19)) {
                ($0.lease?.subnet.description ?? "-") + ($0.isSelf ? "*" : "")
            },
            MachineColumn(.init("ADDRESS", maxWidth: 21)) { row in
                (row.lease?.behindNAT == true ? nil : row.member?.address?.description) ?? row.address
            },
            MachineColumn(.init("RTT", maxWidth: 10)) { $0.roundTripMilliseconds.map { $0.decimal(2) + " ms" } ?? "-" },
            MachineColumn(.init("SEEN", maxWidth: 5)) { $0.lastSeenSeconds.map(shortAge) ?? "-" }, .path, .traffic,
        ]
        return Table(rows, columns + MachineColumn.groups(of: rows) + [.release, .problems])
    }
}

/// Takes over the whole screen, and restores its previous contents at the end.
private final class Terminal {
    private var previous = termios()
    /// Signals wait, so that the screen is always restored.
    private let signals: BlockedSignals
    private var isRestored = false

    init() throws {
        guard tcgetattr(STDIN_FILENO, &previous) == 0 else {
            throw DocumentError("the terminal", "cannot be read: \(errorText(errno)); use top --once")
        }
        signals = BlockedSignals()
        var raw = previous
        raw.c_lflag &= ~tcflag_t(ICANON | ECHO | ISIG)
        tcsetattr(STDIN_FILENO, TCSANOW, &raw)
        // The alternate screen, without a cursor (xterm's control sequences).
        write("\u{1B}[?1049h\u{1B}[?25l")
    }

    deinit { restore() }

    func restore() {
        guard !isRestored else { return }
        isRestored = true
        write("\u{1B}[?25h\u{1B}[?1049l")
        tcsetattr(STDIN_FILENO, TCSANOW, &previous)
    }

    /// - Returns: false if the terminal is gone.
    func draw(_ lines: [String]) -> Bool {
        write("\u{1B}[H" + lines.joined(separator: "\u{1B}[K\r\n") + "\u{1B}[K\u{1B}[J")
    }

    @discardableResult private func write(_ text: String) -> Bool { Console.write(Array(text.utf8)) == 0 }

    /// - Returns: false if the user wants to end: by q, Ctrl-C, Ctrl-D, Ctrl-\, or a signal.
    func wait(_ seconds: Double) -> Bool {
        let end = ContinuousClock.now + .seconds(seconds)
        while ContinuousClock.now < end {
            if signals.isPending { return false }
            var waited = pollfd(fd: STDIN_FILENO, events: Int16(POLLIN), revents: 0)
            guard poll(&waited, 1, 100) > 0 else { continue }
            var byte: UInt8 = 0
            guard read(STDIN_FILENO, &byte, 1) == 1, ![3, 4, 28, UInt8(ascii: "q")].contains(byte) else { return false }
        }
        return true
    }
}
