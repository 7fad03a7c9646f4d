import ControlAPI
import Testing

@testable import Inspection
@testable import LeaseStore

@Suite struct JournalClockTests {
    private static let now = 1_800_000_000.0
    /// The machine booted ten minutes ago.
    private let clock = JournalClock(bootID: "present", bootSeconds: 600, unixTime: now)

    private func entry(_ boot: String, at seconds: UInt64, time: Double?) -> JournalEntry {
        var info = EventInfo(kind: .claimed, message: "")
        info.unixTime = time
        let event = JournalEvent(
            kind: "claimed", json: String(decoding: info.json, as: UTF8.self), bootSeconds: seconds)
        return JournalEntry(number: 0, event: event, bootID: boot)
    }

    @Test func `the wall clock does not change the age of this boot's events`() {
        let events = clock.events([entry("present", at: 100, time: 100), entry("present", at: 200, time: nil)])
        #expect(events.map(\.ageSeconds) == [500, 400])
    }

    @Test func `a clock that was set late in a boot dates that boot's earlier events too`() {
        let events = clock.events([
            entry("earlier", at: 5, time: nil), entry("earlier", at: 10, time: 10),
            entry("earlier", at: 1_010, time: Self.now - 3_000),
        ])
        #expect(events.map(\.ageSeconds) == [4_005, 4_000, 3_000])
    }

    @Test(arguments: [10, now - 100, now + 1e9, -1e300, 1e300])
    func `a time that cannot be right is marked, and selected if the event may be young enough`(time: Double) throws {
        let events = clock.events([entry("earlier", at: 10, time: time), entry("present", at: 0, time: nil)])
        let event = try #require(events.first)
        #expect(event.ageText == "?")
        #expect(EventSelection(sinceSeconds: 700).includes(event))
        #expect(!EventSelection(sinceSeconds: 500).includes(event))
    }

    @Test func `a guest keeps its events' ages, although its boot clock does not start again`() {
        let events = clock.events([
            entry("earlier", at: 500, time: Self.now - 100), entry("present", at: 590, time: nil),
        ])
        #expect(events.map(\.ageSeconds) == [100, 10])
        #expect(clock.events([entry("earlier", at: 500, time: Self.now - 100)]).map(\.ageSeconds) == [100])
    }

    @Test func `an event without a time is at least as old as the next one`() throws {
        let events = clock.events([entry("first", at: 1, time: nil), entry("second", at: 1, time: Self.now - 5_000)])
        let event = try #require(events.first)
        #expect(event.ageText == "-")
        #expect(EventSelection().includes(event))
        #expect(!EventSelection(sinceSeconds: 6_000).includes(event))
        #expect(EventSelection(sinceSeconds: 6_000).mayInclude(event))
        #expect(!EventSelection(sinceSeconds: 4_000).mayInclude(event))
    }
}
