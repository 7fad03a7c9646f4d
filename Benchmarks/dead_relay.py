"""Measures how long containers are cut off when the relay in use loses power, and another one is available."""

import itertools
import random
import select
import socket
import time
from collections.abc import Generator
from contextlib import closing

from feltlab.namespaces import inside, ip
from overlay import RECEIVER, SENDER, Overlay

# Seconds between two datagrams, and seconds after which the containers count as cut off for good.
INTERVAL = 0.02
TIMEOUT = 60
# The range of seconds with traffic before the fault. It varies, so that the daemons' timers are met in any phase.
LEAD = (5, 10)


def echoes(overlay: Overlay) -> Generator[float, None, None]:
    """Sends UDP between the containers. Yields after each interval when the last echoed datagram was sent, or 0."""
    with inside(overlay.pair.pod(RECEIVER)):
        server = socket.socket(type=socket.SOCK_DGRAM)
    with inside(overlay.pair.pod(SENDER)):
        client = socket.socket(type=socket.SOCK_DGRAM)
    with server, client:
        server.bind((overlay.pair.server[1], 0))
        echoed = 0.0
        while True:
            sent = time.monotonic()
            client.sendto(str(sent).encode(), server.getsockname())
            while (left := sent + INTERVAL - time.monotonic()) > 0:
                ready = select.select([server, client], [], [], left)[0]
                if server in ready:
                    server.sendto(*server.recvfrom(100))
                if client in ready:
                    echoed = max(echoed, float(client.recv(100)))
            yield echoed


def outage(overlay: Overlay) -> float:
    """Returns the seconds until a datagram sent after the fault is echoed, or infinity. The relay stays off."""
    traffic = echoes(overlay)
    before = overlay.sent_packets()
    count = int(random.uniform(*LEAD) / INTERVAL)
    with closing(traffic):
        echoed = max(itertools.islice(traffic, count))
        sent = {node: packets - before[node] for node, packets in overlay.sent_packets().items()}
        relay = max(overlay.relays, key=sent.__getitem__)
        if time.monotonic() - echoed > 1 or sent[relay] < count / 2:
            raise RuntimeError(f"no relay carries the containers' packets; the machines have sent {sent}")
        # The other machines keep their carriers and their neighbour entries, so they get no error.
        ip(overlay.network.switch, f"link set p{relay} down")
        fault = time.monotonic()
        while time.monotonic() < fault + TIMEOUT:
            if next(traffic) > fault:
                return time.monotonic() - fault
    return float("inf")
