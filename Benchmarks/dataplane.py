#!/usr/bin/env python3
"""Measures Felt's data plane on one machine: its changes of the kernel, compared with those of ip and bridge and with
the kernel's own time; the start of feltd and its repairs with many peers; and its CPU time when idle. Needs root,
iproute2 and nftables."""

import argparse
import ipaddress
import json
import os
import shutil
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import time
from statistics import median

from feltlab import daemon, processes
from feltlab.commands import run, try_run
from feltlab.network import GATEWAY, Network

PARTS = ["entries", "start", "repair", "rest"]
STEPS = ["add", "change", "remove"]
REPAIR_PEERS = 1_000
# Everything that feltd puts into the kernel, without values that change when the device is made again.
STATE = """
    ip -d link show flannel.1 | sed 's/^[0-9]*: //; s/qlen.*//'; ip -4 -o addr show flannel.1 | cut -d' ' -f2-7
    ip route show proto 70; ip neigh show dev flannel.1 nud permanent | sort; bridge fdb show dev flannel.1 | sort"""


def subnet(peer):
    return str(ipaddress.IPv4Address("10.128.0.0") + (peer << 8))


def hardware_address(peer, generation=0):
    return "02:" + ":".join(f"{byte:02x}" for byte in (peer + (generation << 20)).to_bytes(5, "big"))


def endpoint(peer, generation=0):
    return str(ipaddress.IPv4Address("198.18.0.0") + peer + (generation << 16))


def entries(step, peers):
    """The changes of a step: the table, whether the entry is added or deleted, its peer, and the generation of the
    peer's addresses."""
    changes = {
        "add": [("neigh", True, 0), ("fdb", True, 0), ("route", True, 0)],
        "change": [("fdb", True, 1), ("neigh", True, 1), ("fdb", False, 0)],
        "remove": [("route", False, 1), ("fdb", False, 1), ("neigh", False, 1)],
    }
    return [(table, puts, peer, generation) for table, puts, generation in changes[step] for peer in range(1, peers + 1)]


def metric(peer, peers):
    """In networks of more than 1,024 subnets, Felt's routes have metrics."""
    return peer + 1 if peers >= 1_024 else 0


def command(table, puts, peer, generation, metric):
    """The change as a line for `ip -batch` or `bridge -batch`."""
    words = {
        "neigh": f"{subnet(peer)} lladdr {hardware_address(peer, generation)} dev flannel.1 nud permanent",
        "fdb": f"{hardware_address(peer, generation)} dev flannel.1 dst {endpoint(peer, generation)} self permanent",
        "route": f"{subnet(peer)}/24 via {subnet(peer)} dev flannel.1 onlink proto 70" + (f" metric {metric}" if metric else ""),
    }
    return f"{table} {'replace' if puts else 'del'} {words[table]}\n"


def message(kind, flags, header, **attributes):
    """A netlink message (netlink(7)). The name of an attribute is a letter and its number."""
    body = header
    for name, value in attributes.items():
        body += struct.pack("=HH", 4 + len(value), int(name[1:])) + value + bytes(-len(value) % 4)
    return struct.pack("=IHHII", 16 + len(body), kind, flags, 0, 0) + body


def change_message(device, table, puts, peer, generation, metric):
    """The change as feltd sends it (rtnetlink(7))."""
    base, link = socket.inet_aton(subnet(peer)), struct.pack("=i", device)
    flags = 0x501 if puts else 1  # NLM_F_REQUEST, NLM_F_CREATE and NLM_F_REPLACE.
    if table == "route":
        header = struct.pack("=BBBBBBBBI", socket.AF_INET, 24, 0, 0, 254, 70, 0, 1, 4)  # Main table, unicast, on-link.
        return message(24 if puts else 25, flags, header, a1=base, a5=base, a4=link, a6=struct.pack("=I", metric))
    family, own = (socket.AF_INET, 0) if table == "neigh" else (socket.AF_BRIDGE, 2)  # NTF_SELF.
    header = struct.pack("=BxxxiHBB", family, device, 0x80, own, 0)  # NUD_PERMANENT.
    hardware = bytes.fromhex(hardware_address(peer, generation).replace(":", ""))
    target = base if table == "neigh" else socket.inet_aton(endpoint(peer, generation))
    return message(28 if puts else 29, flags, header, a1=target, a2=hardware)


class Bench:
    def __init__(self, options, folder):
        self.options = options
        self.folder = folder
        self.figures = []
        self.started = []

    def report(self, name, samples, limit=None, unit="ms"):
        """Prints the median and adds it to the JSON figures."""
        value = median(samples)
        figure = {"name": name, "unit": unit, "median": round(value, 4), "samples": [round(s, 4) for s in samples]}
        if limit is not None:
            figure |= {"limit": limit, "within": value <= limit}
        self.figures.append(figure)
        verdict = "" if limit is None else f"{'within' if value <= limit else 'NOT WITHIN'} {limit}"
        print(f"  {name:<72}{value:>10.2f} {unit:<6} {verdict}", flush=True)
        return value

    # Entries

    def measure_entries(self, peers):
        """Felt's time is that of a whole reconciliation: read the tables, compare, send. The kernel's time is that of
        the same messages, prepared in advance, and of reading the tables without parsing them."""
        samples = {(who, step): [] for who in ("Felt", "kernel", "batch") for step in STEPS}
        for _ in range(self.options.rounds * (5 if peers <= 1_000 else 1)):
            try_run("ip", "link", "del", "flannel.1")
            for step, line in zip(STEPS, run(self.options.entries, str(peers)).split()):
                samples["Felt", step].append(float(line))
            for who, change in (("kernel", self.change_by_messages), ("batch", self.change_by_batch)):
                self.make_device()
                for step in STEPS:
                    samples[who, step].append(change(step, peers))
        print(f"\n{peers} peers: a route, a neighbour and a forwarding entry for each")
        for step in STEPS:
            felt = self.report(f"{peers} {step}: Felt, whole reconciliation", samples["Felt", step])
            kernel = self.report(f"{peers} {step}: the kernel's part, reading and sending", samples["kernel", step])
            batch = self.report(f"{peers} {step}: ip -batch and bridge -batch", samples["batch", step])
            self.report(f"{peers} {step}: Felt / the kernel's part", [felt / kernel], 1.5, "")
            self.report(f"{peers} {step}: Felt / (ip -batch and bridge -batch)", [felt / batch], 0.5, "")

    def make_device(self):
        try_run("ip", "link", "del", "flannel.1")
        run("ip", "link", "add", "flannel.1", "type", "vxlan", "id", "1", "dev", "eth0", "dstport", "8472", "nolearning")
        run("ip", "link", "set", "flannel.1", "up")

    def change_by_batch(self, step, peers):
        lines = [command(*entry, metric(entry[2], peers)) for entry in entries(step, peers)]
        forwarding = "".join(line for line in lines if line.startswith("fdb"))
        others = "".join(line for line in lines if not line.startswith("fdb"))
        started = time.monotonic()
        run("bridge", "-batch", "-", text=forwarding)
        run("ip", "-batch", "-", text=others)
        return (time.monotonic() - started) * 1000

    def change_by_messages(self, step, peers):
        device = socket.if_nametoindex("flannel.1")
        messages = [change_message(device, *entry, metric(entry[2], peers)) for entry in entries(step, peers)]
        # Like feltd, asks for an acknowledgement (NLM_F_ACK) only with the last message of each send.
        sends = [messages[start:start + 800] for start in range(0, len(messages), 800)]
        sends = [b"".join(part[:-1]) + part[-1][:6] + bytes([part[-1][6] | 4]) + part[-1][7:] for part in sends]
        link = struct.pack("=i", device)
        dumps = [  # Flags: NLM_F_REQUEST and NLM_F_DUMP.
            message(26, 0x301, struct.pack("=BBBBBBBBI", socket.AF_INET, 0, 0, 0, 0, 70, 0, 0, 0), a15=struct.pack("=I", 254)),
            message(30, 0x301, struct.pack("=BxxxiHBB", socket.AF_INET, 0, 0, 0, 0), a8=link),
            message(30, 0x301, struct.pack("=BxxxiHBB", socket.AF_BRIDGE, 0, 0, 0, 0), a8=link)]
        with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 0) as kernel:
            kernel.setsockopt(270, 12, 1)  # SOL_NETLINK, NETLINK_GET_STRICT_CHK.
            started = time.monotonic()
            for request in dumps + sends:
                kernel.send(request)
                answer = b""
                # Reads until NLMSG_DONE at the end of a dump, or NLMSG_ERROR.
                while answer[-20:-14] != b"\x14\0\0\0\3\0" and answer[4:6] != b"\2\0":
                    answer = kernel.recv(1 << 16)
                if answer[4:6] == b"\2\0" and answer[16:20] != bytes(4):
                    code = -struct.unpack_from("=i", answer, 16)[0]
                    raise RuntimeError(f"the kernel refused to {step} entries: {os.strerror(code)}")
            return (time.monotonic() - started) * 1000

    # feltd

    def make_state(self, network, peers):
        """Makes the home of node 1, with the leases of `peers` machines from an import."""
        home = f"{self.folder}/state-{peers}"
        if os.path.exists(home):
            return home
        prefix = "/coreos.com/network"
        block = "10.128.0.0/14" if peers < 1_024 else "10.128.0.0/9"
        document = {f"{prefix}/config": {"Network": block, "SubnetMin": subnet(0), "Backend": {"Type": "vxlan"}}}
        own = network.address(1)
        for peer in range(peers + 1):
            document[f"{prefix}/subnets/{subnet(peer)}-24"] = {
                "PublicIP": endpoint(peer) if peer else own, "BackendType": "vxlan",
                "BackendData": {"VNI": 1, "VtepMAC": hardware_address(peer)}}
        run(self.options.leasectl, "--database", f"{home}/state/felt.db", "import", "--format", "flannel-etcd",
            "--public-ip", own, "-", text=json.dumps(document))
        return home

    def start(self, home, *flags):
        """Starts feltd. Returns its process, and the milliseconds until it was ready."""
        path = f"{self.folder}/notify"
        words = daemon.command(self.options.feltd, "--name", os.path.basename(home), *flags, home=home)
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notify:
            notify.bind(path)
            notify.settimeout(60)
            started = time.monotonic()
            process = processes.start(words, f"{self.folder}/log", env={**os.environ, "NOTIFY_SOCKET": path})
            self.started.append(process)
            while b"READY=1" not in notify.recv(4096):
                pass
            elapsed = time.monotonic() - started
        os.unlink(path)
        return process, elapsed * 1000

    def measure_start(self, network, peers):
        home = self.make_state(network, peers)
        empty, full, memory = [], [], []
        # The first start creates the node's identity and lease.
        processes.stop([self.start(home)[0]])
        for _ in range(self.options.rounds):
            try_run("ip", "link", "del", "flannel.1")
            for samples in (empty, full):
                process, elapsed = self.start(home)
                samples.append(elapsed)
                memory.append(processes.memory(process.pid)["rss"])
                processes.stop([process])
        print(f"\nStart of feltd with {peers} peers, until all entries are in place")
        self.report(f"{peers} peers, empty kernel, as after a boot", empty, 100 if peers <= 1_000 else 400)
        self.report(f"{peers} peers, everything in place, as after a restart", full)
        self.report(f"{peers} peers, resident memory", memory, unit="MiB")

    def measure_repairs(self, network):
        process, _ = self.start(self.make_state(network, REPAIR_PEERS), "--ip-masq")
        base, address = subnet(500), hardware_address(500)
        route = f"ip route show {base}/24"
        faults = [
            # The name, the limit in milliseconds, a command that damages the state, and a command whose output must be
            # restored.
            ("route deleted", 50, f"ip route del {base}/24", route),
            ("route replaced by another's", 50, f"ip route replace {base}/24 via {GATEWAY}", route),
            ("neighbour deleted", 50, f"ip neigh del {base} dev flannel.1", f"ip neigh show {base} dev flannel.1"),
            ("forwarding entry deleted", 50, f"bridge fdb del {address} dev flannel.1 dst {endpoint(500)} self",
             f"bridge fdb show dev flannel.1 | grep {address}"),
            ("address deleted", 500, "ip addr flush dev flannel.1", STATE),
            ("device deleted", 500, "ip link del flannel.1", STATE),
            # feltd is stopped meanwhile. Otherwise it would repair the device first, and the name would be taken.
            ("device replaced by one of another VNI", 500,
             f"kill -STOP {process.pid}; ip link del flannel.1; ip link add flannel.1 type vxlan id 7 dev eth0 dstport 4789; "
             f"kill -CONT {process.pid}", STATE),
            ("device set down", 500, "ip link set flannel.1 down", STATE),
            ("device's MAC address changed", 500, "ip link set flannel.1 address 02:00:00:00:00:99", STATE),
            ("device's MTU changed", 500, "ip link set flannel.1 mtu 1300", STATE),
            ("underlay set down and up", 500,
             f"ip link set eth0 down; ip link set eth0 up; ip route add default via {GATEWAY}", STATE),
            ("all routes flushed", 500, "ip route flush proto 70", STATE),
            ("nftables flushed", 500, "nft flush ruleset", "nft -s -t list table ip felt"),
        ]
        print(f"\nRepairs with {REPAIR_PEERS} peers, from the start of the command until everything is as before")
        for name, limit, command, look in faults:
            samples = []
            for _ in range(self.options.rounds):
                time.sleep(0.7)
                before = try_run("sh", "-c", look)
                started = time.monotonic()
                run("sh", "-c", command)
                while try_run("sh", "-c", look) != before:
                    if time.monotonic() - started > 60:
                        raise RuntimeError(f"not repaired: {name}")
                samples.append((time.monotonic() - started) * 1000)
            self.report(name, samples, limit)
        processes.stop([process])

    def measure_rest(self, network):
        process, _ = self.start(self.make_state(network, REPAIR_PEERS))
        print(f"\nCPU of feltd with {REPAIR_PEERS} peers, none of which answers")
        time.sleep(10)
        quiet = self.report("nothing changes", [self.cpu_share(process, lambda: time.sleep(15))], unit="% CPU")
        churned = self.report(
            "1,000 routes of others added and removed a second", [self.cpu_share(process, self.churn)], unit="% CPU")
        self.report("what the others' routes cost", [churned - quiet], 1, "% CPU")
        self.report("resident memory", [processes.memory(process.pid)["rss"]], unit="MiB")
        processes.stop([process])

    def cpu_share(self, process, work):
        def used():
            return sum(int(run("cat", f"/proc/{process.pid}/task/{thread}/schedstat").split()[0])
                       for thread in os.listdir(f"/proc/{process.pid}/task")) / 1e9
        before, started = used(), time.monotonic()
        work()
        return (used() - before) / (time.monotonic() - started) * 100

    def churn(self):
        lines = "".join(f"route {verb} 198.51.100.{number} dev eth0\n" for verb in ("add", "del") for number in range(10))
        with subprocess.Popen(["ip", "-batch", "-"], stdin=subprocess.PIPE, text=True) as console:
            started = time.monotonic()
            for turn in range(1_500):
                console.stdin.write(lines)
                console.stdin.flush()
                time.sleep(max(0, started + turn / 100 - time.monotonic()))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"what to measure: {', '.join(PARTS)}; by default all of these")
    parser.add_argument("--programs", default=".build/release", help="folder of feltd, leasectl and bench-entries")
    parser.add_argument("--peers", type=int, nargs="+", default=[1_000, 10_000], help="for entries and start")
    parser.add_argument("--rounds", type=int, default=5, help="the median counts")
    parser.add_argument("--json", help="file for the figures")
    options = parser.parse_args()
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"no such part: {', '.join(unknown)}")
    options.feltd, options.leasectl, options.entries = (
        os.path.abspath(f"{options.programs}/{name}") for name in ("feltd", "leasectl", "bench-entries"))
    wanted = options.parts or PARTS
    # Real-time priority for all started processes, so that other work on the machine does not count.
    os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(10))
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    folder = tempfile.mkdtemp(prefix="feltbench")
    bench = Bench(options, folder)

    def measure(network):
        for peers in options.peers:
            if "entries" in wanted:
                bench.measure_entries(peers)
            if "start" in wanted:
                bench.measure_start(network, peers)
        if "repair" in wanted:
            bench.measure_repairs(network)
        if "rest" in wanted:
            bench.measure_rest(network)

    try:
        with Network(1) as network:
            network.inside(network.space(1), lambda: measure(network))
        if options.json:
            with open(options.json, "w") as file:
                json.dump({"benchmark": "dataplane", "figures": bench.figures}, file, indent=1)
    finally:
        processes.stop(bench.started)
        shutil.rmtree(folder, ignore_errors=True)
    missed = sum(not figure.get("within", True) for figure in bench.figures)
    print(f"{missed} not within reach." if missed else "All within reach.")


if __name__ == "__main__":
    main()
