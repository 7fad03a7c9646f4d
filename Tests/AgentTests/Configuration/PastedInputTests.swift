import Addressing
import Formats
import Glibc
import LeaseLedger
import TestSeed
import Testing

@testable import Agent
@testable import Keys
@testable import Settings

/// Settings in the forms in which people type, paste and generate them.
@Suite struct PastedInputTests {
    private let scratch: Scratch

    init() throws { scratch = try Scratch() }

    private func read(_ words: [String]) throws -> FeltdConfiguration {
        try configure(Setting.flags(in: words + ["--state-dir", scratch.path]))
    }

    @Test func `no setting is declared twice`() { #expect(Set(Setting.allCases).count == Setting.table.count) }

    @Test func `a value means the same as a flag, in the environment and in the file`() throws {
        let values: [Setting: String] = [
            .ipMasq: "Yes", "gbp": "off", "reclaim-after": "1h30m", .joinTimeout: "250ms", .mtu: " 1300\r",
            .join: "10.0.0.1, b.example c:99,",
        ]
        var file = JSONValue.object(["subnet": .null, "iface": .array([]), "hooks": .string("")])
        for (setting, value) in values { file[setting.rawValue] = .string(value) }
        let environment = Dictionary(uniqueKeysWithValues: values.map { ($0.key.environmentName, $0.value) })
        let hosts = try ["10.0.0.1", "b.example", "c:99"].map { try HostPort(parsing: $0) }
        let utf16: [UInt8] = [0xFF, 0xFE] + file.pretty.utf8.flatMap { [$0, 0] }
        for result in [
            try read(values.map { "\($0.key.flag)=\($0.value)" }), try configure(environment: environment),
            try configure(config: scratch.file("a", file.pretty)), try configure(config: scratch.file("b", utf16)),
        ] {
            #expect(result.masquerades && !result.gbp && result.mtu == 1300 && result.hooks == nil)
            #expect(result.reclaimAfter == .seconds(5_400) && result.joinTimeout == .milliseconds(250))
            #expect(result.joins == hosts.map { .host($0) })
        }
    }

    @Test(arguments: [
        (["--ip-masq", "false"], "write --ip-masq=false"), (["--ip-masq", "yes"], "write --ip-masq=true"),
        (["status"], "`leasectl status`"), (["down"], "`systemctl stop feltd`"), (["--gbp", "up"], "first word"),
        (["mtu=1400"], "write --mtu"), (["--bind", ":0"], "port outside"), (["--bind", ":65536"], "port outside"),
        (["--netwrok=x"], "did you mean --network"),
        (["--name", "--gbp"], "needs a value"), (["--mtu"], "needs a value"), ([""], "unexpected argument"),
        (["--gbp", "--gbp=false"], "one value"), (["--reclaim-after=1M"], "duration"),
        (["--reclaim-after=1h30"], "duration"), (["--reclaim-after=1e400"], "duration"),
    ])
    func `an ambiguous command line is refused`(words: [String], problem: String) {
        let error = #expect(throws: ConfigurationError.self) { try read(words) }
        #expect(error?.problem.contains(problem) == true)
    }

    @Test(arguments: [
        "--join=admin@10.0.0.1", "--join=10.0.0.256", "--join=10.0.1", "--join=10.0.0.1/24", "--join=010.0.0.1",
        "--join=http://a:80", "--network=127.4.0.0/16", "--network=239.0.0.0/8", "--device=x'y", "--device=eth+",
        "--name=self", "--hooks=/h ", "--config",
    ])
    func `a new machine refuses a wrong value that a machine with state only warns of`(word: String) throws {
        let words = word == "--config" ? [word, try scratch.file("c", #"{"vni": 2, "vni": 3}"#)] : [word]
        let error = try #require(#expect(throws: ConfigurationError.self) { try read(words) })
        try scratch.file("felt.db", "")
        let tolerated = try read(words)
        #expect(tolerated.warnings == [error])
        #expect(tolerated.request.vni == (word == "--config" ? 2 : nil))
    }

    @Test(arguments: [":8475", "*:8475", "8475"])
    func `a port alone leaves the address of --bind at its default`(text: String) throws {
        let result = try read(["--bind", text])
        #expect(result.bindAddress == nil)
        #expect(result.bindPort == 8475)
    }

    @Test func `an IPv6 address may be in brackets`() throws {
        let result = try read(["--allow-from", "[fd01::1],[fd02::]/64,[fd03::/48]"])
        #expect(result.allowedSources.map(\.description) == ["fd01::1/128", "fd02::/64", "fd03::/48"])
    }

    @Test func `a ninth key is refused on a new machine, and reported on others`() throws {
        func file(keys count: Int) throws -> [String] {
            let keys = (0..<count).map { "\($0)" + String(repeating: "A", count: 42) + "=\n" }
            let path = try scratch.file("keys", keys.joined())
            chmod(path, 0o600)
            return ["--key-file", path]
        }
        #expect(try read(file(keys: 8)).warnings == [])
        let error = try #require(#expect(throws: ConfigurationError.self) { try read(file(keys: 9)) })
        #expect(error.problem.contains("holds 9 keys"))
        try scratch.file("felt.db", "")
        #expect(try read(file(keys: 9)).warnings == [error])
    }

    @Test func `a token is found however it was wrapped and quoted`() throws {
        var state = testSeed
        func draw(_ count: Int) -> Int {
            state = state &* 6_364_136_223_846_793_005 &+ 1_442_695_040_888_963_407
            return Int(state >> 33) % count
        }
        let old = JoinToken(key: ClusterKey(), clusterID: 1, seeds: []).text
        let frames = [
            ("", ""), ("```sh\n", "\n```"), ("Hi, use “", "”. Thanks"), ("_", "_"), (#"{"token":""#, #""}"#),
            ("root@felt1-a:~# echo ", " | sudo feltd up --join -"), ("\u{FEFF} # \(old)\r\n", " # was \(old)"),
        ]
        let breaks = ["\n", "\r\n> > ", " \\\n  ", "=\r\n", "\u{200B}", " "]
        let seed = Endpoint(address: try AnyIPAddress(parsing: "fd00::1"), port: 8473)
        for round in 0..<60 {
            let key = try #require(ClusterKey(bytes: (0..<32).map { _ in UInt8(draw(256)) }))
            let token = JoinToken(key: key, clusterID: 2, seeds: Array(repeating: seed, count: round % 9))
            let (frame, gap, width) = (frames[draw(frames.count)], breaks[draw(breaks.count)], 3 + draw(90))
            var text = frame.0
            for (index, letter) in token.text.enumerated() {
                text.append(letter)
                if (index + 1) % width == 0 { text += gap }
            }
            text += frame.1
            for value in ["file:\(try scratch.file("token", text))", text] {
                #expect(try read(["--join", value]).joins == [.token(token)], "seed \(testSeed): \(text)")
            }
        }
    }

    @Test func `a token survives a phone's corrections`() throws {
        let key = try #require(ClusterKey(bytes: [0, 0, 0xFB, 0xE0] + Array(1...28)))
        let token = JoinToken(key: key, clusterID: 2, seeds: [])
        try #require(token.text.contains("--"))
        let capital = "F" + token.text.dropFirst()
        for text in [
            capital, "Here. \(capital)", capital.replacing("--", with: "—"), "Felt1-\n" + capital.dropFirst(6),
        ] {
            for value in [text, "file:\(try scratch.file("token", text))"] {
                #expect(try read(["--join", value]).joins == [.token(token)], "\(text)")
            }
        }
        let host = "Felt1-gateway-in-the-second-cellar"
        #expect(try read(["--join", "\(capital),\(host)"]).joins == [.token(token), .host(HostPort(parsing: host))])
        #expect(throws: JoinTokenError.damaged) { try JoinToken(foundIn: String(capital.dropLast(9))) }
    }

    @Test func `only one token counts`() throws {
        let (one, other) = (
            JoinToken(key: ClusterKey(), clusterID: 1, seeds: []).text,
            JoinToken(key: ClusterKey(), clusterID: 2, seeds: []).text
        )
        #expect(try JoinToken(foundIn: "\(one)\n> \(one)").text == one)
        #expect(throws: JoinTokenError.several) { try JoinToken(foundIn: "\(one)\n\(other)") }
        #expect(throws: JoinTokenError.several) { try JoinToken(foundIn: "\(one)\n\(other.dropLast(3))") }
        #expect(throws: JoinTokenError.commented) { try JoinToken(foundIn: "#\(one)") }
    }

    @Test func `a key file may be an indented text from Windows in a slow pipe`() throws {
        let (path, key) = ("\(scratch.path)/pipe", ClusterKey())
        try #require(mkfifo(path, 0o600) == 0)
        let lines = ["\u{FEFF}\t# Cluster 00000000000000AB \r\n", "\t\(key.base64) # new\r\n"]
        Threads.start {
            let pipe = open(path, O_WRONLY | O_CLOEXEC)
            for line in lines {
                usleep(50_000)
                _ = write(pipe, line, line.utf8.count)
            }
            close(pipe)
        }
        let file = try KeyFile(path: path).load()
        #expect(file.clusterID == 0xAB && file.keys.sealing == key)
    }
}
