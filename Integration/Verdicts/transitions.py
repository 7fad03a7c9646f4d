"""Takes the machine under test through boots and a restart of feltd, while flows that began before go on sending.

A flow's first packet decides about NAT, so a flow can stay dead although the rules are right and new flows pass."""

import socket
import threading
import time
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from ipaddress import ip_address, ip_network
from itertools import product
from pathlib import Path

from feltlab import wire
from feltlab.commands import try_run
from feltlab.namespaces import enter, inside, ip
from feltlab.wire import ETHERTYPES, UDP, Packet
from feltlab.world import wait_for
from lab import OWN_MAC, Lab
from setups import VXLAN, WIREGUARD, Setup

ALL_ETHERTYPES = 3
ROUTER_MAC = "02:00:00:00:00:fe"
# The allow rules open these on the peer, and on the machine under test.
PEERS_PORT, OWN_PORT = 53, 5000
WITHOUT_ADDRESS = "in a boot without an address"
# A runtime turns connection tracking on. Otherwise feltd's own table would, and a stream could start in between.
RUNTIME = "table inet runtime { chain ports { type filter hook forward priority 0; ct status dnat accept; }; }\n"


@dataclass(frozen=True)
class Host:
    name: str
    # The far end of its link. Empty for the peer's container, which has a real socket.
    link: str
    ipv4: str
    ipv6: str
    is_stranger: bool = False

    def address(self, version: int) -> str:
        return self.ipv4 if version == 4 else self.ipv6


CONTAINER = Host("container", "container", "10.244.1.2", "fd00:0:0:1::2")
ROUTED = Host("routed container", "routed", "10.244.1.9", "fd00:0:0:1::9")
PEER = Host("peer's container", "", "10.244.2.2", "fd00:0:0:2::2")
FOREIGN = Host("other network", "foreign", "172.17.0.2", "fd02::2")
CONNECTED = Host("container on two networks", "foreign", "172.17.0.4", "fd02::4")
LATE = Host("new network", "late", "172.18.0.2", "fd04::2")
INTERNET = Host("Internet", "uplink", "198.51.100.7", "2001:db8::7")
STRANGERS = [
    Host("stranger", "uplink", "172.30.0.9", "fd01::9", is_stranger=True),
    Host("forger", "uplink", "10.244.1.3", "fd00:0:0:1::3", is_stranger=True),
    Host("forger of the other network", "uplink", "172.17.0.3", "fd02::3", is_stranger=True),
    Host("second LAN", "lan", "192.168.9.2", "fd03::2", is_stranger=True),
]


@dataclass(frozen=True)
class Stream:
    sender: Host
    receiver: Host
    version: int

    def __str__(self) -> str:
        return f"{self.sender.name} to {self.receiver.name}, IPv{self.version}"

    def must_end(self, setup: Setup) -> bool:
        """Whether the stream is among the intended changes: it may have arrived, and now it must not."""
        if not setup.is_filtered:
            return False
        source = ip_address(self.sender.address(self.version))
        is_allowed = any(source in ip_network(block) for block in setup.allowed)
        if self.sender in (FOREIGN, LATE):
            return self.receiver == PEER and not is_allowed
        return self.sender.is_stranger and is_allowed


# The source under which each stream arrives. Those that do not arrive are missing.
Arrivals = dict[Stream, str]


class Traffic(ExitStack):
    """Sends a datagram of each stream ten times a second. A stream keeps its ports."""

    def __init__(self, lab: Lab) -> None:
        super().__init__()
        self.lab = lab
        self.own = CONTAINER if lab.setup.bridge else ROUTED
        self.versions = [4, 6] if lab.setup.has_ipv6 else [4]
        self.streams: list[Stream] = []
        self.arrivals: Arrivals = {}
        # The streams that have reached the peer's container at any time, between the moments too.
        self.at_peer: set[Stream] = set()
        # The container's datagrams for the peer's container that have left by the uplink as they are.
        self.leaks = 0
        self.links: dict[str, socket.socket] = {}
        self.peers: dict[int, socket.socket] = {}
        self.has_ended = threading.Event()

        for version in self.versions:
            ip(lab.space(2), f"addr add {PEER.address(version)} dev lo" + (" nodad" if version == 6 else ""))
            with inside(lab.space(2)):
                family = socket.AF_INET if version == 4 else socket.AF_INET6
                self.peers[version] = self.enter_context(socket.socket(family, socket.SOCK_DGRAM))
            self.peers[version].bind((PEER.address(version), PEERS_PORT))
        self.add_neighbours()
        self.begin([self.own], [PEER, INTERNET])
        self.begin([FOREIGN, CONNECTED, *STRANGERS], [PEER, self.own])
        self.begin([PEER], [self.own])
        thread = threading.Thread(target=self.keep_sending)
        thread.start()
        self.callback(thread.join)
        self.callback(self.has_ended.set)

    def add_neighbours(self) -> None:
        """Nothing answers ARP at the far ends."""
        entries = [(self.own.address(version), self.lab.setup.bridge or "cali0") for version in self.versions]
        entries += [(router, self.lab.setup.uplink) for router in ("172.30.0.254", "fd01::fe")]
        ip(self.lab.machine, *(f"neigh replace {address} lladdr {ROUTER_MAC} dev {name}" for address, name in entries))

    def begin(self, senders: list[Host], receivers: list[Host]) -> None:
        for link in {host.link for host in senders + receivers} - {"", *self.links}:
            with inside(self.lab.outside):
                tap = self.enter_context(socket.socket(socket.AF_PACKET, socket.SOCK_RAW))
            tap.bind((link, ALL_ETHERTYPES))
            self.links = self.links | {link: tap}
        self.streams = self.streams + [Stream(*parts) for parts in product(senders, receivers, self.versions)]

    def keep_sending(self) -> None:
        while not self.has_ended.wait(0.1):
            for number, stream in enumerate(self.streams):
                with suppress(OSError):
                    self.send(stream, 20_000 + number)
            for link, tap in self.links.items():
                self.drain(link, tap)
            for receiver in self.peers.values():
                self.drain("", receiver)

    def send(self, stream: Stream, port: int) -> None:
        source, destination = (host.address(stream.version) for host in (stream.sender, stream.receiver))
        text, target = str(stream).encode(), PEERS_PORT if stream.receiver == PEER else OWN_PORT
        if stream.sender == PEER:
            self.peers[stream.version].sendto(text, (destination, target))
            return
        packet = Packet(ip_address(source), ip_address(destination), UDP, wire.udp((port, target), text))
        data = wire.encode(wire.with_checksum(packet))
        self.links[stream.sender.link].send(wire.frame(OWN_MAC, ETHERTYPES[stream.version], data))

    def drain(self, link: str, receiver: socket.socket) -> None:
        awaited = {str(stream).encode(): stream for stream in self.streams if stream.receiver.link == link}
        with suppress(OSError):
            while True:
                text, (source, *details) = receiver.recvfrom(4000, socket.MSG_DONTWAIT)
                if link:
                    if details[0] not in ETHERTYPES.values():
                        continue
                    packet = wire.decode(text[14:])
                    text, source = packet.body[8:], str(packet.source)
                    self.leaks += link == "uplink" and text.startswith(f"{self.own.name} to {PEER.name}".encode())
                if text in awaited:
                    self.arrivals[awaited[text]] = source
                    if not link:
                        self.at_peer.add(awaited[text])

    def observe(self, seconds: float = 1.5) -> Arrivals:
        self.arrivals = {}
        time.sleep(seconds)
        return dict(self.arrivals)

    def silent_members(self) -> str:
        """The control: whatever the rules do to the others, these streams must return."""
        arrivals = self.observe(0.5)
        members = [stream for stream in self.streams if {stream.sender, stream.receiver} == {self.own, PEER}]
        return "; ".join(f"nothing passes from {stream}" for stream in members if stream not in arrivals)


def cut_power(lab: Lab) -> None:
    """Leaves the kernel as it is once felt-guard.service and the runtime have started."""
    lab.stop_first()
    for line in (f"link del {VXLAN}", f"link del {WIREGUARD}", "route flush proto 70", "-6 route flush proto 70"):
        try_run(*enter(lab.machine), "ip", *line.split())
    boot = lab.folder / "n1/state/boot.nft"
    lab.run("nft -f -", text="flush ruleset\n" + RUNTIME + (boot.read_text() if boot.exists() else ""))
    lab.run("conntrack --flush")


@dataclass
class History:
    # What arrives at each moment at which feltd runs.
    moments: dict[str, Arrivals]
    # As in `Traffic`, for the whole time.
    at_peer: set[Stream]
    leaks: int


def play_transitions(lab: Lab, programs: Path) -> History:
    moments = {}
    uplink = lab.setup.uplink
    with Traffic(lab) as traffic:

        def settle() -> Arrivals:
            wait_for(partial(lab.unready, 1), 60)
            wait_for(lab.missing_route, 60)
            wait_for(traffic.silent_members, 60)
            lab.settle()
            return traffic.observe()

        def start() -> None:
            # The streams get ahead of feltd.
            time.sleep(0.5)
            lab.start_daemon(programs, 1)

        moments["at first"] = settle()

        cut_power(lab)
        start()
        moments["after a boot in which the runtime came first"] = settle()

        cut_power(lab)
        # feltd would take any link that has an address.
        addresses = {uplink: ("172.30.0.1/24", "fd01::1/64"), "eth1": ("192.168.9.1/24", "fd03::1/64")}
        entries = [f"{address} dev {name}" for name in addresses for address in addresses[name]]
        ip(lab.machine, "route del default", "route del ::/0", *(f"addr del {entry}" for entry in entries))
        lab.run("conntrack --flush")
        start()
        wait_for(lambda: "" if "waiting for the network" in lab.log(1) else "feltd does not wait", 60)
        time.sleep(1)
        moments[WITHOUT_ADDRESS] = traffic.observe()
        ip(lab.machine, *(f"addr add {entry}" for entry in entries))
        traffic.add_neighbours()
        ip(lab.machine, "route add default via 172.30.0.254", "route add ::/0 via fd01::fe")
        moments["after the address has arrived"] = settle()

        lab.stop_first()
        lab.connect("br-late", ["late", "late2"], "172.18.0.1", "fd04::1")
        traffic.begin([LATE], [PEER, traffic.own])
        # The kernel reports a new link's carrier up to a second late.
        time.sleep(1)
        start()
        moments["after a stop and a start"] = settle()
    return History(moments, traffic.at_peer, traffic.leaks)


def compare_transitions(setup: Setup, former: History, current: History) -> tuple[str, list[str]]:
    """Each stream that arrived must arrive as it did, unless it is a stranger's or must end. No other stranger may get
    in."""
    slipped = sorted(str(stream) for stream in current.at_peer if stream.must_end(setup))
    problems = [f"{stream}: a datagram has arrived" for stream in slipped]
    revived = ended = 0
    for moment, before in former.moments.items():
        now = current.moments[moment]
        has_filter = setup.has_wireguard or moment != WITHOUT_ADDRESS
        for stream in sorted(before.keys() | now.keys(), key=str):
            old, new = before.get(stream), now.get(stream)
            if has_filter and stream.must_end(setup):
                is_worse = new is not None
            else:
                is_worse = old is None if stream.sender.is_stranger else old not in (None, new)
            if is_worse:
                problems.append(f"{moment}, {stream}: {describe(old)}, and now {describe(new)}")
            elif old is None:
                revived += 1
            elif new is None:
                ended += 1
    passed = sum(map(len, former.moments.values()))
    return f"in {len(former.moments)} moments, {passed} flows passed; now {ended} fewer and {revived} more do", problems


def describe(source: str | None) -> str:
    return f"from {source}" if source else "dead"
