import ControlAPI
import Dispatch
import Formats
import Glibc
import Testing

/// `leasectl network` with a script in place of the runtime. The integration tests use real ones.
@Suite struct NetworkTests {
    private let folder: String

    init() throws {
        var template = Array("/tmp/felt-network-XXXXXX".utf8CString)
        try #require(mkdtemp(&template) != nil)
        folder = String(decoding: template.dropLast().map { UInt8(bitPattern: $0) }, as: UTF8.self)
        try write("FLANNEL_SUBNET=10.244.7.1/24\nFLANNEL_MTU=1450\nFLANNEL_IPMASQ=true\n", to: "subnet.env")
    }

    private func write(_ text: String, to name: String) throws {
        let file = try #require(fopen("\(folder)/\(name)", "w"))
        fputs(text, file)
        fclose(file)
        chmod("\(folder)/\(name)", 0o755)
    }

    private func read(_ name: String) -> String {
        guard let file = fopen("\(folder)/\(name)", "r") else { return "" }
        defer { fclose(file) }
        var bytes = [UInt8](repeating: 0, count: 1 << 16)
        return String(decoding: bytes[..<fread(&bytes, 1, bytes.count, file)], as: UTF8.self)
    }

    /// Makes a fake docker that answers according to its first two words. `cases` are branches of a shell's `case`.
    private func docker(_ cases: String) throws {
        try write(
            "#!/bin/sh\necho \"$*\" >>\(folder)/calls\ncase \"$1 $2\" in\n\(cases)\nesac\n", to: "docker")
    }

    private func run(_ arguments: [String], path: String = ":/usr/bin:/bin") throws -> LeasectlRun {
        try LeasectlRun(
            ["--database", "\(folder)/felt.db", "network", "docker", "--subnet-file", "\(folder)/subnet.env"]
                + (arguments.contains("--daemon-file") ? [] : ["--daemon-file", "\(folder)/none.json"]) + arguments,
            environment: ["PATH": folder + path, "DOCKER_HOST": "unix://\(folder)/docker.sock"])
    }

    private static let noNetwork = "'network inspect') echo 'Error: No such network: felt' >&2; exit 1;;"
    /// A network that leasectl has made for the subnet 10.244.N.0/24.
    private static func network(_ subnet: Int, options: String = "") -> String {
        let labels = #"{"felt.lease": "10.244.\#(subnet).1/24 mtu 1450 nat false"}"#
        return #"'network inspect') echo '[{"Labels": \#(labels), "Options": {\#(options)}}]';;"#
    }

    private static let withNftables = #"info*) echo '{"FirewallBackend":{"Driver":"nftables"}}';;"#

    @Test func `if Docker writes nftables rules, the network is opened for peers, and --print changes nothing`()
        throws
    {
        try docker("\(Self.noNetwork)\n\(Self.withNftables)")
        let shown = try run(["--print"])
        #expect(shown.status == 0 && shown.output.contains("gateway_mode_ipv4=nat-unprotected"), "\(shown)")
        #expect(shown.output.contains("--subnet 10.244.7.0/24 --gateway 10.244.7.1"), "\(shown)")
        #expect(!read("calls").contains("create"))
        try docker("\(Self.noNetwork)\ninfo*) echo '{}';;")
        #expect(try run(["--print"]).output.contains("gateway_mode") == false)
    }

    @Test(arguments: ["local", "remote"])
    func `if an old client omits the firewall backend, its own daemon's socket tells`(daemon: String) throws {
        let address = try #require(UnixSocketAddress(path: "\(folder)/docker.sock"))
        let listener = socket(AF_UNIX, Int32(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue), 0)
        defer { close(listener) }
        let bound = address.withPointer { bind(listener, $0, $1) }
        try #require(bound == 0)
        try #require(listen(listener, 1) == 0)
        DispatchQueue(label: "dockerd").async {
            let client = accept(listener, nil, nil)
            defer { close(client) }
            var request = [UInt8](repeating: 0, count: 1_024)
            let answer = "HTTP/1.0 200 OK\r\n\r\n" + #"{"ID": "local", "FirewallBackend": {"Driver": "nftables"}}"#
            _ = recv(client, &request, 1_024, 0)
            _ = send(client, answer, answer.utf8.count, Int32(MSG_NOSIGNAL))
            shutdown(client, Int32(SHUT_RDWR))
        }
        try docker(Self.noNetwork + #"info*) echo '{"ID":"\#(daemon)"}';;"#)
        let shown = try run(["--print"])
        #expect(shown.status == 0, "\(shown)")
        #expect(shown.output.contains("nat-unprotected") == (daemon == "local"))
    }

    @Test(arguments: [false, true], [false, true])
    func `the network is made anew if Docker has changed its firewall backend`(hadNftables: Bool, hasNftables: Bool)
        throws
    {
        let mode = hadNftables ? #""com.docker.network.bridge.gateway_mode_ipv4": "nat-unprotected""# : ""
        try docker(Self.network(7, options: mode) + (hasNftables ? Self.withNftables : ""))
        let fitted = try run([])
        #expect(fitted.output.contains(hadNftables == hasNftables ? " unchanged" : " changed"), "\(fitted)")
        #expect(read("calls").contains("network create") == (hadNftables != hasNftables))
        #expect(read("calls").contains("nat-unprotected") == (hasNftables && !hadNftables))
    }

    @Test(arguments: [("kill -KILL $$", "was ended by signal 9"), ("yes", "its answer is too large")])
    func `a runtime that crashes or answers without end is not called slow`(script: String, words: String) throws {
        try docker("*) \(script);;")
        let failed = try run([])
        #expect(failed.status == 5 && failed.errors.contains(words), "\(failed)")
    }

    @Test func `a network that leasectl did not create is left alone`() throws {
        try docker(#"'network inspect') echo '[{"Labels": {}}]';;"#)
        let refused = try run([])
        #expect(refused.status == 5 && refused.errors.contains("that leasectl did not create"), "\(refused)")
        #expect(read("calls").hasSuffix("network inspect felt\n"))
    }

    @Test func `a runtime that is missing or does not answer is reported by name`() throws {
        let missing = try run([], path: "")
        #expect(missing.status == 4 && missing.errors.contains("docker is not installed"), "\(missing)")
        try docker("*) echo 'Cannot connect to the Docker daemon' >&2; exit 1;;")
        let down = try run([])
        #expect(down.status == 5 && down.errors.contains("Cannot connect to the Docker daemon"), "\(down)")
    }

    @Test(arguments: [
        ("10.244.7.1/31", "has no room for containers"), ("127.0.0.1/8", "lo already has 127.0.0.1/8"),
    ])
    func `no network is made from a subnet that is too small or belongs to another interface`(
        subnet: String, words: String
    ) throws {
        try write("FLANNEL_SUBNET=\(subnet)\n", to: "subnet.env")
        try docker("\(Self.noNetwork)\ninfo*) echo '{}';;")
        let refused = try run([])
        #expect(refused.status == 5 && refused.errors.contains(words), "\(refused)")
        #expect(!read("calls").contains("create"))
    }

    @Test func `if the new network cannot be made, the remaining commands are shown`() throws {
        try docker(
            """
            \(Self.network(9))
            'ps --all') echo web;;
            'inspect --format') echo 0123456789ab www;;
            info*) echo '{}';;
            'network create') echo 'Error response from daemon: Pool overlaps' >&2; exit 1;;
            """)
        let failed = try run([])
        #expect(failed.status == 5 && failed.errors.contains("docker network create: Error response"), "\(failed)")
        #expect(failed.errors.contains("    docker network connect --alias www felt web\n"), "\(failed)")
        #expect(read("calls").contains("network disconnect --force felt web\nnetwork rm felt\nnetwork create"))

        // The previous network is gone, so only the file knows the container.
        try docker("\(Self.noNetwork)\ninfo*) echo '{}';;\n'network connect') echo 'busy' >&2; exit 1;;")
        let busy = try run([])
        #expect(busy.status == 5 && busy.errors.contains("web is without a network: busy"), "\(busy)")
        try docker("\(Self.network(7))\ninfo*) echo '{}';;")
        let finished = try run([])
        #expect(finished.status == 0 && finished.errors.contains("new addresses for web"), "\(finished)")
        #expect(read("calls").hasSuffix("network connect --alias www felt web\n"))
        #expect(try run([]).errors.isEmpty)
    }

    private static let previous =
        "\(network(9))\n'ps --all') echo web;;\n"
        + "'inspect --format') echo 0123456789ab;;\ninfo*) echo '{}';;\n"

    @Test func `a subnet that changes while the command runs is applied too, with one result`() throws {
        let change = "sed -i s/244.7/244.8/ \(folder)/subnet.env"
        try docker(Self.previous + "'network connect') \(change);;")
        let moved = try run(["-o", "json"])
        #expect(moved.status == 0, "\(moved)")
        let result = try JSONValue(parsing: moved.output.utf8)
        #expect(result["subnet"] == .string("10.244.8.0/24"))
        #expect(result["moved"] == .array([.string("web")]))
        let created = read("calls").split(separator: "\n").filter { $0.hasPrefix("network create") }
        #expect(created.map { $0.split(separator: " ")[3] } == ["10.244.7.0/24", "10.244.8.0/24"])
    }

    @Test func `a subnet that changes while daemon.json is written becomes the pool`() throws {
        try docker("'version --format') sed -i s/244.7/244.8/ \(folder)/subnet.env; echo 28.2.2;;")
        #expect(try run(["--compose", "--daemon-file", "\(folder)/daemon.json"]).status == 0)
        #expect(read("daemon.json").contains("10.244.8.0/24"))
        #expect(read("daemon.json.before-felt") == "{}\n")
    }

    @Test func `a device is not replaced by a daemon.json`() throws {
        try docker("'version --format') echo 28.2.2;;")
        let refused = try run(["--compose", "--daemon-file", "/dev/null", "--dry-run"])
        #expect(refused.status == 5)
        #expect(refused.errors.contains("not a regular file"), "\(refused)")
    }

    @Test func `a subnet that never settles fails the command, so that its unit tries again`() throws {
        try docker(Self.previous + "'network rm') sed -i 's/244.7/244.8/;t;s/244.8/244.7/' \(folder)/subnet.env;;")
        let failed = try run([])
        #expect(failed.status == 5)
        #expect(failed.errors.contains("keeps changing"), "\(failed)")
    }

    @Test func `the pool of --compose follows the machine into another range, and the copy stays`() throws {
        try docker("\(Self.noNetwork)\n'version --format') echo 28.2.2;;")
        let file = ["--daemon-file", "\(folder)/daemon.json"]
        #expect(try run(["--compose"] + file).status == 0)
        try write("FLANNEL_NETWORK=10.77.0.0/16\nFLANNEL_SUBNET=10.77.3.1/24\n", to: "subnet.env")
        #expect(try run(file).status == 0)
        #expect(read("daemon.json").contains("10.77.3.0/24"))
        #expect(read("daemon.json.before-felt") == "{}\n")
        #expect(!read("calls").contains("network create"))
    }

    @Test func `if Docker refuses to reserve the gaps, a container gets its address as a fixed one`() throws {
        let pool = #""IPAM": {"Config": [{"Subnet": "10.244.7.0/24", "Gateway": "10.244.7.1"}]}, "Labels""#
        try docker(
            """
            'inspect --format') echo 0123456789ab ip=10.244.9.3;;
            'network create') case "$*" in *macvlan*) echo 'Error: no such driver'; exit 1;; esac;;
            \(Self.previous.replacing(#""Labels""#, with: pool))
            """)
        let moved = try run([])
        #expect(moved.status == 0, "\(moved)")
        #expect(moved.errors.contains("web keeps its address as a fixed one"), "\(moved)")
        #expect(read("calls").contains("network connect --ip 10.244.7.3 felt web\n"))
    }

    @Test func `a container that ends again and again is stopped while its network changes`() throws {
        try docker(
            Self.previous
                + "'network disconnect') [ -e \(folder)/stopped ] || { echo 'container 1 is not connected to network "
                + "felt' >&2; exit 1; };;\n'stop web') touch \(folder)/stopped;;")
        let moved = try run([])
        #expect(moved.status == 0 && moved.errors.contains("new addresses for web"), "\(moved)")
        #expect(read("calls").hasSuffix("network connect felt web\nstart web\n"), "\(read("calls"))")
    }

    @Test func `a container that was started with its network's ID has to be made again`() throws {
        try docker(
            Self.previous
                + "'network connect') echo 'could not find a network matching network mode 12ab' >&2; exit 1;;")
        let moved = try run([])
        #expect(moved.status == 5 && moved.errors.contains("recreate web"), "\(moved)")
        try docker("\(Self.network(7))\ninfo*) echo '{}';;")
        #expect(try run([]).status == 0)
    }

    @Test(arguments: [
        ("20.10.24", "12ab", false), ("24.0.6", "12ab", false), ("24.0.7", "12ab", true), ("26.1.5", "12", true),
        ("26.1.5", "felt", false), ("26.1.5", "34cd", false),
    ])
    func `an outdated network of the same subnet stays only if Docker would refuse to reconnect a container`(
        version: String, mode: String, isKept: Bool
    ) throws {
        try docker(
            """
            'network inspect') echo '[{"Id": "12ab", "Labels": {"felt.lease": "10.244.7.1/24 mtu 1450 nat true"}}]';;
            'ps --all') echo web;;
            'inspect --format') echo \(mode);;
            'version --format') echo \(version);;
            """)
        let fitted = try run([])
        #expect(fitted.status == 0, "\(fitted)")
        #expect(fitted.errors.contains("--force") == isKept, "\(fitted)")
        #expect(read("calls").contains("network disconnect") == !isKept)
        #expect(try run(["--force"]).status == 0)
        #expect(read("calls").contains("network disconnect"))
    }

    @Test func `a network that Docker refuses with IPv6 gets IPv4, until something changes`() throws {
        try write(read("subnet.env") + "FLANNEL_IPV6_SUBNET=fd00:7::1/64\n", to: "subnet.env")
        let others = """
            \(Self.withNftables)
            'ps --all') echo web;;
            'inspect --format') echo 0123456789ab ip6=fd00:9::5;;
            'version --format') cat \(folder)/version;;
            'network create' | 'network connect') case "$*" in *--ipv6* | *--ip6*) echo 'no forwarding'; exit 1;; esac;;
            """
        try write("29.7.2", to: "version")
        try docker(Self.network(7) + others)
        let first = try run([])
        #expect(first.status == 0, "\(first)")
        #expect(first.errors.contains(#""ip-forward": false"#))
        #expect(read("calls").hasSuffix("network connect felt web\n"))

        let refusal = try #require(read("calls").firstMatch(of: /felt.ipv6-refused=(.*) felt\n/)).1
        let labels = #"nat false ipv6 fd00:7::/64", "felt.ipv6-refused": "\#(refusal)"#
        let network = Self.network(7, options: #""com.docker.network.bridge.gateway_mode_ipv4": "nat-unprotected""#)
        try docker(network.replacing("nat false", with: labels) + others)
        #expect(try run([]).output.contains(" unchanged"))
        #expect(try run(["--force"]).output.contains(" changed"))
        try write("30.0.0", to: "version")
        #expect(try run([]).output.contains(" changed"))
    }

    @Test(arguments: [false, true])
    func `back with iptables, Compose's networks are protected again unless the owner had opened them`(isOwners: Bool)
        throws
    {
        let mode = isOwners ? #""com.docker.network.bridge.gateway_mode_ipv4": "nat-unprotected""# : ""
        try write(#"{"default-network-opts": {"bridge": {\#(mode)}}}"#, to: "daemon.json")
        for (backend, isOpen) in [(Self.withNftables, true), ("", isOwners)] {
            try docker("'version --format') echo 29.7.2;;\n" + backend)
            #expect(try run(["--compose", "--daemon-file", "\(folder)/daemon.json"]).status == 0)
            #expect(read("daemon.json").contains("nat-unprotected") == isOpen)
        }
    }

    @Test(arguments: [(20, false), (29, true)])
    func `daemon.json keeps its other settings, and gets only options that this Docker knows`(
        release: Int, hasOptions: Bool
    ) throws {
        let options = #""default-network-opts": {"bridge": {"com.docker.network.bridge.enable_icc": "false"}}"#
        let pools = #""default-address-pools": [{"base": "10.77.0.0/16", "size": 24}]"#
        try write(
            #"{"debug": true, "bip": "10.244.7.1/24", \#(pools)\#(hasOptions ? ", \(options)" : "")}"#,
            to: "settings.json")
        try #require(symlink("settings.json", "\(folder)/daemon.json") == 0)
        chmod("\(folder)/daemon.json", 0o600)
        try docker("\(Self.noNetwork)\n'version --format') echo \(release).1.2;;\n\(Self.withNftables)")
        let file = ["--compose", "--daemon-file", "\(folder)/daemon.json"]
        let written = try run(file)
        #expect(written.status == 0 && written.errors.contains("systemctl restart docker"), "\(written)")
        let text = read("daemon.json")
        #expect(text.contains(#""debug": true"#) && text.contains(#""base": "10.244.7.0/24""#))
        #expect(written.errors.contains("which was") && written.errors.contains("10.77.0.0/16"), "\(written)")
        #expect(read("settings.json") == text)
        #expect(text.contains("nat-unprotected") == hasOptions && text.contains("default-network-opts") == hasOptions)
        #expect(text.contains("enable_icc") == hasOptions && text.contains(#""bip": "172.17.0.1/16""#))
        var status = stat()
        stat("\(folder)/daemon.json", &status)
        #expect(status.st_mode & 0o777 == 0o600)
        // From now on without --compose, as felt-network@docker calls it.
        let again = try run(Array(file.dropFirst()))
        #expect(again.status == 0 && again.output.contains("unchanged") && read("daemon.json") == text)
        try write("FLANNEL_NETWORK=10.244.0.0/16\nFLANNEL_SUBNET=10.244.9.1/24\nFLANNEL_MTU=1450\n", to: "subnet.env")
        #expect(try run(Array(file.dropFirst())).output.contains("changed"))
        #expect(read("daemon.json").contains(#""base": "10.244.9.0/24""#))

        #expect(read("daemon.json.before-felt").contains("10.77.0.0/16"))
        for broken in ["{ broken", #"{"data-root": "/a", "data-root": "/b"}"#] {
            try write(broken, to: "daemon.json")
            let refused = try run(file)
            #expect(refused.status != 0 && refused.errors.contains("daemon.json"), "\(refused)")
            #expect(read("daemon.json") == broken)
        }
    }

    @Test(arguments: [
        nil, #"{"bridge": null, "default-network-opts": null}"#, #"{"default-network-opts": {"bridge": null}}"#,
    ])
    func `settings that are missing or null are written, and the copy never gets them`(original: String?) throws {
        if let original { try write(original, to: "daemon.json") }
        try docker("\(Self.noNetwork)\n'version --format') echo 29.1.2;;\n\(Self.withNftables)")
        for mtu in ["1450", "1300"] {
            try write("FLANNEL_SUBNET=10.244.7.1/24\nFLANNEL_MTU=\(mtu)\n", to: "subnet.env")
            #expect(try run(["--compose", "--daemon-file", "\(folder)/daemon.json"]).status == 0)
            #expect(read("daemon.json").contains(mtu) && read("daemon.json").contains("bip"))
            #expect(read("daemon.json.before-felt") == original ?? "{}\n")
        }
    }
}
