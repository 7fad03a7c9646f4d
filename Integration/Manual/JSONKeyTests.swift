internal import Formats
import Testing

extension Integration {
    @Suite struct JSONKeyTests {
        /// The name that the reference gives the value's type.
        private func type(of value: JSONValue) -> String {
            switch value {
            case .null: "null"
            case .bool: "boolean"
            case .number: "number"
            case .string: "string"
            case .array: "array"
            case .object: "object"
            }
        }

        @Test func `each documented key is printed with its type, or is optional and declared`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let leasectl = lab.nodes[0].leasectl
            try lab.nodes[1].publish("db")
            try await waitUntil("the name arrives", leasectl.run("names")) { $0.output.contains("db") }
            let page = try DocumentationPage(topic: "reference/json")
            let sources = "\(DocumentationPage.packageFolder)/Sources/Daemon/ControlAPI"
            let declared = try Command.mustRun(["grep", "-rhoP", #"\b(var|let) \K\w+"#, sources]).lines
            for command in ["list", "members", "status", "names", "events"] {
                let lines = try leasectl.run(command, "-o", "jsonl").lines
                let objects = try lines.map { try JSONValue(parsing: $0.utf8) }
                let rows = page.rows(under: command)
                try #require(!objects.isEmpty, "\(command)")
                try #require(!rows.isEmpty, "\(command)")
                for row in rows {
                    for key in row[0].matches(of: /`([\w.]+)`/).map(\.1) {
                        let path = key.split(separator: ".")
                        let values = objects.compactMap { path.reduce(Optional($0)) { $0?[String($1)] } }
                        #expect(values.allSatisfy { row[1].contains(type(of: $0)) }, "\(command): \(key)")
                        if row[1].contains("optional") {
                            #expect(declared.contains { $0[...] == path.last }, "\(command): \(key)")
                        } else {
                            #expect(values.count == objects.count, "\(command): \(key)")
                        }
                    }
                }
            }
        }
    }
}
