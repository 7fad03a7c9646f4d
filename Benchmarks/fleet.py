#!/usr/bin/env python3
"""Measures how long `leasectl status --all` takes, from the start of the command to its end. Needs root and iproute2."""

import argparse
import json
import os
import subprocess
import tempfile
import time
from statistics import median

from feltlab.felt import Felt
from feltlab.network import Network

# An answer of a machine serves all clients for a second.
PAUSE = 2


def ask_all(leasectl: str, socket_path: str) -> tuple[float, int]:
    """Returns milliseconds, and how many machines have answered."""
    began = time.monotonic()
    command = [leasectl, "--socket", socket_path, "status", "--all", "-o", "json"]
    output = subprocess.run(command, check=False, stdout=subprocess.PIPE).stdout
    return (time.monotonic() - began) * 1000, sum(report["answered"] for report in json.loads(output))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--programs", default=".build/release", help="the folder with feltd and leasectl")
    parser.add_argument("--nodes", type=int, default=64)
    parser.add_argument("--rounds", type=int, default=10)
    options = parser.parse_args()
    programs = os.path.abspath(options.programs)
    with (tempfile.TemporaryDirectory() as folder, Network(options.nodes) as network,
          Felt(network, folder, f"{programs}/feltd") as felt):
        nodes = list(network.nodes)
        for first in range(0, len(nodes), 32):
            felt.start(nodes[first:first + 32])
            felt.settle()
        # The first tests of all paths keep the processors busy.
        time.sleep(options.nodes / 4)
        results = []
        for _ in range(options.rounds):
            time.sleep(PAUSE)
            results.append(ask_all(f"{programs}/leasectl", felt.socket_path(nodes[0])))
        times = [milliseconds for milliseconds, _ in results]
        print(f"status --all among {options.nodes} machines, ms: median {median(times):.0f}, worst {max(times):.0f}; "
              f"fewest answers: {min(answers for _, answers in results)}")


main()
