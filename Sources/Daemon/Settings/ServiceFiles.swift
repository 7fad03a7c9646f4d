internal import Addressing
internal import Formats
internal import Glibc
package import Keys
internal import LeaseStore
internal import POSIX

/// The files that configure feltd as a service: its settings, and the token with which the machine joined.
package struct ServiceFiles: Sendable {
    package let directory: String
    package var settings: String { directory + "/feltd.json" }
    package var token: String { directory + "/token" }

    package init(directory: String = "/etc/felt") { self.directory = directory }

    /// The file of settings. Nil if there is none.
    package var presentSettings: String? { Files.exists(settings) ? settings : nil }

    /// The file with the service's environment variables, which override the settings.
    package static let environment = ServiceEnvironment.path(of: .unnamed)

    /// The configuration with which the service would start, once these flags are stored.
    package func nextStart(
        _ flags: [Setting: [String]] = [:], unset: Set<Setting> = [], joins: [FeltdConfiguration.JoinTarget] = []
    ) throws(ConfigurationError) -> FeltdConfiguration {
        var flags = flags
        flags[.config] = presentSettings.map { [$0] }
        // Standard input can be read only once.
        flags[.join] = flags[.join].map { _ in joins.map(\.text) }
        let variables = ServiceVariables(path: Self.environment).environment.filter { $0.value != "-" }
        return try FeltdConfiguration(flags: flags, environment: variables, hostName: nil, unset: unset)
    }

    /// A file that has changed since the feltd with this configuration read it. Nil if there is none.
    package func editedFile(of running: FeltdConfiguration) -> String? {
        func changed(_ path: String) -> (Int, Int)? {
            var status = stat()
            return stat(path, &status) == 0 ? (status.st_ctim.tv_sec, status.st_ctim.tv_nsec) : nil
        }
        guard let started = changed(running.runDirectory + "/feltd.sock") else { return settings }
        let netConf = try? ConfigurationFile(path: settings).settings()[.netConf]?.values.last
        let imported = StateDirectory(running.stateDirectory)[.importedSettings]
        // `eraseInvitation` writes the token after the start.
        let tokenFile = storedToken?.isRecoveryLine == true ? nil : token
        let paths: [String?] = [settings, Self.environment, imported, tokenFile, netConf, running.keyFile]
        return paths.compactMap(\.self).first { path in changed(path).map { $0 >= started } ?? false }
    }

    package var storedToken: JoinToken? { try? JoinToken(foundIn: InputFile.text(token)) }

    /// Takes the invitation's private key out of the token file. The service's sandbox lets it write that file, but not
    /// replace it. Only the token's own bytes change, so a power cut leaves no mixture of two texts.
    package func eraseInPlace(_ used: JoinToken) {
        var erased = used
        erased.invitation?.seed = nil
        guard erased != used, let place = (try? Files.read(token))?.firstRange(of: used.text.utf8),
            let file = try? Descriptor(opening: token, flags: O_WRONLY)
        else { return }
        if pwrite(file.number, erased.text, place.count, place.lowerBound) > 0 { fsync(file.number) }
    }
}

extension FeltdConfiguration.JoinTarget {
    package var text: String {
        switch self {
        case .host(let host): "\(host)"
        case .token(let token): token.text
        }
    }
}
