"""The machines of one overlay network: two ends with a container each, and perhaps relays between them."""

import json
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

from feltlab import processes
from feltlab.commands import run, try_run
from feltlab.namespaces import enter, ip
from feltlab.network import Network
from feltlab.world import wait_for
from pair import Pair

SENDER, RECEIVER, RELAY = 1, 2, 3
ENDS = (SENDER, RECEIVER)


class Overlay:
    """Machines on a switch. With relays, the switch passes nothing between the ends. The stack removes everything.

    The functions of contenders.py and swarm.py start an overlay's daemons."""

    def __init__(self, stack: ExitStack, relays: int = 0) -> None:
        self.stack = stack
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="feltbench")))
        self.network = stack.enter_context(Network(len(ENDS) + relays))
        self.pair = Pair(self.network, tunnel="", ipv6=False)
        self.relays = range(RELAY, RELAY + relays)
        # The process ID of each machine's feltd, Nebula, wireguard-go or dockerd.
        self.daemons: dict[int, int] = {}
        if relays:
            ip(self.network.switch, *(f"link set p{node} type bridge_slave isolated on" for node in ENDS))

    def start(self, node: int, words: list[str], mounts: str = "") -> subprocess.Popen[bytes]:
        process = processes.start([*enter(self.network.space(node), mounts), *words], self.folder / f"n{node}.log")
        self.stack.callback(processes.stop, [process])
        return process

    def logs(self) -> str:
        """The last lines of each machine's log."""
        return try_run("tail", "--verbose", *(f"{self.folder}/n{node}.log" for node in self.network.nodes))

    def split_batches(self, gro: bool = False) -> None:
        """Makes each packet travel alone, as on a wire. With GRO, the receiving card may merge them again."""
        offloads = ("tso", "tx-udp-segmentation", "tx-udp_tnl-segmentation", "tx-udp_tnl-csum-segmentation")
        off = " ".join(f"{offload} off" for offload in offloads)
        for node in self.network.nodes:
            self.pair.run(node, f"ethtool -K eth0 {off} gro {'on' if gro else 'off'}")
            # A veth uses GRO only if its peer has no TSO.
            run(*enter(self.network.switch), "ethtool", "-K", f"p{node}", *off.split())

    def await_containers(self) -> None:
        def problem() -> str:
            output = try_run(*enter(self.pair.pod(SENDER)), "ping", "-c", "1", "-W", "1", self.pair.server[1])
            return "" if " 0% packet loss" in output else f"the containers do not reach each other:\n{self.logs()}"

        wait_for(problem, 60)

    def sent_packets(self) -> dict[int, int]:
        """The packets that the switch has received from each machine."""
        ports = json.loads(run("ip", "-n", self.network.switch, "-s", "-j", "link", "show", "type", "veth"))
        return {int(port["ifname"].removeprefix("p")): port["stats64"]["rx"]["packets"] for port in ports}
