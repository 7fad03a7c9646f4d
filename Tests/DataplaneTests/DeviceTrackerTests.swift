import Addressing
import Testing

@testable import Dataplane

@Suite struct DeviceTrackerTests {
    private let link: DeviceLink
    private let printer: MACAddress
    private let stranger: MACAddress

    init() throws {
        link = DeviceLink(target: try address("192.168.1.50"), interface: "eth0", gateway: nil)
        printer = try MACAddress(parsing: "02:00:00:00:00:01")
        stranger = try MACAddress(parsing: "02:00:00:00:00:02")
    }

    private func tracker(after sightings: (String?, DeviceSighting.Answer)...) -> DeviceTracker {
        var tracker = DeviceTracker()
        for (interface, answer) in sightings { tracker.observe(DeviceSighting(on: interface, answer), of: link) }
        return tracker
    }

    @Test func `a device is followed by the MAC address that it had last on its stored interface`() {
        let replaced = tracker(after: ("eth0", .received(from: stranger)), ("eth0", .received(from: printer)))
        #expect(replaced.reach(of: link) == .answers)
        var rebooted = DeviceTracker(memories: replaced.memories)
        rebooted.observe(DeviceSighting(on: "wlan0", .received(from: printer)), of: link)
        #expect(rebooted.followed == [link: "wlan0"])
        rebooted.observe(DeviceSighting(on: "wlan0", .pending), of: link)
        #expect(rebooted.followed == [link: "wlan0"])
        rebooted.observe(DeviceSighting(on: "wlan1", .pending), of: link)
        #expect(rebooted.followed == [:])
    }

    @Test func `no other answer opens another interface`() {
        for answer in [DeviceSighting.Answer.received(from: stranger), .missing, .notAsked] {
            let moved = tracker(after: ("eth0", .received(from: printer)), ("wlan0", answer), ("wlan0", answer))
            #expect(moved.followed == [:])
            #expect(moved.reach(of: link) == .moved)
        }
        let unlearnt = tracker(after: ("wlan0", .received(from: printer)), ("wlan0", .received(from: printer)))
        #expect(unlearnt.followed == [:])
    }

    @Test func `a followed device is closed while it is off or a stranger has its address`() {
        var tracker = tracker(after: ("eth0", .received(from: printer)), ("br0", .received(from: printer)))
        let steps: [(DeviceSighting.Answer, DeviceTracker.Reach)] = [
            (.missing, .silent), (.received(from: printer), .answers), (.received(from: stranger), .moved),
            (.missing, .moved), (.received(from: printer), .answers),
        ]
        for (answer, reach) in steps {
            tracker.observe(DeviceSighting(on: "br0", answer), of: link)
            #expect(tracker.reach(of: link) == reach)
            #expect(tracker.followed[link] == (reach == .answers ? "br0" : nil))
        }
    }
}
