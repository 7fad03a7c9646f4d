import Addressing
import LeaseLedger
import Testing

@testable import Gossip
@testable import Paths

@Suite struct FlowRenewalTests {
    private let target = FlowRenewal.Target(node: NodeID(bits: 1), endpoint: NodeRecord.ofTest(1).endpoint)

    /// Plays ten minutes without a path.
    /// - Returns: the seconds at which the node falls silent or ends its silence, and its number of pings.
    private func play(answeredFrom start: Int?) -> (changes: [Int], pings: Int) {
        var renewal = FlowRenewal()
        renewal.noteDoubt(.zero)
        var (changes, pings) = ([Int](), 0)
        for second in 0..<600 {
            let now = Instant.zero + .seconds(second)
            guard let due = renewal.nextDeadline, due <= now else { continue }
            for effect in renewal.advance(among: [target], now) {
                if effect == .changed(target.node) { changes.append(second) }
                guard effect == .pingFromSparePort(target) else { continue }
                pings += 1
                if let start, second >= start { renewal.noteAnswerAtSparePort(from: target, now) }
            }
        }
        return (changes, pings)
    }

    @Test func `a node without an uplink never falls silent, and pings about once a minute`() {
        let (changes, pings) = play(answeredFrom: nil)
        #expect(changes == [])
        #expect((9...12).contains(pings))
    }

    @Test(arguments: [0, 16, 46, 106, 200])
    func `a spoilt flow gets 200 seconds of silence within five minutes`(start: Int) throws {
        let changes = play(answeredFrom: start).changes
        try #require(changes.count >= 2)
        #expect(changes[1] - changes[0] == 200)
        #expect(changes[1] - start < 290)
    }

    @Test(arguments: [true, false])
    func `a path to another site does not stand in for one to a public peer`(publicPeerAnswers: Bool) throws {
        var (own, site, office) = (NodeRecord.ofTest(0), NodeRecord.ofTest(1), NodeRecord.ofTest(2))
        (own.isBehindNAT, site.isBehindNAT) = (true, true)
        site.endpoints = [Endpoint(address: try AnyIPAddress(parsing: "198.18.1.2"), port: 8473)]
        office.endpoints = [Endpoint(address: try AnyIPAddress(parsing: "198.18.2.2"), port: 8473)]
        var paths = PathTable(
            identity: try GossipConfiguration(ofTest: own, hasSeeds: false).identity, verify: { _, _, _ in true },
            seed: 1)
        _ = paths.handle(.own(own, overlay: try IPv4Block(parsing: "10.244.0.0/16")), at: .zero)
        for peer in [site, office] { _ = paths.handle(.record(peer), at: .zero) }
        for peer in publicPeerAnswers ? [site, office] : [site] {
            _ = paths.handle(.pinged(peer.nodeID, sequence: 1), at: .zero)
            _ = paths.handle(.acknowledged(sequence: 1, by: peer.nodeID, from: Destination(peer.endpoint)), at: .zero)
        }
        let effects = (1...20).flatMap { paths.handle(.tick, at: .zero + .seconds($0)) }
        #expect(paths.works(site.nodeID))
        #expect(effects.contains(.pingFromSparePort(office.nodeID, to: office.endpoint)) != publicPeerAnswers)
    }

    @Test(arguments: [true, false])
    func `a peer behind NAT is pinged if a seed leads to it, even one that resolves late`(isSeed: Bool) throws {
        var (own, office) = (NodeRecord.ofTest(0), NodeRecord.ofTest(1))
        (own.isBehindNAT, office.isBehindNAT) = (true, true)
        let forward = Endpoint(address: try AnyIPAddress(parsing: "198.18.2.2"), port: 8473)
        let elsewhere = Endpoint(address: try AnyIPAddress(parsing: "198.18.3.2"), port: 8473)
        var paths = PathTable(
            identity: try GossipConfiguration(ofTest: own, hasSeeds: false).identity, verify: { _, _, _ in true },
            seed: 1)
        _ = paths.handle(.own(own, overlay: try IPv4Block(parsing: "10.244.0.0/16")), at: .zero)
        _ = paths.handle(.record(office, stored: forward), at: .zero)
        func pings(during seconds: Range<Int>) -> Bool {
            let effects = seconds.flatMap { paths.handle(.tick, at: .zero + .seconds($0)) }
            return effects.contains(.pingFromSparePort(office.nodeID, to: forward))
        }
        #expect(!pings(during: 0..<60))
        _ = paths.handle(.seeds([isSeed ? forward : elsewhere]), at: .zero + .seconds(60))
        #expect(pings(during: 60..<80) == isSeed)
    }

    @Test func `an answer at the usual port prevents the silence`() {
        var renewal = FlowRenewal()
        renewal.noteDoubt(.zero)
        renewal.noteAnswerAtSparePort(from: target, .zero)
        #expect(renewal.advance(among: [target], .zero) == [.probe(target)])
        #expect(renewal.noteContact() == [])
        #expect(renewal.nextDeadline == nil)
        #expect(renewal.silenced == nil)
    }
}
