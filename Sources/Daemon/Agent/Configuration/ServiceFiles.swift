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

    /// Puts flags into the file of settings. Settings that no flag names stay.
    /// - Parameter joins: the targets of --join, which cannot be read from standard input again.
    package func keep(
        _ flags: [Setting: [String]], joins: [FeltdConfiguration.JoinTarget]
    ) throws(ConfigurationError) {
        var file = JSONValue.object(
            try presentSettings.map { path throws(ConfigurationError) in
                try ConfigurationFile(path: path).members
            } ?? [])
        do throws(SystemFailure) {
            try Files.makeDirectories(directory)
            for row in Setting.table where row.setting != .config {
                guard let texts = flags[row.setting] else { continue }
                file[row.setting.rawValue] = row.setting == .join ? try keep(joins) : row.kind.json(texts)
            }
            try Files.write(Array((file.pretty + "\n").utf8), to: settings)
        } catch {
            throw ConfigurationError(shownPath(settings), "cannot be written: \(error.reason)")
        }
    }

    /// Takes the invitation's private key out of the token file, so that a thief cannot invite others with it. Call this
    /// once the machine has stored its voucher.
    package func eraseInvitation() {
        guard let text = try? InputFile.text(token), var kept = try? JoinToken(foundIn: text),
            kept.invitation?.seed != nil
        else { return }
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

    private func keep(_ joins: [FeltdConfiguration.JoinTarget]) throws(SystemFailure) -> JSONValue {
        var texts: [String] = []
        for target in joins {
            switch target {
            case .host(let host): texts.append("\(host)")
            case .token(let secret):
                try Files.write(Array((secret.text + "\n").utf8), to: token)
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
