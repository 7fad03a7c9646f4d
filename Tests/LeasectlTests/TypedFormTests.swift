import Addressing
import ArgumentParser
import ControlAPI
import LeaseLedger
import Testing

@testable import Runtimes
@testable import leasectl

/// What people type who know other tools.
@Suite struct TypedFormTests {
    @Test(arguments: [
        (["5432/tcp"], "tcp/5432"), (["TCP:5432"], "tcp/5432"), (["tcp/80,443"], "tcp/80 tcp/443"),
        (["tcp/80", "tcp/443"], "tcp/80 tcp/443"), (["tcp/8000:8100"], "tcp/8000-8100"), (["udp:*"], "udp"),
        (["80,443/tcp,53/udp"], "tcp/80 tcp/443 udp/53"),
        (["tcp/80, 443 udp/53,5353,icmp"], "tcp/80 tcp/443 udp/53 udp/5353 icmp"),
        // A part of each of these is refused.
        (["80,443"], "80 443"), (["tcp", "443"], "tcp 443"), (["tcp/80,443,53/udp"], "tcp/80 443 udp/53"),
        (["80:8080/tcp"], "80:8080/tcp"), (["tcp/80,icmp,443"], "tcp/80 icmp 443"), ([" , "], ""),
    ])
    func `services are translated unless they are ambiguous`(words: [String], expected: String) throws {
        let command = try Allow.parse(["a", "b"] + words)
        let services = TypedServices.translate(command.services)
        #expect(services == expected.split(separator: " ", omittingEmptySubsequences: false).map(String.init))
    }

    @Test(arguments: ["tcp,udp/53", "TCP udp:53", "53/udp,tcp", "tcp,icmp,udp/53"])
    func `a port that may belong to two protocols is refused with both spellings`(text: String) throws {
        let error = try #require(throws: TypedServices.Failure.self) { try TypedServices.parse([text]) }
        #expect(
            error.description.contains("write tcp/53,udp/53 for the same ports, or tcp/1-65535,udp/53 for every TCP"))
    }

    @Test(arguments: [([], "any"), (["tcp", "udp"], "tcp,udp"), (["tcp", "udp/53"], "tcp/1-65535,udp/53")])
    func `a listed rule can be typed again`(services: [String], word: String) throws {
        #expect(TypedServices.words(for: services) == word)
        #expect(try TypedServices.words(for: TypedServices.parse([word]) ?? []) == word)
    }

    @Test(arguments: [
        ("up", "feltd up"), ("ls", "leasectl list"), ("nodes", "leasectl members"), ("node list", "leasectl members"),
        ("--timeout 3 node ls", "leasectl members"), ("invite list", "leasectl access"),
        ("allow list", "leasectl access"),
        ("status --json", "-o json"), ("key ls", "leasectl key list"), ("docter", "leasectl doctor"),
        ("node froget a", "leasectl node forget"), ("join felt1-secret", "feltd up --join -"),
        ("device rm printer", "leasectl device remove"), ("client rm laptop", "leasectl client remove"),
        ("client delete laptop", "leasectl client remove"), ("node rm a", "leasectl node remove"),
        ("key rm b53ae5d6", "leasectl key remove"), ("invite rm b53ae5d6", "leasectl invite cancel"),
        ("guests", "leasectl device"), ("guests", "leasectl client"), ("devices", "leasectl device"),
        ("rm a", "leasectl node --help"),
    ])
    func `a mistaken command is answered with the one that was meant`(line: String, meant: String) throws {
        let run = try LeasectlRun(
            line.split(separator: " ").map(String.init),
            environment: [
                "LEASECTL_SOCKET": "/tmp/felt-none/feltd.sock", "LEASECTL_DATABASE": "/tmp/felt-none/felt.db",
            ])
        #expect(run.status == 64)
        #expect(run.errors.contains("`\(meant)`"), "\(run)")
        #expect(run.errors.split(separator: "\n").count == 1, "\(run)")
        #expect(!run.errors.contains("secret"))
    }

    @Test(arguments: [["-c3"], ["-c", "3"], ["--count=3"]])
    func `the count of a ping may follow its option directly`(words: [String]) throws {
        #expect(try Ping.parse(words + ["shop"]).count == 3)
    }

    @Test(arguments: [
        ("10.244.9.2:5432", "10.244.9.2", true), ("db:8099", "db", true), ("db:8101", "db", false),
        ("db:5432/udp", "db", false), ("[fd01::2]:53/UDP", "fd01::2", true), ("db:53", "db", false),
    ])
    func `a traced port is allowed only by a rule that names it`(text: String, host: String, isAllowed: Bool) throws {
        let target = try TraceTarget(parsing: text)
        let port = try #require(target.port)
        let access = AccessVerdict(
            rules: ["allow a b tcp/5432,udp/53", "allow all b icmp,tcp/8000-8100"], unlimited: false)
        #expect(target.host == host)
        #expect(port.verdict(access).allowed == isAllowed)
        #expect(port.verdict(nil).allowed)
        #expect(port.verdict(AccessVerdict(rules: ["allow all all"], unlimited: true)).allowed)
        #expect(!port.verdict(AccessVerdict(rules: [], unlimited: false)).allowed)
    }

    @Test(arguments: ["fd01::2", "fd01::/64", "10.244.9.0/24", "shop:a", "db"])
    func `a target without a port stays as it is`(text: String) throws {
        let target = try TraceTarget(parsing: text)
        #expect(target.host == text)
        #expect(target.port == nil)
    }

    @Test func `a comment says whose address it is`() throws {
        let container = NamedAddress(address: "10.244.1.2", names: ["app"], origin: ["blog-app-1", "my blog", "app"])
        let text = WatcherFile.text(of: [container], in: [try AnyIPBlock(parsing: "10.244.0.0/16")])
        #expect(text == "#container 10.244.1.2 blog-app-1 my-blog app\n10.244.1.2 app\n")
    }

    @Test(arguments: [
        ("172.17.0.2 10.244.1.2", "#connected 10.244.1.2 172.17.0.2\n"),
        ("10.244.1.2 10.244.1.130", "#connected 10.244.1.2 10.244.1.130\n"),
        ("10.244.1.2 fd17::2", "#connected 10.244.1.2 fd17::2\n"), ("10.244.1.2 fd00:0:0:1::2", ""),
        ("172.17.0.2 172.18.0.2", ""),
    ])
    func `only a container on Felt's network and on another one reports its addresses`(list: String, line: String)
        throws
    {
        let addresses = try list.split(separator: " ").map { try AnyIPAddress(parsing: $0) }
        let container = addresses.map { NamedAddress(address: "\($0)", names: [], siblings: addresses) }
        let networks = try ["10.244.0.0/16", "fd00::/48"].map { try AnyIPBlock(parsing: $0) }
        #expect(WatcherFile.text(of: container, in: networks) == line)
    }

    @Test func `a runtime's name stays one word in a line of its own`() throws {
        let container = NamedAddress(address: "10.244.1.2", names: ["a b\n#c", "bä\u{2028}r", "db.felt.internal"])
        let text = WatcherFile.text(of: [container], in: [try AnyIPBlock(parsing: "10.244.0.0/16")])
        #expect(text == "10.244.1.2 a-b--c\n10.244.1.2 bä?r\n10.244.1.2 db.felt.internal\n")
    }
}
