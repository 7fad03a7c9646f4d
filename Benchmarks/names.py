#!/usr/bin/env python3
"""Measures containers' names with real daemons and dnsmasq in network namespaces: what they cost other DNS queries and
an idle cluster, how soon a change is answered everywhere, and whether a crash loop delays leases or failure detection."""

import argparse
import contextlib
import itertools
import os
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path

from feltlab import processes
from feltlab.felt import VXLAN, Felt, ask
from feltlab.namespaces import enter
from feltlab.network import GATEWAY, Network

DNSMASQ = ["dnsmasq", "-k", "-C", "/dev/null", "--pid-file=", "--no-resolv", "--no-hosts", "--address=/#/192.0.2.1"]


def query(name: str) -> bytes:
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    return b"\0\1\1\0\0\1" + bytes(6) + labels + b"\0\0\1\0\1"


def seconds_until(nodes: Iterable[int], holds: Callable[[int], bool]) -> float:
    start = time.monotonic()
    for node in nodes:
        while not holds(node):
            if time.monotonic() > start + 120:
                raise TimeoutError(f"n{node} does not follow")
            time.sleep(0.005)
    return time.monotonic() - start


def report(what: str, seconds: list[float]) -> None:
    print(f"{what}: median {statistics.median(seconds):.2f} s, worst {max(seconds):.2f} s of {len(seconds)}", flush=True)


class Cluster:
    def __init__(self, network: Network, felt: Felt, cleanup: contextlib.ExitStack) -> None:
        self.network, self.felt, self.cleanup, self.nodes = network, felt, cleanup, network.nodes
        felt.start(self.nodes, *VXLAN)
        felt.settle()
        self.prefixes = {node: felt.ask(node, "status")["lease"].rsplit(".", 1)[0] for node in self.nodes}
        self.clients = {node: network.inside(network.space(node), self.client) for node in self.nodes}
        self.start(network.switch, *DNSMASQ)

    def client(self) -> socket.socket:
        client = self.cleanup.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
        client.settimeout(5)
        client.connect((GATEWAY, 53))
        return client

    def start(self, space: str, *words: str) -> None:
        process = subprocess.Popen([*enter(space), *words], stderr=subprocess.DEVNULL)
        self.cleanup.callback(processes.stop, [process])

    def serve(self, nodes: Iterable[int]) -> None:
        leasectl = f"{os.path.dirname(self.felt.binary)}/leasectl"
        for node in nodes:
            self.start(self.network.space(node), leasectl, "--socket", self.felt.socket_path(node), "names", "serve")
        seconds_until(nodes, lambda node: self.resolves(node, "nothing") is False)

    def resolves(self, node: int, name: str) -> bool | None:
        try:
            self.clients[node].send(query(f"{name}.felt.internal"))
            return self.clients[node].recv(512)[7] > 0
        except OSError:
            return None

    def publish(self, node: int, source: str, names: list[str]) -> None:
        folder = f"{self.felt.folder}/n{node}/run/names.d"
        with open(f"{folder}/.{source}", "w") as file:
            file.writelines(f"{self.prefixes[node]}.{2 + index % 250} {name}\n" for index, name in enumerate(names))
        os.rename(f"{folder}/.{source}", f"{folder}/{source}")

    def idle(self, what: str, seconds: int) -> None:
        time.sleep(seconds / 2)
        pids = [daemon.pid for daemon in self.felt.running.values()]
        sent, woken = self.network.sent()[0], [processes.wakeups(pid) for pid in pids]
        time.sleep(seconds)
        rate = (self.network.sent()[0] - sent) / seconds / len(pids)
        wakeups = statistics.mean(processes.difference(processes.wakeups(pid), old) for pid, old in zip(pids, woken))
        memory = statistics.mean(processes.memory(pid)["rss"] for pid in pids)
        print(f"idle, {what}: {rate:.0f} bytes and {wakeups / seconds:.1f} wakeups a second, {memory:.1f} MiB resident")

    def other_queries(self) -> None:
        """Alternates between a machine that diverts queries and one that does not."""
        times: dict[int, list[int]] = {1: [], 2: []}
        question = query("www.example.test")
        for node in [1, 2] * 10_000:
            start = time.perf_counter_ns()
            self.clients[node].send(question)
            self.clients[node].recv(512)
            times[node].append(time.perf_counter_ns() - start)
        diverting, plain = (statistics.median(times[node]) / 1000 for node in (1, 2))
        print(f"another DNS query: {plain:.1f} µs without the diversion, {diverting:.1f} µs with it", flush=True)

    def change(self, number: int) -> float:
        time.sleep(0.6)
        starts = number % 2 == 0
        self.publish(self.nodes[number // 2 % len(self.nodes)], "changing", ["db"] if starts else [])
        return seconds_until(self.nodes, lambda node: self.resolves(node, "db") is starts)

    def seconds_until_logged(self, nodes: list[int], text: str, action: Callable[[], object]) -> float:
        """Reads the logs, because requests to all daemons take seconds while the cores are overloaded."""
        logs = {node: Path(f"{self.felt.folder}/n{node}.log") for node in nodes}
        sizes = {node: log.stat().st_size for node, log in logs.items()}
        start = time.monotonic()
        action()
        seconds_until(nodes, lambda node: text.encode() in logs[node].read_bytes()[sizes[node]:])
        return time.monotonic() - start

    def move(self) -> float:
        time.sleep(1)
        others = [node for node in self.nodes if node != 2]
        drain = partial(ask, self.felt.socket_path(2), "drain", {"node": "self", "force": True})
        return self.seconds_until_logged(others, "n2 holds", drain)

    def failure(self) -> float:
        *others, last = self.nodes
        kill = partial(processes.stop, [self.felt.running[last]])
        seconds = self.seconds_until_logged(others, f"n{last} is unreachable", kill)
        self.seconds_until_logged(others, f"n{last} is alive", partial(self.felt.start, [last], *VXLAN))
        time.sleep(1)
        return seconds

    @contextlib.contextmanager
    def crash_loop(self) -> Iterator[None]:
        def loop() -> None:
            for number in itertools.takewhile(lambda _: not ended.wait(0.05), itertools.count()):
                self.publish(1, "crashing", [f"crashing-{number}"])

        ended, thread = threading.Event(), threading.Thread(target=loop)
        thread.start()
        try:
            yield
        finally:
            ended.set()
            thread.join()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--programs", default=".build/release", help="the folder with feltd and leasectl")
    parser.add_argument("--nodes", type=int, default=30)
    parser.add_argument("--names", type=int, default=10_000)
    parser.add_argument("--idle", type=int, default=30, help="seconds")
    parser.add_argument("--rounds", type=int, default=7, help="moves and failures, with and without the crash loop")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with contextlib.ExitStack() as cleanup:
        # In memory, as /run is.
        folder = cleanup.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm"))
        network = cleanup.enter_context(Network(options.nodes))
        felt = cleanup.enter_context(Felt(network, folder, f"{os.path.abspath(options.programs)}/feltd"))
        cluster = Cluster(network, felt, cleanup)
        cluster.idle("no names", options.idle)
        cluster.serve([1])
        cluster.other_queries()
        cluster.serve(network.nodes[1:])
        for node in network.nodes:
            numbers = range(node - 1, options.names, options.nodes)
            cluster.publish(node, "many", [f"shop-service-{number}" for number in numbers])
        seconds_until(network.nodes, lambda node: felt.ask(node, "status")["names"]["total"] == options.names)
        # dnsmasq reads the files in order, so it has read all of them once it answers a later change.
        for number in range(2):
            cluster.change(number)
        report("a start or stop, until all machines answer it", [cluster.change(number) for number in range(40)])
        cluster.idle(f"{options.names} names", options.idle)
        for what, measure in [("a new lease", cluster.move), ("a killed daemon", cluster.failure)]:
            report(f"{what}, until all report it", [measure() for _ in range(options.rounds)])
            with cluster.crash_loop():
                report("the same beside a crash loop", [measure() for _ in range(options.rounds)])


main()
