internal import Addressing
internal import ControlAPI
internal import Inspection
internal import Problems
internal import StateFiles

/// The steps that `leasectl network` will run, and the messages that it will print. Pure.
struct NetworkPlan {
    /// How the command was called.
    struct Request {
        var isForced = false
        /// Whether a unit runs it. Then only a change of the lease justifies a new network.
        var isUnattended = false
        var shell = OperatorShell()
    }

    private(set) var steps: [NetworkStep]
    /// Why the network stays as it is. Printed before the steps.
    private(set) var notes: [String] = []
    /// Instructions for the operator to follow after the steps.
    private(set) var advice: String?
    /// The result before any container is connected.
    private(set) var result: NetworkResult
    /// The backlog before any container is connected.
    private(set) var backlog: NetworkBacklog
    /// The containers that are without a network until a step connects them.
    private(set) var unconnected: [AttachedContainer]
    /// Whether the subnet is the same as before, so that containers can keep their addresses.
    private(set) var keepsAddresses = false

    init(for network: some RuntimeNetwork, _ facts: NetworkFacts, _ request: Request = Request()) {
        result = NetworkResult(
            runtime: network.runtime.rawValue, network: network.name, subnet: "\(network.lease.subnet)",
            ipv6Subnet: network.ipv6Subnet?.description)
        backlog = NetworkBacklog(network: MadeNetwork(runtime: network.runtime.rawValue, name: network.name))
        // Containers that an earlier run has left are connected even if the network stays.
        unconnected = facts.waiting
        steps = network.connecting(facts.waiting)
        switch (facts.existing, network.presence(of: facts.existing, isForced: request.isForced)) {
        case (nil, _), (_, .none): create(network, facts)
        case (_, .fitting): break
        case (_, .withoutIPv6):
            notes.append("the containers have only IPv4: \(network.ipv6Advice)")
            result.ipv6Subnet = nil
            steps = steps.map(\.withoutIPv6)
        case (let existing?, .improvable): improve(existing, of: network, facts, request)
        case (let existing?, .outdated): update(existing, of: network, facts, request)
        }
        result.toRecreate = unconnected.filter(\.isBound).map(\.name)
        result.changed = result.changed || !steps.isEmpty
        backlog.disconnected = facts.stillBound + facts.backlogEntries(for: unconnected)
        unconnected.removeAll(where: \.isBound)
    }

    private mutating func create(_ network: some RuntimeNetwork, _ facts: NetworkFacts) {
        let waiting = Set(facts.waiting.map(\.name))
        result.state = .made
        unconnected += facts.containers.filter { !waiting.contains($0.name) }
        keepsAddresses = waiting.isEmpty
        steps = [network.creating(for: unconnected)] + network.connecting(unconnected)
    }

    private mutating func improve(
        _ existing: ExistingNetwork, of network: some RuntimeNetwork, _ facts: NetworkFacts, _ request: Request
    ) {
        if request.isUnattended {
            notes.append(
                "\(network.name) stays as it is; to fit its addresses to the guests, run `leasectl network "
                    + "\(network.runtime.rawValue)`, which reconnects its containers")
        } else if facts.containers.contains(where: \.hasNetworkID) {
            notes.append("\(network.name) keeps its range of addresses, because a container was started with its ID")
        } else {
            adopt(network.changing(existing, with: facts.containers, waiting: facts.waiting), keepsSubnet: true)
        }
    }

    private mutating func update(
        _ existing: ExistingNetwork, of network: some RuntimeNetwork, _ facts: NetworkFacts, _ request: Request
    ) {
        let keepsSubnet = existing.hasSubnet(of: network.lease)
        let bound = facts.containers.filter(\.isBound)
        if keepsSubnet, !bound.isEmpty, !request.isForced {
            backlog.keptFor = facts.backlogEntries(for: bound)
            backlog.keptMTU = existing.mtu
            backlog.keptWithoutNAT = existing.masquerades ? nil : true
            result.keptFor = bound.map(\.name)
            if !existing.hasIPv6 { result.ipv6Subnet = nil }
            notes.append(
                "\(network.name) is outdated, but stays: Docker would not reconnect \(backlog.keptFor.titles). "
                    + "To replace it, run: \(backlog.replacement.text(for: request.shell))")
            return
        }
        let change = network.changing(existing, with: facts.containers, waiting: facts.waiting)
        adopt(change, keepsSubnet: keepsSubnet)
        result.toRestart = change.toRestart
        advice = change.advice
    }

    private mutating func adopt(_ change: NetworkChange, keepsSubnet: Bool) {
        result.state = .changed
        steps = change.steps
        unconnected = change.unconnected
        keepsAddresses = keepsSubnet
    }
}

extension NetworkBacklog {
    /// How to recreate the containers that Docker cannot connect. Empty if there are none.
    func recreationNotes(for shell: OperatorShell) -> [String] {
        let bound = disconnected.filter(\.isBound)
        guard !bound.isEmpty else { return [] }
        let command = reconnection(of: bound).fix.text(for: shell)
        return ["recreate \(bound.titles), which Docker cannot connect to a new network: \(command)"]
    }
}
