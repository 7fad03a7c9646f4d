import Testing

@testable import Agent
@testable import Settings

/// Parses a configuration from the given sources.
func configure(
    _ flags: [Setting: [String]] = [:], environment: [String: String] = [:], config: String? = nil,
    hostName: String? = "machine"
) throws(ConfigurationError) -> FeltdConfiguration {
    let file = config.map { [Setting.config: [$0]] } ?? [:]
    return try FeltdConfiguration(flags: flags.merging(file) { $1 }, environment: environment, hostName: hostName)
}

/// Expects that a configuration is refused. Returns the error, which must be one line.
func refusal(
    _ flags: [Setting: [String]] = [:], environment: [String: String] = [:], config: String? = nil,
    at location: SourceLocation = #_sourceLocation
) throws -> String {
    let error = #expect(throws: ConfigurationError.self, sourceLocation: location) {
        try configure(flags, environment: environment, config: config)
    }
    let line = try #require(error, sourceLocation: location).description
    #expect(!line.unicodeScalars.contains { $0.properties.generalCategory == .control }, sourceLocation: location)
    return line
}

extension Setting {
    static let mtu: Setting = "mtu"
    static let device: Setting = "device"
    static let joinTimeout: Setting = "join-timeout"
    static let name: Setting = "name"
    static let iface: Setting = "iface"
    static let ifaceRegex: Setting = "iface-regex"
    static let ifaceCanReach: Setting = "iface-can-reach"
    static let publicIP: Setting = "public-ip"
    static let runDir: Setting = "run-dir"
    static let ipMasq: Setting = "ip-masq"
    static let logLevel: Setting = "log-level"
}
