internal import Addressing
import ArgumentParser
internal import ControlAPI
internal import Formats
internal import Glibc
internal import Terminal

/// The options of every command that changes something.
struct OperationOptions: ParsableArguments {
    @OptionGroup(visibility: .hidden) var options: GlobalOptions
    @Flag(help: "Only print what would happen.")
    var dryRun = false
    @Flag(help: "Wait until the change is complete, up to --timeout.")
    var wait = false

    /// Runs an operation and prints its effect. With --wait it returns when the operation is done.
    /// - Parameter isDone: whether the operation is done, given the leases that this node sees.
    func run(
        _ method: ControlMethod<LeaseRequest, LeaseChange>, _ request: LeaseRequest,
        isDone: (_ change: LeaseChange, _ leases: [LeaseInfo]) -> Bool
    ) throws {
        let waiter = Waiter(options)
        var request = request
        request.dryRun = dryRun
        // The daemon waits for the target and its disk, and then says what has failed.
        let client = try ControlClient(path: options.socket, timeout: options.givenTimeout ?? 20)
        var change = try client.call(method, request)
        if wait, !dryRun, change.state != .unchanged {
            try waiter.wait(for: { try options.connect().call(ControlMethods.list) }) {
                isDone(change, $0) ? nil : change.message
            }
            change.state = .done
        }
        try options.print(change, names: [change.subnet?.description ?? change.node]) { _ in
            let prefix = change.dryRun ? "would: " : change.state == .waiting ? "waiting: " : ""
            var lines = [prefix + change.message]
            lines += GlobalOptions.section("changes", change.effects)
            lines += (change.notes ?? []).map { "note: \(options.instance.qualified(sentence: $0))" }
            return lines.map { $0.shown + "\n" }.joined()
        }
    }
}

/// Waits until the cluster has reached a state. --timeout counts from the moment when this value was made.
struct Waiter {
    private let start = ContinuousClock.now
    private let timeout: Double

    init(_ options: GlobalOptions) { timeout = options.timeout }

    /// Calls `ask` ten times a second until `rest` returns nil for its answer. Until then `rest` returns what is not
    /// done yet, and a terminal shows that.
    @discardableResult
    func wait<Answer>(for ask: () throws -> Answer, _ rest: (Answer) throws -> String?) throws -> Answer {
        let progress = Progress()
        while true {
            let answer = try ask()
            guard let rest = try rest(answer) else { return answer }
            let elapsed = ContinuousClock.now - start
            guard elapsed < .seconds(timeout) else {
                progress.clear()
                throw ControlError(.timedOut, "after \(timeout) s still not done: \(rest); the operation continues")
            }
            progress.show("\(elapsed.components.seconds) of \(Int(timeout.rounded(.up))) s: \(rest)")
            usleep(100_000)
        }
    }
}

/// The option of commands that may take a subnet from running containers.
struct ForceOption: ParsableArguments {
    @Flag(help: "Proceed even if running containers lose their network.")
    var force = false
}

private let nodeHelp = ArgumentHelp("self, a machine's name or nodeID.", valueName: "node|self")

private func holdsNothing(_ change: LeaseChange, _ leases: [LeaseInfo]) -> Bool {
    !leases.contains { $0.nodeID == change.nodeID }
}

struct Reserve: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "reserve",
        abstract: "Assign a specific subnet to a machine.",
        discussion: """
            The machine keeps its current subnet until the new one is free. `any` cancels a reservation, or undoes \
            `leasectl release`. Example: leasectl reserve self 10.244.7.0/24 --wait
            """)
    @OptionGroup var operation: OperationOptions
    @OptionGroup var consent: ForceOption
    @Argument(help: nodeHelp, completion: Completion.nodes) var node: String
    @Argument(
        help: ArgumentHelp("A subnet of the pool, or any.", valueName: "subnet|any"), completion: Completion.subnets)
    var subnet: String

    func run() throws {
        let request = LeaseRequest(node: node, subnet: subnet, force: consent.force)
        try operation.run(ControlMethods.reserve, request) { change, leases in
            leases.contains { lease in
                lease.nodeID == change.nodeID && lease.leaseClass != .tentative
                    && (subnet == "any" || (lease.subnet == change.subnet && lease.leaseClass == .pinned))
            }
        }
    }
}

struct Release: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "release",
        abstract: "Release a machine's subnet without claiming another.",
        discussion: """
            Use it for a machine that stays a member and needs no subnet. To retire it, see `leasectl leave`.

            To undo this, run `leasectl reserve NODE any`. Example: leasectl release shop3 --dry-run
            """)
    @OptionGroup var operation: OperationOptions
    @OptionGroup var consent: ForceOption
    @Argument(help: nodeHelp, completion: Completion.nodes) var node = "self"

    func run() throws {
        let request = LeaseRequest(node: node, force: consent.force)
        try operation.run(ControlMethods.release, request, isDone: holdsNothing)
    }
}

struct Leave: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "leave",
        abstract: "Remove this machine from the cluster permanently.",
        discussion: """
            Use it on a machine that you retire while it still runs. If it is gone already, see `node forget`.

            Stop feltd afterwards. If it starts again, it routes and holds no subnet until `leasectl reserve self any`.

            Example: leasectl leave --wait
            """)
    @OptionGroup var operation: OperationOptions
    @OptionGroup var consent: ForceOption

    func run() throws {
        let request = LeaseRequest(node: "self", force: consent.force)
        try operation.run(ControlMethods.leave, request, isDone: holdsNothing)
    }
}

struct Move: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "move",
        abstract: "Move a machine to another subnet.",
        discussion: """
            The new subnet is confirmed before the old one is released. Running containers lose their network, so the \
            command needs --force if there are any. Afterwards, `leasectl network` on that machine reconnects the \
            containers of Docker, podman, Incus and LXD. Recreate other containers.

            Example: leasectl move shop3 --wait
            """)
    @OptionGroup var operation: OperationOptions
    @OptionGroup var consent: ForceOption
    @Argument(help: nodeHelp, completion: Completion.nodes) var node = "self"

    func run() throws {
        let request = LeaseRequest(node: node, force: consent.force)
        try operation.run(ControlMethods.drain, request) { change, leases in
            leases.contains { $0.nodeID == change.nodeID && $0.subnet != change.formerSubnet }
        }
    }
}

/// Another name of `move`.
struct Drain: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "drain", abstract: "The old name of move.", shouldDisplay: false)
    @OptionGroup var move: Move

    func run() throws { try move.run() }
}

struct Revoke: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "revoke",
        abstract: "Take a subnet away from its owner.",
        discussion: """
            Use it when you need the subnet, and the machine may stay. If it is gone, see `node forget`.

            If the owner is running, it claims another subnet. Example: leasectl revoke 10.244.7.0/24
            """)
    @OptionGroup var operation: OperationOptions
    @OptionGroup var consent: ForceOption
    @Argument(
        help: ArgumentHelp("A machine's name or nodeID, or a subnet.", valueName: "node|subnet"),
        completion: Completion.leases)
    var lease: String

    func run() throws {
        let subnet = try LeaseSelection(parsing: lease).subnet
        let request = LeaseRequest(node: subnet == nil ? lease : nil, subnet: subnet, force: consent.force)
        try operation.run(ControlMethods.revoke, request) { change, leases in
            !leases.contains { $0.nodeID == change.nodeID && $0.claimEpoch == change.formerEpoch }
        }
    }
}

struct NodeCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "node", abstract: "Replace, forget, ban, remove, approve or group a machine, or accept its name.",
        subcommands: [
            ReplaceNode.self, ForgetNode.self, NodeBan.self, RemoveNode.self, ApproveNode.self, NodeGroups.self,
            AcceptNames.self,
        ])
}

struct ReplaceNode: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "replace", abstract: "Give a new machine the subnet of an absent machine.",
        discussion: """
            Use it when a new machine takes the place of a broken one. Without a successor, see `node forget`.

            Both may have the same name. Example: leasectl node replace shop3 shop3
            """)
    @OptionGroup var operation: OperationOptions
    @OptionGroup var consent: ForceOption
    @Argument(
        help: ArgumentHelp("The absent machine's name or nodeID.", valueName: "old"), completion: Completion.nodes)
    var old: String
    @Argument(
        help: ArgumentHelp("self, or the new machine's name or nodeID.", valueName: "new"),
        completion: Completion.nodes)
    var new: String

    func run() throws {
        let request = LeaseRequest(node: old, successor: new, force: consent.force)
        try operation.run(ControlMethods.replaceNode, request) { change, leases in
            leases.contains {
                $0.nodeID == change.nodeID && $0.subnet == change.subnet && $0.leaseClass == .pinned
            }
        }
    }
}

struct ForgetNode: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "forget", abstract: "Remove an absent machine and free its subnet.",
        discussion: """
            Use it for a machine that is broken or gone. If it must not return, see `node ban` or `node remove`.

            If the machine comes back, it becomes a member again. Example: leasectl node forget 3f2a9c01
            """)
    @OptionGroup var operation: OperationOptions
    @Argument(
        help: ArgumentHelp("The machine's name or nodeID.", valueName: "node"), completion: Completion.nodes)
    var node: String

    func run() throws {
        try operation.run(ControlMethods.forgetNode, LeaseRequest(node: node), isDone: holdsNothing)
    }
}

struct NodeBan: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "ban",
        abstract: "Refuse a machine's identity permanently, and rotate the cluster's key.",
        discussion: """
            Use it for a stolen machine of an open cluster. For one that is only broken, see `node forget`.

            It also applies to a machine that is off, and when that machine returns. A ban cannot be undone for \
            that identity. After `leasectl access enable`, this does the same as `node remove`.

            The machine knows the cluster's key, so the other members switch to a new one. Old tokens, key files and \
            a Kubernetes Secret then admit no new machine: renew them with `leasectl token` and `leasectl key export`.

            Exits with 5 if another member is off: the ban holds, but the machine could return through that member \
            under a new identity. Only `leasectl access enable` prevents that. Repeat the command when the member is \
            back, to finish the rotation. After that, repeating it changes nothing.

            Example: leasectl node ban shop3
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions
    @Flag(help: "Only print what would happen.")
    var dryRun = false
    @OptionGroup var consent: ForceOption
    @Argument(
        help: ArgumentHelp("The machine's name, or at least eight digits of its nodeID.", valueName: "node"),
        completion: Completion.nodes)
    var node: String

    func run() throws {
        let request = LeaseRequest(node: node, dryRun: dryRun, force: consent.force)
        var options = options
        // The daemon waits for the members at each step of the rotation.
        options.timeout = options.givenTimeout ?? 70
        let ban = try options.connect().call(ControlMethods.nodeBan, request)
        try options.print(ban, names: [ban.nodeID.rawValue]) { _ in
            let who = "\(ban.node) (\(ban.nodeID.short), \(ban.liveness))".shown
            if ban.alreadyBanned {
                return "\(who) is banned already\n" + (ban.rotation == nil ? "" : "\(ban.advice)\n")
            }
            let subnet = ban.subnet.map { "; it loses \($0)" } ?? ""
            return "\(ban.dryRun ? "would ban" : "banned") \(who)\(subnet)\n\(ban.advice)\n"
        }
        if ban.rotation?.finished == false, !dryRun { throw ExitCode(Status.unhealthy) }
    }
}
