import LeaseLedger
import LeaseStore
import POSIX
import Testing

@testable import Agent
@testable import Keys
@testable import Node
@testable import Settings
@testable import feltd

/// How `feltd up` protects a cluster's keys.
@Suite final class StoredKeysTests {
    private let scratch: Scratch
    private let key = ClusterKey()
    private var folder: String { scratch.path }

    init() throws {
        scratch = try Scratch()
        _ = try LeaseStore(stateDirectory: scratch.path)
    }

    private func ring(of cluster: UInt64) -> KeyRingFile {
        KeyRingFile(clusterID: cluster, state: KeyRingState(KeyRing(sealing: key)))
    }

    private var keyFiles: [String] { Files.entries(of: folder).filter { $0.hasPrefix("keys") }.sorted() }

    @Test(arguments: [nil, 1, 7] as [UInt64?])
    func `a failed join removes only a ring that it has created`(previous: UInt64?) throws {
        if let previous { try KeysFile.write(ring(of: previous).encoded, in: folder) }
        let cleanup = KeyRingCleanup(stateDirectory: folder)
        try KeysFile.write(ring(of: 7).encoded, in: folder)
        cleanup.run()
        #expect(keyFiles == (previous == 7 ? ["keys", "keys.copy"] : []))
    }

    @Test func `a ring that a member has confirmed stays`() throws {
        let cleanup = KeyRingCleanup(stateDirectory: folder)
        try KeysFile.write(ring(of: 7).encoded, in: folder)
        let settings = try NetworkSettingsRequest().resolved()
        try LeaseStore(stateDirectory: folder).saveSettings(clusterID: 7, settings, agreed: true)
        cleanup.run()
        #expect(keyFiles == ["keys", "keys.copy"])
    }

    @Test func `only a start without a way to join would create a cluster with unconfirmed keys`() throws {
        try KeysFile.write(ring(of: 7).encoded, in: folder)
        var configuration = try FeltdConfiguration(flags: [.stateDir: [folder]], environment: [:], hostName: nil)
        #expect(Preflight(configuration).unconfirmedKeys == "\(folder)/keys")
        configuration.discovers = true
        #expect(Preflight(configuration).unconfirmedKeys == nil)
    }

    @Test func `a key file is used without keys, or if it has changed before the first peer`() {
        let file = KeyFile.Contents(keys: KeyRing(sealing: key), clusterID: 7)
        let same = KeyRingFile.digest(of: file.keys)
        #expect(file.isUsed(after: nil, hasHadPeer: true, tokenCluster: nil))
        #expect(file.isUsed(after: KeyRingFile.noFile, hasHadPeer: false, tokenCluster: nil))
        #expect(!file.isUsed(after: KeyRingFile.noFile, hasHadPeer: true, tokenCluster: nil))
        #expect(!file.isUsed(after: same, hasHadPeer: false, tokenCluster: nil))
        #expect(file.isUsed(after: same, in: 8, hasHadPeer: false, tokenCluster: nil))
        #expect(!file.isUsed(after: same, in: 7, hasHadPeer: false, tokenCluster: nil))
        #expect(!file.isUsed(after: same, in: 8, hasHadPeer: true, tokenCluster: nil))
        #expect(file.isUsed(after: nil, hasHadPeer: false, tokenCluster: 7))
        #expect(!file.isUsed(after: nil, hasHadPeer: false, tokenCluster: 8))
    }

    @Test func `a key file that follows a rotation gives a lone machine no other cluster`() throws {
        let new = ClusterKey()
        var ring = KeyRingState(KeyRing(sealing: key))
        try ring.add(new)
        try ring.use(new.id)
        func follows(_ key: ClusterKey, naming cluster: UInt64?) -> Bool {
            KeyFile.Contents(keys: KeyRing(sealing: key), clusterID: cluster).followsRotation(of: ring, in: 7)
        }
        #expect(follows(new, naming: nil))
        #expect(follows(new, naming: 7))
        #expect(!follows(new, naming: 8))
        #expect(!follows(ClusterKey(), naming: nil))
    }

    @Test func `a missing key file stops only a machine without keys`() throws {
        let settings = try NetworkSettingsRequest().resolved()
        try LeaseStore(stateDirectory: folder).saveSettings(clusterID: 7, settings, agreed: true)
        let flags: [Setting: [String]] = [.stateDir: [folder], .keyFile: ["\(folder)/file"]]
        let configuration = try FeltdConfiguration(flags: flags, environment: [:], hostName: nil)
        #expect(Preflight(configuration).objection?.description.contains("--key-file") == true)
        try KeysFile.write(ring(of: 7).encoded, in: folder)
        #expect(Preflight(configuration).objection?.description.contains("--key-file") != true)
        #expect(Preflight(configuration).keyFileProblem != nil)
    }
}
