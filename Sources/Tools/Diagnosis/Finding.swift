internal import Formats
internal import Glibc
internal import POSIX
package import Problems

/// A problem of this machine or of its connections, with its details.
package struct Finding: Encodable, Sendable {
    package let problem: Problem
    /// The node, device, file or address at fault.
    package let subject: String?
    package let what: String
    package let why: String
    private(set) var structuredFix: Fix
    package let remedy: Remedy?
    /// Whether `--fix` has repaired it. Nil without `--fix`.
    package var fixed: Bool?
    /// Where the operator pastes the fix.
    var shell = OperatorShell()
    /// Whether the fix does what `--fix` does.
    private var fixesByRemedy = false

    /// Stable, for scripts.
    package var id: String { problem.name }
    package var fix: String { structuredFix.text(for: shell) }
    /// Whether `--fix` repairs it.
    package var fixable: Bool { remedy != nil }

    /// - Parameter fix: by default the problem's own.
    init(
        _ problem: Problem, subject: String? = nil, what: String, why: String, fix: Fix? = nil, remedy: Remedy? = nil
    ) {
        self.problem = problem
        self.subject = subject
        self.what = what
        self.why = why
        structuredFix = fix ?? problem.fix
        self.remedy = remedy
    }

    /// A fault that `--fix` repairs in the same way as the fix.
    /// - Parameter reload: the command that makes a service read the changed file.
    init(
        _ problem: Problem, subject: String? = nil, what: String, why: String, by remedy: Remedy, reload: String? = nil
    ) {
        self.init(problem, subject: subject, what: what, why: why, fix: remedy.fix(reload: reload), remedy: remedy)
        fixesByRemedy = true
    }

    /// The same finding with the command for what `--fix` does, if the advice is another.
    package var withRemedyAsFix: Finding {
        guard let remedy, !fixesByRemedy else { return self }
        var finding = self
        finding.structuredFix = remedy.fix()
        return finding
    }

    /// The keys of `leasectl doctor -o json`.
    private struct Fields: Encodable {
        let id, code: String
        let subject: String?
        let what, why, fix: String
        let fixable: Bool
        let fixed: Bool?
    }

    package func encode(to encoder: any Encoder) throws {
        try Fields(
            id: id, code: problem.code, subject: subject, what: what, why: why, fix: fix, fixable: fixable, fixed: fixed
        ).encode(to: encoder)
    }
}

/// Why doctor could not do something.
package struct DoctorFailure: Error, CustomStringConvertible {
    package let description: String

    init(_ description: String) { self.description = description }
}

/// A change that harms nobody, so that `--fix` makes it without asking.
package enum Remedy: Sendable {
    /// A kernel setting, by its path below /proc/sys.
    case setting(path: String, value: String)
    /// A new file with these contents.
    case file(path: String, contents: String)
    /// A new line at the end of a file.
    case line(path: String, text: String)

    /// - Parameter reload: the command that makes a service read the changed file.
    func fix(reload: String? = nil) -> Fix {
        let script = [command, reload].compactMap(\.self).joined(separator: " && ")
        return .run("\(script)")
    }

    /// The same change as a shell command.
    private var command: String {
        func printed(_ text: String) -> String {
            "printf '\(text.escaped(["\\": #"\\\\"#, "%": "%%", "'": #"'\''"#, "\n": #"\n"#]))'"
        }
        return switch self {
        case .setting(let path, let value): "sysctl -w \(path.asShellWord)=\(value)"
        case .file(let path, let contents):
            "mkdir -p \(Files.parent(of: path)) && \(printed(contents)) >\(path)"
        case .line(let path, let text): "\(printed(text + "\n")) >>\(path)"
        }
    }

    /// Makes the change. A file that exists with other contents stays as it is.
    package func apply(to files: HostFiles) throws(DoctorFailure) {
        func write(_ text: String, to path: String, flags: Int32) throws(DoctorFailure) {
            do {
                try Files.makeDirectories(Files.parent(of: path))
                try Descriptor(opening: path, flags: flags, mode: 0o644).write(Array(text.utf8))
            } catch {
                throw DoctorFailure("\(path): \(error.reason)")
            }
        }
        switch self {
        case .setting(let path, let value): try write(value + "\n", to: "/proc/sys/\(path)", flags: O_WRONLY)
        case .file(let path, let contents):
            if let current = files.text(path) {
                guard current != contents else { return }
                throw DoctorFailure("\(files.root)\(path): exists with other contents; compare them by hand")
            }
            try write(contents, to: files.root + path, flags: O_WRONLY | O_CREAT | O_EXCL)
        case .line(let path, let text):
            let current = files.text(path) ?? ""
            let start = current.isEmpty || current.hasSuffix("\n") ? "" : "\n"
            try write("\(start)\(text)\n", to: files.root + path, flags: O_WRONLY | O_APPEND)
        }
    }
}

/// The files that keep other programs off Felt's devices. They are those of Packaging, for the device of this node.
enum DropIn {
    /// The names in the packaged files, and the device's own if they do not cover it.
    private static func names(_ device: String, _ usual: String) -> String {
        Pattern.matchesList(usual, device) ? usual : "\(device) \(usual)"
    }

    static func link(_ device: String) -> Remedy {
        .file(
            path: "/etc/systemd/network/10-felt.link",
            contents: """
                # feltd sets the device's MAC address, and its peers rely on it: udev must not assign another.
                [Match]
                OriginalName=\(names(device, "flannel.* flannel-v6.*"))

                [Link]
                MACAddressPolicy=none
                NamePolicy=

                """)
    }

    static func network(_ device: String) -> Remedy {
        .file(
            path: "/etc/systemd/network/10-felt.network",
            contents: """
                # feltd keeps these devices; systemd-networkd leaves them alone.
                [Match]
                Name=\(names(device, "flannel.* flannel-v6.* flannel-wg* felt-clients wgc-*"))

                [Link]
                Unmanaged=yes

                """)
    }

    static let networkd = Remedy.file(
        path: "/etc/systemd/networkd.conf.d/50-felt.conf",
        contents: """
            # Without these lines, a restart of systemd-networkd removes the routes that feltd made.
            [Network]
            ManageForeignRoutes=no
            ManageForeignRoutingPolicyRules=no

            """)

    static func networkManager(_ device: String) -> Remedy {
        // When it is turned off, it also takes the address and the ports from the containers' bridge.
        let patterns = "flannel.* flannel-v6.* flannel-wg* felt-clients wgc-* felt0 felt-*0 cni0"
        let devices = names(device, patterns).split(separator: " ").map { "interface-name:\($0)" }
        return .file(
            path: "/etc/NetworkManager/conf.d/50-felt.conf",
            contents: """
                # feltd and the runtimes keep these devices; NetworkManager leaves them alone.
                [keyfile]
                unmanaged-devices+=\(devices.joined(separator: ","))

                """)
    }

    static func dhcpcd(_ device: String) -> Remedy {
        .line(path: "/etc/dhcpcd.conf", text: "denyinterfaces \(names(device, "flannel.*"))")
    }
}
