internal import Formats
internal import FoundationEssentials
internal import Glibc
internal import POSIX

package enum DocumentFormat: String, CaseIterable, Sendable {
    /// Settings, records and revocations with their nodes' signatures. No keys and no identities.
    case felt
    /// flannel's keys and values in etcd.
    case flannelEtcd = "flannel-etcd"
}

/// A problem with a document: the file, the place in it, and what to do.
package struct DocumentError: Error, Equatable, CustomStringConvertible {
    package enum Kind: Equatable {
        /// The document does not follow its format.
        case malformed
        /// The document contradicts the database.
        case conflict
        /// The document has nothing for this node.
        case notFound
    }

    package let kind: Kind
    package let file: String
    /// The key or element. Empty for the whole file.
    package let place: String
    package let problem: String

    package init(_ file: String, at place: String = "", _ problem: String, kind: Kind = .malformed) {
        self.kind = kind
        self.file = file
        self.place = place
        self.problem = problem
    }

    /// The message, which is not escaped for a terminal.
    package var description: String { place.isEmpty ? "\(file): \(problem)" : "\(file): \(place): \(problem)" }
}

/// Reads and writes documents.
package enum DocumentFile {
    private static let maxBytes = 64 << 20
    /// Keys of etcd, or elements of a list.
    static let maxEntries = 100_000

    /// - Parameter path: "-" is standard input.
    package static func read(_ path: String, limit: Int? = nil) throws -> [UInt8] {
        do throws(SystemFailure) {
            return try InputFile.read(path, limit: limit ?? maxBytes)
        } catch {
            throw DocumentError(
                path, InputFile.explain(error, limit: limit ?? maxBytes),
                kind: error.code == ENOENT ? .notFound : .malformed)
        }
    }

    /// Writes a new file, mode 0600. Fails if it exists.
    package static func create(_ path: String, _ text: String) throws { try create(path, Array(text.utf8)) }

    package static func create(_ path: String, _ bytes: [UInt8]) throws {
        do throws(SystemFailure) {
            let file = try Descriptor(opening: path, flags: O_WRONLY | O_CREAT | O_EXCL, mode: 0o600)
            do throws(SystemFailure) {
                try file.write(bytes)
                try file.sync()
                // Fails in a directory that may be written but not read, which is no reason to drop the file.
                try? Files.syncDirectory(Files.parent(of: path))
            } catch {
                unlink(path)
                throw error
            }
        } catch {
            if error.code == EEXIST {
                throw DocumentError(path, "exists already and is not overwritten; name another file", kind: .conflict)
            }
            throw DocumentError(
                path, "cannot be written: \(error.reason); name a file in a directory that may be written")
        }
    }

    package static func base64(_ bytes: [UInt8]) -> String { Data(bytes).base64EncodedString() }
    package static func bytes(base64 text: String) -> [UInt8]? { Data(base64Encoded: text).map { Array($0) } }
}

/// A value of a document and its place, which errors name.
struct DocumentPlace {
    let file: String
    let name: String
    let value: JSONValue

    func error(_ problem: String) -> DocumentError { DocumentError(file, at: name, problem) }

    /// The member of this name. Nil if it is missing or null.
    /// - Parameter anyCase: ignores case, as flannel does (encoding/json of Go).
    func member(_ key: String, anyCase: Bool = false) throws -> DocumentPlace? {
        guard case .object(let members) = value else { throw error("is not an object; write {\"\(key)\": …}") }
        let found = anyCase ? members.first { $0.key.lowercased() == key.lowercased() }?.value : value[key]
        guard let found, found != .null else { return nil }
        return DocumentPlace(file: file, name: name.isEmpty ? key : "\(name).\(key)", value: found)
    }

    func required(_ key: String) throws -> DocumentPlace {
        guard let member = try member(key) else { throw error("has no \"\(key)\"; add it") }
        return member
    }

    var elements: [DocumentPlace] {
        get throws {
            guard case .array(let elements) = value else { throw error("is not a list; write […]") }
            guard elements.count <= DocumentFile.maxEntries else {
                throw error("has more than \(DocumentFile.maxEntries) entries; export it again")
            }
            return elements.enumerated().map {
                DocumentPlace(file: file, name: "\(name)[\($0.offset)]", value: $0.element)
            }
        }
    }

    var text: String {
        get throws {
            guard case .string(let text) = value else { throw error("is not a text; write \"…\"") }
            return text
        }
    }

    var flag: Bool {
        get throws {
            guard case .bool(let flag) = value else { throw error("is neither true nor false; write one of them") }
            return flag
        }
    }

    func number<Value: FixedWidthInteger>(in range: ClosedRange<Value>) throws -> Value {
        guard case .number(let text) = value, let number = Value(text), range.contains(number) else {
            throw error("is not a whole number from \(range.lowerBound) to \(range.upperBound); write one")
        }
        return number
    }

    func parsed<Value>(_ parse: (String) throws -> Value) throws -> Value {
        let text = try text
        do {
            return try parse(text)
        } catch {
            throw self.error("\(error)")
        }
    }

    var bytes: [UInt8] {
        get throws {
            guard let bytes = DocumentFile.bytes(base64: try text) else {
                throw error("is not base64; export it again")
            }
            return bytes
        }
    }
}
