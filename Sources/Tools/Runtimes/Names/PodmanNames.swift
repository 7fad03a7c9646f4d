internal import Diagnosis
internal import Formats
internal import Inspection

/// podman's containers. It has no daemon, but describes them as Docker does.
final class PodmanNames: NameSource, EventFilter {
    /// The filter for podman's events. Nil if this podman has no health events.
    private lazy var events = Requirement.podman.installed(waitingAtMost: .seconds(60)).flatMap(PodmanEvents.init)

    func subscribe() throws -> Subscription {
        let kinds = ["start", "restart", "died", "cleanup", "remove", "rename", "connect", "disconnect"]
        let command = ["podman", "events"] + kinds.map { "--filter=event=\($0)" }
        guard events != nil else { return try Subscription(running: command) }
        return try Subscription(running: command + PodmanEvents.arguments, filter: self)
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
        let labelled = containers.filter(\.followsHealth)
        events?.isUnhealthy = Dictionary(labelled.map { ($0.id, $0.isWithheld) }) { first, _ in first }
        listing.changesSilently = events == nil && !labelled.isEmpty
        return listing
    }

    var deadline: ContinuousClock.Instant? { events?.deadline }

    func findsChange(in output: [UInt8]) -> Bool {
        if events?.read(output, at: .now) == true { return true }
        guard let ids = events?.removeOverdue(at: .now), !ids.isEmpty else { return false }
        let command = ["container", "inspect", PodmanEvents.inspectFormat] + ids
        guard let verdicts = try? ContainerRuntime.podman.run(command) else { return true }
        return events?.differs(from: verdicts) == true
    }
}
