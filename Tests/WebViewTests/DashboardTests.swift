import ControlAPI
import FoundationEssentials
import TestSupport
import Testing

@testable import Formats
@testable import Problems
@testable import WebView

/// Packaged files that use the names of the metrics.
@Suite struct DashboardTests {
    private static let files = ["grafana/felt.json", "prometheus/alerts.yml", "prometheus/alerts.test.yml"]

    private func read(_ file: String) throws -> String {
        let package = #filePath.split(separator: "/").dropLast(3).joined(separator: "/")
        return String(decoding: try Data(contentsOf: URL(filePath: "/\(package)/Packaging/\(file)")), as: UTF8.self)
    }

    /// The labels of each metric that felt-web serves.
    private var served: [Substring: Set<Substring>] {
        var snapshot = Sample.snapshot(of: Sample.cluster(size: 12, blocked: [0, 1]))
        // All counters of this release's feltd. The sample has only some.
        for name in ["suspicions", "datagramsMalformed", "recordsForged", "datagramsOtherCluster"] {
            snapshot.status?.gossip[name] = 0
        }
        let lines = ClusterMetrics.text(snapshot, streamClients: 0, failedReadings: 0).split(separator: "\n")
        let samples = lines.filter { !$0.hasPrefix("#") }.map(selector)
        return Dictionary(samples.map { ($0.name, $0.labels.union(["job", "instance"])) }) { $0.union($1) }
    }

    /// Reads NAME{LABEL="VALUE",…} at the beginning of a text.
    private func selector(_ text: Substring) -> (name: Substring, labels: Set<Substring>) {
        let isWord = { (character: Character) in character.isLetter || character.isNumber || character == "_" }
        let name = text.prefix(while: isWord)
        let rest = text[name.endIndex...]
        guard rest.hasPrefix("{") else { return (name, []) }
        let pairs = rest.dropFirst().prefix { $0 != "}" }.split(separator: ",")
        return (name, Set(pairs.map { $0.drop(while: \.isWhitespace).prefix(while: isWord) }))
    }

    @Test func `the dashboard is JSON`() throws {
        #expect(try JSONValue(parsing: read("grafana/felt.json").utf8)["uid"] == .string("felt"))
    }

    @Test(arguments: files) func `felt-web serves every metric and label that a packaged file names`(file: String)
        throws
    {
        let (text, served) = (try read(file), served)
        let used = text.ranges(of: "felt_").map { selector(text[$0.lowerBound...]) }
        #expect(used.count > 10)
        for (name, labels) in used {
            #expect(served[name]?.isSuperset(of: labels) == true, "\(name) \(labels)")
        }
    }

    @Test func `the alert rules name only problems that exist`() throws {
        let text = try read("prometheus/alerts.yml")
        let lists = text.split(separator: "{problem").dropFirst().map { $0.split(separator: "\"")[1] }
        #expect(!lists.isEmpty)
        for name in lists.flatMap({ $0.split(separator: "|") }) {
            #expect(Problem.all.contains { $0.code == name }, "\(name)")
        }
    }
}
