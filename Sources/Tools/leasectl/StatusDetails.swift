internal import Addressing
internal import ControlAPI
internal import Formats
internal import Health
internal import Problems

/// The facts that `leasectl status` prints below its verdict, which has the problems.
struct StatusDetails {
    let status: StatusInfo
    /// Whether to add the facts that matter only to somebody who debugs Felt.
    let isWide: Bool

    var table: Table {
        let parts = [
            machineFacts, pathFacts, uplinkFacts, encryptionFacts, keyFacts, accessFacts, serviceFacts, internalFacts,
            notes,
        ]
        return Table(facts: parts.flatMap(\.self))
    }

    private var machineFacts: [Table.Fact] {
        let (peers, pool) = (status.peers, status.pool)
        let isMember = !status.ownProblems.contains(.departed)
        let subnets = (status.lease?.description ?? "none") + (pool.ipv6Subnet.map { ", \($0)" } ?? "")
        let isFull = pool.free == 0 && pool.total > 0
        return [
            ("Machine", "\(status.node) (\(status.nodeID.short))", .plain),
            ("Cluster", status.cluster, .plain),
            ("State", status.stateWords, status.ready && isMember ? Tone(state: status.state.rawValue) : .bad),
            ("Subnet", subnets, .plain),
            ("Pool", "\(pool.used) of \(pool.total) subnets used, \(pool.free) free", isFull ? .doubtful : .plain),
            ("Backend", status.chosenBackend.rawValue, .plain),
            ("Peers", peers.words, peers.unreachable > 0 ? .bad : peers.suspect > 0 ? .doubtful : .good),
        ]
    }

    private var pathFacts: [Table.Fact] {
        guard let paths = status.paths, !paths.words.isEmpty else { return [] }
        let tone: Tone = !paths.faults.isEmpty ? .bad : paths[.unproven] + paths[.missing] > 0 ? .doubtful : .good
        return [("Paths", paths.words, tone)]
    }

    private var uplinkFacts: [Table.Fact] {
        guard let uplink = status.uplink else { return [] }
        let usage = uplink.usage.map {
            let span = shortAge(Double($0.measuredSeconds))
            let doubt = uplink.metered && $0.measuredSeconds < 6 * 3_600 ? ", where each call still weighs much" : ""
            return "feltd uses \($0.words), measured over \(span)\(doubt)"
        }
        let facts: [Table.Fact] = [("Uplink", usage ?? "feltd's own bytes are being measured", .plain)]
        if let obstacle = uplink.obstacle { return facts + [("Metered", "no effect: \(obstacle.words)", .doubtful)] }
        guard let contact = uplink.contact else { return facts }
        guard uplink.contactAnswers == true else {
            return facts + [("Metered", "its contact \(contact) does not answer, and no other does", .bad)]
        }
        let costly = uplink.peersWithoutWireGuard ?? []
        let rest = costly.isEmpty ? "" : "; the paths to \(costly.listed(3)) cannot be idle, see `leasectl doctor`"
        return facts + [("Metered", "its contact is \(contact)\(rest)", costly.isEmpty ? .good : .doubtful)]
    }

    private var encryptionFacts: [Table.Fact] {
        let plane = status.dataplane
        guard plane.automatic != true, let unencrypted = plane.unencrypted else {
            return [("Encryption", plane.encryption ?? "unknown: feltd has set up no routes", .plain)]
        }
        guard unencrypted > 0 else { return [("Encryption", "all traffic to peers", .good)] }
        let peers = unencrypted == 1 ? "1 peer is" : "\(unencrypted) peers are"
        return [("Encryption", "\(peers) reached without it", .doubtful)]
    }

    /// The cluster's key needs attention only while it is being changed.
    private var keyFacts: [Table.Fact] {
        guard let ring = status.keys else { return [] }
        let lacking = Set(ring.keys.flatMap(\.missing)).sorted()
        guard isWide || ring.keys.count > 1 || !lacking.isEmpty else { return [] }
        let others = ring.keys.count > 1 ? ", and \(ring.keys.count - 1) more accepted" : ""
        let rest = lacking.isEmpty ? "" : "; a key has not reached \(lacking.listed(3))"
        return [("Cluster key", "\(ring.sealing) in use\(others)\(rest)", lacking.isEmpty ? .plain : .doubtful)]
    }

    private var accessFacts: [Table.Fact] {
        var facts: [Table.Fact] = []
        if let access = status.access {
            let managed = access.admin.map { "managed by \($0), roster version \(access.version ?? 0)" }
            let text = access.refusal == nil ? managed ?? "waiting for the roster" : "refused"
            facts.append(("Access", text, access.refusal == nil ? .plain : .bad))
            if let waiting = access.waiting, let count = access.waitingCount {
                let shown = waiting.compactMap(\.address?.description).prefix(3)
                let rest = count - shown.count
                let places = shown.joined(separator: ", ") + (rest > 0 ? " and \(rest) more" : "")
                facts.append(("Waiting", "refused machines knock from \(places); see `leasectl access`", .doubtful))
            }
        }
        if let banned = status.banned, !banned.isEmpty {
            facts.append(("Banned", banned.joined(separator: ", "), .plain))
        }
        return facts
    }

    private var serviceFacts: [Table.Fact] {
        var facts: [Table.Fact] = []
        if let names = status.names, names.total > 0 {
            let text = "\(names.total) in \(names.suffix), \(names.own) on this machine"
            facts.append(("Names", text, names.problems.isEmpty ? .plain : .doubtful))
        }
        if let guests = status.guests {
            facts.append(("Guests", guests.words + (guests.block.map { " in \($0)" } ?? ""), .plain))
        }
        return facts
    }

    private var internalFacts: [Table.Fact] {
        guard isWide else { return [] }
        let plane = status.dataplane
        return [
            ("Kernel", "\(plane.desired) entries, \(plane.inSync ? "all" : "not all") in place", .plain),
            ("Database", "\(status.store.path), \(status.store.writes) writes", .plain),
        ]
    }

    private var notes: [Table.Fact] {
        let plane = status.dataplane
        let skipped: [Table.Fact] = plane.skipped.map { ("No route", "\($0.subject): \($0.message)", .doubtful) }
        // The verdict has the clients' problems.
        let hints = (plane.notes ?? []).filter { $0.subject != .clients }
        let fatal = (status.settingWarnings ?? []).filter(\.isFatal)
        let warnings: [Table.Fact] = fatal.map { ("Warning", "\($0.subject) \($0.message)", .bad) }
        return warnings + skipped + hints.map { ("Note", "\($0.subject): \($0.message)", .doubtful) }
    }
}
