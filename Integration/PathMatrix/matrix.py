#!/usr/bin/env python3
"""Runs real daemons in each topology through each outage, and prints the seconds until all containers connected again.

After an outage, a TCP transfer must arrive whole between all containers in both directions, and the watched pair must
be on its best path. Where Felt cannot help, the transfer must fail, and doctor must name the cause.
"""

import argparse
import itertools
import os
import re
import signal
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import outages
from feltlab.world import PAYLOAD, Machine, World, wait_for
from topologies import TOPOLOGIES, Topology

STOPPED = threading.Event()
# For so long a pair avoids a direct path that has lost packets (internals/paths.md).
HOLD_DOWN = 300


def transfer(one: Machine, other: Machine, payload: bytes) -> str:
    return "" if one.sends_to(other, payload) else f"{len(payload)} bytes from {one.name} do not reach {other.name}"


def judge(world: World, topology: Topology, payload: bytes, hold_down: float = 0) -> str:
    start = time.monotonic()
    peer, last = world.machines[-2:]

    def shows(kind: str) -> str:
        paths = last.paths()
        return "" if paths.get(peer.name) == kind else f"{last.name} shows {paths}, not {kind}"

    def diagnosis() -> str:
        findings = last.doctor()
        return "" if topology.finding in findings else f"doctor finds {findings}"

    if topology.finding:
        wait_for(lambda: shows("none") or diagnosis(), topology.limit)
        assert not last.sends_to(peer), "doctor reports a path that works"
        return "doctor"
    pairs = list(itertools.permutations(world.machines, 2))
    for one, other in pairs:
        wait_for(partial(transfer, one, other, b"x"), topology.limit)
    seconds = time.monotonic() - start
    for one, other in pairs:
        wait_for(partial(transfer, one, other, payload), topology.limit)
    if topology.path:
        # A metered path is searched only while it is in use, and the transfers may have ended before feltd was back.
        wait_for(lambda: transfer(last, peer, b"x") or shows(topology.path), hold_down + topology.limit)
    return f"{seconds:.1f}"


def play(name: str, folder: Path, columns: dict[str, outages.Outage], options: argparse.Namespace) -> list[str]:
    topology, cells = TOPOLOGIES[name], []
    world = World(folder / name, topology.backend, options.programs, options.former)
    payload = PAYLOAD[: options.kibibytes << 10]
    try:
        topology.build(world)
        for machine in world.machines:
            machine.start()
            machine.add_container()
        if topology.trial:
            judge(world, Topology(topology.backend, topology.build), payload)
            topology.trial(world)
        cells.append(judge(world, topology, payload))
        for column, outage in columns.items():
            assert not STOPPED.is_set(), "interrupted"
            outage(world, topology, options.seconds)
            cells.append(judge(world, topology, payload, HOLD_DOWN if column == "chaos" else 0))
    except (AssertionError, RuntimeError, OSError, ValueError) as error:
        logs = [f"--- {log.parent.name}\n{log.read_text()[-3000:]}" for log in sorted(world.folder.glob("*/log"))]
        print(f"{name}, after {['start', *columns][len(cells)]}: {error}", *logs, sep="\n", flush=True)
        cells.append("FAILED")
    finally:
        world.remove()
    return cells


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("rows", help=f"a regular expression for some of: {', '.join(TOPOLOGIES)}")
    parser.add_argument("--outages", default="uplink,first-off,new-address,renumbering,restart,blackout,chaos")
    parser.add_argument("--seconds", type=float, default=80, help="the length of an outage")
    parser.add_argument("--kibibytes", type=int, default=1024, help="the size of a transfer, up to 1024")
    parser.add_argument("--programs", default=".build/release")
    parser.add_argument("--former", default="", help="the folder with the programs of the former release")
    parser.add_argument("--seed", type=int, default=1)
    # With more rows at once, the daemons starve, and their paths stay unproven.
    parser.add_argument("--jobs", type=int, default=len(os.sched_getaffinity(0)))
    options = parser.parse_args()
    if not 1 <= options.kibibytes <= 1024:
        parser.error(f"--kibibytes {options.kibibytes}: give 1 to 1024")
    known = {
        "uplink": outages.uplink,
        "first-off": outages.first_off,
        "new-address": outages.new_address,
        "renumbering": outages.renumbering,
        "restart": outages.restart,
        "blackout": outages.blackout,
        "upgrade": outages.upgrade,
        "chaos": outages.chaos(options.seed),
    }
    names = [name for name in TOPOLOGIES if re.search(options.rows, name)]
    if not names or set(options.outages.split(",")) - set(known):
        parser.error(f"no such row or outage; the outages are {', '.join(known)}")
    columns = {name: known[name] for name in options.outages.split(",")}
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: STOPPED.set())
    failed = 0
    with tempfile.TemporaryDirectory(prefix="feltlab") as folder, ThreadPoolExecutor(options.jobs) as pool:
        print(f"{f'seed {options.seed}':20}", *(f"{name:>12}" for name in ["start", *columns]), flush=True)
        rows = pool.map(lambda name: play(name, Path(folder), columns, options), names)
        for name, cells in zip(names, rows, strict=True):
            print(f"{name:20}", *(f"{cell:>12}" for cell in cells), flush=True)
            failed += "FAILED" in cells
    print(f"{len(names) - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
