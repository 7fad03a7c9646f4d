internal import Glibc
internal import TestNeeds
import Testing

/// What a machine's nft does instead of its work.
enum NFTFault: String, CaseIterable {
    case missing, crashes, hangs, refuses
    /// As before 1.0.3. `make old-nft-sample` runs a real one.
    case lacksPairs
    case lacksJSON

    fileprivate var script: String? {
        switch self {
        case .missing: nil
        case .crashes: "kill -SEGV $$"
        case .hangs: "exec /bin/sleep 100"
        case .refuses: "echo 'Error: Could not process rule: Operation not supported' >&2; exit 1"
        case .lacksPairs:
            #"input=$(/bin/cat); case $input in *". @th"*) exit 1;; esac; echo "$input" | /usr/sbin/nft "$@""#
        case .lacksJSON: #"[ "$1" != --json ] && exec /usr/sbin/nft "$@""#
        }
    }

    /// What `status` and doctor say of it. Nil if it is no failure.
    fileprivate var words: String? {
        switch self {
        case .missing: "install nftables"
        case .crashes: "nft crashed (signal 11)"
        case .hangs: "nft did not end in time"
        case .refuses: "Operation not supported"
        case .lacksPairs, .lacksJSON: nil
        }
    }
}

extension Node {
    /// From its next start, feltd finds no other program than this nft.
    func giveNFT(_ fault: NFTFault?) throws {
        try makeFolder("\(folder)/bin")
        unlink("\(folder)/bin/nft")
        if let script = fault == nil ? #"exec /usr/sbin/nft "$@""# : fault?.script {
            try writeText("#!/bin/sh\n\(script)\n", to: "\(folder)/bin/nft", mode: 0o755)
        }
        wrapper = ["env", "PATH=\(folder)/bin"]
    }
}

extension NetworkNamespace {
    /// Whether the nft in PATH is 1.0.3 or later.
    func hasRecentNFT() throws -> Bool {
        try attempt(["nft", "--check", "table ip t { set s { typeof ip saddr . @th,0,32; }; }"]).succeeded
    }
}

extension Integration {
    @Suite(.serialized) struct FailingNFTTests {
        @Test(arguments: NFTFault.allCases)
        func `members pass and strangers do not, whatever nft does, and the tools say what is weaker`(fault: NFTFault)
            async throws
        {
            let site = try await FilteredSite(flags: ["--ipv6"]) { node in
                try node.giveNFT(fault)
                try node.namespace.run("nft", "add table inet other")
            }
            let node = site.node
            try await site.expectOnlyMembers()
            let status = try node.leasectl.run("status")
            #expect(status.status == .exited(fault.words == nil ? 0 : 5), "\(status)")
            #expect(status.output.contains("another member's addresses") == (fault != .lacksJSON), "\(status)")
            if let words = fault.words {
                #expect(status.output.contains(words), "\(status)")
            }
            let doctor = try node.leasectl.run("doctor").output
            #expect(doctor.contains("another member's addresses") == (fault != .lacksJSON), "\(doctor)")
            #expect(!doctor.contains("cannot be reached from here"), "\(doctor)")
            try node.namespace.run("nft", "flush", "ruleset")
            try await waitUntil("the table is back", node.namespace.run("nft", "list", "tables").output) {
                $0.contains("ip felt") && $0.contains("ip6 felt")
            }
            try await site.expectOnlyMembers()
            try await site.expectStrangerPassesWithoutFelt()
        }

        @Test(arguments: [NFTFault.missing, .lacksPairs, .lacksJSON])
        func `the table is written once, admits a newcomer, and goes with cleanup`(fault: NFTFault) async throws {
            let site = try await FilteredSite { try $0.giveNFT(fault) }
            let node = site.node
            try await site.expectOnlyMembers()
            func table() throws -> String { try node.namespace.run("nft", "-a", "-s", "-t", "list ruleset").output }
            let before = try table()
            let newcomer = try site.lab.addNode()
            newcomer.options = node.options
            newcomer.options.join = [node.address]
            try await newcomer.bringUp()
            try newcomer.namespace.run("ping", "-n", "-c", "1", "-w", "20", node.pods[0].address)
            try await node.restart()
            #expect(try table() == before)
            try node.stop()
            #expect(try node.leasectl.run(["cleanup"], environment: ["PATH": "/usr/bin:/nonexistent"]).succeeded)
            #expect(try table() == "")
        }

        @Test(arguments: Backend.allCases)
        func `a machine keeps working when its nft breaks, and gets its whole filter back with nft`(backend: Backend)
            async throws
        {
            let site = try await FilteredSite(backend) { try $0.giveNFT(nil) }
            let node = site.node
            try await site.expectOnlyMembers()
            let stream = try site.lab.stream(from: site.lab.nodes[1].pods[0], to: node.pods[0])
            try node.giveNFT(.crashes)
            node.options.extra += ["--allow-from", "192.0.2.0/24"]
            try await node.restart()
            #expect(try node.namespace.run("nft", "list ruleset").output.contains("192.0.2.0/24"))
            try await site.expectOnlyMembers()
            try node.giveNFT(nil)
            try await waitUntil("status is content", node.leasectl.run("status")) {
                $0.succeeded && !$0.output.contains("another member's")
            }
            try await site.expectOnlyMembers()
            try await stream.finishWithoutLoss()
        }

        @Test func `a table that is removed while nft hangs comes back before nft is given up`() async throws {
            let site = try await FilteredSite { try $0.giveNFT(nil) }
            let node = site.node
            try await site.expectOnlyMembers()
            let calls = "\(node.folder)/calls"
            let script = "#!/bin/sh\necho \"$*\" >>\(calls)\n[ \"$1\" = --json ] && exec /bin/sleep 100\nexit 1\n"
            try writeText("", to: calls)
            try writeText(script, to: "\(node.folder)/bin/nft", mode: 0o755)
            try node.namespace.run("nft", "table inet other { chain c { }; }")
            try await waitUntil("nft hangs", readText(calls)) { $0.contains("--json") }
            let before = try readText(calls)
            try node.namespace.run("nft", "delete table ip felt")
            try await waitUntil("the table is back", node.namespace.run("nft", "list tables").output) {
                $0.contains("ip felt")
            }
            let after = try readText(calls)
            #expect(after == before)
            try await site.expectOnlyMembers()
        }

        @Test func `feltd up says what is weaker without nft`() async throws {
            let lab = try Lab(nodes: 1)
            let machine = try await Machine(lab.nodes[0])
            let up = try machine.start(
                ["env", "PATH=/nonexistent", Binaries.path("feltd"), "up", "--backend", "vxlan"],
                log: "\(lab.folder)/up")
            try await waitUntil("feltd up warns", up.log) { $0.contains("Warning: firewall: strangers stay out, but") }
        }

        @Test func `a machine on which no table can be written forwards nothing, and says so`() async throws {
            let lab = try Lab(nodes: 1)
            let node = lab.nodes[0]
            try node.namespace.set("net/ipv4/ip_forward", to: "0")
            // Stands for a kernel without nf_tables: only the owner of a table can change it.
            let lock = "exec /usr/sbin/nft -i < <(echo 'add table ip felt { flags owner; }'; sleep 300)"
            let owner = try BackgroundProcess(node.namespace.inside(["bash", "-c", lock]), log: "\(node.folder)/owner")
            try await waitUntil("the table is locked", node.namespace.run("nft", "list", "tables").lines) {
                !$0.isEmpty
            }
            try await lab.startCluster { $0.extra = ["--forward-containers"] }
            let forwarding = "/proc/sys/net/ipv4/conf/eth0/forwarding"
            #expect(try node.namespace.run("cat", forwarding).lines == ["0"])
            #expect(try node.leasectl.run("status").output.contains("other hosts may reach this machine's containers"))
            #expect(try node.leasectl.run("doctor").output.contains("Without the filter"))
            try owner.stop(SIGKILL)
            try await waitUntil("the machine forwards", node.namespace.run("cat", forwarding).lines) { $0 == ["2"] }
        }

        @Test func `a table named filter is no fault on a machine without iptables`() async throws {
            let site = try await FilteredSite { node in
                try node.giveNFT(nil)
                try node.namespace.run("nft", "table ip filter { chain INPUT { type filter hook input priority 0; }; }")
            }
            try await site.expectOnlyMembers()
            try site.node.leasectl.must("status")
            try site.node.namespace.run("iptables", "-N", "DOCKER-USER")
            try await waitUntil("Docker's chains need iptables", site.node.leasectl.run("status").output) {
                $0.contains("install iptables\n")
            }
        }

        @Test func `a table that drops by default and that iptables cannot read is reported`() async throws {
            let lab = try await Lab.cluster(nodes: 1)
            let node = lab.nodes[0]
            try node.namespace.shell(
                "iptables -P FORWARD DROP; nft add rule ip filter FORWARD ct mark set numgen inc mod 2")
            try await waitUntil("status says so", node.leasectl.run("status")) {
                $0.status == .exited(5) && $0.output.contains("iptables cannot read the table ip filter")
            }
        }

        @Test(.repeated(by: .oldNFT)) func `a saved ruleset with Felt's table can be loaded again`() async throws {
            let site = try await FilteredSite(flags: ["--ipv6"]) { _ in }
            try await site.expectOnlyMembers()
            try site.node.stop()
            try site.node.namespace.shell(
                "rules=$(nft list ruleset) && nft flush ruleset && echo \"$rules\" | nft -f -")
            try await site.expectOnlyMembers()
        }
    }
}
