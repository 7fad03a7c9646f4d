import Addressing
import Glibc
import LeaseLedger
import POSIX
import Testing

@testable import LeaseStore

@Suite struct StoreRoundTripTests {
    private let directory: TemporaryDirectory

    init() throws { directory = try TemporaryDirectory() }

    @Test func `a new store is empty, and only its owner can use its directory and files`() throws {
        let state = directory.path + "/var/lib/felt"
        let store = try LeaseStore(stateDirectory: state)
        #expect(store.opening == .created)
        #expect(try store.load() == StoredState())
        for (path, mode) in [(state, 0o700), (store.path, 0o600), (store.path + ".lock", 0o600)] as [(String, UInt32)] {
            #expect(try Descriptor(opening: path, flags: 0).status().st_mode & 0o777 == mode, "\(path)")
        }
    }

    @Test func `everything that is stored is read back, by the same process and the next`() throws {
        var expected = StoredState()
        expected.clusterID = 0x0102_0304_0506_0708
        expected.settings = try Sample.settings()
        expected.settingsAgreed = true
        expected.own = try Sample.own(sequence: 64)
        expected.peers = try (2..<300).map { try Sample.peer($0, unreachable: $0 % 2 == 0 ? UInt32($0) : nil) }
        expected.revocations = (1..<9).map {
            StoredRevocation(Revocation(nodeID: NodeID(bits: 3), claimEpoch: $0), encoded: [1, 2, UInt8($0)])
        }
        expected.flannelLeases = [
            FlannelLease(subnet: try IPv4Block(parsing: "10.244.4.0/24"), publicIP: IPv4Address(bits: 0xC0A8_3203)),
            FlannelLease(
                subnet: try IPv4Block(parsing: "10.244.78.0/24"), publicIP: IPv4Address(bits: 0xC0A8_3202),
                vtepMAC: MACAddress(locallyAdministered: 7)),
        ]
        expected.keys = [[UInt8](repeating: 1, count: 32), [UInt8](repeating: 0, count: 32)]
        do {
            let store = try LeaseStore(stateDirectory: directory.path)
            try store.saveSettings(clusterID: expected.clusterID, expected.settings, agreed: true)
            try store.commitOwn(try #require(expected.own))
            try store.writePeers(upserts: expected.peers + [try Sample.peer(1_000)])
            try store.writePeers(upserts: [], removals: [NodeID(bits: 1_000)])
            try store.writeRevocations(additions: expected.revocations)
            try store.saveFlannelLeases(expected.flannelLeases.reversed())
            try store.saveKeys([[UInt8](repeating: 9, count: 32)])
            try store.saveKeys(expected.keys)
            #expect(try store.load() == expected)
            #expect(store.writes == 8)
        }
        let store = try LeaseStore(stateDirectory: directory.path)
        #expect(store.opening == .existing)
        #expect(try store.load() == expected)
        #expect(store.writes == 0)
    }

    @Test func `the node's own state may consist of an identity alone`() throws {
        let store = try LeaseStore(stateDirectory: directory.path)
        let own = OwnState(nodeID: NodeID(bits: .max))
        try store.commitOwn(try Sample.own(sequence: 3))
        try store.commitOwn(own)
        #expect(try store.load().own == own)
    }

    @Test func `a commit without changes writes nothing`() throws {
        let own = try Sample.own(sequence: 1)
        do {
            let store = try LeaseStore(stateDirectory: directory.path)
            for _ in 0..<5 {
                try store.commitOwn(own)
                try store.saveSettings(clusterID: 1, try Sample.settings(), agreed: false)
                try store.writePeers(upserts: [])
                try store.writeRevocations(additions: [])
                try store.append(events: [])
            }
            #expect(store.writes == 2)
        }
        let store = try LeaseStore(stateDirectory: directory.path)
        _ = try store.load()
        let before = try contents(store.path)
        try store.commitOwn(own)
        try store.saveSettings(clusterID: 1, try Sample.settings(), agreed: false)
        #expect(store.writes == 0)
        #expect(Files.size(of: store.path + "-wal") ?? 0 == 0)
        #expect(try contents(store.path) == before)
    }

    @Test func `the journal keeps the newest thousand events in order`() throws {
        let store = try LeaseStore(stateDirectory: directory.path)
        for batch in 0..<25 as Range<UInt64> {
            try store.append(
                events: (0..<50 as Range<UInt64>).map {
                    JournalEvent(kind: "claimed", json: #"{"n":\#(batch * 50 + $0)}"#, bootSeconds: batch)
                })
        }
        let entries = try store.events()
        #expect(entries.count == 1_000)
        #expect(entries.first?.event.json == #"{"n":250}"#)
        #expect(entries.last?.event.json == #"{"n":1249}"#)
        #expect(entries.map(\.number) == Array(251...1250))
        #expect(Set(entries.map(\.bootID)) == [currentBootID()])
        #expect(try store.events(newest: 3).map(\.number) == [1248, 1249, 1250])
    }

    @Test(arguments: ["memberUnreachable", "memberLeft", "memberAlive", "pathLost", "pathRegained"])
    func `outages do not displace the history of the leases`(kind: String) throws {
        let store = try LeaseStore(stateDirectory: directory.path)
        try store.append(events: Array(repeating: JournalEvent(kind: "moved", json: "{}", bootSeconds: 1), count: 500))
        for _ in 0..<3 {
            try store.append(events: Array(repeating: JournalEvent(kind: kind, json: "{}", bootSeconds: 2), count: 600))
        }
        let entries = try store.events()
        #expect(entries.count { $0.event.kind == "moved" } == 500)
        #expect(entries.last?.number == 2_300)
    }

    @Test func `of an event that is too long only the size is kept`() throws {
        let store = try LeaseStore(stateDirectory: directory.path)
        try store.append(events: [JournalEvent(kind: "x", json: String(repeating: "a", count: 5_000), bootSeconds: 1)])
        #expect(try store.events().first?.event.json == #"{"omittedBytes":5000}"#)
    }

    @Test func `a backup contains everything except the keys, and overwrites no file`() throws {
        let store = try LeaseStore(stateDirectory: directory.path)
        let key = (0..<32).map { UInt8($0 * 3 + 40) }
        try store.saveKeys([key])
        try store.commitOwn(try Sample.own(sequence: 5))
        try store.writePeers(upserts: try (2..<50).map { try Sample.peer($0) })
        try store.append(events: [JournalEvent(kind: "claimed", json: "{}", bootSeconds: 4)])
        let restored = try TemporaryDirectory()
        let target = restored.path + "/felt.db"
        let reader = LeaseStoreReader(stateDirectory: directory.path)
        try reader.backup(to: target)
        let bytes = try contents(target)
        let hasKey = bytes.indices.contains { bytes[$0...].starts(with: key) }
        #expect(!hasKey)
        #expect(Files.entries(of: restored.path) == ["felt.db"])
        #expect(#expect(throws: StoreError.self) { try reader.backup(to: target) }?.kind == .exists)
        let copy = try LeaseStore(stateDirectory: restored.path)
        var expected = try store.load()
        expected.keys = []
        #expect(copy.opening == .existing)
        #expect(try copy.load() == expected)
        let (left, right) = (try copy.events(), try store.events())
        #expect(left == right)
    }

    @Test func `the check finds no problem in an intact database`() throws {
        let store = try LeaseStore(stateDirectory: directory.path)
        try store.commitOwn(try Sample.own(sequence: 5))
        #expect(try LeaseStoreReader(stateDirectory: directory.path).check() == [])
    }
}
