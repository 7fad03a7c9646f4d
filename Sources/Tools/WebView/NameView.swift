internal import Addressing
internal import ControlAPI

/// Caches the names for all clients. It asks feltd only when they have changed and a client needs them.
actor NameFeed {
    private let read: @Sendable () async -> [NameInfo]?
    private var known: [NameInfo] = []
    private var containers: [Container] = []
    private var revision: UInt32?
    private var ongoing: Task<Void, Never>?

    init(read: @escaping @Sendable () async -> [NameInfo]?) { self.read = read }

    /// The names that contain every word of the search, each with the present state of its machine.
    func names(matching search: String, in snapshot: ClusterSnapshot) async -> [NameInfo] {
        guard let status = await refresh(snapshot) else { return [] }
        let states = snapshot.livenessByNode
        let search = NameSearch(search, suffix: status.suffix, describe: \.words)
        return known.compactMap { name in
            var name = name
            name.liveness = states[name.nodeID] ?? name.liveness
            return search.matches(name) ? name : nil
        }
    }

    /// The containers that have such a name, each with all of its names.
    func containers(matching search: String, in snapshot: ClusterSnapshot) async -> [Container] {
        guard let status = await refresh(snapshot) else { return [] }
        let states = snapshot.livenessByNode
        let search = NameSearch(search, suffix: status.suffix, describe: \.pageWords)
        return containers.compactMap { container in
            var container = container
            container.liveness = states[container.nodeID] ?? container.liveness
            return container.entries.contains(where: search.matches) ? container : nil
        }
    }

    /// Reads the names again if they have changed.
    /// - Returns: their status. Nil if names are off.
    private func refresh(_ snapshot: ClusterSnapshot) async -> NamesStatus? {
        guard let status = snapshot.status?.names else { return nil }
        if snapshot.isUp, status.revision != revision {
            let task = ongoing ?? Task { store(await read(), status.revision) }
            ongoing = task
            await task.value
        }
        return status
    }

    private func store(_ names: [NameInfo]?, _ revision: UInt32) {
        ongoing = nil
        guard let names else { return }
        known = names
        containers = Container.all(in: names)
        self.revision = revision
    }
}

/// The words in the search box. A name matches if it, its address or its machine has all of them.
private struct NameSearch {
    private let words: Set<Substring>
    private let suffix: String
    /// Returns the words for a machine's state, which differ between the page and the JSON.
    private let describe: (Liveness) -> String

    init(_ text: String, suffix: String, describe: @escaping (Liveness) -> String) {
        self.describe = describe
        words = Set(text.prefix(200).lowercased().split(whereSeparator: \.isWhitespace).prefix(8))
        self.suffix = suffix
    }

    func matches(_ name: NameInfo) -> Bool {
        guard !words.isEmpty else { return true }
        let machine = "\(name.node) \(name.liveness) \(describe(name.liveness))"
        let names = "\(name.name).\(suffix) \(name.wildcard ?? name.fullName)"
        let text = "\(names) \(name.address) \(machine) \(name.guest?.rawValue ?? "")".lowercased()
        func isSubdomain(_ word: Substring) -> Bool { name.subdomains == true && name.isCalled(String(word)) }
        return words.allSatisfy { text.contains($0) || isSubdomain($0) }
    }
}

extension ClusterSnapshot {
    fileprivate var livenessByNode: [NodeIdentifier: Liveness] {
        Dictionary(members.map { ($0.nodeID, $0.liveness) }) { $1 }
    }
}

/// The table of containers, one row for each. There may be thousands, so felt-web searches them, not the browser.
enum NameView {
    static let maxRows = 200

    static func card(search: String, table: String) -> String {
        """
        <section class="card full"><div class="bar"><h2>Containers</h2><form action="names" method="get" role="search">\
        <input id="search" name="search" type="search" aria-label="Search the names" maxlength="200" autocomplete="off" \
        placeholder="Name or address" value="\(search.cut(200).html)"></form></div>\
        <div id="names">\(table)</div></section>
        """
    }

    static func table(_ containers: [Container], _ status: NamesStatus?) -> String {
        guard let status else { return note("This machine knows no names: feltd is down, or runs with --no-names.") }
        let problems = (status.problems + (status.blocked ?? [])).prefix(8).map { note($0.cut(400).html) }.joined()
        guard !containers.isEmpty else {
            return note(status.total == 0 ? "No container has a name yet." : "No name matches.") + problems
        }
        let rows = containers.prefix(maxRows).map(row)
        let more = containers.count > maxRows ? note("\(containers.count - maxRows) more: search to find them.") : ""
        return """
            <table><thead><tr><th scope="col">Names</th><th scope="col">Address</th><th scope="col" class="wide">Machine</th>\
            <th scope="col">Its machine is</th></tr></thead><tbody>\(rows.joined())</tbody></table>\(more)\(problems)
            """
    }

    private static func row(_ container: Container) -> String {
        let names = container.fullNames.map(copyable).joined(separator: "<br>")
        let kind = container.guest.map { " (\($0.rawValue.cut(16).html))" } ?? ""
        let addresses = container.addresses.map { copyable("\($0)") }.joined(separator: "<br>")
        return """
            <tr><td>\(names)\(kind)</td><td class="subnet">\(addresses)</td>\
            <td class="wide node">\(container.node.cut(64).html)</td><td>\(container.liveness.pageWords.html)</td></tr>
            """
    }
}
