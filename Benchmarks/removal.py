#!/usr/bin/env python3
"""Measures how soon `node remove` is in force: from the request until no other machine's kernel has a route to the removed
one. Needs root and iproute2."""

import argparse
import contextlib
import os
import selectors
import socket
import struct
import tempfile
import time
from statistics import median

from feltlab import processes
from feltlab.felt import VXLAN, Felt, ask, open_request
from feltlab.network import Network

LIMIT = 120
RTMGRP_IPV4_ROUTE = 0x40
RTM_DELROUTE = 25


def open_monitor() -> socket.socket:
    monitor = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 0)
    monitor.bind((0, RTMGRP_IPV4_ROUTE))
    return monitor


def await_roster(felt: Felt, admin: int) -> None:
    """Waits until all members have stored the admin's roster, and their records have spread."""
    deadline = time.monotonic() + LIMIT
    while time.monotonic() < deadline:
        roster = ask(felt.socket_path(admin), "access", timeout=LIMIT)
        time.sleep(3)
        members = [machine for machine in roster["machines"] if machine["state"] != "removed"]
        if all(machine.get("version") == roster["version"] and machine["liveness"] == "alive" for machine in members):
            return
    raise TimeoutError("the roster does not reach all members")


def remove(network: Network, felt: Felt, admin: int, node: int) -> float:
    """Returns milliseconds."""
    subnet = socket.inet_aton(ask(felt.socket_path(node), "status", timeout=LIMIT)["lease"].split("/")[0])
    with selectors.DefaultSelector() as waiting, contextlib.ExitStack() as sockets:
        for other in set(felt.running) - {node}:
            monitor = sockets.enter_context(network.inside(network.space(other), open_monitor))
            waiting.register(monitor, selectors.EVENT_READ, monitor)
        began = time.monotonic()
        sockets.enter_context(open_request(felt.socket_path(admin), "nodeRemove", {"node": f"n{node}", "force": True}))
        while waiting.get_map():
            if time.monotonic() - began > LIMIT:
                raise TimeoutError(f"{len(waiting.get_map())} machines keep their route")
            for key, _ in waiting.select(1):
                message = key.data.recv(1 << 16)
                if struct.unpack_from("=H", message, 4)[0] == RTM_DELROUTE and subnet in message:
                    waiting.unregister(key.fileobj)
        return (time.monotonic() - began) * 1000


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--feltd", required=True, help="the program to measure")
    parser.add_argument("--nodes", type=int, default=64)
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    with (tempfile.TemporaryDirectory() as folder, Network(options.nodes) as network,
          Felt(network, folder, os.path.abspath(options.feltd)) as felt):
        nodes = list(network.nodes)
        for first in range(0, len(nodes), 32):
            felt.start(nodes[first:first + 32], *VXLAN)
            felt.settle()
        ask(felt.socket_path(nodes[0]), "accessEnable", timeout=LIMIT)
        times = []
        for node in nodes[-options.rounds:]:
            await_roster(felt, nodes[0])
            times.append(remove(network, felt, nodes[0], node))
            processes.stop([felt.running.pop(node)])
        print(f"a removal among {options.nodes} machines, ms: median {median(times):.0f}, worst {max(times):.0f}")


main()
