internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Inspection

extension Facts {
    package struct Workloads: Sendable {
        /// The containers of this machine that belong to the cluster, from inside.
        var containers: [ContainerFacts] = []
        /// Docker's description of all its running containers.
        var dockerContainers: [RuntimeContainer] = []
        /// The parts of this machine's subnets that are no part of the cluster: Docker's internal networks.
        var closedNetworks: [AnyIPBlock] = []
        /// Whether /etc/resolv.conf names a server.
        var hasNameServer = true
        /// The state of each of this machine's LAN devices, by name.
        var devices: [String: DeviceState] = [:]
        /// The interfaces of devices that do not forward, although ip_forward is on.
        var unforwardedLANs: [String] = []
        var unknown: [Unknown] = []
    }
}

/// Inspects this machine's containers from inside, and looks for its LAN devices.
struct WorkloadCollector {
    let daemon: Facts.Daemon
    let plan: Facts.Plan
    let kernel: Facts.Kernel
    let names: NameFacts?
    let files: HostFiles
    let connect: () throws(ControlClientError) -> ControlClient

    func facts(progress: (String) -> Void) -> Facts.Workloads {
        var facts = Facts.Workloads()
        readRuntime(&facts)
        enterContainers(&facts, besides: facts.closedNetworks, docker: facts.dockerContainers, progress)
        askDevices(&facts, progress)
        return facts
    }

    /// Docker says which networks are closed. The rules that feltd copies say it too, even while Docker hangs.
    private func readRuntime(_ facts: inout Facts.Workloads) {
        guard let own = plan.ownSubnet else { return }
        let subnets = [AnyIPBlock(own), kernel.ipv6?.subnet].compactMap(\.self)
        var closed = Set(subnets.flatMap { (try? IsolatedNetworks.read(in: $0).subnets) ?? [] })
        // A connection to its socket would make systemd start a Docker that is stopped.
        if !DockerEngine.processes.isEmpty {
            do {
                let (containers, networks) = try DockerEngine(limitSeconds: 3).inventory()
                facts.dockerContainers = containers
                closed.formUnion(networks.filter(\.isClosed).flatMap(\.subnets))
            } catch {
                facts.unknown.append(.init(what: "Docker's containers and networks", reason: "\(error)"))
            }
        }
        facts.closedNetworks = closed.filter { subnets.contains(where: $0.overlaps) }.sorted()
    }

    private func enterContainers(
        _ facts: inout Facts.Workloads, besides closed: [AnyIPBlock], docker: [RuntimeContainer],
        _ progress: (String) -> Void
    ) {
        guard let own = plan.ownSubnet, let network = plan.network else { return }
        let containers = Container.all(in: own, besides: closed)
        guard !containers.isEmpty else { return }
        progress("looking from inside \(containers.count) containers")
        // Routes count even before there is a peer.
        let far = own.contains(network.base) ? network.last.advanced(by: .max) : network.base.advanced(by: 2)
        var families: [ContainerSurvey.Family] = []
        if plan.carriesPackets, !own.contains(far) {
            let peer = daemon.leases.first { !$0.isSelf }?.subnet.base.advanced(by: 2) ?? far
            families.append(.init(network: AnyIPBlock(network), ownSubnet: AnyIPBlock(own), peer: .v4(peer)))
        }
        if let own = kernel.ipv6?.subnet, let network = daemon.status?.pool.ipv6Network,
            let peer = daemon.leases.lazy.filter({ !$0.isSelf }).compactMap({ $0.block(in: .v6) }).first
        {
            families.append(.init(network: network, ownSubnet: own, peer: peer.base.advanced(by: 2)))
        }
        let isServed = names?.isServed == true
        let survey = ContainerSurvey(families: families, closed: closed, docker: docker)
        facts.containers = survey.facts(of: Array(containers.prefix(ContainerSurvey.maxContainers))) {
            isServed ? (try? connect().names()) ?? [] : []
        }
        facts.hasNameServer = !ResolverSettings(files.text("/etc/resolv.conf") ?? "").listedServers.isEmpty
        if containers.count > facts.containers.count {
            let rest = containers.count - facts.containers.count
            facts.unknown.append(.init(what: "\(rest) containers", reason: "more than are entered at once"))
        }
    }

    private func askDevices(_ facts: inout Facts.Workloads, _ progress: (String) -> Void) {
        guard let devices = daemon.status?.guests?.devices, !devices.isEmpty, let network = plan.network else { return }
        progress("looking for \(devices.count) devices on their LAN")
        facts.devices = DeviceState.survey(devices, outside: network)
        // Without ip_forward, --forward-containers is responsible for all interfaces.
        if Forwarding(of: "all") != .off {
            facts.unforwardedLANs = Set(devices.map(\.currentInterface)).sorted().filter {
                Forwarding(of: $0) == .off
            }
        }
        for device in devices {
            guard case .unknown(let reason) = facts.devices[device.name] else { continue }
            facts.unknown.append(.init(what: "the device \(device.name)", reason: reason))
        }
    }
}
