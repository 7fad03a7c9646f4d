internal import ControlAPI
internal import Glibc
internal import POSIX

/// The settings in a file such as /etc/default/feltd.
package struct ServiceVariables {
    private let path: String
    private let file: ServiceEnvironment

    package init(path: String) {
        self.path = path
        file = ServiceEnvironment(path: path)
    }

    /// The value that the service gets. Nil if the file does not set it, or leaves it empty.
    package subscript(setting: Setting) -> String? {
        file.variables[setting.environmentName].flatMap { $0.trimmed.isEmpty ? nil : $0 }
    }

    /// The settings that the service gets from the file.
    package var environment: [String: String] { file.variables }

    /// The variables with which feltd would not start.
    package var unusable: [ConfigurationError] { [unknown].compactMap(\.self) + wrongValues }

    private var unknown: ConfigurationError? {
        let known = Set(Setting.allCases.map(\.environmentName))
        guard let name = file.variables.keys.filter({ $0.hasPrefix("FELTD_") && !known.contains($0) }).min() else {
            return nil
        }
        let meant = Setting.nearest(to: name.dropFirst("FELTD_".count).replacing("_", with: "-").lowercased())
        let advice = meant.map { "did you mean \($0.environmentName)?" } ?? "see feltd --help"
        return ConfigurationError("\(name.prefix(64)) in \(path)", "unknown environment variable of feltd; \(advice)")
    }

    /// Leaves out paths and tokens, which name files that may come later, and values with which this process has started.
    private var wrongValues: [ConfigurationError] {
        Setting.table.compactMap { row in
            let name = row.setting.environmentName
            if case .path = row.kind { return nil }
            guard row.setting != .join, let value = self[row.setting],
                getenv(name).map({ String(cString: $0) }) != value,
                var scratch = try? FeltdConfiguration(flags: [:], environment: [:], hostName: nil)
            else { return nil }
            let reader = ConfigurationReader(named: NamedValue(input: "\(name) in \(path)", values: [value]))
            do { try row.apply(&scratch, reader) } catch {
                return error as? ConfigurationError ?? reader.fail("\(error)")
            }
            return nil
        }
    }

    /// The lines that do not do what they seem to.
    package var objections: [ConfigurationError] {
        let variables = file.variables
        let rows = Dictionary(uniqueKeysWithValues: Setting.table.map { ($0.setting.environmentName, $0) })
        let problems = file.problems(isSetting: { rows[$0] != nil }) { entry in
            if let meant = rows["FELTD_" + entry.name.uppercased()] {
                return "sets \(entry.name), which is no setting of feltd; write \(meant.setting.environmentName)"
            }
            guard case .list? = rows[entry.name]?.kind, entry.value != "", entry.value != variables[entry.name] else {
                return nil
            }
            return "has no effect, because a later line sets \(entry.name) again; give all entries in one line"
        }
        return problems.map { ConfigurationError($0.place, $0.message) }
    }

    /// Without systemd, the file has an effect only if a shell has read it.
    /// - Parameter isSet: whether feltd has a value for the setting from a flag or from its environment.
    /// - Returns: an objection to each other setting in the file.
    package func objectionsWithoutSystemd(isSet: (Setting) -> Bool) -> [ConfigurationError] {
        let variables = EnvironmentFile.variables(in: (try? InputFile.text(path)) ?? "")
        return Setting.allCases.filter { variables[$0.environmentName, default: ""] != "" && !isSet($0) }.map {
            ConfigurationError(
                "\($0.environmentName) in \(path)", "has no effect without the systemd service; give \($0.flag) instead"
            )
        }
    }
}
