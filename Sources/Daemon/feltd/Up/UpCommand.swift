internal import Addressing
internal import Formats
internal import Keys
internal import Settings

/// A `feltd up` command for the operator to paste.
struct UpCommand: Sendable, CustomStringConvertible {
    /// The values of --join are ignored: standard input cannot be read again, so `joins` stands for them.
    private(set) var flags: [Setting: [String]]
    private(set) var unset: Set<Setting>
    private let joins: [FeltdConfiguration.JoinTarget]
    private let showsToken: Bool

    init(
        flags: [Setting: [String]], unset: Set<Setting>, joins: [FeltdConfiguration.JoinTarget] = [],
        showsToken: Bool = false
    ) {
        self.flags = flags
        self.unset = unset
        self.joins = joins
        self.showsToken = showsToken
    }

    /// The same command, changed so that feltd gets none of these settings.
    /// - Parameter stored: the settings in the service's file.
    /// - Returns: nil if one of them has another source, which the command cannot change.
    func dropping(_ settings: [Setting], stored: Set<Setting>) -> UpCommand? {
        var command = self
        for setting in settings {
            guard flags[setting] != nil || stored.contains(setting) else { return nil }
            command.flags[setting] = nil
            if stored.contains(setting) { command.unset.insert(setting) }
        }
        return command
    }

    var description: String {
        var input = ""
        var words = ["sudo feltd up"]
        for target in joins {
            switch target {
            case .host(let host): words.append("--join \(host.description.asShellWord)")
            case .token(let token):
                input = "echo \(showsToken ? token.text : "TOKEN") | "
                words.append("--join -")
            }
        }
        for row in Setting.table where row.setting != .join {
            words += (flags[row.setting] ?? []).map { Self.word(row, value: $0) }
        }
        words += Setting.allCases.filter(unset.contains).map { "--unset \($0.rawValue)" }
        return input + words.joined(separator: " ")
    }

    private static func word(_ row: Setting.Row, value: String) -> String {
        if row.kind == .flag, value == "true" { return row.setting.flag }
        let separator = row.kind == .flag || value.hasPrefix("-") ? "=" : " "
        return row.setting.flag + separator + value.asShellWord
    }
}
