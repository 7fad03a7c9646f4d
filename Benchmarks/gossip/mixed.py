#!/usr/bin/env python3
"""Compares two builds in one cluster of 64: the processor time of idle daemons and of changes, and reboots in turns.

A shared host can change its speed by half between two rounds of bench.py. Here it changes for both builds at once.
Needs root, iproute2 and nftables."""

import argparse
import os
import signal
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from random import Random
from statistics import mean, median

import measures
from cluster import Cluster
from feltlab import processes
from feltlab.network import Network
from observer import hear_at_once
from results import Results
from streams import Felt

NODES = 64
SEEDS = 3
MINUTES = 3
CHANGES = 50
REBOOTS = 12


class MixedFelt(Felt):
    """Starts each daemon with the next program in turn."""

    def __init__(self, network: Network, folder: str, programs: list[str]) -> None:
        super().__init__(network, folder, programs[0], SEEDS)
        self.programs = programs
        self.starts = 0
        self.program_of: dict[int, str] = {}

    def words(self, node: int) -> list[str]:
        self.binary = self.program_of[node] = self.programs[self.starts % len(self.programs)]
        self.starts += 1
        return list(super().words(node))


def processor_time(cluster: Cluster, felt: MixedFelt, work: Callable[[], None]) -> list[float]:
    """Returns the mean processor time of each program's daemons during `work`. Seeds do more, and are left out."""
    pids = {node: process.pid for node, process in cluster.running.items() if node > SEEDS}
    before = {node: measures.cpu_with_children(pid) for node, pid in pids.items()}
    work()
    used = {node: measures.cpu_with_children(pid) - before[node] for node, pid in pids.items()}
    return [mean(used[node] for node in used if felt.program_of[node] == program) for program in felt.programs]


def reboots(cluster: Cluster, felt: MixedFelt) -> list[float]:
    """Returns the median time of each program's reboots."""
    results = [Results() for _ in felt.programs]
    rng = Random(1)
    felt.starts = 0
    for _ in range(REBOOTS):
        for its_results in results:
            measures.reboot(cluster, its_results, rng)
    return [median(its_results["reboot"]) for its_results in results]


def report(title: str, seconds: list[float]) -> None:
    new, former = seconds
    print(f"{title:32}{1000 * new:10.1f}{1000 * former:10.1f}{new / former:10.3f}", flush=True)


def program(path: str) -> str:
    if not os.path.isfile(path) or not os.access(path, os.X_OK):
        raise argparse.ArgumentTypeError(f"{path} is not a program; build feltd first")
    return str(Path(path).absolute())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--feltd", type=program, default=".build/release/feltd", help="the program to measure")
    parser.add_argument("--former", type=program, required=True, help="feltd of another release")
    options = parser.parse_args()
    if options.feltd == options.former:
        parser.error("--feltd and --former are the same file; to measure the noise, give a copy")
    if os.geteuid() != 0:
        parser.error("the benchmark makes network namespaces: run it as root")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    programs = [options.feltd, options.former]
    for path in programs:
        processes.evict(path)
    hear_at_once()
    with tempfile.TemporaryDirectory(prefix="feltbench") as folder, Network(NODES) as network:
        felt = MixedFelt(network, folder, programs)
        with Cluster(network, felt) as cluster:
            measures.started_at_once(cluster, Results())
            cluster.observer.spend(10)
            print(f"{'ms':32}{'new':>10}{'former':>10}{'ratio':>10}")
            for minute in range(1, MINUTES + 1):
                idle = processor_time(cluster, felt, lambda: cluster.observer.spend(60))
                report(f"idle processor time, minute {minute}", idle)
            busy = processor_time(cluster, felt, lambda: measures.changes(cluster, Results(), CHANGES, Random(1)))
            report("processor time during changes", busy)
            report(f"a reboot, median of {REBOOTS}", reboots(cluster, felt))


if __name__ == "__main__":
    main()
