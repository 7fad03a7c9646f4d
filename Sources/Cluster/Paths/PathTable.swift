package import Addressing
package import LeaseLedger

/// Finds a path to each peer, and tracks whether it works. Gossip and the data plane send on these paths.
///
/// A peer's path begins as the first endpoint in its record. The failure detector's pings prove it, so a cluster
/// without NAT or faults sends nothing for this table. An unanswered ping starts a *check*. If that fails, the path is
/// lost, and a *search* begins. Only a signed answer changes the path, and it replaces a working path only by one of a
/// better rank. The two nodes of a pair choose independently: every proof is a round trip, so they need not agree.
///
/// A path's `PathUse` decides how much of this applies to it. An idle path leads through the metered node's contact,
/// and traffic starts a search. A quiet path may rest on a relay, and any search ends the rest.
///
/// This type holds the rules, and its parts hold the state. Only it changes `PeerPaths`. The other parts read that and
/// return values, and they never call each other.
package struct PathTable: Sendable {
    package private(set) var peers: PeerPaths
    private var random: SplitMix64
    private var restOffers = RestOffers()
    private var keepalives: Keepalives
    private var reconnection: Reconnection
    private var proofs: ProofExchange
    private var checks = PathChecks()
    private var searches = HolePuncher()
    /// The effects of the input that is being handled.
    private var effects: [Effect] = []

    /// - Parameter movedPorts: the source ports that the previous instance had moved.
    package init(
        identity: LeaseLedger.Identity, verify: @escaping SignatureCheck, seed: UInt64,
        movedPorts: [Endpoint: UInt16] = [:]
    ) {
        reconnection = Reconnection(movedPorts: movedPorts)
        proofs = ProofExchange(identity: identity, verify: verify)
        random = SplitMix64(seed: seed)
        peers = PeerPaths(nodeID: identity.nodeID)
        keepalives = Keepalives(runNonce: identity.runNonce)
    }

    package mutating func handle(_ input: Input, at now: Instant) -> [Effect] {
        switch input {
        case .record(let record, let stored): updateRecord(record, stored: stored, now)
        case .own(let record, let overlay): updateOwnRecord(record, overlay: overlay, now)
        case .addresses(let addresses): updateAddresses(addresses, now)
        case .seeds(let endpoints): peers.setSeeds(endpoints)
        case .liveness(let node, let isLive): setLiveness(of: node, isLive: isLive, now)
        case .pinged(let node, let sequence): checks.notePing(sequence, to: node, among: peers, now)
        case .reprobed(let node): reprobe(node, now)
        case .heard(let node, let source): heard(node, from: source, now)
        case .beacon(let beacon, let source): heardBeacon(beacon, from: source, now)
        case .acknowledged(let sequence, let node, let source): acknowledged(sequence, by: node, from: source, now)
        case .answeredAtSparePort(let port, let node, let endpoint):
            effects += reconnection.noteAnswer(atSparePort: port, by: node, from: endpoint, among: peers, now)
        case .message(let message, let node, let source, let isSeed):
            receive(message, by: node, from: source, isSeed: isSeed, now)
        case .doubted(let node):
            if let peer = peers[node], !peer.isLost { check(node, isAwake: peer.activity == .woken, now) }
        case .named(let endpoints, let node):
            for path in peers.betterPaths(to: node, at: endpoints) { probe(node, on: path, now) }
        case .avoid(let paths, let node): avoid(paths, to: node, now)
        case .activity(let activity, let node): setActivity(activity, of: node, now)
        case .paused(let span):
            peers.noteStall(at: now)
            checks.delayAll(by: span)
            searches.delayAll(by: span)
        case .delayed(let delay):
            searches.noteDelay(delay, at: now)
            proofs.noteDelay(delay, at: now)
        case .tick: advance(now)
        }
        defer { effects = [] }
        return effects
    }

    private mutating func advance(_ now: Instant) {
        for node in checks.takeReview(of: peers, now) { review(node, now) }
        for node in checks.due(now) { advanceCheck(of: node, now) }
        if let due = searches.nextDeadline, due <= now { advanceSearches(now) }
        if let due = reconnection.nextDeadline, due <= now {
            let round = reconnection.advance(among: peers, now, using: &random)
            for node in round.probes { reprobe(node, now) }
            effects += round.effects
        }
        if let due = keepalives.nextDeadline, due <= now {
            effects += keepalives.sendRound(to: peers, now)
            for (node, path) in restOffers.takeDue(among: peers, at: now) {
                probe(node, on: path, offersRest: true, now)
            }
        }
    }

    /// The latest time for the next `handle(.tick)`. Nil if only another input can change anything.
    package var nextDeadline: Instant? {
        [checks.nextDeadline, searches.nextDeadline, keepalives.nextDeadline, reconnection.nextDeadline]
            .lazy.compactMap(\.self).min()
    }

    /// The source port for each endpoint that does not use the usual port. See `SourcePorts`.
    package var movedPorts: [Endpoint: UInt16] { reconnection.movedPorts }

    private var surroundings: Surroundings { peers.surroundings }

    /// Removes all state of a peer. The paths through it are lost.
    package mutating func remove(_ node: NodeID, at now: Instant) -> [Effect] {
        peers.remove(node)
        checks.end(node)
        searches.end(node)
        restOffers.remove(node)
        reconnection.remove(node)
        loseRelay(node, now)
        keepalives.forgetBeacon(of: node)
        defer { effects = [] }
        return effects
    }

    /// Takes over the peers of a cluster that has been running for a long time. For simulations.
    package mutating func join(_ rows: OverlayDictionary<NodeID, PathTableRow>) { peers.replaceAll(with: rows) }

    // MARK: Records and liveness

    private mutating func updateRecord(_ record: NodeRecord, stored: Endpoint?, _ now: Instant) {
        let node = record.nodeID
        keepalives.updateBeacon(of: record, among: peers)
        guard let previous = peers[node]?.published else {
            peers.add(record, stored: stored)
            if !surroundings.isBehindNAT { reconnection.noteLoss(of: node, among: peers, now) }
            return reviewMetering(of: node, now)
        }
        guard previous != PathTableRow.Published(record) else { return }
        let isPathWithdrawn = peers.update(record)
        if isPathWithdrawn { checks.end(node) }
        let worksDirectly = peers[node]?.worksDirectly == true
        if !worksDirectly || previous.relaysPackets != record.relaysPackets { loseRelay(node, now) }
        if worksDirectly { peers.addRelay(node) }
        effects.append(.changed(node))
        reviewMetering(of: node, now)
        guard let peer = peers[node], peer.isLive else { return }
        if peer.hasMoved, peers.usesDefaultEndpoint(peer), !searches.contains(node) {
            // All nodes get this record at once. They let it spread first, and search only if their pings fail.
            return check(node, now + PathChecks.interval)
        }
        if previous.endpoints != peer.published.endpoints { check(node, now) }
        if !peers.hasDefaultPath(peer) { search(for: node, now) }
    }

    private mutating func updateOwnRecord(_ record: NodeRecord, overlay: IPv4Block, _ now: Instant) {
        let previous = surroundings
        peers.setOwnRecord(record, overlay: overlay)
        if record.endpoints != previous.endpoints || record.isBehindNAT != previous.isBehindNAT {
            checks.planReview(of: peers, now)
        }
        if record.contact != previous.contact || record.pausesPaths != previous.pausesPaths { reviewMetering(now) }
        if record.contact != nil || record.isBehindNAT { keepalives.start(at: now) }
        reconnection.start(isBehindNAT: record.isBehindNAT, now)
    }

    private mutating func updateAddresses(_ addresses: [LocalAddress], _ now: Instant) {
        guard addresses != surroundings.addresses else { return }
        peers.setAddresses(addresses)
        checks.planReview(of: peers, now)
        reviewMetering(now)
    }

    private mutating func setLiveness(of node: NodeID, isLive: Bool, _ now: Instant) {
        guard let peer = peers[node], peer.isLive != isLive else { return }
        peers.setLiveness(of: node, isLive: isLive)
        if !isLive {
            checks.end(node)
            searches.end(node)
            lose(node, now)
        } else if !peers.hasDefaultPath(peer) || peers.findings[node]?.wasIntroduced == true {
            search(for: node, now)
        } else if peer.isLost {
            peers.reset(node, to: peer.path, isLost: false)
        }
    }

    /// Checks the path and searches for a better one, after this node's address or its router's has changed.
    private mutating func review(_ node: NodeID, _ now: Instant) {
        guard let peer = peers[node] else { return }
        // Tries a relay at once if containers wait, because the peer's router does not know the new address.
        let needsRelay = peer.worksDirectly && peer.published.isBehindNAT && checks.isAwake(node)
        if needsRelay, let relay = searches.takeRelays(for: node, among: peers).first {
            check(node, against: .relayed(by: relay), now)
        }
        if peer.works { check(node, now) }
        search(for: node, now)
    }

    // MARK: Metered uplinks

    /// Probes the beacon's source. The peer's router may have another address, or its uplink may be back.
    private mutating func heardBeacon(_ beacon: Beacon, from source: Endpoint, _ now: Instant) {
        guard let node = keepalives.sender(of: beacon), peers.isBeaconDue(of: node, from: source, now) else { return }
        heard(node, from: Destination(source), now)
        peers.noteSourceTest(of: node, at: now)
        if !peers.works(node), peers[node]?.path == .direct(source) { probe(node, on: .direct(source), now) }
    }

    private mutating func reviewMetering(_ now: Instant) {
        for node in peers.meteredPeers { reviewMetering(of: node, now) }
    }

    private mutating func reviewMetering(of node: NodeID, _ now: Instant) {
        guard let previous = peers[node], peers.updateMetering(of: node) else { return }
        if previous.isResting { search(for: node, now) }
        updateMeteredPath(of: node, after: previous, now)
    }

    /// Updates the path after a change of the pair's metering, or of its containers' activity.
    private mutating func updateMeteredPath(of node: NodeID, after previous: PathTableRow, _ now: Instant) {
        effects.append(.changed(node))
        guard peers.resetMeteredPath(of: node, after: previous) else { return }
        checks.end(node)
        searches.end(node)
        loseRelay(node, now)
        if previous.isLive { search(for: node, now) }
    }

    // MARK: Containers' activity, and rests

    private mutating func setActivity(_ activity: PathActivity, of node: NodeID, _ now: Instant) {
        guard let previous = peers[node], previous.activity != activity else { return }
        peers.setActivity(activity, of: node)
        guard activity != .quiet else { return }
        if previous.policy.tunnelKeepalive != peers.policy(for: node).tunnelKeepalive { effects.append(.changed(node)) }
        if previous.activity == .quiet { endQuiet(of: node, previous, now) }
        if previous.activity == .woken || activity == .woken { updateMeteredPath(of: node, after: previous, now) }
    }

    /// Checks the path, and looks for a direct one if it is relayed.
    private mutating func endQuiet(of node: NodeID, _ peer: PathTableRow, _ now: Instant) {
        peers.endRest(of: node)
        restOffers.noteWaking(of: node, at: now)
        guard peer.isLive, !peer.isLost else { return }
        check(node, now)
        guard peer.path.relay != nil else { return }
        if searches.contains(node) { searches.bringForward(node, among: peers, now) } else { search(for: node, now) }
    }

    /// Handles the peer's offer to let the path rest, and makes the same offer in return if that is due.
    /// - Returns: whether this node agrees.
    private mutating func acceptRest(with node: NodeID, on path: Path, _ now: Instant) -> Bool {
        guard RestOffers.mayRest(node, on: path, among: peers) else { return false }
        if peers[node]?.isResting == false, restOffers.takeOfferInReturn(to: node, at: now) {
            probe(node, on: path, offersRest: true, now)
        }
        return true
    }

    /// Lets the path rest, because the peer has agreed to the offer that was sent at `sentAt`.
    private mutating func rest(_ node: NodeID, on path: Path, sentAt: Instant, _ now: Instant) {
        guard RestOffers.mayRest(node, on: path, among: peers) else { return }
        peers.beginRest(of: node)
        searches.end(node)
        prove(path, to: node, sentAt: sentAt, now)
    }

    // MARK: The path in use

    private mutating func check(_ node: NodeID, isAwake: Bool = false, _ start: Instant) {
        checks.begin(node, isAwake: isAwake, among: peers, at: start)
    }

    private mutating func check(_ node: NodeID, against rival: Path, _ now: Instant) {
        let isRivalDue = checks.begin(node, against: rival, among: peers, now)
        if isRivalDue { probe(node, on: rival, now) }
    }

    private mutating func advanceCheck(of node: NodeID, _ now: Instant) {
        switch checks.step(for: node, among: peers, now, using: &random) {
        case .ping(let sequence, let destination, let rival):
            effects.append(.ping(node, sequence: sequence, to: destination))
            if let rival { probe(node, on: rival, now) }
        case .failed: lose(node, now)
        }
    }

    private mutating func lose(_ node: NodeID, _ now: Instant) {
        guard let peer = peers[node], peer.policy.isKeptUp else { return }
        peers.endRest(of: node)
        if peer.isLive, !peer.isLost || !searches.contains(node) { search(for: node, now) }
        peers.markLost(node)
        guard !peer.isLost else { return }
        effects.append(.changed(node))
        loseRelay(node, now)
        reconnection.noteLoss(of: node, among: peers, now)
        guard surroundings.isBehindNAT else { return }
        // Checks another public peer: if its path is quiet, its old proof would hide that this node is cut off.
        guard peers.isPublic(peer), let other = peers.relays.publicRelays(among: peers.rows).min() else { return }
        if peers[other]?.policy.proofExpires == false { check(other, now) }
    }

    private mutating func loseRelay(_ relay: NodeID, _ now: Instant) {
        let wasReached = peers.removeRelay(relay)
        // Marks the paths through this relay as lost. The searches for a relayed peer never end, so `targets` lists
        // these peers. Resting paths have no search, and are handled below.
        for node in searches.targets.filter({ peers[$0]?.path == .relayed(by: relay) }).sorted() { lose(node, now) }
        for node in peers.detoured(through: relay) { setDetour(nil, to: node, now) }
        guard wasReached, peers[relay]?.published.isBehindNAT != true else { return }
        let hasEnoughRelays = peers.relays.publicRelays(among: peers.rows).count >= RestOffers.minRelays
        for node in peers.rows.all.filter(\.value.isResting).keys.sorted() {
            if peers[node]?.path.relay == relay {
                lose(node, now)
            } else if !hasEnoughRelays {
                search(for: node, now)
            }
        }
    }

    private mutating func avoid(_ paths: [Path], to node: NodeID, _ now: Instant) {
        guard let peer = peers[node], peer.avoided != paths else { return }
        peers.setAvoided(paths, to: node)
        let kept = peer.detour.flatMap { paths.isEmpty || paths.contains(.relayed(by: $0)) ? nil : $0 }
        setDetour(kept, to: node, now)
    }

    private mutating func setDetour(_ relay: NodeID?, to node: NodeID, _ now: Instant) {
        // Reports a change only if the packets move. Other changes would keep a lossy path from becoming quiet.
        if relay != nil || peers[node]?.detour != nil { effects.append(.changed(node)) }
        peers.setDetour(relay, to: node)
        if let peer = peers[node], peer.isLive, peer.lacksDetour { search(for: node, now) }
    }

    /// Handles the peer's answer to a question that was sent on `path` at `sentAt`. Renews the proof of the path in
    /// use, or switches to `path` if it is better or the path rests.
    private mutating func prove(_ path: Path, to node: NodeID, sentAt: Instant, _ now: Instant) {
        guard let previous = peers[node],
            path == previous.path || previous.isResting || peers.isBetter(path, for: previous),
            peers.mayTry(path, to: previous), peers.destination(of: node, on: path) != nil
        else { return }
        let isMeasured = peers.prove(path, to: node, sentAt: sentAt, now)
        guard let peer = peers[node] else { return }
        if isMeasured { effects.append(.measured(node, peer.roundTrip)) }
        checks.end(node)
        defer { reviewMetering(of: node, now) }
        guard path != previous.path || !previous.works else { return }
        if path != previous.path || previous.isLost || !peers.hasDefaultPath(peer) { effects.append(.changed(node)) }
        if peer.mayPassFirewall { keepalives.start(at: now + Keepalives.interval) }
        if peer.isLive, !peer.isResting, !searches.contains(node), !peers.isBest(peer) || peer.lacksDetour {
            search(for: node, now)
        }
        if surroundings.isBehindNAT, !peers.carriesPackets(peer) { reconnection.noteLoss(of: node, among: peers, now) }
        guard path.endpoint != nil else { return loseRelay(node, now) }
        // Restarts the searches that lack a relay, because this peer may be one.
        guard peers.addRelay(node), previous.isLost || peers.relays.reached.count <= HolePuncher.relaysPerRound else {
            return
        }
        let waiting = searches.targets.filter { searches.isPausing($0) && peers[$0]?.needsRelay == true }
        for other in waiting.sorted() { search(for: other, now) }
    }

    private mutating func heard(_ node: NodeID, from source: Destination, _ now: Instant) {
        switch peers.noteDatagram(of: node, on: source.path, now) {
        case .ignore: break
        case .check: check(node, isAwake: true, now)
        case .probe: probe(node, on: source.path, now)
        case .compare: check(node, against: source.path, now)
        }
    }

    // MARK: Searches

    private mutating func search(for node: NodeID, _ now: Instant) {
        peers.endRest(of: node)
        searches.restart(node, now)
    }

    private mutating func advanceSearches(_ now: Instant) {
        for node in searches.takeDue(now) {
            switch searches.step(for: node, among: peers, now) {
            case .probe(let paths, let members):
                for path in paths { probe(node, on: path, now) }
                for member in members { probe(node, on: .relayed(by: member), now) }
            case .probeLAN(let paths):
                for path in paths { probe(node, on: path, now) }
                searches.pause(node, among: peers, now, using: &random)
            case .done: break
            case .exhausted: finishSearch(for: node, now)
            }
        }
        searches.reschedule(now)
    }

    private mutating func finishSearch(for node: NodeID, _ now: Instant) {
        guard let peer = peers[node] else { return }
        if !peer.works, peers.markFailed(node) { effects.append(.changed(node)) }
        if !peer.works, peer.policy.isOnDemand { effects.append(.failed(node)) }
        peers.noteEndOfSearch(for: node)
        if !peer.worksDirectly, !peers.hasMeteredEnd(peer) {
            // Any peer without a path may need this one as its relay, and a relay has to be reached directly.
            let relaysSuffice = peers.carriesPackets(peer) && !searches.targets.contains(where: peers.lacksPath)
            effects += reconnection.tryNewFlows(to: node, relaysSuffice: relaysSuffice, among: peers, now)
        }
        if peers.lacksPath(node) {
            // Brings forward the searches that can end a hold-down. On a quiet path, they are up to an hour apart.
            for held in reconnection.heldDownPeers(at: now) { searches.bringForward(held, among: peers, now) }
        }
        searches.pause(node, among: peers, now, using: &random)
    }

    private mutating func reprobe(_ node: NodeID, _ now: Instant) {
        guard let paths = peers.pathsToReprobe(node) else { return }
        for path in paths { probe(node, on: path, now) }
        peers.forgetSource(of: node)
    }

    private mutating func probe(_ node: NodeID, on path: Path, offersRest: Bool = false, _ now: Instant) {
        effects += proofs.probe(node, on: path, offersRest: offersRest, among: peers, now, using: &random)
    }

    // MARK: Messages

    private mutating func receive(
        _ message: PathMessage, by node: NodeID, from source: Destination, isSeed: Bool, _ now: Instant
    ) {
        guard peers[node] != nil else { return }
        switch message {
        case .probe(let probe):
            guard probe.target == peers.nodeID, proofs.spendSignature(now) else { return }
            guard acceptProbe(probe, by: node, from: source, now) else { return }
            effects += proofs.answer(probe, by: node, from: source, isSeed: isSeed, among: peers)
        case .proof(let proof): acceptProof(proof, by: node, from: source, now)
        }
    }

    private mutating func acknowledged(_ sequence: UInt32, by node: NodeID, from source: Destination, _ now: Instant) {
        guard let peer = peers[node] else { return }
        effects += reconnection.noteAcknowledgement(sequence, by: node, from: source.endpoint, now)
        guard let ping = checks.takePing(sequence, answeredBy: node, now), ping.path == peer.path,
            source.path.relay == peer.path.relay
        else { return }
        prove(peer.path, to: node, sentAt: ping.sentAt, now)
    }

    /// - Returns: whether the probe gets a proof. An offer to rest gets one only if this node agrees.
    private mutating func acceptProbe(
        _ probe: PathChallenge, by node: NodeID, from source: Destination, _ now: Instant
    ) -> Bool {
        guard let peer = peers[node] else { return false }
        if probe.offersRest { return acceptRest(with: node, on: source.path, now) }
        if peer.isResting { search(for: node, now) }
        guard source.forwarding != nil else {
            noteSeen(at: probe.sentTo, by: node, now)
            return true
        }
        noteReported(probe.candidates, of: node, now)
        // Checks the direct path: a relayed probe means that the peer has none, even if this node believes that it
        // works.
        if !peer.isLost, peer.path.endpoint != nil { check(node, isAwake: true, now) }
        // Tries the relay only if the check is failing. Otherwise the two would keep answering probes with probes.
        if checks.isFailing(node, among: peers, now) { check(node, against: source.path, now) }
        searches.bringForward(node, among: peers, now)
        return true
    }

    private mutating func acceptProof(_ proof: PathProof, by node: NodeID, from source: Destination, _ now: Instant) {
        guard let peer = peers[node], let answer = proofs.acceptProof(proof, by: node, from: source, among: peers, now)
        else { return }
        let path = answer.path
        if answer.agreesToRest { return rest(node, on: path, sentAt: answer.sentAt, now) }
        // Ignores the answer to a search from before the rest.
        if peer.isResting { return }
        if checks.rival(of: node) == path, checks.isFailing(node, among: peers, now) { lose(node, now) }
        prove(path, to: node, sentAt: answer.sentAt, now)
        if let relay = path.relay {
            let suffices = peers.rank(of: path, to: peer) == .relayed && !peer.avoids(path)
            searches.noteIntroduction(to: node, relaySuffices: suffices)
            if suffices, !peer.avoided.isEmpty, peer.detour == nil { setDetour(relay, to: node, now) }
            noteReported(proof.candidates, of: node, now)
        } else if peers[node]?.path == path {
            noteSeen(at: proof.seenAt, by: node, now)
        }
    }

    /// Records the endpoints at which other members see the peer, and probes the new ones that would be a better path.
    private mutating func noteReported(_ endpoints: [Endpoint], of node: NodeID, _ now: Instant) {
        guard let peer = peers[node], peer.policy.isKeptUp else { return }
        keepalives.start(at: now + Keepalives.interval)
        for endpoint in peers.noteReported(endpoints, of: node) where peers.isBetter(.direct(endpoint), for: peer) {
            probe(node, on: .direct(endpoint), now)
        }
    }

    /// Records that the peer sees this node at `endpoint`. Plans a review of the paths if the router's mapping has
    /// changed.
    private mutating func noteSeen(at endpoint: Endpoint, by node: NodeID, _ now: Instant) {
        guard endpoint.address != surroundings.previousNamedAddress else { return }
        if peers.findings[node]?.seenAs != endpoint { effects.append(.changed(node)) }
        if !surroundings.isBehindNAT, !surroundings.isOwn(endpoint.address) { effects.append(.translated(endpoint)) }
        let hasRouterChanged = peers.noteSeen(at: endpoint, by: node)
        if hasRouterChanged { checks.planReview(of: peers, now) }
    }
}
