package import ControlAPI
internal import Glibc
package import LeaseStore

/// Dates the journal's events.
///
/// An event has the seconds since its boot, and the wall clock's time. A machine without a battery sets its clock only
/// some time after a boot, so the latest reading of each boot dates all of that boot's events.
package struct JournalClock {
    let bootID: String
    let bootSeconds: Double
    package let unixTime: Double

    /// 2026-01-01. No event is older, so an earlier time comes from a clock that was not set.
    private static let minUnixTime = 1_767_225_600.0
    /// How far the clocks of two boots may differ, in seconds.
    private static let tolerance = 60.0

    package static var now: JournalClock {
        var uptime = timespec()
        clock_gettime(CLOCK_BOOTTIME, &uptime)
        return JournalClock(bootID: currentBootID(), bootSeconds: Double(uptime.tv_sec), unixTime: Double(time(nil)))
    }

    /// Returns the events with their ages, oldest first.
    /// - Parameter unwritten: later events, which are not on the disk yet.
    package func events(_ written: [JournalEntry], unwritten: [JournalEvent] = []) -> [EventInfo] {
        let entries = written.map { ($0.event, $0.bootID) } + unwritten.map { ($0, bootID) }
        var bootTimes = [bootID: unixTime - bootSeconds]
        // A guest's boot clock is its host's, so only its own first event shows how long ago it has booted at least.
        let uptime = entries.first { $0.1 == bootID }.map { bootSeconds - Double($0.0.bootSeconds) } ?? 0
        var minAge = uptime
        var events: [EventInfo] = []
        for (stored, boot) in entries.reversed() {
            var event = EventInfo(journal: stored.json, kind: stored.kind)
            let seconds = Double(stored.bootSeconds)
            if bootTimes[boot] == nil { bootTimes[boot] = event.unixTime.map { $0 - seconds } }
            event.unixTime = bootTimes[boot].map { $0 + seconds }
            if boot == bootID {
                event.ageSeconds = bootSeconds - seconds
            } else if let time = event.unixTime, time >= Self.minUnixTime,
                unixTime - time > uptime - Self.tolerance
            {
                event.ageSeconds = unixTime - time
                minAge = max(uptime, unixTime - time)
            } else {
                event.minAgeSeconds = minAge
            }
            events.append(event)
        }
        return events.reversed()
    }
}
