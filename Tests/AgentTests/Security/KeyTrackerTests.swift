import Addressing
import LeaseLedger
import Testing

@testable import Agent
@testable import Keys
@testable import Node

/// How key rings spread, on virtual time and without a network or a disk.
@Suite struct KeyTrackerTests {
    /// Nodes that receive each other's messages. Each has its ring on a disk of its own.
    private struct Cluster {
        var trackers: [KeyTracker]
        var now = Instant(nanoseconds: 1 << 40)
        var failingDisks: Set<Int> = []
        var timeout = Duration.zero
        private(set) var passed = 0

        init(nodes: Int, ring: KeyRing) {
            let file = KeyRingFile(clusterID: 1, state: KeyRingState(ring))
            trackers = (0..<nodes).map { KeyTracker(file: file, randomSeed: UInt64($0)) }
        }

        func peer(_ index: Int) -> KeyTracker.Peer {
            let address = AnyIPAddress.v4(IPv4Address(bits: UInt32(index)))
            return KeyTracker.Peer(
                nodeID: NodeID(bits: UInt128(index + 1)),
                endpoint: Endpoint(address: address, port: 1),
                security: NodeSecurity(agreementKey: [], keyIDs: trackers[index].state?.ids.map(\.bits) ?? []),
                timeout: timeout)
        }

        private func others(than index: Int) -> [KeyTracker.Peer] {
            trackers.indices.filter { $0 != index }.map(peer)
        }

        mutating func change(_ index: Int, _ body: (inout KeyRingState) throws -> Void) throws {
            let ring = try #require(try trackers[index].change { try body(&$0.state) })
            try give(.saved(ring), to: index)
        }

        mutating func give(_ input: KeyTracker.Input, to index: Int) throws {
            for effect in trackers[index].handle(input, at: now) {
                switch effect {
                case .save(let ring): try give(failingDisks.contains(index) ? .saveFailed : .saved(ring), to: index)
                case .use:
                    for other in trackers.indices where other != index {
                        try give(.peersChanged([peer(index)]), to: other)
                    }
                case .pass(let ring, let peer, let key):
                    passed += 1
                    let other = Int(peer.endpoint.address.v4?.bits ?? 0)
                    #expect(trackers[other].state?.ids.contains(key) == true, "the peer can open it")
                    try give(.received(ring, from: self.peer(index).nodeID), to: other)
                case .notify: break
                }
            }
        }

        /// Ticks each tracker at its deadlines.
        mutating func run(for span: Duration) throws {
            let end = now + span
            while let next = trackers.compactMap(\.nextDeadline).min(), next <= end {
                now = max(now, next)
                for index in trackers.indices where trackers[index].nextDeadline.map({ $0 <= now }) == true {
                    try give(.tick(live: others(than: index)), to: index)
                }
            }
            now = end
        }

        var rings: Set<[KeyID]> { Set(trackers.map { $0.state?.ids ?? [] }) }
    }

    @Test func `a member that is down gets the ring under its own key, rarely, and only while that key exists`() throws
    {
        let (old, new) = (ClusterKey(), ClusterKey())
        var cluster = Cluster(nodes: 2, ring: KeyRing(sealing: old))
        var down = cluster.peer(1)
        func keysOfReminders(within span: Duration) -> [KeyID] {
            let end = cluster.now + span
            var keys: [KeyID] = []
            while let next = cluster.trackers[0].nextDeadline, next <= end {
                let effects = cluster.trackers[0].handle(.tick(live: [], down: [down]), at: next)
                for case .pass(_, down, let key) in effects { keys.append(key) }
            }
            cluster.now = end
            return keys
        }
        try cluster.change(0) { try $0.add(new) }
        #expect(keysOfReminders(within: .seconds(600)) == [], "it can still read this node's datagrams")
        try cluster.change(0) { try $0.use(new.id) }
        #expect(keysOfReminders(within: .seconds(5)) == [old.id])
        _ = keysOfReminders(within: .seconds(600))
        #expect(keysOfReminders(within: .seconds(600)).count == 10)

        down.link = .metered
        #expect(keysOfReminders(within: .seconds(600)) == [])
        down.link = .ordinary
        try cluster.give(.peersChanged([down]), to: 0)
        #expect(keysOfReminders(within: .seconds(5)) == [old.id])
        try cluster.change(0) { try $0.remove(old.id) }
        #expect(keysOfReminders(within: .seconds(600)) == [])
        #expect(cluster.trackers[0].nextDeadline == nil)
    }

    @Test func `a machine that joins after a rotation gets the ring's history`() throws {
        let (old, new) = (ClusterKey(), ClusterKey())
        var cluster = Cluster(nodes: 2, ring: KeyRing(sealing: old))
        try cluster.give(.welcomed(cluster.peer(1)), to: 0)
        #expect(cluster.passed == 0, "a ring that has never changed is not sent")
        try cluster.change(0) {
            try $0.add(new)
            try $0.use(new.id)
            try $0.remove(old.id)
        }
        let fromToken = KeyRingFile(clusterID: 1, state: KeyRingState(KeyRing(sealing: new)))
        cluster.trackers[1] = KeyTracker(file: fromToken, randomSeed: 1)
        try cluster.give(.welcomed(cluster.peer(1)), to: 0)
        #expect(cluster.trackers[1].state == cluster.trackers[0].state)
    }

    @Test(arguments: [(0, 6), (5, 2)])
    func `a slow peer is sent the ring again only after its time-out`(seconds: Int, sent: Int) throws {
        var cluster = Cluster(nodes: 2, ring: KeyRing(sealing: ClusterKey()))
        cluster.timeout = .seconds(seconds)
        cluster.failingDisks = [1]
        try cluster.change(0) { try $0.add(ClusterKey()) }
        try cluster.run(for: .seconds(4))
        #expect(cluster.passed == sent, "each of the two sends its ring")
    }

    @Test(arguments: [2, 5, 100]) func `a change reaches every node at once, and then no more messages are sent`(
        nodes: Int
    ) throws {
        let (old, new) = (ClusterKey(), ClusterKey())
        var cluster = Cluster(nodes: nodes, ring: KeyRing(sealing: old))
        try cluster.change(0) { try $0.add(new) }
        try cluster.run(for: .milliseconds(200))
        #expect(cluster.rings == [[old.id, new.id]])
        try cluster.change(nodes - 1) { try $0.use(new.id) }
        try cluster.run(for: .milliseconds(200))
        try cluster.change(nodes / 2) { try $0.remove(old.id) }
        try cluster.run(for: .seconds(60))
        #expect(cluster.rings == [[new.id]])
        #expect(cluster.trackers.allSatisfy { $0.nextDeadline == nil })
    }

    @Test func `a ring is used once it is on disk, and a failed write is retried`() throws {
        let (old, new) = (ClusterKey(), ClusterKey())
        var cluster = Cluster(nodes: 2, ring: KeyRing(sealing: old))
        cluster.failingDisks = [1]
        try cluster.change(0) { try $0.add(new) }
        try cluster.run(for: .seconds(30))
        #expect(cluster.trackers[1].state?.ids == [old.id])
        cluster.failingDisks = []
        try cluster.run(for: .seconds(3))
        #expect(cluster.rings == [[old.id, new.id]])
    }

    @Test func `an operator's change that could not be saved does not take effect later`() throws {
        let (old, new) = (ClusterKey(), ClusterKey())
        var cluster = Cluster(nodes: 2, ring: KeyRing(sealing: old))
        let changed = try #require(try cluster.trackers[0].change { try $0.state.add(new) })
        try cluster.give(.saveFailed, to: 0)
        cluster.trackers[0].undo(changed)
        try cluster.run(for: .seconds(60))
        #expect(cluster.rings == [[old.id]])
    }

    @Test func `a node that is banned between two batches does not get the ring`() throws {
        let (old, new) = (ClusterKey(), ClusterKey())
        var cluster = Cluster(nodes: 100, ring: KeyRing(sealing: old))
        let changed = try #require(try cluster.trackers[0].change { try $0.state.add(new) })
        _ = cluster.trackers[0].handle(.saved(changed), at: cluster.now)
        var (live, recipients) = ((1..<100).map(cluster.peer), Set<NodeID>())
        for _ in 0..<10 {
            cluster.now = cluster.now + .milliseconds(20)
            let effects = cluster.trackers[0].handle(.tick(live: live), at: cluster.now)
            let sent = effects.compactMap { if case .pass(_, let peer, _) = $0 { peer.nodeID } else { nil } }
            #expect(sent.allSatisfy { nodeID in live.contains { $0.nodeID == nodeID } })
            recipients.formUnion(sent)
            // All that have not got it are banned after the first batch.
            live.removeAll { !recipients.contains($0.nodeID) }
        }
        #expect(recipients.count == 32)
    }

    @Test func `a node that was away gets the ring under the key that it still has, but not for each datagram`() throws
    {
        let (old, new) = (ClusterKey(), ClusterKey())
        var cluster = Cluster(nodes: 1, ring: KeyRing(sealing: old))
        try cluster.change(0) { ring in
            try ring.add(new)
            try ring.use(new.id)
        }
        try cluster.run(for: .seconds(1))
        var peer = cluster.peer(0)
        peer.security.keyIDs = [old.id.bits]
        func answers() -> [KeyID] {
            cluster.trackers[0].handle(.heard(peer, key: old.id), at: cluster.now).compactMap {
                if case .pass(_, _, let key) = $0 { key } else { nil }
            }
        }
        #expect(answers() == [old.id])
        #expect(answers().isEmpty)
        cluster.now = cluster.now + .seconds(1)
        #expect(answers() == [old.id])
    }

    @Test func `under a key that is being retired only known nodes are heard`() throws {
        let (old, new) = (ClusterKey(), ClusterKey())
        var cluster = Cluster(nodes: 1, ring: KeyRing(sealing: old))
        var admitted = cluster.trackers[0].admits(old.id, isKnown: false)
        #expect(admitted, "it is the cluster's key")
        try cluster.change(0) { ring in
            try ring.add(new)
            try ring.use(new.id)
        }
        admitted = cluster.trackers[0].admits(old.id, isKnown: false)
        #expect(!admitted)
        for (key, isKnown) in [(old.id, true), (new.id, false)] {
            admitted = cluster.trackers[0].admits(key, isKnown: isKnown)
            #expect(admitted)
        }
        #expect(cluster.trackers[0].outdatedUnknown == 1)
    }
}
