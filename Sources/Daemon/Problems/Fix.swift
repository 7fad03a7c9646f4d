package import Addressing
internal import Formats
internal import Glibc

/// The operator's remedy for a problem: a command, the machines on which it runs, and a note.
///
/// It is pasted into a shell, so `text(for:)` is the only place that prints it. Quote all foreign text in the command
/// with `asShellWord`.
package struct Fix: Codable, Hashable, Sendable {
    /// Another machine.
    package struct Peer: Codable, Hashable, Sendable {
        package var node: String
        /// Where ssh reaches it. Nil if no address is known to lead there.
        package var host: String?
        /// The peer's own name for this network, which need not be this machine's. Nil for the unnamed instance.
        package var instance: String?

        package init(node: String, host: String? = nil, instance: String? = nil) {
            self.node = node
            self.host = host
            self.instance = instance
        }
    }

    /// The command to run. Nil if the operator has to do something else, which the note says.
    package private(set) var command: Wording?
    /// Commands within it are for this machine.
    package private(set) var note: Wording?
    package private(set) var needsRoot = true
    /// Whether the command runs on this machine.
    package private(set) var isLocal = true
    /// The other machines on which it runs.
    package private(set) var peers: [Peer] = []

    package static func run(_ command: Wording, needsRoot: Bool = true, note: Wording? = nil) -> Fix {
        Fix(command: command, note: note, needsRoot: needsRoot)
    }

    package static func byHand(_ note: Wording) -> Fix { Fix(note: note) }

    package static let doctor = Fix.run("\(.leasectl) doctor")
    package static let readLog = Fix.run("journalctl -u \(.unit) -p warning -n 20")

    /// The same fix for other machines.
    package func on(_ peers: [Peer], andHere: Bool = false) -> Fix {
        var fix = self
        fix.peers = peers
        fix.isLocal = andHere
        return fix
    }

    /// - Parameter peer: nil for this machine.
    package func on(_ peer: Peer?) -> Fix { peer.map { on([$0]) } ?? self }

    /// The same fix with more words at the end of its note.
    package func noting(_ words: Wording) -> Fix {
        var fix = self
        fix.note = note.map { "\($0); \(words)" } ?? words
        return fix
    }

    /// Returns the fix as one line for a shell. The parts that cannot run there become comments.
    package func text(for shell: OperatorShell) -> String {
        var commands: [String] = []
        var comments: [String] = []
        if let command, isLocal {
            if command.isCommand(for: shell.instance) {
                commands.append(line(command, in: shell))
            } else {
                comments.append(command.text(for: shell))
            }
        }
        for peer in peers {
            guard let command else { break }
            let instance = Instance(ofPeer: peer.instance)
            let there = OperatorShell(instance: instance, usesSudo: shell.usesSudo)
            guard command.isCommand(for: instance) else {
                comments.append("on \(peer.harmlessName): \(command.text(for: there))")
                continue
            }
            let line = line(command, in: there)
            guard let host = peer.host else {
                comments.append("on \(peer.harmlessName): \(line)")
                continue
            }
            // sudo asks for the password on a terminal.
            let ssh = needsRoot && shell.usesSudo ? "ssh -t" : "ssh"
            let isPlain = line.split(separator: " ").allSatisfy { String($0).asShellWord == $0 }
            commands.append("\(ssh) \(host.asShellWord) \(isPlain ? line : line.asShellWord)")
        }
        if let note { comments.append(note.text(for: shell)) }
        // A line break would end a comment.
        let parts = [commands.joined(separator: "; ")] + comments.map { "# \($0.shown)" }
        return parts.filter { !$0.isEmpty }.joined(separator: "   ")
    }

    private func line(_ command: Wording, in shell: OperatorShell) -> String {
        let script = command.text(for: OperatorShell(instance: shell.instance))
        guard needsRoot, shell.usesSudo else { return script }
        // Otherwise only the first command of a list would run as root, and no redirection would.
        let isSimple = !script.unicodeScalars.contains { ";&|<>$`".unicodeScalars.contains($0) }
        return isSimple ? "sudo \(script)" : "sudo sh -c \(script.asShellWord)"
    }
}

extension Fix.Peer {
    /// Peers choose their names, and not every interactive shell knows comments.
    fileprivate var harmlessName: String {
        String(node.map { $0.isASCII && ($0.isLetter || $0.isNumber || "-._ ".contains($0)) ? $0 : "_" })
    }
}

/// The shell into which the operator pastes a fix.
package struct OperatorShell: Hashable, Sendable {
    /// This machine's name for the network.
    package let instance: Instance
    /// Whether the operator is an ordinary user, here and on the other machines.
    package let usesSudo: Bool

    package init(instance: Instance = .unnamed, usesSudo: Bool = false) {
        self.instance = instance
        self.usesSudo = usesSudo
    }

    /// The shell from which this process was started. Root's own may have no sudo.
    package static func ofCaller(instance: Instance) -> OperatorShell {
        let caller = getenv("SUDO_UID").flatMap { uid_t(String(cString: $0)) } ?? 0
        return OperatorShell(instance: instance, usesSudo: geteuid() != 0 || caller != 0)
    }
}

/// Text with terms that depend on the machine's instance: `"\(.leasectl) status"`.
package struct Wording: Codable, Hashable, Sendable, ExpressibleByStringInterpolation {
    package struct StringInterpolation: StringInterpolationProtocol {
        fileprivate var parts: [Part] = []

        package init(literalCapacity: Int, interpolationCount: Int) {}

        package mutating func appendLiteral(_ text: String) {
            if !text.isEmpty { parts.append(Part(text: text)) }
        }

        package mutating func appendInterpolation(_ value: some CustomStringConvertible) {
            appendLiteral(value.description)
        }

        package mutating func appendInterpolation(_ wording: Wording) { parts += wording.parts }
    }

    fileprivate struct Part: Codable, Hashable {
        /// The text as it reads for root and the unnamed instance.
        var text: String
        /// True if the text depends on the user or the instance.
        var isTerm: Bool?
    }

    private let parts: [Part]

    package init(stringLiteral text: String) { parts = [Part(text: text)] }
    package init(stringInterpolation: StringInterpolation) { parts = stringInterpolation.parts }
    private init(term: String) { parts = [Part(text: term, isTerm: true)] }

    package static let leasectl = Wording(term: "leasectl")
    package static let systemctl = Wording(term: "systemctl")
    /// feltd's systemd unit.
    package static let unit = Wording(term: "feltd")
    /// Followed by the flags to set.
    package static let up = Wording(term: "feltd up")
    /// The same for a machine on which `feltd up` may change another network: it serves only the unnamed instance.
    package static let upByHand: Wording = "restart this network's feltd with"
    package static let restart: Wording = "\(.systemctl) restart \(.unit)"

    package func contains(_ term: Wording) -> Bool { term.parts.allSatisfy(parts.contains) }

    package func text(for shell: OperatorShell) -> String {
        let sudo = shell.usesSudo ? "sudo " : ""
        let name = shell.instance.name
        return parts.map { part -> String in
            switch [part] {
            case Self.leasectl.parts: sudo + part.text + (name.map { " --instance \($0)" } ?? "")
            case Self.systemctl.parts: sudo + part.text
            case Self.unit.parts: shell.instance.unit
            case Self.up.parts: name == nil ? sudo + part.text : Self.upByHand.text(for: shell)
            default: part.text
            }
        }.joined()
    }

    fileprivate func isCommand(for instance: Instance) -> Bool { instance == .unnamed || !contains(.up) }
}
