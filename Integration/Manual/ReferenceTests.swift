internal import Agent
internal import ControlAPI
internal import LeaseStore
internal import Settings
import Testing

extension Integration {
    /// The tables of the reference list what the code has, and nothing else.
    @Suite struct ReferenceTests {
        /// The matches of a Perl regular expression in the source files with this name.
        private func matches(_ pattern: String, in file: String) throws -> Set<String> {
            let sources = "\(DocumentationPage.packageFolder)/Sources"
            let found = try Command.mustRun(["grep", "-rhoP", pattern, sources, "--include=\(file).swift"])
            return Set(found.lines.map { String($0) })
        }

        @Test func `every setting is listed with its help`() throws {
            let rows = try DocumentationPage(topic: "reference/settings").rows(under: "All settings")
            let listed = rows.map { "\($0[0]) \($0.last ?? "")".replacing("&lt;", with: "<") }
            let expected = Setting.documented.map { "`\($0.setting.flag)` \($0.help)" }
            #expect(difference("settings", expected: expected, observed: listed) == nil)
        }

        @Test func `every make target is listed`() throws {
            let folder = DocumentationPage.packageFolder
            let files = ["Makefile"] + folderNames("\(folder)/Make").filter { $0.hasSuffix(".mk") }.map { "Make/\($0)" }
            let lines = try files.flatMap {
                try readText("\(folder)/\($0)").replacing("\\\n", with: "").split(separator: "\n")
            }
            let declared = lines.filter { $0.hasPrefix(".PHONY:") }.flatMap { $0.split(separator: " ").dropFirst() }
            let targets = declared.map(String.init).filter { target in
                !target.hasSuffix("deps") && target != "runtimes"
                    && !["has-", "is-", "may-"].contains(where: target.hasPrefix)
            }
            let help = try Command.mustRun(["make", "--no-print-directory", "--directory", folder, "help"]).output
            let names = help.split(separator: "\n").compactMap { $0.prefixMatch(of: /\s{2}(.+?)\s{2}/)?.1 }
            let listed = names.flatMap { $0.split(separator: " ") }.map(String.init)
            #expect(difference("targets", expected: Set(targets), observed: Set(listed)) == nil)
        }

        @Test func `the image's Compose file passes every setting on`() throws {
            let file = "\(DocumentationPage.packageFolder)/Packaging/image/compose.yaml"
            let listed = try Command.mustRun(["grep", "-oE", "FELTD_[A-Z0-9_]+", file]).lines
            let expected = Setting.documented.map(\.setting.environmentName)
            #expect(difference("variables", expected: expected, observed: listed) == nil)
        }

        @Test func `every command, option and exit code of leasectl is listed`() throws {
            let page = try DocumentationPage(topic: "reference/commands")
            let help = try ProgramHelp(of: "leasectl")
            #expect(difference("commands", expected: help.commands, observed: page.terms(under: "leasectl")) == nil)
            let unlisted = help.allOptions.subtracting(page.code.map(\.text)).filter { $0.hasPrefix("--") }
            #expect(unlisted.isEmpty)
            let codes = try matches(#"static let \w+: Int32 = \K\d+"#, in: "Leasectl").union(["0"])
            #expect(difference("exit codes", expected: codes, observed: page.terms(under: "Exit codes")) == nil)
        }

        @Test func `every log identifier is listed`() throws {
            // An event's kind is also its log identifier. `watching` is sent to watchers only.
            let expected = try matches(#"(\bid: |\bEventKind\(rawValue: )"\K[a-z][a-zA-Z-]+(?=")"#, in: "*")
            let listed = try DocumentationPage(topic: "reference/log-identifiers").terms()
            #expect(difference("identifiers", expected: expected.subtracting(["watching"]), observed: listed) == nil)
        }

        @Test func `every metric is listed`() throws {
            let expected = try matches(#""\Kfelt_\w+(?=")"#, in: "Metrics")
            let terms = try DocumentationPage(topic: "reference/metrics").terms(under: "Metrics")
            let listed = terms.map { term in String(term.prefix { $0 != "{" }) }
            #expect(difference("metrics", expected: expected, observed: listed) == nil)
        }

        @Test func `every method of the control socket is listed with who may call it`() throws {
            let page = try DocumentationPage(topic: "reference/control-socket")
            let all = try matches(#"static let \K\w+(?= = ControlMethod<)"#, in: "ControlProtocol")
            #expect(Set(page.terms(under: "Methods that read")) == ControlMethods.forReaders)
            #expect(Set(page.terms(under: "Methods for root")) == all.subtracting(ControlMethods.forReaders))
        }

        @Test func `every message of gossip is listed`() throws {
            let expected = try matches(#"^    case \K\w+(?=\(|$)"#, in: "GossipMessage")
            let listed = try DocumentationPage(topic: "internals/gossip").terms(under: "Messages")
            #expect(difference("messages", expected: expected, observed: listed) == nil)
        }

        @Test func `every file in a node's state directory is listed`() async throws {
            let lab = try Lab(nodes: 2)
            try await lab.startCluster()
            let listed = try DocumentationPage(topic: "reference/files").terms(under: "State directory")
            try lab.nodes[0].stop()
            let files = Set(folderNames(lab.nodes[0].stateFolder))
            #expect(files.contains("identity"))
            #expect(files.subtracting(listed) == [])
            #expect(Set(StateDirectory.File.allCases.map(\.rawValue)).subtracting(listed) == [])
        }

        /// A cell names its constant in a comment: `64 KiB <!-- FILE.CONSTANT -->`.
        @Test(arguments: ["reference/limits", "reference/files"])
        func `limits and format versions equal their constants`(topic: String) throws {
            let cells = try DocumentationPage(topic: topic).rows().joined().filter { $0.contains(" <!-- ") }
            #expect(!cells.isEmpty)
            for cell in cells {
                let parts = cell.split(separator: " <!-- ")
                let name = parts[1].prefix { $0 != " " }.split(separator: ".")
                let literal = String(parts[0]).replacing(",", with: "_")
                    .replacing("KiB", with: "<< 10").replacing("MiB", with: "<< 20")
                let values = try matches(#"static let \#(name[1])(: \w+)? = "?\K\d[^"]*"#, in: String(name[0]))
                #expect(values == [literal], "\(cell)")
            }
        }
    }
}
