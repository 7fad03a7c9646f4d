internal import Addressing
internal import ControlAPI
internal import FoundationEssentials
internal import Glibc
internal import POSIX

/// The files that configure feltd as a service: its settings, and the token with which the machine joined.
package struct ServiceFiles: Sendable {
    private let directory: String
    package var settings: String { directory + "/feltd.json" }
    private var token: String { directory + "/token" }

    package init(directory: String = "/etc/felt") { self.directory = directory }

    /// The file of settings. Nil if there is none.
    package var presentSettings: String? { Files.exists(settings) ? settings : nil }

    /// The file with the service's environment variables, which override the settings.
    package static let environment = ServiceEnvironment.path(of: .unnamed)

    /// Puts flags into the file of settings. Settings that no flag names stay. A value that makes no difference is left
    /// out, because an earlier release does not start with a key that it does not know.
    /// - Parameters:
    ///   - joins: the targets of --join, which cannot be read from standard input again.
    ///   - isListed: whether the roster lists this machine, so that it needs no invitation.
    ///   - environment: the service's variables.
    /// - Returns: whether a file has changed.
    @discardableResult package func keep(
        _ flags: [Setting: [String]], joins: [FeltdConfiguration.JoinTarget], isListed: Bool = false,
        environment: [String: String] = [:]
    ) throws(ConfigurationError) -> Bool {
        let before = contents
        let stored = try presentSettings.map { path throws(ConfigurationError) in
            JSONValue.object(try ConfigurationFile(path: path).members)
        }
        var file = stored ?? .object([])
        do throws(SystemFailure) {
            try Files.makeDirectories(directory)
            let rows = Setting.table.filter { $0.setting != .config && flags[$0.setting] != nil }
            for row in rows {
                file[row.setting.rawValue] =
                    row.setting == .join ? try keep(joins, isListed: isListed) : row.kind.json(flags[row.setting] ?? [])
            }
            for row in rows where isDefault(row, in: file, environment) { file[row.setting.rawValue] = nil }
            if file != stored { try Files.write(Array((file.pretty + "\n").utf8), to: settings) }
        } catch {
            throw ConfigurationError(shownPath(settings), "cannot be written: \(error.reason)")
        }
        return contents != before
    }

    /// Whether feltd would have the same configuration without the row's key. A switch that is off may still override
    /// --net-conf or an import, and one that is on stays even if another setting implies it.
    private func isDefault(_ row: Setting.Row, in file: JSONValue, _ environment: [String: String]) -> Bool {
        func configuration(_ file: JSONValue, _ environment: [String: String]) -> FeltdConfiguration? {
            guard case .object(let members) = file,
                let values = try? ConfigurationFile(path: settings, members: members).settings()
            else { return nil }
            // The host's name may change, so no --name equals the default.
            return try? FeltdConfiguration(flags: values.mapValues(\.values), environment: environment, hostName: " ")
        }
        var without = file
        without[row.setting.rawValue] = nil
        var alone = JSONValue.object([])
        alone[row.setting.rawValue] = file[row.setting.rawValue]
        guard let with = configuration(file, environment), with == configuration(without, environment) else {
            return false
        }
        return configuration(alone, [:]) == configuration(.object([]), [:])
    }

    /// Whether the feltd that runs with this configuration has started after the last change of a file that it reads.
    package func areRead(by running: FeltdConfiguration) -> Bool {
        func changed(_ path: String) -> (Int, Int)? {
            var status = stat()
            return stat(path, &status) == 0 ? (status.st_ctim.tv_sec, status.st_ctim.tv_nsec) : nil
        }
        guard let started = changed(running.runDirectory + "/feltd.sock") else { return false }
        let netConf = try? ConfigurationFile(path: settings).settings()[.netConf]?.values.last
        let imported = "\(running.stateDirectory)/\(FlannelConfiguration.importedFile)"
        // `eraseInvitation` writes the token after the start.
        let tokenFile = storedToken?.isRecoveryLine == true ? nil : token
        let paths: [String?] = [settings, Self.environment, imported, tokenFile, netConf, running.keyFile]
        return paths.compactMap { $0.flatMap(changed) }.allSatisfy { $0 < started }
    }

    private var storedToken: JoinToken? { try? JoinToken(foundIn: InputFile.text(token)) }

    /// Takes the invitation's private key out of the token file, so that a thief cannot invite others with it. Call this
    /// once the machine has stored its voucher.
    package func eraseInvitation() {
        guard var kept = storedToken, kept.invitation?.seed != nil else { return }
        kept.invitation?.seed = nil
        try? Files.write(Array((kept.text + "\n").utf8), to: token)
    }

    /// What the files contain, by path, to undo a change.
    package var contents: [String: [UInt8]] {
        let found = [settings, token].compactMap { path in (try? Files.read(path)).map { (path, $0) } }
        return Dictionary(uniqueKeysWithValues: found)
    }

    package func restore(_ previous: [String: [UInt8]]) {
        for path in [settings, token] {
            if let bytes = previous[path] { try? Files.write(bytes, to: path) } else { unlink(path) }
        }
    }

    private func keep(_ joins: [FeltdConfiguration.JoinTarget], isListed: Bool) throws(SystemFailure) -> JSONValue {
        var texts: [String] = []
        for target in joins {
            switch target {
            case .host(let host): texts.append("\(host)")
            case .token(let secret):
                var erased = secret
                erased.invitation?.seed = nil
                let isStored = storedToken == secret || isListed && storedToken == erased
                if !isStored { try Files.write(Array((secret.text + "\n").utf8), to: token) }
                texts.append("file:" + token)
            }
        }
        return .array(texts.map(JSONValue.string))
    }
}

extension Setting.Kind {
    /// The value of a flag as the configuration file holds it. The service runs in another directory, so paths become
    /// absolute.
    fileprivate func json(_ texts: [String]) -> JSONValue {
        let text = texts.last ?? ""
        switch self {
        case .flag: return .bool((try? Bool(parsing: text)) == true)
        case .number, .duration: return Int64(text).map(JSONValue.number) ?? .string(text)
        case .list: return .array(texts.map(JSONValue.string))
        case .text: return .string(text)
        case .path: return .string(text.hasPrefix("/") ? text : "\(FileManager.default.currentDirectoryPath)/\(text)")
        }
    }
}
