"""Runs feltd on the machine and on its peer."""

import json
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import addresses as a
from feltlab import daemon, processes
from feltlab.felt import ask
from setups import BACKENDS, Setup
from shell import Shell

# For a loaded processor and a debug build.
TIMEOUT = 60


def wait_for(what: str, is_done: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not is_done():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {TIMEOUT} s until {what}")
        time.sleep(0.1)


class Member:
    def __init__(self, shell: Shell, setup: Setup, programs: str, space: str, flags: list[str]) -> None:
        self.shell, self.programs, self.space = shell, programs, space
        self.home = shell.folder / space
        self.home.mkdir()
        self.socket = daemon.socket_path(self.home)
        self.log = self.home / "feltd.log"
        self.flags = ["--name", space, "--key-file", f"{shell.folder}/key", *BACKENDS[setup.backend], *flags]
        self.running: list[subprocess.Popen[bytes]] = []

    def start(self) -> None:
        words = daemon.command(f"{self.programs}/feltd", *self.flags, home=self.home)
        self.running.append(self.shell.start(self.space, self.log, *words))

    def serve_names(self) -> None:
        self.running.append(self.shell.start(self.space, self.log, *self.leasectl, "names", "serve"))

    def stop(self) -> None:
        self.shell.note(f"Stop Felt's programs on the {self.space}.")
        while self.running:
            self.shell.stop(self.running.pop())

    @property
    def leasectl(self) -> list[str]:
        database = f"{self.home}/state/felt.db"
        return [
            f"{self.programs}/leasectl",
            "--socket",
            self.socket,
            "--database",
            database,
            "--timeout",
            f"{TIMEOUT}s",
        ]

    def command(self, *words: str) -> None:
        self.shell.run(self.space, *self.leasectl, *words)

    def fleet_status(self, *flags: str) -> tuple[set[str], int]:
        """The codes of all machines' problems, and the exit status."""
        ended = self.shell.attempt(self.space, *self.leasectl, "status", "--all", *flags, "--output", "json")
        if not ended.stdout:
            raise RuntimeError(f"status --all on the {self.space}: {ended.stderr.strip()}")
        return {code for report in json.loads(ended.stdout) for code in report.get("codes", [])}, ended.returncode

    def is_ready(self) -> bool:
        if self.running[0].poll() is not None:
            raise RuntimeError(f"feltd has ended on the {self.space}")
        try:
            return bool(ask(self.socket, "status")["ready"])
        except (OSError, RuntimeError):
            return False  # It is starting.

    def route(self, address: str) -> dict[str, str]:
        """The kernel's route. Empty if there is none."""
        routes = self.shell.attempt(self.space, "ip", "-json", "route", "get", address).stdout
        return dict(json.loads(routes)[0]) if routes.strip() else {}

    def wait_until_idle(self) -> None:
        """Waits until feltd has had the time to act on a change: it may put that off for a second."""
        time.sleep(1.2)
        pid = self.running[0].pid

        def is_idle() -> bool:
            used = processes.cpu_seconds(pid)
            for _ in range(4):
                time.sleep(0.05)
                if is_busy(pid):
                    return False
            return bool(processes.cpu_seconds(pid) - used < 0.01)

        wait_for("feltd is idle", is_idle)


def is_busy(pid: int) -> bool:
    """Whether one of the process's threads wants the processor, or has a child."""
    try:
        for thread in Path(f"/proc/{pid}/task").iterdir():
            children = thread / "children"
            if (thread / "stat").read_text().rsplit(")", 1)[1].split()[0] in "RD":
                return True
            if children.exists() and children.read_text():
                return True
    except (FileNotFoundError, ProcessLookupError):
        return True  # A thread has just ended.
    return False


class Cluster:
    def __init__(self, shell: Shell, setup: Setup, programs: str) -> None:
        self.setup = setup
        shell.write(shell.folder / "key", "QSBrZXkgZm9yIHRoZSBidXN5IG1hY2hpbmUncyBsYWI=\n")
        shell.run("machine", "chmod", "600", f"{shell.folder}/key")
        self.cni_file = shell.folder / "machine/felt.conflist"

        founder = ["--subnet", a.PEER_SUBNET, "--join-timeout", "0.1s", "--forward-containers"]
        flags = ["--subnet", a.SUBNET, "--join", a.PEER, "--join-timeout", f"{TIMEOUT}s", "--iface", setup.uplink]
        if setup.ipv6:
            founder += ["--ipv6-network", a.spell(a.NETWORK, 6)]
            # A machine that routes IPv6 has to say so.
            flags += ["--ipv6", "--ip-forward"]
        else:
            flags.append("--forward-containers")
        if setup.ip_masq:
            flags.append("--ip-masq")
        if setup.attachment == "cni":
            flags += ["--cni-conf", str(self.cni_file)]
        for family in setup.container_families if setup.allow_from else ():
            flags += ["--allow-from", a.spell(a.VPN, family), "--allow-from", a.spell(a.DOCKER_SUBNET, family)]
        self.peer = Member(shell, setup, programs, "peer", founder)
        self.machine = Member(shell, setup, programs, "machine", flags)
        self.peers = [self.peer]
        if setup.has_both_ways:
            far = ["--subnet", a.FAR_SUBNET, "--join", a.PEER, "--forward-containers", "--no-plain-routes"]
            self.peers.append(Member(shell, setup, programs, "far-peer", far))

    def has_path(self) -> bool:
        for family in self.setup.container_families:
            there = self.machine.route(a.spell(a.PEER_CONTAINER, family))
            back = self.peer.route(a.spell(a.WEB, family))
            if there.get("dev") != self.setup.path or back.get("dev") != self.setup.path.replace("br0", "eth0"):
                return False
            elsewhere = [a.spell(address, family) for address in (a.ROUTER, a.VPN_CLIENT)]
            if family == 4 and (there.get("gateway") in elsewhere or back.get("gateway") in elsewhere):
                return False
        return all(far.route(a.WEB).get("dev") == self.setup.tunnel for far in self.peers[1:])

    def wait_until_connected(self) -> None:
        wait_for("feltd is ready on the machine", self.machine.is_ready)
        wait_for(f"the path between the members leads through {self.setup.path}", self.has_path)
