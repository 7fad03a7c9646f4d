internal import Glibc
import Testing

/// A start that must fail: its input, and words that its one line on standard error must contain.
struct BadStart: Sendable, CustomTestStringConvertible {
    let arguments: String
    let words: [String]
    var environment: [String: String] = [:]
    /// Files to create first, by name, in the node's folder. "@name" in arguments and environment becomes the file's
    /// path.
    var files: [String: String] = [:]
    var mode: UInt32 = 0o600
    /// A program that starts feltd with fewer rights.
    var wrapper: [String] = []
    var status: Int32 = 64

    var testDescription: String { "\(arguments) \(environment) \(files) \(wrapper)" }

    init(
        _ arguments: String, _ words: String..., environment: [String: String] = [:], files: [String: String] = [:],
        mode: UInt32 = 0o600, wrapper: [String] = [], status: Int32 = 64
    ) {
        self.arguments = arguments
        self.words = words
        self.environment = environment
        self.files = files
        self.mode = mode
        self.wrapper = wrapper
        self.status = status
    }

    /// Runs feltd, with the node's folders where the start names none.
    func run(on node: Node) throws -> Command {
        func path(_ text: some StringProtocol) -> String {
            text.hasPrefix("@") ? "\(node.folder)/\(text.dropFirst())" : String(text)
        }
        for (name, text) in files { try writeText(text, to: path("@" + name), mode: mode_t(mode)) }
        let folders = [
            "FELTD_STATE_DIR": node.stateFolder, "FELTD_RUN_DIR": node.runFolder, "FELTD_SUBNET_FILE": node.subnetFile,
        ]
        let words = arguments.isEmpty ? [] : arguments.split(separator: " ", omittingEmptySubsequences: false)
        return try node.runFeltd(
            words.map(path), environment: folders.merging(environment.mapValues(path)) { $1 }, wrapper: wrapper)
    }
}

extension Integration {
    @Suite(.serialized) struct BadInputTests {
        /// Values that are wrong on any machine.
        private static let values = [
            BadStart("--network 10.244.0.1/16", "--network", "host bits", "10.244.0.0/16"),
            BadStart("--network ten", "--network", "ten"),
            BadStart("--subnet-len 31", "--subnet-len", "31"),
            BadStart("--subnet-len 0", "--subnet-len", "0"),
            BadStart("--subnet-len 17", "--subnet-len", "17", "18", "10.244.0.0/16"),
            BadStart("--network 10.0.0.0/24 --subnet-len 25", "--subnet-len", "26"),
            BadStart("--subnet-min 10.244.9.0 --subnet-max 10.244.3.0", "--subnet-min", "10.244.9.0", "10.244.3.0"),
            BadStart("--subnet-min 10.244.9.7", "--subnet-min", "10.244.9.7"),
            BadStart("--subnet-min 10.9.0.0", "--subnet-min", "10.9.0.0", "10.244.0.0/16"),
            BadStart("--subnet-max 10.244.3.9", "--subnet-max", "10.244.3.9", "/24"),
            BadStart("--subnet 10.9.0.0/24", "--subnet", "10.9.0.0/24", "10.244.0.0/16"),
            BadStart("--nonsense", "nonsense"),
            BadStart("", "FELTD_NONSENSE", environment: ["FELTD_NONSENSE": "1"]),
            BadStart("", "FELTD_VNI", environment: ["FELTD_VNI": "x"]),
            BadStart("--vni 16777216", "--vni", "16777215"),
            BadStart("--vni x", "--vni", "x", "16777215"),
            BadStart("--vxlan-port 0", "--vxlan-port", "65535"),
            BadStart("--vxlan-port 70000", "--vxlan-port", "70000"),
            BadStart("--bind 0.0.0.0:70000", "--bind", "70000"),
            BadStart("--bind 0.0.0.0:0", "--bind", "0.0.0.0:0", "65535"),
            BadStart("--mtu 500", "--mtu", "576"),
            BadStart("--mtu 70000", "--mtu", "70000", "65535"),
            BadStart("--backend ipip", "--backend", "ipip", "vxlan"),
            BadStart("--device a/b", "--device", "a/b", "15"),
            BadStart("--iface-regex [", "--iface-regex", "["),
            BadStart("--public-ip 1.2.3", "--public-ip", "1.2.3"),
            BadStart("--public-ip hub.example:8473", "--public-ip", "without a port"),
            BadStart("--public-ip hub.example --backend host-gw", "--public-ip", "host-gw"),
            BadStart("--no-plain-routes --direct-routing", "--no-plain-routes", "--direct-routing"),
            BadStart("--public-ip fe80::1", "--public-ip", "fe80::1 is link-local"),
            BadStart("--log-level loud", "--log-level", "loud", "debug"),
            BadStart("--name ", "--name", "empty"),
        ]

        private static let key = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=\n"

        /// Starts feltd without some capabilities.
        private static func without(_ capabilities: String) -> [String] {
            ["setpriv", "--bounding-set", capabilities, "--inh-caps", capabilities]
        }

        /// Files with mistakes, and settings that do not fit the machine.
        private static let files = [
            BadStart("--config @c.json", "netwrok", "c.json", files: ["c.json": #"{"netwrok": "10.0.0.0/8"}"#]),
            BadStart("--config @c.json", "--config", "c.json", "JSON", files: ["c.json": "{bad"]),
            BadStart("--config @c.json", "--config", "c.json", "object", files: ["c.json": "[]"]),
            BadStart("--config @c.json", "vni", "c.json", "\"x\"", files: ["c.json": #"{"vni": "x"}"#]),
            BadStart("--config /nowhere/config.json", "--config", "/nowhere/config.json", "No such file"),
            BadStart(
                "--net-conf @n.json", "Subnetlength", "n.json",
                files: ["n.json": #"{"Network": "10.0.0.0/8", "Subnetlength": 24}"#]),
            BadStart("--net-conf @n.json", "n.json", "JSON", files: ["n.json": "{"]),
            BadStart("--net-conf /nowhere/net-conf.json", "/nowhere/net-conf.json"),
            BadStart("--key-file /nowhere/key", "--key-file", "/nowhere/key"),
            BadStart("--key-file /etc", "--key-file", "/etc", "not a regular file"),
            BadStart("--key-file @key", "--key-file", "chmod 600", files: ["key": key], mode: 0o644),
            BadStart("--key-file @key", "--key-file", "line 1", "32", files: ["key": "AAAA\n"]),
            BadStart("--key-file @key", "--key-file", "line 1", "base64", files: ["key": "not base64!\n"]),
            BadStart("--key-file @key", "--key-file", "no key", files: ["key": "\n"]),
            // The unit withholds the two capabilities with which root reads every file.
            BadStart("--key-file @key", "--key-file", "key", "Permission denied", files: ["key": key], mode: 0),
            BadStart("--key-file @key --insecure", "--insecure", "--key-file", files: ["key": key]),
            BadStart("--join 192.168.50.9", "--join", "--key-file"),
            BadStart("--join felt1-AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA", "--join", "token"),
            BadStart("--join 192.168.50.9:0 --key-file @key", "--join", "192.168.50.9:0", "65535", files: ["key": key]),
            BadStart("--iface eth9", "--iface", "eth9", "eth0", status: 1),
            BadStart("--bind 203.0.113.7", "--bind", "203.0.113.7", "no interface", status: 1),
            BadStart("--backend host-gw --public-ip 203.0.113.9", "--public-ip", "203.0.113.9", "192.168.50.1"),
            BadStart("--backend vxlan --device eth0", "--device", "eth0", "cannot be the tunnel"),
            BadStart("--backend vxlan --public-ip 10.244.3.9", "--public-ip 10.244.3.9", "own network 10.244.0.0/16"),
            BadStart("--network 192.168.0.0/16", "--network", "192.168.0.0/16", "192.168.50.0/24", "eth0"),
            BadStart(
                "", "file", "--state-dir", environment: ["FELTD_STATE_DIR": "@file"], files: ["file": ""], status: 1),
            BadStart("", "--state-dir", "/proc/felt", environment: ["FELTD_STATE_DIR": "/proc/felt"], status: 1),
            BadStart("", "--run-dir", "/proc/felt", environment: ["FELTD_RUN_DIR": "/proc/felt"], status: 1),
            BadStart("", "root", "CAP_NET_ADMIN", wrapper: without("-net_admin"), status: 1),
        ]

        @Test(arguments: values + files)
        func `a failed start prints one line that names the input, and leaves nothing`(start: BadStart) async throws {
            let lab = try Lab(nodes: 1)
            let node = lab.nodes[0]
            let before = try machineState(node)
            let run = try start.run(on: node)
            #expect(run.status == .exited(start.status), "\(run)")
            // feltd may log what it found before it fails. A usage error also prints the usage.
            let lines = run.errors.split(separator: "\n")
            let messages = lines.filter { $0.hasPrefix("feltd: ") || $0.hasPrefix("Error: ") }
            #expect(messages.count == 1, "\(run)")
            for word in start.words {
                #expect(messages.first?.contains(word) == true, "\(word) is not in \(run.errors)")
            }
            #expect(run.output.isEmpty, "\(run)")
            #expect(!fileExists(node.subnetFile) && folderNames(node.runFolder) == [])
            #expect(try machineState(node) == before)
            // A failed start must not prevent the next one, whatever it left in the state folder.
            guard fileExists(node.stateFolder) else { return }
            try await node.bringUp()
            #expect(try node.stop() == .exited(0))
        }

        @Test func `an interface whose packets are too small for WireGuard is named`() async throws {
            let node = try Lab(nodes: 1).nodes[0]
            try node.namespace.ip("link set eth0 mtu 630")
            node.options.backend = .wireGuard
            let run = try node.runFeltd()
            #expect(run.status == .exited(64), "\(run)")
            #expect(run.errors.contains("MTU 570 is too small") && run.errors.contains("\"eth0\" has 630"), "\(run)")
        }

        /// Everything that feltd could have changed on a machine, except for what the kernel changes by itself.
        private func machineState(_ node: Node) throws -> [String] {
            try node.namespace.shell("ip -o link; ip -4 -o addr; ip -4 route show table all; nft list ruleset").lines
        }

        @Test func `a second feltd on the same state directory or port is refused, and the first goes on`() async throws
        {
            let lab = try Lab(nodes: 1)
            let node = lab.nodes[0]
            try await node.bringUp()
            let own = node.feltdArguments.joined(separator: " ")
            let other = "--state-dir \(node.folder)/other --subnet-file \(node.folder)/other.env"
            for (arguments, words) in [
                (own, ["in use"]),
                ("\(own) --bind 0.0.0.0:9000", ["in use", "pid \(node.daemon?.pid ?? 0)", "--state-dir"]),
                ("\(other) --run-dir \(node.folder)/run2 --key-file \(lab.keyFile)", ["address in use"]),
                (
                    "\(other) --run-dir \(node.runFolder) --bind 0.0.0.0:8475 --network 10.245.0.0/16 --vni 2",
                    ["--run-dir"]
                ),
            ] {
                let run = try node.runFeltd(arguments.split(separator: " ").map(String.init))
                #expect(run.status == .exited(64) && words.allSatisfy(run.errors.contains), "\(run)")
            }
            #expect(try node.leasectl.status().ready)
        }

        @Test func `a file that is no database, or one of a newer release, is refused and unchanged`() async throws {
            let lab = try Lab(nodes: 1)
            let node = lab.nodes[0]
            let database = "\(node.stateFolder)/felt.db"
            try makeFolder(node.stateFolder)
            let content = "this is not a database, dear feltd\n"
            try writeText(content, to: database)
            let text = try node.runFeltd()
            #expect(text.status == .exited(64) && text.errors.contains("not a SQLite database"), "\(text)")
            #expect(try readText(database) == content)
            #expect(!fileExists(node.subnetFile))
            try node.wipe()
            try await node.bringUp()
            try node.stop()
            try Command.mustRun([
                "sqlite3", database, "PRAGMA user_version = 999; UPDATE compatibility SET oldest_reader = 999",
            ])
            let newer = try node.runFeltd()
            #expect(newer.status == .exited(64), "\(newer)")
            for word in ["999", "newer release"] { #expect(newer.errors.contains(word), "\(newer)") }
            let list = try node.leasectl.run("list")
            #expect(list.status != .exited(0) && list.errors.contains("newer release"), "\(list)")
        }

        @Test func `a user who is not root is told what feltd needs`() async throws {
            let lab = try Lab(nodes: 1)
            let node = lab.nodes[0]
            // Other users may have no access to the build folder.
            let program = "\(node.folder)/feltd"
            try Command.mustRun(["install", "-m", "755", try Binaries.path("feltd"), program])
            let nobody = ["setpriv", "--reuid", "65534", "--regid", "65534", "--clear-groups"]
            let run = try node.namespace.attempt(nobody + [program] + node.folderArguments)
            #expect(run.status == .exited(1) && run.errors.contains("CAP_NET_ADMIN"), "\(run)")
        }
    }
}
