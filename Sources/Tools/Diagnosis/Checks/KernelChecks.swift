internal import Addressing
internal import ControlAPI
internal import Formats
internal import Health
internal import Inspection
internal import Problems
internal import StateFiles

/// How the kernel forwards containers' packets.
enum KernelChecks {
    static func forwarding(_ facts: Facts) -> Finding? {
        // With --forward-containers, feltd turns it on at its start.
        guard facts.plan.carriesPackets, facts.isRunning else { return nil }
        // The data plane's note may be older than the setting that doctor has read.
        guard facts.has(Detectors.forwarding), facts.machine.forwards == false else { return nil }
        return Finding(
            .forwarding, what: "net.ipv4.ip_forward is 0",
            why: "The kernel drops packets for containers instead of forwarding them. With --forward-containers, feltd "
                + "forwards only those. doctor --fix sets ip_forward instead, which makes the machine a router for its LAN.",
            remedy: .setting(path: "net/ipv4/ip_forward", value: "1"))
    }

    /// An interface may be closed on purpose, so it counts only if packets are lost.
    static func interfaces(_ facts: Facts) -> [Finding] {
        guard facts.plan.carriesPackets, !facts.lost.isEmpty || facts.wouldReport(Detectors.forwarding) else {
            return []
        }
        let interfaces = facts.evidence(of: Detectors.forwarding).filter { $0 != Detectors.allInterfaces }
        return interfaces.map { interface -> Finding in
            let setting = "net/ipv4/conf/\(interface)/forwarding".asShellWord
            return Finding(
                .forwarding, subject: interface, what: "forwarding is off on \(interface)",
                why: "The kernel drops the containers' packets that arrive there.",
                fix: .run(
                    "sysctl -w \(setting)=1",
                    note: """
                        the machine then routes for other hosts on that interface; also change the network manager \
                        or sysctl.d file that turns it off
                        """))
        }
    }

    static func connections(_ facts: Facts) -> Finding? {
        guard let (count, limit) = facts.evidence(of: Detectors.conntrackFull).first else { return nil }
        return Finding(
            .conntrackFull, what: "the kernel tracks \(count) connections, and has room for \(limit)",
            why: "When the table is full, the kernel drops the packets of new connections, also those of containers.",
            fix: .run(
                "sysctl -w net.netfilter.nf_conntrack_max=\(min(limit, Int(Int32.max) / 2) * 2)",
                note: "and in /etc/sysctl.d; conntrack -L shows what fills it"))
    }

    /// The larger value of the device and of `all` counts: 2 (loose) overrides 1 (strict) (ip-sysctl.rst).
    ///
    /// With the tunnel alone, packets and replies take the same path, unless the machine has several.
    static func reversePath(_ facts: Facts) -> [Finding] {
        // With auto, two running daemons agree on the route. Replies to a node without a subnet bypass the tunnel.
        let isAgreed = facts.status?.dataplane.automatic == true && facts.paths.allSatisfy(\.isLive)
        let mayDiffer = facts.usesPlainRoutes && !isAgreed || facts.paths.contains(where: \.bypassesTunnel)
        let uplinks = Set(facts.addresses.filter { facts.network?.contains($0.block) != true }.map(\.device))
        let hasSeveral = uplinks.subtracting(["lo"]).count > 1
        guard facts.plan.carriesPackets, mayDiffer || hasSeveral && facts.paths.contains(where: \.lacksTunnel) else {
            return []
        }
        return facts.reversePath.filter { $0.value == 1 }.keys.sorted().map { device in
            Finding(
                .rpFilter, subject: device, what: "rp_filter is strict (1) on \(device)",
                why:
                    "Packets are dropped if replies take another path, as with --direct-routing on one side. The fix makes "
                    + "the filter loose, so the interface accepts any source address to which the machine has a route.",
                by: .setting(path: "net/ipv4/conf/\(device)/rp_filter", value: "2"))
        }
    }

    static func deviceMTU(_ facts: Facts) -> Finding? {
        facts.tunnels.compactMap { deviceMTU(of: $0, facts) }.first
    }

    private static func deviceMTU(of tunnel: DataplaneInfo.Tunnel, _ facts: Facts) -> Finding? {
        let overhead = tunnel.overhead
        guard let device = facts.devicesFound.first(where: { $0.name == tunnel.device }), let underlay = facts.underlay,
            underlay.mtu > overhead, device.mtu > underlay.mtu - overhead
        else { return nil }
        return Finding(
            .mtuDevice, subject: device.name,
            what: "\(device.name) has MTU \(device.mtu), \(underlay.name) below it \(underlay.mtu)",
            why:
                "A full packet and its \(overhead) bytes of \(tunnel.title) do not fit: large transfers hang or are split.",
            fix: .run(
                .restart,
                note: "it follows the interface, unless --mtu is set; doctor on each peer then measures its path again")
        )
    }

    static func entries(_ facts: Facts) -> [Finding] {
        // No restart brings the entries of a device that the kernel cannot create.
        guard !facts.lacksModule else { return [] }
        return facts.differences.map { row in
            let (problem, what): (Problem, String) =
                switch (row.expected, row.actual) {
                case (let expected?, let actual?): (.kernelDiffers, "is \(actual), should be \(expected)")
                case (let expected?, nil): (.kernelMissing, "is missing: \(expected)")
                case (nil, let actual): (.kernelStale, "should not exist: \(actual ?? "")")
                }
            return Finding(
                problem, subject: row.object, what: "the \(row.kind) of \(row.object) \(what)",
                why: "Packets for the subnet go to the wrong machine or to none.")
        }
    }
}

/// The bridge of this machine's containers.
enum BridgeChecks {
    static func missingNetwork(_ facts: Facts) -> Finding? {
        guard let network = facts.missingNetwork else { return nil }
        return Finding(
            .networkMissing, subject: network.name,
            what: "\(network.runtime) has lost the network \(network.name) that leasectl made",
            why: "Containers that use it cannot start. `network prune` removes it while none of them runs.",
            fix: .run(
                "\(.leasectl) network \(network.runtime) --name \(network.name.asShellWord)",
                note: "if it is no longer wanted: rm \(MadeNetwork.path(beside: facts.store.path).asShellWord)"))
    }

    static func cut(_ facts: Facts) -> Finding? {
        guard let first = facts.cutContainers.first, let own = facts.ownSubnet else { return nil }
        let bridge = facts.idleBridges.count == 1 ? facts.idleBridges[0] : nil
        let gateway = "\(own.base.advanced(by: 1))/\(own.prefixLength)"
        return Finding(
            .containersCut, subject: bridge,
            what: "the kernel has no route to the containers of this machine: "
                + facts.cutContainers.map(\.description).listed(4),
            why: "Their bridge is down or has lost its address, so they can neither send nor receive packets.",
            fix: bridge.map {
                Fix.run(restoring($0, with: "ip address replace \(gateway) dev \($0.asShellWord)", facts))
            }
                ?? .run(
                    "ip route get \(first)", needsRoot: false,
                    note: "restart the container runtime: it sets up the bridge"))
    }

    /// Containers whose bridge is gone or lacks its IPv6 address, or whose route is missing or leads to another bridge.
    static func unrouted(_ facts: Facts) -> [Finding] {
        guard facts.cutContainers.isEmpty, facts.plan.carriesPackets else { return [] }
        return facts.evidence(of: Detectors.containersCut).map { cut in
            switch cut {
            case .unrouted(let device, let addresses): finding(unrouted: addresses, on: device, facts)
            case .lostGateway(let gateway):
                Finding(
                    .containersCut, subject: gateway.bridge,
                    what: "\(gateway.bridge) lacks \(gateway.address), the IPv6 gateway of its containers",
                    why:
                        "A bridge loses this address when it goes down. Its containers can neither send nor receive IPv6 packets.",
                    fix: .run("\(command(adding: gateway))"))
            }
        }
    }

    private static func finding(unrouted addresses: [IPv4Address], on device: String, _ facts: Facts) -> Finding {
        let gateway = facts.addresses.first { $0.device == device && addresses.contains(where: $0.block.contains) }
        var fix = restartingRuntime(of: addresses, facts)
        if let gateway {
            fix = .run(
                restoring(device, with: "ip route replace \(gateway.block) dev \(device.asShellWord)", facts),
                note: "and remove any other bridge with this subnet")
        }
        return Finding(
            .containersCut, subject: device,
            what: "no route leads to the containers on \(device): \(addresses.map(\.description).listed(4))",
            why: "Their bridge or its route is gone, or another bridge has the same subnet. They are unreachable.",
            fix: fix)
    }

    /// The fix for containers that were taken off their bridge, as NetworkManager does when it is turned off. A new
    /// container would join the bridge, but only the runtime's start gives that its address back.
    private static func restartingRuntime(of addresses: [IPv4Address], _ facts: Facts) -> Fix {
        let names = facts.dockerContainers.filter { docker in addresses.contains { docker.has(.v4($0)) } }
            .map(\.name.asShellWord)
        guard !names.isEmpty else {
            return .byHand("restart the container runtime, which sets up the bridge, and then these containers")
        }
        return .run(
            "systemctl restart docker && docker restart \(names.joined(separator: " "))",
            note: "this stops Docker's other containers too")
    }

    /// Sets a bridge up, runs the command for IPv4, and restores IPv6.
    private static func restoring(_ bridge: String, with command: String, _ facts: Facts) -> Wording {
        let ipv6 = facts.machine.lostGateways.filter { $0.bridge == bridge }.map(Self.command(adding:))
        let commands = ["ip link set \(bridge.asShellWord) up", command] + ipv6
        return "\(commands.joined(separator: " && "))"
    }

    private static func command(adding gateway: MachineFacts.LostGateway) -> String {
        "ip address replace \(gateway.address) dev \(gateway.bridge.asShellWord) nodad"
    }

    /// Containers of a previous subnet whose bridge has moved on, as it does when CNI starts the next container.
    static func stranded(_ facts: Facts) -> [Finding] {
        let traces = (facts.addresses + OverlapChecks.foreignRoutes(facts).map(\.place)).filter { $0.containers > 0 }
        let untraced = facts.evidence(of: Detectors.containersStale).filter { container in
            !traces.contains { $0.device == container.device && $0.block.contains(container.address) }
        }
        return Dictionary(grouping: untraced, by: \.device).sorted { $0.key < $1.key }.map { device, containers in
            let addresses = containers.map(\.address).sorted().map(\.description)
            return Finding(
                .containersStale, subject: device,
                what: "containers on \(device) have addresses outside this machine's subnet: " + addresses.listed(4),
                why: "Their gateway is gone, so they can neither send nor receive packets.",
                fix: .byHand(
                    "recreate these containers in their runtime, so that they get addresses in the current subnet"))
        }
    }
}

/// Other programs that would change Felt's devices, and the files that stop them.
enum ManagerChecks {
    static func udev(_ facts: Facts) -> Finding? {
        guard let managed = facts.managers.udev else { return nil }
        return Finding(
            .udevMACPolicy, subject: managed.device,
            what: "udev's MACAddressPolicy (\(managed.source)) covers \(managed.device)",
            why: "udev gives the device a MAC address of its own, and the peers' entries then lead nowhere.",
            by: DropIn.link(managed.device), reload: "udevadm control --reload")
    }

    static func networkd(_ facts: Facts) -> Finding? {
        guard let managed = facts.managers.networkd else { return nil }
        return Finding(
            .networkdDevice, subject: managed.device,
            what: "systemd-networkd manages \(managed.device) (\(managed.source))",
            why: "It removes addresses and routes that it does not know.",
            by: DropIn.network(managed.device), reload: "networkctl reload")
    }

    static func networkdRoutes(_ facts: Facts) -> Finding? {
        guard facts.plan.carriesPackets, let source = facts.managers.networkdRoutes else { return nil }
        return Finding(
            .networkdRoutes, what: "systemd-networkd removes routes that other programs added (\(source))",
            why:
                "When it restarts, it deletes the routes to all peers. feltd restores them, but packets are lost meanwhile.",
            by: DropIn.networkd, reload: "systemctl try-restart systemd-networkd")
    }

    static func networkManager(_ facts: Facts) -> Finding? {
        guard let managed = facts.managers.networkManager else { return nil }
        return Finding(
            .networkManagerDevice, subject: managed.device,
            what: "NetworkManager manages \(managed.device) (\(managed.source))",
            why: "It may take the device down or give it a connection of its own.",
            by: DropIn.networkManager(managed.device), reload: "nmcli general reload")
    }

    static func dhcpcd(_ facts: Facts) -> Finding? {
        guard let managed = facts.managers.dhcpcd else { return nil }
        return Finding(
            .dhcpcdDevice, subject: managed.device,
            what: "dhcpcd configures \(managed.device) too (\(managed.source))",
            why:
                "It requests a DHCP address on the device, gets no answer, and then adds a link-local address and a route.",
            by: DropIn.dhcpcd(managed.device), reload: "systemctl try-restart dhcpcd 2>/dev/null || dhcpcd --rebind")
    }
}

/// Other uses of the cluster's network on this machine.
enum OverlapChecks {
    private static let why = "The more specific route wins: packets for containers go to the wrong machine."
    private static let move = "move one of them: another network there, or a cluster of another --network"

    static func detours(_ facts: Facts) -> [Finding] {
        let away = "leads packets for this machine's own containers away"
        let why = "The machine does not reach its own containers."
        return facts.evidence(of: Detectors.hiddenSubnet).compactMap { detour in
            switch detour {
            case .route(let route):
                return Finding(
                    .hiddenSubnet, subject: route.block.description, what: "the route \(route.text) \(away)", why: why,
                    fix: .run("ip route del \(route.text)"))
            case .routingRule:
                // While feltd runs, the checks that send packets find the rule, and name it.
                guard !facts.isRunning, let network = facts.network else { return nil }
                return Finding(
                    .hiddenSubnet, what: "a routing rule \(away)", why: why,
                    fix: .run("ip rule add pref 1 to \(network) lookup main"))
            }
        }
    }

    /// Leaves out the kernel's routes for addresses, since `addresses` examines those.
    fileprivate static func foreignRoutes(_ facts: Facts) -> [MachineFacts.Route] {
        facts.machine.routes.filter { !$0.isOfAddress }
    }

    static func routes(_ facts: Facts) -> [Finding] {
        guard let network = facts.network else { return [] }
        let toPeers = Set(facts.evidence(of: Detectors.overlapRoute))
        return foreignRoutes(facts).filter { isForeign($0.block, network, facts) }.map { route in
            if let left = leftContainers(route.place, facts) { return left }
            return Finding(
                toPeers.contains(route) ? .overlapRoute : .overlapUnused, subject: route.block.description,
                what: "the route \(route.text) lies in the cluster's network \(network)", why: why,
                fix: .run("ip route del \(route.text)", note: "or \(move)"))
        }
    }

    static func addresses(_ facts: Facts) -> [Finding] {
        guard let network = facts.network else { return [] }
        return facts.addresses.filter { isForeign($0.block, network, facts) }.map { address in
            if address.block.prefixLength == facts.subnetLength,
                let runtime = address.runtime ?? runtime(of: address.device)
            {
                return Finding(
                    .containersStale, subject: address.device,
                    what: "\(address.device) has \(address.text), which is not this machine's subnet",
                    why: "The other machines do not reach the containers on it.",
                    fix: .run("\(.leasectl) network \(runtime)", note: "or the runtime that made \(address.device)"))
            }
            if let left = leftContainers(address, facts) { return left }
            return Finding(
                .overlapAddress, subject: address.device,
                what: "\(address.device) has \(address.text), in the cluster's network \(network)", why: why,
                // Without its address a bridge's containers would be cut off, or the machine itself.
                fix: address.containers > 0 || address.device == facts.underlay?.name
                    ? .byHand("\(move)")
                    : .run("ip address del \(address.text) dev \(address.device.asShellWord)", note: "or \(move)"))
        }
    }

    /// Running containers in a subnet that this node does not hold, mostly its previous one. To remove their route or
    /// their bridge's address would cut them off.
    private static func leftContainers(_ place: Facts.Foreign, _ facts: Facts) -> Finding? {
        guard place.containers > 0, place.block.prefixLength >= facts.subnetLength,
            let subnet = IPv4Block(containing: place.block.base, prefixLength: facts.subnetLength)
        else { return nil }
        let holder = facts.leases.first { $0.subnet == subnet && !$0.isSelf }
        let containers = place.containers == 1 ? "1 container" : "\(place.containers) containers"
        return Finding(
            .containersStale, subject: place.device,
            what:
                "\(containers) on \(place.device) \(place.containers == 1 ? "uses" : "use") \(subnet), which is not this machine's "
                + "subnet",
            why: "The other machines do not reach them.",
            fix: holder.map {
                Fix.run(
                    "\(.leasectl) explain \(subnet)", note: "\($0.node.asShellWord) holds it: recreate the containers")
            } ?? .run("\(.leasectl) reserve self \(subnet)", note: "or recreate them in this machine's subnet"))
    }

    /// The runtime whose network `leasectl network` has probably made with this bridge.
    static func runtime(of device: String) -> String? {
        device == "felt0" ? "docker" : device.isPodmanBridge ? "podman" : nil
    }

    static func pools(_ facts: Facts) -> [Finding] {
        guard let network = facts.network else { return [] }
        // A runtime assigns parts of a pool, which may be more specific.
        return facts.pools.filter {
            $0.block.overlaps(network) && facts.ownSubnet?.contains($0.block) != true
        }.map { pool in
            let problem: Problem = pool.owner == .docker ? .overlapDocker : .overlapPodman
            let what =
                "\(pool.owner.rawValue) assigns addresses of \(pool.block) (\(pool.file ?? "its default")), in "
                + "the cluster's network \(network)"
            let (subject, why) = (pool.block.description, "A container network made there hides a peer's subnet.")
            func finding(fix: Fix) -> Finding { Finding(problem, subject: subject, what: what, why: why, fix: fix) }
            if pool.owner == .docker, pool.settings?["default-address-pools"] != nil,
                pool.block.prefixLength == facts.subnetLength
            {
                // This node's previous subnet, from `leasectl network docker --compose`.
                return finding(
                    fix: .run("\(.leasectl) network docker", note: "then restart Docker and recreate the projects"))
            }
            if pool.owner == .docker {
                let remedy = Remedy.file(path: "/etc/docker/daemon.json", contents: dockerSettings(pool, network))
                let reload = "systemctl restart docker"
                // Only its owner may change a file that exists.
                guard pool.settings == nil else { return finding(fix: remedy.fix(reload: reload)) }
                return Finding(problem, subject: subject, what: what, why: why, by: remedy, reload: reload)
            }
            if let name = pool.network?.asShellWord {
                // This node's previous subnet, or that of a network that was never removed.
                if pool.isOfLeasectl {
                    return finding(fix: .run("\(.leasectl) network podman --name \(name)"))
                }
                return finding(
                    fix: .run(
                        "podman network rm \(name) && podman network create \(name)",
                        note: "when its containers are stopped")
                )
            }
            let remedy = Remedy.file(
                path: "/etc/containers/containers.conf.d/50-felt.conf", contents: podmanSettings(network))
            return Finding(problem, subject: subject, what: what, why: why, by: remedy)
        }
    }

    /// Private blocks for container networks within one machine.
    private static func free(_ network: IPv4Block) -> [String] {
        ["172.18.0.0/16", "172.19.0.0/16", "172.20.0.0/14", "172.24.0.0/14", "172.28.0.0/14", "192.168.128.0/17"]
            .filter { text in (try? IPv4Block(parsing: text)).map { !$0.overlaps(network) } ?? false }
    }

    /// The same settings without blocks in the cluster's network.
    private static func dockerSettings(_ pool: AddressPool, _ network: IPv4Block) -> String {
        var settings = JSONValue.object([:])
        if let current = pool.settings, case .object = current { settings = current }
        for key in ["bip", "fixed-cidr"] where HostFiles.block(settings[key])?.overlaps(network) == true {
            settings[key] = nil
        }
        settings["default-address-pools"] = .array(
            free(network).map { .object(["base": .string($0), "size": .number(24)]) })
        return settings.line + "\n"
    }

    private static func podmanSettings(_ network: IPv4Block) -> String {
        let blocks = free(network)
        let pools = blocks.dropFirst().map { "{\"base\" = \"\($0)\", \"size\" = 24}" }.joined(separator: ", ")
        return "[network]\ndefault_subnet = \"\(blocks.first ?? "172.18.0.0/16")\"\ndefault_subnet_pools = [\(pools)]\n"
    }

    /// Whether the block is in the cluster's network but not in this node's subnet, where its containers live. A wider
    /// one, such as that of a VPN, is harmless: the routes to the nodes' subnets are more specific.
    private static func isForeign(_ block: IPv4Block, _ network: IPv4Block, _ facts: Facts) -> Bool {
        network.contains(block) && facts.ownSubnet?.contains(block) != true
    }
}

extension MachineFacts.Route {
    fileprivate var place: Facts.Foreign {
        Facts.Foreign(block: block, device: device, text: text, containers: isOfContainer ? 1 : 0)
    }
}

extension String {
    /// Whether podman gives its bridges such names, with netavark or with CNI.
    var isPodmanBridge: Bool { hasPrefix("podman") || hasPrefix("cni-podman") }
}
