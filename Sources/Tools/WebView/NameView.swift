internal import ControlAPI

/// Caches the names for all clients. It asks feltd only when they have changed and a client needs them.
actor NameFeed {
    private let read: @Sendable () async -> [NameInfo]?
    private var known: [NameInfo] = []
    private var revision: UInt32?
    private var ongoing: Task<Void, Never>?

    init(read: @escaping @Sendable () async -> [NameInfo]?) { self.read = read }

    /// The names that contain every word of the search, each with the present state of its machine.
    func names(matching search: String, in snapshot: ClusterSnapshot) async -> [NameInfo] {
        guard let status = snapshot.status?.names else { return [] }
        if snapshot.isUp, status.revision != revision {
            let task = ongoing ?? Task { store(await read(), status.revision) }
            ongoing = task
            await task.value
        }
        let states = Dictionary(snapshot.members.map { ($0.nodeID, $0.liveness) }) { $1 }
        let words = Set(search.prefix(200).lowercased().split(whereSeparator: \.isWhitespace).prefix(8))
        return known.compactMap { name in
            var name = name
            name.liveness = states[name.nodeID] ?? name.liveness
            guard !words.isEmpty else { return name }
            let state = "\(name.liveness) \(name.liveness.words)"
            let text =
                "\(name.name).\(status.suffix) \(name.fullName) \(name.address) \(name.node) \(state) \(name.guest?.rawValue ?? "")"
                .lowercased()
            return words.allSatisfy { text.contains($0) } ? name : nil
        }
    }

    private func store(_ names: [NameInfo]?, _ revision: UInt32) {
        ongoing = nil
        if let names { (known, self.revision) = (names, revision) }
    }
}

/// The table of containers' names. There may be thousands, so felt-web searches them, not the browser.
enum NameView {
    static let maxRows = 200

    static func card(search: String, table: String) -> String {
        """
        <section class="card"><div class="bar"><h2>Containers</h2><form action="names" method="get" role="search">\
        <input id="search" name="search" type="search" aria-label="Search the names" maxlength="200" autocomplete="off" \
        placeholder="Name or address" value="\(search.cut(200).html)"></form></div>\
        <div id="names">\(table)</div></section>
        """
    }

    static func table(_ names: [NameInfo], _ status: NamesStatus?) -> String {
        guard let status else { return note("This machine knows no names: feltd is down, or runs with --no-names.") }
        let problems = status.problems.prefix(8).map { note($0.cut(400).html) }.joined()
        guard !names.isEmpty else {
            return note(status.total == 0 ? "No container has a name yet." : "No name matches.") + problems
        }
        let rows = names.prefix(maxRows).map { name in
            """
            <tr><td>\(name.fullName.html)\(name.guest.map { " (\($0.rawValue.cut(16).html))" } ?? "")</td><td class="subnet">\(name.address)</td>\
            <td class="wide node">\(name.node.cut(64).html)</td><td>\(name.liveness.words.html)</td></tr>
            """
        }
        let more = names.count > maxRows ? note("\(names.count - maxRows) more: search to find them.") : ""
        return """
            <table><thead><tr><th scope="col">Name</th><th scope="col">Address</th><th scope="col" class="wide">Machine</th>\
            <th scope="col">Its machine is</th></tr></thead><tbody>\(rows.joined())</tbody></table>\(more)\(problems)
            """
    }
}
