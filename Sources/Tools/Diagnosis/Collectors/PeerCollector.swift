internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Formats
internal import Glibc
internal import Inspection
internal import POSIX

extension Facts {
    package struct Peers: Sendable {
        var site = Site()
        /// The address of --public-ip, if it is literal and belongs to a router.
        var forwardedAddress: AnyIPAddress?
        var paths: [PingResults] = []
        /// The results of probing the public addresses among `silentSeeds`.
        var seedPaths: [PingResults] = []
        /// The silent peers to which the kernel has no route.
        var unrouted: [AnyIPAddress] = []
        var unknown: [Unknown] = []
    }
}

/// Probes the peers and the --join addresses.
struct PeerCollector {
    let daemon: Facts.Daemon
    let plan: Facts.Plan
    let kernel: Facts.Kernel
    let files: HostFiles

    private var known: Facts { Facts(daemon: daemon, plan: plan, kernel: kernel) }
    private var wanted: DataplaneInfo? { plan.wanted }

    func facts(progress: (String) -> Void) -> Facts.Peers {
        var facts = Facts.Peers()
        let isWriting = (daemon.status?.store.writingSeconds ?? 0) >= 1
        facts.site = Site(
            leases: daemon.leases, database: daemon.diskAnswers && !isWriting ? daemon.databasePath : nil,
            wireGuard: wanted?.wireGuard?.peers ?? [], isRunning: daemon.isRunning)
        facts.site.learn(from: daemon.members)
        if let fixed = files.fixedPublicAddress, fixed == known.ownAddress,
            !facts.site.ownAddresses.contains(fixed)
        {
            facts.forwardedAddress = fixed
        }
        if !known.hasCutItselfOff {
            probePaths(&facts, progress)
            probeSeeds(&facts, progress)
        }
        facts.unknown += PeerChecks.unproven(Facts(daemon: daemon, peers: facts))
        return facts
    }

    private func probePaths(_ facts: inout Facts.Peers, _ progress: (String) -> Void) {
        let spared = daemon.members.filter { $0.path?.spared == true }
        if !spared.isEmpty {
            let reason = "a metered uplink's budget allows no more tests for now; `leasectl ping` works at any time"
            facts.unknown.append(.init(what: "the path to \(spared.map(\.node).listed(3))", reason: reason))
        }
        let reports = reports(facts).filter { report in !spared.contains { $0.nodeID == report.nodeID } }
        guard !reports.isEmpty else { return }
        progress("probing \(min(reports.count, PeerPinger.maxPeers)) peers")
        do {
            facts.paths = try PeerPinger.run(reports, delay: daemon.members.answerDelay).map(\.withVerdict)
        } catch {
            facts.unknown.append(.init(what: "the paths to the peers", reason: "\(error); run leasectl as root"))
        }
        if let own = plan.underlayAddress {
            let silent = facts.paths.filter(\.isUnheard).map(\.address)
            facts.unrouted = (try? MachineSurvey.unrouted(among: silent, from: own)) ?? []
        }
        if reports.count > PeerPinger.maxPeers {
            facts.unknown.append(
                .init(what: "\(reports.count - PeerPinger.maxPeers) peers", reason: "more than are probed at once"))
        }
    }

    /// Probes the machines of --join if none has ever answered. A private address among them may be another site's.
    private func probeSeeds(_ facts: inout Facts.Peers, _ progress: (String) -> Void) {
        guard !known.silentSeeds.isEmpty else { return }
        progress("probing the --join addresses")
        let reports = known.silentSeeds.prefix(8).compactMap { seed -> PingResults? in
            guard let address = Self.resolve(seed.host), !address.isPrivate else { return nil }
            var report = PingResults(
                node: "\(seed)", nodeID: NodeIdentifier(rawValue: ""), address: address, liveness: .unreachable,
                gossipAddress: address,
                gossipPort: seed.port ?? known.gossipPort ?? 0)
            report.isBeyondLAN = !facts.site.isOnLink(address)
            return report
        }
        guard !reports.isEmpty else { return }
        do {
            facts.seedPaths = try PeerPinger.run(reports, delay: daemon.members.answerDelay)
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
    private func reports(_ facts: Facts.Peers) -> [PingResults] {
        let own = daemon.status?.nodeID ?? daemon.leases.first(where: \.isSelf)?.nodeID
        let leases = Dictionary(daemon.leases.map { ($0.nodeID, $0) }) { first, _ in first }
        let routes = Dictionary((wanted?.routes ?? []).map { ($0.subnet, $0) }) { first, _ in first }
        // A machine that was installed again is a new node. If several have one address, the one heard last runs there.
        let current = daemon.members.filter {
            $0.nodeID != own && $0.liveness != .left && $0.liveness != .banned && $0.path?.cause != .nat
                && ($0.role != .departed || $0.liveness == .alive)
        }
        let located = Facts(daemon: daemon, peers: facts)
        func machine(of node: MemberInfo) -> [String?] {
            [located.host(of: node)?.description ?? "\(node.nodeID)", node.address?.description]
        }
        var machines = Dictionary(grouping: current, by: machine)
        // This machine would answer the probes for its own previous installations.
        if let here = daemon.members.first(where: { $0.nodeID == own }) {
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
            let fallback = plan.tunnels.first { $0.device != nil && !$0.encrypted }
            guard let tunnel = used?.device == nil ? fallback : used else { return report }
            if tunnel == used || route?.mtu == nil { report.largeBytes = Int(tunnel.outerSize(route)) }
            report.tunnelKind = tunnel.kind
            report.tunnelTitle = tunnel.title
            if tunnel == used { report.tunnelAddress = lease?.subnet.base }
            if kernel.ipv6 != nil, let ipv4 = lease?.block(in: .v4), let ipv6 = lease?.block(in: .v6) {
                report.gateways = (ipv4.base, ipv6.base.advanced(by: 1))
            }
            report.bypassesTunnel = tunnel == used && !tunnel.encrypted && plan.ownSubnet == nil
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
}
