internal import Addressing
import ArgumentParser

/// Guesses what a command line that does not parse was meant to be, from the habits of other tools and from typing
/// errors.
enum MeantCommand {
    /// The command to suggest, by the first one or two words that the user typed.
    private static let habits: [String: String] = [
        "up": "feltd up", "start": "feltd up", "init": "feltd up", "join": "feltd up --join -",
        "down": "systemctl stop feltd", "stop": "systemctl stop feltd", "restart": "systemctl restart feltd",
        "log": "journalctl -u feltd", "logs": "journalctl -u feltd",
        "leases": "leasectl list", "subnets": "leasectl list", "lease list": "leasectl list",
        "nodes": "leasectl members", "peers": "leasectl members", "machines": "leasectl members",
        "node list": "leasectl members", "members list": "leasectl members", "node show": "leasectl explain NODE",
        "node add": "leasectl token", "remove": "leasectl node --help", "guest": guests, "guests": guests,
        "ps": "leasectl names", "containers": "leasectl names", "dns": "leasectl names",
        "info": "leasectl status", "show": "leasectl status", "netcheck": "leasectl doctor",
        "invites": "leasectl access", "invite list": "leasectl access", "invite show": "leasectl access",
        "invite remove": "leasectl invite cancel", "invite revoke": "leasectl invite cancel",
        "rules": "leasectl access", "allow list": "leasectl access", "allow show": "leasectl access",
        "access list": "leasectl access", "deny": "leasectl allow --remove",
        "keys": "leasectl key list", "devices": "leasectl device", "clients": "leasectl client",
        "token create": "leasectl token", "network list": "leasectl list", "network create": "leasectl network docker",
    ]

    private static let guests = "leasectl device` or `leasectl client"

    /// Words that mean the same after any command.
    private static let synonyms = [
        "ls": "list", "rm": "remove", "del": "remove", "delete": "remove", "machine": "node",
    ]

    private static let optionsWithValue = ["--instance", "--socket", "--database", "--timeout", "-o", "--output"]

    /// A line of advice. Nil if there is no good guess.
    static func advice(for arguments: [String]) -> String? {
        if let format = ["json", "jsonl", "yaml"].first(where: { arguments.contains("--\($0)") }) {
            return "there is no option --\(format); write `-o \(format)`"
        }
        let typed = zip([""] + arguments, arguments).filter { !optionsWithValue.contains($0) && !$1.hasPrefix("-") }
            .map(\.1)
        let words = typed.prefix(2).map { synonyms[$0] ?? String($0.prefix(32)) }
        for count in [2, 1] where count <= words.count {
            guard let meant = habits[words.prefix(count).joined(separator: " ")] else { continue }
            return advice(typed.prefix(count), meant)
        }
        var (command, path): (any ParsableCommand.Type, String) = (Leasectl.self, "leasectl")
        for (index, word) in words.enumerated() {
            let known = command.configuration.subcommands.filter { $0.configuration.shouldDisplay }
            guard let next = command.configuration.subcommands.first(where: { $0._commandName == typed[index] }) else {
                let edits = known.map { (name: $0._commandName, count: $0._commandName.difference(from: word).count) }
                let nearest = edits.filter { $0.count <= min(2, word.count - 2) }.min { $0.count < $1.count }
                return nearest.map { advice(typed.prefix(index + 1), "\(path) \($0.name)") }
            }
            command = next
            path = "\(path) \(word)"
        }
        return nil
    }

    private static func advice(_ typed: ArraySlice<String>, _ meant: String) -> String {
        "unknown command \(quoted(typed.joined(separator: " "))); did you mean `\(meant)`?"
    }
}
