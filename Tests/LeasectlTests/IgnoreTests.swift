import ControlAPI
import Problems
import TestSupport
import Testing

@Suite struct IgnoreTests {
    private var cluster = WatchedCluster()

    private func status(_ line: String) throws -> LeasectlRun {
        try cluster.run(["status"] + line.split(separator: " ").map(String.init))
    }

    @Test mutating func `down covers machines that are off, stopped, or only listed`() throws {
        cluster.fake.isManaged = true
        cluster.liveness = [2: .unreachable, 3: .left]
        cluster.expired = [4]
        let run = try status("--all --strict --ignore :down")
        #expect(run.status == 0)
        #expect(run.output.contains("shop2: does not answer (ignored)"))
        #expect(run.output.contains("was stopped) (ignored)"))
        #expect(run.output.contains("shop4 is listed, but not heard (ignored)"))
        #expect(run.errors == "")
        #expect(try status("--all --strict --ignore shop2 --ignore SHOP3:down").status == 5)
        #expect(try status("--all --strict --ignore shop2 --ignore SHOP3:down --ignore shop4").status == 0)
    }

    @Test(arguments: ["--all", ""])
    mutating func `ignoring a machine covers the paths to it, and nothing else of the others`(scope: String) throws {
        cluster.fake.blocked = [[0, 2], [1, 2]]
        let run = try status("\(scope) --ignore shop3")
        #expect(run.status == 0)
        #expect(run.output.contains("(ignored)"))
        #expect(try status("\(scope) --ignore shop3:store").status == 5)
        cluster.problems[1] = [.store]
        #expect(try status("\(scope) --ignore shop3").status == 5)
        #expect(try status("\(scope) --ignore shop3 --ignore self:store").status == 0)
        cluster.fake.blocked.append([0, 1])
        #expect(try status("\(scope) --ignore shop3 --ignore self:store").status == 5)
    }

    @Test mutating func `a shared line names the ignored machines, and JSON only gains a key`() throws {
        cluster.problems = [2: [.store], 3: [.store]]
        #expect(try status("--all --ignore shop2").output.contains("its store (ignored for shop2)"))
        let json = try status("--all --ignore shop2 -o jsonl").output
        let rest = json.replacing(#","ignored":["store"]"#, with: "", maxReplacements: 1)
        #expect(rest != json)
        #expect(try rest.replacing(#","ignored":[]"#, with: "") == status("--all -o jsonl").output)
    }

    @Test mutating func `a retired code is accepted, and hides nothing`() throws {
        cluster.liveness = [2: .unreachable]
        let run = try status("--all --strict --ignore :rules-ignored")
        #expect(run.status == 5)
        #expect(try run.output == status("--all --strict").output)
    }

    @Test func `an unknown code is refused with the nearest one, and an unknown machine gets a note`() throws {
        let hints = [
            ":dwon": "`down`", "shop2:path-nat": "`no-path`", ":peer-unreachable": "`codes`", "shop2:": "write",
        ]
        for (typed, advice) in hints {
            let run = try status("--all --ignore \(typed)")
            #expect(run.status == 64)
            #expect(run.errors.contains(advice))
        }
        let run = try status("--all --ignore shop9")
        #expect(run.status == 0)
        #expect(run.errors.contains("may have been removed"))
    }
}
