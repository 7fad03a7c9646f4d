#!/usr/bin/env python3
"""Sends the same seeded packets through the firewall rules of two builds, and fails if any packet fares differently.

Each build's daemons set up a lab, and are then killed. The comparison covers where each packet comes out, its addresses
and ports there, its state in connection tracking, the machine's reactions, and the counters of dropped packets.
intended.py states the intended changes as rules, which the former build gets before the comparison. In the setups
`door-*`, no intruder on an untrusted bridge may get in.
`SETUP-transitions` leaves the daemons running, and compares flows that go on through boots and a restart. Two
more checks can be selected like setups: `sabotage` spoils the rules and must see differences, and `upgrade` requires
that neither build leaves a table or a chain of the other behind. Needs root, and Integration/with-wireguard if this
kernel lacks WireGuard."""

import argparse
import difflib
import os
import re
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import intended
from feltlab.namespaces import has_wireguard
from flows import Flow
from lab import Lab
from setups import SETUPS, WIREGUARD, Setup
from taps import Taps
from transitions import compare_transitions, play_transitions

DROP_REASONS = {"strangers", "misdirected", "outsiders", "cleartext", "transit", "denied"}
SABOTAGES = ["insert rule ip felt arriving accept", "insert rule ip felt arriving ip frag-off 0 ip hdrlength 6 drop"]
# Each flow has a port of its own, from 10,000 up to the ports of Felt's tests.
MAX_FLOWS = 20_000


@dataclass
class Outcome:
    flows: list[Flow]
    counters: dict[str, int]
    # The intended changes that no packet has met.
    unmet: set[str]
    reloaded: set[str]


@contextmanager
def running(setup: Setup, programs: Path) -> Iterator[Lab]:
    with tempfile.TemporaryDirectory() as folder, Lab(setup, Path(folder)) as lab:
        lab.build()
        lab.start(programs)
        if setup.has_rules:
            lab.restrict(programs)
        lab.settle()
        yield lab


def play(setup: Setup, programs: Path, options: argparse.Namespace, edit: str = "") -> Outcome:
    """`edit` is a script for nft, which changes the rules before the first packet."""
    with running(setup, programs) as lab:
        lab.freeze()
        lab.run("nft -f -", text=edit)
        with Taps(lab) as taps:
            taps.collect()
            before = lab.counters()
            flows = [Flow(taps, options.seed, number) for number in range(options.packets)]
            for flow in flows:
                flow.play()
        growth = {name: count - before[name] for name, count in lab.counters().items()}
    unmet = {name for name in intended.required(setup) if not growth.get(name)}
    growth = {name: growth[name] for name in growth.keys() - intended.counters(setup)}
    compared = {name: growth[name] for name in growth if options.all_counters or name in DROP_REASONS}
    return Outcome(flows, compared, unmet, lab.reloaded)


def changed_flows(former: Outcome, current: Outcome) -> list[str]:
    return [
        f"flow {number}:\n" + "\n".join(line for line in difflib.ndiff(old.lines, new.lines) if line[0] != "?")
        for number, (old, new) in enumerate(zip(former.flows, current.flows, strict=True))
        if old.lines != new.lines
    ]


def compare(setup: Setup, options: argparse.Namespace) -> tuple[str, list[str]]:
    """Returns a summary and the problems, as the other checks do."""
    former = play(setup.as_former, options.former, options, intended.script(setup))
    current = play(setup, options.programs, options, options.edit.read_text() if options.edit else "")
    problems = [f"the table {name} was reloaded" for name in current.reloaded - former.reloaded]
    problems += [f"no packet has met the intended change {name}" for name in sorted(former.unmet)]
    for name in sorted(former.counters | current.counters):
        old, new = former.counters.get(name, 0), current.counters.get(name, 0)
        if old != new:
            problems.append(f"the counter {name} grew by {old}, and now by {new}")
    passed = sum(flow.has_passed for flow in former.flows)
    if not 0.1 < passed / options.packets < 0.9:
        problems.append("too few packets passed, or too few were dropped, to prove anything")
    changed = changed_flows(former, current)
    packets = sum(line.startswith("into") for flow in former.flows for line in flow.lines)
    summary = f"{packets} packets; of {options.packets} flows, {passed} passed and {len(changed)} differ"
    if setup.has_intruders:
        intrusions = ["an intruder got in:\n" + "\n".join(flow.lines) for flow in current.flows if flow.has_intruded]
        summary += f"; {len(intrusions)} intruders got in"
        problems += intrusions[: options.show]
    return summary, problems + changed[: options.show]


def transitions(setup: Setup, options: argparse.Namespace) -> tuple[str, list[str]]:
    with running(setup.as_former, options.former) as lab:
        former = play_transitions(lab, options.former)
    with running(setup, options.programs) as lab:
        current = play_transitions(lab, options.programs)
    summary, problems = compare_transitions(setup, former, current)
    if setup.tunnel == WIREGUARD:
        summary += f"; {former.leaks} datagrams left in cleartext, and now {current.leaks}"
        if current.leaks:
            problems.append("datagrams for the peer's container have left by the uplink")
    return summary, problems


def sabotage(options: argparse.Namespace) -> tuple[str, list[str]]:
    sound = play(SETUPS[0], options.programs, options)
    counts = {edit: len(changed_flows(sound, play(SETUPS[0], options.programs, options, edit))) for edit in SABOTAGES}
    summary = " and ".join(map(str, counts.values())) + " flows differ"
    return summary, [f"no packet shows `{edit}`" for edit, count in counts.items() if count == 0]


def upgrade(options: argparse.Namespace) -> tuple[str, list[str]]:
    """In both directions: one build starts, the other takes over its state, and the first cleans up."""
    setup = next(setup for setup in SETUPS if setup.name == "vxlan-rules-names")
    fresh, inherited, problems = {}, {}, []
    builds = {"former": options.former, "current": options.programs}
    for first, second in (("former", "current"), ("current", "former")):
        with running(setup, builds[first]) as lab:
            fresh[first] = lab.objects()
            lab.kill()
            lab.start(builds[second])
            lab.settle()
            inherited[second] = lab.objects()
            lab.kill()
            lab.leasectl(builds[first], "cleanup")
            problems += [f"the {first} build's cleanup leaves the {second} one's {name}" for name in lab.objects()]
    for build in builds:
        problems += [f"the {build} build leaves {name} behind" for name in sorted(inherited[build] - fresh[build])]
        problems += [f"the {build} build does not add {name}" for name in sorted(fresh[build] - inherited[build])]
    return f"{len(fresh['former'])} and {len(fresh['current'])} tables, chains, sets and counters", problems


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.epilog = "setups: " + " ".join(setup.name for setup in SETUPS)
    parser.add_argument("setups", nargs="?", default="", help="a regular expression that selects setups")
    parser.add_argument("--former", type=Path, required=True, help="the folder with one build's feltd and leasectl")
    parser.add_argument("--programs", type=Path, required=True, help="the folder with the other build's")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--packets", type=int, default=3000, help="first packets for each setup; answers are added")
    parser.add_argument("--all-counters", action="store_true", help="also compare the counters of connections")
    parser.add_argument("--edit", type=Path, help="a script for nft that changes the rules of --programs")
    parser.add_argument("--show", type=int, default=3, help="how many differing flows to print for each setup")
    options = parser.parse_args()
    if not 0 < options.packets <= MAX_FLOWS or options.show < 1:
        parser.error(f"--packets takes 1 to {MAX_FLOWS}, and --show at least 1")
    return options


def main() -> None:
    options = parse_options()
    checks = {setup.name: partial(compare, setup) for setup in SETUPS}
    checks |= {f"{setup.name}-transitions": partial(transitions, setup) for setup in SETUPS if setup.is_steady}
    checks |= {"sabotage": partial(sabotage), "upgrade": partial(upgrade)}
    selected = [name for name in checks if re.search(options.setups, name)]
    if not selected:
        sys.exit(f"no setup matches {options.setups}; --help lists them")
    names = {name.removesuffix("-transitions") for name in selected}
    if any(setup.has_wireguard and setup.name in names for setup in SETUPS) and not has_wireguard():
        sys.exit("this kernel lacks WireGuard: use Integration/with-wireguard, or select '^(?!auto|default|wireguard)'")
    # Each processor has its own queue of packets, and `Taps.collect` waits for only one.
    os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})
    failed = []
    for name in selected:
        summary, problems = checks[name](options)
        print(f"{name:34}{'FAILED' if problems else 'ok':8}{summary}", *problems, sep="\n", flush=True)
        if problems:
            failed.append(name)
    if failed:
        sys.exit(f"failed with --seed {options.seed}: {' '.join(failed)}")


if __name__ == "__main__":
    main()
