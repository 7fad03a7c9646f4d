/// Finds a program's command lines in texts and scripts.
enum CommandLineWords {
    /// The arguments after each mention of the program, up to the end of the command.
    static func all(of program: String, in text: String) -> [[String]] {
        var found: [[String]] = []
        var words: [String]?
        let all = separated(text)
        for (previous, word) in zip([""] + all, all) {
            // `journalctl -u feltd` names the unit.
            if previous == "-u", word == program { continue }
            if ends.contains(word) {
                if let ended = words { found.append(ended) }
                words = nil
            } else if word == program || word.hasSuffix("/\(program)") {
                if let ended = words { found.append(ended) }
                words = []
            } else {
                words?.append(word)
            }
        }
        if let ended = words { found.append(ended) }
        return found
    }

    private static let ends: Set = ["|", "||", "&", "&&", ";", "#", "<", ">", "→", "end-of-command"]

    /// Splits at blanks. Shell operators become separate words, and quotes are removed.
    private static func separated(_ text: String) -> [String] {
        var spaced = ""
        for character in text {
            switch character {
            case "(", ")", "`": spaced += " end-of-command "
            case ";", "|", "&", "<", ">": spaced += " \(character) "
            case "\"", "'": continue
            default: spaced.append(character)
            }
        }
        return spaced.split(separator: " ").map(String.init)
    }
}
