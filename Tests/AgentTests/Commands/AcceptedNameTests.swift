import ControlAPI
import Gossip
import LeaseLedger
import Names
import Testing

@testable import Agent
@testable import Node

@Suite struct AcceptedNameTests {
    private let cluster: OperatedCluster

    init() throws { cluster = try OperatedCluster.managed(["hq", "primary", "standby", "shop"]) }

    private func accept(_ indices: Int...) -> @Sendable (ClusterView) throws -> Decision<AccessResult> {
        let request = MachineList(nodes: indices.map { "\(cluster.id($0))" }, dryRun: nil)
        return { try AccessOperations(view: $0).acceptNames(request) }
    }

    private func disputed() throws -> [String] {
        DisputedNames(try #require(try cluster.view().gossip.ledger?.table)).labels.map(\.description).sorted()
    }

    @Test func `swapped names are disputed until the admin accepts both`() throws {
        try cluster.rename(1, to: "standby")
        #expect(try disputed() == [], "a machine that takes a name cannot silence its owner")
        try cluster.rename(2, to: "Primary")
        cluster.switchOff(2)
        #expect(try disputed() == ["primary", "standby"])
        #expect(try cluster.refusal(accept(1)).message.contains("would be listed as"))

        #expect(try cluster.run(accept(1, 2)).changed)
        #expect(try disputed() == [])
        #expect(try cluster.view().machine("primary") == cluster.id(2))
        #expect(try cluster.view().machine("standby") == cluster.id(1))
        #expect(try !cluster.run(accept(1, 2)).changed)
    }

    @Test func `a name that its machine has given up passes on only with the admin's consent`() throws {
        try cluster.rename(1, to: "spare")
        try cluster.rename(2, to: "primary")
        #expect(try cluster.roster().machines[cluster.id(2)]?.name == "standby")
        #expect(try cluster.refusal(on: 3, accept(2)).message.contains("admin"))
        try cluster.run(accept(2))
        #expect(try cluster.view().machine("primary") == cluster.id(2))
    }

    @Test func `a machine keeps its listed name when a namesake is renamed while the admin is off`() throws {
        let namesake = try cluster.join("shop", with: cluster.invite())
        try #require(try cluster.roster().machines[cluster.id(namesake)]?.name == "shop")
        cluster.switchOff(0)
        try cluster.rename(namesake, to: "shop2")
        #expect(DisputedNames(try #require(try cluster.view(3).gossip.ledger?.table)).labels == [])
    }

    @Test func `a newcomer that hides a group in DNS gets a note`() throws {
        let request = MachineRequest(node: "primary", groups: ["live", "primary"], dryRun: nil)
        try cluster.run { try AccessOperations(view: $0).setGroups(request) }
        try cluster.join("live.example.org", with: cluster.invite())
        cluster.readings.names = NamesStatus(suffix: "felt.internal", port: 8453)
        let view = try cluster.view()
        let notes = view.gossip.ledger?.table.all.compactMap { view.dnsNote(on: $0.record) }
        #expect(notes?.count == 1)
        #expect(notes?.first?.contains("NAME.live.felt.internal leads to its containers") == true)
    }

    @Test(arguments: ["live", "live.example.org"])
    func `no machine takes a group's names by renaming itself`(name: String) throws {
        let request = MachineRequest(node: "primary", groups: ["live"], dryRun: nil)
        try cluster.run { try AccessOperations(view: $0).setGroups(request) }
        try cluster.rename(3, to: name)
        #expect(try cluster.roster().machines[cluster.id(3)]?.name == "shop")
        #expect(try RosterNames(cluster.roster()).isTaken(name, for: cluster.id(3)))
        #expect(try cluster.refusal(accept(3)).message.contains("allow rules"))
    }
}
