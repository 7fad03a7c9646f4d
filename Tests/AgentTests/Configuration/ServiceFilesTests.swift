import Addressing
import Glibc
import LeaseLedger
import POSIX
import Testing

@testable import Agent
@testable import Keys
@testable import Settings
@testable import feltd

extension ServiceFiles {
    /// What the files contain, by name.
    var contents: [String: [UInt8]] {
        let folder = Files.parent(of: settings)
        return Files.entries(of: folder).reduce(into: [:]) { $0[$1] = try? Files.read("\(folder)/\($1)") }
    }

    /// Edits and writes the files, as `feltd up` does.
    /// - Returns: whether a file has changed.
    @discardableResult func keep(
        _ flags: [Setting: [String]], unset: Set<Setting> = [], joins: [FeltdConfiguration.JoinTarget],
        standing: Standing = .outside
    ) throws -> Bool {
        let before = contents
        let edit = try edit(flags, unset: unset, joins: joins, standing: standing)
        try write(edit)
        #expect(edit.settings.isEmpty == (contents == before) || before.isEmpty)
        return contents != before
    }
}

/// The files of a machine that is set up from git.
@Suite final class ServiceFilesTests {
    private let folder: String
    private let files: ServiceFiles
    private let key = ClusterKey()

    init() {
        var template = Array("/tmp/felt-service-files.XXXXXX".utf8CString)
        folder = String(cString: mkdtemp(&template))
        files = ServiceFiles(directory: folder)
    }

    deinit {
        for name in Files.entries(of: folder) { unlink("\(folder)/\(name)") }
        rmdir(folder)
    }

    private func write(_ text: String, to name: String = "feltd.json") throws {
        try Files.write(Array(text.utf8), to: "\(folder)/\(name)")
    }

    @Test func `the way back restores what was stored, and removes what was not`() throws {
        try write(#"{"name": "my shop", "iface": ["eth0", "eth1"], "ip-masq": true, "mtu": 1400}"#)
        let flags: [Setting: [String]] = [.bind: [":9473"], "name": ["till"], "ip-masq": ["false"], "mtu": ["1400"]]
        let edit = try files.edit(flags, unset: ["iface"], joins: [])
        let expected = "sudo feltd up --name 'my shop' --iface eth0 --iface eth1 --ip-masq --unset bind"
        #expect(files.commandToUndo(edit)?.description == expected)
        #expect(files.commandToUndo(try files.edit(["mtu": ["1400"]], joins: [])) == nil)
    }

    private func read(_ name: String = "feltd.json") throws -> String {
        String(decoding: try Files.read("\(folder)/\(name)"), as: UTF8.self)
    }

    private func invitation(seed: UInt8, at address: String = "192.0.2.1") throws -> JoinToken {
        var token = JoinToken(
            key: key, clusterID: 7, seeds: [Endpoint(address: try AnyIPAddress(parsing: address), port: 8473)])
        token.invitation = JoinToken.Invitation(anchor: NodeID(bits: 1), seed: Array(repeating: seed, count: 32))
        return token
    }

    private func newMachine(environment: [String: String] = [:], unset: Set<Setting> = []) throws -> FeltdConfiguration
    {
        try FeltdConfiguration(
            flags: [.config: [files.settings], .stateDir: [folder]], environment: environment, hostName: nil,
            unset: unset)
    }

    @Test func `flags that mean what the files say leave them as they are`() throws {
        let token = try invitation(seed: 1)
        try write(#"{"ip-masq": "true", "metered": false, "mtu": "1400", "join": "file:\#(folder)/token"}"#)
        try write("# from git\n\(token.text)", to: "token")
        let flags: [Setting: [String]] = ["ip-masq": ["true"], "metered": ["false"], "mtu": ["1400"], .join: ["-"]]
        #expect(try !files.keep(flags, joins: [.token(token)]))
        #expect(try files.keep(["mtu": ["1300"]], joins: []))
    }

    @Test func `a member that hears its cluster stores no further token of it`() throws {
        try write("{}")
        let (first, second) = (try invitation(seed: 1), try invitation(seed: 2, at: "192.0.2.2"))
        #expect(try !files.keep([.join: ["-"]], joins: [.token(first)], standing: .inTouch))
        #expect(try files.keep([.join: ["-"]], joins: [.token(first)]))
        files.eraseInvitation()
        #expect(try !files.keep([.join: ["-"]], joins: [.token(second)], standing: .inTouch))
        #expect(try files.keep([.join: ["-"]], joins: [.token(second)], standing: .listed))
    }

    @Test func `a setting can be removed, also one that feltd refuses`() throws {
        try write(#"{"iface": 5, "mtu": 1400}"#)
        #expect(throws: ConfigurationError.self) { try self.newMachine() }
        #expect(try newMachine(unset: ["iface"]).mtu == 1_400)
        #expect(try files.keep([:], unset: ["iface"], joins: []))
        #expect(try newMachine().mtu == 1_400)
        #expect(try !files.keep([:], unset: ["iface"], joins: []))
    }

    @Test(arguments: [#"{"join": ""}"#, #"{"join": []}"#, #"{"join": null}"#, #"{"key-file": ""}"#])
    func `a new machine refuses an empty value with which it would found a cluster`(text: String) throws {
        try write(text)
        #expect(try #require(throws: ConfigurationError.self) { try self.newMachine() }.problem.contains("new cluster"))
        #expect(try newMachine(environment: ["FELTD_JOIN": invitation(seed: 1).text]).token != nil)
        try write("{}")
        #expect(throws: ConfigurationError.self) { try self.newMachine(environment: ["FELTD_JOIN": ""]) }
        try write("", to: "felt.db")
        #expect(try newMachine(environment: ["FELTD_JOIN": ""]).warnings == [])
    }

    @Test func `the service erases only the invitation that it has used`() throws {
        let token = try invitation(seed: 1)
        try write("# from git\n\(token.text)\n", to: "token")
        files.eraseInPlace(try invitation(seed: 2))
        #expect(try JoinToken(foundIn: read("token")) == token)
        files.eraseInPlace(token)
        #expect(try JoinToken(foundIn: read("token")).isRecoveryLine)
        #expect(try read("token").hasPrefix("# from git\n"))
    }

    @Test(arguments: [nil, "{ \"mtu\":1400 }"]) func `an edit is undone byte for byte`(stored: String?) throws {
        if let stored { try write(stored) }
        let before = files.contents
        let edit = try files.edit([.join: ["-"], "metered": ["true"]], joins: [.token(invitation(seed: 1))])
        try files.write(edit)
        let after = files.contents
        #expect(after.keys.sorted() == ["feltd.json", "token"])
        // feltd has used the invitation.
        files.eraseInPlace(try invitation(seed: 1))
        try files.write(edit.reversed)
        #expect(files.contents == before)
        try files.write(edit)
        #expect(files.contents == after)
    }

    @Test(arguments: ["feltd.json", "token"])
    func `nothing is undone after somebody else has edited a file`(name: String) throws {
        try write(#"{"allow-from": ["192.0.2.9"]}"#)
        let edit = try files.edit([.join: ["-"]], joins: [.token(invitation(seed: 1))])
        try files.write(edit)
        try write(name == "token" ? invitation(seed: 2, at: "192.0.2.2").text : "{}", to: name)
        let edited = files.contents
        #expect(throws: ConfigurationError.self) { try self.files.write(edit.reversed) }
        #expect(files.contents == edited)
    }
}
