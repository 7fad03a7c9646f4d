internal import ControlAPI
internal import Formats
internal import FoundationEssentials

/// Runs leasectl with one node's socket and database, in its namespace.
struct Leasectl {
    let socket: String
    let database: String
    /// Nil for commands that do not read the kernel.
    var space: NetworkNamespace?

    var base: [String] {
        get throws { [try Binaries.path("leasectl"), "--socket", socket, "--database", database] }
    }

    /// Runs a command, which may fail.
    func run(_ words: [String], environment: [String: String] = [:]) throws -> Command {
        // On a busy machine, several synced writes and the peers' answers may take longer than the default.
        let timeout = words.contains("--wait") && !words.contains("--timeout") ? ["--timeout", "30"] : []
        let command = try base + timeout + words
        return try Command.run(space?.inside(command) ?? command, environment: environment)
    }

    func run(_ words: String...) throws -> Command { try run(words) }

    /// Runs a command that must succeed.
    @discardableResult func must(_ words: String...) throws -> Command {
        let command = try run(words)
        guard command.succeeded else { throw LabError(command.report) }
        return command
    }

    // If feltd does not answer, leasectl reads these two from the database.
    func list() throws -> [Lease] { try (try? ask(ControlMethods.list)) ?? decode(["list"]) }
    func members() throws -> [Member] { try (try? ask(ControlMethods.members)) ?? decode(["members"]) }

    func status() throws -> Status { try ask(ControlMethods.status) }
    /// A node's lease as this node knows it.
    func lease(of node: Node) throws -> Lease? { try list().first { $0.node == node.name } }
    /// One of the daemon's counters.
    func count(_ counter: String) throws -> Double { try status().gossip[counter, default: 0] }
    func keys() throws -> Keys { try decode(["key", "list"]) }
    func addKey() throws -> AddedKey { try decode(["key", "add", "--generate"]) }

    /// Gets what `-o json` prints for a method, with leasectl's client but without its process. Tests poll thousands of
    /// times, and a debug build of leasectl needs a tenth of a second to start.
    private func ask<Value: Decodable>(_ method: ControlMethod<NoParameters, some Codable & Sendable>) throws -> Value {
        let result = try ControlClient(path: socket, timeout: 5).call(method)
        return try JSONDecoder().decode(Value.self, from: Data(JSONLine.encode(result)))
    }

    func decode<Value: Decodable>(_ words: [String]) throws -> Value { try decode(run(["-o", "json"] + words)) }

    func decode<Value: Decodable>(_ command: Command) throws -> Value {
        // Status 5 means that something is wrong. The output is complete nevertheless.
        guard [.exited(0), .exited(5)].contains(command.status) else { throw LabError(command.report) }
        do {
            return try JSONDecoder().decode(Value.self, from: Data(command.output.utf8))
        } catch {
            throw LabError("\(command)\nis not the JSON that the contract says: \(error)")
        }
    }
}

// The parts of leasectl's output that the tests need.

/// One object of `leasectl list -o json`.
struct Lease: Decodable, Equatable {
    var subnet: String
    var node: String
    var nodeID: String
    var publicIP: String
    var backend: String
    var vtepMAC: String?
    var `class`: String
    var liveness: String
    var `self`: Bool
    var seq: UInt64
    var claimEpoch: UInt64
    var tenureSeconds: Double
    var lastSeenSeconds: Double?
}

/// One object of `leasectl members -o json`.
struct Member: Decodable, Equatable {
    var node: String
    var nodeID: String
    var address: String
    var liveness: String
    var incarnation: UInt64
}

/// `leasectl status -o json`.
struct Status: Decodable {
    struct Peers: Decodable {
        var alive: Int
        var suspect: Int
        var unreachable: Int
        var left: Int
    }

    struct Pool: Decodable {
        var total: Int
        var used: Int
        var free: Int
    }

    struct Dataplane: Decodable {
        var inSync: Bool
        var desired: Int
        /// Netlink messages that changed the kernel since the daemon's start.
        var changes: Int
        var automatic: Bool?
        var encryption: String?
    }

    struct Store: Decodable {
        var writes: UInt64
        var problem: String?
    }

    var cluster: String
    var node: String
    var nodeID: String
    var ready: Bool
    var lease: String?
    var backend: String
    var state: String
    var peers: Peers
    var pool: Pool
    var dataplane: Dataplane
    var store: Store?
    /// Counters since the daemon's start.
    var gossip: [String: Double]
}

/// `leasectl key list -o json`.
struct Keys: Decodable {
    struct Key: Decodable {
        var id: String
        var seals: Bool
        var holders: Int
        var missing: [String]
    }

    struct Holder: Decodable {
        var node: String
        var keys: [String]
    }

    var cluster: String
    var sealing: String
    var keys: [Key]
    var nodes: [Holder]
}

/// `leasectl key add -o json`.
struct AddedKey: Decodable {
    var id: String
    var key: String?
}

/// `leasectl doctor -o json`.
struct DoctorReport: Decodable {
    struct Finding: Decodable {
        var id: String
        var subject: String?
        var what: String
        var why: String
        var fix: String
        var fixable: Bool
        var fixed: Bool?
    }

    struct Unknown: Decodable {
        var what: String
        var reason: String
    }

    struct Warning: Decodable {
        var code: String
        var what: String
        var fix: String
    }

    var ok: Bool
    var findings: [Finding]
    var unknown: [Unknown]
    var warnings: [Warning]
    var notes: [String]

    /// Sorted, without duplicates.
    var ids: [String] { Set(findings.map(\.id)).sorted() }

    func finding(_ id: String) -> Finding? { findings.first { $0.id == id } }
}
