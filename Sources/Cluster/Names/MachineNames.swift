package import Addressing
package import LeaseLedger

/// The names of the machines themselves. Every machine derives them from the records.
package struct MachineNames: Equatable, Sendable {
    private struct Entry: Equatable, Sendable {
        let node: NodeID
        let address: IPv4Address
        let installation: Installation
    }

    private var entries: [Entry] = []
    /// The names that no machine gets. See `DisputedNames`.
    private let disputed: Set<NameLabel>

    /// The most machines that get a name. It is limited because dnsmasq searches all names for each line that it reads.
    static let maxMachines = 4_096

    package init(disputed: Set<NameLabel> = []) { self.disputed = disputed }

    /// - Parameter address: the machine's own address in the cluster.
    package mutating func add(_ node: NodeID, _ installation: Installation, at address: IPv4Address) {
        guard entries.count < Self.maxMachines else { return }
        entries.append(Entry(node: node, address: address, installation: installation))
    }

    /// The machines that have each name. Empty for a name that is disputed.
    var owners: [NameLabel: Set<NodeID>] {
        var owners = Dictionary(uniqueKeysWithValues: disputed.map { ($0, Set<NodeID>()) })
        for (node, _, label) in served(isTaken: { _ in false }) { owners[label, default: []].insert(node) }
        return owners
    }

    /// The names in the format of hosts(5), in up to 16 files. An address always stays in the same one.
    /// - Parameter isTaken: whether the machine has a container with its own name. That container then gets the name.
    package func hosts(suffix: String, isTaken: (NameLabel) -> Bool) -> [String: String] {
        var files: [String: String] = [:]
        for (_, address, label) in served(isTaken: isTaken) {
            let file = "machines-\(Mixing.mix(UInt64(address.bits)) % 16)"
            files[file, default: ""] += "\(address) \(label).\(suffix)\n"
        }
        return files
    }

    /// The names in `hosts` that lead to only one machine, by its address. A user can paste them into ssh.
    package func uniqueNames(suffix: String, isTaken: (NameLabel) -> Bool) -> [IPv4Address: String] {
        var names: [IPv4Address: String] = [:]
        for (label, holders) in Dictionary(grouping: served(isTaken: isTaken), by: \.label) where holders.count == 1 {
            names[holders[0].address] = "\(label).\(suffix)"
        }
        return names
    }

    private func served(isTaken: (NameLabel) -> Bool) -> [(node: NodeID, address: IPv4Address, label: NameLabel)] {
        let latest = LatestInstallations(entries.map(\.installation))
        let current = entries.filter { !latest.isReplaced($0.installation) }
        return current.sorted { $0.address < $1.address }.compactMap { entry in
            guard let label = NameLabel(machine: entry.installation.name), !disputed.contains(label), !isTaken(label)
            else { return nil }
            return (entry.node, entry.address, label)
        }
    }
}
