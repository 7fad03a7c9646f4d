internal import Glibc
internal import TestNeeds
import Testing

extension Integration {
    /// Machines without a battery-backed clock boot in 1970. Other clocks are set, rightly or wrongly, while feltd
    /// runs.
    @Suite(.serialized, .needs(.noSanitizer)) struct ClockTests {
        @Test func `events keep their time across a boot, and undated events are counted`() async throws {
            let lab = try Lab(nodes: 1)
            let node = lab.nodes[0]
            let uptime = try #require(Int(try readText("/proc/uptime").prefix { $0.isNumber }))
            // The node first runs two hours before this machine's boot.
            let age = uptime + 7_200
            try writeText("\(-age)\n", to: "\(node.folder)/clock")
            node.options.environment = try FaultLibrary(in: lab.folder).environment(["CLOCK": "\(node.folder)/clock"])
            try await node.bringUp()
            try node.stop()
            func changeEvents(_ assignment: String) throws {
                try Command.mustRun(["sqlite3", node.leasectl.database, "UPDATE events SET \(assignment)"])
            }
            func events(since seconds: Int) throws -> Command {
                try node.leasectl.must("events", "--since", "\(seconds)s")
            }
            try changeEvents("boot_id = 'earlier'")
            #expect(try events(since: age + 3_600).output.contains("claimed"), "from the database")
            node.options.environment = [:]
            try await node.bringUp()
            #expect(try events(since: age + 3_600).output.contains("claimed"))
            #expect(try !events(since: age - 3_600).output.contains("claimed"))

            try node.stop()
            try changeEvents("json = json_remove(json, '$.unixTime')")
            #expect(try events(since: age + 3_600).errors.contains("events without a time"))
            // They are known to be older only than this boot's first event, and the restart has written none.
            let boot = try readText("/proc/sys/kernel/random/boot_id").filter { !$0.isNewline }
            let isLast = "number = (SELECT max(number) FROM events)"
            try changeEvents("boot_id = '\(boot)', boot_seconds = \(uptime - 10) WHERE \(isLast)")
            #expect(try !events(since: 1).errors.contains("events without a time"))
        }

        @Test func `the wall clock decides nothing: 1970, 2100, and jumps at any time`() async throws {
            let lab = try Lab(nodes: 3)
            lab.configure()
            let library = try FaultLibrary(in: lab.folder)
            let clocks = lab.nodes.map { "\($0.folder)/clock" }
            let now = Int(time(nil))
            // The seconds from now to 1970, to 2100, and none.
            let offsets = [-now, 4_102_444_800 - now, 0]
            for (node, clock) in zip(lab.nodes, clocks) {
                node.options.environment = library.environment(["CLOCK": clock])
            }
            func set(_ turn: Int) throws {
                for (index, clock) in clocks.enumerated() {
                    try writeText("\(offsets[(index + turn) % offsets.count])\n", to: clock)
                }
            }
            try set(0)
            try await lab.nodes.bringUp()
            try await lab.waitConverged()
            let before = try lab.nodes.map { try $0.leasectl.status() }
            for turn in 1...9 {
                try set(turn)
                try await Task.sleep(for: .milliseconds(400))
                guard turn.isMultiple(of: 3) else { continue }
                let node = lab.nodes[turn / 3 - 1]
                try node.stop(turn == 6 ? SIGKILL : SIGTERM)
                try set(turn + 1)
                try await node.bringUp()
            }
            try await lab.waitConverged()
            let after = try lab.nodes.map { try $0.leasectl.status() }
            #expect(after.map(\.lease) == before.map(\.lease) && after.map(\.nodeID) == before.map(\.nodeID))
            for node in lab.nodes {
                // Routes outlast a restart, so they do not show that the nodes have heard each other again.
                try await waitUntil("\(node.name) hears the others", node.leasectl.status().peers.alive) { $0 == 2 }
                for lease in try node.leasectl.list() {
                    // The test takes minutes. If the wall clock counted, the tenure would be decades.
                    #expect(lease.tenureSeconds >= 0 && lease.tenureSeconds < 3_600, "\(lease)")
                    #expect(lease.liveness == "alive" && (lease.lastSeenSeconds ?? 0) < 3_600, "\(lease)")
                }
                try node.leasectl.must("db", "check")
            }
            // A damaged database is renamed with the wall clock's time, whatever that is.
            try lab.nodes[0].stop()
            try set(0)
            try writeText("", to: "\(lab.nodes[0].stateFolder)/felt.db")
            unlink("\(lab.nodes[0].stateFolder)/felt.db-wal")
            try await lab.nodes[0].bringUp()
            let kept = folderNames(lab.nodes[0].stateFolder).filter { $0.hasPrefix("felt.db.corrupt-truncated-19") }
            #expect(kept.isEmpty == false, "\(folderNames(lab.nodes[0].stateFolder))")
            #expect(try lab.nodes[0].leasectl.status().lease == before[0].lease)
        }
    }
}
