"""The measurements. Times are in seconds on one clock, from the cause until the last node reports it."""

import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from random import Random

import machines
from cluster import Cluster, Stalled
from feltlab import processes
from results import Results

PATIENCE = 120


@contextmanager
def counting_stalls(results: Results) -> Iterator[None]:
    """Ends the block early if the cluster stalls. Prints the reason, and records whether it did."""
    try:
        yield
    except Stalled as stall:
        print(f"stalled: {stall}", file=sys.stderr, flush=True)
        results.add("stalls", 1)
    else:
        results.add("stalls", 0)


def record_or_stall(cluster: Cluster, results: Results, key: str, cause: float, effect: float | None) -> None:
    """Records the time until an event that later steps need. Raises Stalled if the event did not happen."""
    results.add(key, since(cause, effect))
    if effect is None:
        raise Stalled(f"{cluster.system.name} did not finish '{key}' in time: {cluster.missing()}")


def started_at_once(cluster, results):
    """Starts all agents at the same moment and waits until every node knows every other."""
    opened = cluster.start(cluster.network.nodes)
    record_or_stall(cluster, results, "join", opened, cluster.wait_for_all_alive(PATIENCE, rest=0.01))
    if cluster.system.name == "felt":
        record_or_stall(cluster, results, "leases", opened, cluster.wait_for_all_leases(PATIENCE))


def since(cause, effect):
    return None if effect is None else effect - cause


def changes(cluster, results, count, rng):
    """Changes something on one node and waits until all others have reported it, for each kind of change that the
    system has."""
    agents = [process.pid for process in cluster.running.values()]
    for key, change in cluster.system.changes().items():
        cpu_before = total(cpu_with_children, agents)
        for _ in range(count):
            cluster.observer.spend(rng.uniform(0.2, 0.5))
            node = rng.choice(cluster.network.nodes)
            told = {}
            began, token = change(node, cluster.observer)
            seen = len(cluster.observer.events)

            def everybody_knows():
                nonlocal seen
                for event in cluster.observer.events[seen:]:
                    if event.kind == "change" and event.subject == token and event.node != node:
                        told.setdefault(event.node, event.time)
                seen = len(cluster.observer.events)
                return len(told) == cluster.network.count - 1

            cluster.wait(everybody_knows, PATIENCE, rest=0.001)
            complete = len(told) == cluster.network.count - 1
            results.add(f"{key}All", max(told.values()) - began if complete else None)
            results.add_all(f"{key}Node", [moment - began for moment in told.values()])
        if count:
            cluster.observer.spend(1)
            results.add(f"{key}CPU", (total(cpu_with_children, agents) - cpu_before) / count)


def cpu_with_children(pid: int) -> float:
    """Seconds, with those of the children that have ended (proc(5): cutime and cstime)."""
    with open(f"/proc/{pid}/stat") as file:
        children = file.read().rpartition(")")[2].split()[13:15]
    return processes.cpu_seconds(pid) + sum(map(int, children)) / processes.TICKS


def kills(cluster, results, count, rng):
    """Kills an agent with SIGKILL and waits until every other one has declared it failed. Then starts it again. Returns
    the agents."""
    killed_nodes = set()
    for _ in range(count):
        cluster.observer.spend(rng.uniform(1, 2))
        node = rng.choice(cluster.network.nodes)
        killed_nodes.add(node)
        name = f"n{node}"
        killed = cluster.kill(node)
        views = cluster.observer.views.values()
        failed = cluster.wait(lambda: all(name in view.failed for view in views), cluster.system.failure_limit)
        results.add("failed", since(killed, failed))
        suspicions = [event.time for event in cluster.observer.events if event.time >= killed
                      and event.kind in ("suspect", "failed") and event.subject == name]
        results.add("suspected", min(suspicions) - killed if suspicions else None)
        opened = cluster.start([node])
        record_or_stall(cluster, results, "rejoin", opened, cluster.wait_for_all_alive(PATIENCE))
    return killed_nodes


def reboot(cluster: Cluster, results: Results, rng: Random) -> None:
    """Kills an agent with SIGKILL, gives its machine an empty kernel, and starts the agent again once all others have
    declared it failed. The time runs from that start until it reports all others alive, all others report it alive,
    and, for felt, its kernel has announced a route to the subnet of every other node.

    Both systems start with the same command as before. felt keeps its state directory. serf has no state on disk and
    programs no routes: it joins through the seeds. The program stays in the page cache, and the boot ID is the same."""
    network, system, views = cluster.network, cluster.system, cluster.observer.views
    cluster.observer.spend(rng.uniform(1, 2))
    node = rng.choice(network.nodes)
    cluster.kill(node)
    machines.reboot(network, node)
    if cluster.wait(lambda: all(f"n{node}" in view.failed for view in views.values()), system.failure_limit) is None:
        raise Stalled(f"{system.name} did not declare n{node} failed in time")
    subnets = set()
    if system.name == "felt":
        system.remove_runtime_files(node)
        subnets = {system.subnet(peer) for peer in cluster.running}
        cluster.observer.add(machines.Routes(network, node))
    opened = cluster.start([node])
    back = cluster.wait(lambda: cluster.are_all_alive() and subnets <= views[node].routes, PATIENCE)
    record_or_stall(cluster, results, "reboot", opened, back)
    if system.name == "felt" and cluster.wait_for_all_leases(PATIENCE) is None:
        raise Stalled(f"felt did not confirm all leases in time after the reboot of n{node}")


def joins(cluster: Cluster, results: Results, count: int, rng: Random) -> None:
    """Starts agents one by one on machines that the cluster has never seen: each has a new name and address, an empty
    kernel and no state. The time runs from an agent's start until it reports all others alive and all others report it
    alive. For felt, a second time runs until every node also knows a confirmed lease of every other.

    The newcomers stay, so the cluster grows by one with each sample."""
    for node in machines.boot_spares(cluster.network, count):
        cluster.observer.spend(rng.uniform(1, 2))
        opened = cluster.start([node])
        record_or_stall(cluster, results, "newcomer", opened, cluster.wait_for_all_alive(PATIENCE))
        if cluster.system.name == "felt":
            record_or_stall(cluster, results, "newcomerLease", opened, cluster.wait_for_all_leases(PATIENCE))


def idle(cluster, results, seconds):
    """Measures what an idle agent costs: traffic, CPU time, wakeups, memory."""
    network, agents = cluster.network, [process.pid for process in cluster.running.values()]
    cluster.observer.spend(10)
    began, (bytes_before, packets_before) = time.monotonic(), network.sent()
    cpu_before, woken_before = total(processes.cpu_seconds, agents), list(map(processes.wakeups, agents))
    cluster.observer.spend(seconds)
    cpu_after, woken_after = total(processes.cpu_seconds, agents), list(map(processes.wakeups, agents))
    bytes_after, packets_after = network.sent()
    share = len(agents) * (time.monotonic() - began)
    results.add("bytes", (bytes_after - bytes_before) / share)
    results.add("packets", (packets_after - packets_before) / share)
    results.add("cpu", (cpu_after - cpu_before) / share * 60)
    results.add("wakeups", sum(map(processes.difference, woken_after, woken_before)) / share)
    for memory in map(processes.memory, agents):
        for key, mebibytes in memory.items():
            results.add(key, mebibytes)
    results.add("threads", total(processes.threads, agents) / len(agents))


def total(figure, agents):
    return sum(map(figure, agents))


def healing(clusters, all_results, network, seconds):
    """Cuts the network in half for both systems at once. Measures the time from the end of the cut until all nodes see
    each other."""
    network.cut()
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        for cluster in clusters:
            cluster.observer.spend(0.1)
    healed = time.monotonic()
    network.heal()
    waiting = dict(zip(clusters, all_results))
    while waiting and time.monotonic() - healed < PATIENCE:
        for cluster in list(waiting):
            if (all_alive := cluster.wait_for_all_alive(0.02)) is not None:
                waiting.pop(cluster).add("healed", max(all_alive - healed, 0))
    for cluster, results in waiting.items():
        print(f"{cluster.system.name} is not healed after {PATIENCE} s: {cluster.missing()}", file=sys.stderr)
        results.add("healed", None)


def false_failures(clusters, all_results, seconds, key):
    """Nothing fails, so every reported failure is false. Returns the number of such events on all nodes."""
    began = time.monotonic()
    while time.monotonic() - began < seconds:
        for cluster in clusters:
            cluster.observer.spend(0.1)
    for cluster, results in zip(clusters, all_results):
        results.add(f"{key}Failures", len(cluster.events_since(began, "failed")))
        results.add(f"{key}Suspicions", len(cluster.events_since(began, "suspect")))
