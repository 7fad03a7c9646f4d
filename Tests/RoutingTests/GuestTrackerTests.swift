import Addressing
import LeaseLedger
import Testing

@testable import Dataplane
@testable import Routing

@Suite struct GuestTrackerTests {
    private static func reading(_ number: UInt64, _ names: String...) throws -> GuestReading {
        let link = DeviceLink(target: try IPv4Address(parsing: "192.168.1.50"), interface: "eth0", gateway: nil)
        var reading = GuestReading(number: number)
        reading.list.devices = names.enumerated().map {
            Guests.Device(name: $1, host: UInt32(224 + $0), link: link, services: [], calls: false)
        }
        return reading
    }

    @Test func `a reading that arrives late does not undo a later one`() throws {
        var tracker = GuestTracker(try Self.reading(1), mark: 0)
        #expect(tracker.read(try Self.reading(3, "printer", "till"), mark: 0) == [.changed])
        #expect(tracker.read(try Self.reading(2, "printer"), mark: 0) == [])
        #expect(tracker.current.names == ["printer", "till"])
    }

    @Test func `the guests stay while their file cannot be read`() throws {
        var tracker = GuestTracker(try Self.reading(1, "printer"), mark: 0)
        var damaged = GuestReading(number: 2)
        damaged.problem = "damaged"
        #expect(tracker.read(damaged, mark: 0) == [])
        #expect(tracker.current.names == ["printer"])
        #expect(tracker.problem == "damaged")
        _ = tracker.read(try Self.reading(3, "printer"), mark: 0)
        #expect(tracker.problem == nil)
    }

    @Test func `guests from before a removal are suspended, with one warning`() throws {
        let backup = try Self.reading(1, "printer", "till")
        var later = backup.list
        later.change(after: 0, random: 7) { _ = $0.devices.removeLast() }
        var tracker = GuestTracker(backup, mark: 0)
        #expect(tracker.review(mark: later.edition.mark) == [.warn(suspended: ["printer", "till"]), .changed])
        #expect(tracker.review(mark: later.edition.mark) == [])
    }
}
