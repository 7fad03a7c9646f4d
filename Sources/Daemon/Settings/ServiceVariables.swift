internal import Addressing
internal import Formats
internal import Glibc
package import LeaseLedger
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
    package var unusable: [ConfigurationError] { [unknown].compactMap(\.self) + wrongValues(in: nil) }

    /// The variables with which a running feltd would not start again.
    /// - Parameter cluster: the settings that it has agreed on.
    package func unusable(in cluster: NetworkSettings?) -> [ConfigurationError] {
        [unknown].compactMap(\.self) + wrongValues(in: cluster) + missingFiles
    }

    /// Returns the file's value of a setting, or nil if this process has started with that value.
    private func newValue(of setting: Setting) -> String? {
        getenv(setting.environmentName).map { String(cString: $0) } == self[setting] ? nil : self[setting]
    }

    private var missingFiles: [ConfigurationError] {
        guard let file = self[.netConf], !Files.exists(file) else { return [] }
        return [ConfigurationError("\(Setting.netConf.environmentName) in \(path)", "names a file that does not exist")]
    }

    private var unknown: ConfigurationError? {
        let known = Set(Setting.allCases.map(\.environmentName))
        guard let name = file.variables.keys.filter({ $0.hasPrefix("FELTD_") && !known.contains($0) }).min() else {
            return nil
        }
        let meant = Setting.nearest(to: name.dropFirst("FELTD_".count).replacing("_", with: "-").lowercased())
        let advice = meant.map { "did you mean \($0.environmentName)?" } ?? "see feltd --help"
        return ConfigurationError("\(name.prefix(64)) in \(path)", "unknown environment variable of feltd; \(advice)")
    }

    /// Leaves out paths, values with which this process has started, and a new machine's token, whose file may come later.
    private func wrongValues(in cluster: NetworkSettings?) -> [ConfigurationError] {
        Setting.table.compactMap { row in
            let name = row.setting.environmentName
            if case .path = row.kind { return nil }
            guard row.setting != .join || cluster != nil, let value = newValue(of: row.setting),
                var scratch = try? FeltdConfiguration(flags: [:], environment: [:], hostName: nil)
            else { return nil }
            let reader = ConfigurationReader(named: NamedValue(input: "\(name) in \(path)", values: [value]))
            do { try row.apply(&scratch, reader) } catch {
                return error as? ConfigurationError ?? reader.fail("\(error)")
            }
            // A new token may lead into another cluster.
            guard newValue(of: .join) == nil else { return nil }
            return cluster.flatMap { scratch.request.differences(from: $0).first?.text }.map(reader.fail)
        }
    }

    /// The lines that do not do what they seem to.
    package var objections: [ConfigurationError] {
        let variables = file.variables
        let rows = Dictionary(uniqueKeysWithValues: Setting.table.map { ($0.setting.environmentName, $0) })
        let problems = file.problems(isSetting: { rows[$0] != nil }) { entry in
            if let meant = rows["FELTD_" + entry.name.uppercased()]?.setting ?? Self.misspelt(entry.name) {
                return "sets \(entry.name.prefix(64)), which is not a setting of feltd; write \(meant.environmentName)"
            }
            guard case .list? = rows[entry.name]?.kind, entry.value != "", entry.value != variables[entry.name] else {
                return nil
            }
            return "has no effect, because a later line sets \(entry.name) again; give all entries in one line"
        }
        return problems.map { ConfigurationError($0.place, $0.message) }
    }

    /// The misspelt variables that the service gets from its unit or a drop-in, and not from the file.
    package func objections(toUnit environment: [String: String]) -> [ConfigurationError] {
        let variables = file.variables
        return environment.keys.sorted().filter { variables[$0] == nil }.compactMap { name in
            Self.misspelt(name).map {
                ConfigurationError(
                    "\(name.prefix(64)) in the service's unit", "is not a setting of feltd; write \($0.environmentName)"
                )
            }
        }
    }

    /// The setting of a variable whose prefix has a typo. A machine that overlooks a join founds a cluster, so for that
    /// any prefix counts.
    private static func misspelt(_ name: String) -> Setting? {
        guard !name.hasPrefix("FELTD_") else { return nil }
        let capitals = name.prefix(64).uppercased()
        if capitals.hasSuffix("_JOIN") { return .join }
        return Setting.allCases.first { setting in
            let rest = setting.environmentName.dropFirst("FELTD_".count)
            return capitals.hasSuffix(rest) && capitals.dropLast(rest.count).difference(from: "FELTD_").count <= 2
        }
    }

    /// Finds the settings that are lost without systemd, where the file has an effect only if a shell has read it.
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
