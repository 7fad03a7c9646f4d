package import Addressing
internal import Formats
internal import LeaseLedger
package import LeaseStore
internal import POSIX

/// The changes of an import, planned before anything is written.
package struct ImportPlan {
    private var clusterID: UInt64?
    private var settings: NetworkSettings?
    private var peers: [StoredPeer] = []
    private var revocations: [StoredRevocation] = []
    private var own: OwnState?
    /// The leases of machines that still run flannel. Nil if the database has the same.
    private var flannelLeases: [FlannelLease]?
    /// The file with the settings of this node. Nil if it stays as it is.
    private var nodeSettings: [UInt8]?
    /// The parts of the document that are not carried over, one sentence each.
    package private(set) var leftOut: [String] = []
    /// The planned changes, one sentence each.
    package private(set) var lines: [String] = []

    /// Takes from Felt's own document what the database does not have yet.
    package init(_ document: FeltDocument, into target: ImportTarget) throws {
        let state = target.state
        if let theirs = document.clusterID, let mine = state.clusterID, theirs != mine {
            throw DocumentError(
                target.document, at: "cluster",
                "is \(theirs.hexadecimal), and this node belongs to \(mine.hexadecimal); import it for another "
                    + "--instance", kind: .conflict)
        }
        if let settings = document.settings { try importSettings(settings, target) }
        clusterID = state.clusterID ?? document.clusterID
        if state.clusterID == nil, let clusterID { lines.append("join cluster \(clusterID.hexadecimal)") }
        var known = Dictionary(state.peers.map { ($0.record.nodeID, $0.record.version) }) { first, _ in first }
        // The newest first: a document that was edited by hand may have a node twice.
        for peer in document.peers.sorted(by: { $0.record.version > $1.record.version }) {
            let (nodeID, version) = (peer.record.nodeID, peer.record.version)
            guard nodeID != state.own?.nodeID, known[nodeID].map({ $0 < version }) ?? true else { continue }
            known[nodeID] = version
            peers.append(peer)
        }
        let limit = RecordTable.maxPeers(subnets: (settings ?? state.settings)?.pool.count ?? 0)
        guard known.count <= max(limit, state.peers.count) else {
            throw DocumentError(
                target.document, at: "records",
                "would give this node \(known.count) other members, and the limit is \(limit); "
                    + "remove records from the file",
                kind: .conflict)
        }
        for peer in peers {
            let claim = peer.record.claim.map { ", \($0.subnet)" } ?? ", no subnet"
            lines.append("take the record of \(peer.record.record.name) (\(peer.record.nodeID.short))\(claim)")
        }
        var revoked = Set(state.revocations.map(\.revocation))
        revocations = document.revocations.filter { revoked.insert($0.revocation).inserted }
        for revocation in revocations {
            lines.append("take the revocation of \(revocation.revocation.nodeID.short)'s claim")
        }
    }

    /// Takes from flannel's document the settings, this machine's lease as a pinned claim, and the other leases: their
    /// machines stay reachable until they have moved to Felt.
    /// - Parameter addresses: this machine's.
    package init(
        _ document: FlannelDocument, lease: FlannelDocument.Lease?, addresses: [IPv4Address] = [],
        into target: ImportTarget
    ) throws {
        clusterID = target.state.clusterID
        try importSettings(document.settings, target)
        try importNodeSettings(document.nodeSettings, target)
        leftOut = document.leftOut
        let others = document.leases.filter { $0.key != lease?.key }
        for own in others where addresses.contains(own.publicIP) {
            leftOut.append("leave out \(own.subnet): it is this machine's lease, and --settings-only gives it up")
        }
        keepLeases(others.filter { !addresses.contains($0.publicIP) }, document.settings, target)
        guard let lease else { return }
        try checkFree(lease, target)
        var own = target.state.own ?? OwnState(nodeID: OwnState.nobody)
        if let held = own.claim, held.subnet != lease.subnet {
            throw DocumentError(
                target.document, at: lease.key,
                "this node holds \(held.subnet) in Felt: if it has gone back to flannel since, run `leasectl cleanup "
                    + "--for-flannel` first; otherwise import the rest with --settings-only", kind: .conflict)
        }
        let address = lease.vtepMAC.flatMap { $0.isUnicast ? $0 : nil }
        guard own.claim?.claimClass != .pinned || own.vtepMAC != address ?? own.vtepMAC else { return }
        // The machine may have had a claim before it went back to flannel. Peers may have revoked that one.
        let records = target.state.peers.map(\.record) + [own.record].compactMap(\.self)
        let highest = records.compactMap(\.claim?.epoch).max() ?? 0
        let epoch = own.claim?.epoch ?? min(highest + 1, NodeRecord.maxCounter)
        // An older record may still carry a pin, or say that the node leaves.
        if own.claim == nil { own.record = nil }
        own.claim = Claim(subnet: lease.subnet, claimClass: .pinned, epoch: epoch)
        own.hint = lease.subnet
        lines.append("pin \(lease.subnet) to this node, as flannel's lease of \(lease.publicIP)")
        if let address {
            own.vtepMAC = address
            lines.append("keep \(address) as the VXLAN device's address")
        }
        self.own = own
    }

    private mutating func keepLeases(
        _ leases: [FlannelDocument.Lease], _ settings: NetworkSettings, _ target: ImportTarget
    ) {
        // etcd still has the leases of machines that have moved to Felt. If such a lease differs from the node's
        // record, or the node is down, the lease is kept: feltd finds out whether another feltd runs there.
        let moved = Set(target.state.peers.filter { $0.lastHeard == nil }.compactMap { FlannelLease($0.record) })
        var staying: [FlannelLease] = []
        for lease in leases.sorted(by: { $0.subnet < $1.subnet }) {
            let kept = FlannelLease(subnet: lease.subnet, publicIP: lease.publicIP, vtepMAC: lease.vtepMAC)
            guard !moved.contains(kept) else {
                leftOut.append("leave out \(lease.subnet): \(lease.publicIP) has moved to Felt")
                continue
            }
            // flannel gives the subnet to no other machine, whatever the lease's backend.
            staying.append(kept)
            if settings.backend == .wireGuard || settings.backend == .vxlan && lease.vtepMAC == nil {
                leftOut.append(
                    "leave out the route to \(lease.subnet): Felt has no tunnel to it until \(lease.publicIP) moves")
            }
        }
        guard staying != target.state.flannelLeases else { return }
        flannelLeases = staying
        for lease in staying { lines.append("keep \(lease.subnet) for \(lease.publicIP), which runs flannel") }
        if staying.isEmpty { lines.append("keep no subnet for flannel any more") }
    }

    private mutating func importNodeSettings(_ settings: [String: String], _ target: ImportTarget) throws {
        let bytes = Array((try JSONValue(encoding: settings).pretty + "\n").utf8)
        let current = try? Files.read(target.nodeSettings)
        guard bytes != current else { return }
        // Written even if empty: the file also tells feltd that flannel's backend was chosen.
        nodeSettings = bytes
        guard current != nil || !settings.isEmpty else { return }
        let flags = settings.map { "--\($0.key)=\($0.value)" }.sorted().joined(separator: " ")
        lines.append(
            settings.isEmpty
                ? "forget the settings of an earlier import"
                : "run feltd with \(flags); give the same to machines that join without an import")
    }

    private func checkFree(_ lease: FlannelDocument.Lease, _ target: ImportTarget) throws {
        for peer in target.state.peers {
            guard let claim = peer.record.claim, claim.subnet.overlaps(lease.subnet),
                peer.record.nodeID != target.state.own?.nodeID
            else { continue }
            throw DocumentError(
                target.document, at: lease.key,
                "\(claim.subnet) is claimed by \(peer.record.record.name) (\(peer.record.nodeID.short)); release it there "
                    + "first", kind: .conflict)
        }
    }

    private mutating func importSettings(_ settings: NetworkSettings, _ target: ImportTarget) throws {
        guard let mine = target.state.settings, target.state.settingsAgreed else {
            self.settings = settings
            lines.append(
                "take the network \(settings.pool.network), subnets /\(settings.pool.subnetLength) from "
                    + "\(settings.pool.subnetMin) to \(settings.pool.subnetMax), backend \(settings.backend.label)")
            return
        }
        guard mine.agrees(with: settings) else {
            throw DocumentError(
                target.document, at: "settings",
                "are network \(settings.pool.network), backend \(settings.backend.label), and this node's cluster has "
                    + "\(mine.pool.network), \(mine.backend.label), or differ in subnets, VNI or port; a node has one "
                    + "network: import it for another --instance", kind: .conflict)
        }
    }

    /// Writes the changes. Each part is durable before the next, and a second import changes nothing.
    package func carryOut(in target: ImportTarget) throws {
        guard !lines.isEmpty else { return }
        let store = try LeaseStore(stateDirectory: target.stateDirectory)
        _ = try store.load()
        if settings != nil || clusterID != target.state.clusterID {
            try store.saveSettings(clusterID: clusterID, settings ?? target.state.settings, agreed: true)
        }
        if let nodeSettings {
            do { try Files.write(nodeSettings, to: target.nodeSettings, mode: 0o644) } catch {
                throw DocumentError(target.nodeSettings, "cannot be written: \(error.reason)")
            }
        }
        if let own { try store.commitOwn(own) }
        if let flannelLeases { try store.saveFlannelLeases(flannelLeases) }
        try store.writePeers(upserts: peers)
        try store.writeRevocations(additions: revocations)
        try store.checkpoint()
    }
}

extension FlannelLease {
    /// The lease that flannel would have for this node. Nil if it holds no subnet.
    fileprivate init?(_ record: SignedRecord) {
        guard let claim = record.claim, let publicIP = record.record.publicIP.v4 else { return nil }
        var vtepMAC: MACAddress?
        if case .vxlan(_, let address) = record.record.backend { vtepMAC = address }
        self.init(subnet: claim.subnet, publicIP: publicIP, vtepMAC: vtepMAC)
    }
}

/// The database for an import, and its present state.
package struct ImportTarget {
    package let database: String
    package let document: String
    package let state: StoredState

    private static let name = StateDirectory.File.database.rawValue

    package init(database: String, document: String) throws {
        guard database == Self.name || database.hasSuffix("/" + Self.name) else {
            throw DocumentError(
                database, "is not the database of a feltd, which is called \(Self.name); name one with --database"
            )
        }
        self.database = database
        self.document = document
        let reader = LeaseStoreReader(database: database)
        if case .running(let pid) = reader.daemonPresence { throw StoreError(.inUse(pid: pid), path: database) }
        do throws(StoreError) {
            state = try reader.readAll()
        } catch {
            // A node that has never run begins with the imported state.
            guard error.kind == .missing else { throw error }
            state = StoredState()
        }
    }

    fileprivate var nodeSettings: String { StateDirectory(stateDirectory)[.importedSettings] }

    package var stateDirectory: String {
        database.contains("/") ? String(database.dropLast(Self.name.utf8.count + 1)) : "."
    }
}
