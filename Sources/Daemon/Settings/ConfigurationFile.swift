internal import Addressing
package import Formats

/// A file with one JSON object, as --config and --net-conf name it.
package struct ConfigurationFile {
    let path: String
    /// The flag and the path, for messages.
    let input: String
    package let members: [JSONValue.Member]

    /// - Parameter reader: of the setting that names the file.
    init(_ reader: ConfigurationReader) throws(ConfigurationError) {
        let path = try reader.path()
        let input = "\(reader.input) \(shownPath(path))"
        let bytes: [UInt8]
        do { bytes = try InputFile.read(path) } catch {
            throw ConfigurationError(input, InputFile.explain(error), setting: reader.setting)
        }
        let value: JSONValue
        do { value = try JSONValue(parsing: bytes, repeatedKeys: .keepFirst) } catch {
            throw ConfigurationError(input, "is not JSON: \(error)")
        }
        do { _ = try JSONValue(parsing: bytes) } catch { reader.object("\(error); remove one", to: input) }
        guard case .object(let members) = value else {
            throw ConfigurationError(input, "is not a JSON object; write {\"…\": …}")
        }
        self.path = path
        self.input = input
        self.members = members
    }

    /// A file that has yet to be written.
    package init(path: String, members: [JSONValue.Member]) {
        self.path = path
        self.input = path
        self.members = members
    }

    package init(path: String) throws(ConfigurationError) {
        try self.init(ConfigurationReader(named: NamedValue(input: "the file", values: [path])))
    }

    /// The settings of a file whose keys are the flags' names. Templates write null, "" or [] for one that is not set.
    /// - Parameter unset: the settings that count as missing, whatever the file says.
    package func settings(without unset: Set<Setting> = []) throws(ConfigurationError) -> [Setting: NamedValue] {
        var settings: [Setting: NamedValue] = [:]
        for member in members {
            let input = "\(quoted(member.key)) in \(shownPath(path))"
            guard let row = Setting.Row(named: member.key) else {
                let guess = Setting.nearest(to: member.key).map { "did you mean \"\($0.rawValue)\"?" }
                throw ConfigurationError(input, "unknown key; \(guess ?? "the keys are the flags of feltd --help")")
            }
            guard row.setting != .config else { throw ConfigurationError(input, "cannot be set in a file; remove it") }
            if member.value.isUnset || unset.contains(row.setting) { continue }
            settings[row.setting] = NamedValue(input: input, values: try member.value.texts(for: row.kind, input))
        }
        return settings
    }

    /// The place of a setting that the file names without a value. Nil if it has one, or is missing.
    func emptyPlace(of setting: Setting) -> String? {
        let isEmpty = members.contains { $0.key == setting.rawValue && $0.value.isUnset }
        return isEmpty ? "\(quoted(setting.rawValue)) in \(shownPath(path))" : nil
    }

    /// The settings of flannel's net-conf.json, and a sentence for each key that has no effect. Unlike in flannel, an
    /// unknown key is an error, because it is usually a misspelling.
    func flannelSettings() throws(ConfigurationError) -> (settings: [Setting: NamedValue], leftOut: [String]) {
        func place(_ note: FlannelConfiguration.Note) -> String { "\(input), \(quoted(note.key))" }
        let flannel: FlannelConfiguration
        do { flannel = try FlannelConfiguration(members) } catch { throw ConfigurationError(place(error), error.text) }
        if let note = flannel.unsupported.first { throw ConfigurationError(place(note), "\(note.text); remove it") }
        var settings: [Setting: NamedValue] = [:]
        for setting in Setting.allCases {
            settings[setting] = flannel.settings[setting.rawValue].map {
                NamedValue(input: place($0), values: [$0.text])
            }
        }
        return (settings, flannel.leftOut.map { "\(place($0)) is left out: \($0.text)" })
    }
}

extension JSONValue {
    fileprivate var isUnset: Bool { [.null, .string(""), .array([])].contains(self) }

    /// The value as it would appear on the command line.
    fileprivate func texts(for kind: Setting.Kind, _ input: String) throws(ConfigurationError) -> [String] {
        switch (kind, self) {
        case (_, .string(let text)), (.text, .number(let text)), (.duration, .number(let text)): return [text]
        case (.number, .number(let text)), (.flag, .number(let text)): return [wholeNumber.map { "\($0)" } ?? text]
        case (.flag, .bool(let flag)): return ["\(flag)"]
        case (.list, .array(let items)):
            let texts = items.compactMap { if case .string(let text) = $0 { text } else { nil } }
            if texts.count == items.count { return texts }
        default: break
        }
        let wanted =
            switch kind {
            case .flag: "true or false"
            case .duration: "a duration such as \"90s\""
            case .number: "a whole number"
            case .text, .path: "a text in quotes"
            case .list: "a text in quotes or a list of such texts"
            }
        throw ConfigurationError(input, "has the wrong type; write \(wanted)")
    }
}
