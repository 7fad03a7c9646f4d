internal import Access
internal import Gossip
internal import LeaseLedger

/// The scenarios `removal` and `theft`. The first machine is the admin. `AccessSearch` states the properties.
extension Experiment {
    mutating func manage(until end: Instant) {
        for index in cluster.nodes.indices where configuration.scenario == .theft { cluster.expectFailure(of: index) }
        do {
            try cluster.change(.enable(recoverySeed: SimulatedCluster.recoverySeed), on: 0)
            // A target for forged vouchers.
            _ = try cluster.invite(on: 0)
            repeat {
                let (index, seed) = try admitOne()
                if configuration.scenario == .theft { try steal(index, seed) } else { try remove(index) }
            } while cluster.now < end && cluster.invariants.violations.isEmpty
        } catch {
            cluster.invariants.broken("A2: the admin's change fails: \(error)", at: cluster.now)
        }
    }

    private mutating func converge(_ what: String) -> Double? {
        expect(what, within: .seconds(120), grain: .milliseconds(20)) { $0.isConverged && $0.haveEqualRosters }
    }

    private mutating func admitOne() throws(AccessError) -> (index: Int, seed: [UInt8]) {
        let seed = try cluster.invite(on: 0, uses: 2)
        _ = converge("A3: all have the roster")
        let index = cluster.join(with: seed, seeds: seeds)
        cluster.expectFailure(of: index)
        if let time = converge("an invited machine joins") { joins.append(time) }
        pass(.seconds(3))
        _ = converge("the admin lists it")
        return (index, seed)
    }

    /// Measures the time until no other machine has the removed one's record, or a key that it knows.
    private mutating func remove(_ index: Int) throws(AccessError) {
        let (node, began) = (cluster.nodes[index].identity.nodeID, cluster.now)
        try cluster.change(.remove(node), on: 0)
        let time = expect("a removal reaches all", within: .seconds(60)) { cluster in
            cluster.nodes.allSatisfy { $0.index == index || $0.process?.inPlace { $0.ledger?.table[node] } == nil }
        }
        if time != nil { heals.append((cluster.now - began).inSeconds) }
        cluster.retire(index)
        pass(.seconds(5))
    }

    /// The admin removes a stolen machine while others are off or cut off, changes the key again, and may go off itself.
    private mutating func steal(_ index: Int, _ seed: [UInt8]) throws(AccessError) {
        let thief = Thief(cluster.nodes[index].identity, invitationSeed: seed)
        var keys = Set(cluster.nodes[index].gossip?.access?.keys ?? []).union([Thief.ownKey])
        cluster.retire(index)
        let honest = cluster.running.map(\.index)
        let subnets = honest.map { cluster.nodes[$0].claim?.subnet }
        let others = honest.dropFirst(2).shuffled(using: &random)
        let (off, cut) = (others.prefix(1 + others.count / 4), Set(others.suffix(others.count / 3)))
        for index in off { cluster.kill(index, power: true) }
        cluster.network.isConnected = { cut.contains($0) == cut.contains($1) }
        try cluster.change(.remove(thief.nodeIDs[0]), on: 0)
        var heard: Set<Int> = []
        for round in 0..<12 {
            if round < 3 { try cluster.change(.keys([ModelCryptography.seed(random.next())]), on: 0) }
            if round == 4, Bool.random(using: &random) { cluster.kill(0, power: true) }
            if round == 5 { for index in off { cluster.start(index, seeds: []) } }
            if round == 8 { cluster.network.mend() }
            for target in honest.shuffled(using: &random).prefix(16) {
                let victim = cluster.nodes[honest.randomElement(using: &random) ?? 0].identity.nodeID
                cluster.attack(target, by: thief, knowing: &keys, victim: victim)
            }
            checkRemoval(of: thief, knowing: keys, heard: &heard)
            pass(.milliseconds(Int.random(in: 100...4_000, using: &random)))
        }
        if let time = converge("A3, A4: all return by themselves") { heals.append(time) }
        if !cluster.nodes[0].isRunning { cluster.start(0, seeds: []) }
        _ = converge("A4: the admin returns")
        checkRemoval(of: thief, knowing: keys, heard: &heard)
        if honest.map({ cluster.nodes[$0].claim?.subnet }) != subnets || heard.count < honest.count {
            cluster.invariants.broken("A2: a machine has lost its subnet or its membership", at: cluster.now)
        }
    }

    private mutating func checkRemoval(of thief: Thief, knowing keys: Set<[UInt8]>, heard: inout Set<Int>) {
        for node in cluster.running {
            guard let gossip = node.gossip, let access = gossip.access else { continue }
            if access.roster?.hasRemoved(thief.nodeIDs[0]) == true { heard.insert(node.index) }
            guard heard.contains(node.index) else { continue }
            if !keys.isDisjoint(with: access.keys) {
                cluster.invariants.broken("A1: the thief has the key of node \(node.index)", at: cluster.now)
            }
            if thief.nodeIDs.contains(where: { gossip.ledger?.table[$0] != nil || gossip.members[$0] != nil }) {
                cluster.invariants.broken("A1: node \(node.index) takes the thief for a member", at: cluster.now)
            }
        }
    }
}
