internal import Addressing
import ArgumentParser
internal import ControlAPI
internal import Formats
internal import Glibc
internal import Terminal

/// Shows and rotates the cluster's keys while the cluster runs.
struct Key: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "key",
        abstract: "Show and rotate the cluster's keys.",
        discussion: """
            To rotate the key: `leasectl key add --generate --wait` gives every machine a new key; `leasectl key use \
            ID --wait` makes them encrypt with it; then `leasectl key remove ID --wait` removes the old one. A machine \
            that was off catches up if it returns before the old key is removed. After that, it needs a new token.
            """,
        subcommands: [KeyList.self, KeyAdd.self, KeyUse.self, KeyRemove.self, KeyExport.self])
}

private let idHelp = ArgumentHelp("As `leasectl key list` shows it.", valueName: "id")

struct KeyList: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "list", abstract: "Show which machine has which key.",
        discussion: """
            SEALS marks the key with which a machine encrypts its messages, and OPENS lists the keys that it accepts.

            Example: leasectl key list -o json
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions

    func run() throws { try options.print(try options.connect().call(ControlMethods.keyList)) }
}

struct KeyAdd: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "add", abstract: "Add a key on all machines. They keep encrypting with the current one.",
        discussion: """
            --wait returns when every live machine has the key, and exits with 124 if that takes longer than --timeout.

            Example: leasectl key add --generate --wait --timeout 30
            """)
    @OptionGroup var operation: OperationOptions
    @Flag(help: "Generate a new key. In an open cluster it is printed once; keep it secret.")
    var generate = false
    @Argument(
        help: ArgumentHelp(
            "32 bytes in base64, or - to read them from standard input: arguments can be seen by every user.",
            valueName: "key|-"))
    var key: String?

    /// The first line that is neither empty nor a comment, so that a key file will do.
    private static func keyOnStandardInput() throws -> String {
        let lines = try InputFile.secret("-") { $0.trimmed.hasSuffix("=") }.split(whereSeparator: \.isNewline)
        return lines.map(\.withoutComment.trimmed).first { !$0.isEmpty } ?? ""
    }

    func validate() throws {
        if generate == (key != nil) { throw ValidationError("give either a key, - or --generate") }
    }

    func run() throws {
        let options = operation.options
        if operation.dryRun {
            let ring = try options.connect().call(ControlMethods.keyList)
            let plan =
                "give a \(generate ? "new " : "")key to \(ring.nodes.count) nodes; they still encrypt with \(ring.sealing)"
            return try KeyPlan(action: "add", key: nil, missing: ring.nodes.map(\.node)).show(plan, options)
        }
        let waiter = Waiter(options)
        let given = key == "-" ? try Self.keyOnStandardInput() : key
        var added = try options.connect().call(ControlMethods.keyAdd, KeyAddition(key: given))
        var late: (any Error)?
        if operation.wait {
            do {
                added.ring = try options.wait(waiter, "key \(added.id) is not yet at") { try $0.lacking(added.id) }
            } catch {
                // A new key is printed only this once, so it is printed after a timeout too.
                late = error
            }
        }
        try options.print(added, names: [added.id]) { _ in added.key.map { "\($0)\n" } ?? "" }
        if let late { throw late }
        guard [.table, .wide].contains(options.output) else { return }
        let missing = added.ring.keys.first { $0.id == added.id }?.missing ?? []
        Console.note(
            missing.isEmpty
                ? "key \(added.id): every live node has it; next: leasectl key use \(added.id)"
                : "key \(added.id): \(missing.joined(separator: ", ")) do not have it yet; watch `leasectl key list`")
    }
}

struct KeyUse: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "use", abstract: "Encrypt with another key.",
        discussion: """
            Exits with 5 while a live machine lacks it. --wait waits for that first, and returns when every live \
            machine encrypts with it. It exits with 124 if that takes longer than --timeout.

            Example: leasectl key use b53ae5d6 --wait
            """)
    @OptionGroup var operation: OperationOptions
    @Flag(help: "Proceed even if a live machine lacks it. That machine gets it later, under the old key.")
    var force = false
    @Argument(help: idHelp, completion: Completion.keys) var id: String

    func run() throws {
        let (options, id) = (operation.options, id.lowercased())
        if operation.dryRun { return try KeyPlan.show("use", id, "encrypt with", options) }
        let waiter = Waiter(options)
        if operation.wait, !force {
            try options.wait(waiter, "key \(id) is not yet at") { try $0.lacking(id) }
        }
        var ring = try options.connect().call(ControlMethods.keyUse, KeyChoice(id: id, force: force))
        if operation.wait {
            ring = try options.wait(waiter, "key \(id) is not yet in use at") { $0.notSealing(with: id) }
        }
        try options.print(ring)
    }
}

struct KeyRemove: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "remove", abstract: "Remove a key permanently. Machines that hold no other key lose the cluster.",
        discussion: """
            Exits with 5 for the key in use, and while a live machine does not encrypt with the current key yet. \
            --wait waits for these machines first, and returns when no live machine has the key any more. It exits \
            with 124 if that takes longer than --timeout.

            The command lists the machines that are off and have no other key. On a terminal it asks first, unless \
            --force is given.

            Example: leasectl key remove b53ae5d6 --wait
            """)
    @OptionGroup var operation: OperationOptions
    @Flag(help: "Proceed even if a live machine could lose the cluster.")
    var force = false
    @Argument(help: idHelp, completion: Completion.keys) var id: String

    func run() throws {
        let (options, id) = (operation.options, id.lowercased())
        try warnOfAbsentNodes(id, options)
        if operation.dryRun { return try KeyPlan.show("remove", id, "remove", options) }
        let waiter = Waiter(options)
        if operation.wait, !force {
            // The daemon refuses to remove the sealing key: waiting would not help.
            try options.wait(waiter, "the new key is not yet in use at") {
                $0.sealing == id ? [] : $0.notSealing(with: $0.sealing)
            }
        }
        var ring = try options.connect().call(ControlMethods.keyRemove, KeyChoice(id: id, force: force))
        if operation.wait {
            ring = try options.wait(waiter, "key \(id) is still at") { ring in
                ring.live.filter { $0.keys.contains(id) }.map(\.node)
            }
        }
        try options.print(ring)
    }

    private func warnOfAbsentNodes(_ id: String, _ options: GlobalOptions) throws {
        let ring = try options.connect().call(ControlMethods.keyList)
        // The daemon refuses the others.
        guard id != ring.sealing, ring.keys.contains(where: { $0.id == id }) else { return }
        let remaining = Set(ring.keys.map(\.id)).subtracting([id])
        let absent = ring.nodes.filter { $0.liveness.isLive != true && remaining.isDisjoint(with: $0.keys) }
        // In a managed cluster they return by themselves.
        guard !absent.isEmpty, try options.connect().call(ControlMethods.status).access == nil else { return }
        Console.note(
            "off now, and locked out without key \(id): \(absent.map(\.node).joined(separator: ", ").shown); to let "
                + "one back in, pass the output of `leasectl token` to `feltd up --join -` there")
        guard !force, !operation.dryRun, [STDIN_FILENO, STDOUT_FILENO, STDERR_FILENO].allSatisfy({ isatty($0) == 1 })
        else { return }
        Console.complain("Remove the key? [y/N] ")
        guard ["y", "yes"].contains(readLine()?.lowercased()) else {
            throw ControlError(.conflict, "key \(id) stays; remove it when these machines are back")
        }
    }
}

struct KeyExport: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "export", abstract: "Print a key file with the key in use. Keep it secret.",
        discussion: """
            After `node ban` or a rotation, new machines need it in their --key-file, or in the Kubernetes Secret. \
            Members ignore the file: a machine that has missed the rotation returns with `leasectl token`. On \
            Kubernetes, delete the Secret, and recreate it:

            leasectl key export | kubectl -n kube-system create secret generic felt --from-file=key=/dev/stdin

            Example: (umask 077; leasectl key export >felt.key)
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions

    func run() throws {
        let file = try options.connect().call(ControlMethods.keyExport)
        try options.print(file, names: [file.id]) { _ in file.text }
    }
}

/// The output of --dry-run.
private struct KeyPlan: Encodable {
    var dryRun = true
    var action: String
    /// The key's ID. Null if the key does not exist yet.
    @ExplicitNull var key: String?
    /// The live nodes that do not have it.
    var missing: [String]

    init(action: String, key: String?, missing: [String]) {
        self.action = action
        self.key = key
        self.missing = missing
    }

    /// Shows what would happen to a key of the ring.
    static func show(_ action: String, _ id: String, _ effect: String, _ options: GlobalOptions) throws {
        let ring = try options.connect().call(ControlMethods.keyList)
        let missing = try ring.lacking(id)
        let lack = missing.isEmpty ? "every live node has it" : "\(missing.joined(separator: ", ")) lack it"
        let seals = id == ring.sealing ? ", which is in use" : ""
        try KeyPlan(action: action, key: id, missing: missing).show("\(effect) key \(id)\(seals); \(lack)", options)
    }

    func show(_ sentence: String, _ options: GlobalOptions) throws {
        try options.print(self, names: [key ?? "-"]) { _ in "would: \(sentence)".shown + "\n" }
    }
}

extension GlobalOptions {
    /// Prints the keys and, if there are several, which node has which.
    fileprivate func print(_ ring: KeyRingInfo) throws {
        try print(ring, names: ring.keys.map(\.id)) { isWide in
            let keys = Table(
                columns: [
                    "KEY", "SEALS", "NODES", .init("MISSING", maxWidth: 48, tone: { $0 == "-" ? .plain : .doubtful }),
                ],
                rows: ring.keys.map { key in
                    let missing = key.missing.isEmpty ? "-" : key.missing.joined(separator: ",")
                    return [key.id, key.seals ? "yes" : "no", "\(key.holders)", missing]
                })
            guard isWide || ring.keys.count > 1 else { return text(keys) }
            let nodes = Table(
                columns: [.init("NODE", maxWidth: 24), .state("STATE", maxWidth: 12), "SEALS", "OPENS"],
                rows: ring.nodes.map { node in
                    let opens = node.keys.isEmpty ? "-" : node.keys.joined(separator: ",")
                    return [node.node, node.liveness.rawValue, node.keys.first ?? "-", opens]
                })
            return text(keys) + "\n" + text(nodes)
        }
    }

    /// Waits until `behind` names no node any more.
    /// - Parameter problem: what those nodes have in common. Their names complete it.
    @discardableResult
    fileprivate func wait(
        _ waiter: Waiter, _ problem: String, _ behind: (KeyRingInfo) throws -> [String]
    ) throws -> KeyRingInfo {
        try waiter.wait(for: { try connect().call(ControlMethods.keyList) }) { ring in
            let names = try behind(ring)
            return names.isEmpty ? nil : "\(problem) \(names.listed(4))"
        }
    }
}

extension KeyRingInfo {
    /// The live nodes that publish their keys.
    fileprivate var live: [Node] { nodes.filter { $0.liveness.isLive == true && !$0.keys.isEmpty } }

    /// The live nodes that do not have the key.
    fileprivate func lacking(_ id: String) throws(ControlError) -> [String] {
        guard let key = keys.first(where: { $0.id == id }) else {
            throw ControlError(.notFound, "there is no key \(quoted(id)); see leasectl key list")
        }
        return key.missing
    }

    /// The live nodes that seal with another key.
    fileprivate func notSealing(with id: String) -> [String] { live.filter { $0.keys.first != id }.map(\.node) }
}
