import FoundationEssentials
import LeaseLedger
import LeaseStore
import POSIX
import Testing

@testable import Agent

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

    @Test func `a foreign key file would mix with the machine's keys if its first key was removed`() throws {
        var stored = ring(of: 7)
        _ = stored.state.follow(KeyRing(sealing: ClusterKey()))
        try KeysFile.write(stored.encoded, in: folder)
        let settings = try NetworkSettingsRequest().resolved()
        try LeaseStore(stateDirectory: folder).saveSettings(clusterID: 7, settings, agreed: true)
        for first in [key, ClusterKey()] {
            let lines = [first, ClusterKey()].map { Data($0.bytes).base64EncodedString() + "\n" }
            try Files.write(Array(lines.joined().utf8), to: "\(folder)/file")
            let flags: [Setting: [String]] = [.stateDir: [folder], .keyFile: ["\(folder)/file"]]
            let checks = Preflight(try FeltdConfiguration(flags: flags, environment: [:], hostName: nil))
            #expect(checks.hasForeignKeyFile)
            #expect(checks.mixesKeys == (first == key))
        }
    }

    @Test func `a key file is foreign only if it would replace all keys in use`() throws {
        var file = ring(of: 7)
        let new = ClusterKey()
        #expect(file.isForeign(KeyRing(sealing: new), tokenKey: nil))
        #expect(!file.isForeign(KeyRing(sealing: new, others: [key]), tokenKey: nil))
        #expect(!file.isForeign(KeyRing(sealing: new), tokenKey: new))

        // After a rotation, the first key is of no use, also if the stored token has it.
        _ = file.state.follow(KeyRing(sealing: new))
        let outdated = KeyRing(sealing: ClusterKey(), others: [key])
        #expect(file.isForeign(outdated, tokenKey: key))
        // feltd does not apply the same keys twice.
        file.fileDigest = KeyRingFile.digest(of: outdated)
        #expect(!file.isForeign(outdated, tokenKey: nil))
    }
}
