"""Three machines with feltd on one LAN. The first is under test, and has containers and a second LAN.

The far ends of its links lie in the namespace `outside`. They have no addresses, so nothing answers there."""

import json
import subprocess
import time
from functools import partial
from ipaddress import ip_address
from pathlib import Path

from feltlab import daemon, processes
from feltlab.commands import run
from feltlab.felt import ask
from feltlab.namespaces import Namespaces, enter, inside, ip
from feltlab.world import WIREGUARD as IS_WIREGUARD
from feltlab.world import wait_for
from setups import CONTAINERS, FOREIGN, NO_ROUTER, SECOND, UPLINK, WIREGUARD, Event, Setup

NODES = (1, 2, 3)
# All interfaces of the machine under test have one hardware address. All its neighbours have that of node 2.
OWN_MAC = "02:00:00:00:00:01"
NEIGHBOUR_MAC = "02:00:00:00:00:02"
# A macvlan needs a hardware address of its own.
MACVLAN, MACVLAN_MAC = "shim", "02:00:00:00:00:11"

# Each class has its IPv4 addresses, and its IPv6 addresses.
CLASSES = {
    "container": "10.244.1.2 10.244.1.3 10.244.1.230 fd00:0:0:1::2",
    "routed": "10.244.1.9 fd00:0:0:1::9",
    "gateway": "10.244.1.1 fd00:0:0:1::1",
    "subnet's ends": "10.244.1.0 10.244.1.254 10.244.1.255 fd00:0:0:1::",
    "trial": "10.244.1.253 fd00:0:0:1::ffff:fffd",
    "peer's container": "10.244.2.2 10.244.2.1 10.244.2.0 10.244.2.254 fd00:0:0:2::2",
    "third's container": "10.244.3.2 10.244.3.230 fd00:0:0:3::2",
    "unleased": "10.244.0.7 10.244.200.2 fd00:0:0:99::2",
    "machine": "172.30.0.1 fd01::1",
    "peer": "172.30.0.2 172.30.0.3 fd01::2",
    "stranger": "172.30.0.9 172.30.0.70 fd01::9",
    "foreign": "172.17.0.2 172.17.0.9 fd02::2 fd02::9",
    "connected": "10.244.1.4 172.17.0.4 fd00:0:0:1::4 fd02::4",
    "second LAN": "192.168.9.2 fd03::2",
    "outside": "198.51.100.7 10.245.1.2 2001:db8::7",
    "multicast": "239.1.2.3 255.255.255.255 ff05::99",
    "link-local": "169.254.1.1 fe80::99",
    "loopback": "127.0.0.1 ::1",
}
ADDRESSES = {name: [ip_address(word) for word in words.split()] for name, words in CLASSES.items()}
# A container on Felt's network and on the foreign bridge. Its addresses in the cluster come first.
CONNECTED = ADDRESSES["connected"]
# The LAN's router, and the link-local addresses by which plain routes lead to the peers.
GATEWAYS = ["172.30.0.254", "fd01::fe", "fe80::ff:fe00:2", "fe80::ff:fe00:3"]

HOOKS = ("prerouting", "postrouting")
ALLOW_RULES = ["n2 n1 tcp/80,udp/5000,icmp", "n3 n1 tcp/443", "n1 n2 tcp/443,udp/53", "n1 n3 any"]


class Lab(Namespaces):
    def __init__(self, setup: Setup, folder: Path) -> None:
        super().__init__()
        self.setup = setup
        self.folder = folder
        self.machine = self.space(1)
        self.outside = self.space("outside")
        # The machine's interfaces with addresses, and the far ends of its links.
        self.interfaces: list[str] = []
        self.links: list[str] = []
        self.running: list[subprocess.Popen[bytes]] = []
        self.daemons: dict[int, subprocess.Popen[bytes]] = {}
        # The tables that feltd has replaced while networks came and went.
        self.reloaded: set[str] = set()

    def remove(self) -> None:
        self.kill()
        super().remove()

    def run(self, line: str, node: int = 1, text: str | None = None) -> str:
        with inside(self.space(node)):
            return run(*line.split(), text=text)

    def sysctl(self, space: str, pattern: str, value: int | str) -> None:
        """Writes all settings below /proc/sys/net that match."""
        with inside(space):
            for path in Path("/proc/sys/net").glob(pattern):
                path.write_text(f"{value}\n")

    def build(self) -> None:
        setup = self.setup
        if setup.has_br_netfilter and not Path("/proc/sys/net/bridge").exists():
            raise RuntimeError(f"{setup.name} needs the kernel module br_netfilter")
        self.add(self.outside, *map(self.space, NODES))
        for space in self.made:
            self.sysctl(space, "bridge/bridge-nf-call-ip*", int(setup.has_br_netfilter and space == self.machine))
            self.sysctl(space, "ipv4/ip_forward", int(NO_ROUTER not in setup.flags))
            self.sysctl(space, "ipv4/conf/*/rp_filter", 0)
            self.sysctl(space, "ipv6/conf/*/accept_dad", 0)
        self.sysctl(self.outside, "ipv6/conf/*/disable_ipv6", 1)

        self.connect(setup.uplink, [*UPLINK] if setup.is_uplink_bridge else ["uplink"], "172.30.0.1", "fd01::1")
        if setup.event not in (Event.NETWORK_APPEARS, Event.NETWORKS_COME_AND_GO):
            self.add_foreign_bridge()
        if setup.has_second_bridge:
            self.add_second_bridge()
        if setup.macvlan_parent:
            self.add_macvlan()
        self.connect("eth1", ["lan"], "192.168.9.1", "fd03::1")
        self.connect("cali0", ["routed"])
        ip(self.machine, *(f"route add {address} dev cali0" for address in ADDRESSES["routed"]))
        # The machine's own packets for a link-local address would take whichever interface has come up first.
        ip(self.machine, f"route add fe80::/64 dev {setup.uplink} metric 1")
        if setup.bridge and not setup.is_bridge_late:
            self.add_bridge()

        ip(self.outside, "link set lo up", "link add switch up type bridge", "link set uplink master switch")
        for node in NODES[1:]:
            peer = f"peer name eth0 address 02:00:00:00:00:0{node} netns {self.space(node)}"
            ip(self.outside, f"link add n{node} up master switch type veth {peer}")
            addresses = [f"addr add 172.30.0.{node}/24 dev eth0", f"addr add fd01::{node}/64 dev eth0"]
            ip(self.space(node), "link set eth0 up", *addresses)
        for node in NODES:
            ip(self.space(node), "link set lo up", "route add default via 172.30.0.254", "route add ::/0 via fd01::fe")
        daemon.write_key(self.folder / "key")
        # As a runtime's watcher reports it.
        report = self.folder / "n1/run/names.d/lab"
        report.parent.mkdir(parents=True)
        report.write_text(f"#connected {CLASSES['connected']}\n")

    def add_bridge(self) -> None:
        self.connect(self.setup.bridge, [*CONTAINERS], "10.244.1.1", "fd00:0:0:1::1")

    def add_foreign_bridge(self) -> None:
        self.connect(self.setup.foreign_bridge, [*FOREIGN], "172.17.0.1", "fd02::1")

    def add_second_bridge(self, ipv4: str = "", ipv6: str = "") -> None:
        self.connect("vmbr1", [*SECOND], ipv4, ipv6)
        self.add_card("vmbr1")

    def add_card(self, bridge: str) -> None:
        """A port that is no veth stands for a network card."""
        ip(self.outside, "link add cable type veth", f"link add card link cable netns {self.machine} type macvlan")
        ip(self.machine, f"link set card master {bridge}")

    def add_macvlan(self) -> None:
        parent = self.setup.macvlan_parent
        if parent == self.setup.uplink:
            self.add_card(parent)
        ip(self.machine, f"link add {MACVLAN} link {parent} address {MACVLAN_MAC} up type macvlan mode bridge")

    def begin_event(self) -> None:
        """The part of the setup's event that feltd sees."""
        event = self.setup.event
        if event in (Event.UPLINK_RETURNS, Event.UPLINK_LOSES_ADDRESS):
            ip(self.machine, "link del br0" if event == Event.UPLINK_RETURNS else "addr flush dev br0")
            wait_for(lambda: "" if '"eth1" goto' in self.run("nft list table ip felt") else "eth1 is no uplink", 30)
            # The routes follow the new underlay, too.
            time.sleep(1.5)
        elif event == Event.NETWORKS_COME_AND_GO:
            before = self.table_handles()
            for number in range(5):
                name = f"br-{number}"
                ip(self.machine, f"link add {name} up type bridge", f"addr add 172.18.{number}.1/24 dev {name}")
                time.sleep(1)
                ip(self.machine, f"link del {name}")
            self.add_foreign_bridge()
            # A new network may have to wait for so long.
            time.sleep(1)
            self.reloaded = {name for name, handle in self.table_handles().items() if before.get(name) != handle}

    def end_event(self) -> None:
        """The part that follows after feltd has stopped."""
        event = self.setup.event
        if event == Event.UPLINK_RETURNS:
            lines = [f"link add br0 address {OWN_MAC} up type bridge ageing_time 0 mcast_snooping 0"]
            lines += [f"link set v-{link} master br0" for link in UPLINK]
            ip(self.machine, *lines, "addr add 172.30.0.1/24 dev br0", "route add default via 172.30.0.254")
        elif event == Event.UPLINK_LOSES_ADDRESS:
            # Without a route the kernel would send errors, at a rate that a namespace cannot set.
            routes = ["default via 192.168.9.2", "::/0 via fd03::2 metric 1"]
            ip(self.machine, *(f"route add {route}" for route in routes))
        elif event == Event.SECOND_UPLINK_APPEARS:
            self.add_second_bridge("198.51.100.1", "2001:db8::1")
        elif event == Event.NETWORK_APPEARS:
            self.add_foreign_bridge()
        elif event == Event.BOOT:
            self.run("nft -f -", text="flush ruleset\n" + (self.folder / "n1/state/boot.nft").read_text())
        if event:
            # The kernel reports a new link's carrier up to a second late.
            time.sleep(1.5)

    def replace_uplink(self) -> None:
        """Makes the uplink the port of a bridge, which takes over its name and its IPv4 address."""
        lines = ["addr flush dev eth0", "link set eth0 down", "link set eth0 name port"]
        lines += [f"link add eth0 address {OWN_MAC} up type bridge mcast_snooping 0", "link set port up master eth0"]
        ip(self.machine, *lines, "addr add 172.30.0.1/24 dev eth0", "route add default via 172.30.0.254")
        wait_for(lambda: "" if " state UP " in self.run("ip link show eth0") else "the new uplink stays down", 10)

    def connect(self, interface: str, links: list[str], ipv4: str = "", ipv6: str = "") -> None:
        """Gives the machine an interface. With several links it is a bridge, which floods every frame."""
        veth = f"type veth peer netns {self.outside} name"
        if len(links) == 1:
            lines = [f"link add {interface} address {OWN_MAC} up {veth} {links[0]}"]
        else:
            lines = [f"link add {interface} address {OWN_MAC} up type bridge ageing_time 0 mcast_snooping 0"]
            lines += [f"link add v-{link} up master {interface} {veth} {link}" for link in links]
        if ipv4:
            lines += [f"addr add {ipv4}/24 dev {interface}", f"addr add {ipv6}/64 dev {interface}"]
        ip(self.machine, *lines)
        ip(self.outside, *(f"link set {link} up" for link in links))
        self.interfaces.append(interface)
        self.links += links

    # The daemons

    def socket(self, node: int) -> str:
        return daemon.socket_path(self.folder / f"n{node}")

    def leasectl(self, programs: Path, line: str) -> None:
        self.run(f"{programs}/leasectl {line} --socket {self.socket(1)} --database {self.folder}/n1/state/felt.db")

    def start(self, programs: Path) -> None:
        """Starts all daemons, and waits until the first machine has its routes to the others."""
        for node in NODES:
            self.start_daemon(programs, node)
            wait_for(partial(self.unready, node), 60)
        if self.setup.has_names:
            self.spawn(1, [f"{programs}/leasectl", "names", "serve", "--socket", self.socket(1)])
            wait_for(lambda: "" if ":8453" in self.run("nft list ruleset") else "no query is redirected", 60)
        wait_for(self.missing_route, 60)

    def start_daemon(self, programs: Path, node: int) -> None:
        flags = f"--name n{node} --subnet 10.244.{node}.0/24 --key-file {self.folder}/key {self.setup.flags}"
        flags += " --join-timeout 1s" if node == 1 else " --join 172.30.0.1"
        if node == 3 and self.setup.is_mixed:
            flags += " --no-plain-routes"
        self.spawn(node, daemon.command(programs / "feltd", *flags.split(), home=self.folder / f"n{node}"))
        self.daemons[node] = self.running[-1]

    def stop_first(self) -> None:
        self.daemons[1].terminate()
        self.daemons[1].wait(60)

    def spawn(self, node: int, words: list[str]) -> None:
        self.running.append(processes.start([*enter(self.space(node)), *words], self.folder / f"n{node}.log"))

    def log(self, node: int) -> str:
        return (self.folder / f"n{node}.log").read_text()

    def unready(self, node: int) -> str:
        try:
            if ask(self.socket(node), "status")["ready"]:
                return ""
        except (OSError, RuntimeError):
            pass  # It is starting.
        return f"n{node} is not ready:\n" + self.log(node)[-1000:]

    def missing_route(self) -> str:
        for node in NODES[1:]:
            device = self.setup.device_to(node)
            if not self.run(f"ip route show 10.244.{node}.0/24 dev {device}"):
                return f"{device} has no route to n{node}"
            if self.setup.has_ipv6 and not self.run(f"ip -6 route show fd00:0:0:{node}::/64 dev {device}"):
                return f"{device} has no IPv6 route to n{node}"
        return ""

    def restrict(self, programs: Path) -> None:
        allowing = [f"allow {rule}" for rule in ALLOW_RULES]
        for line in ["access enable --wait", *allowing, "allow all all --remove --wait"]:
            self.leasectl(programs, f"{line} --timeout 60s")

    def settle(self) -> None:
        """Waits until the rules have not changed for a while."""
        previous = ""
        for _ in range(30):
            current = self.run("nft --stateless list ruleset")
            if current == previous and not self.missing_route():
                return
            previous = current
            time.sleep(1.5)
        raise TimeoutError("the rules keep changing")

    def kill(self) -> None:
        """Leaves the kernel's state as it is."""
        processes.stop(self.running)
        self.running = []

    def freeze(self) -> None:
        """Ends the daemons, and everything else that would make the same packets fare differently in a second run."""
        self.begin_event()
        self.kill()
        if self.setup.is_bridge_late:
            self.add_bridge()
        self.end_event()
        if self.setup.is_uplink_replaced:
            self.replace_uplink()
        # The peers' kernels only keep WireGuard's sessions up.
        for node in NODES[1:]:
            rules = f"policy drop; {IS_WIREGUARD} ip protocol udp accept"
            chains = [f"chain {hook} {{ type filter hook {hook} priority -500; {rules}; }}" for hook in HOOKS]
            # An injected packet may look like WireGuard's, and would return from a random port.
            chains.append("chain forwarded { type filter hook forward priority -500; policy drop; }")
            self.run("nft -f -", node, "table inet silence {\n" + "\n".join(chains) + "\n}")
        neighbours = " ".join(CLASSES[name] for name in CLASSES if name not in ("multicast", "loopback")).split()
        entries = [
            f"neigh replace {address} lladdr {NEIGHBOUR_MAC} dev {interface} nud permanent"
            for address in neighbours + GATEWAYS
            for interface in self.interfaces
        ]
        ip(self.machine, *entries)
        # A search for any other neighbour would fail during a later flow, with an ICMP error.
        self.sysctl(self.machine, "ipv?/neigh/*/retrans_time_ms", 3_600_000)
        for pattern in ("netfilter/nf_conntrack_*timeout*", "ipv4/ipfrag_time", "ipv6/ip6frag_time"):
            self.sysctl(self.machine, pattern, 3600)
        # These depend on the time between two packets.
        for pattern in ("ipv4/icmp_ratemask", "ipv4/conf/*/send_redirects", "ipv4/ipfrag_max_dist"):
            self.sysctl(self.machine, pattern, 0)
        self.sysctl(self.machine, "ipv6/icmp/ratemask", "")
        if self.setup.has_wireguard:
            # The peer may send to any address through the tunnel.
            key = self.run(f"wg show {WIREGUARD} public-key")
            self.run(f"wg set {WIREGUARD} peer {key} allowed-ips 0.0.0.0/0,::/0", node=2)
        self.run("conntrack --flush")

    # The firewall

    def counters(self) -> dict[str, int]:
        """The packets of each named counter, summed over all tables."""
        sums: dict[str, int] = {}
        for entry in json.loads(self.run("nft --json list counters"))["nftables"]:
            if counter := entry.get("counter"):
                sums[counter["name"]] = sums.get(counter["name"], 0) + counter["packets"]
        return sums

    def table_handles(self) -> dict[str, int]:
        tables = [entry.get("table") for entry in json.loads(self.run("nft --json list tables"))["nftables"]]
        return {f"{table['family']} {table['name']}": table["handle"] for table in tables if table}

    def objects(self) -> frozenset[str]:
        """The names of all tables, chains, sets and counters."""
        return frozenset(
            f"{kind} {fields['family']} {fields.get('table', '')} {fields['name']}"
            for entry in json.loads(self.run("nft --json --terse list ruleset"))["nftables"]
            for kind, fields in entry.items()
            if "family" in fields and "name" in fields
        )
