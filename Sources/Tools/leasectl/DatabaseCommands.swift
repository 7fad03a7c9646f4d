internal import Addressing
import ArgumentParser
internal import ControlAPI
internal import Dataplane
internal import Documents
internal import Formats
internal import Inspection
internal import LeaseLedger
internal import LeaseStore
internal import Netlink
internal import POSIX
internal import Terminal

struct BackupCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "backup", abstract: "Copy the database while feltd runs.",
        discussion: """
            The copy has the leases, peers, revocations and events, but no key and no identity, so you can store it \
            where keys must not be. To restore it, stop feltd and replace felt.db with the copy. It does not bring back a \
            lost admin: that takes the recovery code and `leasectl access recovery-line`.

            Example: leasectl backup /srv/backup/felt.db
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions
    @Flag(help: "Only print what would be done.")
    var dryRun = false
    @Argument(help: ArgumentHelp("The file to create; it must not exist.", valueName: "file"))
    var file: String

    func run() throws {
        let reader = LeaseStoreReader(database: options.database)
        let state = try reader.read().state
        if dryRun {
            guard !Files.exists(file) else { throw StoreError(.exists, path: file) }
        } else {
            try Progress.during("copying \(options.database)") { () throws(StoreError) in
                try reader.backup(to: file)
            }
        }
        let nodes = state.peers.count + (state.own?.record == nil ? 0 : 1)
        Console.note(
            "\(dryRun ? "would back up" : "backed up") \(options.database) to \(file): \(nodes) nodes, "
                + "\(state.revocations.count) revocations; no key, no identity")
    }
}

struct DatabaseCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "db", abstract: "Check the database.", subcommands: [DatabaseCheck.self])
}

struct DatabaseCheck: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "check", abstract: "Check the whole database. Exits 5 if it is damaged.",
        discussion: """
            Runs SQLite's full integrity check, and checks the schema's version and the signature of every record and \
            revocation. It changes nothing, and works while feltd runs.

            Example: leasectl db check -o json
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions

    func run() throws {
        // Only if the running daemon uses this database.
        let store = try? options.connect().call(ControlMethods.status).store
        let writes = store.flatMap { $0.path == options.database ? $0.writes : nil }
        let report = try Progress.during("checking \(options.database)") { () throws(StoreError) in
            try DatabaseReport(checking: options.database, writes: writes)
        }
        try options.print(report, names: [report.path]) { _ in options.text(Table(facts: report.facts)) }
        if !report.ok { throw ExitCode(Status.unhealthy) }
    }
}

/// The result of a check. The keys are those of `leasectl db check -o json`.
private struct DatabaseReport: Encodable {
    var path: String
    var ok: Bool
    var schema: Int64
    /// Records whose signature was checked.
    var records: Int
    /// Revocations whose signature was checked.
    var revocations: Int
    /// The problems found in the database, one sentence each.
    var problems: [String]
    var daemonRunning: Bool
    /// Transactions since the daemon's start. Null if it does not run.
    @ExplicitNull var writes: UInt64?

    /// - Throws: if the database cannot be read at all.
    init(checking database: String, writes: UInt64?) throws(StoreError) {
        let reader = LeaseStoreReader(database: database)
        path = database
        schema = try reader.schemaVersion()
        problems = try reader.check().map { "integrity: \($0)" }
        let snapshot = try reader.read()
        let state = snapshot.state
        problems += state.skipped.map { "not understood: \($0)" }
        if state.skippedCount > state.skipped.count {
            problems.append("not understood: \(state.skippedCount - state.skipped.count) more rows")
        }
        let signed = state.peers.map(\.record) + [state.own?.record].compactMap(\.self)
        records = signed.count
        revocations = state.revocations.count
        daemonRunning = snapshot.daemon != .down
        self.writes = writes
        if let clusterID = state.clusterID {
            for record in signed where !NodeIdentity.verify(record, clusterID: clusterID) {
                problems.append("signature: the record of \(record.record.name) (\(record.nodeID)) is not that node's")
            }
            for stored in state.revocations {
                let signed = StoredRevocation.decode(stored.encoded)
                guard signed.map({ NodeIdentity.verify($0, clusterID: clusterID) }) != true else { continue }
                problems.append("signature: the revocation of \(stored.revocation.nodeID)'s claim is not valid")
            }
        } else if !signed.isEmpty {
            problems.append("cluster: the database has records and does not say of which cluster")
        }
        ok = problems.isEmpty
    }

    var facts: [Table.Fact] {
        let daemon = daemonRunning ? "running" + (writes.map { ", \($0) writes since its start" } ?? "") : "down"
        return [
            ("Database", path, .plain), ("Schema", "version \(schema)", .plain),
            ("Records", "\(records), and \(revocations) revocations", .plain), ("Daemon", daemon, .plain),
            ("Result", ok ? "nothing is wrong" : "\(problems.count) problems", ok ? .good : .bad),
        ] + problems.map { ("", $0, .plain) }
    }
}

struct ExportCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "export", abstract: "Print the database as JSON.",
        discussion: """
            felt: one JSON document with the records as their machines signed them, no key and no identity. flannel-etcd: \
            keys and values as `etcdctl get --prefix /coreos.com/network` prints them; with -o json, one object.

            Example: leasectl export --format flannel-etcd leases.txt
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions
    @Option(help: "felt or flannel-etcd.")
    var format = DocumentFormat.felt
    @Flag(help: "Only print what would be done.")
    var dryRun = false
    @Argument(help: ArgumentHelp("The file to create (default: standard output).", valueName: "file"))
    var file: String?

    func run() throws {
        let text = try text(of: try StoredCluster(database: options.database))
        guard !dryRun else {
            return Console.note("would write \(text.utf8.count) bytes to \(file ?? "standard output")")
        }
        if let file { try DocumentFile.create(file, text) } else { Console.print(text) }
    }

    private func text(of stored: StoredCluster) throws -> String {
        switch format {
        case .felt: return try FeltDocument.tree(stored.state, leases: stored.leases).pretty + "\n"
        case .flannelEtcd:
            guard let settings = stored.state.settings else {
                throw DocumentError(
                    stored.path, "has no network settings yet; export again when feltd has joined", kind: .notFound)
            }
            let entries = FlannelDocument.entries(settings, stored.leases)
            guard options.output == .json else { return entries.map { "\($0.key)\n\($0.value.line)\n" }.joined() }
            var document = JSONValue.object([:])
            for entry in entries { document[entry.key] = entry.value }
            return document.pretty + "\n"
        }
    }
}

struct ImportCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "import",
        abstract: "Read settings and leases from a file into the database.",
        discussion: """
            feltd must be stopped.

            The format felt is the output of `leasectl export`. Its settings are imported, and any records and \
            revocations that are newer than the database's. The format flannel-etcd imports the network's settings and \
            this machine's lease, which is found by its address. feltd then starts with the same subnet and VXLAN \
            address as flannel. The other machines stay reachable and keep their subnets until they move, too.

            Example: etcdctl get --prefix /coreos.com/network | leasectl import --format flannel-etcd -
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions
    @Option(help: "felt or flannel-etcd.")
    var format = DocumentFormat.felt
    @Flag(help: "Only print what would be done.")
    var dryRun = false
    @Option(
        help: ArgumentHelp(
            "flannel-etcd: the PublicIP of this machine's lease (default: any address of this machine).",
            valueName: "address"))
    var publicIP: String?
    @Option(help: ArgumentHelp("flannel-etcd: the network to import, if the file has several.", valueName: "prefix"))
    var etcdPrefix: String?
    @Flag(help: "flannel-etcd: this machine is new and has no lease.")
    var settingsOnly = false
    @Argument(help: ArgumentHelp("The document; - is standard input.", valueName: "file"))
    var file: String

    func run() throws {
        let bytes = try DocumentFile.read(file)
        let plan: ImportPlan
        let target: ImportTarget
        switch format {
        case .felt:
            let document = try FeltDocument(parsing: bytes, file: file)
            target = try ImportTarget(database: options.database, document: file)
            plan = try ImportPlan(document, into: target)
        case .flannelEtcd:
            let document = try FlannelDocument(parsing: bytes, file: file, prefix: etcdPrefix)
            let addresses = try ownAddresses()
            var lease = try settingsOnly ? nil : ownLease(in: document, addresses)
            // Flannel makes a new MAC address at each boot. The peers know the device's.
            let device = document.settings.deviceName
            if lease?.vtepMAC != nil,
                let address = try DataplaneDriver(readingOnly: true).existingVTEPAddress(of: device)
            {
                lease?.vtepMAC = address
            }
            target = try ImportTarget(database: options.database, document: file)
            plan = try ImportPlan(document, lease: lease, addresses: addresses, into: target)
        }
        if !dryRun { try Progress.during("writing \(options.database)") { try plan.carryOut(in: target) } }
        for line in plan.lines { Console.print("\(dryRun ? "would " : "")\(line.shown)\n") }
        for line in plan.leftOut { Console.note("\(dryRun ? "would " : "")\(line)") }
        if plan.lines.isEmpty { Console.print("nothing to do: the database already has everything\n") }
    }

    /// The address of --public-ip, or those of this machine.
    private func ownAddresses() throws -> [IPv4Address] {
        guard let publicIP else {
            var socket = try NetlinkSocket()
            return try socket.addresses().compactMap(\.address.v4).filter { !$0.isLoopback }.sorted()
        }
        do {
            return [try IPv4Address(parsing: publicIP)]
        } catch {
            throw DocumentError("--public-ip", "\(error)")
        }
    }

    private func ownLease(in document: FlannelDocument, _ own: [IPv4Address]) throws -> FlannelDocument.Lease {
        let found = document.leases.filter { own.contains($0.publicIP) }
        guard found.count <= 1 else {
            let fix =
                Set(found.map(\.publicIP)).count > 1
                ? "name one with --public-ip" : "remove all but the one in this machine's subnet.env from the file"
            throw DocumentError(
                file, at: found.map(\.key).listed(8),
                "are all leases of this machine's addresses; \(fix)", kind: .conflict)
        }
        guard let lease = found.first else {
            let list = { (addresses: [IPv4Address]) in addresses.map(\.description).listed(16) }
            let known = document.leases.map(\.publicIP)
            throw DocumentError(
                file,
                "has no lease of \(own.isEmpty ? "this machine, which has no address" : list(own)) "
                    + "(it has \(known.isEmpty ? "no leases" : "leases of \(list(known))")); "
                    + "name this machine's PublicIP with --public-ip, or take the settings alone with --settings-only",
                kind: .notFound)
        }
        return lease
    }
}
