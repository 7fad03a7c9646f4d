package import Addressing
package import ControlAPI
package import Problems

/// The one function that finds a problem. feltd reports the problem, and doctor explains each piece of evidence.
package struct Detector<Evidence>: ProblemDetector {
    package let problem: Problem
    package let evidence: @Sendable (MachineFacts) -> [Evidence]
    /// Whether a piece of evidence does harm already. If not, doctor shows it, but feltd does not report it.
    private let isHarmful: @Sendable (Evidence, MachineFacts) -> Bool

    fileprivate init(_ problem: Problem, all evidence: @escaping @Sendable (MachineFacts) -> [Evidence]?) {
        self.init(problem, evidence: { evidence($0) ?? [] }, isHarmful: { _, _ in true })
    }

    fileprivate init(_ problem: Problem, one evidence: @escaping @Sendable (MachineFacts) -> Evidence?) {
        self.init(problem, all: { evidence($0).map { [$0] } })
    }

    private init(
        _ problem: Problem, evidence: @escaping @Sendable (MachineFacts) -> [Evidence],
        isHarmful: @escaping @Sendable (Evidence, MachineFacts) -> Bool
    ) {
        self.problem = problem
        self.evidence = evidence
        self.isHarmful = isHarmful
    }

    fileprivate func reported(if isHarmful: @escaping @Sendable (Evidence, MachineFacts) -> Bool) -> Self {
        Detector(problem, evidence: evidence, isHarmful: isHarmful)
    }

    package func isReported(in facts: MachineFacts) -> Bool { evidence(facts).contains { isHarmful($0, facts) } }
}

extension Detector<Void> {
    fileprivate init(_ problem: Problem, if isPresent: @escaping @Sendable (MachineFacts) -> Bool) {
        self.init(problem, all: { isPresent($0) ? [()] : [] })
    }
}

package protocol ProblemDetector: Sendable {
    var problem: Problem { get }
    func isReported(in facts: MachineFacts) -> Bool
}

/// A detector for each problem that feltd reports. All are pure functions of `MachineFacts`.
package enum Detectors {
    /// The detectors, in the order in which `status` lists their problems.
    package static let all: [any ProblemDetector] = [
        banned, departed, refused, alone, trustsRemoved, refusesRoster, store, unenforced, dataplane, noSubnet,
        notReady, forwarding,
        ipv6Unusable, addressLost, routeMissing, conntrackFull, containersStale, overlapRoute, hiddenSubnet,
        guestAddressTaken, containersCut, ipv6Forward, ipv6Bridge, namesWatcherDown, namesNoDnsmasq, namesUnanswered,
        namesNoNameserver, seedsSilent, forwardDrop, connectionsRefused, ruleSkipped, noPath, publicIPMissing,
        accessWaiting, split, gossipVersion, notSparing, overBudget,
        guestsUnserved, guestSuspended, clientOutdated, deviceMoved, deviceUnforwarded, deviceSilent, namesNotDiverted,
        namesSkipped, names, namesServiceShared, composePoolCovered, settingFatal, checksumErrors,
        containersDisconnected, networkMTU, networkMasquerade, unencrypted, otherNetworkDropped, namesAmbiguous,
        namesDisputed, keyFileIgnored, rosterFull,
    ]

    // MARK: Membership

    package static let banned = Detector(.banned, if: { $0.status?.state == .banned })
    package static let departed = Detector(.departed, if: { $0.status?.state == .departed })
    package static let refused = Detector(.refused, one: { $0.status?.access?.refusal })
    package static let alone = Detector(.alone, if: { $0.status?.alone == true })
    package static let trustsRemoved = Detector(.trustsRemoved, all: { $0.status?.access?.restored })
    package static let refusesRoster = Detector(.refusesRoster, one: { $0.status?.access?.refusedVersion })
    package static let rosterFull = Detector(.rosterFull, one: { $0.status?.access?.unmergedVersion })
    package static let split = Detector(.split, one: { $0.status?.access?.rival })
    package static let accessWaiting = Detector(.accessWaiting, if: lacksRoster)
    package static let gossipVersion = Detector(.gossipVersion, all: { $0.status?.incompatiblePeers })
    package static let seedsSilent = Detector(.seedsSilent, all: silentSeeds)
    package static let publicIPMissing = Detector(.publicIPMissing, one: { $0.status?.unpublishedAddress })
    package static let noSubnet = Detector(.noSubnet, if: waitsForSubnet)
    package static let notReady = Detector(.notReady, if: isUnready)

    private static func lacksRoster(_ facts: MachineFacts) -> Bool {
        guard let access = facts.status?.access else { return false }
        return access.admin == nil
    }

    /// The other machines of --join, if this node knows no peer.
    private static func silentSeeds(_ facts: MachineFacts) -> [HostPort]? {
        guard let status = facts.status, status.peers == StatusInfo.Peers(), let own = facts.ownAddresses else {
            return nil
        }
        return status.seeds?.filter { !own.map(\.description).contains($0.host) }
    }

    private static func waitsForSubnet(_ facts: MachineFacts) -> Bool {
        guard let status = facts.status, !status.ready, status.lease == nil else { return false }
        return [.exhausted, .joining].contains(status.state)
    }

    private static func isUnready(_ facts: MachineFacts) -> Bool {
        guard let status = facts.status else { return false }
        // A change may wait five seconds for the kernel: in a large fleet, some machine's routine check always waits.
        let isCatchingUp = status.dataplane.waitingSeconds.map { $0 < 5 } ?? false
        let isBehind = !status.dataplane.inSync && !isCatchingUp
        return isBehind || !status.ready
    }

    // MARK: Settings

    package static let settingFatal = Detector(.settingFatal, all: { $0.status?.settingWarnings?.filter(\.isFatal) })
    package static let keyFileIgnored = Detector(.keyFileIgnored, all: { $0.status?.unknownKeys })

    // MARK: The store

    package enum DiskFault: Sendable {
        case writeFailed(String)
        case readOnly
        case nearlyFull(freeBytes: UInt64)
    }

    /// A transaction and its log need less.
    private static let minFreeBytes: UInt64 = 1 << 20

    package static let store = Detector(.store, one: diskFault).reported { fault, _ in
        if case .nearlyFull = fault { false } else { true }
    }

    private static func diskFault(_ facts: MachineFacts) -> DiskFault? {
        if let problem = facts.status?.store.problem { return .writeFailed(problem) }
        if facts.isDiskReadOnly { return .readOnly }
        guard let free = facts.freeDiskBytes, free < minFreeBytes else { return nil }
        return .nearlyFull(freeBytes: free)
    }

    // MARK: The kernel

    /// A route or a routing rule that leads packets for this machine's own containers away.
    package enum Detour: Sendable {
        case route(MachineFacts.Route)
        case routingRule
    }

    /// Why the kernel does not reach some of this machine's containers.
    package enum Cut: Sendable {
        case unrouted(device: String, addresses: [IPv4Address])
        case lostGateway(MachineFacts.LostGateway)
    }

    /// The packets of one protocol that have arrived since the boot.
    package struct ChecksumErrors: Sendable {
        package let transport: String
        package let wrong: UInt64
        package let good: UInt64
    }

    /// Stands for net.ipv4.ip_forward among the interfaces that do not forward, as it does in /proc/sys.
    package static let allInterfaces = "all"

    package static let unenforced = Detector(.unenforced, one: { $0.refusals.first { $0.subject == .access } })
    package static let dataplane = Detector(.dataplane, all: { $0.refusals.filter { $0.subject != .access } })
    package static let addressLost = Detector(.addressLost, one: { $0.lostAddress })
    package static let routeMissing = Detector(.routeMissing, all: { $0.unroutedPeers })
    package static let conntrackFull = Detector(.conntrackFull, one: fullTable)
    package static let noPath = Detector(.noPath, all: { $0.status?.paths?.faults })
    package static let forwardDrop = Detector(.forwardDrop, if: { $0.firewallProblems.contains(.forwardDrop) })
    package static let connectionsRefused = Detector(
        .connectionsRefused, if: { $0.firewallProblems.contains(.connectionsRefused) })
    package static let ruleSkipped = Detector(.ruleSkipped, one: { $0.notes.first { $0.subject == .iptables } })
    package static let unencrypted = Detector(.unencrypted, one: { $0.notes.first { $0.subject == .encryption } })
    package static let containersStale = Detector(.containersStale, all: { $0.strandedContainers })
    package static let containersDisconnected = Detector(.containersDisconnected, one: { $0.disconnectedContainers })
    package static let networkMTU = Detector(.networkMTU, one: { $0.oversizedNetwork })
    package static let networkMasquerade = Detector(.networkMasquerade, one: { $0.unmasqueradedNetwork })
    package static let otherNetworkDropped = Detector(.otherNetworkDropped, one: { $0.droppedNetworks })
    package static let containersCut = Detector(.containersCut, all: cuts)
    package static let composePoolCovered = Detector(.composePoolCovered, one: { $0.coveredPool })
    package static let hiddenSubnet = Detector(.hiddenSubnet, all: detours)

    /// A container runtime turns forwarding on, so it is not reported before the first container.
    package static let forwarding = Detector(.forwarding, all: unforwarded).reported { _, facts in
        let cutsContainer = facts.open(facts.ownContainers).contains { facts.unforwardedInterfaces.contains($0.device) }
        return cutsContainer || !facts.notedAsUnforwarded.isEmpty
    }

    /// Finds foreign routes that overlap peers' subnets. Only a route to a part of a peer's subnet is reported. Felt's
    /// own route may precede any other, and feltd's probes notice if it does not. A stranded container's route counts
    /// as `containersStale`.
    package static let overlapRoute = Detector(.overlapRoute, all: routesToPeers).reported { route, facts in
        let hidesPart = facts.peerSubnets.contains { $0.contains(route.block) && $0 != route.block }
        return hidesPart && !facts.containers.contains { route.block.contains($0.address) }
    }

    /// The counts cover all traffic. So they are reported only while they rise and probes, which are datagrams, get lost.
    package static let checksumErrors = Detector(.checksumErrors, all: wrongChecksums).reported { errors, facts in
        guard errors.transport == "UDP", let paths = facts.status?.paths else { return false }
        let losesProbes = paths.filtered != nil || paths.faults.contains { $0.path.cause == .blocked }
        return losesProbes && facts.areChecksumErrorsRising
    }

    /// Fewer than ten wrong packets are noise, and so is one in ten thousand.
    private static func wrongChecksums(_ facts: MachineFacts) -> [ChecksumErrors]? {
        [("Udp", "InDatagrams"), ("Tcp", "InSegs")].compactMap { name, received in
            let wrong = facts.packetCounters["\(name):InCsumErrors"] ?? 0
            let good = facts.packetCounters["\(name):\(received)"] ?? 0
            guard wrong >= 10, wrong > good / 10_000 else { return nil }
            return ChecksumErrors(transport: name.uppercased(), wrong: wrong, good: good)
        }
    }

    /// The count of a table that overflows stays just below its size, as entries expire. Size 0 is no limit.
    private static func fullTable(_ facts: MachineFacts) -> (count: Int, limit: Int)? {
        guard let (count, limit) = facts.connections, limit > 0, count >= limit - limit / 20 else { return nil }
        return (count, limit)
    }

    private static func unforwarded(_ facts: MachineFacts) -> [String]? {
        if facts.forwards == false { return [allInterfaces] }
        return Set(facts.unforwardedInterfaces + facts.notedAsUnforwarded).sorted()
    }

    private static func routesToPeers(_ facts: MachineFacts) -> [MachineFacts.Route]? {
        facts.routes.filter { route in
            facts.ownSubnet?.contains(route.block) != true && facts.peerSubnets.contains(where: route.block.overlaps)
        }
    }

    private static func detours(_ facts: MachineFacts) -> [Detour]? {
        let routes = facts.routes.filter(\.leadsAway).map(Detour.route)
        let isRuleAtFault = facts.unroutedContainers.isEmpty && !facts.open(facts.misledContainers).isEmpty
        return isRuleAtFault ? routes + [.routingRule] : routes
    }

    /// Returns the bridges whose containers are cut off, each once. A bridge that goes down loses its routes and its
    /// IPv6 gateway together.
    private static func cuts(_ facts: MachineFacts) -> [Cut]? {
        let unrouted = Dictionary(grouping: facts.open(facts.unroutedContainers), by: \.device)
        let withoutRoute = unrouted.sorted { $0.key < $1.key }.map { device, containers in
            Cut.unrouted(device: device, addresses: containers.map(\.address).sorted())
        }
        return withoutRoute + facts.lostGateways.filter { unrouted[$0.bridge] == nil }.map(Cut.lostGateway)
    }

    // MARK: IPv6

    package static let ipv6Unusable = Detector(.ipv6Unusable, all: { $0.notes.filter { $0.subject == .ipv6 } })
    package static let ipv6Forward = Detector(.ipv6Forward, if: { $0.forwardsIPv6 == false })
        .reported { _, facts in !facts.ownContainers.isEmpty }
    package static let ipv6Bridge = Detector(.ipv6Bridge, all: { $0.ipv4Bridges })
        .reported { _, facts in !facts.ownContainers.isEmpty }

    // MARK: Names

    package static let namesNoDnsmasq = Detector(.namesNoDnsmasq, one: { $0.dnsmasqProblem })
        .reported { _, facts in facts.unansweredName != nil }
    package static let namesNotDiverted = Detector(.namesNotDiverted, one: diversionProblem)
    package static let namesUnanswered = Detector(.namesUnanswered, one: { $0.unansweredName })
    package static let namesNoNameserver = Detector(.namesNoNameserver, one: { $0.unaskedName })
    package static let namesWatcherDown = Detector(.namesWatcherDown, all: { $0.deadWatchers })
    package static let namesSkipped = Detector(.namesSkipped, all: { skippedNames($0, isAtFault: true) })
    package static let names = Detector(.names, all: { skippedNames($0, isAtFault: false) })
    package static let namesServiceShared = Detector(.namesServiceShared, all: { $0.status?.names?.shared })
        .reported { name, _ in name.isInRule }
    package static let namesAmbiguous = Detector(.namesAmbiguous, all: { $0.status?.names?.refused })
    package static let namesDisputed = Detector(.namesDisputed, all: { $0.status?.names?.disputed })

    private static func diversionProblem(_ facts: MachineFacts) -> String? {
        facts.status?.names?.diversionProblem
            ?? (facts.firewallProblems.contains(.namesNotDiverted) ? "a firewall drops them" : nil)
    }

    private static func skippedNames(_ facts: MachineFacts, isAtFault: Bool) -> [String]? {
        guard let names = facts.status?.names, names.isAtFault ?? false == isAtFault else { return nil }
        return names.problems
    }

    // MARK: Metered uplinks

    package static let notSparing = Detector(.notSparing, one: obstacle)
    package static let overBudget = Detector(.overBudget, one: { $0.status?.uplink?.excess })

    /// Returns why this metered machine has no contact. Nil while no peer is alive, since none could be its contact
    /// then.
    private static func obstacle(_ facts: MachineFacts) -> UplinkInfo.Obstacle? {
        guard let status = facts.status, status.peers.alive > 0 else { return nil }
        return status.uplink?.obstacle
    }

    // MARK: Devices and clients

    package static let guestsUnserved = Detector(.guestsUnserved, one: { $0.status?.guests?.problem })
    package static let guestSuspended = Detector(.guestSuspended, all: { $0.status?.guests?.suspended })
    package static let clientOutdated = Detector(.clientOutdated, all: { $0.status?.guests?.outdatedClients })
    package static let deviceMoved = Detector(.deviceMoved, all: { $0.devices(in: .moved) })
    package static let deviceUnforwarded = Detector(.deviceUnforwarded, all: { $0.devices(in: .unforwarded) })
    package static let deviceSilent = Detector(.deviceSilent, all: { $0.devices(in: .silent) })
    package static let guestAddressTaken = Detector(.guestAddressTaken, all: takenAddresses)

    private static func takenAddresses(_ facts: MachineFacts) -> [IPv4Address]? {
        facts.ownContainers.map(\.address).filter(facts.guestAddresses.contains)
    }
}

extension MachineFacts {
    fileprivate var refusals: [StatusInfo.Note] { status?.dataplane.failures ?? [] }
    fileprivate var notes: [StatusInfo.Note] { (status?.settingWarnings ?? []) + (status?.dataplane.notes ?? []) }

    /// The interfaces on which the data plane has found forwarding off. Empty until containers have used the subnet.
    fileprivate var notedAsUnforwarded: [String] {
        guard status?.state == NodeState(.used) else { return [] }
        let (prefix, suffix) = ("net.ipv4.conf.", ".forwarding")
        return notes.map(\.subject.rawValue).compactMap { setting in
            if setting == "net.ipv4.ip_forward" { return Detectors.allInterfaces }
            guard setting.hasPrefix(prefix), setting.hasSuffix(suffix) else { return nil }
            return String(setting.dropFirst(prefix.count).dropLast(suffix.count))
        }
    }

    fileprivate func devices(in state: DeviceReach) -> [DeviceInfo] {
        (status?.guests?.devices ?? []).filter { $0.state == state }
    }
}
