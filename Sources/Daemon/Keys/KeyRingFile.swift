internal import Crypto
internal import Glibc
package import LeaseLedger
internal import LeaseStore
internal import POSIX

/// <state-dir>/keys: the ring as this node last knew it, the cluster's identity, and the digest of the last --key-file.
///
///     "FLKR" · format 1 · cluster 8 · digest of the key file 32, zeros without one · ring
///
/// In a managed cluster the file has format 2 (see `KeysFile`), and the ring's sealing key is the door key.
package struct KeyRingFile: Hashable, Sendable {
    package var clusterID: UInt64
    /// The digest of the --key-file that was last seen, whether or not its keys were used.
    package var fileDigest: [UInt8]
    package var state: KeyRingState
    /// The roster and related state of a managed cluster. Nil in an open cluster.
    package var access: AccessState?

    private static let digestLength = 32
    package static let noFile = [UInt8](repeating: 0, count: digestLength)

    package static func path(in stateDirectory: String) -> String { KeysFile.file(in: stateDirectory).path }

    /// Identifies a list of keys.
    package static func digest(of ring: KeyRing) -> [UInt8] {
        Array(SHA256.hash(data: Array("felt key file".utf8) + ring.keys.flatMap(\.bytes)))
    }

    package var encoded: [UInt8] {
        var writer = ByteWriter()
        KeysFile.writeHeader(access, to: &writer)
        writer.integer(clusterID)
        writer.raw(fileDigest)
        writer.raw(state.encoded)
        return writer.bytes
    }

    package init(clusterID: UInt64, fileDigest: [UInt8] = noFile, state: KeyRingState) {
        self.clusterID = clusterID
        self.fileDigest = fileDigest
        self.state = state
    }

    init(encoded: [UInt8]) throws(DecodingFailure) {
        var reader = ByteReader(encoded)
        access = try KeysFile.readHeader(&reader)
        clusterID = try reader.integer()
        fileDigest = Array(try reader.slice(Self.digestLength))
        state = try KeyRingState(encoded: Array(try reader.slice(reader.remaining)))
    }

    package struct Found {
        package var ring: KeyRingFile
        package var bytes: [UInt8]
        package var isFromCopy = false
    }

    package struct Failure: Error, CustomStringConvertible {
        package let description: String
        /// Whether another attempt cannot help.
        package var needsOperator = false
    }

    /// Reads the file, or its copy if the file is damaged. Returns nil if there is no file.
    package static func read(in stateDirectory: String) throws(Failure) -> KeyRingFile? {
        try find(in: stateDirectory, of: nil)?.ring
    }

    /// Reads the file, or its copy if the file is damaged.
    /// - Parameter clusterID: the cluster that the other files name. A copy of that cluster also replaces a missing file.
    package static func find(in stateDirectory: String, of clusterID: UInt64?) throws(Failure) -> Found? {
        let file = KeysFile.file(in: stateDirectory)
        var copy: Found? {
            guard let bytes = try? KeysFile.copy(in: stateDirectory).read(), let ring = try? KeyRingFile(encoded: bytes)
            else { return nil }
            return Found(ring: ring, bytes: bytes, isFromCopy: true)
        }
        let bytes: [UInt8]
        do {
            bytes = try file.read()
        } catch {
            if error.isMissing { return copy.flatMap { $0.ring.clusterID == clusterID ? $0 : nil } }
            if case .exposed = error.problem { throw Failure(description: "\(error)", needsOperator: true) }
            if case .system(let failure) = error.problem, failure.code == EIO, let copy { return copy }
            throw Failure(description: "\(error)")
        }
        do {
            return Found(ring: try KeyRingFile(encoded: bytes), bytes: bytes)
        } catch {
            // A later release's file may be newer than the copy.
            let isOfLaterRelease = if case .unknownFormat = error { true } else { false }
            if !isOfLaterRelease, let copy { return copy }
            throw Failure(
                description:
                    "\(file.path) is damaged (\(error)); move it away and join again with a token or --key-file",
                needsOperator: true)
        }
    }
}

extension KeyRingFile {
    /// The ring of an open cluster that the store does not belong to yet. A managed cluster's ring never creates a cluster.
    package static func unconfirmed(in stateDirectory: String) -> KeyRingFile? {
        guard let ring = try? read(in: stateDirectory), ring.access == nil,
            let state = try? LeaseStoreReader(stateDirectory: stateDirectory).readAll(), state.clusterID == nil
        else { return nil }
        return ring
    }
}
