import Access
import Addressing
import ControlAPI
import Dataplane
import Gossip
import LeaseLedger
import LeaseStore
import Routing
import Simulation
import TestSeed
import Testing

@testable import Agent
@testable import Keys
@testable import Node
@testable import Settings

/// A simulated cluster on which operators' commands run, as they do on a daemon. Machines are known by their indexes.
final class OperatedCluster {
    var simulation: SimulatedCluster
    /// The running containers.
    var containers: [NodeSubnet: Int] = [:]
    /// The keys of an open cluster, and the file of guests. All machines share them.
    var keyRing: KeyRingFile?
    var guests = Guests()
    /// Another operator's change, which follows each change of the keys.
    var afterKeyChange: (inout KeyRingState) throws -> Void = { _ in }
    /// The guests' addresses that containers have.
    var takenAddresses: Set<IPv4Address> = []
    /// What all machines have read from their workers.
    var readings = ClusterView.Readings()
    /// Those of the last command.
    private(set) var effects: [CommandEffect] = []

    let code = RecoveryCode()
    var configuration: FeltdConfiguration
    private var random: SplitMix64

    /// An open cluster of machines with these names.
    init(_ names: [String], seed: UInt64 = testSeed) throws {
        let pool = try SubnetPool(network: IPv4Block(parsing: "10.244.0.0/16"), subnetLength: 24)
        simulation = SimulatedCluster(seed: seed, settings: NetworkSettings(pool: pool))
        simulation.hasDoors = true
        configuration = try FeltdConfiguration(flags: [:], environment: [:], hostName: "test")
        random = SplitMix64(seed: seed)
        for name in names { simulation.start(addMachine(name), seeds: [0]) }
        wait(10)
    }

    /// Machine 0 is the admin.
    static func managed(_ names: [String], seed: UInt64 = testSeed) throws -> OperatedCluster {
        let cluster = try OperatedCluster(names, seed: seed)
        let (request, code) = (RecoveryRequest(recoveryCode: nil, dryRun: nil), cluster.code)
        try cluster.run { try AccessOperations(view: $0).enable(request, generated: code) }
        cluster.wait()
        return cluster
    }

    func wait(_ seconds: Int = 5) { simulation.run(for: .seconds(seconds)) }

    // MARK: What the machines know

    func id(_ index: Int) -> NodeID { simulation.nodes[index].identity.nodeID }
    func subnet(_ index: Int) -> IPv4Block? { simulation.nodes[index].claim?.subnet }
    func roster(_ index: Int = 0) throws -> Roster { try #require(simulation.roster(of: index)) }

    func view(_ index: Int = 0) throws -> ClusterView {
        let node = simulation.nodes[index]
        let gossip = try #require(node.gossip)
        let record = gossip.ledger?.own ?? firstRecord(index, name: "n\(index)")
        let options = Routing.Options(
            clusterID: 1, firstRecord: record, vtepMAC: MACAddress(locallyAdministered: 1),
            dataplane: { DataplaneConfiguration(settings: $0, vtepMAC: $1, ownSubnet: $2) })
        let underlay = Underlay(interfaceIndex: 2, name: "eth0", address: node.endpoint.address, mtu: 1_500)
        let routing = Routing(
            options, attachment: NetworkAttachment(only: underlay), inheriting: Routing.Inheritance(), seed: 1,
            at: simulation.now)
        var setup = NodeSetup(
            configuration, encryption: EncryptionPolicy(configuration, address: nil, isNew: false, hasWireGuard: false),
            clusterID: 1, firstRecord: record, vtepMAC: MACAddress(locallyAdministered: 1))
        setup.cryptography = ModelCryptography(node.identity)
        return ClusterView(
            setup: setup, gossip: gossip, keyTracker: KeyTracker(file: keyRing, randomSeed: 1),
            storeScheduler: StoreScheduler(own: OwnState(nodeID: id(index))), routing: routing,
            reports: ReportTracker(seed: 1, at: .zero), readings: readings, now: simulation.now)
    }

    // MARK: What happens to machines

    /// Adds a machine that has never run.
    func addMachine(_ name: String) -> Int {
        let index = simulation.addNode()
        store(firstRecord(index, name: name), on: index)
        return index
    }

    private func firstRecord(_ index: Int, name: String) -> NodeRecord {
        let node = simulation.nodes[index]
        return NodeRecord(
            nodeID: id(index), publicKey: node.identity.publicKey, version: RecordVersion(sequence: 0, runNonce: 0),
            name: name, fingerprint: UInt64(index), endpoint: node.endpoint, publicIP: node.endpoint.address,
            backend: .vxlan(vni: 1, vtepMAC: MACAddress(locallyAdministered: UInt64(index))), software: "test")
    }

    private func store(_ record: NodeRecord, on index: Int) {
        var disk = simulation.disk(of: index)
        let signed = SignedRecord(record, sign: simulation.nodes[index].identity.sign)
        disk.own = OwnCommit(record: signed, reserved: disk.reserved, hint: disk.own?.hint)
        simulation.setDisk(index, disk)
    }

    func rename(_ index: Int, to name: String) throws {
        simulation.stop(index)
        var record = try #require(simulation.disk(of: index).own?.record.record)
        record.name = name
        store(record, on: index)
        start(index)
    }

    func start(_ index: Int) {
        simulation.start(index, seeds: simulation.nodes.indices.filter { $0 != index })
        wait(10)
    }

    /// Cuts the power, and waits until the others have noticed.
    func switchOff(_ index: Int) {
        simulation.kill(index, power: true)
        wait(40)
    }

    /// Lets the running machines publish the ids of the shared keys.
    func showKeys() {
        let ids = keyRing?.state.ids.map(\.bits) ?? []
        let security = NodeSecurity(agreementKey: Array(repeating: 1, count: 32), keyIDs: ids)
        for node in simulation.running { simulation.give(.ledger(.secured(security)), to: node.index) }
        wait(2)
    }

    func runContainers(_ count: Int, on index: Int) throws {
        containers[NodeSubnet(node: id(index), subnet: try #require(subnet(index)))] = count
    }

    /// - Returns: the invitation's seed.
    func invite(_ request: InvitationRequest = InvitationRequest(), on admin: Int = 0) throws -> [UInt8] {
        let seed = ModelCryptography.seed(random.next())
        try run(on: admin) { try AccessOperations(view: $0).invite(request, seed: seed) }
        return seed
    }

    /// Starts a new machine with an invitation's seed, or without one as the recovery line does.
    @discardableResult func join(_ name: String, with seed: [UInt8]?, waits: Bool = true) throws -> Int {
        let anchor = try #require(simulation.nodes.lazy.compactMap(\.disk.access?.anchor).first)
        let index = addMachine(name)
        let crypto = ModelCryptography(simulation.nodes[index].identity)
        var disk = simulation.disk(of: index)
        disk.access = AccessState(
            anchor: anchor, voucher: seed.map { crypto.voucher(for: id(index), invitationSeed: $0) })
        simulation.setDisk(index, disk)
        if waits { start(index) } else { simulation.start(index, seeds: [0]) }
        return index
    }

    // MARK: Commands

    @discardableResult
    func run<Reply>(on index: Int = 0, _ command: @escaping @Sendable (ClusterView) throws -> Decision<Reply>) throws
        -> Reply
    {
        var step = command
        var answers = Answers()
        effects = []
        while true {
            do {
                let decision = try step(view(index).adding(answers))
                for effect in decision.effects { try carryOut(effect, on: index, &answers) }
                switch decision.next {
                case .reply(let reply): return reply
                case .resume(let next): step = next
                }
            } catch let question as Question {
                answer(question, on: index, &answers)
            }
        }
    }

    /// The error with which a command is refused. It must have had no effect.
    func refusal<Reply>(
        on index: Int = 0, sourceLocation: SourceLocation = #_sourceLocation,
        _ command: @escaping @Sendable (ClusterView) throws -> Decision<Reply>
    ) throws -> ControlError {
        let error = try #require(throws: ControlError.self, sourceLocation: sourceLocation) {
            _ = try self.run(on: index, command)
        }
        #expect(effects.isEmpty, sourceLocation: sourceLocation)
        return error
    }

    private func answer(_ question: Question, on index: Int, _ answers: inout Answers) {
        switch question {
        case .containers(let places):
            for place in places {
                let isLive = place.node == id(index) || simulation.nodes[index].gossip?.isLive(place.node) == true
                answers.containers[place] = isLive ? .counted(containers[place] ?? 0) : .unknown(wasLive: false)
            }
        case .outcome(let command, let peer):
            answers.outcomes[peer] = ask(.command(command, dryRun: true), of: peer, on: index)
        case .rosterSaved: simulation.run(for: simulation.commitTime)
        case .survey(let seed, _):
            simulation.give(.access(.survey(seed)), to: index)
            wait(14)
            answers.hasSurveyed = true
        case .deviceLink(let target, _):
            answers.deviceLink = .success(DeviceLink(target: target, interface: "eth0", gateway: nil))
        case .takenAddresses(let subnet): answers.takenAddresses[subnet] = takenAddresses
        case .clientGateway: answers.clientGateway = .success(())
        }
    }

    private func ask(_ request: PeerRequest, of peer: NodeID, on index: Int) -> PeerReply {
        let number = random.next()
        simulation.give(.request(request, to: peer, number: number), to: index)
        simulation.run(for: .seconds(30)) { $0.nodes[index].replies[number] != nil }
        return simulation.nodes[index].replies[number] ?? .unanswered
    }

    private func carryOut(_ effect: CommandEffect, on index: Int, _ answers: inout Answers) throws {
        switch effect {
        case .ledger(let input): simulation.give(.ledger(input), to: index)
        case .request(let request, let peer): answers.peerReply = ask(request, of: peer, on: index)
        case .publishRoster(let edition):
            simulation.give(.access(.propose(edition)), to: index)
            simulation.run(for: simulation.commitTime)
        case .awaitRoster: simulation.run(for: .milliseconds(700))
        case .changeKeys(let edit):
            var file = try #require(keyRing)
            try edit(&file.state)
            try afterKeyChange(&file.state)
            keyRing = file
        case .awaitKeys: showKeys()
        case .confirmBan(let node):
            simulation.give(.confirmBan(node), to: index)
            wait(1)
        case .changeGuests(let dryRun, let edit):
            var changed = guests
            try changed.change(after: 0, random: random.next(), edit)
            answers.guests = (guests, changed)
            guard !dryRun else { return }
            guests = changed
        case .awaitStored(let node, let isStored):
            for _ in 0..<80 where try !isStored(view(index)) { simulation.run(for: .milliseconds(100)) }
            guard try isStored(view(index)) else { throw try view(index).notStored(on: node) }
        case .endFlannelLease, .log: break
        default: Issue.record("only a whole node carries out \(effect)")
        }
        effects.append(effect)
    }
}

extension OperatedCluster {
    @discardableResult
    func allow(_ words: String, remove: Bool = false, dryRun: Bool = false, on admin: Int = 0) throws -> AccessResult {
        let parts = words.split(separator: " ").map(String.init)
        let request = RuleRequest(
            from: parts[0], to: parts[1], services: parts.count > 2 ? Array(parts[2...]) : nil, remove: remove,
            dryRun: dryRun)
        return try run(on: admin) { try AccessOperations(view: $0).allow(request) }
    }

    @discardableResult func remove(_ word: String, dryRun: Bool = false, on admin: Int = 0) throws -> AccessResult {
        let request = MachineRequest(node: word, force: true, dryRun: dryRun)
        return try run(on: admin) { try AccessOperations(view: $0).remove(request) }
    }

    @discardableResult
    func approve(_ index: Int, on admin: Int = 0, _ edit: (inout MachineRequest) -> Void = { _ in }) throws
        -> AccessResult
    {
        var request = MachineRequest(node: "\(id(index))", dryRun: nil)
        edit(&request)
        return try run(on: admin) { [request] in try AccessOperations(view: $0).approve(request) }
    }

    @discardableResult
    func recover(on index: Int, _ edit: (inout RecoveryRequest) -> Void = { _ in }) throws -> AccessResult {
        var request = RecoveryRequest(recoveryCode: code.text, dryRun: nil)
        edit(&request)
        return try run(on: index) { [request] in try RecoveryOperations(view: $0).recover(request) }
    }
}
