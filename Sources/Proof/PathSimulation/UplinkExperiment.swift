internal import Addressing
internal import ControlAPI
internal import LeaseLedger
internal import Node
internal import Problems
internal import Routing
package import Simulation

/// Counts a site's bytes at its router, as Benchmarks/uplink.py does with real daemons.
///
/// The first machines have public addresses. Each other one has a router of its own, and the last is measured.
package final class UplinkExperiment {
    /// The activity while bytes are counted. The office is the last machine but one.
    package enum Case: String, CaseIterable, Sendable {
        case idle
        /// The other machines ask for the site's report every four seconds, as felt-web's page does.
        case pages
        /// The site asks all others as often.
        case ownPage = "own-page"
        /// The other machines run doctor every five minutes. Only feltd's part of it is simulated.
        case doctors
        /// The public machines are off, and the office calls the site every minute.
        case publicOff = "public-off"
    }

    package struct Configuration: Sendable {
        package var machines = 10
        package var publicMachines = 1
        /// How many of the last machines have --metered.
        package var metered = 0
        /// How often in a day each machine boots.
        package var reboots = 0.0
        /// The measured site's uplink. Nil if it takes no time.
        package var link: SlowLink?
        package var activity = Case.idle
        package var span = Duration.seconds(2_400)
        package var seed: UInt64 = 1

        package init() {}
    }

    package struct Result: Sendable {
        /// The daily traffic by the kind of packet, in both directions and with IP headers.
        package var bytesPerDay: [String: Double]
        package var violations: [String]
    }

    private let configuration: Configuration
    private let world: World

    /// The time that a new cluster needs to settle. Each machine publishes its record once more when it has held its
    /// subnet for 1,024 seconds.
    static let settling = Duration.seconds(1_100)
    private static let idleTime = Duration.seconds(240)
    private static let bootTime = Duration.seconds(45)

    package init(_ configuration: Configuration) throws {
        self.configuration = configuration
        world = try World(isAutomatic: true, mutant: nil, seed: configuration.seed)
        for index in 0..<configuration.machines {
            let isPublic = index < configuration.publicMachines
            let machine = world.addMachine(
                to: world.network.addSite(behind: isPublic ? .oneToOne : .filtering), number: 10)
            if isPublic { machine.publicAddress = machine.site.router.address }
            machine.isMetered = !isPublic && index >= configuration.machines - configuration.metered
        }
        world.network.sites.last?.link = configuration.link
    }

    package func run() -> Result {
        for machine in world.machines {
            world.start(machine)
            world.run(for: .seconds(1))
        }
        world.run(for: Self.settling)
        guard let measured = world.machines.last else { return Result(bytesPerDay: [:], violations: []) }
        if configuration.activity == .publicOff { cutPublicMachines(off: measured) }
        measured.site.uplinkBytes = [:]
        let start = world.now
        rebootOthers()
        while world.now < start + configuration.span { act(on: measured) }
        let days = (world.now - start).inSeconds / 86_400
        var bytesPerDay = measured.site.uplinkBytes.mapValues { Double($0) / days }
        if configuration.reboots > 0 {
            // These cost the site far more than the others, so a sample of a part of the day would give them a wrong weight.
            for machine in world.machines.prefix(configuration.publicMachines) + [measured] {
                measured.site.uplinkBytes = [:]
                reboot(machine, within: Self.bootTime + Self.idleTime)
                bytesPerDay.merge(measured.site.uplinkBytes.mapValues { Double($0) * configuration.reboots }) {
                    $0 + $1
                }
            }
        }
        if configuration.activity == .pages { checkNewProblem(of: measured) }
        let callers = configuration.activity == .publicOff ? [office] : world.machines.dropLast()
        let cutOff = callers.filter { !world.network.connects($0, to: measured) }
        return Result(
            bytesPerDay: bytesPerDay, violations: world.network.violations + cutOff.map { "\($0.name) cannot call it" })
    }

    private var office: Machine { world.machines[world.machines.count - 2] }

    /// Runs one round of the activity.
    private func act(on site: Machine) {
        let others = world.machines.dropLast()
        switch configuration.activity {
        case .idle: world.run(for: .seconds(4))
        case .pages: _ = reports(others.map { ($0, site) })
        case .ownPage:
            // feltd has no more requests pending.
            _ = reports(others.prefix(32).map { (site, $0) })
        case .doctors:
            for machine in others { world.post(.routing(.testPaths), to: machine) }
            world.run(for: .seconds(300))
        case .publicOff:
            if !world.network.connects(office, to: site) { world.network.violate("the path in use has failed") }
            world.run(for: .seconds(60))
        }
    }

    /// Takes four seconds. Every asker must get a report.
    private func reports(_ pairs: [(asker: Machine, subject: Machine)]) -> [MachineReport] {
        var reports: [Int: MachineReport] = [:]
        for (index, pair) in pairs.enumerated() {
            let request = FleetRequest(node: pair.subject.name)
            world.run({ try StatusOperations(view: $0).fleet(request) }, on: pair.asker) {
                reports[index] = try? $0.get().first(where: \.answered)
            }
        }
        world.run(for: .seconds(4))
        return pairs.enumerated().compactMap { index, pair in
            if let report = reports[index] { return report }
            world.network.violate("\(pair.asker.name) has got no report of \(pair.subject.name)")
            return nil
        }
    }

    private func checkNewProblem(of site: Machine) {
        var problems: [Problem]? { reports([(world.machines[0], site)]).first?.ownProblems }
        if problems != [] { world.network.violate("a healthy site reports a problem") }
        site.hasProblem = true
        world.run(for: .seconds(12))
        if problems?.isEmpty != false { world.network.violate("a new problem is late") }
    }

    /// Afterwards the path rests for longer than it would otherwise stay open.
    private func cutPublicMachines(off site: Machine) {
        _ = world.network.connects(office, to: site)
        world.run(for: .seconds(10))
        for machine in world.machines.prefix(configuration.publicMachines) {
            machine.kill()
            machine.site.router.hasUplink = false
        }
        for _ in 0..<5 { act(on: site) }
        world.run(for: .seconds(900))
    }

    /// The other machines behind NAT take turns.
    private func rebootOthers() {
        let others = Array(world.machines.dropFirst(configuration.publicMachines).dropLast())
        let count = Int(
            (configuration.reboots * Double(others.count) * configuration.span.inSeconds / 86_400).rounded())
        for turn in 0..<count { reboot(others[turn % others.count], within: configuration.span / count) }
    }

    private func reboot(_ machine: Machine, within span: Duration) {
        let downtime = min(Self.bootTime, span / 2)
        world.stop(machine)
        machine.kernel = Kernel()
        world.run(for: downtime)
        world.start(machine)
        world.run(for: span - downtime)
    }
}
