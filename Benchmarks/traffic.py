"""Runs TCP between an overlay's containers, and measures what it costs."""

import os
import random
import socket
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from feltlab.commands import run, try_run
from feltlab.namespaces import inside
from feltlab.processes import cpu_seconds
from overlay import SENDER, Overlay

# Seconds after which a stalled stream fails.
TIMEOUT = 30
CHUNK = os.urandom(1 << 18)


@dataclass(frozen=True)
class Transfer:
    # Round trips or gigabytes.
    amount: float
    # Seconds for one of them: on the clock, and in processor time of the client and the server.
    elapsed: float
    programs: float


@dataclass(frozen=True)
class Turn(Transfer):
    # Processor seconds for one round trip or gigabyte: of each machine's daemon, and of ksoftirqd.
    daemons: dict[int, float]
    deferred: float
    # The packets that each machine has sent in the whole turn.
    packets: dict[int, int]


Load = Callable[[Overlay, float], Transfer]


def stream(overlay: Overlay, seconds: float) -> Transfer:
    """Sends on one connection for that long, and waits until everything has arrived."""
    space, address = overlay.pair.server
    with inside(space):
        listener = socket.create_server((address, 0))
    with listener, inside(overlay.pair.pod(SENDER)):
        sender = socket.create_connection(listener.getsockname(), TIMEOUT)
        receiver = listener.accept()[0]
    receiver.settimeout(TIMEOUT)
    with receiver, ThreadPoolExecutor() as pool, sender:
        start, used = time.monotonic(), time.process_time()
        received = pool.submit(drain, receiver)
        while time.monotonic() < start + seconds:
            sender.sendall(CHUNK)
        sender.shutdown(socket.SHUT_WR)
        gigabytes = received.result() / 1e9
        return Transfer(gigabytes, (time.monotonic() - start) / gigabytes, (time.process_time() - used) / gigabytes)


def drain(connection: socket.socket) -> int:
    buffer, total = bytearray(len(CHUNK)), 0
    while count := connection.recv_into(buffer):
        total += count
    return total


def round_trips(overlay: Overlay, seconds: float) -> Transfer:
    """Sends one byte back and forth, with exchange.c."""
    exchange = overlay.folder / "exchange"
    if not exchange.exists():
        run("gcc", "-O2", "-o", str(exchange), str(Path(__file__).with_name("exchange.c")))
    space, address = overlay.pair.server
    ends = [f"/run/netns/{overlay.pair.pod(SENDER)}", f"/run/netns/{space}", address]
    _, used, elapsed, count = run(str(exchange), "trips", "1", str(seconds), *ends).split()
    return Transfer(int(count), float(elapsed) / 1e6, float(used) / 1e6)


def softirq_threads() -> list[int]:
    """The kernel's threads that take over packets under load. Otherwise a packet's work is charged to its sender."""
    return [int(pid) for pid in try_run("pgrep", "^ksoftirqd/").split()]


def take_turn(overlay: Overlay, load: Load, seconds: float) -> Turn:
    threads = softirq_threads()
    packets = overlay.sent_packets()
    before = {pid: cpu_seconds(pid) for pid in [*overlay.daemons.values(), *threads]}
    transfer = load(overlay, seconds)
    used = {pid: (cpu_seconds(pid) - start) / transfer.amount for pid, start in before.items()}
    return Turn(
        **vars(transfer),
        daemons={node: used[pid] for node, pid in overlay.daemons.items()},
        deferred=sum(used[pid] for pid in threads),
        packets={node: count - packets[node] for node, count in overlay.sent_packets().items()},
    )


def take_turns(overlays: dict[str, Overlay], load: Load, rounds: int, seconds: float) -> dict[str, list[Turn]]:
    """Each round gives all overlays one turn, in a new order. A first round warms them up, and does not count."""
    turns: dict[str, list[Turn]] = {name: [] for name in overlays}
    for _ in range(1 + rounds):
        for name in random.sample(list(overlays), len(overlays)):
            turns[name].append(take_turn(overlays[name], load, seconds))
    return {name: taken[1:] for name, taken in turns.items()}
