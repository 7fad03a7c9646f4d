internal import Addressing
internal import Glibc
package import POSIX

/// A node's private key, and the machine that it was made on.
package struct Identity: Hashable, Sendable {
    /// Ed25519, 32 bytes.
    package let privateKey: [UInt8]
    /// The hash of what distinguished this machine from others when the identity was made.
    package let fingerprint: UInt64

    package static let keyLength = 32

    /// Returns nil if the key is not 32 bytes.
    package init?(privateKey: [UInt8], fingerprint: UInt64) {
        guard privateKey.count == Self.keyLength else { return nil }
        self.privateKey = privateKey
        self.fingerprint = fingerprint
    }
}

// Keeps the key out of logs.
extension Identity: CustomStringConvertible, CustomReflectable {
    package var description: String { "identity made on machine \(fingerprint.hexadecimal)" }
    package var customMirror: Mirror { Mirror(self, children: []) }
}

/// The identity file's text, format 1:
///
///     felt-identity 1
///     private-key <64 hexadecimal digits>
///     fingerprint <16 hexadecimal digits>
///     checksum <16 hexadecimal digits>
extension Identity {
    private static let magic = "felt-identity "
    private static let format = "1"

    var encoded: [UInt8] {
        ChecksummedText.encode([
            Self.magic + Self.format, "private-key \(hexadecimal(privateKey))",
            "fingerprint \(fingerprint.hexadecimal)",
        ])
    }

    /// - Throws: `.damaged` or `.newerFormat`.
    init(encoded: [UInt8]) throws(IdentityError.Kind) {
        let first = String(decoding: encoded.prefix { $0 != UInt8(ascii: "\n") }, as: UTF8.self)
        guard first.hasPrefix(Self.magic) else { throw .damaged("it does not begin with \"felt-identity\"") }
        let format = String(first.dropFirst(Self.magic.count))
        // Anything but a small number is a damaged "1".
        if format != Self.format, format.utf8.count <= 3, let number = UInt8(format), number > 1 {
            throw .newerFormat(format)
        }
        guard let lines = ChecksummedText.decode(encoded) else {
            throw .damaged("its checksum does not fit its contents")
        }
        guard lines.count == 3, lines[1].hasPrefix("private-key "), lines[2].hasPrefix("fingerprint "),
            let key = bytes(hexadecimal: lines[1].dropFirst(12)),
            let fingerprint = UInt64(lines[2].dropFirst(12), radix: 16),
            let identity = Identity(privateKey: key, fingerprint: fingerprint)
        else { throw .damaged("a field is missing") }
        self = identity
    }
}

/// <state-dir>/identity: readable by its owner only. Its key never changes. The node stays the same node as long as it
/// has this file, even if it loses the database. One daemon uses the file, under the store's lock.
package struct IdentityFile: Sendable {
    package let path: String
    private let directory: String

    package init(stateDirectory: String) {
        directory = stateDirectory
        path = StateDirectory(stateDirectory)[.identity]
    }

    package func read() throws(IdentityError) -> Identity {
        let bytes: [UInt8]
        do {
            bytes = try SecretFile(path: path).read()
        } catch {
            throw IdentityError(kind: Self.kind(of: error), path: path)
        }
        do { return try Identity(encoded: bytes) } catch { throw IdentityError(kind: error, path: path) }
    }

    /// Writes the first identity. Durable when it returns.
    /// - Throws: `.exists` if there is one.
    package func create(_ identity: Identity) throws(IdentityError) { try write(identity, replaces: false) }

    /// Replaces the fingerprint beside the same key.
    package func replace(with identity: Identity) throws(IdentityError) { try write(identity, replaces: true) }

    private func write(_ identity: Identity, replaces: Bool) throws(IdentityError) {
        do {
            try Files.write(identity.encoded, to: path, replaces: replaces)
        } catch {
            throw IdentityError(kind: error.code == EEXIST ? .exists : .system(error), path: path)
        }
    }

    private static func kind(of error: SecretFileError) -> IdentityError.Kind {
        switch error.problem {
        case .system(let failure): failure.code == ENOENT ? .missing : .system(failure)
        case .unwritable(let failure): .system(failure)
        case .notAFile: .damaged("it is not a regular file")
        case .tooLong: .damaged("it is too long")
        case .exposed(let mode): .exposed(mode: mode)
        case .foreignOwner(let uid): .foreignOwner(uid: uid)
        }
    }

    /// Why an identity is given up.
    package enum Retirement: String, Sendable {
        case damaged
        /// The identity was made on another machine.
        case cloned
        case exposed
    }

    /// The identities that were set aside as another machine's, the latest first.
    package var cloned: [Identity] {
        let paths = (1...999).lazy.map { "\(path).\(Retirement.cloned.rawValue)-\($0)" }.prefix(while: Files.exists)
        return Array(paths).reversed().compactMap { try? Identity(encoded: SecretFile(path: $0).read()) }
    }

    /// Renames the file to identity.<reason>-<number>.
    /// - Returns: the new path.
    @discardableResult
    package func setAside(_ reason: Retirement) throws(IdentityError) -> String {
        let names = (1...999).lazy.map { "\(path).\(reason.rawValue)-\($0)" }
        do throws(SystemFailure) {
            guard let name = names.first(where: { !Files.exists($0) }) else {
                throw SystemFailure(call: "rename", code: EEXIST)
            }
            try Files.rename(path, to: name)
            try Files.syncDirectory(directory)
            return name
        } catch {
            throw IdentityError(kind: error.code == ENOENT ? .missing : .system(error), path: path)
        }
    }
}

package struct IdentityError: Error, Hashable, Sendable {
    package enum Kind: Error, Hashable, Sendable {
        case missing
        /// The file does not hold a valid identity. The string says why.
        case damaged(String)
        /// A newer release wrote the file.
        case newerFormat(String)
        /// Users other than the owner may read or write the file.
        case exposed(mode: UInt32)
        /// The file belongs to another user, who can replace it.
        case foreignOwner(uid: UInt32)
        /// An identity is written only once.
        case exists
        case system(SystemFailure)
    }

    package let kind: Kind
    package let path: String
}

extension IdentityError: CustomStringConvertible {
    package var description: String {
        switch kind {
        case .missing: "identity \(path) does not exist"
        case .damaged(let reason):
            "identity \(path) is damaged: \(reason); restore it from a copy or let feltd make another"
        case .newerFormat(let format):
            "identity \(path) has format \(format), from a newer release; install that release"
        case .exposed(let mode):
            "identity \(path), the node's private key, can be read by others (mode \(String(mode, radix: 8)))"
        case .foreignOwner(let uid): "identity \(path) belongs to user \(uid); chown it to the user that runs feltd"
        case .exists: "identity \(path) exists already and is written only once"
        case .system(let failure): "identity \(path) cannot be used (\(failure))"
        }
    }
}
