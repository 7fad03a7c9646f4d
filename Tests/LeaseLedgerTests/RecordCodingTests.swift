import Addressing
import Testing

@testable import LeaseLedger

@Suite struct RecordCodingTests {
    private func record(next: Claim?) throws -> NodeRecord {
        let address = AnyIPAddress.v4(try IPv4Address(parsing: "192.168.0.1"))
        return NodeRecord(
            nodeID: NodeID(bits: 1), publicKey: Array(repeating: 1, count: 32),
            version: RecordVersion(sequence: 1, runNonce: 1), name: "one", fingerprint: 1,
            endpoint: Endpoint(address: address, port: 8473), publicIP: address, backend: .hostGateway,
            software: "test",
            claim: Claim(subnet: try IPv4Block(parsing: "10.244.1.0/24"), claimClass: .confirmed, epoch: 1), next: next)
    }

    @Test func `a next claim counts as tentative whatever its class`() throws {
        var next = Claim(subnet: try IPv4Block(parsing: "10.244.2.0/24"), claimClass: .tentative, epoch: 2)
        let expected = try record(next: next)
        next.claimClass = ClaimClass(rawValue: 200)
        let read = try NodeRecord(encoded: try record(next: next).encoded())
        #expect(read == expected)
    }

    @Test func `a record without a known address type keeps its claim`() throws {
        var record = try record(next: nil)
        record.endpoints = []
        record.publicIPs = []
        record.tunnels = []
        let read = try NodeRecord(encoded: record.encoded())
        #expect(read == record)
        #expect(read.endpoint.port == 0 && read.publicIP == .unspecified && read.backend == .alloc)
    }

    @Test func `a node can offer WireGuard besides the cluster's backend`() throws {
        var record = try record(next: nil)
        let offer = WireGuardOffer(publicKey: Array(1...32), port: 51_820)
        record.tunnels.append(.wireGuard(offer))
        let read = try NodeRecord(encoded: record.encoded())
        #expect(read == record && read.backend == .hostGateway && read.wireGuard == offer)
    }

    @Test func `a record says whether its node relays, and whether it is behind NAT`() throws {
        for (relays, isBehindNAT) in [(false, false), (true, false), (false, true), (true, true)] {
            var record = try record(next: nil)
            record.relaysPackets = relays
            record.isBehindNAT = isBehindNAT
            #expect(try NodeRecord(encoded: record.encoded()) == record)
        }
    }

    @Test func `a record tells its link and its public name, unless that is no host name`() throws {
        var record = try record(next: nil)
        for hardwareAddress in [nil, MACAddress(locallyAdministered: 7)] {
            record.link = NodeLink(
                hardwareAddress: hardwareAddress, hasIPv6Network: hardwareAddress == nil,
                declinesPlainRoutes: hardwareAddress != nil)
            record.publicName = "hub.example.org"
            #expect(try NodeRecord(encoded: record.encoded()) == record)
        }
        record.publicName = "$(reboot).example"
        #expect(try NodeRecord(encoded: record.encoded()).publicName == nil)
    }

    @Test func `only a machine that has removed a guest says so in its record`() throws {
        var record = try record(next: nil)
        let length = record.encoded().count
        record.guestMark = 3
        #expect(record.encoded().count == length + 11)
        #expect(try NodeRecord(encoded: record.encoded()) == record)
    }

    @Test func `the label of an unknown value can be parsed back`() {
        for number in UInt8.min ... .max {
            let kind = BackendKind(rawValue: number)
            #expect(BackendKind(label: kind.label) == kind)
        }
        #expect(BackendKind(label: "udp") == nil)
    }
}
