import Testing

extension Lab {
    /// The switch's address in the lab's IPv6 LAN.
    static let ipv6Router = "2001:db8:50::254"

    /// Makes the switch advertise the LAN's prefix, and itself as the router.
    func advertiseRoutes() throws -> BackgroundProcess {
        try fabric.ip("addr replace \(Self.ipv6Router)/64 dev br0 nodad")
        try fabric.set("net/ipv6/conf/all/forwarding", to: "1")
        let options = "--no-daemon --conf-file=/dev/null --port=0 --leasefile-ro --interface=br0 --ra-param=br0,4,600"
        let arguments = options.split(separator: " ").map(String.init) + ["--dhcp-range=2001:db8:50::,ra-only"]
        return try BackgroundProcess(fabric.inside(["dnsmasq"] + arguments), log: "\(folder)/advertisements")
    }

    /// Starts the nodes one after another. The others join the first one by its token alone, except that a
    /// machine with a public address must name VXLAN to get it.
    func joinByToken(_ backend: Backend, flags: [String] = []) async throws {
        for node in nodes {
            node.options.keyFile = nil
            let isPublic = try node.namespace.ip("-o addr").output.contains(/inet6? (2001:db8:|203\.0\.113\.)/)
            let namesBackend = node.index == 1 || backend == .vxlan && isPublic
            node.options.backend = namesBackend ? backend : nil
            if node.program == nil { node.options.extra += flags }
            if node.index > 1 { node.options.join = try nodes[0].leasectl.must("token").lines }
            try await node.bringUp()
            try node.addPod()
        }
    }
}

extension NetworkNamespace {
    /// Gives eth0 an address in the lab's IPv6 LAN, and a default route.
    func addIPv6(_ number: Int, alone: Bool = false) throws {
        try ip("addr add 2001:db8:50::\(number)/64 dev eth0 nodad", "-6 route add default via \(Lab.ipv6Router)")
        if alone { try ip("-4 addr flush dev eth0") }
    }

    /// - Parameter size: of the whole packet, which must not be fragmented.
    func reaches(_ address: String?, size: Int = 100) async throws {
        let address = try #require(address)
        let payload = size - (address.contains(":") ? 48 : 28)
        try await waitUntil(
            "\(name) reaches \(address)",
            attempt(["ping", "-n", "-M", "do", "-s", "\(payload)", "-c", "1", "-W", "1", address])
        ) { $0.succeeded }
    }

    /// Makes the namespace drop fragments, so that a tunnel's packets pass only if they fit the link.
    func dropFragments() throws {
        let rules = "exthdr frag exists drop; ip frag-off & 0x3fff != 0 drop;"
        try run("nft", "table inet whole { chain incoming { type filter hook prerouting priority -500; \(rules) }; }")
    }

    /// Waits until a TCP connection over IPv6 arrives from the expected address.
    func expectCall(from caller: [String], at address: String?, seenAs expected: String?, in lab: Lab) async throws {
        let (address, expected) = (try #require(address), try #require(expected))
        let server = try BackgroundProcess(
            inside(["socat", "TCP6-LISTEN:7000,fork,reuseaddr", "SYSTEM:ss -Hnt state established"]),
            log: "\(lab.folder)/calls")
        let call = ["socat", "-T", "2", "-u", "TCP6:[\(address)]:7000,connect-timeout=1", "-"]
        try await waitUntil("the caller is \(expected)", Command.run(caller + call)) {
            $0.output.contains("[\(expected)]")
        }
        try server.stop()
    }
}

extension Pod {
    /// In both directions, and in each family that both have.
    func exchanges(with other: Pod, size: Int = 100) async throws {
        for (sender, receiver) in [(self, other), (other, self)] {
            try await sender.namespace.reaches(receiver.address, size: size)
            if ipv6 != nil, other.ipv6 != nil { try await sender.namespace.reaches(receiver.ipv6, size: size) }
        }
    }
}
