extension Node {
    static let bridgeMAC = "02:00:00:00:99:01"

    /// Makes a bridge without an address, whose port is no veth, like a network card.
    /// - Returns: a host at the other end of its cable, which sends everything to `bridgeMAC`.
    func addBridgeWithCard(_ bridge: String) throws -> NetworkNamespace {
        let host = try lab.addNamespace("behind-\(bridge)")
        try host.ip(
            "link add eth0 up type veth peer name cable", "link set cable up",
            "link add card link cable netns \(namespace) type macvlan mode passthru",
            "addr add 203.0.113.9/24 dev eth0", "addr add 2001:db8:99::9/64 dev eth0 nodad")
        for gateway in ["203.0.113.1", "2001:db8:99::1"] {
            try host.ip("neigh add \(gateway) lladdr \(Self.bridgeMAC) dev eth0", "route add default via \(gateway)")
        }
        try namespace.ip(
            "link add \(bridge) address \(Self.bridgeMAC) up type bridge", "link set card up master \(bridge)")
        return host
    }

    /// Makes eth0 a port of a bridge, which takes over its address, as on a hypervisor.
    func bridgeUplink() throws {
        try namespace.ip(
            "addr flush dev eth0", "link add br0 address 02:00:00:00:50:01 type bridge", "link set eth0 master br0",
            "link set br0 up", "addr add \(address)/24 dev br0", "route add default via 192.168.50.254")
    }

    /// Makes a network with one container, as Compose does.
    func addNetwork(_ number: Int) throws -> NetworkNamespace {
        let (container, bridge) = (try lab.addNamespace("c\(number)"), "br-\(number)")
        try namespace.ip(
            "link add \(bridge) up type bridge", "addr add 172.18.\(number).1/24 dev \(bridge)",
            "link add veth\(number) up master \(bridge) type veth peer name eth0 netns \(container)")
        try container.ip(
            "addr add 172.18.\(number).2/24 dev eth0", "link set eth0 up", "route add default via 172.18.\(number).1")
        return container
    }

    /// Also turns rp_filter off, which would hide an open door.
    func setBridgeNetfilter(_ isOn: Bool) throws {
        try namespace.shell(
            "cd /proc/sys/net; echo \(isOn ? 1 : 0) | tee bridge/bridge-nf-call-ip*; echo 0 | tee ipv4/conf/*/rp_filter"
        )
    }
}
