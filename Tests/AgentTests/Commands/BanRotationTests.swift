import ControlAPI
import Gossip
import LeaseLedger
import Simulation
import Testing

@testable import Agent
@testable import Keys
@testable import Node

/// How `node ban` replaces the key of an open cluster.
@Suite struct BanRotationTests {
    private let first = ClusterKey()
    private let cluster: OperatedCluster

    init() throws {
        cluster = try OperatedCluster(["hq", "shop1", "shop2", "shop3"])
        cluster.keyRing = KeyRingFile(clusterID: 1, state: KeyRingState(KeyRing(sealing: first)))
        cluster.showKeys()
    }

    private var ring: KeyRingState { get throws { try #require(cluster.keyRing?.state) } }

    @discardableResult
    private func ban(_ name: String, on index: Int = 0, dryRun: Bool = false, key: ClusterKey = ClusterKey()) throws
        -> BanInfo
    {
        let request = LeaseRequest(node: name, dryRun: dryRun)
        return try cluster.run(on: index) { try KeyOperations(view: $0).ban(request, generated: key) }
    }

    @Test func `with all members on, only a new key is left, and a repeat on any member changes nothing`() throws {
        let new = ClusterKey()
        let info = try ban("shop3", key: new)
        #expect(info.rotation == .init(key: "\(new.id)", changed: true, finished: true, waitingFor: []))
        #expect(info.advice.contains("old tokens, key files and a Kubernetes Secret admit no new machine any more"))
        #expect(try ring.ids == [new.id])
        cluster.switchOff(2)
        for index in [0, 1] {
            let repeated = try ban("shop3", on: index)
            #expect(repeated.rotation == .init(key: "\(new.id)", changed: false, finished: true, waitingFor: []))
            #expect(!cluster.effects.contains { if case .changeKeys = $0 { true } else { false } })
        }
    }

    @Test func `the ban is stored and confirmed before the keys change`() throws {
        try ban("shop3")
        guard cluster.effects.count > 3, case .awaitStored(let node, _) = cluster.effects[1],
            case .confirmBan = cluster.effects[2], case .changeKeys = cluster.effects[3]
        else {
            Issue.record("the effects are \(cluster.effects)")
            return
        }
        #expect(node == cluster.id(0))
    }

    @Test func `a member that is off keeps its key, and its return is followed by one more key`() throws {
        cluster.switchOff(1)
        let (provisional, last) = (ClusterKey(), ClusterKey())
        let info = try ban("shop3", key: provisional)
        #expect(info.rotation == .init(key: "\(provisional.id)", changed: true, finished: false, waitingFor: ["shop1"]))
        #expect(info.advice.contains("leasectl access enable"))
        #expect(try ring.ids == [provisional.id, first.id])
        #expect(try ring.isOutdated(first.id))
        let before = try ring
        #expect(try ban("shop3", on: 2).rotation?.changed == false)
        #expect(try ring == before)
        cluster.start(1)
        #expect(try ban("shop3", key: last).rotation?.finished == true)
        #expect(try ring.ids == [last.id])
    }

    @Test func `a member that has only just lost power does not count as informed`() throws {
        cluster.simulation.kill(1, power: true)
        #expect(try ban("shop3").rotation?.waitingFor == ["shop1"])
        #expect(try ring.ids.contains(first.id))
    }

    @Test func `a member that is forgotten no longer holds up the rotation`() throws {
        cluster.switchOff(1)
        try ban("shop3")
        try cluster.run { try LeaseOperations(view: $0).forget(LeaseRequest(node: "shop1")) }
        #expect(try ban("shop3").rotation?.finished == true)
        #expect(try ring.ids.count == 1)
    }

    @Test(arguments: [false, true])
    func `a second ban replaces the key of the first, and repeating either changes nothing`(isOneOff: Bool) throws {
        if isOneOff { cluster.switchOff(1) }
        let second = ClusterKey()
        try ban("shop3")
        try ban("shop2", key: second)
        #expect(try ring.ids == [second.id] + (isOneOff ? [first.id] : []))
        let before = try ring
        try ban("shop3")
        try ban("shop2")
        #expect(try ring == before)
    }

    @Test(arguments: [false, true]) func `a full ring does not prevent the rotation`(isOneOff: Bool) throws {
        for _ in 1..<KeyRingState.maxKeys { try cluster.keyRing?.state.add(ClusterKey()) }
        cluster.showKeys()
        if isOneOff { cluster.switchOff(1) }
        let new = ClusterKey()
        try ban("shop3", key: new)
        let ring = try ring
        #expect(ring.sealingID == new.id)
        #expect(ring.ids.count == (isOneOff ? KeyRingState.maxKeys + 1 : 1))
        #expect(ring.ids.dropFirst().allSatisfy { ring.isOutdated($0) })
    }

    @Test(arguments: 0...2) func `a repeat finishes a ban that was interrupted after any step`(steps: Int) throws {
        let (stray, new) = (ClusterKey(), ClusterKey())
        cluster.simulation.give(.ledger(.ban(cluster.id(3))), to: 0)
        if steps > 0 { try cluster.keyRing?.state.add(stray) }
        if steps > 1 { cluster.keyRing?.state.supersedeAll(with: stray.id) }
        cluster.showKeys()
        let info = try ban("shop3", on: 1, key: new)
        #expect(info.alreadyBanned)
        #expect(info.rotation?.finished == true)
        #expect(try ring.ids == [new.id])
    }

    @Test func `a rotation that loses to another change of the keys removes nothing, and asks for a repeat`() throws {
        let (own, other) = (ClusterKey(), ClusterKey())
        cluster.afterKeyChange = { ring in
            guard ring.sealingID == own.id else { return }
            try ring.add(other)
            try ring.use(other.id)
        }
        let info = try ban("shop3", key: own)
        #expect(info.rotation == .init(key: "\(other.id)", changed: false, finished: false, waitingFor: []))
        #expect(info.advice.hasSuffix("repeat this command"))
        #expect(try ring.ids == [other.id, own.id, first.id])
    }

    @Test func `a dry run names the members that are off, and has no effect`() throws {
        cluster.switchOff(1)
        let info = try ban("shop3", dryRun: true)
        #expect(info.rotation == .init(key: nil, changed: true, finished: false, waitingFor: ["shop1"]))
        #expect(cluster.effects.isEmpty)
    }

    @Test func `a cluster without a key only bans`() throws {
        cluster.keyRing = nil
        let info = try ban("shop3")
        #expect(info.rotation == nil)
        #expect(info.advice.contains("can come back under a new identity"))
        #expect(try cluster.view().gossip.ledger?.table.isBanned(cluster.id(3)) == true)
    }

    @Test func `access can be enabled while a member is off, unless its key has been removed`() throws {
        cluster.switchOff(1)
        try ban("shop3")
        try cluster.view().checkEnabling()
        try cluster.keyRing?.state.remove(first.id)
        #expect(throws: ControlError.self) { try cluster.view().checkEnabling() }
    }
}
