internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Inspection
internal import POSIX
internal import Problems
internal import StateFiles

extension Facts {
    package struct Programs: Sendable {
        var packages = PackageManager.unknown
        /// The programs that this node uses, as far as they name a version.
        var versions: [Requirement: ProgramVersion] = [:]
        var cni: [CNIFacts] = []
        /// How many feltd run on this machine: several in a test lab.
        var daemonsHere = 1
        /// The network that a flannel has written into feltd's subnet file, and the file in which feltd has recorded that.
        var flannelLease: (network: IPv4Block, record: String)?
        var pools: [AddressPool] = []
        /// The network of `leasectl network`, if its runtime no longer has it.
        var missingNetwork: MadeNetwork?
        /// Updates the Docker network that `leasectl network` made. Nil if there is none.
        var dockerNetworkFix: Fix?
        var managers = Managers()
        /// Whether another program has any firewall rules.
        var hasFirewall = false
    }
}

/// Reads the versions and settings of other programs: runtimes, network managers and flannel.
struct ProgramCollector {
    let daemon: Facts.Daemon
    let plan: Facts.Plan
    let kernel: Facts.Kernel
    let database: String
    let files: HostFiles
    let nameFiles: NameFiles

    func facts() -> Facts.Programs {
        var facts = Facts.Programs()
        facts.daemonsHere = Files.entries(of: "/proc").count { name in
            Int32(name) != nil && HostFiles().text("/proc/\(name)/comm") == "feltd\n"
        }
        facts.hasFirewall = OtherFirewalls.exist
        readFlannelLease(&facts)
        facts.pools = files.containerPools()
        readManagers(&facts)
        readPrograms(&facts)
        if daemon.diskAnswers, let own = plan.ownSubnet,
            !kernel.addresses.contains(where: { own.contains($0.block) && $0.block.prefixLength < 32 }),
            let made = MadeNetwork(beside: database), made.isMissing
        {
            facts.missingNetwork = made
        }
        if daemon.diskAnswers { facts.dockerNetworkFix = dockerNetworkFix }
        return facts
    }

    private var dockerNetworkFix: Fix? {
        if let backlog = NetworkBacklog(beside: database), !backlog.keptFor.isEmpty { return backlog.replacement }
        guard let made = MadeNetwork(beside: database), made.runtime == "docker" else { return nil }
        return .run(made.command, note: "if it cannot update the network, it says what to do")
    }

    private func readFlannelLease(_ facts: inout Facts.Programs) {
        let (record, key) = (Files.parent(of: nameFiles.server) + "/flannel.env", "FLANNEL_NETWORK=")
        guard let line = HostFiles().text(record)?.split(separator: "\n").first(where: { $0.hasPrefix(key) }),
            let network = try? IPv4Block(parsing: String(line.dropFirst(key.count)))
        else { return }
        facts.flannelLease = (network, record)
    }

    private func readPrograms(_ facts: inout Facts.Programs) {
        facts.packages = files.packageManager ?? HostFiles().packageManager ?? .unknown
        // `NameFacts` has dnsmasq.
        var used: [Requirement] = [.linux, .nft]
        if files.exists("/run/systemd/system") { used.append(.systemd) }
        // No other runtime is asked: on Ubuntu, `lxc` installs LXD.
        if daemon.diskAnswers, let made = MadeNetwork(beside: database) {
            used += [Requirement(rawValue: made.runtime)].compactMap(\.self)
        }
        for program in used { facts.versions[program] = program.installed }
        if let own = plan.ownSubnet { facts.cni = CNIFacts.all(for: own, addresses: kernel.addresses, in: files) }
    }

    /// Finds, for each network manager, the first of our devices that it would change.
    private func readManagers(_ facts: inout Facts.Programs) {
        func first(of tunnels: [DataplaneInfo.Tunnel], _ source: (String, _ kind: String) -> String?) -> Facts.Managed?
        {
            for tunnel in tunnels {
                if let name = tunnel.device, let source = source(name, tunnel.kind.rawValue) {
                    return .init(device: name, source: source)
                }
            }
            return nil
        }
        // udev and dhcpcd act only on devices with a MAC address.
        let ethernet = plan.tunnels.filter { $0.steps.contains("neighbour") }
        facts.managers.udev = first(of: ethernet) { name, _ in files.macPolicy(of: name) }
        facts.managers.dhcpcd = first(of: ethernet) { name, _ in files.dhcpcdReason(for: name) }
        facts.managers.networkd = first(of: plan.tunnels, files.networkdFile)
        facts.managers.networkManager = first(of: plan.tunnels, files.networkManagerReason)
        facts.managers.networkdRoutes = files.networkdRouteSetting()
    }
}
