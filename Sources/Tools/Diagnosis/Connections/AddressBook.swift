package import Addressing
package import ControlAPI
internal import Formats

/// Tells which machine and container has an address.
package struct AddressBook {
    private let owners: [AnyIPBlock: LeaseInfo]
    /// The length of the subnets in each family.
    private let prefixLengths: [IPFamily: Int]
    /// The machines' addresses outside the cluster's network, which they use on plain routes.
    private var hosts: [AnyIPAddress: LeaseInfo] = [:]
    /// The shortest name of each container and guest.
    private var containers: [AnyIPAddress: NameInfo] = [:]
    private let leases: [LeaseInfo]
    private let names: [NameInfo]

    /// - Parameter leases: of two claims on one subnet, the winner comes first.
    package init(leases: [LeaseInfo], names: [NameInfo]) {
        self.leases = leases
        self.names = names
        let subnets = leases.flatMap { lease in IPFamily.allCases.compactMap(lease.block).map { ($0, lease) } }
        owners = Dictionary(subnets) { first, _ in first }
        prefixLengths = Dictionary(subnets.map { ($0.0.family, $0.0.prefixLength) }) { first, _ in first }
        // The private address of another site belongs to a stranger here.
        for lease in leases where lease.behindNAT != true || lease.isSelf || lease.path?.kind == .lan {
            hosts[lease.publicIP] = lease
        }
        for name in names.sorted(by: { ($0.name.count, $0.name) > ($1.name.count, $1.name) }) {
            containers[name.address] = name
        }
    }

    private func subnet(of address: AnyIPAddress) -> AnyIPBlock? {
        prefixLengths[address.family].flatMap { AnyIPBlock(containing: address, prefixLength: $0) }
    }

    /// Returns the lease whose subnet contains the address.
    func owner(of address: AnyIPAddress) -> LeaseInfo? { subnet(of: address).flatMap { owners[$0] } }

    /// Returns the machine that has the address, in the cluster or outside it.
    package func machine(at address: AnyIPAddress) -> LeaseInfo? { owner(of: address) ?? hosts[address] }

    /// Whether the address is a machine's own: its tunnel's, its bridge's, or one outside the cluster's network.
    func isOfMachine(_ address: AnyIPAddress) -> Bool {
        guard let subnet = subnet(of: address), owners[subnet] != nil else { return hosts[address] != nil }
        return containers[address] == nil && (address == subnet.base || address == subnet.base.advanced(by: 1))
    }

    package func container(at address: AnyIPAddress) -> NameInfo? { containers[address] }

    func name(of address: AnyIPAddress) -> String {
        if let container = containers[address] { return "\(container.name).\(container.node)" }
        return (isOfMachine(address) ? machine(at: address)?.node : nil) ?? "\(address)"
    }

    /// Returns the test for the addresses that an operator's word selects: those of a machine and its containers, of the
    /// containers with a name, or a single one.
    package func selection(_ text: String) throws(ControlError) -> (AnyIPAddress) -> Bool {
        let word = text.trimmed
        if let address = try? AnyIPAddress(parsing: word) { return { $0 == address } }
        let choices = leases.map { NodeChoice(name: $0.node, nodeID: $0.nodeID, isLive: $0.liveness.isLive) }
        let own = word == NodeChoice.own ? leases.first(where: \.isSelf)?.nodeID : nil
        let node = if let own { own } else { try NodeChoice.pick(word, from: choices, prefersLive: true)?.nodeID }
        let addresses = Set(names.filter { $0.isCalled(word) }.map(\.address))
        guard node != nil || !addresses.isEmpty else {
            throw ControlError(
                .notFound, "no machine or container is called \(quoted(word)); see `leasectl list` and `leasectl names`"
            )
        }
        return { addresses.contains($0) || node != nil && machine(at: $0)?.nodeID == node }
    }
}
