import ArgumentParser
internal import ControlAPI
internal import Glibc
internal import Inspection
internal import Synchronization

struct AccessCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "access", abstract: "Show the roster, enable it, or replace its admin.",
        discussion: """
            A cluster is open until `leasectl access enable`: its key admits any machine, and every member commands \
            every other. Afterwards one admin decides who joins and who reaches whom.
            """,
        subcommands: [ShowAccess.self, EnableAccess.self, RecoverAccess.self], defaultSubcommand: ShowAccess.self)
}

struct ShowAccess: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "show", abstract: "Show the machines, open invitations and rules.",
        discussion: "Example: leasectl access show -o wide")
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
            Prints the recovery code once. Traffic goes on. Old tokens and key files admit nobody afterwards, and there \
            is no way back. Example: leasectl access enable --dry-run
            """)
    @OptionGroup var operation: OperationOptions

    func run() throws {
        let options = operation.options
        try options.checkFormat()
        let plan = try options.connect().call(
            ControlMethods.accessEnable, RecoveryRequest(recoveryCode: nil, dryRun: true))
        if operation.dryRun { return try options.print(plan) }
        // An interruption must not leave a roster whose code was never shown.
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
            try operation.run(ControlMethods.accessEnable, RecoveryRequest(recoveryCode: code, dryRun: false))
        } catch let error as ControlClientError {
            if !isForPeople { Console.complain(notice) }
            Console.note("the code counts only if `leasectl access` shows this machine as the admin")
            throw error
        }
    }
}

struct RecoverAccess: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "recover", abstract: "Make this machine the admin, with the recovery code.",
        discussion: """
            The former admin loses its power and stays a member; `leasectl node remove` shuts it out. The cluster gets \
            a new key, and all invitations are closed. Example: leasectl access recover -
            """)
    @OptionGroup var operation: OperationOptions
    @Flag(help: "Proceed even if this machine may have missed a removal.")
    var force = false
    @Argument(help: ArgumentHelp("Read the code from standard input.", valueName: "-"))
    var source = "-"

    func run() throws {
        guard source == "-" else {
            throw ControlError(
                .badRequest, "every user can see arguments; give - and the recovery code on standard input")
        }
        let request = RecoveryRequest(recoveryCode: try readRecoveryCode(), force: force, dryRun: operation.dryRun)
        try operation.run(ControlMethods.accessRecover, request)
    }
}

/// Nil if standard input is empty.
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
            "leasectl invite [--group <group>] [--uses <count>] [--expires <duration|never>]\nleasectl invite cancel <id>",
        subcommands: [CreateInvitation.self, CancelInvitation.self], defaultSubcommand: CreateInvitation.self)
}

struct CreateInvitation: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "create", abstract: "Make an invitation. It also works while the admin is off.",
        discussion: "Example: leasectl invite create --group shops --uses 5 --expires 7d")
    @OptionGroup var operation: OperationOptions
    @Option(help: ArgumentHelp("Put the machines into this group. May be repeated.", valueName: "group"))
    var group: [String] = []
    @Option(help: ArgumentHelp("How many machines may join.", valueName: "count"))
    var uses = 1
    @Option(help: ArgumentHelp("How long machines may join, such as 15m or 7d.", valueName: "duration|never"))
    var expires = "24h"

    func run() throws {
        let request = InvitationRequest(
            groups: group.flatMap(entries), uses: uses, expires: expires, dryRun: operation.dryRun)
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
        commandName: "remove", abstract: "Shut a machine out of a managed cluster for good.",
        discussion: """
            Unlists it, closes its invitation and changes the key in one step, and names the machines that have not \
            heard of it yet. Run it again to see them later. To remove the admin, run it on another machine and give the \
            recovery code on standard input. Example: leasectl node remove shop3 --force
            """)
    @OptionGroup var operation: OperationOptions
    @OptionGroup var consent: ForceOption
    @Argument(help: machineHelp, completion: Completion.nodes) var node: String

    func run() throws {
        var request = MachineRequest(node: node, force: consent.force, dryRun: operation.dryRun)
        do {
            try operation.run(ControlMethods.nodeRemove, request)
        } catch ControlClientError.refused(let refusal) where refusal.code == .needsRecoveryCode {
            request.recoveryCode = try readRecoveryCode()
            try operation.run(ControlMethods.nodeRemove, request)
        }
    }
}

struct ApproveNode: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "approve", abstract: "List a machine that its invitation no longer admits.",
        discussion: """
            A machine chooses its own name, so compare the nodeID with `leasectl status` there.
            Example: leasectl node approve 3f2a9c01
            """)
    @OptionGroup var operation: OperationOptions
    @Argument(help: machineHelp) var node: String

    func run() throws {
        try operation.run(ControlMethods.nodeApprove, MachineRequest(node: node, dryRun: operation.dryRun))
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

struct Allow: ParsableCommand {
    static let configuration = CommandConfiguration(
        abstract: "Let some machines' containers open connections to others'.",
        discussion: """
            A managed cluster begins with `allow all all`. Removing a rule ends its connections.
            Example: leasectl allow shops hq tcp/5432
            """)
    @OptionGroup var operation: OperationOptions
    @Flag(help: "Remove the rule.")
    var remove = false
    @Argument(help: "A group, a machine, or all.", completion: Completion.nodes) var from: String
    @Argument(help: "A group, a machine, or all.", completion: Completion.nodes) var to: String
    @Argument(help: "Such as tcp/5432,udp/5000-5100,icmp. Without them, all traffic.")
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
