internal import Addressing
internal import LeaseLedger
internal import POSIX

/// Decodes rows. They are untrusted input: what does not decode is left out, counted and named.
extension Connection {
    func readState(keys: Bool) throws(StoreError) -> StoredState {
        try transaction("DEFERRED") {
            var state = StoredState()
            try readCluster(into: &state)
            try readOwn(into: &state)
            try readPeers(into: &state)
            try readRevocations(into: &state)
            try readFlannelLeases(into: &state)
            if keys { try readKeys(into: &state) }
            return state
        }
    }

    private func readCluster(into state: inout StoredState) throws(StoreError) {
        let settings = try column("settings", of: "cluster")
        let row = try prepare(
            """
            SELECT cluster, agreed, network, network || ' ' || subnet_length || ' ' || subnet_min || ' ' || subnet_max
                || ' ' || backend || ' ' || vni || ' ' || vxlan_port || ' ' || direct_routing, \(settings)
            FROM cluster WHERE id = 1
            """)
        guard try row.step() else { return }
        if !row.isNull(0) {
            if let bytes = row.blob(0, maxBytes: 8), bytes.count == 8 {
                state.clusterID = bytes.reduce(0) { $0 << 8 | UInt64($1) }
            } else {
                state.skip("cluster", "1", "the cluster's identity is not 8 bytes")
            }
        }
        guard !row.isNull(2) || !row.isNull(4) else { return }
        if let encoded = row.blob(4, maxBytes: NetworkSettings.maxEncodedBytes) {
            state.settings = try? NetworkSettings(encoded: encoded)
        } else {
            state.settings = row.text(3, maxBytes: 256).flatMap { NetworkSettings(words: $0) }
        }
        state.settingsAgreed = state.settings != nil && row.integer(1) == 1
        if state.settings == nil { state.skip("cluster", "1", "the network settings are out of range") }
    }

    /// A column's name, or NULL if an earlier release made the table without it. A reader does not migrate.
    private func column(_ name: String, of table: String) throws(StoreError) -> String {
        let columns = "SELECT count(*) FROM pragma_table_info('\(table)') WHERE name = '\(name)'"
        return try integer(columns) == 1 ? name : "NULL"
    }

    private func readOwn(into state: inout StoredState) throws(StoreError) {
        let time = try column("cluster_time", of: "own")
        let row = try prepare(
            """
            SELECT node_id, sequence_reserved, incarnation_reserved, tenure_seconds, body, signature, claim_subnet,
                claim_class, claim_tenure, claim_epoch, hint, vtep_mac, \(time) FROM own WHERE id = 1
            """)
        guard try row.step() else { return }
        guard let nodeID = row.blob(0, maxBytes: 16).flatMap({ NodeID(networkBytes: $0) }),
            let sequence = row.unsigned(1), sequence <= NodeRecord.maxCounter,
            let incarnation = row.unsigned(2), let tenureSeconds = row.unsigned(3)
        else {
            state.skip("own", "1", "nodeID or counters are out of range")
            return
        }
        var own = OwnState(
            nodeID: nodeID, sequenceReserved: sequence, incarnationReserved: incarnation,
            record: SignedRecord(row: row, from: 4), claim: Claim(row: row, from: 6), tenureSeconds: tenureSeconds,
            hint: row.parsed(10) { try IPv4Block(parsing: $0) },
            vtepMAC: row.parsed(11) { try MACAddress(parsing: $0) }.flatMap { $0.isUnicast ? $0 : nil })
        own.clusterTime = ClusterTime(seconds: UInt32(clamping: row.integer(12) ?? 0))
        let missing: [(Int32, String, Bool)] = [
            (4, "record", own.record == nil), (6, "claim", own.claim == nil), (10, "hint", own.hint == nil),
            (11, "vtep_mac", own.vtepMAC == nil),
        ]
        for (column, name, isMissing) in missing where isMissing && !row.isNull(column) {
            state.skip("own", name, "does not decode")
        }
        state.own = own
    }

    private func readPeers(into state: inout StoredState) throws(StoreError) {
        let row = try prepare(
            """
            SELECT node_id, body, signature, incarnation, unreachable_seconds FROM peers
            ORDER BY node_id LIMIT \(StoredState.maxRows)
            """)
        while try row.step() {
            let nodeID = row.blob(0, maxBytes: 16).flatMap { NodeID(networkBytes: $0) }
            guard let nodeID, let record = SignedRecord(row: row, from: 1), record.nodeID == nodeID,
                let incarnation = row.unsigned(3), row.isNull(4) || row.integer(4) != nil
            else {
                state.skip("peers", nodeID?.description ?? "?", "does not decode")
                continue
            }
            state.peers.append(
                StoredPeer(
                    record: record, incarnation: incarnation,
                    lastHeard: row.integer(4).flatMap { UInt32(exactly: $0) }.map { ClusterTime(seconds: $0) }))
        }
    }

    private func readRevocations(into state: inout StoredState) throws(StoreError) {
        let row = try prepare(
            "SELECT node_id, claim_epoch, encoded FROM revocations ORDER BY 1, 2 LIMIT \(StoredState.maxRows)")
        while try row.step() {
            guard let nodeID = row.blob(0, maxBytes: 16).flatMap({ NodeID(networkBytes: $0) }),
                let revocation = row.unsigned(1).flatMap({ Revocation(nodeID: nodeID, code: $0) }),
                let encoded = row.blob(2, maxBytes: StoredRevocation.maxEncodedBytes)
            else {
                state.skip("revocations", "?", "does not decode")
                continue
            }
            state.revocations.append(StoredRevocation(revocation, encoded: encoded))
        }
    }

    private func readFlannelLeases(into state: inout StoredState) throws(StoreError) {
        // The first import makes the table.
        guard try integer("SELECT count(*) FROM sqlite_schema WHERE name = 'flannel'") == 1 else { return }
        let row = try prepare("SELECT subnet, public_ip, vtep_mac FROM flannel LIMIT \(StoredState.maxRows)")
        while try row.step() {
            let vtepMAC = row.parsed(2) { try MACAddress(parsing: $0) }
            guard let subnet = row.parsed(0, { try IPv4Block(parsing: $0) }),
                let publicIP = row.parsed(1, { try IPv4Address(parsing: $0) }), row.isNull(2) || vtepMAC != nil
            else {
                state.skip("flannel", row.text(0) ?? "?", "does not decode")
                continue
            }
            state.flannelLeases.append(FlannelLease(subnet: subnet, publicIP: publicIP, vtepMAC: vtepMAC))
        }
        state.flannelLeases.sort { $0.subnet < $1.subnet }
    }

    private func readKeys(into state: inout StoredState) throws(StoreError) {
        let row = try prepare("SELECT key, position FROM keys ORDER BY position LIMIT \(StoredState.maxRows)")
        while try row.step() {
            if let key = row.blob(0, maxBytes: StoredState.keyLength), key.count == StoredState.keyLength {
                state.keys.append(key)
            } else {
                state.skip("keys", "\(row.integer(1) ?? 0)", "is not \(StoredState.keyLength) bytes")
            }
        }
    }

    /// The newest events, oldest first.
    func readEvents(newest count: Int) throws(StoreError) -> [JournalEntry] {
        let row = try prepare(
            """
            SELECT number, kind, json, boot_seconds, boot_id FROM events
            ORDER BY number DESC LIMIT \(max(0, min(count, StoredState.maxRows)))
            """)
        var entries: [JournalEntry] = []
        while try row.step() {
            guard let number = row.integer(0), let kind = row.text(1, maxBytes: JournalEvent.maxKindBytes),
                let json = row.text(2, maxBytes: JournalEvent.maxJSONBytes), let seconds = row.unsigned(3)
            else { continue }
            entries.append(
                JournalEntry(
                    number: number, event: JournalEvent(kind: kind, json: json, bootSeconds: seconds),
                    bootID: row.text(4) ?? ""))
        }
        return entries.reversed()
    }

    /// The problems that SQLite's full check finds.
    func problems() throws(StoreError) -> [String] {
        let rows = try prepare("PRAGMA integrity_check(100)")
        var problems: [String] = []
        while try rows.step() { problems.append(rows.text(0, maxBytes: 65_536) ?? "?") }
        return problems == ["ok"] ? [] : problems
    }
}

/// Identifies this boot of the machine (random(4), /proc/sys/kernel/random/boot_id). Empty if it cannot be read.
package func currentBootID() -> String {
    let bytes = try? Files.read("/proc/sys/kernel/random/boot_id", limit: 64)
    return String(decoding: bytes ?? [], as: UTF8.self).filter { !$0.isNewline }
}

extension SignedRecord {
    /// Decodes the columns body and signature, beginning at `column`.
    fileprivate init?(row: borrowing Statement, from column: Int32) {
        guard let body = row.blob(column, maxBytes: Self.maxBodyBytes),
            let signature = row.blob(column + 1, maxBytes: Self.signatureLength),
            let record = try? SignedRecord(body: body, signature: signature)
        else { return nil }
        self = record
    }
}

extension Claim {
    /// Decodes the columns subnet, class, tenure and epoch, beginning at `column`.
    fileprivate init?(row: borrowing Statement, from column: Int32) {
        guard let subnet = row.parsed(column, { try IPv4Block(parsing: $0) }),
            let number = row.integer(column + 1).flatMap({ UInt8(exactly: $0) }),
            let tenure = row.integer(column + 2).flatMap({ UInt8(exactly: $0) }), tenure < 64,
            let epoch = row.unsigned(column + 3), epoch <= NodeRecord.maxCounter
        else { return nil }
        let claimClass = ClaimClass(previous: number) ?? ClaimClass(rawValue: number)
        self.init(subnet: subnet, claimClass: claimClass, tenure: tenure, epoch: epoch)
    }
}

extension NetworkSettings {
    /// Parses the settings as release 0.2 wrote them: network, subnet length, first and last subnet, backend, VNI,
    /// VXLAN port, and 0 or 1 for direct routing, separated by spaces.
    init?(words text: String) {
        let words = text.split(separator: " ")
        guard words.count == 8, let network = try? IPv4Block(parsing: words[0]), let length = Int(words[1]),
            let least = try? IPv4Address(parsing: words[2]), let most = try? IPv4Address(parsing: words[3]),
            let pool = try? SubnetPool(network: network, subnetLength: length, subnetMin: least, subnetMax: most),
            let backend = BackendKind(label: String(words[4])), let vni = UInt32(words[5]), (1..<1 << 24).contains(vni),
            let port = UInt16(words[6]), port != 0, let direct = ["0": false, "1": true][words[7]]
        else { return nil }
        self.init(pool: pool, backend: backend, vni: vni, vxlanPort: port, directRouting: direct)
    }
}
