import Addressing
import Glibc
import POSIX
import Testing

@testable import Diagnosis

/// A folder that replaces a machine's root, removed with this object.
final class MachineRoot {
    let path: String

    init(_ files: [String: String]) throws {
        var template = Array("/tmp/felt-doctor-XXXXXX".utf8CString)
        path = String(cString: try #require(mkdtemp(&template)))
        for (name, text) in files {
            try Remedy.file(path: name, contents: text).apply(to: HostFiles(root: path))
        }
    }

    deinit {
        _ = try? ChildProcess.run(["rm", "-rf", path], limit: .seconds(10))
    }

    var files: HostFiles { HostFiles(root: path) }
}

@Suite struct ReadingTests {
    private static let udev = ["/usr/lib/systemd/systemd-udevd": ""]
    private static let persistent = "[Match]\nOriginalName=*\n\n[Link]\nMACAddressPolicy=persistent\n"

    @Test(arguments: ["flannel-wg", "flannel-wg-shop"])
    func `the packaged files keep network managers away from WireGuard devices`(device: String) throws {
        let root = try MachineRoot([
            "/run/systemd/netif/state": "", "/etc/systemd/network/50-all.network": "[Match]\nKind=wireguard\n",
            "/run/NetworkManager/devices": "",
            "/etc/NetworkManager/conf.d/10.conf": "[keyfile]\nunmanaged-devices=type:vxlan\n",
        ])
        #expect(root.files.networkdFile(for: device, kind: "wireguard") != nil)
        #expect(root.files.networkManagerReason(for: device, kind: "wireguard") != nil)
        try DropIn.network("flannel.1").apply(to: root.files)
        try DropIn.networkManager("flannel.1").apply(to: root.files)
        #expect(root.files.networkdFile(for: device, kind: "wireguard") == nil)
        #expect(root.files.networkManagerReason(for: device, kind: "wireguard") == nil)
    }

    @Test func `udev's default policy applies to the device until our file precedes it`() throws {
        let bare = Self.udev.merging(["/usr/lib/systemd/network/99-default.link": Self.persistent]) { $1 }
        let root = try MachineRoot(bare)
        let found = root.files.macPolicy(of: "flannel.1")
        #expect(found == "/usr/lib/systemd/network/99-default.link: persistent")
        try DropIn.link("flannel.1").apply(to: root.files)
        #expect(root.files.macPolicy(of: "flannel.1") == nil)
        #expect(root.files.macPolicy(of: "wg0") != nil)
    }

    @Test func `without udev its files have no effect`() throws {
        let root = try MachineRoot(["/usr/lib/systemd/network/99-default.link": Self.persistent])
        #expect(root.files.macPolicy(of: "flannel.1") == nil)
    }

    @Test
    func `a file in /etc hides the file of the same name, and a match on a MAC address does not apply to our device`()
        throws
    {
        let root = try MachineRoot(
            Self.udev.merging([
                "/usr/lib/systemd/network/99-default.link": Self.persistent,
                "/etc/systemd/network/99-default.link": "[Match]\nOriginalName=*\n[Link]\nMACAddressPolicy=none\n",
                "/etc/systemd/network/05-card.link":
                    "[Match]\nMACAddress=02:00:00:00:00:01\n[Link]\nMACAddressPolicy=random\n",
            ]) { $1 })
        #expect(root.files.macPolicy(of: "flannel.1") == nil)
    }

    @Test(
        arguments: [
            ("[Match]\nName=*\n[Network]\nDHCP=yes\n", true), ("[Match]\nName=eth* en*\n", false),
            ("[Match]\nKind=vxlan\n", true), ("[Match]\nName=!flannel.*\n", false), ("[Network]\nDHCP=yes\n", false),
            ("# [Match]\n; Name=*\n[Match]\nName=flannel.1\n[Link]\nUnmanaged=yes\n", false),
        ] as [(String, Bool)])
    func `systemd-networkd manages a device if its first matching file says so`(text: String, isManaged: Bool) throws {
        let root = try MachineRoot(["/run/systemd/netif/state": "", "/etc/systemd/network/50-all.network": text])
        #expect((root.files.networkdFile(for: "flannel.1") != nil) == isManaged)
        #expect(root.files.networkdRouteSetting()?.contains("by default") == true)
        try DropIn.network("flannel.1").apply(to: root.files)
        try DropIn.networkd.apply(to: root.files)
        #expect(root.files.networkdFile(for: "flannel.1") == nil)
        #expect(root.files.networkdRouteSetting() == nil)
    }

    @Test(
        arguments: [
            ("", true), ("[keyfile]\nunmanaged-devices=interface-name:flannel.*\n", false),
            ("[keyfile]\nunmanaged-devices=mac:02:00:00:00:00:01;type:vxlan\n", false),
            ("[keyfile]\nunmanaged-devices=*,except:interface-name:flannel.1\n", true),
            ("[device-felt]\nmatch-device=interface-name:flannel.1\nmanaged=0\n", false),
        ] as [(String, Bool)])
    func `NetworkManager ignores the devices that it is told to ignore`(text: String, isManaged: Bool) throws {
        let root = try MachineRoot(["/run/NetworkManager/devices": "", "/etc/NetworkManager/conf.d/10.conf": text])
        #expect((root.files.networkManagerReason(for: "flannel.1") != nil) == isManaged)
        if !text.contains("except") {
            try DropIn.networkManager("flannel.1").apply(to: root.files)
            #expect(root.files.networkManagerReason(for: "flannel.1") == nil)
        }
    }

    @Test(
        arguments: [
            ("hostname\n", true), ("denyinterfaces veth* flannel.*\n", false), ("allowinterfaces eth0\n", false),
            ("interface eth0\ndenyinterfaces flannel.1\n", true),
        ] as [(String, Bool)])
    func `dhcpcd ignores the devices that it is told to deny`(text: String, isManaged: Bool) throws {
        let root = try MachineRoot([
            "/etc/dhcpcd.conf": text, "/etc/systemd/system/multi-user.target.wants/dhcpcd.service": "",
        ])
        #expect((root.files.dhcpcdReason(for: "flannel.1") != nil) == isManaged)
    }

    @Test(arguments: [
        ("/run/dhcpcd/pid", 7, true), ("/run/dhcpcd.pid", 7, true), ("/run/dhcpcd/pid", 8, false),
        ("/run/dhcpcd/eth0.pid", 7, false), ("/run/dhcpcd/eth0-4.pid", 7, false),
    ])
    func `without its service, only a dhcpcd that runs as the manager counts`(
        file: String, process: Int, isManaged: Bool
    ) throws {
        let root = try MachineRoot(["/etc/dhcpcd.conf": "hostname\n", file: "\(process)\n", "/proc/7/comm": "dhcpcd\n"])
        #expect((root.files.dhcpcdReason(for: "flannel.1") != nil) == isManaged)
    }

    @Test func `address pools are read from the files of Docker and podman`() throws {
        let root = try MachineRoot([
            "/etc/docker/daemon.json":
                #"{"bip":"10.244.9.1/24","default-address-pools":[{"base":"10.200.0.0/16","size":24}]}"#,
            "/etc/containers/networks/lab.json": #"{"subnets":[{"subnet":"10.244.3.0/24","gateway":"10.244.3.1"}]}"#,
            "/etc/containers/containers.conf":
                "[network]\ndefault_subnet = \"10.99.0.0/16\"\ndefault_subnet_pools = [{\"base\" = \"10.100.0.0/16\", \"size\" = 24}]\n",
        ])
        let pools = root.files.containerPools().map { "\($0.owner.rawValue) \($0.block)" }
        #expect(
            pools == [
                "Docker 10.244.9.0/24", "Docker 10.200.0.0/16", "podman 10.244.3.0/24", "podman 10.99.0.0/16",
                "podman 10.100.0.0/16",
            ])
    }

    @Test func `the bridges of Incus and LXD, and podman's networks of leasectl, are told from others`() throws {
        let root = try MachineRoot([
            "/var/lib/lxd/networks/felt0/dnsmasq.leases": "",
            "/etc/containers/networks/felt.json":
                #"{"subnets":[{"subnet":"10.244.3.0/24"}],"labels":{"felt.lease":"10.244.3.1/24 mtu 1450 nat true"}}"#,
            "/etc/containers/networks/lab.json": #"{"subnets":[{"subnet":"10.244.4.0/24"}]}"#,
        ])
        #expect(root.files.instanceRuntime(of: "felt0") == "lxd")
        #expect(root.files.instanceRuntime(of: "felt1") == nil)
        #expect(root.files.containerPools().filter { $0.file != nil }.map(\.isOfLeasectl) == [true, false])
    }

    @Test(arguments: ["", "{", "[]", #"{"bip":7}"#, #"{"bip":"x/y"}"#, "\u{0}\u{1}"])
    func `a file without pools gives none`(text: String) throws {
        let root = try MachineRoot(["/etc/docker/daemon.json": text])
        #expect(root.files.containerPools().allSatisfy { $0.file == nil })
    }

    @Test func `a remedy never overwrites a file, and adds a line at the end`() throws {
        let root = try MachineRoot(["/etc/dhcpcd.conf": "hostname", "/etc/systemd/network/10-felt.link": "mine\n"])
        #expect(throws: DoctorFailure.self) { try DropIn.link("flannel.1").apply(to: root.files) }
        try DropIn.dhcpcd("flannel.1").apply(to: root.files)
        #expect(root.files.text("/etc/dhcpcd.conf") == "hostname\ndenyinterfaces flannel.*\n")
    }

    @Test func `a subnet that podman or CNI gives to containers is in use without a bridge`() throws {
        let root = try MachineRoot([
            "/etc/containers/networks/shop.json": #"{"subnets":[{"subnet":"10.244.7.0/24"}]}"#,
            "/etc/cni/net.d/10-felt.conflist": #"{"plugins":[{"ipam":{"subnet":"10.244.8.0/24"}}]}"#,
        ])
        func use(_ text: String) throws -> String? { root.files.otherUse(of: try IPv4Block(parsing: text)) }
        #expect(try use("10.244.7.0/24")?.contains("podman network rm shop") == true)
        #expect(try use("10.244.8.0/24")?.hasPrefix("/etc/cni/net.d/10-felt.conflist") == true)
        #expect(try use("10.244.9.0/24") == nil)
    }

    @Test(arguments: [
        ("networkd/10-felt.link", DropIn.link("flannel.1")), ("networkd/10-felt.network", DropIn.network("flannel.1")),
        ("networkd/50-felt.conf", DropIn.networkd), ("NetworkManager/felt.conf", DropIn.networkManager("flannel.1")),
    ])
    func `the drop-in files are the same as in the package`(name: String, remedy: Remedy) throws {
        let package = "/" + #filePath.split(separator: "/").dropLast(3).joined(separator: "/")
        guard case .file(_, let contents) = remedy else { throw DoctorFailure("\(name) is no file") }
        #expect(HostFiles(root: package).text("/Packaging/\(name)") == contents)
    }
}
