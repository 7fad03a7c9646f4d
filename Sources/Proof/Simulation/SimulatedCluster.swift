internal import Access
internal import Addressing
package import Gossip
package import LeaseLedger
internal import Paths

/// A cluster of any size on virtual time, whose nodes run the daemon's code. The same seed gives the same run.
package struct SimulatedCluster {
    enum Event {
        /// `key`: nil for the key of an open cluster, which becomes the door key.
        case datagram(IncomingDatagram, key: [UInt8]?, from: Int32, to: Int32)
        case datagramAtSparePort(UInt16, IncomingDatagram, to: Int)
        case savedAccess(Int, run: Int, AccessState)
        case unreachable(at: Int32, from: Endpoint)
        case tick(Int)
        case beacon(Beacon, from: Endpoint, to: Int)
        case committed(Int, run: Int, OwnCommit)
        case resume(Int)
        case resolved(Int, run: Int)
        case renew(Int, run: Int)
    }

    package internal(set) var now = Instant.zero
    package internal(set) var nodes: [SimulatedNode] = []
    package var network = Network()
    package var routers: [Router] = []
    /// How long a commit takes.
    package var commitTime = Duration.milliseconds(2)
    package internal(set) var random: SplitMix64
    package private(set) var datagrams = 0
    /// The lifetimes that the nodes use. Shorter values make months pass in hours.
    package var lifetimes = Lifetimes()
    package var reclaimAfter = Duration.seconds(60)
    /// The most members of a node. Nil: the same as in the daemon.
    package var maxMembers: Int?
    /// A hash of all delivered datagrams. Equal runs have equal hashes.
    package private(set) var trace: UInt64 = 0
    /// Failures that nodes report before this time do not count as false, because the network has just changed.
    package var judgedFrom = Instant.zero
    package internal(set) var invariants = Invariants()
    package internal(set) var spread = SpreadMeter()
    /// Whether the events of each node are kept for tests. A large cluster has millions.
    package var keepsEvents = true
    /// Whether the nodes can be managed.
    package var hasDoors = false
    var hasMeteredNodes = false
    package var mutant: AccessMutant?
    /// How many datagrams thieves have sent.
    var injected: UInt64 = 0

    package let seed: UInt64
    package let settings: NetworkSettings
    var queue = EventQueue<Event>()
    /// The nodes with public addresses.
    var indexes: [Endpoint: Int] = [:]
    var routerIndexes: [AnyIPAddress: Int] = [:]
    var publicAddresses: UInt32 = 0
    private var lastSparePort = Router.sparePorts.lowerBound
    var census = Census()
    /// Machines that are gone permanently, but may still be known to others.
    var retired: [NodeID] = []

    package init(seed: UInt64, settings: NetworkSettings) {
        self.seed = seed
        self.settings = settings
        random = SplitMix64(seed: seed)
    }

    /// The size of the IP and UDP headers.
    private static let packetOverhead = 28

    @discardableResult
    package mutating func give(_ input: GossipInput, to index: Int) -> [GossipEffect] {
        guard let effects = nodes[index].process?.inPlace({ $0.handle(input, at: now) }) else { return [] }
        for effect in effects { carryOut(effect, of: index) }
        observe(index)
        schedule(index)
        return effects
    }

    mutating func schedule(_ index: Int) {
        guard let deadline = nodes[index].process?.gossip.nextDeadline else { return }
        if let scheduled = nodes[index].scheduledTick, scheduled <= deadline, scheduled > now { return }
        let time = max(deadline, now)
        nodes[index].scheduledTick = time
        queue.add(.tick(index), at: time)
    }

    /// Runs for the given time, or until the condition holds. The condition is checked every `grain`.
    /// - Returns: whether the condition held.
    @discardableResult
    package mutating func run(
        for span: Duration, grain: Duration = .milliseconds(5), until condition: ((SimulatedCluster) -> Bool)? = nil
    ) -> Bool {
        let end = now + span
        var nextLook = now + grain
        while let time = queue.nextTime, time <= end {
            if let condition, time > nextLook {
                // Checked before the next event is removed, because the run may continue from here.
                if condition(self) { return true }
                nextLook = time + grain
            }
            guard let (at, event) = queue.next() else { break }
            now = at
            process(event)
        }
        now = end
        return condition?(self) ?? true
    }

    private mutating func process(_ event: Event) {
        switch event {
        case .savedAccess(let index, let run, let state):
            guard nodes[index].run == run, nodes[index].isRunning else { return }
            nodes[index].disk.access = state
            give(.access(.saved(succeeded: true)), to: index)
            give(.access(.inForce(isUnenforced: false)), to: index)
        case .datagram(let datagram, let key, let source, let destination):
            if let key, nodes[Int(destination)].isRunning, !keys(of: Int(destination)).contains(key) { return }
            arrive(datagram, from: Int(source), at: Int(destination))
        case .datagramAtSparePort(let port, let datagram, let index):
            guard nodes[index].sparePorts.remove(port) != nil, !isPaused(index) else { return }
            give(.answeredAtSparePort(port, datagram), to: index)
        case .unreachable(let index, let endpoint):
            give(.portUnreachable(endpoint), to: Int(index))
        case .beacon(let beacon, let source, let index):
            if !isPaused(index) { give(.beacon(beacon, from: source), to: index) }
        case .tick(let index):
            guard let scheduled = nodes[index].scheduledTick, scheduled <= now, !isPaused(index) else { return }
            nodes[index].scheduledTick = nil
            give(.tick, to: index)
        case .committed(let index, let run, let commit):
            guard nodes[index].run == run, nodes[index].isRunning else { return }
            nodes[index].disk.own = commit
            nodes[index].disk.reserved = max(nodes[index].disk.reserved, commit.reserved)
            give(.ledger(.committed(commit.record.version)), to: index)
        case .resolved(let index, let run):
            guard nodes[index].run == run, nodes[index].isRunning else { return }
            give(.seeds(nodes[index].seeds.map { seedEndpoint(of: $0, for: index) }), to: index)
        case .resume(let index): resume(index)
        case .renew(let index, let run):
            guard nodes[index].run == run, nodes[index].isRunning else { return }
            renewIdentity(index)
        }
    }

    private func keys(of index: Int) -> [[UInt8]] { nodes[index].process?.inPlace { $0.access?.keys } ?? [] }

    func isPaused(_ index: Int) -> Bool { nodes[index].pausedUntil.map { $0 > now } ?? false }

    private mutating func arrive(_ datagram: IncomingDatagram, from source: Int, at index: Int) {
        guard nodes[index].isRunning else {
            // The kernel of a running machine answers that nothing listens.
            guard nodes[index].isMachineUp, network.isConnected(index, source), !network.loses(&random) else { return }
            let hint = Event.unreachable(at: Int32(source), from: nodes[index].endpoint)
            return queue.add(hint, at: now + network.delay(&random))
        }
        guard !isPaused(index) else {
            if nodes[index].backlog.count < SimulatedNode.socketBuffer {
                nodes[index].backlog.append(datagram)
            }
            return
        }
        trace = Mixing.mix(trace ^ UInt64(bitPattern: now.nanoseconds))
        trace = Mixing.mix(trace ^ UInt64(index) << 32 ^ UInt64(datagram.bytes.count))
        give(.datagrams([datagram]), to: index)
    }

    private mutating func carryOut(_ effect: GossipEffect, of index: Int) {
        switch effect {
        case .send(let bytes, let destination): send(bytes, key: keys(of: index).first, from: index, to: destination)
        case .sendAtDoor(let bytes, let destination): send(bytes, key: nil, from: index, to: destination)
        case .sendFromPort(let port, let bytes, let destination):
            let source = port ?? openSparePort(on: index)
            nodes[index].pingsFromOtherPorts += 1
            send(bytes, key: keys(of: index).first, from: index, port: source, to: destination)
        case .portMoved(let endpoint, let port): nodes[index].disk.movedPorts[endpoint] = port
        case .saveAccess(let state): queue.add(.savedAccess(index, run: nodes[index].run, state), at: now + commitTime)
        case .keepalive(let destination, let beacon):
            // It costs bytes on the wire, but hardly any work, so it does not count as a datagram.
            nodes[index].bytesSent += Self.packetOverhead + (beacon?.bytes.count ?? 0)
            if Self.isOnLAN(destination) { nodes[index].packetsSentToLANs += 1 }
            guard let (target, source, _) = carry(from: index, to: destination), let beacon, !network.loses(&random)
            else { break }
            guard let time = arrival(of: beacon.bytes.count, from: index, to: target, at: destination) else { break }
            queue.add(.beacon(beacon, from: source, to: target), at: time)
        case .commit(let commit):
            queue.add(.committed(index, run: nodes[index].run, commit), at: now + commitTime)
        case .peersChanged(let changed):
            for nodeID in changed { heard(of: nodeID, by: index) }
        case .settled(let settings): nodes[index].disk.settings = settings
        case .contradicted: nodes[index].contradictions = ["settings differ"]
        case .objected(let reason): nodes[index].contradictions = [reason]
        case .takeNewIdentity:
            nodes[index].wantsNewIdentity = true
            queue.add(.renew(index, run: nodes[index].run), at: now + .milliseconds(10))
        case .event(let event):
            if keepsEvents { nodes[index].events.append((now, event)) }
            judge(event, of: index)
        case .resolveSeeds:
            queue.add(.resolved(index, run: nodes[index].run), at: now + .milliseconds(1))
        case .revocationsChanged, .ownersChanged, .pathChanged, .keyRing, .welcomed, .translated: break
        case .requestEnded(let number, let reply): nodes[index].replies[number] = reply
        case .requested, .documentsChanged, .rosterChanged, .refused: break
        }
    }

    private mutating func openSparePort(on index: Int) -> UInt16 {
        lastSparePort = Router.sparePorts.contains(lastSparePort + 1) ? lastSparePort + 1 : Router.sparePorts.lowerBound
        nodes[index].sparePorts.insert(lastSparePort)
        return lastSparePort
    }

    private mutating func send(
        _ bytes: [UInt8], key: [UInt8]?, from index: Int, port: UInt16? = nil, to destination: Endpoint
    ) {
        let length = bytes.count + DatagramHeader.sealingOverhead
        datagrams += 1
        nodes[index].datagramsSent += 1
        nodes[index].bytesSent += length + Self.packetOverhead
        if Self.isOnLAN(destination) {
            nodes[index].bytesSentOnLAN += length + Self.packetOverhead
            nodes[index].packetsSentToLANs += 1
        }
        if length > DatagramHeader.maxDatagramBytes {
            invariants.broken("node \(index) sent a datagram of \(length) bytes", at: now)
        }
        guard let (target, source, sparePort) = carry(from: index, port: port, to: destination) else { return }
        let datagram = IncomingDatagram(bytes: bytes, source: source, isAtDoor: key == nil)
        for _ in 0..<(network.duplicates(&random) ? 2 : 1) where !network.loses(&random) {
            let event =
                sparePort.map { Event.datagramAtSparePort($0, datagram, to: target) }
                ?? Event.datagram(datagram, key: key, from: Int32(index), to: Int32(target))
            if let time = arrival(of: length, from: index, to: target, at: destination) { queue.add(event, at: time) }
        }
    }

    /// When a datagram of this length arrives. Nil if a queue drops it.
    private mutating func arrival(of length: Int, from index: Int, to target: Int, at endpoint: Endpoint) -> Instant? {
        let delay = network.delay(&random)
        guard !Self.isOnLAN(endpoint) else { return now + delay }
        return network.cross(length + Self.packetOverhead, from: index, to: target, at: now, using: &random)
            .map { $0 + delay }
    }
}
