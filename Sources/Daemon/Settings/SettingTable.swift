internal import LeaseLedger

extension Setting {
    /// Every setting of feltd. A row gives it a flag, an environment variable, a key in the file, help, completion and
    /// its entry in the manual. Rows apply in this order, so a row can use the values of those above it.
    package static let table: [Row] = [
        Row(.config, .path("file"), "JSON file with the same names as the flags."),
        Row(
            .instance, .text("name"),
            "Name of this network, if the machine has several. It is added to the names of files, devices and rules."
        ) { $0.use(try $1.instance()) },
        Row(.stateDir, .path("directory"), "Where identity and leases are kept (default: /var/lib/felt).") {
            $0.stateDirectory = try $1.path()
        },
        Row(.network, .text("cidr"), "The cluster's network (default: the cluster's, else 10.244.0.0/16).") {
            $0.request.network = try $1.network()
        },
        Row(.subnetLen, .number("n"), "Prefix length of a machine's subnet (default: 24).") {
            $0.request.subnetLength = Int(try $1.number(in: 1...30))
        },
        Row(.subnetMin, .text("address"), "First subnet to lease (default: the second of the network).") {
            $0.request.subnetMin = try $1.address()
        },
        Row(.subnetMax, .text("address"), "Last subnet to lease (default: the last of the network).") {
            $0.request.subnetMax = try $1.address()
        },
        Row(
            .ipv6Network, .text("cidr"),
            "A new cluster's IPv6 network, with a /64 for each subnet (default: a private one). Implies --ipv6."
        ) {
            $0.request.ipv6Network = try $1.ipv6Network()
            $0.wantsIPv6 = true
        },
        Row("ipv6", .flag, "Give this machine's containers IPv6 as well as IPv4 (dual-stack).") {
            $0.wantsIPv6 = try $1.flag()
        },
        Row(.subnet, .text("cidr"), "Always use this subnet (a static lease).") { $0.pinnedSubnet = try $1.block() },
        Row(.observer, .flag, "Route to the other machines without leasing a subnet.") {
            $0.isObserver = try $1.flag()
        },
        Row(
            "reclaim-after", .duration,
            "How long a machine must be down before a machine without a subnet may take over its subnet (default: 60s)."
        ) { $0.reclaimAfter = try $1.duration(seconds: 1...31_536_000) },
        Row(.netConf, .path("file"), "Read flannel's net-conf.json."),
        Row(
            .backend, .text("type"),
            "auto, vxlan, host-gw, wireguard or alloc (default: the cluster's; a new cluster encrypts all traffic with "
                + "WireGuard). auto trusts a private LAN, and encrypts only beyond it. vxlan and host-gw encrypt nothing. "
                + "Machines with wireguard encrypt what they send each other, whatever the cluster's backend."
        ) {
            $0.request.isAutomatic = try $1.text() == "auto"
            $0.request.backend = $0.request.isAutomatic ? .vxlan : try $1.backend()
        },
        Row(.vni, .number("n"), "VXLAN network identifier (default: 1).") {
            $0.request.vni = UInt32(try $1.number(in: 1...16_777_215))
        },
        Row(.vxlanPort, .number("port"), "UDP port of the VXLAN tunnel (default: 8472).") {
            $0.request.vxlanPort = UInt16(try $1.number(in: 1...65_535))
        },
        Row(.directRouting, .flag, "Plain routes to on-link peers where they work, VXLAN otherwise.") {
            $0.request.directRouting = try $1.flag()
        },
        Row(.wireguardPort, .number("port"), "UDP port of the WireGuard tunnel (default: the port of --bind).") {
            $0.wireGuardPort = UInt16(try $1.number(in: 1...65_535))
            $0.sharesPort = false
        },
        Row(.requireEncryption, .flag, "Encrypt all traffic with WireGuard, and send nothing to machines without it.") {
            $0.requiresEncryption = try $1.flag()
        },
        Row("no-plain-routes", .flag, "With --backend auto, keep VXLAN between machines on one link.") {
            $0.usesPlainRoutes = try !$1.flag()
        },
        Row("no-relay", .flag, "Do not relay traffic for machines that cannot reach each other.") {
            $0.relays = try !$1.flag()
        },
        Row("metered", .flag, "Save mobile data: keep a path open only while containers use it. Implies --no-relay.") {
            $0.isMetered = try $1.flag()
        },
        Row("client-port", .number("port"), "UDP port for the WireGuard apps of `leasectl client` (default: 8471).") {
            $0.clientPort = UInt16(try $1.number(in: 1...65_535))
        },
        Row("device", .text("name"), "Name of the VXLAN device (default: flannel.<vni>).") {
            $0.device = try $1.deviceName()
        },
        Row("mtu", .number("n"), "MTU of the containers (default: the largest that fits the interface).") {
            $0.mtu = UInt32(try $1.mtu())
        },
        Row("gbp", .flag, "Use VXLAN's group policy extension. Set it on all machines.") { $0.gbp = try $1.flag() },
        Row("learning", .flag, "Let the VXLAN device learn addresses from incoming packets.") {
            $0.learning = try $1.flag()
        },
        Row(
            "no-udp-checksum", .flag,
            "Send VXLAN packets without a UDP checksum, for kernels with broken checksum offload."
        ) { $0.udpChecksum = try !$1.flag() },
        Row("blackhole", .flag, "Drop packets for unused addresses of this machine's subnet.") {
            $0.blackhole = try $1.flag()
        },
        Row("ip-forward", .flag, "Enable IPv4 forwarding, and IPv6 forwarding with --ipv6.") {
            $0.forwards = try $1.flag()
        },
        Row(
            .join, .list("host[:port]|file:path|-"),
            "Machines to join, or the token that `leasectl token` prints: in a file of mode 0600, or (-) on "
                + "standard input. Repeatable."
        ) { $0.joins = try $1.joinTargets(stateDirectory: $0.stateDirectory) },
        Row("join-timeout", .duration, "How long to listen for a cluster before creating one (default: 3s).") {
            $0.joinTimeout = try $1.duration(seconds: 0...3_600)
        },
        Row("name", .text("name"), "This machine's name (default: the host name).") {
            $0.name = try $1.name()
            $0.isNamedByHost = false
        },
        Row("iface", .list("name|address"), "Interface or address for traffic between machines. Repeatable.") {
            $0.interfaces = try $1.texts()
        },
        Row("iface-regex", .list("regex"), "Like --iface, by regular expression. Repeatable.") {
            $0.interfaceExpressions = try $1.expressions()
        },
        Row("iface-can-reach", .text("address"), "Use the interface that has the route to this address.") {
            $0.canReach = try $1.anyAddress()
        },
        Row(
            "public-ip", .text("address|name"),
            "The address or dynamic DNS name at which other machines reach this one."
        ) {
            $0.publicName = try $1.publicName()
            if $0.publicName == nil { $0.publicIP = try $1.publicAddress() }
        },
        Row(
            .bind, .text("address[:port]"),
            "Where to listen for gossip (default: [::]:8473, which includes IPv4; with --insecure 0.0.0.0:8473)."
        ) {
            ($0.bindAddress, $0.bindPort) = try $1.bind(defaultPort: $0.bindPort)
        },
        Row(.discover, .flag, "Find machines with the same key on the local network, by multicast.") {
            $0.discovers = try $1.flag()
        },
        Row("no-discover", .flag, "Do not use multicast to look for missing peers on the local networks.") {
            $0.allowsMulticast = try !$1.flag()
        },
        Row(.keyFile, .path("file"), "File with the cluster's keys, one per line (32 bytes in base64); mode 0600.") {
            $0.keyFile = try $1.keyFile()
        },
        Row(.insecure, .flag, "Use no cluster key: anyone who can reach the port can join.") {
            $0.insecure = try $1.flag()
        },
        Row("run-dir", .path("directory"), "Where the control socket is (default: /run/felt).") {
            $0.runDirectory = try $1.path()
        },
        Row(.subnetFile, .path("file"), "File for container runtimes (default: /run/flannel/subnet.env).") {
            $0.subnetFile = try $1.path()
        },
        Row("ip-masq", .flag, "Masquerade traffic that leaves the cluster's network.") {
            $0.masquerades = try $1.flag()
        },
        Row(
            "no-runtime-rules", .flag,
            "Add no rules to the firewalls of Docker, ufw and others, which may then block packets from peers."
        ) { $0.keepsRuntimeRules = try !$1.flag() },
        Row(
            "allow-from", .list("cidr"),
            "Let these addresses outside the cluster reach containers through a route of their own. Repeatable."
        ) { $0.allowedSources = try $1.blocks() },
        Row(
            "no-tunnel-filter", .flag,
            "Accept packets for containers from anyone, and forward all tunnel traffic unchecked."
        ) { $0.filtersTunnels = try !$1.flag() },
        Row("track-tunnel", .flag, "Keep VXLAN's own packets in connection tracking, for firewalls that need it.") {
            $0.tracksTunnel = try $1.flag()
        },
        Row(
            "forward-containers", .flag,
            "While net.ipv4.ip_forward is 0, forward the containers' packets and no others."
        ) { $0.forwardsContainers = try $1.flag() },
        Row("no-names", .flag, "Turn off DNS names for containers.") { $0.hasNames = try !$1.flag() },
        Row("dns-port", .number("port"), "Port on which dnsmasq answers DNS queries for containers (default: 8453).") {
            $0.dnsPort = UInt16(try $1.number(in: 1_024...65_535))
        },
        Row(.cniConf, .path("file"), "Keep a CNI configuration for container runtimes in this file.") {
            $0.cniConfiguration = try $1.path()
        },
        Row(
            "hooks", .path("directory"),
            "Run the executables in this directory on each event, with its JSON on their standard input."
        ) { $0.hooks = try $1.path() },
        Row("control-group", .text("group"), "Give this group read-only access to the control socket.") {
            $0.controlGroup = try $1.group()
        },
        Row("log-level", .text("level"), "trace, debug, info, notice, warning, error or critical (default: info).") {
            $0.logLevel = try $1.logLevel()
        },
        Row(.logFormat, .text("format"), "text or json (default: text).") { $0.logFormat = try $1.logFormat() },
        Row(retired: "relay-ports", .text("first-last")),
    ]
}

/// The settings that other code mentions.
extension Setting {
    package static let config: Setting = "config"
    package static let instance: Setting = "instance"
    package static let stateDir: Setting = "state-dir"
    package static let network: Setting = "network"
    package static let ipv6Network: Setting = "ipv6-network"
    package static let subnetLen: Setting = "subnet-len"
    package static let subnetMin: Setting = "subnet-min"
    package static let subnetMax: Setting = "subnet-max"
    package static let subnet: Setting = "subnet"
    package static let observer: Setting = "observer"
    package static let netConf: Setting = "net-conf"
    package static let backend: Setting = "backend"
    package static let vni: Setting = "vni"
    package static let vxlanPort: Setting = "vxlan-port"
    package static let directRouting: Setting = "direct-routing"
    package static let wireguardPort: Setting = "wireguard-port"
    package static let requireEncryption: Setting = "require-encryption"
    package static let join: Setting = "join"
    package static let bind: Setting = "bind"
    package static let discover: Setting = "discover"
    package static let keyFile: Setting = "key-file"
    package static let insecure: Setting = "insecure"
    package static let subnetFile: Setting = "subnet-file"
    package static let cniConf: Setting = "cni-conf"
    package static let logFormat: Setting = "log-format"
}
