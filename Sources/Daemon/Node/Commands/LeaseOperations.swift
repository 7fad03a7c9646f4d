internal import Access
internal import Addressing
package import ControlAPI
internal import Gossip
internal import Inspection
package import LeaseLedger
internal import LeaseStore
internal import Routing

/// Operator commands for leases. Each one first determines its effect; a dry run stops there.
package struct LeaseOperations: Sendable {
    let view: ClusterView

    private static let reconnecting =
        "once the machine has its new subnet, run `leasectl network RUNTIME` there to reconnect the containers of docker, "
        + "podman, incus or lxd; recreate other containers"

    package init(view: ClusterView) { self.view = view }

    package func reserve(_ request: LeaseRequest) throws -> Decision<LeaseChange> {
        guard let text = request.subnet else {
            throw ControlError(.badRequest, "name the subnet to reserve, or any")
        }
        let (command, target) = try view.reservation(of: text, by: request.node ?? "self")
        if case .waits(let subnet, _) = try outcome(of: command, on: target), let previous = try view.claim(of: target)
        {
            let laterLoss =
                "another node holds \(subnet): \(view.label(of: target)) would move once it is free, and its containers "
                + "lose their network then"
            try Consent(request).check(try view.loss(of: previous, by: target) ?? laterLoss)
        }
        return try carryOut(command, on: target, Consent(request))
    }

    /// Runs a command on this node or on another.
    package func carryOut(_ command: LeaseCommand, _ request: LeaseRequest) throws -> Decision<LeaseChange> {
        let target = try view.node(request.node ?? "self", prefersLive: true)
        if command == .leave, request.force != true, view.roster?.admin == target, view.memberIDs.count > 1 {
            throw ControlError(
                .conflict, "this is the admin: first run `leasectl access recover -` on another member, or add --force")
        }
        return try carryOut(command, on: target, Consent(request))
    }

    private func carryOut(
        _ command: LeaseCommand, on target: NodeID, _ consent: Consent
    ) throws -> Decision<LeaseChange> {
        let previous = try view.claim(of: target)
        var loss = try previous.flatMap { try view.loss(of: $0, by: target) }
        if loss != nil, try !outcome(of: command, on: target).takesAway(previous?.subnet) { loss = nil }
        try consent.check(loss)
        let dryRun = consent == .dryRun
        return try give(command, to: target, dryRun: dryRun).map { [loss] outcome, view in
            var change = LeaseChange(
                operation: command.name, node: view.name(of: target), nodeID: target.identifier, state: .done,
                formerSubnet: previous?.subnet, formerEpoch: previous?.epoch, dryRun: dryRun, message: "")
            try view.describe(outcome, of: command, in: &change)
            change.loss = loss
            if let loss {
                change.message += "; \(loss)"
                if command != .leave, command != .release { change.notes = (change.notes ?? []) + [Self.reconnecting] }
            }
            return change
        }
    }

    private func give(_ command: LeaseCommand, to target: NodeID, dryRun: Bool) throws -> Decision<CommandOutcome> {
        if dryRun { return Decision(try outcome(of: command, on: target)) }
        let stored = CommandEffect.awaitStored(command, on: target, holding: try view.claim(of: target)?.subnet)
        if target == view.nodeID {
            let outcome = try view.ledger.outcome(of: command)
            return Decision(
                outcome, effects: outcome.isRefusal ? [] : [.log(command.words), .ledger(.command(command)), stored])
        }
        try view.checkAuthority()
        return Decision(effects: [.request(.command(command, dryRun: false), to: target)]) { view in
            guard view.answers.peerReply != .unanswered else { throw view.notStored(on: target) }
            let outcome = try view.outcome(in: view.answers.peerReply, from: target)
            return Decision(outcome, effects: outcome.isRefusal ? [] : [stored])
        }
    }

    /// Returns the outcome that the command would have, without running it.
    private func outcome(of command: LeaseCommand, on target: NodeID) throws -> CommandOutcome {
        if target == view.nodeID { return try view.ledger.outcome(of: command) }
        try view.checkAuthority()
        guard let reply = view.answers.outcomes[target] else { throw Question.outcome(command, on: target) }
        return try view.outcome(in: reply, from: target)
    }

    // MARK: Without the node's consent

    package func revoke(_ request: LeaseRequest) throws -> Decision<LeaseChange> {
        try view.checkAuthority()
        let claimant = try view.claimant(request)
        let (nodeID, claim) = (claimant.nodeID, claimant.claim)
        let loss = try view.loss(of: claim, by: nodeID)
        try Consent(request).check(loss)
        let dryRun = request.dryRun ?? false
        let isLive = view.gossip.isLive(nodeID)
        var change = LeaseChange(
            operation: "revoke", node: view.name(of: nodeID), nodeID: nodeID.identifier, state: .done,
            formerSubnet: claim.subnet, formerEpoch: claim.epoch, dryRun: dryRun,
            message: "takes \(claim.subnet) back from \(view.label(of: nodeID)), which "
                + (isLive ? "claims another and whose containers keep the old addresses" : "finds out when it is back")
                + (loss.map { "; \($0)" } ?? (isLive ? "" : "; containers that still run there lose their network")))
        if loss != nil { change.notes = [Self.reconnecting] }
        return Decision(change, effects: dryRun ? [] : view.revoking(.revoke(nodeID, forget: false)))
    }

    package func forget(_ request: LeaseRequest) throws -> Decision<LeaseChange> {
        let (word, dryRun) = (request.node ?? "", request.dryRun ?? false)
        if let lease = view.flannel.lease(of: word) {
            let change = LeaseChange(
                operation: "forget", node: "\(lease.publicIP)", nodeID: lease.nodeID.identifier, state: .done,
                formerSubnet: lease.subnet, dryRun: dryRun,
                message: "forgets flannel's machine \(lease.publicIP) with \(lease.subnet); run this on each node that "
                    + "has imported its lease")
            return Decision(change, effects: dryRun ? [] : [.endFlannelLease(lease)])
        }
        guard let roster = view.roster else { return try forgetRecord(request) }
        try view.checkAdmin()
        let node = try view.machine(word, for: .removal, prefersLive: false)
        if roster.hasRemoved(node) { return try forgetAddresses(of: node, dryRun: dryRun) }
        if roster.machines[node] != nil, view.gossip.ledger?.table[node] == nil {
            throw ControlError(
                .notFound,
                "\(view.label(of: node)) has no record to forget; to free its subnet, run: leasectl node remove \(node.short)"
            )
        }
        _ = try view.departure(request)
        let edition = try view.draft(.listAddresses)
        // The node may return while the roster is saved, so the check is repeated.
        return Decision(effects: Self.publish(edition, dryRun: dryRun)) {
            try LeaseOperations(view: $0).forgetRecord(request)
        }
    }

    private func forgetAddresses(of removed: NodeID, dryRun: Bool) throws -> Decision<LeaseChange> {
        let edition = try view.draft(.forgetAddresses(removed))
        let change = LeaseChange(
            operation: "forget", node: view.name(of: removed), nodeID: removed.identifier,
            state: edition == nil ? .unchanged : .done, dryRun: dryRun,
            message: "forgets the last addresses of \(view.label(of: removed)), so --allow-from admits them like any "
                + "other; it stays removed")
        return Decision(change, effects: Self.publish(edition, dryRun: dryRun))
    }

    private static func publish(_ edition: Edition?, dryRun: Bool) -> [CommandEffect] {
        guard let edition, !dryRun else { return [] }
        return [.publishRoster(edition)]
    }

    private func forgetRecord(_ request: LeaseRequest) throws -> Decision<LeaseChange> {
        try view.checkAuthority()
        let (target, change) = try view.departure(request)
        return Decision(change, effects: change.dryRun ? [] : view.revoking(.revoke(target, forget: true)))
    }

    /// Pins the successor to the subnet before the predecessor loses it, so that no node that is free to choose takes
    /// it.
    package func replace(_ request: LeaseRequest) throws -> Decision<LeaseChange> {
        try view.checkAuthority()
        let (old, subnet, new) = try view.succession(request)
        return try carryOut(.pin(subnet), on: new, Consent(request)).then { pinned, view in
            var change = pinned
            change.operation = "replace"
            change.state = change.state == .unchanged ? .unchanged : .pending
            change.heldBy = nil
            change.message =
                "\(view.label(of: new)) takes \(subnet) over from \(view.label(of: old)), which is forgotten"
            var moves: [String] = []
            if let held = change.formerSubnet, held != subnet {
                let loss = change.loss.map { "; \($0)" } ?? ""
                moves.append("\(change.node) (\(new.short)) moves from \(held) to \(subnet)\(loss)")
            }
            if view.gossip.isManaged {
                change.message += "; groups and rules pass on too"
                change.notes = [
                    "\(view.label(of: old)) stays a member until you run: leasectl node remove \(old.short)"
                ]
            }
            return try LeaseOperations(view: view).passRules(from: old, to: new, dryRun: change.dryRun).then {
                [change, moves] effects, view in
                var change = change
                change.effects = moves + effects
                return Decision(change, effects: change.dryRun ? [] : view.revoking(.revoke(old, forget: true)))
            }
        }
    }

    /// The reply has the consequences.
    private func passRules(from old: NodeID, to new: NodeID, dryRun: Bool) throws -> Decision<[String]> {
        guard view.gossip.isManaged else { return Decision([]) }
        return try RosterProposal(.replace(old, with: new), in: view, dryRun: dryRun).decision.map { result, _ in
            result.effects ?? []
        }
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

// MARK: Waiting for the disk

extension CommandEffect {
    /// Waits until the node's record shows the command's result: a node publishes a record only once it is on its disk.
    /// - Parameter subnet: the node's subnet before the command. A restart abandons a move until that is given back.
    static func awaitStored(_ command: LeaseCommand, on node: NodeID, holding subnet: IPv4Block?) -> CommandEffect {
        .awaitStored(on: node) { view in
            guard let record = view.gossip.ledger?.table[node]?.record else { return false }
            return switch command {
            case .pin(let pinned): record.pin == pinned
            case .claimAny: record.pin == nil && !record.role.wantsNone
            case .release: record.role == .released
            case .leave: record.role == .departed
            case .move: record.claim?.subnet != subnet
            }
        }
    }
}

extension ClusterView {
    /// The effects that issue a revocation or a ban, and wait until this node's disk has it.
    func revoking(_ input: LedgerInput) -> [CommandEffect] {
        [.ledger(input), .awaitStored(on: nodeID) { $0.storeScheduler.batch.revocations.isEmpty }]
    }

    func notStored(on node: NodeID) -> ControlError {
        let problem = node == nodeID ? storeScheduler.problem : nil
        let fault = problem.map { "cannot store the change (\($0))" } ?? "has not confirmed that it stored the change"
        return ControlError(
            problem == nil ? .timedOut : .unhealthy,
            "\(label(of: node)) \(fault), so a restart of its feltd may undo it: see `leasectl status \(node.short)`, "
                + "then repeat the command; \(Self.deadDiskAdvice(for: node))")
    }

    static func deadDiskAdvice(for node: NodeID) -> String {
        "if its disk is dead, stop its feltd and run `leasectl node forget \(node.short)` on another machine"
    }
}

// MARK: What a request means

extension ClusterView {
    /// Describes what running containers lose if the node loses this claim. Nil if there are none, or if the node is
    /// absent and its containers do not count.
    func loss(of claim: Claim, by node: NodeID, evenIfAbsent: Bool = false) throws -> String? {
        let place = NodeSubnet(node: node, subnet: claim.subnet)
        switch answers.containers[place] {
        case nil: throw Question.containers([place])
        case .unknown(let wasLive):
            // The claim shows whether a container was ever attached.
            guard wasLive || evenIfAbsent, claim.claimClass >= .used else { return nil }
            return "containers on \(label(of: node)) may use \(claim.subnet), and would lose their network"
        case .counted(let count):
            guard count > 0 else { return nil }
            let containers = count == 1 ? "1 running container loses its" : "\(count) running containers lose their"
            let machine = node == nodeID ? "" : " on \(label(of: node))"
            return "\(containers) network: \(claim.subnet)\(machine) is in use"
        }
    }

    fileprivate func outcome(in reply: PeerReply, from peer: NodeID) throws(ControlError) -> CommandOutcome {
        let node = label(of: peer)
        switch reply {
        case .answered(.outcome(let outcome)): return outcome
        case .unknown: throw ControlError(.notFound, "\(node) is no longer a member")
        case .absent:
            throw ControlError(
                .unhealthy,
                "\(node) is not reachable, and only that machine can change its subnet: try again when it is back, or take the subnet "
                    + "back with `leasectl revoke \(peer.short)`")
        case .unanswered, .answered:
            throw ControlError(.timedOut, "\(node) seems to be up, but has not answered; try again")
        }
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
            operation: "forget", node: name(of: target), nodeID: target.identifier, state: .done,
            formerSubnet: previous?.subnet, formerEpoch: previous?.epoch, dryRun: request.dryRun ?? false,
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
            let advice = name(of: old) == name(of: new) ? replacementAdvice(for: name(of: old)) : ""
            throw ControlError(.notFound, "\(label(of: old)) holds no subnet to take over\(advice)")
        }
        return (old, claim.subnet, new)
    }
}

extension IPv4Block {
    /// Parses a client's parameter.
    package init(requested text: String) throws(ControlError) {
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
