internal import Glibc
package import LeaseLedger
internal import POSIX

/// A node's database: <state-dir>/felt.db. Used by one isolation domain; one daemon at a time.
///
/// Own state, settings, keys and revocations are on the disk when the call returns. Peers' records and the journal are
/// written lazily and may be lost in a power loss, because the peers have them too. Nothing is written periodically, or
/// without a change.
package final class LeaseStore {
    /// How much of a commit survives a power loss.
    private enum Durability: String {
        /// The whole commit.
        case full = "FULL"
        /// Everything up to some earlier commit. The database stays whole.
        case lazy = "NORMAL"
    }

    /// The row of `cluster` as it was last written.
    private struct ClusterRow: Equatable {
        var clusterID: UInt64?
        var settings: NetworkSettings?
        var agreed: Bool
    }

    package let path: String
    package let opening: Opening
    /// Transactions committed since the store was opened.
    package private(set) var writes: UInt64 = 0

    // Destroyed in this order: the lock outlives the connection.
    private let connection: Connection
    private let lock: DaemonLock

    private let bootID = currentBootID()
    private var durability: Durability?
    private var committedOwn: OwnState?
    private var committedCluster: ClusterRow?
    private let clusterFile: ClusterFile
    private var clusterContents: ClusterFile.Contents
    /// The file that is open, by device and inode.
    private let place: Files.Place?

    /// The journal's length. The oldest events are removed.
    package static let journalLength = 1_000
    /// How many of these may be outages and returns of peers and paths, which must not displace the leases' history.
    private static let maxOutageEvents = 500

    /// Opens or creates the store. Sets a damaged database aside.
    /// - Throws: `.directory`, `.inUse`, `.notADatabase`, `.otherApplication`, `.newerSchema`, and system errors.
    package init(stateDirectory: String) throws(StoreError) {
        try DatabaseFiles.prepareDirectory(stateDirectory)
        let path = StateDirectory(stateDirectory)[.database]
        let lock = try DaemonLock(besides: path)
        DatabaseFiles.remove(path + ".new")

        var found: Opening = .existing
        switch try DatabaseFiles.condition(of: path) {
        case .usable:
            if let detail = try Self.damage(at: path) {
                found = .openedFresh(try DatabaseFiles.setAside(path, .malformed, detail: detail))
            }
        case .damaged(let reason): found = .openedFresh(try DatabaseFiles.setAside(path, reason, detail: ""))
        case .absent: found = .created
        }
        if found != .existing { try Self.create(path) }
        let connection = try Self.open(path)
        let version = try Schema.check(connection)
        if version < Schema.version {
            try Schema.migrate(connection, from: version)
            found = .migrated(from: version)
        }
        self.connection = connection
        self.path = path
        self.lock = lock
        place = Files.place(of: path)
        clusterFile = ClusterFile(stateDirectory: stateDirectory)
        clusterContents = clusterFile.read() ?? ClusterFile.Contents()
        opening = found
    }

    /// Whether the open database still has its name. If not, writes are lost when this process ends.
    package var isInPlace: Bool { place != nil && place == Files.place(of: path) }

    /// Leaves the files as they are when the store is closed, so that they can be set aside.
    package func abandon() { connection.keepLogOnClose(true) }

    /// SQLite's description of the damage to an existing database. Nil if the database is usable. Changes no file.
    private static func damage(at path: String) throws(StoreError) -> String? {
        do {
            let connection = try Connection(path: path, access: .readWrite)
            connection.keepLogOnClose(true)
            _ = try Schema.check(connection)
            let answer = try connection.text("PRAGMA quick_check(1)")
            guard answer == "ok" else { return answer ?? "quick_check gave no answer" }
            connection.keepLogOnClose(false)
            return nil
        } catch {
            // The header is SQLite's, so "not a database" means that the rest is damaged.
            guard error.kind == .damaged || error.kind == .notADatabase else { throw error }
            return error.detail
        }
    }

    /// Creates an empty database under a temporary name, so that felt.db is never incomplete. One fsync at the end
    /// replaces ten, which would take most of the time of a first start.
    private static func create(_ path: String) throws(StoreError) {
        let temporary = path + ".new"
        do {
            do {
                let file = try Descriptor(opening: temporary, flags: O_WRONLY | O_CREAT | O_EXCL, mode: 0o600)
                do {
                    let connection = try Connection(path: temporary, access: .readWrite, shownAs: path)
                    try connection.execute("PRAGMA synchronous = OFF; PRAGMA journal_mode = MEMORY")
                    try Schema.migrate(connection, from: 0)
                    try connection.execute("PRAGMA journal_mode = WAL")
                }
                try file.sync()
            }
            try Files.rename(temporary, to: path)
            try Files.syncDirectory(Files.parent(of: path))
        } catch {
            DatabaseFiles.remove(temporary)
            throw StoreError(from: error, path: path)
        }
    }

    private static func open(_ path: String) throws(StoreError) -> Connection {
        let connection = try Connection(path: path, access: .readWrite)
        // A checkpoint at 2 MiB is rare enough to spare flash, and the cache stays small.
        try connection.execute(
            """
            PRAGMA journal_mode = WAL; PRAGMA wal_autocheckpoint = 512; PRAGMA journal_size_limit = 2097152;
            PRAGMA cache_size = -512; PRAGMA temp_store = MEMORY; PRAGMA trusted_schema = OFF;
            PRAGMA cell_size_check = ON;
            """)
        return connection
    }

    // MARK: Reading

    /// Everything but the journal.
    package func load() throws(StoreError) -> StoredState {
        var state = try connection.readState(keys: true)
        if state.skippedCount == 0 {
            committedOwn = state.own
            committedCluster = ClusterRow(
                clusterID: state.clusterID, settings: state.settings, agreed: state.settingsAgreed)
        }
        if !state.merge(clusterFile) {
            let known = ClusterFile.Contents(
                clusterID: state.clusterID, settings: state.settingsAgreed ? state.settings : nil, keys: state.keys)
            if known != ClusterFile.Contents() { try? updateClusterFile { $0 = known } }
        }
        return state
    }

    /// The newest events, oldest first.
    package func events(newest count: Int = journalLength) throws(StoreError) -> [JournalEntry] {
        try connection.readEvents(newest: count)
    }

    // MARK: Writing

    /// Durable when it returns. Writes nothing if nothing changed.
    package func commitOwn(_ own: OwnState) throws(StoreError) {
        guard own != committedOwn else { return }
        try write(.full) {
            let upsert = try connection.prepareUpsert(
                "own", key: ["id"],
                [
                    "node_id", "sequence_reserved", "incarnation_reserved", "body", "signature", "claim_subnet",
                    "claim_class", "claim_tenure", "claim_epoch", "tenure_seconds", "hint", "vtep_mac",
                    "cluster_time",
                ])
            try upsert.run([
                .integer(1), .blob(own.nodeID.networkBytes), .unsigned(own.sequenceReserved),
                .unsigned(own.incarnationReserved),
                own.record.map { .blob($0.body) } ?? .null, own.record.map { .blob($0.signature) } ?? .null,
                .printed(own.claim?.subnet), .unsigned(own.claim.map { UInt64($0.claimClass.rawValue) }),
                .unsigned(own.claim.map { UInt64($0.tenure) }), .unsigned(own.claim?.epoch),
                .unsigned(own.tenureSeconds), .printed(own.hint), .printed(own.vtepMAC),
                .unsigned(UInt64(own.clusterTime.seconds)),
            ])
        }
        committedOwn = own
    }

    /// Saves the cluster's identity and settings. Durable when it returns.
    package func saveSettings(clusterID: UInt64?, _ settings: NetworkSettings?, agreed: Bool) throws(StoreError) {
        let row = ClusterRow(clusterID: clusterID, settings: settings, agreed: agreed)
        // The file comes first: if the two differ after a crash, the file is newer.
        try updateClusterFile {
            $0.clusterID = clusterID
            $0.settings = agreed ? settings : nil
        }
        guard row != committedCluster else { return }
        try write(.full) {
            let upsert = try connection.prepareUpsert(
                "cluster", key: ["id"],
                [
                    "cluster", "agreed", "network", "subnet_length", "subnet_min", "subnet_max", "backend", "vni",
                    "vxlan_port", "direct_routing", "settings",
                ])
            try upsert.run([
                .integer(1),
                clusterID.map { id in .blob((0..<8).map { UInt8(truncatingIfNeeded: id >> (56 - 8 * $0)) }) } ?? .null,
                .flag(agreed), .printed(settings?.pool.network),
                .unsigned(settings.map { UInt64($0.pool.subnetLength) }), .printed(settings?.pool.subnetMin),
                .printed(settings?.pool.subnetMax), .printed(settings?.backend.label),
                .unsigned(settings.map { UInt64($0.vni) }), .unsigned(settings.map { UInt64($0.vxlanPort) }),
                settings.map { .flag($0.directRouting) } ?? .null, settings.map { .blob($0.encoded) } ?? .null,
            ])
        }
        committedCluster = row
    }

    /// Writes the cluster file if it changed or is missing. Durable when it returns.
    private func updateClusterFile(_ change: (inout ClusterFile.Contents) -> Void) throws(StoreError) {
        var wanted = clusterContents
        change(&wanted)
        guard wanted != clusterContents || !Files.exists(clusterFile.path) else { return }
        try clusterFile.write(wanted)
        clusterContents = wanted
    }

    /// Writes changes of peers in one lazy transaction.
    package func writePeers(upserts: [StoredPeer], removals: [NodeID] = []) throws(StoreError) {
        guard !upserts.isEmpty || !removals.isEmpty else { return }
        try write(.lazy) {
            let remove = try connection.prepare("DELETE FROM peers WHERE node_id = ?")
            for nodeID in removals { try remove.run([.blob(nodeID.networkBytes)]) }
            let upsert = try connection.prepareUpsert(
                "peers", key: ["node_id"], ["body", "signature", "incarnation", "unreachable_seconds"])
            for peer in upserts {
                try upsert.run([
                    .blob(peer.record.nodeID.networkBytes), .blob(peer.record.body), .blob(peer.record.signature),
                    .unsigned(peer.incarnation), .unsigned(peer.lastHeard.map { UInt64($0.seconds) }),
                ])
            }
        }
    }

    /// Adds and removes revocations. Durable when it returns.
    package func writeRevocations(additions: [StoredRevocation], removals: [Revocation] = []) throws(StoreError) {
        guard !additions.isEmpty || !removals.isEmpty else { return }
        try write(.full) {
            let remove = try connection.prepare("DELETE FROM revocations WHERE node_id = ? AND claim_epoch = ?")
            for gone in removals { try remove.run([.blob(gone.nodeID.networkBytes), .unsigned(gone.code)]) }
            let upsert = try connection.prepareUpsert("revocations", key: ["node_id", "claim_epoch"], ["encoded"])
            for added in additions {
                try upsert.run([
                    .blob(added.revocation.nodeID.networkBytes), .unsigned(added.revocation.code),
                    .blob(added.encoded),
                ])
            }
        }
    }

    /// Replaces the leases of machines that still run flannel. Durable when it returns. Few clusters have any, so the
    /// first ones make the table.
    package func saveFlannelLeases(_ leases: [FlannelLease]) throws(StoreError) {
        try write(.full) {
            try connection.execute(
                """
                CREATE TABLE IF NOT EXISTS flannel (
                    subnet TEXT PRIMARY KEY, public_ip TEXT NOT NULL, vtep_mac TEXT
                ) STRICT, WITHOUT ROWID;
                DELETE FROM flannel;
                """)
            let insert = try connection.prepare("INSERT INTO flannel (subnet, public_ip, vtep_mac) VALUES (?, ?, ?)")
            for lease in leases {
                try insert.run([.printed(lease.subnet), .printed(lease.publicIP), .printed(lease.vtepMAC)])
            }
        }
    }

    /// Replaces the cluster's keys, the sealing key first. Durable when it returns; removed keys are overwritten.
    package func saveKeys(_ keys: [[UInt8]]) throws(StoreError) {
        guard keys.allSatisfy({ $0.count == StoredState.keyLength }) else {
            throw StoreError(.unexpected, path: path, detail: "a cluster key is not \(StoredState.keyLength) bytes")
        }
        try updateClusterFile { $0.keys = keys }
        try write(.full) {
            // A key that stays keeps its row, including columns of a later release.
            try connection.execute(
                """
                PRAGMA secure_delete = ON; DELETE FROM keys WHERE position < 0; UPDATE keys SET position = -1 - position
                """)
            let move = try connection.prepare(
                """
                UPDATE keys SET position = ?1
                WHERE position = (SELECT max(position) FROM keys WHERE position < 0 AND key = ?2)
                """)
            let insert = try connection.prepare("INSERT OR IGNORE INTO keys (position, key) VALUES (?, ?)")
            for (position, key) in keys.enumerated() {
                try move.run([.integer(Int64(position)), .blob(key)])
                try insert.run([.integer(Int64(position)), .blob(key)])
            }
            try connection.execute("DELETE FROM keys WHERE position < 0; PRAGMA secure_delete = OFF")
        }
    }

    /// Appends to the journal in one lazy transaction.
    package func append(events: [JournalEvent]) throws(StoreError) {
        guard !events.isEmpty else { return }
        try write(.lazy) {
            let insert = try connection.prepare(
                "INSERT INTO events (kind, json, boot_seconds, boot_id) VALUES (?, ?, ?, ?)")
            for event in events.suffix(Self.journalLength) {
                let length = event.json.utf8.count
                let json = length <= JournalEvent.maxJSONBytes ? event.json : #"{"omittedBytes":\#(length)}"#
                try insert.run([
                    .text(String(event.kind.prefix(JournalEvent.maxKindBytes))), .text(json),
                    .unsigned(event.bootSeconds), .text(bootID),
                ])
            }
            try connection.execute(
                """
                DELETE FROM events WHERE number IN (
                    SELECT number FROM events
                    WHERE kind IN ('memberUnreachable', 'memberLeft', 'memberAlive', 'pathLost', 'pathRegained')
                    ORDER BY number DESC LIMIT -1 OFFSET \(Self.maxOutageEvents));
                DELETE FROM events WHERE number IN (
                    SELECT number FROM events ORDER BY number DESC LIMIT -1 OFFSET \(Self.journalLength))
                """)
        }
    }

    /// Copies the log into the database and empties it, as far as readers allow. Closing the store does the same.
    package func checkpoint() throws(StoreError) { try connection.execute("PRAGMA wal_checkpoint(TRUNCATE)") }

    /// Runs one transaction and counts it.
    private func write(_ wanted: Durability, _ body: () throws -> Void) throws(StoreError) {
        if durability != wanted {
            try connection.execute("PRAGMA synchronous = \(wanted.rawValue)")
            durability = wanted
        }
        try connection.transaction { try body() }
        writes += 1
    }
}
