"""Runs feltd on the nodes of a network, and queries it."""

import json
import socket
import time
from pathlib import Path

from feltlab import daemon, processes
from feltlab.commands import run

# Without these flags, a new cluster's backend depends on the kernel.
VXLAN = ("--backend", "vxlan")


def open_request(path, method, params=None, timeout=None):
    """Connects to a control socket and sends a request. Raises OSError if nobody listens."""
    request = {"id": 1, "method": method} | ({} if params is None else {"params": params})
    connection = socket.socket(socket.AF_UNIX)
    try:
        connection.settimeout(timeout)
        connection.connect(path)
        connection.sendall(json.dumps(request).encode() + b"\n")
    except OSError:
        connection.close()
        raise
    return connection


def ask(path, method, params=None, timeout=2):
    """Returns the result. Raises OSError if nobody answers, and RuntimeError with feltd's message if it refuses."""
    with open_request(path, method, params, timeout) as connection, connection.makefile() as lines:
        line = lines.readline()
    if not line:
        raise ConnectionError("closed")
    answer = json.loads(line)
    if answer.get("error") is not None:
        raise RuntimeError(answer["error"])
    return answer["result"]


class Felt:
    """feltd with its defaults and a key file. All nodes have the same seeds."""

    def __init__(self, network, folder, binary, seeds=3):
        self.network, self.folder, self.binary, self.running = network, folder, binary, {}
        self.seeds = ",".join(network.address(node) for node in network.nodes[:seeds])
        self.key_file = f"{folder}/key"
        daemon.write_key(Path(self.key_file))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        processes.stop(self.running.values())

    def words(self, node):
        flags = ["--name", f"n{node}", "--key-file", self.key_file, "--join", self.seeds]
        return daemon.command(self.binary, *flags, home=f"{self.folder}/n{node}")

    def socket_path(self, node):
        return daemon.socket_path(f"{self.folder}/n{node}")

    def ask(self, node, method):
        return ask(self.socket_path(node), method)

    def start(self, nodes, *more):
        """Starts feltd on all these nodes at the same moment, with additional arguments."""
        commands = {node: (self.network.space(node), [*self.words(node), *more]) for node in nodes}
        self.running |= processes.start_together(commands, lambda node: f"{self.folder}/n{node}.log")[0]

    def settle(self, limit=300):
        """Waits until every node is ready and knows all leases."""
        deadline = time.monotonic() + limit
        for node in self.running:
            while not self.is_settled(node):
                if time.monotonic() > deadline:
                    raise TimeoutError(f"n{node} is not settled:\n" + run("tail", f"{self.folder}/n{node}.log"))
                time.sleep(0.1)

    def is_settled(self, node):
        try:
            return self.ask(node, "status")["ready"] and len(self.ask(node, "list")) == len(self.running)
        except (OSError, RuntimeError):
            return False  # It is starting.
