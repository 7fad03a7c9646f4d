internal import Addressing
internal import Formats
internal import FoundationEssentials
internal import Glibc
internal import Keys
internal import POSIX
internal import Settings

/// How `feltd up` changes the files.
extension ServiceFiles {
    /// The changes that `feltd up` has to write to the files.
    struct Edit: Sendable {
        /// The settings whose meaning changes.
        fileprivate(set) var settings: [Setting] = []
        /// The bytes of each file before and after. Nil stands for no file.
        fileprivate var files: [(path: String, old: [UInt8]?, new: [UInt8]?)] = []

        /// The edit that undoes this one.
        var reversed: Edit {
            Edit(settings: settings, files: files.reversed().map { ($0.path, $0.new, $0.old) })
        }

        fileprivate mutating func replace(_ path: String, with text: String) {
            files.append((path, try? Files.read(path), Array((text + "\n").utf8)))
        }
    }

    /// How far the machine belongs to the cluster of the given token.
    enum Standing: Sendable {
        case outside
        /// The roster lists it, so it needs no invitation.
        case listed
        /// The machine is a member and hears a peer, so it needs no addresses either.
        case inTouch
    }

    /// Works out how flags go into the file of settings. A setting keeps its spelling if its meaning stays. A value that
    /// makes no difference is left out, because the last release does not start with a key that it does not know.
    /// - Parameters:
    ///   - joins: the targets of --join, which cannot be read from standard input again.
    ///   - environment: the service's variables.
    func edit(
        _ flags: [Setting: [String]], unset: Set<Setting> = [], joins: [FeltdConfiguration.JoinTarget],
        standing: Standing = .outside, environment: [String: String] = [:]
    ) throws(ConfigurationError) -> Edit {
        let stored = try presentSettings.map { path throws(ConfigurationError) in
            JSONValue.object(try ConfigurationFile(path: path).members)
        }
        var (edit, file) = (Edit(), stored ?? .object([]))
        let rows = Setting.documented.filter { ![.config, .join].contains($0.setting) && flags[$0.setting] != nil }
        for row in rows { file[row.setting.rawValue] = row.kind.json(flags[row.setting] ?? []) }
        for setting in unset { file[setting.rawValue] = nil }
        if flags[.join] != nil { file[Setting.join.rawValue] = join(joins, standing, stored: stored, &edit) }
        for row in rows {
            var unchanged = file
            unchanged[row.setting.rawValue] = stored?[row.setting.rawValue]
            if stored?[row.setting.rawValue] != nil, meanTheSame(file, unchanged, environment) {
                file = unchanged
            } else if isDefault(row, in: file, environment) {
                file[row.setting.rawValue] = nil
            }
        }
        let hasNewToken = !edit.files.isEmpty
        edit.settings = Setting.allCases.filter { setting in
            file[setting.rawValue] != stored?[setting.rawValue] || setting == .join && hasNewToken
        }
        if file != stored { edit.replace(settings, with: file.pretty) }
        return edit
    }

    /// The values in the file of settings. A setting whose value is wrong has none.
    var storedValues: [Setting: [String]] {
        guard let members = try? ConfigurationFile(path: settings).members else { return [:] }
        let values = members.compactMap { try? ConfigurationFile(path: settings, members: [$0]).settings() }
        return values.joined().reduce(into: [:]) { $0[$1.key] = $1.value.values }
    }

    /// The command that undoes an edit which is yet to be written. It leaves --join alone, because the previous token
    /// is not kept. Nil if the edit changes nothing else.
    func commandToUndo(_ edit: Edit) -> UpCommand? {
        let changed = Set(edit.settings).subtracting([.join])
        guard !changed.isEmpty else { return nil }
        let previous = storedValues.filter { changed.contains($0.key) }
        return UpCommand(flags: previous, unset: changed.subtracting(previous.keys))
    }

    /// Writes nothing if somebody else has changed one of the files meanwhile.
    func write(_ edit: Edit) throws(ConfigurationError) {
        for (path, old, _) in edit.files where (try? Files.read(path)) != old {
            // feltd itself erases an invitation.
            var expected = try? JoinToken(foundIn: String(decoding: old ?? [], as: UTF8.self))
            expected?.invitation?.seed = nil
            if path == token, let expected, expected == storedToken { continue }
            throw ConfigurationError(shownPath(path), "was edited while this command ran, so no setting was changed")
        }
        do throws(SystemFailure) {
            try Files.makeDirectories(directory)
            for (path, _, new) in edit.files {
                if let new { try Files.write(new, to: path) } else { unlink(path) }
            }
        } catch {
            throw ConfigurationError(shownPath(settings), "cannot be written: \(error.reason)")
        }
    }

    /// Returns the configuration that feltd would read from this file and environment, or nil if it refuses them.
    private func configuration(_ file: JSONValue, _ environment: [String: String]) -> FeltdConfiguration? {
        guard case .object(let members) = file,
            let values = try? ConfigurationFile(path: settings, members: members).settings()
        else { return nil }
        return try? FeltdConfiguration(flags: values.mapValues(\.values), environment: environment, hostName: nil)
    }

    private func meanTheSame(_ one: JSONValue, _ other: JSONValue, _ environment: [String: String]) -> Bool {
        // The token's file may not be written yet.
        var (one, other) = (one, other)
        one[Setting.join.rawValue] = nil
        other[Setting.join.rawValue] = nil
        guard let meaning = configuration(one, environment) else { return false }
        return meaning == configuration(other, environment)
    }

    /// Whether feltd would have the same configuration without the row's key. A switch that is off may still override
    /// --net-conf or an import, and one that is on stays even if another setting implies it.
    private func isDefault(_ row: Setting.Row, in file: JSONValue, _ environment: [String: String]) -> Bool {
        var without = file
        without[row.setting.rawValue] = nil
        var alone = JSONValue.object([])
        alone[row.setting.rawValue] = file[row.setting.rawValue]
        return meanTheSame(file, without, environment) && meanTheSame(alone, .object([]), [:])
    }

    /// Takes the invitation's private key out of the token file, so that a thief cannot invite others with it. Call this
    /// once the machine has stored its voucher.
    func eraseInvitation() {
        guard var kept = storedToken, kept.invitation?.seed != nil else { return }
        kept.invitation?.seed = nil
        try? Files.write(Array((kept.text + "\n").utf8), to: token)
    }

    /// Returns the value of the key `join`. Adds the given token to the edit, unless the stored token is equivalent.
    private func join(
        _ joins: [FeltdConfiguration.JoinTarget], _ standing: Standing, stored: JSONValue?, _ edit: inout Edit
    ) -> JSONValue? {
        let previous = stored?[Setting.join.rawValue]
        var alone = JSONValue.object([])
        alone[Setting.join.rawValue] = previous
        let read = configuration(alone, [:])
        let known = read?.joins ?? []
        let isKnown =
            known.count == joins.count && joins.allSatisfy { new in known.contains { $0.serves(as: new, standing) } }
        if isKnown { return previous }
        // A file from git may lack the key. Adding it at each run would restart a member for nothing.
        let lacksKey = known.isEmpty && read?.warnings.isEmpty != false
        if standing == .inTouch, lacksKey, joins.allSatisfy({ $0.token != nil }) { return previous }
        let texts = joins.map { target -> String in
            guard target.token != nil else { return target.text }
            let isStored = storedToken.map { FeltdConfiguration.JoinTarget.token($0).serves(as: target, standing) }
            if isStored != true { edit.replace(token, with: target.text) }
            return "file:" + token
        }
        // The same entries in another spelling stay as they are.
        let isSpeltAlike = texts.count == 1 && previous == .string(texts[0])
        return isSpeltAlike ? previous : .array(texts.map(JSONValue.string))
    }
}

extension FeltdConfiguration.JoinTarget {
    fileprivate var token: JoinToken? { if case .token(let token) = self { token } else { nil } }

    /// Whether a machine with this target would gain nothing by the other.
    fileprivate func serves(as other: Self, _ standing: ServiceFiles.Standing) -> Bool {
        guard var kept = token, var given = other.token, standing != .outside else { return self == other }
        kept.invitation?.seed = nil
        given.invitation?.seed = nil
        guard standing == .inTouch else { return kept == given }
        return kept.key == given.key && kept.clusterID == given.clusterID && kept.invitation == given.invitation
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
