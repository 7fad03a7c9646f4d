/// The result and notes that remain to be printed once the runtime has been given a lease.
package struct NetworkOutcome {
    package var result: NetworkResult
    package var notes: [String] = []
    /// Whether a container is left without its network.
    package var hasUnconnected = false
    package var hasNextSteps = false

    /// Includes what was done for the previous lease.
    func following(_ earlier: NetworkOutcome) -> NetworkOutcome {
        func merged(_ first: [String], _ second: [String]) -> [String] {
            first + second.filter { !first.contains($0) }
        }
        var all = self
        if earlier.result.state != .unchanged { all.result.state = earlier.result.state }
        all.result.changed = earlier.result.changed || result.changed
        all.result.moved = merged(earlier.result.moved, result.moved)
        all.result.toRestart = merged(earlier.result.toRestart, result.toRestart)
        all.result.toRecreate = merged(earlier.result.toRecreate, result.toRecreate)
        all.notes = merged(earlier.notes, notes)
        return all
    }
}

/// The keys are those of `leasectl network -o json`.
package struct NetworkResult: Encodable {
    package enum State: String, Encodable { case unchanged, made, changed }
    package var runtime: String
    package var network: String
    package var subnet: String
    package var ipv6Subnet: String?
    package var state = State.unchanged { didSet { changed = state != .unchanged } }
    var changed = false
    /// Containers that got an address of the new subnet while running.
    var moved: [String] = []
    /// Containers that must be restarted to get one.
    var toRestart: [String] = []
    /// Containers that have no network until they are made again.
    package var toRecreate: [String] = []
    /// Containers for whose sake an outdated network stays.
    var keptFor: [String] = []
}
