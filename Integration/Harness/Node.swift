internal import Addressing
internal import Glibc

/// How packets reach the other nodes.
enum Backend: String, CaseIterable, Sendable, CustomStringConvertible {
    case vxlan
    case hostGateway = "host-gw"
    case auto
    /// Only in `WireGuardTests`, because not every kernel has it.
    case wireGuard = "wireguard"

    static let allCases = [vxlan, hostGateway]

    var description: String { rawValue }
}

/// The options with which a test starts feltd, in addition to the node's folders.
struct DaemonOptions {
    /// Nil leaves out the flag, so that the cluster's settings or the defaults apply.
    var network: String? = "10.244.0.0/16"
    /// Nil leaves out the flag. What a new cluster or a public machine does then depends on the kernel's WireGuard.
    var backend: Backend? = .vxlan
    /// Addresses of nodes, or a token.
    var join: [String] = []
    /// Nil leaves out the flag, so that the first node makes a key.
    var keyFile: String?
    var extra: [String] = []
    var environment: [String: String] = [:]

    var arguments: [String] {
        let flags = [
            ("--network", network), ("--backend", backend?.rawValue),
            ("--join", join.isEmpty ? nil : join.joined(separator: ",")), ("--key-file", keyFile),
        ]
        return flags.flatMap { flag, value in value.map { [flag, $0] } ?? [] } + extra
    }
}

/// A machine of the lab: its namespace, its folders, and its feltd.
final class Node {
    let index: Int
    let namespace: NetworkNamespace
    let folder: String
    /// The node's address on the switch.
    private(set) var address: String
    var options = DaemonOptions()
    /// The node's name for feltd. Nil: its name in the lab.
    var calledName: String?
    /// The path of feltd. Nil: the release build.
    var program: String?
    /// A command that starts feltd, for example to trace it. It runs with all of root's capabilities.
    var wrapper: [String] = []
    private(set) var daemon: BackgroundProcess?
    private(set) var pods: [Pod] = []
    /// A file that replaces /etc/machine-id, so that software sees another machine.
    var bindMachineID: String?
    unowned let lab: Lab
    /// The suffix of names that belong to a second Felt network on the same machine. Empty for the first.
    private let suffix: String

    init(lab: Lab, index: Int, namespace: NetworkNamespace, suffix: String = "") {
        self.lab = lab
        self.index = index
        self.namespace = namespace
        self.suffix = suffix
        folder = "\(lab.folder)/n\(index)\(suffix)"
        address = "192.168.50.\(index)"
        options.keyFile = lab.keyFile
    }

    var name: String { "n\(index)\(suffix)" }
    private var bridge: String { "cni0\(suffix)" }
    var stateFolder: String { "\(folder)/state" }
    var runFolder: String { "\(folder)/run" }
    lazy var subnetFile = "\(folder)/env/subnet.env"
    var logFile: String { "\(folder)/log" }
    var log: String { (try? readText(logFile)) ?? "" }

    // MARK: feltd

    /// The arguments for feltd's folders.
    var folderArguments: [String] {
        let file = options.extra.contains("--subnet-file") ? [] : ["--subnet-file", subnetFile]
        return ["--state-dir", stateFolder, "--run-dir", runFolder] + file
    }

    var feltdArguments: [String] { ["--name", calledName ?? name] + folderArguments + options.arguments }

    private var machine: [String] {
        guard let bindMachineID else { return [] }
        let mount = "mount --bind \(bindMachineID) /etc/machine-id && exec \"$@\""
        return ["unshare", "--mount", "sh", "-c", mount, "sh"]
    }

    /// Starts feltd with its options, and with the capabilities of its unit. The log is appended.
    func start() throws {
        guard daemon == nil else { throw LabError("\(name) is running already") }
        let feltd = try SystemdUnit("feltd.service").confinement + [program ?? Binaries.path("feltd")]
        daemon = try BackgroundProcess(
            namespace.inside(machine + wrapper + feltd + feltdArguments), environment: options.environment, log: logFile
        )
    }

    /// Waits until feltd reports that it holds its lease and the data plane is up.
    func waitReady(within limit: Duration = .seconds(60)) async throws {
        try await waitUntil("\(name) is ready", within: limit) {
            if let status = daemon?.status { throw LabError("feltd of \(name) has ended: \(status)") }
            return try leasectl.status().ready ? nil : "status says not ready"
        }
    }

    /// Starts feltd and waits until it is ready.
    func bringUp() async throws { try await [self].bringUp() }

    /// Waits until the database has the leases and addresses that the daemon knows. Peers are stored in batches.
    func waitStored() async throws {
        let database = Leasectl(socket: "/nonexistent", database: leasectl.database)
        try await waitUntil("\(name) has stored its peers") {
            let lists = try [leasectl, database].map { try $0.list().map { "\($0.subnet) \($0.publicIP)" } }
            return lists[0] == lists[1] ? nil : "\(lists)"
        }
    }

    /// Ends feltd with a signal and returns how it ended.
    @discardableResult func stop(_ signal: Int32 = SIGTERM, limit: Duration = .seconds(60)) throws -> ExitStatus {
        guard let running = daemon else { throw LabError("\(name) is not running") }
        daemon = nil
        return try running.stop(signal, limit: limit)
    }

    /// Ends feltd with a signal, starts it again, and waits until it is ready.
    func restart(_ signal: Int32 = SIGTERM) async throws {
        try stop(signal)
        try await bringUp()
    }

    /// Runs feltd in the foreground, for starts that must fail.
    func runFeltd(
        _ arguments: [String]? = nil, environment: [String: String] = [:], wrapper: [String] = []
    ) throws -> Command {
        let feltd = try SystemdUnit("feltd.service").confinement + [Binaries.path("feltd")]
        return try namespace.attempt(
            wrapper + feltd + (arguments ?? feltdArguments), environment: environment, limit: .seconds(30))
    }

    /// A field of feltd's /proc/<pid>/status, in KiB.
    func memory(_ field: String) throws -> Int {
        let text = try readText("/proc/\(daemon?.pid ?? 0)/status")
        let line = text.split(separator: "\n").first { $0.hasPrefix("\(field):") }
        guard let value = line?.split(whereSeparator: \.isWhitespace).dropFirst().first.flatMap({ Int($0) }) else {
            throw LabError("feltd of \(name) has no \(field)\n\(text)")
        }
        return value
    }

    var leasectl: Leasectl {
        Leasectl(socket: "\(runFolder)/feltd.sock", database: "\(stateFolder)/felt.db", space: namespace)
    }

    /// Runs doctor. It reads the machine's files from an empty root that contains only these.
    func doctor(
        _ arguments: [String] = [], files: [String: String] = [:], environment: [String: String] = [:]
    ) throws -> DoctorReport {
        let root = "\(folder)/root"
        try makeFolder(root)
        for (name, text) in files {
            let path = "\(root)/\(name)"
            try makeFolder(String(path[..<(path.lastIndex(of: "/") ?? path.endIndex)]))
            try writeText(text, to: path, mode: 0o644)
        }
        let command = try leasectl.run(
            ["-o", "json", "doctor", "--root", root] + arguments, environment: environment)
        let report: DoctorReport = try leasectl.decode(command)
        guard command.status == .exited(report.ok ? 0 : 5) else { throw LabError(command.report) }
        return report
    }

    /// Starts `leasectl watch`.
    func watch() async throws -> BackgroundProcess {
        let watch = try BackgroundProcess(try leasectl.base + ["watch"], log: "\(folder)/watch")
        try await waitUntil("\(name) is watched") { watch.log.isEmpty ? "a first line" : nil }
        return watch
    }

    func subnetEnv() throws -> SubnetEnv { try SubnetEnv(reading: subnetFile) }

    /// Gives the node a key that the cluster does not have.
    func useAnotherKey() throws {
        options.keyFile = "\(folder)/other-key"
        try lab.writeKey(to: "\(folder)/other-key")
    }

    /// Removes all state, as if the machine was reinstalled.
    func wipe() throws { try Command.mustRun(["rm", "-rf", stateFolder, runFolder, "\(folder)/env"]) }

    // MARK: The machine

    /// Creates the bridge with the subnet's first address and a pod on it, as CNI's bridge plugin would.
    @discardableResult func addPod() throws -> Pod {
        let env = try subnetEnv()
        let (mtu, length) = (env.mtu, env.subnet.prefixLength)
        if pods.isEmpty {
            try namespace.ip(
                "link add \(bridge) mtu \(mtu) type bridge", "addr add \(env.gateway)/\(length) dev \(bridge)",
                "link set \(bridge) up")
        }
        let number = pods.count + 1
        let space = try lab.addNamespace("\(name)p\(number)")
        let port = "v\(number)\(suffix)"
        var pod = Pod(namespace: space, address: "\(env.subnet.base.advanced(by: UInt32(1 + number)))")
        try namespace.ip(
            "link add \(port) mtu \(mtu) type veth peer name eth0 mtu \(mtu) netns \(space)",
            "link set \(port) master \(bridge) up")
        try space.ip(
            "addr add \(pod.address)/\(length) dev eth0", "link set eth0 up", "route add default via \(env.gateway)")
        pod.ipv6 = try giveIPv6(to: space, number: number)
        pods.append(pod)
        return pod
    }

    /// Gives the bridge and a pod addresses of the node's present IPv6 subnet, if it has one.
    func giveIPv6(to pod: NetworkNamespace, number: Int = 1) throws -> String? {
        guard let base = try subnetEnv().ipv6Subnet?.base else { return nil }
        let (gateway, address) = (base.advanced(by: 1), base.advanced(by: UInt32(1 + number)))
        try namespace.ip("addr replace \(gateway)/64 dev \(bridge) nodad")
        try pod.ip(
            "-6 addr flush scope global", "addr add \(address)/64 dev eth0 nodad",
            "-6 route replace default via \(gateway)")
        return "\(address)"
    }

    /// Changes the machine's address as DHCP would: the old address is removed, and with it its routes.
    func changeAddress(to new: String) throws {
        try namespace.ip(
            "addr del \(address)/24 dev eth0", "addr add \(new)/24 dev eth0",
            "route replace default via 192.168.50.254 dev eth0")
        address = new
    }

    /// Everything that feltd keeps in the kernel, as the tools print it, without values that change when the device is
    /// made again.
    func dataplane(device: String = "flannel.1") throws -> String {
        try namespace.shell(
            """
            ip -d link show \(device) | sed 's/^[0-9]*: //; s/qlen.*//; s/gso_max.*//'
            ip -4 addr show \(device) | sed 's/^[0-9]*: //; s/qlen.*//'
            ip route show proto 70
            ip neigh show dev \(device) nud permanent | sort
            bridge fdb show dev \(device) | sort
            """
        ).output
    }

    /// Adds state that Felt does not own: a device of the same kind, routes, a neighbour, a rule, a table.
    func addForeignState() throws {
        try namespace.ip(
            "link add other type vxlan id 77 dstport 4789 dev lo", "link add f0 type veth peer name f1",
            "link set f0 up", "link set f1 up", "addr add 172.31.0.1/24 dev f0",
            "neigh add 172.31.0.9 lladdr 02:00:00:00:00:09 dev f0",
            "route add 172.30.0.0/16 via 172.31.0.9 proto static",
            "route add 172.29.0.0/16 via 172.31.0.9 proto 70 table 100",
            "rule add to 172.29.0.0/16 lookup 100 priority 1000")
        try namespace.bridge("fdb add 02:00:00:00:00:09 dst 127.0.0.9 dev other")
        try namespace.run("nft", "add table ip other; add chain ip other keep")
    }

    func foreignState() throws -> String {
        try namespace.shell(
            """
            ip -d link show other; bridge fdb show dev other; ip -4 addr show f0; ip neigh show dev f0 nud permanent
            ip route show dev f0; ip route show table 100; ip rule; nft list table ip other
            """
        ).output
    }

    /// Kills feltd at the end of a test.
    func abandon() { daemon = nil }

    /// Runs `body` while feltd is stopped by a signal, so that it cannot repair anything.
    func whilePaused(_ body: () throws -> Void) rethrows {
        guard let daemon else { return try body() }
        kill(daemon.pid, SIGSTOP)
        defer { kill(daemon.pid, SIGCONT) }
        try body()
    }

    /// The information that a person would read first.
    func report() -> String {
        func show(_ command: Command?) -> String { command?.report ?? "" }
        let tail = log.split(separator: "\n").suffix(200).joined(separator: "\n")
        return """
            ===== \(name) (\(namespace), \(address)), feltd \(daemon.map { $0.status?.description ?? "runs" } ?? "stopped")
            \(show(try? namespace.ip("-br addr")))\(show(try? namespace.shell("ip route; ip -6 route")))
            \(show(try? leasectl.run("status")))\(show(try? leasectl.run("list")))
            ----- log
            \(tail)
            """
    }
}

extension Sequence where Element == Node {
    /// Starts feltd on all of them at once and waits until each is ready.
    func bringUp() async throws {
        for node in self { try node.start() }
        for node in self { try await node.waitReady() }
    }
}

/// A container's network as a CNI plugin would create it: a namespace behind the node's cni0 bridge.
struct Pod: Sendable {
    let namespace: NetworkNamespace
    let address: String
    var ipv6: String?

    /// Pings once, with a payload that must not be fragmented.
    /// - Parameter limit: seconds to wait for the answer.
    func ping(_ target: Pod, payload: Int = 56, limit: Int = 5) throws -> Command {
        try ping(target.address, payload: payload, limit: limit)
    }

    func ping(_ address: String, payload: Int = 56, limit: Int = 5) throws -> Command {
        try namespace.attempt(["ping", "-n", "-M", "do", "-s", "\(payload)", "-c", "1", "-W", "\(limit)", address])
    }

    /// Answers each TCP connection to port 7000 with the caller's address.
    func answerCallers(log: String) throws -> BackgroundProcess {
        try BackgroundProcess(
            namespace.inside(["socat", "TCP-LISTEN:7000,fork,reuseaddr", "SYSTEM:echo $SOCAT_PEERADDR"]), log: log)
    }

    /// Connects to a pod that runs `answerCallers`.
    func call(_ target: Pod) throws -> Command {
        try namespace.attempt(["socat", "-T", "2", "-", "TCP:\(target.address):7000,connect-timeout=1"])
    }
}
