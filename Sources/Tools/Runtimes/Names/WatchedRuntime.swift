/// A runtime whose containers' names can be published.
package enum WatchedRuntime: String, CaseIterable, Sendable {
    case docker, podman, incus, lxd, cni

    /// Keeps the runtime's file in names.d up to date. Returns only by throwing.
    package func watch(runDirectory: String) throws {
        let source: any NameSource =
            switch self {
            case .docker: try DockerNames()
            case .podman: PodmanNames()
            case .incus: InstanceNames(runtime: .incus, subnetFile: runDirectory + "/subnet.env")
            case .lxd: InstanceNames(runtime: .lxd, subnetFile: runDirectory + "/subnet.env")
            case .cni: CNINames()
            }
        try NameWatcher(rawValue, source: source, runDirectory: runDirectory).run()
    }
}
