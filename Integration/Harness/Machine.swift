internal import Glibc

/// A node's machine as its own software sees it: the node's network, its own /etc, /run and /var/lib with feltd's files
/// at their usual places, and its own processes, which end with this object. The next machine on the same node finds
/// /etc and /var/lib as they were left, like after a reboot. The documentation's commands run in it unchanged.
final class Machine {
    let node: Node
    private let first: BackgroundProcess
    private let pid: String

    /// The node's feltd may already run or start later.
    init(_ node: Node) async throws {
        self.node = node
        let file = "\(node.folder)/machine.pid"
        for folder in [node.stateFolder, node.runFolder, "\(node.folder)/env", "\(node.folder)/var-lib"] {
            try makeFolder(folder)
        }
        // Reads the process id while /proc is still the lab's, because the lab needs that number to enter the
        // namespaces.
        let script = """
            read -r pid rest </proc/self/stat
            mount -t proc proc /proc
            mount -t tmpfs tmpfs /run
            mount --bind \(node.folder)/var-lib /var/lib
            mkdir /run/cgroup
            mount --rbind /sys/fs/cgroup /run/cgroup
            mount -t sysfs sysfs /sys
            mount --rbind /run/cgroup /sys/fs/cgroup
            [ -d \(node.folder)/etc ] || cp -a /etc \(node.folder)/etc
            mount --bind \(node.folder)/etc /etc
            rm -f /etc/resolv.conf
            echo nameserver 127.0.0.1 >/etc/resolv.conf
            mkdir -p /run/lock /run/felt /run/flannel /var/lib/felt /run/docker-client
            echo {} >/run/docker-client/config.json
            mount --bind \(node.runFolder) /run/felt
            mount --bind \(node.folder)/env /run/flannel
            mount --bind \(node.stateFolder) /var/lib/felt
            echo $pid >\(file).new
            mv \(file).new \(file)
            exec sleep infinity
            """
        unlink(file)
        let space = ["nsenter", "--net=/run/netns/\(node.namespace)", "unshare", "--mount", "--pid", "--fork"]
        first = try BackgroundProcess(
            space + ["--kill-child", "sh", "-euc", script], log: "\(node.folder)/machine.log")
        let started = first
        try await waitUntil("the machine \(node.name) is there") {
            if let status = started.status { throw LabError("it has ended: \(status)\n\(started.log)") }
            return fileExists(file) ? nil : file
        }
        pid = try readText(file).split(separator: "\n").joined()
    }

    /// Kills all processes in it.
    func end() throws { try first.stop(SIGKILL) }

    /// The arguments that run a program inside.
    func inside(_ arguments: [String]) -> [String] {
        ["nsenter", "--target", pid, "--mount", "--net", "--pid", "--wd=/"] + arguments
    }

    /// Finds the programs under test by name, before all others. Then those in `runtimeFolders`.
    var environment: [String: String] {
        let folders = ([Binaries.folder] + runtimeFolders).joined(separator: ":")
        return [
            "PATH": "\(folders):/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/root", "DOCKER_CONFIG": "/run/docker-client",
        ]
    }

    func run(
        _ arguments: [String], environment more: [String: String] = [:], limit: Duration = .seconds(60)
    ) throws -> Command {
        try Command.run(inside(arguments), environment: environment.merging(more) { $1 }, limit: limit)
    }

    @discardableResult func mustRun(_ arguments: [String], environment more: [String: String] = [:]) throws -> Command {
        let command = try run(arguments, environment: more)
        guard command.succeeded else { throw LabError(command.report) }
        return command
    }

    /// Runs a script from the documentation as a user would paste it. The first command that fails ends it.
    @discardableResult func mustRun(
        _ block: DocumentationBlock, environment more: [String: String] = [:]
    ) throws -> Command {
        let command = try run(["sh", "-eu", "-c", block.text], environment: more, limit: .seconds(120))
        guard command.succeeded else { throw LabError("\(block.place) fails\n\(command)") }
        return command
    }

    /// Starts a program that runs until the machine ends.
    func start(_ arguments: [String], environment more: [String: String] = [:], log: String) throws -> BackgroundProcess
    {
        try BackgroundProcess(inside(arguments), environment: environment.merging(more) { $1 }, log: log)
    }
}
