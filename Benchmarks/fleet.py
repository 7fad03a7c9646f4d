#!/usr/bin/env python3
"""Measures how long `leasectl status --all` takes on one LAN, from the start of the command to its end. With --idle, it
first counts the bytes that an idle machine sends. Needs root and iproute2, and WireGuard for the default backend."""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

from feltlab.commands import run
from feltlab.daemon import backend_flags
from feltlab.felt import Felt
from feltlab.namespaces import has_wireguard
from feltlab.network import Network

# An answer of a machine serves all clients for a second.
PAUSE = 2
# WireGuard's sessions last so many seconds.
PERIOD = 120
# The device of the routes between neighbours, by the backend.
DEVICES = {"vxlan": "flannel.1", "auto": "eth0", "default": "flannel-wg"}


def ask_all(leasectl: str, socket_path: str) -> tuple[float, int]:
    """Returns milliseconds, and how many machines have answered."""
    began = time.monotonic()
    command = [leasectl, "--socket", socket_path, "status", "--all", "-o", "json"]
    output = subprocess.run(command, check=False, stdout=subprocess.PIPE).stdout
    return (time.monotonic() - began) * 1000, sum(report["answered"] for report in json.loads(output))


def count_idle_bytes(network: Network, periods: int, title: str) -> None:
    """Counts at the switch, with Ethernet headers. The figure of each period shows whether the cluster has settled."""
    counts = [(time.monotonic(), network.sent()[0])]

    def rate(since: int) -> float:
        (start, before), (end, after) = counts[since], counts[-1]
        return float((after - before) / (end - start) / network.count)

    print(f"{title}, bytes a second in each {PERIOD} s:", end="", flush=True)
    for _ in range(periods):
        time.sleep(PERIOD)
        counts.append((time.monotonic(), network.sent()[0]))
        print(f" {rate(-2):.0f}", end="", flush=True)
    print(f"; mean {rate(0):.0f}", flush=True)


def log_lines(felt: Felt) -> list[str]:
    return [line for log in Path(felt.folder).glob("*.log") for line in log.read_text().splitlines()]


def expect_routes(network: Network, device: str) -> None:
    for node in network.nodes:
        routes = run("ip", "-n", network.space(node), "route", "show", "proto", "70", "dev", device).splitlines()
        if len(routes) != network.count - 1:
            sys.exit(f"fleet.py: n{node} reaches {len(routes)} peers over {device}, not {network.count - 1}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--programs", default=".build/release", help="the folder with feltd and leasectl")
    parser.add_argument("--nodes", type=int, default=64)
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--backend", default="vxlan", choices=DEVICES, help="default: no machine names one")
    parser.add_argument("--idle", type=int, default=0, help=f"how many periods of {PERIOD} s to count")
    parser.add_argument("--settle", type=int, default=5, help="how many periods to leave out before those")
    parser.add_argument("--at-once", type=int, default=32, help="how many machines start together")
    options = parser.parse_args()
    if options.backend == "default" and not has_wireguard():
        parser.error("this kernel lacks WireGuard: use Integration/with-wireguard")
    programs = os.path.abspath(options.programs)
    with (tempfile.TemporaryDirectory() as folder, Network(options.nodes) as network,
          Felt(network, folder, f"{programs}/feltd") as felt):
        nodes = list(network.nodes)
        for first in range(0, len(nodes), options.at_once):
            felt.start(nodes[first:first + options.at_once], *backend_flags(options.backend))
            felt.settle()
        # The first tests of all paths keep the processors busy.
        time.sleep(options.nodes / 4)
        if options.idle:
            count_idle_bytes(network, max(options.settle, 1), "settling")
            earlier = set(log_lines(felt))
            count_idle_bytes(network, options.idle, f"an idle machine among {options.nodes} with {options.backend}")
            # Daemons that lack processor time suspect each other, which costs bytes.
            logged = [line for line in log_lines(felt) if line not in earlier]
            print(f"The daemons have logged {len(logged)} lines meanwhile.", *logged[:5], sep="\n")
            expect_routes(network, DEVICES[options.backend])
        results = []
        for _ in range(options.rounds):
            time.sleep(PAUSE)
            results.append(ask_all(f"{programs}/leasectl", felt.socket_path(nodes[0])))
        times = [milliseconds for milliseconds, _ in results]
        print(f"status --all among {options.nodes} machines, ms: median {median(times):.0f}, worst {max(times):.0f}; "
              f"fewest answers: {min(answers for _, answers in results)}")


main()
