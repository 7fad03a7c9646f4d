internal import Addressing
import ArgumentParser
internal import ControlAPI
internal import Diagnosis
internal import Formats
internal import Glibc
internal import Health
internal import Inspection
internal import LeaseStore
internal import Terminal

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
            Console.noteOnce("\(failure.saysNotRunning ? "feltd is not running" : "\(failure)"); from \(stored.path)")
            return try offline(stored)
        }
    }

    /// Returns all leases. If the daemon is down, also returns the database that they come from.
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
        commandName: "list",
        abstract: "Show which machine has which subnet.",
        discussion: """
            Use it for an overview, or to find the owner of an address. For machines without a subnet, see `leasectl \
            members`.

            A star marks the lease of this machine. STATE describes the subnet. tentative: it is being claimed. \
            confirmed: the peers agree, and no container has used it yet. used: a container has used it. static: it is \
            reserved for the machine. isolated: no peer has confirmed it.

            If the machine does not answer, STATE describes the machine instead. \(MachineColumn.stateLegend)

            ENDPOINT is the address at which the machine is reached, behind NAT its router's. It is - if only a relay \
            has reached the machine so far.

            \(MachineColumn.pathLegend)

            Example: leasectl list 10.244.7.3 -o wide
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions
    @Argument(
        help: ArgumentHelp(
            "Show only the lease that matches this name, subnet or address.", valueName: "node|subnet|address"),
        completion: Completion.leases)
    var lease: String?

    func run() throws {
        let (all, stored) = try options.leases()
        let shown = try lease.map { [try LeaseSelection(parsing: $0).pick(from: all)] } ?? all
        try options.print(shown, name: \.subnet.description) {
            Self.table(shown, among: all, stored, options, isWide: $0)
        }
    }

    static func table(
        _ shown: [LeaseInfo], among all: [LeaseInfo], _ stored: StoredCluster?, _ options: GlobalOptions, isWide: Bool
    ) -> Table {
        // The default columns need only the leases.
        let fleet = isWide ? options.fleet(leases: all, stored: stored) : Fleet(status: nil, leases: shown, members: [])
        let wanted = Set(shown)
        let rows = fleet.rows.filter { $0.lease.map(wanted.contains) == true }
        let ipv6 = shown.contains { $0.ipv6Subnet != nil } ? [column("IPV6", \.ipv6Subnet?.description)] : []
        guard isWide else {
            let columns = [
                column(.init("SUBNET", maxWidth: 20), subnet), .node(maxWidth: 20),
                column(.state("STATE", maxWidth: 12), state),
                column(.init("ENDPOINT", maxWidth: 39), \.endpoint?.description),
                column(.init("AGE", maxWidth: 5)) { shortAge($0.tenureSeconds) },
            ]
            return Table(rows, columns + ipv6 + (shown.contains { $0.path != nil } ? [.path] : []))
        }
        var columns = [
            column("SUBNET", subnet), .node(maxWidth: nil), column(.state("STATE"), state),
            column(.state("CLASS"), \.leaseClass.rawValue), column(.state("LIVENESS"), \.liveness.rawValue),
            column("ENDPOINT", \.endpoint?.description), column("BACKEND", \.chosenBackend.rawValue),
            column("VTEPMAC", \.vtepMAC?.description),
            column("AGE") { shortAge($0.tenureSeconds) }, column("SEEN") { $0.lastSeenSeconds.map(shortAge) },
            column("EPOCH") { "\($0.claimEpoch)" }, column("NODEID", \.nodeID.rawValue),
        ]
        if shown.contains(where: { $0.wireGuard != nil }) { columns += wireGuardColumns }
        if shown.contains(where: { $0.path != nil }) { columns += pathColumns }
        columns += ipv6 + MachineColumn.groups(of: rows) + [.release] + (stored == nil ? [.problems] : [])
        return Table(rows, columns)
    }
}

extension List {
    private static func column(_ column: Table.Column, _ cell: @escaping (LeaseInfo) -> String?) -> MachineColumn {
        MachineColumn(column) { $0.lease.flatMap(cell) ?? "-" }
    }

    private static func subnet(_ lease: LeaseInfo) -> String { "\(lease.subnet)" + (lease.isSelf ? "*" : "") }

    /// The state of an owner that does not answer matters more than the class of its claim.
    private static func state(_ lease: LeaseInfo) -> String {
        [.alive, .unknown].contains(lease.liveness) ? lease.leaseClass.rawValue : lease.liveness.rawValue
    }

    private static var pathColumns: [MachineColumn] {
        [
            column("TUNNEL", \.path?.tunnel?.rawValue), .traffic, column("MTU") { $0.path?.mtu.map { "\($0)" } },
            column("PROVEN") { $0.path?.provenSeconds.map(shortAge) },
            MachineColumn(.state("PATH")) { $0.pathWords + ($0.path?.cause.map { " (\($0))" } ?? "") },
        ]
    }

    private static var wireGuardColumns: [MachineColumn] {
        [
            column("WIREGUARD", \.wireGuard?.endpoint?.description),
            column("HANDSHAKE") { $0.wireGuard?.handshakeSeconds.map(shortAge) },
            column("RECEIVED") { $0.wireGuard.map { "\($0.receivedBytes)" } },
            column("SENT") { $0.wireGuard.map { "\($0.sentBytes)" } },
        ]
    }
}

/// Another name of `list NODE`. Prints one JSON object, not a list.
struct Get: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "get",
        abstract: "The old name of list NODE.", discussion: "Example: leasectl list 10.244.7.3", shouldDisplay: false
    )
    @OptionGroup(visibility: .hidden) var options: GlobalOptions
    @Argument(
        help: ArgumentHelp(
            "A machine's name or nodeID, a subnet, or an address in it.", valueName: "node|subnet|address"),
        completion: Completion.leases)
    var lease: String

    func run() throws {
        let (all, stored) = try options.leases()
        let found = try LeaseSelection(parsing: lease).pick(from: all)
        try options.print(found, names: ["\(found.subnet)"]) {
            options.text(List.table([found], among: all, stored, options, isWide: $0))
        }
    }
}

struct Members: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "members",
        abstract: "Show the machines with their addresses and versions.",
        discussion: """
            Use it to check an upgrade, or to find a machine that has no subnet. For the subnets, see `leasectl list`.

            STATE: \(MachineColumn.stateLegend)

            \(MachineColumn.pathLegend) PROBLEMS lists only what this machine can see; `leasectl status --all` asks \
            the others, too.

            Example: leasectl members -o wide
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions

    func run() throws {
        var stored: StoredCluster?
        let members = try options.read(ControlMethods.members, NoParameters()) { database in
            stored = database
            return database.members
        }
        try options.print(members, name: \.node) { isWide in
            let rows = options.fleet(members: members, stored: stored).rows.filter { $0.member != nil }
                .sorted { ($0.node, $0.nodeID) < ($1.node, $1.nodeID) }
            var columns: [MachineColumn] = [
                .node(maxWidth: isWide ? nil : 24), .state,
                MachineColumn(.init("ADDRESS", maxWidth: isWide ? nil : 21)) { $0.member?.address?.description ?? "-" },
                MachineColumn("RTT") { $0.roundTripMilliseconds.map { $0.decimal(2) + "ms" } ?? "-" },
                MachineColumn("VERSION") { $0.release ?? "-" },
            ]
            if isWide {
                columns += [
                    MachineColumn("INCARNATION") { "\($0.member?.incarnation ?? 0)" },
                    .init("NODEID", \.nodeID.rawValue),
                ]
            }
            if rows.contains(where: { $0.path != nil }) { columns += isWide ? [.path, .traffic] : [.path] }
            columns += MachineColumn.groups(of: rows)
            let showsProblems = stored == nil && (isWide || rows.contains { !$0.problems.isEmpty })
            return Table(rows, columns + (showsProblems ? [.problems] : []))
        }
    }
}

struct ShowStatus: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "status", abstract: "Show the state of this machine, of another, or of all.",
        discussion: """
            Use it with --all to find a fault anywhere. `list` and `members` show only what this machine sees.

            Exits 5 if a fault in Felt or on the machine stops traffic, including DNS, LAN devices and VPN clients. \
            With --all or a machine's name, it exits 5 if a machine that it asks has such a fault, or is running but \
            does not answer. A machine that is off counts only with --strict. What --ignore names is still shown, but \
            does not count; -o json lists the codes.

            Machines test their paths in turn. A new fault shows within a minute among a few machines, after four \
            minutes among 64, and after 15 on an unused path through NAT. A firewall between a machine and its own \
            containers shows once it has dropped their packets; `leasectl doctor` there names the rule.

            STATE: \(MachineColumn.stateLegend) PATHS counts the machine's own paths by kind; see `leasectl list \
            --help`.

            Example: leasectl status --all
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions
    @Flag(name: .shortAndLong, help: "Ask all machines, and show each fault once.")
    var all = false
    @Flag(help: "With --all: also exit 5 if a machine is down or stopped, or has a warning.")
    var strict = false
    @Option(help: IgnoreRule.help)
    var ignore: [String] = []
    @Argument(
        help: ArgumentHelp("Ask this machine: its name or nodeID.", valueName: "node"), completion: Completion.nodes)
    var node: String?

    func validate() throws {
        guard !all || node == nil else { throw ValidationError("give either --all or a node") }
        guard all || !strict else { throw ValidationError("--strict is for all machines; add --all") }
    }

    func run() throws {
        let rules = try ignore.map(IgnoreRule.init(parsing:))
        if all || node != nil {
            return try FleetStatus(options: options, node: node, isStrict: strict, rules: rules).run()
        }
        let status = try options.connect().call(ControlMethods.status)
        let fleet = rules.isEmpty ? absentMembers(status) : options.fleet(stored: nil)
        let ignored = IgnoreList(rules, in: fleet)
        ignored.notes.forEach(Console.note)
        let verdict = StatusVerdict(status: status, fleet: fleet, ignored: ignored, shell: options.daemon.shell)
        try options.print(ignored.annotated(status, faults: status.faults.counted), names: [status.node]) { isWide in
            verdict.text + "\n" + options.text(StatusDetails(status: status, isWide: isWide).table)
        }
        if verdict.fails { throw ExitCode(Status.unhealthy) }
    }

    /// Asks for the members only if one of them does not answer.
    private func absentMembers(_ status: StatusInfo) -> Fleet {
        let members = status.peers.unreachable > 0 ? try? options.connect().call(ControlMethods.members) : nil
        return Fleet(status: status, leases: [], members: members ?? [])
    }
}

struct Events: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "events",
        abstract: "Show what happened to leases, machines and paths, oldest first.",
        discussion: """
            Felt keeps a thousand events, including when other machines went down and came back. The age of an event \
            from an earlier boot depends on the machine's clock. It is ? if that clock was clearly wrong, and - if \
            no time was stored. \
            Example: leasectl events --since 2h --follow
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions
    @Flag(name: .shortAndLong, help: "Keep showing new events as they happen.")
    var follow = false
    @Option(
        help: ArgumentHelp("Only events up to this age, such as 90s, 15m, 2h or 3d.", valueName: "age"),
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
        let events = try options.read(ControlMethods.events, EventSelection()) { stored in
            JournalClock.now.events(try LeaseStoreReader(database: stored.path).events())
        }
        let undated = events.count { selection.mayInclude($0) && !selection.includes($0) }
        if undated > 0 {
            Console.note("events without a time that may be as recent: \(undated); leave out --since to see them")
        }
        return events.filter(selection.includes)
    }

    private static func show(_ events: [EventInfo], _ options: GlobalOptions, isStream: Bool = false) throws {
        var options = options
        // One event on each line.
        if isStream, options.format == .json { options.format = .jsonl }
        let names = events.map { $0.subnet?.description ?? $0.node ?? $0.kind.rawValue }
        try options.print(events, lines: events, names: names) { isWide in
            // The columns of a stream have a fixed width, since each line is printed alone.
            let width = isStream ? 17 : 0
            let columns: [Table.Column] = [
                .init("AGE", width: isStream ? 5 : 0, maxWidth: 5),
                .init("EVENT", width: width, maxWidth: 17, tone: { Tone(EventKind(rawValue: $0)) }),
                .init("NODE", width: width, maxWidth: isWide ? nil : 17), "WHAT",
            ]
            let rows = events.map { [$0.ageText, $0.kind.rawValue, $0.node ?? "-", $0.message] }
            return Table(columns: columns, rows: rows).text(headings: !options.noHeaders && !isStream)
        }
    }
}

/// Another name of `events --follow`, without the stored events.
struct Watch: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "watch",
        abstract: "The old name of events --follow.", discussion: "Example: leasectl events --follow",
        shouldDisplay: false)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions

    func run() throws { try Events.follow(options) { Console.note("watching") } }
}

struct Explain: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "explain",
        abstract: "Explain why a machine has its subnet.",
        discussion:
            "Shows the claims that were compared, and which subnets the machine prefers. Example: leasectl explain shop3"
    )
    @OptionGroup(visibility: .hidden) var options: GlobalOptions
    @Argument(
        help: ArgumentHelp(
            "A machine's name or nodeID, a subnet, or an address in it.", valueName: "node|subnet|address"),
        completion: Completion.leases)
    var lease: String

    func run() throws {
        let selection = try LeaseSelection(parsing: lease)
        let explanation = try options.read(ControlMethods.explain, selection) { try $0.explanation(of: selection) }
        try options.print(explanation, names: [explanation.subnet?.description ?? ""]) { _ in
            let claims = explanation.claims.map { claim in
                let result =
                    claim.owns ? "owner" : claim.revoked ? "revoked" : claim.lostBy.map { "loses by \($0)" } ?? "-"
                return [
                    claim.node, claim.nodeID.short, claim.leaseClass.rawValue, "\(claim.tenure)",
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
                    rows: explanation.preferred.map { ["\($0.subnet)", $0.heldBy?.node ?? "nobody"] }),
            ]
            return explanation.message.shown + "\n"
                + tables.filter { !$0.rows.isEmpty }.map { "\n" + options.text($0) }.joined()
        }
    }
}

struct Token: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "token",
        abstract: "Print the secret token that adds a machine.",
        discussion: """
            After `leasectl access enable`, each run on the admin creates an invitation that admits one machine and is \
            valid for 24 hours.
            Example: ssh first leasectl token | feltd up --join -
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions

    func run() throws {
        let token = try options.connect().call(ControlMethods.token)
        try options.print(token, names: [token.token]) { _ in token.token + "\n" }
    }
}

struct Version: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "version",
        abstract: "Print the versions of leasectl and feltd.", discussion: "Example: leasectl version")
    @OptionGroup(visibility: .hidden) var options: GlobalOptions

    private struct Releases: Encodable {
        var leasectl = ControlProtocol.release
        /// The daemon's version. Nil if feltd is not running, or still starting.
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

extension IgnoreRule {
    static var help: ArgumentHelp {
        ArgumentHelp("Ignore MACHINE, MACHINE:CODE or :CODE, such as shop3:down. Repeatable.", valueName: "what")
    }
}
