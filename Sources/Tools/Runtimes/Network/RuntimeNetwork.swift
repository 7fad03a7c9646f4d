internal import Addressing
package import ControlAPI
internal import Formats
package import StateFiles

/// A runtime's network whose containers get addresses of this machine's lease. Each runtime has one such type.
///
/// `NetworkFacts` reads the runtime through it, `NetworkPlan` takes its commands, and `NetworkUpdate` runs them.
package protocol RuntimeNetwork {
    var runtime: ContainerRuntime { get }
    var name: String { get }
    var lease: LeaseVariables { get }
    /// The name that the bridge gets. Nil if the runtime chooses a free one.
    var bridge: String? { get }
    /// Why this version of the runtime cannot use the lease's IPv6 subnet. Nil if it can.
    var ipv6Obstacle: String? { get }
    /// Instructions for the operator after the runtime has refused IPv6.
    var ipv6Advice: String { get }

    // MARK: Reading

    /// Returns the runtime's network of this name, or nil if there is none. Throws if leasectl did not create it.
    func inspect() throws -> ExistingNetwork?
    /// The network's containers. If it is missing, the containers that wait for a network of its name.
    func containers(on existing: ExistingNetwork?) throws -> [AttachedContainer]
    /// Returns the details that `status` needs about a container.
    func backlogEntry(for name: String) -> NetworkBacklog.Container
    /// The containers that use the network stack of one of these, and must be recreated with it.
    func sidecars(of containers: [NetworkBacklog.Container]) -> [NetworkBacklog.Container]

    // MARK: Planning, which is pure

    /// How a network with so many containers leaves the guests' block alone. Nil if it does not.
    func reservation(forContainers count: Int) -> GuestReservation?
    /// The command that creates the network, for these containers to rejoin.
    func creating(for containers: [AttachedContainer]) -> NetworkStep
    func connecting(_ containers: [AttachedContainer]) -> [NetworkStep]
    /// Gives the network the current lease.
    /// - Parameter waiting: further containers, which have no network now.
    func changing(_ existing: ExistingNetwork, with containers: [AttachedContainer], waiting: [AttachedContainer])
        -> NetworkChange

    // MARK: Applying

    /// Removes what an interrupted run has left behind.
    func prepare()
    /// Calls `connect`, and sees to it that the runtime chooses the container's previous host parts meanwhile.
    /// - Parameter connect: runs the container's step with further options.
    func keepingAddresses(
        of container: AttachedContainer, among all: [AttachedContainer], connect: ([String]) throws -> Void) throws
    /// Removes what a failed command has left behind.
    func cleanUp()
    /// Whether a container that was reconnected to the same subnet has its previous address.
    func hasKeptAddress(_ previous: AttachedContainer) -> Bool
    /// Does what the runtime has no command for, after the last step.
    /// - Returns: notes for the operator.
    func finish(reconnected: [AttachedContainer], daemon: LocalDaemon) -> [String]
}

extension RuntimeNetwork {
    var ipv6Obstacle: String? { nil }
    var ipv6Advice: String { "enable IPv6 for \(runtime.rawValue), and run this again with --force" }
    func sidecars(of containers: [NetworkBacklog.Container]) -> [NetworkBacklog.Container] { [] }
    func prepare() {}
    func keepingAddresses(
        of container: AttachedContainer, among all: [AttachedContainer], connect: ([String]) throws -> Void
    ) throws { try connect([]) }
    func cleanUp() {}
    func hasKeptAddress(_ previous: AttachedContainer) -> Bool { true }

    /// The IPv6 subnet that the network gets.
    var ipv6Subnet: AnyIPBlock? { ipv6Obstacle == nil ? lease.ipv6Subnet : nil }
    var mtu: UInt32 { lease.mtu ?? 1_450 }

    /// The network's label, which lists everything that it is created from.
    func label(sparingGuests: Bool) -> String {
        "\(lease.gateway)/\(lease.subnet.prefixLength) mtu \(mtu) nat \(!lease.isMasqueraded)"
            + (ipv6Subnet.map { " ipv6 \($0)" } ?? "") + (sparingGuests ? ExistingNetwork.guestMark : "")
    }

    /// - Parameter isForced: whether a network that would be `withoutIPv6` or `improvable` counts as outdated.
    package func presence(of existing: ExistingNetwork?, isForced: Bool = false) -> Presence {
        guard let existing else { return .none }
        let hasLease = existing.label == label(sparingGuests: existing.sparesGuests)
        if !hasLease || existing.hasOutdatedOptions || isForced && existing.wasRefusedIPv6 { return .outdated }
        let lacksReservation = !existing.sparesGuests && lease.guests != nil && reservation(forContainers: 0) != nil
        if lacksReservation || existing.needsWiderRange { return isForced ? .outdated : .improvable }
        return existing.wasRefusedIPv6 ? .withoutIPv6 : .fitting
    }
}

extension ContainerRuntime {
    /// Docker's configuration, unless the user names it.
    package func daemonFile(beside database: String) -> String {
        guard self == .docker else { return ComposePool.usualDaemonFile }
        return DockerCommandLine().daemonFile(recorded: ComposePool(beside: database).daemonFile)
    }

    /// Asks the runtime what it can do.
    package func network(named name: String, lease: LeaseVariables, daemonFile: String) throws -> any RuntimeNetwork {
        switch self {
        case .docker: try DockerNetwork(name: name, lease: lease, daemonFile: daemonFile)
        case .podman: try PodmanNetwork(name: name, lease: lease, daemonFile: daemonFile)
        case .incus, .lxd: IncusNetwork(runtime: self, name: name, lease: lease)
        }
    }
}

/// How the runtime's network compares with the lease.
package enum Presence {
    case none
    /// leasectl created it for this lease.
    case fitting
    /// The network fits, except that the runtime has refused IPv6. Nothing has changed since.
    case withoutIPv6
    /// The network fits, but does not spare the guests' block, or has outgrown the lower half of the subnet.
    case improvable
    /// leasectl created it for another lease, or with other options.
    case outdated
}

/// A network that leasectl has created, as the runtime describes it.
package struct ExistingNetwork {
    static let labelName = "felt.lease"
    static let guestMark = " guests"

    let label: String
    /// Docker's ID for it.
    var id = ""
    var wasRefusedIPv6 = false
    /// Whether Docker's firewall backend has changed, or a setting on which the refusal of IPv6 may depend.
    var hasOutdatedOptions = false
    /// Whether the containers have outgrown the lower half of the subnet, and a new network would offer more addresses.
    var needsWiderRange = false
    /// Incus and LXD: the addresses that their DHCP server has given out.
    var leasedAddresses: [IPv4Address] = []

    /// Throws unless leasectl has written the label.
    init(label: String, of network: some RuntimeNetwork) throws {
        guard label.contains(" mtu ") else {
            let owner = "\(network.runtime.rawValue) has a network \(network.name)"
            throw ControlError(.conflict, "\(owner) that leasectl did not create; choose another --name")
        }
        self.label = label
    }

    var mtu: UInt32? { label.split(separator: " ").dropFirst(2).first.flatMap { UInt32($0) } }
    var hasIPv6: Bool { label.contains(" ipv6 ") && !wasRefusedIPv6 }
    var masquerades: Bool { label.contains(" nat true") }
    var sparesGuests: Bool { label.hasSuffix(Self.guestMark) }

    func hasSubnet(of lease: LeaseVariables) -> Bool {
        label.hasPrefix("\(lease.gateway)/\(lease.subnet.prefixLength) ")
    }
}

/// How a runtime gives an existing network another lease.
package struct NetworkChange {
    var steps: [NetworkStep]
    /// The containers that are without a network until a step connects them.
    var unconnected: [AttachedContainer] = []
    /// The containers that keep their old settings until they are restarted.
    var toRestart: [String] = []
    /// Instructions for the operator to follow after the steps.
    var advice: String?
}

/// A command that changes the runtime.
package struct NetworkStep: Equatable {
    var arguments: [String]
    /// The same command for a network without IPv6. Nil if it does not differ.
    var ipv4Arguments: [String]?
    /// The container that the command connects.
    var container: AttachedContainer?
    /// The container that the command disconnects, and that may be stopped if it fails.
    var stoppable: String?

    var asShellText: String { arguments.map(\.asShellWord).joined(separator: " ") }
    var withoutIPv6: NetworkStep {
        NetworkStep(arguments: ipv4Arguments ?? arguments, container: container, stoppable: stoppable)
    }
}
