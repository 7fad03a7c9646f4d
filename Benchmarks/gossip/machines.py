"""Boots single machines on a running network, and watches the routes in their kernels."""

import socket
import struct
from collections.abc import Iterator, Sequence

from feltlab.commands import run
from feltlab.namespaces import inside, ip
from feltlab.network import Network

# From linux/netlink.h, linux/rtnetlink.h and asm-generic/socket.h.
MESSAGE_HEADER = struct.Struct("=IHHII")
ROUTE_HEADER = struct.Struct("=BBBBBBBBI")
ATTRIBUTE_HEADER = struct.Struct("=HH")
RTMGRP_IPV4_ROUTE = 0x40
RTM_NEWROUTE = 24
RTN_UNICAST = 1
RTA_DST = 1
SO_RCVBUFFORCE = 33


def reboot(network: Network, node: int) -> None:
    """Gives a node an empty kernel, without Felt's devices, routes, nft tables or tracked connections. The node keeps
    its address, and must run no agent."""
    power_off(network, node)
    network.boot(node)
    if node in network.moved:
        first = network.address(node)
        ip(network.space(node), f"route add local {first} dev lo metric 1", f"addr del {first}/16 dev eth0")


def power_off(network: Network, node: int) -> None:
    # The process that changes the node's address would stay in the old namespace.
    if console := network.consoles.pop(node, None):
        console.communicate()
    ip(network.switch, f"link delete p{node}")
    run("ip", "netns", "delete", network.space(node))
    network.made.remove(network.space(node))


def boot_spares(network: Network, count: int) -> Sequence[int]:
    """Boots machines beyond `network.nodes`, and returns their numbers. Every machine gets permanent neighbour entries
    for them, for the reason that `Network.known_neighbours` gives."""
    spares = range(network.count + 1, network.count + 1 + count)
    for spare in spares:
        if network.space(spare) in network.made:
            power_off(network, spare)
    network.boot(*spares)
    for node in [*network.nodes, *spares]:
        entries = [
            f"neigh replace {network.address(spare)} lladdr {network.hardware_address(spare)} dev eth0 nud permanent"
            for spare in spares
            if spare != node
        ]
        ip(network.space(node), *entries)
    return spares


class Routes:
    """A stream for the observer: the IPv4 unicast routes that a node's kernel adds and deletes (rtnetlink(7)). An
    event's subject is the route's destination, such as 10.244.7.0/24."""

    def __init__(self, network: Network, node: int) -> None:
        self.node = node
        with inside(network.space(node)):
            self.socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE)
        # The routes to all peers arrive in one burst, and the kernel drops what does not fit.
        self.socket.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 1 << 22)
        self.socket.bind((0, RTMGRP_IPV4_ROUTE))

    def feed(self, message: bytes) -> Iterator[tuple[str, str]]:
        """Takes one datagram, which holds one notification."""
        _, message_type, *_ = MESSAGE_HEADER.unpack_from(message)
        _, prefix_length, *_, route_type, _ = ROUTE_HEADER.unpack_from(message, MESSAGE_HEADER.size)
        destination = attributes(message[MESSAGE_HEADER.size + ROUTE_HEADER.size :]).get(RTA_DST)
        if destination and route_type == RTN_UNICAST:
            kind = "route" if message_type == RTM_NEWROUTE else "unroute"
            yield kind, f"{socket.inet_ntoa(destination)}/{prefix_length}"


def attributes(data: bytes) -> dict[int, bytes]:
    """Netlink attributes by type. Each is padded to a multiple of four bytes."""
    values = {}
    while data:
        length, attribute_type = ATTRIBUTE_HEADER.unpack_from(data)
        values[attribute_type] = data[ATTRIBUTE_HEADER.size : length]
        data = data[(length + 3) // 4 * 4 :]
    return values
