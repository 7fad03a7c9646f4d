import Addressing
import Dataplane
import LeaseLedger
import Testing

@testable import Routing

/// This machine is 10.0.N.1 in the networks 1 and 2. A peer's networks are those of its underlay and of its path.
@Suite struct UnderlayTrialTests {
    private struct Bench {
        var trial = UnderlayTrial(nodeID: NodeID(bits: 1))
        var now = Instant(nanoseconds: 1 << 40)
        var underlay: UInt32 = 1
        var pings = 0

        static func address(_ network: UInt32, _ host: UInt32 = 1) -> AnyIPAddress {
            .v4(IPv4Address(bits: 0x0A00_0000 | network << 8 | host))
        }

        mutating func run(_ peers: [UnderlayTrial.Peer], working: [UInt32]) {
            let all = [Self.address(1), Self.address(2)]
            _ = trial.handle(.surveyed(peers, underlay: Self.address(underlay), addresses: all), at: now)
            pings = 0
            while let next = trial.nextDeadline {
                now = next
                for effect in trial.handle(.tick, at: now) {
                    if case .move(let address) = effect { underlay = (address.v4?.bits ?? 0) >> 8 & 255 }
                    guard case .ping(let node, let endpoint) = effect, let target = endpoint.address.v4 else {
                        continue
                    }
                    pings += 1
                    if working.contains(target.bits >> 8 & 255) {
                        _ = trial.handle(.heard(node, from: endpoint), at: now)
                    }
                }
            }
        }
    }

    private func peer(_ host: UInt32, in networks: [UInt32], isReached: Bool = true) -> UnderlayTrial.Peer {
        let routes = networks.map {
            UnderlayTrial.Route(
                endpoint: Endpoint(address: Bench.address($0, host), port: 8473),
                exit: .init(source: Bench.address($0), isOnLink: true))
        }
        return UnderlayTrial.Peer(nodeID: NodeID(bits: UInt128(host)), routes: routes, isReached: isReached)
    }

    @Test(arguments: [true, false]) func `one neighbour keeps the underlay, even while it is down`(isReached: Bool) {
        var bench = Bench()
        bench.run([peer(2, in: [1], isReached: isReached), peer(3, in: [2]), peer(4, in: [2])], working: [1, 2])
        #expect(bench.underlay == 1 && bench.pings == 0)
    }

    @Test func `an underlay that works stays although gossip takes another network, and is tested once`() {
        var bench = Bench()
        for isFirst in [true, false] {
            bench.run([peer(2, in: [1, 2])], working: [1, 2])
            #expect(bench.underlay == 1 && (bench.pings > 0) == isFirst)
        }
    }

    @Test func `the underlay moves only to where peers answer without NAT`() {
        var bench = Bench()
        var translated = peer(2, in: [2])
        translated.isTranslated = true
        bench.run([translated], working: [2])
        bench.run([peer(2, in: [2])], working: [])
        #expect(bench.underlay == 1)
        bench.run([peer(2, in: [2])], working: [2])
        #expect(bench.underlay == 2)
    }

    @Test func `after an outage the underlay returns to its LAN, and gives that up if the peer does not follow`() {
        var bench = Bench()
        let steps: [(peer: [UInt32], working: [UInt32], underlay: UInt32)] = [
            ([1], [1, 2], 1), ([1, 2], [2], 2), ([2], [2], 2), ([2, 1], [1, 2], 1), ([2, 1], [1, 2], 2),
            ([2, 1], [1, 2], 2),
        ]
        for step in steps {
            bench.run([peer(2, in: step.peer)], working: step.working)
            #expect(bench.underlay == step.underlay, "\(step)")
        }
    }
}
