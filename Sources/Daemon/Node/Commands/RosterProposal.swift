internal import Access
internal import Addressing
internal import ControlAPI
internal import Gossip
internal import LeaseLedger

/// A change of the roster with all its consequences, before anything has happened. A command builds its whole reply from
/// this value, so its dry run says the same.
struct RosterProposal {
    /// The roster after the change. Nil in an open cluster.
    let roster: Roster?
    /// The members that have to leave a subnet in which containers run.
    private(set) var displaced: [RosterDifference.Move] = []
    var result: AccessResult
    /// The new version to publish. Nil if the roster stays the same.
    private let edition: Edition?

    /// - Parameters:
    ///   - sparesContainers: refuses a change that cuts running containers off. For commands that take --force.
    ///   - given: the roster that the result is compared with. By default this node's.
    init(
        _ change: AccessChange, in view: ClusterView, dryRun: Bool?, sparesContainers: Bool = false,
        from given: Roster? = nil
    ) throws {
        let edition = try view.draft(change)
        let (new, roster) = (edition?.roster, edition?.roster ?? view.roster)
        self.edition = edition
        self.roster = roster
        result = AccessResult(dryRun: dryRun == true, changed: new != nil, version: roster?.version ?? 0)
        if let new, new.version == 1 {
            result.listed = new.machines.map { "\($0.value.name) (\($0.key.short))" }.sorted()
        }
        if let refusal = view.accessStatus?.refusal, new?.version != 1 {
            result.notes.append("others may ignore this, since \(refusal)")
        }
        guard let old = given ?? view.roster, let new else { return }
        let difference = RosterDifference(
            from: old, to: new, table: view.gossip.ledger?.table ?? RecordTable(),
            heardOf: view.gossip.access?.surveyedNewcomers ?? [])
        // A removal with --force does not wait for the machine, which may be a thief's.
        let losses = try view.losses(
            moving: difference.moves.map(\.node), cutOff: sparesContainers ? difference.cutOff : [])
        displaced = difference.moves.filter { losses[$0.node] != nil }
        let words = difference.words(losses: losses)
        let guests = view.guestsCutOff(by: difference, in: new)
        result.effects = words.all + guests
        result.briefEffects = words.brief.map { $0 + guests }
        result.changes = words.withoutTraffic
        result.traffic = words.traffic + guests
        guard sparesContainers, !losses.isEmpty else { return }
        if !result.dryRun { try Consent.sparingContainers.check(losses.values.sorted().summary) }
        result.notes.append("this needs --force, because of the running containers")
    }

    /// Publishes the change, and gives this node's kernel and the live members a moment to follow.
    var decision: Decision<AccessResult> {
        guard !result.dryRun else { return Decision(result) }
        let publishing = edition.map { [CommandEffect.publishRoster($0)] } ?? []
        return Decision(result, effects: publishing + [.awaitRoster(version: result.version)]).amended { result, view in
            result.behind = view.accessInfo.machines(behind: result.version)
        }
    }
}

extension Decision where Reply == AccessResult {
    /// Completes the reply, once the effects have happened.
    func amended(_ edit: @escaping @Sendable (inout AccessResult, ClusterView) -> Void) -> Decision {
        map { reply, view in
            var result = reply
            edit(&result, view)
            return result
        }
    }
}

extension [String] {
    /// The first phrases in one line.
    var summary: String { prefix(8).joined(separator: "; ") + (count > 8 ? "; and \(count - 8) more" : "") }
}

extension ClusterView {
    /// The version that a change leads to. Nil if it changes nothing.
    func draft(_ change: AccessChange) throws -> Edition? {
        guard let access = gossip.access else { return nil }
        guard !access.isSaving else { throw Question.rosterSaved }
        do {
            return try access.draft(change, gossip.ledger?.table ?? RecordTable())
        } catch {
            throw describe(error)
        }
    }

    /// Whether this node's kernel and all live members apply that version or a later one.
    func isRosterInForce(_ version: UInt64) -> Bool {
        let info = accessInfo
        return info.applying != true && !info.machines(behind: version).contains { $0.liveness?.isLive == true }
    }

    /// Describes, for each of these machines, what its running containers lose.
    fileprivate func losses(moving: [NodeID], cutOff: [NodeID]) throws -> [NodeID: String] {
        let claimants = (moving + cutOff).compactMap { gossip.ledger?.table.standingClaim(of: $0) }
        let unasked = claimants.map { NodeSubnet(node: $0.nodeID, subnet: $0.claim.subnet) }.filter {
            answers.containers[$0] == nil
        }
        guard unasked.isEmpty else { throw Question.containers(unasked) }
        var losses: [NodeID: String] = [:]
        for claimant in claimants {
            // An absent machine moves when it returns, by which time its containers run again.
            let node = claimant.nodeID
            losses[node] = try loss(of: claimant.claim, by: node, evenIfAbsent: moving.contains(node))
        }
        return losses
    }
}
