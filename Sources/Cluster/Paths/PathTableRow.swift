package import Addressing
package import LeaseLedger

/// A peer's row in the `PathTable`: its candidates, the path in use, and the evidence for that path.
package struct PathTableRow: Sendable {
    /// The fields of the peer's record that matter for paths.
    struct Published: Equatable, Sendable {
        let publicKey: [UInt8]
        let endpoints: [Endpoint]
        let isBehindNAT: Bool
        let relaysPackets: Bool
        let offersWireGuard: Bool
        let pausesPaths: Bool
        let contact: NodeID?

        init(_ record: NodeRecord) {
            publicKey = record.publicKey
            let maxCount = NodeRecord.maxEndpoints
            endpoints = record.endpoints.count <= maxCount ? record.endpoints : Array(record.endpoints.prefix(maxCount))
            isBehindNAT = record.isBehindNAT
            relaysPackets = record.relaysPackets
            offersWireGuard = record.wireGuard != nil
            pausesPaths = record.pausesPaths
            contact = record.contact
        }

        /// Whether the peer is probably on another site. An unmetered peer with a private address and no NAT probably
        /// is not.
        var isRemote: Bool { isBehindNAT || contact != nil || endpoints.first?.address.isPrivate != true }
    }

    /// The facts about a peer that searches and probes have found. Most peers never need a search.
    struct Findings: Sendable {
        /// The endpoints at which other members see the peer.
        var reported: [Endpoint] = []
        /// The path on which the peer's latest datagram came, if that is not the path in use.
        var source: Path?
        /// When this node last acted on a datagram that came on another path.
        var sourceTested: Instant?
        var seenAs: Endpoint?
        /// Whether the pair has needed a third member. A stateful firewall may be between them, even without NAT.
        var wasIntroduced = false
        /// Whether the last search has ended with a path through another member.
        var isOnlyRelayed = false
    }

    /// The effect of a metered uplink on the path.
    enum Metering: Equatable {
        /// Neither node has a contact, or one of them cannot let the path be idle.
        case off
        /// The path stays on the two nodes' LAN, although one of them is metered.
        case near
        /// The path joins a metered node and its contact. Gossip keeps it open; the containers' tunnel may be idle.
        case contact
        /// The path is on demand. While no container uses it, it leads through this contact and costs nothing.
        case onDemand(through: NodeID)
    }

    var published: Published
    var metering = Metering.off
    var activity = PathActivity.ordinary
    /// Whether the two nodes have agreed to let their quiet path rest on its relay.
    var isResting = false
    var path: Path
    var evidence = PathStatus.Evidence.untested
    var lastDirect: Endpoint?
    var isLive: Bool
    /// The estimated round-trip time of the path in use.
    var roundTrip = RoundTrip()
    /// Whether the peer's record has withdrawn the address in use, and no other is proven yet.
    var hasMoved = false
    /// The paths that do not carry the containers' packets.
    var avoided: [Path] = []
    /// The relay for the containers' packets: a member through which the peer has answered since a path was `avoided`.
    /// Gossip keeps its own path, because other pairs may need that as a leg of their relay.
    var detour: NodeID?

    static let maxCandidates = 8

    /// - Parameter stored: the endpoint that an earlier instance has proven.
    package init(_ record: NodeRecord, stored: Endpoint? = nil, isLive: Bool = false) {
        published = Published(record)
        path = .direct(stored ?? record.endpoint)
        lastDirect = stored
        self.isLive = isLive
        roundTrip.isRemote = published.isRemote
    }

    var use: PathUse {
        let isOnDemand = metering == .contact ? published.pausesPaths : onDemandContact != nil
        return PathUse(activity, isOnDemand: isOnDemand, isResting: isResting)
    }

    /// The policy for gossip. The path between a metered node and its contact is active, whatever containers do.
    var policy: PathPolicy { metering == .contact ? PathUse.active.policy : use.policy }

    var works: Bool { if case .proven = evidence { true } else { false } }
    /// The contact through which the path leads while it is idle.
    var onDemandContact: NodeID? { if case .onDemand(let contact) = metering { contact } else { nil } }
    var worksDirectly: Bool { works && path.endpoint != nil }
    var lacksDetour: Bool { detour == nil && avoids(path) }
    /// Whether the containers' packets have no path until a relay is found.
    var needsRelay: Bool { !works || lacksDetour }
    var isLost: Bool { evidence == .lost || evidence == .failed }
    /// Whether the last direct endpoint is a public IPv6 address. A stateful firewall may lie on such a path, and no
    /// translated address reveals it.
    var mayPassFirewall: Bool { lastDirect?.address.v6?.isPrivate == false }

    /// Whether `path` is among the `avoided` paths. Ports are ignored, because a NAT router may choose another each
    /// time.
    func avoids(_ path: Path) -> Bool {
        avoided.contains { $0.relay == path.relay && $0.endpoint?.address == path.endpoint?.address }
    }

    /// Whether the peer sends from this address according to its record, or has proven that it does.
    func isKnown(at source: Endpoint) -> Bool {
        source == lastDirect || published.endpoints.contains { $0.address == source.address }
    }

    /// Whether this node sends nothing to the endpoint, because it seems to be in a remote LAN and the peer has not
    /// been heard there.
    func skips(_ endpoint: Endpoint, _ findings: Findings?, in surroundings: Surroundings) -> Bool {
        guard endpoint != lastDirect, endpoint != findings?.source?.endpoint else { return false }
        // Tries the endpoint after all if the peer is running, but its own probes do not arrive directly. A firewall
        // may admit only answers from the peer's network.
        if findings?.isOnlyRelayed == true, works, path.relay != nil { return false }
        return surroundings.isInRemoteLAN(endpoint, of: published)
    }

    /// The endpoint outside this node's LAN at which the peer can be reached without an introduction. Nil if none is
    /// known.
    func directEndpoint(in surroundings: Surroundings) -> Endpoint? {
        let open = published.isBehindNAT ? [] : published.endpoints
        guard let endpoint = lastDirect ?? open.first(where: surroundings.mayBePeer) else { return nil }
        return surroundings.rank(of: endpoint, to: published) == .lan ? nil : endpoint
    }

    /// The endpoints at which the peer may be reached directly.
    func candidates(_ findings: Findings?, in surroundings: Surroundings) -> [Endpoint] {
        let others = [lastDirect, findings?.source?.endpoint].compactMap(\.self) + (findings?.reported ?? [])
        var candidates: [Endpoint] = []
        for endpoint in published.endpoints + others
        where candidates.count < Self.maxCandidates && !candidates.contains(endpoint) {
            guard surroundings.mayBePeer(endpoint), !skips(endpoint, findings, in: surroundings) else { continue }
            candidates.append(endpoint)
        }
        return candidates
    }
}
