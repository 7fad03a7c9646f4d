#!/usr/bin/env python3
"""Runs feltd on two machines, whose containers must reach each other by TCP. A third machine without the key must not
reach them, until the filter is turned off.

two-daemons.py FELTD"""

import os
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

from feltlab.commands import run
from feltlab.felt import VXLAN, Felt, ask
from feltlab.field import Field, pod_address
from feltlab.namespaces import ip

MEMBERS = (1, 2)
STRANGER = 3
# In seconds. An emulated machine is slow.
PATIENCE = 300


def await_subnet(felt: Felt, node: int) -> str:
    """Waits until the daemon is ready and knows the other's lease. Gives it more time to answer than `Felt.settle`."""
    path = felt.socket_path(node)
    deadline = time.monotonic() + PATIENCE
    while felt.running[node].poll() is None and time.monotonic() < deadline:
        # The daemon may not listen yet, or refuse while it starts.
        with suppress(OSError, RuntimeError):
            status = ask(path, "status", timeout=PATIENCE)
            if status["ready"] and len(ask(path, "list", timeout=PATIENCE)) == len(MEMBERS):
                return str(status["lease"])
        time.sleep(1)
    sys.exit(f"feltd on n{node} did not become ready")


@contextmanager
def cluster(field: Field, feltd: str, *options: str) -> Iterator[dict[int, str]]:
    """Starts the members' daemons, and gives the address of each member's container."""
    with tempfile.TemporaryDirectory() as folder, Felt(field, folder, feltd, seeds=len(MEMBERS)) as felt:
        try:
            felt.start(MEMBERS, *options)
            subnets = {node: await_subnet(felt, node) for node in MEMBERS}
            for node, subnet in subnets.items():
                field.wire(node, subnet)
            yield {node: pod_address(subnet) for node, subnet in subnets.items()}
        except BaseException:
            subprocess.run(["tail", "-n", "30", *Path(folder).glob("*.log")], check=False)
            raise


def open_socket(field: Field, space: str, kind: socket.SocketKind) -> socket.socket:
    opened: socket.socket = field.inside(space, lambda: socket.socket(type=kind))
    opened.settimeout(PATIENCE)
    return opened


def transfer(field: Field, pods: dict[int, str], source: int, target: int) -> None:
    """Sends 1 MiB by TCP from one container to another. It must arrive unchanged, and from the container's address."""
    sent = os.urandom(1 << 20)
    with (open_socket(field, field.pod_space(target), socket.SOCK_STREAM) as listener,
          open_socket(field, field.pod_space(source), socket.SOCK_STREAM) as client):
        listener.bind((pods[target], 0))
        listener.listen()
        deadline = time.monotonic() + PATIENCE
        while error := client.connect_ex(listener.getsockname()):
            if time.monotonic() > deadline:
                sys.exit(f"{pods[source]} cannot connect to {pods[target]}: {os.strerror(error)}")
            time.sleep(1)
        server, (sender, _) = listener.accept()
        server.settimeout(PATIENCE)
        with server, server.makefile("rb") as stream, ThreadPoolExecutor() as pool:
            pool.submit(client.sendall, sent)
            received = stream.read(len(sent))
    if sender != pods[source]:
        sys.exit(f"the connection of {pods[source]} came from {sender}")
    if received != sent:
        sys.exit(f"{pods[target]} received other bytes than {pods[source]} sent")


def check_members(field: Field, pods: dict[int, str], title: str) -> None:
    transfer(field, pods, 1, 2)
    transfer(field, pods, 2, 1)
    print(f"{title}: 1 MiB of TCP passed between {pods[1]} and {pods[2]} in each direction", flush=True)


def stranger_gets_in(field: Field, pods: dict[int, str]) -> bool:
    """Sends datagrams into the first member's tunnel for ten seconds, in the name of the second member's container."""
    space = field.space(STRANGER)
    hardware_address = run("ip", "-n", field.space(1), "-brief", "link", "show", "flannel.1").split()[2]
    ip(space,
       f"link add vx type vxlan id 1 dstport 8472 remote {field.address(1)}", "link set vx up",
       f"addr add {pods[2]}/32 dev vx", f"neigh add {pods[1]} lladdr {hardware_address} dev vx",
       f"route add {pods[1]} dev vx")
    with (open_socket(field, field.pod_space(1), socket.SOCK_DGRAM) as mailbox,
          open_socket(field, space, socket.SOCK_DGRAM) as sender):
        mailbox.bind((pods[1], 0))
        mailbox.settimeout(1)
        for _ in range(10):
            sender.sendto(b"stranger", mailbox.getsockname())
            try:
                mailbox.recv(100)
                return True
            except TimeoutError:
                continue
    return False


def main(feltd: str) -> None:
    with Field(3) as field, cluster(field, feltd, *VXLAN) as pods:
        check_members(field, pods, "VXLAN")
        if stranger_gets_in(field, pods):
            sys.exit("a stranger reached a container")
        print("VXLAN: a stranger stays out", flush=True)
    with Field(3) as field, cluster(field, feltd, *VXLAN, "--no-tunnel-filter") as pods:
        if not stranger_gets_in(field, pods):
            sys.exit("the stranger does not get in even with --no-tunnel-filter, so the test proves nothing")
        print("VXLAN: the same stranger gets in with --no-tunnel-filter", flush=True)
    with Field(3) as field, cluster(field, feltd, "--backend", "wireguard", "--require-encryption") as pods:
        check_members(field, pods, "WireGuard")


if len(sys.argv) != 2:
    sys.exit(__doc__)
main(sys.argv[1])
