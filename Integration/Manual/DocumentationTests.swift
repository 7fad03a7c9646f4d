import Testing

extension Integration {
    /// Everything that the documentation names exists, and the commands that it tells readers to run work.
    @Suite(.serialized) struct DocumentationTests {
        /// The labels of runnable blocks. The blocks labelled `lab` run here, the others in the tests in Containers,
        /// FlannelMoveTests, WalkThroughTests, RecipeTests, UpAgainTests, and the tests in Packaging/scripts.
        private static let labels = Set(
            ["lab", "podman", "docker", "nspawn", "hook", "wrong key"] + FlannelMoveTests.Step.allCases.map(\.rawValue)
                + WalkThrough.Step.allCases.map(\.rawValue) + RecipeTests.Step.allCases.map(\.rawValue)
                + ["seal", "invite", "user-data", "approve", "playbook"].map { "many \($0)" } + imageLabels
                + kubernetesLabels)
        private static let kubernetesLabels = [
            "install", "token", "renew", "return", "delete flannel", "delete file", "remove", "forget",
        ].map { "kubernetes \($0)" }
        private static let imageLabels = [
            "install", "create", "join", "use", "setting", "upgrade", "firewalld", "uninstall",
            "paste", "backup", "restore", "remove guard", "podman", "podman network", "podman remove guard",
        ].map { "image \($0)" }
        private static let withoutNode = "lab without "
        /// test-alert.sh runs these, and test-image.sh the last.
        private static let alertLabels = [
            "alert ntfy", "alert chat", "alert mail", "alert heartbeat", "alert options", "alert hours", "image alert",
        ]

        @Test func `every runnable block has a label that a test runs`() throws {
            for block in try DocumentationBlock.all() where !Self.alertLabels.contains(block.label) {
                let isKnown = Self.labels.contains(block.label) || block.label.hasPrefix(Self.withoutNode)
                #expect(isKnown, "\(block.place): \(block.label)")
            }
        }

        @Test(arguments: try DocumentationPage.all().map(\.name))
        func `the commands of a page, run in its order on one machine of three, succeed`(name: String) async throws {
            let page = try #require(try DocumentationPage.all().first { $0.name == name })
            let blocks = try DocumentationBlock.blocks(of: page).filter { $0.label.hasPrefix("lab") }
            guard !blocks.isEmpty else { return }
            let lab = try Lab(nodes: 3)
            for node in lab.nodes { node.calledName = "shop\(node.index)" }
            let machine = try await Machine(lab.nodes[0])
            try await lab.startCluster()
            for block in blocks {
                if block.label.hasPrefix(Self.withoutNode) {
                    let absent = block.label.dropFirst(Self.withoutNode.count)
                    let node = try #require(lab.nodes.first { $0.calledName.map { $0 == absent } == true })
                    try node.stop(9)
                    try await waitUntil("\(absent) is unreachable", lab.nodes[0].leasectl.members()) { members in
                        members.contains { $0.node == absent && $0.liveness == "unreachable" }
                    }
                }
                try machine.mustRun(block)
            }
        }

        @Test func `every command line and option in the documentation exists`() throws {
            let programs = try ["feltd", "leasectl", "felt-web"].map(ProgramHelp.init(of:))
            var seen = 0
            for page in try DocumentationPage.all() {
                for (line, text) in page.code {
                    for program in programs {
                        for words in CommandLineWords.all(of: program.name, in: text) {
                            seen += 1
                            if let problem = program.problem(with: words) {
                                Issue.record(
                                    "\(page.name):\(line): \(program.name) \(words.joined(separator: " ")): \(problem)")
                            }
                        }
                    }
                }
            }
            #expect(seen > 100, "the documentation was not read")
        }

        @Test func `every option and environment variable that a page names on its own exists`() throws {
            let options = try ["feltd", "leasectl", "felt-web"].map(ProgramHelp.init(of:)).map(\.allOptions)
            let known = options.reduce(into: Set<String>()) { $0.formUnion($1) }
            for page in try DocumentationPage.all() {
                for (line, text) in page.code {
                    let named = text.hasPrefix("--") ? text.prefix { $0 == "-" || $0.isLetter || $0.isNumber } : ""
                    #expect(named.isEmpty || known.contains(String(named)), "\(page.name):\(line): \(named)")
                    for part in text.split(whereSeparator: { !($0 == "_" || $0.isUppercase || $0.isNumber) }) {
                        guard part.hasPrefix("FELTD_"), part != "FELTD_" else { continue }
                        let option = "--" + part.dropFirst("FELTD_".count).lowercased().replacing("_", with: "-")
                        #expect(options[0].contains(option), "\(page.name):\(line): \(part)")
                    }
                }
            }
        }

        @Test func `the index links to every page, and every link between pages has a target`() throws {
            let pages = try DocumentationPage.all()
            let index = try DocumentationPage(topic: "README")
            let linked = PageLink.all(in: index).map(\.path)
            for page in pages where page.name != index.name {
                #expect(linked.contains(page.name), "the index does not link to \(page.name)")
            }
            for page in pages {
                for link in PageLink.all(in: page) where !link.leads(in: pages) {
                    Issue.record("\(page.name):\(link.line): \(link.target) leads nowhere")
                }
            }
        }
    }
}
