/// One of Felt's systemd units, parsed from its file (systemd.syntax(7)).
struct SystemdUnit {
    private let settings: [(name: String, value: String)]

    static func path(_ name: String) throws -> String {
        let package = "/" + #filePath.split(separator: "/").dropLast(3).joined(separator: "/")
        return "\(package)/Packaging/systemd/\(name)"
    }

    init(_ name: String) throws {
        let lines = try readText(Self.path(name)).replacing("\\\n", with: " ").split(separator: "\n")
        settings = lines.compactMap { line in
            guard !line.hasPrefix("#"), let sign = line.firstIndex(of: "=") else { return nil }
            return (name: String(line[..<sign]), value: String(line[line.index(after: sign)...]))
        }
    }

    /// All of Felt's services, by name.
    static func services() throws -> [(name: String, unit: SystemdUnit)] {
        try folderNames(path("")).filter { $0.hasSuffix(".service") }.map { ($0, try SystemdUnit($0)) }
    }

    /// The values of a setting, in the order of their lines.
    subscript(name: String) -> [String] { settings.filter { $0.name == name }.map(\.value) }

    /// The arguments that run a program with the unit's capabilities. They need no PATH.
    var confinement: [String] {
        let kept = self["CapabilityBoundingSet"].flatMap { $0.split(separator: " ") }
        let changes = ["-all"] + kept.map { "+" + $0.trimmingPrefix("CAP_").lowercased() }
        let options = self["NoNewPrivileges"] == ["yes"] ? ["--no-new-privs"] : []
        return ["/usr/bin/setpriv", "--bounding-set=\(changes.joined(separator: ","))", "--inh-caps=-all"] + options
    }

    /// The system calls that SystemCallFilter allows (systemd.exec(5)): the first line allows some, later ones add
    /// more, or remove them with a leading `~`.
    func allowedSystemCalls() throws -> Set<String> {
        let groups = try Self.groups()
        func members(_ name: Substring) -> Set<String> {
            guard name.hasPrefix("@") else { return [String(name)] }
            return (groups[String(name)] ?? []).reduce(into: []) { $0.formUnion(members($1[...])) }
        }
        // Always allowed.
        var allowed = members("@default")
        for line in self["SystemCallFilter"] {
            let calls = line.drop { $0 == "~" }.split(separator: " ").map(members)
            for group in calls { line.hasPrefix("~") ? allowed.subtract(group) : allowed.formUnion(group) }
        }
        return allowed
    }

    /// systemd's groups of system calls, with their members.
    private static func groups() throws -> [String: [String]] {
        var groups: [String: [String]] = [:]
        var group = ""
        for line in try Command.mustRun(["systemd-analyze", "syscall-filter", "--no-pager"]).output.split(
            separator: "\n")
        {
            if line.hasPrefix("@") {
                group = String(line)
            } else if line.hasPrefix(" "), let word = line.split(separator: " ").first, word != "#" {
                groups[group, default: []].append(String(word))
            }
        }
        return groups
    }
}
