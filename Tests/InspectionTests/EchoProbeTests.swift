import Addressing
import NetworkTestSupport
import TestNeeds
import Testing

@testable import Inspection

@Suite struct EchoProbeTests {
    private let target = AnyIPAddress.v4(IPv4Address(bits: 0x7F00_0001))

    @Test(.needs(.namespaces)) func `an address of this machine answers, and the round trip is measured`() throws {
        try inPrivateNamespace {
            try shell("ip link set lo up")
            let result = EchoProbe.run(to: target, limit: 5)
            #expect(result.ok && result.roundTripMilliseconds != nil, "\(result)")
        }
    }

    @Test(.needs(.namespaces)) func `no answer and a refusal are distinguished, within the limit`() throws {
        try inPrivateNamespace {
            try shell("ip link set lo up; ip route add unreachable 192.0.2.1")
            let refused = EchoProbe.run(to: try AnyIPAddress(parsing: "192.0.2.1"), limit: 5)
            #expect(!refused.ok && refused.message.contains("No route to host"), "\(refused)")
            try makeUnderlay()
            try shell("ip neigh add 192.168.50.9 lladdr 02:00:00:00:00:09 dev eth0")
            let silent = EchoProbe.run(to: try AnyIPAddress(parsing: "192.168.50.9"), limit: 0.2)
            #expect(silent == ProbeResult(target: "192.168.50.9", ok: false, message: "no answer within 0.2 s"))
        }
    }

    @Test func `a closed port is read from its own machine's refusal of anybody's datagram`() {
        func header(from: UInt8, to: UInt8, transport: UInt8) -> [UInt8] {
            [0x45, 0, 0, 0, 0, 0, 0, 0, 64, transport, 0, 0, 10, 0, 0, from, 10, 0, 0, to]
        }
        func refusal(by sender: UInt8 = 2, code: UInt8 = 3, transport: UInt8 = 17) -> [UInt8] {
            let quoted = header(from: 1, to: 2, transport: transport) + [0x9C, 0x40, 0x21, 0x19, 0, 8, 0, 0]
            return header(from: sender, to: 1, transport: 1) + [3, code, 0, 0, 0, 0, 0, 0] + quoted
        }
        #expect(ICMPPacket(refusal())?.closedPort == 8473)
        for other in [refusal(by: 254), refusal(code: 13), refusal(transport: 6)] {
            #expect(ICMPPacket(other)?.closedPort == nil)
        }
        for length in 0..<refusal().count { #expect(ICMPPacket(Array(refusal().prefix(length)))?.closedPort == nil) }
    }

    @Test func `truncated answers and answers to others are ignored`() {
        let header: [UInt8] = [0x45, 0, 0, 38, 0, 0, 0, 0, 64, 1, 0, 0, 127, 0, 0, 1, 127, 0, 0, 1]
        var reply = ICMPPacket.request(identifier: 0x1234)
        reply[0] = 0
        let whole = header + reply
        #expect(EchoProbe.meaning(of: whole, target: target, identifier: 0x1234) == .answer)
        #expect(EchoProbe.meaning(of: whole, target: target, identifier: 0x1235) == .other)
        for length in 0..<28 {
            #expect(EchoProbe.meaning(of: Array(whole.prefix(length)), target: target, identifier: 0x1234) == .other)
        }
        let unreachable = header + [3, 1, 0, 0, 0, 0, 0, 0] + header + ICMPPacket.request(identifier: 0x1234)
        #expect(
            EchoProbe.meaning(of: unreachable, target: target, identifier: 0x1234)
                == .refusal("127.0.0.1 says: host unreachable: is anything running there?"))
        for length in 28..<unreachable.count - 10 {
            let cut = Array(unreachable.prefix(length))
            _ = EchoProbe.meaning(of: cut, target: target, identifier: 0x1234)
        }
    }
}
