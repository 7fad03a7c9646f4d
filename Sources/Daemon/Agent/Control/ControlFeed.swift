internal import Addressing
internal import ControlAPI
internal import DataPath
internal import Dataplane
internal import Gossip
internal import Inspection
internal import Keys
internal import LeaseLedger
internal import Logging
internal import Netlink
internal import Node
internal import Problems
internal import Routing
internal import Settings
internal import Synchronization

/// Answers clients' requests to a daemon. A `ClusterView` knows most answers; for the others this type also asks the
/// kernel, the disk or a peer.
struct ControlHandlers: Sendable {
    let daemon: Daemon

    var registry: ControlRegistry {
        var registry = ControlRegistry()
        registry.on(ControlMethods.list) { await self.leases() }
        registry.on(ControlMethods.get) { selection in try selection.pick(from: await self.leases()) }
        registry.on(ControlMethods.members) { await daemon.view.membersWithPaths }
        registry.on(ControlMethods.status) { await status() }
        registry.on(ControlMethods.explain) { try await daemon.view.explain($0) }
        registry.on(ControlMethods.events) { try await events($0) }
        registry.on(ControlMethods.dataplane) { try await dataplane($0) }
        registry.on(ControlMethods.testPaths) { await testPaths() }
        registry.on(ControlMethods.keyList) { try await KeyOperations(view: daemon.view).list() }
        registry.on(ControlMethods.keyExport) { try await KeyOperations(view: daemon.view).export() }
        registry.on(ControlMethods.access) { await daemon.view.accessInfo }
        registry.on(ControlMethods.accessExport) { try await AccessFileOperations(view: daemon.view).export() }
        registry.on(ControlMethods.names) { try await NameOperations(daemon: daemon).list($0) }
        registry.on(ControlMethods.serveNames) { try await NameOperations(daemon: daemon).serve() }
        registry.on(ControlMethods.guests) { await guests() }
        addCommands(to: &registry)
        return registry
    }

    /// The commands are pure, so their random secrets are made here.
    private func addCommands(to registry: inout ControlRegistry) {
        func on<Request: Sendable, Reply: Sendable>(
            _ method: ControlMethod<Request, Reply>,
            _ decide: @escaping @Sendable (ClusterView, Request) throws -> Decision<Reply>
        ) {
            registry.on(method) { request in try await daemon.run { try decide($0, request) } }
        }
        on(ControlMethods.fleet) { try StatusOperations(view: $0).fleet($1) }
        on(ControlMethods.testPackets) { try PeerOperations(view: $0).askForTestPackets($1) }
        on(ControlMethods.reserve) { try LeaseOperations(view: $0).reserve($1) }
        on(ControlMethods.release) { try LeaseOperations(view: $0).carryOut(.release, $1) }
        on(ControlMethods.drain) { try LeaseOperations(view: $0).carryOut(.move, $1) }
        on(ControlMethods.leave) { try LeaseOperations(view: $0).carryOut(.leave, $1) }
        on(ControlMethods.revoke) { try LeaseOperations(view: $0).revoke($1) }
        on(ControlMethods.forgetNode) { try LeaseOperations(view: $0).forget($1) }
        on(ControlMethods.replaceNode) { try LeaseOperations(view: $0).replace($1) }
        on(ControlMethods.token) { view, _ in try KeyOperations(view: view).token(seed: ClusterKey().bytes) }
        on(ControlMethods.keyAdd) { try KeyOperations(view: $0).add($1, generated: ClusterKey()) }
        on(ControlMethods.keyUse) { try KeyOperations(view: $0).use($1) }
        on(ControlMethods.keyRemove) { try KeyOperations(view: $0).remove($1) }
        on(ControlMethods.nodeBan) { try KeyOperations(view: $0).ban($1, generated: ClusterKey()) }
        on(ControlMethods.accessEnable) { try AccessOperations(view: $0).enable($1, generated: RecoveryCode()) }
        on(ControlMethods.accessRecover) { try RecoveryOperations(view: $0).recover($1) }
        on(ControlMethods.recoveryLine) { try RecoveryOperations(view: $0).showLine($1) }
        on(ControlMethods.invite) { try AccessOperations(view: $0).invite($1, seed: ClusterKey().bytes) }
        on(ControlMethods.inviteCancel) { try AccessOperations(view: $0).cancel($1) }
        on(ControlMethods.nodeApprove) { try AccessOperations(view: $0).approve($1) }
        on(ControlMethods.nodeRemove) { try AccessOperations(view: $0).remove($1) }
        on(ControlMethods.nodeGroups) { try AccessOperations(view: $0).setGroups($1) }
        on(ControlMethods.nodeAcceptNames) { try AccessOperations(view: $0).acceptNames($1) }
        on(ControlMethods.allow) { try AccessOperations(view: $0).allow($1) }
        on(ControlMethods.accessApply) { try AccessFileOperations(view: $0).apply($1) }
        on(ControlMethods.deviceAdd) { try GuestOperations(view: $0).add($1) }
        on(ControlMethods.deviceRemove) { try GuestOperations(view: $0).removeDevice($1) }
        on(ControlMethods.clientAdd) { try GuestOperations(view: $0).add($1) }
        on(ControlMethods.clientRemove) { try GuestOperations(view: $0).removeClient($1) }
        on(ControlMethods.guestResume) { try GuestOperations(view: $0).resume($1) }
    }

    /// A daemon that has ended cannot look at the machine. Until the next one takes over, it gives its last state, and is
    /// not ready.
    private func status() async -> StatusInfo {
        if let status = try? await daemon.run({ StatusOperations(view: $0).status() }) { return status }
        var last = await daemon.view.status
        last.ready = false
        return last
    }

    private func guests() async -> GuestsInfo {
        let context = daemon.context
        let hasClients = await !daemon.node.routing.guests.clients.isEmpty
        let peers = hasClients ? await context.dataplane.clientPeers(of: context.configuration.instance) : []
        return await daemon.view.guests(peers)
    }

    private func leases() async -> [LeaseInfo] {
        let tunnels = await tunnels()
        return await daemon.view.leases(tunnels)
    }

    /// The WireGuard device's peers.
    private func tunnels() async -> [WireGuardPeer] {
        let context = daemon.context
        guard let settings = await daemon.node.gossip.settings, context.setup.wireGuard(in: settings) != nil else {
            return []
        }
        return await context.dataplane.wireGuardPeers(of: context.configuration.instance)
    }

    /// Returns the entries that the kernel should hold. `leasectl trace` and `routes` compare them with the actual
    /// entries.
    private func dataplane(_ query: LeaseSelection) async throws -> DataplaneInfo {
        guard let input = await daemon.node.routing.goal?.input else {
            throw ControlError(.unavailable, "the cluster's settings are not known yet; try again when it has joined")
        }
        let subnet = try query.subnet.map { try IPv4Block(requested: $0) }
        var info = DataplaneInfo(try await daemon.context.dataplane.plan(input), subnet: subnet, peers: await tunnels())
        let containers = await daemon.view.containerVerdicts(in: subnet.map { AnyIPBlock($0) })
        info.access?.merge(containers) { own, _ in own }
        return info
    }

    /// The journal, including events that are not on the disk yet. Oldest first.
    private func events(_ selection: EventSelection) async throws -> [EventInfo] {
        let written = try await daemon.context.store.events()
        let unwritten = await daemon.node.unwrittenEvents
        return JournalClock.now.events(written, unwritten: unwritten).filter(selection.includes)
    }

    private func testPaths() async -> [MemberInfo] {
        await daemon.feed(.routing(.testPaths))
        return await daemon.view.membersWithPaths
    }
}

/// The process's control server, open from the start, and the daemon that answers its requests. Until there is a
/// daemon, every answer names what feltd is waiting for. A change of identity replaces only the daemon.
final class ControlFeed: Sendable {
    private let server = Mutex<ControlServer?>(nil)
    private let registry = Mutex<ControlRegistry?>(nil)
    private let waitsFor = Mutex<String?>(nil)

    /// Sends an event to all watchers.
    func publish(_ event: EventInfo) { server.withLock { $0 }?.publish(event) }

    /// Lets this daemon answer requests.
    func serve(_ daemon: Daemon) { registry.withLock { $0 = ControlHandlers(daemon: daemon).registry } }

    /// Sets what feltd is waiting for, until a daemon answers.
    func wait(for what: String) { waitsFor.withLock { $0 = what } }

    /// Opens the socket.
    func open(_ configuration: FeltdConfiguration, log: Logger) throws(StartFailure) {
        do {
            let opened = try ControlServer(
                path: configuration.runDirectory + "/feltd.sock", group: configuration.controlGroup,
                log: { log.warning($0, id: "control-client") }
            ) { [weak self] request in
                guard let self else { return .failure(ControlError(.unavailable, "feltd is stopping")) }
                guard let registry = registry.withLock({ $0 }) else {
                    let awaited = waitsFor.withLock { $0 }
                    var error = ControlError(
                        .unavailable, "feltd is starting" + (awaited.map { ", and waits for \($0)" } ?? ""))
                    error.codes = awaited == ControlProtocol.disk ? [.notReady, .storeSlow] : [.notReady]
                    return .failure(error)
                }
                return await registry.answer(request)
            }
            opened.start()
            server.withLock { $0 = opened }
        } catch {
            throw StartFailure("\(error)", status: error.problem == .inUse ? StartFailure.usage : 1)
        }
    }

    func stop() { server.withLock { $0 }?.stop() }
}
