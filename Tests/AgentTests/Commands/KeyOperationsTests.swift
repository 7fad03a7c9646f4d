import ControlAPI
import LeaseLedger
import Testing

@testable import Agent
@testable import Keys
@testable import Node

@Suite struct KeyOperationsTests {
    private let first = ClusterKey()
    private let second = ClusterKey()

    private func openCluster() throws -> OperatedCluster {
        let cluster = try OperatedCluster(["hq", "shop1"])
        cluster.keyRing = KeyRingFile(clusterID: 1, state: KeyRingState(KeyRing(sealing: first)))
        return cluster
    }

    @Test func `a new key is shown once, and seals only when every live machine has it`() throws {
        let cluster = try openCluster()
        let added = try cluster.run { try KeyOperations(view: $0).add(KeyAddition(), generated: second) }
        #expect(added.key == second.base64)
        let refusal = try cluster.refusal { try KeyOperations(view: $0).use(KeyChoice(id: added.id)) }
        #expect(refusal.message.hasPrefix("shop1 cannot use key"))
        let ring = try cluster.run { try KeyOperations(view: $0).use(KeyChoice(id: added.id, force: true)) }
        #expect(ring.sealing == added.id)
    }

    @Test(arguments: [true, false])
    func `neither the sealing key nor an unknown one is removed, and a dry run says so`(dryRun: Bool) throws {
        let cluster = try openCluster()
        for (key, code) in [(first, ControlError.Code.conflict), (second, .notFound)] {
            var choice = KeyChoice(id: "\(key.id)", force: true)
            choice.dryRun = dryRun
            let refusal = try cluster.refusal { [choice] in try KeyOperations(view: $0).remove(choice) }
            #expect(refusal.code == code)
        }
    }

    @Test func `a managed cluster's key is neither shown nor taken from the operator`() throws {
        let cluster = try OperatedCluster.managed(["hq", "shop1"])
        let given = KeyAddition(key: first.base64)
        #expect(try cluster.refusal { try KeyOperations(view: $0).add(given, generated: second) }.code == .conflict)
        let added = try cluster.run { try KeyOperations(view: $0).add(KeyAddition(), generated: second) }
        #expect(added.key == nil)
        #expect(try cluster.view(1).keysInUse?.ids.contains(second.id) == true)
    }

    @Test func `no machine bans itself`() throws {
        let request = LeaseRequest(node: "hq")
        let refusal = try openCluster().refusal { try KeyOperations(view: $0).ban(request, generated: second) }
        #expect(refusal.code == .conflict)
    }

    @Test func `an exported key file has the cluster's identity and only the key in use`() throws {
        let cluster = try openCluster()
        try cluster.keyRing?.state.add(second)
        let file = try KeyOperations(view: cluster.view()).export()
        #expect(file.text == "# cluster 0000000000000001\n\(first.base64)\n")
    }

    @Test func `a managed cluster exports no key file`() throws {
        let view = try OperatedCluster.managed(["hq", "shop1"]).view()
        #expect(throws: ControlError.self) { try KeyOperations(view: view).export() }
    }
}
