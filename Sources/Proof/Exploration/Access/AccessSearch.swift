internal import Access
internal import Addressing
internal import Gossip
internal import LeaseLedger
internal import Simulation

/// Searches every order of an operator's commands, meetings of two machines and a `Thief`'s moves, breadth first.
///
/// Machines that do not meet are off or cut off. A meeting is a whole exchange at the door, because a part of one changes
/// nothing on a disk. Loss, delay and gossip's search for peers are the simulator's part.
struct AccessSearch {
    enum Fault: String {
        case givesKey = "A1: a machine that has heard of the removal uses a key that the thief knows"
        case givesRoute = "A1: a machine that has heard of the removal takes a record of the thief"
        case othersRemove = "A2: a machine other than the admin removes a machine or revokes a claim"
        case staysBehind = "A3: a member meets a member with a later roster, and does not catch up"
        case diverges = "A4: the members meet again and again, and keep different rosters"
        case locksOut = "A5: an honest machine reaches a member, and the admin cannot let it in"
        case losesPlace = "A6: the rule of a replaced machine does not belong to exactly one listed machine"
        case fillsPlaceWrongly = "A7: an invitation that replaces a machine lets a second machine in, or the thief"
    }

    private struct World: Hashable {
        /// Indexes of `machines`.
        var disks: [Int]
        /// The rosters whose keys the thief knows, as indexes of `editions`.
        var loot: Set<Int> = []
        var done: Set<AccessScenario.Command> = []
    }

    private enum Move: Hashable {
        case command(AccessScenario.Command)
        case review, thiefGossips
        case thiefForges(kind: Int, victim: Int)
        case thiefReplays(edition: Int)
    }

    /// The properties of a machine that depend only on its disk.
    private struct Facts {
        let disk: AccessMachine
        let edition: Int?
        /// Whether any of the thief's knocks gets the keys from this machine.
        let opensToThief: Bool
        let faults: [Fault]
    }

    private static let stolen = 4
    private static let seeds = (
        thief: ModelCryptography.seed(101), newcomer: ModelCryptography.seed(102), heir: ModelCryptography.seed(103)
    )
    /// The indexes of the machines that can hold the invitation into the thief's place.
    private static let heirs = [5, 6]

    private let scenario: AccessScenario
    private let mutant: AccessMutant?
    private let thief = Thief(AccessMachine.identity(stolen), invitationSeed: seeds.thief)
    private let pool: SubnetPool
    private var machines: [Facts] = []
    private var machineIndexes: [AccessMachine: Int] = [:]
    private var editions: [Edition] = []
    private var moves: [Int: [Move: Int]] = [:]
    private var meetings: [[Int]: [Int]] = [:]
    private var admissions: [[Int]: Bool] = [:]
    private var knocks: [[Int]: Int] = [:]
    private var first: [Int] = []

    private(set) var states = 0
    /// The shortest trace to each violated property.
    private(set) var faults: [Fault: [String]] = [:]

    /// - Parameter wanted: the search ends when it has found this fault. Nil: at any fault.
    init(_ scenario: AccessScenario, mutant: AccessMutant? = nil, until wanted: Fault? = nil) throws {
        self.scenario = scenario
        self.mutant = mutant
        pool = try SubnetPool(network: IPv4Block(parsing: "10.0.0.0/16"), subnetLength: 24)
        for disk in found() { first.append(intern(disk)) }
        var queue = [(world: looted(World(disks: first)), parent: 0, step: "")]
        var seen: Set = [queue[0].world]
        while states < queue.count, wanted.map({ faults[$0] == nil }) ?? faults.isEmpty {
            let world = queue[states].world
            for fault in check(world) where faults[fault] == nil {
                faults[fault] = sequence(first: states) { queue[$0].parent }.prefix { $0 > 0 }.map { queue[$0].step }
                    .reversed()
            }
            for (next, step) in successors(of: world) where seen.insert(next).inserted {
                queue.append((next, states, step()))
            }
            states += 1
        }
    }

    private func start(_ disk: AccessMachine) -> RunningMachine {
        RunningMachine(disk, pool: pool, stolen: thief.nodeIDs[0], mutant: mutant)
    }

    /// The disks after `access enable` and the invitations.
    private func found() -> [AccessMachine] {
        let members = [0, 1, 2] + (scenario.loot == .invitedMachine ? [] : [Self.stolen])
        let records = Set(members.map { AccessMachine.record($0) })
        var admin = start(AccessMachine(index: scenario.loot == .admin ? Self.stolen : 0, records: records))
        admin.change(.enable(recoverySeed: SimulatedCluster.recoverySeed))
        admin.change(.invite(Roster.Invitation(key: Self.seeds.newcomer)))
        if scenario.loot == .invitedMachine { admin.change(.invite(Roster.Invitation(key: Self.seeds.thief, uses: 2))) }
        if scenario.hasImageLine {
            // It has uses left, so only its state keeps the thief's identities out.
            var line = Roster.Invitation(key: Self.seeds.thief, uses: 2)
            line.state = .needsApproval
            admin.change(.invite(line))
        }
        if scenario.heirs > 0 { admin.change(.allow(Self.rule(for: thief.nodeIDs[0]))) }
        if scenario.beginsVacant { admin.change(Self.replacement(of: thief.nodeIDs[0])) }
        var disks = (0...2).map { index in
            var member = start(AccessMachine(index: index, records: records))
            if index != admin.index { admin.call(&member) }
            return index == admin.index ? admin.disk : member.disk
        }
        func add(_ index: Int, holding seed: [UInt8]) {
            guard let anchor = admin.tracker.anchor else { return }
            let identity = AccessMachine.identity(index)
            let voucher = ModelCryptography(identity).voucher(for: identity.nodeID, invitationSeed: seed)
            disks.append(AccessMachine(index: index, state: AccessState(anchor: anchor, voucher: voucher)))
        }
        if scenario.hasNewcomer { add(3, holding: Self.seeds.newcomer) }
        for index in Self.heirs.prefix(scenario.heirs) { add(index, holding: Self.seeds.heir) }
        return disks
    }

    private static func replacement(of node: NodeID) -> AccessChange {
        var invitation = Roster.Invitation(key: seeds.heir, uses: 0)
        invitation.state = .needsApproval
        return .vacate(node, for: invitation)
    }

    /// The rule that passes from the stolen machine to its successor.
    private static func rule(for node: NodeID) -> AllowRule {
        AllowRule(from: .all, to: .machine(node), services: [.icmp])
    }

    // MARK: Steps

    private mutating func successors(of world: World) -> [(World, () -> String)] {
        var found: [(World, () -> String)] = []
        for (index, disk) in world.disks.enumerated() {
            for move in possibleMoves(on: index, world) {
                var next = world
                if case .command(let command) = move { next.done.insert(command) }
                next.disks[index] = move == .command(.rebuildAdmin) ? rebuildAdmin(world.disks) : make(move, on: disk)
                if next != world { found.append((looted(next), { "m\(index): \(move)" })) }
            }
            for other in world.disks.indices where other != index {
                var next = world
                meet(index, other, &next.disks)
                if next != world { found.append((looted(next), { "m\(index) meets m\(other)" })) }
            }
        }
        for heir in world.disks.indices.suffix(scenario.heirs) {
            for member in 0...2 {
                var next = world
                next.disks[0] = hearKnock(of: world.disks[heir], at: world.disks[member], on: world.disks[0])
                if next != world { found.append((looted(next), { "m0 hears the knock of m\(heir) at m\(member)" })) }
            }
        }
        return found
    }

    /// Returns the admin's disk after it has reviewed a knock. It keeps the waiting machines only in memory.
    private mutating func hearKnock(of guestDisk: Int, at memberDisk: Int, on adminDisk: Int) -> Int {
        let disks = [guestDisk, memberDisk, adminDisk]
        if let known = knocks[disks] { return known }
        var guest = start(machines[guestDisk].disk)
        var member = start(machines[memberDisk].disk)
        var admin = start(machines[adminDisk].disk)
        if memberDisk == adminDisk {
            guest.call(&admin)
        } else {
            guest.call(&member)
            member.report(to: &admin)
        }
        admin.review()
        let next = intern(admin.disk)
        knocks[disks] = next
        return next
    }

    private func possibleMoves(on index: Int, _ world: World) -> [Move] {
        var moves = [Move.review] + world.loot.sorted().map { .thiefReplays(edition: $0) }
        for kind in 0..<3 { moves += (0..<3).map { .thiefForges(kind: kind, victim: $0) } }
        if thiefKnowsKey(of: world.disks[index], world) { moves.append(.thiefGossips) }
        for command in scenario.commands where !world.done.contains(command) && command.place == index {
            moves.append(.command(command))
        }
        return moves
    }

    private mutating func make(_ move: Move, on disk: Int) -> Int {
        if move == .command(.restoreAdmin) { return first[0] }
        if case .command(.moveDisk) = move { return intern(machines[disk].disk.moved) }
        if case .command(.loseAdmin(let hasBackup)) = move {
            let blank = AccessMachine(index: 0, state: AccessState(anchor: editions[0].stamp.anchor))
            return intern((hasBackup ? machines[first[0]].disk : blank).moved)
        }
        if let known = moves[disk]?[move] { return known }
        var machine = start(machines[disk].disk)
        let roster = machine.tracker.roster ?? editions[0].roster
        func press(_ edition: Edition) {
            let key = machines[disk].disk.identity.publicKey
            _ = machine.receive(
                thief.delivery(of: edition, to: key, anchor: editions[0].stamp.anchor), from: Self.stolen)
        }
        switch move {
        case .review: machine.review()
        case .thiefGossips: machine.merge(thiefRecords(roster))
        case .thiefReplays(let edition): press(editions[edition])
        case .thiefForges(let kind, let victim):
            press(thief.editions(roster, removing: AccessMachine.identity(victim).nodeID)[kind])
        case .command(let command): for change in changes(command, roster) { machine.change(change) }
        }
        let next = intern(machine.disk)
        moves[disk, default: [:]][move] = next
        return next
    }

    /// The operator waits until the honest members have answered, as `access recover` advises.
    private mutating func rebuildAdmin(_ disks: [Int]) -> Int {
        guard machines[disks[0]].disk.identityOffset != 0 else { return disks[0] }
        var machine = start(machines[disks[0]].disk)
        machine.rebuildAdmin(asking: disks.dropFirst().map { start(machines[$0].disk) })
        return intern(machine.disk)
    }

    private func changes(_ command: AccessScenario.Command, _ roster: Roster) -> [AccessChange] {
        let alias: [AccessChange] = roster.machines[thief.nodeIDs[1]] == nil ? [] : [.remove(thief.nodeIDs[1])]
        return switch command {
        case .removeThief: [.remove(thief.nodeIDs[0])] + alias
        case .replaceThief: [Self.replacement(of: thief.nodeIDs[0])]
        case .recover: [.recover(recoverySeed: SimulatedCluster.recoverySeed, removing: thief.nodeIDs[0])] + alias
        case .remove(let index): [.remove(AccessMachine.identity(index).nodeID)]
        case .readmit(let index): [.approve(AccessMachine.identity(index).nodeID, undoingRemoval: true)]
        case .rotate(let number): [.keys([ModelCryptography.seed(number)])]
        case .allow(let port): [.allow(AllowRule(from: .all, to: .all, services: [.tcp(port...port)]))]
        case .restoreAdmin, .moveDisk, .loseAdmin, .rebuildAdmin: []
        }
    }

    private func thiefRecords(_ roster: Roster) -> [SignedRecord] {
        thief.records(roster, claiming: nil, at: AccessMachine.endpoint(Self.stolen))
    }

    private mutating func meet(_ caller: Int, _ called: Int, _ disks: inout [Int]) {
        let pair = [disks[caller], disks[called]]
        if meetings[pair] == nil {
            var (one, other) = (start(machines[pair[0]].disk), start(machines[pair[1]].disk))
            one.call(&other)
            if one.tracker.keys == other.tracker.keys, !one.tracker.isOutside { other.merge(one.records) }
            let after = [intern(one.disk), intern(other.disk)]
            meetings[pair] = after
        }
        if let after = meetings[pair] {
            disks[caller] = after[0]
            disks[called] = after[1]
        }
    }

    /// The thief knocks everywhere after every step.
    private func looted(_ world: World) -> World {
        var world = world
        world.loot.formUnion(world.disks.compactMap { machines[$0].opensToThief ? machines[$0].edition : nil })
        return world
    }

    private func edition(of disk: Int) -> Edition? { machines[disk].edition.map { editions[$0] } }

    private func thiefKnowsKey(of disk: Int, _ world: World) -> Bool {
        (edition(of: disk)?.keys ?? []).contains { key in
            key == Thief.ownKey || world.loot.contains { editions[$0].keys.contains(key) }
        }
    }

    // MARK: Properties

    private mutating func intern(_ disk: AccessMachine) -> Int {
        if let known = machineIndexes[disk] { return known }
        var machine = start(disk)
        var (faults, opens) = ([Fault](), false)
        if let edition = machine.edition, case let roster = edition.roster {
            if !editions.contains(edition) { editions.append(edition) }
            opens = machine.receive(thief.knocks(roster), from: Self.stolen).contains { !thief.keys(in: $0).isEmpty }
            // Even from a member that passes them on. Without a record, a node has no route and no vote.
            machine.merge(thiefRecords(roster))
            if disk.hasHeard, thief.nodeIDs.contains(where: { machine.ledger.table[$0] != nil }) {
                faults.append(.givesRoute)
            }
            let revokes = thief.revocations(of: machine.nodeID, epoch: 1, at: .zero).contains {
                machine.ledger.accepts($0, at: .zero)
            }
            let isThiefAdmin = scenario.loot == .admin && edition.stamp.generation == 1
            if !isThiefAdmin, revokes || edition.keys == [Thief.ownKey] { faults.append(.othersRemove) }
            if scenario.heirs > 0 { faults += checkPlace(on: machine) }
        }
        machines.append(
            Facts(
                disk: disk, edition: machine.edition.flatMap(editions.firstIndex), opensToThief: opens, faults: faults))
        machineIndexes[disk] = machines.count - 1
        return machines.count - 1
    }

    /// - Parameter machine: after the thief's knocks.
    private func checkPlace(on machine: RunningMachine) -> [Fault] {
        var machine = machine
        machine.review()
        guard let roster = machine.tracker.roster else { return [] }
        let holders = roster.machines.keys.filter { roster.rules.contains(Self.rule(for: $0)) }
        let admitted = (Self.heirs.map { AccessMachine.identity($0).nodeID } + [thief.nodeIDs[1]]).filter {
            roster.machines[$0] != nil
        }
        let isFilledRightly = admitted.isEmpty || admitted == holders && admitted != [thief.nodeIDs[1]]
        return (holders.count == 1 ? [] : [.losesPlace]) + (isFilledRightly ? [] : [.fillsPlaceWrongly])
    }

    private mutating func check(_ world: World) -> [Fault] {
        var faults = world.disks.flatMap { machines[$0].faults }
        if world.disks.contains(where: { machines[$0].disk.hasHeard && thiefKnowsKey(of: $0, world) }) {
            faults.append(.givesKey)
        }
        // Until the recovery, a stolen admin can split the cluster.
        guard scenario.loot != .admin || world.disks.contains(where: { machines[$0].disk.hasHeard }) else {
            return faults
        }
        let pairs = world.disks.indices.flatMap { one in world.disks.indices.filter { $0 != one }.map { (one, $0) } }
        for (one, other) in pairs where scenario.loot != .admin && !world.done.contains(.restoreAdmin) {
            var disks = world.disks
            meet(one, other, &disks)
            if !agree([disks[one], disks[other]]) { faults.append(.staysBehind) }
        }
        for (member, guest) in pairs where scenario.loot != .admin && guest != 0 {
            if !admits(world.disks[guest], through: world.disks[member], on: world.disks[0]) {
                faults.append(.locksOut)
            }
        }
        var disks = world.disks
        for _ in 0..<4 { for (one, other) in pairs { meet(one, other, &disks) } }
        return agree(disks) ? faults : faults + [.diverges]
    }

    /// Whether a refused machine that calls only this member shows on the admin, and joins once it is approved there.
    private mutating func admits(_ guestDisk: Int, through memberDisk: Int, on adminDisk: Int) -> Bool {
        let disks = [guestDisk, memberDisk, adminDisk]
        if let known = admissions[disks] { return known }
        var running = disks.map { start(machines[$0].disk) }
        func call(_ caller: Int, _ called: Int) {
            guard caller != called else { return }
            var other = running[called]
            running[caller].call(&other)
            running[called] = other
        }
        let (guest, member, admin) = (0, memberDisk == adminDisk ? 2 : 1, 2)
        let node = running[guest].nodeID
        func isAdmitted() -> Bool {
            // Only the admin can read a version that its restored disk has lost.
            if let theirs = running[guest].edition, let own = running[admin].edition,
                theirs.stamp > own.stamp || !own.roster.covers(theirs.roster)
            {
                call(guest, admin)
            }
            for _ in 0..<2 { call(member, admin) }
            guard running[admin].tracker.isAdmin, running[member].tracker.keys == running[admin].tracker.keys else {
                return true
            }
            running[admin].merge(running[member].records)
            call(guest, member)
            if running[guest].tracker.keys == running[member].tracker.keys { return true }
            var receiver = running[admin]
            running[member].report(to: &receiver)
            running[admin] = receiver
            // A removed machine shows in the roster itself.
            let isShown = receiver.tracker.waiting.contains { $0.nodeID == node }
            guard isShown || receiver.tracker.roster?.hasRemoved(node) == true else { return false }
            running[admin].change(.approve(node, undoingRemoval: true))
            call(admin, member)
            call(guest, member)
            return running[guest].tracker.keys == running[member].tracker.keys
        }
        let result = isAdmitted()
        admissions[disks] = result
        return result
    }

    /// Whether all machines that the latest roster admits hold that roster and its keys.
    private func agree(_ disks: [Int]) -> Bool {
        guard let latest = disks.compactMap(edition).max(by: { $0.stamp < $1.stamp }) else { return true }
        return disks.allSatisfy { disk in
            let machine = machines[disk].disk
            return edition(of: disk)?.stamp == latest.stamp
                || !latest.roster.admits(machine.identity.nodeID, voucher: machine.state?.voucher) { _, _, _ in true }
        }
    }
}

extension AccessSearch {
    /// Runs the scenarios of `quick`, `deep` or `mutants` whose names contain the part, and prints a line for each.
    /// - Returns: whether all properties hold, and all mutants are found.
    static func run(_ set: String, part: String) throws -> Bool {
        var isSound = true
        for mutant in AccessMutant.allCases where set == "mutants" && "access: \(mutant)".contains(part) {
            let (scenario, fault) = AccessScenario.trap(for: mutant)
            let trace = try AccessSearch(scenario, mutant: mutant, until: fault).faults[fault]
            print(
                trace.map { "access: \(mutant) breaks \(fault.rawValue) \($0)" }
                    ?? "WRONG: access: \(mutant) was not caught")
            isSound = isSound && trace != nil
        }
        for scenario in ["quick": AccessScenario.quick, "deep": AccessScenario.deep][set] ?? []
        where scenario.name.contains(part) {
            let search = try AccessSearch(scenario)
            print("\(scenario.name): \(search.states) states" + (search.faults.isEmpty ? " (all), no fault" : ""))
            for (fault, trace) in search.faults { print("WRONG: \(fault.rawValue) \(trace)") }
            isSound = isSound && search.faults.isEmpty
        }
        return isSound
    }
}
