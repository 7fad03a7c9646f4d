internal import Addressing
internal import POSIX

/// The files of a cluster that a machine no longer belongs to.
package enum PreviousCluster {
    /// Moves them into <state-dir>/former-<cluster>. The identity stays. Call this before the store is opened.
    /// - Returns: that folder.
    package static func setAside(_ clusterID: UInt64, in stateDirectory: String) throws(StoreError) -> String {
        let directory = StateDirectory(stateDirectory)
        let lock = try DaemonLock(besides: directory[.database])
        let folder = directory.former(cluster: clusterID).path
        let others = StateDirectory.File.allCases.filter { $0.leavesWithCluster && $0 != .database }
        // The database goes last: after a crash in between, it shows the next start that the rest may go.
        let paths = others.map { directory[$0] } + (DatabaseFiles.companions + [""]).map { directory[.database] + $0 }
        do {
            try Files.makeDirectories(folder, mode: 0o700)
            for path in paths where Files.exists(path) {
                try Files.rename(path, to: folder + path.dropFirst(stateDirectory.count))
            }
            try Files.syncDirectory(stateDirectory)
        } catch {
            throw StoreError(error, path: folder)
        }
        _ = consume lock
        return folder
    }
}
