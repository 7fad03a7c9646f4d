internal import Glibc
internal import POSIX

/// The folder in which the CNI plugin host-local records the addresses that it has given to containers.
///
/// It lies in the run directory, so that the reservations end with the boot, as the containers do. Otherwise each power
/// cut would use up addresses, and host-local would refuse a container that returns under the same ID, as Nomad's do.
struct AddressReservations: Sendable {
    /// Where host-local keeps them if the configuration names no `dataDir`, as a stored one may not.
    static let defaultFolder = "/var/lib/cni/networks"

    /// An absolute path, because the runtime has another working directory.
    let folder: String

    init(runDirectory: String) {
        let parent = runDirectory.hasPrefix("/") ? runDirectory : Files.resolved(runDirectory)
        folder = parent + "/cni"
    }

    /// Creates the folder unless it exists. Call this before a configuration names it.
    ///
    /// An empty folder would hand out the addresses of running containers again. So if containers may have used another
    /// folder since the boot, this one becomes a link to it. The old and the new configuration then share their
    /// reservations and their lock, and the link ends with the boot.
    /// - Parameters:
    ///   - previous: the folder that the configuration has named so far.
    ///   - mayHaveContainers: whether the plugins have run since the boot.
    func prepare(replacing previous: String, mayHaveContainers: Bool) throws(SystemFailure) {
        guard !Files.exists(folder) else { return }
        guard mayHaveContainers, previous != folder, Files.exists(previous) else {
            return try Files.makeDirectories(folder)
        }
        try Files.makeDirectories(Files.parent(of: folder))
        try systemCall("symlink") { Int(symlink(Files.resolved(previous), folder)) }
    }
}
