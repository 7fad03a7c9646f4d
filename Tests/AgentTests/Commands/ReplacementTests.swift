import Access
import Addressing
import ControlAPI
import Gossip
import LeaseLedger
import Simulation
import Testing

@testable import Agent
@testable import Keys
@testable import Node

extension OperatedCluster {
    /// hq is the admin. The shops are in the group `shops`, which reaches hq's ports 22 and 5432.
    static func chain() throws -> OperatedCluster {
        let cluster = try managed(["hq", "shop1", "shop2", "shop3"])
        for shop in ["shop1", "shop2", "shop3"] { try cluster.setGroups(of: shop, ["shops"]) }
        try cluster.allow("shops hq tcp/22 tcp/5432")
        try cluster.allow("all all", remove: true)
        cluster.wait()
        return cluster
    }

    @discardableResult func setGroups(of word: String, _ groups: [String]) throws -> AccessResult {
        try run { try AccessOperations(view: $0).setGroups(MachineRequest(node: word, groups: groups, dryRun: nil)) }
    }

    /// Puts an earlier disk back into the same machine.
    func restore(_ disk: SimulatedNode.Disk, on index: Int) {
        simulation.kill(index, power: true)
        simulation.setDisk(index, disk)
        start(index)
        wait(20)
    }

    /// Whether the receiver lets the sender's containers open a connection.
    func admits(from sender: Int, to receiver: Int, port: UInt16) -> Bool {
        guard let table = simulation.nodes[receiver].gossip?.ledger?.table, table[id(sender)] != nil else {
            return false
        }
        let rules = table.policy?.rules(from: id(sender), to: id(receiver)) ?? []
        return rules.contains { $0.allows(.tcp(port...port)) }
    }

    /// A machine as the effects name it.
    func label(_ index: Int, _ name: String) -> String { "\(name) (\(id(index).short))" }
}

@Suite struct RosterEffectTests {
    private let cluster: OperatedCluster

    init() throws { cluster = try OperatedCluster.chain() }

    @Test func `a name that is another's in DNS is listed only for a successor, and earns no advice to replace`() throws
    {
        let seed = try cluster.invite(InvitationRequest(uses: 2))
        let (berlin, paris) = (try cluster.join("web.berlin", with: seed), try cluster.join("web.paris", with: seed))
        cluster.readings.names = NamesStatus(suffix: "felt.internal", port: 8453)
        try cluster.rename(1, to: "web.rome")
        #expect(try cluster.roster().machines[cluster.id(1)]?.name == "shop1")
        let record = try #require(cluster.simulation.nodes[1].gossip?.ledger?.own)
        let note = try #require(try cluster.view().dnsNote(on: record))
        #expect(note.contains(" in DNS. "))
        #expect(!note.contains("--replace"))

        cluster.switchOff(paris)
        try cluster.approve(2) { $0.replace = "web.paris" }
        try cluster.rename(2, to: "web.paris")
        #expect(try cluster.roster().machines[cluster.id(2)]?.name == "web.paris")
        #expect(try cluster.roster().machines[cluster.id(berlin)]?.name == "web.berlin")
    }

    @Test func `an approval takes a subnet from running containers only with force`() throws {
        let spare = try cluster.join("shop3-new", with: cluster.invite())
        let (own, inherited) = (try #require(cluster.subnet(spare)), try #require(cluster.subnet(3)))
        try cluster.runContainers(2, on: spare)
        cluster.switchOff(3)
        let refusal = #expect(throws: ControlError.self) { try cluster.approve(spare) { $0.replace = "shop3" } }
        #expect(refusal?.message.hasSuffix("add --force to proceed anyway") == true)
        #expect(cluster.effects.isEmpty)

        let result = try cluster.approve(spare) {
            $0.replace = "shop3"
            $0.force = true
        }
        let move = "\(cluster.label(spare, "shop3-new")) moves from \(own) to \(inherited); 2 running containers lose"
        #expect(result.effects?.contains { $0.hasPrefix(move) } == true)
        cluster.wait(20)
        #expect(cluster.subnet(spare) == inherited)
    }

    @Test func `node replace lists its changes, with the containers' loss first`() throws {
        let spare = try cluster.join("spare", with: cluster.invite())
        let (own, inherited) = (try #require(cluster.subnet(spare)), try #require(cluster.subnet(3)))
        try cluster.runContainers(2, on: spare)
        cluster.switchOff(3)
        let request = LeaseRequest(node: "shop3", successor: "spare", force: true)
        let change = try cluster.run { try LeaseOperations(view: $0).replace(request) }
        let effects = try #require(change.effects)
        let move = "\(cluster.label(spare, "spare")) moves from \(own) to \(inherited); 2 running containers lose"
        #expect(effects.first?.hasPrefix(move) == true)
        #expect(effects.contains("spare is in shops"))
        #expect(!change.message.contains("containers"))
        #expect(change.notes?.first?.hasSuffix("leasectl node remove \(cluster.id(3).short)") == true)
    }

    @Test(arguments: [0, 2])
    func `a recovery leaves a subnet in use where it is, even with force`(containers: Int) throws {
        let (own, inherited) = (cluster.subnet(1), try #require(cluster.subnet(0)))
        try cluster.runContainers(containers, on: 1)
        cluster.switchOff(0)
        let result = try cluster.recover(on: 1) {
            $0.replace = "hq"
            $0.force = true
        }
        cluster.wait(20)
        #expect(cluster.subnet(1) == (containers == 0 ? inherited : own))
        #expect(
            result.notes.contains { $0.contains("`leasectl reserve self \(inherited) --force`") } == (containers > 0))
        #expect(cluster.admits(from: 2, to: 1, port: 5432))

        let move = LeaseRequest(node: "self", subnet: "\(inherited)", force: true)
        try cluster.run(on: 1) { try LeaseOperations(view: $0).reserve(move) }
        cluster.wait(20)
        #expect(cluster.subnet(1) == inherited)
    }

    @Test func `a replacement names the invitation that it ends, and nothing that cancels out`() throws {
        let lasting = try cluster.invite(InvitationRequest(groups: ["shops"], uses: 50, expires: "never"))
        let shop = try cluster.join("shop4", with: lasting)
        try cluster.allow("hq shop4")
        cluster.switchOff(shop)
        let spare = try cluster.join("shop4", with: nil)
        let result = try cluster.approve(spare) { $0.replace = "shop4" }
        #expect(
            result.effects == [
                "\(cluster.label(shop, "shop4")) is removed, and \(cluster.label(spare, "shop4")) takes its place",
                "invitation \(Roster.Invitation.id(ofKey: lasting).hexadecimal) is cancelled, so further machines need a new one",
                "the cluster's keys change",
            ])
    }

    @Test func `a removal and its event name a member that only the records know`() throws {
        let lasting = try cluster.invite(InvitationRequest(groups: ["shops"], uses: 50, expires: "never"))
        try cluster.join("shop4", with: lasting)
        let newcomer = try cluster.join("shop5", with: lasting, waits: false)
        let id = cluster.id(newcomer)
        cluster.simulation.run(for: .seconds(10)) { simulation in
            [0, 1].allSatisfy { simulation.nodes[$0].gossip?.ledger?.table[id] != nil }
        }
        let before = try cluster.roster(1)
        let effects = try #require(try cluster.remove("shop4").effects)
        let fix = "if it is yours: leasectl node approve \(cluster.id(newcomer))"
        #expect(effects.contains("\(cluster.label(newcomer, "shop5")) is cut off, and waits for approval; \(fix)"))
        let event = try cluster.view(1).describeRosterChange(from: before, to: cluster.roster(1))
        #expect(event.hasSuffix(effects.summary))
    }

    @Test func `a removal names the machine that waits for the subnet`() throws {
        let (own, awaited) = (try #require(cluster.subnet(2)), try #require(cluster.subnet(3)))
        let wish = LeaseRequest(node: "shop2", subnet: "\(awaited)", force: true)
        try cluster.run { try LeaseOperations(view: $0).reserve(wish) }
        cluster.wait()
        let effects = try #require(try cluster.remove("shop3").effects)
        #expect(effects.contains("\(cluster.label(2, "shop2")) moves from \(own) to \(awaited)"))
        cluster.wait(20)
        #expect(cluster.subnet(2) == awaited)
    }

    @Test func `a replacement names each machine that follows into a subnet that is left`() throws {
        let subnets = try (0...3).map { try #require(cluster.subnet($0)) }
        for (name, awaited) in [("shop1", subnets[2]), ("hq", subnets[1])] {
            let wish = LeaseRequest(node: name, subnet: "\(awaited)", force: true)
            try cluster.run { try LeaseOperations(view: $0).reserve(wish) }
            cluster.wait()
        }
        cluster.switchOff(3)
        let effects = try #require(try cluster.approve(2) { $0.replace = "shop3" }.effects)
        cluster.wait(40)
        for (index, name) in ["hq", "shop1", "shop2"].enumerated() {
            let (left, taken) = (subnets[index], subnets[index + 1])
            #expect(cluster.subnet(index) == taken)
            #expect(effects.contains("\(cluster.label(index, name)) moves from \(left) to \(taken)"))
        }
    }

    @Test func `two machines that wait for each other's subnets stay`() throws {
        let subnets = try (0...2).map { try #require(cluster.subnet($0)) }
        for (name, awaited) in [("shop1", subnets[2]), ("shop2", subnets[1])] {
            let wish = LeaseRequest(node: name, subnet: "\(awaited)", force: true)
            try cluster.run { try LeaseOperations(view: $0).reserve(wish) }
            cluster.wait()
        }
        let effects = try #require(try cluster.remove("shop3").effects)
        cluster.wait(40)
        #expect((0...2).map(cluster.subnet) == subnets)
        #expect(!effects.contains { $0.contains("moves") })
    }

    @Test func `closing one port of a rule names only that port`() throws {
        #expect(
            try cluster.allow("shops hq tcp/22", remove: true).effects == [
                "shop1, shop2, shop3 lose tcp/22 to hq", "`allow shops hq tcp/22` is removed",
            ])
    }

    @Test func `a change of rules or groups names the machines that it leaves without any`() throws {
        #expect(
            try cluster.setGroups(of: "shop2", []).effects?.first
                == "no rule is left that connects shop2 to another machine")
        try cluster.allow("all all")
        let effects = try cluster.allow("all all", remove: true).effects
        #expect(effects?.first == "no rule is left that connects shop2 to another machine")
    }

    @Test func `a repeated replacement and an undo bring back no rule that was removed since`() throws {
        try cluster.allow("hq shop3 tcp/22 tcp/80")
        cluster.switchOff(3)
        let spare = try cluster.join("spare", with: nil)
        let predecessor = "\(cluster.id(3))"
        try cluster.approve(spare) { $0.replace = predecessor }
        cluster.wait(20)
        try cluster.allow("hq spare tcp/22", remove: true)
        #expect(try !cluster.approve(spare) { $0.replace = predecessor }.changed)
        #expect(throws: ControlError.self) { try cluster.approve(2) { $0.replace = predecessor } }

        try cluster.approve(3) { $0.undoRemoval = true }
        cluster.start(3)
        cluster.wait(20)
        #expect(cluster.admits(from: 0, to: 3, port: 80))
        #expect(!cluster.admits(from: 0, to: 3, port: 22))
    }

    @Test func `every machine that waits is counted`() throws {
        for number in 0..<20 { try cluster.join("new\(number)", with: nil, waits: false) }
        cluster.wait(10)
        #expect(try cluster.view().accessStatus?.waitingCount == 20)
    }
}

@Suite struct MachineWordTests {
    private let cluster: OperatedCluster

    init() throws { cluster = try OperatedCluster.chain() }

    private func expectRefusal<Reply>(
        naming machines: [Int], sourceLocation: SourceLocation = #_sourceLocation,
        _ command: @escaping @Sendable (ClusterView) throws -> Decision<Reply>
    ) throws {
        let message = try cluster.refusal(sourceLocation: sourceLocation, command).message
        for index in machines { #expect(message.contains(cluster.id(index).short), sourceLocation: sourceLocation) }
    }

    private func expectNoRemoval(of word: String, naming machines: [Int]) throws {
        let (removal, ban) = (
            MachineRequest(node: word, force: true, dryRun: nil), LeaseRequest(node: word, force: true)
        )
        try expectRefusal(naming: machines) { try AccessOperations(view: $0).remove(removal) }
        try expectRefusal(naming: machines) { try KeyOperations(view: $0).ban(ban, generated: ClusterKey()) }
        try expectRefusal(naming: machines) { try LeaseOperations(view: $0).forget(ban) }
    }

    @Test(arguments: [true, false])
    func `a removal by a removed machine's name gives both IDs`(wasReplaced: Bool) throws {
        let successor = try cluster.join("shop3-new", with: cluster.invite())
        cluster.switchOff(3)
        if wasReplaced { try cluster.approve(successor) { $0.replace = "shop3" } } else { try cluster.remove("shop3") }
        #expect(try !cluster.remove("shop3").changed)
        try cluster.rename(successor, to: "shop3")
        try expectNoRemoval(of: "Shop3", naming: [3, successor])
        #expect(try cluster.view().node("shop3", prefersLive: true) == cluster.id(successor))
        // Only a successor gets rules by the name.
        #expect(((try? cluster.allow("hq shop3")) != nil) == wasReplaced)
        #expect(try cluster.remove(cluster.id(successor).short).changed)
    }

    @Test(arguments: ["shop1", "till"])
    func `a name that another machine has or had means neither`(word: String) throws {
        try cluster.rename(1, to: "till")
        try cluster.rename(2, to: word)
        try expectNoRemoval(of: word, naming: [1, 2])
        let (move, rule) = (
            LeaseRequest(node: word), RuleRequest(from: word, to: "all", services: nil, remove: nil, dryRun: nil)
        )
        try expectRefusal(naming: [1, 2]) { try LeaseOperations(view: $0).carryOut(.move, move) }
        try expectRefusal(naming: [1, 2]) { try AccessOperations(view: $0).allow(rule) }
        cluster.switchOff(1)
        try expectNoRemoval(of: word, naming: [1, 2])
    }

    @Test func `a refusal with two IDs says which is which`() throws {
        try cluster.rename(1, to: "till")
        try cluster.rename(2, to: "shop1")
        let request = MachineRequest(node: "shop1", force: true, dryRun: nil)
        let message = try cluster.refusal { try AccessOperations(view: $0).remove(request) }.message
        #expect(message.contains("\(cluster.id(1)) (alive, calls itself \"till\", at "))
        #expect(message.contains("\(cluster.id(2)) (alive, calls itself \"shop1\", at "))
    }

    @Test(arguments: [8, 32]) func `a name that is another machine's ID means neither`(digits: Int) throws {
        let word = String(cluster.id(1).description.prefix(digits))
        try cluster.rename(2, to: word)
        try expectNoRemoval(of: word, naming: [1, 2])
        try cluster.remove(String(cluster.id(1).description.prefix(12)))
        #expect(try cluster.roster().hasRemoved(cluster.id(1)))
    }

    @Test func `a newcomer with a removed machine's name inherits from it`() throws {
        try cluster.remove("shop3")
        let successor = try cluster.join("shop3", with: cluster.invite())
        try cluster.approve(successor) { $0.replace = "shop3" }
        #expect(try cluster.roster().machines[cluster.id(successor)]?.groups == ["shops"])
    }
}

@Suite struct RestoredAdminTests {
    private let cluster: OperatedCluster
    private let backup: SimulatedNode.Disk

    init() throws {
        cluster = try OperatedCluster.chain()
        backup = cluster.simulation.disk(of: 0)
    }

    @Test func `a restored admin can go back to its backup's roster, also after a reboot`() throws {
        try cluster.allow("all all")
        cluster.restore(backup, on: 0)
        #expect(try cluster.roster().rules.contains(.everything))
        cluster.restore(cluster.simulation.disk(of: 0), on: 0)
        let forecast = try cluster.recover(on: 0) {
            $0.local = true
            $0.dryRun = true
        }
        #expect(forecast.effects?.contains("`allow all all` is removed") == true)
        #expect(cluster.admits(from: 1, to: 2, port: 22))
        try cluster.recover(on: 0) { $0.local = true }
        #expect(!cluster.admits(from: 1, to: 2, port: 22))
        #expect(cluster.simulation.disk(of: 0).access?.backupRoster == [])
    }

    /// Starts the backup under a new identity, as on a machine with another /etc/machine-id.
    private func restoreOnAnotherMachine() -> Int {
        cluster.switchOff(0)
        let index = cluster.addMachine("hq")
        var disk = cluster.simulation.disk(of: index)
        disk.access = backup.access
        cluster.simulation.setDisk(index, disk)
        cluster.start(index)
        return index
    }

    @Test(arguments: [true, false])
    func `a plain recovery names --local, which still undoes an intruder's rule`(keepsIdentity: Bool) throws {
        try cluster.allow("all all")
        if keepsIdentity { cluster.restore(backup, on: 0) }
        let admin = keepsIdentity ? 0 : restoreOnAnotherMachine()
        let plain = try cluster.recover(on: admin)
        #expect(plain.notes.contains { $0.hasSuffix("`leasectl access recover --local -`") })
        cluster.wait(20)
        cluster.restore(cluster.simulation.disk(of: admin), on: admin)
        #expect(cluster.admits(from: 1, to: 2, port: 22))

        let local = try cluster.recover(on: admin) { $0.local = true }
        cluster.wait(20)
        #expect(!cluster.admits(from: 1, to: 2, port: 22))
        #expect(cluster.admits(from: 1, to: admin, port: 5432))
        #expect(try cluster.roster(1).hasRemoved(cluster.id(0)) == !keepsIdentity)
        #expect(cluster.simulation.disk(of: admin).access?.backupRoster == [])
        let warnsOfIdentity = local.notes.contains { $0.contains("without /etc/machine-id") }
        #expect(warnsOfIdentity == keepsIdentity)
        #expect(!local.notes.contains { $0.contains("node remove") })
    }

    @Test func `a backup from before the admin's own recovery still undoes an intruder's rule`() throws {
        try cluster.recover(on: 0)
        cluster.wait(20)
        try cluster.allow("all all")
        cluster.restore(backup, on: 0)
        cluster.restore(cluster.simulation.disk(of: 0), on: 0)
        #expect(cluster.admits(from: 1, to: 2, port: 22))

        try cluster.recover(on: 0) { $0.local = true }
        cluster.wait(20)
        #expect(!cluster.admits(from: 1, to: 2, port: 22))
        #expect(cluster.admits(from: 1, to: 0, port: 5432))
    }

    @Test func `a recovery from the newest roster keeps no earlier one`() throws {
        try cluster.allow("all all")
        let result = try cluster.recover(on: 1)
        #expect(!result.notes.contains { $0.contains("--local") })
        #expect(cluster.simulation.disk(of: 1).access?.backupRoster == [])
    }

    @Test(arguments: [true, false])
    func `no member reports a removal that --local has undone knowingly`(keepsIdentity: Bool) throws {
        try cluster.remove("shop3")
        if keepsIdentity { cluster.restore(backup, on: 0) }
        let admin = keepsIdentity ? 0 : restoreOnAnotherMachine()
        let result = try cluster.recover(on: admin) { $0.local = true }
        #expect(result.effects?.contains("\(cluster.label(3, "shop3")) was removed, and is a member again") == true)
        cluster.wait(40)
        for index in [admin, 1, 2] {
            #expect(try cluster.roster(index).machines[cluster.id(3)]?.groups == ["shops"])
            #expect(try cluster.view(index).accessStatus?.restored == nil)
        }
    }

    @Test func `a member reports a removal that the recovery had not heard of`() throws {
        cluster.switchOff(2)
        try cluster.remove("shop3")
        cluster.switchOff(0)
        cluster.switchOff(1)
        cluster.start(2)
        try cluster.recover(on: 2) { $0.local = true }
        cluster.start(1)
        cluster.wait(20)
        #expect(try cluster.view(1).accessStatus?.restored?.map(\.rawValue) == ["\(cluster.id(3))"])
    }

    @Test func `a week after the restore, the backup's roster is gone, and the recovery says so`() throws {
        try cluster.allow("all all")
        cluster.restore(backup, on: 0)
        var later = cluster.simulation.disk(of: 0)
        later.time = later.time + .seconds(8 * 86_400)
        cluster.restore(later, on: 0)
        let result = try cluster.recover(on: 0) { $0.local = true }
        #expect(result.notes.contains { $0.contains("--local undoes nothing") })
        #expect(result.traffic == [])
    }

    @Test func `an admin that was never restored keeps no earlier roster`() throws {
        cluster.switchOff(3)
        try cluster.allow("all all")
        cluster.start(3)
        #expect(cluster.simulation.disk(of: 0).access?.backupRoster == [])
    }

    @Test(arguments: [nil, "hq"])
    func `a backup from before the admin was rebuilt opens no port that was closed since`(replace: String?) throws {
        let subnet = cluster.subnet(0)
        cluster.switchOff(0)
        let rebuilt = try cluster.join("hq", with: nil)
        try cluster.recover(on: rebuilt)
        cluster.wait(20)
        try cluster.allow("shops hq tcp/22", remove: true, on: rebuilt)
        cluster.switchOff(rebuilt)
        cluster.restore(backup, on: 0)
        let result = try cluster.recover(on: 0) {
            $0.force = true
            $0.replace = replace
        }
        cluster.wait(30)
        #expect(result.traffic?.filter { !$0.contains("clients and devices") } == [])
        #expect(cluster.admits(from: 1, to: 0, port: 5432))
        #expect(!cluster.admits(from: 1, to: 0, port: 22))
        #expect(cluster.subnet(0) == subnet)
    }

    @Test func `a recovery takes no rules from a machine that was removed earlier`() throws {
        try cluster.allow("shop3 all")
        try cluster.remove("shop3")
        let result = try cluster.recover(on: 1) { $0.replace = "shop3" }
        #expect(result.traffic == [])
        #expect(!cluster.admits(from: 1, to: 2, port: 22))
    }

    @Test func `going back to a backup moves no machine out of its subnet`() throws {
        let subnet = try #require(cluster.subnet(3))
        try cluster.remove("shop3")
        try cluster.run { try LeaseOperations(view: $0).reserve(LeaseRequest(node: "shop2", subnet: "\(subnet)")) }
        cluster.wait(20)
        cluster.restore(backup, on: 0)
        let effects = try cluster.recover(on: 0) { $0.local = true }.effects
        cluster.wait(40)
        #expect(effects?.contains("\(cluster.label(3, "shop3")) moves from \(subnet) to another subnet") == true)
        #expect(cluster.subnet(2) == subnet)
    }
}
