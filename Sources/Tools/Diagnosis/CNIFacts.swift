internal import Addressing
internal import Formats
internal import Glibc
internal import Inspection
internal import POSIX

/// A CNI configuration that gives containers this node's subnet, and the plugins that it needs.
struct CNIFacts: Sendable {
    /// Where runtimes look by default: containerd and Nomad, Debian, Fedora, and podman.
    private static let usualFolders = [
        "/opt/cni/bin", "/usr/lib/cni", "/usr/libexec/cni", "/usr/local/lib/cni", "/usr/local/libexec/cni",
    ]

    var file: String
    /// The version of the specification that the file asks for.
    var version: String
    /// The versions of the specification that each plugin understands. Empty if it is missing.
    var plugins: [String: Set<String>] = [:]
    /// Whether the bridge plugin masquerades, and iptables is missing.
    var lacksIPTables = false
    /// Whether a container is on the bridge. Then a runtime has found its plugins somewhere.
    var hasContainers = false
}

extension CNIFacts {
    /// - Parameter addresses: those of this machine's interfaces.
    static func all(for subnet: IPv4Block, addresses: [Facts.Foreign], in files: HostFiles) -> [CNIFacts] {
        let hasContainers = addresses.contains { $0.block == subnet && $0.containers > 0 }
        return files.cniNetworks().filter { $0.blocks.contains(subnet) || $0.plugins.contains("flannel") }.prefix(4)
            .map { network in
                CNIFacts(
                    file: network.path, version: network.version,
                    plugins: Dictionary(network.plugins.prefix(16).map { ($0, versions(of: $0)) }) { first, _ in first
                    },
                    lacksIPTables: network.masquerades && Requirement.path(of: "iptables") == nil,
                    hasContainers: hasContainers)
            }
    }

    /// Asks each copy of a plugin, since only the runtime knows which one it runs (CNI specification, VERSION).
    private static func versions(of plugin: String) -> Set<String> {
        guard !plugin.contains("/") else { return [] }
        let folders = getenv("CNI_PATH").map { String(cString: $0).split(separator: ":").map(String.init) }
        let answers = (folders ?? usualFolders).map { "\($0)/\(plugin)" }.filter(Files.exists).compactMap { path in
            try? ChildProcess.run(["env", "CNI_COMMAND=VERSION", path], input: Array("{}".utf8), limit: .seconds(5))
        }
        let lists = answers.compactMap { (try? JSONValue(parsing: $0.output.utf8))?["supportedVersions"] }
        return Set(lists.flatMap(\.elements).compactMap(\.string))
    }
}

/// A CNI configuration, or a list of them.
struct CNINetwork {
    let path: String
    let name: String
    let version: String
    /// The programs that it runs, including those that assign addresses.
    let plugins: [String]
    let blocks: [IPv4Block]
    let masquerades: Bool
    /// The labels of a network that podman created. Nil for any other network.
    let podmanLabels: JSONValue?

    init(_ file: JSONValue, path: String) {
        let list = file["plugins"]?.elements ?? [file]
        let ranges = list.flatMap { $0["ipam"]?["ranges"]?.elements ?? [] }.flatMap(\.elements)
        self.path = path
        name = file["name"]?.string ?? ""
        version = file["cniVersion"]?.string ?? "0.1.0"
        plugins = list.flatMap { [$0["type"]?.string, $0["ipam"]?["type"]?.string] }.compactMap(\.self)
        blocks = (ranges + list.compactMap { $0["ipam"] }).compactMap { HostFiles.block($0["subnet"]) }
        masquerades = list.contains { $0["ipMasq"] == .bool(true) }
        let isOfPodman = list.contains { $0["bridge"]?.string?.hasPrefix("cni-podman") == true }
        podmanLabels = isOfPodman ? file["args"]?["podman_labels"] ?? .object([:]) : nil
    }
}
