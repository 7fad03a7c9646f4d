internal import Addressing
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

extension NameListing {
    init(_ containers: [RuntimeContainer]) {
        self.init(
            addresses: containers.flatMap { container in
                let process = container.process.flatMap { NamedAddress.isRunning($0) ? $0 : nil }
                let origin = [container.name, container.project, container.service].prefix { $0?.isEmpty == false }
                return container.published.map {
                    NamedAddress(
                        address: "\($0.address)", names: $0.names, process: process, isWithheld: container.isWithheld,
                        hasSubdomains: container.hasSubdomains, isShared: container.isShared,
                        origin: origin.compactMap(\.self),
                        siblings: container.published.map(\.address))
                }
            })
    }
}
