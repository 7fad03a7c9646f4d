"""Draws flows from a seed, plays them, and writes down what becomes of each packet.

A flow is a first packet and perhaps a few more in both directions. An answer enters where its request came out, with
the addresses and ports that the request had there."""

import struct
from dataclasses import dataclass, replace
from ipaddress import ip_address, ip_network
from random import Random

from feltlab import wire
from feltlab.wire import ACK, ETHERTYPES, FIN, ICMP, ICMPV6, RST, SYN, TCP, UDP, VXLAN_PORT, Address, Packet
from lab import ADDRESSES, CLASSES, MACVLAN_MAC, NEIGHBOUR_MAC, OWN_MAC
from setups import CONTAINERS, SECOND, UPLINK
from taps import LIKE_WIREGUARD, OTHER_PROTOCOLS, Sight, Taps, tracking

NETWORKS = [ip_network("10.244.0.0/16"), ip_network("fd00::/48")]
PEERS = ["peer's container", "third's container"]
OWN = ["container", "container", "routed", "gateway", "subnet's ends"]
# For each place where packets enter: its share of the flows, and its usual sources and destinations.
ENTRIES = {
    "uplink": (6, [*PEERS, *PEERS, "peer", "stranger", "outside"], [*OWN, "machine", "trial"]),
    "vxlan": (6, [*PEERS, "peer's container", "peer"], OWN),
    "wireguard": (6, ["peer's container"], OWN),
    "container": (5, ["container"], [*PEERS, "outside", "gateway"]),
    "machine": (3, ["machine", "gateway", "subnet's ends"], [*PEERS, "container", "peer", "outside"]),
    "foreign": (3, ["foreign", "foreign", "connected"], [*PEERS, "container", "outside"]),
    "routed": (2, ["routed"], [*PEERS, "outside"]),
    "lan": (1, ["second LAN"], [*PEERS, "container", "outside"]),
    "vm": (1, ["stranger", *PEERS], [*PEERS, "container"]),
    "wan": (4, ["outside", "container", *PEERS], [*OWN, *PEERS]),
    "guest": (2, ["outside", *PEERS], [*OWN, *PEERS]),
}
# Every fifth flow is one of these, which would else be rare: its place, and its source and destination.
RARE = [
    ("foreign", "foreign", "peer"),
    ("foreign", "container", "peer's container"),
    ("container", "trial", "peer's container"),
    ("uplink", "foreign", "container"),
    ("uplink", "foreign", "machine"),
    ("lan", "stranger", "container"),
    ("lan", "stranger", "machine"),
]
# Those of the allow rules, a published one, DNS and dnsmasq, VXLAN, gossip and WireGuard, and Felt's tests.
PORTS = [80, 80, 443, 5000, 5000, 22, 8080, 53, 8453, VXLAN_PORT, 8473, 8474, 33434, 33434]
NAMES = ["felt.internal", "db.n2.felt.internal", "WEB.Felt.Internal", "felt.internal.example", "example.org"]
NAMES += ["2.2.244.10.in-addr.arpa", "2.2.245.10.in-addr.arpa", ip_address("fd00:0:0:2::2").reverse_pointer]
TEST_DATAGRAM = b"felt test packet"
# The last two have the bits of SYN and of no flag where TCP has its flags.
DATA = [b"", TEST_DATAGRAM, TEST_DATAGRAM, b"sixteen bytes...", LIKE_WIREGUARD, b"\2" * 40, b"\x10" * 40]
KINDS = {"call": 5, "segment": 3, "datagram": 5, "query": 3, "echo": 2, "error": 1, "other": 1}
DISTORTIONS = ["options", "options", "truncated", "wrong checksum", "first fragment", "later fragment", "fragments"]
DISTORTIONS += ["fragments reversed", "fragments with options"]


@dataclass(frozen=True)
class Entry:
    place: str
    # For VXLAN, the outer source. None to draw one.
    sender: Address | None = None


class Flow:
    def __init__(self, taps: Taps, seed: int, number: int) -> None:
        self.taps = taps
        self.random = Random(f"{seed} {number}")
        # No two flows share this port, so NAT has no clashes to solve at random.
        self.port = 10_000 + number
        self.version = 6 if self.chance(0.35 if taps.lab.setup.has_ipv6 else 0.03) else 4
        self.icmp = ICMP if self.version == 4 else ICMPV6
        self.is_masqueraded = False
        self.has_passed = False
        rare = [each for each in RARE if each[0] in taps.links]
        self.rare = rare[number // 5 % len(rare)] if number % 5 == 0 else None
        # Whether the first packet has got from an untrusted bridge into the cluster, without a member's source.
        self.has_intruded = False
        self.lines: list[str] = []

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def address(self, usual: list[str], version: int = 0) -> Address:
        name = self.random.choice(usual if self.rare or self.chance(0.7) else list(CLASSES))
        return self.random.choice([each for each in ADDRESSES[name] if each.version == (version or self.version)])

    def place(self) -> str:
        places = [*self.taps.links, "machine", "vxlan", *(["wireguard"] if self.taps.tunnel_ends else [])]
        places = [place for place in ENTRIES if place in places]
        return self.random.choices(places, [ENTRIES[place][0] for place in places])[0]

    def play(self) -> None:
        client = Entry(self.place())
        _, sources, destinations = ENTRIES[client.place]
        if self.rare:
            client = Entry(self.rare[0])
            sources, destinations = [self.rare[1]], [self.rare[2]]
        request = self.first_packet(self.address(sources), self.address(destinations))
        # Masquerading leaves the machine's own address as it is, and by chance the port too. Then nothing shows it.
        ends = (request.source, request.destination)
        is_for_cluster = any(end in network for end in ends for network in NETWORKS)
        self.is_masqueraded = is_for_cluster and any(end in ADDRESSES["machine"] for end in ends)
        # The same goes for a broadcast from the gateway's address, which stays on the containers' bridge.
        self.is_masqueraded |= all(any(end in ADDRESSES[name] for end in ends) for name in ("gateway", "multicast"))
        arrival = self.send(client, request)
        self.has_passed = arrival is not None
        setup = self.taps.lab.setup
        is_for_container = any(request.destination in network for network in NETWORKS)
        if arrival and is_for_container and setup.has_intruders and client.place in setup.untrusted:
            members = [] if setup.tunnel else [each for name in [*PEERS, "peer"] for each in ADDRESSES[name]]
            is_inside = arrival.place in (*CONTAINERS, "routed") or arrival.outer is not None
            # Flows without ports share their entries, so this packet may answer an earlier flow.
            is_answer = any(state in tracking(arrival.packet) for state in ("established", "related"))
            self.has_intruded = is_inside and not is_answer and request.source not in members
        if not self.chance(0.7 if arrival else 0.15):
            return
        # A request that was dropped gets an answer from anywhere.
        server = entry_for(arrival) if arrival else Entry(self.place())
        seen = arrival.packet if arrival else request
        self.send(server, self.answer(seen, SYN | ACK, 5000))
        while self.chance(0.6):
            flags = self.random.choice([ACK, ACK, ACK, FIN | ACK, RST, self.random.randrange(256)])
            if self.chance(0.4):
                self.send(server, self.answer(seen, flags, 5001))
            elif self.chance(0.25):
                self.send(client, self.error(self.answer(request, ACK, 5001), request.source))
            elif request.protocol == TCP:
                self.send(client, replace(request, body=wire.tcp(request.ports, flags, 1001, 5001, b"data")))
            else:
                self.send(client, request)

    # What is sent

    def first_packet(self, source: Address, destination: Address) -> Packet:
        choice = self.random.choice
        ports = (self.port, choice(PORTS))
        hops = 1 if self.chance(0.04) else 64
        if destination in ADDRESSES["trial"] and self.chance(0.7):
            # Like feltd's test of a plain route.
            ports, hops = (self.port, 33434), 1
        elif self.chance(0.1):
            # NAT never chooses a port from 512 to 599.
            ports = (ports[1], 512 + self.port % 88)
        if self.rare and destination in ADDRESSES["machine"] + ADDRESSES["peer"] and self.version == 4:
            # VXLAN from an ordinary socket.
            inner = Packet(self.address(PEERS), self.address(OWN), UDP, wire.udp(ports, TEST_DATAGRAM))
            return replace(self.encapsulate(wire.with_checksum(inner), source), destination=destination)
        kind = self.random.choices(list(KINDS), list(KINDS.values()))[0]
        if kind == "call":
            protocol, body = TCP, wire.tcp(ports, SYN, 1000, 0, choice([b"", b"", b"", bytes(40)]))
        elif kind == "segment":
            flags = choice([ACK, SYN | ACK, RST, RST | ACK, self.random.randrange(64), self.random.randrange(256)])
            protocol, body = TCP, wire.tcp(ports, flags, 1000, 5001)
        elif kind == "datagram":
            protocol, body = UDP, wire.udp(ports, choice(DATA))
        elif kind == "query":
            protocol, body = UDP, wire.udp((self.port, 53), wire.query(choice(NAMES)))
        elif kind == "echo":
            # Mostly requests, and else replies, timestamps or neighbour discovery.
            types = [8, 8, 8, 0, 13] if self.version == 4 else [128, 128, 128, 129, 135, 136]
            text = choice([b"felt trace", b"some other", b"\2" * 40])
            protocol, body = self.icmp, struct.pack("!B3xHH", choice(types), self.port, 1) + text
        elif kind == "error":
            return self.error(Packet(destination, self.address(PEERS), UDP, wire.udp(ports, b"")), source)
        else:
            protocol, body = choice(OTHER_PROTOCOLS), wire.tcp(ports, choice([SYN, ACK]), 0x05000000, 0)
        return Packet(source, destination, protocol, body, hops)

    def answer(self, request: Packet, flags: int, sequence: int) -> Packet:
        if self.chance(0.15):
            return self.error(request, self.address(["peer", "outside"]) if self.chance(0.5) else request.destination)
        body = request.body
        if request.protocol == TCP and request.ports:
            body = wire.tcp(request.ports[::-1], flags, sequence, 1001)
        elif request.ports:
            body = wire.udp(request.ports[::-1], self.random.choice(DATA))
        elif request.protocol == self.icmp:
            body = bytes([0 if self.version == 4 else 129]) + body[1:].ljust(7, b"\0")
        return Packet(request.destination, request.source, request.protocol, body)

    def error(self, cause: Packet, sender: Address) -> Packet:
        """Port unreachable, too big, time exceeded, or a redirect."""
        kinds = [(3, 3), (3, 4), (11, 0), (5, 1)] if self.version == 4 else [(1, 4), (2, 0), (3, 0), (137, 0)]
        kind, code = self.random.choice(kinds)
        targets = sender.packed + cause.destination.packed if kind == 137 else b""
        body = struct.pack("!BB2xI", kind, code, 1400) + targets + wire.encode(cause)
        return Packet(sender, cause.source, self.icmp, body)

    def distort(self, packet: Packet) -> tuple[str, list[Packet]]:
        """Leaves most packets as they are. Returns what it has done, and the packets to send."""
        packet = wire.with_checksum(packet)
        body, choice = packet.body, self.random.choice
        how = choice(DISTORTIONS) if self.chance(0.25) else "whole"
        if "options" in how:
            packet = replace(packet, extension=choice([wire.HOP_BY_HOP, wire.DESTINATION_OPTIONS]))
        if how == "truncated":
            return how, [replace(packet, body=body[: choice([0, 2, 4, 7, 13, 14, 19])])]
        # The answer to a truncated packet can be empty.
        if how == "wrong checksum" and body:
            return how, [replace(packet, body=body[:-1] + bytes([body[-1] ^ 1]))]
        if "fragment" not in how:
            return how, [packet]
        cut, identifier = choice([8, 16, 24]), self.random.randrange(1, 1 << 16)
        first = replace(packet, body=body[:cut], fragment=(identifier, 0, True))
        later = replace(packet, body=body[cut:], fragment=(identifier, cut, False))
        parts = {"first fragment": [first], "later fragment": [later], "fragments reversed": [later, first]}
        return how, parts.get(how, [first, later])

    def encapsulate(self, packet: Packet, sender: Address | None) -> Packet:
        """Mostly as the member would that holds the packet's source."""
        if sender is None:
            is_thirds = packet.source in ADDRESSES["third's container"]
            sender = ip_address("172.30.0.3" if is_thirds else "172.30.0.2")
        if self.chance(0.2):
            sender = self.address(["peer", "stranger"], version=4)
        vni = 2 if self.chance(0.04) else 1
        ethertype = self.random.choice([0x0800, 0x86DD, 0x0806, 0x8100]) if self.chance(0.05) else None
        inner = wire.frame(self.taps.vxlan_mac, ethertype or ETHERTYPES[self.version], wire.encode(packet))
        receiver = self.address(["gateway"], version=4) if self.chance(0.05) else ADDRESSES["machine"][0]
        body = wire.udp((self.port, VXLAN_PORT), struct.pack("!II", 0x08 << 24, vni << 8) + inner)
        return Packet(sender, receiver, UDP, body)

    def send(self, entry: Entry, packet: Packet) -> Sight | None:
        """Returns where the packet itself came out, if it did."""
        how, parts = self.distort(packet)
        place = entry.place
        if place == "vxlan":
            place = "uplink"
            parts = [self.encapsulate(part, entry.sender) for part in parts]
            outer = parts[0]
            how += f", in VXLAN {outer.source} > {outer.destination}"
            how += f" with VNI {outer.body[14]} and ethertype {outer.body[28:30].hex()}"
            if len(parts) == 1 and self.chance(0.3):
                outer_how, parts = self.distort(outer)
                how += f", {outer_how}"
        mac = self.hardware_address(place)
        if mac != OWN_MAC:
            how += ", for the macvlan" if mac == MACVLAN_MAC else ", for another hardware address"
        self.lines.append(f"into {place}: {self.describe(packet)} ({how})")
        for part in parts:
            try:
                self.taps.send(place, part, mac)
            except TimeoutError:
                raise
            except OSError as error:
                self.lines.append(f"    refused: {error.strerror}")
        sights = self.taps.collect()
        copies = [sight for sight in sights if is_copy(sight, packet)]
        self.is_masqueraded |= any("snat" in tracking(sight.packet) for sight in sights)
        for sight in sights:
            tunnel = f" in VXLAN {self.describe(sight.outer, has_ports=False)}" if sight.outer else ""
            self.lines.append(f"    out at {sight.place}: {self.describe(sight.packet)}{tunnel}")
        return copies[0] if copies else None

    def hardware_address(self, place: str) -> str:
        if place in {"br0": UPLINK, "vmbr1": SECOND}.get(self.taps.lab.setup.macvlan_parent, ()) and self.chance(0.5):
            return MACVLAN_MAC
        # A bridge passes a frame for another host on.
        return NEIGHBOUR_MAC if self.chance(0.5 if place in SECOND else 0.08) else OWN_MAC

    # What is written down

    def describe(self, packet: Packet, has_ports: bool = True) -> str:
        """Masquerading chooses ports at random, and VXLAN its source port."""
        words = [f"{packet.source} > {packet.destination} protocol {packet.protocol}, {len(packet.body)} bytes"]
        if packet.ports and has_ports and not self.is_masqueraded:
            words.append("ports {} > {}".format(*packet.ports))
        if packet.fragment:
            words.append(f"fragment at {packet.fragment[1]}")
        elif packet.protocol == TCP:
            words.append(f"flags {packet.body[13:14].hex()} {packet.body[20:24].hex()}".strip())
        elif packet.protocol in (ICMP, ICMPV6):
            words.append(f"type {packet.body[:2].hex()}")
        if packet.dscp:
            words.append(tracking(packet).removesuffix(" ct status snat"))
        return ", ".join(words)


def is_copy(sight: Sight, sent: Packet) -> bool:
    """Whether this is the packet that was sent, and not the machine's reaction or a VXLAN packet on its way in."""
    seen = sight.packet
    if seen.protocol != sent.protocol or seen.source.version != sent.source.version:
        return False
    # If a packet is addressed to its own source, only the ICMP type tells it from a reaction.
    has_other_type = seen.protocol in (ICMP, ICMPV6) and not seen.fragment and seen.body[:1] != sent.body[:1]
    is_reaction = seen.destination == sent.source and (sent.source != sent.destination or has_other_type)
    return not is_reaction and not (sight.place == "machine" and sight.outer)


def entry_for(arrival: Sight) -> Entry:
    return Entry("vxlan", arrival.outer.destination) if arrival.outer else Entry(arrival.place)
