#!/usr/bin/env python3
"""Measures what a round trip, a connection and a megabyte cost between containers of two machines: with each backend and
all of Felt's rules, and on the same path made by hand.

The reference has flannel's entries and rules. For WireGuard it is a tunnel made with wg(8), and both sides have Docker's
rules. A second reference is the control: it shows the noise. Needs root, and the packages of `make bench-dataplane`."""

import argparse
import json
import re
import signal
import sys
import tempfile
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from feltlab.commands import try_run
from feltlab.felt import Felt
from feltlab.namespaces import has_wireguard
from feltlab.network import Network
from pair import MTUS, Pair
from turns import KINDS, Costs, add_options, measure, speeds, surcharges

# The name, the tunnel that must carry the packets, and feltd's flags.
FELT = [
    ("host-gw", "host-gw", "--backend host-gw"),
    ("direct routing", "host-gw", "--direct-routing"),
    ("auto", "host-gw", "--backend auto"),
    ("vxlan", "vxlan", "--backend vxlan"),
    ("vxlan without its filter", "vxlan", "--backend vxlan --no-tunnel-filter"),
    ("wireguard", "wireguard", "--backend wireguard"),
    ("wireguard by default", "wireguard", ""),
]


@dataclass(frozen=True)
class Setup:
    tunnel: str
    # Empty if the path is made by hand.
    feltd: str = ""
    flags: str = ""
    has_rules: bool = True


def choose_setups(options: argparse.Namespace) -> dict[str, Setup]:
    """Each chosen setup brings its reference and the control."""
    setups = {f"Felt, {name}": Setup(tunnel, options.feltd, flags) for name, tunnel, flags in FELT}
    for tunnel in MTUS:
        if options.former:
            setups[f"former, {tunnel}"] = Setup(tunnel, options.former, f"--backend {tunnel}")
        setups[f"no rules, {tunnel}"] = Setup(tunnel, has_rules=False)
    chosen = {name: setup for name, setup in setups.items() if re.search(options.only, name)}
    if any(setup.tunnel == "wireguard" for setup in chosen.values()) and (obstacle := wireguard_obstacle()):
        print(f"WireGuard is not measured: {obstacle}.")
        chosen = {name: setup for name, setup in chosen.items() if setup.tunnel != "wireguard"}
    for tunnel in {setup.tunnel for setup in chosen.values()}:
        chosen |= {f"{role}, {tunnel}": Setup(tunnel) for role in ("reference", "control")}
    return dict(sorted(chosen.items(), key=lambda item: item[1].tunnel))


def wireguard_obstacle() -> str:
    if try_run("systemd-detect-virt", "--vm").strip() == "qemu":
        return "the processor is emulated"
    return "" if has_wireguard() else "this kernel lacks it"


def build(setup: Setup, ipv6: bool, stack: ExitStack) -> Pair:
    pair = Pair(stack.enter_context(Network(2)), setup.tunnel, ipv6)
    has_docker = setup.has_rules and setup.tunnel == "wireguard"
    if has_docker:
        pair.add_dockers_rules()
    if setup.feltd:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="feltbench"))
        felt = stack.enter_context(Felt(pair.network, folder, setup.feltd))
        pair.start(felt, setup.flags)
        pair.serve_names(felt)
        return pair
    pair.connect_by_hand()
    if has_docker:
        pair.open_dockers_firewall()
    elif setup.has_rules:
        pair.add_flannels_rules()
    return pair


def print_table(setups: dict[str, Setup], costs: dict[str, Costs]) -> None:
    print("For a round trip, a connection and a megabyte:")
    print(f"{'':32}{'microseconds':>24}{'more than the reference':>26}{'relative speed':>20}")
    for name, setup in setups.items():
        own, reference = costs[name], costs[f"reference, {setup.tunnel}"]
        times = "".join(f"{median(own[kind]):8.1f}" for kind in KINDS)
        print(f"{name:32}{times}{surcharges(own, reference):>26}{speeds(own, reference):>20}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--feltd", default=".build/release/feltd")
    parser.add_argument("--former", help="feltd of another release, to compare with")
    parser.add_argument("--only", default="", help="a regular expression for some of the setups")
    parser.add_argument("--ipv6", action="store_true", help="the containers use IPv6")
    parser.add_argument("--json", help="file for all samples")
    add_options(parser)
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    setups = choose_setups(options)
    if not setups:
        parser.error(f"--only {options.only} leaves nothing to measure; try a name such as vxlan")
    costs = measure(list(setups), lambda name, stack: build(setups[name], options.ipv6, stack), options)
    print_table(setups, costs)
    if options.json:
        Path(options.json).write_text(json.dumps(costs))


if __name__ == "__main__":
    main()
