internal import Addressing
package import ControlAPI
internal import Formats
internal import FoundationEssentials
internal import Glibc
internal import Health
internal import Inspection
internal import POSIX
internal import Terminal

/// The loop of `leasectl alert`: it surveys the cluster, stores what it has learnt, and delivers the messages.
package struct AlertWatcher {
    package struct Settings {
        let daemon: LocalDaemon
        let sender: OwnerCommand
        /// How long a fault must last, in seconds.
        let after: Double
        package var heartbeat: OwnerCommand?
        /// The values of --ignore and of --expect.
        package var ignore: [String] = []
        package var expect: [String] = []
        /// Whether warnings are reported too.
        package var warnings = false
        /// The time between reminders, in seconds. Nil for none.
        package var remind: Double?
        package var stateFile: String?
        package var sendsJSON = false

        package init(daemon: LocalDaemon, sender: OwnerCommand, after: Double) {
            self.daemon = daemon
            self.sender = sender
            self.after = after
        }
    }

    /// The data that survives a restart.
    private struct State: Codable, Equatable {
        var tracker = AlertTracker()
        /// The undelivered messages, oldest first.
        var outbox: [AlertMessage] = []
        /// This machine's name, for messages while feltd is down.
        var name: String?
    }

    private let settings: Settings
    private let rules: [IgnoreRule]
    private let expected: [ExpectedName]
    private var state = State()
    private var saved: State?
    private var failures = 0
    private var nextAttempt = ContinuousClock.now

    private static let interval = Duration.seconds(60)
    private static let backoff = Backoff(first: .seconds(5), limit: .seconds(300))
    private static let maxMessages = 20

    package init(_ settings: Settings) throws {
        self.settings = settings
        rules = try settings.ignore.map(IgnoreRule.init(parsing:))
        expected = try settings.expect.map(ExpectedName.init(parsing:))
    }

    package func test() throws {
        let name = try checkStart()
        if name == nil {
            Console.note("feltd does not answer, so the cluster cannot be watched now")
        } else {
            let fleet = settings.daemon.fleet()
            (IgnoreList(rules, in: fleet).notes + expectationNotes(in: fleet)).forEach(Console.note)
        }
        let message = AlertMessage(testFrom: name ?? ProcessInfo.processInfo.hostName)
        try settings.sender.run(input: try input(for: message), showsOutput: true)
        try settings.heartbeat?.run(showsOutput: true)
        Console.print("The test message was sent.\n")
    }

    /// A line for each expected name that is not there now.
    private func expectationNotes(in fleet: Fleet) -> [String] {
        guard !expected.isEmpty else { return [] }
        guard let names = try? settings.daemon.connect().names() else { return ["--expect: feltd has no names yet"] }
        return expected.flatMap { $0.members(in: fleet) ?? [$0] }.compactMap { expected in
            let machines = expected.machines(in: fleet)
            let running = machines.filter { $0.liveness.isLive == true }
            if running.isEmpty, !machines.isEmpty { return "--expect \(expected.text): its machine is down" }
            return expected.fault(on: running, among: names).map {
                "--expect \(expected.text) is missing: \($0.sentence)"
            }
        }
    }

    package mutating func watch() throws -> Never {
        _ = try checkStart()
        // Lets `systemctl start` return. If the watcher ends before this, that command fails.
        _ = Socket.notifyServiceManager("READY=1", at: ProcessInfo.processInfo.environment["NOTIFY_SOCKET"])
        load()
        while true {
            let nextSurvey = ContinuousClock.now + Self.interval
            let isWatching = try survey()
            save()
            deliver(until: nextSurvey)
            if isWatching, state.outbox.isEmpty {
                do { try settings.heartbeat?.run() } catch { Console.note("\(error)") }
            }
            Self.sleep(until: nextSurvey)
        }
    }

    /// Throws if the options do not fit this machine.
    /// - Returns: its name. Nil if its feltd does not answer.
    private func checkStart() throws -> String? {
        var daemon = settings.daemon
        // The boot waits for this, and a feltd that hangs must not make the unit's start time out.
        daemon.givenTimeout = min(daemon.timeout, 3)
        guard let status = try checkedStatus(daemon) else { return nil }
        guard status.names == nil, status.ready, !expected.isEmpty else { return status.node }
        throw ControlError(
            .badRequest, "--expect needs names, and \(status.node)'s feltd has --no-names; remove either")
    }

    /// Returns feltd's status, or nil if feltd does not answer.
    /// - Throws: if this machine or this user must not watch.
    private func checkedStatus(_ daemon: LocalDaemon) throws -> StatusInfo? {
        let status: StatusInfo
        do throws(ControlClientError) {
            status = try daemon.connect().call(ControlMethods.status)
        } catch {
            if case .unreachable(_, EACCES) = error { throw error }
            return nil
        }
        guard status.uplink?.metered == true else { return status }
        throw ControlError(.badRequest, "\(status.node) is metered; run `leasectl alert` on an unmetered machine")
    }

    /// - Returns: whether feltd has answered.
    private mutating func survey() throws -> Bool {
        var daemon = settings.daemon
        // Nobody waits for the answer, so a slow link gets more time than with `status`.
        daemon.givenTimeout = daemon.givenTimeout ?? 15
        let now = time(nil)
        let status = try checkedStatus(settings.daemon)
        let fleet = status == nil ? nil : try? Progress.during("asking the machines") { try daemon.survey().fleet }
        let name = status?.node ?? state.name ?? ProcessInfo.processInfo.hostName
        state.name = name
        var survey = AlertSurvey(withoutFeltdOn: name)
        if let fleet {
            let ignored = IgnoreList(rules, in: fleet)
            ignored.notes.forEach(Console.noteOnce)
            let names = status?.ready == true && status?.names == nil ? .off : readNames(daemon)
            survey = AlertSurvey(
                fleet, ignoring: ignored, warnings: settings.warnings, expecting: expected, names: names)
        }
        queueMessages(on: survey, from: name, at: now)
        return fleet != nil
    }

    private func readNames(_ daemon: LocalDaemon) -> AlertSurvey.Names {
        guard !expected.isEmpty, let names = try? daemon.connect().names() else { return .unknown }
        return .listed(names)
    }

    private mutating func queueMessages(on survey: AlertSurvey, from name: String, at now: Int) {
        let wait = Int((settings.after / 60).rounded(.up))
        let hasRoom = state.outbox.count < Self.maxMessages
        let changes = state.tracker.update(with: survey, at: now, wait: wait, canReport: hasRoom)
        let words = AlertText(from: name, open: state.tracker.open, instance: settings.daemon.instance)
        if !changes.isEmpty {
            let isolation = state.tracker.isolation(explaining: changes, in: survey)
            state.outbox.append(AlertMessage(changes, isolation: isolation, in: words))
        }
        // A reminder waits for the other messages, so that undelivered ones cannot pile up.
        guard state.outbox.isEmpty, state.tracker.takeReminder(every: settings.remind.map { Int($0) }, at: now) else {
            return
        }
        let hidden = survey.hiddenFaults.sorted { $0.key < $1.key }.map(\.value)
        if !words.open.isEmpty || !hidden.isEmpty { state.outbox.append(AlertMessage(remindingOf: hidden, in: words)) }
    }

    private mutating func deliver(until deadline: ContinuousClock.Instant) {
        while let message = state.outbox.first, nextAttempt < deadline {
            Self.sleep(until: nextAttempt)
            do {
                try settings.sender.run(input: try input(for: message))
                state.outbox.removeFirst()
                if message.reminder != nil { state.tracker.noteReminderSent(at: time(nil)) }
                save()
                failures = 0
                nextAttempt = .now
                Console.note("sent: \(message.text.prefix { $0 != "\n" })")
            } catch {
                let delay = Self.backoff.delay(after: failures)
                failures += 1
                nextAttempt = .now + delay
                Console.note("\(error); trying again in \(delay.components.seconds) s; --test shows its output")
            }
        }
    }

    private func input(for message: AlertMessage) throws -> String {
        settings.sendsJSON ? try JSONValue(encoding: message).line + "\n" : message.text
    }

    private static func sleep(until deadline: ContinuousClock.Instant) {
        while deadline > .now { poll(nil, 0, Int32(max(0, (deadline - .now) / .milliseconds(1))) + 1) }
    }

    private mutating func load() {
        guard let path = settings.stateFile, Files.exists(path) else { return }
        do {
            state = try JSONDecoder().decode(State.self, from: Data(try Files.read(path, limit: 64 << 20)))
            state.tracker.resume()
        } catch {
            Console.note("\(path) cannot be read, so open faults will be reported again")
        }
    }

    /// A full disk must not stop the alerts, so a failure is only logged.
    private mutating func save() {
        guard let path = settings.stateFile, state != saved else { return }
        do {
            try Files.makeDirectories(Files.parent(of: path), mode: 0o700)
            try Files.write(try JSONLine.encode(state), to: path)
            saved = state
        } catch {
            Console.noteOnce("\(path) cannot be written (\(error)), so a restart may repeat or lose messages")
        }
    }
}
