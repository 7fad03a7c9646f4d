internal import FoundationEssentials

/// Lines of JSON, as both ends of the control socket read and write them.
package enum JSONLine {
    /// Enough for the longest answer on the control socket.
    private static let maxValues = 4 << 20

    /// Encodes a value as one line of UTF-8 without a line break.
    package static func encode(_ value: some Encodable) throws -> [UInt8] {
        Array(try JSONValue(encoding: value).line.utf8)
    }

    package static func decode<Value: Decodable>(_: Value.Type, from line: some Collection<UInt8>) throws -> Value {
        // Foundation only binds what has passed the limits.
        _ = try JSONValue(parsing: line, maxValues: maxValues)
        return try JSONDecoder().decode(Value.self, from: Data(line))
    }

    /// Says in one sentence why a text could not be decoded.
    package static func explain(_ error: any Error) -> String {
        guard let error = error as? DecodingError else { return "\(error)" }
        func path(_ context: DecodingError.Context) -> String {
            context.codingPath.map(\.stringValue).joined(separator: ".")
        }
        return switch error {
        case .keyNotFound(let key, _): "\"\(key.stringValue)\" is missing"
        case .typeMismatch(_, let context) where !context.codingPath.isEmpty: "\"\(path(context))\" has the wrong type"
        case .valueNotFound(_, let context) where !context.codingPath.isEmpty: "\"\(path(context))\" is null"
        case .dataCorrupted(let context) where !context.codingPath.isEmpty: "\"\(path(context))\" has a wrong value"
        default: "not a JSON object"
        }
    }
}

/// A JSON value of any shape. An object keeps the order of its members.
package enum JSONValue: Hashable, Sendable {
    case null
    case bool(Bool)
    /// The number as JSON writes it, so that no integer loses digits.
    case number(String)
    case string(String)
    case array([JSONValue])
    case object([Member])

    package struct Member: Hashable, Sendable {
        package let key: String
        package fileprivate(set) var value: JSONValue
    }

    package static func number(_ value: some BinaryInteger) -> JSONValue { .number("\(value)") }

    package static func object(_ members: KeyValuePairs<String, JSONValue>) -> JSONValue {
        .object(members.map { Member(key: $0.key, value: $0.value) })
    }

    /// An object's keys and values, in their order. Empty for any other value.
    package var members: [Member] { if case .object(let members) = self { members } else { [] } }

    /// A member of an object. Setting nil removes it.
    package subscript(key: String) -> JSONValue? {
        get { if case .object(let members) = self { members.first { $0.key == key }?.value } else { nil } }
        set {
            guard case .object(var members) = self else { return }
            let place = members.firstIndex { $0.key == key } ?? members.endIndex
            let end = min(place + 1, members.endIndex)
            members.replaceSubrange(place..<end, with: newValue.map { [Member(key: key, value: $0)] } ?? [])
            self = .object(members)
        }
    }

    // MARK: Text

    /// The value as JSON on one line, without a line break at its end.
    package var line: String { text(margin: nil) }

    /// Several lines, indented by two spaces, without a line break at the end.
    package var pretty: String { text(margin: "\n") }

    /// - Parameter margin: the line break and indentation before the closing bracket. Nil keeps all on one line.
    private func text(margin: String?) -> String {
        let inner = margin.map { $0 + "  " }
        let blank = margin == nil ? "" : " "
        func list(_ parts: [String], _ open: String, _ close: String) -> String {
            guard let margin, let inner, !parts.isEmpty else { return open + parts.joined(separator: ",") + close }
            return open + inner + parts.joined(separator: "," + inner) + margin + close
        }
        return switch self {
        case .null: "null"
        case .bool(let value): "\(value)"
        case .number(let value): value
        case .string(let value): Self.quoted(value)
        case .array(let elements): list(elements.map { $0.text(margin: inner) }, "[", "]")
        case .object(let members):
            list(members.map { "\(Self.quoted($0.key)):\(blank)\($0.value.text(margin: inner))" }, "{", "}")
        }
    }

    /// Escapes what RFC 8259 §7 demands, and what could steer a terminal or turn its text around.
    private static func quoted(_ text: String) -> String {
        // Fast path for printable ASCII without a quote or a backslash.
        let isPlain = text.utf8.allSatisfy { (0x20..<0x7F).contains($0) && $0 != 0x22 && $0 != 0x5C }
        if isPlain { return "\"" + text + "\"" }
        var result = "\""
        for scalar in text.unicodeScalars {
            switch scalar {
            case "\"", "\\": result += "\\\(scalar)"
            case "\n": result += "\\n"
            case "\r": result += "\\r"
            case "\t": result += "\\t"
            case _ where scalar.value <= 0xFFFF && scalar.isUnsafeToShow:
                result += "\\u" + String(0x10000 | scalar.value, radix: 16).dropFirst()
            default: result.unicodeScalars.append(scalar)
            }
        }
        return result + "\""
    }
}

extension JSONValue {
    /// Members keep the order of their declaration, because people read them. Foundation would sort or shuffle them.
    /// Dictionaries are sorted by key.
    package init(encoding value: some Encodable) throws {
        let encoder = ValueEncoder()
        try encoder.store(value)
        self = encoder.value
    }
}

/// Encodes one value. It is also each of that value's containers.
private final class ValueEncoder: Encoder, SingleValueEncodingContainer, UnkeyedEncodingContainer {
    private enum Kind { case scalar, array, object }

    private var kind = Kind.scalar
    private var scalar = JSONValue.null
    private var parts: [(key: String, encoder: ValueEncoder)] = []
    var codingPath: [any CodingKey] { [] }
    var userInfo: [CodingUserInfoKey: Any] { [:] }
    var count: Int { parts.count }

    var value: JSONValue {
        switch kind {
        case .scalar: scalar
        case .array: .array(parts.map(\.encoder.value))
        case .object: .object(parts.map { .init(key: $0.key, value: $0.encoder.value) })
        }
    }

    func store(_ value: some Encodable) throws {
        switch value {
        case let value as String: scalar = .string(value)
        case let value as Bool: scalar = .bool(value)
        case let value as any BinaryInteger: scalar = .number(value)
        case let value as any BinaryFloatingPoint:
            let number = Double(value)
            // JSON has no infinity and no NaN.
            if number.isFinite { scalar = .number(Int64(exactly: number).map { "\($0)" } ?? "\(number)") }
        case let value as [String: any Encodable]:
            kind = .object
            for (key, member) in value.sorted(by: { $0.key < $1.key }) { try part(key).store(member) }
        default: try value.encode(to: self)
        }
    }

    /// Adds an element, or a member with its key.
    func part(_ key: String = "") -> ValueEncoder {
        let encoder = ValueEncoder()
        parts.append((key, encoder))
        return encoder
    }

    func container<Key: CodingKey>(keyedBy _: Key.Type) -> KeyedEncodingContainer<Key> {
        kind = .object
        return KeyedEncodingContainer(MemberContainer(encoder: self))
    }

    func unkeyedContainer() -> any UnkeyedEncodingContainer {
        kind = .array
        return self
    }

    func singleValueContainer() -> any SingleValueEncodingContainer { self }

    func encode(_ value: some Encodable) throws { try (kind == .array ? part() : self).store(value) }
    func encodeNil() { if kind == .array { _ = part() } }
    func superEncoder() -> any Encoder { part() }
    func nestedUnkeyedContainer() -> any UnkeyedEncodingContainer { part().unkeyedContainer() }
    func nestedContainer<Key: CodingKey>(keyedBy type: Key.Type) -> KeyedEncodingContainer<Key> {
        part().container(keyedBy: type)
    }
}

private struct MemberContainer<Key: CodingKey>: KeyedEncodingContainerProtocol {
    let encoder: ValueEncoder
    var codingPath: [any CodingKey] { [] }

    func encode(_ value: some Encodable, forKey key: Key) throws { try encoder.part(key.stringValue).store(value) }
    func encodeNil(forKey key: Key) { _ = encoder.part(key.stringValue) }
    func superEncoder() -> any Encoder { encoder.part("super") }
    func superEncoder(forKey key: Key) -> any Encoder { encoder.part(key.stringValue) }
    func nestedUnkeyedContainer(forKey key: Key) -> any UnkeyedEncodingContainer {
        encoder.part(key.stringValue).unkeyedContainer()
    }
    func nestedContainer<Nested: CodingKey>(
        keyedBy type: Nested.Type, forKey key: Key
    ) -> KeyedEncodingContainer<Nested> {
        encoder.part(key.stringValue).container(keyedBy: type)
    }
}

/// An optional that is encoded as null, not left out: scripts find every key of the contract.
@propertyWrapper
package struct ExplicitNull<Value: Codable & Hashable & Sendable>: Codable, Hashable, Sendable {
    package var wrappedValue: Value?

    package init(wrappedValue: Value?) { self.wrappedValue = wrappedValue }

    package init(from decoder: any Decoder) throws {
        let container = try decoder.singleValueContainer()
        wrappedValue = container.decodeNil() ? nil : try container.decode(Value.self)
    }

    package func encode(to encoder: any Encoder) throws {
        var container = encoder.singleValueContainer()
        if let wrappedValue { try container.encode(wrappedValue) } else { try container.encodeNil() }
    }
}

extension KeyedDecodingContainer {
    /// Used by synthesised decoding. A daemon of another release may leave the key out.
    package func decode<Value>(
        _ type: ExplicitNull<Value>.Type, forKey key: Key
    ) throws -> ExplicitNull<Value> {
        try decodeIfPresent(type, forKey: key) ?? ExplicitNull(wrappedValue: nil)
    }
}

extension JSONValue {
    package var string: String? { if case .string(let text) = self { text } else { nil } }
    package var elements: [JSONValue] { if case .array(let elements) = self { elements } else { [] } }
}
