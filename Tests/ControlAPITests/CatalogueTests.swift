import POSIX
import Problems
import Testing

@Suite struct CatalogueTests {
    private func read(_ path: String) throws -> String {
        let package = Files.parent(of: Files.parent(of: Files.parent(of: #filePath)))
        return String(decoding: try Files.read("\(package)/\(path)"), as: UTF8.self)
    }

    @Test func `each declaration is listed, under a name of its own`() throws {
        let source = try read("Sources/Daemon/Problems/Catalogue.swift")
        #expect(source.ranges(of: " = Problem(").count == Set(Problem.all.map(\.name)).count)
        #expect(Set(Problem.all).count == Problem.all.count)
    }

    /// Other releases read these numbers, so the list only grows at its end.
    @Test func `a problem keeps its number`() {
        let names = [
            "unknown", "not-ready", "no-subnet", "store", "dataplane", "rules-unenforced", "names", "no-path",
            "departed", "refused", "banned", "trusts-removed", "alone", "access-split", "forwarding-off",
            "metered-without-contact", "guests", "access-waiting", "seeds-silent", "gossip-version", "unknown-warning",
            "address-lost", "route-missing", "conntrack-full", "hidden-subnet", "overlap-route", "ipv6-unusable",
            "ipv6-forward", "ipv6-bridge", "containers-stale", "containers-cut", "names-no-dnsmasq",
            "names-not-diverted", "names-unanswered", "names-no-nameserver", "names-watcher-down", "names-skipped",
            "guests-unserved", "guest-suspended", "client-outdated",
            "device-silent", "device-moved", "device-unforwarded", "guest-address-taken", "metered-over-budget",
            "forward-drop", "rule-skipped", "public-ip-missing", "connections-refused", "roster-refused",
            "names-service-shared", "compose-pool-covered", "setting-fatal", "checksum-errors",
            "containers-disconnected", "network-mtu", "network-masquerade", "unencrypted", "other-network-dropped",
            "names-ambiguous", "names-disputed", "key-file-ignored", "roster-full",
        ]
        let numbers = Problem.all.compactMap { problem in problem.number.map { (problem.name, Int($0)) } }
        #expect(numbers.sorted { $0.1 < $1.1 }.map(\.0) == names)
        #expect(numbers.map(\.1).sorted() == Array(names.indices))
    }

    @Test func `no cause hides a failure without failing status itself`() {
        for problem in Problem.all where problem.failsStatus {
            #expect(problem.causes.filter { !$0.failsStatus } == [], "\(problem)")
        }
    }

    /// Whatever else stops traffic must show in `status --all`.
    @Test func `only these problems can stop traffic unseen`() {
        let unseen: [Problem.Obstacle: Set<String>] = [
            .effectOnly: ["rp-filter", "mtu-device", "ipv6-accept-ra"],
            .needsPackets: [
                "forward-lost", "ipv6-forward-drop", "ipv6-lost", "test-packet-lost", "packet-loss",
                "mtu-path", "device-blocked",
            ],
            .insideContainer: [
                "container-route", "container-rp-filter", "container-dns", "container-name-shadowed",
            ],
            .needsRuntime: [
                "program-too-old", "network-missing", "cni-plugin-missing", "cni-version", "cni-no-iptables",
                "overlap-docker", "overlap-podman",
            ],
        ]
        var found: [Problem.Obstacle: Set<String>] = [:]
        for problem in Problem.all {
            guard case .doctor(let obstacle) = problem.source, obstacle != .harmless else { continue }
            found[obstacle, default: []].insert(problem.name)
        }
        #expect(found == unseen)
    }

    @Test func `the reference's tables are those of the catalogue`() throws {
        let page = try read("Documentation/reference/findings.md")
        let rows = page.split(separator: "\n## Findings\n").dropFirst().joined().split(separator: "\n")
            .filter { $0.hasPrefix("| `") }.map(String.init)
        let expected = (Problem.all.filter(\.hasCheck) + Problem.all.filter { !$0.hasCheck }).map(row)
        let missing = expected.filter { !rows.contains($0) }
        #expect(missing.isEmpty, "findings.md lacks these rows:\n\(missing.joined(separator: "\n"))")
        #expect(rows.filter { !expected.contains($0) } == [])
    }

    private func row(_ problem: Problem) -> String {
        let shell = OperatorShell()
        let fix = [problem.fix.command.map { "`\($0.text(for: shell))`" }, problem.fix.note?.text(for: shell)]
        let id = problem.hasCheck ? problem.name : problem.code
        let cells = ["`\(id)`", problem.text, fix.compactMap(\.self).joined(separator: "; "), visibility(problem, id)]
        return "| \(cells.joined(separator: " | ")) |"
    }

    private func visibility(_ problem: Problem, _ id: String) -> String {
        if case .doctor(let obstacle) = problem.source { return "no: \(obstacle.rawValue)" }
        let code = problem.code == id ? "" : " as `\(problem.code)`"
        return (problem.failsStatus ? "fails" : "warns") + code
    }
}
