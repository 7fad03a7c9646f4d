internal import Access
internal import Crypto
internal import FoundationEssentials
internal import Gossip
internal import Keys
internal import LeaseLedger
internal import LeaseStore

/// swift-crypto's SHA-256, Ed25519 and HPKE for the roster. Signatures and sealed keys are bound to the cluster.
struct NodeCryptography: AccessCryptography {
    let entropy = ClusterKey().bytes
    private let sealing: KeyRingSealing
    private let clusterID: UInt64

    init(_ sealing: KeyRingSealing, clusterID: UInt64) {
        self.sealing = sealing
        self.clusterID = clusterID
    }

    var agreementKey: [UInt8] { sealing.publicKey }

    func digest(_ bytes: [UInt8]) -> [UInt8] { Array(SHA256.hash(data: bytes)) }

    func nodeID(of publicKey: [UInt8]) -> NodeID { NodeIdentity.nodeID(of: publicKey) }

    func publicKey(ofSeed seed: [UInt8]) -> [UInt8] { NodeIdentity(privateKeyBytes: seed)?.publicKey ?? [] }

    func sign(_ bytes: [UInt8], withSeed seed: [UInt8]) -> [UInt8] {
        NodeIdentity(privateKeyBytes: seed)?.sign(bytes, clusterID: clusterID) ?? []
    }

    func verify(_ signature: [UInt8], _ bytes: [UInt8], _ publicKey: [UInt8]) -> Bool {
        NodeIdentity.verify(signature, of: bytes, by: publicKey, clusterID: clusterID)
    }

    func seal(_ secret: [UInt8], to agreementKey: [UInt8]) -> [UInt8]? {
        KeyRingSealing.seal(secret, to: agreementKey, clusterID: clusterID)
    }

    func open(_ sealed: [UInt8]) -> [UInt8]? { sealing.open(sealed, clusterID: clusterID) }
}
