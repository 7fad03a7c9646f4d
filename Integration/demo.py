#!/usr/bin/env python3
"""Starts a cluster of three nodes in network namespaces. Pods ping each other in both modes, and the kernel's tables
are shown. feltd restores entries that are deleted. One pod fetches a page from another by name. If the kernel has
WireGuard, a last cluster gets no flag, and the switch can no longer read what the pods send.

Each step checks its result, so `make test` runs this as its test of real daemons.

demo.py FOLDER-WITH-FELTD-AND-LEASECTL"""

import json
import os
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import suppress

from feltlab import processes
from feltlab.commands import run, try_run
from feltlab.daemon import backend_flags
from feltlab.felt import Felt
from feltlab.field import Field, pod_address
from feltlab.namespaces import enter, has_wireguard


START = time.monotonic()
ETH_P_ALL = 3


def title(text):
    print(f"\n\033[1m{time.monotonic() - START:4.1f} s  {text}\033[0m", flush=True)


def show(program, *words):
    print("$", os.path.basename(program), *words)
    output = run(program, *words)
    print(output, end="", flush=True)
    return output


def expect_line(output, *words):
    """Ends the demo unless one line has all of these words."""
    if not any(set(words) <= set(line.split()) for line in output.splitlines()):
        sys.exit(f"demo: no line has {' and '.join(words)}")


def wanted_entries(field, subnets, backend, node):
    """The entries that lead from a machine to its peers, in the form of `kernel_entries`."""
    entries = set()
    for peer in set(field.nodes) - {node}:
        if backend == "host-gw":
            entries.add(f"route {subnets[peer]} via {field.address(peer)} dev eth0")
            continue
        if backend == "default":
            entries.add(f"route {subnets[peer]} dev flannel-wg")
            continue
        gateway = subnets[peer].split("/")[0]
        mac = json.loads(run("ip", "-n", field.space(peer), "-json", "link", "show", "flannel.1"))[0]["address"]
        entries |= {f"route {subnets[peer]} via {gateway} dev flannel.1", f"neighbour {gateway} at {mac} PERMANENT",
                    f"fdb {mac} to {field.address(peer)}"}
    return entries


def kernel_entries(space):
    """A machine's routes through gateways or WireGuard, except the default route, and VXLAN's neighbours and FDB."""
    def table(program, name):
        return json.loads(run(program, "-n", space, "-json", name, "show") or "[]")

    return {
        *(f"route {row['dst']} via {row['gateway']} dev {row['dev']}"
          for row in table("ip", "route") if "gateway" in row and row["dst"] != "default"),
        *(f"route {row['dst']} dev flannel-wg" for row in table("ip", "route") if row.get("dev") == "flannel-wg"),
        *(f"neighbour {row['dst']} at {row.get('lladdr')} {' '.join(row['state'])}"
          for row in table("ip", "neigh") if row["dev"] == "flannel.1"),
        *(f"fdb {row['mac']} to {row.get('dst')}" for row in table("bridge", "fdb") if row["ifname"] == "flannel.1"),
    }


def expect_entries(field, subnets, backend):
    """Waits until every machine has exactly the entries that it needs."""
    deadline = time.monotonic() + 30
    for node in field.nodes:
        wanted = wanted_entries(field, subnets, backend, node)
        while (found := kernel_entries(field.space(node))) != wanted:
            if time.monotonic() > deadline:
                sys.exit(f"demo: n{node} lacks {sorted(wanted - found)}, and should not have {sorted(found - wanted)}")
            time.sleep(0.05)


def ping(field, subnets, source, target):
    answer = run(*enter(field.pod_space(source)), "ping", "-n", "-c", "1", "-W", "5", pod_address(subnets[target]))
    print(f"pod on n{source} → pod on n{target}: {answer.splitlines()[1]}", flush=True)


def demonstrate(felt, field, leasectl, backend, *list_options):
    """Starts a cluster with a pod on each machine, lists its leases, and lets all pods ping each other.
    Returns each machine's subnet."""
    felt.start(field.nodes, *backend_flags(backend))
    felt.settle()
    subnets = {node: felt.ask(node, "status")["lease"] for node in field.nodes}
    if len(set(subnets.values())) != len(subnets):
        sys.exit(f"demo: two machines have the same subnet: {subnets}")
    for node in field.nodes:
        field.wire(node, subnets[node])
    expect_entries(field, subnets, backend)
    leases = show(leasectl, "--socket", felt.socket_path(1), "list", *list_options)
    for node in field.nodes:
        expect_line(leases, f"n{node}", subnets[node] + ("*" if node == 1 else ""))
    title("Every pod reaches every other")
    for source in field.nodes:
        for target in field.nodes:
            if source != target:
                ping(field, subnets, source, target)
    return subnets


def eavesdrop(field: Field, subnets: dict[int, str], is_readable: bool) -> None:
    """The pod on n1 sends a text to the pod on n2 by TCP, while the switch captures all frames on n2's port."""
    text = b"The password is swordfish"
    with (field.inside(field.switch, lambda: socket.socket(socket.AF_PACKET, socket.SOCK_RAW)) as tap,
          field.inside(field.pod_space(2), socket.socket) as listener,
          field.inside(field.pod_space(1), socket.socket) as sender):
        tap.bind(("p2", ETH_P_ALL))
        listener.bind((pod_address(subnets[2]), 0))
        listener.listen()
        sender.settimeout(10)
        sender.connect(listener.getsockname())
        sender.sendall(text)
        with listener.accept()[0] as receiver:
            receiver.settimeout(10)
            received = receiver.recv(100)
        frames = []
        with suppress(BlockingIOError):
            while True:
                frames.append(tap.recv(2048, socket.MSG_DONTWAIT))
    readable = sum(text in frame for frame in frames)
    print(f"pod on n1 → pod on n2: {received.decode()}")
    print(f"The switch has captured {len(frames)} frames, and finds that text in {readable or 'none'}.", flush=True)
    if received != text or not frames:
        sys.exit("demo: the text has not crossed the switch")
    if bool(readable) != is_readable:
        sys.exit("demo: the switch can read the text" if readable else "demo: the capture has missed the text")


def repair(field, subnets):
    """Deletes n1's route and neighbour for n2, and waits until they are back."""
    space = field.space(1)
    show("ip", "-n", space, "neigh", "delete", subnets[2].split("/")[0], "dev", "flannel.1")
    show("ip", "-n", space, "route", "delete", subnets[2])
    expect_entries(field, subnets, "vxlan")
    show("ip", "-n", space, "route", "show", subnets[2])
    ping(field, subnets, 1, 2)


def fetch_by_name(felt: Felt, field: Field, leasectl: str) -> None:
    """The pod on n2 serves a page, and the pod on n1 fetches it. No DNS server has the address in its resolv.conf."""
    address, url = pod_address(felt.ask(2, "status")["lease"]), "http://web.felt.internal/"
    site = f"{felt.folder}/site"
    greeting = "Hello from the pod on n2"
    os.mkdir(site)
    for path, text in [(f"{site}/index.html", greeting), (f"{site}/hosts", f"{address} web"),
                       (f"{site}/resolv.conf", f"nameserver {field.address(1)}\noptions timeout:1"),
                       # With libnss-resolve, a pod would ask this computer's systemd-resolved.
                       (f"{site}/nsswitch.conf", "hosts: files dns"),
                       (f"{felt.folder}/n2/run/names.d/demo", f"{address} web")]:
        with open(path, "w") as file:
            print(text, file=file)

    def python_in_pod(node: int, file: str, *words: str) -> list[str]:
        mounts = f"""for file in {file} nsswitch.conf; do
                [ ! -e /etc/$file ] || mount --bind {shlex.quote(site)}/$file /etc/$file
            done
            [ ! -d /run/nscd ] || mount -t tmpfs nscd /run/nscd"""
        return [*enter(field.pod_space(node), mounts), "env", "no_proxy=*", sys.executable, *words]

    fetch = f"import urllib.request; print(urllib.request.urlopen('{url}', timeout=2).read().decode(), end='')"
    servers = [subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) for words in (
        [*enter(field.space(1)), leasectl, "--socket", felt.socket_path(1), "names", "serve"],
        python_in_pod(2, "hosts", "-m", "http.server", "--bind", address, "--directory", site, "80"))]
    try:
        deadline = time.monotonic() + 30
        while not (page := try_run(*python_in_pod(1, "resolv.conf", "-c", fetch))):
            if time.monotonic() > deadline:
                has_ended = servers[0].poll() is not None
                cause = "; `leasectl names serve` has ended, and needs dnsmasq 2.85 or later" if has_ended else ""
                sys.exit(f"demo: {url} does not answer{cause}")
            time.sleep(0.2)
        expect_line(show(leasectl, "--socket", felt.socket_path(1), "names"), address, "n2")
        print(f"pod on n1 → {url}: {page}", end="", flush=True)
        if page.strip() != greeting:
            sys.exit(f"demo: {url} is not the page of the pod on n2")
    finally:
        processes.stop(servers)


def main():
    if os.geteuid() != 0:
        sys.exit("demo: makes network namespaces: run it as root")
    # Removes the namespaces even if a signal ends the program.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    feltd, leasectl = (f"{os.path.abspath(sys.argv[1])}/{name}" for name in ("feltd", "leasectl"))
    with tempfile.TemporaryDirectory() as folder, Field(3) as field:
        space = field.space(1)
        title("VXLAN: three machines, one /24 each")
        with Felt(field, f"{folder}/vxlan", feltd) as felt:
            subnets = demonstrate(felt, field, leasectl, "vxlan")
            title("On n1: the route, the inner destination (neighbour), the outer destination (FDB)")
            show("ip", "-n", space, "route", "show")
            show("ip", "-n", space, "neigh", "show", "dev", "flannel.1")
            show("bridge", "-n", space, "fdb", "show", "dev", "flannel.1")
            title("VXLAN does not encrypt")
            eavesdrop(field, subnets, is_readable=True)
            title("feltd restores what another program deletes")
            repair(field, subnets)
            title("Resident memory")
            for node, daemon in felt.running.items():
                print(f"feltd on n{node}: {processes.memory(daemon.pid)['rss']:.1f} MiB")
        title("host-gw: the same with plain routes")
        for node in field.nodes:
            run("ip", "-n", field.space(node), "link", "delete", "flannel.1")
        with Felt(field, f"{folder}/host-gw", feltd) as felt:
            demonstrate(felt, field, leasectl, "host-gw", "-o", "wide")
            show("ip", "-n", space, "route", "show")
            title("Pods find each other by name")
            fetch_by_name(felt, field, leasectl)
    if has_wireguard():
        title("No flag: the same, encrypted with WireGuard")
        with tempfile.TemporaryDirectory() as folder, Field(3) as field, Felt(field, folder, feltd) as felt:
            subnets = demonstrate(felt, field, leasectl, "default")
            show("ip", "-n", field.space(1), "route", "show")
            title("The switch reads nothing")
            eavesdrop(field, subnets, is_readable=False)
    else:
        title("This kernel lacks WireGuard, so the demo leaves out the default: an encrypted cluster")
    title("Done; everything is removed again.")


main()
