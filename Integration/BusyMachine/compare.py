#!/usr/bin/env python3
"""Builds a busy machine from each seed, and compares it before feltd, with it, and after `leasectl cleanup`.

Only the differences in differences.py may show, and `status` must say what alarms.py expects. A failure prints the
set-up as shell commands, the programs' logs, the flows, and their three results.
"""

import argparse
import itertools
import multiprocessing
import os
import resource
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path

from feltlab.namespaces import has_wireguard
from lookups import PYCARES, RESOLVED
from setups import BACKENDS, Setup, draw
from shell import Shell
from trial import Failure, Trial

INTERRUPTED = multiprocessing.Event()


def describe(failures: list[Failure]) -> list[str]:
    lines = []
    for reason, group in itertools.groupby(sorted(failures, key=lambda f: f.reason), key=lambda f: f.reason):
        lines += [f"--- {reason}", *map(str, group)]
    return lines


def logs(folder: Path) -> list[str]:
    return [f"--- {log.parent.name}/{log.name}\n{log.read_text()[-3000:]}" for log in sorted(folder.glob("*/*.log"))]


def play(setup: Setup, folder: Path, programs: str, former: str | None) -> tuple[bool, str]:
    """Returns whether the seed has passed, and its report."""
    if INTERRUPTED.is_set():
        return False, f"seed {setup.seed} was not run"
    start = time.monotonic()
    with Shell(folder / str(setup.seed), setup.iptables) as shell:
        try:
            trial = Trial(shell, setup, programs, former)
            failures = trial.run()
            if not failures:
                facts = [f"{len(trial.flows)} flows", *sorted(trial.alarms), f"{time.monotonic() - start:.1f} s"]
                return True, f"seed {setup.seed}: {setup}: {', '.join(facts)}"
            details = ["--- the table filter with feltd", trial.rules_with_felt, *describe(failures)]
        except (RuntimeError, OSError, ValueError, subprocess.TimeoutExpired) as error:
            details = [f"--- could not go on: {error}"]
        verdict = f"seed {setup.seed} FAILED: {setup}"
        report = [verdict, "--- set-up", shell.transcript, *logs(shell.folder), *details]
        return False, "\n".join([*report, f"--- end of seed {setup.seed}"])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--programs", default=".build/release", help="the folder with feltd and leasectl")
    parser.add_argument("--former", help="the folder of a former release, from which the machine is upgraded")
    parser.add_argument("--seed", type=int, nargs="+", default=[1], help="the first seed, or several")
    parser.add_argument("--seeds", type=int, default=1, help="how many seeds to run from each of those on")
    parser.add_argument("--jobs", type=int, default=2 * len(os.sched_getaffinity(0)))
    parser.add_argument("--backends", help=f"some of {','.join(BACKENDS)} (default: all that the kernel has)")
    options = parser.parse_args()
    if options.backends:
        backends = options.backends.split(",")
    else:
        backends = [name for name in BACKENDS if name != "wireguard" or has_wireguard()]
    if set(backends) - set(BACKENDS):
        parser.error(f"no such backend; there are {', '.join(BACKENDS)}")
    if min(options.seed) < 0 or options.seeds < 1 or options.jobs < 1:
        parser.error("--seed must not be negative, and --seeds and --jobs must be at least 1")
    for needed in (RESOLVED, PYCARES):
        if not needed.exists():
            parser.error(f"{needed} is missing; run `make busy-machine-deps`")

    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: INTERRUPTED.set())
    # Each flow takes up to three sockets.
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    print(f"--backends {','.join(backends)}", flush=True)
    setups = [draw(first + step, backends) for first in options.seed for step in range(options.seeds)]
    programs, failed = os.path.abspath(options.programs), 0
    former = os.path.abspath(options.former) if options.former else None
    # With threads, a program that one seed starts would hold another seed's sockets open for a moment.
    pool = ProcessPoolExecutor(options.jobs, multiprocessing.get_context("fork"))
    with tempfile.TemporaryDirectory(prefix="feltlab") as folder, pool:
        # dnsmasq reads its files as another user.
        os.chmod(folder, 0o755)
        for has_passed, report in pool.map(
            partial(play, folder=Path(folder), programs=programs, former=former), setups
        ):
            print(report, flush=True)
            failed += not has_passed
    print(f"{len(setups) - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
