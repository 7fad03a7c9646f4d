internal import Addressing
internal import Formats

/// Keys and values of etcd: the output of `etcdctl get --prefix`, also with `-w json`, or one JSON object.
struct EtcdDump {
    /// A value is neither copied nor parsed until it is needed, because other programs' keys may hold anything.
    enum Value {
        case lines(ArraySlice<UInt8>)
        case base64(String)
        case member(JSONValue)
    }

    typealias Entry = (key: String, value: Value)

    private(set) var entries: [Entry] = []
    private var keyBytes = 0
    private let file: String

    static let advice = "write what `etcdctl get --prefix \(FlannelDocument.prefix)` prints into it"
    private static let maxBytesPerKey = 512
    private static let maxKeyBytes = 8 << 20
    private static let maxBytesPerValue = 64 << 10

    init(parsing bytes: [UInt8], file: String) throws {
        self.file = file
        if bytes.first(where: { $0 > 0x20 }) == UInt8(ascii: "{") {
            try readObject(bytes)
        } else {
            try readLines(bytes)
        }
    }

    /// An entry's value, as flannel reads it.
    func json(_ entry: Entry) throws -> DocumentPlace {
        let bytes: ArraySlice<UInt8>
        switch entry.value {
        case .lines(let lines): bytes = lines
        case .base64(let text): bytes = try DocumentPlace(file: file, name: entry.key, value: .string(text)).bytes[...]
        case .member(.string(let text)): bytes = ArraySlice(text.utf8)
        case .member(let value): return DocumentPlace(file: file, name: entry.key, value: value)
        }
        guard bytes.count <= Self.maxBytesPerValue else {
            throw DocumentError(file, at: entry.key, "is longer than \(Self.maxBytesPerValue) bytes; \(Self.advice)")
        }
        do {
            let value = try JSONValue(parsing: bytes, repeatedKeys: .keepLast)
            return DocumentPlace(file: file, name: entry.key, value: value)
        } catch {
            let problem =
                bytes.contains { $0 > 0x20 } ? "has a value that is not JSON (\(error))" : "has no value"
            throw DocumentError(file, at: entry.key, "\(problem); if the file is cut off, \(Self.advice) again")
        }
    }

    private mutating func add(_ key: some Collection<UInt8>, _ value: Value) throws {
        guard entries.count < DocumentFile.maxEntries else {
            throw DocumentError(file, "has more than \(DocumentFile.maxEntries) keys; \(Self.advice)")
        }
        guard key.count <= Self.maxBytesPerKey else {
            throw DocumentError(file, "has a key of more than \(Self.maxBytesPerKey) bytes; \(Self.advice)")
        }
        keyBytes += key.count
        guard keyBytes <= Self.maxKeyBytes else {
            throw DocumentError(file, "has more than \(Self.maxKeyBytes >> 20) MiB of keys; \(Self.advice)")
        }
        entries.append((String(decoding: key, as: UTF8.self).trimmed, value))
    }

    private var kubernetes: DocumentError {
        DocumentError(
            file,
            "is from Kubernetes and not a dump of etcd; such a cluster needs no import: "
                + "see \"Move from flannel\" in Documentation/guide/kubernetes.md")
    }

    /// A line with the key, then the value, which may have several lines.
    private mutating func readLines(_ bytes: [UInt8]) throws {
        var rest = bytes[...]
        while let start = rest.firstIndex(where: { $0 > 0x20 }) {
            let line = bytes[start...].prefix { $0 != 0x0A && $0 != 0x0D }
            rest = bytes[line.endIndex...]
            if line.first == UInt8(ascii: "/") {
                try add(line, .lines([]))
            } else if case .lines(let value)? = entries.last?.value {
                let first = value.isEmpty ? start : value.startIndex
                entries[entries.count - 1].value = .lines(bytes[first..<line.endIndex])
            } else if line.starts(with: "apiVersion:".utf8) {
                throw kubernetes
            } else if line.first != UInt8(ascii: "#") {
                let number = bytes[..<start].count { $0 == 0x0A } + 1
                throw DocumentError(file, at: "line \(number)", "is not a key of etcd; \(Self.advice)")
            }
        }
    }

    private mutating func readObject(_ bytes: [UInt8]) throws {
        let tree: JSONValue
        do { tree = try JSONValue(parsing: bytes) } catch {
            if error.isTooLarge { throw DocumentError(file, "is too large: \(error); \(Self.advice)") }
            throw DocumentError(file, "is not JSON: \(error); if the file is cut off, \(Self.advice) again")
        }
        guard tree["apiVersion"] == nil else { throw kubernetes }
        guard tree["format"] != .string(DocumentFormat.felt.rawValue) else {
            throw DocumentError(file, "is an export of Felt; import it with --format felt")
        }
        guard tree["more"] != .bool(true) else {
            throw DocumentError(file, "has only some of the keys; run etcdctl without --limit")
        }
        if let pairs = try DocumentPlace(file: file, name: "", value: tree).member("kvs") {
            // Both are in base64. An empty value is left out.
            for pair in try pairs.elements {
                try add(pair.required("key").bytes, .base64(pair.member("value")?.text ?? ""))
            }
            return
        }
        for member in tree.members { try add(member.key.utf8, .member(member.value)) }
    }
}
