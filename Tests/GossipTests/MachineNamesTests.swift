import Addressing
import Gossip
import LeaseLedger
import Names
import Testing

@Suite struct MachineNamesTests {
    private func names(_ machines: [(name: String, isLive: Bool)]) -> MachineNames {
        var names = MachineNames()
        for (place, machine) in zip(UInt32(1)..., machines) {
            names.add(
                NodeID(bits: UInt128(place)),
                Installation(name: machine.name, isLive: machine.isLive, lastHeard: ClusterTime(seconds: place)),
                at: IPv4Address(bits: 0x0AF4_0000 | place << 8))
        }
        return names
    }

    private func lines(_ machines: [(name: String, isLive: Bool)], taken: String = "") -> [String] {
        let files = names(machines).hosts(suffix: "felt.internal") { "\($0)" == taken }
        return files.values.flatMap { $0.split(separator: "\n").map(String.init) }.sorted()
    }

    @Test func `a name is one label, and nothing else gets into the file`() {
        let found = lines([("Shop2.example.org", true), ("a b#c", false), ("läden", true), ("db", true)], taken: "db")
        #expect(found == ["10.244.1.0 shop2.felt.internal", "10.244.2.0 a-b-c.felt.internal"])
    }

    @Test func `a name is reported only if it leads to one machine`() {
        let machines = [
            ("Shop", true), ("Shop", false), ("hq.a", true), ("hq.b", false), ("db", true), ("läden", true),
        ]
        let found = names(machines).uniqueNames(suffix: "felt-x.internal") { "\($0)" == "db" }
        #expect(found.map { "\($0.key) \($0.value)" } == ["10.244.1.0 shop.felt-x.internal"])
    }

    @Test func `a machine that was installed again takes over its name`() {
        #expect(lines([("shop", true), ("shop", false)]) == ["10.244.1.0 shop.felt.internal"])
        #expect(lines([("shop", false), ("shop", false)]) == ["10.244.2.0 shop.felt.internal"])
    }
}
