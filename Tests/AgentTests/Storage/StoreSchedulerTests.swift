import Addressing
import ControlAPI
import LeaseLedger
import LeaseStore
import Testing

@testable import Agent
@testable import Node

/// What is written to the store, and when, tested without a disk.
@Suite struct StoreSchedulerTests {
    /// A scheduler on virtual time, and a disk that works or fails.
    private struct Bench {
        var scheduler: StoreScheduler
        var now = Instant(nanoseconds: 1 << 40)
        var problem: String?
        private(set) var own: [OwnState] = []
        private(set) var batches: [StoreScheduler.Batch] = []
        private(set) var committed: [UInt64] = []
        private(set) var messages: [String] = []

        init(mayPublish: Bool = true, revocations: Set<Revocation> = [], hasPeers: Bool = true) {
            scheduler = StoreScheduler(
                own: OwnState(nodeID: NodeID(bits: 1)), revocations: revocations, hasPeers: hasPeers)
            if mayPublish { give(.mayPublish) }
        }

        mutating func give(_ input: StoreScheduler.Input) {
            for effect in scheduler.handle(input, at: now) {
                switch effect {
                case .writeOwn(let state):
                    own.append(state)
                    if let problem { give(.ownNotWritten(problem: problem)) } else { give(.ownWritten(state)) }
                case .write(let batch):
                    batches.append(batch)
                    if let problem {
                        give(.notWritten(batch, problem: problem))
                    } else {
                        give(.written(batch, absent: batch.peers, provesDisk: true))
                    }
                case .committed(let version): committed.append(version.sequence)
                case .fails(let problem): messages.append(problem)
                case .recovered: messages.append("recovered")
                }
            }
        }

        mutating func commit(_ sequence: UInt64) throws {
            let record = try StoreSample.record(1, sequence: sequence)
            give(
                .commit(
                    OwnCommit(record: record, reserved: 1_000, hint: nil), tenureSeconds: 0, time: .zero))
        }

        /// Lets time pass and ticks at each deadline.
        mutating func run(for span: Duration) {
            let end = now + span
            while let next = scheduler.nextDeadline, next <= end {
                now = max(now, next)
                give(.tick)
            }
            now = end
        }
    }

    private static func event(_ number: Int) -> JournalEvent {
        JournalEvent(kind: "claimed", json: "\(number)", bootSeconds: UInt64(number))
    }

    @Test func `a machine's first peer is written at once, and later ones in batches`() {
        var bench = Bench(hasPeers: false)
        bench.give(.peersChanged([NodeID(bits: 2)]))
        bench.give(.peersChanged([NodeID(bits: 3)]))
        #expect(bench.batches.map(\.peers) == [[NodeID(bits: 2)]])
    }

    @Test func `a flapping peer gets six entries an hour and then its last state, and hides no other outage`() {
        var bench = Bench()
        let (flapping, other) = (NodeID(bits: 2), NodeID(bits: 3))
        bench.give(.audit(absent: [], time: .zero))
        // A new member has had no outage.
        bench.give(.liveness(Self.event(0), peer: flapping, isDown: false))
        for change in 1...101 {
            bench.give(.liveness(Self.event(change), peer: flapping, isDown: change % 2 == 1))
            bench.run(for: .seconds(30))
        }
        bench.give(.liveness(Self.event(200), peer: other, isDown: true))
        bench.run(for: .seconds(600))
        #expect(bench.batches.count == 7)
        bench.give(.audit(absent: [flapping, other], time: .zero))
        bench.give(.liveness(Self.event(300), peer: flapping, isDown: false))
        bench.run(for: .seconds(2))
        #expect(bench.batches.flatMap(\.events).map(\.bootSeconds) == [1, 2, 3, 4, 5, 6, 200, 101, 300])
    }

    @Test(arguments: [3, 4, 50], [false, true])
    func `an outage is written at once, however often the peer has restarted`(restarts: Int, wasDown: Bool) {
        let peer = NodeID(bits: 2)
        var log = OutageLog(down: wasDown ? [peer] : [])
        var written: [EventKind] = []
        var kinds: [EventKind] = [.memberAlive]
        for _ in 0..<restarts { kinds += [.memberLeft, .memberAlive] }
        kinds.append(.memberUnreachable)
        for kind in kinds {
            let event = JournalEvent(kind: kind.rawValue, json: "{}", bootSeconds: 0)
            if log.admit(event, of: peer, isDown: kind != .memberAlive) { written.append(kind) }
        }
        #expect(written.suffix(2) == [.memberAlive, .memberUnreachable])
        #expect(written.count { $0 == .memberLeft } == 3)
    }

    private static func revocation(of node: UInt64) -> SignedRevocation {
        SignedRevocation(
            Revocation(banning: NodeID(bits: UInt128(node))), issuerKey: Array(repeating: 0, count: 32),
            reason: .banned, sign: { _ in Array(repeating: 1, count: 64) })
    }

    @Test func `a record is published only once it is on the disk`() throws {
        var bench = Bench()
        bench.problem = "the disk is full"
        try bench.commit(5)
        bench.run(for: .seconds(60))
        #expect(bench.committed.isEmpty)
        // At 0, 1, 3 and 7 s, then every 4 s.
        #expect((14...18).contains(bench.own.count), "\(bench.own.count)")
        #expect(bench.messages == ["the disk is full"])
        try bench.commit(6)
        bench.problem = nil
        bench.run(for: .seconds(5))
        #expect(bench.committed == [6], "the later record replaces the first")
        #expect(bench.messages == ["the disk is full", "recovered"])
        #expect(bench.scheduler.problem == nil)
    }

    @Test func `nothing is published while another network on this machine may be in the way`() throws {
        var bench = Bench(mayPublish: false)
        try bench.commit(5)
        bench.run(for: .seconds(60))
        #expect(bench.own.isEmpty)
        bench.give(.mayPublish)
        #expect(bench.committed == [5])
    }

    @Test func `peers and events are written in batches, and none is lost on a disk that fails for a while`() {
        var bench = Bench()
        for number in 0..<100 {
            bench.give(.peersChanged([NodeID(bits: UInt128(number % 10 + 2))]))
            bench.give(.event(Self.event(number)))
            bench.run(for: .milliseconds(10))
        }
        #expect(bench.batches.isEmpty)
        bench.problem = "I/O error"
        bench.run(for: .seconds(10))
        bench.give(.event(Self.event(100)))
        bench.problem = nil
        bench.run(for: .seconds(10))
        let last = bench.batches.last
        #expect(last?.peers.count == 10)
        #expect(last?.events.map(\.json) == (0...100).map { "\($0)" })
        #expect(bench.messages == ["I/O error", "recovered"])
        let written = bench.batches.count
        bench.run(for: .seconds(600))
        #expect(bench.batches.count == written, "an idle node writes nothing")
    }

    @Test func `revocations are written at once, and superseded ones removed`() {
        let old = Self.revocation(of: 2)
        var bench = Bench(revocations: [old.revocation])
        bench.give(.event(Self.event(1)))
        bench.run(for: .seconds(3))
        #expect(bench.batches.last?.superseded.isEmpty == true, "before the ledger has read them")
        let new = Self.revocation(of: 3)
        bench.give(.revocationsChanged([new.revocation: new]))
        #expect(bench.batches.last?.revocations.map(\.revocation) == [new.revocation])
        #expect(bench.batches.last?.superseded == [old.revocation])
        bench.give(.event(Self.event(2)))
        bench.run(for: .seconds(3))
        #expect(bench.batches.last?.revocations.isEmpty == true && bench.batches.last?.superseded.isEmpty == true)
    }

    @Test func `absent peers are written once, and the cluster's time once an hour`() {
        var bench = Bench()
        for minute in 1...300 {
            bench.give(.audit(absent: [NodeID(bits: 7)], time: ClusterTime(seconds: UInt32(minute * 60))))
            bench.run(for: .seconds(60))
        }
        #expect(bench.batches.map(\.peers) == [[NodeID(bits: 7)]])
        #expect(bench.own.count == 5)
    }

    @Test func `files that fail in turns are reported once each, until the store has worked`() {
        var bench = Bench()
        bench.problem = "database"
        for _ in 0..<10 {
            bench.give(.failed(problem: "keys"))
            bench.run(for: .seconds(3))
        }
        bench.problem = nil
        bench.run(for: .seconds(3))
        bench.give(.failed(problem: "keys"))
        #expect(bench.messages == ["keys", "database", "recovered", "keys"])
    }
}
