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

    static func run(_ flags: String...) throws -> Command {
        let folder = try Lab(nodes: 1).folder
        let guest = ["unshare", "--user", "--map-root-user", "--net", "sh", "-ec", script, "-", "\(folder)/guest"]
        return try Command.mustRun(guest + [Binaries.path("leasectl"), Binaries.path("feltd")] + flags)
    }
}

extension Integration {
    @Suite(.serialized) struct UserNamespaceTests {
        @Test(arguments: ["vxlan", "host-gw"])
        func `the filter, its counters and the names load, although a flow had moved`(backend: String) throws {
            let run = try Guest.run("--backend", backend)
            #expect(run.lines.prefix(3) == ["open before", "closed after", "healthy"], "\(run.report)")
            #expect(run.output.contains("table inet felt-names"))
            #expect(run.output.contains("counter calls_in_"))
        }
    }
}

@Suite(.serialized, .timeLimit(.minutes(15)), LabScope(), .needs(.wireGuard)) struct WireGuardUserNamespaceTests {
    @Test func `auto keeps strangers out, and works or names the flag with which it does`() throws {
        let shared = try Guest.run("--backend", "auto")
        #expect(shared.lines.prefix(2) == ["open before", "closed after"], "\(shared.report)")
        #expect(shared.lines.contains("healthy") || shared.output.contains("--wireguard-port"), "\(shared.report)")
        let apart = try Guest.run("--backend", "auto", "--wireguard-port", "51820")
        #expect(apart.lines.prefix(3) == ["open before", "closed after", "healthy"], "\(apart.report)")
    }
}
