import ControlAPI
import Gossip
import LeaseLedger
import Testing

@testable import Routing

@Suite struct UplinkMeterTests {
    @Test func `the figure is the last day's, without the start`() {
        var meter = UplinkMeter(at: .zero)
        meter.count(1_000_000, for: .pings, at: .zero + .seconds(1))
        #expect(meter.reading(at: .zero + .seconds(100)) == nil)
        for minute in 1...(3 * 1_440) {
            let now = Instant.zero + .seconds(60 * minute)
            meter.count(minute <= 1_440 ? 10_000 : 100, for: .pings, at: now)
            if minute == 60 { #expect(meter.reading(at: now + .seconds(60))?.usage.bytesPerDay == 14_400_000) }
        }
        #expect(meter.reading(at: .zero + .seconds(3 * 86_400 + 60))?.usage.bytesPerDay == 144_000)
    }

    private func excess(afterHours hours: Int, hourly: [UplinkPurpose: Int]) -> UplinkPurpose? {
        var meter = UplinkMeter(at: .zero)
        for hour in 0..<hours {
            for (purpose, bytes) in hourly { meter.count(bytes, for: purpose, at: .zero + .seconds(3_600 * hour + 60)) }
        }
        return meter.reading(at: .zero + .seconds(3_600 * hours + 60))?.excess
    }

    @Test func `an excess is blamed on what has cost most beyond an idle machine's bytes`() {
        #expect(excess(afterHours: 24, hourly: [.pings: 18_000, .updates: 14_000, .paths: 9_000]) == nil)
        #expect(excess(afterHours: 24, hourly: [.pings: 18_000, .updates: 14_000, .paths: 11_000]) == .updates)
        #expect(excess(afterHours: 24, hourly: [.pings: 40_000, .updates: 14_000]) == .pings)
    }

    @Test func `a few calls after a start are no excess`() {
        #expect(excess(afterHours: 1, hourly: [.paths: 400_000]) == nil)
        #expect(excess(afterHours: 2, hourly: [.paths: 400_000]) == .paths)
    }

    @Test func `the machines that cause an excess are named`() {
        var uplink = UplinkInfo(usage: nil)
        func explain(_ purpose: UplinkPurpose) -> UplinkInfo.Excess { uplink.explain(purpose, inUse: ["office"]) }
        #expect(explain(.requests) == .init(.requests))
        #expect(explain(.paths) == .init(.paths, machines: ["office"]))
        #expect(explain(.pings) == .init(.reconnection))
        uplink.peersWithoutWireGuard = ["till"]
        #expect(explain(.pings) == .init(.noWireGuard, machines: ["till"]))
        #expect(explain(.updates) == .init(.updates))
    }
}
