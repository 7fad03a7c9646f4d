import Addressing
import Dataplane
import LeaseLedger
import Testing

@testable import Routing

@Suite struct LinkProofTests {
    private let node = NodeID(bits: 1)
    private let address = AnyIPAddress.v4(IPv4Address(bits: 0xC0A8_0102))
    private let real = MACAddress(locallyAdministered: 2)
    private let stranger = MACAddress(locallyAdministered: 9)
    private let underlay = Underlay(
        interfaceIndex: 2, name: "eth0", address: .v4(IPv4Address(bits: 0xC0A8_0101)), prefixLength: 24, mtu: 1_500)

    private func time(_ seconds: Int) -> Instant { .zero + .seconds(seconds) }

    private func candidate(published: MACAddress?) -> LinkProofs.Candidate {
        LinkProofs.Candidate(
            endpoint: Endpoint(address: address, port: 8_473), published: published,
            subnet: try? IPv4Block(parsing: "10.244.1.0/24"), isGossipEndpoint: true)
    }

    @Test(arguments: [
        (LinkChange.carrierLost(on: 2), false), (.table([:], on: 3), false), (.table([:], on: 2), true),
        (.neighbour(.v4(IPv4Address(bits: 0xC0A8_0102)), nil, on: 2), false),
        (.neighbour(.v4(IPv4Address(bits: 0xC0A8_0102)), MACAddress(locallyAdministered: 9), on: 2), false),
        (.neighbour(.v4(IPv4Address(bits: 0xC0A8_0103)), MACAddress(locallyAdministered: 9), on: 2), true),
        (.expired(.v4(IPv4Address(bits: 0xC0A8_0102)), on: 2), true),
    ])
    func `a proof ends with the carrier or the hardware address, and not because the peer is quiet`(
        change: LinkChange, stays: Bool
    ) {
        var (proofs, peer) = (LinkProofs(stored: [:], inherited: []), candidate(published: real))
        peer.isGossipEndpoint = false
        _ = proofs.note(.table([address: real], on: 2), at: time(1))
        #expect(proofs.review([node: peer], on: underlay, answeredAt: { _ in nil }, at: time(1)) == [])
        #expect(proofs.isProven(node, peer, on: underlay))
        #expect(proofs.note(change, at: time(2)) == !stays)
        #expect(proofs.isProven(node, peer, on: underlay) == stays)
    }

    @Test func `a proof on a bridge ends when a port loses its carrier, but not when one is added`() {
        var proofs = LinkProofs(stored: [:], inherited: [])
        let changes: [LinkChange] = [
            .table([address: real], on: 2), .port(7, hasCarrier: true, on: 2), .port(8, hasCarrier: false, on: 2),
        ]
        for change in changes { _ = proofs.note(change, at: time(1)) }
        #expect(proofs.isProven(node, candidate(published: real), on: underlay))
        _ = proofs.note(.port(7, hasCarrier: false, on: 2), at: time(2))
        #expect(!proofs.isProven(node, candidate(published: real), on: underlay))
    }

    @Test func `the entries that a bridge has from before the start are confirmed once, and count meanwhile`() {
        var (proofs, peer) = (LinkProofs(stored: [:], inherited: []), candidate(published: real))
        peer.isGossipEndpoint = false
        _ = proofs.note(.table([address: real], on: 2), at: time(1))
        _ = proofs.note(.port(7, hasCarrier: true, on: 2), at: time(1))
        #expect(
            proofs.review([node: peer], on: underlay, answeredAt: { _ in nil }, at: time(1)) == [.confirm([address])])
        #expect(proofs.isProven(node, peer, on: underlay))
        #expect(proofs.review([node: peer], on: underlay, answeredAt: { _ in nil }, at: time(2)) == [])
    }

    @Test func `another hardware address counts only once the peer has answered since it appeared`() {
        var (proofs, peer) = (LinkProofs(stored: [:], inherited: []), candidate(published: nil))
        _ = proofs.note(.table([address: stranger], on: 2), at: time(5))
        #expect(proofs.review([node: peer], on: underlay, answeredAt: { _ in time(4) }, at: time(5)) == [.check(node)])
        #expect(!proofs.isProven(node, peer, on: underlay))
        peer.isGossipEndpoint = false
        #expect(proofs.review([node: peer], on: underlay, answeredAt: { _ in time(6) }, at: time(6)) == [])
        peer.isGossipEndpoint = true
        #expect(proofs.review([node: peer], on: underlay, answeredAt: { _ in time(7) }, at: time(7)) == [.learned])
        #expect(proofs.addressesToStore == [node: stranger])
    }

    @Test(arguments: [false, true])
    func
        `a restart keeps a neighbour that publishes no hardware address, unless that has changed`(
            isKnown: Bool
        ) throws
    {
        let peer = candidate(published: nil)
        var proofs = LinkProofs(stored: isKnown ? [node: real] : [:], inherited: [try #require(peer.subnet)])
        _ = proofs.note(.table([address: stranger], on: 2), at: time(1))
        _ = proofs.review([node: peer], on: underlay, answeredAt: { _ in nil }, at: time(1))
        #expect(proofs.isProven(node, peer, on: underlay) == !isKnown)
    }

    @Test func `on a link without hardware addresses, gossip's answer holds until the carrier is lost`() {
        var proofs = LinkProofs(stored: [:], inherited: [])
        let peer = candidate(published: nil)
        _ = proofs.note(.table(nil, on: 2), at: time(1))
        _ = proofs.review([node: peer], on: underlay, answeredAt: { _ in time(2) }, at: time(2))
        #expect(proofs.isProven(node, peer, on: underlay))
        #expect(proofs.addressesToStore.isEmpty)
        for change in [LinkChange.carrierLost(on: 2), .table(nil, on: 2)] { _ = proofs.note(change, at: time(3)) }
        #expect(!proofs.isProven(node, peer, on: underlay))
    }
}
