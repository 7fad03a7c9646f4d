internal import Addressing
internal import DataPath
internal import FoundationEssentials
internal import Glibc
internal import Gossip
internal import Keys
internal import LeaseLedger
internal import Logging
internal import Node
internal import POSIX
internal import Paths
internal import Routing
internal import Synchronization

/// The gossip socket with its sealing. Delivers opened plaintexts and sends sealed datagrams. If the daemon cannot keep
/// up, datagrams wait in the socket's buffer. When that overflows, gossip repairs the loss.
final class Transport: Sendable {
    let socket: UDPSocket
    let loop: EventLoop
    private let currentSealer: Mutex<DatagramSealer>
    private let rejections: Mutex<Rejections>
    private let refusals = Mutex(Refusals())
    /// The address of this machine to which each peer sends. A router admits answers only from there, and the kernel may
    /// choose another one.
    private let replySources = Mutex<[Endpoint: AnyIPAddress]>([:])
    /// This node's published addresses, the underlay's first.
    private let published = Mutex<[AnyIPAddress]>([])
    private let incompatible = Mutex(IncompatiblePeers())
    private let uplink = Mutex((meter: UplinkMeter(at: BootClock().now), lans: [AnyIPBlock]()))
    private let log: Logger
    private let clock = BootClock()
    /// The pause between two log lines about datagrams that do not open.
    private static let logInterval = Duration.seconds(10)

    private struct Rejections {
        var counts: [DatagramSealer.Rejection: UInt64] = [:]
        var budget: OpenBudget
        var unreported: UInt64 = 0
        var lastLogged: Instant?
    }

    /// Datagrams that the kernel refused to send, and the error (errno) that was last logged.
    private struct Refusals {
        var unreported: UInt64 = 0
        var logged: (code: Int32, at: Instant)?
    }

    /// The pause between two log lines about the same send error: a machine may be off its network for days.
    private static let repeatInterval = Duration.seconds(600)

    init(socket: UDPSocket, loop: EventLoop, sealer: DatagramSealer, log: Logger) {
        self.socket = socket
        self.loop = loop
        currentSealer = Mutex(sealer)
        self.log = log
        rejections = Mutex(Rejections(budget: OpenBudget(at: clock.now)))
    }

    /// Seals with the ring's first key, or with `key` for a peer that lacks the first one.
    func send(_ plaintext: [UInt8], to endpoint: Endpoint, key: KeyID? = nil) {
        let sealed = sealer.seal(plaintext, with: key)
        countOnUplink(sealed.count, for: GossipMessage.purpose(of: plaintext), at: endpoint.address)
        sendAsIs(sealed, to: endpoint)
    }

    /// Sends over IPv4 from a new socket, at the address of --bind if there is one.
    /// - Parameter port: nil for a spare one. Then the socket waits five seconds for an answer, on a thread of its own.
    func send(
        _ plaintext: [UInt8], to endpoint: Endpoint, fromPort port: UInt16?,
        answered: @escaping @Sendable (_ port: UInt16, _ plaintext: [UInt8]) async -> Void
    ) {
        let bound = socket.localEndpoint.address
        let local = Endpoint(address: bound.isUnspecified ? .unspecified : bound, port: port ?? 0)
        guard let spare = try? UDPSocket(binding: local) else { return }
        let sealed = sealer.seal(plaintext, with: nil)
        countOnUplink(sealed.count, for: .paths, at: endpoint.address)
        guard spare.send(sealed, to: endpoint) == 0, port == nil else { return }
        _ = Threads.startIfPossible { [self] in
            var waited = pollfd(fd: spare.descriptor, events: Int16(POLLIN), revents: 0)
            guard poll(&waited, 1, 5_000) > 0 else { return }
            var bytes = [UInt8](repeating: 0, count: UDPSocket.maxDatagramBytes)
            let count = recv(spare.descriptor, &bytes, bytes.count, 0)
            let sparePort = spare.localEndpoint.port
            guard count > 0, let answer = open(ReceivedDatagram(bytes: Array(bytes[..<count]), source: endpoint))
            else { return }
            Task { await answered(sparePort, answer.bytes) }
        }
    }

    func sendKeepalive(_ beacon: Beacon?, to endpoint: Endpoint) {
        let bytes = beacon?.bytes ?? []
        countOnUplink(bytes.count, for: beacon == nil ? .paths : .pings, at: endpoint.address)
        sendAsIs(bytes, to: endpoint)
    }

    /// Sends bytes that are encrypted already, or none.
    private func sendAsIs(_ bytes: [UInt8], to endpoint: Endpoint) {
        bytes.withUnsafeBytes { send(Segments($0), to: endpoint, through: socket) }
    }

    /// Sends encrypted datagrams from the address that the peer expects.
    /// - Parameter socket: gossip's, or another one at its port.
    func send(_ segments: Segments, to endpoint: Endpoint, through socket: UDPSocket) {
        if let source = replySources.withLock({ $0[endpoint] }) {
            if socket.send(segments, to: endpoint, from: source) == 0 { return }
            replySources.withLock { $0[endpoint] = nil }
        }
        let own = published.withLock { $0 }
        if let source = Self.source(for: endpoint.address, among: own),
            socket.send(segments, to: endpoint, from: source) == 0
        {
            return
        }
        let code = socket.send(segments, to: endpoint)
        // The other family is only tried, and often has no route.
        if code != 0, own.first?.family ?? endpoint.address.family == endpoint.address.family {
            logRefusal(code, endpoint)
        }
    }

    func publish(_ addresses: [AnyIPAddress]) { published.withLock { $0 = addresses } }

    /// Traffic within these networks does not count as that of the uplink.
    func setLANs(_ lans: [AnyIPBlock]) { uplink.withLock { $0.lans = lans } }

    /// Counts a UDP datagram of feltd's own, unless the other end is on a LAN.
    func countOnUplink(_ payload: Int, for purpose: UplinkPurpose, at address: AnyIPAddress) {
        guard address.isUsableUnicast else { return }
        let (length, now) = (payload + 28 + Int(address.family.extraHeader), clock.now)
        uplink.withLock { uplink in
            guard !uplink.lans.contains(where: { $0.contains(address) }) else { return }
            uplink.meter.count(length, for: purpose, at: now)
        }
    }

    var uplinkReading: UplinkMeter.Reading? { uplink.withLock { $0.meter.reading(at: clock.now) } }

    /// Chooses the source address for an IPv6 destination, and returns nil for IPv4. The kernel might choose a
    /// temporary address, which peers would take for a router's.
    private static func source(for destination: AnyIPAddress, among own: [AnyIPAddress]) -> AnyIPAddress? {
        guard let target = destination.v6 else { return nil }
        let all = own.compactMap(\.v6)
        let best = all.first { $0.bits >> 64 == target.bits >> 64 } ?? all.first { $0.isPrivate == target.isPrivate }
        return (best ?? all.first).map { .v6($0) }
    }

    /// Lets the kernel choose the source for an endpoint again: the route there may now leave by another interface.
    func forgetSource(for endpoint: Endpoint) { replySources.withLock { $0[endpoint] = nil } }

    private func logRefusal(_ code: Int32, _ endpoint: Endpoint) {
        let now = clock.now
        let count = refusals.withLock { refusals -> UInt64? in
            refusals.unreported += 1
            if let last = refusals.logged, last.code == code, now - last.at < Self.repeatInterval { return nil }
            refusals.logged = (code, now)
            defer { refusals.unreported = 0 }
            return refusals.unreported
        }
        guard let count else { return }
        log.warning(
            "\(count) datagrams could not be sent, the last to \(endpoint): \(errorText(code))",
            id: "datagrams-unsent", ["destination": "\(endpoint)"])
    }

    var sealer: DatagramSealer { currentSealer.withLock { $0 } }

    /// Replaces the keys that seal and open datagrams.
    func use(_ new: DatagramSealer) { currentSealer.withLock { $0 = new } }

    /// Delivers incoming datagrams on the loop's thread.
    func start(
        datagrams: @escaping @Sendable ([OpenedDatagram]) -> Void,
        frames: @escaping @Sendable (ReceivedDatagram) -> Void = { _ in },
        beacons: @escaping @Sendable (Beacon, Endpoint) -> Void = { _, _ in },
        unreachable: @escaping @Sendable (Endpoint, _ isFromTarget: Bool) -> Void, tick: @escaping @Sendable () -> Void
    ) {
        loop.attach(
            EventLoop.Handlers(
                datagrams: { [self] batch in open(batch, datagrams, frames, beacons) }, unreachable: unreachable,
                tick: tick))
    }

    private func open(
        _ batch: [ReceivedDatagram], _ deliver: ([OpenedDatagram]) -> Void, _ frames: (ReceivedDatagram) -> Void,
        _ beacons: (Beacon, Endpoint) -> Void
    ) {
        let sealer = sealer
        let now = clock.now
        var opened: [OpenedDatagram] = []
        // Probes arrive here until their own socket is open.
        for datagram in batch where Probe(datagram.bytes) == nil {
            if datagram.bytes.withUnsafeBytes(DatagramSealer.isFrame) {
                frames(datagram)
                continue
            }
            if let beacon = Beacon(datagram.bytes) {
                countOnUplink(datagram.bytes.count, for: .pings, at: datagram.source.address)
                beacons(beacon, datagram.source)
                continue
            }
            let gossip = open(datagram, sealer, now)
            // Keepalives are empty, and do not open.
            let purpose = gossip.map { GossipMessage.purpose(of: $0.bytes) } ?? .paths
            countOnUplink(datagram.bytes.count, for: purpose, at: datagram.source.address)
            guard let gossip else { continue }
            opened.append(gossip)
            replySources.withLock { sources in
                if sources.count >= OpenBudget.maxProven { sources = [:] }
                sources[datagram.source] = datagram.destination
            }
        }
        if !opened.isEmpty { deliver(opened) }
    }

    /// Opens a datagram of gossip. Returns nil if it is rejected. Any thread may call this.
    func open(_ datagram: ReceivedDatagram) -> OpenedDatagram? { open(datagram, sealer, clock.now) }

    private func open(_ datagram: ReceivedDatagram, _ sealer: DatagramSealer, _ now: Instant) -> OpenedDatagram? {
        datagram.bytes.withUnsafeBytes { sealed in
            guard let plaintext = open(sealed, from: datagram.source, with: sealer, at: now) else { return nil }
            let bytes = Array(plaintext)
            // A frame begins with its sender's ID, not with a version.
            if !DatagramSealer.isFrame(sealed) {
                incompatible.withLock { $0.observe(bytes, from: datagram.source, at: now) }
            }
            return OpenedDatagram(
                bytes: bytes, source: datagram.source, key: DatagramSealer.keyID(of: sealed),
                destination: datagram.destination, interfaceIndex: datagram.interfaceIndex)
        }
    }

    /// Authenticates and decrypts gossip or a frame. Returns nil if it is rejected. Any thread may call this.
    func open(_ sealed: UnsafeRawBufferPointer, from source: Endpoint, with sealer: DatagramSealer, at now: Instant)
        -> Data?
    {
        do throws(DatagramSealer.Rejection) {
            try sealer.screen(sealed)
            guard rejections.withLock({ $0.budget.mayTry(source.address, at: now) }) else { throw .limited }
            let plaintext = try sealer.open(sealed)
            rejections.withLock { $0.budget.opened(source.address, at: now) }
            return plaintext
        } catch {
            // In a managed cluster, removed machines and members that are behind seal with retired keys.
            reject(sealed, from: source, error, isExpected: error == .unknownKey && sealer.door != nil, now)
            return nil
        }
    }

    /// Counts a rejected datagram. Logs it at most once per interval, because a flood must not fill the log.
    private func reject(
        _ sealed: UnsafeRawBufferPointer, from source: Endpoint, _ reason: DatagramSealer.Rejection, isExpected: Bool,
        _ now: Instant
    ) {
        let count = rejections.withLock { rejections -> UInt64? in
            rejections.counts[reason, default: 0] += 1
            if reason == .forged { rejections.budget.failed(source.address, at: now) }
            // A peer's WireGuard packets arrive here until the traffic rules are in place.
            if reason == .notFelt, Self.isWireGuard(sealed) { return nil }
            if isExpected { return nil }
            rejections.unreported += 1
            guard rejections.lastLogged.map({ now - $0 >= Self.logInterval }) ?? true else { return nil }
            rejections.lastLogged = now
            defer { rejections.unreported = 0 }
            return rejections.unreported
        }
        guard let count else { return }
        log.warning(
            "\(count) datagrams did not open and were dropped, the last from \(source) (\(reason.rawValue)): a node "
                + "with another key, or an unknown machine", id: "datagrams-rejected", ["source": "\(source)"])
    }

    /// A message type from 1 to 4, and three zero bytes (WireGuard paper, §5.4).
    private static func isWireGuard(_ bytes: UnsafeRawBufferPointer) -> Bool {
        bytes.count >= 32 && (1...4).contains(bytes[0]) && bytes[1...3].allSatisfy { $0 == 0 }
    }

    /// The counters, by their names in `leasectl status`.
    var counters: [String: UInt64] {
        var counters = socket.counters
        let rejected = rejections.withLock { $0.counts }
        for reason in DatagramSealer.Rejection.allCases { counters[reason.rawValue] = rejected[reason] ?? 0 }
        counters["datagramsRejected"] = rejected.values.reduce(0, +)
        return counters
    }

    var incompatiblePeers: IncompatiblePeers { incompatible.withLock { $0 } }

    func stop() { loop.attach(nil) }
}
