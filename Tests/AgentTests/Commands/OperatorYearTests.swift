import Access
import Addressing
import ControlAPI
import Gossip
import LeaseLedger
import Simulation
import TestSeed
import Testing

@testable import Agent
@testable import Node

@Suite struct OperatorYearTests {
    @Test(arguments: 0..<8 as Range<UInt64>)
    func `random commands, renames and restores do what their dry runs say, and every lockout can be undone`(
        number: UInt64
    ) throws {
        let year = try OperatorYear(seed: testSeed &+ number)
        try year.removeReplaceAndRecover()
        for _ in 0..<40 { try year.step() }
        try year.letEveryMachineIn()
    }
}

/// An operator who acts at random. What happens is read from the receivers, and not from the commands' own reports.
private final class OperatorYear {
    private typealias Command = @Sendable (ClusterView, _ dryRun: Bool) throws -> Decision<AccessResult>

    private struct Connection: Hashable {
        var sender: Int
        var receiver: Int
        let port: UInt16
    }

    private let cluster: OperatedCluster
    private var random: SplitMix64
    private var admin = 0
    private var backups: [Int: SimulatedNode.Disk] = [:]
    private var history: [String]

    private static let names = ["hq", "shop1", "shop2", "shop3", "till", "shops"]
    private static let ports: [UInt16] = [22, 80, 5432]

    init(seed: UInt64) throws {
        cluster = try OperatedCluster.managed(Array(Self.names.prefix(4)), seed: seed)
        random = SplitMix64(seed: seed)
        history = ["seed \(seed)"]
        try cluster.allow("all hq tcp/5432")
        try cluster.allow("all all", remove: true)
    }

    private var story: Comment { "\(history.joined(separator: "\n"))" }
    private var running: [Int] { cluster.simulation.nodes.filter(\.isRunning).map(\.index) }
    private var members: [Int] {
        running.filter { cluster.simulation.roster(of: admin)?.machines[cluster.id($0)] != nil }
    }

    private var connections: Set<Connection> {
        let members = members
        let all = members.flatMap { sender in
            members.flatMap { receiver in Self.ports.map { Connection(sender: sender, receiver: receiver, port: $0) } }
        }
        return Set(
            all.filter { $0.sender != $0.receiver && cluster.admits(from: $0.sender, to: $0.receiver, port: $0.port) })
    }

    private func pick<Element>(_ choices: [Element]) -> Element { choices[Int(random.next() % UInt64(choices.count))] }
    private func name(_ index: Int) -> String { cluster.simulation.disk(of: index).own?.record.record.name ?? "" }
    private func word(_ index: Int) -> String { pick([name(index), cluster.id(index).short]) }

    /// Runs each of these commands once where nothing stands against it. At random, all of them might be refused.
    func removeReplaceAndRecover() throws {
        try remove(3, force: true)
        #expect(!members.contains(3), story)
        try letIn(3)
        try replace(2, force: true, bySpare: true)
        #expect(!members.contains(2), story)
        #expect(members.contains(4), story)
        try recover(on: 1, replace: nil, local: false)
        #expect(cluster.simulation.roster(of: 3)?.admin == cluster.id(1), story)
    }

    func step() throws {
        let (member, force) = (pick(members), pick([true, false]))
        let other = pick(members.filter { $0 != admin })
        // A restore needs members that still have the newest roster.
        let mayShrink = members.count > 3
        switch random.next() % 15 {
        case 0, 1: try changeRule(for: member)
        case 2:
            let (word, groups) = (word(member), pick([[], ["shops"], ["north", "shops"]]))
            try run("groups \(word) \(groups)") {
                try AccessOperations(view: $0).setGroups(MachineRequest(node: word, groups: groups, dryRun: $1))
            }
        case 3 where running.count < 8:
            let request = InvitationRequest(groups: pick([[], ["shops"]]), uses: pick([1, 9]), expires: "never")
            let index = try cluster.join(pick(Self.names), with: cluster.invite(request, on: admin))
            history.append("\(index) joins as \(name(index))")
        case 4 where mayShrink: try remove(other, force: force)
        case 5 where mayShrink: try replace(other, force: force, bySpare: running.count < 8 && pick([true, false]))
        case 6:
            if case let outside = running.filter({ !members.contains($0) }), !outside.isEmpty {
                try letIn(pick(outside))
            }
        case 7:
            try cluster.rename(member, to: pick(Self.names))
            history.append("\(member) is renamed \(name(member))")
        case 8:
            history.append("\(admin) is backed up, and containers start on \(member)")
            backups[admin] = cluster.simulation.disk(of: admin)
            try cluster.runContainers(1, on: member)
        case 9, 10: try restoreAdmin(goesBack: force)
        case 11: try recover(on: other, replace: mayShrink && force ? word(admin) : nil, local: false)
        case 12...14: try applyFile(force: force)
        default: break
        }
    }

    private func applyFile(force: Bool) throws {
        let parties = ["all", "shops", "north", word(pick(members)), word(pick(members))]
        var lines = ["group shops", pick(["group north", "group north = \(word(pick(members)))"])]
        for _ in 0..<pick([1, 2, 4]) {
            let receiver = pick(["", "", "db."]) + pick(parties)
            lines.append("allow \(pick(parties)) \(receiver) \(pick(["any", "tcp/22", "tcp/22,tcp/80"]))")
        }
        let text = lines.shuffled(using: &random).joined(separator: "\n")
        let result = try run("apply, force: \(force)\n\(text)") {
            try AccessFileOperations(view: $0).apply(AccessFileRequest(text: text, force: force, dryRun: $1))
        }
        if result != nil { try expectNoChange(from: text) }
        guard try !cluster.roster(admin).rules.isEmpty else { return }
        try expectNoChange(from: cluster.export(on: pick(members)))
    }

    private func expectNoChange(from file: String) throws {
        do {
            #expect(try !cluster.apply(file, on: admin).changed, "\(story)\napplied:\n\(file)")
        } catch let refusal as ControlError {
            Issue.record("\(story)\napplied:\n\(file)\nrefused: \(refusal.details ?? [refusal.message])")
        }
    }

    private func changeRule(for member: Int) throws {
        let standing = try cluster.view(admin).accessInfo.rules
        let isRemoval = !standing.isEmpty && random.next() % 3 == 0
        let parties = ["all", "shops", word(member), word(pick(members))]
        let services = pick([[], ["tcp/22"], ["tcp/22", "tcp/80"]])
        let rule =
            isRemoval ? pick(standing) : AccessInfo.Rule(from: pick(parties), to: pick(parties), services: services)
        try run("\(isRemoval ? "remove" : "add") \(rule)") {
            let services = rule.services.first.map { isRemoval ? [$0] : rule.services }
            return try AccessOperations(view: $0).allow(
                RuleRequest(from: rule.from, to: rule.to, services: services, remove: isRemoval, dryRun: $1))
        }
    }

    private func remove(_ index: Int, force: Bool) throws {
        let word = word(index)
        let result = try run("remove \(word), force: \(force)", force: force) {
            try AccessOperations(view: $0).remove(MachineRequest(node: word, force: force, dryRun: $1))
        }
        if result != nil { #expect(!members.contains(index), story) }
    }

    /// The successor is a member or a machine that waits.
    private func replace(_ index: Int, force: Bool, bySpare: Bool) throws {
        let successor = bySpare ? try cluster.join(name(index), with: nil) : pick(members.filter { $0 != index })
        let (word, id) = (word(index), "\(cluster.id(successor))")
        try run("\(successor) replaces \(word), force: \(force)", force: force, switchingOff: index) {
            var request = MachineRequest(node: id, force: force, dryRun: $1)
            request.replace = word
            return try AccessOperations(view: $0).approve(request)
        }
        cluster.start(index)
        cluster.wait(20)
    }

    private func letIn(_ index: Int) throws {
        let id = "\(cluster.id(index))"
        try run("approve \(index)", force: true) {
            var request = MachineRequest(node: id, force: true, dryRun: $1)
            request.undoRemoval = true
            return try AccessOperations(view: $0).approve(request)
        }
    }

    private func restoreAdmin(goesBack: Bool) throws {
        guard let backup = backups[admin] else { return }
        history.append("\(admin) is restored")
        let before = connections
        cluster.restore(backup, on: admin)
        #expect(connections == before, story)
        if goesBack { try recover(on: admin, replace: nil, local: true) }
    }

    private func recover(on index: Int, replace: String?, local: Bool) throws {
        let code = cluster.code.text
        try run("recover on \(index), replace: \(replace ?? "-"), local: \(local)", on: index) {
            var request = RecoveryRequest(recoveryCode: code, force: true, dryRun: $1)
            request.replace = replace
            request.local = local
            return try RecoveryOperations(view: $0).recover(request)
        }
    }

    func letEveryMachineIn() throws {
        for index in running where !members.contains(index) { try letIn(index) }
        cluster.wait(60)
        let view = try cluster.view(admin)
        for index in running {
            #expect(view.gossip.isLive(cluster.id(index)), story)
            #expect(try view.claim(of: cluster.id(index)) != nil, story)
        }
    }

    // MARK: The properties

    /// - Returns: nil if the command is refused.
    @discardableResult
    private func run(
        _ words: String, on machine: Int? = nil, force: Bool = false, switchingOff absent: Int? = nil,
        _ command: @escaping Command
    ) throws -> AccessResult? {
        history.append(words)
        let (index, before, earlier) = (machine ?? admin, connections, members)
        let subnets = earlier.map(cluster.subnet)
        let waiting = earlier.filter {
            let pin = cluster.simulation.nodes[$0].gossip?.ledger?.own.pin
            return pin != nil && pin != cluster.subnet($0)
        }
        if let absent { cluster.switchOff(absent) }
        let forecast = Result { try cluster.run(on: index) { try command($0, true) } }
        #expect(cluster.effects.isEmpty, story)
        let result: AccessResult
        do {
            result = try cluster.run(on: index) { try command($0, false) }
        } catch let refusal as ControlError {
            history.append("  refused: \(refusal.message)")
            switch forecast {
            case .failure(let foreseen): #expect((foreseen as? ControlError) == refusal, story)
            case .success(let foreseen): #expect(foreseen.notes.contains { $0.contains("needs --force") }, story)
            }
            return nil
        }
        let (foreseen, effects) = (try forecast.get(), result.effects ?? [])
        history += effects.map { "  " + $0 }
        #expect([foreseen.message] + foreseen.notes == [result.message] + result.notes, story)
        #expect(foreseen.effects == result.effects, story)
        admin = index
        cluster.wait(40)

        let after = connections
        for connection in after.subtracting(before) {
            let inherited = Connection(
                sender: predecessor(of: connection.sender, effects) ?? connection.sender,
                receiver: predecessor(of: connection.receiver, effects) ?? connection.receiver, port: connection.port)
            #expect(isNamed(connection, as: "gain", effects) || before.contains(inherited), "\(connection)\n\(story)")
        }
        for connection in before.subtracting(after)
        where Set(members).isSuperset(of: [connection.sender, connection.receiver]) {
            #expect(isNamed(connection, as: "lose", effects), "\(connection)\n\(story)")
        }
        for (machine, subnet) in zip(earlier, subnets) {
            func says(_ phrase: String) -> Bool {
                effects.contains { $0.contains("(\(cluster.id(machine).short)) \(phrase)") }
            }
            let (isOut, hasMoved) = (!members.contains(machine), cluster.subnet(machine) != subnet)
            #expect(isOut == (says("is removed") || says("is cut off")), "\(machine)\n\(story)")
            guard !isOut, let subnet else { continue }
            #expect(hasMoved == says("moves"), "\(machine)\n\(story)")
            let isInUse = cluster.containers[NodeSubnet(node: cluster.id(machine), subnet: subnet)] != nil
            // No recovery can hold back a machine that waits for a subnet.
            let hasWaited = words.hasPrefix("recover") && waiting.contains(machine)
            #expect(force || hasWaited || !hasMoved || !isInUse, "\(machine)\n\(story)")
        }
        return result
    }

    private func predecessor(of index: Int, _ effects: [String]) -> Int? {
        guard let line = effects.first(where: { $0.hasSuffix("(\(cluster.id(index).short)) takes its place") }) else {
            return nil
        }
        return cluster.simulation.nodes.indices.first { line.contains("(\(cluster.id($0).short)) is removed") }
    }

    /// Looks for a line such as "shop1, shop2 gain tcp/22 to hq".
    private func isNamed(_ connection: Connection, as verb: String, _ effects: [String]) -> Bool {
        func lists(_ text: Substring, _ index: Int) -> Bool {
            let id = cluster.id(index).short
            // The name of a machine that was no member is the one that it had when it last was.
            let listed = cluster.simulation.roster(of: admin)?.machines[cluster.id(index)]?.names ?? []
            let (names, shown) = (listed + [name(index)], text.replacing(#/ and \d+ more$/#, with: ""))
            let entries = shown.split(separator: ", ").map(String.init)
            // A long list omits the names that sort last.
            let isOmitted = shown != text && names.contains { name in entries.allSatisfy { $0 < "\(name) (\(id))" } }
            return isOmitted || entries.contains { $0.contains(id) || names.contains($0) }
        }
        return effects.contains { line in
            guard let match = line.wholeMatch(of: /(.*) (gain|lose)s? (.*) to (.*)/), match.2 == verb else {
                return false
            }
            // The connection is to the machine itself, so the containers that are spared do not matter.
            let receivers = match.4.replacing(#/ \(except ([^()]|\(\w+\))*\)/#, with: "")
            let namesPort = match.3.contains("tcp/\(connection.port)")
            return lists(match.1, connection.sender) && lists(receivers, connection.receiver)
                && namesPort != match.3.hasPrefix("all traffic")
        }
    }
}
