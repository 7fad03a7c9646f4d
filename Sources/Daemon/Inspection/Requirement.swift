internal import Glibc
internal import POSIX

/// The version of another program, such as 0.9.8. Missing numbers count as zero.
package struct ProgramVersion: Comparable, Sendable, CustomStringConvertible {
    private let numbers: [Int]

    package init(_ numbers: Int...) { self.numbers = numbers }

    /// Reads the first word that begins with a digit, or with v and a digit. The words around it may be translated.
    package init?(in text: String) {
        let words = text.prefix(1_000).split(whereSeparator: \.isWhitespace).map { $0.trimmingPrefix("v") }
        guard let word = words.first(where: { ("0"..."9").contains($0.first ?? " ") }) else { return nil }
        numbers = word.prefix { $0 == "." || $0.isNumber }.split(separator: ".").compactMap { Int($0) }
        if numbers.isEmpty { return nil }
    }

    package var description: String { numbers.map(String.init).joined(separator: ".") }

    package static func < (a: Self, b: Self) -> Bool { a.significant.lexicographicallyPrecedes(b.significant) }
    package static func == (a: Self, b: Self) -> Bool { a.significant == b.significant }

    private var significant: [Int] { numbers.reversed().drop { $0 == 0 }.reversed() }
}

/// The kernel and the programs of which Felt needs a minimum version. Documentation/reference/requirements.md gives the
/// reasons.
package enum Requirement: String, CaseIterable, Sendable {
    case linux, nft, dnsmasq, systemd, docker, podman, incus, lxd
    /// The CNI specification. Distributions build the plugins without a version of their own.
    case cni

    package var oldest: ProgramVersion {
        switch self {
        case .linux: ProgramVersion(5, 2)
        case .nft: ProgramVersion(0, 9, 8)
        case .dnsmasq: ProgramVersion(2, 85)
        case .systemd: ProgramVersion(248)
        case .docker: ProgramVersion(20, 10)
        case .podman: ProgramVersion(3, 4)
        case .incus: ProgramVersion(6, 0)
        case .lxd: ProgramVersion(5, 0)
        case .cni: ProgramVersion(0, 4, 0)
        }
    }

    /// The version on this machine. Nil if the program is missing, or names none.
    package var installed: ProgramVersion? { installed(waitingAtMost: .seconds(5)) }

    package func installed(waitingAtMost limit: Duration) -> ProgramVersion? {
        let command: [String]
        switch self {
        case .linux:
            let release = (try? Files.read("/proc/sys/kernel/osrelease")) ?? []
            return ProgramVersion(in: String(decoding: release, as: UTF8.self))
        case .cni: return nil
        case .systemd: command = ["systemctl", "--version"]
        case .lxd: command = ["lxc", "--version"]
        // The client may be of another release than the daemon.
        case .docker: command = ["docker", "version", "--format", "{{.Server.Version}}"]
        case .nft, .dnsmasq, .podman, .incus: command = [rawValue, "--version"]
        }
        guard let program = Self.path(of: command[0]),
            let run = try? ChildProcess.run([program] + command.dropFirst(), limit: limit),
            run.end == .exited(status: 0)
        else { return nil }
        return ProgramVersion(in: run.output)
    }

    /// Searches PATH, and then the folders that it lacks for other users than root, under cron and after `su`.
    package static func path(of program: String) -> String? {
        let folders = (getenv("PATH").map { String(cString: $0) } ?? "/usr/bin:/bin").split(separator: ":")
        return (folders + ["/usr/local/sbin", "/usr/sbin", "/sbin", "/snap/bin"]).map { "\($0)/\(program)" }
            .first { access($0, X_OK) == 0 }
    }
}
