internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Health
internal import Inspection
internal import Netlink

extension Facts {
    package struct Kernel: Sendable {
        /// The facts that `MachineSurvey` has read. Checks judge them through `evidence(of:)`.
        var machine = MachineFacts()
        var ipv6: IPv6Facts?
        /// The devices of Felt's tunnels that exist in the kernel, with their actual MTUs.
        var devicesFound: [Device] = []
        var underlayIsBridge = false
        /// Whether the underlay is switched off, or has no carrier.
        var underlayIsDown = false
        var addresses: [Foreign] = []
        /// The single addresses on Felt's VXLAN device.
        var tunnelAddresses: [Foreign] = []
        /// Bridges with ports that are down or have no address.
        var idleBridges: [String] = []
        /// The effective rp_filter of each device.
        var reversePath: [String: Int] = [:]
        /// Another VXLAN device with the VNI and the port of Felt's.
        var rivalTunnel: String?
        var unknown: [Unknown] = []
    }
}

/// Reads the kernel's devices, addresses and settings.
struct KernelCollector {
    let daemon: Facts.Daemon
    let plan: Facts.Plan
    let database: Facts.Database
    let files: HostFiles

    func facts(from survey: MachineSurvey) -> Facts.Kernel {
        var facts = Facts.Kernel()
        do {
            try readNetwork(&facts, survey, plan.wanted?.device?.vni)
        } catch {
            facts.unknown.append(.init(what: "routes and addresses", reason: "\(error)"))
        }
        for device in facts.devicesFound.map(\.name) + [plan.underlay?.name].compactMap(\.self) {
            guard let own = survey.setting("ipv4/conf/\(device)/rp_filter") else { continue }
            facts.reversePath[device] = max(survey.setting("ipv4/conf/all/rp_filter") ?? 0, own)
        }
        if database.wasChecked { survey.readDisk(into: &facts.machine) }
        return facts
    }

    /// Runs feltd's survey, and reads the addresses that Felt did not make and the VXLAN devices.
    private func readNetwork(_ facts: inout Facts.Kernel, _ survey: MachineSurvey, _ vni: UInt32?) throws(NetlinkError)
    {
        let own = plan.tunnels.isEmpty ? [plan.deviceName] : plan.tunnels.compactMap(\.device)
        var socket = try NetlinkSocket()
        let links = try socket.links()
        let names = Dictionary(links.map { ($0.index, $0.name) }) { first, _ in first }
        let tunnels = links.filter { $0.kind == "vxlan" }
        let pairs = Set(links.filter { $0.kind == "veth" }.map(\.index))
        facts.devicesFound = links.filter { own.contains($0.name) }.map { .init(name: $0.name, mtu: $0.mtu) }
        facts.underlayIsBridge = links.contains { $0.name == plan.underlay?.name && $0.kind == "bridge" }
        facts.underlayIsDown = links.contains { $0.name == plan.underlay?.name && !($0.isUp && $0.hasCarrier) }
        let rival = tunnels.first { link in
            !own.contains(link.name) && link.vxlan?.vni == vni && plan.tunnels.contains { $0.port == link.vxlan?.port }
        }
        facts.rivalTunnel = rival?.name
        var survey = survey
        survey.ownSubnet = plan.ownSubnet
        survey.ipv6Subnet = plan.tunnels.isEmpty ? nil : daemon.status?.pool.ipv6Subnet
        survey.usesPlainRoutes = plan.usesPlainRoutes
        survey.tunnels = links.filter { own.contains($0.name) }.map(\.index)
        try survey.readKernel(into: &facts.machine)
        // The address on the veth of a single container is only its gateway.
        let containerRoutes = try socket.routes { $0.leadsToOneContainer && pairs.contains($0.interfaceIndex) }
        let single = Set(containerRoutes.map(\.interfaceIndex))
        let addresses = try socket.allAddresses()
        if let subnet = survey.ipv6Subnet, plan.ownSubnet != nil {
            facts.ipv6 = IPv6Facts(subnet: subnet, links: links, addresses: addresses)
        }
        let addressed = Set(addresses.filter { $0.prefixLength < 32 }.map(\.interfaceIndex))
        facts.idleBridges = links.filter { bridge in
            bridge.kind == "bridge" && links.contains { $0.master == bridge.index }
                && !(bridge.isUp && addressed.contains(bridge.index))
        }.map(\.name)
        for device in tunnels where own.contains(device.name) {
            let blocks = addresses.filter { $0.interfaceIndex == device.index && $0.isHostAddress }.compactMap(
                \.block.v4)
            facts.tunnelAddresses += blocks.map { .init(block: $0, device: device.name, text: "\($0)") }
        }
        for address in addresses where !single.contains(address.interfaceIndex) {
            guard let name = names[address.interfaceIndex], !own.contains(name),
                let block = address.block.v4
            else { continue }
            let ports = links.count { $0.master == address.interfaceIndex }
            facts.addresses.append(
                .init(
                    block: block, device: name, text: "\(address.address)/\(address.prefixLength)", containers: ports,
                    runtime: name == "felt0" ? files.instanceRuntime(of: name) : nil))
        }
    }
}
