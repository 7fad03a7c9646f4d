package import Addressing
package import LeaseLedger

/// Read-only queries on the rows.
extension PeerPaths {
    // MARK: For gossip

    /// The translated endpoints at which peers see this node, the latest first.
    package var observedEndpoints: [Endpoint] { surroundings.observed }

    /// The proven endpoints to store for the next instance. The first endpoint in a peer's record is left out, with two
    /// exceptions: the peer is behind NAT, so the next instance might skip the endpoint; or the endpoint shows that a
    /// metered pair shares a LAN.
    package var foundEndpoints: [NodeID: Endpoint] {
        rows.all.compactMapValues { peer in
            let isPublished = peer.lastDirect == peer.published.endpoints.first
            return isPublished && !peer.published.isBehindNAT && peer.metering != .near ? nil : peer.lastDirect
        }
    }

    /// Whether the peer was last reached in one of this node's LANs. Sites reuse private addresses, so the address that
    /// a peer behind NAT publishes does not tell.
    package func sharesLAN(with node: NodeID) -> Bool {
        guard let peer = rows[node] else { return false }
        let published = peer.published.isBehindNAT ? nil : peer.published.endpoints.first
        return (peer.lastDirect ?? published).map { isOnLAN(.direct($0), to: peer) } ?? false
    }

    /// Whether this node and the peer share a LAN, and one of them is metered.
    package func isNear(_ node: NodeID) -> Bool { rows[node]?.metering == .near }

    /// The endpoint at which a member outside the LAN is reached without a contact or a relay. Nil if none is known.
    package func directEndpoint(of node: NodeID) -> Endpoint? { rows[node]?.directEndpoint(in: surroundings) }

    package func roundTrip(to node: NodeID) -> RoundTrip {
        var roundTrip = rows[node]?.roundTrip ?? RoundTrip()
        let mayBeNear = rows[node]?.published.endpoints.first.map(surroundings.mayShareSite) ?? true
        if !mayBeNear { roundTrip.isRemote = true }
        // An idle path's estimate builds on its contact's, because nothing measures it.
        guard let peer = rows[node], let contact = peer.onDemandContact.flatMap({ rows[$0] }), !peer.policy.isKeptUp
        else {
            return roundTrip
        }
        return roundTrip.through(contact.roundTrip)
    }

    package func policy(for node: NodeID) -> PathPolicy { rows[node]?.policy ?? PathUse.steady.policy }

    package func works(_ node: NodeID) -> Bool { rows[node]?.works == true }

    /// The destination of datagrams for a peer. Nil if the peer is unknown, or known only at an endpoint that is
    /// skipped.
    package func destination(of node: NodeID) -> Destination? {
        guard let peer = rows[node] else { return nil }
        if peer.path.relay != nil, let relayed = destination(of: node, on: peer.path) { return relayed }
        guard let endpoint = peer.path.endpoint ?? peer.lastDirect ?? peer.published.endpoints.first else { return nil }
        return peer.skips(endpoint, findings[node], in: surroundings) ? nil : Destination(endpoint)
    }

    /// The endpoint to which this node forwards a datagram from `sender` for `target`. Nil unless it reaches both
    /// directly, or through their contacts if they are metered.
    package func nextHop(to target: NodeID, for sender: NodeID, at source: Endpoint) -> Endpoint? {
        guard sender != target, let origin = rows[sender], let peer = rows[target] else { return nil }
        let gate = peer.published.contact ?? target
        let onward = relayEndpoint(of: peer) ?? rows[gate].flatMap(relayEndpoint)
        if origin.isKnown(at: source) {
            return onward ?? (origin.published.contact == nodeID ? firstHop(to: gate) : nil)
        }
        let isFromContact = origin.published.contact.flatMap { rows[$0] }?.isKnown(at: source) == true
        return isFromContact || gate == nodeID ? onward : nil
    }

    private func firstHop(to node: NodeID) -> Endpoint? {
        rows[rows[node]?.path.relay ?? node]?.path.endpoint
    }

    private func relayEndpoint(of peer: PathTableRow) -> Endpoint? {
        if peer.works { return peer.path.endpoint }
        let isPresumed = peer.isLive && peer.evidence == .untested && hasDefaultPath(peer)
        return isPresumed ? peer.path.endpoint : nil
    }

    package func status(of node: NodeID, at now: Instant) -> PathStatus? {
        guard let peer = rows[node] else { return nil }
        let found = findings[node]
        let rank = rank(of: peer.path, to: peer)
        let evidence = hasOldProof(peer, now) ? .untested : peer.evidence
        let isSeenElsewhere = found?.seenAs.map { !surroundings.isOwn($0.address) } ?? false
        return PathStatus(
            path: peer.path, rank: rank, evidence: evidence, lastDirect: peer.lastDirect, seenAs: found?.seenAs,
            isTranslated: rank == .translated || rank != .lan && isSeenElsewhere,
            fallback: carriesPackets(peer) ? nil : found?.reported.first,
            detour: peer.avoids(peer.path) ? peer.detour : nil, use: peer.use)
    }

    // MARK: For the table and its parts

    /// Whether the failure detector should have renewed the proof. It pings each peer at least once in two rounds, one
    /// peer a second.
    func hasOldProof(_ peer: PathTableRow, _ now: Instant) -> Bool {
        guard case .proven(let time) = peer.evidence, peer.policy.proofExpires else { return false }
        return now - time > .seconds(30 + 2 * rows.count)
    }

    func destination(of node: NodeID, on path: Path) -> Destination? {
        switch path {
        case .direct(let endpoint): Destination(endpoint)
        case .relayed(let relay):
            // A contact behind a firewall may need a relay itself.
            (relay == rows[node]?.published.contact ? firstHop(to: relay) : rows[relay]?.path.endpoint).map {
                Destination($0, Forwarding(relay: relay, target: node))
            }
        }
    }

    func rank(of path: Path, to peer: PathTableRow) -> PathRank {
        switch path {
        case .direct(let endpoint): surroundings.rank(of: endpoint, to: peer.published)
        case .relayed(let relay): rows[relay]?.published.relaysPackets == true ? .relayed : .gossipOnly
        }
    }

    /// Whether a proof of `path` would replace the path in use.
    func isBetter(_ path: Path, for peer: PathTableRow) -> Bool {
        !peer.works || rank(of: path, to: peer) < rank(of: peer.path, to: peer)
    }

    func carriesPackets(_ peer: PathTableRow) -> Bool {
        peer.works && rank(of: peer.path, to: peer) <= .relayed
    }

    /// Whether the peer should have a path for the containers' packets, and has none.
    func lacksPath(_ node: NodeID) -> Bool {
        guard let peer = rows[node], peer.isLive, peer.policy.isKeptUp else { return false }
        return peer.lacksDetour || peer.evidence != .untested && !carriesPackets(peer)
    }

    /// Whether no candidate ranks above the path in use.
    func isBest(_ peer: PathTableRow) -> Bool {
        let current = rank(of: peer.path, to: peer)
        return current <= .translated
            && !peer.published.endpoints.contains {
                rank(of: .direct($0), to: peer) < current && surroundings.mayBePeer($0)
                    && !peer.skips($0, nil, in: surroundings)
            }
    }

    /// Whether the first endpoint in the peer's record can be trusted without a search: the peer has not moved, and
    /// `usesDefaultEndpoint` holds.
    func hasDefaultPath(_ peer: PathTableRow) -> Bool { !peer.hasMoved && usesDefaultEndpoint(peer) }

    /// Whether the path is the first endpoint in the peer's record, neither node is behind NAT, and no candidate is
    /// better.
    func usesDefaultEndpoint(_ peer: PathTableRow) -> Bool {
        guard !surroundings.isBehindNAT, !peer.published.isBehindNAT, let first = peer.published.endpoints.first,
            peer.path == .direct(first), surroundings.hasFamily(of: first)
        else { return false }
        if peer.published.endpoints.count == 1 { return true }
        return surroundings.mayBePeer(first) && isBest(peer)
    }

    /// The paths to these endpoints whose proof would replace the path in use.
    func betterPaths(to node: NodeID, at endpoints: [Endpoint]) -> [Path] {
        guard let peer = rows[node] else { return [] }
        let usable = endpoints.filter(surroundings.mayBePeer).prefix(PathTableRow.maxCandidates)
        return usable.map(Path.direct).filter { isBetter($0, for: peer) }
    }

    /// The candidates to probe for an unreachable peer. Nil if the failure detector's ping covers them.
    func pathsToReprobe(_ node: NodeID) -> [Path]? {
        guard let peer = rows[node], !peer.works, !hasDefaultPath(peer) || peer.published.endpoints.count > 1 else {
            return nil
        }
        let staysOnLAN = hasMeteredEnd(peer) && node != surroundings.contact
        let candidates = peer.candidates(findings[node], in: surroundings).map(Path.direct)
        return staysOnLAN ? candidates.filter { isOnLAN($0, to: peer) } : candidates
    }

    /// Whether the peer accepts new flows from outside. A peer behind NAT counts if it was reached at a seed's
    /// endpoint, which suggests a port forward.
    func isPublic(_ peer: PathTableRow) -> Bool {
        !peer.published.isBehindNAT || peer.lastDirect.map(surroundings.seeds.contains) == true
    }

    // MARK: Metered uplinks

    func isOnLAN(_ path: Path, to peer: PathTableRow) -> Bool { rank(of: path, to: peer) == .lan }

    func hasMeteredEnd(_ peer: PathTableRow) -> Bool {
        surroundings.contact != nil || peer.published.contact != nil
    }

    /// Whether the policy permits a probe on `path`.
    func mayTry(_ path: Path, to peer: PathTableRow) -> Bool {
        switch peer.policy.permittedPaths {
        case .any: true
        case .relayed: path.relay != nil
        case .directOrContact: path.relay == nil || path.relay == peer.onDemandContact
        case .lan: isOnLAN(path, to: peer)
        }
    }
}
