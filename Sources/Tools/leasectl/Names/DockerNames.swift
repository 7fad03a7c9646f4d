internal import Addressing
internal import ControlAPI
internal import Diagnosis

/// Docker's containers.
struct DockerNames: NameSource {
    private let engine: DockerEngine

    init() throws { engine = try DockerEngine(limitSeconds: 15) }

    func subscribe() throws -> Subscription {
        // Without the filter, each health check would cause three events. health_status comes only with a change.
        Subscription(try engine.events(["start", "die", "rename", "connect", "disconnect", "health_status"]))
    }

    func list() throws -> NameListing { NameListing(try engine.inventory().containers) }
}

/// podman's containers. It has no daemon, but describes them as Docker does.
struct PodmanNames: NameSource {
    func subscribe() throws -> Subscription {
        let events = ["start", "restart", "died", "cleanup", "remove", "rename", "connect", "disconnect"]
        return try Subscription(running: ["podman", "events"] + events.map { "--filter=event=\($0)" })
    }

    func list() throws -> NameListing {
        let podman = ContainerRuntime.podman
        let running = try JSONValue(parsing: podman.run(["ps", "--pod", "--format", "json"]).utf8).elements
        let ids = running.compactMap { $0["Id"]?.string }
        // The description of one container takes about 10 KB.
        let inspected = try stride(from: 0, to: ids.count, by: 50).flatMap { start in
            try JSONValue(parsing: podman.run(["container", "inspect"] + ids[start...].prefix(50)).utf8).elements
        }
        let containers = inspected.compactMap { container in
            RuntimeContainer(
                inspected: container, pod: running.first { $0["Id"] == container["Id"] }?["PodName"]?.string)
        }
        var listing = NameListing(containers)
        // podman has an event for each check of any container, or in old releases for none.
        listing.changesSilently = containers.contains(where: \.followsHealth)
        return listing
    }
}

extension NameListing {
    fileprivate init(_ containers: [RuntimeContainer]) {
        self.init(
            addresses: containers.flatMap { container in
                let process = container.process.flatMap { NamedAddress.isRunning($0) ? $0 : nil }
                let origin = [container.name, container.project, container.service].prefix { $0?.isEmpty == false }
                return container.published.map {
                    NamedAddress(
                        address: "\($0.address)", names: $0.names, process: process, isWithheld: container.isWithheld,
                        hasSubdomains: container.hasSubdomains, origin: origin.compactMap(\.self))
                }
            })
    }
}
