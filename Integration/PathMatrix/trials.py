"""What some rows do once before the outages. Each trial judges by packets, and leaves the world as it found it."""

import itertools
import socket
import struct
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from ipaddress import ip_address

from feltlab import wire
from feltlab.commands import run, try_run
from feltlab.felt import ask
from feltlab.world import WIREGUARD, Host, Machine, Router, Space, World, daily_bytes, wait_for

Trial = Callable[[World], None]
MARKER = b"for this container only"


def lane(one: Machine, other: Machine, device: str) -> str:
    for sender, receiver in ((one, other), (other, one)):
        route = run("ip", "-n", sender.space, "route", "show", "to", "match", receiver.container_address)
        if f" dev {device} " not in route.splitlines()[-1] + " ":
            return f"{sender.name} does not reach {receiver.name} over {device}: {route}"
    return "" if one.sends_to(other, b"x") and other.sends_to(one, b"x") else f"no TCP passes over {device}"


def stays(problem: Callable[[], str], seconds: float) -> None:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        wait_for(problem, 0)
        time.sleep(0.5)


def stays_in_tunnel(world: World) -> None:
    first, one, other = world.machines
    stays(partial(lane, one, other, "flannel.1"), 8)
    wait_for(partial(lane, first, one, "eth0"), 20)


class Tap:
    """Counts the marked packets that a host sees."""

    def __init__(self, host: Space, interface: str = "eth0") -> None:
        self.socket: socket.socket = host.inside(lambda: socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM))
        self.socket.bind((interface, 0x0800))
        self.socket.setblocking(False)

    def count(self) -> int:
        packets = []
        with suppress(BlockingIOError):
            while True:
                packets.append(self.socket.recv(2048))
        return sum(MARKER in packet for packet in packets)


def chatter(sender: Machine, address: str, seconds: float, pause: float = 0.005) -> None:
    """The container sends marked datagrams."""
    with sender.container.inside(lambda: socket.socket(type=socket.SOCK_DGRAM)) as mouth:
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            with suppress(OSError):
                mouth.sendto(MARKER, (address, 9))
            time.sleep(pause)


def is_readable(sender: Machine, receiver: Machine) -> bool:
    """Whether a capture of the receiving machine's link shows what one container sends to the other."""
    link, container = Tap(receiver), Tap(receiver.container)

    def undelivered() -> str:
        chatter(sender, receiver.container_address, 0.1, pause=0.05)
        return "" if container.count() else f"no datagram from {sender.name} reaches {receiver.name}"

    wait_for(undelivered, 10)
    return link.count() > 0


def is_forgeable(victim: Machine, target: Machine) -> bool:
    """Whether a stranger beside the target reaches its container in the victim's name, by VXLAN or by a plain route."""

    def datagram(source: str, destination: str, port: int, data: bytes) -> bytes:
        packet = wire.Packet(ip_address(source), ip_address(destination), wire.UDP, wire.udp((40_000, port), data))
        return wire.encode(wire.with_checksum(packet))

    device = try_run("ip", "-n", target.space, "-brief", "link", "show", "flannel.1").split()
    plain = datagram(victim.container_address, target.container_address, 9, MARKER)
    frame = wire.frame(device[2] if device else "02:00:00:00:00:01", wire.ETHERTYPES[4], plain)
    vxlan = datagram(victim.address, target.address, wire.VXLAN_PORT, struct.pack("!II", 0x08 << 24, 1 << 8) + frame)
    stranger = Host(target.world, target.router, 99)
    link, container = Tap(target), Tap(target.container)
    with stranger.inside(lambda: socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW)) as mouth:
        # The kernel reports a new link's carrier up to a second late.
        for _ in range(5):
            # The address given here chooses only the next hop.
            for packet in (plain, vxlan):
                mouth.sendto(packet, (target.address, 0))
            time.sleep(0.4)
    stranger.ip("link del eth0")
    assert link.count() > 0, f"no forged packet arrives at {target.name}"
    return container.count() > 0


def encrypted(world: World) -> None:
    """No capture shows the containers' bytes, and no forged packet gets in."""
    for one, other in itertools.permutations(world.machines, 2):
        assert not is_readable(one, other), f"{one.name} sends cleartext to {other.name}"
    for one, other in itertools.permutations(world.machines[-2:]):
        assert not is_forgeable(one, other), f"a stranger reaches the container of {other.name}"


def exposed(world: World) -> None:
    """The control for `encrypted`."""
    one, other = world.machines[-2:]
    assert is_readable(one, other), "the capture does not work"
    assert is_forgeable(one, other), "the forgery does not work"


def plug(machine: Machine, source: Router, target: Router) -> None:
    source.ip(f"link set {machine.port} netns {target.space}")
    time.sleep(1)
    target.ip(f"link set {machine.port} up master lan")


def carried(world: World) -> None:
    """The last machine visits a LAN without an uplink, where a stranger has its neighbour's address."""
    one, other = world.machines[-2:]
    assert other.router
    wait_for(partial(lane, one, other, "eth0"), 20)
    hotel = Router(world, "filtering")
    hotel.drop("forward", "oifname eth0")
    stranger = Host(world, hotel, one.host)
    tap = Tap(stranger)
    plug(other, other.router, hotel)
    chatter(other, one.container_address, 8)
    assert tap.count() == 0, "the stranger reads the containers' packets"
    chatter(other, stranger.address, 1)
    assert tap.count() > 0, "the capture does not work"
    plug(other, hotel, other.router)
    wait_for(partial(lane, one, other, "eth0"), 40)
    # A feltd that starts there finds the routes and the filter of its former LAN.
    other.kill()
    plug(other, other.router, hotel)
    other.start()
    wait_for(lambda: "the stranger reaches a container" if knocks(stranger, other) else "", 20)
    time.sleep(1)
    tap.count()
    chatter(other, one.container_address, 2)
    assert tap.count() == 0, "the stranger reads the containers' packets after a restart"
    plug(other, hotel, other.router)
    wait_for(partial(lane, one, other, "eth0"), 40)


def knocks(stranger: Host, machine: Machine) -> bool:
    """Whether a host reaches a container with a route through its machine."""
    stranger.ip(f"route replace {machine.container_address} via {machine.address}")
    with (machine.container.inside(lambda: socket.socket(type=socket.SOCK_DGRAM)) as mailbox,
          stranger.inside(lambda: socket.socket(type=socket.SOCK_DGRAM)) as mouth):
        mailbox.bind((machine.container_address, 0))
        mailbox.settimeout(0.3)
        for _ in range(5):
            mouth.sendto(MARKER, mailbox.getsockname())
            with suppress(TimeoutError):
                return bool(mailbox.recv(100))
    return False


def replaced(world: World) -> None:
    """The last machine loses power, and a stranger gets its address."""
    one, other = world.machines[-2:]
    wait_for(partial(lane, one, other, "eth0"), 20)
    assert knocks(other, one), "not even the member gets in"
    other.power_off()
    stranger = Host(world, other.router, other.host)
    tap = Tap(stranger)
    run(*stranger.prefix, "ping", "-c", "2", "-i", "0.5", one.address)
    chatter(one, other.container_address, 3)
    assert tap.count() == 0, "the stranger reads the containers' packets"
    assert not knocks(stranger, one), "the stranger reaches a container"
    stranger.ip("link del eth0")
    other.power_on()


def twin(world: World) -> None:
    """A device has the address that another site's member has there."""
    one, other = world.machines[-2:]
    stranger = Host(world, one.router, other.host)
    run(*stranger.prefix, "ping", "-c", "1", one.address)
    assert not knocks(stranger, one), "the stranger reaches a container"
    stranger.ip("link del eth0")


def stopped_neighbour(world: World) -> None:
    """The last machine boots, without its file of paths, while its neighbour's feltd is stopped."""
    one, other = world.machines[-2:]
    wait_for(partial(lane, one, other, "eth0"), 20)
    one.kill()
    other.power_off()
    (other.home / "state/paths").unlink(missing_ok=True)
    other.power_on()
    wait_for(partial(lane, one, other, "eth0"), 30)
    stays(partial(lane, one, other, "eth0"), 5)
    one.start()


def flushed(world: World) -> None:
    """Another program flushes the routes while feltd is too slow to put them back."""
    one, other = world.machines[-2:]
    assert other.router
    wait_for(partial(lane, one, other, "eth0"), 20)
    tap = Tap(other.router, "lan")
    other.kill()
    other.ip("route flush proto 70")
    chatter(other, one.container_address, 1)
    assert tap.count() == 0, "containers' packets follow the default route"
    other.nft("flush ruleset")
    chatter(other, one.container_address, 1)
    assert tap.count() > 0, "the capture does not work"
    other.start()


def relayed(one: Machine, other: Machine) -> str:
    kinds = (one.paths().get(other.name), other.paths().get(one.name))
    return lane(one, other, "flannel-wg") if kinds == ("relayed", "relayed") else f"the paths are {kinds}"


def unkind_provider(world: World, share: int) -> None:
    """Loses so many percent of WireGuard's packets between the two sites."""
    one, other = world.machines[-2:]
    assert one.router and other.router
    ports = f"{{ {one.router.port}, {other.router.port} }}"
    rule = f"iifname {ports} oifname {ports} {WIREGUARD} numgen random mod 100 <= {share - 1} drop"
    world.internet.nft(f"table ip provider {{ chain c {{ type filter hook forward priority 0; {rule}; }}; }}")
    wait_for(partial(relayed, one, other), 60 if share == 100 else 180)
    time.sleep(10)
    stays(partial(relayed, one, other), 40)


def lost_relay(world: World) -> None:
    """A pair that has no other way for WireGuard loses its only relay for a minute, and keeps calling."""
    first, one, other = world.machines
    unkind_provider(world, share=100)
    assert one.sends_to(other, b"x"), "the relay carries nothing"
    first.power_off()
    stays(lambda: "the pair needs no relay" if one.sends_to(other, b"x") else "", 60)
    first.power_on()
    wait_for(lambda: "" if one.sends_to(other, b"x") else "the relay is back, and the pair does not use it", 60)


def restart_under_calls(world: World) -> None:
    """The kernel keeps the direct path, so the new feltd sees no first packet."""
    peer, last = world.machines[-2:]

    def is_direct() -> str:
        peer.sends_to(last, b"x")
        paths = last.paths()
        return "" if paths.get(peer.name) == "direct" else f"{last.name} shows {paths}"

    wait_for(is_direct, 60)
    last.kill()
    last.start()
    time.sleep(3)
    wait_for(is_direct, 20)


def dynamic_address(world: World) -> None:
    """The first machine's router gets another public address, and its name follows a little later."""
    router = world.machines[0].router
    assert router
    router.host += 1
    router.configure()
    run(*router.prefix, "conntrack", "-F")
    time.sleep(40)
    world.name(router.address)


def idle(world: World) -> None:
    """WireGuard sends keepalives only while feltd is stopped, and then they keep the site open to all peers."""
    *peers, last = world.machines
    assert last.router and last.process

    def keepalives() -> str:
        shown = run(*last.prefix, "wg", "show", "flannel-wg", "persistent-keepalive")
        return "" if shown.split()[1::2] == ["off"] * len(peers) else f"{last.name} sends keepalives: {shown}"

    wait_for(keepalives, 60)
    last.process.terminate()
    last.process.wait()
    # The peers' gossip would keep the mappings of a router that lets incoming packets refresh them.
    last.router.drop("prerouting", "iifname eth0 meta l4proto udp @th,72,24 != 0")
    last.router.drop("prerouting", "iifname eth0 udp length 8")
    time.sleep(45)
    for peer in peers:
        assert peer.sends_to(last, b"x"), f"{peer.name} does not reach {last.name} while its feltd is stopped"
    last.router.mend()
    last.start()
    wait_for(keepalives, 100)


def calm(world: World) -> None:
    """A slow link costs about as much as a fast one, while its paths have been in use lately."""
    *peers, last = world.machines
    router = last.router
    assert router
    costs = {}
    for round_trip in (60, 2000, 700):
        router.slow_down(round_trip)
        time.sleep(15)
        for _, peer in itertools.product(range(5), peers):
            last.sends_to(peer, b"x")
            time.sleep(0.5)
        time.sleep(10)
        costs[round_trip] = daily_bytes(router, 120)
    assert 0 < max(costs.values()) <= 1.2 * costs[60], f"the bytes a day, by the round trip, are {costs}"


def narrower_uplink(world: World) -> None:
    """The last site fails over to an uplink that has another address, and drops large packets without a word."""
    one, other = world.machines[-2:]
    assert other.router
    stays(partial(lane, one, other, "flannel-wg"), 30)
    for side in ("iifname", "oifname"):
        world.internet.nft(f"""add table ip narrow
            add chain ip narrow f {{ type filter hook forward priority 0; }}
            add rule ip narrow f {side} {other.router.port} ip length > 1300 drop""")
    other.router.host += 1
    other.router.configure()
    run(*other.router.prefix, "conntrack", "-F")
    wait_for(partial(lane, other, one, "flannel-wg"), 8)
    stays(partial(lane, one, other, "flannel-wg"), 30)
    for sender, receiver in ((one, other), (other, one)):
        assert sender.sends_to(receiver), f"large packets of {sender.name} are lost"
    world.internet.nft("delete table ip narrow")


def fall_silent(world: World) -> None:
    def idleness() -> str:
        metered = [machine for machine in world.machines if "--metered" in machine.flags]
        busy = {machine.name: paths for machine in metered if set((paths := machine.paths()).values()) != {"idle"}}
        return f"not all paths are idle: {busy}" if busy else ""

    time.sleep(180)
    wait_for(idleness, 60)


def first_datagrams(machines: list[Machine]) -> None:
    """A single datagram passes between each two containers, and is not repeated."""
    for one, other in itertools.combinations(machines, 2):
        with (other.container.inside(lambda: socket.socket(type=socket.SOCK_DGRAM)) as mailbox,
              one.container.inside(lambda: socket.socket(type=socket.SOCK_DGRAM)) as mouth):
            mailbox.bind((other.container_address, 0))
            # WireGuard would repeat a lost handshake after five seconds.
            mailbox.settimeout(2)
            mouth.sendto(MARKER, mailbox.getsockname())
            try:
                mailbox.recv(100)
            except TimeoutError:
                raise AssertionError(f"the first datagram from {one.name} to {other.name} is lost") from None


def silence(world: World) -> None:
    """An idle site costs less than a megabyte a day, and can still be called when its router has forgotten its peers."""
    last = world.machines[-1]
    assert last.router
    fall_silent(world)
    daily = daily_bytes(last.router, 120)
    assert 0 < daily < 1e6, f"{last.name} uses {daily} bytes a day"
    first_datagrams(world.machines)


def quiet(world: World) -> None:
    """An idle site without --metered is cheap, can be called, and is missed within a minute of a power cut."""
    *_, peer, last = world.machines
    assert last.router
    time.sleep(240)
    daily = daily_bytes(last.router, 120)
    assert 0 < daily < 8e6, f"{last.name} uses {daily} bytes a day"
    first_datagrams([peer, last])
    time.sleep(300)
    # The lab runs no DNS server.
    findings = set(last.doctor()) - {"names-unanswered"}
    assert not findings, f"doctor finds {findings} on quiet paths"
    time.sleep(240)
    last.power_off()
    wait_for(lambda: "" if peer.paths().get(last.name) == "none" else f"{peer.name} shows {peer.paths()}", 60)
    last.power_on()


def stays_alive(world: World) -> None:
    """Nobody takes the machines of a silent cluster for dead."""
    time.sleep(20)
    logs = [machine.home / "log" for machine in world.machines]
    lengths = {log: len(log.read_text()) for log in logs}

    def accusers() -> list[str]:
        return [log.parent.name for log in logs if "unreachable" in log.read_text()[lengths[log] :]]

    time.sleep(600)
    assert not accusers(), f"{accusers()} have missed a machine"
    first_datagrams(world.machines)
    world.machines[-1].power_off()
    wait_for(lambda: "" if len(accusers()) == len(logs) - 1 else "a power cut is not logged", 60)
    world.machines[-1].power_on()


def resting(world: World) -> None:
    """Paths rest on the two relays, and either relay's power cut stops no new call."""
    *others, last = world.machines
    relays, sites = others[:2], others[2:]

    def rest() -> str:
        paths = last.paths()
        return "" if {paths.get(site.name) for site in sites} == {"idle"} else f"{last.name} shows {paths}"

    for relay in relays:
        time.sleep(240)
        wait_for(rest, 120)
        relay.power_off()
        for site in sites:
            wait_for(partial(lane, site, last, "flannel-wg"), 15)
        relay.power_on()
    time.sleep(240)
    wait_for(rest, 120)
    for site in sites:
        first_datagrams([site, last])


def flaky_peer(world: World) -> None:
    """The metered last machine calls a site once. That site then drops out for 12 s in every 30."""
    *_, site, shop = world.machines
    router, done = site.router, threading.Event()
    assert router and shop.router

    def drop_out() -> None:
        while not done.wait(18):
            router.drop("prerouting", "iifname eth0")
            router.drop("postrouting", "oifname eth0")
            time.sleep(12)
            router.mend()

    wait_for(lambda: "" if shop.sends_to(site, b"x") else "the call fails", 10)
    outages = threading.Thread(target=drop_out)
    outages.start()
    try:
        time.sleep(270)
        daily = daily_bytes(shop.router, 120)
    finally:
        done.set()
        outages.join()
    assert 0 < daily < 2e6, f"{shop.name} uses {daily} bytes a day"


def polled_peer(world: World) -> None:
    """The metered last machine sends a datagram every five minutes to a site that is off."""
    *_, site, shop = world.machines
    assert shop.router
    site.power_off()
    time.sleep(200)
    costs = []
    with shop.container.inside(lambda: socket.socket(type=socket.SOCK_DGRAM)) as mouth:
        for _ in range(3):
            mouth.sendto(MARKER, (site.container_address, 9))
            costs.append(daily_bytes(shop.router, 300))
    site.power_on()
    assert sum(costs) / len(costs) < 3.6e6, f"{shop.name} uses {costs} bytes a day"


def blocked_beside_busy(world: World) -> None:
    """The last site's router drops WireGuard, while the other metered site keeps sending to the server."""
    server, busy, blocked = world.machines
    assert blocked.router
    assert blocked.sends_to(server, b"x"), "the path does not work"
    stream = threading.Thread(target=chatter, args=(busy, server.container_address, 90, 0.3))
    stream.start()
    try:
        time.sleep(15)
        blocked.router.drop("forward", WIREGUARD)
        chatter(blocked, server.container_address, 50, pause=1)
        assert not blocked.sends_to(server, b"x"), "the router drops nothing"
        assert blocked.paths().get(server.name) == "none", f"{blocked.name} shows {blocked.paths()}"
    finally:
        blocked.router.mend()
        stream.join()


def contact_off(world: World) -> None:
    """The last machine's contact loses power. Within three minutes it is reached through the other candidate."""
    fall_silent(world)
    name = ask(world.machines[-1].socket, "status", timeout=20)["uplink"]["contact"]
    contact = next(machine for machine in world.machines if machine.name == name)
    contact.power_off()
    time.sleep(170)
    first_datagrams([machine for machine in reversed(world.machines) if machine is not contact])
    contact.power_on()


def strained_relay(world: World) -> None:
    """The relay's card is narrow, then lossy, then slow and flooded. Transfers arrive, and no machine is missed."""
    relay, one, other = world.machines
    log = relay.home / "log"
    start = len(log.read_text())

    def transfers() -> str:
        return "" if one.sends_to(other) and other.sends_to(one) else "a megabyte does not pass the relay"

    def queue(line: str) -> None:
        run(*relay.prefix, "tc", "qdisc", *line.split())

    # The kernel refuses a batch of datagrams that it would have to fragment.
    relay.ip(f"route replace default via {relay.network}.1 mtu 1280")
    wait_for(transfers, 20)
    relay.ip(f"route replace default via {relay.network}.1")
    queue("add dev eth0 root netem loss 2%")
    wait_for(transfers, 20)
    # Like a card, and unlike netem, tbf charges the packets that wait to their sockets.
    queue("replace dev eth0 root handle 1: tbf rate 1mbit burst 1600 limit 10mb")
    queue("replace dev eth0 parent 1:1 pfifo_fast")
    with one.container.inside(lambda: socket.socket(type=socket.SOCK_DGRAM)) as mouth:
        for _ in range(200):
            for _ in range(30):
                mouth.sendto(bytes(1300), (other.container_address, 9))
            time.sleep(0.05)
    assert ask(relay.socket, "status")["gossip"]["sendsWithoutRoom"] > 0, "the flood has not filled the card"
    queue("delete dev eth0 root")
    assert "unreachable" not in log.read_text()[start:], "the relay has missed a machine"


def busy_uplink(world: World) -> None:
    """An upload fills the long queue of a slow card without ARP, such as an LTE stick. Its path stays direct."""
    _, one, other = world.machines
    assert one.router
    for host, card, peer, peers_card, address in (
        (one, "eth0", one.router, "lan", f"{one.network}.1"),
        (one.router, "lan", one, "eth0", one.address),
    ):
        mac = run("ip", "-n", peer.space, "-brief", "link", "show", peers_card).split()[2]
        host.ip(f"neigh replace {address} lladdr {mac} dev {card} nud permanent")

    def queue(line: str) -> None:
        run(*one.prefix, "tc", "qdisc", *line.split())

    def detour() -> str:
        path = one.paths().get(other.name)
        return "" if path == "direct" else f"the upload's path is {path}"

    def upload() -> None:
        with suppress(OSError):
            while True:
                sender.sendall(bytes(1 << 16))

    def download() -> None:
        with suppress(OSError):
            while receiver.recv(1 << 16):
                pass

    wait_for(detour, 20)
    with other.container.inside(lambda: socket.create_server(("", 9))) as server:
        sender = one.container.inside(lambda: socket.create_connection((other.container_address, 9)))
        receiver, _address = server.accept()
    queue("add dev eth0 root handle 1: tbf rate 1mbit burst 3000 limit 10mb")
    queue("replace dev eth0 parent 1:1 pfifo_fast")
    with sender, receiver:
        for work in (upload, download):
            threading.Thread(target=work, daemon=True).start()
        try:
            stays(detour, 240)
        finally:
            for end in (sender, receiver):
                end.shutdown(socket.SHUT_RDWR)
    queue("delete dev eth0 root")
    one.ip("neigh flush nud permanent dev eth0")
    one.router.ip("neigh flush nud permanent dev lan")
