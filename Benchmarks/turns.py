"""Measures pairs of machines in turns of a few milliseconds, because a shared machine's speed changes within seconds.

Both ends share one core, so the figures show what a packet costs and not how fast a core wakes up. Two equal pairs
differ by about a percent for as long as they exist, so all pairs are built anew several times."""

import argparse
import os
import random
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from operator import sub, truediv
from pathlib import Path
from statistics import median

from feltlab.commands import run
from feltlab.namespaces import enter
from pair import Pair

KINDS = ("trips", "connections", "bytes")
# Microseconds for a round trip, a connection or a megabyte: for each kind, one figure for each round.
Costs = dict[str, list[float]]


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--labs", type=int, default=12, help="how often all pairs are built")
    parser.add_argument("--rounds", type=int, default=50, help="turns of each pair and kind, in one lab")
    parser.add_argument("--turn", type=float, default=0.002, metavar="SECONDS")


def measure(names: list[str], build: Callable[[str, ExitStack], Pair], options: argparse.Namespace) -> dict[str, Costs]:
    """`build` makes the pair of a name, and leaves its removal to the stack."""
    costs: dict[str, Costs] = {name: {kind: [] for kind in KINDS} for name in names}
    with tempfile.TemporaryDirectory(prefix="feltbench") as folder:
        run("gcc", "-O2", "-o", f"{folder}/exchange", str(Path(__file__).with_name("exchange.c")))
        core = max(os.sched_getaffinity(0))
        exchange = ["taskset", "--cpu-list", str(core), f"{folder}/exchange"]
        for _ in range(options.labs):
            with ExitStack() as stack:
                pairs = {name: build(name, stack) for name in random.sample(names, len(names))}
                for kind in KINDS:
                    for name, cost in take_turns([*exchange, kind, str(options.rounds), str(options.turn)], pairs):
                        costs[name][kind].append(cost)
    return costs


def take_turns(exchange: list[str], pairs: dict[str, Pair]) -> list[tuple[str, float]]:
    """Runs exchange.c, and returns the name and the cost for each turn."""
    ends = []
    for pair in pairs.values():
        space, address = pair.server
        run(*enter(pair.pod(1)), "ping", "-c", "1", "-w", "10", address)
        ends += [f"/run/netns/{pair.pod(1)}", f"/run/netns/{space}", address]
    turns = []
    for line in run(*exchange, *ends).splitlines():
        number, used, elapsed, _ = line.split()
        name = list(pairs)[int(number)]
        turns.append((name, float(used if is_charged(pairs[name]) else elapsed)))
    return turns


def is_charged(pair: Pair) -> bool:
    """Whether the processes' time includes all work on their packets. Otherwise the clock has to do.

    WireGuard encrypts in kernel threads, and some kernels account for interrupts apart."""
    return pair.tunnel != "wireguard" and not Path("/proc/pressure/irq").exists()


def paired(operation: Callable[[float, float], float], left: Costs, right: Costs) -> list[float]:
    """Compares the turns of one round with each other. Returns the median for each kind."""
    return [median(map(operation, left[kind], right[kind])) for kind in KINDS]


def speeds(costs: Costs, reference: Costs) -> str:
    """Relative to the reference. More is better."""
    return " ".join(f"{ratio:.3f}" for ratio in paired(truediv, reference, costs))


def surcharges(costs: Costs, reference: Costs) -> str:
    """Microseconds more than the reference."""
    return "".join(f"{difference:+8.1f}" for difference in paired(sub, costs, reference))
