package import Addressing
internal import LeaseLedger

/// The names of the machines themselves. Every machine derives them from the records, so earlier releases have names, too.
package struct MachineNames: Equatable, Sendable {
    private struct Entry: Equatable, Sendable {
        let address: IPv4Address
        let installation: Installation
    }

    private var entries: [Entry] = []

    /// dnsmasq searches all names for each line that it reads.
    static let most = 4_096

    package init() {}

    /// - Parameter address: the machine's own address in the cluster.
    package mutating func add(_ installation: Installation, at address: IPv4Address) {
        if entries.count < Self.most { entries.append(Entry(address: address, installation: installation)) }
    }

    /// The names in the format of hosts(5), in up to 16 files. An address always stays in the same one.
    /// - Parameter isTaken: whether a container has the name. Then it keeps it.
    package func hosts(suffix: String, isTaken: (NameLabel) -> Bool) -> [String: String] {
        let latest = LatestInstallations(entries.map(\.installation))
        var files: [String: String] = [:]
        for entry in entries.sorted(by: { $0.address < $1.address }) where !latest.replace(entry.installation) {
            guard let label = NameLabel(machine: entry.installation.name), !isTaken(label) else { continue }
            let file = "machines-\(Mixing.mix(UInt64(entry.address.bits)) % 16)"
            files[file, default: ""] += "\(entry.address) \(label).\(suffix)\n"
        }
        return files
    }
}
