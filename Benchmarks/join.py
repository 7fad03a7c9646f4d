#!/usr/bin/env python3
"""Measures how soon a new machine's containers and those of the others reach each other, for one machine that joins N,
and for N that start at once. Measures flannel too if flanneld and etcd are in PATH. Time 0 is the start of the process.
Needs root and iproute2."""

import argparse
import contextlib
import json
import os
import re
import select
import shutil
import socket
import struct
import subprocess
import tempfile
import time
from statistics import median

from feltlab import processes
from feltlab.commands import run
from feltlab.felt import VXLAN, Felt
from feltlab.network import Network
from feltlab.namespaces import enter

LIMIT = 30


class Flannel(Felt):
    """flanneld with one etcd, which runs on the first node's machine. That machine does nothing else."""

    def __init__(self, network, folder, *flags):
        super().__init__(network, folder, "flanneld")
        self.flags = flags
        address = f"http://{network.address(network.count)}:2379"
        words = ["etcd", "--data-dir", f"{folder}/etcd", "--listen-client-urls", address, "--advertise-client-urls", address]
        space = network.space(network.count)
        self.running["etcd"] = processes.start_together({"etcd": (space, words)}, lambda _: f"{folder}/etcd.log")[0]["etcd"]
        time.sleep(2)
        self.endpoint = address
        run(*enter(space), "etcdctl", f"--endpoints={address}", "put", "/coreos.com/network/config",
            '{"Network": "10.244.0.0/16", "Backend": {"Type": "vxlan"}}')

    def words(self, node):
        return ["flanneld", f"--etcd-endpoints={self.endpoint}", f"--subnet-file={self.folder}/n{node}/subnet.env",
                "--iface=eth0", *self.flags]


class Masquerading(Felt):
    """feltd as container hosts run it."""

    def __init__(self, network: Network, folder: str, binary: str, *flags: str) -> None:
        super().__init__(network, folder, os.path.abspath(binary))
        self.flags = flags

    def words(self, node: int) -> list[str]:
        return [*super().words(node), *VXLAN, "--ip-masq", *self.flags]


class Managed(Masquerading):
    """Enables access before the last machine joins, and invites it."""

    def words(self, node: int) -> list[str]:
        words = super().words(node)
        if self.running:
            admin = min(self.running)
            self.ask(admin, "accessEnable")
            place = words.index("--key-file")
            words[place:place + 4] = ["--join", self.ask(admin, "invite")["token"]]
            time.sleep(3)
        return words


def is_local(address: str) -> bool:
    """Whether this thread's namespace has the address."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as probe, contextlib.suppress(OSError):
        probe.bind((address, 0))
        return True
    return False


class Machine:
    """A node's pod, which only lacks an address, and the kernel's notifications of new routes."""

    def __init__(self, network, node, file):
        self.network, self.node, self.file = network, node, file
        self.pod = f"{network.space(node)}p"
        self.subnet = self.ready = self.pod_commands = None
        self.has_address = False
        self.routes, self.reached = {}, {}
        space = network.space(node)
        network.add(self.pod)
        run("ip", "-n", space, "link", "add", "cni0", "type", "veth", "peer", "name", "eth0", "netns", self.pod)
        for name, link in ((space, "cni0"), (self.pod, "eth0"), (self.pod, "lo")):
            run("ip", "-n", name, "link", "set", link, "up")
        self.consoles = [subprocess.Popen(["ip", "-n", name, "-batch", "-"], stdin=subprocess.PIPE, text=True)
                         for name in (space, self.pod)]
        self.kernel = network.inside(space, self.open_monitor)
        self.pings = network.inside(self.pod, lambda: socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP))
        self.kernel.setblocking(False)
        self.pings.setblocking(False)

    @staticmethod
    def open_monitor():
        monitor = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 0)
        monitor.bind((0, 0x40))  # RTMGRP_IPV4_ROUTE.
        return monitor

    def close(self):
        for console in self.consoles:
            console.stdin.close()
            console.wait()
        self.kernel.close()
        self.pings.close()

    def find_subnet(self, now):
        """Gives the gateway its address once subnet.env exists."""
        try:
            with open(self.file) as lines:
                gateway = lines.read().split("FLANNEL_SUBNET=")[1].split("/")[0]
        except (OSError, IndexError):
            return
        self.ready, self.subnet = now, gateway.rsplit(".", 1)[0]
        gateway_commands, self.pod_commands = self.commands(gateway)
        print(gateway_commands, end="", file=self.consoles[0].stdin, flush=True)

    def start_pod(self) -> None:
        """Gives the pod its address once the gateway has its own, as a runtime does. An earlier ARP request would get no
        answer, and the kernel repeats it only after a second."""
        space = self.network.space(self.node)
        if self.pod_commands and self.network.inside(space, lambda: is_local(self.host(1))):
            print(self.pod_commands, end="", file=self.consoles[1].stdin, flush=True)
            self.pod_commands = None
        elif self.subnet and not self.has_address:
            # Others ping the pod only from now on, or the gateway's ARP request would come too early.
            self.has_address = self.network.inside(self.pod, lambda: is_local(self.host(2)))

    def host(self, number: int) -> str:
        return f"{self.subnet}.{number}"

    def commands(self, gateway: str) -> tuple[str, str]:
        """For the machine and for its pod."""
        return f"addr add {gateway}/24 dev cni0\n", f"addr add {self.address}/24 dev eth0\nroute add default via {gateway}\n"

    @property
    def address(self):
        return f"{self.subnet}.2"

    def ping(self, others):
        for other in others:
            if other.has_address and other.subnet not in self.reached and other is not self:
                echo = struct.pack("!BBHHH", 8, 0, 0xFFFF - 0x0800 - self.node - 1, self.node, 1)
                with contextlib.suppress(OSError):  # No address or route yet.
                    self.pings.sendto(echo, (other.address, 0))

    def read(self, descriptor, now):
        while True:
            try:
                packet = descriptor.recv(1 << 16)
            except BlockingIOError:
                return
            if descriptor is self.pings:
                if packet[20] == 0:  # An echo reply.
                    self.reached.setdefault(socket.inet_ntoa(packet[12:16]).rsplit(".", 1)[0], now)
                continue
            kind, = struct.unpack_from("=H", packet, 4)
            # RTM_NEWROUTE. The attributes, with the destination (RTA_DST, 1), follow 12 bytes of rtmsg.
            place = 28
            while kind == 24 and place + 4 <= len(packet):
                length, attribute = struct.unpack_from("=HH", packet, place)
                if attribute == 1 and packet[17] == 24:
                    self.routes.setdefault(socket.inet_ntoa(packet[place + 4:place + 8]).rsplit(".", 1)[0], now)
                place += max(4, length + 3 & ~3)


class IPv6Machine(Machine):
    """Its pod pings over IPv6. Subnet 10.244.N.0/24 comes with fd00:0:0:N::/64."""

    def __init__(self, network: Network, node: int, file: str) -> None:
        super().__init__(network, node, file)
        # The kernel asks for a neighbour only from a link-local address that is past duplicate address detection.
        run("ip", "-n", network.space(node), "addr", "add", "fe80::1/64", "dev", "cni0", "nodad")
        self.pings.close()
        self.pings = network.inside(self.pod, lambda: socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6))
        self.pings.setblocking(False)

    def host(self, number: int) -> str:
        return f"fd00:0:0:{int(str(self.subnet).split('.')[2]):x}::{number}"

    def commands(self, gateway: str) -> tuple[str, str]:
        return (f"addr add {self.host(1)}/64 dev cni0 nodad\n",
                f"addr add {self.host(2)}/64 dev eth0 nodad\nroute add ::/0 via fe80::1 dev eth0\n")

    def ping(self, others: list["IPv6Machine"]) -> None:
        for other in others:
            if other.has_address and other.host(2) not in self.reached and other is not self:
                with contextlib.suppress(OSError):  # No address or route yet.
                    self.pings.sendto(struct.pack("!BBHHH", 128, 0, 0, self.node, 1), (other.host(2), 0))

    def read(self, descriptor: socket.socket, now: float) -> None:
        if descriptor is not self.pings:
            super().read(descriptor, now)
        with contextlib.suppress(BlockingIOError):
            while descriptor is self.pings:
                packet, sender = descriptor.recvfrom(1 << 16)
                if packet[0] == 129:  # An echo reply.
                    self.reached.setdefault(sender[0], now)


def watch(machines, newcomers, opened):
    """Waits until every newcomer's pod reaches all pods. Returns the milliseconds until the newcomers were ready, until
    all others had routes to them, and until their pods reached all others."""
    sources = {descriptor: machine for machine in machines for descriptor in (machine.kernel, machine.pings)}
    next_ping = 0
    while any(len(machine.reached) < len(machines) - 1 for machine in newcomers):
        now = time.monotonic()
        if now - opened > LIMIT:
            raise TimeoutError("not all pods are reached")
        for machine in newcomers:
            if machine.subnet is None:
                machine.find_subnet(now)
            machine.start_pod()
        if now >= next_ping:
            next_ping = now + 0.002
            for machine in newcomers:
                machine.ping(machines)
        for descriptor in select.select(sources, [], [], 0.0005)[0]:
            sources[descriptor].read(descriptor, time.monotonic())
    subnets = {machine.subnet for machine in newcomers}
    routes = [machine.routes[subnet] for machine in machines for subnet in subnets - {machine.subnet}]
    moments = (max(m.ready for m in newcomers), max(routes), max(max(m.reached.values()) for m in newcomers))
    return [(moment - opened) * 1000 for moment in moments]


def measure(make, count, at_once, folder):
    with Network(count + 1) as network, make(network, folder) as system:
        nodes = list(network.nodes)[:count]
        newcomers = nodes if at_once else nodes[-1:]
        if any(flag.startswith("--ipv6") for flag in system.flags):
            network.enable_ipv6()
        kind = IPv6Machine if "--ipv6-network" in system.flags else Machine
        machines = {node: kind(network, node, f"{folder}/n{node}/subnet.env") for node in nodes}
        try:
            for batch in ([newcomers] if at_once else [nodes[:-1], newcomers]):
                for node in batch:
                    os.makedirs(f"{folder}/n{node}", exist_ok=True)
                commands = {node: (network.space(node), system.words(node)) for node in batch}
                started, opened = processes.start_together(commands, lambda node: f"{folder}/n{node}.log")
                system.running |= started
                known = [machines[node] for node in nodes if node in system.running]
                figures = watch(known, [machines[node] for node in batch], opened)
                if batch is not newcomers:
                    time.sleep(3)
            used = median(processes.cpu_seconds(started[node].pid) * 1000 for node in newcomers)
        finally:
            for machine in machines.values():
                machine.close()
        return figures + [used]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--feltd", required=True, help="the program to measure")
    parser.add_argument("--former", help="feltd of another release, to compare with")
    parser.add_argument("--only", default="", help="a regular expression for some of the setups")
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--joins", type=int, nargs="*", default=[10, 30], help="how many machines one more joins")
    parser.add_argument("--at-once", type=int, nargs="*", default=[30])
    parser.add_argument("--json", help="file for all samples")
    options = parser.parse_args()
    systems = {"Felt": lambda *place: Masquerading(*place, options.feltd)}
    systems["Felt without its filter"] = lambda *place: Masquerading(*place, options.feltd, "--no-tunnel-filter")
    systems["Felt with IPv6, pings over IPv4"] = lambda *place: Masquerading(*place, options.feltd, "--ipv6")
    systems["Felt with IPv6, pings over IPv6"] = lambda *place: Masquerading(*place, options.feltd, "--ipv6-network", "fd00::/48")
    systems["Felt by invitation"] = lambda *place: Managed(*place, options.feltd)
    if options.former:
        systems["former release"] = lambda *place: Masquerading(*place, options.former)
    if shutil.which("flanneld") and shutil.which("etcd"):
        systems["flannel"] = lambda network, folder: Flannel(network, folder, "--ip-masq")
    systems = {name: make for name, make in systems.items() if re.search(options.only, name)}
    samples = {}
    print(f"{'median of ' + str(options.rounds) + ', ms':<54}{'ready':>8}{'routes':>8}{'pods':>8}{'CPU':>8}")
    for count, at_once in [(number + 1, False) for number in options.joins] + [(number, True) for number in options.at_once]:
        turns = {name: [] for name in systems if not (at_once and "invitation" in name)}
        for name in list(turns) * options.rounds:
            with tempfile.TemporaryDirectory() as folder:
                turns[name].append(measure(systems[name], count, at_once, folder))
        for name, rounds in turns.items():
            title = f"{name}: " + (f"{count} start at once" if at_once else f"1 joins {count - 1}")
            samples[title] = rounds
            print(f"{title:<54}" + "".join(f"{median(column):>8.0f}" for column in zip(*rounds)), flush=True)
    if options.json:
        with open(options.json, "w") as file:
            json.dump(samples, file)


main()
