import Addressing
import LeaseLedger
import Testing

@testable import Routing

@Suite struct FlannelPeersTests {
    private static func lease(_ subnet: Int, at machine: Int) throws -> FlannelLease {
        FlannelLease(
            subnet: try IPv4Block(parsing: "10.244.\(subnet).0/24"),
            publicIP: try IPv4Address(parsing: "192.168.50.\(machine)"),
            vtepMAC: MACAddress(locallyAdministered: UInt64(machine)))
    }

    /// A table with one node at this machine's address.
    private static func table(
        _ machine: Int, holding subnet: Int?, _ claimClass: ClaimClass = .pinned, role: NodeRole = .member
    ) throws -> RecordTable {
        let address = try AnyIPAddress(parsing: "192.168.50.\(machine)")
        let claim = try subnet.map {
            Claim(subnet: try IPv4Block(parsing: "10.244.\($0).0/24"), claimClass: claimClass, epoch: 1)
        }
        var record = NodeRecord(
            nodeID: NodeID(bits: UInt128(machine) << 100), publicKey: [UInt8](repeating: 1, count: 32),
            version: RecordVersion(sequence: 1, runNonce: 1), name: "n\(machine)", fingerprint: 1,
            endpoint: Endpoint(address: address, port: 8473), publicIP: address, backend: .hostGateway,
            software: "test", claim: claim)
        record.role = role
        var table = RecordTable()
        _ = table.merge(SignedRecord(record) { _ in [UInt8](repeating: 0, count: 64) })
        return table
    }

    @Test func `a flannel lease ends when its subnet is owned, or its machine holds another subnet or wants none`()
        throws
    {
        let leases = [try Self.lease(2, at: 2), try Self.lease(3, at: 3)]
        func left(_ table: RecordTable, isLive: Bool = true) -> [FlannelLease] {
            var peers = FlannelPeers(leases)
            let ended = peers.endMoved(in: table, isLive: { _ in isLive }).map(\.lease)
            #expect(ended + peers.leases == leases.filter(ended.contains) + leases.filter { !ended.contains($0) })
            #expect(peers.takeUnsaved() == (ended.isEmpty ? nil : peers.leases))
            return peers.leases
        }
        #expect(left(RecordTable()) == leases)
        #expect(left(try Self.table(2, holding: 2)) == [leases[1]])
        #expect(left(try Self.table(2, holding: 9)) == [leases[1]])
        #expect(left(try Self.table(9, holding: 2)) == [leases[1]])
        #expect(left(try Self.table(9, holding: 9)) == leases)
        #expect(left(try Self.table(2, holding: nil, role: .observer)) == [leases[1]])
        // It listens, or has a claim to which others do not route yet, so its containers are still at the flannel
        // lease.
        #expect(left(try Self.table(2, holding: nil)) == leases)
        #expect(left(try Self.table(2, holding: 2, .tentative)) == leases)
        // Felt remembers the node but its feltd is down: it has gone back to flannel.
        for subnet in [2, 3, 9] { #expect(left(try Self.table(2, holding: subnet), isLive: false) == leases) }
    }

    @Test func `only a subnet that another machine takes cuts off a flannel machine`() throws {
        var peers = FlannelPeers([try Self.lease(2, at: 2)])
        #expect(peers.endMoved(in: try Self.table(2, holding: 2), isLive: { _ in true }).map(\.isCutOff) == [false])
        peers = FlannelPeers([try Self.lease(2, at: 2)])
        #expect(peers.endMoved(in: try Self.table(9, holding: 2), isLive: { _ in true }).map(\.isCutOff) == [true])
        #expect(peers.gateways.count == 1, "flannel's routes are known for as long as the daemon runs")
    }
}
