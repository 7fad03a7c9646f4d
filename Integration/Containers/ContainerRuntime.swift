internal import Addressing
internal import FoundationEssentials
internal import Glibc
import Testing

/// Debian's Docker, podman or LXD on one machine of a lab. The image is one static program, made here.
final class ContainerRuntime {
    enum Kind: String, CaseIterable {
        case docker, podman, lxd

        /// All of them, unless FELT_RUNTIME_KIND names one.
        static var chosen: [Kind] {
            getenv("FELT_RUNTIME_KIND").flatMap { Kind(rawValue: String(cString: $0)) }.map { [$0] } ?? allCases
        }
    }

    let kind: Kind
    private(set) var machine: Machine
    private let folder: String
    private var daemon: BackgroundProcess?

    /// Incus stands in for LXD if FELT_RUNTIMES has it.
    private var name: String { kind == .lxd && otherProgram("incus") != nil ? "incus" : kind.rawValue }

    /// podman 3 uses CNI, and cannot give an address to a container that exists.
    let isPodman3: Bool

    private var program: String { name == "lxd" ? "lxc" : name }

    init(_ kind: Kind, on node: Node) async throws {
        self.kind = kind
        let podman = kind == .podman ? otherProgram("podman") : nil
        isPodman3 = try podman.map { try Command.mustRun([$0, "--version"]).output.contains("version 3.") } ?? false
        machine = try await Machine(node)
        folder = "\(node.folder)/containers"
        try makeFolder(folder)
    }

    /// Starts the runtime's daemon. podman has none.
    /// - Parameter script: the command that starts dockerd.
    func start(script: String = "exec dockerd") async throws {
        switch kind {
        case .podman: return
        case .docker:
            daemon = try machine.start(
                ["sh", "-euc", script],
                environment: machine.node.options.environment.merging(["DOCKER_DRIVER": "vfs"]) { $1 },
                log: "\(folder)/log")
        case .lxd:
            // LXD starts a container from /var/log/lxd/NAME/lxc.conf, and other machines use the same names.
            let script = """
                mkdir -p /var/log/\(name) /var/lib/\(name)-log
                mount --bind /var/lib/\(name)-log /var/log/\(name)
                echo $$ >/run/lxd.pid
                exec \(name == "lxd" ? "lxd" : "incusd")
                """
            daemon = try machine.start(["sh", "-euc", script], log: "\(folder)/log")
        }
        try await waitUntil("\(kind) of \(machine.node.name) answers") {
            let answer = try run(["info"])
            if let status = daemon?.status { throw LabError("it has ended: \(status)\n\(daemon?.log ?? "")") }
            return answer.succeeded ? nil : answer.report
        }
    }

    /// Simulates a power cut and a reboot: processes, mounts and the kernel's network state are gone. The caller starts
    /// feltd again.
    func reboot() async throws {
        let node = machine.node
        try node.stop(SIGKILL)
        try machine.end()
        let script = """
            nft flush ruleset
            for link in $(ip -o link show | cut -d: -f2 | cut -d@ -f1); do
                case $link in eth0 | lo) ;; *) ip link delete $link || true ;; esac
            done
            """
        try Command.mustRun(node.namespace.inside(["sh", "-c", script]))
        machine = try await Machine(node)
    }

    /// Ends the runtime's daemon. Docker's containers end with it, those of LXD keep running.
    func stop() throws {
        try machine.mustRun(["sh", "-c", "kill $(cat /run/\(kind).pid)"])
        _ = try daemon?.stop(0, limit: .seconds(30))
        daemon = nil
    }

    /// Makes the image, and whatever else a new installation lacks.
    func install() throws {
        let root = "\(folder)/image/rootfs"
        try RootFolder.make(root)
        switch kind {
        case .docker:
            try RootFolder.archive(root, to: "\(folder)/image.tar")
            try mustRun(["import", "\(folder)/image.tar", "busybox"])
        case .podman:
            let network =
                isPodman3
                ? #"cni_plugin_dirs = ["\#(CNIPlugins.folder)"]"# : #"network_config_dir = "/etc/containers/networks""#
            // Small limits and runc, because the machine that runs the tests may itself be a container. Locks
            // in /dev/shm would outlast the lab's reboots, and keep podman 3 from freeing its containers' addresses.
            try writeText(
                """
                [containers]
                default_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]
                [engine]
                cgroup_manager = "cgroupfs"
                events_logger = "file"
                runtime = "runc"
                lock_type = "\(isPodman3 ? "file" : "shm")"
                [network]
                \(network)

                """, to: "\(folder)/containers.conf", mode: 0o644)
            try writeText(
                """
                [storage]
                driver = "vfs"
                runroot = "/run/containers/storage"
                graphroot = "/var/lib/containers/storage"

                """, to: "\(folder)/storage.conf", mode: 0o644)
            try RootFolder.archive(root, to: "\(folder)/image.tar")
            try mustRun(["import", "\(folder)/image.tar", "docker.io/library/busybox:latest"])
        case .lxd:
            // LXD's containers run an init and get their address by DHCP.
            try makeFolder("\(root)/sbin")
            let script = "#!/bin/sh\nbusybox ip link set eth0 up\nexec busybox udhcpc -f -i eth0 -s /bin/bound\n"
            try writeText(script, to: "\(root)/sbin/init", mode: 0o755)
            let bound =
                "#!/bin/sh\n[ $1 = bound ] || exit 0\nip address add $ip/$mask dev eth0\nip route add default via $router\n"
            try writeText(bound, to: "\(root)/bin/bound", mode: 0o755)
            let architecture = try Command.mustRun(["uname", "--machine"]).lines.joined()
            let metadata = "architecture: \(architecture)\ncreation_date: 1700000000\n"
            try writeText(metadata, to: "\(folder)/image/metadata.yaml")
            try RootFolder.archive("\(folder)/image", to: "\(folder)/image.tar")
            try mustRun(["storage", "create", "default", "dir"])
            try mustRun(["image", "import", "\(folder)/image.tar", "--alias", "busybox"])
        }
    }

    // MARK: Containers

    func startContainer(_ name: String, network: String = "felt", options more: [String] = []) throws {
        switch kind {
        case .docker, .podman:
            try mustRun(
                ["run", "--detach", "--name", name, "--network", network] + more + ["busybox", "sleep", "3600"])
        case .lxd:
            let options = ["--storage", "default", "--network", "felt0", "--config", "security.privileged=true"]
            // A killed container leaves its cgroups behind. Under this name, the lab finds and removes them.
            let cgroup = ["--config", "raw.lxc=lxc.cgroup.dir=\(machine.node.namespace)"]
            try mustRun(["launch", "busybox", name] + options + cgroup + more)
        }
    }

    /// Starts the container again, even after a reboot of the machine.
    func restartContainer(_ name: String) throws {
        guard kind == .lxd else { return _ = try mustRun(["restart", "--time", "0", name]) }
        // LXD may have started it automatically.
        _ = try run(["stop", "--force", name])
        try mustRun(["start", name])
    }

    /// Runs one of the machine's programs in a container's network.
    func run(in container: String, _ arguments: [String]) throws -> Command {
        try machine.run(try network(of: container) + arguments)
    }

    /// Answers each TCP connection to port 7000 of a container with the caller's address.
    func answerCallers(of container: String) throws -> BackgroundProcess {
        try machine.start(
            try network(of: container) + ["socat", "TCP-LISTEN:7000,fork,reuseaddr", "SYSTEM:echo $SOCAT_PEERADDR"],
            log: "\(folder)/callers")
    }

    /// Answers each TCP connection to port 7001 of a container with its name, over IPv4 and IPv6.
    func answerWithName(_ container: String) throws -> BackgroundProcess {
        try machine.start(
            try network(of: container) + ["socat", "TCP6-LISTEN:7001,fork,reuseaddr", "SYSTEM:echo \(container)"],
            log: "\(folder)/names")
    }

    /// The arguments that run a program in a container's network.
    func inside(_ container: String) throws -> [String] { machine.inside(try network(of: container)) }

    private func network(of container: String) throws -> [String] {
        let format = kind == .lxd ? ["info", container] : ["inspect", "--format", "PID: {{.State.Pid}}", container]
        let line = try mustRun(format).lines.first { $0.lowercased().hasPrefix("pid: ") }
        return ["nsenter", "--target", String(try #require(line).dropFirst(5)), "--net"]
    }

    /// A container's address in the machine's present subnet; waits for DHCP.
    func address(of container: String) async throws -> String {
        let subnet = try machine.node.subnetEnv().subnet
        var found = ""
        try await waitUntil("\(container) has an address of \(subnet)") {
            let shown = try run(in: container, ["ip", "-4", "address"])
            let words = shown.output.split { " /\n".contains($0) }
            found = words.first { (try? IPv4Address(parsing: $0)).map(subnet.contains) == true }.map(String.init) ?? ""
            return found.isEmpty ? shown.report : nil
        }
        return found
    }

    // MARK: Commands

    @discardableResult func mustRun(_ arguments: [String]) throws -> Command {
        try machine.mustRun([program] + arguments, environment: environment)
    }

    private func run(_ arguments: [String]) throws -> Command {
        try machine.run([program] + arguments, environment: environment)
    }

    /// Runs `leasectl network` as a user would.
    func fitNetwork(_ more: [String] = []) throws -> Command {
        try machine.mustRun(["leasectl", "network", name] + more, environment: environment)
    }

    /// Starts `leasectl names watch`. It writes to feltd's log, which a failure shows.
    func watchNames() throws -> BackgroundProcess {
        try machine.start(
            ["leasectl", "names", "watch", name], environment: environment, log: machine.node.logFile)
    }

    /// A finding of doctor on this machine.
    func finding(_ id: String) throws -> DoctorReport.Finding? { try doctor().finding(id) }

    func doctor() throws -> DoctorReport {
        let run = try machine.run(["leasectl", "doctor", "-o", "json"], environment: environment)
        return try JSONDecoder().decode(DoctorReport.self, from: Data(run.output.utf8))
    }

    /// Runs the remedy of a finding, which there must be, and then checks as `Administrator.fix` does.
    /// - Parameter byHand: does what the remedy's comment says.
    @discardableResult func fix(
        _ id: String, of subject: String? = nil, packets: PacketCheck = PacketCheck(),
        byHand: (_ fix: String) async throws -> Void = { _ in }
    ) async throws -> Command {
        let found = try doctor().findings.first { $0.id == id && (subject == nil || $0.subject == subject) }
        let finding = try #require(found, "doctor does not find \(id)")
        let closed = try await ClosedPaths(in: machine.node.lab)
        let command = try machine.mustRun(["sh", "-euc", finding.fix], environment: environment)
        try await closed.checkStillClosed(after: finding.fix)
        try await byHand(finding.fix)
        #expect(try !doctor().findings.contains { $0.id == id && $0.subject == finding.subject })
        try await machine.node.lab.checkPackets(packets)
        return command
    }

    private var environment: [String: String] {
        kind == .podman
            ? ["CONTAINERS_CONF": "\(folder)/containers.conf", "CONTAINERS_STORAGE_CONF": "\(folder)/storage.conf"]
            : [:]
    }

    /// Drops packets from other machines as Docker does since 28.2. Debian's Docker is older.
    func dropAsNewDocker(_ container: String, _ address: String) throws {
        let bridge =
            try mustRun(["inspect", "--format", "{{.HostConfig.NetworkMode}}", container]).lines == ["felt"]
            ? "felt0" : "docker0"
        let rules = """
            iptables --table raw --append PREROUTING --destination \(address) ! --in-interface \(bridge) --jump DROP
            iptables --append DOCKER ! --in-interface \(bridge) --out-interface \(bridge) --jump DROP
            """
        try machine.mustRun(["sh", "-euc", rules])
    }
}
