internal import Access
internal import Addressing
internal import ControlAPI
internal import Formats
internal import Gossip
internal import Keys
internal import LeaseLedger
internal import Paths

/// Interprets an operator's request about the roster, checks that it is safe, and describes its side effects.
extension ClusterView {
    func checkEnabling() throws(ControlError) {
        guard accessStatus == nil else { throw describe(AccessError.alreadyManaged) }
        let table = try ledger.table
        guard gossip.isSynchronised || table.count == 1, !table.isBanned(gossip.nodeID) else {
            throw ControlError(
                .conflict,
                "this node has heard no peer since its start, and may not know all members; try again when it has")
        }
        func names(where isWrong: (NodeRecord) -> Bool) -> String? {
            let names = table.all.map(\.record).filter { $0.nodeID != gossip.nodeID && isWrong($0) }.map(\.name)
            return names.isEmpty ? nil : names.sorted().listed(8)
        }
        let otherwise = "or if a machine is gone for good, `leasectl node forget NODE`"
        if let older = names(where: { $0.access == nil }) {
            throw ControlError(.conflict, "an older release runs on \(older); upgrade it, \(otherwise)")
        }
        // The sealing key becomes the door key, by which all members return. An absent member gets it under its own key.
        func findsDoor(_ record: NodeRecord) -> Bool {
            let key = record.security?.keyIDs.first.map(KeyID.init(bits:))
            if key == keyTracker.state?.sealingID { return true }
            guard let key, let ring = keyTracker.state, !gossip.isLive(record.nodeID) else { return false }
            return ring.isOutdated(key) && !ring.wasRemoved(key)
        }
        if let behind = names(where: { !findsDoor($0) }) {
            throw ControlError(
                .conflict, "the last key rotation has not reached \(behind); wait for that, \(otherwise)")
        }
    }

    /// - Parameter seed: the invitation's. Nil for the recovery line.
    func token(withSeed seed: [UInt8]?) -> JoinToken? {
        guard let door = keyTracker.state?.ring.sealing, let anchor = gossip.access?.anchor else { return nil }
        var token = self.token(with: door)
        token.invitation = JoinToken.Invitation(anchor: anchor, seed: seed)
        return token
    }

    /// - Parameter name: empty if the machine keeps its own name.
    func joinCommand(_ token: JoinToken, name: String = "") -> String {
        // A name may begin with a dash.
        let naming = name.isEmpty ? "" : " --name\(name.hasPrefix("-") ? "=" : " ")\(name.asShellWord)"
        return "echo \(token.text) | sudo feltd up\(usableIPv6Pool == nil ? "" : " --ipv6")\(naming) --join -"
    }

    func checkRemoval(of node: NodeID, _ request: MachineRequest) throws(ControlError) {
        if node != roster?.admin {
            try checkAdmin()
        } else if node == gossip.nodeID {
            throw describe(AccessError.removesItself)
        } else if request.recoveryCode == nil {
            throw ControlError(
                .needsRecoveryCode,
                "\(label(of: node)) is the admin: to remove it, give the recovery code on standard input")
        }
    }

    /// - Parameter roster: after the removal.
    func notes(onRemoving node: NodeID, in roster: Roster) -> [String] {
        let isUnknown =
            !memberIDs.contains(node) && self.roster?.hasRemoved(node) != true && rosterName(of: node) == nil
        if isUnknown { return ["this machine is unknown here and may hold any invitation, so all are cancelled"] }
        let open = roster.invitations.filter { $0.state == .open }.map(\.id.hexadecimal)
        let risk = "it can return with an open invitation that it has seen; if in doubt, cancel \(open.listed(8))"
        let users = roster.removal(of: node)?.invitation.map { notes(onUsersOf: $0, in: roster) } ?? []
        return users + (open.isEmpty ? [] : [risk])
    }

    /// How to take a removal back, and when the machine learns of it.
    func notes(onUndoingRemovalOf node: NodeID) -> [String] {
        if node.isVacancy { return ["to take this back: leasectl invite --replace \(node.short)"] }
        let isAbsent = roster?.machines[node] != nil && !gossip.isLive(node)
        return (isAbsent ? ["it is not heard now, and stays cut off when it returns"] : [])
            + ["to take this back: leasectl node approve \(node) --undo-removal"]
    }

    /// Copies of one image often have one host name.
    /// - Parameter roster: after the approval.
    func notes(onNameOf node: NodeID, in roster: Roster) -> [String] {
        guard let name = roster.machines[node]?.name else { return [] }
        let others = RosterNames(roster).listed(name).subtracting([node]).sorted().map(\.short)
        guard !others.isEmpty else { return [] }
        return [
            "\(others.listed(4)) is called \(quoted(name)) too; give one of them another host name and run `feltd up` "
                + "there, or if this machine takes its place, run this with --replace \(others[0])"
        ]
    }

    /// Returns a note for each group that shares its name with a machine, and for each group that no rule names.
    func notes(onGroups groups: [String]) -> [String] {
        guard let roster else { return [] }
        let shared = groups.filter { !namesakes(ofGroup: $0).isEmpty }.map {
            "a machine is called \($0) too; in rules, \(disambiguation($0))"
        }
        return shared
            + groups.filter { !roster.groupsInRules.contains($0) }.map {
                "no rule names the group \($0), so it serves only as NAME.\($0) in DNS"
            }
    }

    func notes(onLosingRelay relay: NodeID, isReplaced: Bool = false) -> [String] {
        let others = (gossip.ledger?.table.all.map(\.record) ?? []).filter { $0.nodeID != relay }
        // Machines behind NAT need a reachable member to find each other again, even if their path is direct now.
        let isOnlyMeetingPoint =
            gossip.ledger?.table[relay]?.record.isBehindNAT == false && others.allSatisfy(\.isBehindNAT)
        let dependent = others.map(\.nodeID).filter {
            $0 != gossip.nodeID && (isOnlyMeetingPoint || gossip.path(to: $0, at: now)?.path.relay == relay)
        }
        guard !dependent.isEmpty else { return [] }
        let flag = gossip.ledger?.table[relay]?.record.publicName.map { ", and --public-ip \($0)" } ?? ""
        let advice =
            isReplaced
            ? "give the new machine its address\(flag), or else run here and on each of them: feltd up --join NEW-ADDRESS"
            : "first invite a machine that all can reach"
        return [
            "it relays to \(dependent.map(name).sorted().listed(8)); unless they reach another member, they are cut off "
                + "and do not hear of the removal, so \(advice)"
        ]
    }

    /// - Parameter roster: after the invitation was closed.
    func notes(onUsersOf id: Roster.Invitation.ID, in roster: Roster) -> [String] {
        let names = roster.machines.filter { $0.value.invitation == id }.keys.map(label).sorted()
        // The admin has approved each user of an invitation that admits nobody.
        guard !names.isEmpty, roster.invitation(id)?.uses != 0 else { return [] }
        return [
            "these machines joined with invitation \(id.hexadecimal) and stay members; check that they are yours: "
                + names.joined(separator: ", ")
        ]
    }

    /// The other rules that allow some of a removed rule's traffic. Nil if there are none.
    /// - Parameter roster: after the removal.
    func rulesThatOverlap(_ removed: AllowRule, in roster: Roster) -> String? {
        guard let policy = gossip.ledger?.table.policy, removed != .everything else { return nil }
        let remaining = roster.rules.filter { $0 != .everything }
        let found = remaining.filter { policy.overlap($0, removed, among: memberIDs) }
        return found.isEmpty ? nil : found.map { "`\(policy.words(of: $0))`" }.listed(4)
    }

    func rule(_ request: RuleRequest) throws -> AllowRule {
        var services: [AllowRule.Service] = []
        // An empty list is more likely a script's mistake than a wish to allow everything.
        for text in request.services == [] ? [""] : request.services ?? [] {
            guard let service = AllowRule.Service(parsing: text.trimmed) else {
                throw ControlError(
                    .badRequest, "\(quoted(text)) is not a service; write tcp/5432, udp/5000-5100, tcp or icmp")
            }
            services.append(service)
        }
        guard request.remove == true else {
            return AllowRule(
                from: try party(request.from, isReceiver: false, isStrict: false) { try party($0) },
                to: try party(request.to, isReceiver: true, isStrict: false) { try party($0) }, services: services)
        }
        let (senders, receivers) = (try meanings(of: request.from), try receivers(meantBy: request.to))
        let meanings = senders.flatMap { from in receivers.map { AllowRule(from: from, to: $0, services: services) } }
        // A rule for a machine stays removable after a group has taken the machine's name.
        let standing = meanings.filter { rule in
            (roster?.rules ?? []).contains {
                $0.from == rule.from && $0.to == rule.to
                    && ($0 == rule || $0.services.contains(where: services.contains))
            }
        }
        guard standing.count <= 1 else {
            if standing[0].to.container != standing[1].to.container {
                throw ambiguity(request.to, between: standing[0].to, and: standing[1].to)
            }
            throw ambiguity((standing[0].from == standing[1].from ? request.to : request.from).trimmed.lowercased())
        }
        return standing.first ?? meanings[0]
    }

    /// Returns every receiver that a word may mean in an existing rule, the containers last. Never empty.
    private func receivers(meantBy text: String) throws -> [AllowRule.Party] {
        let ends: [Resolver] = [{ try meanings(of: $0)[0] }, { try meanings(of: $0).reversed()[0] }]
        let found = ends.compactMap { try? container(text, machines: $0) }
        let containers = found.first?.party == found.last?.party ? found.prefix(1).map(\.party) : found.map(\.party)
        guard !containers.isEmpty else { return try meanings(of: text) }
        return (found[0].isExact ? [] : (try? meanings(of: text)) ?? []) + containers
    }
}
