import Addressing
import Formats
import Glibc
import POSIX
import Testing

@testable import Agent
@testable import Node

@Suite(.serialized) struct SubnetFileTests {
    let scratch: Scratch

    init() throws { scratch = try Scratch() }

    private func contents(mtu: UInt32 = 1450) throws -> LeaseForRuntimes {
        LeaseForRuntimes(
            network: try IPv4Block(parsing: "10.5.0.0/16"), subnet: try IPv4Block(parsing: "10.5.72.0/24"), mtu: mtu,
            masquerades: false)
    }

    private func file(_ name: String) -> SubnetFile {
        SubnetFile(path: "\(scratch.path)/\(name)", copy: "\(scratch.path)/copy")
    }

    @Test func `feltd removes only a subnet file that it wrote`() throws {
        let file = file("subnet.env")
        try scratch.file("subnet.env", "FLANNEL_NETWORK=10.9.0.0/16\n")
        #expect(!file.withdraw())
        try file.write(contents())
        #expect(file.withdraw() && scratch.text("subnet.env") == nil)
        try file.write(contents())
        try scratch.file("subnet.env", "FLANNEL_NETWORK=10.9.0.0/16\n")
        #expect(!file.withdraw())
        #expect(scratch.text("subnet.env") == "FLANNEL_NETWORK=10.9.0.0/16\n")
    }

    @Test func `the file has flannel's format, line by line`() throws {
        try file("subnet.env").write(contents())
        #expect(
            scratch.text("subnet.env") == """
                FLANNEL_NETWORK=10.5.0.0/16
                FLANNEL_SUBNET=10.5.72.1/24
                FLANNEL_MTU=1450
                FLANNEL_IPMASQ=false

                """)
    }

    @Test func `CNI leaves the guests' block alone`() throws {
        var lease = try contents()
        lease.guests = try IPv4Block(parsing: "10.5.72.224/27")
        try CNIFile(path: "\(scratch.path)/felt.conflist", runDirectory: scratch.path).write(lease)
        let list = try JSONValue(parsing: (scratch.text("felt.conflist") ?? "").utf8)
        let range = list["plugins"]?.elements.first?["ipam"]?["ranges"]?.elements.first?.elements.first
        #expect(range?["rangeEnd"]?.string == "10.5.72.223")
    }

    @Test func `everybody can read the file and its folders, whatever the umask`() throws {
        let before = umask(0o077)
        defer { umask(before) }
        try file("run/flannel/subnet.env").write(contents())
        #expect(try scratch.mode("run") == 0o755 && scratch.mode("run/flannel") == 0o755)
        #expect(try scratch.mode("run/flannel/subnet.env") == 0o644)
    }

    @Test func `the file is replaced when something changes, and not touched otherwise`() throws {
        let file = file("subnet.env")
        try file.write(contents())
        let first = try scratch.status("subnet.env")
        try file.write(contents())
        let second = try scratch.status("subnet.env")
        #expect(first.st_ino == second.st_ino && first.st_mtim.tv_nsec == second.st_mtim.tv_nsec)
        try file.write(contents(mtu: 1400))
        #expect(try scratch.status("subnet.env").st_ino != first.st_ino, "a new file, renamed over the old one")
        #expect(scratch.text("subnet.env")?.contains("FLANNEL_MTU=1400\n") == true)
        #expect(scratch.text("subnet.env.new") == nil)
    }

    @Test func `a link in place of the temporary file is not followed`() throws {
        let victim = try scratch.file("victim", "precious")
        #expect(symlink(victim, "\(scratch.path)/subnet.env.new") == 0)
        try file("subnet.env").write(contents())
        #expect(scratch.text("victim") == "precious")
    }

    @Test func `a folder that cannot be created is reported in one line, and nothing is left`() throws {
        let path = try scratch.file("file", "") + "/below/subnet.env"
        let error = #expect(throws: RuntimeFileError.self) { try file("file/below/subnet.env").write(contents()) }
        #expect(error?.description.contains(path) == true && error?.description.contains("--subnet-file") == true)
        try #require(mkdir("\(scratch.path)/subnet.env", 0o755) == 0)
        #expect(throws: RuntimeFileError.self) { try file("subnet.env").write(contents()) }
        #expect(scratch.text("subnet.env.new") == nil)
    }

    @Test(arguments: ["0.4.0", "1.0.0"])
    func `the CNI configuration is withdrawn, also that of an earlier release`(version: String) throws {
        let file = CNIFile(path: "\(scratch.path)/felt.conflist", runDirectory: scratch.path)
        try file.write(contents())
        let text = try #require(scratch.text("felt.conflist")).replacing("0.4.0", with: version)
        try Files.write(Array(text.utf8), to: "\(scratch.path)/felt.conflist")
        #expect(file.withdraw())
        #expect(scratch.text("felt.conflist") == nil)
    }

    @Test func `the CNI configuration gives the bridge the leased subnet`() throws {
        let contents = LeaseForRuntimes(
            network: try IPv4Block(parsing: "10.5.0.0/16"), subnet: try IPv4Block(parsing: "10.5.72.0/24"), mtu: 1450,
            masquerades: true)
        try CNIFile(path: "\(scratch.path)/net.d/10-felt.conflist", runDirectory: scratch.path).write(contents)
        let members = try JSONValue(parsing: Files.read("\(scratch.path)/net.d/10-felt.conflist"))
        guard case .array(let plugins) = members["plugins"], let bridge = plugins.first, let ipam = bridge["ipam"]
        else {
            Issue.record("\(members)")
            return
        }
        #expect(members["cniVersion"] == .string("0.4.0") && members["name"] == .string("felt"))
        #expect(
            bridge["type"] == .string("bridge") && bridge["mtu"] == .number(1450) && bridge["ipMasq"] == .bool(false))
        // Without this the plugin fails once the subnet has changed.
        #expect(bridge["forceAddress"] == .bool(true))
        #expect(ipam["ranges"] == .array([.array([.object(["subnet": .string("10.5.72.0/24")])])]))
        #expect(ipam["routes"] == .array([.object(["dst": .string("0.0.0.0/0")])]))
        #expect(try scratch.mode("net.d/10-felt.conflist") == 0o644)
        // Two networks on one machine cannot share a bridge.
        try CNIFile(path: "\(scratch.path)/shop", instance: Instance(parsing: "shop"), runDirectory: scratch.path)
            .write(contents)
        let text = try #require(scratch.text("shop"))
        #expect(text.contains(#""name": "felt-shop""#) && text.contains(#""bridge": "cni-shop""#))
    }
}
