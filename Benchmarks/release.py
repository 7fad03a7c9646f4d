#!/usr/bin/env python3
"""Compares a build with the last release: runs the benchmarks of packets, joins and gossip with each in turn, and lists
every figure that is worse than noise explains. Exits with 1 if there is one.

A figure counts as worse if every round of the new build is worse than every round of the other one, and their medians
differ by more than a tenth. Needs root, and the packages of `make bench-release`."""

import argparse
import json
import math
import os
import signal
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from operator import truediv
from pathlib import Path
from statistics import median
from typing import Any

from turns import paired

HERE = Path(__file__).resolve().parent
MARGIN = 1.1
# With fewer, chance alone would often put all rounds of one build behind those of the other.
LEAST_ROUNDS = 3
NEW, SERF = "new", "serf"


@dataclass(frozen=True)
class Figure:
    title: str
    is_rate: bool = False
    """Whether more is better."""


@dataclass(frozen=True)
class Build:
    name: str
    feltd: Path


Round = dict[Figure, float]
# Measures one round, and returns it by the name of the build.
Benchmark = Callable[[Build], dict[str, Round]]
# One value for each round, by the name of the build.
Samples = dict[Figure, dict[str, list[float]]]

# The key in the samples of gossip/bench.py, the factor to the title's unit, and the figure.
GOSSIP = [
    ("join", 1, Figure("mass start: all know all, s")),
    ("newcomer", 1, Figure("a new machine joins: all know all, s")),
    ("reboot", 1, Figure("a reboot: all know all, and Felt's routes are back, s")),
    ("changeAll", 1000, Figure("a change: known on all, ms")),
    ("changeCPU", 1000, Figure("a change: CPU time of all agents, ms")),
    ("roundSuspicions", 1, Figure("false suspicions")),
    ("roundFailures", 1, Figure("false failures")),
    ("cpu", 1000, Figure("idle: CPU time of an agent, ms a minute")),
    ("bytes", 1, Figure("idle: bytes a second of an agent")),
    ("rss", 1, Figure("resident memory of an agent, MiB")),
    ("anonymous", 1, Figure("anonymous memory of an agent, MiB")),
    ("stalls", 1, Figure("the cluster stalled (1) or not (0)")),
]


def run_benchmark(script: str, build: Build, options: str, *more: str) -> Any:
    """Runs one round, and returns the JSON that the script has written."""
    with tempfile.NamedTemporaryFile("r", suffix=".json") as results:
        words = [sys.executable, str(HERE / script), "--feltd", str(build.feltd), "--json", results.name]
        with subprocess.Popen([*words, *options.split(), *more], stdout=subprocess.DEVNULL) as process:
            try:
                process.wait()
            except BaseException:
                # Unlike SIGKILL, this lets the script remove its namespaces.
                process.send_signal(signal.SIGINT)
                process.wait()
                raise
        if process.returncode != 0:
            sys.exit(f"release.py: {script} has failed with {build.feltd}; see its message above")
        return json.load(results)


def packets(build: Build, former: Build) -> dict[str, Round]:
    """Both builds run in one process and alternate within milliseconds, because the machine's speed drifts."""
    figures: dict[str, Round] = {build.name: {}, former.name: {}}
    options = "--labs 2 --only ^(Felt|former),.(vxlan|host-gw)$"
    costs = run_benchmark("packets.py", build, options, "--former", str(former.feltd))
    for name, program in ((build.name, "Felt"), (former.name, "former")):
        for backend in ("vxlan", "host-gw"):
            ratios = paired(truediv, costs[f"reference, {backend}"], costs[f"{program}, {backend}"])
            for unit, value in zip(("round trips", "connections", "throughput"), ratios, strict=True):
                figures[name][Figure(f"{backend}: {unit}, relative to flannel", is_rate=True)] = value
    return figures


def joins(build: Build) -> dict[str, Round]:
    figures: Round = {}
    for setup, samples in run_benchmark("join.py", build, "--rounds 1 --only ^Felt$ --joins 10 --at-once 30").items():
        _, _, reached, cpu = samples[0]
        title = setup.removeprefix("Felt: ")
        figures[Figure(f"{title}: containers reached, ms")] = reached
        figures[Figure(f"{title}: CPU time of a newcomer, ms")] = cpu
    return {build.name: figures}


def gossip(build: Build, nodes: int) -> dict[str, Round]:
    """serf takes its turn after the new build. If serf stalls, the step's time is infinite and its later figures are
    missing from the round. If Felt stalls, the script fails."""
    # The idle time has to span feltd's audit of the kernel, which runs every 30 s.
    options = f"--nodes {nodes} --rounds 1 --changes 10 --kills 0 --cut 0 --quiet 0 --busy 0 --idle 30"
    report = run_benchmark("gossip/bench.py", build, options + ("" if build.name == NEW else " --alone"))
    samples = report["sizes"][str(nodes)]["samples"]

    def figures(system: dict[str, list[float | None]]) -> Round:
        # None stands for an event that has not happened within the time limit.
        return {
            figure: factor * median(math.inf if value is None else value for value in system[key])
            for key, factor, figure in GOSSIP
            if key in system
        }

    return {build.name: figures(samples["felt"]), SERF: figures(samples["serf"])}


def take_turns(measure: Benchmark, builds: list[Build], rounds: int, samples: Samples) -> None:
    for number in range(rounds):
        # Each build goes first in some round.
        first = number % len(builds)
        for build in builds[first:] + builds[:first]:
            print(f"round {number + 1} of {rounds}: {build.name}", file=sys.stderr, flush=True)
            for name, figures in measure(build).items():
                for figure, value in figures.items():
                    samples[figure][name].append(value)


def is_worse(figure: Figure, new: list[float], old: list[float]) -> bool:
    # For a rate it is the old build whose values must lie above.
    above, below = (old, new) if figure.is_rate else (new, old)
    return min(above) > max(below) and median(above) > MARGIN * median(below)


def shown(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def spread(values: list[float]) -> str:
    return f"{shown(median(values))} ({shown(min(values))} to {shown(max(values))})"


def ratio(new: list[float], old: list[float]) -> str:
    return f"{median(new) / median(old):.2f}" if median(old) else "-"


def print_table(samples: Samples, others: list[str]) -> None:
    print(f"| median (least to most) | {NEW} | " + " | ".join(f"{name} | {NEW} : {name}" for name in others) + " |")
    print("|---" * (2 + 2 * len(others)) + "|")
    for figure, builds in samples.items():
        cells = [figure.title, spread(builds[NEW])]
        for name in others:
            cells += [spread(builds[name]), ratio(builds[NEW], builds[name])] if name in builds else ["", ""]
        print("| " + " | ".join(cells) + " |")


def regressions(samples: Samples) -> list[str]:
    return [
        f"{figure.title}: {spread(builds[NEW])}, but {spread(old)} with {name}; ratio {ratio(builds[NEW], old)}"
        for figure, builds in samples.items()
        for name, old in builds.items()
        if name not in (NEW, SERF) and is_worse(figure, builds[NEW], old)
    ]


def programs(folder: str) -> Path:
    """The feltd in a folder of programs."""
    for name in ("feltd", "leasectl"):
        if not os.access(Path(folder, name), os.X_OK):
            raise argparse.ArgumentTypeError(f"{folder} has no program {name}; build it first")
    return Path(folder, "feltd").absolute()


def named_build(text: str) -> Build:
    name, _, folder = text.partition("=")
    if not name or not folder or name in (NEW, SERF):
        raise argparse.ArgumentTypeError(f"{text} is not NAME=FOLDER with a name other than {NEW} and {SERF}")
    return Build(name, programs(folder))


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--programs", type=programs, default=".build/release", metavar="FOLDER", help="the new build")
    parser.add_argument("--former", type=named_build, required=True, metavar="NAME=FOLDER", help="the build before it")
    parser.add_argument("--only", nargs="+", choices=("packets", "joins", "gossip"), help="some of the benchmarks")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--nodes", type=int, default=64, help="for gossip")
    options = parser.parse_args()
    if options.rounds < LEAST_ROUNDS:
        parser.error(f"--rounds {options.rounds} cannot tell a change from noise; give at least {LEAST_ROUNDS}")
    if not 2 <= options.nodes <= 250:
        parser.error(f"--nodes {options.nodes} does not fit the test network; give 2 to 250")
    if os.geteuid() != 0:
        parser.error("the benchmarks make network namespaces: run them as root")
    return options


def main() -> int:
    options = arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    builds = [Build(NEW, options.programs), options.former]
    benchmarks: dict[str, tuple[Benchmark, list[Build]]] = {
        "packets": (lambda build: packets(build, options.former), builds[:1]),
        "joins": (joins, builds),
        "gossip": (lambda build: gossip(build, options.nodes), builds),
    }
    samples: Samples = defaultdict(lambda: defaultdict(list))
    for name in dict.fromkeys(options.only or benchmarks):
        print(f"{name}, at a load average of {os.getloadavg()[0]:.1f}", file=sys.stderr, flush=True)
        take_turns(*benchmarks[name], options.rounds, samples)
    print_table(samples, [options.former.name, SERF])
    worse = regressions(samples)
    print("\nWorse than noise:\n" + "\n".join(f"- {line}" for line in worse) if worse else "\nNothing is worse.")
    return 1 if worse else 0


if __name__ == "__main__":
    sys.exit(main())
