import Inspection
import Testing

@testable import Runtimes
@testable import leasectl

@Suite struct PodmanEventsTests {
    private let start = ContinuousClock.now

    private func events(of version: ProgramVersion) throws -> PodmanEvents {
        var events = try #require(PodmanEvents(version: version))
        events.isUnhealthy = ["well": false, "ill": true]
        return events
    }

    @Test func `podman 3 has no health events`() { #expect(PodmanEvents(version: ProgramVersion(3, 4, 4)) == nil) }

    @Test(arguments: [
        ("health_status well healthy", false), ("health_status well starting", false),
        ("health_status ill unhealthy", false), ("health_status unlabelled unhealthy", false),
        ("health_status well unhealthy", true), ("health_status ill healthy", true), ("start unlabelled ", true),
    ])
    func `a check causes a listing only if it changes a labelled container`(line: String, isChange: Bool) throws {
        var events = try events(of: ProgramVersion(5, 8))
        let results = "\(line)\n".utf8.map { events.read([$0], at: start) }
        #expect(results.last == isChange)
        #expect(!results.dropLast().contains(true))
        #expect(events.deadline == nil)
    }

    @Test func `podman 4 is asked for a verdict only if no event brings it`() throws {
        var events = try events(of: ProgramVersion(4, 3, 1))
        let output = Array("health_status well healthy\nhealth_status unlabelled healthy\n".utf8)
        var inspected: [Int: [String]] = [:]
        for second in 0..<20 {
            if second <= 10 { _ = events.read(output, at: start + .seconds(second)) }
            let ids = events.removeOverdue(at: start + .seconds(second))
            if !ids.isEmpty { inspected[second] = ids }
        }
        #expect(inspected == [13: ["well"]])
        #expect(!events.differs(from: "well healthy\nill unhealthy\n"))
        #expect(events.differs(from: "well unhealthy\n"))
    }
}
