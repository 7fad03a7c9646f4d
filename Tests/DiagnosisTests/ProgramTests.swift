import Addressing
import Inspection
import POSIX
import Problems
import Testing

@testable import Diagnosis

@Suite struct ProgramTests {
    private static func text(of file: String) throws -> String {
        let top = "/" + #filePath.split(separator: "/").dropLast(3).joined(separator: "/")
        return String(decoding: try Files.read("\(top)/\(file)"), as: UTF8.self)
    }

    @Test func `the table of requirements has the versions that doctor and the build check`() throws {
        let lines = try Self.text(of: "Documentation/reference/requirements.md").split(separator: "\n")
        let rows = lines.filter { $0.hasPrefix("| `") }.map { $0.split { "|` ".contains($0) }.map(String.init) }
        let listed = Dictionary(uniqueKeysWithValues: rows.map { ($0[0], $0[1]) })
        var expected = Dictionary(uniqueKeysWithValues: Requirement.allCases.map { ($0.rawValue, "\($0.oldest)") })
        let symbols = try Self.text(of: "Packaging/scripts/check-libraries.sh").split { " ;\n".contains($0) }
        for (library, prefix) in [("glibc", "GLIBC_"), ("libstdc++", "GLIBCXX_")] {
            expected[library] = String(try #require(symbols.first { $0.hasPrefix(prefix) }).trimmingPrefix(prefix))
        }
        #expect(listed == expected)
    }

    @Test(
        arguments: [
            ("nftables v0.9.8 (E.D.S.)", "0.9.8"), ("Dnsmasq Version 2.91test3  Copyright (c) 2000-2025", "2.91"),
            ("systemd 249 (249.11-0ubuntu3)\n+PAM", "249"), ("5.14.0-427.el9.x86_64", "5.14.0"),
            ("20.10.5+dfsg1", "20.10.5"), ("podman version 3.4.4", "3.4.4"), ("dev", nil), ("", nil),
            ("99999999999999999999", nil),
        ] as [(String, String?)])
    func `versions are read as the programs print them`(output: String, version: String?) {
        #expect(ProgramVersion(in: output)?.description == version)
    }

    @Test(arguments: Requirement.allCases)
    func `a program is too old only below its floor`(program: Requirement) throws {
        func findings(_ version: String) throws -> [String?] {
            var facts = Facts()
            facts.versions[program] = ProgramVersion(in: version)
            return Diagnosis.findings(of: facts).filter { $0.id == "program-too-old" }.map(\.subject)
        }
        #expect(try findings("0.3.9") == [program.rawValue])
        for version in ["\(program.oldest)", "\(program.oldest).0", "\(program.oldest).1", "1000"] {
            #expect(try findings(version).isEmpty)
        }
    }

    @Test(arguments: [
        ("ID=raspbian\nID_LIKE=debian", "apt-get install dnsmasq-base && next"),
        ("ID=\"rocky\"\nID_LIKE=\"rhel centos fedora\"", "dnf install dnsmasq && next"),
        ("ID=\"opensuse-leap\"\nID_LIKE=\"suse opensuse\"", "zypper install dnsmasq && next"),
        ("ID=arch", "pacman -S dnsmasq && next"), ("ID=nixos", "# install dnsmasq, then run: next"),
    ])
    func `each distribution gets its own command and package`(osRelease: String, command: String) throws {
        let root = try MachineRoot(["/usr/lib/os-release": osRelease])
        #expect(root.files.packageManager?.install(.dnsmasq, then: "next").text(for: OperatorShell()) == command)
    }

    @Test func `each thing that stops CNI is found, unless containers or newer plugins show that it does not`() {
        func ids(_ versions: Set<String>, _ change: (inout CNIFacts) -> Void = { _ in }) -> [String] {
            var facts = Facts()
            facts.cni = [CNIFacts(file: "felt.conflist", version: "0.4.0", plugins: ["bridge": versions])]
            change(&facts.cni[0])
            return Diagnosis.findings(of: facts).map(\.id)
        }
        #expect(ids(["0.4.0"]).isEmpty)
        #expect(ids(["0.3.1"]) == ["cni-version"])
        #expect(ids([]) == ["cni-plugin-missing"])
        #expect(ids([]) { $0.hasContainers = true }.isEmpty)
        #expect(ids(["0.4.0"]) { $0.lacksIPTables = true } == ["cni-no-iptables"])
        #expect(ids(["0.4.0", "1.1.0"]) { $0.lacksIPTables = true }.isEmpty)
    }

    @Test func `a CNI configuration of podman counts as its network`() throws {
        let network = """
            {"name": "shop", "args": {"podman_labels": {"felt.lease": ""}},
             "plugins": [{"bridge": "cni-podman1", "ipam": {"ranges": [[{"subnet": "10.244.7.0/24"}]]}}]}
            """
        let root = try MachineRoot(["/etc/cni/net.d/shop.conflist": network])
        var facts = Facts()
        facts.network = try IPv4Block(parsing: "10.244.0.0/16")
        facts.pools = root.files.containerPools()
        #expect(Diagnosis.findings(of: facts).map(\.fix) == ["leasectl network podman --name shop"])
        let use = root.files.otherUse(of: try IPv4Block(parsing: "10.244.7.0/24"))
        #expect(use?.contains("podman network rm shop") == true)
    }
}
