/// The containers' activity on a peer's path, as far as feltd has seen.
package enum PathActivity: Hashable, Sendable {
    /// The path is not woken, quiet or unanswered.
    case ordinary
    /// A packet has woken the path while it was idle, and packets have arrived ever since.
    case woken
    /// The path passes NAT and works. No container uses it, and for minutes nothing about it has changed.
    case quiet
    /// The peer is down, and for minutes nothing has arrived through its tunnel either.
    case unanswered
}

/// How a peer's path is used.
package enum PathUse: Hashable, Sendable {
    /// The path is kept up and tested all the time.
    case steady
    /// The path passes NAT, and no container uses it.
    case quiet
    /// The path is quiet, and both nodes have agreed on a relay, so that their routers need no mapping for the pair.
    case resting
    /// The path crosses a metered uplink, and containers use it.
    case active
    /// The path crosses a metered uplink, and no container uses it. It leads through the metered node's contact.
    case idle
    /// Neither the peer's feltd nor its tunnel answers.
    case dead

    /// - Parameter isOnDemand: whether the path crosses a metered uplink, and both nodes can let it be idle.
    package init(_ activity: PathActivity, isOnDemand: Bool, isResting: Bool = false) {
        if isOnDemand {
            self = activity == .woken ? .active : .idle
        } else if activity == .quiet {
            self = isResting ? .resting : .quiet
        } else {
            self = activity == .unanswered ? .dead : .steady
        }
    }

    /// The timers and permissions for a path with this use. Each case lists what differs from the case that it starts
    /// from.
    package var policy: PathPolicy {
        var policy = PathPolicy()
        switch self {
        case .steady: break
        case .quiet:
            policy.isLeftToGuardians = true
            policy.proofExpires = false
            policy.probesRivals = false
            policy.searchPause = (working: .seconds(900), lost: .seconds(900))
            // Including the time that the test takes, a fault shows within a quarter of an hour.
            policy.testInterval = .seconds(860)
            policy.testJitter = 0.95...1
            policy.isTestedByOneEnd = true
            policy.lostHandshakes = 4
            policy.measuresLoss = false
            policy.measurementFactor = 8
        case .resting:
            policy = PathUse.quiet.policy
            policy.permittedPaths = .relayed
        case .active:
            policy.isOnDemand = true
            policy.permittedPaths = .directOrContact
            policy.proofExpires = false
            policy.wakeUpTime = .seconds(3)
            policy.searchPause.working = .seconds(3_600)
            // The interval exceeds the silence after which the path becomes idle. Otherwise the probes would keep it
            // active.
            policy.testInterval = .seconds(600)
            policy.maxTestRetries = 2
            // For the same reason. `TrafficWatch` makes an exception while data arrive anyway.
            policy.isProbedForOthers = false
            policy.maxRelayBackoff = .seconds(60)
            policy.measurementLifetime = .seconds(6 * 3_600)
        case .idle:
            policy = PathUse.active.policy
            policy.isKeptUp = false
            policy.permittedPaths = .lan
        case .dead:
            // Each keepalive starts a series of about 20 handshakes. A peer that returns makes contact by itself.
            policy.tunnelKeepalive = 1_800
        }
        return policy
    }
}

/// How much a node does for a peer's path. The defaults are those of a steady path.
package struct PathPolicy: Sendable {
    package enum PermittedPaths: Sendable {
        case any
        case relayed
        /// The only relay is the contact of the metered end.
        case directOrContact
        case lan
    }

    /// Whether the path begins without a session each time that it wakes, and any test keeps it from becoming idle.
    /// Such a path is not tested after every change, and an operator's test needs a permit.
    package var isOnDemand = false

    // MARK: Pings and keepalives

    /// Whether the path gets keepalives, checks and searches beyond the LAN.
    package var isKeptUp = true
    /// Seconds between WireGuard's keepalives, where it sends any. Nil for the usual interval.
    package var tunnelKeepalive: UInt16?
    /// Whether the failure detector skips the peer's turn, and relies on its guardians.
    package var isLeftToGuardians = false
    /// Whether a proof ends unless the failure detector's pings renew it.
    package var proofExpires = true
    /// The shortest wait for an answer if no packet has just passed. A modem needs a second or two to wake up.
    package var wakeUpTime = Duration.zero

    // MARK: Searches

    /// The paths that are probed, and that a proof may choose.
    package var permittedPaths = PermittedPaths.any
    /// Whether a check also probes another path on which a datagram from the peer arrived. On a quiet path that
    /// datagram may be an offer to let the path rest, and a probe would end the rest at once.
    package var probesRivals = true
    /// The longest pause between two searches, while the path in use works and while it does not. It grows in a large
    /// cluster.
    package var searchPause = (working: Duration.seconds(60), lost: Duration.seconds(60))

    // MARK: Tests

    /// The time between two tests of a working path. Nil if it follows from the number of peers.
    package var testInterval: Duration?
    /// The range of the random factor of that interval.
    package var testJitter = 0.8...1.0
    /// Whether the peer's test postpones this node's own test.
    package var isTestedByOneEnd = false
    /// Whether the peer is probed while another path's test fails, to show that this end of the tunnel works.
    package var isProbedForOthers = true
    /// How many lost handshakes a test tolerates.
    package var lostHandshakes = 1
    /// How often a test without an answer is repeated before it waits for a whole interval. Nil if there is no limit.
    package var maxTestRetries: Int?
    /// The backoff beyond which failed relays are no longer retried. Nil if there is no limit.
    package var maxRelayBackoff: Duration?

    // MARK: Measurements

    /// Whether a missed probe, or having avoided the path earlier, starts a measurement of packet loss.
    package var measuresLoss = true
    /// The factor by which the pause between two MTU measurements is longer than usual.
    package var measurementFactor = 1
    /// How long a measured MTU holds, also across idle times. Nil if each change of the path ends it.
    package var measurementLifetime: Duration?
}
