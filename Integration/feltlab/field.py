"""The machines' network: one pod on each machine, links that can be disturbed, packet sockets for relays."""

import ctypes
import fcntl
import socket
import struct

from feltlab.commands import run, try_run
from feltlab.namespaces import ip
from feltlab.network import Network

SIOCETHTOOL = 0x8946
ETHTOOL_STXCSUM = 0x17


class Field(Network):
    """Adds to each machine a namespace for its pod. Addresses: see `moved`."""

    def __init__(self, count):
        super().__init__(count)
        self.moved = {node: False for node in self.nodes}

    def pod_space(self, node):
        return f"{self.space(node)}p"

    def present_address(self, node):
        return self.second_address(node) if self.moved[node] else self.address(node)

    def make(self):
        super().make()
        for node in self.nodes:
            # A machine has one address at a time here, so the old address is removed.
            run("ip", "-n", self.space(node), "addr", "del", f"{self.second_address(node)}/16", "dev", "eth0")
            self.add(self.pod_space(node))
            ip(self.space(node),
               "link add cni0 type bridge", "link set cni0 up",
               f"link add v1 mtu 1450 type veth peer name eth0 mtu 1450 netns {self.pod_space(node)}",
               "link set v1 master cni0 up")
            ip(self.pod_space(node), "link set lo up", "link set eth0 up")
            # A relay in user space sees the packets as sent, so their checksums must be complete.
            self.inside(self.space(node), lambda: without_checksum_offload("eth0"))

    def change_address(self, node):
        old = self.present_address(node)
        self.moved[node] = not self.moved[node]
        # When an interface loses its last address, the kernel removes its neighbours, even permanent ones.
        ip(self.space(node),
           f"addr del {old}/16 dev eth0", f"addr add {self.present_address(node)}/16 dev eth0",
           *self.known_neighbours(node))
        # Without a carrier there is no route yet.
        try_run("ip", "-n", self.space(node), "route", "replace", "default", "via", "172.30.255.254")

    def restore_routes(self, node):
        """Restores the routes and neighbours that a link loses when it goes down."""
        ip(self.space(node), "route replace default via 172.30.255.254", *self.known_neighbours(node))

    def wire(self, node, subnet):
        """Gives the node's bridge and pod addresses of a subnet, as a container runtime would. None removes them."""
        try_run("ip", "-n", self.space(node), "addr", "flush", "dev", "cni0")
        try_run("ip", "-n", self.pod_space(node), "addr", "flush", "dev", "eth0")
        if subnet is None:
            return
        run("ip", "-n", self.space(node), "addr", "add", f"{gateway_address(subnet)}/{subnet.split('/')[1]}", "dev", "cni0")
        ip(self.pod_space(node),
           f"addr add {pod_address(subnet)}/{subnet.split('/')[1]} dev eth0",
           f"route replace default via {gateway_address(subnet)}")


def gateway_address(subnet):
    return subnet.split("/")[0].rsplit(".", 1)[0] + ".1"


def pod_address(subnet):
    return subnet.split("/")[0].rsplit(".", 1)[0] + ".2"


def without_checksum_offload(device):
    """What `ethtool -K DEVICE tx off` does (linux/ethtool.h)."""
    value = ctypes.create_string_buffer(struct.pack("II", ETHTOOL_STXCSUM, 0), 8)
    request = struct.pack("16sP16x", device.encode(), ctypes.addressof(value))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as control:
        fcntl.ioctl(control, SIOCETHTOOL, request)
