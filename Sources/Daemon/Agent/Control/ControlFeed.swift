internal import Addressing
internal import ControlAPI
internal import DataPath
internal import Dataplane
internal import Gossip
internal import Inspection
internal import LeaseLedger
internal import Logging
internal import Netlink
internal import Routing
internal import Synchronization

/// Answers clients' requests to a daemon. A `ClusterView` knows most answers; for the others this type also asks the
/// kernel, the disk or a peer.
struct ControlHandlers: Sendable {
    let daemon: Daemon

    var registry: ControlRegistry {
        let (leases, keys) = (LeaseOperations(daemon: daemon), KeyOperations(daemon: daemon))
        var registry = ControlRegistry()
        registry.on(ControlMethods.list) { await self.leases() }
        registry.on(ControlMethods.get) { selection in try selection.pick(from: await self.leases()) }
        registry.on(ControlMethods.members) { await daemon.view.membersWithPaths }
        registry.on(ControlMethods.status) { await daemon.view.status }
        registry.on(ControlMethods.fleet) { try await daemon.surveyFleet($0) }
        registry.on(ControlMethods.explain) { try await daemon.view.explain($0) }
        registry.on(ControlMethods.events) { try await events($0) }
        registry.on(ControlMethods.dataplane) { try await dataplane($0) }
        registry.on(ControlMethods.testPackets) { try await sendTestPackets($0) }
        registry.on(ControlMethods.testPaths) { await testPaths() }
        registry.on(ControlMethods.reserve) { try await leases.reserve($0) }
        registry.on(ControlMethods.release) { try await leases.carryOut(.release, $0) }
        registry.on(ControlMethods.drain) { try await leases.carryOut(.move, $0) }
        registry.on(ControlMethods.leave) { try await leases.carryOut(.leave, $0) }
        registry.on(ControlMethods.revoke) { try await leases.revoke($0) }
        registry.on(ControlMethods.forgetNode) { try await leases.forget($0) }
        registry.on(ControlMethods.replaceNode) { try await leases.replace($0) }
        registry.on(ControlMethods.token) { try await keys.token() }
        registry.on(ControlMethods.keyList) { try await keys.list() }
        registry.on(ControlMethods.keyAdd) { try await keys.add($0) }
        registry.on(ControlMethods.keyUse) { try await keys.use($0) }
        registry.on(ControlMethods.keyRemove) { try await keys.remove($0) }
        registry.on(ControlMethods.nodeBan) { try await keys.ban($0) }
        let access = AccessOperations(daemon: daemon)
        registry.on(ControlMethods.access) { await daemon.view.accessInfo }
        registry.on(ControlMethods.accessEnable) { try await access.enable($0) }
        registry.on(ControlMethods.accessRecover) { try await RecoveryOperations(daemon: daemon).recover($0) }
        registry.on(ControlMethods.recoveryLine) { try await RecoveryOperations(daemon: daemon).showLine($0) }
        registry.on(ControlMethods.invite) { try await access.invite($0) }
        registry.on(ControlMethods.inviteCancel) { try await access.cancel($0) }
        registry.on(ControlMethods.nodeApprove) { try await access.approve($0) }
        registry.on(ControlMethods.nodeRemove) { try await access.remove($0) }
        registry.on(ControlMethods.nodeGroups) { try await access.setGroups($0) }
        registry.on(ControlMethods.allow) { try await access.allow($0) }
        registry.on(ControlMethods.names) { try await NameOperations(daemon: daemon).list($0) }
        registry.on(ControlMethods.serveNames) { try await NameOperations(daemon: daemon).serve() }
        let guests = GuestOperations(daemon: daemon)
        registry.on(ControlMethods.guests) { await guests.list() }
        registry.on(ControlMethods.deviceAdd) { try await guests.add($0) }
        registry.on(ControlMethods.deviceRemove) { try await guests.removeDevice($0) }
        registry.on(ControlMethods.clientAdd) { try await guests.add($0) }
        registry.on(ControlMethods.clientRemove) { try await guests.removeClient($0) }
        registry.on(ControlMethods.guestResume) { try await guests.resume($0) }
        return registry
    }

    private func leases() async -> [LeaseInfo] {
        let tunnels = await tunnels()
        return await daemon.view.leases(tunnels)
    }

    /// The WireGuard device's peers.
    private func tunnels() async -> [WireGuardPeer] {
        let configuration = daemon.context.configuration
        guard let settings = await daemon.view.gossip.settings, configuration.offersWireGuard(in: settings) else {
            return []
        }
        return await daemon.context.dataplane.wireGuardPeers(of: configuration.instance)
    }

    /// What the kernel should hold. `leasectl trace` and `routes` compare it with what the kernel does hold.
    private func dataplane(_ query: LeaseSelection) async throws -> DataplaneInfo {
        guard let input = await daemon.routing.goal?.input else {
            throw ControlError(.unavailable, "the cluster's settings are not known yet; try again when it has joined")
        }
        let subnet = try query.subnet.map { try IPv4Block(requested: $0) }
        return DataplaneInfo(try await daemon.context.dataplane.plan(input), subnet: subnet, peers: await tunnels())
    }

    /// The journal, including events that are not on the disk yet. Oldest first.
    private func events(_ selection: EventSelection) async throws -> [EventInfo] {
        let written = try await daemon.context.store.events()
        return await daemon.view.journal(after: written).filter(selection.includes)
    }

    private func testPaths() async -> [MemberInfo] {
        await daemon.feedRouting(.testPaths)
        return await daemon.view.membersWithPaths
    }

    private static let maxTestPackets = 64

    private func sendTestPackets(_ request: TestPacketRequest) async throws -> TestPacketInfo {
        let peer = try await daemon.view.node(request.node, prefersLive: true)
        var info = TestPacketInfo(sent: 0)
        for text in request.addresses.prefix(Self.maxTestPackets) {
            guard let target = try? IPv4Address(parsing: text) else { continue }
            guard case .answered(.count(let sent)) = await daemon.ask(.sendPacket(to: target), of: peer) else { break }
            info.sent += Int(sent)
        }
        return info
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
                    return .failure(
                        ControlError(
                            .unavailable,
                            "feltd is starting" + (waitsFor.withLock { $0 }.map { ", and waits for \($0)" } ?? "")))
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
