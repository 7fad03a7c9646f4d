internal import Addressing
internal import LeaseLedger
internal import POSIX

/// <state-dir>/cluster: the cluster's identity, settings and keys, beside the database. If the database is damaged, the
/// node can still ask its peers for the rest; without the key none of them would answer. Format 1:
///
///     felt-cluster 1
///     cluster <16 hexadecimal digits>
///     settings <hexadecimal digits of the settings' encoding>
///     key <64 hexadecimal digits>, one line for each key, the sealing key first
///     checksum <16 hexadecimal digits>
///
/// Lines of a later release are kept. Release 0.2 wrote the settings as words (`NetworkSettings.init(words:)`).
struct ClusterFile: Sendable {
    struct Contents: Hashable, Sendable {
        var clusterID: UInt64?
        /// The network's settings. Nil unless another node has agreed to them.
        var settings: NetworkSettings?
        /// 32 bytes each. Empty if the node has a key file.
        var keys: [[UInt8]] = []
        /// Lines that this release does not understand.
        var unknown: [String] = []
    }

    let path: String

    init(stateDirectory: String) { path = StateDirectory(stateDirectory)[.cluster] }

    /// Returns the file's contents, which the database holds too. Nil if the file is missing, damaged or readable by
    /// others.
    func read() -> Contents? { (try? SecretFile(path: path).read()).flatMap { Contents(encoded: $0) } }

    /// Replaces the file as a whole. Durable when it returns.
    func write(_ contents: Contents) throws(StoreError) {
        do { try Files.write(contents.encoded, to: path) } catch { throw StoreError(error, path: path) }
    }
}

extension ClusterFile.Contents {
    private static let magic = "felt-cluster 1"

    fileprivate var encoded: [UInt8] {
        var lines = [Self.magic]
        if let clusterID { lines.append("cluster \(clusterID.hexadecimal)") }
        if let settings { lines.append("settings \(hexadecimal(settings.encoded))") }
        lines += keys.map { "key \(hexadecimal($0))" } + unknown
        return ChecksummedText.encode(lines)
    }

    fileprivate init?(encoded: [UInt8]) {
        guard let lines = ChecksummedText.decode(encoded), lines.first == Self.magic[...] else { return nil }
        for line in lines.dropFirst() {
            let parts = line.split(separator: " ", maxSplits: 1)
            guard parts.count == 2 else {
                unknown.append(String(line))
                continue
            }
            switch parts[0] {
            case "cluster":
                guard clusterID == nil, let number = UInt64(parts[1], radix: 16) else { return nil }
                clusterID = number
            case "settings":
                guard settings == nil else { return nil }
                if let encoded = bytes(hexadecimal: parts[1]) {
                    settings = try? NetworkSettings(encoded: encoded)
                } else {
                    settings = NetworkSettings(words: String(parts[1]))
                }
            case "key":
                guard let key = bytes(hexadecimal: parts[1]), key.count == StoredState.keyLength else { return nil }
                keys.append(key)
            default: unknown.append(String(line))
            }
        }
    }
}

/// A text file whose last line is a checksum of the lines above it: "checksum " and 16 hexadecimal digits. The checksum
/// finds damage, not forgery.
enum ChecksummedText {
    static func encode(_ lines: [String]) -> [UInt8] {
        let text = lines.map { $0 + "\n" }.joined()
        return Array("\(text)\(checksum(text))\n".utf8)
    }

    /// The lines without the checksum. Nil if the text is damaged.
    static func decode(_ bytes: [UInt8]) -> [Substring]? {
        guard let text = String(validating: bytes, as: UTF8.self) else { return nil }
        var lines = text.split(separator: "\n", omittingEmptySubsequences: false)
        guard lines.popLast()?.isEmpty == true, let last = lines.popLast(),
            last == checksum(lines.map { $0 + "\n" }.joined())
        else { return nil }
        return lines
    }

    /// FNV-1a, 64 bit (draft-eastlake-fnv).
    private static func checksum(_ text: String) -> String {
        let sum = text.utf8.reduce(0xCBF2_9CE4_8422_2325 as UInt64) { ($0 ^ UInt64($1)) &* 0x100_0000_01B3 }
        return "checksum \(sum.hexadecimal)"
    }
}

func hexadecimal(_ bytes: [UInt8]) -> String { bytes.map(\.hexadecimal).joined() }

/// Decodes hexadecimal text. Nil if the text is not pairs of lower-case hexadecimal digits.
func bytes(hexadecimal text: some StringProtocol) -> [UInt8]? {
    let digits = Array(text.utf8)
    guard digits.count.isMultiple(of: 2),
        digits.allSatisfy({ (48...57).contains($0) || (97...102).contains($0) })
    else { return nil }
    return stride(from: 0, to: digits.count, by: 2).compactMap {
        UInt8(String(decoding: digits[$0..<$0 + 2], as: UTF8.self), radix: 16)
    }
}
