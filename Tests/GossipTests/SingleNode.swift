import Addressing
import LeaseLedger

@testable import Gossip

extension NodeRecord {
    static func ofTest(_ number: UInt64) -> NodeRecord {
        NodeRecord(
            nodeID: NodeID(bits: UInt128(number) << 96 | 1), publicKey: Array(repeating: 0, count: 32),
            version: RecordVersion(sequence: 5, runNonce: 1), name: "node-\(number)", fingerprint: number,
            endpoint: Endpoint(address: .v4(IPv4Address(bits: 0xC0A8_0100 + UInt32(number))), port: 8473),
            publicIP: .v4(IPv4Address(bits: 0xC0A8_0100)), backend: .alloc, software: "test")
    }
}

extension SignedRecord {
    /// - Parameter signature: tests that verify signatures treat 1 as genuine.
    init(ofTest record: NodeRecord, signature: UInt8 = 1) {
        self.init(record, sign: { _ in Array(repeating: signature, count: 64) })
    }
}

extension GossipMessage {
    /// A live node's record.
    static func live(_ record: NodeRecord, signature: UInt8 = 1) -> GossipMessage {
        .record(SignedRecord(ofTest: record, signature: signature), liveness: .alive, incarnation: 5)
    }
}

extension GossipConfiguration {
    init(ofTest own: NodeRecord, hasSeeds: Bool, network: String = "10.244.0.0/16") throws {
        self.init(
            identity: LeaseLedger.Identity(
                clusterID: 1, nodeID: own.nodeID, publicKey: own.publicKey, runNonce: 5,
                sign: { _ in Array(repeating: 1, count: 64) }),
            own: own, reserved: 1 << 16,
            offer: SettingsOffer(settings: try testSettings(network), agreed: true, named: 1),
            verifyRecord: { _ in true }, verifyRevocation: { _ in true }, tunnels: { _ in [.alloc] },
            hasSeeds: hasSeeds, randomSeed: 1)
    }
}

/// One node on virtual time. The test makes up the datagrams of its peers.
struct SingleNode {
    private(set) var gossip: Gossip
    private(set) var now = Instant(nanoseconds: 1 << 40)
    private let seeds: [Endpoint]
    /// The number of each peer's last datagram.
    var counters: [NodeID: UInt64] = [:]
    private(set) var events: [NodeEvent] = []
    var sent: [(messages: [GossipMessage], destination: Endpoint)] = []
    /// How often the node woke up without an input.
    var wakeups = 0

    /// - Parameter restored: peers from the store.
    init(_ configuration: GossipConfiguration, restored: [NodeRecord] = [], seeds: [Endpoint] = []) {
        self.seeds = seeds
        let members = restored.map { StoredMember(record: SignedRecord(ofTest: $0), incarnation: 5) }
        gossip = Gossip(configuration: configuration, restored: members)
        take(.start)
    }

    mutating func take(_ input: GossipInput) {
        for effect in gossip.handle(input, at: now) {
            switch effect {
            case .event(let event): events.append(event)
            case .commit(let commit): take(.ledger(.committed(commit.record.version)))
            case .resolveSeeds: take(.seeds(seeds))
            case .send(let bytes, let destination):
                sent.append(((try? Datagram(decoding: bytes))?.messages ?? [], destination))
            default: break
            }
        }
    }

    /// A peer's next datagram.
    /// - Parameter source: by default the peer's own address.
    mutating func datagram(
        _ messages: [GossipMessage], by peer: NodeRecord, from source: Endpoint? = nil
    ) -> IncomingDatagram {
        counters[peer.nodeID, default: 0] += 1
        let header = DatagramHeader(
            clusterID: 1, sender: peer.nodeID, incarnation: 5, runNonce: 1, counter: counters[peer.nodeID] ?? 0)
        return IncomingDatagram(
            bytes: Datagram(header: header, messages: messages).encoded(), source: source ?? peer.endpoint)
    }

    mutating func hear(_ messages: [GossipMessage], by peer: NodeRecord, from source: Endpoint? = nil) {
        take(.datagrams([datagram(messages, by: peer, from: source)]))
    }

    /// The messages that were sent to this endpoint since the last call.
    mutating func takeSent(to destination: Endpoint) -> [GossipMessage] {
        let messages = sent.filter { $0.destination == destination }.flatMap(\.messages)
        sent.removeAll { $0.destination == destination }
        return messages
    }

    /// Lets time pass in which the node gets no processor.
    mutating func starve(for span: Duration) { now = now + span }

    mutating func run(for span: Duration) {
        let end = now + span
        while let due = gossip.nextDeadline, due < end {
            now = max(now, due)
            wakeups += 1
            take(.tick)
        }
        now = end
    }
}
