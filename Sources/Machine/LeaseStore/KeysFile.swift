internal import Glibc
package import LeaseLedger
package import POSIX

/// The beginning of <state-dir>/keys. The key ring follows it.
///
///     open cluster:     "FLKR" · format 1
///     managed cluster:  "FLKR" · format 2 · length 4 · `AccessState`
package enum KeysFile {
    private static let magic = Array("FLKR".utf8)

    package static func file(in stateDirectory: String) -> SecretFile {
        SecretFile(path: StateDirectory(stateDirectory)[.keys], maxBytes: 3 * Roster.maxBytes)
    }

    /// Has the same bytes. No peer can replace the roster safely: a removed machine would offer one that lists it.
    package static func copy(in stateDirectory: String) -> SecretFile {
        SecretFile(path: StateDirectory(stateDirectory)[.keysCopy], maxBytes: 3 * Roster.maxBytes)
    }

    /// Replaces the file and then its copy. A copy that cannot be written is removed, since it would be outdated.
    package static func write(_ bytes: [UInt8], in stateDirectory: String) throws(SecretFileError) {
        try file(in: stateDirectory).replace(with: bytes)
        let copy = copy(in: stateDirectory)
        do { try copy.replace(with: bytes) } catch { unlink(copy.path) }
    }

    /// Holds `AccessState.backupRoster`, on a restored admin.
    package static func backupRoster(in stateDirectory: String) -> SecretFile {
        SecretFile(path: StateDirectory(stateDirectory)[.backupRoster], maxBytes: 2 * Roster.maxBytes)
    }

    /// Saves a managed cluster's keys. The backup's roster is on the disk before the later one replaces it, and goes
    /// only after that.
    package static func write(_ bytes: [UInt8], backupRoster: [UInt8], in stateDirectory: String)
        throws(SecretFileError)
    {
        let backup = self.backupRoster(in: stateDirectory)
        if !backupRoster.isEmpty, (try? backup.read()) != backupRoster { try backup.replace(with: backupRoster) }
        try write(bytes, in: stateDirectory)
        if backupRoster.isEmpty { unlink(backup.path) }
    }

    package static func writeHeader(_ access: AccessState?, to writer: inout ByteWriter) {
        writer.raw(magic + [access == nil ? 1 : 2])
        guard let bytes = access?.encoded else { return }
        writer.integer(UInt32(bytes.count))
        writer.raw(bytes)
    }

    package static func readHeader(_ reader: inout ByteReader) throws(DecodingFailure) -> AccessState? {
        guard Array(try reader.slice(magic.count)) == magic else { throw .valueOutOfRange }
        switch try reader.integer(UInt8.self) {
        case 1: return nil
        case 2: return try AccessState(encoded: try reader.slice(Int(clamping: try reader.integer(UInt32.self))))
        case let format: throw .unknownFormat(format)
        }
    }

    /// The roster that applies to a database, for commands that run while feltd is down. Nil in an open cluster.
    package static func authority(besideDatabase database: String, _ state: StoredState) -> Authority? {
        var reader = ByteReader((try? file(in: Files.parent(of: database)).read()) ?? [])
        let access = try? readHeader(&reader)
        guard let clusterID = state.clusterID, access != nil || state.own?.record?.record.access?.stamp != nil else {
            return nil
        }
        return Authority(access?.unverifiedRoster) { NodeIdentity.verify($0, of: $1, by: $2, clusterID: clusterID) }
    }
}
