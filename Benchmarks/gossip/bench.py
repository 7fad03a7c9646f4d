#!/usr/bin/env python3
"""Compares felt with serf: real agents of both in the same network namespaces, in alternating rounds of one run. Prints
a table for each number of nodes and writes all samples as JSON. Needs root, iproute2, nftables and serf.

A cluster stalls if an agent exits, or if the agents do not come together within two minutes. The benchmark then stops
that cluster, counts the stall in the table, and goes on. It exits with 1 at the end if felt has stalled."""

import argparse
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from typing import Any

import measures
from feltlab import processes
from cluster import Cluster, Stalled
from streams import Felt
from feltlab.network import Network
from observer import hear_at_once
from results import Results, compare, table

SEEDS = 3
# A machine's number is the last byte of its address.
MAX_MACHINES = 255


def arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--feltd", required=True, help="the program to measure")
    parser.add_argument("--serf", default=shutil.which("serf"), help="the program to measure against")
    parser.add_argument("--alone", action="store_true", help="feltd without serf")
    parser.add_argument("--nodes", type=int, nargs="+", default=[16, 64])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--changes", type=int, default=15, help="of each kind, a round")
    parser.add_argument("--kills", type=int, default=4, help="a round")
    parser.add_argument("--reboots", type=int, default=3, help="restarts on an empty kernel, a round")
    parser.add_argument("--joins", type=int, default=5, help="new machines, a round")
    parser.add_argument("--cut", type=float, default=60, help="seconds of partition; 0 leaves it out")
    parser.add_argument("--idle", type=float, default=30, help="seconds, a round")
    parser.add_argument("--quiet", type=float, default=60, help="seconds of looking for false failures at the largest size")
    parser.add_argument("--busy", type=float, default=60, help="the same, with every core kept busy")
    parser.add_argument("--seed", type=int, default=int(time.time()) % 100_000)
    parser.add_argument("--json", help="file for the figures and all samples")
    parser.add_argument("--keep", action="store_true", help="keep the agents' logs")
    options = parser.parse_args()
    if max(options.nodes) + options.joins > MAX_MACHINES:
        parser.error(f"--nodes and --joins do not fit the test network; give at most {MAX_MACHINES} in all")
    return options


def kinds(options):
    """The measured systems, with their programs."""
    if options.alone:
        return [(Felt, options.feltd)]
    from serf import Serf  # Needs Debian's python3-msgpack.
    return [(Felt, options.feltd), (Serf, options.serf)]


def progress(text):
    print(f"{time.strftime('%H:%M:%S')} {text}", file=sys.stderr, flush=True)


def alone(network, system, results, options, rng):
    """Plays a round of one system: start, changes, deaths, idle time, reboots, joins."""
    with measures.counting_stalls(results), Cluster(network, system) as cluster:
        measures.started_at_once(cluster, results)
        progress(f"  {system.name} joined: {results['join'][-1]}")
        measures.changes(cluster, results, options.changes, rng)
        # No node was killed yet, so every reported failure is false.
        starting, first_kill = len(cluster.events_since(0, "failed")), time.monotonic()
        killed = measures.kills(cluster, results, options.kills, rng)
        progress(f"  {system.name} failed: {results.get('failed')}")
        measures.idle(cluster, results, options.idle)
        # A killed node that starts again knows its peers from its store, but not yet whether they are alive.
        names = {f"n{node}" for node in killed}
        later = cluster.events_since(first_kill, "failed")
        results.add("startingFailures", starting)
        results.add("roundSuspicions", sum(
            event.time < first_kill or not killed for event in cluster.events_since(0, "suspect")))
        results.add("roundFailures", starting + sum(
            event.node not in killed and event.subject not in names for event in later))
        for _ in range(options.reboots):
            measures.reboot(cluster, results, rng)
        measures.joins(cluster, results, options.joins, rng)


def formed_cluster(network: Network, system: Any) -> Cluster:
    """Starts a system on all nodes, and waits until each sees all others. Stops it again if that fails."""
    with ExitStack() as cleanup:
        cluster = cleanup.enter_context(Cluster(network, system))
        cluster.start(network.nodes)
        if cluster.wait_for_all_alive(measures.PATIENCE) is None:
            raise Stalled(f"{system.name} did not come together in time: {cluster.missing()}")
        cleanup.pop_all()
    return cluster


def together(network, systems, all_results, options, is_last):
    """Runs both systems at once where measuring them one by one would take twice as long: with the same partition and
    the same load. Leaves out a system whose start stalls."""
    clusters, their_results = [], []
    try:
        for system, results in zip(systems, all_results):
            with measures.counting_stalls(results):
                clusters.append(formed_cluster(network, system))
                their_results.append(results)
        if not clusters:
            return
        if options.cut:
            measures.healing(clusters, their_results, network, options.cut)
            progress("  healed: " + ", ".join(
                f"{c.system.name} {r['healed'][-1]}" for c, r in zip(clusters, their_results)))
        if is_last and options.quiet:
            for cluster in clusters:
                cluster.observer.spend(5)
            measures.false_failures(clusters, their_results, options.quiet, "quiet")
        if is_last and options.busy:
            loops = [subprocess.Popen(["sh", "-c", "while :; do :; done"]) for _ in os.sched_getaffinity(0)]
            try:
                measures.false_failures(clusters, their_results, options.busy, "busy")
            finally:
                processes.stop(loops)
    finally:
        for cluster in clusters:
            cluster.__exit__()


def bench(count, options, folder, is_largest):
    rng = random.Random(options.seed)
    all_results = [Results() for _ in kinds(options)]
    with Network(count) as network:
        for number in range(1, options.rounds + 1):
            progress(f"{count} nodes, round {number} of {options.rounds}")
            here = f"{folder}/{count}-{number}"
            systems = [kind(network, f"{here}/alone/{kind.name}", binary, SEEDS) for kind, binary in kinds(options)]
            for system, results in zip(systems, all_results):
                results.begin_round()
                alone(network, system, results, options, rng)
            is_last = is_largest and number == options.rounds
            if options.cut or is_last and (options.quiet or options.busy):
                systems = [kind(network, f"{here}/together/{kind.name}", binary, SEEDS) for kind, binary in kinds(options)]
                together(network, systems, all_results, options, is_last)
    return all_results


def main():
    options = arguments()
    if os.geteuid() != 0:
        sys.exit("bench: makes network namespaces: run it as root")
    if not options.serf and not options.alone:
        sys.exit("bench: there is no serf: install Debian's package")
    # Ends normally on SIGTERM, so that the namespaces are removed.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    for _, program in kinds(options):
        processes.evict(program)
    hear_at_once()
    folder = tempfile.mkdtemp(prefix="feltbench")
    report = {"seed": options.seed, "rounds": options.rounds, "cores": len(os.sched_getaffinity(0)), "sizes": {}}
    try:
        for count in options.nodes:
            felt, serf = [*bench(count, options, folder, count == max(options.nodes)), Results()][:2]
            rows = compare(felt, serf)
            report["sizes"][count] = {"rows": rows, "samples": {"felt": felt, "serf": serf}}
            print(f"\n### {count} nodes, {options.rounds} rounds, seed {options.seed}\n\n{table(rows)}\n", flush=True)
    finally:
        if options.json:
            with open(options.json, "w") as file:
                json.dump(report, file, indent=1)
        if options.keep:
            progress(f"the logs are in {folder}")
        else:
            shutil.rmtree(folder, ignore_errors=True)
    if any(any(size["samples"]["felt"]["stalls"]) for size in report["sizes"].values()):
        sys.exit(f"bench: {options.feltd} has stalled, see above; --keep keeps its logs")


if __name__ == "__main__":
    main()
