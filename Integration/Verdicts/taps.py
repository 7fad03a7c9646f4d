"""Sends packets into the machine under test, and sees where they come out."""

import json
import select
import socket
from contextlib import ExitStack
from dataclasses import dataclass
from ipaddress import ip_address

from feltlab import wire
from feltlab.namespaces import inside
from feltlab.wire import ETHERTYPES, ICMP, ICMPV6, IGMP, TCP, UDP, VXLAN_PORT, Packet
from lab import Lab
from setups import VXLAN, WIREGUARD

ALL_ETHERTYPES = 3
OTHER_PROTOCOLS = (47, 132, 253)
# It tells the injected packets that look like WireGuard's from the real ones.
LIKE_WIREGUARD = b"\4\0\0\0not a real one"

# The last chains of the machine write what connection tracking knows into each packet's DSCP. The other
# chains do what container runtimes do: mark packets as kube-proxy does, and publish a port.
STATES = ["invalid", "untracked", "new", "established", "related"]
CONDITIONS = [f"ct state {state}{status}" for status in ("", " ct status snat") for state in STATES]
STAMPS = "; ".join(f"{condition} IP dscp set {number}" for number, condition in enumerate(CONDITIONS, 1))
OBSERVER = f"""table IP observer {{
    chain delivered {{ type filter hook input priority 2000000000; {STAMPS}; }}
    chain sent {{ type filter hook postrouting priority 2000000000; {STAMPS}; }}
    chain marked {{ type filter hook forward priority -150; tcp dport 22 meta mark set 0x4000; }}
    chain published {{ type nat hook prerouting priority -100; fib daddr type local tcp dport 8080 dnat to TARGET:80; }}
}}
"""


@dataclass(frozen=True)
class Sight:
    """A packet that came out: at a link's far end, at `machine` for its own sockets, or at `wireguard`."""

    place: str
    packet: Packet
    # The VXLAN packet around it.
    outer: Packet | None = None


def tracking(packet: Packet) -> str:
    """The last of `CONDITIONS` that the packet has met. Empty if it has passed no chain."""
    return dict(enumerate(CONDITIONS, 1)).get(packet.dscp, "")


class Taps(ExitStack):
    def __init__(self, lab: Lab) -> None:
        super().__init__()
        self.lab = lab
        self.poll = self.enter_context(select.epoll())
        self.listening: dict[int, tuple[str, socket.socket]] = {}
        self.links: dict[str, socket.socket] = {}
        self.own: dict[int, socket.socket] = {}

        observer = OBSERVER.replace("IP", "ip").replace("TARGET", "10.244.1.2")
        if lab.setup.has_ipv6:
            observer += OBSERVER.replace("IP", "ip6").replace("TARGET", "[fd00:0:0:1::2]")
        lab.run("nft -f -", text=observer)
        devices = json.loads(lab.run("ip -json link"))
        self.vxlan_mac = next((link["address"] for link in devices if link["ifname"] == VXLAN), "02:00:00:00:00:bb")

        with inside(lab.outside):
            for link in lab.links:
                self.links[link] = self.listen(link, self.tap(link))
            self.loop = self.enter_context(socket.socket(type=socket.SOCK_DGRAM))
            self.loop.bind(("127.0.0.1", 0))
            self.loop.connect(self.loop.getsockname())
        with inside(lab.machine):
            for version, family, icmp in ((4, socket.AF_INET, ICMP), (6, socket.AF_INET6, ICMPV6)):
                self.own[version] = self.raw(family, socket.IPPROTO_RAW)
                for protocol in (icmp, TCP, UDP, *OTHER_PROTOCOLS):
                    self.listen("machine", self.raw(family, protocol))
            if lab.setup.has_wireguard:
                self.listen("wireguard", self.tap(WIREGUARD))
        self.tunnel_ends: dict[int, socket.socket] = {}
        if lab.setup.has_wireguard:
            for node in (1, 2):
                with inside(lab.space(node)):
                    self.tunnel_ends[node] = self.tap(WIREGUARD, ETHERTYPES[4])
                self.tunnel_ends[node].settimeout(30)
            self.wait_for_wireguard(sender=1, receiver=2)

    def tap(self, device: str, ethertype: int = ALL_ETHERTYPES) -> socket.socket:
        tap = self.enter_context(socket.socket(socket.AF_PACKET, socket.SOCK_RAW))
        tap.bind((device, ethertype))
        return tap

    def raw(self, family: int, protocol: int) -> socket.socket:
        """A raw socket gets its protocol's packets behind all chains of the hook input."""
        raw = self.enter_context(socket.socket(family, socket.SOCK_RAW, protocol))
        raw.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
        if family == socket.AF_INET6:
            # It gets no IP header.
            for option in (socket.IPV6_RECVPKTINFO, socket.IPV6_RECVHOPLIMIT, socket.IPV6_RECVTCLASS):
                raw.setsockopt(socket.IPPROTO_IPV6, option, 1)
        return raw

    def listen(self, place: str, tap: socket.socket) -> socket.socket:
        self.listening[tap.fileno()] = (place, tap)
        self.poll.register(tap, select.EPOLLIN)
        return tap

    def send(self, place: str, packet: Packet, mac: str) -> None:
        """Raises OSError if the machine's own socket or WireGuard refuses the packet."""
        data, ethertype = wire.encode(packet), ETHERTYPES[packet.source.version]
        if place == "machine":
            self.own[packet.source.version].sendto(data, (str(packet.destination), 0))
        elif place == "wireguard":
            self.tunnel_ends[2].sendto(data, (WIREGUARD, ethertype))
            self.wait_for_wireguard(sender=2, receiver=1)
        else:
            self.links[place].send(wire.frame(mac, ethertype, data))

    def wait_for_wireguard(self, sender: int, receiver: int) -> None:
        """WireGuard works in threads of its own, but keeps the order. So this sends a marker and waits for it."""
        source, destination = ip_address(f"10.244.{sender}.2"), ip_address(f"10.244.{receiver}.2")
        marker = bytearray(wire.encode(Packet(source, destination, protocol=254, body=b"")))
        # With a wrong checksum it reaches no chain.
        marker[10] ^= 1
        self.tunnel_ends[sender].sendto(marker, (WIREGUARD, ETHERTYPES[4]))
        while self.tunnel_ends[receiver].recv(2000) != marker:
            continue

    def collect(self) -> list[Sight]:
        """All that has come out since the last call, by place."""
        sights = []
        while ready := self.poll.poll(0) or self.poll_again():
            for descriptor, _ in ready:
                place, tap = self.listening[descriptor]
                packet = receive(place, tap)
                if packet and not is_background(packet):
                    sights.append(unpack(place, packet))
        return sorted(sights, key=lambda sight: (sight.place, sight.packet.protocol, sight.outer is None))

    def poll_again(self) -> list[tuple[int, int]]:
        """The kernel usually passes a packet on before `send` returns. If not, this datagram makes it catch up."""
        self.loop.send(b"")
        self.loop.recv(1)
        return self.poll.poll(0)


def receive(place: str, tap: socket.socket) -> Packet | None:
    """None for all but the IP packets that come out of the machine."""
    data, ancillary, _, sender = tap.recvmsg(4000, 200)
    if tap.family == socket.AF_INET:
        return wire.decode(data)
    if tap.family == socket.AF_INET6:
        details = {kind: value for _, kind, value in ancillary}
        destination = ip_address(details[socket.IPV6_PKTINFO][:16])
        hops, dscp = details[socket.IPV6_HOPLIMIT][0], details[socket.IPV6_TCLASS][0] >> 2
        return Packet(ip_address(sender[0]), destination, tap.proto, data, hops, dscp)
    _, ethertype, direction, *_ = sender
    if ethertype not in ETHERTYPES.values() or (direction == socket.PACKET_OUTGOING) != (place == "wireguard"):
        return None
    return wire.decode(data if place == "wireguard" else data[14:])


def is_background(packet: Packet) -> bool:
    """Whether the kernel sends the packet by its own timers or rate limits."""
    if packet.protocol == ICMPV6:
        # Multicast listeners, router solicitations, and the kernel's own neighbour discovery and redirects.
        return packet.hops in (1, 255) and packet.body[:1] >= bytes([130])
    # The rules for a boot leave the WireGuard device's own port as it is.
    if packet.protocol == UDP and packet.ports[:1] in ((8473,), (61473,)):
        return packet.body[9:12] == bytes(3) and LIKE_WIREGUARD not in packet.body
    return packet.protocol == IGMP


def unpack(place: str, packet: Packet) -> Sight:
    is_vxlan = packet.protocol == UDP and packet.ports[1:] == (VXLAN_PORT,) and packet.body[8:9] == b"\x08"
    if is_vxlan and not packet.fragment and len(packet.body) >= 50:
        return Sight(place, wire.decode(packet.body[30:]), outer=packet)
    return Sight(place, packet)
