#!/usr/bin/env python3
"""Measures a container's traffic to a device of another machine against that to a container there, by the method of
packets.py. The device is on a second LAN, and all its services are named."""

import argparse
import os
import random
import signal
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "../Integration/PythonLab"))

from commands import run
from felt import Felt
from network import Network
from packets import Pair
from rules import MEASURED


def add_device(pair: Pair, felt: Felt) -> None:
    """Gives the second machine a printer."""
    printer = f"{pair.network.space(2)}d"
    run("ip", "netns", "add", printer)
    pair.network.made.append(printer)
    pair.ip(2, f"link add lan0 up type veth peer name eth0 netns {printer}", "addr add 192.168.1.1/24 dev lan0")
    run("ip", "-n", printer, "-batch", "-", text="link set eth0 up\naddr add 192.168.1.50/24 dev eth0")
    leasectl = f"{Path(felt.binary).with_name('leasectl')} --socket {felt.socket_path(2)}"
    pair.run(2, f"{leasectl} device add printer 192.168.1.50 {MEASURED}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--feltd", default=".build/release/feltd")
    parser.add_argument("--backend", default="vxlan", choices=["vxlan", "host-gw", "wireguard"])
    parser.add_argument("--rounds", type=int, default=15)
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    pairs: dict[str, Pair] = {}
    with tempfile.TemporaryDirectory(prefix="feltbench") as folder, ExitStack() as stack:
        run("gcc", "-O2", "-o", f"{folder}/exchange", str(Path(__file__).with_name("exchange.c")))
        for name in ("container", "container beside a device", "device"):
            network = stack.enter_context(Network(2, f"feltdevices{len(pairs)}x"))
            pair = pairs[name] = Pair(network, options.backend, ipv6=False)
            felt = stack.enter_context(Felt(network, f"{folder}/{len(pairs)}", options.feltd))
            pair.start(felt, f"--backend {options.backend}")
            if name != "container":
                add_device(pair, felt)
            if name == "device":
                pair.server = (f"{network.space(2)}d", "10.244.2.224")
        os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})
        for seed in range(options.rounds):
            for pair in random.Random(seed).sample(list(pairs.values()), len(pairs)):
                pair.measure(f"{folder}/exchange")
    print("Round trips, connections and throughput, relative to a container on a machine without guests")
    for name, pair in list(pairs.items())[1:]:
        print(f"{name:28}{pair.ratios(pairs['container'])}")


if __name__ == "__main__":
    main()
