#!/usr/bin/env python3
"""Measures a container's traffic to a device of another machine against that to a container there, by the method of
packets.py. The device is on a second LAN, and all its services are named."""

from pathlib import Path

from comparison import MEASURED, compare
from feltlab.felt import Felt
from feltlab.namespaces import ip
from pair import Pair


def add_device(pair: Pair, felt: Felt) -> None:
    """Gives the second machine a printer."""
    printer = f"{pair.network.space(2)}d"
    pair.network.add(printer)
    pair.ip(2, f"link add lan0 up type veth peer name eth0 netns {printer}", "addr add 192.168.1.1/24 dev lan0")
    ip(printer, "link set eth0 up", "addr add 192.168.1.50/24 dev eth0")
    leasectl = f"{Path(felt.binary).with_name('leasectl')} --socket {felt.socket_path(2)}"
    pair.run(2, f"{leasectl} device add printer 192.168.1.50 {MEASURED}")


def call_device(pair: Pair, felt: Felt) -> None:
    add_device(pair, felt)
    pair.server = (f"{pair.network.space(2)}d", "10.244.2.224")


if __name__ == "__main__":
    compare(__doc__, {"container beside a device": add_device, "device": call_device})
