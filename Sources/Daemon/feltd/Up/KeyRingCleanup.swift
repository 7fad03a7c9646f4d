internal import Glibc
internal import Keys
internal import LeaseStore
internal import POSIX

/// Removes the key ring that a failed join leaves behind.
///
/// feltd stores a token's key before any member has answered. Started without the token, it would then create a second
/// cluster with the ID and the key of the first.
struct KeyRingCleanup: Sendable {
    private let stateDirectory: String
    /// The ring that the machine had before. It is never removed.
    private let previous: KeyRingFile?

    /// Call this before feltd starts.
    init(stateDirectory: String) {
        self.stateDirectory = stateDirectory
        previous = try? KeyRingFile.read(in: stateDirectory)
    }

    /// Call this after feltd has stopped.
    func run() {
        guard let id = KeyRingFile.unconfirmed(in: stateDirectory)?.clusterID, id != previous?.clusterID else { return }
        unlink(KeysFile.copy(in: stateDirectory).path)
        unlink(KeyRingFile.path(in: stateDirectory))
    }
}
