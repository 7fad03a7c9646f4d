package import Addressing
internal import Formats
internal import Glibc
internal import POSIX

/// The machine's configuration files, and what they say about other programs.
package struct HostFiles: Sendable {
    /// A prefix of all paths: "" for this machine, or the mount point of another machine's files.
    package let root: String

    package init(root: String = "") { self.root = root == "/" ? "" : root }

    func exists(_ path: String) -> Bool { access(root + path, F_OK) == 0 }

    /// Returns a file's contents. Nil if the file cannot be read or is larger than 1 MiB.
    package func text(_ path: String) -> String? {
        (try? Files.read(root + path)).map { String(decoding: $0, as: UTF8.self) }
    }

    /// The files of several folders, sorted by name. A file hides files of the same name in earlier folders.
    private func paths(in folders: [String], suffix: String) -> [String] {
        var found: [String: String] = [:]
        for folder in folders {
            for name in Files.entries(of: root + folder) where name.hasSuffix(suffix) {
                found[name] = "\(folder)/\(name)"
            }
        }
        return found.sorted { $0.key < $1.key }.map(\.value)
    }

    /// The package manager of the distribution in os-release. Nil if that file cannot be read.
    var packageManager: PackageManager? {
        (text("/etc/os-release") ?? text("/usr/lib/os-release")).map(PackageManager.init(osRelease:))
    }

    /// The service's --public-ip. Nil if it has none, or a name.
    var fixedPublicAddress: AnyIPAddress? {
        guard case .string(let text)? = json("/etc/felt/feltd.json")?["public-ip"] else { return nil }
        return try? AnyIPAddress(parsing: text)
    }

    /// Whether alerts are configured, but systemd does not start their unit at boot. A masked unit is off on purpose.
    var hasIdleAlerts: Bool {
        let links = ["multi-user.target.wants/felt-alert.service", "felt-alert.service"]
        return exists("/etc/felt/alert.env") && exists("/run/systemd/system")
            && !links.contains { exists("/etc/systemd/system/\($0)") }
    }

    // MARK: udev and systemd-networkd

    /// systemd's configuration folders, in the reverse order of systemd.link(5), so that later folders hide earlier
    /// ones.
    private static let systemdFolders = [
        "/lib/systemd", "/usr/lib/systemd", "/usr/local/lib/systemd", "/run/systemd", "/etc/systemd",
    ]

    /// The file whose MACAddressPolicy udev applies to the device. Nil if udev leaves the address alone.
    func macPolicy(of device: String) -> String? {
        let signs = ["/usr/lib/systemd/systemd-udevd", "/lib/systemd/systemd-udevd", "/run/udev"]
        guard signs.contains(where: exists),
            let (path, file) = systemdFile(".link", for: device, kind: "vxlan", nameKey: "OriginalName"),
            let policy = file.value("Link", "MACAddressPolicy"), policy != "none", !policy.isEmpty
        else { return nil }
        return "\(path): \(policy)"
    }

    private var runsNetworkd: Bool {
        // /run/systemd/netif itself exists wherever systemd is installed.
        exists("/run/systemd/netif/state")
            || exists("/etc/systemd/system/multi-user.target.wants/systemd-networkd.service")
    }

    /// The file that makes systemd-networkd manage the device. Nil if it does not.
    func networkdFile(for device: String, kind: String = "vxlan") -> String? {
        guard runsNetworkd, let (path, file) = systemdFile(".network", for: device, kind: kind, nameKey: "Name"),
            !INIFile.isTrue(file.value("Link", "Unmanaged"))
        else { return nil }
        return path
    }

    /// Why systemd-networkd removes the routes of others when it starts. Nil if it does not.
    func networkdRouteSetting() -> String? {
        guard runsNetworkd else { return nil }
        let main = Self.systemdFolders.reversed().map { "\($0)/networkd.conf" }.first(where: exists)
        let files =
            [main].compactMap(\.self) + paths(in: Self.systemdFolders.map { "\($0)/networkd.conf.d" }, suffix: ".conf")
        let settings = files.compactMap { path in
            text(path).flatMap { INIFile($0).value("Network", "ManageForeignRoutes") }.map { (value: $0, path: path) }
        }
        guard let setting = settings.last else { return "ManageForeignRoutes is not set, and yes by default" }
        return INIFile.isFalse(setting.value) ? nil : "\(setting.path): ManageForeignRoutes=\(setting.value)"
    }

    /// The first file that applies to the device. The others do not count.
    private func systemdFile(_ suffix: String, for device: String, kind: String, nameKey: String) -> (String, INIFile)?
    {
        for path in paths(in: Self.systemdFolders.map { "\($0)/network" }, suffix: suffix) {
            guard let file = text(path).map(INIFile.init) else { continue }
            let conditions = file.entries.filter { $0.section == "Match" }
            let isMatching = conditions.allSatisfy { condition in
                switch condition.key {
                case nameKey: Pattern.matchesList(condition.value, device)
                case "Kind", "Driver": Pattern.matchesList(condition.value, kind)
                case "Type": Pattern.matchesList(condition.value, suffix == ".link" ? "ether" : kind)
                // Other conditions are unlikely to match the device.
                default: false
                }
            }
            if isMatching, !conditions.isEmpty { return (path, file) }
        }
        return nil
    }

    // MARK: NetworkManager and dhcpcd

    /// Why NetworkManager manages the device. Nil if it does not, or is not installed.
    func networkManagerReason(for device: String, kind: String = "vxlan") -> String? {
        guard exists("/usr/sbin/NetworkManager") || exists("/run/NetworkManager") else { return nil }
        // NetworkManager.conf(5).
        let folders = ["/usr/lib", "/run", "/etc"].map { "\($0)/NetworkManager/conf.d" }
        var unmanaged: [String] = []
        for path in ["/etc/NetworkManager/NetworkManager.conf"] + paths(in: folders, suffix: ".conf") {
            guard let file = text(path).map(INIFile.init) else { continue }
            for entry in file.entries {
                let list = entry.value.split { ",;".contains($0) }.map(String.init)
                if entry.section == "keyfile", entry.key == "unmanaged-devices" {
                    unmanaged = entry.isAddition ? unmanaged + list : list
                }
                let isDevice = entry.section.hasPrefix("device") && entry.key == "match-device"
                if isDevice, INIFile.isFalse(file.value(entry.section, "managed")) { unmanaged += list }
            }
        }
        func names(_ specification: Substring) -> Bool {
            let text = INIFile.trimmed(specification)
            if text == "*" || text == "type:\(kind)" || text == "driver:\(kind)" { return true }
            return text.hasPrefix("interface-name:")
                && Pattern.matches(text.dropFirst(15).drop { $0 == "=" || $0 == "~" }, device)
        }
        let isExcepted = unmanaged.contains { $0.hasPrefix("except:") && names($0.dropFirst(7)) }
        if !isExcepted, unmanaged.contains(where: { names($0[...]) }) { return nil }
        return unmanaged.isEmpty ? "no unmanaged-devices" : "unmanaged-devices does not name it"
    }

    /// Whether dhcpcd runs as the manager of all interfaces, or will after a boot. A dhcpcd that ifupdown starts for one
    /// interface has that name in its PID file's.
    private var runsDhcpcd: Bool {
        let unit = "/etc/systemd/system/multi-user.target.wants/dhcpcd.service"
        // Versions before 9 use the second file.
        let processes = ["/run/dhcpcd/pid", "/run/dhcpcd.pid"].compactMap { text($0)?.prefix(while: \.isNumber) }
        return exists(unit) || processes.contains { text("/proc/\($0)/comm")?.hasPrefix("dhcpcd") == true }
    }

    /// Why dhcpcd configures the device (dhcpcd.conf(5)). Nil if it does not.
    func dhcpcdReason(for device: String) -> String? {
        let path = "/etc/dhcpcd.conf"
        guard runsDhcpcd, let text = text(path) else { return nil }
        var allowed: [Substring] = []
        for line in text.split(whereSeparator: \.isNewline) {
            let words = line.split(whereSeparator: \.isWhitespace)
            // The rest of the file configures single interfaces.
            if ["interface", "ssid", "profile", "arping"].contains(words.first) { break }
            let names = words.dropFirst().flatMap { $0.split(separator: ",") }
            if words.first == "denyinterfaces", names.contains(where: { Pattern.matches($0, device) }) { return nil }
            if words.first == "allowinterfaces" { allowed += names }
        }
        if !allowed.isEmpty, !allowed.contains(where: { Pattern.matches($0, device) }) { return nil }
        return "\(path): no denyinterfaces that names it"
    }

    // MARK: Container runtimes

    /// The runtime whose network has this bridge, if it is Incus or LXD. They keep a folder for each network.
    func instanceRuntime(of bridge: String) -> String? {
        [("incus", "/var/lib/incus"), ("lxd", "/var/lib/lxd"), ("lxd", "/var/snap/lxd/common/lxd")]
            .first { exists("\($0.1)/networks/\(bridge)") }?.0
    }

    /// Describes another network that gives containers addresses of the subnet, perhaps without a bridge yet, and how
    /// to remove it. Docker's networks always have a bridge.
    package func otherUse(of subnet: IPv4Block) -> String? {
        if let name = podmanNetworks().first(where: { $0.block.overlaps(subnet) })?.network {
            return "podman's network \(name) has a part of \(subnet): run `podman network rm \(name.asShellWord)` first"
        }
        return cniNetworks().first { $0.blocks.contains(subnet) }.map {
            "\($0.path) gives \(subnet) to the containers of CNI: start feltd without --cni-conf and remove the file first"
        }
    }

    /// The CNI configurations in the folders of containerd, CRI-O, podman and Nomad.
    func cniNetworks() -> [CNINetwork] {
        let files = ["/etc/cni/net.d", "/opt/cni/config"].flatMap { paths(in: [$0], suffix: "") }
        return files.filter { $0.hasSuffix(".conflist") || $0.hasSuffix(".conf") }.compactMap { path in
            json(path).map { CNINetwork($0, path: path) }
        }
    }

    private static let podmanFolder = "/etc/containers/networks"

    /// The subnets of the networks that users have made. podman 3 keeps them as CNI configurations, and so does a later
    /// release that was installed over it.
    private func podmanNetworks() -> [AddressPool] {
        func pools(_ name: String, _ blocks: [IPv4Block], labels: JSONValue?, file: String) -> [AddressPool] {
            let isOfLeasectl = labels?["felt.lease"] != nil
            return blocks.map {
                AddressPool(owner: .podman, block: $0, file: file, network: name, isOfLeasectl: isOfLeasectl)
            }
        }
        let own = paths(in: [Self.podmanFolder], suffix: ".json").flatMap { path in
            let network = json(path)
            let name = path.dropFirst(Self.podmanFolder.count + 1).dropLast(".json".count)
            let blocks = (network?["subnets"]?.elements ?? []).compactMap { Self.block($0["subnet"]) }
            return pools(String(name), blocks, labels: network?["labels"], file: path)
        }
        let ofCNI = cniNetworks().filter { $0.podmanLabels != nil && $0.name != "podman" }
        return own + ofCNI.flatMap { pools($0.name, $0.blocks, labels: $0.podmanLabels, file: $0.path) }
    }

    /// The blocks from which Docker and podman assign addresses.
    func containerPools() -> [AddressPool] { dockerPools() + podmanPools() }

    private func dockerPools() -> [AddressPool] {
        let signs = ["/etc/docker", "/usr/bin/dockerd", "/usr/sbin/dockerd", "/usr/local/bin/dockerd"]
        guard signs.contains(where: exists) else { return [] }
        let path = "/etc/docker/daemon.json"
        let settings = json(path)
        var blocks = ["bip", "fixed-cidr"].compactMap { Self.block(settings?[$0]) }
        var defaults: [String] = []
        if case .array(let list)? = settings?["default-address-pools"], !list.isEmpty {
            blocks += list.compactMap { Self.block($0["base"]) }
        } else {
            // daemon/libnetwork/ipamutils.
            defaults = ["172.17.0.0/16", "172.18.0.0/15", "172.20.0.0/14", "172.24.0.0/13", "192.168.0.0/16"]
        }
        return blocks.map { AddressPool(owner: .docker, block: $0, file: path, settings: settings) }
            + Self.pools(.docker, defaults).map { AddressPool(owner: .docker, block: $0.block, settings: settings) }
    }

    private func podmanPools() -> [AddressPool] {
        let pools = podmanNetworks()
        let signs = ["/usr/bin/podman", "/usr/local/bin/podman", Self.podmanFolder]
        guard signs.contains(where: exists) else { return pools }
        // The defaults of containers-common. podman uses the other pools after two thousand networks.
        var settings = [
            "default_subnet": Self.pools(.podman, ["10.88.0.0/16"]),
            "default_subnet_pools": Self.pools(.podman, ["10.89.0.0/16", "10.90.0.0/15", "10.92.0.0/14"]),
        ]
        // The last file with a setting counts.
        let files =
            ["/usr/share/containers/containers.conf", "/etc/containers/containers.conf"]
            + paths(in: ["/etc/containers/containers.conf.d"], suffix: ".conf")
        for path in files {
            for entry in text(path).map(INIFile.init)?.entries ?? []
            where entry.section == "network" && settings[entry.key] != nil {
                // TOML: a text, or a list of {"base" = "…", "size" = …}.
                let found = entry.value.split { !"0123456789./".contains($0) }.filter { $0.contains("/") }
                settings[entry.key] = Self.pools(.podman, found.map(String.init), file: path)
            }
        }
        return pools + ["default_subnet", "default_subnet_pools"].flatMap { settings[$0] ?? [] }
    }

    private static func pools(_ owner: AddressPool.Owner, _ texts: [String], file: String? = nil) -> [AddressPool] {
        texts.compactMap { try? IPv4Block(parsing: $0) }.map { AddressPool(owner: owner, block: $0, file: file) }
    }

    private func json(_ path: String) -> JSONValue? {
        text(path).flatMap { try? JSONValue(parsing: $0.utf8, repeatedKeys: .keepLast) }
    }

    /// Parses a block, or an address with a length as in `bip`.
    static func block(_ value: JSONValue?) -> IPv4Block? {
        guard case .string(let text)? = value, let slash = text.firstIndex(of: "/"),
            let address = try? IPv4Address(parsing: text[..<slash]), let length = Int(text[text.index(after: slash)...])
        else { return nil }
        return IPv4Block(containing: address, prefixLength: length)
    }
}

/// A configuration file with sections and KEY=VALUE lines.
struct INIFile {
    struct Entry {
        var section: String
        var key: String
        var value: String
        /// Whether the entry was written with `+=`.
        var isAddition: Bool
    }

    private(set) var entries: [Entry] = []

    init(_ text: String) {
        var section = ""
        for raw in text.split(whereSeparator: \.isNewline) {
            let line = Self.trimmed(raw)
            guard let first = line.first, first != "#", first != ";" else { continue }
            if first == "[", let end = line.firstIndex(of: "]") {
                section = String(line[..<end].dropFirst())
                continue
            }
            guard let equals = line.firstIndex(of: "=") else { continue }
            var key = line[..<equals]
            let isAddition = key.last == "+"
            if isAddition { key.removeLast() }
            entries.append(
                Entry(
                    section: section, key: String(Self.trimmed(key)),
                    value: String(Self.trimmed(line[equals...].dropFirst())), isAddition: isAddition))
        }
    }

    /// The last value of a key, which counts.
    func value(_ section: String, _ key: String) -> String? {
        entries.last { $0.section == section && $0.key == key }?.value
    }

    static func trimmed(_ text: Substring) -> Substring {
        var text = text.drop(while: \.isWhitespace)
        while text.last?.isWhitespace == true { text.removeLast() }
        return text
    }

    static func isTrue(_ text: String?) -> Bool { ["1", "yes", "true", "on"].contains(text?.lowercased()) }

    static func isFalse(_ text: String?) -> Bool { ["0", "no", "false", "off"].contains(text?.lowercased()) }
}

/// Shell patterns (fnmatch(3)).
enum Pattern {
    static func matches(_ pattern: some StringProtocol, _ name: String) -> Bool {
        fnmatch(String(pattern), name, 0) == 0
    }

    /// Matches a systemd list of patterns with blanks between. A leading `!` inverts the result.
    static func matchesList(_ list: String, _ name: String) -> Bool {
        let found = list.drop { $0 == "!" }.split(separator: " ").contains { matches($0, name) }
        return found != list.hasPrefix("!")
    }
}
