"""A cluster of two running machines and many stored ones, and the clocks that time its first machine."""

import base64
import json
import random
import resource
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import growth_peers
from feltlab import processes
from feltlab.commands import run
from feltlab.felt import VXLAN, Felt, ask
from feltlab.namespaces import enter, inside, ip
from feltlab.network import Network

# The running machines' subnets, which have room for 1,000 containers if the lab has no stored peers.
PREFIXES = {1: "10.128.4", 2: "10.128.8"}
TIMEOUT = 120
UNHEALTHY = 5


@dataclass(frozen=True)
class Cost:
    """Seconds. The processor times include the programs' children."""

    client: float
    daemon: float
    elapsed: float

    @property
    def processor(self) -> float:
        return self.client + self.daemon


def wait_until(holds: Callable[[], object], what: str) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not holds():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {TIMEOUT} s for {what}")
        time.sleep(0.005)


def processor_seconds(pid: int) -> float:
    """The time of a process and of its ended children. The kernel reports the latter in steps of 10 ms."""
    values = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return float(processes.cpu_seconds(pid) + (int(values[13]) + int(values[14])) / processes.TICKS)


def own_children_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


class Lab:
    """n1 is measured. n2 runs too, because some commands need a live peer."""

    def __init__(self, programs: Path, seed: int, cleanup: ExitStack) -> None:
        self.programs, self.cleanup, self.chance = programs, cleanup, random.Random(seed)
        # In memory, so that the disk's speed does not count.
        self.folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm")))
        self.network = cleanup.enter_context(Network(2))
        self.felt = cleanup.enter_context(Felt(self.network, self.folder, f"{programs}/feltd"))
        self.space = self.network.space(1)
        self.peers: list[growth_peers.Peer] = []
        self.subnet_length = 24
        ip(self.network.switch, f"route add local {growth_peers.ANSWERING} dev lo",
           f"route add blackhole {growth_peers.SILENT}")

    @property
    def pid(self) -> int:
        return int(self.felt.running[1].pid)

    def start(self) -> None:
        for node, prefix in PREFIXES.items():
            self.felt.start([node], *VXLAN, "--ip-masq", "--network", str(growth_peers.NETWORK),
                            "--subnet-len", str(self.subnet_length), "--subnet", f"{prefix}.0/{self.subnet_length}")
        wait_until(self.is_joined, "n1 and n2 to join")

    def is_joined(self) -> bool:
        try:
            members = ask(self.felt.socket_path(1), "members", timeout=TIMEOUT)
            is_heard = any(member["node"] == "n2" and member["liveness"] == "alive" for member in members)
            return is_heard and all(self.felt.ask(node, "status")["ready"] for node in PREFIXES)
        except (OSError, RuntimeError):
            return False  # It is starting.

    def known_names(self) -> int:
        return int(ask(self.felt.socket_path(1), "status", timeout=TIMEOUT)["names"]["total"])

    def stop(self) -> None:
        for daemon in self.felt.running.values():
            daemon.terminate()
            daemon.wait(TIMEOUT)

    def populate(self, peers: int, names: int = 0) -> None:
        """Creates the cluster, and restarts it with stored peers."""
        self.peers = growth_peers.invent(peers, names, self.chance)
        self.start()
        document = json.loads(self.leasectl("export"))
        model = next(base64.b64decode(record["body"]) for record in document["records"] if record["node"] == "n1")
        document["records"] = [growth_peers.record(peer, model, document["cluster"]) for peer in self.peers]
        archive = growth_peers.name_archive(self.peers, document["cluster"])
        self.stop()
        for node in PREFIXES:
            run(*self.words("import -", node), text=json.dumps(document))
            (self.folder / f"n{node}/state/names").write_bytes(archive)
        self.start()
        if names:
            wait_until(lambda: self.known_names() == names, "the stored names")
        self.rest(1)

    def manage(self, rules: int) -> None:
        self.leasectl("access enable")
        self.leasectl(self.apply_line(rules))
        self.rest(1)

    def apply_line(self, rules: int) -> str:
        """Writes a file with new rules, and returns the command that applies it."""
        path = self.folder / "access.felt"
        path.write_text(growth_peers.access_file(self.peers, rules, self.chance))
        return f"access apply --force {path}"

    def add_bridge(self) -> None:
        ip(self.space, "link add cni0 up type bridge", f"addr add {PREFIXES[1]}.1/{self.subnet_length} dev cni0")

    def add_container(self, number: int) -> str:
        """Connects a new namespace to n1's bridge in the steps of a runtime, and returns it."""
        space, port = self.network.space(f"c{number}"), f"veth{self.chance.getrandbits(32):08x}"
        address = growth_peers.NETWORK[4 * 256 + 2 + number]
        self.network.add(space)
        ip(self.space, f"link add {port} type veth peer name eth0 netns {space}", f"link set {port} master cni0",
           f"link set {port} up")
        # Without IPv6, because the bridge would flood each container's multicasts to all others.
        ip(space, "link set eth0 addrgenmode none", f"addr add {address}/{self.subnet_length} dev eth0",
           "link set eth0 up", f"route add default via {PREFIXES[1]}.1")
        return str(space)

    def send(self, space: str, targets: list[tuple[str, int]]) -> None:
        with inside(space), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
            for target in targets:
                sender.sendto(b"growth", target)
                # A burst would overflow the queues.
                time.sleep(0.0001)

    def words(self, line: str, node: int = 1) -> list[str]:
        return [f"{self.programs}/leasectl", "--socket", self.felt.socket_path(node),
                "--database", f"{self.folder}/n{node}/state/felt.db", "--timeout", f"{TIMEOUT}s", *line.split()]

    def leasectl(self, line: str) -> str:
        """The stored peers are down, so commands that judge the cluster may find it unhealthy."""
        with inside(self.space):
            ended = subprocess.run(self.words(line), capture_output=True, text=True, check=False, timeout=2 * TIMEOUT)
        may_be_unhealthy = line.split()[0] in ("status", "doctor", "trace", "routes")
        if ended.returncode != 0 and not (may_be_unhealthy and ended.returncode == UNHEALTHY):
            raise RuntimeError(f"leasectl {line}: status {ended.returncode}: {ended.stderr.strip()}")
        return ended.stdout

    def spawn(self, *words: str) -> subprocess.Popen[bytes]:
        process: subprocess.Popen[bytes] = processes.start([*enter(self.space), *words], self.folder / "tools.log")
        self.cleanup.callback(processes.stop, [process])
        return process

    def rest(self, seconds: float) -> None:
        """Waits until feltd has used less than a tenth of a core for so long. Gives up after ten such periods."""
        for _ in range(10):
            before = processor_seconds(self.pid)
            time.sleep(seconds)
            if processor_seconds(self.pid) - before < seconds / 10:
                return

    def cost(self, work: Callable[[], object], client: Callable[[], float] = own_children_seconds) -> Cost:
        """`client` reads the processor time of the program that asks feltd."""
        client_before, daemon_before, began = client(), processor_seconds(self.pid), time.monotonic()
        work()
        return Cost(client() - client_before, processor_seconds(self.pid) - daemon_before, time.monotonic() - began)

    def command(self, line: str) -> Cost:
        self.rest(0.05)
        return self.cost(lambda: self.leasectl(line))


@contextmanager
def open_lab(programs: Path, seed: int) -> Iterator[Lab]:
    with ExitStack() as cleanup:
        yield Lab(programs, seed, cleanup)
