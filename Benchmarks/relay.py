#!/usr/bin/env python3
"""Measures the relayed path of Felt and of Nebula in turns: each daemon's own processor time for a gigabyte of TCP and
for a round trip between containers.

Only the relays do the same job. Nebula's ends also encrypt the containers' packets, which Felt leaves to WireGuard.
Needs root, and what `make bench-relay` provides."""

import argparse
import json
import signal
import sys
from collections.abc import Iterable
from contextlib import ExitStack
from dataclasses import asdict
from pathlib import Path
from statistics import median

from contenders import start_felt, start_nebula
from overlay import RECEIVER, RELAY, SENDER, Overlay
from system_calls import count_system_calls
from traffic import Load, Turn, round_trips, stream, take_turn, take_turns

PLACES = {"sender": SENDER, "relay": RELAY, "receiver": RECEIVER}
LOADS: dict[str, Load] = {"gigabyte": stream, "round trip": round_trips}
# No packet carries more of a stream.
MAX_PAYLOAD = 1500
# The MTU of Felt's relayed routes on Ethernet. The kernel's WireGuard pads packets up to the route's MTU, but
# wireguard-go up to the device's. With a wider device, every full frame would be fragmented.
RELAYED_MTU = 1388
MAX_PROBES = 100


def felt_lab(stack: ExitStack, feltd: str, gro: bool = False) -> Overlay:
    """`feltd` is one program, or those of the sender, the relay and the receiver with commas between them."""
    programs = feltd.split(",") if "," in feltd else [feltd] * len(PLACES)
    overlay = Overlay(stack, relays=1)
    overlay.split_batches(gro)
    flags = ["--backend", "wireguard", "--mtu", str(RELAYED_MTU)]
    start_felt(overlay, dict(zip(PLACES.values(), programs, strict=True)), *flags)
    return overlay


def nebula_lab(stack: ExitStack, gro: bool = False) -> Overlay:
    overlay = Overlay(stack, relays=1)
    overlay.split_batches(gro)
    start_nebula(overlay)
    return overlay


def check_relayed(name: str, kind: str, turn: Turn) -> None:
    """Fails unless the relay has sent the turn's packets, one by one."""
    needed = turn.amount * (1e9 / MAX_PAYLOAD if kind == "gigabyte" else 2)
    if turn.packets[RELAY] < needed:
        raise RuntimeError(f"{name}: the relay has sent {turn.packets[RELAY]} packets, but the turn needs {needed:.0f}")


def check_unfragmented(name: str, overlay: Overlay) -> None:
    """Fails if more than the probes of the path's MTU were fragmented. Fragments would double the packets."""
    for place, node in PLACES.items():
        fragmented = json.loads(overlay.pair.run(node, "nstat -asz --json IpFragOKs"))["kernel"]["IpFragOKs"]
        if fragmented > MAX_PROBES:
            raise RuntimeError(f"{name}: the {place} has fragmented {fragmented} datagrams")


def calls_per_packet(overlay: Overlay, load: Load, seconds: float) -> list[float]:
    """For each place. A packet is one that the relay has passed on, in either direction."""
    with count_system_calls(overlay.daemons.values()) as calls:
        turn = take_turn(overlay, load, seconds)
    return [calls[overlay.daemons[node]] / turn.packets[RELAY] for node in PLACES.values()]


def print_row(cells: Iterable[str], name: str) -> None:
    print("".join(f"{cell:>10}" for cell in cells), "", name, flush=True)


def print_costs(kind: str, turns: dict[str, list[Turn]]) -> None:
    is_stream = kind == "gigabyte"
    scale, unit, digits = (1, "seconds", 2) if is_stream else (1e6, "microseconds", 0)
    print(f"\nProcessor {unit} for a {kind}:")
    print_row([*PLACES, "all three", "Mbit/s" if is_stream else "elapsed", "packets"], "")
    for name, taken in turns.items():
        times = [median(turn.daemons[node] for turn in taken) for node in PLACES.values()]
        times.append(median(sum(turn.daemons.values()) for turn in taken))
        elapsed = median(turn.elapsed for turn in taken)
        speed = 8000 / elapsed if is_stream else elapsed * scale
        packets = median(turn.packets[RELAY] / turn.amount for turn in taken)
        print_row([*(f"{time * scale:.{digits}f}" for time in times), f"{speed:.0f}", f"{packets:.0f}"], name)


def print_system_calls(kind: str, overlays: dict[str, Overlay], seconds: float) -> None:
    print(f"\nSystem calls for a packet of a {kind}:")
    print_row([*PLACES, "all three"], "")
    for name, overlay in overlays.items():
        calls = calls_per_packet(overlay, LOADS[kind], seconds)
        print_row([f"{count:.2f}" for count in [*calls, sum(calls)]], name)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--feltd", default=".build/release/feltd", help="one program, or SENDER,RELAY,RECEIVER")
    parser.add_argument("--former", action="append", default=[], help="the same, to compare with; repeatable")
    parser.add_argument("--no-nebula", action="store_true")
    parser.add_argument("--gro", action="store_true", help="the uplinks merge the datagrams that they receive")
    parser.add_argument("--system-calls", action="store_true", help="count them with perf, in separate turns")
    parser.add_argument("--rounds", type=int, default=15, help="turns of each setup and kind")
    parser.add_argument("--turn", type=float, default=1, metavar="SECONDS", help="of a stream; round trips get half")
    parser.add_argument("--json", help="file for all samples")
    return parser.parse_args()


def main() -> None:
    options = parse_options()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    samples = {}
    with ExitStack() as stack:
        programs = {f"Felt, {options.feltd}": options.feltd} | {f"former, {feltd}": feltd for feltd in options.former}
        overlays = {name: felt_lab(stack, feltd, options.gro) for name, feltd in programs.items()}
        if not options.no_nebula:
            overlays["Nebula"] = nebula_lab(stack, options.gro)
        for kind, load in LOADS.items():
            seconds = options.turn if load is stream else options.turn / 2
            turns = take_turns(overlays, load, options.rounds, seconds)
            for name, taken in turns.items():
                for turn in taken:
                    check_relayed(name, kind, turn)
                check_unfragmented(name, overlays[name])
            print_costs(kind, turns)
            if options.system_calls:
                print_system_calls(kind, overlays, seconds)
            samples[kind] = {name: [asdict(turn) for turn in taken] for name, taken in turns.items()}
    if options.json:
        Path(options.json).write_text(json.dumps(samples))


if __name__ == "__main__":
    main()
