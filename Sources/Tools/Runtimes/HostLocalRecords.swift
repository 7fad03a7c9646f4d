internal import Addressing
package import ControlAPI
internal import Glibc
package import POSIX
internal import StateFiles

/// Keeps the guests' addresses from the containers of a podman that uses CNI.
///
/// A range would also refuse fixed addresses outside it. But the plugin host-local keeps a file for each address in use,
/// and skips every address that has one.
package struct HostLocalRecords {
    private let folder: String

    /// The contents of a guest's file, where host-local would write a container's ID.
    private static let owner = Array("felt-guest".utf8)

    init(network: String) { folder = "/var/lib/cni/networks/\(network)" }

    /// The records of the network that `leasectl network` has made. Nil unless podman uses CNI for it.
    package init?(beside database: String) {
        guard let made = MadeNetwork(beside: database), made.runtime == "podman" else { return nil }
        self.init(network: made.name)
        guard Files.exists(folder) else { return nil }
    }

    /// host-local creates the folder only for the first container.
    func prepare() throws(SystemFailure) { try Files.makeDirectories(folder) }

    /// Has host-local assign the first free address after this one next.
    func resume(after address: IPv4Address) throws(SystemFailure) {
        try prepare()
        try Files.write(Array("\(address)".utf8), to: "\(folder)/last_reserved_ip.0", mode: 0o644)
    }

    /// Leaves the containers' records alone.
    package func reserve(for guests: GuestsInfo) throws(SystemFailure) {
        let addresses = guests.devices.compactMap(\.address) + guests.clients.map(\.address)
        let wanted = Set(addresses.map(\.description))
        let current = Set(Files.entries(of: folder))
        for name in current.subtracting(wanted) where (try? Files.read("\(folder)/\(name)")) == Self.owner {
            unlink("\(folder)/\(name)")
        }
        for name in wanted.subtracting(current) { try Files.write(Self.owner, to: "\(folder)/\(name)", mode: 0o644) }
    }
}
