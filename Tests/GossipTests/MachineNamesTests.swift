import Addressing
import Gossip
import LeaseLedger
import Names
import Testing

@Suite struct MachineNamesTests {
    private func lines(_ machines: [(name: String, isLive: Bool)], taken: String = "") -> [String] {
        var names = MachineNames()
        for (place, machine) in zip(UInt32(1)..., machines) {
            names.add(
                Installation(name: machine.name, isLive: machine.isLive, lastHeard: ClusterTime(seconds: place)),
                at: IPv4Address(bits: 0x0AF4_0000 | place << 8))
        }
        let files = names.hosts(suffix: "felt.internal") { "\($0)" == taken }
        return files.values.flatMap { $0.split(separator: "\n").map(String.init) }.sorted()
    }

    @Test func `a name is one label, and nothing else gets into the file`() {
        let found = lines([("Shop2.example.org", true), ("a b#c", false), ("läden", true), ("db", true)], taken: "db")
        #expect(found == ["10.244.1.0 shop2.felt.internal", "10.244.2.0 a-b-c.felt.internal"])
    }

    @Test func `a machine that was installed again takes over its name`() {
        #expect(lines([("shop", true), ("shop", false)]) == ["10.244.1.0 shop.felt.internal"])
        #expect(lines([("shop", false), ("shop", false)]) == ["10.244.2.0 shop.felt.internal"])
    }
}
