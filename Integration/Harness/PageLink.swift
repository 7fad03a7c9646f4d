/// A link from a page to another place in the documentation.
struct PageLink {
    let page: String
    let line: Int
    let target: String

    /// All links except for those to other hosts.
    static func all(in page: DocumentationPage) -> [PageLink] {
        page.lines.enumerated().flatMap { index, line in
            line.split(separator: "](", omittingEmptySubsequences: false).dropFirst().compactMap { rest in
                let target = String(rest.prefix { $0 != ")" })
                return target.contains("://") ? nil : PageLink(page: page.name, line: index + 1, target: target)
            }
        }
    }

    /// The linked file, relative to the package's folder.
    var path: String {
        let file = target.prefix { $0 != "#" }
        guard !file.isEmpty else { return page }
        var folders = page.split(separator: "/").dropLast().map(String.init)
        for step in file.split(separator: "/") {
            if step == ".." { _ = folders.popLast() } else if step != "." { folders.append(String(step)) }
        }
        return folders.joined(separator: "/")
    }

    /// Whether the file and the heading exist.
    func leads(in pages: [DocumentationPage]) -> Bool {
        let parts = target.split(separator: "#", maxSplits: 1, omittingEmptySubsequences: false)
        guard parts.count == 2 else { return fileExists("\(DocumentationPage.packageFolder)/\(path)") }
        guard let linked = pages.first(where: { $0.name == path }) else { return false }
        return linked.lines.contains { $0.hasPrefix("#") && Self.anchor($0) == parts[1] }
    }

    /// The anchor that forges derive from a heading: lower case, hyphens for blanks, without other punctuation.
    private static func anchor(_ heading: String) -> String {
        let text = heading.drop { $0 == "#" || $0 == " " }.lowercased()
        return String(
            text.compactMap { $0 == " " ? "-" : $0.isLetter || $0.isNumber || $0 == "-" || $0 == "_" ? $0 : nil })
    }
}
