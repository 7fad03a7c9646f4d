package import Addressing
internal import Crypto
internal import Formats
package import LeaseLedger
internal import LeaseStore

/// The data that a new node needs to join: the cluster's key, its identity, and members' addresses. Keep it secret.
///
///     "felt1-" base64url( format 1 · key 32 · cluster 8 · count 1 · endpoints · checksum 4 )
///     "felt2-" base64url( format 2 · door key 32 · cluster 8 · anchor 16 · seed 32 · count 1 · endpoints · checksum 4 )
///
/// The second form is an invitation to a managed cluster. It holds no key that opens gossip.
///
/// A member's host name follows the endpoints, in pieces that look like IPv6 endpoints: 0xFF · 15 bytes of "NAME:PORT" ·
/// port 0.
package struct JoinToken: Hashable, Sendable {
    package struct Invitation: Hashable, Sendable {
        /// The hash of the recovery key.
        package let anchor: NodeID
        /// The invitation's private key. Nil, written as zeros, in the recovery line and once the machine has joined.
        package var seed: [UInt8]?

        package init(anchor: NodeID, seed: [UInt8]?) {
            self.anchor = anchor
            self.seed = seed
        }
    }

    package let key: ClusterKey
    package let clusterID: UInt64
    package let seeds: [Endpoint]
    /// The host name and port of a member that has a name in --public-ip.
    package let name: HostPort?
    package var invitation: Invitation?

    /// Whether the token leads to a managed cluster, but admits no machine.
    package var isRecoveryLine: Bool { invitation != nil && invitation?.seed == nil }

    /// The end of the private key of an invitation that replaces a machine. The format has no other room for a flag.
    package static let replacementMark = Array("heir".utf8)

    /// Whether the admin approves the token's holder by itself, so that waiting is worthwhile.
    package var isReplacement: Bool { invitation?.seed?.suffix(4) == Self.replacementMark[...] }

    /// The invitation's id as `leasectl access` shows it. Nil unless the token is an invitation.
    package var invitationID: String? {
        guard let seed = invitation?.seed, let key = NodeIdentity(privateKeyBytes: seed)?.publicKey else { return nil }
        return Roster.Invitation.id(ofKey: key).hexadecimal
    }

    package static let maxSeeds = 8
    private static let prefixes = ["felt1-", "felt2-"]
    private static let noSeed = [UInt8](repeating: 0, count: 32)
    private static let shortestBody = 20

    package init(key: ClusterKey, clusterID: UInt64, seeds: [Endpoint], name: HostPort? = nil) {
        self.key = key
        self.clusterID = clusterID
        self.seeds = Array(seeds.prefix(max(0, Self.maxSeeds - Self.pieces(of: name).count)))
        self.name = name
    }

    private static func pieces(of name: HostPort?) -> [Endpoint] {
        let bytes = Array((name?.description ?? "").utf8)
        return stride(from: 0, to: bytes.count, by: 15).compactMap { start in
            let padded = [0xFF] + bytes[start...].prefix(15) + [UInt8](repeating: 0, count: 15)
            return IPv6Address(networkBytes: padded.prefix(16)).map { Endpoint(address: .v6($0), port: 0) }
        }
    }

    /// Whether a value of --join is meant as a token, perhaps a damaged one or one of a later release, and not as a
    /// host. A token is "felt", a number, a dash, and a body without dots and colons that is longer than such a host's.
    package static func isToken(_ text: String) -> Bool {
        let text = uncorrected(text)
        guard text.hasPrefix("felt"), let dash = text.firstIndex(of: "-") else { return false }
        let version = text[..<dash].dropFirst(4)
        let body = text[dash...].dropFirst()
        return !version.isEmpty && version.utf8.allSatisfy { (48...57).contains($0) }
            && body.utf8.count >= shortestBody && !body.contains(".") && !body.contains(":")
    }

    package init(parsing text: String) throws(JoinTokenError) {
        guard let kind = Self.prefixes.firstIndex(where: { text.hasPrefix($0) }) else { throw .unknownKind }
        guard let bytes = base64URLDecode(text.dropFirst(Self.prefixes[kind].count)), bytes.count > 4 else {
            throw .damaged
        }
        let (body, checksum) = (Array(bytes.dropLast(4)), Array(bytes.suffix(4)))
        guard Self.checksum(body) == checksum else { throw .damaged }
        do {
            var reader = ByteReader(body)
            guard try reader.integer(UInt8.self) == kind + 1,
                let key = ClusterKey(bytes: Array(try reader.slice(ClusterKey.length)))
            else { throw JoinTokenError.damaged }
            let clusterID = try reader.integer(UInt64.self)
            var invitation = kind == 0 ? nil : Invitation(anchor: try reader.nodeID(), seed: try reader.key())
            if invitation?.seed == Self.noSeed { invitation?.seed = nil }
            var seeds: [Endpoint] = []
            for _ in 0..<(try reader.integer(UInt8.self)) { seeds.append(try reader.endpoint()) }
            let bytes = seeds.filter { $0.port == 0 }.flatMap { $0.address.networkBytes.dropFirst() }.filter { $0 != 0 }
            let name = try? HostPort(parsing: String(decoding: bytes, as: UTF8.self))
            self.init(
                key: key, clusterID: clusterID, seeds: seeds.filter { $0.port != 0 },
                name: name.flatMap { NodeRecord.isHostName($0.host) ? $0 : nil })
            self.invitation = invitation
        } catch {
            throw .damaged
        }
    }

    package var text: String {
        var writer = ByteWriter()
        let kind = invitation == nil ? 0 : 1
        writer.integer(UInt8(kind + 1))
        writer.raw(key.bytes)
        writer.integer(clusterID)
        if let invitation { writer.raw(invitation.anchor.networkBytes + (invitation.seed ?? Self.noSeed)) }
        let endpoints = seeds + Self.pieces(of: name)
        writer.integer(UInt8(endpoints.count))
        for endpoint in endpoints { writer.endpoint(endpoint) }
        return Self.prefixes[kind] + base64URLEncode(writer.bytes + Self.checksum(writer.bytes))
    }

    private static func checksum(_ body: [UInt8]) -> [UInt8] { Array(SHA256.hash(data: body).prefix(4)) }
}

/// Tokens in pasted text: wrapped by mail, quoted by chat, or inside the output of a command.
extension JoinToken {
    /// Characters of a token, from no seed to eight IPv6 seeds.
    private static let lengths = 68...334
    private static let maxCandidates = 64

    /// The one token in a text. A token in a comment does not count.
    package init(foundIn text: String) throws(JoinTokenError) {
        let active = text.split(whereSeparator: \.isNewline).map(\.withoutComment).joined(separator: "\n")
        let words = Self.tokenWords(in: active)
        let tokens = Self.all(in: active)
        guard let token = tokens.first else {
            if let word = words.first { throw Self.prefixes.contains { word.hasPrefix($0) } ? .damaged : .unknownKind }
            throw Self.isMentioned(in: text) ? .commented : .missing
        }
        // A damaged token beside a whole one may be the one that was meant.
        let whole = token.text
        guard Set(tokens).count == 1, words.allSatisfy({ whole.hasPrefix($0) || $0.hasPrefix(whole) }) else {
            throw .several
        }
        self = token
    }

    /// Whether the text has a token, whole or damaged.
    package static func isMentioned(in text: String) -> Bool { !tokenWords(in: text).isEmpty || !all(in: text).isEmpty }

    /// The whole tokens in a text. Ignores characters that no token has; the checksum tells where a token ends.
    package static func all(in text: String) -> [JoinToken] {
        let plain = uncorrected(text).utf8.filter { Character(Unicode.Scalar($0)).isOfPlainName }
        // A line may have ended within the prefix.
        let letters = Array(uncorrected(String(decoding: plain, as: UTF8.self)).utf8)
        // The format's number makes the body begin with A.
        let markers = prefixes.map { Array(($0 + "A").utf8) }
        let starts = letters.indices.filter { start in markers.contains { letters[start...].starts(with: $0) } }
        return starts.prefix(maxCandidates).compactMap { start -> JoinToken? in
            for length in lengths where start + length <= letters.count {
                let candidate = String(decoding: letters[start..<start + length], as: UTF8.self)
                if let token = try? JoinToken(parsing: candidate) { return token }
            }
            return nil
        }
    }

    /// The words that look like tokens. Unlike host names, tokens have capital letters.
    private static func tokenWords(in text: String) -> [String] {
        uncorrected(text).split { !$0.isOfPlainName }.map(String.init)
            .filter { isToken($0) && $0.contains(where: \.isUppercase) }
    }

    /// Undoes the corrections of phones and chat programs: a capital first letter, and a dash for two hyphens.
    private static func uncorrected(_ text: String) -> String {
        text.replacing("Felt1-A", with: "felt1-A").replacing("Felt2-A", with: "felt2-A").replacing("—", with: "--")
    }
}

package enum JoinTokenError: Error, Hashable, Sendable, CustomStringConvertible {
    case unknownKind
    case damaged
    case missing
    case commented
    case several

    package var description: String {
        switch self {
        case .missing:
            "it holds no token; copy all that `leasectl token` prints on a member, or on the admin if there is one"
        case .commented: "it holds no token but one behind #, which does not count; remove the #"
        case .several: "it holds more than one token; remove the others, or put # before them"
        case .unknownKind: "the token is of another kind or a later release; print one with: leasectl token"
        case .damaged: "the token is damaged (cut off when it was copied?); print it again with: leasectl token"
        }
    }
}
