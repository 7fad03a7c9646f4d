"""Compares variants of one cluster of two machines, by the method of packets.py."""

import argparse
import signal
import sys
import tempfile
from collections.abc import Callable
from contextlib import ExitStack

from feltlab.felt import Felt
from feltlab.network import Network
from pair import Pair
from turns import add_options, measure, speeds

# For ping and exchange.c.
MEASURED = "icmp,tcp/5201-65535,udp/5201-65535"


def compare(description: str, variants: dict[str, Callable[[Pair, Felt], None] | None]) -> None:
    """Reads the command line, and prints each variant's figures relative to an unchanged cluster.

    A variant's function changes its cluster once that runs."""
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--feltd", default=".build/release/feltd")
    parser.add_argument("--backend", default="vxlan", choices=["vxlan", "host-gw", "wireguard"])
    add_options(parser)
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))

    def build(name: str, stack: ExitStack) -> Pair:
        pair = Pair(stack.enter_context(Network(2)), options.backend, ipv6=False)
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="feltbench"))
        felt = stack.enter_context(Felt(pair.network, folder, options.feltd))
        pair.start(felt, f"--backend {options.backend}")
        if change := variants.get(name):
            change(pair, felt)
        return pair

    costs = measure(["unchanged", *variants], build, options)
    print("Round trips, connections and throughput, relative to an open cluster without guests")
    for name in variants:
        print(f"{name:28}{speeds(costs[name], costs['unchanged'])}")
