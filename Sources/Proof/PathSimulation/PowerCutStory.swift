internal import Access
internal import Addressing
internal import ControlAPI
internal import Gossip
internal import Keys
internal import LeaseLedger
internal import LeaseStore
internal import Node
internal import Simulation

/// Crosses power cuts and slow or full disks with an operator's commands, key rotations, new addresses and names. It
/// checks three properties:
///
/// 1. When a command is answered, its result would survive a power cut.
/// 2. When the faults stop, no machine is locked out: all containers connect, and all machines use one key.
/// 3. No name leads to an unrelated container, except for a moment after that container has got its address.
final class PowerCutStory {
    private enum Action: CaseIterable { case reserve, unpin, revoke, rotateKey, editRoster, move, swapContainers, stop }

    /// How long the cluster took to recover from the last fault.
    private(set) var recovery = Duration.zero

    private let world: World
    private let isManaged: Bool
    private var random: SplitMix64
    private var violations: [String] = []
    /// What has happened so far, for the report of a violation.
    private var history: [String] = []
    /// Since when each of a machine's answers has led to the wrong container.
    private var misleading: [String: Instant] = [:]
    /// The number of commands that have succeeded.
    private var successes = 0

    private var network: PacketNetwork { world.network }
    private var running: [Machine] { world.machines.filter { $0.process != nil } }

    private static let steps = 40
    private static let services = ["db", "web", "cache"]
    /// A new list needs this long if it has to wait for a path.
    private static let maxMisleadingTime = Duration.seconds(10)

    /// The first machine has a public address, and is a managed cluster's admin.
    init(_ world: World, isManaged: Bool, seed: UInt64) {
        self.world = world
        self.isManaged = isManaged
        random = SplitMix64(seed: seed)
        let hub = world.addMachine(to: world.network.addSite(behind: .oneToOne), number: 200)
        hub.publicAddress = hub.site.router.address
        for (router, count) in [(Router.Kind.filtering, 2), (.filtering, 1), (.symmetric, 1)] {
            let site = world.network.addSite(behind: router)
            for _ in 0..<count { world.addMachine(to: site, number: 10) }
        }
    }

    /// - Returns: the violations, followed by the story.
    func play() -> [String] {
        world.onLease = { [unowned self] in startContainers(on: $0) }
        for machine in world.machines { world.start(machine) }
        pass(seconds: 25)
        if isManaged { enableAccess() }
        for _ in 0..<Self.steps where violations.isEmpty {
            changeDisks()
            act(pick(Action.allCases))
            if chance(1, in: 3) { cutPower(of: pick(world.machines)) }
            pass(seconds: pick([0, 1, 3, 20]))
            for machine in world.machines where machine.process == nil && chance(2, in: 3) { boot(machine) }
        }
        for machine in world.machines {
            machine.disk.isFull = false
            machine.disk.delay = Disk.usualDelay
            boot(machine)
        }
        expectRecovery()
        if successes == 0 { fail("no command has succeeded") }
        return violations.isEmpty && network.violations.isEmpty ? [] : violations + history
    }

    private func pick<Value>(_ values: [Value]) -> Value { values[Int.random(in: values.indices, using: &random)] }

    private func chance(_ count: Int, in total: Int) -> Bool { Int.random(in: 0..<total, using: &random) < count }

    private func note(_ text: String) { history.append("\(world.now - .zero): \(text)") }

    private func fail(_ text: String) { violations.append("\(world.now - .zero): \(text)") }

    // MARK: Faults

    private func changeDisks() {
        for machine in world.machines where machine.disk.isFull || machine.disk.delay != Disk.usualDelay {
            guard chance(1, in: 2) else { continue }
            note("the disk of \(machine.name) is fine")
            machine.disk.isFull = false
            machine.disk.delay = Disk.usualDelay
        }
        let machine = pick(world.machines)
        if chance(1, in: 6) {
            note("the disk of \(machine.name) is full")
            machine.disk.isFull = true
        } else if chance(1, in: 3) {
            machine.disk.delay = .milliseconds(pick([50, 400, 3_000]))
            note("a write takes \(machine.disk.delay) on \(machine.name)")
        }
    }

    private func cutPower(of machine: Machine) {
        note("\(machine.name) loses power")
        world.powerOff(machine)
        network.renewWireGuardKey(of: machine)
    }

    private func boot(_ machine: Machine) {
        if machine.process == nil { note("\(machine.name) starts") }
        world.powerOn(machine)
    }

    /// Each start gives the containers their addresses in another order.
    private func startContainers(on machine: Machine) {
        guard let subnet = machine.lease else { return }
        let names = Self.services.shuffled(using: &random).map { "\($0)-\(machine.name)" }
        let addresses = names.indices.map { AnyIPAddress.v4(subnet.base.advanced(by: UInt32($0) + 2)) }
        machine.containers = Dictionary(uniqueKeysWithValues: zip(addresses, names))
        world.containersChanged(on: machine)
    }

    // MARK: The operator

    private func act(_ action: Action) {
        guard !running.isEmpty else { return }
        let (machine, target) = (pick(running), pick(world.machines))
        let commander = isManaged ? world.machines[0] : machine
        switch action {
        case .reserve:
            let bits = 0x0AF4_0000 + UInt32.random(in: 1...250, using: &random) << 8
            reserve(IPv4Block(base: IPv4Address(bits: bits), prefixLength: 24), for: target, on: commander)
        case .unpin: reserve(nil, for: target, on: commander)
        case .revoke: revoke(target, on: commander)
        case .rotateKey,
            .editRoster where !isManaged:
            rotateKey(on: commander)
        case .editRoster: setGroups(of: target, on: commander)
        case .move:
            guard machine !== world.machines[0] else { return }
            let site = pick(Array(network.sites.dropFirst()))
            let address = site.freeAddress(from: Int.random(in: 10...40, using: &random))
            note("\(machine.name) moves to \(address) on site \(site.index)")
            network.setCarrier(of: machine, to: false)
            pass(seconds: 1)
            network.move(machine, to: site, address: address)
            network.setCarrier(of: machine, to: true)
        case .swapContainers:
            note("the containers of \(machine.name) restart")
            startContainers(on: machine)
        case .stop:
            note("feltd stops on \(machine.name)")
            world.stop(machine)
        }
    }

    /// Runs a command. Sometimes a machine loses power while it runs, or at the moment of its answer.
    /// - Parameter isDurable: whether the answer holds for what a power cut would leave on the disk of `keeper`.
    /// - Returns: nil unless the command has succeeded.
    @discardableResult private func run<Reply>(
        _ words: String, on machine: Machine, keeper: Machine, isInterrupted: Bool? = nil,
        _ command: @escaping Decision<Reply>.Step, isDurable: @escaping (Reply, Disk.Contents) -> Bool
    ) -> Reply? {
        guard let process = machine.process else { return nil }
        note("on \(machine.name): \(words)")
        var result: Result<Reply, any Error>?
        world.run(command, on: machine) { [unowned self] answer in
            result = answer
            switch answer {
            case .success(let reply):
                successes += 1
                if !isDurable(reply, keeper.disk.durableContents(at: world.now)) {
                    fail("`\(words)` is answered, but a power cut of \(keeper.name) would undo it")
                }
            case .failure(let error): note("refused: \(error)")
            }
        }
        let isInterrupted = isInterrupted ?? chance(1, in: 4)
        let end = world.now + (isInterrupted ? .milliseconds(pick([1, 3, 10, 100, 1_000])) : .seconds(60))
        while result == nil, world.now < end, machine.process === process { world.run(for: .milliseconds(1)) }
        if isInterrupted {
            cutPower(of: pick([machine, keeper]))
        } else if result == nil, machine.process === process {
            fail("`\(words)` gets no answer")
        }
        return try? result?.get()
    }

    /// - Parameter subnet: nil unpins the machine.
    private func reserve(_ subnet: IPv4Block?, for target: Machine, on machine: Machine) {
        let request = LeaseRequest(node: target.name, subnet: subnet?.description ?? "any", force: true)
        run(
            "reserve \(target.name) \(request.subnet ?? "")", on: machine, keeper: target,
            { try LeaseOperations(view: $0).reserve(request) },
            isDurable: { _, disk in disk.state.own?.record?.record.pin == subnet })
    }

    private func revoke(_ target: Machine, on machine: Machine) {
        let request = LeaseRequest(node: target.name, force: true)
        run(
            "revoke \(target.name)", on: machine, keeper: machine, { try LeaseOperations(view: $0).revoke(request) },
            isDurable: { [world] change, disk in
                // A revocation is dropped once the machine has given the claim up.
                let claim = target.disk.durableContents(at: world.now).state.own?.claim
                return claim?.epoch != change.formerEpoch
                    || disk.state.revocations.contains {
                        $0.revocation.nodeID == target.nodeID && $0.revocation.claimEpoch == claim?.epoch
                    }
            })
    }

    /// A key is removed only when every machine encrypts with the new one, as the manual says.
    private func rotateKey(on machine: Machine) {
        func ring(on disk: Disk.Contents) -> KeyRingState? {
            KeyRingState(keys: disk.keyRing?.access?.keys) ?? disk.keyRing?.state
        }
        let key = ClusterKey.drawn(from: &random)
        let added = run(
            "key add \(key.id)", on: machine, keeper: machine,
            { try KeyOperations(view: $0).add(KeyAddition(), generated: key) },
            isDurable: { _, disk in ring(on: disk)?.ids.contains(key.id) == true })
        guard added != nil else { return }
        let used = run(
            "key use \(key.id)", on: machine, keeper: machine,
            { try KeyOperations(view: $0).use(KeyChoice(id: "\(key.id)")) },
            isDurable: { _, disk in ring(on: disk)?.sealingID == key.id })
        guard let used, used.nodes.count == world.machines.count,
            used.nodes.allSatisfy({ $0.keys.first == used.sealing })
        else { return }
        for old in used.keys.map(\.id) where old != used.sealing {
            run(
                "key remove \(old)", on: machine, keeper: machine,
                { try KeyOperations(view: $0).remove(KeyChoice(id: old)) },
                isDurable: { _, disk in ring(on: disk)?.ids.contains { "\($0)" == old } == false })
        }
    }

    private func enableAccess() {
        let admin = world.machines[0]
        guard let code = try? RecoveryCode(foundIn: String(repeating: "0", count: 32)) else {
            return fail("the recovery code is wrong")
        }
        let result = run(
            "access enable", on: admin, keeper: admin, isInterrupted: false,
            { try AccessOperations(view: $0).enable(RecoveryRequest(recoveryCode: nil, dryRun: nil), generated: code) },
            isDurable: Self.hasRoster)
        if result == nil { fail("access is not enabled") }
    }

    private func setGroups(of target: Machine, on machine: Machine) {
        var request = MachineRequest(node: target.name, dryRun: nil)
        request.groups = [pick(["north", "south", "west"])]
        run(
            "node groups \(target.name)", on: machine, keeper: machine,
            { [request] in try AccessOperations(view: $0).setGroups(request) }, isDurable: Self.hasRoster)
    }

    private static func hasRoster(of result: AccessResult, on disk: Disk.Contents) -> Bool {
        disk.keyRing?.access?.unverifiedRoster?.version ?? 0 >= result.version
    }

    // MARK: Checking

    private func pass(seconds: Int) {
        for _ in 0..<seconds {
            world.run(for: .seconds(1))
            checkNames()
        }
    }

    /// Sends a packet to each address that a machine would answer with, and looks which container gets it. A
    /// machine whose feltd is stopped, or still waits for its disk, cannot publish its containers' new addresses.
    private func checkNames() {
        var current: [String: Instant] = [:]
        for client in running {
            for (name, address) in client.process?.names?.answers ?? [] {
                guard let receiver = network.receiver(of: address, from: client),
                    receiver.process?.gossip.ledger != nil,
                    let container = receiver.containers[address], container != name.prefix(while: { $0 != "." })
                else { continue }
                let answer = "on \(client.name), \(name) leads to \(container)"
                current[answer] = misleading[answer] ?? world.now
            }
        }
        misleading = current
        let lasting = current.filter { world.now - $0.value > Self.maxMisleadingTime }.keys.sorted()
        if let answer = lasting.first, violations.isEmpty { fail("for more than \(Self.maxMisleadingTime): \(answer)") }
    }

    private func expectRecovery() {
        let start = world.now
        while let problem = remainingProblem {
            guard world.now - start < .seconds(180) else {
                return fail("after three minutes without a fault, \(problem)")
            }
            pass(seconds: 1)
        }
        recovery = world.now - start
    }

    /// Why the cluster is not whole. Nil if it is.
    private var remainingProblem: String? {
        for one in world.machines {
            let answers = one.process?.names?.answers ?? []
            for other in world.machines where other !== one {
                if one.process?.keys.first != other.process?.keys.first {
                    return "\(one.name) and \(other.name) encrypt with different keys"
                }
                if one.process?.gossip.isLive(other.nodeID) != true { return "\(one.name) misses \(other.name)" }
                if !network.connects(one, to: other) { return "\(one.name) does not reach \(other.name)" }
                for (address, name) in other.containers where !answers.contains(where: { $0 == (name, address) }) {
                    return "\(name) has no answer on \(one.name)"
                }
            }
        }
        return nil
    }
}
