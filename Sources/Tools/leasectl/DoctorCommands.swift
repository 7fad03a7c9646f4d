internal import Addressing
import ArgumentParser
internal import ControlAPI
internal import Dataplane
internal import Diagnosis
internal import Documents
internal import Formats
internal import Glibc
internal import Inspection
internal import LeaseLedger
internal import LeaseStore
internal import Netlink
internal import POSIX
internal import Problems
internal import Runtimes
internal import StateFiles
internal import Terminal

struct Doctor: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "doctor",
        abstract: "Find faults of this machine, and print how to fix them.",
        discussion: """
            Checks routes, addresses, container runtimes, network managers, the database and the kernel's entries, \
            probes every peer, and asks some to send packets to this machine's containers. If packets are lost, the \
            kernel names the firewall rule that drops them. Takes about three seconds, or half a minute if a peer is \
            missing. Run it as root where feltd runs.

            --fix applies only safe fixes: kernel settings, and new files that keep other programs off Felt's devices.

            Example: leasectl doctor --fix --dry-run
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions
    @Flag(help: "Apply the fixes that are safe.")
    var fix = false
    @Flag(help: "With --fix: only say what would be done.")
    var dryRun = false
    @Option(
        help: ArgumentHelp(
            "Also find out whether a firewall here drops the packets of another machine.", valueName: "address")
    )
    var from: String?
    @Option(help: ArgumentHelp("Read the machine's configuration files below this folder.", valueName: "folder"))
    var root = ""

    /// How many findings of one id the text shows. JSON has all.
    private static let maxShown = 8
    private static let maxUnknown = 16

    func validate() throws {
        if dryRun, !fix { throw ValidationError("--dry-run goes with --fix") }
        _ = try suspect()
    }

    private func suspect() throws -> AnyIPAddress? {
        do {
            return try from.map { try AnyIPAddress(parsing: $0) }
        } catch {
            throw ValidationError("--from: \(error)")
        }
    }

    /// The keys are those of `leasectl doctor -o json`.
    private struct Report: Encodable {
        var ok: Bool
        var checks = Diagnosis.checkCount
        var findings: [Finding]
        var unknown: [Facts.Unknown]
        var dropped: [DroppedPackets]
        var notes: [String]
        var warnings: [Warning]
    }

    func run() throws {
        let files = HostFiles(root: root)
        let collector = Collector(
            database: options.database, shell: options.daemon.shell, files: files, suspect: try suspect(),
            nameFiles: NameFiles(runDirectory: options.daemon.runDirectory), connect: options.connect)
        let progress = Progress()
        var facts = try collector.facts { progress.show($0) }
        progress.clear()
        var findings = Diagnosis.findings(of: facts)
        facts.addWarnings(besides: findings) {
            try Progress.during("asking the machines") { try options.daemon.survey().fleet }
        }
        if fix { findings = findings.map(\.withRemedyAsFix) }
        if fix, !dryRun { findings = findings.map { fixed($0, files) } }
        let isOK = findings.allSatisfy { $0.fixed == true }
        let report = Report(
            ok: isOK, findings: findings, unknown: facts.unknown, dropped: facts.dropped,
            notes: facts.weaknesses + facts.sharedNames + facts.unansweredNames + facts.dnsNotes,
            warnings: facts.warnings)
        try options.print(report, lines: findings, names: findings.map(\.id)) { _ in text(report) }
        if !isOK { throw ExitCode(Status.unhealthy) }
    }

    private func fixed(_ finding: Finding, _ files: HostFiles) -> Finding {
        guard let remedy = finding.remedy else { return finding }
        var finding = finding
        do {
            try remedy.apply(to: files)
            finding.fixed = true
        } catch {
            Console.note("\(finding.id) is not fixed: \(error)")
            finding.fixed = false
        }
        return finding
    }

    private func command(_ words: String) -> String { Fix.run("\(.leasectl) \(words)").text(for: options.daemon.shell) }

    private func text(_ report: Report) -> String {
        var text = ""
        var counts: [String: Int] = [:]
        for finding in report.findings {
            counts[finding.id, default: 0] += 1
            guard counts[finding.id, default: 0] <= Self.maxShown else { continue }
            let isFixed = finding.fixed == true
            let mark = isFixed ? Tone.good.applied(to: "FIXED") : Tone.bad.applied(to: "WRONG")
            let verb = isFixed ? "did" : dryRun && finding.fixable ? "would do" : "do"
            text += """
                \(mark)  \(Tone.strong.applied(to: finding.id))  \(finding.what.shown)
                       why: \(finding.why.shown)
                       \(verb): \(finding.fix.shown)

                """
            guard finding.fixable, finding.fixed == nil, !dryRun else { continue }
            text += "       or: \(command("doctor --fix"))\n"
        }
        for (id, count) in counts.sorted(by: <) where count > Self.maxShown {
            text += "       … and \(count - Self.maxShown) more of \(id); -o json lists all\n"
        }
        for warning in report.warnings.prefix(Self.maxShown) {
            text += "\(Tone.doubtful.applied(to: "WARN"))   \(warning.what.shown)\n       do: \(warning.fix.shown)\n"
        }
        if case let omitted = report.warnings.count - Self.maxShown, omitted > 0 {
            text += "       … and \(omitted) more warnings; -o json lists all\n"
        }
        for unknown in report.unknown.prefix(Self.maxUnknown) {
            text += "\(Tone.faint.applied(to: "?"))      \(unknown.what.shown): \(unknown.reason.shown)\n"
        }
        if case let omitted = report.unknown.count - Self.maxUnknown, omitted > 0 {
            text += "       … and \(omitted) more that could not be checked\n"
        }
        for note in report.notes { text += "\(Tone.faint.applied(to: "NOTE"))   \(note.shown)\n" }
        for drop in report.dropped {
            text += "\(Tone.faint.applied(to: "NOTE"))   \(drop.sentence)\n"
            text += "       only if they should pass: \(drop.fix)\n"
        }
        let wrong = report.findings.count { $0.fixed != true }
        var calm = report.unknown.isEmpty ? "nothing is wrong" : "no fault found, but not everything could be checked"
        if !report.warnings.isEmpty {
            calm = "no fault found here, but the warnings above fail `status --all --strict`"
        }
        let sum = wrong == 0 ? calm : wrong == 1 ? "1 thing is wrong" : "\(wrong) things are wrong"
        let others = command("status --all")
        return text
            + "\(report.checks) checks: \(sum)\ndoctor has checked only this machine; `\(others)` shows all machines\n"
    }
}

struct Cleanup: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "cleanup",
        abstract: "Remove this network from the kernel.",
        discussion: """
            The network's routes of protocol 70 in the main table, its VXLAN device with addresses, neighbours and FDB \
            entries, and its firewall rules. Leases and identity stay. Refused while feltd runs: exit 5.

            Other Felt networks on this machine stay too. Without a database, it removes everything \
            that does not carry the name of another --instance.

            With --for-flannel, on a machine that has gone back to flannel, the routes and the device become flannel's own \
            and no packet is lost; the rest is removed. feltd starts there again only after an import.

            Example: leasectl cleanup --dry-run
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions
    @Flag(help: "Only show what would be removed.")
    var dryRun = false
    @Flag(help: "Leave the routes and the device to flannel, as its own.")
    var forFlannel = false

    private struct Removal: Encodable {
        var kind: String
        var object: String
        /// Whether flannel gets it. Nil without --for-flannel.
        var staysForFlannel: Bool?
    }

    func run() throws {
        let stored = try? StoredCluster(database: options.database)
        let ownership = stored?.ownership(of: options.instance) ?? Ownership(instance: options.instance, settings: nil)
        let settings = ownership.settings
        try checkNotRunning(settings?.pool.network)
        let driver = try DataplaneDriver()
        let found = try driver.leftovers(of: ownership)
        let network = settings?.pool.network
        let devices = found.compactMap { if case .deleteLink(_, let name) = $0 { name } else { nil } }
        let rules = try FirewallDriver.clean(
            network, ipv6Network: ownership.ipv6Network, of: options.instance, devices: devices, dryRun: true)
        var rows = found.map(removal)
        rows += rules.map { Removal(kind: "firewall", object: $0, staysForFlannel: forFlannel ? false : nil) }
        var refused: [ChangeFailure] = []
        if !dryRun {
            refused = try Progress.during("\(forFlannel ? "handing over" : "removing") \(rows.count) things") {
                let failures =
                    try forFlannel
                    ? driver.handOverToFlannel(found, of: options.instance).failures
                    : driver.cleanup(ownership).failures
                IPv6Role(path: StateDirectory(ofDatabase: options.database)[.noIPv6Router]).end(
                    in: ownership.ipv6Network)
                _ = try FirewallDriver.clean(
                    network, ipv6Network: ownership.ipv6Network, of: options.instance, devices: devices)
                BootRules(path: StateDirectory(ofDatabase: options.database)[.bootRules]).remove()
                NameFiles(runDirectory: options.daemon.runDirectory).removeHosts()
                if forFlannel { try releaseClaim() }
                return failures
            }
        }
        try options.print(rows, name: \.object) { _ in
            guard forFlannel else {
                return Table(
                    columns: [.init(dryRun ? "WOULD REMOVE" : "REMOVED"), "OBJECT"],
                    rows: rows.map { [$0.kind, $0.object] })
            }
            return Table(
                columns: ["KIND", "OBJECT", .init(dryRun ? "WOULD BE" : "IS NOW")],
                rows: rows.map { [$0.kind, $0.object, $0.staysForFlannel == true ? "flannel's" : "removed"] })
        }
        if rows.isEmpty { Console.note("there is nothing of Felt's in the kernel") }
        for saved in SavedRules.find(of: network) {
            let fix = Fix.run("\(saved.listing) >\(saved.path.asShellWord)")
            Console.note(
                "\(saved.path) holds Felt's rules, which let strangers in after a reboot; save it again"
                    + "\(dryRun ? " after the cleanup" : ""): \(fix.text(for: .ofCaller(instance: options.instance)))")
        }
        for failure in refused { Console.note("the kernel refused to \(failure)") }
        if !refused.isEmpty { throw ExitCode(Status.failure) }
    }

    /// Flannel's lease counts from now on. feltd starts here only after an import, which reads that lease.
    private func releaseClaim() throws {
        let database = options.database
        guard let target = try? ImportTarget(database: database, document: database), var own = target.state.own,
            own.claim != nil
        else { return }
        own.claim = nil
        let store = try LeaseStore(stateDirectory: target.stateDirectory)
        _ = try store.load()
        try store.commitOwn(own)
        try store.checkpoint()
    }

    private func removal(_ change: KernelChange) -> Removal {
        switch change {
        case .removeRoute(let route):
            // Flannel has no blackhole.
            Removal(kind: "route", object: change.object, staysForFlannel: forFlannel ? route.gateway != nil : nil)
        case .deleteLink(_, let name):
            Removal(
                kind: "device", object: change.object,
                staysForFlannel: forFlannel ? name != options.instance.clientDevice : nil)
        case .removeProxy: Removal(kind: "entry", object: change.object, staysForFlannel: forFlannel ? false : nil)
        default: Removal(kind: "entry", object: change.object, staysForFlannel: forFlannel ? true : nil)
        }
    }

    /// Asks the socket, the lock of the database and the network namespace, since each may be out of reach.
    private func checkNotRunning(_ network: IPv4Block?) throws {
        var running: String?
        if (try? options.connect()) != nil {
            running = "feltd answers at \(options.socket)"
        } else if case .running(let pid) = LeaseStoreReader(database: options.database).daemonPresence {
            running = "feltd\(pid.map { " (process \($0))" } ?? "") uses \(options.database)"
        } else {
            let other = NetworkClaim.all().map(\.network).first { network?.overlaps($0) ?? true }
            running = other.map { "a feltd here serves \($0)" }
        }
        guard let running else { return }
        throw ControlError(
            .conflict,
            "\(running) and would put everything back: stop it first "
                + "(systemctl stop \(options.instance.unit), or kill the process)")
    }
}

struct Bundle: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "bundle",
        abstract: "Write an archive for a bug report, without secrets.",
        discussion: """
            A tar file: what leasectl shows, the findings of doctor, feltd's log of the journal, its configuration, and \
            the kernel's addresses, routes, neighbours, FDB entries and firewall. No key, token or identity; whatever \
            looks like one is left out. Names and addresses are in it: look through it before you hand it on.

            Example: leasectl bundle /tmp/felt.tar
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions
    @Flag(help: "Only say what would be in it.")
    var dryRun = false
    @Argument(help: ArgumentHelp("The file to make; it must not exist. - is standard output.", valueName: "file"))
    var file = "felt-bundle.tar"

    /// A command whose output goes into the archive, or the path of a file.
    private typealias Source = (name: String, command: [String])

    func run() throws {
        if file != "-", Files.exists(file) {
            throw DocumentError(file, "exists already and is not overwritten; name another file", kind: .conflict)
        }
        guard !dryRun else { return Console.print(sources.map { $0.name + "\n" }.joined()) }
        var now = timespec()
        clock_gettime(CLOCK_REALTIME, &now)
        var archive = TarArchive(folder: "felt-bundle", time: UInt64(max(now.tv_sec, 0)))
        let progress = Progress()
        for source in sources {
            progress.show("gathering \(source.name)")
            archive.add(source.name, Array(Redaction.of(text(of: source)).utf8))
        }
        archive.finish()
        progress.clear()
        if file == "-" { return Console.print(archive.bytes) }
        try DocumentFile.create(file, archive.bytes)
        Console.note("\(sources.count) files in \(file); no key, no token, no identity")
    }

    private var sources: [Source] {
        // With the same options as this command.
        let own =
            ["/proc/self/exe"] + (options.instance.name.map { ["--instance", $0] } ?? [])
            + ["--socket", options.socket, "--database", options.database, "--timeout", "\(options.timeout)"]
        return [
            ("version.txt", own + ["version"]), ("status.json", own + ["-o", "json", "status"]),
            ("members.json", own + ["-o", "json", "members"]), ("leases.json", own + ["-o", "json", "list"]),
            ("access.json", own + ["-o", "json", "access"]),
            ("events.json", own + ["-o", "json", "events"]),
            ("routes.json", own + ["-o", "json", "routes", "--diff"]),
            ("doctor.json", own + ["-o", "json", "doctor"]), ("database.json", own + ["-o", "json", "db", "check"]),
            ("configuration.json", ["/etc/felt/feltd.json"]), ("subnet.env", [options.instance.subnetFile]),
            ("log.txt", ["journalctl", "--no-pager", "-u", options.instance.unit, "-n", "2000"]),
            ("kernel/version.txt", ["/proc/version"]), ("kernel/links.txt", ["ip", "-d", "link", "show"]),
            ("kernel/addresses.txt", ["ip", "address", "show"]),
            ("kernel/routes.txt", ["ip", "route", "show", "table", "all"]),
            ("kernel/rules.txt", ["ip", "rule", "show"]), ("kernel/neighbours.txt", ["ip", "neigh", "show"]),
            ("kernel/fdb.txt", ["bridge", "fdb", "show"]), ("kernel/firewall.txt", ["nft", "list", "ruleset"]),
            ("kernel/snmp.txt", ["/proc/self/net/snmp"]), ("os-release.txt", ["/etc/os-release"]),
        ]
    }

    /// An error is part of the report too.
    private func text(of source: Source) -> String {
        let command = source.command
        do throws(SystemFailure) {
            if command.count == 1 { return String(decoding: try Files.read(command[0]), as: UTF8.self) }
            let limit = Duration.seconds(20)
            let (end, output) = try ChildProcess.run(command, limit: limit)
            return output + (end.interruption(after: limit).map { "\n\(command[0]) \($0)\n" } ?? "")
        } catch {
            return "\(command[0]): \(error.reason)\n"
        }
    }
}

/// Removes from a text whatever looks like a secret: tokens, keys in base64 or hexadecimal. It may remove too much.
enum Redaction {
    private static let mark = "[left out]"
    /// 32 bytes in base64 without padding.
    private static let shortestBase64 = 43
    /// 32 bytes.
    private static let shortestHexadecimal = 64
    /// A line with one of these words is removed as a whole.
    private static let suspicious = ["privatekey", "private key", "password", "passwd", "secret"]

    static func of(_ text: String) -> String {
        text.split(separator: "\n", omittingEmptySubsequences: false).map { line in
            let lower = line.lowercased()
            return suspicious.contains(where: lower.contains) ? mark : cleaned(line)
        }.joined(separator: "\n")
    }

    private static func cleaned(_ line: Substring) -> String {
        var result = ""
        var rest = line
        while !rest.isEmpty {
            // The characters of base64, its URL form, and hexadecimal.
            let word = rest.prefix { $0.isASCII && ($0.isLetter || $0.isNumber || "+/-_=".contains($0)) }
            result += isSecret(word) ? mark : String(word)
            rest = rest[word.endIndex...]
            if let other = rest.popFirst() { result.append(other) }
        }
        return result
    }

    private static func isSecret(_ word: Substring) -> Bool {
        // Searching text is slow, so the two cheap tests come first.
        let mayBeToken = word.utf8.contains(UInt8(ascii: "-"))
        guard mayBeToken || word.utf8.count >= min(shortestBase64, shortestHexadecimal) else { return false }
        if mayBeToken, ["felt1-", "felt2-", "felt-recovery-"].contains(where: { word.contains($0) }) { return true }
        // A path is long and has slashes too, but no part of it is as long as a key.
        let parts = word.split(separator: "/")
        if word.hasPrefix("/"), parts.allSatisfy({ $0.utf8.count < shortestBase64 }) { return false }
        if word.utf8.count >= shortestHexadecimal, word.allSatisfy(\.isHexDigit) { return true }
        return word.utf8.count >= shortestBase64 && word.contains(where: \.isNumber)
            && word.contains(where: \.isUppercase) && word.contains(where: \.isLowercase)
    }
}

/// An archive of small files in POSIX's ustar format (pax, IEEE Std 1003.1).
struct TarArchive {
    private(set) var bytes: [UInt8] = []
    private let folder: String
    private let time: UInt64
    private static let block = 512

    /// - Parameters:
    ///   - folder: contains all files.
    ///   - time: when the files were changed, in seconds since 1970.
    init(folder: String, time: UInt64) {
        self.folder = folder
        self.time = time
    }

    /// - Parameter name: at most 80 bytes.
    mutating func add(_ name: String, _ contents: [UInt8]) {
        var header = [UInt8](repeating: 0, count: Self.block)
        func put(_ text: String, at offset: Int, _ length: Int) {
            for (index, byte) in text.utf8.prefix(length).enumerated() { header[offset + index] = byte }
        }
        func octal(_ number: UInt64, digits: Int) -> String {
            let text = String(number, radix: 8)
            return String(repeating: "0", count: max(0, digits - text.count)) + text.suffix(digits)
        }
        put("\(folder)/\(name)", at: 0, 100)
        put("0000600", at: 100, 8)
        put("0000000", at: 108, 8)
        put("0000000", at: 116, 8)
        put(octal(UInt64(contents.count), digits: 11), at: 124, 12)
        put(octal(time, digits: 11), at: 136, 12)
        put("        ", at: 148, 8)
        put("0", at: 156, 1)
        put("ustar\u{0}00root", at: 257, 12)
        put("root", at: 297, 4)
        put(octal(header.reduce(0) { $0 + UInt64($1) }, digits: 6) + "\u{0} ", at: 148, 8)
        bytes += header + contents
        bytes += [UInt8](repeating: 0, count: (Self.block - contents.count % Self.block) % Self.block)
    }

    /// Adds the two empty blocks that end an archive.
    mutating func finish() { bytes += [UInt8](repeating: 0, count: 2 * Self.block) }
}
