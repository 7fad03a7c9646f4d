internal import Access
internal import Addressing
internal import Gossip
internal import LeaseLedger
internal import Simulation

/// An honest machine between two steps of the search: what is on its disk. Each step starts the real `AccessTracker` and
/// `LeaseLedger` from it, so every step is also a restart.
struct AccessMachine: Hashable {
    let index: Int
    /// Added to the index for the identity that the disk takes on other hardware.
    var identityOffset = 0
    var state: AccessState?
    var records: Set<SignedRecord> = []
    /// Whether the machine has ever applied a roster that removes the thief.
    var hasHeard = false

    var identity: LeaseLedger.Identity { Self.identity(index + identityOffset) }

    /// The same disk on other hardware.
    var moved: AccessMachine { AccessMachine(index: index, identityOffset: 10, state: state, records: records) }

    static func identity(_ index: Int) -> LeaseLedger.Identity {
        ModelCryptography.identity(NodeID(bits: UInt128(index + 1) << 96))
    }

    static func endpoint(_ index: Int) -> Endpoint {
        Endpoint(address: .v4(IPv4Address(bits: UInt32(index + 1))), port: 1)
    }

    static func record(_ index: Int, voucher: Voucher? = nil) -> SignedRecord {
        let (identity, endpoint) = (identity(index), endpoint(index))
        var record = NodeRecord(
            nodeID: identity.nodeID, publicKey: identity.publicKey, version: RecordVersion(sequence: 1, runNonce: 1),
            name: "m\(index)", fingerprint: 0, endpoint: endpoint, publicIP: endpoint.address, backend: .hostGateway,
            software: "")
        record.access = NodeAccess(voucher: voucher)
        return SignedRecord(record, sign: identity.sign)
    }
}

/// A machine during a step.
struct RunningMachine {
    private var stored: AccessMachine
    private(set) var tracker: AccessTracker
    private(set) var ledger: LeaseLedger
    private let mutant: AccessMutant?
    private let stolen: NodeID
    private var now = Instant.zero
    /// The reports of knocks that have yet to be passed to the admin.
    private var reports: [KnockReport] = []

    init(_ machine: AccessMachine, pool: SubnetPool, stolen: NodeID, mutant: AccessMutant?) {
        let identity = machine.identity
        let previous =
            machine.identityOffset == 0 ? nil : PreviousSelf(nodeID: AccessMachine.identity(machine.index).nodeID)
        stored = machine
        self.stolen = stolen
        self.mutant = mutant
        tracker = AccessTracker(
            identity: identity, name: "m\(machine.index)", crypto: ModelCryptography(identity, mutant: mutant),
            stored: machine.state, previous: previous)
        ledger = LeaseLedger(
            identity: identity, pool: pool, own: AccessMachine.record(machine.index + machine.identityOffset).record,
            reserved: 1)
        _ = ledger.handle(.restored(Array(machine.records)), at: now)
        applyRoster()
    }

    var index: Int { stored.index }
    var nodeID: NodeID { ledger.own.nodeID }
    var edition: Edition? { tracker.isOutside ? nil : tracker.signed.map { Edition($0, keys: tracker.keys) } }
    /// The records that the machine gossips: its table, and its own record with its voucher.
    var records: [SignedRecord] {
        ledger.table.all + [AccessMachine.record(index + stored.identityOffset, voucher: stored.state?.voucher)]
    }

    var disk: AccessMachine {
        var disk = stored
        disk.records = Set(ledger.table.all)
        return disk
    }

    private mutating func applyRoster() {
        if tracker.roster?.hasRemoved(stolen) == true { stored.hasHeard = true }
        if mutant != .trustsFirstHop, let authority = tracker.authority {
            _ = ledger.handle(.authority(authority), at: now)
        }
    }

    /// - Returns: its answers.
    @discardableResult mutating func handle(_ input: AccessTracker.Input) -> [DoorMessage] {
        let situation = AccessTracker.Situation(
            table: ledger.table, time: .zero, isSynchronised: true, hasMajority: true)
        var answers: [DoorMessage] = []
        for effect in tracker.handle(input, situation, at: now) {
            switch effect {
            case .send(let message, _): answers.append(message)
            case .save(let state):
                stored.state = state
                answers += handle(.saved(succeeded: true))
            case .applied: applyRoster()
            case .report(let new, _): reports += new
            case .spread, .show, .refused, .waiting, .move: break
            }
        }
        return answers
    }

    mutating func change(_ change: AccessChange) {
        if let edition = try? tracker.draft(change, ledger.table) { handle(.propose(edition)) }
    }

    mutating func review() {
        tracker.noteChange(now)
        now = now + .seconds(1)
        handle(.tick)
    }

    mutating func merge(_ records: [SignedRecord]) {
        for record in records where record.nodeID != nodeID && ledger.accepts(record, lastHeard: nil, at: now) {
            _ = ledger.handle(.record(record), at: now)
        }
    }

    mutating func report(to admin: inout RunningMachine) {
        for report in reports where mutant != .dropsReports { admin.handle(.report(report, by: nodeID)) }
        reports = []
    }

    /// Asks the members for their rosters, and becomes the admin in place of the previous one.
    mutating func rebuildAdmin(asking members: [RunningMachine]) {
        handle(.survey(SimulatedCluster.recoverySeed))
        for var member in members { member.call(&self) }
        var options = RecoveryOptions()
        options.replacing = AccessMachine.identity(index).nodeID
        options.usesLocalCopy = mutant == .recoversLocally
        change(.recover(recoverySeed: SimulatedCluster.recoverySeed, removing: nil, options: options))
    }

    /// Compares rosters at the door, until neither has an answer.
    mutating func call(_ other: inout RunningMachine) {
        if mutant == .rotatesDoorKey, tracker.keys != other.tracker.keys, !tracker.keys.isEmpty,
            !other.tracker.keys.isEmpty
        {
            return
        }
        var messages = [tracker.firstMessage(for: AccessMachine.endpoint(other.index), at: now)].compactMap(\.self)
        while !messages.isEmpty { messages = receive(other.receive(messages, from: index), from: other.index) }
    }

    mutating func receive(_ messages: [DoorMessage], from sender: Int) -> [DoorMessage] {
        messages.flatMap { message -> [DoorMessage] in
            if mutant == .ignoresForks, tracker.isAdmin, case .grant = message { return [] }
            return handle(.message(message, from: AccessMachine.endpoint(sender)))
        }
    }
}
