#!/usr/bin/env python3
"""Injects random faults, from a seed, into real feltd processes in network namespaces, while their pods ping each
other.

Each round injects and ends faults at random for some time. Then it ends all of them, and the cluster must recover
within a time limit.
A failure prints the command that repeats the run, and keeps logs, databases and kernel state. Needs root, iproute2,
nftables, gcc and /dev/net/tun."""

import json
import sys

from storm import Storm, parser


def arguments():
    given = parser(__doc__, minutes=5, nodes=8, keep=".build/chaos")
    given.add_argument("--round", type=float, default=40, help="seconds of faults before everything must be right again")
    given.add_argument("--only", help="faults to choose from, with commas")
    given.add_argument("--json", help="file for the figures")
    options = given.parse_args()
    options.tight = True
    return options


def main():
    options = arguments()
    with Storm(options) as storm:
        good = storm.run()
    report = storm.report()
    print(json.dumps(report, indent=1))
    if options.json:
        with open(options.json, "w") as file:
            json.dump(report, file, indent=1)
    if not good:
        again = f"make storm SEED={options.seed} MINUTES={options.minutes:g} NODES={options.nodes}"
        print(f"chaos: FAILED with seed {options.seed}; again: {again}", file=sys.stderr)
    return 0 if good else 1


if __name__ == "__main__":
    sys.exit(main())
