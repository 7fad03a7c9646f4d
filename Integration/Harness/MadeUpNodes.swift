internal import Addressing
internal import Agent
internal import Gossip
internal import Keys
internal import LeaseLedger
internal import LeaseStore

/// A validly signed record of a node at an address that nobody uses.
private func madeUpRecord(_ number: Int, clusterID: UInt64, claim: Claim? = nil) -> SignedRecord {
    let identity = NodeIdentity()
    let address = AnyIPAddress.v4(IPv4Address(bits: 0xC612_0001 + UInt32(number)))
    let record = NodeRecord(
        nodeID: identity.nodeID, publicKey: identity.publicKey, version: RecordVersion(sequence: 1, runNonce: 1),
        name: "made-up-\(number)", fingerprint: 0, endpoint: Endpoint(address: address, port: 8473), publicIP: address,
        backend: .vxlan(vni: 1, vtepMAC: MACAddress(locallyAdministered: UInt64(number) << 8)), software: "test",
        claim: claim)
    return SignedRecord(record) { identity.sign($0, clusterID: clusterID) }
}

extension Node {
    /// Adds `count` peers to the store of a stopped node. Their records are real ones of the same cluster, but the
    /// machines never answer. They get the first subnets of the network that no known node holds.
    func rememberPeers(_ count: Int) throws {
        let store = try LeaseStore(stateDirectory: stateFolder)
        let state = try store.load()
        guard let clusterID = state.clusterID, let pool = state.settings?.pool else {
            throw LabError("\(name) knows no cluster yet")
        }
        let taken = Set((state.peers.map(\.record.claim) + [state.own?.claim]).compactMap { $0?.subnet })
        let free = (0..<pool.count).lazy.compactMap { pool.subnet(at: $0) }.filter { !taken.contains($0) }.prefix(count)
        let peers = free.enumerated().map { number, subnet in
            let claim = Claim(subnet: subnet, claimClass: .confirmed, tenure: 12, epoch: 1)
            return StoredPeer(record: madeUpRecord(number, clusterID: clusterID, claim: claim))
        }
        guard peers.count == count else { throw LabError("\(pool.network) has no room for \(count) peers") }
        try store.writePeers(upserts: peers)
    }
}

/// An attacker who has the cluster's key but runs no feltd. It invents nodes, and sends messages from them and about
/// them.
struct KeyHolder {
    private let sealer: DatagramSealer
    private let clusterID: UInt64
    private let sender: DatagramSender
    private var counters: [NodeID: UInt64] = [:]

    /// Sends to the node from a host of the lab.
    init(in space: NetworkNamespace, of lab: Lab, to node: Node) throws {
        let cluster = try node.leasectl.status().cluster
        guard let clusterID = UInt64(cluster, radix: 16) else { throw LabError("\(cluster) is no cluster's identity") }
        self.clusterID = clusterID
        sealer = DatagramSealer(ring: try KeyFile(path: lab.keyFile).read())
        sender = try DatagramSender(in: space, to: node.address)
    }

    func madeUp(_ number: Int) -> SignedRecord { madeUpRecord(number, clusterID: clusterID) }

    /// A record whose signature is wrong.
    func forged(_ number: Int) -> SignedRecord {
        SignedRecord(madeUp(number).record) { NodeIdentity().sign($0, clusterID: clusterID) }
    }

    /// Sends one datagram from `speaker` which says that another node is alive.
    mutating func say(_ record: SignedRecord, as speaker: SignedRecord) {
        let counter = counters[speaker.nodeID, default: 0] + 1
        counters[speaker.nodeID] = counter
        let header = DatagramHeader(
            clusterID: clusterID, sender: speaker.nodeID, incarnation: 1, runNonce: 1, counter: counter)
        let message = GossipMessage.record(record, liveness: .alive, incarnation: 1)
        // The node needs longer to verify a signature than this needs to send a datagram.
        sender.send(sealer.seal(Datagram(header: header, messages: [message]).encoded()), pause: 400)
    }
}
