import Addressing
import LeaseLedger
import Simulation
import Testing

@testable import Gossip

/// Reports and tests across a metered uplink. Node 0 is public and the contact; the others are behind routers.
@Suite final class UplinkBudgetTests {
    private var cluster: SimulatedCluster
    private var number: UInt64 = 0
    private let contact = 0
    private let offices = [1, 2]
    private let shop = 3

    init() throws {
        cluster = SimulatedCluster(seed: 1, settings: try testSettings("10.244.0.0/16"))
        cluster.network.latency = .milliseconds(5) ... .milliseconds(25)
        for _ in 0..<4 { cluster.addNode() }
        for index in 1..<4 { cluster.addSite([index], behind: .filtering, firstHost: UInt32(index)) }
        cluster.meter(shop)
        for index in 0..<4 { cluster.start(index, seeds: index == 0 ? [] : [0]) }
        cluster.run(for: .seconds(60))
        report(1)
    }

    /// By the shop, on its uplink.
    private var bytesSent: Int { cluster.nodes[shop].bytesSent - cluster.nodes[shop].bytesSentOnLAN }

    private func id(_ index: Int) -> NodeID { cluster.nodes[index].identity.nodeID }

    private func report(_ content: UInt8, faults: Set<UInt64> = []) {
        cluster.give(.report(OwnReport(bytes: [content], content: [content], faults: faults)), to: shop)
        cluster.run(for: .milliseconds(200))
    }

    private func ask(_ request: PeerRequest, of peer: Int, on asker: Int) -> PeerReply? {
        number += 1
        cluster.give(.request(request, to: id(peer), number: number), to: asker)
        cluster.run(for: .milliseconds(200))
        return cluster.nodes[asker].replies[number]
    }

    private func shopsReport(on asker: Int) -> (bytes: [UInt8], age: UInt32?)? {
        guard case .answered(.status(let bytes, let age)) = ask(.reportStatus, of: shop, on: asker) else { return nil }
        return (bytes, age)
    }

    private func permits(on askers: [Int], for peer: Int) -> Int {
        askers.count { ask(.permitTest(of: id(peer)), of: peer, on: $0) == .answered(.permit(true)) }
    }

    @Test func `every asker gets the report with its age, and the machine sends nothing for it`() {
        cluster.run(for: .seconds(30))
        let before = cluster.nodes[shop].datagramsSent
        for asker in [contact] + offices {
            let report = shopsReport(on: asker)
            #expect(report?.bytes == [1])
            #expect(report?.age == 30)
        }
        #expect(cluster.nodes[shop].datagramsSent == before)
    }

    @Test func `an unchanged report is renewed after ten minutes`() {
        cluster.run(for: .seconds(590))
        #expect(shopsReport(on: offices[0])?.age == 590)
        cluster.run(for: .seconds(40))
        #expect(shopsReport(on: offices[0])?.age ?? .max < 40)
    }

    @Test func `a spent allowance holds back changes, but no new problem`() {
        for round in 0..<600 { report(UInt8(round % 2), faults: round.isMultiple(of: 2) ? [] : [1]) }
        report(7)
        #expect(shopsReport(on: offices[0])?.bytes == [1])
        report(8, faults: [2])
        #expect(shopsReport(on: offices[0])?.bytes == [8])
        report(9)
        cluster.run(for: .seconds(600))
        #expect(shopsReport(on: offices[0])?.bytes == [9])
    }

    @Test func `a problem that keeps coming and going costs no more than the allowance`() {
        let before = bytesSent
        for round in 0..<2_000 { report(UInt8(round % 2), faults: round.isMultiple(of: 2) ? [] : [1]) }
        // The answers take the rest.
        #expect(bytesSent - before < Allowance.capacity * 2 / 3)
    }

    @Test func `a contact that restarts gets the report again`() {
        cluster.kill(contact)
        cluster.start(contact, seeds: [])
        cluster.run(for: .seconds(5))
        #expect(shopsReport(on: offices[0])?.bytes == [1])
    }

    @Test func `all askers share the tests, and earn new ones with time`() {
        let askers = Array(repeating: offices + [contact], count: 5).flatMap(\.self)
        #expect(permits(on: askers, for: shop) == 4)
        cluster.run(for: .seconds(2 * 3_600))
        #expect(permits(on: askers, for: shop) == 1)
        #expect(permits(on: Array(repeating: offices[0], count: 10), for: offices[1]) == 10)
    }

    @Test func `the machine's own tests leave room for its reports`() {
        #expect(permits(on: Array(repeating: shop, count: 10), for: contact) == 3)
        report(2, faults: [1])
        report(3)
        #expect(shopsReport(on: offices[0])?.bytes == [3])
    }

    @Test func `a command on an idle path waits for a slow contact, and is sent once`() {
        let office = offices[0]
        for isActive in [true, false] {
            cluster.give(.activity(isActive ? .woken : .ordinary, of: id(shop)), to: office)
            cluster.give(.activity(isActive ? .woken : .ordinary, of: id(office)), to: shop)
            cluster.run(for: .seconds(10))
        }
        cluster.network.links[contact] = SlowLink(roundTrip: .seconds(2))
        cluster.run(for: .seconds(300))
        let before = cluster.nodes[shop].datagramsSent
        _ = ask(.command(.release, dryRun: true), of: shop, on: office)
        cluster.run(for: .seconds(6))
        guard case .answered = cluster.nodes[office].replies[number] else {
            return _ = Issue.record("the command has got no answer")
        }
        // A beacon or a ping may come in between.
        #expect(cluster.nodes[shop].datagramsSent - before <= 3)
    }

    @Test func `a path in use outlasts the only contact, and carries the reports`() {
        let office = offices[0]
        cluster.give(.activity(.woken, of: id(shop)), to: office)
        cluster.give(.activity(.woken, of: id(office)), to: shop)
        cluster.run(for: .seconds(10))
        cluster.kill(contact, power: true)
        cluster.run(for: .seconds(900))
        let before = bytesSent
        cluster.run(for: .seconds(1_200))
        #expect((bytesSent - before) * 72 < 1_500_000)
        #expect(cluster.nodes[office].gossip?.isLive(id(shop)) == true)
        #expect(cluster.nodes[shop].gossip?.worksDirectly(id(office)) == true)
        report(2, faults: [1])
        #expect(shopsReport(on: office)?.bytes == [2])
    }
}
