internal import Addressing
package import ControlAPI
package import Formats
package import LeaseLedger
package import LeaseStore

/// Felt's own export, version 1. Records and revocations carry their nodes' signatures, so that nobody can change them.
package struct FeltDocument {
    package var clusterID: UInt64?
    package var settings: NetworkSettings?
    package var peers: [StoredPeer] = []
    package var revocations: [StoredRevocation] = []

    package static let version = 1

    /// - Parameter leases: for people. An import ignores them.
    package static func tree(_ state: StoredState, leases: [LeaseInfo]) throws -> JSONValue {
        var records = state.peers
        if let own = state.own, let record = own.record {
            records.append(StoredPeer(record: record, incarnation: own.incarnationReserved))
        }
        return .object([
            "format": .string(DocumentFormat.felt.rawValue), "version": .number(version),
            "cluster": state.clusterID.map { .string($0.hexadecimal) } ?? .null,
            "settings": state.settings.map(tree) ?? .null, "leases": try JSONValue(encoding: leases),
            "records": .array(
                records.map { peer in
                    .object([
                        "node": .string(peer.record.record.name), "nodeID": .string("\(peer.record.nodeID)"),
                        "subnet": peer.record.claim.map { .string("\($0.subnet)") } ?? .null,
                        "incarnation": .number(peer.incarnation),
                        "body": .string(DocumentFile.base64(peer.record.body)),
                        "signature": .string(DocumentFile.base64(peer.record.signature)),
                    ])
                }),
            "revocations": .array(
                state.revocations.map { stored in
                    .object([
                        "nodeID": .string("\(stored.revocation.nodeID)"),
                        "claimEpoch": .number(stored.revocation.claimEpoch),
                        "encoded": .string(DocumentFile.base64(stored.encoded)),
                    ])
                }),
        ])
    }

    private static func tree(_ settings: NetworkSettings) -> JSONValue {
        let pool = settings.pool
        return .object([
            "network": .string("\(pool.network)"), "subnetLength": .number(pool.subnetLength),
            "subnetMin": .string("\(pool.subnetMin)"), "subnetMax": .string("\(pool.subnetMax)"),
            "backend": .string(settings.backend.label), "vni": .number(settings.vni),
            "vxlanPort": .number(settings.vxlanPort), "directRouting": .bool(settings.directRouting),
            "automatic": .bool(settings.isAutomatic), "encrypted": .bool(settings.isEncrypted),
        ])
    }

    package init(parsing bytes: [UInt8], file: String) throws {
        let tree: JSONValue
        do { tree = try JSONValue(parsing: bytes) } catch {
            if error.isTooLarge { throw DocumentError(file, "is too large: \(error); restore a backup instead") }
            throw DocumentError(
                file, "is not JSON: \(error); name a file that leasectl export wrote, or another --format")
        }
        let root = DocumentPlace(file: file, name: "", value: tree)
        let format = try root.required("format")
        guard try format.text == DocumentFormat.felt.rawValue else {
            throw format.error("is not \"felt\"; name a file that leasectl export wrote, or another --format")
        }
        let version = try root.required("version")
        guard try version.number(in: 1...Int.max) <= Self.version else {
            throw version.error("is from a newer release; import it with that release's leasectl")
        }
        clusterID = try root.member("cluster").map { place in
            guard let number = UInt64(try place.text, radix: 16) else { throw place.error("is not 16 digits") }
            return number
        }
        settings = try root.member("settings").map(Self.settings)
        guard let clusterID else { return }
        peers = try root.member("records")?.elements.map { try Self.peer($0, clusterID) } ?? []
        revocations = try root.member("revocations")?.elements.map { try Self.revocation($0, clusterID) } ?? []
    }

    private static func settings(_ place: DocumentPlace) throws -> NetworkSettings {
        let address = { (key: String) in try place.required(key).parsed { try IPv4Address(parsing: $0) } }
        let backend = try place.required("backend")
        guard let kind = BackendKind(label: try backend.text) else {
            throw backend.error("is not vxlan, host-gw, wireguard or alloc; write one of them")
        }
        let network = try place.required("network").parsed { try IPv4Block(parsing: $0) }
        let length = try place.required("subnetLength").number(in: 1...30)
        let pool: SubnetPool
        do {
            pool = try SubnetPool(
                network: network, subnetLength: length, subnetMin: try address("subnetMin"),
                subnetMax: try address("subnetMax"))
        } catch let error as SubnetPoolError {
            throw place.error("\(error)")
        }
        var settings = NetworkSettings(
            pool: pool, backend: kind, vni: try place.required("vni").number(in: 1...16_777_215),
            vxlanPort: try place.required("vxlanPort").number(in: 1...65_535),
            directRouting: try place.required("directRouting").flag)
        settings.isAutomatic = try place.member("automatic")?.flag ?? false
        return try place.member("encrypted")?.flag == true && kind == .vxlan ? settings.encrypted : settings
    }

    private static func peer(_ place: DocumentPlace, _ clusterID: UInt64) throws -> StoredPeer {
        guard
            let record = try? SignedRecord(
                body: try place.required("body").bytes, signature: try place.required("signature").bytes)
        else { throw place.error("is not a record of this release; export it again") }
        guard NodeIdentity.verify(record, clusterID: clusterID) else {
            throw place.error("its signature is not node \(record.nodeID)'s; the file was changed: export it again")
        }
        return StoredPeer(
            record: record, incarnation: try place.required("incarnation").number(in: 0...UInt64.max))
    }

    private static func revocation(_ place: DocumentPlace, _ clusterID: UInt64) throws -> StoredRevocation {
        let encoded = try place.required("encoded").bytes
        guard let signed = StoredRevocation.decode(encoded), NodeIdentity.verify(signed, clusterID: clusterID) else {
            throw place.error("is not a revocation of this cluster; export it again")
        }
        return StoredRevocation(signed.revocation, encoded: encoded)
    }
}
