internal import Addressing
internal import DataPath
internal import Dataplane
internal import LeaseLedger

/// Tracks which peers are on this machine's link. Cleartext is exchanged only with these peers.
///
/// Different LANs use the same private addresses, so an address proves nothing. A peer is proven while the kernel
/// resolves its IP address to its hardware address: either the address in its record, or the address at which it has
/// answered gossip. The latter covers repeaters and clouds that show another hardware address.
/// The proof does not need the peer's feltd. It ends when the link loses its carrier, and when the address stops
/// answering or belongs to another machine.
struct LinkProofs: Sendable {
    /// A peer whose address lies in this machine's private LAN.
    struct Candidate: Hashable, Sendable {
        var endpoint: Endpoint
        /// The hardware address in its record.
        var published: MACAddress?
        var subnet: IPv4Block?
        /// Whether gossip's path to it ends at this address, and is not lost.
        var isGossipEndpoint = false
        /// Whether gossip has proven a path to another address.
        var isElsewhere = false
    }

    enum Effect: Equatable {
        /// Send the peer anything, so that the kernel resolves its address.
        case solicit(NodeID, Endpoint)
        /// Have gossip prove its path again.
        case check(NodeID)
        /// Have the kernel ask at once whether these addresses still answer.
        case confirm(Set<AnyIPAddress>)
        case learned
    }

    private struct Sighting: Equatable {
        let address: MACAddress
        let since: Instant
    }

    /// The attempts to prove one candidate.
    private struct Attempt {
        let candidate: Candidate
        let sighting: Sighting?
        var count = 0
        var due: Instant
    }

    private(set) var nextDeadline: Instant?
    /// The candidates that the last `review` was given.
    private(set) var candidates: [NodeID: Candidate] = [:]
    /// The candidates' addresses.
    private(set) var watched: Set<AnyIPAddress> = []
    /// A counter that grows whenever a proof may have begun or ended.
    private(set) var revision: UInt64 = 0

    private var learned: [NodeID: MACAddress]
    /// The candidates that were proven at the last `takeChangedProofs`.
    private var proven: Set<NodeID> = []
    /// The subnets to which an earlier instance has left an unencrypted route.
    private var inherited: Set<IPv4Block>
    private var interfaceIndex: Int32?
    private var sightings: [AnyIPAddress: Sighting] = [:]
    /// The sighting that stands for every neighbour on a link without hardware addresses.
    private var wholeLink: Sighting?
    /// The ports with a carrier, if the link is a bridge.
    private var ports: Set<Int32> = []
    private var attempts: [NodeID: Attempt] = [:]
    private var budget = WorkBudget(burst: 64, interval: .milliseconds(10))

    private static let noAddress = MACAddress(locallyAdministered: 0)
    private static let backoff = Backoff(first: .milliseconds(20), limit: .seconds(30), factor: 4)

    init(stored: [NodeID: MACAddress], inherited: Set<IPv4Block>) {
        learned = stored
        self.inherited = inherited
    }

    /// The learned hardware addresses, which the peers' records do not give.
    var addressesToStore: [NodeID: MACAddress] { learned.filter { $0.value != Self.noAddress } }

    func isProven(_ node: NodeID, _ candidate: Candidate, on underlay: Underlay) -> Bool {
        guard underlay.interfaceIndex == interfaceIndex, let seen = sighting(of: candidate)?.address else {
            return false
        }
        return seen == candidate.published || seen == learned[node]
    }

    /// Returns the candidates whose proof has begun or ended since the last call.
    mutating func takeChangedProofs(on underlay: Underlay) -> PeerScope {
        let previous = proven
        proven = Set(candidates.compactMap { isProven($0.key, $0.value, on: underlay) ? $0.key : nil })
        return PeerScope(proven.symmetricDifference(previous))
    }

    private func sighting(of candidate: Candidate) -> Sighting? { wholeLink ?? sightings[candidate.endpoint.address] }

    mutating func remove(_ node: NodeID) { learned[node] = nil }

    /// - Parameter change: a change on the underlay's interface.
    /// - Returns: whether a proof may have begun or ended.
    mutating func note(_ change: LinkChange, at now: Instant) -> Bool {
        var mayDiffer = change.interfaceIndex != interfaceIndex
        if mayDiffer, interfaceIndex != nil { forgetLink() }
        interfaceIndex = change.interfaceIndex
        switch change {
        case .table(nil, _):
            mayDiffer = mayDiffer || wholeLink == nil
            wholeLink = wholeLink ?? Sighting(address: Self.noAddress, since: now)
        case .table(let table?, _):
            // The current ports arrive as separate changes after the table.
            ports = []
            sightings = sightings.filter { watched.contains($0.key) || table[$0.key] != nil }
            for (address, hardware) in table where see(address, at: hardware, now) { mayDiffer = true }
        case .neighbour(let address, let hardware, _): if see(address, at: hardware, now) { mayDiffer = true }
        // A peer that has been quiet keeps its proof.
        case .expired(let address, _): if !watched.contains(address) { sightings[address] = nil }
        case .port(let port, hasCarrier: true, _): ports.insert(port)
        case .port(let port, hasCarrier: false, _):
            guard ports.remove(port) != nil else { break }
            mayDiffer = true
            forgetLink()
        case .carrierLost:
            mayDiffer = mayDiffer || wholeLink != nil || !sightings.isEmpty
            forgetLink()
        }
        if mayDiffer { revision += 1 }
        return mayDiffer
    }

    /// - Returns: whether a candidate's hardware address has changed.
    private mutating func see(_ address: AnyIPAddress, at hardware: MACAddress?, _ now: Instant) -> Bool {
        guard sightings[address]?.address != hardware else { return false }
        sightings[address] = hardware.map { Sighting(address: $0, since: now) }
        return watched.contains(address)
    }

    private mutating func forgetLink() {
        sightings = [:]
        wholeLink = nil
        inherited = []
        learned = addressesToStore
    }

    /// Learns from gossip's answers, and looks for the candidates that are not proven.
    /// - Parameter answeredAt: when a peer last answered on gossip's path.
    mutating func review(
        _ candidates: [NodeID: Candidate], on underlay: Underlay, answeredAt: (NodeID) -> Instant?, at now: Instant
    ) -> [Effect] {
        var (effects, previous) = ([Effect](), attempts)
        let addresses = Set(candidates.values.map(\.endpoint.address))
        // A bridge keeps its neighbours' entries if its cable is moved while feltd is stopped.
        let doubtful = addresses.subtracting(watched).intersection(sightings.keys)
        if !ports.isEmpty, !doubtful.isEmpty { effects.append(.confirm(doubtful)) }
        self.candidates = candidates
        watched = addresses
        attempts = [:]
        for (node, candidate) in candidates.sorted(by: { $0.key < $1.key }) {
            let wasTrusted = candidate.subnet.flatMap { inherited.remove($0) } != nil
            guard !isProven(node, candidate, on: underlay) else { continue }
            let seen = sighting(of: candidate)
            // An answer from before the sighting may have come from another machine.
            let hasAnswered = candidate.isGossipEndpoint && seen.map { answeredAt(node) ?? .zero > $0.since } == true
            let isUpgrade = wasTrusted && learned[node] == nil && (candidate.published == nil || wholeLink != nil)
            if let seen, hasAnswered || isUpgrade {
                learned[node] = seen.address
                revision += 1
                effects.append(.learned)
            } else if candidate.isGossipEndpoint || seen == nil && !candidate.isElsewhere {
                var attempt = Attempt(candidate: candidate, sighting: seen, due: now)
                if let last = previous.removeValue(forKey: node), last.candidate == candidate, last.sighting == seen {
                    attempt = last
                }
                if attempt.due <= now, budget.spend(at: now) {
                    effects.append(seen == nil ? .solicit(node, candidate.endpoint) : .check(node))
                    attempt.due = now + Self.backoff.delay(after: attempt.count)
                    attempt.count += 1
                }
                attempts[node] = attempt
            }
        }
        nextDeadline = attempts.values.lazy.map(\.due).min().map { max($0, budget.nextStep) }
        return effects
    }
}
