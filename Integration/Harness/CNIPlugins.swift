internal import Formats
internal import FoundationEssentials
internal import Glibc

/// The folders that precede the system's in PATH: FELT_RUNTIMES, and Debian 13's Docker unless that has another.
let runtimeFolders: [String] = {
    let chosen = getenv("FELT_RUNTIMES").map { [String(cString: $0)] } ?? []
    return otherProgram("dockerd") == nil ? chosen + [stockDockerFolder] : chosen
}()

/// Debian 13's Docker and Compose, which `make test-deps` unpacks.
let stockDockerFolder = "\(DocumentationPage.packageFolder)/.build/docker/bin"

/// The path of a program in FELT_RUNTIMES, a folder with older or newer programs than Debian's. Nil if it is not there.
func otherProgram(_ name: String) -> String? {
    getenv("FELT_RUNTIMES").map { "\(String(cString: $0))/\(name)" }.flatMap { fileExists($0) ? $0 : nil }
}

/// Calls Debian's CNI plugins as a container runtime does: the plugins of a configuration list run in order, each with
/// the result of the previous one (CNI specification 1.0, section 3).
struct CNIPlugins {
    /// Debian's plugins, unless FELT_RUNTIMES has others.
    static let folder = otherProgram("cni") ?? "/usr/lib/cni"

    let node: Node
    /// The path of the configuration list.
    let path: String

    /// Connects a namespace, then runs the plugins' CHECK command, as CRI-O and Nomad do.
    /// - Returns: the connected container.
    func add(_ namespace: NetworkNamespace) throws -> Pod {
        let list = try configuration()
        // As in a namespace that nobody has prepared.
        try namespace.ip("link set lo down")
        var result: JSONValue?
        for plugin in list.plugins { result = try call("ADD", plugin, of: list, namespace, previous: result) }
        for plugin in list.plugins { _ = try call("CHECK", plugin, of: list, namespace, previous: result) }
        guard case .array(let addresses)? = result?["ips"], (1...2).contains(addresses.count),
            case .string(let address)? = addresses[0]["address"], let end = address.firstIndex(of: "/")
        else { throw LabError("the plugins give no address: \(String(describing: result))") }
        var pod = Pod(namespace: namespace, address: String(address[..<end]))
        if case .string(let other)? = addresses.dropFirst().first?["address"] {
            pod.ipv6 = String(other.prefix { $0 != "/" })
        }
        return pod
    }

    /// Disconnects a container. The plugins run in reverse order.
    func delete(_ pod: Pod) throws {
        let list = try configuration()
        for plugin in list.plugins.reversed() {
            _ = try call("DEL", plugin, of: list, pod.namespace, previous: nil)
        }
    }

    private struct List {
        var version: JSONValue
        var name: JSONValue
        var plugins: [JSONValue]
    }

    private func configuration() throws -> List {
        let tree = try JSONValue(parsing: readText(path).utf8)
        guard let version = tree["cniVersion"], let name = tree["name"], case .array(let plugins)? = tree["plugins"],
            !plugins.isEmpty
        else { throw LabError("\(path) is no CNI configuration list") }
        return List(version: version, name: name, plugins: plugins)
    }

    private func call(
        _ command: String, _ plugin: JSONValue, of list: List, _ namespace: NetworkNamespace, previous: JSONValue?
    ) throws -> JSONValue? {
        guard case .string(let type)? = plugin["type"] else {
            throw LabError("\(path): a plugin without a type")
        }
        var plugin = plugin
        plugin["cniVersion"] = list.version
        plugin["name"] = list.name
        if let previous { plugin["prevResult"] = previous }
        let input = "\(node.folder)/cni-input"
        try writeText(plugin.line, to: input)
        // host-local records the addresses that it has assigned in /var/lib/cni, so each node needs its own.
        try makeFolder("\(node.folder)/var-lib")
        let script = "mount --bind \(node.folder)/var-lib /var/lib && exec \"$0\" <\(input)"
        let run = try Command.run(
            [
                "nsenter", "--net=/run/netns/\(node.namespace)", "unshare", "--mount", "sh", "-c", script,
                "\(Self.folder)/\(type)",
            ],
            environment: [
                "CNI_COMMAND": command, "CNI_CONTAINERID": namespace.name,
                "CNI_NETNS": "/run/netns/\(namespace)", "CNI_IFNAME": "eth0", "CNI_PATH": Self.folder,
            ])
        guard run.succeeded else { throw LabError("\(type) \(command) of \(namespace): \(run)") }
        guard !run.lines.isEmpty else { return nil }
        return try JSONValue(parsing: run.output.utf8)
    }
}
