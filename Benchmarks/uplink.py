#!/usr/bin/env python3
"""Counts a site's bytes at its router, in both directions and with IP headers, by kind of message.

The site has one machine behind NAT. The first machines have public addresses, and each other one a router of its own.
Several builds run side by side, each in a network of its own. Afterwards every container must still reach the site's.
The containers' own packets are left out. Needs root, WireGuard and python3-cryptography."""

import argparse
import base64
import select
import shlex
import signal
import socket
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from feltlab.world import Host, Machine, Router, Space, World, wait_for
from uplink_cases import CASES, leasectl

# By the type of a datagram's first message: see MessageCoding.swift.
MESSAGES = {
    "gossip: ping": [1],
    "gossip: acknowledgement": [2],
    "gossip: ping through a helper": [3, 4],
    "gossip: updates": [5, 6, 7, 14, 15],
    "gossip: joining": [8, 9],
    "gossip: comparing tables": [10, 11, 12, 13],
    "gossip: requests": range(48, 55),
    "gossip: search for a path": range(64, 68),
    "gossip: relayed": [68],
    "gossip: documents": [96],
}
# WireGuard's data, once the containers' packets are subtracted.
PROBES = "WireGuard: probes"
GOSSIP_HEADER = 50
ETH_P_ALL, ETH_P_IP = 0x0003, 0x0800
# linux/if_packet.h.
SOL_PACKET, PACKET_STATISTICS = 263, 6
# asm-generic/socket.h.
SO_RCVBUFFORCE = 33


def kind_of(packet: bytes, cipher: ChaCha20Poly1305) -> str:
    is_later_fragment = int.from_bytes(packet[6:8], "big") & 0x1FFF
    if packet[9] != socket.IPPROTO_UDP or is_later_fragment:
        return "ICMP" if packet[9] == socket.IPPROTO_ICMP else "other"
    data = packet[(packet[0] & 15) * 4 + 8 :]
    # See Beacon.swift.
    if not data or (len(data) == 5 and data[:1] == b"K"):
        return "keepalive"
    if data[1:4] == bytes(3):
        if data[0] != 4:
            return "WireGuard: handshake"
        return "WireGuard: keepalive" if len(data) == 32 else PROBES
    if data[:2] != b"FL" or len(data) < 36:
        return "other"
    # See DatagramSealer.swift.
    if data[3] & 2:
        return "WireGuard: relayed"
    try:
        first = cipher.decrypt(data[8:20], data[20:], data[:8])[GOSSIP_HEADER : GOSSIP_HEADER + 1]
    except InvalidTag:
        return "other"
    return next((name for name, types in MESSAGES.items() if first and first[0] in types), "gossip: other")


def lose_packets(link: Host, percent: int) -> None:
    """The Internet drops them, so the site's router still counts what the site sends."""
    for side in ("iifname", "oifname"):
        link.upstream.drop("forward", f"{side} {link.port} numgen random mod 100 < {percent}")


class Site:
    """The last machine of a cluster, and what passes its router's uplink."""

    def __init__(self, world: World, options: argparse.Namespace) -> None:
        self.world = world
        Machine(world, "first", former="first" in options.former_on)
        for number in range(2, options.public + 1):
            Machine(world, f"n{number}", former=f"n{number}" in options.former_on)
        for number in range(options.public + 1, options.machines):
            router = Router(world, options.routers, lan=f"192.168.{number}")
            Machine(world, f"n{number}", router=router, former=f"n{number}" in options.former_on)
        self.router = Router(world, options.routers)
        link: Host = world.machines[0] if options.link == "first" else self.router
        if options.round_trip:
            link.slow_down(options.round_trip)
        if options.loss:
            lose_packets(link, options.loss)
        flags = shlex.split(options.flags)
        self.machine = Machine(world, "site", *flags, router=self.router, former="site" in options.former_on)
        self.cipher = ChaCha20Poly1305(base64.b64decode(world.key.read_bytes()))
        self.sent: Counter[str] = Counter()
        self.received: Counter[str] = Counter()

    def start(self) -> None:
        for machine in self.world.machines:
            machine.start()
            machine.add_container()
        self.check()

    def check(self) -> None:
        def call(peer: Machine) -> str:
            return "" if peer.sends_to(self.machine, b"x") else f"{peer.name} does not reach the site"

        for peer in self.world.machines[:-1]:
            wait_for(partial(call, peer), 200)

    def open_tap(self, space: Space) -> socket.socket:
        tap: socket.socket = space.inside(lambda: socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM))
        # An emulated machine can keep this process waiting for a long time.
        tap.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 1 << 24)
        tap.bind(("eth0", ETH_P_ALL))
        return tap

    def count(self, tap: socket.socket) -> None:
        packet, (_, protocol, direction, _, _) = tap.recvfrom(1 << 16)
        if protocol == ETH_P_IP:
            counts = self.sent if direction == socket.PACKET_OUTGOING else self.received
            counts[kind_of(packet, self.cipher)] += len(packet)

    def subtract(self, tap: socket.socket) -> None:
        """A container's packet crosses the uplink padded to 16 bytes, and with 60 bytes of headers."""
        packet, (_, protocol, direction, _, _) = tap.recvfrom(1 << 16)
        if protocol == ETH_P_IP:
            counts = self.sent if direction == socket.PACKET_OUTGOING else self.received
            counts[PROBES] -= 60 + (len(packet) + 15) // 16 * 16

    def report(self, seconds: float) -> None:
        def show(name: str, sent: int, received: int) -> None:
            daily = (sent + received) / seconds * 86_400 / 1e6
            print(f"{name:32}{sent / seconds:10.1f}{received / seconds:14.1f}{daily:10.2f}")

        print(f"\n{self.world.programs}\n{'':32}{'sent B/s':>10}{'received B/s':>14}{'MB a day':>10}")
        for kind, _ in (self.sent + self.received).most_common():
            show(kind, self.sent[kind], self.received[kind])
        show("all", self.sent.total(), self.received.total())
        print(*(line for line in leasectl(self.machine, "status").splitlines() if "a day" in line), sep="\n")


def measure(sites: list[Site], seconds: float) -> None:
    with ExitStack() as stack:
        taps = {stack.enter_context(site.open_tap(site.router)): site.count for site in sites}
        taps |= {stack.enter_context(site.open_tap(site.machine.container)): site.subtract for site in sites}
        end = time.monotonic() + seconds
        while (left := end - time.monotonic()) > 0:
            for tap in select.select(list(taps), [], [], left)[0]:
                taps[tap](tap)
        # tpacket_stats holds two counters, and the second is that of the drops.
        if any(tap.getsockopt(SOL_PACKET, PACKET_STATISTICS, 8)[4:] != bytes(4) for tap in taps):
            raise RuntimeError("the capture has lost packets")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", nargs="*", default=[".build/release"], help="folders with feltd")
    parser.add_argument("--machines", type=int, default=5, choices=range(2, 61), metavar="2-60")
    parser.add_argument("--public", type=int, default=1, choices=range(1, 4), help="how many have a public address")
    parser.add_argument("--routers", default="filtering", choices=["filtering", "symmetric"])
    parser.add_argument("--backend", default="auto", choices=["auto", "default", "wireguard"])
    parser.add_argument("--flags", default="", help="more flags for the site's feltd, as in --flags=--no-relay")
    parser.add_argument("--link", default="site", choices=["site", "first"], help="whose uplink is slow or lossy")
    parser.add_argument("--round-trip", type=int, default=0, help="of that uplink, in milliseconds")
    parser.add_argument("--loss", type=int, default=0, choices=range(100), metavar="0-99", help="percent, each way")
    parser.add_argument("--case", default="idle", choices=CASES, help="what happens meanwhile; see uplink_cases.py")
    parser.add_argument("--lead", type=float, default=0, help="seconds of the case before the counting begins")
    parser.add_argument("--former", default="", help="a folder with an earlier release's programs")
    parser.add_argument("--former-on", nargs="*", default=[], help="the machines that run them: first, n2, site")
    parser.add_argument("--settle", type=float, default=200, help="idle seconds after the start")
    parser.add_argument("--seconds", type=float, default=600, help="best a multiple of WireGuard's two minutes")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with tempfile.TemporaryDirectory(prefix="feltlab") as folder, ExitStack() as stack:
        sites = []
        for number, programs in enumerate(options.programs):
            world = stack.enter_context(World(Path(folder, str(number)), options.backend, programs, options.former))
            sites.append(Site(world, options))
            sites[-1].start()
        time.sleep(options.settle)
        with ThreadPoolExecutor(len(sites)) as pool:
            cases = [pool.submit(CASES[options.case], site.world, options.lead + options.seconds) for site in sites]
            time.sleep(options.lead)
            measure(sites, options.seconds)
        for case in cases:
            case.result()
        for site in sites:
            site.report(options.seconds)
        for site in sites:
            site.check()


if __name__ == "__main__":
    main()
