package import Addressing
package import ControlAPI
internal import Dataplane
internal import Glibc
internal import Inspection
internal import LeaseLedger
internal import LeaseStore
internal import Netlink
internal import POSIX

/// Collects the facts from the daemon, the kernel, the machine's files and the peers. Changes nothing.
package struct Collector {
    /// More peers are not asked for a test packet.
    private static let maxTestPeers = 8

    private let database: String
    private let shell: OperatorShell
    private var instance: Instance { shell.instance }
    private let files: HostFiles
    private let suspect: AnyIPAddress?
    private let nameFiles: NameFiles
    private let connect: () throws(ControlClientError) -> ControlClient

    /// - Parameters:
    ///   - suspect: a machine whose gossip and VXLAN packets a firewall here may drop, even if it seems reachable.
    ///   - connect: connects to the daemon.
    package init(
        database: String, shell: OperatorShell, files: HostFiles, suspect: AnyIPAddress?, nameFiles: NameFiles,
        connect: @escaping () throws(ControlClientError) -> ControlClient
    ) {
        self.database = database
        self.shell = shell
        self.files = files
        self.suspect = suspect
        self.nameFiles = nameFiles
        self.connect = connect
    }

    /// - Parameter progress: called before each step that takes a while.
    /// - Throws: if the daemon runs and refuses to answer.
    package func facts(progress: (String) -> Void) throws(ControlClientError) -> Facts {
        let start = ContinuousClock.now
        var facts = Facts()
        facts.suspect = suspect
        var clock = timespec()
        clock_gettime(CLOCK_REALTIME, &clock)
        facts.wallClock = Int64(clock.tv_sec)
        facts.shell = shell
        facts.environmentProblems = ServiceEnvironment(path: ServiceEnvironment.path(of: instance), root: files.root)
            .problems()
        try askDaemon(&facts)
        if DaemonChecks.outside(facts) != nil { return facts }
        if facts.members.contains(where: { $0.path != nil }) { testPaths(&facts, progress) }
        facts.ownSubnet = facts.leases.first(where: \.isSelf)?.subnet
        facts.network = facts.status?.pool.network
        facts.backend = facts.status?.backend
        facts.daemonsHere = Files.entries(of: "/proc").count { name in
            Int32(name) != nil && HostFiles().text("/proc/\(name)/comm") == "feltd\n"
        }
        var wanted: DataplaneInfo?
        do {
            let plan = try dataplane(facts)
            wanted = plan
            facts.network = plan.network
            facts.backend = plan.backend
            facts.hasAllowRules = plan.access != nil
            facts.wireGuardPort = plan.wireGuard?.port
            facts.tunnels = plan.allTunnels
            facts.underlay = .init(name: plan.underlay.name, mtu: plan.underlay.mtu)
            facts.underlayAddress = plan.underlay.address
            facts.underlayPrefixLength = plan.underlay.prefixLength
            facts.usesPlainRoutes = plan.routes.contains {
                $0.device == plan.underlay.name && $0.tos == nil && $0.subnet.family == .v4
            }
        } catch {
            facts.unknown.append(.init(what: "kernel entries", reason: "\(error)"))
        }
        var survey = MachineSurvey(network: facts.network, instance: instance, database: facts.store.path)
        survey.root = files.root
        survey.runDirectory = Files.parent(of: nameFiles.server)
        survey.underlay = wanted.map { ($0.underlay.name, $0.underlay.address) }
        readKernel(&facts, survey, vni: wanted?.device?.vni)
        readFlannelLease(&facts)
        facts.pools = files.containerPools()
        readManagers(&facts)
        readPrograms(&facts)
        progress("checking \(facts.store.path)")
        readStore(&facts, survey)
        if facts.store.isReadable, let own = facts.ownSubnet,
            !facts.addresses.contains(where: { own.contains($0.block) && $0.block.prefixLength < 32 }),
            let made = MadeNetwork(beside: database), made.isMissing
        {
            facts.missingNetwork = made
        }
        if facts.store.isReadable { facts.dockerNetworkFix = dockerNetworkFix }
        let isWriting = (facts.status?.store.writingSeconds ?? 0) >= 1
        facts.site = Site(
            leases: facts.leases, database: facts.store.isReadable && !isWriting ? facts.store.path : nil,
            wireGuard: wanted?.wireGuard?.peers ?? [], isRunning: facts.isRunning)
        facts.site.learn(from: facts.members)
        if let fixed = files.fixedPublicAddress, fixed == facts.ownAddress,
            !facts.site.ownAddresses.contains(fixed)
        {
            facts.forwardedAddress = fixed
        }
        // A machine that has cut itself off would blame firewalls and routes.
        let isConnected = !facts.has(Detectors.unenforced)
        if isConnected {
            probePaths(wanted, &facts, progress)
            probeSeeds(&facts, progress)
        }
        facts.unknown += PeerChecks.unproven(facts)
        if let status = facts.status?.names {
            let network = facts.store.isReadable ? MadeNetwork(beside: database) : nil
            facts.names = NameFacts(status, of: instance, files: nameFiles, host: files, network: network) {
                (try? connect().names()) ?? []
            }
        }
        readRuntime(&facts)
        facts.hasFirewall = OtherFirewalls.exist
        enterContainers(&facts, progress)
        askDevices(&facts, progress)
        traceQueries(&facts)
        if isConnected {
            traceFirewall(&facts, progress)
            traceDevices(&facts, progress)
            compareKernel(&facts)
        }
        if let before = facts.status, let after = try? connect().call(ControlMethods.status) {
            facts.reported = after.ownProblems.filter(before.ownProblems.contains)
            facts.store.writes = after.store.writes - min(after.store.writes, before.store.writes)
            facts.store.seconds = (ContinuousClock.now - start) / .seconds(1)
            for (name, value) in after.gossip {
                // The counter is smaller if the daemon was restarted.
                facts.counted[name] = value - min(value, before.gossip[name, default: 0])
            }
        }
        return facts
    }

    private func askDaemon(_ facts: inout Facts) throws(ControlClientError) {
        facts.store.path = database
        do throws(ControlClientError) {
            let client = try connect()
            let status = try client.call(ControlMethods.status)
            facts.leases = try client.call(ControlMethods.list)
            facts.members = try client.call(ControlMethods.members)
            if status.access != nil {
                facts.adminID =
                    (try? client.call(ControlMethods.access))?.machines.first { $0.state == .admin }?.nodeID
            }
            facts.status = status
            facts.store.path = status.store.path
        } catch {
            if case .timedOut = error { facts.isHung = true }
            // A daemon that refuses us is not at fault.
            guard error.allowsDatabase || error.waitsForDisk || facts.isHung else { throw error }
            facts.isRunning = false
            facts.isStarting = error.isStarting
            facts.daemonProblem = error.withoutAdvice
            facts.hasNeverJoined = error.saysNotRunning && hasNeverJoined
            facts.store.isReadable = !error.waitsForDisk
            if facts.store.isReadable, let stored = try? StoredCluster(database: database) {
                facts.leases = stored.leases
                facts.members = stored.members
            }
        }
    }

    /// A machine that has lost only its database still has its identity, and its peers find it again.
    private var hasNeverJoined: Bool {
        if let state = try? LeaseStoreReader(database: database).read().state {
            return !state.settingsAgreed && state.peers.isEmpty
        }
        let files: [String] = [database, "\(Files.parent(of: database))/identity"]
        return files.allSatisfy { (path: String) in access(path, F_OK) != 0 && errno == ENOENT }
    }

    /// What the kernel should hold now.
    private func dataplane(_ facts: Facts) throws -> DataplaneInfo {
        guard facts.isRunning else {
            guard facts.store.isReadable else { throw DoctorFailure("the disk does not answer") }
            return try StoredCluster(database: database).dataplane(of: instance)
        }
        return try connect().call(ControlMethods.dataplane, LeaseSelection())
    }

    private var dockerNetworkFix: Fix? {
        if let backlog = NetworkBacklog(beside: database), !backlog.keptFor.isEmpty { return backlog.replacement }
        guard let made = MadeNetwork(beside: database), made.runtime == "docker" else { return nil }
        return .run(made.command, note: "if it cannot update the network, it says what to do")
    }

    private func readFlannelLease(_ facts: inout Facts) {
        let (record, key) = (Files.parent(of: nameFiles.server) + "/flannel.env", "FLANNEL_NETWORK=")
        guard let line = HostFiles().text(record)?.split(separator: "\n").first(where: { $0.hasPrefix(key) }),
            let network = try? IPv4Block(parsing: String(line.dropFirst(key.count)))
        else { return }
        facts.flannelLease = (network, record)
    }

    private func readPrograms(_ facts: inout Facts) {
        facts.packages = files.packageManager ?? HostFiles().packageManager ?? .unknown
        // `NameFacts` has dnsmasq.
        var used: [Requirement] = [.linux, .nft]
        if files.exists("/run/systemd/system") { used.append(.systemd) }
        // No other runtime is asked: on Ubuntu, `lxc` installs LXD.
        if facts.store.isReadable, let made = MadeNetwork(beside: database) {
            used += [Requirement(rawValue: made.runtime)].compactMap(\.self)
        }
        for program in used { facts.versions[program] = program.installed }
        if let own = facts.ownSubnet { facts.cni = CNIFacts.all(for: own, addresses: facts.addresses, in: files) }
    }

    /// Finds, for each network manager, the first of our devices that it would change.
    private func readManagers(_ facts: inout Facts) {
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
        let ethernet = facts.tunnels.filter { $0.steps.contains("neighbour") }
        facts.managers.udev = first(of: ethernet) { name, _ in files.macPolicy(of: name) }
        facts.managers.dhcpcd = first(of: ethernet) { name, _ in files.dhcpcdReason(for: name) }
        facts.managers.networkd = first(of: facts.tunnels, files.networkdFile)
        facts.managers.networkManager = first(of: facts.tunnels, files.networkManagerReason)
        facts.managers.networkdRoutes = files.networkdRouteSetting()
    }

    // MARK: Kernel

    private func readKernel(_ facts: inout Facts, _ survey: MachineSurvey, vni: UInt32?) {
        do {
            try readNetwork(&facts, survey, vni)
        } catch {
            facts.unknown.append(.init(what: "routes and addresses", reason: "\(error)"))
        }
        if let network = facts.network {
            facts.dropped = DroppedPackets.all(in: network, for: shell, isManaged: facts.hasAllowRules)
        }
        for device in facts.devicesFound.map(\.name) + [facts.underlay?.name].compactMap(\.self) {
            guard let own = survey.setting("ipv4/conf/\(device)/rp_filter") else { continue }
            facts.reversePath[device] = max(survey.setting("ipv4/conf/all/rp_filter") ?? 0, own)
        }
    }

    /// Runs feltd's survey, and reads the addresses that Felt did not make and the VXLAN devices.
    private func readNetwork(_ facts: inout Facts, _ survey: MachineSurvey, _ vni: UInt32?) throws(NetlinkError) {
        let own = facts.tunnels.isEmpty ? [facts.deviceName] : facts.tunnels.compactMap(\.device)
        var socket = try NetlinkSocket()
        let links = try socket.links()
        let names = Dictionary(links.map { ($0.index, $0.name) }) { first, _ in first }
        let tunnels = links.filter { $0.kind == "vxlan" }
        let pairs = Set(links.filter { $0.kind == "veth" }.map(\.index))
        facts.devicesFound = links.filter { own.contains($0.name) }.map { .init(name: $0.name, mtu: $0.mtu) }
        facts.underlayIsBridge = links.contains { $0.name == facts.underlay?.name && $0.kind == "bridge" }
        facts.underlayIsDown = links.contains { $0.name == facts.underlay?.name && !($0.isUp && $0.hasCarrier) }
        let rival = tunnels.first { link in
            !own.contains(link.name) && link.vxlan?.vni == vni && facts.tunnels.contains { $0.port == link.vxlan?.port }
        }
        facts.rivalTunnel = rival?.name
        var survey = survey
        survey.ownSubnet = facts.ownSubnet
        survey.ipv6Subnet = facts.tunnels.isEmpty ? nil : facts.status?.pool.ipv6Subnet
        survey.usesPlainRoutes = facts.usesPlainRoutes
        survey.tunnels = links.filter { own.contains($0.name) }.map(\.index)
        try survey.readKernel(into: &facts.machine)
        // The address on the veth of a single container is only its gateway.
        let containerRoutes = try socket.routes { $0.leadsToOneContainer && pairs.contains($0.interfaceIndex) }
        let single = Set(containerRoutes.map(\.interfaceIndex))
        let addresses = try socket.allAddresses()
        if let subnet = survey.ipv6Subnet, facts.ownSubnet != nil {
            facts.ipv6 = IPv6Facts(subnet: subnet, links: links, addresses: addresses)
        }
        let addressed = Set(addresses.filter { $0.prefixLength < 32 }.map(\.interfaceIndex))
        facts.idleBridges = links.filter { bridge in
            bridge.kind == "bridge" && links.contains { $0.master == bridge.index }
                && !(bridge.isUp && addressed.contains(bridge.index))
        }.map(\.name)
        for device in tunnels where own.contains(device.name) {
            let blocks = addresses.filter { $0.interfaceIndex == device.index && $0.isSingle }.compactMap(\.block.v4)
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

    /// Compares twice: feltd may just be changing an entry.
    private func compareKernel(_ facts: inout Facts) {
        func differences(_ facts: Facts) throws -> Set<RouteRow> {
            let inspector = try Inspector(wanted: dataplane(facts), leases: facts.leases, isRunning: facts.isRunning)
            return Set(try inspector.rows().filter { !$0.ok })
        }
        // An error was reported where the kernel entries were asked for.
        guard var rows = try? differences(facts) else { return }
        if !rows.isEmpty, facts.isRunning {
            usleep(300_000)
            guard let again = try? differences(facts) else { return }
            rows.formIntersection(again)
        }
        facts.differences = rows.sorted { ($0.kind, $0.object) < ($1.kind, $1.object) }
    }

    // MARK: Database

    private func readStore(_ facts: inout Facts, _ survey: MachineSurvey) {
        let path = facts.store.path
        // Reading a disk that does not answer would hang.
        guard facts.store.isReadable else { return }
        if access(path, R_OK) != 0, errno == EACCES {
            return facts.unknown.append(
                .init(what: "the database", reason: "\(path) may not be read; run leasectl as root"))
        }
        if let seconds = facts.status?.store.writingSeconds, seconds >= 1 {
            let reason = "its disk has not finished a write for \(Int(seconds)) s"
            return facts.unknown.append(.init(what: "the database", reason: reason))
        }
        let reader = LeaseStoreReader(database: path)
        do {
            facts.store.problems = try reader.check()
            let state = try reader.read().state
            facts.store.problems += state.skipped.map { "not understood: \($0)" }
            let records = state.peers.map(\.record.record) + [state.own?.record?.record].compactMap(\.self)
            facts.machines = records.map {
                .init(node: $0.name, nodeID: $0.nodeID.identifier, fingerprint: $0.fingerprint)
            }
        } catch {
            facts.store.exists = error.kind != .missing
            facts.store.isForeign = error.kind == .notADatabase
            facts.store.failure = "\(error)"
        }
        survey.readDisk(into: &facts.machine)
    }

    // MARK: Paths to the peers

    /// Has feltd test its paths now, and waits for the results. A path that has no answers already is given a moment only.
    private func testPaths(_ facts: inout Facts, _ progress: (String) -> Void) {
        guard let client = try? connect(), (try? client.call(ControlMethods.testPaths)) != nil else { return }
        progress("testing the paths to the peers")
        let deadline = ContinuousClock.now + .seconds(10) + facts.members.answerDelay * 4
        func isAwaited(_ path: PathInfo) -> Bool {
            // The fix for a routing rule fails if it is pasted again, so that verdict must be a new one.
            path.testing && (path.isProven || [.testing, .diverted].contains(path.cause) || path.spared == true)
        }
        repeat {
            usleep(200_000)
            guard let members = try? client.call(ControlMethods.members) else { return }
            facts.members = members
        } while facts.members.compactMap(\.path).contains(where: isAwaited) && ContinuousClock.now < deadline
    }

    private func probePaths(_ wanted: DataplaneInfo?, _ facts: inout Facts, _ progress: (String) -> Void) {
        let spared = facts.members.filter { $0.path?.spared == true }
        if !spared.isEmpty {
            let reason = "a metered uplink's budget allows no more tests for now; `leasectl ping` works at any time"
            facts.unknown.append(.init(what: "the path to \(spared.map(\.node).listed(3))", reason: reason))
        }
        let reports = reports(wanted, facts).filter { report in !spared.contains { $0.nodeID == report.nodeID } }
        guard !reports.isEmpty else { return }
        progress("probing \(min(reports.count, PeerPinger.maxPeers)) peers")
        do {
            facts.paths = try PeerPinger.run(reports, delay: facts.members.answerDelay).map(\.withVerdict)
        } catch {
            facts.unknown.append(.init(what: "the paths to the peers", reason: "\(error); run leasectl as root"))
        }
        if let own = facts.underlayAddress {
            let silent = facts.paths.filter(\.isUnheard).map(\.address)
            facts.machine.unroutedPeers = (try? MachineSurvey.unrouted(among: silent, from: own)) ?? []
        }
        if reports.count > PeerPinger.maxPeers {
            facts.unknown.append(
                .init(what: "\(reports.count - PeerPinger.maxPeers) peers", reason: "more than are probed at once"))
        }
    }

    /// Probes the machines of --join if none has ever answered. A private address among them may be another site's.
    private func probeSeeds(_ facts: inout Facts, _ progress: (String) -> Void) {
        guard !facts.silentSeeds.isEmpty else { return }
        progress("probing the --join addresses")
        let reports = facts.silentSeeds.prefix(8).compactMap { seed -> PingResults? in
            guard let address = Self.resolve(seed.host), !address.isPrivate else { return nil }
            var report = PingResults(
                node: "\(seed)", nodeID: NodeIdentifier(rawValue: ""), address: address, liveness: .unreachable,
                gossipAddress: address,
                gossipPort: seed.port ?? facts.gossipPort ?? 0)
            report.isBeyondLAN = !facts.site.isOnLink(address)
            return report
        }
        guard !reports.isEmpty else { return }
        do {
            facts.seedPaths = try PeerPinger.run(reports, delay: facts.members.answerDelay)
        } catch {
            facts.unknown.append(.init(what: "the --join addresses", reason: "\(error); run leasectl as root"))
        }
    }

    /// The first address of a name, or the address itself.
    private static func resolve(_ host: String) -> AnyIPAddress? {
        var found: UnsafeMutablePointer<addrinfo>?
        guard getaddrinfo(host, nil, nil, &found) == 0, let first = found?.pointee else { return nil }
        defer { freeaddrinfo(found) }
        let bytes = UnsafeRawBufferPointer(start: first.ai_addr, count: Int(first.ai_addrlen))
        return SocketAddress(bytes: bytes).endpoint?.address
    }

    /// A report for each peer, with its addresses and ports.
    private func reports(_ wanted: DataplaneInfo?, _ facts: Facts) -> [PingResults] {
        let own = facts.status?.nodeID ?? facts.leases.first(where: \.isSelf)?.nodeID
        let leases = Dictionary(facts.leases.map { ($0.nodeID, $0) }) { first, _ in first }
        let routes = Dictionary((wanted?.routes ?? []).map { ($0.subnet, $0) }) { first, _ in first }
        // A machine that was installed again is a new node. If several have one address, the one heard last runs there.
        let current = facts.members.filter {
            $0.nodeID != own && $0.liveness != .left && $0.liveness != .banned && $0.path?.cause != .nat
                && ($0.role != .departed || $0.liveness == .alive)
        }
        func machine(of node: MemberInfo) -> [String?] {
            [facts.host(of: node)?.description ?? "\(node.nodeID)", node.address?.description]
        }
        var machines = Dictionary(grouping: current, by: machine)
        // This machine would answer the probes for its own previous installations.
        if let here = facts.members.first(where: { $0.nodeID == own }) {
            machines[machine(of: here)]?.removeAll { $0.liveness != .alive }
        }
        let peers = machines.values.compactMap { nodes in
            nodes.min { silence(of: $0, leases) < silence(of: $1, leases) }
        }.sorted { $0.nodeID < $1.nodeID }
        return peers.compactMap { member in
            guard let gossip = member.address else { return nil }
            let lease = leases[member.nodeID]
            var report = PingResults(
                node: member.node, nodeID: member.nodeID,
                address: lease?.publicIP ?? gossip.address,
                liveness: member.liveness, heardSeconds: lease?.lastSeenSeconds, gossipAddress: gossip.address,
                gossipPort: gossip.port, largeBytes: Int(wanted?.underlay.mtu ?? 1_500))
            report.verdict = member.path
            report.locate(in: facts.site)
            report.isBeyondLAN = report.isIndirect || !facts.site.isOnLink(report.address)
            let route = lease.flatMap { routes[AnyIPBlock($0.subnet)] }
            if let mtu = route?.mtu { report.largeBytes = Int(mtu) }
            let peer = lease?.wireGuard
            let used = route.flatMap { wanted?.tunnel(of: $0) }
            report.usesPlainRoute = used != nil && used?.device == nil
            if used?.encrypted != true, let peer, peer.handshakeSeconds == nil, peer.sentBytes > 0 {
                report.silentWireGuard = peer.endpoint
            }
            // Where a plain route bypasses the tunnel, the peer may still send through it.
            let fallback = facts.tunnels.first { $0.device != nil && !$0.encrypted }
            guard let tunnel = used?.device == nil ? fallback : used else { return report }
            if tunnel == used || route?.mtu == nil { report.largeBytes = Int(tunnel.outerSize(route)) }
            report.tunnelKind = tunnel.kind
            report.tunnelTitle = tunnel.title
            if tunnel == used { report.tunnelAddress = lease?.subnet.base }
            if facts.ipv6 != nil, let ipv4 = lease?.block(in: .v4), let ipv6 = lease?.block(in: .v6) {
                report.gateways = (ipv4.base, ipv6.base.advanced(by: 1))
            }
            report.bypassesTunnel = tunnel == used && !tunnel.encrypted && facts.ownSubnet == nil
            if let port = tunnel.port {
                let learned = tunnel.encrypted ? peer?.endpoint?.port : nil
                report.vxlan = .silent
                report.vxlanPort = learned ?? port
                report.ownTunnelPort = port
            }
            return report
        }
    }

    /// Seconds since a node was heard.
    private func silence(of member: MemberInfo, _ leases: [NodeIdentifier: LeaseInfo]) -> Double {
        member.liveness == .alive ? 0 : leases[member.nodeID]?.lastSeenSeconds ?? .infinity
    }

    // MARK: Containers

    /// Docker says which networks are closed. The rules that feltd copies say it too, even while Docker hangs.
    private func readRuntime(_ facts: inout Facts) {
        guard let own = facts.ownSubnet else { return }
        let subnets = [AnyIPBlock(own), facts.ipv6?.subnet].compactMap(\.self)
        var closed = Set(subnets.flatMap { (try? IsolatedNetworks.read(in: $0).subnets) ?? [] })
        // A connection to its socket would make systemd start a Docker that is stopped.
        if DockerEngine.process != nil {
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

    private func enterContainers(_ facts: inout Facts, _ progress: (String) -> Void) {
        guard let own = facts.ownSubnet, let network = facts.network else { return }
        let containers = Container.all(in: own, besides: facts.closedNetworks)
        guard !containers.isEmpty else { return }
        progress("looking from inside \(containers.count) containers")
        // Routes count even before there is a peer.
        let far = own.contains(network.base) ? network.last.advanced(by: .max) : network.base.advanced(by: 2)
        var families: [ContainerSurvey.Family] = []
        if facts.carriesPackets, !own.contains(far) {
            let peer = facts.leases.first { !$0.isSelf }?.subnet.base.advanced(by: 2) ?? far
            families.append(.init(network: AnyIPBlock(network), ownSubnet: AnyIPBlock(own), peer: .v4(peer)))
        }
        if let own = facts.ipv6?.subnet, let network = facts.status?.pool.ipv6Network,
            let peer = facts.leases.lazy.filter({ !$0.isSelf }).compactMap({ $0.block(in: .v6) }).first
        {
            families.append(.init(network: network, ownSubnet: own, peer: peer.base.advanced(by: 2)))
        }
        let isServed = facts.names?.isServed == true
        let survey = ContainerSurvey(families: families, closed: facts.closedNetworks, docker: facts.dockerContainers)
        facts.containers = survey.facts(of: Array(containers.prefix(ContainerSurvey.maxContainers))) {
            isServed ? (try? connect().names()) ?? [] : []
        }
        facts.hasNameServer = !ResolverSettings(files.text("/etc/resolv.conf") ?? "").listedServers.isEmpty
        if containers.count > facts.containers.count {
            let rest = containers.count - facts.containers.count
            facts.unknown.append(.init(what: "\(rest) containers", reason: "more than are entered at once"))
        }
    }

    private func askDevices(_ facts: inout Facts, _ progress: (String) -> Void) {
        guard let devices = facts.status?.guests?.devices, !devices.isEmpty, let network = facts.network else { return }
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

    // MARK: Firewall

    /// Sends packets to and from the containers, and lets the kernel name the rules that drop packets.
    private func traceFirewall(_ facts: inout Facts, _ progress: (String) -> Void) {
        guard facts.isRunning, facts.carriesPackets else { return }
        progress("sending packets to and from the containers")
        let probe = containerProbe(&facts)
        traceIPv6(&facts)
        traceLostPackets(&facts, probe, progress)
        if let probe { traceListeners(&facts, probe) }
        if probe == nil, !facts.drops.contains(where: \.traffic.isForwarded) { traceWayToPeers(&facts) }
        if let own = facts.ownSubnet, let network = facts.network,
            let container = Container.all(in: own, besides: facts.closedNetworks + facts.containersAtGuestAddresses)
                .first
        {
            facts.wayOut = WayOut.note(for: container, in: network)
        }
    }

    private func traceLostPackets(_ facts: inout Facts, _ probe: ContainerProbe?, _ progress: (String) -> Void) {
        let subjects = FirewallTrace.subjects(of: facts, isTCP: probe?.isTCP == true)
        guard !subjects.isEmpty else { return }
        progress("asking the kernel who drops packets")
        let blocked = facts.paths.filter(\.isBlocked)
        let senders = blocked.filter(\.isLive).prefix(Self.maxTestPeers).map(\.nodeID)
        let routed = facts.leases.filter { lease in blocked.contains { $0.nodeID == lease.nodeID && $0.usesPlainRoute }
        }
        let gateway = facts.ownSubnet?.base.advanced(by: 1)
        // A container's address. What goes to the machine itself may be dropped, as is what goes to a closed network.
        let target = facts.closedNetworks.isEmpty ? facts.spareAddress : facts.containers.first?.address
        do {
            // A node sends gossip to one that does not answer at least every ten seconds.
            let waits = subjects.contains { $0.traffic == .gossip }
            let trace = FirewallTrace(subjects: subjects, underlay: facts.underlay?.name ?? "eth0")
            let drops = try trace.run(limit: .seconds(waits ? 10 : 3)) {
                probe?.send()
                // A firewall here may drop what goes into the tunnel, or what comes out of it.
                for address in blocked.compactMap(\.tunnelAddress) { TestPacket.send(to: address) }
                for subnet in routed.map(\.subnet) { TestPacket.send(to: subnet.base, from: gateway) }
                guard let target else { return }
                for peer in senders {
                    _ = try? connect().call(
                        ControlMethods.testPackets, TestPacketRequest(node: "\(peer)", addresses: ["\(target)"]))
                }
            }
            // Without a bridge, a test packet for this machine's subnet has nowhere to go.
            facts.drops = drops.filter { $0.ownTable != .traffic || !$0.chain.hasSuffix(" strays") }
            // The counters of iptables-legacy also rise for other packets than doctor's.
            facts.drops.removeAll { [closed = facts.closedNetworks] drop in
                closed.contains { drop.rule?.contains(" \($0) ") == true }
            }
            // Nor do they show that a machine without any answer has sent a packet at all.
            let silent = facts.paths.filter { $0.isUnheard && !$0.lacksGossip }.map(\.address)
            facts.drops.removeAll { drop in
                guard drop.isLegacy, let machine = drop.machine, silent.contains(machine) else { return false }
                return drop.rule?.contains(" \(machine)/") != true
            }
        } catch {
            facts.unknown.append(.init(what: Facts.Unknown.droppingRules, reason: "\(error)"))
        }
    }

    /// Every list of ports drops the test packets. Only the ports that are in use tell it from a wall, and only other
    /// peers tell a wall from a rule that admits some machines.
    private func traceListeners(_ facts: inout Facts, _ probe: ContainerProbe) {
        guard facts.drops.contains(where: \.traffic.isForwarded) else { return }
        var listeners = Listener.all(of: facts.containers.map(\.address))
        // A published port passes by Docker's rule before it meets the chain's policy.
        if facts.drops.allSatisfy({ $0.rule == nil }) { listeners = RuntimeChains.unpublished(listeners) }
        guard let first = listeners.first, let partner = facts.paths.first(where: { $0.nodeID == probe.peer })
        else { return }
        let arbitrary = [true, false].map { Listener(address: first.address, port: TestPacket.port, isTCP: $0) }
        let targets = Array((arbitrary + listeners).prefix(64))
        func calls(to targets: [Listener], with peer: LeaseInfo) -> [PortList.Call] {
            (try? probe.passingCalls(to: targets, with: peer, delay: facts.members.answerDelay(of: peer.nodeID))) ?? []
        }
        func rank(_ peer: LeaseInfo) -> Int {
            if peer.nodeID == partner.nodeID { return 0 }
            return listeners.contains { $0.hasClient(in: peer.subnet) } ? 1 : 2
        }
        let alike = usablePeers(facts) {
            $0.usesPlainRoute == partner.usesPlainRoute && $0.tunnelKind == partner.tunnelKind
        }
        for peer in alike.sorted(by: { rank($0) < rank($1) }).prefix(Self.maxTestPeers) {
            guard var list = PortList(listeners, calls: calls(to: targets, with: peer), drops: facts.drops)
            else { continue }
            if peer.nodeID != partner.nodeID { list.admitted = peer.node }
            if partner.usesPlainRoute, facts.status?.dataplane.automatic == true {
                let meetsTunnels = usablePeers(facts) { !$0.usesPlainRoute }.prefix(1).contains { other in
                    let passed = calls(to: arbitrary, with: other).filter { $0.isIncoming == list.isIncoming }
                    return Set(passed.map(\.service)).count < arbitrary.count
                }
                if !meetsTunnels { list.plainInterface = facts.underlay?.name }
            }
            facts.portList = list
            facts.drops = list.faults(among: facts.drops, cutProtocols: facts.status?.dataplane.cutProtocols ?? [])
            facts.lost.subtract(list.drops.map(\.traffic))
            return
        }
    }

    /// Without a permit, no packet may cross a metered uplink. This machine's own firewall can be tested all the same.
    private func traceWayToPeers(_ facts: inout Facts) {
        let spared = Set(facts.members.filter { $0.path?.spared == true }.map(\.nodeID))
        let closed = facts.closedNetworks + facts.containersAtGuestAddresses
        guard facts.hasFirewall, let own = facts.ownSubnet,
            let target = facts.leases.first(where: { spared.contains($0.nodeID) })?.subnet.base.advanced(by: 2),
            let sender = Container.all(in: own, besides: closed).first?.enter({ _ in Socket.open(AF_INET, SOCK_DGRAM) })
        else { return }
        defer { close(sender) }
        do {
            let drops = try FirewallTrace.drops(exchangingWith: .v4(target), holdsBack: true) {
                TestPacket.send(on: sender, to: target)
            }
            facts.drops += drops.filter { $0.ownTable == nil }
        } catch {
            facts.unknown.append(.init(what: Facts.Unknown.droppingRules, reason: "\(error)"))
        }
    }

    /// Asks from within a container. An answer also shows feltd that queries pass again.
    private func traceQueries(_ facts: inout Facts) {
        let unresolved = facts.containers.first { $0.unresolved != nil }
        guard unresolved != nil || facts.status?.ownProblems.contains(.namesNotDiverted) == true,
            let names = facts.names?.status, let port = names.divertedPort, let own = facts.ownSubnet
        else { return }
        let containers = Container.all(in: own, besides: facts.closedNetworks)
        guard let container = containers.first(where: { $0.address == unresolved?.address }) ?? containers.first else {
            return
        }
        func ask() -> NameQuery? {
            container.enter { _ in NameQuery(.text, of: names.suffix, to: "\(own.base.advanced(by: 1))") }
        }
        guard ask()?.answer() == nil else { return }
        let queries = FirewallTrace.Subject(
            traffic: .queries, source: AnyIPBlock(only: .v4(container.address)), port: port)
        let trace = FirewallTrace(subjects: [queries], underlay: facts.underlay?.name ?? "eth0")
        do {
            facts.queryDrops = try trace.run(limit: .seconds(2)) { _ = ask() }.filter { $0.ownTable == nil }
        } catch {
            facts.unknown.append(.init(what: "who drops queries", reason: "\(error)"))
        }
    }

    private func traceIPv6(_ facts: inout Facts) {
        guard let own = facts.ownSubnet, let ipv6 = facts.ipv6, !facts.has(Detectors.ipv6Forward),
            let path = facts.paths.first(where: \.answersIPv6), let target = path.gateways?.ipv6
        else { return }
        let (closed, delay) = (facts.closedNetworks, facts.members.answerDelay(of: path.nodeID))
        func isLost() -> Bool {
            ContainerPing.isLost(to: target, from: own, ipv6.subnet, besides: closed, delay: delay)
        }
        guard isLost() else { return }
        facts.ipv6?.peerOutOfReach = path.node
        // Without a trace, the finding says where to look.
        facts.ipv6?.drops = (try? FirewallTrace.drops(exchangingWith: target) { _ = isLost() }) ?? []
    }

    private func traceDevices(_ facts: inout Facts, _ progress: (String) -> Void) {
        let devices = facts.status?.guests?.devices.filter { !$0.suspended } ?? []
        guard facts.isRunning, !devices.isEmpty, let subnet = facts.ownSubnet else { return }
        let hasPeers = facts.leases.contains { !$0.isSelf }
        let container = Container.all(in: subnet, besides: facts.closedNetworks + facts.containersAtGuestAddresses)
            .first
        guard hasPeers || container != nil else { return }
        progress("sending packets to the devices")
        do {
            let peers = testPeers(facts).map(\.nodeID)
            let delay = peers.map(facts.members.answerDelay).max() ?? .zero
            let trace = DeviceTrace(subnet: subnet, container: container, peers: peers, delay: delay) {
                (try? connect().call(ControlMethods.testPackets, $0))?.sent ?? 0 > 0
            }
            let outcome = try trace.run(devices)
            facts.deviceObstacles = outcome.obstacles
            if hasPeers, peers.isEmpty { throw DoctorFailure("no peer is reachable that could send a test packet") }
            guard LegacyCounters.read().isEmpty else {
                let match = FirewallDrop.iptablesMatch(
                    forDevicesIn: facts.status?.guests?.block?.description ?? "BLOCK")
                throw DoctorFailure("the kernel does not trace iptables-legacy, whose FORWARD must accept `\(match)`")
            }
            guard outcome.unreached.isEmpty || !hasPeers else {
                throw DoctorFailure("no peer's test packet was forwarded to \(outcome.unreached.listed(4))")
            }
        } catch {
            facts.unknown.append(.init(what: "the devices' way through the firewall", reason: "\(error)"))
        }
    }

    /// The peers that are asked for a test packet. Those behind plain routes come first: a firewall on the way sees
    /// their containers' packets, and treats them differently from feltd's probes.
    private func testPeers(_ facts: Facts) -> [LeaseInfo] {
        let peers = usablePeers(facts) { $0.usesPlainRoute } + usablePeers(facts) { !$0.usesPlainRoute }
        return Array(peers.prefix(Self.maxTestPeers))
    }

    private func usablePeers(_ facts: Facts, where isWanted: (PingResults) -> Bool) -> [LeaseInfo] {
        let usable = facts.paths.filter { $0.isLive && $0.answersTunnel != false && $0.verdict?.fault != true }
        return usable.filter(isWanted).compactMap { path in facts.leases.first { $0.nodeID == path.nodeID } }
    }

    private func containerProbe(_ facts: inout Facts) -> ContainerProbe? {
        let peers = testPeers(facts)
        guard let own = facts.ownSubnet, let spare = facts.spareAddress, let first = peers.first else { return nil }
        let closed = facts.closedNetworks + facts.containersAtGuestAddresses
        func makeProbe(with peer: LeaseInfo) throws(DoctorFailure) -> ContainerProbe {
            try ContainerProbe(
                subnet: own, besides: closed, spare: spare, peer: peer.nodeID, peerSubnet: peer.subnet
            ) {
                node, targets in
                var request = TestPacketRequest(node: "\(node)", addresses: targets.map(\.address.description))
                if targets.contains(where: { $0.isTCP || $0.port != TestPacket.port }) {
                    request.ports = targets.map { "\($0.isTCP ? "tcp" : "udp")/\($0.port)" }
                }
                return (try? connect().call(ControlMethods.testPackets, request))?.sent ?? 0
            }
        }
        do {
            let watcher = try makeProbe(with: first)
            // Otherwise a routing rule diverts their packets.
            if !facts.idleBridges.isEmpty { facts.cutContainers = watcher.unrouted() }
            guard facts.cutContainers.isEmpty else { return nil }
            var reached: [LeaseInfo] = []
            for peer in peers {
                let others = peers.map(\.subnet).filter { $0 != peer.subnet }
                let delay = facts.members.answerDelay(of: peer.nodeID)
                switch watcher.arrival(from: peer.nodeID, ignoring: others, delay: delay) {
                case .arrived: reached.append(peer)
                case .missing: facts.missingTestPackets.insert(peer.nodeID)
                case .unsent:
                    let reason = "its feltd was asked for one, and did not answer or could not send it"
                    facts.unknown.append(.init(what: "a test packet from \(peer.node)", reason: reason))
                }
            }
            guard let partner = reached.first else { throw DoctorFailure("no peer's test packet came") }
            var probe = partner.subnet == first.subnet ? watcher : try makeProbe(with: partner)
            facts.lost = probe.lost(delay: facts.members.answerDelay(of: partner.nodeID))
            // A firewall may treat tunnels and plain routes differently.
            let plain = Set(facts.paths.filter(\.usesPlainRoute).map(\.nodeID))
            if facts.lost.isEmpty, plain.contains(partner.nodeID),
                let other = reached.first(where: { !plain.contains($0.nodeID) })
            {
                probe = try makeProbe(with: other)
                facts.lost = probe.lost(delay: facts.members.answerDelay(of: other.nodeID))
            }
            if !facts.lost.isEmpty, let run = try? ChildProcess.run(["ip", "rule"], limit: .seconds(5)),
                run.end == .exited(status: 0)
            {
                let own = ["0:", "32766:", "32767:", "\(LastQueryRoute.priority):"]
                let lines = run.output.split(separator: "\n").map { $0.split(whereSeparator: \.isWhitespace) }
                facts.routingRules = lines.map { $0.joined(separator: " ") }.filter { rule in
                    !own.contains { rule.hasPrefix($0) }
                }
            }
            return probe
        } catch {
            facts.unknown.append(.init(what: "the containers' way through the firewall", reason: "\(error)"))
            return nil
        }
    }
}
