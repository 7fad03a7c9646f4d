"""N machines on one switch: network namespaces that are always removed at the end."""

import json
import socket
import subprocess

from feltlab.commands import run
from feltlab.namespaces import Namespaces, enter, inside, ip

GATEWAY = "172.30.255.254"


class Network(Namespaces):
    """Nodes are numbered from 1. Each has `address(i)`, and `second_address(i)` for a change of address."""

    def __init__(self, count):
        super().__init__()
        self.count = count
        self.nodes = range(1, count + 1)
        self.switch = self.space("sw")
        self.consoles = {}
        # The nodes whose preferred address is the second one.
        self.moved = set()

    def __enter__(self):
        try:
            self.make()
        except BaseException:
            self.remove()
            raise
        return self

    def enable_ipv6(self) -> None:
        for node in self.nodes:
            run(*enter(self.space(node)), "sysctl", "-w", "net.ipv6.conf.all.disable_ipv6=0")

    def address(self, node):
        return f"172.30.0.{node}"

    def second_address(self, node):
        return f"172.30.1.{node}"

    def hardware_address(self, node):
        return f"02:fe:17:00:00:{node:02x}"

    def known_neighbours(self, node):
        """Permanent neighbour entries for all nodes. All namespaces share the kernel's limit of learned ARP entries
        (1,024 by default, arp(7)). So many machines would exceed it, and sending would fail. Permanent entries do not
        count. A node that boots under traffic may have learned an entry already."""
        return [f"neigh replace {address} lladdr {self.hardware_address(other)} dev eth0 nud permanent"
                for other in self.nodes if other != node
                for address in (self.address(other), self.second_address(other))]

    def make(self):
        self.add_ipv4_spaces(self.switch)
        ip(self.switch, "link add br0 type bridge", f"addr add {GATEWAY}/16 dev br0", "link set br0 up")
        self.boot(*self.nodes)

    def add_ipv4_spaces(self, *spaces: str) -> None:
        self.add(*spaces)
        # IPv6 would add traffic to the measurement.
        for space in spaces:
            run(*enter(space), "sysctl", "-qw", "net.ipv6.conf.all.disable_ipv6=1",
                "net.ipv6.conf.default.disable_ipv6=1", "net.ipv4.ip_forward=1",
                "net.ipv4.conf.all.promote_secondaries=1")

    def boot(self, *nodes: int) -> None:
        """Gives each node a new namespace with an uplink."""
        self.add_ipv4_spaces(*map(self.space, nodes))
        switch = []
        for node in nodes:
            switch.append(f"link add p{node} type veth peer name eth0 "
                          f"address {self.hardware_address(node)} netns {self.space(node)}")
            switch.append(f"link set p{node} master br0 up")
        ip(self.switch, *switch)
        for node in nodes:
            ip(self.space(node), "link set lo up", "link set eth0 up",
               f"addr add {self.address(node)}/16 dev eth0", f"addr add {self.second_address(node)}/16 dev eth0",
               f"route add default via {GATEWAY}", *self.known_neighbours(node))

    def remove(self):
        for console in self.consoles.values():
            console.stdin.close()
            console.wait()
        super().remove()

    def connect(self, node, port):
        """A TCP connection to a port on the node's loopback interface."""
        return self.inside(self.space(node), lambda: socket.create_connection(("127.0.0.1", port), timeout=5))

    def inside(self, space, make):
        """Calls `make` in a namespace on this thread. A socket stays in the namespace where it was created."""
        with inside(space):
            return make()

    def move(self, node, to_second):
        """Replaces the node's first address by the second, or the other way round. A local route keeps the former
        address working, so that no packet is lost."""
        if node not in self.consoles:
            # This process already runs, so that its start is not measured.
            self.consoles[node] = subprocess.Popen(
                ["ip", "-n", self.space(node), "-batch", "-"], stdin=subprocess.PIPE, text=True, bufsize=1)
        (self.moved.add if to_second else self.moved.discard)(node)
        first, second = self.address(node), self.second_address(node)
        old, new = (first, second) if to_second else (second, first)
        self.consoles[node].stdin.write(
            f"route replace local {old} dev lo metric 1\naddr replace {new}/16 dev eth0\naddr del {old}/16 dev eth0\n")

    def cut(self):
        """Cuts the network in half. Carriers stay up, and packets between the halves are dropped silently."""
        half = self.count // 2
        sides = [", ".join(f'"p{node}"' for node in part) for part in (self.nodes[:half], self.nodes[half:])]
        run(*enter(self.switch), "nft", "-f", "-", text=f"""
            table bridge cut {{
                chain forward {{
                    type filter hook forward priority 0
                    iifname {{ {sides[0]} }} oifname {{ {sides[1]} }} drop
                    iifname {{ {sides[1]} }} oifname {{ {sides[0]} }} drop
                }}
            }}
            """)

    def heal(self):
        run(*enter(self.switch), "nft", "delete", "table", "bridge", "cut")

    def sent(self):
        """Bytes with Ethernet headers, and packets, that all nodes have sent with any protocol."""
        ports = json.loads(run("ip", "-n", self.switch, "-s", "-j", "link", "show", "type", "veth"))
        return tuple(sum(port["stats64"]["rx"][key] for port in ports) for key in ("bytes", "packets"))
