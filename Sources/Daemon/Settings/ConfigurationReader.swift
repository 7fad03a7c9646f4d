internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Formats
internal import Glibc
internal import Keys
internal import LeaseLedger
internal import Logging

/// Parses one named value, or says what is wrong with it.
final class ConfigurationReader {
    let input: String
    let values: [String]
    let setting: Setting?
    /// The faults of values that a working machine may have stored. For each, the reader has returned a usable value.
    private(set) var objections: [ConfigurationError] = []

    init(named: NamedValue, setting: Setting? = nil) {
        self.setting = setting
        input = named.input
        values = named.values
    }

    private static let maxEntries = 1_024

    func fail(_ problem: String) -> ConfigurationError { ConfigurationError(input, problem, setting: setting) }

    func object(_ problem: String, to place: String? = nil) {
        objections.append(ConfigurationError(place ?? input, problem))
    }

    /// Values appear in messages and in the output of tools, which must stay on one line.
    private func printable(_ value: String) throws(ConfigurationError) -> String {
        guard value.unicodeScalars.contains(where: { $0.properties.generalCategory == .control }) else { return value }
        throw fail("\(quoted(value)) holds a control character; remove it")
    }

    func text() throws(ConfigurationError) -> String {
        guard Set(values).count == 1 else { throw fail("takes one value, not \(values.count)") }
        let value = values[0].trimmed
        guard !value.isEmpty else { throw fail("is empty; give a value or leave it out") }
        return try printable(value)
    }

    /// Returns the entries of all values. Each value may be a list with commas or white space between its entries.
    func texts() throws(ConfigurationError) -> [String] { try entries(of: values) }

    func entries(of lists: [String]) throws(ConfigurationError) -> [String] {
        let parts = lists.flatMap(\.listEntries)
        guard !parts.contains("") else { throw fail("has an empty entry; remove it") }
        let entries = parts.flatMap { part -> [String] in
            // A path may contain blanks.
            part.hasPrefix("file:") ? [part] : part.split(whereSeparator: \.isWhitespace).map(String.init)
        }
        guard entries.count <= Self.maxEntries else {
            throw fail("has \(entries.count) entries; give at most \(Self.maxEntries)")
        }
        return try entries.map(printable)
    }

    func number(in range: ClosedRange<Int64>) throws(ConfigurationError) -> Int64 {
        let text = try text()
        guard let number = Int64(text), range.contains(number), !text.hasPrefix("+") else {
            throw fail("\(quoted(text)) is not a whole number from \(range.lowerBound) to \(range.upperBound)")
        }
        return number
    }

    func mtu() throws(ConfigurationError) -> Int64 {
        let least = Int64(DataplaneConfiguration.minMTU)
        let text = try text()
        guard let number = Int64(text), number >= least, number <= 65_535 else {
            throw fail(
                "\(quoted(text)) is not an MTU from \(least), the least that every IPv4 host must take, to 65535")
        }
        return number
    }

    func flag() throws(ConfigurationError) -> Bool {
        try parsed { text throws(ValueError) in try Bool(parsing: text) }
    }

    /// A network for containers.
    func network() throws(ConfigurationError) -> IPv4Block {
        guard try !text().contains(":") else {
            throw fail("\(quoted(try text())) is not an IPv4 network; for IPv6, use --ipv6 or --ipv6-network")
        }
        let network = try block()
        do { try network.checkRoutable() } catch { object(error.description) }
        return network
    }

    func ipv6Network() throws(ConfigurationError) -> AnyIPBlock {
        let text = try text()
        let network =
            text.contains(":")
            ? try parsed { text throws(AddressError) in try AnyIPBlock(parsing: Self.withoutBrackets(text)) } : nil
        guard let network, network.isRoutableIPv6 else {
            throw fail(
                "\(quoted(text)) is neither a private nor a public IPv6 network; give one such as fd12:3456:789a::/48")
        }
        return network
    }

    func block() throws(ConfigurationError) -> IPv4Block {
        try parsed { text throws(AddressError) in try IPv4Block(parsing: text) }
    }

    /// Networks. An address stands for itself alone.
    func blocks() throws(ConfigurationError) -> [AnyIPBlock] {
        let texts = try texts().map(Self.withoutBrackets).map {
            $0.contains("/") ? $0 : $0 + ($0.contains(":") ? "/128" : "/32")
        }
        do { return try texts.map { try AnyIPBlock(parsing: $0) } } catch { throw fail("\(error)") }
    }

    func address() throws(ConfigurationError) -> IPv4Address {
        try parsed { text throws(AddressError) in try IPv4Address(parsing: text) }
    }

    func instance() throws(ConfigurationError) -> Instance {
        try parsed { text throws(InstanceError) in try Instance(parsing: text) }
    }

    func anyAddress() throws(ConfigurationError) -> AnyIPAddress {
        try parsed { text throws(AddressError) in try AnyIPAddress(parsing: Self.withoutBrackets(text)) }
    }

    /// URLs and --join put an IPv6 address in brackets: `[fd01::1]`, and by analogy `[fd01::]/64` or `[fd01::/64]`.
    private static func withoutBrackets(_ text: String) -> String {
        guard text.hasPrefix("["), let end = text.firstIndex(of: "]"), text[..<end].contains(":") else { return text }
        let rest = text[end...].dropFirst()
        return rest.isEmpty || rest.hasPrefix("/") ? String(text[..<end].dropFirst() + rest) : text
    }

    /// Reads a host name at which peers can reach this node. Nil if the value is no host name. A name has a dot, and
    /// its last label begins with a letter, so that neither a mistyped address nor an interface passes for a name.
    func publicName() throws(ConfigurationError) -> String? {
        let name = try text().lowercased()
        let labels = name.split(separator: ".")
        guard labels.count > 1, labels.last?.first?.isLetter == true, name.count(where: { $0 == ":" }) < 2 else {
            return nil
        }
        guard !labels.prefix(3).allSatisfy({ $0.allSatisfy(\.isNumber) }) || labels.count > 4 else { return nil }
        guard NodeRecord.isHostName(name), !name.contains(".."), name.first != "." else {
            throw fail(
                "\(quoted(name)) is not a host name of up to \(NodeRecord.maxNameLength) letters, digits, dots and dashes; "
                    + "give only the name, without a port")
        }
        return name
    }

    /// Reads an address at which peers can reach this node.
    func publicAddress() throws(ConfigurationError) -> AnyIPAddress {
        let address = try anyAddress()
        guard address.v6?.isLinkLocal != true else {
            throw fail("\(address) is link-local; give the address at which peers reach this node")
        }
        guard address.isOfOneHost else {
            throw fail("\(address) is not the address of a single host; give the one at which peers reach this node")
        }
        return address
    }

    private func parsed<Value, Failure: Error>(
        _ parse: (String) throws(Failure) -> Value
    ) throws(ConfigurationError) -> Value {
        let text = try text()
        do { return try parse(text) } catch { throw fail("\(error)") }
    }

    func backend() throws(ConfigurationError) -> BackendKind {
        let text = try text()
        guard let kind = BackendKind(label: text), kind.isKnown else {
            throw fail("\(quoted(text)) is not a backend; write auto, vxlan, host-gw, wireguard or alloc")
        }
        return kind
    }

    func deviceName() throws(ConfigurationError) -> String {
        let text = try text()
        guard text.utf8.count <= 15, text != ".", text != "..",
            !text.unicodeScalars.contains(where: { $0 == "/" || $0 == ":" || $0.properties.isWhitespace })
        else { throw fail("\(quoted(text)) is not a device name: at most 15 bytes without / : or white space") }
        if text.hasPrefix("-") || !text.allSatisfy({ $0.isOfPlainName || $0 == "." }) {
            object("\(quoted(text)) cannot be named in firewall rules; use letters, digits, . _ and -")
        }
        return text
    }

    /// A duration above zero.
    func duration(seconds range: ClosedRange<Int>) throws(ConfigurationError) -> Duration {
        let duration = try parsed { text throws(ValueError) in try Duration.parse(text) }
        guard duration > .zero, duration >= .seconds(range.lowerBound), duration <= .seconds(range.upperBound) else {
            throw fail("\(quoted(try text())) is not between \(range.lowerBound) and \(range.upperBound) seconds")
        }
        return duration
    }

    func name() throws(ConfigurationError) -> String {
        let text = try text()
        guard text.utf8.count <= NodeRecord.maxNameLength else {
            throw fail("\(quoted(text)) has \(text.utf8.count) bytes; a name has 1 to \(NodeRecord.maxNameLength)")
        }
        if text == NodeChoice.own { object("in commands, \(quoted(text)) means the local node; choose another name") }
        return text
    }

    func path() throws(ConfigurationError) -> String {
        let text = try text()
        guard text.utf8.count < 4_096 else { throw fail("is too long for a path; give at most 4095 bytes") }
        guard text != values[0], let exact = try? printable(values[0]) else { return text }
        object("\(quoted(exact)) begins or ends with a blank; name a path without one")
        return exact
    }

    /// Objects to a file with more keys than a cluster holds. Its other faults are reported when the keys are loaded.
    func keyFile() throws(ConfigurationError) -> String {
        let path = try path()
        do { _ = try KeyFile(path: path).read() } catch { if case .tooMany = error.problem { object("\(error)") } }
        return path
    }

    /// A group's id, from its name or number.
    func group() throws(ConfigurationError) -> UInt32 {
        let text = try text()
        if let number = UInt32(text) { return number }
        guard let entry = getgrnam(text) else {
            throw fail("\(quoted(text)) is not a group on this machine; see getent group")
        }
        return entry.pointee.gr_gid
    }

    func expressions() throws(ConfigurationError) -> [String] {
        guard values.count <= Self.maxEntries, !values.contains("") else {
            throw fail("has an empty entry; remove it")
        }
        // A regular expression may contain commas, so the values are not split.
        for value in values {
            _ = try printable(value)
            do { _ = try Regex(value) } catch { throw fail("\(quoted(value)) is not a regular expression: \(error)") }
        }
        return values
    }

    /// A port without an address, as in `:8475`, leaves the address at its default.
    func bind(defaultPort: UInt16) throws(ConfigurationError) -> (AnyIPAddress?, UInt16) {
        let text = try text()
        let digits = text.trimmingPrefix("*").trimmingPrefix(":")
        if !digits.isEmpty, digits.allSatisfy(\.isNumber) {
            guard let port = UInt16(digits), port > 0 else {
                throw fail("\(quoted(text)) has a port outside 1 to 65535")
            }
            return (nil, port)
        }
        let parsed = try parsed { text throws(AddressError) in try HostPort(parsing: text) }
        guard let address = try? AnyIPAddress(parsing: parsed.host) else {
            throw fail("\(quoted(parsed.host)) is not an address; write ADDRESS[:PORT], such as [::]:8473")
        }
        return (address, parsed.port ?? defaultPort)
    }

    func logLevel() throws(ConfigurationError) -> Logger.Level {
        let text = try text()
        guard let level = Logger.Level(rawValue: text.lowercased()) else {
            let known = Logger.Level.allCases.map(\.rawValue).joined(separator: ", ")
            throw fail("\(quoted(text)) is not a log level; write one of \(known)")
        }
        return level
    }

    func logFormat() throws(ConfigurationError) -> LogFormat {
        let text = try text()
        guard let format = LogFormat(rawValue: text.lowercased()) else {
            throw fail("\(quoted(text)) is not a log format; write text or json")
        }
        return format
    }
}

/// A setting that cannot be used: its name, what is wrong, and what to do. Ends the start with status 64.
package struct ConfigurationError: Error, Hashable, Sendable, CustomStringConvertible {
    /// The setting as the operator wrote it: "--vni", "FELTD_VNI", "vni in /etc/felt.json",
    /// "SubnetLen in net-conf.json".
    package let input: String
    package let problem: String
    /// The setting whose value is at fault. Nil if the input names none, or if several are involved.
    package let setting: Setting?

    package init(_ input: String, _ problem: String, setting: Setting? = nil) {
        self.input = input
        self.problem = problem
        self.setting = setting
    }

    package var description: String { "\(input): \(problem)" }
}
