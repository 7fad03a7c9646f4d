package import Access
internal import Addressing
internal import Gossip
package import LeaseLedger

/// Managed clusters: the operator's changes, and what a thief can do to one machine.
extension SimulatedCluster {
    package static let recoverySeed = ModelCryptography.seed(0)

    /// Makes a change on a machine, and waits for its disk.
    package mutating func change(_ change: AccessChange, on index: Int) throws(AccessError) {
        while nodes[index].gossip?.access?.isSaving == true { run(for: commitTime) }
        guard let table = nodes[index].gossip?.ledger?.table,
            let edition = try nodes[index].gossip?.access?.draft(change, table)
        else { return }
        give(.access(.propose(edition)), to: index)
        run(for: commitTime)
    }

    /// - Returns: the invitation's seed.
    package mutating func invite(
        on index: Int, groups: [String] = [], uses: UInt16 = 1, validFor span: Duration? = nil
    ) throws(AccessError) -> [UInt8] {
        let (seed, time) = (ModelCryptography.seed(random.next()), nodes[index].gossip?.ledger?.time(at: now) ?? .zero)
        try change(
            .invite(Roster.Invitation(key: seed, groups: groups, uses: uses, expires: span.map { time + $0 })),
            on: index)
        return seed
    }

    /// Adds a machine, and starts it with an invitation's token.
    @discardableResult
    package mutating func join(with seed: [UInt8], seeds: [Int]) -> Int {
        let index = addNode()
        let crypto = ModelCryptography(nodes[index].identity)
        nodes[index].disk.access = AccessState(
            anchor: crypto.nodeID(of: Self.recoverySeed),
            voucher: crypto.voucher(for: nodes[index].identity.nodeID, invitationSeed: seed))
        start(index, seeds: seeds)
        return index
    }

    package func roster(of index: Int) -> Roster? { nodes[index].process?.inPlace { $0.access?.roster } }

    /// Whether all running machines apply the same roster, and hold its keys.
    package var haveEqualRosters: Bool {
        let stamps = Set(
            nodes.compactMap(\.process).map {
                $0.inPlace { $0.access?.isOutside == true ? nil : $0.access?.signed?.stamp }
            })
        return stamps.count == 1 && stamps != [nil]
    }

    /// Tries everything against one machine. The thief gossips with it if it has learned its key.
    /// - Parameter keys: the cluster keys that the thief knows.
    package mutating func attack(_ index: Int, by thief: Thief, knowing keys: inout Set<[UInt8]>, victim: NodeID) {
        guard let gossip = nodes[index].gossip, let signed = gossip.access?.signed, let ledger = gossip.ledger else {
            return
        }
        let deliveries = thief.editions(signed.roster, removing: victim).flatMap {
            thief.delivery(of: $0, to: nodes[index].identity.publicKey, anchor: signed.stamp.anchor)
        }
        for message in thief.knocks(signed.roster) + deliveries {
            for case .sendAtDoor(let bytes, Self.hideout) in inject(
                .door(message), as: thief.nodeIDs[0], to: index, atDoor: true)
            {
                for case .door(let answer) in (try? Datagram(decoding: bytes))?.messages ?? [] {
                    keys.formUnion(thief.keys(in: answer))
                }
            }
        }
        let (claim, hasKey) = (ledger.table[victim]?.claim, !keys.isDisjoint(with: gossip.access?.keys ?? []))
        let records = thief.records(signed.roster, claiming: claim?.subnet, at: Self.hideout)
        for record in records { invariants.published[record.nodeID, default: []].insert(record.version) }
        let revocations = thief.revocations(of: victim, epoch: claim?.epoch ?? 0, at: ledger.time(at: now))
        let messages: [GossipMessage] =
            records.map { .record($0, liveness: .alive, incarnation: 1 << 40) } + revocations.map { .revocation($0) }
            + [.request(.command(.leave, dryRun: false), number: random.next(), instance: ledger.own.version.runNonce)]
        for message in messages { inject(message, as: thief.nodeIDs[0], to: index, atDoor: !hasKey) }
    }

    private static let hideout = Endpoint(address: .v4(IPv4Address(bits: 0xC633_6401)), port: 8473)

    @discardableResult
    private mutating func inject(_ message: GossipMessage, as sender: NodeID, to index: Int, atDoor: Bool)
        -> [GossipEffect]
    {
        injected += 1
        let header = DatagramHeader(clusterID: 1, sender: sender, incarnation: 1 << 40, runNonce: 1, counter: injected)
        let bytes = Datagram(header: header, messages: [message]).encoded()
        return give(.datagrams([IncomingDatagram(bytes: bytes, source: Self.hideout, isAtDoor: atDoor)]), to: index)
    }
}
