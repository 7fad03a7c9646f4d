import ControlAPI
import Testing

@testable import Agent
@testable import Keys
@testable import Node

@Suite struct KeyRotationCheckTests {
    /// n1 seals with the new key. n2 has it, n3 does not.
    private func ring(_ old: KeyID, _ new: KeyID) -> KeyRingInfo {
        let keys = [("n1", [new, old]), ("n2", [old, new]), ("n3", [old])].map { name, ids in
            KeyRingInfo.Node(
                node: name, nodeID: NodeIdentifier(rawValue: name), liveness: .alive, keys: ids.map { "\($0)" })
        }
        return KeyRingInfo(
            cluster: "1", sealing: "\(new)",
            keys: [
                .init(id: "\(new)", seals: true, holders: 2, missing: ["n3"]),
                .init(id: "\(old)", seals: false, holders: 3, missing: []),
            ], nodes: keys)
    }

    @Test func `a key seals when all live nodes have it, and the old one goes when none seals with it`() throws {
        let (old, new) = (ClusterKey().id, ClusterKey().id)
        let sealing = #expect(throws: ControlError.self) { try ring(old, new).checkSealing(with: new) }
        #expect(sealing?.message.hasPrefix("n3 cannot use key \(new)") == true)
        try ring(old, new).checkSealing(with: old)
        let removal = #expect(throws: ControlError.self) { try ring(old, new).checkRemoval(of: old) }
        #expect(removal?.message.contains("n2, n3; wait") == true)
    }
}
