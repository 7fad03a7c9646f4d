import Addressing
import LeaseLedger
import Testing

@testable import Access
@testable import Gossip

@Suite struct WaitingRoomTests {
    private var room = WaitingRoom()
    private var count: UInt128 = 0

    @discardableResult
    private mutating func knock(from host: UInt32, heardBy witness: UInt128 = 1, isProven: Bool = true) -> NodeID {
        count += 1
        let machine = WaitingMachine(
            nodeID: NodeID(bits: count), name: "shop", reason: .notInvited,
            endpoint: Endpoint(address: .v4(IPv4Address(bits: host)), port: 1), witness: NodeID(bits: witness),
            heardAt: .zero, isAddressProven: isProven)
        room.add(machine, at: .zero)
        return machine.nodeID
    }

    private func expectKept(_ shop: NodeID) {
        #expect(room.machines.contains { $0.nodeID == shop })
        #expect(room.machines.count <= 256)
    }

    @Test mutating func `a thief with many identities displaces nobody, whichever members it calls`() {
        let shop = knock(from: 1, isProven: false)
        for number: UInt128 in 0..<1_000 { knock(from: 2, heardBy: number % 200) }
        expectKept(shop)
    }

    @Test mutating func `all machines behind one NAT have a place, and a full room says that more wait`() {
        for _ in 0..<256 { knock(from: 1) }
        #expect(room.machines.count == 256)
        #expect(!room.isOverflowing(at: .zero))
        let shop = knock(from: 2, isProven: false)
        expectKept(shop)
        #expect(room.isOverflowing(at: .zero))
    }

    @Test mutating func `forged source addresses displace no machine that has proven its own`() {
        let shop = knock(from: 1)
        for host: UInt32 in 0..<1_000 { knock(from: host % 2 == 0 ? 1 : host, isProven: false) }
        expectKept(shop)
    }

    @Test mutating func `a stolen member's reports displace no machine that another member has heard`() {
        let shop = knock(from: 1, isProven: false)
        for host: UInt32 in 0..<1_000 { knock(from: host % 2 == 0 ? 1 : host, heardBy: 2) }
        expectKept(shop)
    }
}
