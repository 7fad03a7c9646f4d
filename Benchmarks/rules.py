#!/usr/bin/env python3
"""Measures what 100 allow rules cost between containers of two machines, by the method of packets.py.

Each rule opens one port, and the measured ports are added last. A second open cluster shows the noise."""

from functools import partial
from pathlib import Path

from comparison import MEASURED, compare
from feltlab.commands import run, try_run
from feltlab.felt import Felt
from feltlab.namespaces import enter
from pair import Pair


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
    if "bytes from" in try_run(*enter(pair.pod(2)), "ping", "-c", "1", "-w", "1", "10.244.1.2"):
        raise RuntimeError("the rules are not in force")


if __name__ == "__main__":
    compare(__doc__, {"open again": None, "1 rule": partial(restrict, count=1), "100 rules": partial(restrict, count=100)})
