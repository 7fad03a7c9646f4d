"""Compares variants of one cluster of two machines, by the method of packets.py."""

import argparse
import os
import random
import signal
import sys
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from feltlab.commands import run
from feltlab.felt import Felt
from feltlab.network import Network
from packets import Pair

# For ping, iperf3 and exchange.c.
MEASURED = "icmp,tcp/5201-65535,udp/5201-65535"


def compare(description: str, variants: dict[str, Callable[[Pair, Felt], None] | None]) -> None:
    """Reads the command line, and prints each variant's figures relative to an unchanged cluster.

    A variant's function changes its cluster once that runs."""
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--feltd", default=".build/release/feltd")
    parser.add_argument("--backend", default="vxlan", choices=["vxlan", "host-gw", "wireguard"])
    parser.add_argument("--rounds", type=int, default=31)
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    pairs: list[Pair] = []
    with tempfile.TemporaryDirectory(prefix="feltbench") as folder, ExitStack() as stack:
        run("gcc", "-O2", "-o", f"{folder}/exchange", str(Path(__file__).with_name("exchange.c")))
        for number, change in enumerate([None, *variants.values()]):
            network = stack.enter_context(Network(2))
            pair = Pair(network, options.backend, ipv6=False)
            felt = stack.enter_context(Felt(network, f"{folder}/{number}", options.feltd))
            pair.start(felt, f"--backend {options.backend}")
            if change:
                change(pair, felt)
            pairs.append(pair)
        os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})
        os.nice(-20)
        for seed in range(options.rounds):
            for pair in random.Random(seed).sample(pairs, len(pairs)):
                pair.measure(f"{folder}/exchange")
    print("Round trips, connections and throughput, relative to an open cluster without guests")
    for name, pair in zip(variants, pairs[1:], strict=True):
        print(f"{name:28}{pair.ratios(pairs[0])}")
