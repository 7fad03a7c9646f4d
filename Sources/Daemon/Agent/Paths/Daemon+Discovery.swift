internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Gossip
internal import LeaseLedger
internal import Logging
internal import POSIX

/// --discover: nodes with the same key find each other on the local network without a seed. Each node multicasts a
/// sealed announcement (administratively scoped, RFC 2365 §6.1; TTL 1) on the underlay's interface: often while it is
/// alone, rarely afterwards, so that two clusters with the same key on one network also meet. A node that does not know
/// the sender sends it a join request. An outsider learns only that a node exists, and the id of its key.
extension Daemon {
    static let discoveryGroup = IPv4Address(bits: 0xEFFF_4654)

    func startDiscovery() {
        guard context.configuration.discovers else { return }
        Task { [weak self] in
            while let wait = await self?.announce() {
                do {
                    try await Task.sleep(for: wait * Double.random(in: 0.75..<1.25))
                } catch { return }
            }
        }
    }

    /// Announces this node once.
    /// - Returns: how long to wait for the next announcement. Nil if there will be none.
    private func announce() -> Duration? {
        guard !isStopping else { return nil }
        let code = joinGroup()
        if code == 0 {
            if discovery.failure != 0 {
                log.notice("announcing on \(reconciler.underlay.name) again", id: "discovery-works")
            }
            feedGossip(.carry([.announcement], to: Endpoint(address: .v4(Self.discoveryGroup), port: context.bindPort)))
        } else if discovery.failure != code {
            log.warning(
                "cannot use multicast on \(reconciler.underlay.name) (\(errorText(code))); --discover keeps trying",
                id: "discovery-failed")
        }
        discovery.failure = code
        return discovery.nextWait(isAlone: gossip.liveCount == 0)
    }

    /// The underlay may have moved to another interface since the last announcement.
    private func joinGroup() -> Int32 {
        let index = reconciler.underlay.interfaceIndex
        guard discovery.interface != index || discovery.failure != 0 else { return 0 }
        let code = context.transport.socket.joinGroup(
            Self.discoveryGroup, interface: index, leaving: discovery.interface)
        if code == 0 { discovery.interface = index }
        return code
    }
}

/// The state of the announcements.
struct DiscoveryState {
    /// The interface on which the group is joined.
    var interface: Int32?
    /// errno of the last attempt. 0 if it succeeded.
    var failure: Int32 = 0
    private var wait = firstWait

    private static let firstWait = Duration.milliseconds(500)
    private static let longestWaitAlone = Duration.seconds(30)
    private static let waitAmongPeers = Duration.seconds(120)

    /// How long to wait for the next announcement: longer each time while the node is alone, and two minutes among
    /// peers.
    mutating func nextWait(isAlone: Bool) -> Duration {
        if !isAlone {
            wait = Self.waitAmongPeers
        } else if wait == Self.waitAmongPeers {
            // Its peers are gone.
            wait = Self.firstWait
        } else {
            wait = min(wait * 2, Self.longestWaitAlone)
        }
        return wait
    }
}
