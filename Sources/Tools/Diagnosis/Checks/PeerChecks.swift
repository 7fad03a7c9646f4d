internal import Addressing
internal import ControlAPI
internal import Formats
internal import Health
internal import Inspection
internal import Netlink
internal import Problems

extension PingResults {
    var isLive: Bool { liveness == .alive }

    var isExpected: Bool { liveness != .left && liveness != .banned }

    /// The peer's own address. Nil if none is known to lead there.
    var host: AnyIPAddress? { isIndirect ? indirectHost : address }

    /// The peer's own address, if it has just answered there.
    var answeringHost: AnyIPAddress? { !isIndirect && (answers || gossip == .closed) ? address : nil }

    /// The machine in a sentence.
    var words: String { Fix.Peer(node: node, host: host?.description).words }

    /// Replaces the address in the peer's record by the one to which its packets go.
    mutating func locate(in site: Site) {
        let own = site.address(of: nodeID, published: address, path: verdict)
        let used = (own == nil || verdict?.isProven == true ? verdict?.nextHop : own) ?? own ?? address
        isIndirect = used != own || verdict?.kind == .relayed
        indirectHost = own
        if used != address {
            address = used
            gossipAddress = used
        }
    }

    /// Whether the machine is not heard, and a network on the way may be the cause.
    var mayLackUDP: Bool { isBeyondLAN && !isIndirect && isExpected && !isLive }

    var isLossy: Bool { loss?.isConfirmed == true }

    /// Whether feltd runs here and misses the peer's answers.
    var isInDoubt: Bool { verdict.map { !isIndirect && (!isLive || $0.cause == .testing) } ?? false }

    /// Whether feltd does not hear the machine, for whatever reason.
    var isUnheard: Bool { isExpected && !isLive }

    /// Whether the machine is up, but no gossip comes from it.
    var lacksGossip: Bool { isExpected && gossip != .closed && !isLive && answers }

    /// Whether the machine is up, but its VXLAN device does not answer through the tunnel. If the machine answers no
    /// ping either, a firewall may drop pings, and the tunnel may work.
    /// feltd's own probes need no pings.
    var lacksTunnel: Bool {
        if let verdict, verdict.fault { return verdict.cause == .blocked && tunnelAddress != nil }
        // An encrypted tunnel takes nothing from a machine without a subnet.
        if verdict?.cause == .untestable, verdict?.encrypted == true { return false }
        return isExpected && answersTunnel == false && answers && !isLossy
    }

    /// Whether containers' packets are lost on the way, in a tunnel or on a plain route.
    var isBlocked: Bool { lacksTunnel || verdict?.fault == true && verdict?.cause == .blocked }

    /// The report without the results that feltd knows better.
    var withVerdict: PingResults {
        var report = self
        if verdict?.isProven == true, verdict?.testing == false, tunnelAddress != nil {
            report.answersTunnel = true
            report.answersLarge = nil
        }
        return report
    }

    /// Whether other nodes hear the peer, but this one does not.
    func isOneWay(members: Int) -> Bool {
        guard verdict?.metered != true else { return false }
        // A node probes one member a second, in turn.
        return isLive && (verdict?.gossipVia != nil || (heardSeconds ?? 0) > 20 + 3 * Double(members))
    }
}

extension Facts {
    /// Whether a firewall of this machine drops gossip from or to the peer.
    fileprivate func dropsGossip(of path: PingResults) -> Bool {
        firewall.drops.contains { $0.traffic == .gossip && $0.machine == path.address }
    }

    /// Whether gossip arrives from any machine beyond this LAN.
    fileprivate var hearsBeyondLAN: Bool {
        peers.paths.contains { $0.isLive && $0.isBeyondLAN } || daemon.members.contains { $0.path?.cause == .nat }
    }
}

/// The one thing that is wrong with a peer. Anything else about it may be an effect, and shows once this is fixed.
private enum PeerVerdict {
    case daemonDown, gossipBlocked, daemonHung, unreachable
    case loss(PingResults.Loss)
    case tunnelClosed, tunnelBlocked, noPath, testPacketLost, narrowPath, oneWay
    case wireGuardSilent(Endpoint)

    /// Examines a peer from the bottom up: the machine and its feltd, the containers' path, and the path's quality.
    /// - Returns: nil if all is well, or if a finding about this machine or the cluster explains the fault.
    static func of(_ path: PingResults, _ facts: Facts) -> PeerVerdict? {
        guard path.isExpected, !facts.evidence(of: Detectors.trustsRemoved).contains(path.nodeID) else { return nil }
        if facts.isRunning {
            let isRejected = path.rejectsPings || !path.isLive && facts.dropsGossip(of: path)
            if isRejected || path.lacksGossip && path.gossip == .forbidden { return .gossipBlocked }
            // A stopped feltd leaves its tunnel working, so a missing one is the greater fault.
            if path.gossip == .closed { return path.lacksTunnel && path.vxlan == .closed ? .tunnelClosed : .daemonDown }
        }
        // Loss makes every later test unreliable.
        if let loss = path.loss, loss.isConfirmed { return .loss(loss) }
        if !path.isLive, facts.isRunning { return ofUnheard(path, facts) }
        // Without feltd, only the probes show whether a machine is up.
        let isSilent = !path.isIndirect && !path.answers && !path.rejectsPings && path.gossip != .closed
        if !path.isLive, isSilent { return .unreachable }
        if path.isBlocked { return ofBlocked(path, facts) }
        if path.verdict?.fault == true { return .noPath }
        if facts.missingTestPackets.contains(path.nodeID) { return .testPacketLost }
        if path.answers, path.answersLarge == false { return .narrowPath }
        if path.isLive, let endpoint = path.silentWireGuard { return .wireGuardSilent(endpoint) }
        return path.isOneWay(members: facts.members.count) ? .oneWay : nil
    }

    /// Whether packets still reach the peer, so that it matters whether they are encrypted.
    var isAboutQuality: Bool {
        switch self {
        case .loss, .testPacketLost, .narrowPath: true
        default: false
        }
    }

    private static func ofUnheard(_ path: PingResults, _ facts: Facts) -> PeerVerdict? {
        if facts.evidence(of: Detectors.gossipVersion).contains(where: { $0.address == path.gossipAddress }) {
            return nil
        }
        if path.answers { return .gossipBlocked }
        return path.isIndirect && path.answersTunnel == true ? .daemonHung : .unreachable
    }

    private static func ofBlocked(_ path: PingResults, _ facts: Facts) -> PeerVerdict? {
        let lacksOwnTunnel = !facts.isRunning && facts.differences.contains { $0.actual == nil }
        if lacksOwnTunnel { return nil }
        if path.lacksTunnel, path.vxlan == .closed, !path.rejectsPings { return .tunnelClosed }
        if facts.drops.contains(where: \.traffic.isForwarded) { return nil }
        return path.lacksTunnel ? .tunnelBlocked : .noPath
    }
}

/// The paths to the peers. Tells faults of the machine, gossip port, VXLAN port and MTU apart.
enum PeerChecks {
    /// An absence that is no longer an outage, in seconds.
    private static let longAbsence = 3.0 * 86_400
    private static let separated = "The two daemons reach each other, but their containers do not."
    /// Problems that one firewall rule may cause for many peers. Their fix must be pasted only once.
    private static let sharedProblems: [Problem] = [.gossipBlocked, .vxlanBlocked, .wireGuardBlocked, .pathDiverted]

    /// Returns at most one finding for each peer, except that a poor path does not hide that it is unencrypted.
    static func peers(_ facts: Facts) -> [Finding] {
        // No peer is to blame while this machine has no address, or cannot create its tunnel.
        guard ownAddress(facts) == nil, !facts.lacksModule else { return [] }
        var silent: [PingResults] = []
        var findings: [Finding] = []
        for path in facts.paths {
            guard let verdict = PeerVerdict.of(path, facts) else { continue }
            if case .unreachable = verdict { silent.append(path) }
            if let finding = finding(verdict, path, facts) { findings.append(finding) }
            if verdict.isAboutQuality, path.isLive, let endpoint = path.silentWireGuard,
                let finding = finding(.wireGuardSilent(endpoint), path, facts)
            {
                findings.append(finding)
            }
        }
        let probed = Set(facts.paths.map(\.nodeID))
        findings += facts.members.filter { !probed.contains($0.nodeID) }.compactMap { failedPath(to: $0, facts) }
        if !findings.contains(where: { $0.problem == .gossipBlocked }), let finding = droppedGossip(facts) {
            findings.append(finding)
        }
        var fixes: Set<Fix> = []
        return unreachable(silent, facts)
            + findings.filter { !sharedProblems.contains($0.problem) || fixes.insert($0.structuredFix).inserted }
    }

    /// Reports that this machine has lost the address at which its peers reach it.
    static func ownAddress(_ facts: Facts) -> Finding? {
        guard let lost = facts.evidence(of: Detectors.addressLost).first, let interface = facts.underlay?.name else {
            return nil
        }
        let address = "\(lost)" + (facts.underlayPrefixLength.map { "/\($0)" } ?? "")
        let device = interface.asShellWord
        return Finding(
            .addressLost, subject: interface, what: "\(interface) has lost the address \(address)",
            why: "Neither this machine nor its containers can reach any other machine.",
            fix: .run(
                "ip link set dev \(device) up && ip address add \(address) dev \(device)",
                note: "and find out what removed it"))
    }

    /// Reports that UDP is blocked: no gossip arrives from beyond the LAN. Some machines there answer pings, and none
    /// of them shows that a datagram has arrived.
    static func udp(_ facts: Facts) -> Finding? {
        guard facts.isRunning, !facts.drops.contains(where: { $0.traffic == .gossip }) else { return nil }
        guard !facts.hearsBeyondLAN, !facts.has(Detectors.gossipVersion) else { return nil }
        let remote = (facts.paths + facts.seedPaths).filter(\.mayLackUDP)
        let pinged = remote.filter { $0.answers && !$0.isLossy }
        guard let first = pinged.first, !remote.contains(where: { $0.gossip == .closed || $0.refusesDatagrams })
        else { return nil }
        let ports = Set([first.gossipPort, first.vxlanPort]).filter { $0 != 0 }.sorted().map { "port \($0)" }
        return Finding(
            .udpBlocked,
            what: "pings pass between this site and \(pinged.map(\.node).listed(3)), but no UDP does",
            why: "Felt has no other transport. This site's network blocks UDP, as guest and office networks do, or a "
                + "firewall in front of each of those machines does.",
            fix: .byHand(
                """
                let UDP to \(ports.joined(separator: " and ")), and the answers, pass those firewalls, or \
                use another uplink
                """)
        )
    }

    /// The peers that answer nothing. They may have one cause in common.
    private static func unreachable(_ peers: [PingResults], _ facts: Facts) -> [Finding] {
        let silent = udp(facts) == nil ? peers : peers.filter { !$0.isIndirect }
        if facts.underlayIsDown, let interface = facts.underlay?.name, let path = silent.first {
            return [
                Finding(
                    .routeMissing, subject: interface,
                    what: "the link of \(interface) is down, so no route leads to \(path.words)",
                    why: "Neither this machine nor its containers can reach other machines over that link.",
                    fix: .run(
                        "ip link set dev \(interface.asShellWord) up",
                        note: "check its cable or wifi, and restart the service that configures it"))
            ]
        }
        let unrouted = facts.evidence(of: Detectors.routeMissing)
        if let path = silent.first(where: { unrouted.contains($0.address) }) {
            return [
                Finding(
                    .routeMissing, subject: path.node,
                    what: "the kernel has no route to \(path.words)",
                    why: "This machine reaches only its own LAN: its default route is gone.",
                    fix: .run(
                        "ip route", needsRoot: false,
                        note: "restart the service that configures \(facts.underlay?.name ?? "the network")"))
            ]
        }
        if let finding = unfound(among: silent, facts) { return [finding] }
        let renumbering = facts.forwardedAddress.map {
            " If this site's public address is no longer \($0), the others cannot find it: "
                + facts.mention("\(.up) --public-ip NAME") + " follows dynamic DNS."
        }
        return silent.map { path in
            let doubt = path.isIndirect ? " Or only its feltd is stopped, or its site blocks UDP." : ""
            let hint = path.isBeyondLAN && !facts.hearsBeyondLAN ? renumbering : nil
            return Finding(
                .down, subject: path.node,
                what: "\(path.words) is \(path.liveness)"
                    + (path.isIndirect ? ", and has no address that doctor could probe" : " and answers no ping"),
                why:
                    "Its containers cannot be reached. The machine is off or has a new address, or the network between "
                    + "is broken.\(doubt)\(hint ?? "")\(farewell(to: path, facts) ?? "")",
                fix: .byHand(
                    """
                    switch \(path.node.shown) on and check its network; it returns by itself. If it has a new \
                    address, run here: \(.up) --join ADDRESS
                    """))
        }
    }

    /// Reports that no machine behind NAT connects to this public one. Only they can open a connection, and it is more
    /// likely that all sites have lost this machine than that all are off.
    private static func unfound(among silent: [PingResults], _ facts: Facts) -> Finding? {
        guard let address = facts.ownAddress, !address.isPrivate, !facts.site.isBehindNAT, !facts.hearsBeyondLAN,
            silent.count > 1, silent.allSatisfy({ $0.host == nil })
        else { return nil }
        return Finding(
            .down, subject: silent[0].node,
            what: "no machine behind NAT connects to this one at \(address): \(silent.map(\.node).listed(4))",
            why:
                "Only they can open a connection, and they know only the address at which they last reached this machine. "
                + "Either that address has changed, a firewall drops their packets, or all of them are off.",
            fix: .byHand(
                """
                if the address is new, take the previous one back until they have connected, and then run here: \
                \(.up) --public-ip NAME; or run on each of them: feltd up --join \(address)
                """))
    }

    static func publicAddress(_ facts: Facts) -> Finding? {
        facts.evidence(of: Detectors.publicIPMissing).first.map { address in
            Finding(
                .publicIPMissing, what: "other sites connect to this machine at \(address), which it does not publish",
                why:
                    "Felt treats it as a machine behind NAT, so join tokens lack its address, and idle sites use more data.",
                fix: .run("\(.up) --public-ip \(address)", note: "or give a DNS name that follows the address"))
        }
    }

    /// How to give up a machine, which cannot be undone. Nil unless feltd has missed it for days.
    private static func farewell(to path: PingResults, _ facts: Facts) -> String? {
        guard let seconds = path.heardSeconds, seconds >= longAbsence else { return nil }
        let (command, place) = facts.authorityText("node \(facts.removalVerb) \(path.nodeID)")
        return
            " It was last heard \(shortAge(seconds)) ago. Only if it is gone for good, `\(command)`\(place) frees its subnet."
    }

    /// Returns the finding for one peer. Nil for an unreachable peer, because such peers are reported together.
    private static func finding(_ verdict: PeerVerdict, _ path: PingResults, _ facts: Facts) -> Finding? {
        let advice = PathAdvice(facts)
        let interface = facts.underlay?.name.asShellWord ?? "eth0"
        switch verdict {
        case .unreachable: return nil
        case .noPath: return facts.members.first { $0.nodeID == path.nodeID }.flatMap { failedPath(to: $0, facts) }
        case .gossipBlocked: return blockedGossip(path, facts)
        case .daemonDown:
            return Finding(
                .peerDaemonDown, subject: path.node,
                what: "\(path.words) is up, but nothing listens on its UDP port \(path.gossipPort)",
                why: "feltd does not run there, or a firewall there rejects that port. Its routes stay as they are.",
                fix: Fix.run("\(.systemctl) start \(.unit)").on(facts.login(to: path)))
        case .daemonHung:
            return Finding(
                .peerDaemonDown, subject: path.node,
                what: "\(path.words) answers through \(path.tunnelTitle), but its feltd is not heard",
                why: "feltd probably hangs or does not run there. Its routes stay as they are.",
                fix: Fix.run(.restart).on(facts.login(to: path)))
        case .loss(let loss):
            let tunnel = loss.isInTunnel ? " through \(path.tunnelTitle)" : ""
            let search = path.host.map { "mtr \($0) shows where" } ?? "test the uplinks of both sites"
            return Finding(
                .packetLoss, subject: path.node,
                what: "\(loss.lost) of \(loss.sent) small pings\(tunnel) to \(path.words) got no answer",
                why: "Connections are slow or stall. A link is faulty or overloaded, or a provider throttles it.",
                fix: .run(
                    "ip -s link show dev \(interface)", needsRoot: false,
                    note: "if it counts no errors or drops, \(search)"))
        case .tunnelClosed:
            return Finding(
                path.tunnelKind == .vxlan ? .vxlanClosed : .wireGuardClosed, subject: path.node,
                what: "\(path.words) has no \(path.tunnelTitle) device on UDP port \(path.vxlanPort)",
                why: "Packets for its containers are refused. Usually feltd does not run there.",
                fix: Fix.run(.restart).on(facts.login(to: path)))
        case .tunnelBlocked:
            let target = path.tunnelAddress.map { "\($0)" } ?? "its device"
            let refusal = path.vxlan == .forbidden ? " (a firewall refuses it)" : ""
            let loss = path.verdict.flatMap { $0.cause == .blocked ? $0.message : nil }.map { "; \($0)" } ?? ""
            return Finding(
                path.tunnelKind == .vxlan ? .vxlanBlocked : .wireGuardBlocked, subject: path.node,
                what: "\(path.words) is up, but \(target) does not answer through \(path.tunnelTitle), "
                    + "UDP port \(path.vxlanPort)\(refusal)\(loss)\(advice.place(.vxlan, path))",
                why: separated, fix: advice.remedy(.vxlan, path))
        case .testPacketLost:
            let way = path.usesPlainRoute ? "over a plain route" : "through \(path.tunnelTitle)"
            let cause =
                path.usesPlainRoute
                ? "A firewall between the machines drops them, though it may pass Felt's ports and pings."
                : "A firewall or a route on that machine loses them, or the tunnel is blocked in this direction."
            return Finding(
                .testPacketLost, subject: path.node,
                what: "\(path.words) sent test packets to the containers here \(way), and none arrived",
                why: "Packets of its containers do not reach this machine. \(cause)",
                fix: path.usesPlainRoute ? .byHand(advice.openPlainRoute(to: path.node)) : advice.remedy(.vxlan, path))
        case .narrowPath:
            let found = path.largestBytes.map { "; \($0) come through" } ?? ""
            return Finding(
                .mtuPath, subject: path.node,
                what: "packets of \(path.largeBytes) bytes do not reach \(path.words)\(found)",
                why: "Small packets pass and large ones are lost, so connections open and then hang.",
                fix: .run(
                    "ip link set \(interface) mtu \(path.largestBytes ?? 1_280)",
                    note: "on both machines, and in their network's settings; feltd follows"))
        case .wireGuardSilent(let endpoint):
            let offer = path.host == nil ? ", but does not answer" : " at \(endpoint), but does not answer there"
            return Finding(
                .wireGuardSilent, subject: path.node,
                what: "\(path.node) offers WireGuard\(offer)" + advice.place(.vxlan, path),
                why: "Packets to its containers are not encrypted: a firewall blocks the UDP port.",
                fix: advice.remedy(.vxlan, path))
        case .oneWay:
            let silence =
                path.verdict?.gossipVia.map { "hears it only through \($0)" }
                ?? "has not heard it for \(Int(path.heardSeconds ?? 0)) s"
            return Finding(
                .oneWay, subject: path.node,
                what: "others hear \(path.node), but this machine \(silence)" + advice.place(.gossip, path),
                why: "Packets from or to \(path.words) are lost, so the two machines depend on a third.",
                fix: advice.remedy(.gossip, path))
        }
    }

    private static func blockedGossip(_ path: PingResults, _ facts: Facts) -> Finding {
        let advice = PathAdvice(facts)
        let isDroppedHere = !path.isLive && facts.dropsGossip(of: path)
        let isRefused = path.gossip == .forbidden || path.rejectsPings
        let subject = path.answers ? "\(path.words) is up, but its feltd" : path.words
        let refusal = isRefused && !isDroppedHere ? " (a firewall refuses our packets)" : ""
        let cause =
            isRefused || isDroppedHere
            ? "a firewall blocks UDP in one or both directions."
            : "feltd hangs there, or a firewall blocks UDP. Run doctor there to find out which."
        return Finding(
            .gossipBlocked, subject: path.node,
            what: "\(subject) is not heard on UDP port \(path.gossipPort)\(refusal)\(advice.place(.gossip, path))",
            why: "The two machines miss each other's changes: \(cause)", fix: advice.remedy(.gossip, path))
    }

    /// A rule that drops gossip, for example that of the machine of --from, which need not be a member.
    private static func droppedGossip(_ facts: Facts) -> Finding? {
        guard facts.isRunning, facts.silentSeeds.isEmpty, let drop = facts.drops.first(where: { $0.traffic == .gossip })
        else { return nil }
        return Finding(
            .gossipBlocked, subject: drop.chain,
            what: "\(drop.chain) drops feltd's packets to UDP port \(drop.port): \(drop.words)",
            why: "The machines whose packets it drops cannot join.", fix: FirewallDrop.remedy(for: [drop], facts))
    }

    /// A path that feltd reports as failed.
    private static func failedPath(to member: MemberInfo, _ facts: Facts) -> Finding? {
        guard let path = member.path, path.fault, path.cause != .skipped else { return nil }
        return Finding(
            path.cause == .nat ? .pathNAT : path.cause == .diverted ? .pathDiverted : .noPath,
            subject: member.node, what: "no path to \(member.node): \(path.message ?? "")",
            why: separated, fix: PathAdvice(facts).remedy(for: path, to: member))
    }

    /// The paths that neither feltd's probes nor a ping have proven.
    static func unproven(_ facts: Facts) -> [Facts.Unknown] {
        let answered = Set(facts.paths.filter { $0.answersTunnel == true }.map(\.nodeID))
        let untested = facts.members.filter { $0.path?.kind == .unproven && !answered.contains($0.nodeID) }
            .map { Facts.Unknown(what: "the path to \($0.node)", reason: $0.path?.message ?? "") }
        let hidden = facts.paths.filter { !facts.isRunning && $0.isIndirect && !answered.contains($0.nodeID) }
            .map { Facts.Unknown(what: "the path to \($0.node)", reason: "only feltd can find a peer behind NAT") }
        let limited = facts.paths.filter { $0.loss?.isConfirmed == false }.map { path in
            Facts.Unknown(
                what: "the loss on the path to \(path.node)",
                reason: "fast pings are lost, and slow ones do not confirm it; a firewall may limit their rate")
        }
        return untested + hidden + limited
    }
}
