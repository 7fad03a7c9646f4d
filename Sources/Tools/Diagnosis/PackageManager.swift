internal import ControlAPI
internal import Formats
internal import Inspection
internal import Problems

/// The commands with which a distribution installs programs.
enum PackageManager: Sendable {
    case apt, dnf, zypper, pacman, unknown

    /// - Parameter osRelease: the text of os-release(5). ID_LIKE names the distributions that this one derives from.
    init(osRelease: String) {
        let values = EnvironmentFile.variables(in: osRelease)
        let names = ["ID", "ID_LIKE"].flatMap { values[$0]?.split(separator: " ") ?? [] }
        let known: [Substring: PackageManager] = [
            "debian": .apt, "ubuntu": .apt, "fedora": .dnf, "rhel": .dnf, "centos": .dnf, "suse": .zypper,
            "opensuse": .zypper, "arch": .pacman,
        ]
        self = names.compactMap { known[$0] }.first ?? .unknown
    }

    /// dnf 5 does not upgrade a package that it is told to install. The others do.
    func upgrade(_ program: Requirement) -> Fix { upgrade(package: package(of: program)) }

    func upgrade(package: String) -> Fix { self == .dnf ? .run("dnf upgrade \(package)") : install(package: package) }

    /// - Parameter next: a command to run afterwards.
    func install(_ program: Requirement, then next: Wording? = nil) -> Fix {
        install(package: package(of: program), then: next)
    }

    func install(package: String, then next: Wording? = nil) -> Fix {
        let command: String
        switch self {
        case .apt: command = "apt-get install \(package)"
        case .dnf: command = "dnf install \(package)"
        case .zypper: command = "zypper install \(package)"
        case .pacman: command = "pacman -S \(package)"
        case .unknown:
            guard let next else { return .byHand("install \(package)") }
            return .byHand("install \(package), then run: \(next)")
        }
        guard let next else { return .run("\(command)") }
        return .run("\(command) && \(next)")
    }

    /// The command that removes downloaded packages.
    var clean: String? {
        switch self {
        case .apt: "apt-get clean"
        case .dnf: "dnf clean packages"
        case .zypper: "zypper clean"
        case .pacman: "pacman -Sc"
        case .unknown: nil
        }
    }

    private func package(of program: Requirement) -> String {
        switch (program, self) {
        case (.nft, _): "nftables"
        case (.dnsmasq, .apt): "dnsmasq-base"
        case (.docker, .apt): "docker.io"
        case (.docker, .dnf): "docker-ce"
        case (.cni, .apt), (.cni, .dnf): "containernetworking-plugins"
        case (.cni, _): "cni-plugins"
        default: program.rawValue
        }
    }

    // MARK: Felt itself

    /// The command that installs a newer Felt from a file, since no distribution packages it.
    var upgradeFelt: Fix {
        let command: Wording =
            switch self {
            case .apt: Self.installDeb
            case .dnf, .zypper: Self.installRPM
            case .pacman, .unknown: "tar -C / -xzf felt_*.tar.gz && \(.restart)"
            }
        return .run(command, note: "with the newer release in this folder")
    }

    /// The same for other machines, whose distributions are unknown.
    static let upgradeAnyFelt: Wording = "if [ -e /etc/debian_version ]; then \(installDeb); else \(installRPM); fi"

    private static let installDeb: Wording = "apt-get install ./felt_*.deb"
    private static let installRPM: Wording = "rpm --upgrade felt*.rpm"
}

extension Facts {
    func upgradeFelt(on machines: [MemberInfo]) -> Fix {
        let maxMachines = 4
        let upgrade = Fix.run(
            PackageManager.upgradeAnyFelt,
            note: "copy the newer package there first; or unpack the archive, and restart feltd")
        let first = fix(upgrade, on: Array(machines.prefix(maxMachines)))
        guard machines.count > maxMachines else { return first }
        return first.noting("then the same on \(machines.count - maxMachines) more")
    }
}
