internal import Addressing
package import Formats
internal import Glibc
internal import LeaseStore
internal import POSIX

/// The repairs that `leasectl network` has left to the operator. They are kept in a file beside the database, because
/// feltd may not ask the runtime. The file only names containers: the kernel tells whether they still need a repair.
package struct NetworkBacklog: Codable, Equatable, Sendable {
    package struct Container: Codable, Equatable, Sendable {
        package let id: String
        package let name: String
        /// The container's Compose service. Nil unless Compose runs the container as a service.
        package let service: ComposeService?
        /// Whether Docker knows its network by an ID, and so connects it to no successor.
        package var isBound = false
        package var isRunning: Bool

        /// - Parameter inspected: the runtime's description of it.
        package init(name: String, inspected: JSONValue?) {
            self.name = name
            id = inspected?["Id"]?.string ?? ""
            service = inspected.flatMap(ComposeService.init)
            isRunning = inspected?["State"]?["Running"] == .bool(true)
        }
    }

    package let network: MadeNetwork
    /// The containers that were taken off the network, and not connected again.
    package var disconnected: [Container] = []
    /// The containers for whose sake an outdated network was kept.
    package var keptFor: [Container] = []
    /// The MTU of that network. A bridge without ports does not show it.
    package var keptMTU: UInt32?
    /// True if the outdated network leaves masquerading to feltd.
    package var keptWithoutNAT: Bool?

    package init(network: MadeNetwork) { self.network = network }

    /// Reads the file beside the database. Returns nil if nothing is left to do, or if the file cannot be read.
    package init?(beside database: String) {
        guard let stored = try? JSONLine.decode(Self.self, from: Files.read(Self.path(beside: database))) else {
            return nil
        }
        self = stored
    }

    private static func path(beside database: String) -> String {
        StateDirectory(ofDatabase: database)[.networkBacklog]
    }

    package func save(beside database: String) throws {
        if disconnected.isEmpty, keptFor.isEmpty {
            unlink(Self.path(beside: database))
        } else if self != NetworkBacklog(beside: database) {
            try Files.write(JSONLine.encode(self), to: Self.path(beside: database))
        }
    }

}

/// A service of a Compose project, as the labels of its containers describe it.
package struct ComposeService: Codable, Hashable, Sendable {
    package let project: String
    package let name: String
    /// The options with which Compose finds the project's files from any folder.
    package let options: [String]

    fileprivate init?(of container: JSONValue) {
        func label(_ name: String) -> String? { container["Config"]?["Labels"]?["com.docker.compose.\(name)"]?.string }
        func repeated(_ option: String, for name: String) -> [String] {
            (label(name) ?? "").split(separator: ",").flatMap { [option, String($0)] }
        }
        guard let project = label("project"), let name = label("service"), label("oneoff") != "True" else { return nil }
        self.project = project
        self.name = name
        let folder = label("project.working_dir").map { ["--project-directory", $0] } ?? []
        let files =
            repeated("-f", for: "project.config_files") + repeated("--env-file", for: "project.environment_file")
        options = ["-p", project] + folder + files
    }

}
