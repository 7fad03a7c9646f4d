"""Four machines that look the same to feltd on every host, so that a recorded identity is at home on them."""

import json
import subprocess
import time
from pathlib import Path

from feltlab import daemon, processes
from feltlab.commands import run
from feltlab.felt import VXLAN, ask
from feltlab.field import Field
from feltlab.namespaces import enter

MACHINE = """
    [ ! -e /etc/machine-id ] || mount --bind /dev/null /etc/machine-id
    for folder in /sys/class/dmi /sys/firmware /run/systemd; do [ ! -d $folder ] || mount -t tmpfs none $folder; done
"""


def wait_until(what, condition):
    deadline, problem = time.monotonic() + 60, None
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except (OSError, RuntimeError) as error:
            problem = error
        time.sleep(0.2)
    raise TimeoutError(f"waited a minute until {what}") from problem


class Lab(Field):
    def __init__(self, folder, programs):
        super().__init__(4)
        self.folder, self.programs, self.running = folder, programs, {}
        for node in self.nodes:
            self.home(node).mkdir()

    def __exit__(self, failure, *_):
        processes.stop(self.running.values())
        if failure:
            for log in sorted(self.folder.glob("*.log")):
                print(f"===== {log.name}\n{run('tail', '-n', '30', str(log))}")
        super().__exit__()

    def home(self, node):
        return self.folder / f"n{node}"

    def state(self, node):
        return self.home(node) / "state"

    def socket(self, node):
        return Path(daemon.socket_path(self.home(node)))

    def on(self, node, *words):
        return [*enter(self.space(node), MACHINE), *map(str, words)]

    def spawn(self, node, program, *words, variables=()):
        path = self.programs / program
        words = daemon.command(path, *words, home=self.home(node)) if program == "feltd" else [path, *words]
        command = self.on(node, "env", *variables, *words)
        self.running[node, program] = processes.start(command, self.folder / f"{program}{node}.log")

    def start(self, node, *words):
        self.spawn(node, "feltd", "--name", f"n{node}", *words)
        wait_until(f"n{node} is ready", lambda: self.is_ready(node))

    def is_ready(self, node):
        status = self.running[node, "feltd"].poll()
        assert status is None, f"feltd of n{node} has ended with status {status}"
        return ask(str(self.socket(node)), "status", timeout=5)["ready"]

    def start_cluster(self, count, *settings):
        """With VXLAN, so that a kernel without WireGuard can check the record."""
        self.start(1, *VXLAN, *settings)
        token = self.leasectl(1, "token").strip()
        for node in range(2, count + 1):
            self.start(node, "--join", token)
        wait_until("n1 knows all leases", lambda: len(self.json(1, "list")) == count)

    def enable_access(self, node):
        """Returns the recovery code."""
        wait_until("access can be enabled", lambda: self.leasectl(node, "access", "enable", "--dry-run"))
        return self.json(node, "access", "enable", "--wait")["recoveryCode"]

    def stop(self, node):
        self.running[node, "feltd"].terminate()
        self.running[node, "feltd"].wait(60)

    def leasectl(self, node, *words, statuses=(0,), text=""):
        places = ["--socket", self.socket(node), "--database", self.state(node) / "felt.db"]
        command = self.on(node, self.programs / "leasectl", *words, *places)
        ended = subprocess.run(command, input=text, capture_output=True, encoding="utf-8", timeout=90, check=False)
        if ended.returncode not in statuses:
            raise RuntimeError(f"leasectl {words}: exit status {ended.returncode}\n{ended.stdout}{ended.stderr}")
        return ended.stdout

    def json(self, node, *words):
        """Status 5 reports a fault, and the output is complete."""
        return json.loads(self.leasectl(node, *words, "-o", "json", statuses=(0, 5)))
