internal import Agent
internal import Glibc
internal import Settings
internal import TestNeeds
import Testing

extension Integration {
    /// The manual pages, which are generated from the programs' own help.
    @Suite(.serialized, .needs(.programs("man", "mandoc"))) struct ManualPageTests {
        /// The pages that Packaging/scripts/install.sh generates.
        private static let pages: [(program: String, section: String, more: String?, name: String)] = [
            ("leasectl", "1", "leasectl.roff", "leasectl"), ("feltd", "8", "feltd.roff", "feltd"),
            ("felt-web", "8", nil, "felt-web"), ("feltd", "5", "felt.roff", "felt"),
        ]

        /// A page as man shows it, and the warnings of man and mandoc about its source.
        private struct Page {
            let text: String
            let complaints: String

            init(_ index: Int) throws {
                let page = ManualPageTests.pages[index]
                let packaging = "\(DocumentationPage.packageFolder)/Packaging"
                let made = try Command.mustRun(
                    ["\(packaging)/scripts/manual.py", try Binaries.path(page.program), page.section, "1.2.3"]
                        + (page.more.map { ["\(packaging)/man/\($0)"] } ?? []))
                let path = "/tmp/felt-manual-\(getpid()).\(page.section)"
                defer { unlink(path) }
                try writeText(made.output, to: path, mode: 0o644)
                // A wide terminal, so that no line is broken, and no overstrikes.
                let shown = try Command.run(
                    ["sh", "-c", "man --warnings -l -E ascii \(path) | col -bx; exit 0"],
                    environment: ["MANWIDTH": "500", "MANROFFOPT": "-c", "MANPAGER": "cat"])
                text = shown.output
                // The pages have no date, because a date would change every build.
                let lint = try Command.run(["mandoc", "-T", "lint", "-W", "warning", path])
                let problems = lint.lines.filter { !$0.contains("missing date") }
                complaints = (trimmedLines(shown.errors) + problems).joined(separator: "\n")
            }

            /// Without leading and trailing blanks.
            var lines: [String] { trimmedLines(text) }
        }

        @Test(arguments: pages.indices) func `a page is well-formed and names program and release`(index: Int) throws {
            let (page, known) = (try Page(index), Self.pages[index])
            #expect(page.complaints == "")
            #expect(page.text.contains("\(known.name) - "), "\(page.text.prefix(400))")
            #expect(page.text.contains("Felt 1.2.3"))
            #expect(page.lines.first?.hasPrefix("\(known.name.uppercased())(\(known.section))") == true)
        }

        @Test func `each command of leasectl has a section with an example`() throws {
            let commands = try ProgramHelp(of: "leasectl").commands
            #expect(commands.count > 25)
            let lines = try Page(0).lines
            for command in commands {
                guard let start = lines.firstIndex(of: command) else {
                    Issue.record("\(command) has no section")
                    continue
                }
                let section = lines[(start + 1)...].prefix { !commands.contains($0) }.joined(separator: "\n")
                #expect(section.contains("leasectl \(command)"), "\(command): its synopsis")
                #expect(section.contains("Example: "), "\(command): its example")
            }
        }

        @Test(arguments: ["feltd", "leasectl"])
        func `the help says machine, and names only commands that exist`(program: String) throws {
            let help = try ProgramHelp(of: program)
            #expect(help.prose.count > 50)
            for text in help.prose {
                let words = text.replacing("leasectl node", with: "").replacing("`node ", with: "")
                    .split { !$0.isLetter }
                #expect(Set(words).isDisjoint(with: ["node", "nodes", "Node", "Nodes"]), "\(text)")
                for quote in text.split(separator: "`") where quote.hasPrefix("\(program) ") && !quote.contains(".") {
                    #expect(help.problem(with: quote.split(separator: " ").dropFirst().map(String.init)) == nil)
                }
            }
        }

        @Test(arguments: [["--help"], ["up", "--help"]])
        func `feltd's help begins with ten common flags, and has each flag once`(words: [String]) throws {
            let help = try Command.mustRun([try Binaries.path("feltd")] + words).output
            let sections = help.split(separator: "\n\n").filter { $0.contains(":\n  --") }
            let flags = sections.map { section in
                section.split(separator: "\n").filter { $0.hasPrefix("  --") }.map { $0.split(separator: " ")[0] }
            }
            let common = "backend join name public-ip iface network ipv6 ip-masq require-encryption metered"
            #expect(flags.first == common.split(separator: " ").map { "--\($0)" })
            #expect(flags.allSatisfy { $0.count <= 10 })
            let expected =
                Setting.documented.map(\.setting.flag) + ["--version"]
                + (words[0] == "up" ? ["--dry-run", "--unset"] : [])
            #expect(flags.joined().map(String.init).sorted() == expected.sorted())
        }

        @Test func `leasectl's help lists network among the first commands`() throws {
            let help = try Command.mustRun([try Binaries.path("leasectl"), "--help"]).output
            let first = help.split(separator: "\n\n").first { $0.contains("SUBCOMMANDS:\n") }
            #expect(first?.contains(":\n  network ") == true, "\(help)")
        }

        @Test func `each option of a program and each key of the configuration file is on its page`() throws {
            let keys = Setting.documented.map(\.setting).filter { $0 != .config }.map(\.flag)
            for (index, known) in Self.pages.enumerated() {
                let isFile = known.section == "5"
                let options = try ProgramHelp(of: known.program).allOptions.subtracting([
                    "--help", "-help", "-h", "--version",
                ])
                let text = try Page(index).text
                for option in options where !isFile || keys.contains(option) {
                    let word = isFile ? "\(option.dropFirst(2)): " : option
                    #expect(text.contains(word), "\(known.name).\(known.section) does not have \(word)")
                }
            }
        }
    }
}
