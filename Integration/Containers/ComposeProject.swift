internal import Inspection
import Testing

/// A project of the real Compose. Its services run busybox unless the test says otherwise.
struct ComposeProject {
    let docker: ContainerRuntime
    let name: String
    private var files: [String] = []

    /// The Compose file of Documentation/guide/containers.md.
    static var ofGuide: String {
        get throws { try DocumentationPage(topic: "guide/containers").block(in: "yaml") }
    }

    /// Starts the project.
    /// - Parameter texts: its file, and files that override parts of it.
    @discardableResult init(_ name: String, on docker: ContainerRuntime, _ texts: String...) throws {
        self.docker = docker
        self.name = name
        let folder = "\(docker.machine.node.folder)/\(name)"
        try makeFolder(folder)
        for (index, text) in texts.enumerated() {
            try writeText(text, to: "\(folder)/\(index).yaml")
            files += ["--file", "\(folder)/\(index).yaml"]
        }
        try docker.machine.mustRun(
            ["env", "--chdir=\(folder)", "docker-compose"] + files + ["up", "--detach", "--pull=never"])
    }

    func container(_ service: String) -> String { "\(name)-\(service)-1" }
}

extension ContainerRuntime {
    /// Starts Docker with the images of the guide. They wait, and have the programs of `Resolvers` in /resolvers.
    static func docker(on node: Node, with resolvers: Resolvers) async throws -> ContainerRuntime {
        let docker = try await ContainerRuntime(.docker, on: node)
        try docker.machine.setResolver(Lab.resolvConf)
        try await docker.start()
        let root = "\(node.folder)/image"
        try RootFolder.make(root)
        try makeFolder("\(root)/resolvers")
        try Command.mustRun(["cp"] + resolvers.programs + ["\(root)/resolvers"])
        try RootFolder.archive(root, to: "\(root).tar")
        try docker.mustRun(["import", "--change", #"CMD ["/bin/sleep", "3600"]"#, "\(root).tar", "busybox"])
        for image in ["nginx", "redis"] { try docker.mustRun(["tag", "busybox", image]) }
        return docker
    }

    /// Makes `docker compose` work on this machine.
    func addComposePlugin() throws {
        let script =
            #"mkdir -p "$DOCKER_CONFIG/cli-plugins"; ln -s "$(command -v docker-compose)" "$DOCKER_CONFIG/cli-plugins""#
        try machine.mustRun(["sh", "-euc", script])
    }

    /// The version of dockerd.
    func version() throws -> ProgramVersion {
        try #require(ProgramVersion(in: try mustRun(["version", "--format", "{{.Server.Version}}"]).output))
    }

    /// Waits until the C libraries in a container of that image give these addresses.
    func expect(_ name: String, _ addresses: [String], in container: String, _ resolvers: Resolvers) async throws {
        try await resolvers.expect(name, addresses) { words in
            try mustRun(["exec", container, "/resolvers/\(words[0].split(separator: "/").last ?? "")", words[1]])
        }
    }

    /// The address of a container that has one network.
    func anyAddress(of container: String) throws -> String {
        try mustRun(["inspect", "--format", "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}", container])
            .lines.joined()
    }

    /// The address that a pod sees when a container calls it. Nil if the call fails.
    func source(of container: String, calling address: String) throws -> String? {
        try run(in: container, ["socat", "-T", "2", "-u", "TCP:\(address):7000,connect-timeout=1", "-"]).lines.first
    }
}

extension Machine {
    func setResolver(_ text: String) throws { try mustRun(["sh", "-c", #"printf %s "$0" >/etc/resolv.conf"#, text]) }
}
