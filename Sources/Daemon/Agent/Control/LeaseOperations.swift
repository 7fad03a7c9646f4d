internal import Access
internal import Addressing
internal import ControlAPI
internal import Gossip
internal import LeaseLedger
internal import LeaseStore
internal import Logging
internal import Routing

/// Operator commands for leases. Each one first determines its effect; a dry run stops there.
struct LeaseOperations: Sendable {
    let daemon: Daemon

    func reserve(_ request: LeaseRequest) async throws -> LeaseChange {
        guard let text = request.subnet else {
            throw ControlError(.badRequest, "name the subnet to reserve, or any")
        }
        let (command, target) = try await daemon.view.reservation(of: text, by: request.node ?? "self")
        if case .waits(let subnet, _) = try await outcome(of: command, by: target, dryRun: true),
            let previous = try await daemon.view.claim(of: target)
        {
            let (loss, node) = (await loss(of: previous, by: target), await daemon.view.label(of: target))
            try Consent(request).check(
                loss
                    ?? "another node holds \(subnet): \(node) would move once it is free, and its containers lose their "
                    + "network then")
        }
        return try await carryOut(command, on: target, Consent(request))
    }

    /// Runs a command on this node or on another.
    func carryOut(_ command: LeaseCommand, _ request: LeaseRequest) async throws -> LeaseChange {
        let target = try await daemon.view.node(request.node ?? "self", prefersLive: true)
        if command == .leave, request.force != true, await daemon.view.roster?.admin == target,
            await daemon.view.memberIDs.count > 1
        {
            throw ControlError(
                .conflict, "this is the admin: first run `leasectl access recover -` on another member, or add --force")
        }
        return try await carryOut(command, on: target, Consent(request))
    }

    /// Has few parameters on purpose: if one does not fit into the registers, Swift 6.3.1 without optimisation corrupts
    /// the stack after the call.
    private func carryOut(_ command: LeaseCommand, on target: NodeID, _ consent: Consent) async throws -> LeaseChange {
        let previous = try await daemon.view.claim(of: target)
        var loss: String?
        if let previous { loss = await self.loss(of: previous, by: target) }
        if loss != nil, try await !outcome(of: command, by: target, dryRun: true).takesAway(previous?.subnet) {
            loss = nil
        }
        try consent.check(loss)
        let dryRun = consent == .dryRun
        let outcome = try await outcome(of: command, by: target, dryRun: dryRun)
        let view = await daemon.view
        var change = LeaseChange(
            operation: command.name, node: view.name(of: target), nodeID: target.description, state: .done,
            formerSubnet: previous?.subnet.description, formerEpoch: previous?.epoch, dryRun: dryRun, message: "")
        try view.describe(outcome, of: command, in: &change)
        change.loss = loss
        if let loss { change.message += "; \(loss)" }
        return change
    }

    private func outcome(of command: LeaseCommand, by target: NodeID, dryRun: Bool) async throws -> CommandOutcome {
        if target == daemon.nodeID { return try await carryOut(command, dryRun: dryRun, on: daemon) }
        try await daemon.view.checkAuthority()
        let reply = await daemon.ask(.command(command, dryRun: dryRun), of: target)
        if case .answered(.outcome(let outcome)) = reply { return outcome }
        let node = await daemon.view.label(of: target)
        switch reply {
        case .unknown: throw ControlError(.notFound, "\(node) is no longer a member")
        case .absent:
            throw ControlError(
                .unhealthy,
                "\(node) is not reachable, and only it changes its own claim: try again when it is back, or take its claim "
                    + "back with `leasectl revoke \(target.short)`")
        case .unanswered, .answered:
            throw ControlError(.timedOut, "\(node) counts as alive and has not answered; try again")
        }
    }

    /// Runs in one step on the daemon, so that nothing changes between the outcome and the command.
    private func carryOut(
        _ command: LeaseCommand, dryRun: Bool, on daemon: isolated Daemon
    ) throws -> CommandOutcome {
        let outcome = try daemon.view.ledger.outcome(of: command)
        if !dryRun, !outcome.isRefusal {
            daemon.log.notice("operator command: \(command.words)", id: "ordered")
            daemon.feedGossip(.ledger(.command(command)))
        }
        return outcome
    }

    /// Describes what running containers lose if the node loses this claim. Nil if there are none, or if the node is
    /// absent and its containers are unknown.
    func loss(of claim: Claim, by nodeID: NodeID) async -> String? {
        // Read before the request: a node that hangs counts as absent before its request times out.
        let (isLive, node) = await daemon.view.presence(of: nodeID)
        let count: Int
        if nodeID == daemon.nodeID {
            count = await daemon.countEndpoints(in: claim.subnet)
        } else if case .answered(.count(let containers)) = await daemon.ask(.countContainers(claim.subnet), of: nodeID)
        {
            count = Int(containers)
        } else {
            // The peer hangs or runs an older release. Its claim shows whether a container was ever attached.
            guard isLive, claim.claimClass >= .used else { return nil }
            return "containers on \(node) may use \(claim.subnet), and lose their network until restarted"
        }
        guard count > 0 else { return nil }
        let containers = count == 1 ? "1 running container loses its" : "\(count) running containers lose their"
        let place = nodeID == daemon.nodeID ? "" : " on \(node)"
        return "\(containers) network until restarted: \(claim.subnet)\(place) is in use"
    }

    // MARK: Without the node's consent

    func revoke(_ request: LeaseRequest) async throws -> LeaseChange {
        try await daemon.view.checkAuthority()
        let claimant = try await daemon.view.claimant(request)
        let (nodeID, claim) = (claimant.nodeID, claimant.claim)
        let loss = await loss(of: claim, by: nodeID)
        try Consent(request).check(loss)
        let dryRun = request.dryRun ?? false
        if !dryRun { await daemon.feedGossip(.ledger(.revoke(nodeID, forget: false))) }
        let view = await daemon.view
        let isLive = view.gossip.isLive(nodeID)
        return LeaseChange(
            operation: "revoke", node: view.name(of: nodeID), nodeID: nodeID.description, state: .done,
            formerSubnet: claim.subnet.description, formerEpoch: claim.epoch, dryRun: dryRun,
            message: "takes \(claim.subnet) back from \(view.label(of: nodeID)), which "
                + (isLive ? "claims another and whose containers keep the old addresses" : "finds out when it is back")
                + (loss.map { "; \($0)" } ?? (isLive ? "" : "; containers that still run there lose their network")))
    }

    func forget(_ request: LeaseRequest) async throws -> LeaseChange {
        let word = request.node ?? ""
        if await daemon.view.roster != nil, await daemon.view.flannel.lease(of: word) == nil {
            try await daemon.view.checkAdmin()
            let node = try await daemon.view.machineToShutOut(word, prefersLive: false)
            let (isRemoved, label) = (
                await daemon.view.roster?.hasRemoved(node) == true, await daemon.view.label(of: node)
            )
            if isRemoved { return try await forgetAddresses(of: node, request) }
            if await daemon.view.roster?.machines[node] != nil, await daemon.gossip.ledger?.table[node] == nil {
                throw ControlError(
                    .notFound,
                    "\(label) has no record to forget; to free its subnet, run: leasectl node remove \(node.short)")
            }
            _ = try await daemon.view.departure(request)
            _ = try await daemon.changeRoster(dryRun: request.dryRun == true) { _ in .listAddresses }
        }
        return try await forget(request, on: daemon)
    }

    private func forgetAddresses(of removed: NodeID, _ request: LeaseRequest) async throws -> LeaseChange {
        let dryRun = request.dryRun ?? false
        let new = try await daemon.changeRoster(dryRun: dryRun) { _ in .forgetAddresses(removed) }
        let view = await daemon.view
        return LeaseChange(
            operation: "forget", node: view.name(of: removed), nodeID: "\(removed)",
            state: new == nil ? .unchanged : .done,
            dryRun: dryRun,
            message: "forgets the last addresses of \(view.label(of: removed)), so --allow-from admits them like any "
                + "other; it stays removed")
    }

    /// Runs in one step on the daemon, so that the node cannot return between the check and the command.
    private func forget(_ request: LeaseRequest, on daemon: isolated Daemon) throws -> LeaseChange {
        let dryRun = request.dryRun ?? false
        if let lease = daemon.routing.flannel.lease(of: request.node ?? "") {
            if !dryRun { daemon.feedRouting(.endLease(lease)) }
            return LeaseChange(
                operation: "forget", node: "\(lease.publicIP)", nodeID: "\(lease.nodeID)", state: .done,
                formerSubnet: "\(lease.subnet)", dryRun: dryRun,
                message: "forgets flannel's machine \(lease.publicIP) with \(lease.subnet); run this on each node that "
                    + "has imported its lease")
        }
        try daemon.view.checkAuthority()
        let (target, change) = try daemon.view.departure(request)
        if !dryRun { daemon.feedGossip(.ledger(.revoke(target, forget: true))) }
        return change
    }

    /// Pins the successor to the subnet before the predecessor loses it, so that no node that is free to choose takes
    /// it.
    func replace(_ request: LeaseRequest) async throws -> LeaseChange {
        try await daemon.view.checkAuthority()
        let (old, subnet, new) = try await daemon.view.succession(request)
        let consent = Consent(request)
        var change = try await carryOut(.pin(subnet), on: new, consent)
        change.operation = "replace"
        let isManaged = await daemon.gossip.isManaged
        var traffic: [String] = []
        if isManaged {
            let access = AccessOperations(daemon: daemon)
            traffic = try await access.change(dryRun: request.dryRun) { _ in .replace(old, with: new) }.traffic ?? []
        }
        if consent != .dryRun { await daemon.feedGossip(.ledger(.revoke(old, forget: true))) }
        change.state = change.state == .unchanged ? .unchanged : .pending
        change.heldBy = nil
        let view = await daemon.view
        change.message = "\(view.label(of: new)) takes \(subnet) over from \(view.label(of: old)), which is forgotten"
        if consent == .dryRun { change.message += traffic.prefix(8).map { "; \($0)" }.joined() }
        if isManaged { change.message += "; groups and rules pass on too. Next: leasectl node remove \(old.short)" }
        if let loss = change.loss { change.message += "; \(loss)" }
        return change
    }
}

/// Whether an operation may disconnect running containers.
enum Consent {
    case dryRun
    case sparingContainers
    case force

    init(_ request: LeaseRequest) {
        self = request.dryRun == true ? .dryRun : request.force == true ? .force : .sparingContainers
    }

    func check(_ loss: String?) throws(ControlError) {
        if self == .sparingContainers, let loss {
            throw ControlError(.conflict, "\(loss); add --force to proceed anyway")
        }
    }
}

// MARK: What a request means

extension ClusterView {
    fileprivate func presence(of nodeID: NodeID) -> (isLive: Bool, label: String) {
        (gossip.isLive(nodeID), label(of: nodeID))
    }

    /// - Parameter subnet: ADDRESS/LENGTH, or "any".
    func reservation(of subnet: String, by node: String) throws(ControlError) -> (LeaseCommand, by: NodeID) {
        if let lease = flannel.lease(of: subnet) {
            throw ControlError(
                .conflict,
                "\(lease.subnet) is still held by flannel's machine \(lease.publicIP): move that machine first, or, if it is "
                    + "gone for good, `leasectl node forget \(lease.publicIP)` on each node")
        }
        let command = subnet == "any" ? LeaseCommand.claimAny : .pin(try IPv4Block(requested: subnet))
        return (command, try self.node(node, prefersLive: true))
    }

    /// The claim to revoke, selected by its subnet or its node.
    func claimant(_ request: LeaseRequest) throws(ControlError) -> Claimant {
        if let text = request.subnet {
            let table = try ledger.table
            guard let owner = table.owner(of: try IPv4Block(requested: text)) else {
                throw ControlError(.notFound, "nobody holds \(quoted(text)); see `leasectl list`")
            }
            return owner
        }
        let target = try node(request.node ?? "", prefersLive: nil)
        guard let claim = try claim(of: target) else {
            throw ControlError(.notFound, "\(label(of: target)) holds no subnet")
        }
        return Claimant(nodeID: target, claim: claim)
    }

    /// The absent node to forget.
    func departure(_ request: LeaseRequest) throws(ControlError) -> (NodeID, LeaseChange) {
        let target = try node(request.node ?? "", prefersLive: false)
        guard !gossip.isLive(target) else {
            throw ControlError(.conflict, "\(label(of: target)) is alive; stop it first, or `leasectl leave` on it")
        }
        let previous = try claim(of: target)
        let change = LeaseChange(
            operation: "forget", node: name(of: target), nodeID: target.description, state: .done,
            formerSubnet: previous?.subnet.description, formerEpoch: previous?.epoch, dryRun: request.dryRun ?? false,
            message: "forgets \(label(of: target))" + (previous.map { " and takes \($0.subnet) back" } ?? "")
                + "; if it comes back it is a member again")
        return (target, change)
    }

    /// An absent node, its subnet, and the node that takes it over.
    func succession(
        _ request: LeaseRequest
    ) throws(ControlError) -> (old: NodeID, subnet: IPv4Block, new: NodeID) {
        let old = try node(request.node ?? "", prefersLive: false)
        let new = try node(request.successor ?? "", prefersLive: true)
        guard old != new else { throw ControlError(.badRequest, "a node does not replace itself") }
        guard !gossip.isLive(old) else {
            throw ControlError(
                .conflict, "\(label(of: old)) is alive: stop it first; a subnet is only taken over from an absent node")
        }
        guard let claim = try claim(of: old) else {
            throw ControlError(.notFound, "\(label(of: old)) holds no subnet to take over")
        }
        return (old, claim.subnet, new)
    }
}

extension IPv4Block {
    /// Parses a client's parameter.
    init(requested text: String) throws(ControlError) {
        do {
            self = try IPv4Block(parsing: text)
        } catch {
            throw ControlError(.badRequest, error.description)
        }
    }
}

extension CommandOutcome {
    /// Whether the node loses the subnet, now or later.
    fileprivate func takesAway(_ subnet: IPv4Block?) -> Bool {
        switch self {
        case .claims(let next), .moves(let next), .waits(let next, _): next != subnet
        case .gives: true
        default: false
        }
    }
}
