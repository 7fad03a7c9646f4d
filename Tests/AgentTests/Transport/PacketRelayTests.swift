import Addressing
import LeaseLedger
import Testing

@testable import Agent

/// Where a relay sends WireGuard's packets.
@Suite struct PacketRelayTests {
    private let now = Instant(nanoseconds: 1 << 40)

    private func endpoint(_ port: UInt16) -> Endpoint {
        Endpoint(address: .v4(IPv4Address(bits: 0xC000_0201)), port: port)
    }

    /// A message with the header's first words, little-endian.
    private func packet(_ words: [UInt32], length: Int) -> ArraySlice<UInt8> {
        var bytes = words.flatMap { word in (0..<4).map { UInt8(truncatingIfNeeded: word >> (8 * $0)) } }
        bytes += Array(repeating: 0, count: length - bytes.count)
        return bytes[...]
    }

    private func initiation(_ index: UInt32) -> ArraySlice<UInt8> { packet([1, index], length: 148) }
    private func response(_ index: UInt32, to: UInt32) -> ArraySlice<UInt8> { packet([2, index, to], length: 92) }
    private func data(to index: UInt32) -> ArraySlice<UInt8> { packet([4, index], length: 64) }

    /// Both nodes begin a handshake; the first one's is answered.
    private func connected() -> RelayedTraffic {
        var traffic = RelayedTraffic()
        #expect(traffic.destinations(of: initiation(1), from: endpoint(10), on: 0, at: now) == [])
        #expect(traffic.destinations(of: initiation(2), from: endpoint(20), on: 1, at: now) == [endpoint(10)])
        #expect(traffic.destinations(of: response(3, to: 2), from: endpoint(10), on: 0, at: now) == [endpoint(20)])
        #expect(traffic.destinations(of: data(to: 3), from: endpoint(20), on: 1, at: now) == [endpoint(10)])
        #expect(traffic.destinations(of: data(to: 2), from: endpoint(10), on: 0, at: now) == [endpoint(20)])
        return traffic
    }

    @Test func `two nodes reach each other after a handshake`() { _ = connected() }

    @Test func `a stranger neither gets the data nor sends any`() {
        var traffic = connected()
        let stranger = endpoint(66)
        for side in [0, 1] {
            #expect(traffic.destinations(of: data(to: 2), from: stranger, on: side, at: now) == [])
            #expect(traffic.destinations(of: response(9, to: 2), from: stranger, on: side, at: now) == [])
            _ = traffic.destinations(of: initiation(9), from: stranger, on: side, at: now + .seconds(1))
        }
        #expect(traffic.destinations(of: data(to: 3), from: endpoint(20), on: 1, at: now) == [endpoint(10)])
        #expect(traffic.destinations(of: data(to: 2), from: endpoint(10), on: 0, at: now) == [endpoint(20)])
    }

    @Test func `the data follows a node to a new address once it has proven that it receives there`() {
        var traffic = connected()
        let later = now + .seconds(20)
        #expect(traffic.destinations(of: initiation(5), from: endpoint(21), on: 1, at: later) == [endpoint(10)])
        #expect(traffic.destinations(of: response(6, to: 5), from: endpoint(10), on: 0, at: later) == [endpoint(21)])
        #expect(traffic.destinations(of: data(to: 2), from: endpoint(10), on: 0, at: later) == [endpoint(20)])
        #expect(traffic.destinations(of: data(to: 6), from: endpoint(21), on: 1, at: later) == [endpoint(10)])
        #expect(traffic.destinations(of: data(to: 5), from: endpoint(10), on: 0, at: later) == [endpoint(21)])
    }

    @Test func `a flood of handshakes from strangers is passed on at a low rate, and does not stop the nodes`() {
        var traffic = connected()
        var passed = 0
        for number in 0..<1_000 {
            let moment = now + .milliseconds(100 + number)
            passed +=
                traffic.destinations(
                    of: initiation(UInt32(100 + number)), from: endpoint(UInt16(1_000 + number)), on: 0, at: moment
                ).count
        }
        #expect(passed <= 20)
        let later = now + .seconds(2)
        #expect(traffic.destinations(of: initiation(7), from: endpoint(10), on: 0, at: later) == [endpoint(20)])
        #expect(traffic.destinations(of: response(8, to: 7), from: endpoint(20), on: 1, at: later) == [endpoint(10)])
    }

    @Test func `a node whose router has given it another port is found there by the next handshake`() {
        var traffic = connected()
        let later = now + .seconds(90)
        #expect(traffic.destinations(of: data(to: 3), from: endpoint(21), on: 1, at: later) == [])
        #expect(
            traffic.destinations(of: initiation(5), from: endpoint(10), on: 0, at: later) == [
                endpoint(20), endpoint(21),
            ])
        #expect(traffic.destinations(of: response(6, to: 5), from: endpoint(21), on: 1, at: later) == [endpoint(10)])
        #expect(traffic.destinations(of: data(to: 6), from: endpoint(10), on: 0, at: later) == [endpoint(21)])
        #expect(traffic.destinations(of: data(to: 5), from: endpoint(21), on: 1, at: later) == [endpoint(10)])
    }

    @Test func `what is no message of WireGuard is dropped`() {
        var traffic = connected()
        for bytes in [[], [4, 0, 0, 0], Array(repeating: 0xFF, count: 100), Array("FL".utf8)] as [[UInt8]] {
            #expect(traffic.destinations(of: bytes[...], from: endpoint(10), on: 0, at: now) == [])
        }
        #expect(traffic.destinations(of: packet([1, 1], length: 149), from: endpoint(10), on: 0, at: now) == [])
    }

    @Test func `each pair has ports of its own, the same after a restart`() throws {
        let nodes = (1...4).map { NodeID(bits: UInt128($0) * 0x1234_5678_9ABC_DEF1) }
        let ports: ClosedRange<UInt16> = 47_100...47_104
        let relay = PacketRelay(ports: ports)
        let address = endpoint(0).address
        let first = try #require(relay.port(for: nodes[0], at: address, toReach: nodes[1]))
        let second = try #require(relay.port(for: nodes[1], at: address, toReach: nodes[0]))
        let third = try #require(relay.port(for: nodes[2], at: address, toReach: nodes[3]))
        #expect(Set([first, second, third]).count == 3 && [first, second, third].allSatisfy(ports.contains))
        #expect(relay.port(for: nodes[0], at: address, toReach: nodes[1]) == first)
        // The fifth port is one too few for a third pair.
        #expect(relay.port(for: nodes[0], at: address, toReach: nodes[2]) == nil)
    }

    @Test func `a pair's ports pass nothing from other addresses`() throws {
        let (relay, nodes) = (PacketRelay(ports: 47_110...47_111), [NodeID(bits: 1), NodeID(bits: 2)])
        let (own, other) = (IPv4Address(bits: 0x7F00_0001), IPv4Address(bits: 0x7F00_0009))
        let ports = try [0, 1].map {
            Endpoint(
                address: .v4(own), port: try #require(relay.port(for: nodes[$0], at: .v4(own), toReach: nodes[1 - $0])))
        }
        let (receiver, sender) = (try #require(UDPSocket.onLoopback()), try #require(UDPSocket.onLoopback()))
        var (received, rounds): ([[UInt8]], Int) = ([], 0)
        receiver.receive(
            beforeSleep: {
                rounds += 1
                if received.count >= 2 || rounds > 100 { receiver.stop() }
                receiver.send(Array(initiation(1)), to: ports[0], from: .v4(own))
                sender.send(Array(initiation(9)), to: ports[1], from: .v4(other))
                sender.send(Array(initiation(2)), to: ports[1], from: .v4(own))
                return 300
            }, datagrams: { received += $0.map(\.bytes) }, unreachable: { _ in })
        #expect(Set(received) == [Array(initiation(2))])
    }
}
