internal import ControlAPI
internal import Health

/// Decides when the beginning and the end of a fault are reported. Pure.
///
/// Surveys are a minute apart, so it counts them instead of reading a clock. Times of day serve only messages and reminders.
struct AlertTracker: Codable, Equatable {
    struct Entry: Codable, Equatable {
        var fault: Fault
        /// Unix time.
        var since: Int
        /// Whether the owner knows of its beginning, and not yet of its end.
        var isOpen = false
        /// The surveys that have shown it while it was not open.
        var sightings: UInt16 = 0
        /// The surveys in a row that have shown it gone.
        var absences: UInt16 = 0
        /// The Unix time of the first of them.
        var until: Int?
        /// How often it has come back within an hour. Nil if it has never been reported.
        var returns: UInt8?
    }

    /// A change that will be reported if it lasts.
    private struct Candidate {
        let key: String
        let event: AlertMessage.Event
        /// Negative once it is overdue.
        let minutesLeft: Int
    }

    private(set) var entries: [String: Entry] = [:]
    // Optional, because a stored state may lack them.
    /// The peers that were last seen beyond the watcher's LAN.
    private var distantPeers: Set<NodeIdentifier>?
    /// The machines that were reported as expired, and are still on the member list.
    private var expiredPeers: Set<NodeIdentifier>?
    /// The Unix time at which a reminder was last due. Nil without --remind.
    private var remindedAt: Int?

    // In minutes.
    private static let maxWait = 30
    private static let memory = 60
    private static let meteredGrace = 5
    /// A metered machine's list of names can lag by ten minutes.
    private static let meteredNamesWait = 12
    /// Silences that begin within this time may have one cause. A metered machine's shows late.
    private static let sameOutage = 15
    private static let maxDoublings: UInt8 = 5

    /// Begins all waits again, because nothing is known about the time before a restart.
    mutating func resume() {
        for key in entries.keys {
            entries[key]?.sightings = 0
            entries[key]?.absences = 0
        }
    }

    /// - Parameters:
    ///   - wait: the minutes for which a fault must last.
    ///   - canReport: false keeps the changes for later.
    /// - Returns: the changes for one message.
    mutating func update(with survey: AlertSurvey, at time: Int, wait: Int, canReport: Bool = true) -> [AlertMessage
        .Change]
    {
        notePeers(in: survey)
        let present = survey.faults.values.filter { !isReportedOtherwise($0) }
        let begun = present.compactMap { notePresent($0, in: survey, at: time, wait: wait) }
        let absent = entries.keys.filter { survey.faults[$0] == nil }
        let ended = absent.compactMap { noteAbsent($0, in: survey, at: time, wait: wait) }
        guard canReport else { return [] }
        var due = Self.due(begun, maxDelay: 1)
        if let lost = due.compactMap({ entries[$0.key] }).first(where: \.fault.isSilence) {
            // If all peers are lost, the metered ones would otherwise follow in a second message.
            for fault in survey.lostPeers where survey.isMetered(fault) && entries[fault.key]?.isOpen != true {
                guard !due.contains(where: { $0.key == fault.key }) else { continue }
                entries[fault.key] = Entry(fault: fault, since: lost.since, returns: entries[fault.key]?.returns)
                due.append(Candidate(key: fault.key, event: .began, minutesLeft: 0))
            }
        }
        return (due + Self.due(ended, maxDelay: 2)).compactMap { report($0, in: survey) }
    }

    private mutating func notePeers(in survey: AlertSurvey) {
        guard survey.isReady else { return }
        let isNeighbour = survey.isNeighbour
        let candidates = (distantPeers ?? []).union(isNeighbour.keys)
        distantPeers = candidates.filter { survey.isMember($0) && isNeighbour[$0] != true }
        expiredPeers = expiredPeers?.intersection(survey.onlyListed)
    }

    /// Whether the owner hears, or has heard, that this listed machine has expired.
    private func isReportedOtherwise(_ fault: Fault) -> Bool {
        guard fault.isOnlyListed, entries[fault.key]?.isOpen != true, let nodeID = fault.nodeIDs.first else {
            return false
        }
        return expiredPeers?.contains(nodeID) == true
            || entries.values.contains { $0.isOpen && $0.fault.nodeIDs.contains(nodeID) }
    }

    private mutating func notePresent(_ fault: Fault, in survey: AlertSurvey, at time: Int, wait: Int)
        -> Candidate?
    {
        var entry = entries[fault.key] ?? Entry(fault: fault, since: time)
        defer { entries[fault.key] = entry }
        if entry.until != nil { entry.returns = entry.returns.map { min($0, Self.maxDoublings - 1) + 1 } }
        entry.fault = fault
        entry.absences = 0
        entry.until = nil
        guard !entry.isOpen else { return nil }
        if entry.sightings == 0 { entry.since = time - survey.age(of: fault) }
        var wait = wait + (survey.mayBeResting(fault) ? Self.meteredGrace : 0)
        if fault.container != nil, survey.isMetered(fault) { wait = max(wait, Self.meteredNamesWait) }
        let minutesLeft = wait - Int(entry.sightings)
        if entry.sightings < .max { entry.sightings += 1 }
        return Candidate(key: fault.key, event: .began, minutesLeft: minutesLeft)
    }

    private mutating func noteAbsent(_ key: String, in survey: AlertSurvey, at time: Int, wait: Int) -> Candidate? {
        guard var entry = entries.removeValue(forKey: key), !survey.ignores(entry.fault) else { return nil }
        guard let event = survey.ending(of: entry.fault) else {
            if entry.isOpen { entry.absences = 0 }
            entries[key] = entry
            return nil
        }
        let mayReturn = entry.returns != nil && entry.absences < Self.memory
        guard entry.isOpen || mayReturn else { return nil }
        let doubled = event == .recovered ? wait << min(entry.returns ?? 0, Self.maxDoublings) : wait
        let minutesLeft = max(wait, min(doubled, Self.maxWait)) - Int(entry.absences)
        if entry.absences < .max { entry.absences += 1 }
        entry.fault.machines = survey.renamed(entry.fault.machines)
        entry.sightings = 0
        entry.until = entry.until ?? time
        entries[key] = entry
        return entry.isOpen ? Candidate(key: key, event: event, minutesLeft: minutesLeft) : nil
    }

    /// Returns the changes to report now. One cause can show in successive surveys, so a change waits up to `maxDelay`
    /// minutes for the changes that follow it.
    private static func due(_ candidates: [Candidate], maxDelay: Int) -> [Candidate] {
        guard let first = candidates.map(\.minutesLeft).min() else { return [] }
        let hasFollowers = candidates.contains { $0.minutesLeft > 0 && $0.minutesLeft <= first + maxDelay }
        return hasFollowers ? [] : candidates.filter { $0.minutesLeft <= 0 }
    }

    private mutating func report(_ candidate: Candidate, in survey: AlertSurvey) -> AlertMessage.Change? {
        guard var entry = entries[candidate.key] else { return nil }
        entry.isOpen = candidate.event == .began
        entry.returns = entry.returns ?? 0
        entries[candidate.key] = entry
        var change = AlertMessage.Change(
            event: candidate.event, fault: entry.fault, since: entry.since, until: entry.until)
        change.isUntested = change.event == .recovered && survey.isUntested(entry.fault)
        if change.event != .recovered { change.replaced = entry.fault.machines.filter(survey.isReplaced) }
        if change.event == .expired, let nodeID = entry.fault.nodeIDs.first(where: survey.onlyListed.contains) {
            change.stillListed = nodeID
            expiredPeers = (expiredPeers ?? []).union([nodeID])
        }
        return change
    }

    /// The faults of which the owner knows the beginning, and not yet the end.
    var open: [AlertMessage.Change] {
        entries.sorted { $0.key < $1.key }.map(\.value).filter(\.isOpen).map {
            AlertMessage.Change(event: .began, fault: $0.fault, since: $0.since, until: nil)
        }
    }

    /// Whether the silences among these changes may be due to the watcher's own uplink.
    func isolation(explaining changes: [AlertMessage.Change], in survey: AlertSurvey) -> AlertMessage.Isolation {
        guard survey.lostPeers.isEmpty else { return .complete }
        let distant = distantPeers ?? []
        func isDistantSilence(_ change: AlertMessage.Change) -> Bool {
            let isSilence = change.event == .began && change.fault.isSilence && !survey.isStopped(change.fault)
            return isSilence && distant.isSuperset(of: change.fault.nodeIDs)
        }
        guard survey.callers.isDisjoint(with: distant), let latest = changes.filter(isDistantSilence).map(\.since).max()
        else { return .none }
        let together = open.count { isDistantSilence($0) && $0.since >= latest - 60 * Self.sameOutage }
        return together > 1 ? .partial : .none
    }

    /// The interval counts from the delivery, which may be late.
    mutating func noteReminderSent(at time: Int) { remindedAt = max(time, remindedAt ?? time) }

    /// Whether a reminder is due. The next one then is after another interval, even if there was nothing to say.
    /// - Parameter interval: in seconds. Nil without --remind.
    mutating func takeReminder(every interval: Int?, at time: Int) -> Bool {
        guard let interval, let last = remindedAt else {
            remindedAt = interval == nil ? nil : time
            return false
        }
        guard time - interval >= last else { return false }
        remindedAt = time
        return true
    }
}
