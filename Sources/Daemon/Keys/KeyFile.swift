internal import Addressing
internal import Formats
internal import Glibc
package import POSIX

/// A file of cluster keys: one key of 32 bytes a line, in base64. The first one seals, all of them open. Empty lines
/// and lines that begin with # are ignored, with one exception: `# cluster ID` names the cluster, for keys that were
/// added after it began.
package struct KeyFile: Sendable {
    package struct Contents: Sendable {
        package let keys: KeyRing
        /// The cluster that a comment names.
        package let clusterID: UInt64?

        /// The cluster that a new machine joins with this file.
        package var cluster: UInt64 { clusterID ?? keys.oldest.clusterID }

        /// Whether a machine takes these keys. A key file only admits a machine, so a member keeps the keys that it has.
        /// - Parameters:
        ///   - digest: that of the file at the last start. Nil if the machine has no keys.
        ///   - ownCluster: the machine's cluster. The digest does not show that only the comment has changed.
        ///   - tokenCluster: the cluster of the token in --join, which must not learn another cluster's keys.
        package func isUsed(
            after digest: [UInt8]?, in ownCluster: UInt64? = nil, hasHadPeer: Bool, tokenCluster: UInt64?
        )
            -> Bool
        {
            if let tokenCluster, tokenCluster != cluster { return false }
            guard let digest else { return true }
            let namesAnother = clusterID != nil && ownCluster != nil && clusterID != ownCluster
            return !hasHadPeer && (namesAnother || digest != KeyRingFile.digest(of: keys))
        }

        /// Whether the file only follows a rotation in the machine's own cluster. Its keys would imply another cluster.
        package func followsRotation(of ring: KeyRingState, in ownCluster: UInt64?) -> Bool {
            ring.hasHistory && ring.unknownKeys(in: keys).isEmpty && (clusterID == nil || clusterID == ownCluster)
        }
    }

    package let path: String

    package init(path: String) { self.path = path }

    /// Throws unless only the file's owner may read it.
    package func load() throws(KeyFileError) -> Contents {
        let text: String
        do { text = try InputFile.secret(path) } catch { throw KeyFileError(path: path, problem: .file(error.problem)) }
        let keys = try parse(text)
        // The settings report this for a file, but cannot read a pipe.
        if InputFile.isStream(path) { try checkCount(keys) }
        return Contents(keys: keys, clusterID: Self.clusterID(in: text))
    }

    /// The keys, for a running daemon, which cannot wait for a pipe.
    package func read() throws(KeyFileError) -> KeyRing {
        guard !InputFile.isStream(path) else { throw KeyFileError(path: path, problem: .file(.notAFile)) }
        let keys = try load().keys
        try checkCount(keys)
        return keys
    }

    private func checkCount(_ ring: KeyRing) throws(KeyFileError) {
        guard ring.keys.count > KeyRingState.maxKeys else { return }
        throw KeyFileError(path: path, problem: .tooMany(count: ring.keys.count))
    }

    private static func clusterID(in text: String) -> UInt64? {
        for line in text.split(whereSeparator: \.isNewline) {
            let words = line.drop { $0 != "#" }.lowercased().split { !$0.isOfPlainName }
            if words.count == 2, words[0] == "cluster", words[1].utf8.count == 16 {
                return UInt64(words[1], radix: 16)
            }
        }
        return nil
    }

    func parse(_ text: String) throws(KeyFileError) -> KeyRing {
        var keys: [ClusterKey] = []
        for (index, line) in text.split(omittingEmptySubsequences: false, whereSeparator: \.isNewline).enumerated() {
            let trimmed = line.trimmed.withoutComment.trimmed
            guard !trimmed.isEmpty else { continue }
            guard let bytes = base64Decode(trimmed) else {
                throw KeyFileError(path: path, problem: .notBase64(line: index + 1))
            }
            guard let key = ClusterKey(bytes: bytes) else {
                throw KeyFileError(path: path, problem: .wrongLength(line: index + 1, length: bytes.count))
            }
            keys.append(key)
        }
        guard let ring = KeyRing(keys) else { throw KeyFileError(path: path, problem: .empty) }
        return ring
    }
}

/// A fault of a key file, with advice on fixing it.
package struct KeyFileError: Error, Hashable, Sendable, CustomStringConvertible {
    package enum Problem: Hashable, Sendable {
        case file(SecretFileError.Problem)
        case empty
        case tooMany(count: Int)
        case notBase64(line: Int)
        case wrongLength(line: Int, length: Int)
    }

    package let path: String
    package let problem: Problem

    package var description: String {
        let name = "key file \(shownPath(path))"
        let advice =
            "restore the file or copy a member's, or keep the stored keys with `feltd up --unset key-file`; "
            + "to make a key for a new cluster, see KEY FILE in `man 5 felt`"
        switch problem {
        case .file(.system(let failure)) where failure.code == ENOENT: return "\(name) does not exist; \(advice)"
        case .file(let problem): return "key file \(SecretFileError(path: shownPath(path), problem))"
        case .empty: return "\(name) holds no key; \(advice)"
        case .tooMany(let count):
            return "\(name) holds \(count) keys, and only the first \(KeyRingState.maxKeys) can be used; remove some"
        case .notBase64(let line):
            return "\(name), line \(line), is not base64; \(advice)"
        case .wrongLength(let line, let length):
            return "\(name), line \(line), is a key of \(length) bytes instead of \(ClusterKey.length); \(advice)"
        }
    }
}
