internal import LeaseLedger

/// A breadth-first search of everything that can happen in a scenario, with the real `LeaseLedger`.
///
/// The network is the worst possible: records reach any node at any time, repeatedly or never. Deadlines pass for each
/// node on its own, so the search also covers late and lost acknowledgements.
struct Explorer {
    let scenario: Scenario
    let cast: Cast
    var processes: Processes
    var lists = ListInterner()
    /// The state to which actions are applied, and what the last action has caused.
    var world: World
    var incident = Incident()

    /// The states found so far: their numbers, by hash. Two of 10⁷ states share a hash with a probability below 10⁻⁵.
    private var numbers: [Int: UInt32] = [:]
    /// The state and the action from which each state was first reached.
    private var origins: [(parent: UInt32, action: Action)] = []
    private var progress = Progress()
    private var result = SearchResult()

    init(_ scenario: Scenario) throws {
        self.scenario = scenario
        let clones = scenario.budget[.clone]
        cast = try Cast(identities: scenario.nodes + clones + 1, subnets: scenario.subnets)
        processes = Processes(cast: cast, scenario: scenario)
        world = World(machines: [], nextIdentity: UInt8(scenario.nodes), budget: scenario.budget)
    }

    /// Searches until every state was visited, or the limit is reached. Reports the shortest trace to each kind of
    /// fault.
    mutating func search() -> SearchResult {
        begin()
        numbers[world.hashValue] = 0
        origins.append((0, Action(.start, 0)))
        var level = [(world, UInt32(0))]
        while !level.isEmpty, result.isComplete {
            var next: [(World, UInt32)] = []
            for (world, number) in level where numbers.count < scenario.maxStates {
                expand(world, number, into: &next)
            }
            result.isComplete = numbers.count < scenario.maxStates
            result.depth += 1
            level = next
        }
        result.states = numbers.count
        result.processes = processes.count
        result.steps = processes.stepCount
        guard result.isComplete else { return result }
        switch progress.longestPath() {
        case .longest(let steps): result.longestWayToRest = steps
        case .cycle(let number): report("progress: deliveries alone go round in a circle", number, then: nil)
        }
        return result
    }

    /// Sets the world to the first state of the scenario.
    private mutating func begin() {
        let machines = (0..<UInt8(scenario.nodes)).map { identity in
            Machine(identity: identity, disk: processes.vocabulary.disks.number(of: Disk(identity: identity)))
        }
        world = World(machines: machines, nextIdentity: UInt8(scenario.nodes), budget: scenario.budget)
        if !scenario.options.contains(.anyStart) { for index in machines.indices { start(index, .start) } }
        guard scenario.options.contains(.startSettled) else { return }
        // Applies one action after another until none that is bound to happen changes anything.
        while possibleActions().contains(where: { $0.isFair && apply($0) }) {}
    }

    private mutating func expand(_ origin: World, _ number: UInt32, into next: inout [(World, UInt32)]) {
        progress.begin()
        var isAtRest = true
        world = origin
        for action in possibleActions() {
            world = origin
            incident = Incident()
            guard apply(action) else { continue }
            forgetOldRecords()
            let hash = world.hashValue
            let reached = numbers[hash] ?? UInt32(numbers.count)
            if numbers.updateValue(reached, forKey: hash) == nil {
                origins.append((number, action))
                next.append((world, reached))
            }
            if action.isFair {
                isAtRest = false
                progress.edge(to: reached)
            }
            result.transitions += 1
            result.yields += incident.yields
            result.newIdentities += incident.newIdentities
            for fault in incident.faults { report(fault, number, then: action) }
        }
        guard isAtRest else { return }
        result.quiescentStates += 1
        world = origin
        for fault in faultsAtRest() { report(fault, number, then: nil) }
    }

    private mutating func report(_ fault: String, _ number: UInt32, then action: Action?) {
        result.faults[fault, default: 0] += 1
        if result.counterexamples[fault] == nil { result.counterexamples[fault] = trace(to: number, then: action) }
    }

    // MARK: Traces

    /// Replays the shortest way to a state, and one more action.
    private mutating func trace(to number: UInt32, then last: Action?) -> [String] {
        var path = [last].compactMap(\.self)
        var at = Int(number)
        while at != 0 {
            path.append(origins[at].action)
            at = Int(origins[at].parent)
        }
        begin()
        var lines: [String] = []
        for action in path.reversed() {
            incident = Incident()
            _ = apply(action)
            forgetOldRecords()
            let events = incident.events.map { "m\($0.machine + 1) \($0.event)" }
            let parts = ["m\(action.machine + 1): \(describe(action))"] + events
            lines.append((parts + incident.faults.map { "FAULT \($0)" }).joined(separator: "; "))
        }
        return lines
            + world.machines.enumerated().map { index, machine in
                let name = "= m\(index + 1) as n\(machine.identity + 1)"
                guard machine.isRunning else { return "\(name) is down, \(describe(disk: machine.disk))" }
                let process = processes[machine.process]
                let table = process.records.map { describe(processes.vocabulary.records[$0].record) }
                return "\(name) \(process.ledger.phase), \(describe(process.ledger.own)), knows \(table)"
            }
    }

    private func describe(_ action: Action) -> String {
        switch action.kind {
        case .record, .revoke, .forget:
            "\(action.kind) \(describe(processes.vocabulary.records[action.argument].record))"
        case .revocation: "revocation \(processes.vocabulary.revocations[action.argument].revocation)"
        case .restore: "restore \(describe(disk: action.argument))"
        case .seenAlive, .seenDead, .suspect: "\(action.kind) n\(action.argument + 1)"
        default: "\(action.kind) \(action.argument)"
        }
    }

    private func describe(_ record: NodeRecord) -> String {
        let claims = record.claimants.map(\.claim).map {
            "\($0.subnet) \($0.claimClass) epoch \($0.epoch) tenure \($0.tenure)"
        }
        let pin = record.pin.map { ", pinned to \($0)" } ?? ""
        return "\(record.name)@\(record.version) \(record.role) \(claims.joined(separator: ", next "))\(pin)"
    }

    private func describe(disk number: UInt32) -> String {
        let disk = processes.vocabulary.disks[number]
        return "disk \(disk.record.map { describe($0.record) } ?? "empty") reserved \(disk.reserved)"
    }
}

/// The graph of the actions that are bound to happen. It must have no cycle. Then its longest path is the most steps
/// until nothing is bound to happen any more, in any order of deliveries.
struct Progress {
    enum Judgement {
        case longest(Int)
        /// The number of a state on a cycle or behind one.
        case cycle(UInt32)
    }

    /// Where the edges of each state begin. States are expanded in the order of their numbers.
    private var starts: [Int] = []
    private var targets: [UInt32] = []

    mutating func begin() { starts.append(targets.count) }

    mutating func edge(to target: UInt32) { targets.append(target) }

    /// Kahn's algorithm.
    func longestPath() -> Judgement {
        var waiting = [UInt32](repeating: 0, count: starts.count)
        for target in targets { waiting[Int(target)] += 1 }
        var ready = starts.indices.filter { waiting[$0] == 0 }
        var depth = [Int](repeating: 0, count: starts.count)
        while let state = ready.popLast() {
            let end = state + 1 < starts.count ? starts[state + 1] : targets.count
            for target in targets[starts[state]..<end].map(Int.init) {
                depth[target] = max(depth[target], depth[state] + 1)
                waiting[target] -= 1
                if waiting[target] == 0 { ready.append(target) }
            }
        }
        if let stuck = waiting.firstIndex(where: { $0 > 0 }) { return .cycle(UInt32(stuck)) }
        return .longest(depth.max() ?? 0)
    }
}
