internal import Agent
internal import ArgumentParser
internal import Settings

/// Presents the table of settings to ArgumentParser, which makes help, completions and manual pages from it. It reads no
/// values: `Setting.flags` does.
struct Arguments: ParsableArguments {
    @OptionGroup(title: SettingGroup.common.title) var common: Flags<Common>
    @OptionGroup(title: SettingGroup.subnets.title) var subnets: Flags<Subnets>
    @OptionGroup(title: SettingGroup.peers.title) var peers: Flags<Peers>
    @OptionGroup(title: SettingGroup.tunnels.title) var tunnels: Flags<Tunnels>
    @OptionGroup(title: SettingGroup.vxlan.title) var vxlan: Flags<VXLAN>
    @OptionGroup(title: SettingGroup.firewall.title) var firewall: Flags<Firewall>
    @OptionGroup(title: SettingGroup.containers.title) var containers: Flags<Containers>
    @OptionGroup(title: SettingGroup.daemon.title) var daemon: Flags<Daemon>

    /// Whether a command line asks for a description of the program.
    static func asksForHelp(_ words: [String]) -> Bool {
        let flags: Set<Substring> = [
            "-h", "-help", "--help", "--help-hidden", "--version", "--generate-completion-script",
            "--experimental-dump-help",
        ]
        return words.first == "help" || words.contains { word in flags.contains(word.prefix { $0 != "=" }) }
    }
}

/// ArgumentParser wants a type for each section of the help.
protocol HelpSection {
    static var group: SettingGroup { get }
}

extension Arguments {
    enum Common: HelpSection { static let group = SettingGroup.common }
    enum Subnets: HelpSection { static let group = SettingGroup.subnets }
    enum Peers: HelpSection { static let group = SettingGroup.peers }
    enum Tunnels: HelpSection { static let group = SettingGroup.tunnels }
    enum VXLAN: HelpSection { static let group = SettingGroup.vxlan }
    enum Firewall: HelpSection { static let group = SettingGroup.firewall }
    enum Containers: HelpSection { static let group = SettingGroup.containers }
    enum Daemon: HelpSection { static let group = SettingGroup.daemon }
}

/// The flags of one section. ArgumentParser finds them in the type's mirror.
struct Flags<Section: HelpSection>: ParsableArguments, CustomReflectable {
    init() {}

    /// ArgumentParser checks that each argument has a coding key.
    init(from decoder: any Decoder) throws { _ = try decoder.container(keyedBy: AnyKey.self) }

    var customMirror: Mirror {
        Mirror(
            self, children: Section.group.rows.map { row -> Mirror.Child in (row.setting.rawValue, Self.argument(row)) }
        )
    }

    private static func argument(_ row: Setting.Row) -> Any {
        let name = NameSpecification.customLong(row.setting.rawValue)
        func option(_ value: String, completion: CompletionKind? = nil) -> Option<[String]> {
            Option(wrappedValue: [], name: name, help: ArgumentHelp(row.help, valueName: value), completion: completion)
        }
        switch row.kind {
        case .flag: return Flag<Bool>(wrappedValue: false, name: name, help: ArgumentHelp(row.help))
        case .duration: return option("duration")
        case .path(let value): return option(value, completion: .file())
        case .number(let value), .text(let value), .list(let value): return option(value)
        }
    }

    private struct AnyKey: CodingKey {
        let stringValue: String
        var intValue: Int? { nil }

        init(stringValue: String) { self.stringValue = stringValue }
        init?(intValue: Int) { nil }
    }
}
