internal import Addressing
internal import Dataplane
internal import LeaseLedger

/// Prints how many milliseconds three reconciliations over eth0 take: adding the entries of a number of peers, changing
/// the addresses of all peers, and removing them. Used by Benchmarks/dataplane.py.
@main struct Entries {
    static func main() throws {
        let count = CommandLine.arguments.dropFirst().first.flatMap { UInt32($0) } ?? 1_000
        // In networks of more than 1,024 subnets, Felt's routes have metrics.
        let network = try IPv4Block(parsing: count < 1_024 ? "10.128.0.0/14" : "10.128.0.0/9")
        let configuration = DataplaneConfiguration(
            settings: NetworkSettings(pool: try SubnetPool(network: network, subnetMin: network.base)),
            vtepMAC: MACAddress(locallyAdministered: 1 << 32), ownSubnet: subnet(0))
        let underlay = try UnderlaySelector.select(UnderlayRequest(interfaces: ["eth0"]))
        let driver = try DataplaneDriver()
        _ = try driver.reconcile(PlanInput(configuration, underlay: underlay, peers: []))
        for peers in [leases(count, generation: 0), leases(count, generation: 1), []] {
            let started = ContinuousClock.now
            let report = try driver.reconcile(PlanInput(configuration, underlay: underlay, peers: peers))
            print((ContinuousClock.now - started) / .milliseconds(1))
            precondition(report.failures.isEmpty && report.skipped.isEmpty, "\(report)")
        }
    }

    private static func subnet(_ peer: UInt32) -> IPv4Block? {
        IPv4Block(base: IPv4Address(bits: 0x0A80_0000 + peer << 8), prefixLength: 24)
    }

    private static func leases(_ count: UInt32, generation: UInt32) -> [PeerLease] {
        (1...count).compactMap { peer in
            subnet(peer).map {
                PeerLease(
                    nodeID: NodeID(bits: UInt128(peer)), subnet: $0,
                    publicIP: .v4(IPv4Address(bits: 0xC612_0000 + generation << 16 + peer)),
                    offers: [.vxlan(vni: 1, vtepMAC: MACAddress(locallyAdministered: UInt64(generation << 20 + peer)))])
            }
        }
    }
}
