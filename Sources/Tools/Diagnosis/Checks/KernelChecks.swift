internal import Addressing
internal import ControlAPI
internal import Inspection

/// How the kernel forwards containers' packets.
enum KernelChecks {
    static func forwarding(_ facts: Facts) -> Finding? {
        // With --forward-containers, feltd turns it on at its start.
        guard facts.forwards == false, facts.carriesPackets, facts.isRunning else { return nil }
        return Finding(
            "ip-forward", what: "net.ipv4.ip_forward is 0",
            why: "The kernel drops packets for containers instead of forwarding them. With --forward-containers, feltd "
                + "forwards only those. doctor --fix sets ip_forward instead, which makes the machine a router for its LAN.",
            fix: "feltd up --forward-containers   # without systemd, add the flag where you start feltd",
            remedy: .setting(path: "net/ipv4/ip_forward", value: "1"))
    }

    /// The count of a table that overflows stays just below its size, as entries expire. Size 0 is no limit.
    static func connections(_ facts: Facts) -> Finding? {
        guard let (count, limit) = facts.connections, limit > 0, count >= limit - limit / 20 else { return nil }
        return Finding(
            "conntrack-full", what: "the kernel tracks \(count) connections, and has room for \(limit)",
            why: "When the table is full, the kernel drops the packets of new connections, also those of containers.",
            fix: "sysctl -w net.netfilter.nf_conntrack_max=\(min(limit, Int(Int32.max) / 2) * 2)"
                + "   # and in /etc/sysctl.d; conntrack -L shows what fills it")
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
        guard facts.carriesPackets, mayDiffer || hasSeveral && facts.paths.contains(where: \.lacksTunnel) else {
            return []
        }
        return facts.reversePath.filter { $0.value == 1 }.keys.sorted().map { device in
            Finding(
                "rp-filter", subject: device, what: "rp_filter is strict (1) on \(device)",
                why: "Packets are dropped if replies take another path, as with --direct-routing on one side.",
                remedy: .setting(path: "net/ipv4/conf/\(device)/rp_filter", value: "2"))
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
            "mtu-device", subject: device.name,
            what: "\(device.name) has MTU \(device.mtu), \(underlay.name) below it \(underlay.mtu)",
            why:
                "A full packet and its \(overhead) bytes of \(tunnel.title) do not fit: large transfers hang or are split.",
            fix:
                "systemctl restart feltd   # it follows the interface, unless --mtu is set; doctor on each peer then measures its path anew"
        )
    }

    static func entries(_ facts: Facts) -> [Finding] {
        facts.differences.prefix(8).map { row in
            let (id, what) =
                switch (row.expected, row.actual) {
                case (let expected?, let actual?): ("kernel-differs", "is \(actual), should be \(expected)")
                case (let expected?, nil): ("kernel-missing", "is missing: \(expected)")
                case (nil, let actual): ("kernel-stale", "should not exist: \(actual ?? "")")
                }
            return Finding(
                id, subject: row.object, what: "the \(row.kind) of \(row.object) \(what)",
                why: "Packets for the subnet go to the wrong machine or to none.", fix: "systemctl restart feltd")
        }
    }
}

/// The bridge of this machine's containers.
enum BridgeChecks {
    static func missingNetwork(_ facts: Facts) -> Finding? {
        guard let network = facts.missingNetwork else { return nil }
        return Finding(
            "network-missing", subject: network.name,
            what: "\(network.runtime) has lost the network \(network.name) that leasectl made",
            why: "Containers that use it cannot start. `network prune` removes it while none of them runs.",
            fix:
                "leasectl network \(network.runtime) --name \(network.name.asShellWord)   # if it is no longer wanted: "
                + "rm \(MadeNetwork.path(beside: facts.store.path).asShellWord)")
    }

    static func cut(_ facts: Facts) -> Finding? {
        guard let first = facts.cutContainers.first, let own = facts.ownSubnet else { return nil }
        let bridge = facts.idleBridges.count == 1 ? facts.idleBridges[0] : nil
        let gateway = "\(own.base.advanced(by: 1))/\(own.prefixLength)"
        return Finding(
            "containers-cut", subject: bridge,
            what: "the kernel has no route to the containers of this machine: "
                + facts.cutContainers.map(\.description).listed(4),
            why: "Their bridge is down, or has lost its address. Nobody reaches them, and they reach nobody.",
            fix: bridge.map {
                "ip link set \($0.asShellWord) up && ip address replace \(gateway) dev \($0.asShellWord)"
            } ?? "ip route get \(first)   # restart the container runtime: it sets up the bridge")
    }
}

/// Other programs that would change Felt's devices, and the files that stop them.
enum ManagerChecks {
    static func udev(_ facts: Facts) -> Finding? {
        guard let managed = facts.managers.udev else { return nil }
        return Finding(
            "udev-mac-policy", subject: managed.device,
            what: "udev's MACAddressPolicy (\(managed.source)) covers \(managed.device)",
            why: "udev gives the device a MAC address of its own, and the peers' entries then lead nowhere.",
            remedy: DropIn.link(managed.device), reload: "udevadm control --reload")
    }

    static func networkd(_ facts: Facts) -> Finding? {
        guard let managed = facts.managers.networkd else { return nil }
        return Finding(
            "networkd-device", subject: managed.device,
            what: "systemd-networkd manages \(managed.device) (\(managed.source))",
            why: "It removes addresses and routes that it does not know.",
            remedy: DropIn.network(managed.device), reload: "networkctl reload")
    }

    static func networkdRoutes(_ facts: Facts) -> Finding? {
        guard facts.carriesPackets, let source = facts.managers.networkdRoutes else { return nil }
        return Finding(
            "networkd-routes", what: "systemd-networkd removes routes of others (\(source))",
            why: "When it restarts, the routes to all peers go; feltd puts them back, but packets are lost.",
            remedy: DropIn.networkd, reload: "systemctl try-restart systemd-networkd")
    }

    static func networkManager(_ facts: Facts) -> Finding? {
        guard let managed = facts.managers.networkManager else { return nil }
        return Finding(
            "networkmanager-device", subject: managed.device,
            what: "NetworkManager manages \(managed.device) (\(managed.source))",
            why: "It may take the device down or give it a connection of its own.",
            remedy: DropIn.networkManager(managed.device), reload: "nmcli general reload")
    }

    static func dhcpcd(_ facts: Facts) -> Finding? {
        guard let managed = facts.managers.dhcpcd else { return nil }
        return Finding(
            "dhcpcd-device", subject: managed.device,
            what: "dhcpcd configures \(managed.device) too (\(managed.source))",
            why: "It asks for an address there, and gives it a link-local one and a route when nobody answers.",
            remedy: DropIn.dhcpcd(managed.device), reload: "systemctl try-restart dhcpcd")
    }
}

/// Other uses of the cluster's network on this machine.
enum OverlapChecks {
    private static let why = "The more specific route wins: packets for containers go to the wrong machine."
    private static let move = "move one of them: another network there, or a cluster of another --network"

    static func routes(_ facts: Facts) -> [Finding] {
        guard let network = facts.network else { return [] }
        return facts.routes.filter { $0.leadsAway || isForeign($0.block, network, facts) }.prefix(8).map { route in
            guard !route.leadsAway else {
                return Finding(
                    "hidden-subnet", subject: route.block.description,
                    what: "the route \(route.text) leads packets for this machine's own containers away",
                    why: "The machine does not reach its own containers.", fix: "ip route del \(route.text)")
            }
            if let left = leftContainers(route, facts) { return left }
            return Finding(
                "overlap-route", subject: route.block.description,
                what: "the route \(route.text) lies in the cluster's network \(network)", why: why,
                fix: "ip route del \(route.text)   # or \(move)")
        }
    }

    static func addresses(_ facts: Facts) -> [Finding] {
        guard let network = facts.network else { return [] }
        return facts.addresses.filter { isForeign($0.block, network, facts) }.prefix(8).map { address in
            if address.block.prefixLength == facts.subnetLength,
                let runtime = address.runtime ?? runtime(of: address.device)
            {
                return Finding(
                    "containers-stale", subject: address.device,
                    what: "\(address.device) has \(address.text), which is not this machine's subnet",
                    why: "The other machines do not reach the containers on it.",
                    fix: "leasectl network \(runtime)   # or the runtime that made \(address.device)")
            }
            if let left = leftContainers(address, facts) { return left }
            return Finding(
                "overlap-address", subject: address.device,
                what: "\(address.device) has \(address.text), in the cluster's network \(network)", why: why,
                // Without its address a bridge's containers would be cut off, or the machine itself.
                fix: address.containers > 0 || address.device == facts.underlay?.name
                    ? "# \(move)" : "ip address del \(address.text) dev \(address.device.asShellWord)   # or \(move)")
        }
    }

    /// Running containers in a subnet that this node does not hold, mostly its former one. To remove their route or
    /// their bridge's address would cut them off.
    private static func leftContainers(_ place: Facts.Foreign, _ facts: Facts) -> Finding? {
        guard place.containers > 0, place.block.prefixLength >= facts.subnetLength,
            let subnet = IPv4Block(containing: place.block.base, prefixLength: facts.subnetLength)
        else { return nil }
        let holder = facts.leases.first { $0.block == subnet && !$0.isSelf }
        let containers = place.containers == 1 ? "1 container" : "\(place.containers) containers"
        return Finding(
            "containers-stale", subject: place.device,
            what:
                "\(containers) on \(place.device) \(place.containers == 1 ? "uses" : "use") \(subnet), which is not this machine's "
                + "subnet",
            why: "The other machines do not reach them.",
            fix: holder.map {
                "leasectl explain \(subnet)   # \($0.node.asShellWord) holds it: recreate the containers"
            }
                ?? "leasectl reserve self \(subnet)   # or recreate them in this machine's subnet")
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
        }.prefix(8).map { pool in
            func finding(_ id: String, _ remedy: Remedy?, fix: String) -> Finding {
                Finding(
                    id, subject: pool.block.description,
                    what:
                        "\(pool.owner.rawValue) assigns addresses of \(pool.block) (\(pool.file ?? "its default")), in "
                        + "the cluster's network \(network)",
                    why: "A container network made there hides a peer's subnet.", fix: fix, remedy: remedy)
            }
            if pool.owner == .docker, pool.settings?["default-address-pools"] != nil,
                pool.block.prefixLength == facts.subnetLength
            {
                // This node's former subnet, from `leasectl network docker --compose`.
                return finding(
                    "overlap-docker", nil,
                    fix: "leasectl network docker   # then restart Docker and recreate the projects")
            }
            if pool.owner == .docker {
                let remedy = Remedy.file(path: "/etc/docker/daemon.json", contents: dockerSettings(pool, network))
                // Only its owner may change a file that exists.
                return finding(
                    "overlap-docker", pool.settings == nil ? remedy : nil,
                    fix: "\(remedy.command) && systemctl restart docker")
            }
            if let name = pool.network?.asShellWord {
                // This node's former subnet, or that of a network that was never removed.
                if pool.isOfLeasectl {
                    return finding("overlap-podman", nil, fix: "leasectl network podman --name \(name)")
                }
                return finding(
                    "overlap-podman", nil,
                    fix:
                        "podman network rm \(name) && podman network create \(name)   # when its containers are stopped"
                )
            }
            let remedy = Remedy.file(
                path: "/etc/containers/containers.conf.d/50-felt.conf", contents: podmanSettings(network))
            return finding("overlap-podman", remedy, fix: remedy.command)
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

extension String {
    /// Whether podman gives its bridges such names, with netavark or with CNI.
    var isPodmanBridge: Bool { hasPrefix("podman") || hasPrefix("cni-podman") }
}
