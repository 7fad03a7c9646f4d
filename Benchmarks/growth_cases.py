"""What growth.py times. Each case builds a lab of a given size, and yields its rows: a title, and a function that
measures once."""

import http.client
import json
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from ipaddress import IPv4Address

import growth_peers
from feltlab import processes
from feltlab.commands import run
from feltlab.namespaces import enter, inside
from growth_lab import PREFIXES, TIMEOUT, Cost, Lab, processor_seconds, wait_until

Rows = Iterator[tuple[str, Callable[[], Cost]]]
WEB_PORT = 8474


@dataclass(frozen=True)
class Case:
    name: str
    rows: Callable[[Lab, int], Rows]
    usual: int
    unit: str


def commands(lab: Lab, *lines: str) -> Rows:
    """MACHINE, CONTAINER and FILE stand for a stored peer, one of its containers, and a new file."""
    peer = max(lab.peers, key=lambda peer: len(peer.containers))
    container = "".join(peer.containers[-1:]) + f".{peer.label}"

    def measure(line: str) -> Cost:
        file = f"{lab.folder}/{time.monotonic_ns()}"
        return lab.command(line.replace("MACHINE", peer.name).replace("CONTAINER", container).replace("FILE", file))

    for line in lines:
        yield f"`{line}`", partial(measure, line)


def changes(lab: Lab, *lines: str) -> Rows:
    """Each run takes another MACHINE, because a repeated command would change nothing."""
    unused = list(lab.peers)
    for line in lines:
        yield f"`{line}`", partial(lambda line: lab.command(line.replace("MACHINE", unused.pop().name)), line)


def pages(lab: Lab, *paths: str) -> Rows:
    web = lab.spawn(f"{lab.programs}/felt-web", "--socket", lab.felt.socket_path(1))
    wait_until(lambda: run(*enter(lab.space), "ss", "-Hlnt", f"sport = {WEB_PORT}"), "felt-web")

    def fetch(path: str) -> None:
        with inside(lab.space):
            connection = http.client.HTTPConnection("127.0.0.1", WEB_PORT, timeout=TIMEOUT)
            connection.request("GET", path)
        with connection.getresponse() as response:
            body = response.read()
        connection.close()
        if response.status != 200:
            raise RuntimeError(f"felt-web answers {path} with {response.status}: {body[:200]!r}")

    def measure(path: str) -> Cost:
        # felt-web reuses feltd's answers for a second.
        time.sleep(1.1)
        return lab.cost(partial(fetch, path), partial(processor_seconds, web.pid))

    for path in paths:
        yield f"felt-web `{path}`", partial(measure, path)
    processes.stop([web])


def alert(lab: Lab, *flags: str) -> Cost:
    """One survey and its message. The heartbeat follows them."""
    beat = lab.folder / "heartbeat"
    beat.unlink(missing_ok=True)

    def survey() -> None:
        watcher = lab.spawn(*lab.words("alert --after 0s --run cat"), "--heartbeat", f"touch {beat}", *flags)
        wait_until(lambda: beat.exists() or watcher.poll() is not None, "the alert's heartbeat")
        processes.stop([watcher])
        if not beat.exists():
            raise RuntimeError(run("tail", "-n", "3", f"{lab.folder}/tools.log"))

    return lab.cost(survey)


def open_cluster(lab: Lab, peers: int) -> Rows:
    lab.populate(peers)
    yield "feltd, idle for a second", partial(lab.cost, partial(time.sleep, 1))
    yield from commands(
        lab, "list", "list -o json", "list -o yaml", "members", "status", "status -o json", "status --all", "doctor",
        "routes", "trace MACHINE", "explain MACHINE", "graph", "graph -o svg", "top --once", "events", "connections",
        "key list", "token", "export", "export --format flannel-etcd", "backup FILE", "db check")
    yield "`alert`, one survey", partial(alert, lab)
    yield from pages(lab, "/", "/metrics", "/api/leases")
    yield from changes(lab, "node forget MACHINE", "revoke --force MACHINE", "key add --generate --dry-run")


def flannel_leases(lab: Lab, leases: int) -> Rows:
    """A machine that has moved from flannel before its peers."""
    prefix = "/coreos.com/network"
    own = lab.network.address(1)
    machines = [(f"{PREFIXES[1]}.0", own, b"\2\0\0\0\0\1")]
    lab.peers = growth_peers.invent(leases, 0, lab.chance)
    machines += [(str(peer.subnet[0]), str(peer.address), peer.hardware_address) for peer in lab.peers]
    settings = {"Network": str(growth_peers.NETWORK), "Backend": {"Type": "vxlan"}}
    document: dict[str, object] = {f"{prefix}/config": settings}
    for subnet, address, hardware in machines:
        document[f"{prefix}/subnets/{subnet}-24"] = {
            "PublicIP": address, "BackendType": "vxlan", "BackendData": {"VNI": 1, "VtepMAC": hardware.hex(":")}}
    run(*lab.words(f"import --format flannel-etcd --public-ip {own} -"), text=json.dumps(document))
    lab.start()
    lab.rest(1)
    yield from commands(lab, "doctor", "bundle FILE", "list", "routes")


def apply(lab: Lab, machines: int) -> Rows:
    lab.populate(machines - 2)
    lab.manage(rules=machines // 5)
    yield "`access apply`", lambda: lab.command(lab.apply_line(rules=machines // 5))


def managed_cluster(lab: Lab, machines: int) -> Rows:
    lab.populate(machines - 2, names=4 * machines)
    yield from commands(lab, "access enable --dry-run")
    lab.manage(rules=machines // 5)
    yield "`access apply`", lambda: lab.command(lab.apply_line(rules=machines // 5))
    yield from commands(lab, "access", "access export", "list", "status", "status --all", "names", "invite")
    yield from pages(lab, "/")
    yield from changes(lab, "allow MACHINE office tcp/22", "node groups MACHINE canary",
                       "invite --force --replace MACHINE", "node remove --force MACHINE")


def allow_rules(lab: Lab, rules: int) -> Rows:
    lab.populate(50, names=200)
    lab.manage(rules)
    yield "`access apply`", lambda: lab.command(lab.apply_line(rules))
    yield from commands(lab, "access", "access export", "status", "trace CONTAINER:5432")
    yield from pages(lab, "/")
    yield from changes(lab, "allow MACHINE office tcp/22", "invite --force --replace MACHINE")


def names(lab: Lab, count: int) -> Rows:
    lab.populate(100, names=count)
    lab.manage(rules=20)

    def publish() -> Cost:
        known = lab.known_names()

        def write() -> None:
            (lab.folder / f"n1/run/names.d/new-{known}").write_text(f"{PREFIXES[1]}.2 new-{known}\n")
            lab.rest(0.4)

        cost = lab.cost(write)
        wait_until(lambda: lab.known_names() > known, "the new name")
        return cost

    yield from commands(lab, "names", "names -o json", "names list CONTAINER", "trace CONTAINER")
    yield "feltd, a new name", publish
    yield "`alert --expect`, one survey", partial(alert, lab, "--expect", "db.shops", "--expect", "api.office")
    yield from pages(lab, "/", "/api/names")


def connections(lab: Lab, count: int) -> Rows:
    """A container's flows to the peers' containers, and a fifth as many denied ones from n2."""
    lab.populate(100, names=1_000)
    lab.manage(rules=20)
    lab.add_bridge()
    container = lab.add_container(0)
    run(*enter(lab.space), "sysctl", "-qw", f"net.netfilter.nf_conntrack_udp_timeout={5 * TIMEOUT}")
    lab.rest(1)
    ports = lab.chance.sample(range(31_000, 60_000), count)
    addresses = [str(peer.subnet[host]) for peer in lab.peers for host in range(2, 12)]
    lab.send(container, [(lab.chance.choice(addresses), port) for port in ports])
    lab.send(lab.network.space(2), [(f"{PREFIXES[1]}.2", port) for port in ports[:count // 5]])
    listed = lab.leasectl("connections -o jsonl")
    if "denied" not in listed or "unanswered" not in listed:
        raise RuntimeError(f"the connections are missing: {listed[:200]}")
    yield from commands(lab, "connections", "connections -o json", "connections MACHINE")


def foreign_set(lab: Lab, ranges: int) -> Rows:
    """feltd rewrites its deleted tables beside another program's set, such as a country's addresses."""
    lab.populate(25)
    lab.manage(rules=5)

    def nft(script: str) -> str:
        return str(run(*enter(lab.space), "nft", "-f", "-", text=script))

    def tables() -> set[str]:
        # The pause keeps the polling from taking a core.
        time.sleep(0.01)
        # `list tables` would fetch the set's elements.
        lines = run(*enter(lab.space), "nft", "--terse", "list", "ruleset").splitlines()
        return {line.removesuffix(" {") for line in lines if line.startswith("table ") and "felt" in line}

    own = tables()

    def rewrite() -> None:
        nft("".join(f"delete {table}\n" for table in own))
        wait_until(lambda: tables() == own, "Felt's tables")

    def measure() -> Cost:
        time.sleep(1)
        before = processor_seconds(lab.pid)
        elapsed = lab.cost(rewrite).elapsed
        lab.rest(0.3)
        return Cost(0, processor_seconds(lab.pid) - before, elapsed)

    yield "feltd writes its tables, before the set exists", measure
    starts = [IPv4Address("11.0.0.0") + (block << 12) for block in lab.chance.sample(range(400_000), ranges)]
    elements = ", ".join(f"{start}/{lab.chance.randint(21, 24)}" for start in starts)
    nft(f"table inet countries {{ set blocked {{ type ipv4_addr; flags interval; elements = {{ {elements} }}; }}; }}")
    lab.rest(1)
    yield "feltd writes its tables", measure


def containers(lab: Lab, count: int) -> Rows:
    lab.subnet_length = 22
    lab.start()
    lab.add_bridge()
    lab.rest(1)

    def start_all() -> None:
        for number in range(count):
            lab.add_container(number)
            # A runtime is slower than this loop, so feltd sees each start on its own.
            lab.rest(0.01)

    cost = replace(lab.cost(start_all), client=0)
    yield "feltd, while the containers start", lambda: cost
    for line in ("status", "doctor"):
        yield f"`{line}`", partial(lab.command, line)


CASES = [
    Case("apply", apply, 25, "machines"),
    Case("tables", foreign_set, 10_000, "foreign ranges"),
    Case("containers", containers, 100, "containers"),
    Case("peers", open_cluster, 250, "peers"),
    Case("flannel", flannel_leases, 250, "flannel leases"),
    Case("managed", managed_cluster, 50, "machines"),
    Case("rules", allow_rules, 100, "rules"),
    Case("names", names, 1_500, "names"),
    Case("connections", connections, 1_000, "connections"),
]
