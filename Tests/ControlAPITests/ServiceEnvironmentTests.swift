import Testing

@testable import Formats

@Suite struct ServiceEnvironmentTests {
    private func problems(_ bytes: some Sequence<UInt8>) -> [String] {
        ServiceEnvironment(Array(bytes), path: "F").problems(isSetting: ["FELTD_IP_MASQ", "FELTD_NAME"].contains).map {
            "\($0.place) \($0.message)"
        }
    }

    /// The values are those that systemd 252 reads.
    private static let readings: [(String, [String: String])] = [
        ("export A=1\nB=2", ["B": "2"]), ("\u{FEFF}A=1\nB=2", ["B": "2"]), ("A-B=1\n1A=1\n=A=1\nA", [:]),
        ("A=x # c ", ["A": "x # c"]), (#"A="x" # c"#, ["A": "x# c"]), ("A=1 B=2", ["A": "1 B=2"]),
        (" A = a b ", ["A": "a b"]), ("A=1\rB=2\r\n", ["A": "1", "B": "2"]), ("#A=1\n ;B=2\nC=", ["C": ""]),
        (#"A=a"b c""#, ["A": #"a"b c""#]), (#"A='a\b' "c\d\$""#, ["A": #"a\bc\d$"#]), (#"A=e\d"#, ["A": "ed"]),
        ("A=a,\\\nb", ["A": "a,b"]), ("A=a\\\r\nB=2\r\n", ["A": "a", "B": "2"]), ("A=a\\ ", ["A": "a "]),
        ("A=\"x\nB=2\n", ["A": "x\nB=2\n"]), ("A=1\nA=2", ["A": "2"]), ("A=1\n\0", [:]), ("A=$B", ["A": "$B"]),
    ]

    @Test(arguments: readings) func `a file is read as systemd reads it`(text: String, expected: [String: String]) {
        #expect(SystemdEnvironment(Array(text.utf8)).variables == expected)
    }

    @Test(arguments: [
        ("export FELTD_JOIN=felt1-secret", "begins with `export`"), ("\u{FEFF}FELTD_NAME=a", "byte order mark"),
        ("FELT_IP_MASQ=true", "write FELTD_IP_MASQ"), ("FELTD_IP-MASQ=true", "write FELTD_IP_MASQ"),
        ("feltd_ip_masq=true", "write FELTD_IP_MASQ"), ("FLANNELD_IP_MASQ=true", "write FELTD_IP_MASQ"),
        ("--ip-masq=true", "write FELTD_IP_MASQ"), ("\u{A0}FELTD_NAME=a", "write FELTD_NAME"),
        ("FELTD_NAME=shop1 # the old till", "has a comment"), ("FELTD_NAME='a' # b", "has a comment"),
        ("FELTD_NAME: a", "has no ="), ("felt1-secret", "has no ="), ("FELTD_NAME=a;", "ends with ;"),
        ("FELTD_NAME=a FELTD_MTU=1400", "another setting"), ("TZ=UTC\\\nFELTD_MTU=1400", "another setting"),
        ("FELTD_NAME=\"a\nFELTD_MTU=1400", "never closed"), ("FELTD_NAME=$HOSTNAME", "does not expand"),
        ("FELTD_NAME=\"$(hostname)\"", "does not expand"), ("FELTD_NAME=“a”", "typographic"),
        (#"FELTD_IFACE_REGEX=eth\d"#, "backslash"), ("DAEMON_OPTS=\"--join felt1-secret\"", "holds flags"),
        ("OPTIONS=\" --join felt1-secret\"", "holds flags"), ("TOKEN=felt1-secret", "has a token"),
        ("FETLD_JOIN=felt2-secret", "has a token"), ("FELT_WEB_LISTEN=127.0.0.1:9000", "remove it"),
        ("FLANNELD_ETCD_ENDPOINTS=a", "remove it"), ("FELTD_NAME=till ; old", "has a comment"),
        ("FELTD_NAME=till; old", "has a comment"), ("FELTD_NAME=till // old", "has a comment"),
        ("FELTD_NAME=till\\\n# old", "has a comment"), ("FELTD_NAME=till\"", "has a quote"),
        ("FELTD_NAME==till", "second ="), ("FELTD_NAME=till --ip-masq", "has a flag"),
        ("FELTD_NAME=%H", "does not expand"), ("FELTD_NAME=shop-%i-till", "does not expand"),
        ("FELTD_HOOKS=~/hooks", "does not expand"),
    ])
    func `a misleading line is reported with its number, and without its value`(line: String, words: String) throws {
        let found = problems("# Settings\r\nTZ='a\nb'\n\n\(line)\n".utf8)
        #expect(found.count == 1)
        let problem = try #require(found.first)
        #expect(problem.hasPrefix("line 5 of F "))
        #expect(problem.contains(words))
        #expect(!problem.lowercased().contains("secret"))
    }

    @Test(arguments: [
        "", "\u{FEFF}# Settings\nFELTD_NAME=a", "\u{FEFF}#FELTD_NAME=a", "\u{FEFF}\r\n", " FELTD_NAME = a \r\n",
        "FELTD_NAME=\"till #2\"", "FELTD_NAME=till#2", #"FELTD_IFACE_REGEX='^eth\d$'"#, "FELTD_IFACE_REGEX=^eth0$",
        "FELTD_JOIN=a,\\\n  b", "http_proxy=http://a # b", "FELTD_NAME=", "FELTD_NAME=Bäckerei",
        "FELTD_NAME=Bob's till", "FELTD_JOIN=fe80::1%eth0", "FELTD_NAME=till--2", "FELTD_NAME=100%",
    ])
    func `a line that does what it seems to is not reported`(text: String) {
        #expect(problems(text.utf8) == [])
    }

    @Test func `a comment that ends with a backslash is reported, because releases of systemd differ`() {
        #expect(problems("# a \\\nFELTD_NAME=a".utf8).first?.hasPrefix("line 2 of F follows a comment") == true)
        #expect(problems("# a \\\n\nFELTD_NAME=a".utf8) == [])
    }

    @Test func `other encodings make systemd ignore the whole file, except in a comment`() {
        let latin1 = Array("FELTD_MTU=1400\nFELTD_NAME=B".utf8) + [0xE4]
        #expect(SystemdEnvironment(latin1).variables == [:])
        #expect(problems(latin1).first?.hasPrefix("line 2 of F is not UTF-8") == true)
        let utf16: [UInt8] = [0xFF, 0xFE] + "FELTD_MTU=1400".utf8.flatMap { [$0, 0] }
        #expect(problems(utf16).first?.hasPrefix("line 1 of F is not UTF-8") == true)
        #expect(problems(Array("# B".utf8) + [0xE4] + Array("\nFELTD_MTU=1400".utf8)) == [])
    }

    @Test func `a file of nonsense gives only a few problems`() {
        #expect(problems(String(repeating: "x\n", count: 1_000).utf8).count == 8)
    }
}
