internal import ControlAPI
internal import Glibc
internal import POSIX
internal import StateFiles
internal import Terminal

/// Applies a `NetworkPlan`, and stores what is left to do, so that the next run can go on after a failure.
struct NetworkUpdate {
    private let plan: NetworkPlan
    private let network: any RuntimeNetwork
    private let daemon: LocalDaemon
    /// The steps that have not run yet.
    private var steps: [NetworkStep]
    private var unconnected: [AttachedContainer]
    private var reconnected: [AttachedContainer] = []
    private var backlog: NetworkBacklog
    private var result: NetworkResult

    private static let timeout = Duration.seconds(120)

    init(_ plan: NetworkPlan, of network: any RuntimeNetwork, daemon: LocalDaemon) {
        self.plan = plan
        self.network = network
        self.daemon = daemon
        steps = plan.steps
        unconnected = plan.unconnected
        backlog = plan.backlog
        result = plan.result
    }

    mutating func apply() throws -> NetworkOutcome {
        try save()
        defer { try? save() }
        // An interruption between removing the old network and creating the new one would leave containers without any.
        if steps.count > 1 { for number in [SIGINT, SIGTERM, SIGHUP] { signal(number, SIG_IGN) } }
        network.prepare()
        do {
            while !steps.isEmpty { try runNextStep() }
        } catch {
            network.cleanUp()
            throw error
        }
        result.moved = reconnected.map(\.name)
        backlog.network.remember(beside: daemon.database)
        let lastNotes = network.finish(reconnected: reconnected, daemon: daemon)
        daemon.enableNames(of: network.runtime, explains: result.state == .made)
        let advice = backlog.recreationNotes(for: daemon.shell) + (plan.advice.map { [$0] } ?? [])
        return NetworkOutcome(
            result: result, notes: addressNotes + advice + lastNotes, hasUnconnected: !unconnected.isEmpty,
            hasNextSteps: true)
    }

    private func save() throws {
        try UnconnectedContainers(of: network, beside: daemon.database).replace(with: unconnected)
        try? backlog.save(beside: daemon.database)
    }

    private mutating func runNextStep() throws {
        var step = steps.removeFirst()
        guard let container = step.container else { return try run(step) }
        try network.keepingAddresses(of: container, among: plan.unconnected) { options in
            // The network and the container are the last two words.
            step.arguments.insert(contentsOf: options, at: step.arguments.count - 2)
            try run(step)
        }
    }

    /// Runs one step. If a container cannot be connected, the others still are. A failure without a workaround shows
    /// the remaining commands, and throws.
    private mutating func run(_ step: NetworkStep) throws {
        let (end, text) = try ChildProcess.run(step.arguments, limit: Self.timeout)
        if end == .exited(status: 0) {
            guard let container = step.container else { return }
            reconnected.append(container)
            return settle(container.name)
        }
        let reason = end.interruption(after: Self.timeout).map { "it \($0)" } ?? ContainerRuntime.reason(in: text)
        if let container = step.container {
            handleRefusal(of: container.name, in: step, reason: reason)
        } else if let container = step.stoppable, reason.contains("is not connected") {
            // Docker cannot disconnect a container in a restart loop while it waits to restart it.
            let stop = NetworkStep(arguments: [network.runtime.program, "stop", container])
            let start = NetworkStep(arguments: [network.runtime.program, "start", container])
            // It starts as soon as it is connected, before another container can take its fixed address.
            let connection = steps.firstIndex { $0.container?.name == container }
            steps.insert(start, at: connection.map { $0 + 1 } ?? steps.endIndex)
            steps = [stop, NetworkStep(arguments: step.arguments)] + steps
        } else if step.ipv4Arguments != nil {
            Console.note("\(network.runtime.rawValue) refuses the network with IPv6: \(reason)")
            Console.note("the containers get only IPv4: \(network.ipv6Advice)")
            network.cleanUp()
            result.ipv6Subnet = nil
            steps = ([step] + steps).map(\.withoutIPv6)
        } else {
            if plan.steps.count > 1 {
                Console.note("run this again to continue; these commands remain, the first of which failed:")
                Console.complain(([step] + steps).map { "    \($0.asShellText)\n" }.joined())
            }
            throw ControlError(.unhealthy, "\(step.arguments.prefix(3).joined(separator: " ")): \(reason)")
        }
    }

    private mutating func handleRefusal(of container: String, in step: NetworkStep, reason: String) {
        let isGone = reason.lowercased().contains("no such container")
        let isConnected = reason.contains("already exists in network") || reason.contains("already connected")
        if isGone || isConnected {
            settle(container)
        } else if reason.contains("matching network mode") {
            // Docker refers to the previous network by its ID.
            settle(container)
            backlog.disconnected.append(network.backlogEntry(for: container).bound(if: true))
            result.toRecreate.append(container)
        } else {
            Console.note("\(container) is without a network: \(reason); try `\(step.asShellText)`")
        }
    }

    /// Records that a container needs no further attempt.
    private mutating func settle(_ container: String) {
        unconnected.removeAll { $0.name == container }
        backlog.disconnected.removeAll { $0.name == container }
    }

    /// Notes that say which reconnected containers kept their addresses, and which got new ones.
    private var addressNotes: [String] {
        let kept = reconnected.filter { plan.keepsAddresses && network.hasKeptAddress($0) }.map(\.name)
        let renumbered = result.moved.filter { !kept.contains($0) }
        let same = result.state == .made ? "" : " with the same addresses"
        var notes: [String] = []
        if !kept.isEmpty { notes.append("reconnected \(kept.joined(separator: ", "))\(same)") }
        if !renumbered.isEmpty { notes.append("new addresses for \(renumbered.joined(separator: ", "))") }
        return notes
    }
}
