import Addressing
import LeaseLedger
import Testing

@testable import Agent
@testable import Keys
@testable import Node
@testable import Settings
@testable import feltd

/// The join command that `feltd up` prints after the cluster has contradicted a setting.
@Suite struct UpCommandTests {
    private let token = JoinToken(key: ClusterKey(), clusterID: 7, seeds: [])
    private let flags: [Setting: [String]] = [.join: ["-"], .vni: ["7"], .backend: ["wireguard"], "ip-masq": ["no"]]

    @Test func `only the contradicted settings are dropped`() throws {
        var request = NetworkSettingsRequest()
        request.network = try IPv4Block(parsing: "10.99.0.0/16")
        request.vni = 7
        request.backend = .wireGuard
        let scratch = try Scratch()
        let file = StartFailureFile(runDirectory: scratch.path)
        file.write(.contradiction(request.differences(from: try NetworkSettingsRequest().resolved())))
        let contradiction = try #require(file.read())
        #expect(contradiction.problem.hasSuffix("--vni is 7 here and 1 in the cluster"))

        let joins: [FeltdConfiguration.JoinTarget] = [.token(token), .host(try HostPort(parsing: "hq.example"))]
        let typed = UpCommand(flags: flags, unset: [], joins: joins, showsToken: true)
        let retry = typed.dropping(contradiction.settings, stored: [.network, "name"])
        let words = "--join - --join hq.example --backend wireguard --ip-masq=no --unset network"
        #expect(retry?.description == "echo \(token.text) | sudo feltd up \(words)")
    }

    @Test func `there is no command for a setting from another source`() {
        #expect(UpCommand(flags: flags, unset: []).dropping([.network], stored: []) == nil)
    }

    @Test func `the token is shown only on request`() {
        let command = UpCommand(flags: [.join: [token.text]], unset: [], joins: [.token(token)])
        #expect(command.description == "echo TOKEN | sudo feltd up --join -")
    }
}
