#!/usr/bin/env python3
"""Shows where two builds of `leasectl network` differ: compare.py OLD_LEASECTL NEW_LEASECTL

Both run against the fake runtimes in this folder: in each situation, with each option, and with each changing command
failing in turn. Their changing commands, output, exit status and files are compared. It needs root.
"""

import difflib
import itertools
import os
import shutil
import subprocess
import sys
from pathlib import Path

FAKES = Path(__file__).resolve().parent
WORK = Path("/run/compare")
CNI = Path("/var/lib/cni")

RUNTIMES = [
    ("docker", {}),
    ("docker", {"version": "20.10.24"}),
    ("docker", {"version": "29.7.2", "firewall": "nftables"}),
    ("podman", {"version": "3.0.1"}),
    ("podman", {"version": "3.4.4"}),
    ("podman", {"version": "4.3.1"}),
    ("podman", {}),
    ("podman", {"dns": ""}),
    ("incus", {}),
    ("lxd", {}),
]

LABEL = "10.244.7.1/24 mtu 1450 nat false"
IPV6 = "FLANNEL_IPV6_SUBNET=fd00:7::1/64"
GUESTS = "FELT_GUESTS=10.244.7.224/27"
BOUND = {"mode-web": "3da41168385b"}
WAITING = {"waiting": "old alias fixed=10.244.7.9 mac=02:00:00:00:00:09\n"}
CROWD = {"containers": " ".join(f"c{n}" for n in range(96)), "range": "10.244.7.0/25", "end": "10.244.7.127"}
REFUSED = {"labels": ', "felt.ipv6-refused": "version 26.1.5+dfsg1 forwarding false enabled true"'}
# The settings of the fake, and `lease`: lines that replace those of subnet.env.
SITUATIONS = {
    "none": {"containers": ""},
    "none, IPv6": {"containers": "", "lease": IPV6},
    "none, orphans": {},
    "none, waiting": {"containers": "", **WAITING},
    "none, subnet in use": {"lease": "FLANNEL_SUBNET=127.0.0.1/8"},
    "foreign": {"label": ""},
    "fitting": {"label": LABEL + " guests"},
    "fitting, waiting": {"label": LABEL, **WAITING},
    "without IPv6": {"label": LABEL + " ipv6 fd00:7::/64", "lease": IPV6, **REFUSED, **WAITING},
    "another MTU": {"label": LABEL, "lease": "FLANNEL_MTU=1400", "mac": "02:00:00:00:00:01"},
    "another MTU, bound": {"label": LABEL, "lease": "FLANNEL_MTU=1400", **BOUND},
    "another subnet": {"label": LABEL, "lease": "FLANNEL_SUBNET=10.244.9.1/24", **WAITING},
    "another subnet, bound": {"label": LABEL, "lease": "FLANNEL_SUBNET=10.244.9.1/24", **BOUND},
    "gains IPv6": {"label": LABEL, "lease": IPV6},
    "loses IPv6": {"label": LABEL + " ipv6 fd00:7::/64 guests"},
    "improvable": {"label": LABEL, "lease": GUESTS},
    "improvable, bound": {"label": LABEL, "lease": GUESTS, **BOUND},
    "crowded": {"label": LABEL + " guests", **CROWD},
}
OPTIONS = ["", "--force", "--dry-run", "--dry-run --force", "-o json", "unattended"]
REASONS = {
    "connect": ["No such container: x", "already exists in network", "no network matching network mode 3da4"],
    "disconnect": ["container is not connected to network felt"],
}


def transcript(program, runtime, settings, option):
    """Runs the command, and again after a failure. Returns all that is compared, and the first run's changes."""
    for folder in (WORK, CNI):
        shutil.rmtree(folder, ignore_errors=True)
    (WORK / "state").mkdir(parents=True)
    settings = {"containers": "off db web", "lease": "", **settings}
    for name, text in settings.items():
        (WORK / name).write_text(text)
    lease = ["FLANNEL_SUBNET=10.244.7.1/24", "FLANNEL_MTU=1450", "FLANNEL_IPMASQ=true", settings["lease"]]
    (WORK / "subnet.env").write_text("\n".join(lease) + "\n")
    if "waiting" in settings and runtime in ("docker", "podman"):
        (WORK / f"state/unconnected-{runtime}-felt").write_text(settings["waiting"])
    environment = {"PATH": f"{FAKES}:/usr/bin:/bin", "FAKE_RUNTIME": str(WORK)}
    if option == "unattended":
        environment["FELT_UNATTENDED"], option = "1", ""
    command = [program, "--database", f"{WORK}/state/felt.db", "network", runtime, *option.split()]
    command += ["--subnet-file", f"{WORK}/subnet.env"]
    lines, first_changes = [], None
    for _ in range(2 if "failing" in settings else 1):
        (WORK / "changes").write_text("")
        run = subprocess.run(command, check=False, env=environment, capture_output=True, text=True, timeout=120)
        changes = (WORK / "changes").read_text().splitlines()
        first_changes = changes if first_changes is None else first_changes
        (WORK / "failing").unlink(missing_ok=True)
        lines += [*changes, f"status {run.returncode}", *run.stdout.splitlines(), *run.stderr.splitlines()]
        lines += [f"{file.name}: {file.read_text()!r}" for file in sorted((WORK / "state").iterdir())]
        lines += map(str, sorted(CNI.rglob("*")))
    return lines, first_changes


def failures(changes):
    """The settings with which each of these commands fails, for each reason that leasectl tells apart."""
    for number, change in enumerate(changes, start=1):
        for reason in ["busy", *REASONS.get(change.split()[1], [])]:
            yield {"failing": str(number), "reason": f"Error: {reason}"}


def compare(old, new):
    cases = differences = 0
    broken = set()
    for (runtime, own), (title, situation), option in itertools.product(RUNTIMES, SITUATIONS.items(), OPTIONS):
        variants = [{}]
        for failure in variants:
            settings = {**own, **situation, **failure}
            before, changes = transcript(old, runtime, settings, option)
            after, _ = transcript(new, runtime, settings, option)
            plan = (runtime, title, *changes)
            if not failure and plan not in broken and title != "crowded":
                broken.add(plan)
                variants += failures(changes)
            cases += 1
            if before != after:
                differences += 1
                print(f"\n{runtime} {own}, {title} {option} {failure}")
                print(*list(difflib.unified_diff(before, after, n=0, lineterm=""))[2:], sep="\n", flush=True)
    print(f"{differences} of {cases} cases differ")
    return 1 if differences else 0


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    if not os.environ.get("FELT_IN_NAMESPACE"):
        script = 'mount -t tmpfs none /run; mount -t tmpfs none /var/lib; ip link set lo up; FELT_IN_NAMESPACE=1 "$@"'
        os.execvp("unshare", ["unshare", "--mount", "--net", "sh", "-ec", script, "-", sys.executable, *sys.argv])
    sys.exit(compare(*map(os.path.abspath, sys.argv[1:])))
