internal import ControlAPI
internal import Glibc
internal import Problems
internal import TestNeeds
import Testing

extension Integration {
    /// Where real connections arrive if a name could mean more than one thing.
    @Suite(.serialized) struct AmbiguousNameTests {
        @Test func `an unrelated container gets no connection, not even while the first one restarts`() async throws {
            let services = try await NamedServices(in: Lab.cluster(nodes: 3))
            let (client, first, stranger) = (services.client, services.lab.nodes[1], services.lab.nodes[2])
            let address = try first.publish("db till")
            try await services.expect("db", reaches: "n2")
            try stranger.publish("db till")
            try await services.expectListed("db", on: "n2", "n3")
            try await services.expect("db.n3", reaches: "n3")
            try await stranger.expectProblems([], on: client)
            try await services.expect("db", reaches: "unknown")

            try await stranger.expectProblems([.namesAmbiguous], on: client)
            try await client.expectProblems([], on: stranger)
            let advice = "use db.n2.felt.internal or db.n3.felt.internal"
            let status = try client.leasectl.must("status").output
            #expect(status.contains(advice))
            #expect(status.contains("felt.shared=true"))
            #expect(!status.contains("till"))
            for words in [
                ["names"], ["ping", "db"], ["trace", "db.felt.internal"], ["names", "wait", "db", "--timeout", "1"],
            ] {
                let run = try client.leasectl.run(words)
                #expect(run.errors.contains(advice), "\(run)")
                #expect(run.succeeded == (words == ["names"]), "\(run)")
            }
            #expect(try stranger.leasectl.run("doctor", "-o", "json").output.contains(advice))
            let atAddress: [NameInfo] = try client.leasectl.decode(["names", address])
            #expect(atAddress.map(\.fullName) == ["db.n2.felt.internal", "till.n2.felt.internal"])
            #expect(try client.leasectl.run("names", "10.244.255.254").status == .exited(4))

            first.withdrawNames()
            try await services.expect("db.n2", reaches: "unknown")
            #expect(try services.reached("db") == ["unknown"])
            try await client.restart(SIGKILL)
            try await services.expectListed("db", on: "n3")
            #expect(try services.reached("db") == ["unknown"])

            try await services.rebootClient(after: SIGTERM)
            try await services.expect("db.n3", reaches: "n3")
            try await services.expect("db", reaches: "unknown")

            stranger.withdrawNames()
            try first.publish("db")
            try await services.expect("db", reaches: "n2")
            try await stranger.expectProblems([], on: client)
            for node in [first, stranger] { try node.publish("db # felt.shared=true") }
            try await services.expect("db", reaches: "n2", "n3")
        }

        @Test func `a move and a failover need no wait`() async throws {
            let services = try await NamedServices(in: Lab.cluster(nodes: 3))
            let (first, second) = (services.lab.nodes[1], services.lab.nodes[2])
            try first.publish("db")
            try await services.expect("db", reaches: "n2")
            first.withdrawNames()
            try second.publish("db")
            try await services.expect("db", reaches: "n3")
            try second.stop(SIGKILL)
            try first.publish("db")
            try await services.expect("db", reaches: "n2")
        }

        @Test func `a machine keeps its name, except against its own container`() async throws {
            let services = try await NamedServices(in: Lab.cluster(nodes: 3))
            let (machine, other) = (services.lab.nodes[1], services.lab.nodes[2])
            try other.publish("n2")
            try await services.expect("n2.n3", reaches: "n3")
            #expect(try services.reached("n2") == ["host-n2"])
            try machine.publish("n2")
            try await services.expect("n2", reaches: "n2")
            machine.withdrawNames()
            try await services.expect("n2", reaches: "host-n2")
        }

        @Test func `a service moves with its group, and swapped names lead nowhere until they are accepted`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 3)
            try await lab.enableRoster()
            let services = try await NamedServices(in: lab)
            let (admin, primary, standby) = (lab.nodes[0].leasectl, lab.nodes[1], lab.nodes[2])
            let address = try primary.publish("db")
            try standby.publish("db")
            // The group's name is also that of the containers, so `db` exists in DNS without an address.
            try admin.must("node", "groups", "n2", "db,live,n3")
            try await services.expect("db.live", reaches: "n2")
            try await services.expect("db.n3", reaches: "n3")
            #expect(try services.reached("db.n3") == ["n3"])
            for command in ["ping", "trace"] { #expect(try admin.must(command, "db.live").output.contains(address)) }
            #expect(try services.reached("db") == ["unknown"])
            try await primary.expectProblems([.namesAmbiguous], on: services.client)
            try admin.must("node", "groups", "n3", "live")
            try await services.expect("db.live", reaches: "unknown")
            try await Task.sleep(for: .seconds(1))
            try admin.must("node", "groups", "n2", "-")
            try await services.expect("db.live", reaches: "n3")

            primary.calledName = "n3"
            standby.calledName = "n2"
            for node in [primary, standby] { try await node.restart() }
            for name in ["db.n2", "db.n3", "n2", "n3"] { try await services.expect(name, reaches: "unknown") }
            try await waitUntil("status warns", admin.must("status").output) { $0.contains("accept-names") }
            let line = try #require(try admin.must("status").lines.first { $0.contains("on the admin: sudo") })
            #expect(try admin.run(line.split(separator: " ").drop { $0 != "node" }.map(String.init)).succeeded)
            try await services.expect("db.n2", reaches: "n3")
            try await services.expect("n3", reaches: "host-n2")
            try await waitUntil("the warning ends", admin.must("status").output) { !$0.contains("accept-names") }
        }

        @Test func `a query that arrives before dnsmasq listens is answered`() async throws {
            let services = try await NamedServices(in: Lab.cluster(nodes: 2))
            let db = try services.lab.nodes[1].publish("db")
            try await services.expect("db.n2", reaches: "n2")
            try services.restartNameServerSlowly()
            let answer = try services.firstAnswer(for: "db.n2")
            #expect(answer == [db])
        }
    }
}

/// Waiting costs nothing on the test kernel.
@Suite(.serialized, .timeLimit(.minutes(60)), LabScope(), .needs(.wireGuard))
struct NameTimerTests {
    @Test func `after a boot with a slow uplink, no client gets an old address`() async throws {
        let services = try await NamedServices(in: Lab.cluster(nodes: 2))
        let hq = services.lab.nodes[1]
        try hq.publish("db")
        try await services.expect("db.n2", reaches: "n2")
        var moved = ""
        try await services.rebootClient(after: SIGTERM) {
            #expect(fileExists("\(services.client.stateFolder)/names"))
            hq.withdrawNames()
            moved = try hq.publish("db", host: 3)
            try hq.namespace.run("tc", "qdisc", "add", "dev", "eth0", "root", "netem", "delay", "300ms")
        }
        let answer = try services.firstAnswer(for: "db.n2")
        #expect(answer == [moved])
    }

    @Test(arguments: [[], ["--no-names"]])
    func `after a boot, the LAN's resolver gets no query for Felt's names, unless nothing will serve them`(
        flags: [String]
    ) async throws {
        let lab = try Lab(nodes: 1)
        let node = lab.nodes[0]
        try await node.setUp(nil)
        let resolver = try lab.startDNS()
        try writeText(Lab.resolvConf, to: "\(lab.folder)/resolv.conf", mode: 0o644)
        func ask(_ name: String) throws -> [String] {
            let script = #"mount --bind "$0" /etc/resolv.conf && getent ahostsv4 "$1" | cut -d' ' -f1 | uniq"#
            return try node.namespace.attempt(["sh", "-c", script, "\(lab.folder)/resolv.conf", name]).lines
        }
        func boot() throws {
            try node.stop()
            try node.namespace.shell("nft flush ruleset; rm -r \(node.runFolder); nft -f \(node.stateFolder)/boot.nft")
        }
        for _ in 0..<2 {
            let server = try node.serveNames()
            let db = try node.publish("db")
            try await waitUntil("db resolves", ask("db.n1.felt.internal")) { $0 == [db] }
            try server.stop(SIGTERM)
            try boot()
            #expect(try ask("example.org") == [Lab.outsideAddress], "\(resolver.log)")
            #expect(try ask("db.n1.felt.internal") == [])
            try await node.bringUp()
            #expect(try ask("db.n1.felt.internal") == [], "before the name server has started")
        }
        node.options.extra = flags
        try await node.restart()
        if flags.isEmpty {
            try await Task.sleep(for: .seconds(100))
            #expect(try ask("db.n1.felt.internal") == [], "a slow name server still has time")
            try await Task.sleep(for: .seconds(30))
        }
        try await waitUntil("the query passes", ask("db.n1.felt.internal")) { $0 == [Lab.outsideAddress] }
        try boot()
        #expect(try ask("db.n1.felt.internal") == [Lab.outsideAddress], "at the next boot")
    }

    @Test func `after ten minutes a name passes on, the warning ends, and the disk stays idle`() async throws {
        let services = try await NamedServices(in: Lab.cluster(nodes: 2))
        let (client, other) = (services.client, services.lab.nodes[1])
        func written() throws -> String {
            try Command.mustRun(["stat", "-c", "%y", "\(client.stateFolder)/names"]).output
        }
        try other.publish("db")
        try await services.expect("db", reaches: "n2")
        try await Task.sleep(for: .seconds(5))
        let first = try written()
        try client.publish("db")
        try await services.expect("db", reaches: "unknown")
        try await Task.sleep(for: .seconds(5))
        other.withdrawNames()
        try await Task.sleep(for: .seconds(540))
        #expect(try services.reached("db") == ["unknown"])
        #expect(try written() == first)
        try await Task.sleep(for: .seconds(65))
        #expect(try services.reached("db") == ["n1"])
        #expect(try written() != first)
        try await other.expectProblems([], on: client)
    }
}
