internal import TestNeeds
import Testing

/// A machine that is an unprivileged container. Since Linux 7.1, it may load no rule that rewrites packets.
private enum Guest {
    /// Runs feltd beside a container, and a stranger on the machine's LAN.
    private static let script = """
        ip link set lo up
        for end in lan pod; do
            unshare --net sleep 100 & pid=$!
            trap "kill $pid ${lan:-}" EXIT
            until [ "$(readlink /proc/$pid/ns/net)" != "$(readlink /proc/self/ns/net)" ]; do sleep 0.1; done
            eval $end=$pid
        done
        ip link add eth0 type veth peer name eth0 netns $lan
        ip link add veth0 type veth peer name eth0 netns $pod
        ip link add cni0 type bridge
        ip link set veth0 master cni0 up
        ip address add 192.168.50.1/24 dev eth0
        ip address add 10.244.1.1/24 dev cni0
        ip link set eth0 up
        ip link set cni0 up
        echo 1 >/proc/sys/net/ipv4/ip_forward
        for end in "$lan 192.168.50" "$pod 10.244.1"; do
            nsenter -n -t ${end% *} sh -c \\
                "ip address add ${end#* }.2/24 dev eth0; ip link set eth0 up; ip route add default via ${end#* }.1"
        done
        nsenter -n -t $lan ping -c 1 -W 5 10.244.1.2 >/dev/null && echo open before

        folder=$1 leasectl="$2 --socket $1/run/feltd.sock"
        shift 2
        mkdir -p -m 700 $folder/state
        echo "port 192.168.50.2 8473 40001" >$folder/state/paths
        "$@" --iface eth0 --subnet 10.244.1.0/24 --state-dir $folder/state --run-dir $folder/run \\
            --subnet-file $folder/subnet.env >&2 & feltd=$!
        trap "kill $lan $pod $feltd" EXIT
        for try in $(seq 200); do nft list tables | grep -q felt && break; sleep 0.2; done
        nsenter -n -t $lan ping -c 1 -W 1 10.244.1.2 >/dev/null || echo closed after
        for try in $(seq 25); do $leasectl status >/dev/null 2>&1 && echo healthy && break; sleep 0.2; done
        $leasectl status 2>&1 || true
        # dnsmasq cannot change its user here, but the queries are redirected first.
        timeout 10 $leasectl names serve >&2 || true
        nft list ruleset
        """

    static func run(_ flags: [String]) throws -> Command {
        let folder = try Lab(nodes: 1).folder
        let guest = ["unshare", "--user", "--map-root-user", "--net", "sh", "-ec", script, "-", "\(folder)/guest"]
        return try Command.mustRun(guest + [Binaries.path("leasectl"), Binaries.path("feltd")] + flags)
    }

    /// Gives a node a network that belongs to a user namespace, in which its feltd will run.
    /// - Returns: the process that holds the user namespace.
    static func move(_ node: Node) async throws -> BackgroundProcess {
        let owner = try BackgroundProcess(
            ["unshare", "--user", "--map-root-user", "--net", "sh", "-c", "echo ready; exec sleep 1000"],
            log: "\(node.folder)/owner")
        try await waitUntil("the namespaces are there", owner.log) { $0.contains("ready") }
        try node.namespace.ip("link del eth0")
        node.namespace.remove()
        try Command.mustRun(["ip", "netns", "attach", node.namespace.name, "\(owner.pid)"])
        try node.namespace.ip("link set lo up")
        try node.lab.connect(node.namespace, port: "p-\(node.name)", address: node.address)
        try node.namespace.set("net/ipv4/ip_forward", to: "1")
        node.wrapper = ["nsenter", "--user", "--target", "\(owner.pid)"]
        return owner
    }
}

extension Integration {
    @Suite(.serialized) struct UserNamespaceTests {
        @Test(arguments: ["vxlan", "host-gw"])
        func `the filter, its counters and the names load, although a flow had moved`(backend: String) throws {
            let run = try Guest.run(["--backend", backend])
            #expect(run.lines.prefix(3) == ["open before", "closed after", "healthy"], "\(run.report)")
            #expect(run.output.contains("table inet felt-names"))
            #expect(run.output.contains("counter calls_in_"))
        }

        @Test(arguments: [0, 1])
        func `--wait fails while a machine's table is too large, and its status names the limits`(index: Int)
            async throws
        {
            let lab = try Lab(nodes: 2)
            let (admin, guest) = (lab.nodes[0].leasectl, lab.nodes[index])
            try guest.giveNFT(nil)
            let script = #"""
                #!/bin/sh
                input=$(/bin/cat)
                case $input in *"chain from_peer"*)
                    echo "netlink: Error: Could not process rule: Message too long" >&2; exit 1;;
                esac
                echo "$input" | /usr/sbin/nft "$@"
                """#
            try writeText(script, to: "\(guest.folder)/bin/nft", mode: 0o755)
            try await lab.startCluster()
            try await lab.enableRoster()
            func apply() throws -> Command {
                try admin.run("access", "apply", "-", "--wait", "--timeout", "50s", input: "allow n1 n2 any\n")
            }
            for run in try [apply(), apply()] {
                try #require(run.status == .exited(5), "\(run)")
                #expect(run.errors.contains("cannot be enforced on \(guest.name),"), "\(run)")
            }
            #expect(try guest.leasectl.run("status").output.contains("net.core.wmem_default and net.core.wmem_max"))
            try admin.must("invite", "--wait")
            try guest.giveNFT(nil)
            try await waitUntil("the rules are in force", apply()) { $0.succeeded }
        }

        @Test func `rules for more containers than one transaction holds are enforced`() async throws {
            let lab = try Lab(nodes: 2)
            let (admin, guest) = (lab.nodes[0], lab.nodes[1])
            let owner = try await Guest.move(guest)
            try await lab.startCluster { $0.extra = ["--ipv6"] }
            let (client, open, closed) = (try admin.addPod(), try guest.addPod(), try guest.addPod())
            let hosts: ClosedRange<UInt32> = 2...200
            for host in hosts { try guest.publish("c\(host)", host: host) }
            try await waitUntil("the names are known", admin.names().count) { $0 == hosts.count }
            try await lab.enableRoster()
            let rules = hosts.map { "allow n1 c\($0).n2 tcp/\(1_000 + $0)\n" }.joined() + "allow n1 c2.n2 icmp\n"
            let apply = try admin.leasectl.run("access", "apply", "-", "--wait", "--timeout", "50s", input: rules)
            try #require(apply.succeeded, "\(apply)")
            for restarts in [false, true] {
                if restarts { try await guest.restart() }
                try await waitUntil("the rules are in force", guest.leasectl.run("status")) { $0.succeeded }
                try await waitUntil("the rule opens", client.ping(open, limit: 1)) { $0.succeeded }
                #expect(try !client.ping(closed, limit: 1).succeeded)
                let table = try guest.namespace.run("nft", "list", "ruleset").output
                #expect(hosts.filter { !table.contains("tcp dport \(1_000 + $0) accept") } == [])
            }
            #expect(owner.status == nil)
        }
    }
}

@Suite(.serialized, .timeLimit(.minutes(15)), LabScope(), .needs(.wireGuard)) struct WireGuardUserNamespaceTests {
    @Test(arguments: [[], ["--backend", "auto"], ["--backend", "auto", "--wireguard-port", "51820"]])
    func `WireGuard keeps strangers out, and needs no flag for its port`(flags: [String]) throws {
        let run = try Guest.run(flags)
        #expect(run.lines.prefix(3) == ["open before", "closed after", "healthy"], "\(run.report)")
    }

    @Test func `a guest joins an encrypted cluster without a flag, and feltd up names any further port`() async throws {
        let lab = try Lab(nodes: 2)
        let (host, guest) = (lab.nodes[0], lab.nodes[1])
        let owner = try await Guest.move(guest)
        try await host.setUp()
        try await guest.setUp(joining: host)
        try await lab.expectEncrypted(from: host, to: guest)
        try await waitUntil("all is well", guest.leasectl.run("status", "--all", "--strict")) { $0.succeeded }

        let rewriting = "table ip probe { chain c { udp dport set 1; }; }; delete table ip probe"
        let sharesPort = try guest.namespace.attempt(guest.wrapper + ["nft", rewriting]).succeeded
        let up = try await Machine(guest).mustRun(["feltd", "up"])
        let advice = "WireGuard uses UDP port 61473; open it as well as 8473."
        #expect(up.output.contains(advice) != sharesPort, "\(up)")
        #expect(try await !Machine(host).mustRun(["feltd", "up"]).output.contains("WireGuard uses UDP port"))
        #expect(owner.status == nil)
    }
}
