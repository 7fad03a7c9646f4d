/// A page of the documentation as it is in the package's folder.
struct DocumentationPage: Sendable {
    /// The path relative to the package's folder: README.md, Documentation/internals/leases.md.
    let name: String
    let lines: [String]

    static var packageFolder: String { "/" + #filePath.split(separator: "/").dropLast(3).joined(separator: "/") }

    init(name: String) throws {
        self.name = name
        let text = try readText("\(Self.packageFolder)/\(name)")
        lines = text.split(separator: "\n", omittingEmptySubsequences: false).map(String.init)
    }

    /// - Parameter topic: for example "guide/install".
    init(topic: String) throws { try self.init(name: "Documentation/\(topic).md") }

    static func all() throws -> [DocumentationPage] {
        let pages = ["", "/guide", "/reference", "/internals"].flatMap { part in
            folderNames("\(packageFolder)/Documentation\(part)").filter { $0.hasSuffix(".md") }
                .map { "Documentation\(part)/\($0)" }
        }
        guard !pages.isEmpty else { throw LabError("\(packageFolder)/Documentation holds no pages") }
        let topLevel = ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md"]
        return try (topLevel + pages).map(DocumentationPage.init(name:))
    }

    /// The cells of the tables in a section, or on the whole page, without the tables' headers.
    func rows(under heading: String? = nil) -> [[String]] {
        var section = lines[...]
        if let heading { section = lines.drop { $0 != "## \(heading)" }.dropFirst().prefix { !$0.hasPrefix("## ") } }
        let tables = section.split { !$0.hasPrefix("|") }
        return tables.flatMap { $0.dropFirst(2) }.map { row in
            row.split(separator: "|").map { String($0.dropFirst().dropLast()) }
        }
    }

    /// The texts in `backticks` in the first column of those tables.
    func terms(under heading: String? = nil) -> [String] {
        rows(under: heading).flatMap { row -> [String] in
            let parts = row[0].split(separator: "`", omittingEmptySubsequences: false)
            return stride(from: 1, to: parts.count, by: 2).map { String(parts[$0]) }
        }
    }

    /// The first fenced block in this language.
    func block(in language: String) throws -> String {
        let block = lines.drop { $0 != "```\(language)" }.dropFirst().prefix { $0 != "```" }
        guard !block.isEmpty else { throw LabError("\(name) has no block of \(language)") }
        return block.joined(separator: "\n") + "\n"
    }

    /// The texts in `backticks` and the lines of fenced command blocks, with their line numbers.
    var code: [(line: Int, text: String)] {
        var found: [(Int, String)] = []
        var fence: Substring?
        for (index, line) in lines.enumerated() {
            let trimmed = line.drop { $0 == " " }
            if trimmed.hasPrefix("```") {
                fence = fence == nil ? trimmed.dropFirst(3) : nil
            } else if let fence {
                if ["sh", "ini", "yaml"].contains(fence) { found.append((index + 1, line)) }
            } else {
                let parts = line.split(separator: "`", omittingEmptySubsequences: false)
                for (number, part) in parts.enumerated() where number % 2 == 1 {
                    found.append((index + 1, String(part)))
                }
            }
        }
        return found
    }
}
