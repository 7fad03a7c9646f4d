"""Two machines with a container each, connected by feltd or by hand."""

import itertools
import time
from pathlib import Path

from feltlab.commands import run, try_run
from feltlab.felt import Felt
from feltlab.namespaces import enter
from feltlab.network import Network
from feltlab.processes import start_together

NETWORK = "10.244.0.0/16"
IPV6_NETWORK = "fd00::/48"
MTUS = {"vxlan": 1450, "host-gw": 1500, "wireguard": 1440}
DEVICES = {"vxlan": "flannel.1", "host-gw": "eth0", "wireguard": "flannel-wg"}
DOCKERS_RULES = """\
*filter
:FORWARD DROP
:DOCKER -
:DOCKER-ISOLATION-STAGE-1 -
:DOCKER-ISOLATION-STAGE-2 -
:DOCKER-USER -
-A FORWARD -j DOCKER-USER
-A FORWARD -j DOCKER-ISOLATION-STAGE-1
-A FORWARD -o cni0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A FORWARD -o cni0 -j DOCKER
-A FORWARD -i cni0 ! -o cni0 -j ACCEPT
-A FORWARD -i cni0 -o cni0 -j ACCEPT
-A DOCKER-ISOLATION-STAGE-1 -i cni0 ! -o cni0 -j DOCKER-ISOLATION-STAGE-2
-A DOCKER-ISOLATION-STAGE-1 -j RETURN
-A DOCKER-ISOLATION-STAGE-2 -o cni0 -j DROP
-A DOCKER-ISOLATION-STAGE-2 -j RETURN
-A DOCKER-USER -j RETURN
COMMIT
*nat
:DOCKER -
-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER
-A OUTPUT ! -d 127.0.0.0/8 -m addrtype --dst-type LOCAL -j DOCKER
COMMIT
"""


class Pair:
    """Two machines on a switch. Machine N has 10.244.N.0/24, perhaps fd00:0:0:N::/64, and a container on a bridge."""

    def __init__(self, network: Network, tunnel: str, ipv6: bool) -> None:
        self.network, self.tunnel, self.ipv6 = network, tunnel, ipv6
        # The namespace that answers, and its address.
        self.server = (self.pod(2), "fd00:0:0:2::2" if ipv6 else "10.244.2.2")
        if ipv6:
            network.enable_ipv6()
        # A real switch costs the machines nothing.
        for ip in ("ip", "ip6"):
            try_run(*enter(network.switch), "sysctl", "-w", f"net.bridge.bridge-nf-call-{ip}tables=0")

    def run(self, node: int, line: str, text: str | None = None) -> str:
        return run(*enter(self.network.space(node)), *line.split(), text=text)

    def ip(self, node: int, *lines: str) -> None:
        self.run(node, "ip -batch -", "\n".join(lines))

    def pod(self, node: int) -> str:
        return f"{self.network.space(node)}p"

    def add_container(self, node: int, mtu: int) -> None:
        self.network.add(self.pod(node))
        self.ip(
            node,
            f"link add cni0 up mtu {mtu} type bridge",
            f"addr add 10.244.{node}.1/24 dev cni0",
            f"link add pod up mtu {mtu} master cni0 type veth peer name eth0 mtu {mtu} netns {self.pod(node)}",
        )
        lines = f"link set eth0 up\naddr add 10.244.{node}.2/24 dev eth0\nroute add default via 10.244.{node}.1"
        if self.ipv6:
            self.ip(node, f"addr add fd00:0:0:{node}::1/64 dev cni0 nodad", f"addr add fd01::{node}/64 dev eth0 nodad")
            lines += f"\naddr add fd00:0:0:{node}::2/64 dev eth0 nodad\nroute add ::/0 via fd00:0:0:{node}::1"
        run("ip", "-n", self.pod(node), "-batch", "-", text=lines)

    def start(self, felt: Felt, flags: str) -> None:
        if self.ipv6:
            flags += f" --ipv6-network {IPV6_NETWORK}"
        for node in (1, 2):
            felt.start([node], "--ip-masq", "--subnet", f"10.244.{node}.0/24", *flags.split())
        felt.settle(60)
        for node in (1, 2):
            lease = dict(line.split("=") for line in Path(f"{felt.folder}/n{node}/subnet.env").read_text().split())
            if int(lease["FLANNEL_MTU"]) != MTUS[self.tunnel] and self.tunnel == "wireguard":
                raise RuntimeError(f"feltd {flags} has another MTU than the tunnel that is made by hand")
            self.add_container(node, int(lease["FLANNEL_MTU"]))
            self.await_output(node, f"ip route show 10.244.{3 - node}.0/24", f" dev {DEVICES[self.tunnel]} ")

    def await_output(self, node: int, line: str, text: str) -> None:
        deadline = time.monotonic() + 30
        while text not in self.run(node, line):
            if time.monotonic() > deadline:
                raise TimeoutError(f"`{line}` does not show {text.strip()}")
            time.sleep(0.1)

    def serve_names(self, felt: Felt) -> None:
        """Names bring rules of their own."""
        leasectl = str(Path(felt.binary).with_name("leasectl"))
        commands = {
            -node: (self.network.space(node), [leasectl, "names", "serve", "--socket", felt.socket_path(node)])
            for node in (1, 2)
        }
        felt.running |= start_together(commands, lambda _: f"{felt.folder}/names.log")[0]
        for node in (1, 2):
            self.await_output(node, "nft list tables", "felt-names")

    def connect_by_hand(self) -> None:
        keys = {node: run("wg", "genkey") for node in (1, 2)}
        for node, other in ((1, 2), (2, 1)):
            base, peer = f"10.244.{other}.0", self.network.address(other)
            self.add_container(node, MTUS[self.tunnel])
            if self.tunnel == "host-gw":
                self.ip(node, f"route add {base}/24 via {peer}")
            elif self.tunnel == "vxlan":
                self.ip(
                    node,
                    f"link add flannel.1 up mtu 1450 address 02:00:00:00:00:0{node} txqueuelen 0 type vxlan id 1 "
                    + f"dev eth0 local {self.network.address(node)} dstport 8472 nolearning",
                    f"addr add 10.244.{node}.0/32 dev flannel.1",
                    f"neigh add {base} lladdr 02:00:00:00:00:0{other} dev flannel.1 nud permanent",
                    f"route add {base}/24 via {base} dev flannel.1 onlink",
                )
                self.run(node, f"bridge fdb add 02:00:00:00:00:0{other} dev flannel.1 dst {peer} self permanent")
            else:
                self.ip(node, "link add flannel-wg up mtu 1440 type wireguard", f"route add {base}/24 dev flannel-wg")
                end = f"peer {run('wg', 'pubkey', text=keys[other])} allowed-ips {base}/24,::/0 endpoint {peer}:51820"
                self.run(node, f"wg set flannel-wg listen-port 51820 private-key /dev/stdin {end}", keys[node])
            if self.ipv6:
                self.run(node, "sysctl -w net.ipv6.conf.all.forwarding=1")
                via = {"host-gw": f"via fd01::{other}", "vxlan": "via fe80::1", "wireguard": ""}[self.tunnel]
                self.ip(node, f"route add fd00:0:0:{other}::/64 {via} dev {DEVICES[self.tunnel]}")
                if self.tunnel == "vxlan":
                    self.ip(node, f"neigh add fe80::1 lladdr 02:00:00:00:00:0{other} dev flannel.1 nud permanent")

    def add_flannels_rules(self) -> None:
        """What `flanneld --ip-masq` puts into iptables. With IPv6 it has the rules of both families, as Felt does."""
        families = [("ip", NETWORK, "224.0.0.0/4"), ("ip6", IPV6_NETWORK, "ff00::/8")][: 1 + self.ipv6]
        for node, (ip, network, multicast) in itertools.product((1, 2), families):
            own = f"fd00:0:0:{node}::/64" if ip == "ip6" else f"10.244.{node}.0/24"
            translation = [
                "-m mark --mark 0x4000/0x4000 -j RETURN",
                f"-s {own} -d {network} -j RETURN",
                f"-s {network} -d {own} -j RETURN",
                f"! -s {network} -d {own} -j RETURN",
                f"-s {network} ! -d {multicast} -j MASQUERADE --random-fully",
                f"! -s {network} -d {network} -j MASQUERADE --random-fully",
            ]
            forwarding = [f"-s {network} -j ACCEPT", f"-d {network} -j ACCEPT"]
            for table, hook, rules in (("nat", "POSTROUTING", translation), ("filter", "FORWARD", forwarding)):
                for rule in ["-N FLANNEL", f"-A {hook} -j FLANNEL", *(f"-A FLANNEL {rule}" for rule in rules)]:
                    self.run(node, f"{ip}tables -t {table} {rule}")

    def add_dockers_rules(self) -> None:
        """What Docker 26 puts into iptables for a bridge that it does not masquerade."""
        for node in (1, 2):
            self.run(node, "iptables-restore", DOCKERS_RULES)

    def open_dockers_firewall(self) -> None:
        """What an owner adds for a tunnel that is made by hand. feltd adds rules of its own."""
        for node in (1, 2):
            self.run(node, f"iptables -I DOCKER-USER -i {DEVICES[self.tunnel]} -d {NETWORK} -j ACCEPT")
