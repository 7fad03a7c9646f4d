internal import ControlAPI
internal import Crypto
internal import Formats
internal import Gossip
internal import Keys
internal import LeaseLedger

/// Replaces an open cluster's key after a ban, because the banned machine could join again under a new identity.
///
/// The members confirm the ban before the key is added, so that none passes the key on to the banned machine. A member
/// that is off cannot confirm it, and may do just that when it returns. The key is then only provisional, and the
/// rotation that finishes the ban makes another. Marks in the ring tell every member how far the rotation has come.
struct BanRotation: Sendable {
    let banned: NodeID
    /// The answer to the operator, without the rotation.
    let info: BanInfo
    let generated: ClusterKey

    func start(_ view: ClusterView) -> Decision<BanInfo> {
        guard let ring = view.keyTracker.state else { return Decision(info) }
        if ring.hasMark(finishedMark) {
            return Decision(report(.init(key: "\(ring.sealingID)", changed: false, finished: true, waitingFor: [])))
        }
        guard !info.dryRun else { return Decision(plan(ring, view)) }
        return Decision(effects: [.confirmBan(banned)], then: rotate)
    }

    // MARK: Steps

    private func plan(_ ring: KeyRingState, _ view: ClusterView) -> BanInfo {
        let absent = peers(view).filter { !view.gossip.isLive($0.nodeID) }.map(\.name).sorted()
        let changes = absent.isEmpty || !ring.hasMark(provisionalMark(of: ring.sealingID, view))
        let key = changes ? nil : "\(ring.sealingID)"
        return report(.init(key: key, changed: changes, finished: absent.isEmpty, waitingFor: absent))
    }

    private func rotate(_ view: ClusterView) throws -> Decision<BanInfo> {
        guard var ring = view.keyTracker.state else { return Decision(info) }
        let informed = view.gossip.holders(ofBanOf: banned).filter(view.gossip.isLive)
        let isProvisional = peers(view).contains { !informed.contains($0.nodeID) }
        if isProvisional, ring.hasMark(provisionalMark(of: ring.sealingID, view)) {
            return retireKeys(before: ring.sealingID, informed, view)
        }
        let key = generated
        let mark = provisionalMark(of: key.id, view)
        let add: @Sendable (inout KeyRingState) throws -> Void = { ring in
            // The keys that absent members need must not prevent a ban.
            try ring.add(key, limit: KeyRingState.maxUsed)
            if isProvisional { ring.addMark(mark) }
        }
        do { try add(&ring) } catch {
            throw ControlError(.conflict, "\(view.label(of: banned)) is banned, but still has the key: \(error)")
        }
        let use = CommandEffect.changeKeys { $0.supersedeAll(with: key.id) }
        return Decision(effects: [.changeKeys(add), .awaitKeys(informed), use, .awaitKeys(informed)]) {
            retireKeys(before: key.id, informed, $0)
        }
    }

    /// Removes the older keys that no member needs.
    /// - Parameter informed: the members that had confirmed the ban before the key was added.
    private func retireKeys(before key: KeyID, _ informed: Set<NodeID>, _ view: ClusterView) -> Decision<BanInfo> {
        let peers = peers(view)
        let behind = peers.filter { $0.security?.keyIDs.first != key.bits }
        let needed = Set(behind.flatMap { $0.security?.keyIDs ?? [] })
        let pending = peers.filter { !informed.contains($0.nodeID) || $0.security?.keyIDs.first != key.bits }
        let names = pending.map(\.name).sorted()
        let retire = CommandEffect.changeKeys { ring in
            // Another operator's change may have won.
            guard ring.sealingID == key else { return }
            for id in ring.ids where ring.isOutdated(id) && !needed.contains(id.bits) { try ring.remove(id) }
            if names.isEmpty, ring.ids == [key] { ring.addMark(finishedMark) }
        }
        return Decision(effects: [retire, .awaitKeys(informed)]) { view in
            let ring = view.keyTracker.state
            let rotation = BanInfo.Rotation(
                key: ring?.sealingID.description, changed: ring?.sealingID == generated.id,
                finished: ring?.hasMark(finishedMark) == true, waitingFor: ring?.sealingID == key ? names : [])
            return Decision(report(rotation))
        }
    }

    /// The other members, on or off. A machine that has left needs a new token anyway.
    private func peers(_ view: ClusterView) -> [NodeRecord] {
        guard let table = view.gossip.ledger?.table else { return [] }
        return table.all.map(\.record).filter { record in
            let isGone = table.isForgotten(record.nodeID) || record.role == .departed
            return record.nodeID != view.nodeID && record.nodeID != banned && !isGone
        }
    }

    // MARK: Marks

    /// The mark of a ring that has lost every key that the banned machine could know.
    private var finishedMark: KeyID { Self.mark("felt ban finished", banned.networkBytes) }

    /// The mark of a key that was made after all current bans, while a member was off.
    private func provisionalMark(of key: KeyID, _ view: ClusterView) -> KeyID {
        let bans = Set(view.gossip.ledger.map { Array($0.table.banned.keys) } ?? []).union([banned])
        return Self.mark("felt ban provisional \(key)", bans.sorted().flatMap(\.networkBytes))
    }

    private static func mark(_ purpose: String, _ subject: [UInt8]) -> KeyID {
        KeyID(
            bits: Array(SHA256.hash(data: Array(purpose.utf8) + subject)).prefix(4).reduce(0) { $0 << 8 | UInt32($1) })
    }

    // MARK: The answer

    private func report(_ rotation: BanInfo.Rotation) -> BanInfo {
        var lines = [info.advice].filter { !$0.isEmpty }
        if !rotation.changed {
            lines.append("the cluster keeps key \(rotation.key ?? "-")")
        } else if info.dryRun {
            lines.append("would switch the cluster to a new key, and remove the older keys that no member needs")
        } else {
            lines.append("the cluster now uses key \(generated.id); older keys that no member needs are removed")
        }
        if rotation.changed || rotation.finished {
            lines.append(
                "old tokens, key files and a Kubernetes Secret \(info.dryRun && rotation.changed ? "would " : "")admit "
                    + "no new machine any more: renew tokens with `leasectl token`, and key files and the Secret with "
                    + "`leasectl key export`")
        }
        if rotation.finished {
            lines.append("machines that joined before the ban stay members: check `leasectl members`")
        } else if rotation.waitingFor.isEmpty {
            lines.append("not finished: another change of the keys has interfered; repeat this command")
        } else {
            lines += [
                "not finished, because these machines are off or have not confirmed: \(rotation.waitingFor.listed(8))",
                "\(info.node) can return through them; only `leasectl access enable` prevents that",
                "otherwise repeat this command when they are back, or after `leasectl node forget` if they are gone "
                    + "for good; the key then changes once more",
            ]
        }
        var info = info
        info.rotation = rotation
        info.advice = lines.map(\.shown).joined(separator: "\n")
        return info
    }
}
