internal import Addressing
internal import POSIX

/// The files of a cluster that a machine no longer belongs to.
package enum PreviousCluster {
    /// Moves them into <state-dir>/former-<cluster>. The identity stays. Call this before the store is opened.
    /// - Returns: that folder.
    package static func setAside(_ clusterID: UInt64, in stateDirectory: String) throws(StoreError) -> String {
        let database = stateDirectory + "/" + DatabaseFiles.name
        let lock = try DaemonLock(besides: database)
        let folder = "\(stateDirectory)/former-\(clusterID.hexadecimal)"
        // The database goes last: after a crash in between, it shows the next start that the rest may go.
        let paths =
            [PathsFile(besideDatabase: database).path, ClusterFile(stateDirectory: stateDirectory).path]
            + [
                stateDirectory + "/guests-seen", stateDirectory + "/guests", KeysFile.copy(in: stateDirectory).path,
                KeysFile.file(in: stateDirectory).path,
            ]
            + (DatabaseFiles.companions + [""]).map { database + $0 }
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
