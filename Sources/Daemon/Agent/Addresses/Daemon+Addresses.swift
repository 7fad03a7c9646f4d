internal import Addressing
internal import Dataplane
internal import Gossip
internal import LeaseLedger
internal import Logging
internal import POSIX
internal import Paths
internal import Routing

/// Carries out the effects of the `AddressTracker`.
extension Daemon {
    func feedAddresses(_ input: AddressTracker.Input) {
        for effect in addresses.handle(input, gossip, at: clock.now) { carryOut(effect) }
        arm()
    }

    private func carryOut(_ effect: AddressTracker.Effect) {
        switch effect {
        case .use(let sources, let lans):
            context.transport.publish(sources)
            context.transport.setLANs(lans)
        case .gossip(let input): feedGossip(input)
        case .sideInterfaces(let names): feedRouting(.sideInterfaces(names))
        case .storeRecord: storeOwnRecord()
        case .listen(let groups): listen(to: groups)
        case .announce(let group, let lans): send([.announcement], to: group, into: lans)
        case .callRoll(let group, let lans): send(gossip.rollCall, to: group, into: lans)
        }
    }

    func readAttachment(keeping kept: AnyIPAddress?, destinations: Set<AnyIPAddress>) {
        Task {
            let outcome = await context.dataplane.attachment(keeping: kept, destinations: destinations)
            if !isStopping, case .success(let attachment) = outcome { feedAddresses(.attached(attachment)) }
            feedRouting(.attachment(outcome, destinations: destinations))
        }
    }

    /// Call this before gossip gets the datagram.
    func noteAddresses(of datagram: OpenedDatagram) {
        if let effect = addresses.noteArrival(of: datagram, at: clock.now) { carryOut(effect) }
        if routing.isTryingUnderlay, let sender = DatagramHeader.sender(of: datagram.bytes) {
            feedRouting(.heard(sender, from: datagram.source))
        }
    }

    private func send(_ messages: [GossipMessage], to group: IPv4Address, into lans: [Underlay]) {
        for lan in lans where !messages.isEmpty {
            let group = Multicast.Membership(group, in: lan).group
            guard multicast.direct(group, into: lan) else { continue }
            feedGossip(.carry(messages, to: Endpoint(address: group, port: context.bindPort)))
        }
    }

    private func listen(to groups: Set<Multicast.Membership>) {
        guard let code = multicast.listen(to: groups) else { return }
        guard code != 0 else { return log.notice("multicast works again", id: "discovery-works") }
        log.warning("cannot use multicast to find peers (\(errorText(code))); trying again", id: "discovery-failed")
    }
}
