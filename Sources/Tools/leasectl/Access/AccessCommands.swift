internal import Addressing
import ArgumentParser
internal import ControlAPI
internal import Formats
internal import Glibc
internal import Inspection
internal import LeaseLedger
internal import Synchronization
internal import Terminal

struct AccessCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "access", abstract: "Show the roster, enable it, apply a file, or replace its admin.",
        discussion: """
            A cluster is open until `leasectl access enable`: its key admits any machine, and every member commands \
            every other. Afterwards one admin decides who joins and who reaches whom.
            """,
        subcommands: [
            ShowAccess.self, EnableAccess.self, ApplyAccess.self, ExportAccess.self, RecoverAccess.self,
            ShowRecoveryLine.self,
        ],
        defaultSubcommand: ShowAccess.self)
}

struct ShowAccess: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "show", abstract: "Show the machines, those that wait for approval, open invitations and rules.",
        discussion: """
            Use it to see who belongs to a managed cluster. For their subnets, see `leasectl list`.

            Example: leasectl access show -o wide
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions

    func run() throws {
        let info = try options.read(ControlMethods.access, NoParameters(), offline: \.access)
        try options.print(info, names: info.machines.filter { $0.liveness != nil }.map(\.node)) {
            options.text(info, isWide: $0)
        }
    }
}

struct EnableAccess: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "enable", abstract: "List all members, and make this machine their admin.",
        discussion: """
            Prints the recovery code once, and the recovery line. Traffic goes on. Old tokens and key files admit nobody afterwards, and there \
            is no way back. Example: leasectl access enable --dry-run
            """)
    @OptionGroup var operation: OperationOptions

    func run() throws {
        let options = operation.options
        try options.checkFormat()
        let plan = try options.connect().call(
            ControlMethods.accessEnable, RecoveryRequest(recoveryCode: nil, dryRun: true))
        if operation.dryRun { return try options.print(plan) }
        try operation.withNewCode { code in
            try operation.run(ControlMethods.accessEnable, RecoveryRequest(recoveryCode: code, dryRun: false))
        }
    }
}

extension OperationOptions {
    /// Makes a recovery code, and shows it first: an interruption must not leave a roster whose code was never shown.
    fileprivate func withNewCode(_ change: (String) throws -> Void) throws {
        let code = RecoveryCode().text
        let notice =
            "Recovery code, shown only once. Keep it off these machines: it replaces a lost admin.\n  \(code)\n"
        let isForPeople = [.table, .wide].contains(options.output)
        if isForPeople {
            Console.print(notice)
        } else {
            for number in [SIGINT, SIGHUP, SIGTERM] { signal(number, SIG_IGN) }
            Console.irreplaceable.withLock { $0 = notice }
        }
        do {
            try change(code)
        } catch let error as ControlClientError {
            if !isForPeople { Console.complain(notice) }
            Console.note("the code counts only if `leasectl events` shows this change of the roster")
            throw error
        }
    }

    /// The same options with 15 s more timeout, for a command that may first wait for the members to connect.
    fileprivate var patient: OperationOptions {
        var patient = self
        patient.options.timeout += 15
        return patient
    }
}

struct ShowRecoveryLine: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "recovery-line", abstract: "Print the line that a fresh machine needs to replace a lost admin.",
        discussion: "Keep it with the recovery code. Example: leasectl access recovery-line")
    @OptionGroup var operation: OperationOptions

    func run() throws {
        try operation.run(ControlMethods.recoveryLine, RecoveryRequest(recoveryCode: nil, dryRun: operation.dryRun))
    }
}

private let localHelp: ArgumentHelp = "Begin with this machine's copy of the roster, as after a theft of the admin."

struct RecoverAccess: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "recover", abstract: "Make this machine the admin, with the recovery code.",
        discussion: """
            Fetches the newest roster from the members first; --dry-run shows what would change. The cluster gets a new \
            key, and invitations are closed unless they need approval. On a member, the former admin stays a member \
            too; `leasectl node remove` shuts it out. A restored machine, or a fresh one that has run the recovery line, \
            takes the former admin's place. Example: leasectl access recover -
            """)
    @OptionGroup var operation: OperationOptions
    @Flag(help: "Proceed even if this machine may have missed a removal.")
    var force = false
    @Flag(help: localHelp)
    var local = false
    @Option(help: ArgumentHelp("Remove that machine, and take over its subnet, groups and rules.", valueName: "node"))
    var replace: String?
    @Flag(help: "Replace the recovery code, and print the new one.")
    var newCode = false
    @Argument(help: ArgumentHelp("Read the code from standard input.", valueName: "-"))
    var source = "-"

    func run() throws {
        guard source == "-" else {
            throw ControlError(
                .badRequest, "every user can see arguments; give - and the recovery code on standard input")
        }
        var request = RecoveryRequest(recoveryCode: try readRecoveryCode(), force: force, dryRun: operation.dryRun)
        request.local = local ? true : nil
        request.replace = replace
        if newCode { request.newRecoveryCode = RecoveryCode().text }
        guard newCode, !operation.dryRun else {
            return try operation.patient.run(ControlMethods.accessRecover, request)
        }
        // A refusal comes before the new code is shown.
        var trial = request
        trial.dryRun = true
        try operation.options.checkFormat()
        _ = try operation.patient.options.connect().call(ControlMethods.accessRecover, trial)
        try operation.withNewCode { code in
            request.newRecoveryCode = code
            try operation.patient.run(ControlMethods.accessRecover, request)
        }
    }
}

/// Reads the recovery code from standard input, with a prompt on a terminal. Returns nil if the input is empty.
private func readRecoveryCode() throws -> String? {
    let text: String
    if isatty(STDIN_FILENO) == 1 {
        Console.complain("Recovery code: ")
        text = readLine() ?? ""
    } else {
        text = try InputFile.secret("-") { (try? RecoveryCode(foundIn: $0)) != nil }
    }
    return text.trimmed.isEmpty ? nil : try RecoveryCode(foundIn: text).text
}

// MARK: Invitations

struct InviteCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "invite", abstract: "Print the line with which a machine joins a managed cluster.",
        usage:
            "leasectl invite [--group <group>] [--uses <count>] [--expires <duration|never>]\nleasectl invite --needs-approval [--group <group>]\nleasectl invite --replace <node> [--force] [--expires <duration|never>]\nleasectl invite cancel <id>",
        subcommands: [CreateInvitation.self, CancelInvitation.self], defaultSubcommand: CreateInvitation.self)
}

struct CreateInvitation: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "create", abstract: "Make an invitation, which admits machines even while the admin is off.",
        discussion: """
            With --replace, the former machine is shut out at once, and its subnet, groups and rules wait for the machine \
            that uses the invitation. That machine joins only while the admin is on. Until then, repeating the command \
            prints a new join command, and cancels the earlier one.

            Example: leasectl invite create --group shops --uses 5 --expires 7d
            """)
    @OptionGroup var operation: OperationOptions
    @Option(help: ArgumentHelp("Put the machines into this group. May be repeated.", valueName: "group"))
    var group: [String] = []
    @Option(help: ArgumentHelp("How many machines may join (default: 1).", valueName: "count"))
    var uses: Int?
    @Option(
        help: ArgumentHelp("How long machines may join, such as 15m or 7d (default: 24h).", valueName: "duration|never")
    )
    var expires: String?
    @Flag(help: "For images: admit nobody, and never expire. Each machine waits for `leasectl node approve`.")
    var needsApproval = false
    @Option(
        help: ArgumentHelp("Remove that machine, and invite one machine into its place.", valueName: "node"),
        completion: Completion.nodes)
    var replace: String?
    @Flag(help: "With --replace: proceed even if the machine is alive.")
    var force = false

    func validate() throws {
        if force, replace == nil { throw ValidationError("--force is for --replace; leave it out") }
        guard needsApproval, uses != nil || expires != nil else { return }
        throw ValidationError("--needs-approval admits nobody and never expires; leave --uses and --expires out")
    }

    func run() throws {
        var request = InvitationRequest(
            groups: group.flatMap(entries), uses: uses, expires: expires, dryRun: operation.dryRun)
        if needsApproval { request.needsApproval = true }
        request.replace = replace
        request.force = force ? true : nil
        try operation.run(ControlMethods.invite, request)
    }
}

struct CancelInvitation: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "cancel", abstract: "Close an invitation. Listed machines stay.",
        discussion: "Example: leasectl invite cancel b53ae5d6")
    @OptionGroup var operation: OperationOptions
    @Argument(help: ArgumentHelp("As `leasectl access` shows it.", valueName: "id")) var id: String

    func run() throws {
        try operation.run(ControlMethods.inviteCancel, InvitationChoice(id: id, dryRun: operation.dryRun))
    }
}

// MARK: Machines

private let machineHelp = ArgumentHelp("Its name, its nodeID, or eight or more digits of that.", valueName: "node")

struct RemoveNode: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "remove", abstract: "Shut a machine out of a managed cluster.",
        discussion: """
            Use it for a stolen or retired machine of a managed cluster. It deletes the machine's rules: to keep them for \
            a new machine, use `leasectl invite --replace` instead. In an open cluster, see `node ban`.

            Unlists it, closes its invitation and changes the key in one step, and names the machines that have not \
            heard of it yet. Run it again to see them later. `node approve --undo-removal` takes it back. To remove the \
            admin, run it on another machine and give the recovery code on standard input. Example: leasectl node remove shop3 --force
            """)
    @OptionGroup var operation: OperationOptions
    @OptionGroup var consent: ForceOption
    @Flag(help: localHelp)
    var local = false
    @Argument(help: machineHelp, completion: Completion.nodes) var node: String

    func run() throws {
        var request = MachineRequest(node: node, force: consent.force, dryRun: operation.dryRun)
        do {
            try operation.run(ControlMethods.nodeRemove, request)
        } catch ControlClientError.refused(let refusal) where refusal.code == .needsRecoveryCode {
            request.recoveryCode = try readRecoveryCode()
            request.local = local ? true : nil
            try operation.patient.run(ControlMethods.nodeRemove, request)
        }
    }
}

struct ApproveNode: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "approve", abstract: "Let in a machine that the cluster has refused.",
        discussion: """
            `leasectl access` shows the machines that wait. A thief can wait there too, under any name: check that the \
            address and the time fit a machine of yours. Example: leasectl node approve 3f2a9c01 --replace shop3
            """)
    @OptionGroup var operation: OperationOptions
    @OptionGroup var consent: ForceOption
    @Option(help: ArgumentHelp("Remove that machine, and pass on its subnet, groups and rules.", valueName: "node"))
    var replace: String?
    @Flag(help: "Take the machine's removal back. It gets its subnet, groups and rules again.")
    var undoRemoval = false
    @Argument(help: ArgumentHelp("Its nodeID, or eight or more digits of that.", valueName: "node")) var node: String

    func run() throws {
        var request = MachineRequest(node: node, force: consent.force ? true : nil, dryRun: operation.dryRun)
        request.replace = replace
        request.undoRemoval = undoRemoval ? true : nil
        try operation.run(ControlMethods.nodeApprove, request)
    }
}

struct NodeGroups: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "groups", abstract: "Set a machine's groups.",
        discussion: "Example: leasectl node groups shop3 shops,north")
    @OptionGroup var operation: OperationOptions
    @Argument(help: machineHelp, completion: Completion.nodes) var node: String
    @Argument(help: ArgumentHelp("All its groups, separated by commas, or - for none.", valueName: "groups"))
    var groups: String

    func run() throws {
        let names = groups == "-" ? [] : entries(groups)
        try operation.run(
            ControlMethods.nodeGroups, MachineRequest(node: node, groups: names, dryRun: operation.dryRun))
    }
}

struct AcceptNames: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "accept-names", abstract: "Let machines have names that other machines had before.",
        discussion: """
            Lists each machine under the name that it gives itself, for example after two machines have swapped their \
            names. DNS follows. Subnets, groups and rules stay with the machines.

            Example: leasectl node accept-names 3f2a91c0 b07d55e1
            """)
    @OptionGroup var operation: OperationOptions
    @Argument(help: ArgumentHelp("The machines, by their IDs.", valueName: "node"), completion: Completion.nodes)
    var nodes: [String]

    func run() throws {
        try operation.run(ControlMethods.nodeAcceptNames, MachineList(nodes: nodes, dryRun: operation.dryRun))
    }
}

struct Allow: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "allow",
        abstract: "Let some machines' containers open connections to others'.",
        discussion: """
            A managed cluster begins with `allow all all`. Removing a rule ends its connections.
            Example: leasectl allow shops hq tcp/5432
            """)
    @OptionGroup var operation: OperationOptions
    @Flag(help: "Remove the rule.")
    var remove = false
    @Argument(help: "A group, a machine, or all.", completion: Completion.nodes) var from: String
    @Argument(help: "The same, or a container such as db.hq.", completion: Completion.nodes) var to: String
    @Argument(help: "Such as tcp/5432,udp/5000-5100,icmp. `any`, or none, is all traffic.")
    var services: [String] = []

    func run() throws {
        let request = RuleRequest(
            from: from, to: to, services: try TypedServices.parse(services), remove: remove,
            dryRun: operation.dryRun)
        try operation.run(ControlMethods.allow, request)
    }
}

/// An empty list gives one empty entry, which feltd refuses: it is more likely a script's mistake than a wish.
private func entries(_ list: String) -> [String] {
    let words = list.split(separator: ",").map(\.trimmed).filter { !$0.isEmpty }
    return words.isEmpty ? [""] : words
}
