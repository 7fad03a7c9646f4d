import Testing

extension Integration {
    /// Runs the programs on what released commits have left in Tests/Recorded.
    @Suite(.serialized) struct RecordedReleaseTests {
        private static let folder = "\(DocumentationPage.packageFolder)/Tests/Recorded"
        private static let releases = folderNames(folder).filter { fileExists("\(folder)/\($0)/state") }

        private func check(_ part: String, of release: String) throws -> Command {
            let folder = Self.folder
            return try Command.run(
                ["\(folder)/release.py", "check", part, Binaries.folder, "\(folder)/\(release)"], limit: .seconds(240))
        }

        @Test(arguments: releases) func `everything that a release stored opens whole`(release: String) throws {
            let run = try check("state", of: release)
            #expect(run.succeeded, "\(run)")
        }

        @Test(arguments: releases.filter { fileExists("\(folder)/\($0)/managed") })
        func `a managed cluster of a release keeps its roster, invitation and recovery code`(release: String) throws {
            let run = try check("managed", of: release)
            #expect(run.succeeded, "\(run)")
        }

        @Test(arguments: releases.filter { fileExists("\(folder)/\($0)/files") })
        func `the settings, the import and the backup's roster of a release still apply`(release: String) throws {
            let run = try check("files", of: release)
            #expect(run.succeeded, "\(run)")
        }

        @Test func `no command, flag, setting, JSON key, metric or route of the last release is gone`() throws {
            let recorded = Self.releases.filter { fileExists("\(Self.folder)/\($0)/interface") }
            try #require(recorded.count == 1, "only the last release keeps its interface")
            let run = try check("interface", of: recorded[0])
            #expect(run.succeeded, "\(run)")
        }
    }
}
