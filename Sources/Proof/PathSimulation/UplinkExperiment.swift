internal import Addressing
internal import Gossip
internal import LeaseLedger
internal import Routing
package import Simulation

/// Counts an idle site's bytes at its router, as Benchmarks/uplink.py does with real daemons.
///
/// The first machines have public addresses. Each other one has a router of its own, and the last is measured.
package final class UplinkExperiment {
    package struct Configuration: Sendable {
        package var machines = 10
        package var publicMachines = 1
        /// How many of the last machines have --metered.
        package var metered = 0
        /// How often in a day each machine boots.
        package var reboots = 0.0
        /// The measured site's uplink. Nil if it takes no time.
        package var link: SlowLink?
        package var span = Duration.seconds(2_400)
        package var seed: UInt64 = 1

        package init() {}
    }

    package struct Result: Sendable {
        /// In both directions and with IP headers, by the kind of packet.
        package var bytesPerDay: [String: Double]
        package var violations: [String]
    }

    private let configuration: Configuration
    private let world: World

    /// Each machine publishes its record once more when it has held its subnet for 1,024 seconds.
    static let settling = Duration.seconds(1_100)
    private static let idleTime = Duration.seconds(240)
    private static let bootTime = Duration.seconds(45)

    package init(_ configuration: Configuration) throws {
        self.configuration = configuration
        var settings = NetworkSettings(pool: try SubnetPool(network: try IPv4Block(parsing: "10.244.0.0/16")))
        settings.isAutomatic = true
        world = World(settings: settings, mutant: nil, seed: configuration.seed)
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
        measured.site.uplinkBytes = [:]
        let start = world.now
        rebootOthers()
        world.run(for: max(.zero, start + configuration.span - world.now))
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
        let cutOff = world.machines.dropLast().filter { !world.network.connects($0, to: measured) }
        return Result(
            bytesPerDay: bytesPerDay, violations: world.network.violations + cutOff.map { "\($0.name) cannot call it" })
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
