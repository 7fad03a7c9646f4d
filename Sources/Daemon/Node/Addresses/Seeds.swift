internal import Addressing

/// Decides which addresses of --join are worth a join request, and which failed look-ups are worth a warning.
struct Seeds: Sendable {
    /// The seeds whose names did not resolve at the last attempt.
    private var unresolved: Set<HostPort> = []

    /// - Parameter own: this node's endpoints. Seeds of another family count only if there are no others.
    /// - Returns: the endpoints to ask, and the seeds that have just stopped resolving.
    mutating func accept(_ results: [(seed: HostPort, found: [Endpoint])], own: [Endpoint]) -> (
        endpoints: [Endpoint], lost: Set<HostPort>
    ) {
        let previous = unresolved
        unresolved = Set(results.filter(\.found.isEmpty).map(\.seed))
        let (all, families) = (results.flatMap(\.found), Set(own.map(\.address.family)))
        let reachable = all.filter { families.contains($0.address.family) }
        return (reachable.isEmpty ? all : reachable, unresolved.subtracting(previous))
    }
}
