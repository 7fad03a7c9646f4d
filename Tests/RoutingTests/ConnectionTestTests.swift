import Addressing
import Dataplane
import LeaseLedger
import Testing

@testable import Routing

@Suite struct ConnectionTestTests {
    private let container = IPv4Address(bits: 0x0AF4_0702)

    private func test(
        isTCP: Bool = true, versions: [String] = ["0.4.1"], ports: [UInt16], isMetered: Bool = false
    ) -> ConnectionTest {
        let host = AnyIPAddress.v4(IPv4Address(bits: 0xC0A8_3202))
        let senders = versions.enumerated().map { number, software in
            NodeRecord(
                nodeID: NodeID(bits: UInt128(number)), publicKey: [], version: RecordVersion(sequence: 1, runNonce: 1),
                name: "n", fingerprint: 0, endpoint: Endpoint(address: host, port: 8_473), publicIP: host,
                backend: .hostGateway, software: software)
        }
        let listeners = ports.map { Listener(address: container, port: $0, isTCP: isTCP) }
        return ConnectionTest(
            isTCP: isTCP, from: senders, to: [container], listeners: listeners, rules: nil, isMetered: isMetered)
    }

    @Test func `each port that is in use gets two packets, after those to the arbitrary port`() {
        let test = test(ports: [80, 5_432])
        #expect(test.packets.map(\.target.port) == [33_434, 33_434, 80, 80, 5_432, 5_432])
        #expect(test.triesAllPorts)
    }

    @Test func `a version that may complete a handshake calls no application`() {
        let old = test(versions: ["0.4.0~git20270101.1625.e254773"], ports: [80])
        #expect(old.packets.map(\.target.port) == [33_434, 33_434])
        #expect(!old.triesAllPorts)
        let mixed = test(versions: ["0.4.0", "0.4.1~git20270102.0230.0123456"], ports: [80])
        #expect(mixed.packets.suffix(2).map(\.sender) == [NodeID(bits: 1), NodeID(bits: 1)])
        #expect(test(isTCP: false, versions: ["0.4.0"], ports: [53]).triesAllPorts)
    }

    @Test func `a test proves nothing without a service, or with more than it may try`() {
        #expect(!test(ports: []).triesAllPorts)
        #expect(!test(isTCP: false, ports: [40_000]).triesAllPorts)
        #expect(!test(ports: Array(1...65)).triesAllPorts)
        #expect(!test(ports: Array(1...9), isMetered: true).triesAllPorts)
    }
}
