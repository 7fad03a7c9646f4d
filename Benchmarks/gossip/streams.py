"""feltd's event streams for the benchmark."""

import ipaddress
import json
import shutil
import socket
import time
from pathlib import Path

from feltlab import felt


class Felt(felt.Felt):
    name = "felt"
    failure_limit = 60

    def words(self, node: int) -> list[str]:
        return [*super().words(node), *felt.VXLAN]

    def streams(self, node):
        """Opens the event stream, then reads what was known before. Raises OSError while the daemon does not answer
        yet."""
        # A daemon that is starting refuses this. The observer takes no times while it waits, so it must not ask for the
        # status, which surveys the machine.
        self.ask(node, "members")
        path, heard = self.socket_path(node), set()
        watch = felt.open_request(path, "watch")
        try:
            # Only the events after the first line are sent, so the lists must not be older than that.
            watch.recv(1, socket.MSG_PEEK)
            return [Lines(node, watch, Lines.event, heard)] + [
                Lines(node, felt.open_request(path, method), take, heard)
                for method, take in (("members", Lines.members), ("list", Lines.leases))]
        except OSError:
            watch.close()
            raise

    def subnet(self, node: int) -> str:
        """The node's subnet, from the file that it writes for container runtimes."""
        lines = Path(f"{self.folder}/n{node}/subnet.env").read_text().splitlines()
        settings = dict(line.split("=", 1) for line in lines)
        return str(ipaddress.ip_interface(settings["FLANNEL_SUBNET"]).network)

    def remove_runtime_files(self, node: int) -> None:
        """Removes the files that the packaged service keeps in /run, which a reboot empties."""
        shutil.rmtree(f"{self.folder}/n{node}/run")
        Path(f"{self.folder}/n{node}/subnet.env").unlink()

    def changes(self):
        return {"change": self.change}

    def change(self, node, observer):
        """Changes the machine's address, and with it its record. Returns the time, and what the other nodes will
        report."""
        to_second = node not in self.network.moved
        token = self.network.second_address(node) if to_second else self.network.address(node)
        started = time.monotonic()
        self.network.move(node, to_second)
        return started, f"n{node} {token}"


class Lines:
    """JSON lines of the control socket. `heard` contains the subjects of past events, because an answer that is read
    after them may be older."""

    MEMBER = {"memberAlive": "alive", "memberSuspect": "suspect", "memberUnreachable": "failed", "memberLeft": "left",
              "leaseAdded": "lease", "leaseRemoved": "unlease"}
    LIVENESS = {"alive": "alive", "suspect": "suspect", "unreachable": "failed", "left": "left"}

    def __init__(self, node, connection, take, heard):
        self.node = node
        self.socket = connection
        self.take = take
        self.heard = heard
        self.rest = b""

    def feed(self, more):
        *lines, self.rest = (self.rest + more).split(b"\n")
        for line in lines:
            yield from self.take(self, json.loads(line)["result"])

    def event(self, result):
        kind, subject = result["kind"], result.get("node")
        if kind in self.MEMBER:
            self.heard.add((kind.startswith("lease"), subject))
            yield self.MEMBER[kind], subject
        elif kind == "addressChanged":
            yield "change", f"{subject} {result['message'].split()[-1]}"

    def members(self, result):
        for member in result:
            if member["node"] != f"n{self.node}" and (False, member["node"]) not in self.heard:
                yield self.LIVENESS[member["liveness"]], member["node"]

    def leases(self, result):
        for lease in result:
            if not lease["self"] and lease["class"] != "tentative" and (True, lease["node"]) not in self.heard:
                yield "lease", lease["node"]
