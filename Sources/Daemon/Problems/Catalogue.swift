/// Every problem that Felt knows.
///
/// To add one, declare it here and list it in `all`. If feltd can see it, give it the next free number and one of
/// the `Detectors`. `CatalogueTests` prints its rows for the reference.
extension Problem {
    // MARK: Membership

    package static let notReady = Problem(
        "not-ready", .report(1, .failure), "is not ready", fix: .readLog,
        causes: [.banned, .departed, .refused, .alone, .trustsRemoved, .store, .unenforced, .dataplane, .noSubnet])
    package static let noSubnet = Problem(
        "no-subnet", .report(2, .failure), "has no subnet", fix: .byHand("reach its cluster, or free a subnet"),
        causes: [.departed, .refused, .banned, .alone])
    package static let departed = Problem(
        "departed", .report(8, .failure), "has left the cluster",
        fix: .run(
            "\(.leasectl) reserve self any --wait",
            note: "to return; if it gets another subnet, run `leasectl network RUNTIME`"))
    package static let refused = Problem(
        "refused", .report(9, .failure), "is refused by the members",
        fix: .byHand("approve it on the admin, or paste a new invitation"))
    package static let banned = Problem(
        "banned", .report(10, .failure), "is banned",
        fix: .byHand("if that was a mistake, move its identity away and join with a new token"))
    package static let trustsRemoved = Problem(
        "trusts-removed", .report(11, .failure), "still trusts a removed machine",
        fix: .byHand("remove it again, or restart feltd"))
    package static let refusesRoster = Problem(
        "roster-refused", .report(49, .failure), "ignores the admin's changes, which lack an earlier one",
        fix: .byHand("a restored admin catches up once it reaches this machine"), hasCheck: false)
    package static let rosterFull = Problem(
        "roster-full", .report(62, .failure),
        "cannot merge its restored rules with the members' rules, because together they are too large",
        fix: .byHand(
            "remove rules or machines here, starting with those added since the restore; it then merges by itself"),
        hasCheck: false)
    package static let alone = Problem(
        "alone", .report(12, .failure), "has a new subnet that no peer has confirmed",
        fix: .byHand("connect it to a member; until then its containers get no answers"), hasCheck: false)
    package static let split = Problem(
        "access-split", .report(13, .warning), "hears a member that follows another admin",
        fix: .byHand("invite the machines of one admin at the other"))
    package static let accessWaiting = Problem(
        "access-waiting", .report(17, .warning), "has not received the list of members",
        fix: .byHand(
            "wait until a member is within reach; or run `leasectl invite` on the admin, and paste its line here"),
        causes: [.refused])
    package static let seedsSilent = Problem(
        "seeds-silent", .report(18, .warning), "has had no answer from any of its --join addresses",
        fix: .byHand("open the port here, there, or in the network between"), causes: [.refused])
    package static let gossipVersion = Problem(
        "gossip-version", .report(19, .warning), "hears a release whose gossip it cannot read",
        fix: .byHand("upgrade the older of the two"))
    package static let machineWaiting = Problem(
        "machine-waiting", .doctor(.harmless), "is the admin, and a refused machine has knocked within ten minutes",
        fix: .byHand("approve it if it is yours"))
    package static let recoveryUnprepared = Problem(
        "recovery-unprepared", .doctor(.harmless), "is the admin, and a fresh machine could not replace it",
        fix: .byHand("save the recovery line"))
    package static let keyUnknown = Problem(
        "key-unknown", .doctor(.harmless), "receives packets that are encrypted with a key that it lacks",
        fix: .byHand("the log names the sender; give it a token"))
    package static let keyFileIgnored = Problem(
        "key-file-ignored", .report(61, .warning),
        "ignores a key in its key file that the cluster never had: no key was added or withdrawn",
        fix: .byHand(
            """
            rotate with `leasectl key`, then renew the file with `leasectl key export`; a machine that has missed a \
            rotation needs a token, and a machine that has never had a peer needs a restart
            """),
        hasCheck: false)
    package static let membersFull = Problem(
        "members-full", .doctor(.harmless),
        "knows more members than the network can need: a node with the key invents them",
        fix: .byHand("ban the node; rotate the key"))
    package static let cloneName = Problem(
        "clone-name", .doctor(.harmless), "knows two nodes with the same name", fix: .byHand("rename one"))
    package static let cloneFingerprint = Problem(
        "clone-fingerprint", .doctor(.harmless), "knows two live nodes that are copies of one image",
        fix: .byHand(
            "create a new machine-id on the copies when their containers may be restarted: they get new subnets"))
    package static let poolLow = Problem(
        "pool-low", .doctor(.harmless), "sees nine tenths of the subnets in use",
        fix: .byHand("release an unused subnet; forget nodes that are gone for good; create a larger network"))
    package static let poolFull = Problem(
        "pool-full", .doctor(.harmless), "sees all subnets in use",
        fix: .byHand("release an unused subnet; forget nodes that are gone for good; create a larger network"))
    package static let versionsDiffer = Problem(
        "versions-differ", .doctor(.harmless), "knows live nodes with different releases",
        fix: .byHand("upgrade the older ones"))
    package static let conflict = Problem(
        "subnet-conflict", .peers(.warning), "claims the same subnet as another machine",
        fix: .byHand("wait: one of the two takes another subnet"), hasCheck: false)
    package static let oldRoster = Problem(
        "roster-behind", .peers(.warning), "has not applied the latest groups and rules", fix: .doctor, hasCheck: false
    )

    // MARK: The daemon and its machine

    package static let store = Problem(
        "store", .report(3, .failure), "cannot write its store", fix: .byHand("free space; remount"))
    package static let storeUnreadable = Problem(
        "store-unreadable", .doctor(.harmless), "has a database that is missing or unreadable",
        fix: .byHand("restart feltd: it sets the file aside and learns its peers again"))
    package static let storeDamaged = Problem(
        "store-damaged", .doctor(.harmless), "has a damaged database", fix: .run(.restart))
    package static let storeSlow = Problem(
        "store-slow", .doctor(.harmless), "has waited a second or more for its disk",
        fix: .byHand("check whether the flash is worn out"))
    package static let storeBusy = Problem(
        "store-busy", .doctor(.harmless), "makes more than two transactions a second",
        fix: .run("\(.leasectl) events --since 5m", note: "stop what keeps changing the cluster"))
    package static let settingTolerated = Problem(
        "setting-tolerated", .doctor(.harmless), "runs with a wrong setting that a new machine would refuse",
        fix: .byHand("correct the setting and restart feltd"))
    package static let settingFatal = Problem(
        "setting-fatal", .report(52, .warning), "has a wrong setting that stops feltd at its next start",
        fix: .byHand("correct the setting and restart feltd"))
    package static let clockUnset = Problem(
        "clock-unset", .doctor(.harmless), "has a wall clock that is before 2020",
        fix: .run("timedatectl set-ntp true", note: "without Internet: timedatectl set-time 'YYYY-MM-DD HH:MM'"))
    package static let alertsOff = Problem(
        "alerts-off", .doctor(.harmless), "has settings for alerts, but their unit is not enabled",
        fix: .byHand("enable `felt-alert`, or remove its settings"))
    package static let programTooOld = Problem(
        "program-too-old", .doctor(.needsRuntime),
        "has a kernel, nft, systemd or runtime that is older than Felt needs", fix: .byHand("upgrade it"))
    package static let unknown = Problem(
        "unknown", .report(0, .failure), "has a problem that this release does not know", fix: .doctor, hasCheck: false
    )
    package static let unknownWarning = Problem(
        "unknown-warning", .report(20, .warning), "has a minor problem that this release does not know", fix: .doctor,
        hasCheck: false)

    // MARK: The kernel

    package static let dataplane = Problem(
        "dataplane", .report(4, .failure), "cannot set up its routes or firewall",
        fix: .byHand("read the message; remove the device that is in the way; install or upgrade the program"),
        causes: [.addressLost])
    package static let unenforced = Problem(
        "rules-unenforced", .report(5, .failure), "cannot enforce the allow rules",
        fix: .byHand("install or repair `nft`"))
    package static let kernelMissing = Problem(
        "kernel-missing", .form(of: .dataplane), "lacks an entry in its kernel", fix: .run(.restart))
    package static let kernelStale = Problem(
        "kernel-stale", .form(of: .dataplane), "has an entry in its kernel that should be gone", fix: .run(.restart))
    package static let kernelDiffers = Problem(
        "kernel-differs", .form(of: .dataplane), "has a wrong entry in its kernel", fix: .run(.restart))
    package static let forwarding = Problem(
        "forwarding-off", .report(14, .failure), "does not forward its containers' packets",
        fix: .run("\(.up) --forward-containers", note: "without systemd, add the flag where you start feltd"))
    package static let addressLost = Problem(
        "address-lost", .report(21, .failure), "has lost the address at which the others reach it",
        fix: .byHand("bring its network up again"))
    package static let routeMissing = Problem(
        "route-missing", .report(22, .warning), "has no route to a machine beyond its LAN",
        fix: .byHand("bring its network up again"), causes: [.addressLost])
    package static let conntrackFull = Problem(
        "conntrack-full", .report(23, .failure), "has filled 95 % of its table of tracked connections",
        fix: .byHand("raise `net.netfilter.nf_conntrack_max`, or stop the program that fills it"))
    package static let hiddenSubnet = Problem(
        "hidden-subnet", .report(24, .failure), "has a route that leads away from its own containers",
        fix: .byHand("remove it"))
    package static let hiddenByRule = Problem(
        "hidden-by-rule", .form(of: .hiddenSubnet), "has a routing rule that leads away from its own containers",
        fix: .byHand("a rule for the cluster's network before it"),
        causes: [.hiddenSubnet, .forwarding, .containersCut])
    package static let overlapRoute = Problem(
        "overlap-route", .report(25, .failure), "has a route that hides a part of the cluster's network",
        fix: .byHand("remove it, unless the machine or its containers need it; or move one of the networks"))
    package static let overlapUnused = Problem(
        "overlap-unused", .doctor(.harmless), "has a route to a part of the cluster's network that no peer holds yet",
        fix: overlapRoute.fix)
    package static let overlapAddress = Problem(
        "overlap-address", .form(of: .overlapRoute), "has an address in the cluster's network",
        fix: .byHand("remove it, unless the machine or its containers need it; or move one of the networks"))
    package static let rpFilter = Problem(
        "rp-filter", .doctor(.effectOnly),
        "has a strict reverse path filter, and packets may return by another interface",
        fix: .byHand("`--fix` makes it loose"))
    package static let mtuDevice = Problem(
        "mtu-device", .doctor(.effectOnly), "has a tunnel whose MTU does not fit the interface below it",
        fix: .byHand("restart feltd"))
    package static let forwardDrop = Problem(
        "forward-drop", .report(45, .failure), "has a firewall rule that drops containers' packets", fix: .doctor)
    package static let connectionsRefused = Problem(
        "connections-refused", .report(48, .warning),
        "has a firewall that keeps dropping some of its containers' connections, which may be intended", fix: .doctor,
        causes: [.forwardDrop], hasCheck: false)
    package static let ruleSkipped = Problem(
        "rule-skipped", .report(46, .warning), "has a rule in iptables' chains that feltd can neither copy nor follow",
        fix: .run("\(.leasectl) status", note: "it names the rule"), hasCheck: false)
    package static let forwardLost = Problem(
        "forward-lost", .doctor(.needsPackets), "loses containers' packets, but not by a rule of iptables or for IP",
        fix: .byHand(
            "add a routing rule that precedes a VPN's; without one, look for a drop in nftables' `netdev` or in tc"),
        causes: [.forwarding, .containersCut])
    package static let checksumErrors = Problem(
        "checksum-errors", .report(53, .warning), "receives wrong checksums, as some network cards make inside VXLAN",
        fix: .byHand("switch off the offload on the sender; doctor prints the command"))

    // MARK: IPv6

    package static let ipv6Unusable = Problem(
        "ipv6-unusable", .report(26, .failure), "has --ipv6, but IPv6 is not set up or the MTU is too small",
        fix: .run(.restart, note: "after correcting that"))
    package static let ipv6Forward = Problem(
        "ipv6-forward", .report(27, .failure), "does not forward IPv6",
        fix: .readLog.noting("remove the cause that it names"))
    package static let ipv6Bridge = Problem(
        "ipv6-bridge", .report(28, .warning), "gives its containers only IPv4",
        fix: .byHand("`leasectl network RUNTIME`"), causes: [.containersCut])
    package static let ipv6AcceptRA = Problem(
        "ipv6-accept-ra", .doctor(.effectOnly), "ignores its router's advertisements, because it forwards",
        fix: .byHand("`--fix` sets `accept_ra` to 2"))
    package static let ipv6ForwardDrop = Problem(
        "ipv6-forward-drop", .doctor(.needsPackets), "reaches a peer over IPv6, but its containers do not",
        fix: .byHand("accept packets within the cluster's IPv6 network in your forward chain"),
        causes: [.containersCut])
    package static let ipv6Lost = Problem(
        "ipv6-lost", .doctor(.needsPackets), "reaches a peer's containers only over IPv4",
        fix: .byHand("run doctor there; then check the firewalls, and the path's MTU"))

    // MARK: Paths

    package static let noPath = Problem(
        "no-path", .report(7, .failure), "has no path to some machines", fix: .byHand("as feltd says for that path"),
        causes: [.unenforced, .addressLost, .overlapRoute])
    package static let publicIPMissing = Problem(
        "public-ip-missing", .report(47, .warning), "is called by other sites, but lacks --public-ip",
        fix: .byHand("give it `--public-ip`, with the address or name at which they call it"))
    package static let unencrypted = Problem(
        "unencrypted", .report(57, .warning), "sends unencrypted traffic, although nobody has chosen that",
        fix: .byHand(
            "in an encrypted cluster, run `feltd up --require-encryption` on it; otherwise its `status` names the step"),
        hasCheck: false)
    package static let pathNAT = Problem(
        "path-nat", .form(of: .noPath), "is behind NAT, or its peer is, which VXLAN and plain routes cannot pass",
        fix: .byHand("`--backend wireguard` on all machines"), causes: [.unenforced])
    package static let pathDiverted = Problem(
        "path-diverted", .form(of: .noPath), "has a routing rule that takes the containers' packets, or its peer has",
        fix: .byHand("a rule for the cluster's network before it"), causes: [.unenforced])
    package static let peerSkipped = Problem(
        "peer-skipped", .form(of: .noPath), "gives a peer no route, for example because host-gw needs one LAN",
        fix: .byHand("one LAN, or `--backend wireguard`; `leasectl trace` explains other causes"))
    package static let vxlanBlocked = Problem(
        "vxlan-blocked", .form(of: .noPath), "gets no answer from the VXLAN device of a peer that is up",
        fix: .byHand("open the port here, there, or in the network between"))
    package static let vxlanClosed = Problem(
        "vxlan-closed", .form(of: .noPath), "has a peer without a VXLAN device", fix: .byHand("restart feltd there"))
    package static let wireGuardBlocked = Problem(
        "wireguard-blocked", .form(of: .noPath), "gets no answer from the WireGuard device of a peer that is up",
        fix: .byHand("open the port here, there, or in the network between"))
    package static let wireGuardClosed = Problem(
        "wireguard-closed", .form(of: .noPath), "has a peer without a WireGuard device",
        fix: .byHand("restart feltd there"))
    package static let wireGuardSilent = Problem(
        "wireguard-silent", .doctor(.harmless),
        "sends unencrypted to a peer that offers WireGuard, and does not answer there",
        fix: .byHand("open the UDP port on the firewalls between"))
    package static let oneWay = Problem(
        "one-way", .doctor(.harmless), "has not heard a peer for long that others hear, or only through a relay",
        fix: .byHand("open the port here, there, or in the network between"))
    package static let testPacketLost = Problem(
        "test-packet-lost", .doctor(.needsPackets), "gets none of a peer's test packets to its containers",
        fix: .byHand(
            "over a plain route, open the firewall between the machines or add WireGuard; otherwise run doctor on the peer"
        ))
    package static let packetLoss = Problem(
        "packet-loss", .doctor(.needsPackets), "gets no answer to more than a tenth of its pings to a peer",
        fix: .byHand("look for a faulty or overloaded link; a smaller MTU does not help"))
    package static let mtuPath = Problem(
        "mtu-path", .doctor(.needsPackets), "reaches a peer only with small packets, and feltd cannot measure the path",
        fix: .byHand("set a smaller MTU on both machines"))

    // MARK: Machines that do not answer

    package static let down = Problem(
        "down", .peers(.warning), "does not answer",
        fix: .byHand(
            "switch it on, or join it at its new address; after three days, doctor also says how to give it up"),
        causes: [.addressLost])
    package static let unanswered = Problem(
        "unanswered", .peers(.failure), "counts as alive, but did not report", fix: .doctor, hasCheck: false)
    package static let daemonDown = Problem(
        "daemon-down", .form(of: .down), "has a feltd that is not running, or does not answer",
        fix: .byHand("start it; on a machine that belongs to no cluster yet, paste a member's join line instead"))
    package static let peerDaemonDown = Problem(
        "peer-daemon-down", .form(of: .down),
        "has a peer that is up with feltd's port closed, or that answers only through the tunnel",
        fix: .byHand("start feltd there"))
    package static let gossipBlocked = Problem(
        "gossip-blocked", .form(of: .down), "does not hear a peer's feltd: a firewall drops its packets, or it hangs",
        fix: .byHand("open the port here, there, or in the network between; or restart feltd there"),
        causes: [.split, .accessWaiting])
    package static let udpBlocked = Problem(
        "udp-blocked", .form(of: .down), "exchanges pings with other sites, but no UDP",
        fix: .byHand("let UDP out of this site, or into theirs; or use another uplink"))

    // MARK: Containers

    package static let containersStale = Problem(
        "containers-stale", .report(29, .failure), "has containers in a subnet that it does not hold",
        fix: .byHand("take the subnet back, or restart them"))
    package static let containersDisconnected = Problem(
        "containers-disconnected", .report(54, .failure),
        "runs containers that `leasectl network` could not reconnect",
        fix: .byHand("recreate them with the command that `status` prints"))
    package static let networkMTU = Problem(
        "network-mtu", .report(55, .warning), "has kept a Docker network whose MTU is too large",
        fix: .byHand("`leasectl network docker --force`, then recreate the containers that it lists"))
    package static let networkMasquerade = Problem(
        "network-masquerade", .report(56, .warning),
        "has kept a Docker network whose containers cannot reach the Internet",
        fix: networkMTU.fix)
    package static let otherNetworkDropped = Problem(
        "other-network-dropped", .report(58, .warning),
        "drops packets that containers or virtual machines outside Felt's network send to other machines",
        fix: .run("\(.leasectl) status", note: "it names the sender, and the command that admits it"), hasCheck: false)
    package static let containersCut = Problem(
        "containers-cut", .report(30, .failure),
        "has no route to its containers: their bridge is down or gone, or has lost its address or its route",
        fix: .byHand("set up the bridge again"), causes: [.hiddenSubnet, .guestAddressTaken])
    package static let containerRoute = Problem(
        "container-route", .doctor(.insideContainer),
        "has a container without a route to the cluster, or that sends there from another network",
        fix: .byHand("add the route; rename the other network"))
    package static let containerRPFilter = Problem(
        "container-rp-filter", .doctor(.insideContainer),
        "has a container with several addresses, of which a strict rp_filter lets only one work",
        fix: .byHand("loosen it; make the other networks `internal`"))
    package static let containerDNS = Problem(
        "container-dns", .doctor(.insideContainer), "resolves a name that one of its containers does not",
        fix: .byHand("restart it; name a server with `docker run --dns`"))
    package static let containerNameShadowed = Problem(
        "container-name-shadowed", .doctor(.insideContainer),
        "has a Compose project in which a service's name leads to a container outside it",
        fix: .byHand("remove the search domain, or rename one of the two"))
    package static let networkMissing = Problem(
        "network-missing", .doctor(.needsRuntime), "has lost the network that `leasectl network` made",
        fix: .byHand("`leasectl network RUNTIME`"))
    package static let cniPluginMissing = Problem(
        "cni-plugin-missing", .doctor(.needsRuntime), "lacks a plugin that a CNI configuration for its subnet names",
        fix: .byHand("install the plugins, or name their folder in `CNI_PATH`"))
    package static let cniVersion = Problem(
        "cni-version", .doctor(.needsRuntime), "has plugins that do not know the `cniVersion` of that configuration",
        fix: .byHand("change it to 0.4.0"))
    package static let cniNoIPTables = Problem(
        "cni-no-iptables", .doctor(.needsRuntime), "lacks the iptables with which the bridge plugin masquerades",
        fix: .byHand("install iptables"))
    package static let overlapDocker = Problem(
        "overlap-docker", .doctor(.needsRuntime), "has a Docker that assigns addresses from the cluster's network",
        fix: .byHand("configure other pools"))
    package static let composePoolCovered = Problem(
        "compose-pool-covered", .report(51, .failure),
        "has a route that covers the subnet of `--compose`, so Docker cannot create networks and may not start",
        fix: .byHand("remove or narrow the route, or undo `--compose`"))
    package static let overlapPodman = Problem(
        "overlap-podman", .doctor(.needsRuntime), "has a podman that assigns addresses from the cluster's network",
        fix: .byHand("configure other pools"))

    // MARK: Other programs

    package static let flannelFile = Problem(
        "flannel-file", .doctor(.harmless), "has a later flannel that writes its subnet file",
        fix: .byHand("give one of the two another file"))
    package static let flannelDevice = Problem(
        "flannel-device", .doctor(.harmless), "has a later flannel that shares its VXLAN device",
        fix: .byHand("give flannel another VNI or backend"))
    package static let flannelNetwork = Problem(
        "flannel-network", .doctor(.harmless), "has a later flannel that overlaps the cluster's network",
        fix: .byHand("give flannel another network"))
    package static let udevMACPolicy = Problem(
        "udev-mac-policy", .doctor(.harmless), "has a udev that would give the VXLAN device another MAC address",
        fix: .byHand("`--fix`: /etc/systemd/network/10-felt.link"))
    package static let networkdDevice = Problem(
        "networkd-device", .doctor(.harmless), "lets systemd-networkd manage Felt's device",
        fix: .byHand("`--fix`: /etc/systemd/network/10-felt.network"))
    package static let networkdRoutes = Problem(
        "networkd-routes", .doctor(.harmless), "lets systemd-networkd remove Felt's routes when it restarts",
        fix: .byHand("`--fix`: /etc/systemd/networkd.conf.d/50-felt.conf"))
    package static let networkManagerDevice = Problem(
        "networkmanager-device", .doctor(.harmless), "lets NetworkManager manage Felt's device",
        fix: .byHand("`--fix`: /etc/NetworkManager/conf.d/50-felt.conf"))
    package static let dhcpcdDevice = Problem(
        "dhcpcd-device", .doctor(.harmless), "lets dhcpcd configure Felt's device",
        fix: .byHand("`--fix`: `denyinterfaces` in /etc/dhcpcd.conf"))

    // MARK: Names

    package static let names = Problem(
        "names", .report(6, .warning), "cannot serve all names", fix: .byHand("correct what `leasectl names` reports"),
        hasCheck: false)
    package static let namesNoDnsmasq = Problem(
        "names-no-dnsmasq", .report(31, .failure), "has no dnsmasq that can answer for names",
        fix: .byHand("install or upgrade it, or use `--no-names`"))
    package static let namesNotDiverted = Problem(
        "names-not-diverted", .report(32, .failure), "cannot lead queries for names to dnsmasq",
        fix: .byHand("see feltd's log; accept diverted queries in your firewall"), causes: [.namesNoDnsmasq])
    package static let namesUnanswered = Problem(
        "names-unanswered", .report(33, .failure), "has a dnsmasq that does not answer for names",
        fix: .byHand("restart `felt-dns`"), causes: [.namesNoDnsmasq, .namesNotDiverted])
    package static let namesNoNameserver = Problem(
        "names-no-nameserver", .report(34, .failure),
        "has no route to any server in resolv.conf, so it sends no query for names",
        fix: .run("echo nameserver 127.0.0.1 >>/etc/resolv.conf", note: "it must be among the first three"))
    package static let namesWatcherDown = Problem(
        "names-watcher-down", .report(35, .failure),
        "does not publish its containers' names, so rules for them open nothing",
        fix: .byHand("start `felt-names@RUNTIME`"))
    package static let namesSkipped = Problem(
        "names-skipped", .report(36, .failure), "cannot read or write a file with names",
        fix: .byHand("correct what `leasectl names` reports"))
    package static let namesServiceShared = Problem(
        "names-service-shared", .report(50, .warning),
        "has an allow rule whose name covers a Compose service and a container outside its project",
        fix: .byHand("rename one of the two, or write the rule for a name that only one has, such as PROJECT-SERVICE"),
        hasCheck: false)
    package static let namesAmbiguous = Problem(
        "names-ambiguous", .report(59, .warning),
        "was asked for a name that unrelated containers have, and gave no answer",
        fix: .byHand("use NAME.MACHINE; rename one container; label replicas with `felt.shared=true`"), hasCheck: false)
    package static let namesDisputed = Problem(
        "names-disputed", .report(60, .warning),
        "gives no answer for the names that machines have taken from each other",
        fix: .byHand("run `leasectl node accept-names` on the admin, or restore the names"), hasCheck: false)
    package static let namesLabelShared = Problem(
        "names-label-shared", .doctor(.harmless), "knows two machines whose names are equal up to the first dot",
        fix: .byHand("rename one"))

    // MARK: Metered uplinks

    package static let notSparing = Problem(
        "metered-without-contact", .report(15, .warning),
        "has --metered without effect, and uses its uplink like any other",
        fix: .byHand("add WireGuard; give a member a public address"))
    package static let overBudget = Problem(
        "metered-over-budget", .report(44, .warning), "is metered, and uses more than its budget of 1 MB a day",
        fix: .run("\(.leasectl) status", note: "it names the cause"), hasCheck: false)
    package static let meteredPeerBusy = Problem(
        "metered-peer-busy", .doctor(.harmless),
        "is metered, and a peer lacks WireGuard or has `--wireguard-port`, so their path cannot be idle",
        fix: .byHand("add WireGuard there, without that flag"))

    // MARK: Devices and clients

    package static let guests = Problem(
        "guests", .report(16, .warning), "has a problem with its devices or clients", fix: .doctor, hasCheck: false)
    package static let guestsUnserved = Problem(
        "guests-unserved", .report(37, .failure), "cannot serve its devices or clients",
        fix: .byHand("as the finding says"))
    package static let guestSuspended = Problem(
        "guest-suspended", .report(38, .failure), "has suspended some of its devices or clients after a restore",
        fix: .byHand("resume or remove them"))
    package static let clientOutdated = Problem(
        "client-outdated", .report(39, .failure), "has a client that needs a new configuration",
        fix: .byHand("remove and add the client"))
    package static let deviceSilent = Problem(
        "device-silent", .report(40, .warning), "has a device that does not answer on its LAN",
        fix: .byHand("turn it on; reserve its address"))
    package static let deviceMoved = Problem(
        "device-moved", .report(41, .failure), "has lost its way to a device",
        fix: .byHand("add it again"))
    package static let deviceUnforwarded = Problem(
        "device-unforwarded", .report(42, .failure), "does not forward on the interface of a device",
        fix: .byHand("turn it on for that interface"))
    package static let guestAddressTaken = Problem(
        "guest-address-taken", .report(43, .failure), "has a container with the address of a device or client",
        fix: .byHand("`leasectl network`; give it another address"))
    package static let deviceBlocked = Problem(
        "device-blocked", .doctor(.needsPackets), "has another firewall that drops packets to a device",
        fix: .byHand("accept the connections that feltd translates; it limits them to the device's services"))

    package static let all: [Problem] = [
        .notReady, .noSubnet, .departed, .refused, .banned, .trustsRemoved, .refusesRoster, .alone, .split,
        .accessWaiting,
        .seedsSilent, .gossipVersion, .machineWaiting, .recoveryUnprepared, .keyUnknown, .membersFull, .cloneName,
        .cloneFingerprint, .poolLow, .poolFull, .versionsDiffer, .conflict, .oldRoster, .store,
        .storeUnreadable, .settingFatal,
        .storeDamaged, .storeSlow, .storeBusy, .settingTolerated, .clockUnset, .programTooOld, .unknown,
        .unknownWarning, .dataplane, .unenforced, .kernelMissing, .kernelStale, .kernelDiffers, .forwarding,
        .addressLost, .routeMissing, .conntrackFull, .hiddenSubnet, .hiddenByRule, .overlapRoute, .overlapUnused,
        .overlapAddress,
        .rpFilter,
        .mtuDevice, .forwardDrop, .connectionsRefused, .ruleSkipped, .forwardLost, .checksumErrors, .ipv6Unusable,
        .ipv6Forward, .ipv6Bridge,
        .ipv6AcceptRA, .ipv6ForwardDrop, .ipv6Lost, .noPath, .publicIPMissing, .pathNAT, .pathDiverted, .peerSkipped,
        .unencrypted, .vxlanBlocked,
        .vxlanClosed, .wireGuardBlocked, .wireGuardClosed, .wireGuardSilent, .oneWay, .testPacketLost, .packetLoss,
        .mtuPath, .down, .unanswered, .daemonDown, .peerDaemonDown, .gossipBlocked, .udpBlocked, .containersStale,
        .containersCut, .containerRoute, .containerRPFilter, .containerDNS, .containerNameShadowed, .networkMissing,
        .cniPluginMissing, .cniVersion, .cniNoIPTables, .overlapDocker, .overlapPodman, .flannelFile, .flannelDevice,
        .flannelNetwork, .udevMACPolicy, .networkdDevice, .networkdRoutes, .networkManagerDevice, .dhcpcdDevice, .names,
        .namesNoDnsmasq, .namesNotDiverted, .namesUnanswered, .namesNoNameserver, .namesWatcherDown, .namesSkipped,
        .namesLabelShared, .notSparing, .meteredPeerBusy, .guests, .guestsUnserved,
        .guestSuspended, .clientOutdated, .deviceSilent, .deviceMoved, .deviceUnforwarded, .guestAddressTaken,
        .deviceBlocked, .overBudget,
        .namesServiceShared, .composePoolCovered, .containersDisconnected, .networkMTU, .networkMasquerade,
        .otherNetworkDropped, .namesAmbiguous, .namesDisputed, .alertsOff, .keyFileIgnored, .rosterFull,
    ]
}
