package import Addressing
internal import Formats

/// A value that is a string in JSON: its `description`. It is parsed once, when the answer is decoded.
package protocol TextCoded: Codable, CustomStringConvertible {
    init(decoding text: String) throws
}

extension TextCoded {
    package init(from decoder: any Decoder) throws {
        let container = try decoder.singleValueContainer()
        let text = try container.decode(String.self)
        do {
            try self.init(decoding: text)
        } catch {
            throw DecodingError.dataCorruptedError(in: container, debugDescription: "\(error)")
        }
    }

    package func encode(to encoder: any Encoder) throws { try description.encode(to: encoder) }
}

extension IPv4Address: TextCoded {
    package init(decoding text: String) throws { try self.init(parsing: text) }
}

extension AnyIPAddress: TextCoded {
    package init(decoding text: String) throws { try self.init(parsing: text) }
}

extension IPv4Block: TextCoded {
    package init(decoding text: String) throws { try self.init(parsing: text) }
}

extension AnyIPBlock: TextCoded {
    package init(decoding text: String) throws { try self.init(parsing: text) }
}

extension MACAddress: TextCoded {
    package init(decoding text: String) throws { try self.init(parsing: text) }
}

extension HostPort: TextCoded {
    /// Reads HOST[:PORT], and also an IPv6 address with a zone and no port, which is described without its brackets.
    package init(decoding text: String) throws {
        self = try (try? HostPort(parsing: text)) ?? HostPort(parsing: "[\(text)]")
    }
}

extension Endpoint: TextCoded {
    /// Reads ADDRESS:PORT and [IPV6]:PORT. Unlike `HostPort` it accepts port 0, which a peer's record may have.
    package init(decoding text: String) throws {
        guard let colon = text.lastIndex(of: ":"), let port = UInt16(text[colon...].dropFirst()) else {
            throw ValueError(text, "is not ADDRESS:PORT")
        }
        self.init(address: try AnyIPAddress(parsing: HostPort(parsing: text[..<colon]).host), port: port)
    }
}

/// An optional endpoint that is a dash in JSON when there is none.
@propertyWrapper
package struct DashIfNil: TextCoded, Hashable, Sendable {
    package var wrappedValue: Endpoint?

    package init(wrappedValue: Endpoint?) { self.wrappedValue = wrappedValue }
    package init(decoding text: String) throws { wrappedValue = text == "-" ? nil : try Endpoint(decoding: text) }

    package var description: String { wrappedValue?.description ?? "-" }
}
