internal import Addressing

/// The roster as a table of records applies it: who is a member, who may revoke, and whose claims precede.
package struct Authority: Sendable {
    /// Nil while the machine waits for its first roster. It then takes no peer's record, and allows no traffic.
    package let roster: Roster?
    private let verify: SignatureCheck
    private(set) var policy = AccessPolicy()

    package init(_ roster: Roster?, verify: @escaping SignatureCheck) {
        (self.roster, self.verify) = (roster, verify)
        guard let roster else { return }
        policy.rules = roster.rules
        policy.groups = roster.machines.compactMapValues { $0.groups.isEmpty ? nil : $0.groups }
        let parties = roster.rules.flatMap { [$0.from, $0.to] }
        let groups = Set(policy.groups.values.joined())
        for case .machine(let node) in Set(parties) {
            // Where a name could mean something else, rules show the machine's ID.
            guard let name = roster.machines[node]?.name, case let word = name.lowercased(),
                word != "all", !groups.contains(word), !parties.contains(.group(word)),
                roster.machines.values.count(where: { $0.name == name }) == 1
            else { continue }
            policy.names[node] = name
        }
    }

    package func admits(_ record: NodeRecord) -> Bool {
        roster?.admits(record.nodeID, voucher: record.access?.voucher, verify: verify) == true
    }

    /// Only the admin takes claims back. Removals are in the roster, so no ban counts.
    package func accepts(_ revocation: SignedRevocation) -> Bool {
        revocation.issuerKey == roster?.appointment.adminKey && !revocation.revocation.isBan
    }

    func lists(_ claimant: Claimant) -> Bool { roster?.machines[claimant.nodeID]?.subnet == claimant.claim.subnet }

    /// A newcomer has the groups of its invitation.
    mutating func noteGroups(of record: NodeRecord) {
        guard let groups = roster?.groups(of: record), groups != policy.groups[record.nodeID] ?? [] else { return }
        policy.groups[record.nodeID] = groups
    }

    mutating func forgetNewcomer(_ node: NodeID) {
        if roster?.machines[node] == nil { policy.groups[node] = nil }
    }
}

extension LeaseLedger {
    /// Applies a roster to what the table holds already. A new admin signs the standing revocations again.
    mutating func submit(to authority: Authority, _ effects: inout [LedgerEffect]) {
        table.setAuthority(authority)
        effects.append(.ownersChanged)
        guard let roster = authority.roster else { return }
        let strangers = table.all.filter { $0.nodeID != own.nodeID && !authority.admits($0.record) }
        for node in strangers.map(\.nodeID).sorted() {
            if let claim = table.standingClaim(of: node)?.claim, phase != .stopped {
                effects.append(.event(.leaseRemoved(node, claim.subnet)))
            }
            remove(node, &effects)
        }
        let void = table.revocations.filter { !authority.accepts($0.value) }.sorted { $0.key < $1.key }
        for (subject, former) in void {
            table.drop(subject)
            // A stolen admin can have forgotten a machine in a way that none of its records ends.
            let mayShutOut = subject.isBan || subject.scope == .node && roster.appointment.generation > 1
            guard roster.admin == own.nodeID, !mayShutOut else { continue }
            let renewed = SignedRevocation(
                subject, issuerKey: identity.publicKey, reason: former.reason, issuedAt: former.issuedAt,
                sign: identity.sign)
            if table.merge(renewed) { effects.append(.revoke(renewed)) }
        }
        if !void.isEmpty { effects.append(.revocationsChanged) }
    }
}
