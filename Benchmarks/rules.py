#!/usr/bin/env python3
"""Measures what 100 allow rules cost between containers of two machines, by the method of packets.py.

Each rule opens one port, and the measured ports are added last. A second open cluster shows the noise."""

import argparse
import os
import random
import signal
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "../Integration/PythonLab"))

from commands import run, try_run
from felt import Felt
from network import Network
from packets import Pair

# For ping, iperf3 and exchange.c.
MEASURED = "icmp,tcp/5201-65535,udp/5201-65535"


def restrict(pair: Pair, felt: Felt, count: int) -> None:
    def leasectl(line: str) -> None:
        run(str(Path(felt.binary).with_name("leasectl")), "--socket", felt.socket_path(1), *line.split())

    groups = [f"g{number}" for number in range(10)]
    leasectl("access enable --wait")
    for node in ("n1", "n2"):
        leasectl(f"node groups {node} {','.join(node + group for group in groups)}")
    for number in range(count):
        services = MEASURED if number == count - 1 else f"tcp/{1000 + 2 * number}"
        leasectl(f"allow n1{groups[number // 10]} n2{groups[number % 10]} {services}")
    leasectl("allow all all --remove --wait")
    run("sleep", "3")
    if "bytes from" in try_run("ip", "netns", "exec", pair.pod(2), "ping", "-c", "1", "-w", "1", "10.244.1.2"):
        raise RuntimeError("the rules are not in force")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--feltd", default=".build/release/feltd")
    parser.add_argument("--backend", default="vxlan", choices=["vxlan", "host-gw", "wireguard"])
    parser.add_argument("--rounds", type=int, default=31)
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    pairs: dict[str, Pair] = {}
    with tempfile.TemporaryDirectory(prefix="feltbench") as folder, ExitStack() as stack:
        run("gcc", "-O2", "-o", f"{folder}/exchange", str(Path(__file__).with_name("exchange.c")))
        for name, count in {"open": 0, "open again": 0, "1 rule": 1, "100 rules": 100}.items():
            network = stack.enter_context(Network(2, f"feltrules{len(pairs)}x"))
            pairs[name] = Pair(network, options.backend, ipv6=False)
            felt = stack.enter_context(Felt(network, f"{folder}/{len(pairs)}", options.feltd))
            pairs[name].start(felt, f"--backend {options.backend}")
            if count:
                restrict(pairs[name], felt, count)
        os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})
        os.nice(-20)
        for seed in range(options.rounds):
            for pair in random.Random(seed).sample(list(pairs.values()), len(pairs)):
                pair.measure(f"{folder}/exchange")
    print("Round trips, connections and throughput, relative to an open cluster")
    for name, pair in list(pairs.items())[1:]:
        print(f"{name:12}{pair.ratios(pairs['open'])}")


if __name__ == "__main__":
    main()
