internal import Access
internal import Addressing
internal import ControlAPI
internal import DataPath
internal import Dataplane
internal import Formats
internal import Gossip
internal import Inspection
internal import LeaseLedger
internal import LeaseStore
internal import Logging
internal import Netlink
internal import POSIX
internal import Paths
internal import Routing
internal import Settings

/// Carries out the effects of `Routing`.
extension Daemon {
    func feedRouting(_ input: Routing.Input) {
        carryOut(routing.handle(input, gossip, at: clock.now))
        arm()
    }

    func carryOut(_ effects: [Routing.Effect]) {
        for effect in effects { carryOut(effect) }
    }

    private func carryOut(_ effect: Routing.Effect) {
        switch effect {
        case .gossip(let input): feedGossip(input)
        case .kernel(let effect): carryOut(effect)
        case .readAttachment(let kept, let destinations): readAttachment(keeping: kept, destinations: destinations)
        case .checkInterfaces: checkInterfaces()
        case .readLink(let underlay): feedRouting(.link(LinkChange.read(underlay)))
        case .forgetNeighbours(let addresses, let underlay): LinkChange.forget(addresses, on: underlay)
        case .confirmNeighbours(let addresses, let underlay): LinkChange.confirm(addresses, on: underlay)
        case .readPathEnd(let query): readPathEnd(query)
        case .placeProbeSocket: placeProbeSocket()
        case .sendProbe(let probe, let endpoint): probeSocket?.send(probe, to: endpoint)
        case .sendKernelProbe(let probe, let source, let device):
            guard let socket = KernelProbeSocket(for: probe) else { return feedRouting(.kernelProbeNotSent(probe)) }
            guard socket.send(from: source, through: device) else { return }
            Task { [weak self] in
                if let answer = await socket.answer() { await self?.feedRouting(.kernelAnswer(probe, answer)) }
            }
        case .openFrameSocket: feedRouting(.frameSocket(port: frames.openLoopback()))
        case .routeFrames(let route, let node, let metering):
            let port = gossip.settings.flatMap(context.wireGuard(in:))?.port
            frames.setRoute(route, to: node, metering: metering, devicePort: port)
        case .readCounters: readCounters()
        case .readSession(let node, let key): readSession(with: node, key: key)
        case .restartHandshake(let key):
            Task { [context] in await context.dataplane.restartHandshake(with: key, of: context.configuration.instance)
            }
        case .forgetSource(let endpoint): context.transport.forgetSource(for: endpoint)
        case .resolve(let name, let node): resolve(name, of: node)
        case .publishAddress(let address): feedAddresses(.resolved(address))
        case .guestsChanged:
            feedNames(.changed)
            feedAddresses(.devices(routing.guests.links))
        case .storeDevices(let memories): Task { [store = context.store] in await store.save(memories) }
        case .rosterInForce:
            feedGossip(.access(.inForce(isUnenforced: routing.reconciler.isUnenforced)))
            storeOwnRecord()
        case .storePaths(let paths): storingPaths = Task { [store = context.store] in await store.save(paths) }
        case .storeFlannelLeases(let leases): save(leases)
        case .notify(let notice): notify(notice)
        }
    }

    private func readCounters() {
        Task {
            let peers = await context.dataplane.wireGuardPeers(of: context.configuration.instance)
            let counters = peers.map { ($0.publicKey, TrafficCounters(sent: $0.sentBytes, received: $0.receivedBytes)) }
            if !hasEnded { feedRouting(.counters(Dictionary(counters) { first, _ in first })) }
        }
    }

    private func readSession(with node: NodeID, key: [UInt8]) {
        Task { [weak self, context] in
            let peers = await context.dataplane.wireGuardPeers(of: context.configuration.instance)
            guard let peer = peers.first(where: { $0.publicKey == key }) else { return }
            let state: TunnelSession.State = peer.hasSession ? .current : peer.lastHandshake == nil ? .none : .expired
            await self?.feedRouting(.session(TunnelSession(state, receivedBytes: peer.receivedBytes), with: node))
        }
    }

    private func resolve(_ name: String, of node: NodeID) {
        Task { [weak self] in
            var found: [Endpoint] = []
            if let host = try? HostPort(parsing: name) { found = await Resolver.resolve(host, defaultPort: 0) }
            await self?.feedRouting(.resolved(node, found.map(\.address)))
        }
    }

    private func save(_ leases: [FlannelLease]) {
        let store = context.store
        Task { [weak self] in
            do {
                try await store.saveFlannelLeases(leases)
            } catch {
                await self?.feedStoreScheduler(.failed(problem: "\(error)"))
            }
        }
    }

    // MARK: Probes

    /// Keeps the socket at this machine's address in the overlay, if it has one.
    private func placeProbeSocket(checksAddress: Bool = false) {
        guard !isStopping, let wanted = routing.probeEndpoint else { return }
        guard probeSocket?.endpoint != wanted || checksAddress else { return }
        let address = wanted.address.isUnspecified ? nil : wanted.address.v4
        // The underlay's address is gossip's.
        let isUsable = address.map { $0 != routing.reconciler.underlay.address.v4 && !PathEnd.lacksAddress($0) } ?? true
        guard probeSocket?.endpoint != wanted || !isUsable else { return }
        // The previous socket has to be closed first, because it may have the port.
        probeSocket = nil
        context.transport.loop.watch(nil)
        guard isUsable, let socket = ProbeSocket(binding: wanted, beside: context.transport.socket) else { return }
        probeSocket = socket
        let read: @Sendable () -> Void = { [weak self] in self?.assumeIsolated { $0.receiveProbe() } }
        context.transport.loop.watch((socket.descriptor.number, read))
    }

    /// Reads only one probe, so that a flood fills only the kernel's buffer and leaves gossip its turn.
    private func receiveProbe() {
        guard let (probe, source) = probeSocket?.receive() else { return }
        let firstHop = gossip.path(to: probe.sender, at: clock.now)?.path.relay ?? probe.sender
        if let address = gossip.path(to: firstHop, at: clock.now)?.path.endpoint?.address {
            // Each probe that arrives stands for a question and its answer, both with WireGuard's 32 bytes.
            for size in [probe.size, Probe.minSize] {
                context.transport.countOnUplink(size + 32, for: .paths, at: address)
            }
        }
        feedRouting(.probe(probe, from: source))
    }

    private func readPathEnd(_ query: Routing.PathEndQuery) {
        placeProbeSocket(checksAddress: query.mayLackAddress)
        let source = probeSocket.flatMap { $0.endpoint.address.isUnspecified ? nil : $0.endpoint.address.v4 }
        Task {
            let end = await context.dataplane.pathEnd(to: query.subnet, from: source, devices: query.devices)
            let socket: Routing.ProbeSocketState = probeSocket.map { $0.isRefused ? .refused : .open } ?? .missing
            feedRouting(.pathEnd(query, end, socket: socket))
        }
    }

    // MARK: Messages for the operator

    private func notify(_ kind: EventKind, to node: NodeID, level: Logger.Level, id: String) {
        guard let path = view.path(to: node) else { return }
        let event = EventInfo(
            kind: kind, node: name(of: node), nodeID: node.identifier,
            message: "the path to \(name(of: node)) is now \(path.details)")
        log.log(level, event.message, id: id, ["node": name(of: node)])
        if pathEventBudget.spend(at: clock.now) { store(event) } else { context.publish(event) }
    }

    private func notify(_ notice: Routing.Notice) {
        switch notice {
        case .underlayMoved(let underlay):
            log.notice(
                "the underlay is now \(underlay.name) \(underlay.address)", id: "underlay-changed",
                ["interface": underlay.name, "address": "\(underlay.address)", "mtu": "\(underlay.mtu)"])
        case .reached(let node, let path):
            let (peer, endpoint) = (name(of: node), path.endpoint?.description ?? "")
            let place = path.relay.map { "via \(name(of: $0))" } ?? "at \(endpoint)"
            log.info("reaches \(peer) \(place)", id: "nat-path", ["node": peer, "endpoint": endpoint])
        case .pathLost(let node): notify(.pathLost, to: node, level: .warning, id: "path-failed")
        case .pathRegained(let node): notify(.pathRegained, to: node, level: .notice, id: "path-restored")
        case .resized(let node, let mtu):
            let size = mtu.map { "at most \($0) bytes" } ?? "the full size again"
            log.notice("the path to \(name(of: node)) carries packets of \(size); its route follows", id: "path-mtu")
        case .gaveUp(let node, let loss):
            log.warning(
                "the path to \(name(of: node)) loses \(loss) % of the containers' round trips; "
                    + "another one is preferred for a while", id: "path-given-up")
        case .nameUnresolved(let name):
            log.warning("--public-ip: \(ClusterView.unresolved(name))", id: "public-name-unresolved", ["name": name])
        case .guestsSuspended(let names):
            log.warning(
                "the guests come from a backup that is older than a removal, so these are suspended: "
                    + "\(names.sorted().listed(8)); see `leasectl doctor`", id: "guests-suspended")
        case .laneChanged(let node, let state) where state.isInUse:
            log.info("packets for \(name(of: node)) take a plain route", id: "plain-route-works")
        case .laneChanged(let node, let state):
            let tunnel = state == .blocked ? "WireGuard" : "VXLAN"
            log.warning(
                "the plain route to \(name(of: node)) carries no containers' packets; they take \(tunnel)",
                id: "plain-route-failed")
        case .flannelLeaseEnded(let lease, let node, isCutOff: true):
            log.warning(
                "\(node.name) has taken \(lease.subnet), which flannel's machine \(lease.publicIP) held: if that one still "
                    + "runs, its containers are cut off; import its lease there, or restart them",
                id: "flannel-lease-lost", ["subnet": "\(lease.subnet)"])
        case .flannelLeaseEnded(let lease, let node, isCutOff: false):
            log.notice(
                "\(lease.publicIP) has moved from flannel: it is \(node.name) now", id: "flannel-lease-ended",
                ["subnet": "\(lease.subnet)"])
        }
    }
}
