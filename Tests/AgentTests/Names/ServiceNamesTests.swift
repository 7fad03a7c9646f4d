import Addressing
import ControlAPI
import Names
import POSIX
import StateFiles
import Testing

@testable import Agent
@testable import Node

/// Names that a Compose service shares with other containers, as feltd reads them from names.d.
@Suite struct ServiceNamesTests {
    private static let service = "#container 10.244.1.3 blog-app-1 blog app\n10.244.1.3 app\n10.244.1.3 blog-app\n"
    private static let plain = "#container 10.244.1.2 app\n10.244.1.2 app\n"

    private func shared(_ text: String, opened: Set<String> = ["app"], guests: [NameList.Entry] = []) throws
        -> [SharedName]
    {
        let scratch = try Scratch()
        defer { withExtendedLifetime(scratch) {} }
        let files = NameFiles(runDirectory: scratch.path)
        try Files.makeDirectories(files.sources)
        try NameFiles.replace(files.sources + "/docker", with: Array(text.utf8))
        var store = NameStore(files: files, suffix: "felt.internal")
        #expect(store.readSources() == [])
        let situation = NameSituation(
            ownName: "home", ownSubnets: [try AnyIPBlock(parsing: "10.244.1.0/24")], guests: guests, machines: [:],
            machineNames: MachineNames(), openedNames: opened)
        #expect(store.list(in: situation).problems == [])
        return store.sharedNames(in: situation)
    }

    @Test(arguments: [
        (plain, "app (10.244.1.2)"), ("10.244.1.2 app\n", "10.244.1.2"),
        ("#container 10.244.1.2 app\n#unhealthy 10.244.1.2 app\n", "app (10.244.1.2)"),
        ("#container 10.244.1.9 shop-app-1 shop app\n10.244.1.9 app\n", "shop-app-1 (10.244.1.9)"),
        ("#container 10.244.1.9 shop-web-1 shop web\n10.244.1.9 App\n", "shop-web-1 (10.244.1.9)"),
    ])
    func `a service and a container outside its project are both named`(other: String, title: String) throws {
        let expected = SharedName(name: "app", service: "blog-app-1 (10.244.1.3)", others: [title], isInRule: true)
        #expect(try shared(Self.service + other) == [expected])
    }

    @Test func `a device counts as outside the project, and a client does not`() throws {
        func guest(_ kind: NameList.GuestKind) throws -> NameList.Entry {
            .init(
                label: try #require(NameLabel("app")), address: try AnyIPAddress(parsing: "10.244.1.250"), guest: kind)
        }
        #expect(try shared(Self.service, guests: [guest(.device)]).map(\.others) == [["10.244.1.250"]])
        #expect(try shared(Self.service, guests: [guest(.client)]) == [])
    }

    @Test(arguments: [
        service, service + "#container 10.244.1.4 blog-app-2 blog app\n10.244.1.4 app\n",
        service + "#container 10.244.1.4 blog-canary-1 blog canary\n10.244.1.4 app\n",
        plain + "#container 10.244.1.4 spare\n10.244.1.4 app\n",
        plain + "#container 10.244.1.4 blog-web-1 blog web\n10.244.1.4 app\n",
        plain + "#container 10.244.1.3 blog-app-1 blog app\n10.244.1.3 blog-app\n",
        plain + "#container\n#container of mine\n#container 10.244.1.2\n",
    ])
    func `replicas, chosen aliases and a service on its own network share nothing`(text: String) throws {
        #expect(try shared(text) == [])
    }

    @Test func `only a rule for the shared name makes it a problem`() throws {
        for (rule, isReported) in [("app", true), ("blog-app", false)] {
            let found = try shared(Self.service + Self.plain, opened: [rule])
            #expect(found.map(\.isInRule) == [isReported])
        }
    }
}
