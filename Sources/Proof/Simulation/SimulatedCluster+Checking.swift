internal import Addressing
internal import Gossip
internal import LeaseLedger

/// The checks after every input of a node. They take constant time, so that thousands of nodes can be checked.
extension SimulatedCluster {
    /// Checks a node that has just handled an input.
    mutating func observe(_ index: Int) {
        var entry = Census.Entry()
        nodes[index].process?.inPlace { gossip in
            entry.tableHash = gossip.ledger?.table.hash.whole ?? 0
            entry.alive = gossip.aliveCount
            entry.held = gossip.ledger?.heldClaim?.subnet
        }
        guard entry != nodes[index].seen else { return }
        let own = nodes[index].process?.gossip.ledger?.table[nodes[index].identity.nodeID]
        if entry.tableHash != nodes[index].seen.tableHash, let own { checkPublished(own, by: index) }
        census.change(from: nodes[index].seen, to: entry)
        nodes[index].seen = entry
    }

    /// Durable before announced: the disk of a node has everything that its peers can know of it.
    private mutating func checkPublished(_ record: SignedRecord, by index: Int) {
        guard invariants.latest[record.nodeID] != record.version else { return }
        invariants.latest[record.nodeID] = record.version
        invariants.published[record.nodeID, default: []].insert(record.version)
        spread.began(record, by: index, at: now)
        let disk = nodes[index].disk
        if record.claim?.subnet != nil, disk.own?.record.claim?.subnet != record.claim?.subnet {
            invariants.broken("durable: node \(index) announces a claim that is not on its disk", at: now)
        }
        if record.version.sequence >= disk.reserved {
            invariants.broken("durable: node \(index) announces number \(record.version.sequence)", at: now)
        }
    }

    /// A node has learned of a change of a peer. Single writer: only the owner can have published the record.
    mutating func heard(of nodeID: NodeID, by index: Int) {
        // The record may have been removed.
        guard let record = nodes[index].process?.inPlace({ $0.ledger?.table[nodeID] }) ?? nil else { return }
        if invariants.published[nodeID]?.contains(record.version) != true {
            invariants.broken("single writer: node \(index) has a record that \(nodeID.short) never published", at: now)
        }
        spread.arrived(record, at: index, now)
    }

    mutating func judge(_ event: NodeEvent, of index: Int) {
        switch event {
        case .liveness(let subject, .suspect): if isHealthy(subject, seenBy: index) { invariants.suspectedHealthy() }
        case .liveness(let subject, .unreachable): judgeFailure(of: subject, by: index)
        case .liveness: break
        case .lease(.lost(let subnet, let winner, _)): judgeYield(of: subnet, to: winner, by: index)
        case .lease(.leaseRemoved(let subject, let subnet)): judgeRemoval(of: subnet, of: subject, by: index)
        case .lease(.adopted): nodes[index].isSpared = false
        case .lease(.revoked(let subnet, by: .poolPressure)), .lease(.revoked(let subnet, by: .longAbsence)):
            judgeReclaim(of: subnet, from: index)
        case .lease, .foreignSettings, .protocolVersion, .commanded, .waiting, .banned, .membersFull,
            .tunnelAddressYielded, .clusterSilent, .contact:
            break
        }
        spread.verdict(event, by: index, at: now)
    }

    /// Whether nothing was done to this node or to the network between the two that could explain a failure.
    private func isHealthy(_ subject: NodeID, seenBy observer: Int) -> Bool {
        guard now >= judgedFrom, let index = spread.index(of: subject) else { return false }
        return nodes[index].isRunning && nodes[index].isSpared && network.isConnected(index, observer)
            && network.isConnected(observer, index)
    }

    private mutating func judgeFailure(of subject: NodeID, by index: Int) {
        if isHealthy(subject, seenBy: index) {
            let incarnation = nodes[index].process?.gossip.members[subject]?.incarnation ?? 0
            invariants.falseFailure(of: subject, incarnation: incarnation)
        }
        // Fail static: a liveness verdict removes no route.
        guard let claimant = nodes[index].process?.gossip.ledger?.table.standingClaim(of: subject),
            claimant.claim.claimClass > .tentative
        else { return }
        let owner = nodes[index].process?.gossip.ledger?.table.owner(of: claimant.claim.subnet)
        if owner != claimant, owner?.precedes(claimant).wins != true {
            invariants.broken("fail static: node \(index) lost the route of \(subject.short)", at: now)
        }
    }

    /// S2: a confirmed claim does not yield to a tentative one.
    private mutating func judgeYield(of subnet: IPv4Block, to winner: NodeID, by index: Int) {
        let loser = nodes[index].identity.nodeID
        guard let theirs = nodes[index].process?.gossip.ledger?.table[winner]?.claim,
            let mine = nodes[index].disk.own?.record.claim, mine.subnet == subnet
        else { return }
        if mine.claimClass >= .confirmed, theirs.claimClass == .tentative {
            invariants.broken("S2: node \(index) yielded confirmed \(subnet) to a tentative claim", at: now)
        }
        invariants.yielded(
            Invariants.Yield(loser: loser, winner: winner, subnet: subnet), loserEpoch: mine.epoch,
            winnerEpoch: theirs.epoch, at: now)
    }

    /// R1: pool pressure takes no subnet in use from a running machine, even after it was cut off, stopped or
    /// suspended.
    private mutating func judgeReclaim(of subnet: IPv4Block, from index: Int) {
        guard let claim = nodes[index].disk.own?.record.claim, claim.subnet == subnet, claim.claimClass == .used,
            let ledger = nodes[index].process?.gossip.ledger,
            let revocation = ledger.table.revocations[
                Revocation(nodeID: nodes[index].identity.nodeID, claimEpoch: claim.epoch)]
        else { return }
        let age = ledger.time(at: now) - ClusterTime(seconds: revocation.issuedAt)
        if now > nodes[index].startedAt + age + .seconds(1) {
            invariants.broken("R1: \(subnet) is taken from node \(index), which runs and uses it", at: now)
        }
    }

    /// Fail static: a route is removed only if its claim was withdrawn, revoked or replaced.
    private mutating func judgeRemoval(of subnet: IPv4Block, of subject: NodeID, by index: Int) {
        guard let standing = nodes[index].process?.gossip.ledger?.table.standingClaim(of: subject) else { return }
        if standing.claim.subnet == subnet, standing.claim.claimClass > .tentative {
            let what = "fail static: node \(index) removed \(subnet), which \(subject.short) still claims"
            invariants.broken(what, at: now)
        }
    }

    /// S1 and L1, which must hold once nothing changes any more.
    package mutating func checkQuiescence() {
        for overlap in overlaps { invariants.broken("S1: \(overlap)", at: now) }
        if !haveEqualTables { invariants.broken("S1: the tables differ at quiescence", at: now) }
        let without = running.filter { $0.claim == nil && $0.process?.gossip.ledger?.phase != .idle }
        guard let table = running.first?.process?.gossip.ledger?.table, !without.isEmpty else { return }
        let claimed = table.claimedSubnets.count { !table.claims(on: $0).isEmpty }
        if claimed < settings.pool.count {
            let indexes = without.map(\.index)
            let free = settings.pool.count - claimed
            invariants.broken("L1: nodes \(indexes) have no lease, and \(free) are free", at: now)
        }
    }
}
