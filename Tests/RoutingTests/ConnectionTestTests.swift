import Addressing
import Dataplane
import LeaseLedger
import Testing

@testable import Routing

extension ConnectionTest {
    fileprivate var packets: Round { rounds.flatMap(\.self) }
}

@Suite struct ConnectionTestTests {
    private let container = IPv4Address(bits: 0x0AF4_0702)

    /// - Parameter client: the number of the sender that has a connection to each port.
    private func test(
        isTCP: Bool = true, peers: Int = 1, ports: [UInt16], isMetered: Bool = false, client: Int? = nil
    ) -> ConnectionTest {
        let host = AnyIPAddress.v4(IPv4Address(bits: 0xC0A8_3202))
        let senders = (0..<peers).map { number in
            var record = NodeRecord(
                nodeID: NodeID(bits: UInt128(number)), publicKey: [], version: RecordVersion(sequence: 1, runNonce: 1),
                name: "n", fingerprint: 0, endpoint: Endpoint(address: host, port: 8_473), publicIP: host,
                backend: .hostGateway, software: "test")
            record.claim = (try? IPv4Block(parsing: "10.245.\(number).0/24")).map {
                Claim(subnet: $0, claimClass: .tentative, epoch: 1)
            }
            return record
        }
        let listeners = ports.map { port in
            var listener = Listener(address: container, port: port, isTCP: isTCP)
            if let client { listener.clients = [IPv4Address(bits: 0x0AF5_0002 + UInt32(client) << 8)] }
            return listener
        }
        return ConnectionTest(
            isTCP: isTCP, from: senders, to: [container], listeners: listeners, rules: nil, isMetered: isMetered)
    }

    @Test func `each port that is in use gets two packets, after those to the arbitrary port`() {
        let test = test(ports: [80, 5_432])
        #expect(test.packets.map(\.target.port) == [33_434, 33_434, 80, 80, 5_432, 5_432])
        #expect(test.triesAllPorts)
    }

    @Test(arguments: [2, 3, 8, 9, 200])
    func `up to eight peers try each port, and that is proof in a cluster of any size`(peers: Int) {
        let test = test(peers: peers, ports: [80, 5_432])
        #expect(test.rounds.map { Set($0.map(\.sender)).count } == Array(repeating: min(peers, 8), count: 3))
        #expect(test.triesAllPorts)
    }

    @Test(arguments: [(false, 8), (true, 2)])
    func `a peer with a connection to a port is among those that try it`(isMetered: Bool, packets: Int) {
        let test = test(peers: 200, ports: [5_432], isMetered: isMetered, client: 150)
        #expect(test.rounds[1].first?.sender == NodeID(bits: 150))
        #expect(test.rounds[1].count == packets)
    }

    @Test func `a test proves nothing without a service, or with more than it may try`() {
        #expect(!test(ports: []).triesAllPorts)
        #expect(!test(isTCP: false, ports: [40_000]).triesAllPorts)
        #expect(!test(ports: Array(1...65)).triesAllPorts)
        #expect(!test(ports: Array(1...9), isMetered: true).triesAllPorts)
    }
}
