import Addressing
import Dataplane
import Formats
import Inspection
import LeaseLedger
import LeaseStore
import POSIX
import Problems
import Testing

@testable import StateFiles

/// The small files that Tests/Recorded/release_files.py has recorded. Their readers take a file that they cannot read
/// for a missing one, so only the values show that it has opened.
@Suite struct RecordedFileTests {
    private static let folder = Files.parent(of: Files.parent(of: #filePath)) + "/Recorded"
    private static let releases = Files.entries(of: folder).filter { Files.exists("\(folder)/\($0)/files") }

    @Test func `the last release has recorded its files`() {
        #expect(Self.releases.contains("3a6b6ca3"))
    }

    @Test(arguments: releases) func `the data plane's options keep their values`(release: String) {
        var options = DataplaneOptions()
        options.interface = "eth0"
        options.device = "overlay0"
        options.mtu = 1_350
        options.learning = true
        options.gbp = true
        options.udpChecksum = false
        options.blackhole = true
        #expect(OptionsFile(besideDatabase: "\(Self.folder)/\(release)/files/state/felt.db").read() == options)
    }

    @Test(arguments: releases) func `a stored path keeps its peer and endpoint`(release: String) throws {
        let contents = try JSONValue(parsing: Files.read("\(Self.folder)/\(release)/files/contents.json"))
        let shop2 = try #require(contents["roster"]?["machines"]?.elements.last?.elements[1].string)
        let paths = PathsFile(besideDatabase: "\(Self.folder)/\(release)/files/state/felt.db").read()
        #expect(paths.keys.map(\.description) == [shop2])
        #expect(paths.values.map(\.description) == ["172.30.0.2:8473"])
    }

    @Test(arguments: releases) func `the runtime's network keeps its name`(release: String) {
        let network = MadeNetwork(beside: "\(Self.folder)/\(release)/files/felt.db")
        #expect(network == MadeNetwork(runtime: "docker", name: "shops"))
    }

    @Test(arguments: releases) func `the pool of Compose keeps its subnet and file`(release: String) {
        let pool = ComposePool(beside: "\(Self.folder)/\(release)/files/felt.db")
        #expect(pool.daemonFile == "/etc/docker/shops.json")
        #expect(pool.subnets.map(\.description) == ["10.80.1.0/24"])
    }

    @Test(arguments: releases) func `a kept network keeps its MTU and its Compose service`(release: String) throws {
        let backlog = try #require(NetworkBacklog(beside: "\(Self.folder)/\(release)/felt.db"))
        #expect(backlog.network == MadeNetwork(runtime: "docker", name: "shops"))
        #expect(backlog.keptMTU == 1_350)
        #expect(backlog.keptWithoutNAT == true)
        #expect(backlog.keptFor.map(\.name) == ["blog-web-1"])
        #expect(backlog.keptFor.map(\.isBound) == [true])
        let project = "-p blog --project-directory /srv/blog -f /srv/blog/compose.yaml"
        let fix = backlog.replacement.text(for: OperatorShell())
        #expect(fix.hasSuffix("docker compose \(project) up -d --force-recreate --no-deps web"), "\(fix)")
    }
}
