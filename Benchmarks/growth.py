#!/usr/bin/env python3
"""Times Felt's commands, its page and feltd's own work at a usual size and at ten times that, and prints a Markdown
table. A time is the processor time of the command and feltd together, with the elapsed time in parentheses. Needs root,
iproute2, nftables and python3-cryptography."""

import argparse
import re
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path

from growth_cases import CASES, Case
from growth_lab import Cost, open_lab

# A row is not repeated once it has taken so many seconds.
ROW_SECONDS = 1


def median_cost(measure: Callable[[], Cost], rounds: int) -> Cost:
    deadline = time.monotonic() + ROW_SECONDS
    costs = [measure()]
    while len(costs) < rounds and time.monotonic() < deadline:
        costs.append(measure())
    return sorted(costs, key=lambda cost: cost.processor)[(len(costs) - 1) // 2]


def duration(seconds: float) -> str:
    if seconds >= 1:
        return f"{seconds:.1f} s"
    return f"{seconds * 1000:.{1 if seconds < 0.01 else 0}f} ms"


def measure_case(case: Case, size: int, options: argparse.Namespace) -> dict[str, Cost]:
    costs = {}
    with open_lab(options.programs.resolve(), options.seed) as lab:
        for what, measure in case.rows(lab, size):
            if not re.search(options.rows, what):
                continue
            cost = costs[what] = median_cost(measure, options.rounds)
            if options.verbose:
                print(f"{what}, {size:,} {case.unit}: client {duration(cost.client)}, feltd {duration(cost.daemon)}, "
                      f"elapsed {duration(cost.elapsed)}", file=sys.stderr)
    return costs


def cell(cost: Cost) -> str:
    return f"{duration(cost.processor)} ({duration(cost.elapsed)})"


def main() -> None:
    names = [case.name for case in CASES]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--programs", type=Path, default=".build/release", help="the folder with Felt's programs")
    parser.add_argument("--only", nargs="+", choices=names, default=names, metavar="NAME", help=", ".join(names))
    parser.add_argument("--rows", default="", metavar="REGEX", help="measure only the rows whose titles match")
    parser.add_argument("--rounds", type=int, default=3, help="the median counts; slow rows get fewer")
    parser.add_argument("--seed", type=int, default=1, help="chooses the machines, names and rules")
    parser.add_argument("--verbose", action="store_true", help="also print the command's and feltd's shares")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    print("| what | usual size | time | ten times | time | ratio |\n|---|---|---|---|---|---|", flush=True)
    for case in CASES:
        if case.name not in options.only:
            continue
        small, large = (measure_case(case, size, options) for size in (case.usual, 10 * case.usual))
        for what in small:
            print(f"| {what} | {case.usual:,} {case.unit} | {cell(small[what])} | {10 * case.usual:,} | "
                  f"{cell(large[what])} | {large[what].processor / small[what].processor:.1f} |", flush=True)


if __name__ == "__main__":
    main()
