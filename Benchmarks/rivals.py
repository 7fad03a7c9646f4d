#!/usr/bin/env python3
"""Compares Felt with Nebula, wireguard-go and Docker Swarm: the processor time for a round trip and for a gigabyte
between containers within one LAN, in turns, and the outage after a relay has lost power.

Needs root, and what `make bench-rivals` provides."""

import argparse
import json
import re
import signal
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import asdict
from pathlib import Path
from statistics import median

from contenders import start_felt, start_nebula, start_wireguard_go
from dead_relay import outage
from overlay import ENDS, Overlay
from pair import DEVICES
from swarm import start_swarm
from traffic import Turn, round_trips, stream, take_turns

Start = Callable[[Overlay], object]


def felt_in_lan(feltd: str, backend: str, tunnel: str) -> Start:
    def start(overlay: Overlay) -> None:
        start_felt(overlay, dict.fromkeys(ENDS, feltd), "--backend", backend, "--ip-masq")
        for node, peer in (ENDS, ENDS[::-1]):
            overlay.pair.await_output(node, f"ip route show 10.244.{peer}.0/24", f" dev {DEVICES[tunnel]} ")

    return start


def lan_setups(feltd: str) -> dict[str, tuple[Start, str]]:
    """How each setup starts, and who encrypts."""
    return {
        "Felt, auto": (felt_in_lan(feltd, "auto", "host-gw"), "nobody within a LAN"),
        "Felt, vxlan": (felt_in_lan(feltd, "vxlan", "vxlan"), "nobody"),
        "Swarm's overlay": (start_swarm, "nobody"),
        "Nebula": (start_nebula, "Nebula, with AES-GCM"),
        "wireguard-go": (start_wireguard_go, "wireguard-go, with ChaCha20-Poly1305"),
    }


def processor_time(turns: list[Turn]) -> float:
    """Of both machines: the containers' programs, the daemons, and the kernel's work on the packets."""
    return median(turn.programs + sum(turn.daemons.values()) + turn.deferred for turn in turns)


def compare_in_lan(options: argparse.Namespace) -> dict[str, object]:
    setups = {name: setup for name, setup in lan_setups(options.feltd).items() if re.search(options.only, name)}
    with ExitStack() as stack:
        overlays = {name: Overlay(stack) for name in setups}
        for name, (start, _) in setups.items():
            if options.split:
                overlays[name].split_batches(gro=True)
            start(overlays[name])
        trips = take_turns(overlays, round_trips, options.rounds, options.turn / 2)
        streams = take_turns(overlays, stream, options.rounds, options.turn)
    print(f"{'Within a LAN:':18}{'a round trip, µs':>20}{'a gigabyte':>20}")
    print(f"{'':18}{'processor':>10}{'elapsed':>10}{'processor s':>13}{'Gbit/s':>7}  who encrypts")
    for name, (_, encrypter) in setups.items():
        trip = f"{processor_time(trips[name]) * 1e6:10.0f}{median(turn.elapsed for turn in trips[name]) * 1e6:10.0f}"
        gigabyte = f"{processor_time(streams[name]):13.2f}{8 / median(turn.elapsed for turn in streams[name]):7.2f}"
        print(f"{name:18}{trip}{gigabyte}  {encrypter}", flush=True)
    kinds = {"round trip": trips, "gigabyte": streams}
    return {kind: {name: list(map(asdict, turns[name])) for name in turns} for kind, turns in kinds.items()}


def compare_dead_relays(options: argparse.Namespace) -> dict[str, object]:
    """Each fault gets its own machines. They mostly wait, so all faults are measured at once."""

    def start_relayed_felt(overlay: Overlay) -> None:
        start_felt(overlay, dict.fromkeys(overlay.network.nodes, options.feltd), "--backend", "wireguard")

    starts: dict[str, Start] = {"Felt": start_relayed_felt, "Nebula": start_nebula}
    names = [name for name in starts if re.search(options.only, name)]
    with ExitStack() as stack:
        labs = [(name, Overlay(stack, relays=2)) for name in names * options.faults]
        for name, overlay in labs:
            starts[name](overlay)
        with ThreadPoolExecutor(1 + len(labs)) as pool:
            measured = [(name, pool.submit(outage, overlay)) for name, overlay in labs]
    outages = {name: sorted(seconds.result() for owner, seconds in measured if owner == name) for name in names}
    print("Seconds without UDP after one of two relays has lost power. Both encrypt from end to end.")
    for name, seconds in outages.items():
        print(f"{name:18}median {median(seconds):4.1f} of", " ".join(f"{each:.1f}" for each in seconds))
    return {"dead relay": outages}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--feltd", default=".build/release/feltd")
    parser.add_argument("--only", default="", help="a regular expression for some of the setups")
    parser.add_argument("--split", action="store_true", help="the uplinks split batches, and merge packets with GRO")
    parser.add_argument("--rounds", type=int, default=15, help="turns of each setup and kind in the LAN; 0 skips them")
    parser.add_argument("--turn", type=float, default=0.5, metavar="SECONDS", help="of a stream; round trips get half")
    parser.add_argument("--faults", type=int, default=5, help="dead relays for each setup; 0 skips them")
    parser.add_argument("--json", help="file for all samples")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    samples: dict[str, object] = {}
    if options.rounds:
        samples |= compare_in_lan(options)
    if options.faults:
        samples |= compare_dead_relays(options)
    if options.json:
        Path(options.json).write_text(json.dumps(samples))


if __name__ == "__main__":
    main()
