#!/usr/bin/env python3
"""Shows what the cost of Felt's rules buys: sends forged and misdirected datagrams to the second machine of packets.py,
behind flannel's rules and behind Felt's, and lists those that a socket receives. Needs what packets.py needs."""

import argparse
import json
import select
import signal
import socket
import sys
from contextlib import ExitStack
from ipaddress import ip_address
from typing import NamedTuple

from feltlab import wire
from feltlab.namespaces import inside, ip
from feltlab.network import GATEWAY
from packets import Setup, build
from pair import NETWORK, Pair

PORT = 7000
STRANGER = GATEWAY
CONTAINER, NEIGHBOUR, TUNNEL_END = "10.244.2.2", "10.244.2.9", "10.244.2.0"
PEERS_CONTAINER, UNLEASED = "10.244.1.2", "10.244.7.2"


class Datagram(NamedTuple):
    title: str
    source: str
    destination: str = CONTAINER
    is_in_vxlan: bool = False
    is_from_member: bool = False


FROM_THE_LAN = [
    Datagram("a stranger, by its own address", STRANGER),
    Datagram("a stranger, as a container of the same machine", NEIGHBOUR),
    Datagram("a stranger, as a container of the peer", PEERS_CONTAINER),
]
DATAGRAMS = {
    "vxlan": [
        Datagram("control: the peer's container", PEERS_CONTAINER, is_in_vxlan=True, is_from_member=True),
        Datagram("a stranger's VXLAN, by its own address", STRANGER, is_in_vxlan=True),
        Datagram("a stranger's VXLAN, as a container of the same machine", NEIGHBOUR, is_in_vxlan=True),
        Datagram("a stranger's VXLAN, as a container of the peer", PEERS_CONTAINER, is_in_vxlan=True),
        Datagram("a stranger's VXLAN, for the machine itself", PEERS_CONTAINER, TUNNEL_END, is_in_vxlan=True),
        Datagram("the peer's VXLAN, from another subnet", UNLEASED, is_in_vxlan=True, is_from_member=True),
        Datagram("the peer's VXLAN, for the LAN", PEERS_CONTAINER, STRANGER, is_in_vxlan=True, is_from_member=True),
        *FROM_THE_LAN,
    ],
    "host-gw": [
        Datagram("control: the peer's container", PEERS_CONTAINER, is_from_member=True),
        *FROM_THE_LAN,
        Datagram("a stranger, from a subnet that nobody holds", UNLEASED),
        Datagram("a stranger, through this machine to the peer's container", STRANGER, PEERS_CONTAINER),
    ],
}


def packet(datagram: Datagram) -> bytes:
    """IPv4 and UDP (RFC 791, RFC 768), with the title as their data."""
    body = wire.udp((7001, PORT), datagram.title.encode())
    return wire.encode(wire.Packet(ip_address(datagram.source), ip_address(datagram.destination), wire.UDP, body))


def send(pair: Pair, datagram: Datagram) -> None:
    with inside(pair.network.space(1) if datagram.is_from_member else pair.network.switch):
        if not datagram.is_in_vxlan:
            with socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW) as raw:
                raw.sendto(packet(datagram), (datagram.destination, 0))
            return
        device = json.loads(pair.run(2, "ip -json link show flannel.1"))[0]
        header = bytes.fromhex("08000000 00000100")  # VNI 1 (RFC 7348 §5).
        frame = wire.frame(device["address"], wire.ETHERTYPES[4], packet(datagram))
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
            udp.sendto(header + frame, (pair.network.address(2), wire.VXLAN_PORT))


def received(setup: Setup) -> list[bool]:
    """For each datagram, whether it reaches a container, the second machine or the stranger."""
    with ExitStack() as stack:
        pair = build(setup, False, stack)
        ip(pair.network.switch, f"route add {NETWORK} via {pair.network.address(2)}")
        listeners = []
        for space in (pair.pod(1), pair.pod(2), pair.network.space(2), pair.network.switch):
            with inside(space):
                listeners.append(stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM)))
            listeners[-1].bind(("", PORT))
        for datagram in DATAGRAMS[setup.tunnel]:
            send(pair, datagram)
        titles = set()
        while ready := select.select(listeners, [], [], 1)[0]:
            titles.add(ready[0].recv(1500).decode())
        return [datagram.title in titles for datagram in DATAGRAMS[setup.tunnel]]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--feltd", default=".build/release/feltd")
    feltd = parser.parse_args().feltd
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    for tunnel, datagrams in DATAGRAMS.items():
        print(f"{tunnel:60}{'flannel':9}Felt")
        columns = [received(setup) for setup in (Setup(tunnel), Setup(tunnel, feltd, f"--backend {tunnel}"))]
        for datagram, *outcomes in zip(datagrams, *columns, strict=True):
            print(f"  {datagram.title:58}" + "".join("passes   " if passes else "dropped  " for passes in outcomes))


if __name__ == "__main__":
    main()
