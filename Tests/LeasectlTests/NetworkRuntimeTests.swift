import Glibc
import POSIX
import Testing

/// `leasectl network` with the fake runtimes of Tests/Runtimes, which answer as the real ones do.
@Suite final class NetworkRuntimeTests {
    private static let fakes = Files.parent(of: Files.parent(of: #filePath)) + "/Runtimes"
    private let folder: String

    /// The runtime has a network for 10.244.7.0/24 with three containers, and the machine has moved to 10.244.9.0/24.
    init() throws {
        var template = Array("/tmp/felt-runtime-XXXXXX".utf8CString)
        try #require(mkdtemp(&template) != nil)
        folder = String(decoding: template.dropLast().map { UInt8(bitPattern: $0) }, as: UTF8.self)
        try set("subnet.env", "FLANNEL_SUBNET=10.244.9.1/24\nFLANNEL_MTU=1450\nFLANNEL_IPMASQ=true\n")
        try set("label", "10.244.7.1/24 mtu 1450 nat false")
        try set("containers", "off db web")
    }

    deinit {
        for name in Files.entries(of: folder) { unlink("\(folder)/\(name)") }
        rmdir(folder)
    }

    private func set(_ name: String, _ text: String) throws {
        try Files.write(Array(text.utf8), to: "\(folder)/\(name)")
    }

    private func read(_ name: String) -> String {
        String(decoding: (try? Files.read("\(folder)/\(name)")) ?? [], as: UTF8.self)
    }

    private func run(_ arguments: String...) throws -> LeasectlRun {
        try set("changes", "")
        return try LeasectlRun(
            ["--database", "\(folder)/felt.db", "network", "--subnet-file", "\(folder)/subnet.env"] + arguments,
            environment: [
                "PATH": "\(Self.fakes):/usr/bin:/bin", "FAKE_RUNTIME": folder, "DOCKER_HOST": "unix://\(folder)/none",
            ])
    }

    private func connections(in commands: String) -> [Substring] {
        commands.split(separator: "\n").compactMap { $0.firstMatch(of: /network connect (.*)/)?.1 }
    }

    // MARK: Docker

    @Test func `an address that was not fixed is not fixed by the run that follows a failure`() throws {
        try set("failing", "5")
        #expect(try run("docker").status == 5)
        try set("failing", "")
        #expect(try run("docker").status == 0)
        #expect(connections(in: read("changes")) == ["--alias www felt web", "--ip 10.244.9.77 felt db", "felt off"])
    }

    @Test(arguments: [
        ("26.1.5", "3da41168385b", true), ("24.0.6", "3da41168385b", false), ("26.1.5", "felt", false),
        ("26.1.5", "9b5f951920f9", false), ("26.1.5", "shop_default", false), ("26.1.5", "db", false),
    ])
    func `after a prune, a container is bound only by an ID that Docker would refuse`(
        version: String, mode: String, isBound: Bool
    ) throws {
        unlink("\(folder)/label")
        try set("version", version)
        try set("mode-off", mode)
        let made = try run("docker")
        #expect(made.status == (isBound ? 5 : 0), "\(made)")
        #expect(made.errors.contains("recreate off") == isBound, "\(made)")
        #expect(connections(in: read("changes")).contains("felt off") == !isBound)
    }

    // MARK: podman

    @Test func `podman 5 keeps the host part and the MAC address of each running container`() throws {
        let moved = try run("podman")
        #expect(moved.status == 0, "\(moved)")
        #expect(moved.errors == "leasectl: new addresses for web, db, off\n")
        #expect(read("changes").contains("--opt mtu=1450 --ip-range 10.244.9.2-10.244.9.223 felt\n"))
        #expect(
            connections(in: read("changes")) == [
                "--alias www --ip 10.244.9.2 --mac-address ca:bd:26:d6:31:28 felt web",
                "--ip 10.244.9.77 --mac-address 4a:1c:09:c6:3b:5c felt db", "felt off",
            ])
        #expect(try run("podman").output.contains(" unchanged"))
        #expect(read("changes") == "")
    }

    @Test func `podman 5 without aardvark-dns gets a network without DNS`() throws {
        try set("dns", "")
        #expect(try run("podman", "--dry-run").output.contains(" --disable-dns felt\n"))
    }

    @Test func `podman 3 gets neither addresses, a range nor IPv6`() throws {
        try set("version", "3.4.4")
        try set("subnet.env", read("subnet.env") + "FLANNEL_IPV6_SUBNET=fd00:9::1/64\n")
        let shown = try run("podman", "--dry-run")
        #expect(shown.errors.contains("podman 3.4.4 takes one subnet"), "\(shown)")
        #expect(shown.output.contains("nat false' --opt 'mtu=1450' felt\n"), "\(shown)")
        #expect(connections(in: shown.output) == ["--alias www felt web", "felt db", "felt off"])
        #expect(read("changes") == "")
    }

    @Test func `podman 3.0 is refused before a container is disconnected`() throws {
        try set("version", "3.0.1")
        let refused = try run("podman")
        #expect(refused.status == 5)
        #expect(refused.errors.contains("remove off, db, web first"), "\(refused)")
        #expect(read("changes") == "")
    }

    // MARK: Incus and LXD

    @Test(arguments: [("incus", "incus"), ("lxd", "lxc")])
    func `a bridge of Incus or LXD is changed in place, with its fixed addresses`(runtime: String, program: String)
        throws
    {
        let moved = try run(runtime)
        #expect(moved.status == 0, "\(moved)")
        #expect(moved.errors.contains("`\(program) restart --project shop off; \(program) restart db web`"), "\(moved)")
        #expect(
            read("changes") == """
                config device unset db eth0 ipv4.address
                network set felt0 ipv4.address=10.244.9.1/24 ipv4.nat=false bridge.mtu=1450 \
                user.felt.lease=10.244.9.1/24 mtu 1450 nat false guests ipv4.dhcp.ranges=10.244.9.2-10.244.9.223
                config device set db eth0 ipv4.address=10.244.9.77

                """)
        #expect(try run(runtime).output.contains(" unchanged"))
    }

    @Test func `an instance of Incus keeps its address within the guests' block`() throws {
        try set("subnet.env", "FLANNEL_SUBNET=10.244.7.1/24\nFLANNEL_IPMASQ=true\nFELT_GUESTS=10.244.7.224/27\n")
        let improved = try run("incus")
        #expect(improved.errors == "")
        #expect(read("changes").hasSuffix(" ipv4.dhcp.ranges=10.244.7.2-10.244.7.223,10.244.7.228-10.244.7.228\n"))
    }

    // MARK: Failures

    @Test(arguments: ["docker", "podman"], 1...8)
    func `whichever command fails, the next run connects all containers`(runtime: String, failing: Int) throws {
        try set("failing", "\(failing)")
        let failed = try run(runtime)
        #expect(failed.status == 5, "\(failed)")
        #expect(failed.errors.contains("busy"), "\(failed)")
        let connected = connections(
            in: read("changes").split(separator: "\n").enumerated()
                .filter { $0.offset + 1 != failing }.map { $0.element + "\n" }.joined())
        try set("failing", "")
        #expect(try run(runtime).status == 0)
        let all = connected + connections(in: read("changes"))
        #expect(all.compactMap { $0.split(separator: " ").last }.sorted() == ["db", "off", "web"])
        #expect(read("unconnected-\(runtime)-felt") == "")
    }
}
