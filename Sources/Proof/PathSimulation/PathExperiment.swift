internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Gossip
internal import LeaseLedger
internal import Netlink
internal import Node
internal import Paths
internal import Routing
package import Simulation

/// Plays a `PathScenario`, and checks three properties by packets:
///
/// 1. Cleartext reaches only the member that it is meant for.
/// 2. A host that is no member and forges nothing reaches no container.
/// 3. When the faults stop, every pair that can exchange TCP does, and each other pair is reported.
///
/// The first two are not asked of a machine whose feltd is stopped.
package final class PathExperiment {
    package struct Result: Sendable {
        package var violations: [String]
        /// How long the cluster took to recover from the last fault.
        package var recovery: Duration
    }

    private enum Fault: CaseIterable {
        case unplug, carry, stop, powerOff, replace, flush, cutUplink, renumberSite, renumberHub, dropWireGuard, lose
        case toggleFilter, powerOffHub
    }

    private let scenario: PathScenario
    private let isMetered: Bool
    private let link: SlowLink?
    private let world: World
    private var random: SplitMix64
    private var strangers: [Host] = []
    private var violations: [String] = []
    /// The random faults so far, for the report of a violation.
    private var faults: [String] = []
    private var recovery = Duration.zero

    private var network: PacketNetwork { world.network }
    private static let hubName = "hub.example"

    /// - Parameters:
    ///   - isMetered: whether about half of the machines have --metered.
    ///   - link: the last site's uplink.
    package init(
        _ scenario: PathScenario, mutant: PathMutant? = nil, isMetered: Bool = false, link: SlowLink? = nil,
        seed: UInt64
    ) throws {
        let fixed: [PathScenario] = [
            .metered, .meteredBroken, .meteredFailover, .meteredSlow, .slowLink, .quiet, .resting, .quietLossy,
        ]
        self.isMetered = isMetered && !fixed.contains(scenario)
        self.link = link
        self.scenario = scenario
        random = SplitMix64(seed: seed)
        let isAutomatic = scenario != .massStart && scenario != .changes
        world = try World(isAutomatic: isAutomatic, mutant: mutant, seed: random.next())
    }

    /// - Parameter checksGoals: whether each machine's goal is compared with a fresh one after every input. That takes
    ///   several times as long as the rest.
    package func run(checksGoals: Bool = false) -> Result {
        world.checksGoals = checksGoals
        switch scenario {
        case .portFilter: filterPorts()
        case .repeater: useRepeater()
        case .carried: carryMachine()
        case .sameRange: repeatAddresses()
        case .dropsWireGuard: loseWireGuard(1, within: 30)
        case .losesWireGuard: loseWireGuard(0.3, within: 180)
        case .stoppedNeighbour: bootBesideStoppedNeighbour()
        case .flush: flushRoutes()
        case .newAddress: renumberHub()
        case .mixed: mixFaults()
        case .metered: spareUplinks()
        case .meteredBroken: callOnBrokenPaths()
        case .meteredFailover: failOver()
        case .meteredSlow: callSlowSite()
        case .slowLink: changeRoundTrip()
        case .quiet, .resting:
            violations = QuietStory(world, rests: scenario == .resting, link: link, seed: random.next()).play()
        case .powerCuts, .managedPowerCuts:
            let story = PowerCutStory(world, isManaged: scenario == .managedPowerCuts, seed: random.next())
            violations = story.play()
            recovery = story.recovery
        case .quietLossy: keepSilentOnLossyUplink()
        case .massStart, .changes: overload()
        }
        let found = network.violations + violations
        return Result(violations: found.isEmpty ? [] : found + faults + sites, recovery: recovery)
    }

    private var sites: [String] {
        network.sites.filter { _ in scenario == .mixed }.map { site in
            let hosts = site.hosts.map { host in
                let machine = host as? Machine
                return
                    "\(machine?.name ?? "a stranger") \(host.address)\(machine?.relaysPackets == false ? " --no-relay" : "")"
                    + (machine?.isMetered == true ? " --metered" : "")
            }
            return "site \(site.index), \(site.router.kind): \(hosts.joined(separator: ", "))"
        }
    }

    // MARK: Building

    /// The first machine is behind a port forward, and has a public name.
    /// - Returns: the machines of each further site.
    @discardableResult private func build(_ sites: [(router: Router.Kind, machines: Int)]) -> [[Machine]] {
        let hub = world.addMachine(to: network.addSite(behind: .oneToOne), number: 200)
        hub.publicName = Self.hubName
        world.names[Self.hubName] = hub.site.router.address
        return sites.map { router, count in
            let (site, first) = (network.addSite(behind: router), Int.random(in: 10...12, using: &random))
            return (0..<count).map { _ in world.addMachine(to: site, number: first) }
        }
    }

    private func startAll() {
        if let link { network.sites.last?.link = link }
        for machine in world.machines.dropFirst() where isMetered { machine.isMetered = chance(1, in: 2) }
        for machine in world.machines { world.start(machine) }
        pass(seconds: 25)
        expectRecovery()
    }

    @discardableResult private func addStranger(to site: Site, at address: AnyIPAddress) -> Host {
        let stranger = Host(index: network.hosts.count, site: site, address: address)
        network.add(stranger)
        strangers.append(stranger)
        return stranger
    }

    private func carry(_ machine: Machine, to site: Site, address: AnyIPAddress) {
        network.setCarrier(of: machine, to: false)
        pass(seconds: 1)
        network.move(machine, to: site, address: address)
        network.setCarrier(of: machine, to: true)
    }

    // MARK: Checking

    private var pairs: [(Machine, Machine)] {
        world.machines.flatMap { one in world.machines.filter { $0 !== one }.map { (one, $0) } }
    }

    /// Advances the time. Each second, all containers connect to each other, and the hosts outside the cluster try to
    /// reach the containers in their LAN.
    private func pass(seconds: Int) {
        for _ in 0..<seconds {
            world.run(for: .seconds(1))
            for (one, other) in pairs where one.index < other.index { _ = network.connects(one, to: other) }
            for stranger in strangers {
                for case let machine as Machine in stranger.site.hosts { network.knock(at: machine, from: stranger) }
            }
        }
    }

    private func expect(_ what: String, within seconds: Int, _ isTrue: () -> Bool) {
        let start = world.now
        while !isTrue() {
            guard world.now - start < .seconds(seconds) else { return fail("not within \(seconds) s: \(what)") }
            pass(seconds: 1)
        }
        recovery = world.now - start
    }

    private func expect(_ what: String, for seconds: Int, _ isTrue: () -> Bool) {
        for _ in 0..<seconds {
            guard isTrue() else { return fail("not for \(seconds) s: \(what)") }
            pass(seconds: 1)
        }
    }

    private func fail(_ text: String) { violations.append("\(world.now - .zero): \(text)") }

    private func expectRecovery(within seconds: Int = 150) {
        func isFine(_ one: Machine, _ other: Machine) -> Bool {
            network.connects(one, to: other) || !canConnect(one, other) && report(of: one, on: other)?.fault == true
        }
        // A metered machine that was cut off calls only every two minutes.
        let grace = isMetered ? 150 : 0
        expect("all pairs connect, or are reported", within: seconds + grace) { pairs.allSatisfy(isFine) }
        for (one, other) in pairs.filter({ !isFine($0, $1) }).prefix(4) {
            let (here, there) = (report(of: one, on: other)?.details, report(of: other, on: one)?.details)
            fail("\(one.name) does not reach \(other.name). It says: \(here ?? "-"). The other: \(there ?? "-")")
        }
    }

    /// Other members may relay as well, so a pair may connect although this says no.
    private func canConnect(_ one: Machine, _ other: Machine) -> Bool {
        if one.site === other.site || world.machines.first?.relaysPackets == true { return true }
        let kinds = [one.site.router.kind, other.site.router.kind]
        let isPredictable = !kinds.contains(.symmetric) || kinds.contains(.oneToOne)
        return isPredictable && network.wireGuardLoss[[one.site.index, other.site.index]] == nil
    }

    private func report(of machine: Machine, on peer: Machine) -> PathInfo? {
        machine.process.flatMap {
            PathReporter($0.routing, $0.gossip, at: world.now, name: \.short).path(to: peer.nodeID)
        }
    }

    /// The interface on which both kernels send to each other. Nil if they differ.
    private func lane(_ one: Machine, _ other: Machine) -> Kernel.Interface? {
        let interfaces = [(one, other), (other, one)].map { sender, receiver in
            receiver.kernel.ownSubnet.flatMap { sender.kernel.route(to: .v4($0.base.advanced(by: 2))) }?.interfaceIndex
        }
        return interfaces[0] == interfaces[1] ? interfaces[0].flatMap(Kernel.Interface.init) : nil
    }

    private func connect(_ one: Machine, _ other: Machine, on interface: Kernel.Interface) -> Bool {
        lane(one, other) == interface && network.connects(one, to: other) && network.connects(other, to: one)
    }

    // MARK: One fault each

    private func filterPorts() {
        let lan = build([(.filtering, 2)])[0]
        lan[0].site.passesOnlyFeltPorts = true
        startAll()
        expect("the pair stays in VXLAN", for: 30) { connect(lan[0], lan[1], on: .vxlan) }
        lan[0].site.passesOnlyFeltPorts = false
        expect("it takes the plain route", within: 20) { connect(lan[0], lan[1], on: .underlay) }
        lan[0].site.passesOnlyFeltPorts = true
        expect("it returns to VXLAN", within: 20) { connect(lan[0], lan[1], on: .vxlan) }
    }

    private func useRepeater() {
        let lan = build([(.filtering, 3)])[0]
        lan[0].isBehindRepeater = true
        for machine in lan { machine.hasStrictReversePath = true }
        startAll()
        expect("only the repeater's pairs use VXLAN", for: 60) {
            connect(lan[0], lan[1], on: .vxlan) && connect(lan[1], lan[2], on: .underlay)
        }
    }

    private func carryMachine() {
        let lan = build([(.filtering, 2)])[0]
        startAll()
        let hotel = network.addSite(behind: .symmetric)
        hotel.router.hasUplink = false
        addStranger(to: hotel, at: lan[0].address)
        carry(lan[1], to: hotel, address: lan[1].address)
        pass(seconds: 60)
        hotel.router.hasUplink = true
        expectRecovery()
        carry(lan[1], to: lan[0].site, address: lan[1].address)
        expect("the pair takes the plain route again", within: 60) { connect(lan[0], lan[1], on: .underlay) }
    }

    private func repeatAddresses() {
        let sites = build([(.filtering, 2), (.filtering, 1)])
        let (lan, far) = (sites[0], sites[1][0])
        network.move(far, to: far.site, address: Site.address(50))
        addStranger(to: lan[0].site, at: far.address)
        startAll()
        world.powerOff(lan[1])
        pass(seconds: [1, 30].randomElement(using: &random) ?? 1)
        let taken = lan[1].address
        network.move(lan[1], to: lan[1].site, address: Site.address(60))
        addStranger(to: lan[0].site, at: taken)
        pass(seconds: 30)
        world.powerOn(lan[1])
        expectRecovery()
    }

    private func loseWireGuard(_ share: Double, within seconds: Int) {
        let sites = build([(.filtering, 1), (.filtering, 1), (.filtering, 7)])
        let (one, other) = (sites[0][0], sites[1][0])
        func isRelayed() -> Bool {
            report(of: one, on: other)?.kind == .relayed && report(of: other, on: one)?.kind == .relayed
                && (0..<4).allSatisfy { _ in connect(one, other, on: .wireGuard) }
        }
        startAll()
        pass(seconds: Int.random(in: 10...30, using: &random))
        network.wireGuardLoss[[one.site.index, other.site.index]] = share
        expect("a relay takes over", within: seconds, isRelayed)
        let time = recovery
        expect("the relay stays", for: 240, isRelayed)
        pass(seconds: 80)
        expect("it stays after the direct path's next chance", for: 60, isRelayed)
        network.wireGuardLoss = [:]
        world.run(for: .seconds(900))
        expect("the direct path returns", within: 60) { report(of: one, on: other)?.kind == .direct }
        recovery = time
    }

    /// Checks the cost of two silent hours on a lossy uplink. Behind symmetric routers, no member can relay between the
    /// site and the hub.
    private func keepSilentOnLossyUplink() {
        let site = build([(.symmetric, 1), (.symmetric, 1)])[1][0].site
        startAll()
        site.loss = 0.15
        world.run(for: .seconds(1_800))
        site.uplinkBytes = [:]
        world.run(for: .seconds(7_200))
        if site.uplinkBytes.values.reduce(0, +) * 12 > 25_000_000 {
            violations.append("two silent hours cost \(site.uplinkBytes)")
        }
    }

    /// The neighbour may have any lane, and the machine may have forgotten anything.
    private func bootBesideStoppedNeighbour() {
        let lan = build([(.filtering, 2)])[0]
        let lane = [Kernel.Interface.underlay, .vxlan, .wireGuard].randomElement(using: &random) ?? .underlay
        for machine in lan { machine.hasStrictReversePath = Int.random(in: 0..<4, using: &random) > 0 }
        lan[0].site.checksSources = lane == .vxlan
        startAll()
        if lane == .wireGuard {
            world.powerOff(lan[1])
            pass(seconds: 30)
        }
        if Bool.random(using: &random) { world.stop(lan[0]) } else { lan[0].kill() }
        lan[0].site.checksSources = false
        pass(seconds: 5)
        world.powerOff(lan[1])
        if Bool.random(using: &random) { lan[1].disk.edit { $0.paths = StoredPaths() } }
        world.powerOn(lan[1])
        expect("the pair connects on the neighbour's lane", within: 15) { connect(lan[0], lan[1], on: lane) }
        let time = recovery
        expect("it stays there", for: 60) { connect(lan[0], lan[1], on: lane) }
        world.start(lan[0])
        expect("it takes the plain route", within: 40) { connect(lan[0], lan[1], on: .underlay) }
        recovery = time
    }

    private func flushRoutes() {
        build([(.filtering, 2)])
        startAll()
        flush(world.machines[1])
        expectRecovery(within: 2)
    }

    private func flush(_ machine: Machine) {
        machine.kernel.flushRoutes()
        for other in world.machines where other !== machine { _ = network.connects(machine, to: other) }
        world.post(.routing(.kernel(.kernelChanged(mayBeInFront: false))), to: machine, after: .milliseconds(1))
    }

    private func renumberHub() {
        build([(.symmetric, 1), (.symmetric, 2)])
        startAll()
        let hub = world.machines[0].site
        hub.router.restart(at: network.newPublicAddress())
        pass(seconds: [1, 60, 600].randomElement(using: &random) ?? 1)
        world.names[Self.hubName] = hub.router.address
        expectRecovery(within: 60)
        // The hub may have seemed to be behind NAT meanwhile.
        let site = world.machines[1].site
        world.run(for: UplinkExperiment.settling)
        site.uplinkBytes = [:]
        world.run(for: .seconds(300))
        if site.uplinkBytes.values.reduce(0, +) * 288 > 9_000_000 { fail("a silent site uses \(site.uplinkBytes)") }
    }

    // MARK: Metered machines

    private func spareUplinks() {
        let sites = build([(.oneToOne, 1), (.filtering, 1), (.filtering, 2), (.filtering, 1), (.symmetric, 1)])
        sites[0][0].publicAddress = sites[0][0].site.router.address
        let metered = sites[2...].flatMap(\.self)
        for machine in metered { machine.isMetered = true }
        let (shop, other) = (sites[2][0], sites[3][0])
        startAll()
        world.run(for: .seconds(240))
        expectIdle(metered)
        expect("neighbours keep their plain route", within: 0) { connect(shop, sites[2][1], on: .underlay) }
        expectFirstPackets()
        expect("a path in use becomes direct", within: 5) { report(of: shop, on: other)?.kind == .direct }
        expect("it stays so", for: 400) { report(of: shop, on: other)?.kind == .direct }
        world.run(for: .seconds(240))
        guard let contact = world.machines.first(where: { $0.nodeID == shop.process?.gossip.contact }) else { return }
        world.powerOff(contact)
        world.run(for: .seconds(150))
        expectFirstPackets()
        if world.falseFailures > 0 { fail("live machines were declared down \(world.falseFailures) times") }
        world.run(for: .seconds(240))
        world.powerOff(other)
        // Its contact's verdict takes five minutes, and reaches metered machines within two more.
        world.run(for: .seconds(425))
        for machine in world.machines where machine.process?.gossip.isLive(other.nodeID) == true {
            fail("\(machine.name) has not noticed a power cut")
        }
    }

    /// The tests of a path must not keep it in use.
    private func callOnBrokenPaths() {
        let machines = build([(.filtering, 1), (.filtering, 1), (.symmetric, 1)]).flatMap(\.self)
        let (shop, metered) = (machines[0], [machines[0], machines[2]])
        for machine in metered { machine.isMetered = true }
        startAll()
        world.run(for: UplinkExperiment.settling)
        for peer in world.machines where peer !== shop {
            for fault in [\Machine.dropsProbes, \Machine.dropsWireGuard] {
                for broken in [[shop], [peer], [shop, peer]] {
                    for machine in broken { machine[keyPath: fault] = true }
                    _ = network.connects(shop, to: peer)
                    world.run(for: .seconds(600))
                    expectIdle(metered)
                    for machine in broken { machine[keyPath: fault] = false }
                    expect("the mended path is proven", within: 10) { report(of: shop, on: peer)?.isProven == true }
                    world.run(for: .seconds(240))
                }
            }
        }
    }

    private func failOver() {
        let machines = build([(.filtering, 1), (.filtering, 1)]).flatMap(\.self)
        let (office, shop) = (machines[0], machines[1])
        shop.isMetered = true
        shop.site.link = SlowLink(roundTrip: .milliseconds(60))
        startAll()
        world.run(for: .seconds(300))
        // Only this pair talks, so no other path shows the contact the new address.
        func call(for seconds: Int) -> Int { countLostCalls(from: office, to: shop, for: seconds) }
        _ = call(for: Int.random(in: 60...90, using: &random))
        shop.site.mtu = 1_300
        shop.site.router.restart(at: network.newPublicAddress())
        let lost = call(for: 60)
        recovery = .seconds(lost)
        if !(1...5).contains(lost) { fail("the path was dead for \(lost) s") }
        func expectMTU(_ range: ClosedRange<UInt32>) {
            for (sender, receiver) in [(office, shop), (shop, office)] {
                let address = receiver.kernel.ownSubnet?.base.advanced(by: 2)
                let mtu = address.flatMap { sender.kernel.route(to: .v4($0)) }?.mtu ?? .max
                if !range.contains(mtu) { fail("\(sender.name)'s route has the MTU \(mtu), not \(range)") }
            }
        }
        // WireGuard adds 60 bytes, and pads. A relay adds 52.
        expectMTU(1_150...1_240)
        network.wireGuardLoss[[office.site.index, shop.site.index]] = 1
        _ = call(for: 60)
        expectMTU(1_150...1_188)
    }

    /// Calls once a second.
    private func countLostCalls(from caller: Machine, to called: Machine, for seconds: Int) -> Int {
        (0..<seconds).count { _ in
            world.run(for: .seconds(1))
            return !network.connects(caller, to: called)
        }
    }

    private func callSlowSite() {
        let machines = build([(.filtering, 1), (.filtering, 1)]).flatMap(\.self)
        let (office, shop) = (machines[0], machines[1])
        shop.isMetered = true
        shop.site.link = SlowLink(roundTrip: .milliseconds(700))
        startAll()
        world.run(for: UplinkExperiment.settling)
        shop.site.uplinkBytes = [:]
        for _ in 0..<40 {
            if !network.connects(office, to: shop) { fail("a call is lost") }
            world.run(for: .seconds(60))
        }
        let bytesPerDay = shop.site.uplinkBytes.values.reduce(0, +) * 36
        if bytesPerDay > 3_000_000 { fail("\(shop.name) uses \(bytesPerDay) bytes a day: \(shop.site.uplinkBytes)") }
        _ = countLostCalls(from: office, to: shop, for: 60)
        shop.site.router.restart(at: network.newPublicAddress())
        let lost = countLostCalls(from: office, to: shop, for: 30)
        recovery = .seconds(lost)
        if !(1...4).contains(lost) { fail("the path was dead for \(lost) s") }
    }

    private func expectIdle(_ metered: [Machine]) {
        for (one, other) in pairs where one.site !== other.site && (one.isMetered || other.isMetered) {
            let path = report(of: one, on: other)
            if path?.kind != .idle { fail("\(one.name)'s path to \(other.name) is \(path?.details ?? "missing")") }
        }
        for machine in metered { machine.site.uplinkBytes = [:] }
        world.run(for: .seconds(1_200))
        for machine in metered {
            let bytesPerDay = machine.site.uplinkBytes.values.reduce(0, +) * 72 / machine.site.hosts.count
            if bytesPerDay > 1_000_000 { fail("\(machine.name) uses \(bytesPerDay) bytes a day") }
        }
    }

    /// Expects the first packet between any two running machines to arrive. No time passes, so no search can help.
    private func expectFirstPackets() {
        for (one, other) in pairs where one.process != nil && other.process != nil && !network.connects(one, to: other)
        {
            fail("the first packet from \(one.name) to \(other.name) is lost")
        }
    }

    // MARK: Slow links

    private func changeRoundTrip() {
        let machines = build([(.filtering, 1), (.filtering, 1)]).flatMap(\.self)
        let (healthy, slow) = (machines[0], machines[1])
        let usual = SlowLink(roundTrip: .milliseconds(60))
        var congested = usual
        congested.backlog = .milliseconds(2_800)
        // The calls keep the path from becoming quiet.
        func cost() -> [Int] {
            for machine in machines { machine.site.uplinkBytes = [:] }
            for _ in 0..<34 {
                _ = network.connects(healthy, to: slow)
                world.run(for: .seconds(5))
            }
            return machines.map { $0.site.uplinkBytes.values.reduce(0, +) }
        }
        slow.site.link = usual
        startAll()
        pass(seconds: 60)
        let usualCost = cost()
        let slower = [700, 2_000, 2_700].map { SlowLink(roundTrip: .milliseconds($0)) }
        for link in slower + [usual, congested] {
            slow.site.link = link
            expect("the path stays direct", for: 60) {
                let status = healthy.process?.gossip.path(to: slow.nodeID, at: world.now)
                return status?.path.relay == nil && status?.detour == nil && network.connects(healthy, to: slow)
            }
            let (suspicions, name) = (world.suspicions, "at \(link.delay * 2 + link.backlog)")
            for (machine, (bytes, usualBytes)) in zip(machines, zip(cost(), usualCost))
            where 10 * bytes > 12 * usualBytes {
                fail("\(name), \(machine.name) uses \(bytes) bytes in place of \(usualBytes)")
            }
            if world.suspicions > suspicions { fail("\(name), there are \(world.suspicions - suspicions) suspicions") }
        }
        if world.falseFailures > 0 { fail("live machines were declared down \(world.falseFailures) times") }
        world.powerOff(slow)
        expect("a power cut is noticed", within: 40) { healthy.process?.gossip.isLive(slow.nodeID) == false }
    }

    // MARK: Random faults

    private func mixFaults() {
        var sizes: [Int] = []
        while sizes.reduce(0, +) < 9 {
            sizes.append(min(Int.random(in: 1...4, using: &random), 9 - sizes.reduce(0, +)))
        }
        build(sizes.map { ([.open, .filtering, .filtering, .symmetric].randomElement(using: &random) ?? .open, $0) })
        for site in network.sites.dropFirst() {
            site.passesOnlyFeltPorts = chance(1, in: 5)
            site.checksSources = chance(1, in: 5)
            if chance(1, in: 2) { addStranger(to: site, at: site.freeAddress(from: 10)) }
        }
        for machine in world.machines {
            machine.hasStrictReversePath = chance(1, in: 2)
            machine.isBehindRepeater = chance(1, in: 8)
            machine.relaysPackets = !chance(1, in: 6)
        }
        startAll()
        for _ in 0..<Int.random(in: 1...4, using: &random) {
            causeFault()
            pass(seconds: [1, 3, 10, 40].randomElement(using: &random) ?? 1)
            if chance(1, in: 2) { world.run(for: .seconds(Int.random(in: 100...400, using: &random))) }
        }
        network.loss = 0
        for site in network.sites { site.router.hasUplink = true }
        for machine in world.machines { world.powerOn(machine) }
        expectRecovery()
    }

    private func chance(_ count: Int, in total: Int) -> Bool { Int.random(in: 0..<total, using: &random) < count }

    private func causeFault() {
        guard let machine = world.machines.dropFirst().randomElement(using: &random),
            let other = network.sites.dropFirst().randomElement(using: &random)
        else { return }
        let (site, hub) = (machine.site, world.machines[0])
        let fault = Fault.allCases.randomElement(using: &random) ?? .stop
        faults.append(
            "\(world.now - .zero): \(fault), of \(machine.name) on site \(site.index), with site \(other.index)")
        switch fault {
        case .unplug: network.setCarrier(of: machine, to: false)
        case .carry: carry(machine, to: other, address: other.freeAddress(from: 10))
        case .stop: world.stop(machine)
        case .powerOff: world.powerOff(machine)
        case .replace:
            let taken = machine.address
            world.powerOff(machine)
            network.move(machine, to: site, address: site.freeAddress(from: 10))
            addStranger(to: site, at: taken)
        case .flush: flush(machine)
        case .cutUplink: site.router.hasUplink = false
        case .renumberSite: site.router.restart(at: network.newPublicAddress())
        case .renumberHub:
            hub.site.router.restart(at: network.newPublicAddress())
            world.names[Self.hubName] = hub.site.router.address
        case .dropWireGuard: network.wireGuardLoss[[site.index, other.index]] = 1
        case .lose: network.loss = 0.2
        case .toggleFilter: site.passesOnlyFeltPorts.toggle()
        case .powerOffHub: world.powerOff(hub)
        }
    }

    // MARK: Load

    /// 64 machines that are as slow as if they shared two cores.
    private func overload() {
        let site = network.addSite(behind: .filtering)
        world.slowness = 32
        for _ in 0..<64 { world.start(world.addMachine(to: site, number: 10)) }
        awaitReadiness()
        if scenario == .changes {
            world.run(for: .seconds(60))
            for machine in world.machines.suffix(10) {
                network.move(machine, to: site, address: site.freeAddress(from: 100))
                world.post(.routing(.kernel(.networkChanged)), to: machine)
                world.run(for: .milliseconds(350))
            }
        }
        world.run(for: .seconds(10))
        let after = load(over: .seconds(5))
        world.run(for: .seconds(45))
        let idle = load(over: .seconds(30))
        if after.packets > 1.5 * idle.packets || after.work > 1.5 * idle.work {
            fail("ten seconds later, the load is \(after); when idle, it is \(idle)")
        }
        if world.falseFailures > 0 { fail("live machines were declared down \(world.falseFailures) times") }
        if !pairs.allSatisfy({ network.connects($0, to: $1) }) { fail("not all pairs connect") }
    }

    private func awaitReadiness() {
        func isReady(_ machine: Machine) -> Bool {
            machine.process.map { $0.routing.isReady($0.gossip) } == true
                && machine.kernel.plan?.peers.count == world.machines.count - 1
        }
        while !world.machines.allSatisfy(isReady) {
            guard world.now < .zero + .seconds(30) else { return fail("the start takes more than 30 s") }
            world.run(for: .milliseconds(100))
        }
        recovery = world.now - .zero
    }

    /// The packets, and the seconds of processor time, of the whole cluster in a second.
    private func load(over span: Duration) -> (packets: Double, work: Double) {
        let (packets, work) = (network.packets, world.work)
        world.run(for: span)
        return (Double(network.packets - packets) / span.inSeconds, (world.work - work) / span)
    }
}
