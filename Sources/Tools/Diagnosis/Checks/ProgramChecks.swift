internal import Formats
internal import Inspection
internal import Problems

/// Whether the other programs of this machine are those that Felt needs.
enum ProgramChecks {
    static func versions(_ facts: Facts) -> [Finding] {
        Requirement.allCases.compactMap { program in
            guard let version = facts.versions[program], version < program.oldest else { return nil }
            let isSystem = program == .linux || program == .systemd
            return Finding(
                .programTooOld, subject: program.rawValue,
                what: "\(program.rawValue) \(version) is older than \(program.oldest), the oldest that Felt supports",
                why: consequence(of: program),
                fix: isSystem
                    ? .byHand("upgrade the operating system")
                    : facts.packages.upgrade(program).noting("if it has no later release, upgrade the operating system")
            )
        }
    }

    private static func consequence(of program: Requirement) -> String {
        switch program {
        case .linux, .nft: "It may refuse the rules of the packet filter, and those for containers' names."
        case .systemd: "It ignores a part of the services' sandbox."
        case .dnsmasq: "Containers' names do not resolve."
        case .docker, .podman, .incus, .lxd, .cni:
            "Containers may not follow a change of the subnet, or may get no names."
        }
    }

    static func cni(_ facts: Facts) -> [Finding] { facts.cni.compactMap { cni($0, facts.packages) } }

    private static func cni(_ cni: CNIFacts, _ packages: PackageManager) -> Finding? {
        let why = "No container starts on this network."
        let missing = cni.plugins.filter(\.value.isEmpty).keys.sorted()
        if !missing.isEmpty, !cni.hasContainers {
            return Finding(
                .cniPluginMissing, subject: cni.file,
                what: "\(cni.file) needs CNI plugins that are not installed: \(missing.listed(4))", why: why,
                fix: packages.install(.cni).noting("if they are in an unusual folder, give doctor CNI_PATH=FOLDER"))
        }
        let refusing = cni.plugins.filter { !$0.value.isEmpty && !$0.value.contains(cni.version) }.keys.sorted()
        if !refusing.isEmpty {
            let usual = "\(Requirement.cni.oldest)"
            let knowsUsual = refusing.allSatisfy { cni.plugins[$0]?.contains(usual) == true }
            let edit = #"s/"cniVersion" *: *"[^"]*"/"cniVersion": "\#(usual)"/"#
            return Finding(
                .cniVersion, subject: cni.file,
                what: "\(cni.file) asks for CNI \(cni.version), which these plugins lack: \(refusing.listed(4))",
                why: why,
                fix: knowsUsual ? .run("sed -i \(edit.asShellWord) \(cni.file.asShellWord)") : packages.upgrade(.cni))
        }
        // Plugins that know the specification 1.1.0 may be new enough to use nftables instead.
        guard cni.lacksIPTables, cni.plugins["bridge"]?.contains("1.1.0") != true else { return nil }
        return Finding(
            .cniNoIPTables, subject: cni.file, what: "\(cni.file) masquerades with iptables, which is not installed",
            why: why, fix: packages.install(package: "iptables"))
    }
}
