"""A small Internet in network namespaces: routers, LANs, and machines that run feltd and one container each."""

import hashlib
import itertools
import json
import os
import shlex
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from feltlab import daemon, processes
from feltlab.commands import run, try_run
from feltlab.felt import ask
from feltlab.namespaces import Namespaces, enter, inside, ip

NAME = "first.felt.example"
NUMBERS = itertools.count()
PAYLOAD = os.urandom(1 << 20)
# Bytes 2 to 4 are zero in WireGuard's packets, and never in Felt's own.
WIREGUARD = "meta l4proto udp @th,64,8 1-4 @th,72,24 0"
# What a router of each kind passes to its host 10.
FORWARDS = {"cloud": "iifname eth0", "forward": "iifname eth0 udp dport 8473"}


class Space:
    """A network namespace."""

    def __init__(self, world: "World") -> None:
        self.world = world
        self.space = world.space(next(NUMBERS))
        self.prefix = enter(self.space)
        world.add(self.space)
        self.set("ipv4/ip_forward", 1)
        self.set("ipv6/conf/default/disable_ipv6", 1)

    def ip(self, *commands: str) -> None:
        ip(self.space, *commands)

    def nft(self, script: str) -> None:
        run(*self.prefix, "nft", "-f", "-", text=script)

    def set(self, setting: str, value: int) -> None:
        self.inside(lambda: Path("/proc/sys/net", setting).write_text(str(value)))

    def inside(self, make: Callable[[], Any]) -> Any:
        with inside(self.space):
            return make()

    def drop(self, hook: str, match: str) -> None:
        """Drops packets before the kernel reassembles or tracks them, until `mend`."""
        self.nft(f"table ip fault {{ chain {hook} {{ type filter hook {hook} priority -450; {match} drop; }}; }}")

    def mend(self) -> None:
        self.nft("add table ip fault; delete table ip fault")


class Host(Space):
    """Has a link `eth0` to a router's LAN, or to the Internet."""

    def __init__(self, world: "World", router: "Router | None", host: int) -> None:
        super().__init__(world)
        self.router = router
        self.upstream: Space = router or world.internet
        self.port = f"p{next(NUMBERS)}"
        self.network: str = router.lan if router else f"{world.address_range}.{len(world.made)}"
        self.host = host
        self.upstream.ip(
            f"link add {self.port} up type veth peer name eth0 netns {self.space}",
            f"link set {self.port} master lan" if router else f"addr add {self.network}.1/24 dev {self.port}",
        )
        self.configure()

    @property
    def address(self) -> str:
        return f"{self.network}.{self.host}"

    def configure(self) -> None:
        self.ip(
            "link set lo up",
            # A veth would pass a relay's batch on whole, and a narrow link would drop it as one large packet.
            "link set eth0 up gso_max_segs 1",
            "addr flush dev eth0 scope global",
            f"addr add {self.address}/24 dev eth0",
            f"route add default via {self.network}.1",
        )

    def slow_down(self, round_trip: int) -> None:
        """Gives the link this round trip in milliseconds, a jitter of a tenth, 8 Mbit/s and a queue."""
        shape = f"root netem delay {round_trip / 2}ms {round_trip / 20}ms rate 8mbit limit 2000".split()
        run(*self.prefix, "tc", "qdisc", "replace", "dev", "eth0", *shape)
        run(*self.upstream.prefix, "tc", "qdisc", "replace", "dev", self.port, *shape)
        self.world.round_trip = round_trip / 1000


class Router(Host):
    """A filtering router keeps one port for all destinations; a symmetric one does not. Both admit only answers, forget
    a mapping after 30 seconds and do not hairpin. A cloud's router passes everything to host 10, and a port
    forward only gossip's port."""

    def __init__(self, world: "World", kind: str, lan: str = "192.168.1", behind: "Router | None" = None) -> None:
        super().__init__(world, behind, 2)
        self.lan = lan
        # Without an address of its own, a bridge takes the lowest of its ports', so a new host could change it.
        mac = "02:00:" + next(NUMBERS).to_bytes(4, "big").hex(":")
        self.ip(f"link add lan address {mac} up type bridge", f"addr add {lan}.1/24 dev lan")
        self.nft(f"""table ip nat {{
            chain inward {{
                type nat hook prerouting priority dstnat
                {f"{FORWARDS[kind]} dnat to {lan}.10" if kind in FORWARDS else ""}
            }}
            chain outward {{
                type nat hook postrouting priority srcnat
                oifname eth0 masquerade {"fully-random" if kind == "symmetric" else ""}
            }}
            chain local {{ type filter hook input priority 0; ct state new drop; }}
        }}""")
        for name in ("udp_timeout", "udp_timeout_stream"):
            self.set(f"netfilter/nf_conntrack_{name}", 30)


class Machine(Host):
    def __init__(
        self, world: "World", name: str, *flags: str, router: Router | None = None, host: int = 10, former: bool = False
    ) -> None:
        super().__init__(world, router, host)
        self.name, self.flags, self.is_former = name, flags, former
        self.programs = world.former if former else world.programs
        self.home = world.folder / name
        self.home.mkdir(parents=True)
        self.socket = daemon.socket_path(self.home)
        self.process: subprocess.Popen[bytes] | None = None
        self.container = Space(world)
        self.container_address = ""
        world.machines.append(self)

    def start(self) -> None:
        world = self.world
        joining = [] if self is world.machines[0] else ["--join", world.seed or world.machines[0].address]
        flags = ["--name", self.name, *daemon.backend_flags(world.backend), *joining, *self.flags]
        flags += ["--key-file", str(world.key), "--join-timeout", "60" if joining else "3"]
        mounts = f"mount --bind {shlex.quote(str(world.hosts))} /etc/hosts" if world.hosts.exists() else ""
        words = daemon.command(f"{self.programs}/feltd", *flags, home=self.home)
        self.process = processes.start([*enter(self.space, mounts), *words], self.home / "log")

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()
        self.process = None

    def power_off(self) -> None:
        self.kill()
        self.ip("link set eth0 down")
        for device in ("flannel.1", "flannel-wg"):
            try_run("ip", "-n", self.space, "link", "del", device)
        try_run("ip", "-n", self.space, "route", "flush", "proto", "70")
        self.nft("flush ruleset")

    def power_on(self) -> None:
        self.configure()
        self.start()

    def add_container(self) -> None:
        file = self.home / "subnet.env"
        wait_for(lambda: "" if file.exists() else f"{self.name} has no subnet", 120)
        lease = dict(line.split("=") for line in file.read_text().split())
        network, mtu = lease["FLANNEL_SUBNET"].rsplit(".", 1)[0], lease["FLANNEL_MTU"]
        self.container_address = f"{network}.2"
        self.ip(
            f"link add cni0 up mtu {mtu} type bridge",
            f"addr add {network}.1/24 dev cni0",
            f"link add pod up mtu {mtu} master cni0 type veth peer name eth0 mtu {mtu} netns {self.container.space}",
        )
        # Without segmentation offload, every link on the path sees packets of their real size.
        self.container.ip(
            "link set eth0 up gso_max_segs 1", f"addr add {network}.2/24 dev eth0", f"route add default via {network}.1"
        )

    def sends_to(self, peer: "Machine", payload: bytes = PAYLOAD) -> bool:
        """Whether a TCP transfer to the peer's container arrives whole."""
        received = hashlib.sha256()
        with peer.container.inside(socket.socket) as listener, self.container.inside(socket.socket) as sender:
            listener.bind((peer.container_address, 0))
            listener.listen()
            # A first packet may wait for WireGuard's handshake, and pass the slow link twice on its way to a relay.
            delay = 4 * self.world.round_trip
            listener.settimeout(5 + delay)
            sender.settimeout(0.9 + delay)

            def receive() -> None:
                try:
                    with listener.accept()[0] as connection:
                        connection.settimeout(5 + delay)
                        while part := connection.recv(1 << 16):
                            received.update(part)
                except OSError:
                    return  # The digest shows it.

            receiver = threading.Thread(target=receive)
            try:
                sender.connect(listener.getsockname())
                receiver.start()
                sender.settimeout(60)
                sender.sendall(payload)
                sender.shutdown(socket.SHUT_WR)
                receiver.join()
            except OSError:
                return False
        return received.digest() == hashlib.sha256(payload).digest()

    def paths(self) -> dict[str, str]:
        """The kind of path that feltd shows for each peer."""
        try:
            return {row["node"]: row["path"]["kind"] for row in ask(self.socket, "list", timeout=20) if row.get("path")}
        except (OSError, RuntimeError):
            return {}  # It is starting.

    def doctor(self) -> list[str]:
        """The identifiers of doctor's findings. Empty if it succeeds."""
        words = [f"{self.programs}/leasectl", "doctor", "--socket", self.socket, "-o", "json"]
        ended = subprocess.run(self.prefix + words, capture_output=True, text=True, timeout=120, check=False)
        return [finding["id"] for finding in json.loads(ended.stdout)["findings"]] if ended.returncode else []


class World(Namespaces):
    def __init__(self, folder: Path, backend: str, programs: str, former: str) -> None:
        super().__init__()
        self.folder, self.backend, self.programs, self.former = folder, backend, programs, former
        self.key = folder / "key"
        daemon.write_key(self.key)
        self.machines: list[Machine] = []
        # The address to join, if the first machine does not have it itself.
        self.seed = ""
        # The first two bytes of the addresses on the Internet.
        self.address_range = "198.18"
        # Of the slowest link, in seconds.
        self.round_trip = 0.0
        self.hosts = folder / "hosts"
        self.internet = Space(self)

    def name(self, address: str) -> None:
        """Makes NAME lead to the address on all machines, as dynamic DNS would."""
        self.hosts.write_text(f"{address} {NAME}\n")

    def remove(self) -> None:
        for machine in self.machines:
            machine.kill()
        super().remove()


def daily_bytes(router: Host, seconds: int) -> int:
    """Counts what passes the router's uplink in both directions, and extrapolates it to a day."""
    router.nft("""table ip bill {
        counter uplink {}
        chain inward { type filter hook prerouting priority -450; iifname eth0 counter name uplink; }
        chain outward { type filter hook postrouting priority 450; oifname eth0 counter name uplink; }
    }""")
    time.sleep(seconds)
    words = run(*router.prefix, "nft", "list", "counter", "ip", "bill", "uplink").split()
    router.nft("delete table ip bill")
    return int(words[words.index("bytes") + 1]) * 86_400 // seconds


def wait_for(problem: Callable[[], str], seconds: float) -> None:
    """Waits until there is no problem."""
    deadline = time.monotonic() + seconds
    while found := problem():
        if time.monotonic() > deadline:
            raise AssertionError(found)
        time.sleep(0.2)
