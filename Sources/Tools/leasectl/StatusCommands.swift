import ArgumentParser
internal import ControlAPI
internal import Diagnosis
internal import Glibc
internal import Inspection
internal import LeaseStore

extension GlobalOptions {
    /// Asks the daemon or, while it is down, its database.
    func read<Parameters, Result>(
        _ method: ControlMethod<Parameters, Result>, _ parameters: Parameters,
        offline: (StoredCluster) throws -> Result
    ) throws -> Result {
        do throws(ControlClientError) {
            return try connect().call(method, parameters)
        } catch {
            let failure = error
            guard failure.allowsDatabase else { throw failure }
            let stored: StoredCluster
            do {
                stored = try StoredCluster(database: database)
            } catch {
                Console.note("\(error)")
                throw failure
            }
            Console.note("\(failure.saysNotRunning ? "feltd is not running" : "\(failure)"); from \(stored.path)")
            return try offline(stored)
        }
    }

    /// All leases, and the database that they come from if the daemon is down.
    func leases() throws -> (leases: [LeaseInfo], stored: StoredCluster?) {
        var stored: StoredCluster?
        let leases = try read(ControlMethods.list, NoParameters()) { database in
            stored = database
            return database.leases
        }
        return (leases, stored)
    }
}

struct List: ParsableCommand {
    static let configuration = CommandConfiguration(
        abstract: "Show all leases, or one.",
        discussion: """
            A star marks the lease of this node. STATE is that of the claim: tentative (not confirmed yet), confirmed, used \
            (a container was attached), static (reserved), or isolated (no peer has confirmed it); or that of the node if it \
            does not answer. Example: leasectl list 10.244.7.3 -o wide
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions
    @Argument(
        help: ArgumentHelp(
            "Only the lease of a node, or with this subnet or address.", valueName: "node|subnet|address"),
        completion: Completion.leases)
    var lease: String?

    func run() throws {
        var leases = try options.leases().leases
        if let lease { leases = [try LeaseSelection(parsing: lease).pick(from: leases)] }
        try options.print(leases, name: \.subnet) { Self.table(leases, isWide: $0) }
    }

    static func table(_ leases: [LeaseInfo], isWide: Bool) -> Table {
        let isEncrypted = isWide && leases.contains { $0.wireGuard != nil }
        let hasPaths = leases.contains { $0.path != nil }
        let pathColumns: [Table.Column] = hasPaths ? ["TUNNEL", "TRAFFIC", "MTU", "PROVEN", .state("PATH")] : []
        let hasIPv6 = leases.contains { $0.ipv6Subnet != nil }
        let rows = leases.map { lease in
            // The state of an owner that does not answer matters more than the class of its claim.
            let state =
                [.alive, .unknown].contains(lease.liveness) ? lease.leaseClass.rawValue : lease.liveness.rawValue
            let subnet = lease.subnet + (lease.isSelf ? "*" : "")
            let age = shortAge(lease.tenureSeconds)
            return isWide
                ? [
                    subnet, lease.node, state, lease.leaseClass.rawValue, lease.liveness.rawValue, lease.publicIP,
                    lease.backend, lease.vtepMAC ?? "-", age, lease.lastSeenSeconds.map(shortAge) ?? "-",
                    "\(lease.claimEpoch)", lease.nodeID,
                ] + (isEncrypted ? encryption(lease.wireGuard) : []) + (hasPaths ? path(lease.path) : [])
                : [subnet, lease.node, state, lease.publicIP, age]
        }
        let columns: [Table.Column] =
            isWide
            ? [
                "SUBNET", "NODE", .state("STATE"), .state("CLASS"), .state("LIVENESS"), "ENDPOINT", "BACKEND",
                "VTEPMAC", "AGE", "SEEN", "EPOCH", "NODEID",
            ] + (isEncrypted ? ["WIREGUARD", "HANDSHAKE", "RECEIVED", "SENT"] : []) + pathColumns
                // Without IPv6, at most 80 characters with the blanks between.
            : [
                .init("SUBNET", longest: 20), .init("NODE", longest: 20), .state("STATE", longest: 12),
                .init("ENDPOINT", longest: 39), .init("AGE", longest: 5),
            ]
        guard hasIPv6 else { return Table(columns: columns, rows: rows) }
        return Table(columns: columns + ["IPV6"], rows: zip(rows, leases).map { $0 + [$1.ipv6Subnet ?? "-"] })
    }
}

extension List {
    private static func path(_ path: PathInfo?) -> [String] {
        guard let path else { return ["-", "-", "-", "-", "-"] }
        let cause = path.cause.map { " (\($0))" } ?? ""
        let traffic = path.encrypted.map { $0 ? "encrypted" : "unencrypted" } ?? "-"
        return [
            path.tunnel ?? "-", traffic, path.mtu.map { "\($0)" } ?? "-", path.provenSeconds.map(shortAge) ?? "-",
            path.words + cause,
        ]
    }

    private static func encryption(_ peer: WireGuardPeerInfo?) -> [String] {
        guard let peer else { return ["-", "-", "-", "-"] }
        return [
            peer.endpoint ?? "-", peer.handshakeSeconds.map { shortAge($0) } ?? "-", "\(peer.receivedBytes)",
            "\(peer.sentBytes)",
        ]
    }
}

/// The name of `list NODE` before release 0.3. Prints one JSON object, not a list.
struct Get: ParsableCommand {
    static let configuration = CommandConfiguration(
        abstract: "The former name of list NODE.", discussion: "Example: leasectl list 10.244.7.3", shouldDisplay: false
    )
    @OptionGroup(visibility: .hidden) var options: GlobalOptions
    @Argument(
        help: ArgumentHelp("A node's name or nodeID, a subnet, or an address in it.", valueName: "node|subnet|address"),
        completion: Completion.leases)
    var lease: String

    func run() throws {
        let found = try LeaseSelection(parsing: lease).pick(from: try options.leases().leases)
        try options.print(found, names: [found.subnet]) { options.text(List.table([found], isWide: $0)) }
    }
}

struct Members: ParsableCommand {
    static let configuration = CommandConfiguration(
        abstract: "Show the cluster's nodes.", discussion: "Example: leasectl members -o wide")
    @OptionGroup(visibility: .hidden) var options: GlobalOptions

    func run() throws {
        let members = try options.read(ControlMethods.members, NoParameters(), offline: \.members)
        try options.print(members, name: \.node) { isWide in
            let columns: [Table.Column] = [
                .init("NODE", longest: isWide ? nil : 24), .state("STATE", longest: 12),
                .init("ADDRESS", longest: isWide ? nil : 21), "RTT", "VERSION",
            ]
            let rows = members.map { member in
                let roundTrip = member.rttMilliseconds.map { $0.decimal(2) + "ms" } ?? "-"
                return [member.node, member.liveness.rawValue, member.address, roundTrip, member.version]
                    + (isWide ? ["\(member.incarnation)", member.nodeID] : [])
            }
            return Table(columns: columns + (isWide ? ["INCARNATION", "NODEID"] : []), rows: rows)
        }
    }
}

struct ShowStatus: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "status", abstract: "Show the state of this node.",
        discussion: "Exits 5 if the node is not ready, or has no path to a live peer. Example: leasectl status -o json")
    @OptionGroup(visibility: .hidden) var options: GlobalOptions

    func run() throws {
        let status = try options.connect().call(ControlMethods.status)
        try options.print(status, names: [status.node]) { _ in options.text(Table(facts: facts(status))) }
        if !status.ready || !status.dataplane.inSync || status.store.problem != nil
            || status.paths?.faults.isEmpty == false
        {
            throw ExitCode(Status.unhealthy)
        }
    }

    private func pathFacts(_ paths: PathSummary) -> [Table.Fact] {
        guard !paths.words.isEmpty else { return [] }
        let tone: Tone = !paths.faults.isEmpty ? .bad : paths[.unproven] + paths[.missing] > 0 ? .doubtful : .good
        var facts: [Table.Fact] = [("Paths", paths.words, tone)]
        for fault in paths.faults.prefix(8) {
            facts.append(("No path", "\(fault.node): \(fault.path.message ?? "")", .bad))
            if let fix = fault.path.fix { facts.append(("", "do: \(options.instance.qualified(fix))", .plain)) }
        }
        if paths.faults.count > 8 { facts.append(("", "see `leasectl list -o wide` for the others", .plain)) }
        return facts
    }

    private func facts(_ status: StatusInfo) -> [Table.Fact] {
        let (peers, pool, plane) = (status.peers, status.pool, status.dataplane)
        let state = status.state + (status.ready ? ", ready" : ", not ready")
        let counts =
            "\(peers.alive) alive, \(peers.suspect) suspect, \(peers.unreachable) unreachable, \(peers.left) left"
        let lease = (status.lease ?? "none") + (pool.ipv6Subnet.map { ", \($0)" } ?? "")
        let sync = "\(plane.inSync ? "in sync" : "not in sync"), \(plane.desired) entries"
        var facts: [Table.Fact] = [
            ("Node", "\(status.node) (\(status.nodeID.prefix(8)))", .plain), ("Cluster", status.cluster, .plain),
            ("State", state, status.ready ? Tone(state: status.state) : .bad),
            ("Lease", lease, .plain),
            ("Backend", plane.automatic == true ? "auto" : status.backend, .plain),
            ("Peers", counts, peers.unreachable > 0 ? .bad : peers.suspect > 0 ? .doubtful : .good),
            (
                "Pool", "\(pool.used) of \(pool.total) subnets used, \(pool.free) free",
                pool.free == 0 && pool.total > 0 ? .doubtful : .plain
            ),
            ("Data plane", sync, plane.inSync ? .good : .bad),
            ("Store", "\(status.store.path), \(status.store.writes) writes", .plain),
        ]
        facts += status.paths.map(pathFacts) ?? []
        if plane.automatic == true, let text = plane.encryption {
            facts.append(("Encryption", text, .plain))
        } else if let unencrypted = plane.unencrypted {
            let text =
                unencrypted == 0
                ? "all traffic to peers" : "\(unencrypted) peer\(unencrypted == 1 ? " is" : "s are") reached without it"
            facts.append(("Encryption", text, unencrypted == 0 ? .good : .doubtful))
        }
        if let keys = status.keys {
            let lacking = Set(keys.keys.flatMap(\.missing)).count
            let rest = lacking == 0 ? "" : ", \(lacking) live nodes lack one"
            let text = "\(keys.sealing) seals, \(keys.keys.count) in the ring\(rest)"
            facts.append(("Keys", text, lacking == 0 ? .plain : .doubtful))
        }
        if let access = status.access {
            let text =
                access.admin.map { "managed by \($0), roster version \(access.version ?? 0)" }
                ?? "waiting for the roster"
            facts.append(("Access", access.refusal ?? text, access.refusal == nil ? .plain : .bad))
            if let waiting = access.waiting {
                let places = waiting.compactMap(\.address).listed(3)
                facts.append(("Waiting", "refused machines knock from \(places); see `leasectl access`", .doubtful))
            }
        }
        if let names = status.names, names.total > 0 {
            let text = "\(names.total) in \(names.suffix), \(names.own) on this node"
            facts.append(("Names", text, names.problems.isEmpty ? .plain : .doubtful))
        }
        if let banned = status.banned, !banned.isEmpty {
            facts.append(("Banned", banned.joined(separator: ", "), .plain))
        }
        if let problem = status.store.problem { facts.append(("", problem, .bad)) }
        facts += plane.failures.map { ("Refused", "\($0.subject): \($0.message)", .bad) }
        facts += plane.skipped.map { ("Skipped", "\($0.subject): \($0.message)", .doubtful) }
        facts += (plane.notes ?? []).map { ("Note", "\($0.subject): \($0.message)", .doubtful) }
        return facts
    }
}

struct Events: ParsableCommand {
    static let configuration = CommandConfiguration(
        abstract: "Show what happened to leases, oldest first.",
        discussion: """
            The last thousand events are kept. They have an age and no date, since a machine may not know the date. Events \
            from before the last boot have no age. Example: leasectl events --since 2h --follow
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions
    @Flag(name: .shortAndLong, help: "Then show what happens to leases and members from now on.")
    var follow = false
    @Option(
        help: ArgumentHelp("Only events that are no older, such as 90s, 15m, 2h or 3d.", valueName: "age"),
        transform: seconds(in:))
    var since: Double?

    func run() throws {
        guard follow else { return try Self.show(stored(), options) }
        // Reads the stored events once the stream has begun, so that none is missed.
        try Self.follow(options) { try Self.show(stored(), options, isStream: true) }
    }

    /// - Parameter started: called when the stream has begun.
    static func follow(_ options: GlobalOptions, started: () throws -> Void) throws {
        try options.connect().watch { event in
            if event.kind == .watching { try started() } else { try show([event], options, isStream: true) }
            return true
        }
    }

    private func stored() throws -> [EventInfo] {
        let selection = EventSelection(sinceSeconds: since)
        return try options.read(ControlMethods.events, selection) { stored in
            var now = timespec()
            clock_gettime(CLOCK_BOOTTIME, &now)
            return try LeaseStoreReader(database: stored.path).events().map { entry in
                let age = entry.isOfThisBoot ? Double(now.tv_sec) - Double(entry.event.bootSeconds) : nil
                return EventInfo(journal: entry.event.json, kind: entry.event.kind, ageSeconds: age)
            }.filter(selection.includes)
        }
    }

    private static func show(_ events: [EventInfo], _ options: GlobalOptions, isStream: Bool = false) throws {
        var options = options
        // One event on each line.
        if isStream, options.format == .json { options.format = .jsonl }
        let names = events.map { $0.subnet ?? $0.node ?? $0.kind.rawValue }
        try options.print(events, lines: events, names: names) { isWide in
            // The columns of a stream have a fixed width, since each line is printed alone.
            let width = isStream ? 17 : 0
            let columns: [Table.Column] = [
                .init("AGE", width: isStream ? 5 : 0, longest: 5),
                .init("EVENT", width: width, longest: 17, tone: { Tone(EventKind(rawValue: $0)) }),
                .init("NODE", width: width, longest: isWide ? nil : 17), "WHAT",
            ]
            let rows = events.map { event in
                let age = event.ageSeconds.map(shortAge) ?? (isStream ? "now" : "-")
                return [age, event.kind.rawValue, event.node ?? "-", event.message]
            }
            return Table(columns: columns, rows: rows).text(headings: !options.noHeaders && !isStream)
        }
    }
}

/// The name of `events --follow` before release 0.3, without the stored events.
struct Watch: ParsableCommand {
    static let configuration = CommandConfiguration(
        abstract: "The former name of events --follow.", discussion: "Example: leasectl events --follow",
        shouldDisplay: false)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions

    func run() throws { try Events.follow(options) { Console.note("watching") } }
}

struct Explain: ParsableCommand {
    static let configuration = CommandConfiguration(
        abstract: "Explain why a node has its subnet.",
        discussion:
            "Shows the claims that were compared, and which subnets the node prefers. Example: leasectl explain shop3")
    @OptionGroup(visibility: .hidden) var options: GlobalOptions
    @Argument(
        help: ArgumentHelp("A node's name or nodeID, a subnet, or an address in it.", valueName: "node|subnet|address"),
        completion: Completion.leases)
    var lease: String

    func run() throws {
        let selection = try LeaseSelection(parsing: lease)
        let explanation = try options.read(ControlMethods.explain, selection) { try $0.explanation(of: selection) }
        try options.print(explanation, names: [explanation.subnet ?? ""]) { _ in
            let claims = explanation.claims.map { claim in
                let result =
                    claim.owns ? "owner" : claim.revoked ? "revoked" : claim.lostBy.map { "loses by \($0)" } ?? "-"
                return [
                    claim.node, String(claim.nodeID.prefix(8)), claim.leaseClass.rawValue, "\(claim.tenure)",
                    "\(claim.claimEpoch)", claim.liveness.rawValue, result,
                ]
            }
            let tables = [
                Table(
                    columns: [
                        "CLAIM OF", "NODEID", "CLASS", "TENURE", "EPOCH", .state("LIVENESS"), .state("RESULT"),
                    ], rows: claims),
                Table(
                    columns: ["PREFERRED", "CLAIMED NOW BY"],
                    rows: explanation.preferred.map { [$0.subnet, $0.heldBy?.node ?? "nobody"] }),
            ]
            return explanation.message.shown + "\n"
                + tables.filter { !$0.rows.isEmpty }.map { "\n" + options.text($0) }.joined()
        }
    }
}

struct Token: ParsableCommand {
    static let configuration = CommandConfiguration(
        abstract: "Print the secret with which a new node joins.",
        discussion: """
            After `leasectl access enable`, each call on the admin makes an invitation for one machine and 24 hours.
            Example: ssh first leasectl token | feltd --join -
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions

    func run() throws {
        let token = try options.connect().call(ControlMethods.token)
        try options.print(token, names: [token.token]) { _ in token.token + "\n" }
    }
}

struct Version: ParsableCommand {
    static let configuration = CommandConfiguration(
        abstract: "Print the versions of leasectl and feltd.", discussion: "Example: leasectl version")
    @OptionGroup(visibility: .hidden) var options: GlobalOptions

    private struct Releases: Encodable {
        var leasectl = ControlProtocol.release
        /// Nil if it is not running, or still starting.
        var feltd: String?
    }

    func run() throws {
        var releases = Releases()
        var absence = "feltd is not running"
        do throws(ControlClientError) {
            releases.feltd = try options.connect().call(ControlMethods.version).version
        } catch {
            switch error {
            case .unreachable: break
            case .refused(let reason) where reason.code == .unavailable: absence = reason.message
            default: throw error
            }
        }
        let lines = ["leasectl \(releases.leasectl)", releases.feltd.map { "feltd \($0)" } ?? absence]
        try options.print(releases, names: lines) { _ in lines.joined(separator: "\n") + "\n" }
    }
}
