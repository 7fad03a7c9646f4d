// swift-format-ignore-file
internal import Addressing
internal import LeaseLedger

/// The table of paths as it was before it was split, with its parts. It gets every input, and traps if the new table
/// differs from it.
enum Shadow {
    struct PathTable: Sendable {
        typealias Input = Paths.PathTable.Input
        typealias Effect = Paths.PathTable.Effect
        typealias Rows = OverlayDictionary<NodeID, PathTableRow>

        private(set) var minorChanges: UInt64 = 0

        private let identity: LeaseLedger.Identity
        private let verify: SignatureCheck
        private(set) var random: SplitMix64
        private var surroundings = Surroundings()
        private(set) var peers = Rows()
        private var findings: [NodeID: PathTableRow.Findings] = [:]
        private var relays: Relays
        private var detoured: Set<NodeID> = []
        private var lastMinorChanges: [NodeID: UInt64] = [:]
        private var restOffers = RestOffers()
        private var keepalives: Keepalives
        private var reconnection = Reconnection()
        private var ports: SourcePorts
        private var challenges = Challenges()
        private var pings = SentPings()
        private var stalledAt = Instant.zero
        private var checks: [NodeID: Revalidation] = [:]
        private var searches: [NodeID: HolePunchSchedule] = [:]
        private var nextSearch: Instant?
        private var rounds = WorkBudget(burst: 16, interval: .microseconds(1_250))
        private var nextReview: Instant?
        private var lastReview: Instant?
        private var effects: [Effect] = []

        private static let reviewPause = Duration.seconds(1)
        private static let sourcePause = Duration.milliseconds(250)
        private static let roundPause = Duration.milliseconds(20)
        private static let relaysPerRound = 2
        private static let introducedRounds = 3
        private static let beaconPause = Duration.seconds(10)

        init(
            identity: LeaseLedger.Identity, verify: @escaping SignatureCheck, seed: UInt64,
            movedPorts: [Endpoint: UInt16] = [:]
        ) {
            ports = SourcePorts(moved: movedPorts)
            self.identity = identity
            self.verify = verify
            random = SplitMix64(seed: seed)
            relays = Relays(nodeID: identity.nodeID)
            keepalives = Keepalives(runNonce: identity.runNonce)
        }

        mutating func handle(_ input: Input, at now: Instant) -> [Effect] {
            switch input {
            case .record(let record, let stored): follow(record, stored: stored, now)
            case .own(let record, let overlay): followOwn(record, overlay: overlay, now)
            case .addresses(let addresses):
                guard addresses != surroundings.addresses else { break }
                planReview(now)
                let lost = Set(surroundings.addresses.map(\.address)).subtracting(addresses.map(\.address))
                for (node, found) in findings where (found.seenAs?.address).map(lost.contains) == true {
                    findings[node]?.seenAs = nil
                    noteMinorChange(of: node)
                }
                surroundings.addresses = addresses
                reviewMetering(now)
            case .seeds(let endpoints): surroundings.seeds = Set(endpoints)
            case .liveness(let node, let isLive): setLiveness(of: node, isLive: isLive, now)
            case .pinged(let node, let sequence): pinged(node, sequence, now)
            case .reprobed(let node): reprobe(node, now)
            case .heard(let node, let source): heard(node, from: source, now)
            case .beacon(let beacon, let source):
                if let node = keepalives.sender(of: beacon) { heardBeacon(of: node, at: source, now) }
            case .acknowledged(let sequence, let node, let source): acknowledged(sequence, by: node, from: source, now)
            case .answeredAtSparePort(let port, let node, let endpoint):
                guard endpointsForSparePort(of: node).contains(endpoint) else { break }
                effects += ports.noteAnswer(atSparePort: port, by: node, from: endpoint, now)
            case .answered(let endpoint, let number, let node): answered(endpoint, number: number, by: node, now)
            case .message(let message, let node, let source, let isSeed):
                receive(message, by: node, from: source, isSeed: isSeed, now)
            case .doubted(let node):
                if let peer = peers[node], !peer.isLost { check(node, isAwake: peer.activity == .woken, now) }
            case .named(let endpoints, let node):
                guard let peer = peers[node] else { break }
                for endpoint in endpoints.filter(surroundings.mayBePeer).prefix(PathTableRow.maxCandidates)
                where isBetter(.direct(endpoint), for: peer) {
                    probe(node, on: .direct(endpoint), now)
                }
            case .avoid(let paths, let node): avoid(paths, to: node, now)
            case .activity(let activity, let node): setActivity(activity, of: node, now)
            case .paused(let span):
                stalledAt = now
                checks.delayAll(by: span)
                searches.delayAll(by: span)
            case .delayed(let delay):
                rounds.noteDelay(delay, at: now)
                challenges.noteDelay(delay, at: now)
            case .tick: advance(now)
            }
            defer { effects = [] }
            return effects
        }

        private mutating func advance(_ now: Instant) {
            if let due = nextReview, due <= now { review(now) }
            for (node, check) in checks.due(now) { advance(check, of: node, now) }
            if let due = nextSearch, due <= now { advanceSearches(now) }
            if let due = reconnection.nextDeadline, due <= now { reconnect(now) }
            if let due = ports.nextDeadline, due <= now {
                let owners = ownersOfMovedEndpoints
                effects += ports.advance(now) { owners[$0] }
            }
            if let due = keepalives.nextDeadline, due <= now {
                effects += keepalives.sendRound(to: peers, findings, surroundings, now)
                offerRests(now)
            }
        }

        var nextDeadline: Instant? {
            [
                checks.earliestDeadline, nextSearch, keepalives.nextDeadline, reconnection.nextDeadline, nextReview,
                ports.nextDeadline,
            ].lazy.compactMap { $0 }.min()
        }

        mutating func remove(_ node: NodeID, at now: Instant) -> [Effect] {
            peers[node] = nil
            findings[node] = nil
            checks[node] = nil
            searches[node] = nil
            lastMinorChanges[node] = nil
            detoured.remove(node)
            restOffers.remove(node)
            ports.remove(node)
            loseRelay(node, now)
            keepalives.forgetBeacon(of: node)
            defer { effects = [] }
            return effects
        }

        mutating func join(_ peers: OverlayDictionary<NodeID, PathTableRow>) {
            self.peers = peers
            self.peers[identity.nodeID] = nil
        }

        private mutating func noteMinorChange(of node: NodeID) {
            minorChanges += 1
            lastMinorChanges[node] = minorChanges
        }


        func peersWithMinorChanges(since count: UInt64) -> [NodeID] {
            count == minorChanges ? [] : lastMinorChanges.compactMap { $0.value > count ? $0.key : nil }
        }

        var observedEndpoints: [Endpoint] { surroundings.observed }

        var foundEndpoints: [NodeID: Endpoint] {
            peers.all.compactMapValues { peer in
                let isPublished = peer.lastDirect == peer.published.endpoints.first
                return isPublished && !peer.published.isBehindNAT && peer.metering != .near ? nil : peer.lastDirect
            }
        }

        func isNear(_ node: NodeID) -> Bool { peers[node]?.metering == .near }

        func directEndpoint(of node: NodeID) -> Endpoint? { peers[node]?.directEndpoint(in: surroundings) }

        func roundTrip(to node: NodeID) -> RoundTrip {
            var roundTrip = peers[node]?.roundTrip ?? RoundTrip()
            let mayBeNear = peers[node]?.published.endpoints.first.map(surroundings.mayShareSite) ?? true
            if !mayBeNear { roundTrip.isRemote = true }
            guard let peer = peers[node], let contact = peer.goBetween.flatMap({ peers[$0] }), !peer.policy.isKeptUp else {
                return roundTrip
            }
            return roundTrip.through(contact.roundTrip)
        }

        var movedPorts: [Endpoint: UInt16] { ports.moved }

        func policy(for node: NodeID) -> PathPolicy { peers[node]?.policy ?? PathUse.steady.policy }

        func works(_ node: NodeID) -> Bool { peers[node]?.works == true }

        func destination(of node: NodeID) -> Destination? {
            guard let peer = peers[node] else { return nil }
            if peer.path.relay != nil, let relayed = destination(of: node, on: peer.path) { return relayed }
            guard let endpoint = peer.path.endpoint ?? peer.lastDirect ?? peer.published.endpoints.first else { return nil }
            return peer.skips(endpoint, findings[node], in: surroundings) ? nil : Destination(endpoint)
        }

        func nextHop(to target: NodeID, for sender: NodeID, at source: Endpoint) -> Endpoint? {
            guard sender != target, let origin = peers[sender], let peer = peers[target] else { return nil }
            let gate = peer.published.contact ?? target
            let onward = relayEndpoint(of: peer) ?? peers[gate].flatMap(relayEndpoint)
            if origin.isKnown(at: source) {
                return onward ?? (origin.published.contact == identity.nodeID ? firstHop(to: gate) : nil)
            }
            let isFromContact = origin.published.contact.flatMap { peers[$0] }?.isKnown(at: source) == true
            return isFromContact || gate == identity.nodeID ? onward : nil
        }

        private func firstHop(to node: NodeID) -> Endpoint? {
            peers[peers[node]?.path.relay ?? node]?.path.endpoint
        }

        private func relayEndpoint(of peer: PathTableRow) -> Endpoint? {
            if peer.works { return peer.path.endpoint }
            let isPresumed = peer.isLive && peer.evidence == .untested && isPlain(peer)
            return isPresumed ? peer.path.endpoint : nil
        }

        func status(of node: NodeID, at now: Instant) -> PathStatus? {
            guard let peer = peers[node] else { return nil }
            let (found, rank) = (findings[node], rank(of: peer.path, to: peer))
            let evidence = hasOldProof(peer, now) ? .untested : peer.evidence
            let isSeenElsewhere = found?.seenAs.map { !surroundings.isOwn($0.address) } ?? false
            return PathStatus(
                path: peer.path, rank: rank, evidence: evidence, lastDirect: peer.lastDirect, seenAs: found?.seenAs,
                isTranslated: rank == .translated || rank != .lan && isSeenElsewhere,
                fallback: carriesPackets(peer) ? nil : found?.relayPort ?? found?.reported.first,
                detour: peer.avoids(peer.path) ? peer.detour : nil, use: peer.use)
        }

        private func hasOldProof(_ peer: PathTableRow, _ now: Instant) -> Bool {
            guard case .proven(let time) = peer.evidence, peer.policy.proofExpires else { return false }
            return now - time > .seconds(30 + 2 * peers.count)
        }

        private func destination(of node: NodeID, on path: Path) -> Destination? {
            switch path {
            case .direct(let endpoint): Destination(endpoint)
            case .relayed(let relay):
                (relay == peers[node]?.published.contact ? firstHop(to: relay) : peers[relay]?.path.endpoint).map {
                    Destination($0, Forwarding(relay: relay, target: node))
                }
            }
        }

        private func rank(of path: Path, to peer: PathTableRow) -> PathRank {
            switch path {
            case .direct(let endpoint): surroundings.rank(of: endpoint, to: peer.published)
            case .relayed(let relay): peers[relay]?.published.relaysPackets == true ? .relayed : .gossipOnly
            }
        }

        private func isBetter(_ path: Path, for peer: PathTableRow) -> Bool {
            !peer.works || rank(of: path, to: peer) < rank(of: peer.path, to: peer)
        }

        private func carriesPackets(_ peer: PathTableRow) -> Bool {
            peer.works && rank(of: peer.path, to: peer) <= .relayed
        }

        private func lacksPath(_ node: NodeID) -> Bool {
            guard let peer = peers[node], peer.isLive, peer.policy.isKeptUp else { return false }
            return peer.lacksDetour || peer.evidence != .untested && !carriesPackets(peer)
        }

        private func isBest(_ peer: PathTableRow) -> Bool {
            let current = rank(of: peer.path, to: peer)
            return current <= .translated
                && !peer.published.endpoints.contains {
                    rank(of: .direct($0), to: peer) < current && surroundings.mayBePeer($0)
                        && !peer.skips($0, nil, in: surroundings)
                }
        }

        private func isPlain(_ peer: PathTableRow) -> Bool { !peer.hasMoved && hasPlainAddress(peer) }

        private func hasPlainAddress(_ peer: PathTableRow) -> Bool {
            guard !surroundings.isBehindNAT, !peer.published.isBehindNAT, let first = peer.published.endpoints.first,
                peer.path == .direct(first), surroundings.hasFamily(of: first)
            else { return false }
            if peer.published.endpoints.count == 1 { return true }
            return surroundings.mayBePeer(first) && isBest(peer)
        }


        private mutating func follow(_ record: NodeRecord, stored: Endpoint?, _ now: Instant) {
            let node = record.nodeID
            if peers[node]?.published.contact == identity.nodeID { keepalives.forgetBeacon(of: node) }
            if record.contact == identity.nodeID { keepalives.expectBeacon(of: record) }
            guard var peer = peers[node] else {
                peers[node] = PathTableRow(record, stored: stored)
                if !surroundings.isBehindNAT, !endpointsForSparePort(of: node).isEmpty { reconnection.noteLoss(now) }
                return reviewMetering(of: node, now)
            }
            let (previous, published) = (peer.published, PathTableRow.Published(record))
            guard previous != published else { return }
            peer.published = published
            peer.roundTrip.isRemote = published.isRemote
            func isWithdrawn(_ endpoint: Endpoint?) -> Bool {
                guard let endpoint, !published.endpoints.contains(endpoint) else { return false }
                return endpoint.port == 0 || previous.endpoints.contains(endpoint)
            }
            if isWithdrawn(peer.lastDirect) { peer.lastDirect = nil }
            let cannotUseRelay = peer.path.relay != nil && !published.provesPaths
            if isWithdrawn(peer.path.endpoint) || cannotUseRelay {
                peer.path = .direct(record.endpoint)
                peer.evidence = .lost
                checks[node] = nil
                peer.hasMoved = true
            }
            peers[node] = peer
            if !peer.worksDirectly || previous.relaysPackets != published.relaysPackets { loseRelay(node, now) }
            if peer.worksDirectly { relays.add(node) }
            effects.append(.changed(node))
            reviewMetering(of: node, now)
            guard let peer = peers[node], peer.isLive else { return }
            if peer.hasMoved, hasPlainAddress(peer), searches[node] == nil {
                check(node, now + Revalidation.interval)
                return
            }
            if previous.endpoints != published.endpoints { check(node, now) }
            if !isPlain(peer) { search(for: node, now) }
        }

        private mutating func followOwn(_ record: NodeRecord, overlay: IPv4Block, _ now: Instant) {
            if record.endpoints != surroundings.endpoints || record.isBehindNAT != surroundings.isBehindNAT {
                planReview(now)
            }
            if record.publicName != nil, let last = surroundings.endpoints.first?.address, last != record.endpoint.address {
                surroundings.previousNamedAddress = last
            }
            surroundings.endpoints = record.endpoints
            surroundings.overlay = overlay
            surroundings.isBehindNAT = record.isBehindNAT
            surroundings.offersWireGuard = record.wireGuard != nil
            if record.contact != surroundings.contact || record.pausesPaths != surroundings.pausesPaths {
                surroundings.contact = record.contact
                surroundings.pausesPaths = record.pausesPaths
                reviewMetering(now)
            }
            if record.contact != nil { keepalives.start(at: now) }
            ports.start(now)
            guard record.isBehindNAT else { return }
            keepalives.start(at: now)
            reconnection.noteLoss(now)
        }

        private mutating func setLiveness(of node: NodeID, isLive: Bool, _ now: Instant) {
            guard let peer = peers[node], peer.isLive != isLive else { return }
            peers[node]?.isLive = isLive
            if !isLive {
                checks[node] = nil
                searches[node] = nil
                lose(node, now)
            } else if !isPlain(peer) || findings[node]?.wasIntroduced == true {
                search(for: node, now)
            } else if peer.isLost {
                peers[node]?.evidence = .untested
            }
        }

        private mutating func planReview(_ now: Instant) {
            guard !peers.isEmpty, nextReview == nil else { return }
            nextReview = max(now, lastReview.map { $0 + Self.reviewPause } ?? now)
        }

        private mutating func review(_ now: Instant) {
            nextReview = nil
            lastReview = now
            let doubtful = peers.all.filter { $0.value.isLive && ($0.value.isLost || !isPlain($0.value)) }
            for (node, peer) in doubtful.sorted(by: { $0.key < $1.key }) {
                if peer.worksDirectly, peer.published.isBehindNAT, checks[node]?.isAwake == true,
                    let relay = nextRelays(for: node, peer).first
                {
                    check(node, against: .relayed(by: relay), now)
                }
                if peer.works { check(node, now) }
                search(for: node, now)
            }
        }


        private func isOnLAN(_ path: Path, to peer: PathTableRow) -> Bool { rank(of: path, to: peer) == .lan }

        private func hasMeteredEnd(_ peer: PathTableRow) -> Bool {
            surroundings.contact != nil || peer.published.contact != nil
        }

        private mutating func heardBeacon(of node: NodeID, at source: Endpoint, _ now: Instant) {
            guard let peer = peers[node], peer.metering == .contact, !peer.works || peer.path != .direct(source),
                findings[node]?.sourceTested.map({ now - $0 >= Self.beaconPause }) ?? true
            else { return }
            heard(node, from: Destination(source), now)
            findings[node, default: .init()].sourceTested = now
            if !peer.works, peer.path == .direct(source) { probe(node, on: peer.path, now) }
        }

        private func mayTry(_ path: Path, to peer: PathTableRow) -> Bool {
            switch peer.policy.permittedPaths {
            case .any: true
            case .relayed: path.relay != nil
            case .directOrContact: path.relay == nil || path.relay == peer.goBetween
            case .lan: isOnLAN(path, to: peer)
            }
        }

        private func metering(of node: NodeID, _ peer: PathTableRow) -> PathTableRow.Metering {
            guard let contact = surroundings.contact ?? peer.published.contact else { return .off }
            if let last = peer.lastDirect, isOnLAN(.direct(last), to: peer) { return .near }
            if contact == node || contact == identity.nodeID { return .contact }
            return surroundings.pausesPaths && peer.published.pausesPaths ? .onDemand(through: contact) : .off
        }

        private mutating func reviewMetering(_ now: Instant) {
            let nodes = peers.all.filter { $0.value.metering != .off || hasMeteredEnd($0.value) }.keys
            for node in nodes.sorted() { reviewMetering(of: node, now) }
        }

        private mutating func reviewMetering(of node: NodeID, _ now: Instant) {
            guard let previous = peers[node] else { return }
            let metering = metering(of: node, previous)
            guard metering != previous.metering else { return }
            peers[node]?.metering = metering
            if previous.isResting { search(for: node, now) }
            updateMeteredPath(of: node, after: previous, now)
        }

        private mutating func updateMeteredPath(of node: NodeID, after previous: PathTableRow, _ now: Instant) {
            guard var peer = peers[node] else { return }
            effects.append(.changed(node))
            if let contact = peer.goBetween {
                let isIdle = !peer.policy.isKeptUp
                guard isIdle || !peer.worksDirectly else { return }
                peer.path = .relayed(by: contact)
                peer.evidence = .untested
                if isIdle { findings[node] = nil }
            } else if peer.path.relay != nil, previous.goBetween != nil || peer.metering == .contact {
                guard let endpoint = peer.lastDirect ?? peer.published.endpoints.first else { return }
                peer.path = .direct(endpoint)
                peer.evidence = .lost
            } else {
                return
            }
            peers[node] = peer
            checks[node] = nil
            searches[node] = nil
            loseRelay(node, now)
            if peer.isLive { search(for: node, now) }
        }


        private mutating func setActivity(_ activity: PathActivity, of node: NodeID, _ now: Instant) {
            guard let previous = peers[node], previous.activity != activity else { return }
            peers[node]?.activity = activity
            if activity == .quiet {
                return noteMinorChange(of: node)
            }
            if previous.policy.tunnelKeepalive != policy(for: node).tunnelKeepalive { effects.append(.changed(node)) }
            if previous.activity == .quiet { endQuiet(of: node, previous, now) }
            if previous.activity == .woken || activity == .woken { updateMeteredPath(of: node, after: previous, now) }
        }

        private mutating func endQuiet(of node: NodeID, _ peer: PathTableRow, _ now: Instant) {
            noteMinorChange(of: node)
            endRest(of: node)
            restOffers.noteWaking(of: node, at: now)
            guard peer.isLive, !peer.isLost else { return }
            check(node, now)
            guard peer.path.relay != nil else { return }
            guard searches[node] != nil else { return search(for: node, now) }
            searches[node]?.join(peer.roundTrip, now)
            nextSearch = now
        }

        private mutating func endRest(of node: NodeID) {
            if peers[node]?.isResting == true { peers[node]?.isResting = false }
        }

        private mutating func offerRests(_ now: Instant) {
            let places = RestOffers.places(relays, peers, surroundings)
            guard !places.isEmpty else { return }
            for node in restOffers.due(among: peers, surroundings, at: now) {
                let turn = restOffers.countOffer(to: node, at: now) % places.count
                probe(node, on: .relayed(by: relays.sorted(places, for: node)[turn]), offersRest: true, now)
            }
        }

        private func mayRest(_ node: NodeID, on path: Path) -> Bool {
            guard let relay = path.relay, RestOffers.places(relays, peers, surroundings).contains(relay) else {
                return false
            }
            return RestOffers.mayRest(node, peers, surroundings)
        }

        private mutating func acceptRest(with node: NodeID, on path: Path, _ now: Instant) -> Bool {
            guard mayRest(node, on: path) else { return false }
            if peers[node]?.isResting == false, restOffers.owesOffer(to: node, at: now) {
                _ = restOffers.countOffer(to: node, at: now)
                probe(node, on: path, offersRest: true, now)
            }
            return true
        }

        private mutating func rest(_ node: NodeID, on path: Path, sentAt: Instant, _ now: Instant) {
            guard mayRest(node, on: path) else { return }
            peers[node]?.isResting = true
            searches[node] = nil
            findings[node] = nil
            prove(path, to: node, sentAt: sentAt, now)
        }


        private mutating func pinged(_ node: NodeID, _ sequence: UInt32, _ now: Instant) {
            guard let peer = peers[node], peer.policy.isKeptUp else { return }
            pings.add(sequence, to: node, on: peer.path, now)
            guard checks[node] == nil else { return }
            let count = peer.isLive && !peer.isLost ? Revalidation.pings : 0
            checks[node] = Revalidation(pingsLeft: count, deadline: now + peer.timeout(isAwake: false))
        }

        private mutating func check(_ node: NodeID, isAwake: Bool = false, _ start: Instant) {
            let mayBegin = checks[node].map { isAwake && !$0.isAwake && $0.pingsLeft == Revalidation.pings } ?? true
            guard mayBegin, peers[node]?.policy.isKeptUp == true else { return }
            checks[node] = Revalidation(pingsLeft: Revalidation.pings, deadline: start, isAwake: isAwake)
        }

        private mutating func advance(_ check: Revalidation, of node: NodeID, _ now: Instant) {
            guard check.pingsLeft > 0, let peer = peers[node], let destination = destination(of: node) else {
                checks[node] = nil
                return lose(node, now)
            }
            let sequence = UInt32(truncatingIfNeeded: random.next())
            pings.add(sequence, to: node, on: peer.path, now)
            checks[node]?.pingsLeft -= 1
            checks[node]?.pingedAt = check.pingedAt ?? now
            let interval = max(Revalidation.interval, check.isAwake ? .zero : peer.roundTrip.timeout / Revalidation.pings)
            checks[node]?.deadline = now + (check.pingsLeft > 1 ? interval : peer.timeout(isAwake: check.isAwake))
            effects.append(.ping(node, sequence: sequence, to: destination))
            if let rival = check.rival, check.pingsLeft == Revalidation.pings - 1 { probe(node, on: rival, now) }
        }

        private mutating func check(_ node: NodeID, against rival: Path, _ now: Instant) {
            check(node, isAwake: true, now)
            guard peers[node]?.policy.probesRivals == true else { return }
            guard let check = checks[node], check.rival == nil, rival != peers[node]?.path else { return }
            checks[node]?.rival = rival
            if check.pingsLeft <= Revalidation.pings - 2 { probe(node, on: rival, now) }
        }

        private mutating func lose(_ node: NodeID, _ now: Instant) {
            guard let peer = peers[node], peer.policy.isKeptUp else { return }
            endRest(of: node)
            if peer.isLive, !peer.isLost || searches[node] == nil { search(for: node, now) }
            if !peer.isLost || !peer.isLive { peers[node]?.evidence = .lost }
            guard !peer.isLost else { return }
            effects.append(.changed(node))
            loseRelay(node, now)
            if surroundings.isBehindNAT || !endpointsForSparePort(of: node).isEmpty { reconnection.noteLoss(now) }
            guard surroundings.isBehindNAT else { return }
            guard isPublic(peer), let other = relays.publicOnes(among: peers).min() else { return }
            if peers[other]?.policy.proofExpires == false { check(other, now) }
        }

        private mutating func loseRelay(_ relay: NodeID, _ now: Instant) {
            let wasReached = relays.remove(relay)
            for node in searches.keys.filter({ peers[$0]?.path == .relayed(by: relay) }).sorted() { lose(node, now) }
            for node in detoured.sorted() where peers[node]?.detour == relay { setDetour(nil, to: node, now) }
            guard wasReached, peers[relay]?.published.isBehindNAT != true else { return }
            let hasEnoughRelays = relays.publicOnes(among: peers).count >= RestOffers.minRelays
            for node in peers.all.filter(\.value.isResting).keys.sorted() {
                if peers[node]?.path.relay == relay {
                    lose(node, now)
                } else if !hasEnoughRelays {
                    search(for: node, now)
                }
            }
        }

        private mutating func avoid(_ paths: [Path], to node: NodeID, _ now: Instant) {
            guard let peer = peers[node], peer.avoided != paths else { return }
            peers[node]?.avoided = paths
            let kept = peer.detour.flatMap { paths.isEmpty || paths.contains(.relayed(by: $0)) ? nil : $0 }
            setDetour(kept, to: node, now)
        }

        private mutating func setDetour(_ relay: NodeID?, to node: NodeID, _ now: Instant) {
            if relay != nil || peers[node]?.detour != nil { effects.append(.changed(node)) }
            peers[node]?.detour = relay
            if relay == nil { detoured.remove(node) } else { detoured.insert(node) }
            if let peer = peers[node], peer.isLive, peer.lacksDetour { search(for: node, now) }
        }

        private mutating func prove(_ path: Path, to node: NodeID, sentAt: Instant, _ now: Instant) {
            guard let previous = peers[node], path == previous.path || previous.isResting || isBetter(path, for: previous),
                mayTry(path, to: previous), destination(of: node, on: path) != nil
            else { return }
            if !previous.works || hasOldProof(previous, now) { noteMinorChange(of: node) }
            var peer = previous
            peer.hasMoved = false
            if sentAt >= stalledAt {
                let sample = now - sentAt
                if path == previous.path { peer.roundTrip.addSample(sample) } else { peer.roundTrip.restart(with: sample) }
                effects.append(.measured(node, peer.roundTrip))
            }
            peer.path = path
            peer.evidence = .proven(at: now)
            peer.lastDirect = path.endpoint ?? previous.lastDirect
            if peer.metering == .near, path.relay != nil { peer.lastDirect = nil }
            peers[node] = peer
            checks[node] = nil
            defer { reviewMetering(of: node, now) }
            guard path != previous.path || !previous.works else { return }
            if path != previous.path || previous.isLost || !isPlain(peer) { effects.append(.changed(node)) }
            if carriesPackets(peer) { findings[node]?.relayPort = nil }
            if peer.mayPassFirewall { keepalives.start(at: now + Keepalives.interval) }
            if peer.isLive, !peer.isResting, searches[node] == nil, !isBest(peer) || peer.lacksDetour {
                search(for: node, now)
            }
            if surroundings.isBehindNAT, !carriesPackets(peer) { reconnection.noteLoss(now) }
            guard path.endpoint != nil else { return loseRelay(node, now) }
            guard relays.add(node), previous.isLost || relays.reached.count <= Self.relaysPerRound else { return }
            let waiting = searches.filter { $0.value.round == 0 && peers[$0.key]?.needsRelay == true }
            for other in waiting.keys.sorted() { search(for: other, now) }
        }

        private mutating func heard(_ node: NodeID, from source: Destination, _ now: Instant) {
            guard let peer = peers[node], !peer.isResting else { return }
            let path = source.path
            let isInUse = path == peer.path && destination(of: node) != nil
            guard !isInUse || peer.isLost, mayTry(path, to: peer) else { return }
            guard path.endpoint.map(surroundings.mayBePeer) ?? true else { return }
            let found = findings[node] ?? PathTableRow.Findings()
            let isNeedlessRelay = path.relay != nil && !peer.isLost && isPlain(peer)
            let isPromising = isBetter(path, for: peer) && !isNeedlessRelay
            guard isPromising || found.source != path else { return }
            let isFirstDirect = path.endpoint != nil && found.source?.relay != nil
            if let last = found.sourceTested, now - last < Self.sourcePause, !isFirstDirect { return }
            findings[node, default: found].sourceTested = now
            if isInUse { return peer.isLive ? check(node, isAwake: true, now) : () }
            findings[node]?.source = path
            if isPromising { probe(node, on: path, now) } else { check(node, against: path, now) }
        }


        private mutating func search(for node: NodeID, _ now: Instant) {
            endRest(of: node)
            searches[node, default: HolePunchSchedule(at: now)].restart(now)
            nextSearch = now
        }

        private mutating func advanceSearches(_ now: Instant) {
            let due = searches.due(now).sorted { $0.value.deadline < $1.value.deadline }
            for (node, search) in due where rounds.spend(at: now) { advance(search, of: node, now) }
            nextSearch = searches.earliestDeadline.map { $0 <= now ? now + Self.roundPause : $0 }
        }

        private mutating func advance(_ search: HolePunchSchedule, of node: NodeID, _ now: Instant) {
            guard let peer = peers[node] else { return searches[node] = nil }
            guard peer.policy.isKeptUp else { return searchLAN(for: node, peer, now) }
            let lacksAddress = surroundings.isBehindNAT && peer.published.provesPaths && findings[node]?.seenAs == nil
            let hasBestPath = peer.works && isBest(peer)
            if hasBestPath, !lacksAddress, !peer.lacksDetour {
                searches[node] = nil
                return
            }
            let needsPeer = !peer.works || rank(of: peer.path, to: peer) > .translated
            guard search.round < roundCount(of: search, for: peer, needsPeer: needsPeer) else {
                return finishSearch(for: node, peer, now)
            }
            searches[node]?.finishRound(peer.roundTrip, now)
            let isUnaware =
                peer.published.provesPaths && !peer.published.isBehindNAT && rank(of: peer.path, to: peer) == .translated
            let probesPathInUse = lacksAddress || isUnaware
            for endpoint in peer.candidates(findings[node], in: surroundings) {
                let path = Path.direct(endpoint)
                let isWanted = probesPathInUse && path == peer.path
                if isWanted || isBetter(path, for: peer) { probe(node, on: path, now) }
            }
            let needsRelay = needsPeer && (!search.isIntroduced || !carriesPackets(peer))
            guard needsRelay || peer.lacksDetour else { return }
            for member in nextRelays(for: node, peer) {
                if peer.published.provesPaths, peers[member]?.published.provesPaths == true {
                    probe(node, on: .relayed(by: member), now)
                } else if peer.published.isBehindNAT, surroundings.isBehindNAT {
                    ask(member, about: node, relayed: false, now)
                }
            }
        }

        private func roundCount(of search: HolePunchSchedule, for peer: PathTableRow, needsPeer: Bool) -> Int {
            if peer.lacksDetour { return HolePunchSchedule.maxRounds }
            if !needsPeer { return 1 }
            if carriesPackets(peer), search.isIntroduced { return Self.introducedRounds }
            return HolePunchSchedule.maxRounds
        }

        private mutating func searchLAN(for node: NodeID, _ peer: PathTableRow, _ now: Instant) {
            let paths = peer.candidates(nil, in: surroundings).map(Path.direct).filter { isOnLAN($0, to: peer) }
            guard !paths.isEmpty else { return searches[node] = nil }
            for path in paths { probe(node, on: path, now) }
            searches[node]?.finishRound(peer.roundTrip, now)
            let longest = max(peer.policy.searchPause.lost, .seconds(searches.count * 6))
            searches[node]?.finish(longestPause: longest, now, using: &random)
        }

        private mutating func finishSearch(for node: NodeID, _ peer: PathTableRow, _ now: Instant) {
            if !peer.works, peer.evidence != .failed {
                peers[node]?.evidence = .failed
                effects.append(.changed(node))
            }
            let policy = peer.policy
            if !peer.works, policy.isOnDemand { effects.append(.failed(node)) }
            findings[node]?.source = nil
            findings[node]?.isOnlyRelayed = peer.works && peer.path.relay != nil
            if !peer.worksDirectly, !hasMeteredEnd(peer) { tryNewFlows(to: node, peer, now) }
            for held in ports.heldDownPeers(at: now) where lacksPath(node) {
                if let roundTrip = peers[held]?.roundTrip { searches[held]?.join(roundTrip, now) }
            }
            let share = Duration.seconds(searches.count * (peer.worksDirectly ? 2 : 6))
            var longest = max(share, peer.works ? policy.searchPause.working : policy.searchPause.lost)
            if !carriesPackets(peer), peer.published.isBehindNAT || surroundings.isBehindNAT {
                if let member = relays.memberWithPorts(for: node, among: peers) {
                    ask(member, about: node, relayed: true, now)
                    longest = .seconds(30)
                } else if findings[node]?.relayPort.take() != nil {
                    effects.append(.changed(node))
                }
            }
            searches[node]?.finish(longestPause: longest, now, using: &random)
        }

        private mutating func nextRelays(for node: NodeID, _ peer: PathTableRow) -> [NodeID] {
            guard !peer.policy.isOnDemand else { return peer.goBetween.map { [$0] } ?? [] }
            if let contact = surroundings.contact { return [contact] }
            let known = [peer.path.relay, findings[node]?.source?.relay, peer.published.contact]
            let tried = searches[node]?.triedRelays ?? []
            let ranked = relays.ranked(for: node, known: known, except: tried, among: peers)
            let count = carriesPackets(peer) && tried.isEmpty ? 1 : Self.relaysPerRound
            let chosen = Array(ranked.prefix(count))
            searches[node]?.triedRelays = ranked.count > count ? tried.union(chosen) : []
            return chosen
        }

        private mutating func probe(_ node: NodeID, on path: Path, offersRest: Bool = false, _ now: Instant) {
            guard let peer = peers[node], mayTry(path, to: peer), let destination = destination(of: node, on: path)
            else { return }
            let endpoint = destination.endpoint
            if peer.published.provesPaths {
                let question = Challenges.Question.probe(destination, offersRest: offersRest)
                guard let number = challenges.open(question, to: node, now, using: &random) else { return }
                let candidates = path.relay == nil || offersRest ? [] : surroundings.observed
                let probe = PathChallenge(
                    number: number, target: node, sentTo: endpoint, candidates: candidates, offersRest: offersRest)
                effects.append(.send(.probe(probe), to: destination))
            } else if path.relay != nil {
                return
            } else if (peer.published.endpoints + (findings[node]?.reported ?? [])).contains(endpoint)
                || endpoint == peer.lastDirect
            {
                guard let number = challenges.open(.ping(endpoint), to: node, now, using: &random) else { return }
                effects.append(.ping(node, sequence: UInt32(truncatingIfNeeded: number), to: destination))
            } else if let number = challenges.open(.challenge(endpoint), to: node, now, using: &random) {
                effects.append(.send(.challenge(number: number, endpoint: endpoint), to: destination))
            }
        }

        private mutating func ask(_ member: NodeID, about node: NodeID, relayed: Bool, _ now: Instant) {
            guard let number = challenges.open(.endpoint(of: node, relayed: relayed), to: member, now, using: &random)
            else { return }
            effects.append(.ask(member, about: node, relayed: relayed, number: number))
        }


        private mutating func receive(
            _ message: PathMessage, by node: NodeID, from source: Destination, isSeed: Bool, _ now: Instant
        ) {
            guard let peer = peers[node] else { return }
            switch message {
            case .probe(let probe):
                if probe.target == identity.nodeID { answer(probe, by: node, peer, from: source, isSeed: isSeed, now) }
            case .proof(let proof): accept(proof, by: node, peer, from: source, now)
            case .challenge(let number, let endpoint):
                noteSeen(at: endpoint, by: node, now)
                guard let target = isSeed ? source : destination(of: node), challenges.spendSignature(now) else { return }
                let signature = identity.sign(PathProof.responseBytes(number: number, endpoint: endpoint))
                effects.append(.send(.response(number: number, signature: signature), to: target))
            case .response(let number, let signature):
                let signed = PathProof.responseBytes(number: number, endpoint: source.endpoint)
                guard let open = challenges.close(number, by: node, now), open.question == .challenge(source.endpoint),
                    verify(signature, signed, peer.published.publicKey)
                else { return }
                prove(.direct(source.endpoint), to: node, sentAt: open.sentAt, now)
            }
        }

        private mutating func acknowledged(_ sequence: UInt32, by node: NodeID, from source: Destination, _ now: Instant) {
            guard let peer = peers[node] else { return }
            effects += ports.noteAcknowledgement(sequence, by: node, from: source.endpoint, now)
            if let ping = pings.remove(sequence, answeredBy: node, now) {
                guard ping.path == peer.path, source.path.relay == peer.path.relay else { return }
                prove(peer.path, to: node, sentAt: ping.sentAt, now)
            } else if let open = challenges.close(UInt64(sequence), by: node, now), open.question == .ping(source.endpoint)
            {
                prove(source.path, to: node, sentAt: open.sentAt, now)
            }
        }

        private mutating func answered(_ endpoint: Endpoint, number: UInt64, by node: NodeID, _ now: Instant) {
            guard peers[node] != nil,
                case .endpoint(let subject, let relayed) = challenges.close(number, by: node, now)?.question,
                peers[subject] != nil, surroundings.mayBePeer(endpoint)
            else { return }
            let previous = status(of: subject, at: now)?.fallback
            if relayed {
                findings[subject, default: .init()].relayPort = endpoint
            } else {
                noteReported([endpoint], of: subject, now)
            }
            if status(of: subject, at: now)?.fallback != previous { effects.append(.changed(subject)) }
        }

        private mutating func answer(
            _ probe: PathChallenge, by node: NodeID, _ peer: PathTableRow, from source: Destination, isSeed: Bool,
            _ now: Instant
        ) {
            guard challenges.spendSignature(now) else { return }
            let isRelayed = source.forwarding != nil
            if peer.isResting, !probe.offersRest { search(for: node, now) }
            if probe.offersRest {
                guard acceptRest(with: node, on: source.path, now) else { return }
            } else if isRelayed {
                noteReported(probe.candidates, of: node, now)
                if !peer.isLost, peer.path.endpoint != nil { check(node, isAwake: true, now) }
                if checks[node]?.isFailing(peer.roundTrip, now) == true { check(node, against: source.path, now) }
                searches[node]?.join(peer.roundTrip, now)
                nextSearch = searches.isEmpty ? nil : now
            } else {
                noteSeen(at: probe.sentTo, by: node, now)
            }
            let isPlausible = isRelayed || isSeed || peer.published.isBehindNAT || peer.isKnown(at: source.endpoint)
            guard let target = isPlausible ? source : destination(of: node) else { return }
            var proof = PathProof(
                number: probe.number, seenAt: source.endpoint, candidates: isRelayed ? surroundings.observed : [])
            proof.signature = identity.sign(
                proof.signedBytes(prover: identity.nodeID, challenger: node, sentTo: probe.sentTo))
            effects.append(.send(.proof(proof), to: target))
        }

        private mutating func accept(
            _ proof: PathProof, by node: NodeID, _ peer: PathTableRow, from source: Destination, _ now: Instant
        ) {
            guard let open = challenges.close(proof.number, by: node, now),
                case .probe(let probed, let offersRest) = open.question
            else { return }
            let isPublished = probed.path.endpoint.map(peer.published.endpoints.contains) == true
            let signed = proof.signedBytes(prover: node, challenger: identity.nodeID, sentTo: probed.endpoint)
            guard source.path == probed.path || isPublished && source.forwarding == nil,
                verify(proof.signature, signed, peer.published.publicKey)
            else { return }
            if offersRest { return rest(node, on: probed.path, sentAt: open.sentAt, now) }
            if peer.isResting { return }
            if let check = checks[node], check.rival == probed.path, check.isFailing(peer.roundTrip, now) {
                lose(node, now)
            }
            prove(probed.path, to: node, sentAt: open.sentAt, now)
            if probed.forwarding == nil {
                if peers[node]?.path == probed.path { noteSeen(at: proof.seenAt, by: node, now) }
            } else {
                searches[node]?.isIntroduced = true
                if rank(of: probed.path, to: peer) == .relayed, !peer.avoids(probed.path) {
                    searches[node]?.triedRelays = []
                    if !peer.avoided.isEmpty, peer.detour == nil { setDetour(probed.path.relay, to: node, now) }
                }
                noteReported(proof.candidates, of: node, now)
            }
        }

        private mutating func noteReported(_ endpoints: [Endpoint], of node: NodeID, _ now: Instant) {
            guard let peer = peers[node], peer.policy.isKeptUp else { return }
            let previous = findings[node]?.reported ?? []
            let usable = endpoints.filter { surroundings.mayBePeer($0) && !peer.skips($0, nil, in: surroundings) }
            findings[node, default: .init()].reported = usable
            if usable.first != previous.first, !carriesPackets(peer) { noteMinorChange(of: node) }
            findings[node]?.wasIntroduced = true
            keepalives.start(at: now + Keepalives.interval)
            for endpoint in usable where !previous.contains(endpoint) && isBetter(.direct(endpoint), for: peer) {
                probe(node, on: .direct(endpoint), now)
            }
        }

        private mutating func noteSeen(at endpoint: Endpoint, by node: NodeID, _ now: Instant) {
            guard endpoint.address != surroundings.previousNamedAddress else { return }
            let previous = findings[node]?.seenAs
            findings[node, default: .init()].seenAs = endpoint
            if previous != endpoint { effects.append(.changed(node)) }
            guard !surroundings.isOwn(endpoint.address) else { return }
            if !surroundings.isBehindNAT { effects.append(.translated(endpoint)) }
            let isNewAddress = !surroundings.observed.contains { $0.address == endpoint.address }
            let hasChangedForPeer = previous != nil && previous != endpoint
            if surroundings.observe(endpoint, insteadOf: previous), isNewAddress || hasChangedForPeer { planReview(now) }
        }


        private mutating func reprobe(_ node: NodeID, _ now: Instant) {
            guard let peer = peers[node], !peer.works, !isPlain(peer) || peer.published.endpoints.count > 1 else { return }
            let staysOnLAN = hasMeteredEnd(peer) && node != surroundings.contact
            for path in peer.candidates(findings[node], in: surroundings).map(Path.direct)
            where !staysOnLAN || isOnLAN(path, to: peer) {
                probe(node, on: path, now)
            }
            findings[node]?.source = nil
        }

        private mutating func reconnect(_ now: Instant) {
            let lost = lostPeers.shuffled(using: &random)
            let calls = reconnection.advance(among: lost, isMetered: surroundings.contact != nil, now, using: &random)
            for node in calls.probes { reprobe(node, now) }
            for node in calls.sparePings {
                if let endpoint = endpointsForSparePort(of: node).first {
                    effects += ports.tryOtherPorts(node, at: endpoint)
                }
            }
        }

        private mutating func tryNewFlows(to node: NodeID, _ peer: PathTableRow, _ now: Instant) {
            let relaysSuffice = carriesPackets(peer) && !searches.keys.contains(where: lacksPath)
            ports.noteFailedSearch(for: node, relaysSuffice: relaysSuffice, now)
            let endpoints = endpointsForSparePort(of: node).filter { endpoint in
                let isTaken = relays.reached.contains { peers[$0]?.path == .direct(endpoint) }
                return !isTaken && !ports.isHeldDown(node, at: endpoint, now)
            }
            guard !endpoints.isEmpty, reconnection.spendPingAfterSearch(at: now) else { return }
            for endpoint in endpoints { effects += ports.tryOtherPorts(node, at: endpoint) }
        }

        private var lostPeers: [Reconnection.LostPeer] {
            let isCutOff = surroundings.isBehindNAT && !reachesBeyondLAN
            let lacksPublicPeer = !peers.all.values.contains(where: isReachedPublicPeer)
            guard isCutOff || lacksPublicPeer else { return [] }
            return peers.all.sorted { $0.key < $1.key }.compactMap { node, peer -> Reconnection.LostPeer? in
                guard peer.published.contact == nil, isPublic(peer) || peer.lastDirect != nil else { return nil }
                let isMetered = surroundings.contact != nil
                let wantsProbe = isCutOff && !peer.works && !isMetered
                let mayHaveStaleFlow = lacksPublicPeer && !carriesPackets(peer) && !endpointsForSparePort(of: node).isEmpty
                let wantsSparePort = mayHaveStaleFlow && (isPublic(peer) || !isMetered)
                guard wantsProbe || wantsSparePort else { return nil }
                return Reconnection.LostPeer(
                    node: node, kind: kind(of: peer), wantsProbe: wantsProbe, wantsSparePort: wantsSparePort)
            }
        }

        private func kind(of peer: PathTableRow) -> Reconnection.LostPeer.Kind {
            if isPublic(peer) { return peer.published.isBehindNAT ? .forwarded : .open }
            return peer.lastDirect.map { isOnLAN(.direct($0), to: peer) } == true ? .neighbour : .distant
        }

        private func endpointsForSparePort(of node: NodeID) -> [Endpoint] {
            peers[node].map { SourcePorts.endpoints(of: $0, findings[node], in: surroundings) } ?? []
        }

        private var ownersOfMovedEndpoints: [Endpoint: NodeID] {
            var owners: [Endpoint: NodeID] = [:]
            for node in ports.moved.isEmpty ? [] : peers.all.keys.sorted() {
                for endpoint in endpointsForSparePort(of: node) where ports.moved[endpoint] != nil {
                    if owners[endpoint] == nil || peers[node]?.worksDirectly == true { owners[endpoint] = node }
                }
            }
            return owners
        }

        private var reachesBeyondLAN: Bool {
            relays.reached.contains { node in peers[node].map { !isOnLAN($0.path, to: $0) } == true }
        }

        private func isPublic(_ peer: PathTableRow) -> Bool {
            !peer.published.isBehindNAT || peer.lastDirect.map(surroundings.seeds.contains) == true
        }

        private func isReachedPublicPeer(_ peer: PathTableRow) -> Bool {
            let mayShareRouter = !surroundings.isBehindNAT && peer.path.endpoint?.address.isPrivate == true
            return isPublic(peer) && carriesPackets(peer) && !isOnLAN(peer.path, to: peer) && !mayShareRouter
        }
    }

    struct Keepalives: Sendable {
        private(set) var nextDeadline: Instant?
        private let ownBeacon: Beacon
        private var senders: [Beacon: NodeID] = [:]

        static let interval = Duration.seconds(14)

        init(runNonce: UInt64) { ownBeacon = Beacon(runNonce: runNonce) }

        mutating func start(at time: Instant) { nextDeadline = nextDeadline ?? time }

        func sender(of beacon: Beacon) -> NodeID? { senders[beacon] }

        mutating func expectBeacon(of record: NodeRecord) {
            senders[Beacon(runNonce: record.version.runNonce)] = record.nodeID
        }

        mutating func forgetBeacon(of node: NodeID) { senders = senders.filter { $0.value != node } }

        mutating func sendRound(
            to peers: PathTable.Rows, _ findings: [NodeID: PathTableRow.Findings], _ surroundings: Surroundings,
            _ now: Instant
        ) -> [PathTable.Effect] {
            nextDeadline = now + Self.interval
            var endpoints: Set<Endpoint> = []
            for (node, peer) in peers.all where Self.isNeeded(for: node, peer, findings[node], surroundings) {
                let isGuess = peer.lastDirect == nil && peer.published.isBehindNAT
                if let endpoint = peer.path.endpoint, !isGuess, surroundings.rank(of: endpoint, to: peer.published) != .lan
                {
                    endpoints.insert(endpoint)
                }
                if peer.isLive, peer.isLost, let reported = findings[node]?.reported.first { endpoints.insert(reported) }
            }
            let contact = surroundings.contact.flatMap { peers[$0]?.path.endpoint }
            let beacon = ownBeacon
            return endpoints.filter(surroundings.mayBePeer).sorted().map { .keepalive($0, $0 == contact ? beacon : nil) }
        }

        private static func isNeeded(
            for node: NodeID, _ peer: PathTableRow, _ findings: PathTableRow.Findings?, _ surroundings: Surroundings
        ) -> Bool {
            if peer.metering == .contact { return node == surroundings.contact }
            guard peer.policy.isKeptUp else { return false }
            return surroundings.isBehindNAT || peer.mayPassFirewall || findings?.wasIntroduced == true
        }
    }

    struct Reconnection: Sendable {
        struct LostPeer {
            enum Kind {
                case open
                case forwarded
                case neighbour
                case distant
            }

            let node: NodeID
            let kind: Kind
            let wantsProbe: Bool
            let wantsSparePort: Bool

            var isPublic: Bool { kind == .open || kind == .forwarded }
        }

        private(set) var nextDeadline: Instant?
        private var outageStart: Instant?
        private var wasCutOff = false
        private var nextSparePing = Instant.zero
        private var pingsAfterSearches = WorkBudget(burst: 3, interval: eagerInterval)

        private static let eagerTime = Duration.seconds(180)
        private static let eagerInterval = Duration.seconds(2)
        private static let slowInterval = Duration.seconds(4)
        private static let roundsPerSparePing = 4
        private static let thriftyPause = Duration.seconds(90)

        static func slowPauseForSeed(after outage: Duration) -> Duration? {
            outage < eagerTime ? nil : .seconds(60)
        }

        mutating func spendPingAfterSearch(at now: Instant) -> Bool { pingsAfterSearches.spend(at: now) }

        mutating func noteLoss(_ now: Instant) {
            let soon = now + Self.eagerInterval
            nextDeadline = min(nextDeadline ?? soon, soon)
        }

        mutating func advance(
            among lost: [LostPeer], isMetered: Bool, _ now: Instant, using random: inout SplitMix64
        ) -> (probes: [NodeID], sparePings: [NodeID]) {
            guard !lost.isEmpty else {
                self = Reconnection()
                return ([], [])
            }
            let isCutOff = lost.contains(where: \.wantsProbe)
            let eagerPause = isMetered ? Self.thriftyPause / 2 : Self.eagerInterval * Self.roundsPerSparePing
            if outageStart == nil || isCutOff && !wasCutOff {
                outageStart = now
                nextSparePing = now + eagerPause / 2
            }
            wasCutOff = isCutOff
            let isLong = now - (outageStart ?? now) >= Self.eagerTime

            var probed = lost.filter(\.wantsProbe)
            if isLong, probed.contains(where: { $0.kind == .open }) { probed.removeAll { $0.kind == .distant } }
            var probes = Self.choose(among: probed, publicOnes: isLong ? 1 : 2, total: 3)
            var sparePings: [NodeID] = []
            if nextSparePing <= now {
                let total = !isLong ? 3 : Int.random(in: 0..<4, using: &random) == 0 ? 2 : 1
                let pinged = lost.filter(\.wantsSparePort)
                sparePings = Self.choose(among: pinged, publicOnes: isLong ? 1 : 2, total: total)
                nextSparePing = now + (isLong ? Self.thriftyPause : eagerPause)
                if isLong, let replaced = probes.firstIndex(where: sparePings.contains) {
                    probes.remove(at: replaced)
                    nextSparePing = now + Self.slowInterval * Self.roundsPerSparePing
                }
            }
            nextDeadline = isCutOff ? now + (isLong ? Self.slowInterval : Self.eagerInterval) : nextSparePing
            return (probes, sparePings)
        }

        private static func choose(among peers: [LostPeer], publicOnes: Int, total: Int) -> [NodeID] {
            let first = peers.filter(\.isPublic).prefix(publicOnes)
            let others = peers.filter { !$0.isPublic }.prefix(total - first.count)
            return first.map(\.node) + others.map(\.node)
        }
    }

    struct Relays: Sendable {
        private let nodeID: NodeID
        private(set) var reached: Set<NodeID> = []

        init(nodeID: NodeID) { self.nodeID = nodeID }

        @discardableResult mutating func add(_ node: NodeID) -> Bool { reached.insert(node).inserted }

        mutating func remove(_ node: NodeID) -> Bool { reached.remove(node) != nil }

        func publicOnes(among peers: PathTable.Rows) -> [NodeID] {
            reached.filter { member in
                guard let published = peers[member]?.published else { return false }
                return published.relaysPackets && !published.isBehindNAT
            }
        }

        func ranked(for node: NodeID, known: [NodeID?], except tried: Set<NodeID>, among peers: PathTable.Rows) -> [NodeID]
        {
            let ranked = reached.compactMap { member -> (order: (Int, UInt64), member: NodeID)? in
                guard member != node, !tried.contains(member), let published = peers[member]?.published,
                    published.contact == nil
                else { return nil }
                let flaws = [!known.contains(member), published.isBehindNAT, !published.relaysPackets]
                return ((flaws.reduce(0) { 2 * $0 + ($1 ? 1 : 0) }, spread(member, for: node)), member)
            }
            return ranked.sorted { $0.order < $1.order }.map(\.member)
        }

        func sorted(_ members: [NodeID], for node: NodeID) -> [NodeID] {
            members.sorted { spread($0, for: node) < spread($1, for: node) }
        }

        func memberWithPorts(for node: NodeID, among peers: PathTable.Rows) -> NodeID? {
            let members = peers.all.filter { $0.key != node && $0.value.isLive && $0.value.published.hasRelayPorts }
            return sorted(Array(members.keys), for: node).first
        }

        private func spread(_ relay: NodeID, for node: NodeID) -> UInt64 {
            let bits = nodeID.bits ^ node.bits ^ relay.bits
            var mixed = SplitMix64(seed: UInt64(truncatingIfNeeded: bits) ^ UInt64(truncatingIfNeeded: bits >> 64))
            return mixed.next()
        }
    }

    struct RestOffers: Sendable {
        private var offers: [NodeID: (count: Int, sentAt: Instant)] = [:]
        private var wokenAt: [NodeID: Instant] = [:]

        private static let maxMappings = 12
        static let minRelays = 2
        private static let pauses = Backoff(first: .seconds(10), limit: .seconds(3_600))
        private static let wakingPause = Duration.seconds(180)
        private static let offersAtOnce = 16
        private static let crossingTime = RoundTrip.limit * 2

        static func places(_ relays: Relays, _ peers: PathTable.Rows, _ surroundings: Surroundings) -> [NodeID] {
            guard surroundings.isBehindNAT, surroundings.contact == nil,
                peers.all.values.count(where: \.published.isBehindNAT) >= maxMappings
            else { return [] }
            let places = relays.publicOnes(among: peers)
            return places.count >= minRelays ? places : []
        }

        static func mayRest(_ node: NodeID, _ peers: PathTable.Rows, _ surroundings: Surroundings) -> Bool {
            guard let peer = peers[node], peer.activity == .quiet, peer.works, peer.published.isBehindNAT,
                peer.metering == .off, peer.avoided.isEmpty
            else { return false }
            if let last = peer.lastDirect, surroundings.rank(of: last, to: peer.published) <= .privateNetwork {
                return false
            }
            return !peers.all.values.contains { $0.path.relay == node || $0.detour == node }
        }

        func due(among peers: PathTable.Rows, _ surroundings: Surroundings, at now: Instant) -> [NodeID] {
            let due = peers.all.filter { node, peer in
                guard peer.use == .quiet, wokenAt[node].map({ now - $0 >= Self.wakingPause }) ?? true else { return false }
                guard let last = offers[node] else { return true }
                return now - last.sentAt >= Self.pauses.delay(after: last.count - 1)
            }
            return Array(due.keys.sorted().filter { Self.mayRest($0, peers, surroundings) }.prefix(Self.offersAtOnce))
        }

        func owesOffer(to node: NodeID, at now: Instant) -> Bool {
            guard let last = offers[node] else { return true }
            return now - last.sentAt >= Self.crossingTime
        }

        mutating func countOffer(to node: NodeID, at now: Instant) -> Int {
            let earlier = offers[node]?.count ?? 0
            offers[node] = (count: earlier + 1, sentAt: now)
            return earlier
        }

        mutating func noteWaking(of node: NodeID, at now: Instant) {
            offers[node] = nil
            wokenAt[node] = now
        }

        mutating func remove(_ node: NodeID) {
            offers[node] = nil
            wokenAt[node] = nil
        }
    }

    struct SentPings: Sendable {
        struct Ping {
            let path: Path
            let sentAt: Instant
        }

        private struct Key: Hashable {
            let node: NodeID
            let sequence: UInt32
        }

        private var recent: [Key: Ping] = [:]
        private var earlier: [Key: Ping] = [:]
        private var recentSince = Instant.zero

        static let lifetime = RoundTrip.limit * 2 + .seconds(2)
        private static let maxRecent = 8_192

        mutating func add(_ sequence: UInt32, to node: NodeID, on path: Path, _ now: Instant) {
            if now - recentSince >= Self.lifetime || recent.count >= Self.maxRecent {
                earlier = recent
                recent = [:]
                recentSince = now
            }
            recent[Key(node: node, sequence: sequence)] = Ping(path: path, sentAt: now)
        }

        mutating func remove(_ sequence: UInt32, answeredBy node: NodeID, _ now: Instant) -> Ping? {
            let key = Key(node: node, sequence: sequence)
            let ping = recent.removeValue(forKey: key) ?? earlier.removeValue(forKey: key)
            return ping.flatMap { now - $0.sentAt <= Self.lifetime ? $0 : nil }
        }
    }

    struct SourcePorts: Sendable {
        private struct Trial: Expiring {
            let node: NodeID
            var pingsLeft: Int
            var deadline: Instant
            var missingAnswers: Int?

            mutating func delay(by span: Duration) { deadline = deadline + span }
        }

        private struct Move {
            let endpoint: Endpoint
            var madeAt: Instant?
            var failures: Int
            var heldDownUntil = Instant.zero
        }

        private(set) var moved: [Endpoint: UInt16]
        private var trials: [Endpoint: Trial] = [:]
        private var lastMoves: [NodeID: Move] = [:]
        private var nextReturn: Instant?
        private var returnPause = returnPauses.first

        private static let fromPortInUse = UInt32.max
        private static let fromUsualPort = UInt32.max - 1
        private static let fromSparePort = UInt32.max - 2

        private static let answersToMove = 4
        private static let maxComparisons = 8
        private static let pingsAfterMove = 4
        private static let pingPause = Duration.seconds(1)
        private static let answerTime = Duration.seconds(5)
        private static let returnPauses = Backoff(first: .seconds(200), limit: .seconds(3_600))
        private static let minFlowLifetime = Duration.seconds(120)
        private static let holdDowns = Backoff(first: .seconds(300), limit: .seconds(4 * 3_600), factor: 3)

        init(moved: [Endpoint: UInt16]) { self.moved = moved }

        var nextDeadline: Instant? { [trials.earliestDeadline, nextReturn].lazy.compactMap(\.self).min() }

        mutating func start(_ now: Instant) { if !moved.isEmpty, nextReturn == nil { nextReturn = now + returnPause } }

        mutating func remove(_ node: NodeID) { lastMoves[node] = nil }

        static func endpoints(
            of peer: PathTableRow, _ findings: PathTableRow.Findings?, in surroundings: Surroundings
        ) -> [Endpoint] {
            let reported = findings?.reported ?? []
            let seed = peer.lastDirect == nil ? reported.first(where: surroundings.seeds.contains) : nil
            guard let last = peer.directEndpoint(in: surroundings) ?? seed, surroundings.mayPassNAT(to: last) else {
                return []
            }
            let forwarded = peer.published.isBehindNAT ? surroundings.seeds.sorted() : peer.published.endpoints
            let known = forwarded.contains(last) ? last : forwarded.first { $0.address == last.address } ?? last
            guard let current = reported.first(where: surroundings.mayPassNAT), current != known, !peer.worksDirectly else {
                return [known]
            }
            return [known, current]
        }

        mutating func noteFailedSearch(for node: NodeID, relaysSuffice: Bool, _ now: Instant) {
            guard relaysSuffice else {
                lastMoves[node]?.heldDownUntil = .zero
                return
            }
            guard let move = lastMoves[node], let madeAt = move.madeAt else { return }
            if trials[move.endpoint] != nil {
                lastMoves[node]?.heldDownUntil = now + Self.answerTime
            } else if now - madeAt <= Self.minFlowLifetime {
                lastMoves[node] = Move(
                    endpoint: move.endpoint, madeAt: nil, failures: move.failures + 1,
                    heldDownUntil: now + Self.holdDowns.delay(after: move.failures))
            } else {
                lastMoves[node] = nil
            }
        }

        func isHeldDown(_ node: NodeID, at endpoint: Endpoint, _ now: Instant) -> Bool {
            guard let move = lastMoves[node] else { return false }
            return move.endpoint.address == endpoint.address && now < move.heldDownUntil
        }

        func heldDownPeers(at now: Instant) -> [NodeID] { lastMoves.filter { now < $0.value.heldDownUntil }.map(\.key) }

        func tryOtherPorts(_ node: NodeID, at endpoint: Endpoint) -> [PathTable.Effect] {
            [Self.pingFromSparePort(node, at: endpoint)] + pingFromUsualPort(node, at: endpoint)
        }

        mutating func noteAnswer(
            atSparePort port: UInt16, by node: NodeID, from endpoint: Endpoint, _ now: Instant
        ) -> [PathTable.Effect] {
            guard let trial = trials[endpoint] else {
                trials[endpoint] = Trial(
                    node: node, pingsLeft: Self.maxComparisons, deadline: now, missingAnswers: Self.answersToMove)
                return []
            }
            guard let missing = trial.missingAnswers else { return [] }
            trials[endpoint]?.missingAnswers = missing - 1
            return missing == 1 ? move(node, at: endpoint, to: port, now) : []
        }

        mutating func noteAcknowledgement(
            _ sequence: UInt32, by node: NodeID, from endpoint: Endpoint, _ now: Instant
        ) -> [PathTable.Effect] {
            if sequence == Self.fromUsualPort, moved[endpoint] != nil { return move(node, at: endpoint, to: nil, now) }
            if sequence == Self.fromPortInUse, trials[endpoint]?.missingAnswers != nil {
                trials[endpoint] = Trial(node: node, pingsLeft: 0, deadline: now + Self.answerTime)
            }
            return []
        }

        mutating func advance(_ now: Instant, peer: (Endpoint) -> NodeID?) -> [PathTable.Effect] {
            var effects: [PathTable.Effect] = []
            for (endpoint, trial) in trials.due(now) {
                guard trial.pingsLeft > 0 else {
                    trials[endpoint] = nil
                    continue
                }
                trials[endpoint]?.pingsLeft -= 1
                trials[endpoint]?.deadline = now + (trial.pingsLeft > 1 ? Self.pingPause : Self.answerTime)
                effects.append(.ping(trial.node, sequence: Self.fromPortInUse, to: Destination(endpoint)))
                if trial.missingAnswers != nil || trial.pingsLeft == Self.pingsAfterMove {
                    effects.append(Self.pingFromSparePort(trial.node, at: endpoint))
                }
            }
            guard let due = nextReturn, due <= now else { return effects }
            for endpoint in moved.keys.sorted() {
                if let node = peer(endpoint) {
                    if !isHeldDown(node, at: endpoint, now) { effects += pingFromUsualPort(node, at: endpoint) }
                } else {
                    moved[endpoint] = nil
                    effects.append(.portMoved(endpoint, to: nil))
                }
            }
            returnPause = Self.returnPauses.next(after: returnPause)
            nextReturn = moved.isEmpty ? nil : now + returnPause
            return effects
        }

        private mutating func move(
            _ node: NodeID, at endpoint: Endpoint, to port: UInt16?, _ now: Instant
        ) -> [PathTable.Effect] {
            moved[endpoint] = port
            let failures = lastMoves[node]?.failures ?? 0
            lastMoves[node] = Move(endpoint: endpoint, madeAt: now, failures: failures)
            trials[endpoint] = Trial(node: node, pingsLeft: Self.pingsAfterMove, deadline: now + Self.pingPause / 2)
            returnPause = Self.returnPauses.first
            nextReturn = moved.isEmpty ? nil : now + returnPause
            return [.portMoved(endpoint, to: port)]
        }

        private static func pingFromSparePort(_ node: NodeID, at endpoint: Endpoint) -> PathTable.Effect {
            .pingFromPort(nil, node, sequence: fromSparePort, to: endpoint)
        }

        private func pingFromUsualPort(_ node: NodeID, at endpoint: Endpoint) -> [PathTable.Effect] {
            moved[endpoint].map { [.pingFromPort($0, node, sequence: Self.fromUsualPort, to: endpoint)] } ?? []
        }
    }

    struct Revalidation: Sendable, Expiring {
        var pingsLeft: Int
        var deadline: Instant
        var isAwake = false
        var pingedAt: Instant?
        var rival: Path?

        static let pings = 4
        static let interval = Duration.milliseconds(200)
        static let timeout = Duration.milliseconds(600)

        mutating func delay(by span: Duration) {
            deadline = deadline + span
            pingedAt = pingedAt.map { $0 + span }
        }

        func isFailing(_ roundTrip: RoundTrip, _ now: Instant) -> Bool {
            guard pingsLeft <= Self.pings - 2, let pingedAt else { return false }
            return now - pingedAt >= (roundTrip.smoothed ?? roundTrip.timeout) + Self.interval / 2
        }
    }

    struct HolePunchSchedule: Sendable, Expiring {
        var deadline: Instant
        private(set) var round = 0
        private var began: Instant?
        private var pause = firstPause
        var triedRelays: Set<NodeID> = []
        var isIntroduced = false

        private static let waits: [Duration] = [100, 200, 400, 800, 1_000].map { .milliseconds($0) }
        private static let firstPause = Duration.seconds(1)
        private static let minJoinPause = Duration.seconds(4)

        init(at now: Instant) { deadline = now }

        static var maxRounds: Int { waits.count }

        mutating func finishRound(_ roundTrip: RoundTrip, _ now: Instant) {
            if round == 0 { began = now }
            let isLast = round == Self.maxRounds - 1
            deadline = now + max(Self.waits[min(round, Self.maxRounds - 1)], isLast ? roundTrip.timeout : roundTrip.smoothed ?? .zero)
            round += 1
        }

        mutating func finish(longestPause: Duration, _ now: Instant, using random: inout SplitMix64) {
            pause = min(pause, longestPause)
            deadline = now + pause * Double.random(in: 0.75..<1, using: &random)
            round = 0
            isIntroduced = false
            pause = Backoff(first: Self.firstPause, limit: longestPause * 2).next(after: pause)
        }

        mutating func restart(_ now: Instant) {
            deadline = max(now, began.map { $0 + Self.waits[0] } ?? now)
            round = 0
            isIntroduced = false
            pause = Self.firstPause
            triedRelays = []
        }

        mutating func join(_ roundTrip: RoundTrip, _ now: Instant) {
            let joinPause = max(Self.minJoinPause, (roundTrip.smoothed ?? .zero) * 2 * Self.maxRounds)
            if round == 0, began.map({ now - $0 >= joinPause }) ?? true { deadline = now }
        }

        mutating func delay(by span: Duration) { if round > 0 { deadline = deadline + span } }
    }

    struct Challenges: Sendable {
        enum Question: Hashable {
            case probe(Destination, offersRest: Bool = false)
            case challenge(Endpoint)
            case ping(Endpoint)
            case endpoint(of: NodeID, relayed: Bool)
        }

        private struct Open {
            let asked: NodeID
            let question: Question
            let sentAt: Instant
        }

        private var recent: [UInt64: Open] = [:]
        private var earlier: [UInt64: Open] = [:]
        private var recentSince = Instant.zero
        private var signatures = WorkBudget(burst: maxSignatures, interval: .seconds(2) / maxSignatures)

        private static let generation = SentPings.lifetime
        static let maxQuestions = 16_384
        static let maxSignatures = 1_024

        mutating func open(
            _ question: Question, to peer: NodeID, _ now: Instant, using random: inout SplitMix64
        ) -> UInt64? {
            age(now)
            guard recent.count < Self.maxQuestions else { return nil }
            var number = random.next()
            if case .ping = question { number >>= 32 }
            recent[number] = Open(asked: peer, question: question, sentAt: now)
            return number
        }

        mutating func close(_ number: UInt64, by peer: NodeID, _ now: Instant) -> (question: Question, sentAt: Instant)? {
            age(now)
            guard let open = recent[number] ?? earlier[number], open.asked == peer else { return nil }
            recent[number] = nil
            earlier[number] = nil
            return now - open.sentAt <= Self.generation ? (open.question, open.sentAt) : nil
        }

        mutating func spendSignature(_ now: Instant) -> Bool { signatures.spend(at: now) }

        mutating func noteDelay(_ delay: Duration, at now: Instant) { signatures.noteDelay(delay, at: now) }

        private mutating func age(_ now: Instant) {
            guard now - recentSince >= Self.generation else { return }
            earlier = now - recentSince < Self.generation * 2 ? recent : [:]
            recent = [:]
            recentSince = now
        }
    }
}

extension Shadow.PathTable {
    func compare(with table: PathTable, _ effects: [Effect], expected: [Effect], random other: SplitMix64, _ now: Instant) {
        func require<Value: Equatable>(_ what: StaticString, _ value: Value, _ expected: Value) {
            if value != expected { fatalError("the shadow differs in \(what) at \(now): \(value) instead of \(expected)") }
        }
        require("the effects", effects, expected)
        require("the next deadline", table.nextDeadline, nextDeadline)
        require("the moved ports", table.movedPorts, movedPorts)
        var (own, other) = (random, other)
        require("the random numbers", other.next(), own.next())
        let view = table.peers
        require("the minor changes", view.minorChanges, minorChanges)
        require("the observed endpoints", view.observedEndpoints, observedEndpoints)
        for node in peers.all.keys {
            require("a status", view.status(of: node, at: now), status(of: node, at: now))
            require("a destination", view.destination(of: node), destination(of: node))
            require("a round trip", view.roundTrip(to: node), roundTrip(to: node))
        }
    }
}

extension PathTableRow {
    fileprivate func timeout(isAwake: Bool) -> Duration {
        max(Shadow.Revalidation.timeout, roundTrip.timeout, isAwake ? .zero : policy.wakeUpTime)
    }
}
