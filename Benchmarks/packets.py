#!/usr/bin/env python3
"""Measures round trips, connections and throughput between containers of two machines: for each backend with all of
Felt's rules, beside the same tunnel made by hand without rules, and with flannel's entries and rules.

The setups take turns, and a ratio is the median of the rounds' own ratios. Both ends share one core, so the figures show
what a packet costs and not how fast a core wakes up. Needs root, and the packages of `make bench-dataplane`."""

import argparse
import itertools
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from feltlab.commands import run, try_run
from feltlab.felt import Felt
from feltlab.namespaces import enter, has_wireguard
from feltlab.network import Network
from feltlab.processes import start_together

NETWORK = "10.244.0.0/16"
IPV6_NETWORK = "fd00::/48"
MTUS = {"vxlan": 1450, "host-gw": 1500, "wireguard": 1440}
DEVICES = {"vxlan": "flannel.1", "host-gw": "eth0", "wireguard": "flannel-wg"}
# The name, the tunnel that must carry the packets, and feltd's flags.
FELT = [
    ("auto", "host-gw", "--backend auto"),
    ("direct routing", "host-gw", "--direct-routing"),
    ("host-gw", "host-gw", "--backend host-gw"),
    ("vxlan", "vxlan", ""),
    ("vxlan without its filter", "vxlan", "--no-tunnel-filter"),
    ("wireguard", "wireguard", "--backend wireguard"),
]


class Pair:
    """Two machines on a switch. Machine N has 10.244.N.0/24, perhaps fd00:0:0:N::/64, and a container on a bridge."""

    def __init__(self, network: Network, tunnel: str, ipv6: bool) -> None:
        self.network, self.tunnel, self.ipv6 = network, tunnel, ipv6
        self.samples: list[list[float]] = []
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
        deadline = time.monotonic() + 30
        for node in (1, 2):
            lease = dict(line.split("=") for line in Path(f"{felt.folder}/n{node}/subnet.env").read_text().split())
            self.add_container(node, int(lease["FLANNEL_MTU"]))
            while f" dev {DEVICES[self.tunnel]} " not in self.run(node, f"ip route show 10.244.{3 - node}.0/24"):
                if time.monotonic() > deadline:
                    raise TimeoutError(f"feltd {flags} does not use {self.tunnel}")
                time.sleep(0.1)

    def serve_names(self, felt: Felt) -> None:
        """Names bring rules of their own."""
        leasectl = str(Path(felt.binary).with_name("leasectl"))
        commands = {
            -node: (self.network.space(node), [leasectl, "names", "serve", "--socket", felt.socket_path(node)])
            for node in (1, 2)
        }
        felt.running |= start_together(commands, lambda _: f"{felt.folder}/names.log")[0]
        time.sleep(1)
        for node in (1, 2):
            self.run(node, "nft list table inet felt-names")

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

    def measure(self, exchange: str) -> None:
        space, target = self.server
        spaces = [f"/run/netns/{name}" for name in (self.pod(1), space)]
        run(*enter(self.pod(1)), "ping", "-c", "1", "-w", "10", target)
        figures = [float(run(exchange, kind, *spaces, target, "0.25")) for kind in ("trips", "connections")]
        # All namespaces share the kernel's table of connections.
        for node in (1, 2):
            self.run(node, "conntrack -F")
        client, server = ([*enter(name), "timeout", "60", "iperf3"] for name in (self.pod(1), space))
        with subprocess.Popen([*server, "-s", "-1", "--forceflush"], stdout=subprocess.PIPE) as listener:
            assert listener.stdout
            listener.stdout.readline()
            result = json.loads(run(*client, "-J", "-n", "1G", "-c", target))
            listener.communicate()
        self.samples.append([*figures, result["end"]["sum_received"]["bits_per_second"] / 1e9])

    def ratios(self, other: "Pair | None") -> str:
        if other is None:
            return ""
        rounds = list(zip(self.samples, other.samples, strict=True))
        return " ".join(f"{median(mine[column] / theirs[column] for mine, theirs in rounds):.2f}" for column in range(3))


def wireguard_obstacle() -> str:
    if try_run("systemd-detect-virt", "--vm").strip() == "qemu":
        return "the processor is emulated"
    return "" if has_wireguard() else "this kernel lacks it"


def set_up(options: argparse.Namespace, folder: str, stack: ExitStack) -> dict[str, Pair]:
    pairs: dict[str, Pair] = {}
    if obstacle := wireguard_obstacle():
        print(f"WireGuard is not measured: {obstacle}.")

    def add(name: str, tunnel: str) -> Pair | None:
        if (tunnel == "wireguard" and obstacle) or not re.search(options.only, name):
            return None
        pairs[name] = Pair(stack.enter_context(Network(2)), tunnel, options.ipv6)
        return pairs[name]

    daemons = [(f"Felt, {name}", tunnel, options.feltd, flags) for name, tunnel, flags in FELT]
    daemons += [(f"former, {tunnel}", tunnel, options.former, f"--backend {tunnel}") for tunnel in MTUS if options.former]
    for name, tunnel, program, flags in daemons:
        if pair := add(name, tunnel):
            felt = stack.enter_context(Felt(pair.network, f"{folder}/{len(pairs)}", program))
            pair.start(felt, flags)
            pair.serve_names(felt)
    for tunnel in MTUS:
        if pair := add(f"bare, {tunnel}", tunnel):
            pair.connect_by_hand()
        if pair := add(f"flannel, {tunnel}", tunnel):
            pair.connect_by_hand()
            pair.add_flannels_rules()
    return pairs


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--feltd", default=".build/release/feltd")
    parser.add_argument("--former", help="feltd of another release, to compare with")
    parser.add_argument("--only", default="", help="a regular expression for some of the setups")
    parser.add_argument("--ipv6", action="store_true", help="the containers use IPv6")
    parser.add_argument("--rounds", type=int, default=11)
    parser.add_argument("--json", help="file for all samples")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with tempfile.TemporaryDirectory(prefix="feltbench") as folder, ExitStack() as stack:
        run("gcc", "-O2", "-o", f"{folder}/exchange", str(Path(__file__).with_name("exchange.c")))
        pairs = set_up(options, folder, stack)
        os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})
        for pair in list(pairs.values()) * options.rounds:
            pair.measure(f"{folder}/exchange")
    print(f"{'':32}{'trips/s':>9}{'connections/s':>15}{'Gbit/s':>8}{'/ bare':>18}{'/ flannel, vxlan':>18}")
    for name, pair in pairs.items():
        trips, connections, rate = map(median, zip(*pair.samples, strict=True))
        bare, flannel = (pair.ratios(pairs.get(other)) for other in (f"bare, {pair.tunnel}", "flannel, vxlan"))
        print(f"{name:32}{trips:9,.0f}{connections:15,.0f}{rate:8.1f}{bare:>18}{flannel:>18}")
    if options.json:
        Path(options.json).write_text(json.dumps({name: pair.samples for name, pair in pairs.items()}))


if __name__ == "__main__":
    main()
