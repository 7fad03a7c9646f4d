"""A machine of the lab with a /run and a disk of its own, so that the guide's commands run there as written."""

import json
import os
import shlex
import signal
import subprocess
from pathlib import Path

from feltlab import daemon, processes
from feltlab.commands import run, try_run
from feltlab.world import Machine, Router, World, wait_for

STATE = "/var/lib/felt"
MOUNTS = f"mkdir -p {STATE} && mount -t tmpfs -o size=24m,mode=700 disk {STATE} && mount -t tmpfs run /run"
# By the kind of the owner's firewall. A strict one opens what guide/firewalls.md says.
FIREWALLS = {
    "strict": """table inet owner {
        chain input {
            type filter hook input priority 0; policy drop
            ct state established,related accept; iifname lo accept; meta l4proto { icmp, icmpv6 } accept
            udp dport { 8471, 8472, 8473 } accept; udp dport 8453 ct status dnat accept
        }
        chain forward { type filter hook forward priority 0; oifname cni0 tcp dport 5432 drop; }
    }""",
    "closed": "table inet owner { chain forward { type filter hook forward priority 0; policy drop; }; }",
}


class Computer(Machine):
    def __init__(self, world: World, name: str, *flags: str, router: Router | None, host: int, former: bool) -> None:
        super().__init__(world, name, *flags, router=router, host=host, former=former)
        world.hosts.touch()
        script = f"{MOUNTS} && mount --bind {shlex.quote(str(world.hosts))} /etc/hosts && echo && exec sleep infinity"
        self.holder = subprocess.Popen(["unshare", "--mount", "sh", "-c", script], stdout=subprocess.PIPE)
        assert self.holder.stdout
        if not self.holder.stdout.readline():
            raise RuntimeError(f"{name} has got no mount namespace")
        # doctor finds containers by their processes.
        self.application = subprocess.Popen([*self.container.prefix, "sleep", "infinity"])
        self.root = Path(f"/proc/{self.holder.pid}/root")
        self.socket = f"{self.root}/run/felt/feltd.sock"
        # See Member.database.
        self.database = 0
        self.lease_file = self.home / "subnet.env"
        self.lease_file.symlink_to(self.root / "run/flannel/subnet.env")
        self.token_file = self.home / "token"
        self.dns: subprocess.Popen[bytes] | None = None
        # The owner's rules, which a boot loads.
        self.firewall = ""
        self.public_ip = ""
        # An address to join, beside the token.
        self.seed = ""
        self.node_id = ""
        self.container_ipv6 = ""
        if "--ipv6" in flags:
            for space in (self, self.container):
                space.set("ipv6/conf/default/accept_dad", 0)
                space.set("ipv6/conf/all/disable_ipv6", 0)

    def command(self, script: str) -> list[str]:
        enter = [*self.prefix, f"--mount=/proc/{self.holder.pid}/ns/mnt"]
        return [*enter, "env", f"PATH={os.path.abspath(self.programs)}:{os.environ['PATH']}", "sh", "-ec", script]

    def attempt(self, script: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            self.command(script), stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=600, check=False
        )

    def spawn(self, script: str, log: str) -> "subprocess.Popen[bytes]":
        return processes.start(self.command(f"exec {script}"), self.home / log)

    @property
    def daemon(self) -> str:
        joining = f" --join file:{self.token_file}" if self.token_file.exists() else ""
        optional = [f"--{name} {value}" for name, value in (("public-ip", self.public_ip), ("join", self.seed)) if value]
        flags = " ".join([*daemon.backend_flags(self.world.backend), "--ip-masq", *self.flags, *optional])
        return f"feltd --name {self.name} {flags}{joining}"

    def start(self) -> None:
        self.process = self.spawn(shlex.join(daemon.command(*self.daemon.split())), "log")

    def has_ended(self) -> bool:
        return self.process is not None and self.process.poll() is not None

    def stop(self) -> None:
        if self.process:
            self.process.send_signal(signal.SIGTERM)
            self.process.wait(30)
        self.process = None

    def power_off(self) -> None:
        self.kill()
        self.stop_dns()
        self.ip("link set eth0 down")
        for link in json.loads(run("ip", "-n", self.space, "-j", "link")):
            if link["ifname"] not in ("lo", "eth0") and link.get("link_type") in ("ether", "none"):
                try_run("ip", "-n", self.space, "link", "del", link["ifname"])
        self.attempt("""for family in -4 -6; do ip $family route flush proto 70 || true; done
            while ip rule del pref 1; do :; done; ip rule del pref 5270 || true
            nft flush ruleset; conntrack -F || true; rm -rf /run/*""")
        self.container_address = self.container_ipv6 = ""

    def power_on(self) -> None:
        """As felt-guard.service and the owner's firewall do, before the network is up."""
        self.attempt(f"nft -f {STATE}/boot.nft")
        self.nft(self.firewall)
        super().power_on()

    def stop_dns(self) -> None:
        if self.dns:
            self.dns.terminate()
            self.dns.wait()
        self.dns = None

    def lease(self) -> dict[str, str]:
        try:
            return dict(line.split("=", 1) for line in self.lease_file.read_text().split())
        except FileNotFoundError:
            return {}

    def address_in_subnet(self, number: int) -> str:
        return f"{self.lease().get('FLANNEL_SUBNET', '').rpartition('.')[0]}.{number}"

    def start_container(self) -> None:
        """Starts it in the present subnet, with the name `app`, as a runtime would."""
        wait_for(lambda: "" if self.lease() or self.has_ended() else f"{self.name} has no subnet", 300)
        if not self.lease():
            raise AssertionError(f"feltd on {self.name} has ended: {run('tail', '-n', '3', str(self.home / 'log'))}")
        for link in ("pod", "cni0"):
            try_run("ip", "-n", self.space, "link", "del", link)
        self.add_container()
        if gateway := self.lease().get("FLANNEL_IPV6_SUBNET", "").partition("/")[0]:
            self.container_ipv6 = gateway.removesuffix("1") + "2"
            self.ip(f"addr add {gateway}/64 dev cni0 nodad")
            self.container.ip(f"addr add {self.container_ipv6}/64 dev eth0 nodad", f"route add ::/0 via {gateway}")
        self.publish("app", self.container_address)
        if self.database:
            self.start_database(self.database)
        if self.dns is None or self.dns.poll() is not None:
            self.dns = self.spawn("leasectl names serve", "dns.log")

    def publish(self, name: str, address: str) -> None:
        names = self.root / "run/felt/names.d"
        names.mkdir(parents=True, exist_ok=True)
        (names / f".{name}").write_text(f"{address} {name}\n")
        (names / f".{name}").rename(names / name)

    def start_database(self, host: int) -> None:
        """The container's second address stands for another container. One of the two gets the name db."""
        self.database = host
        self.container.ip(f"addr replace {self.address_in_subnet(3)}/24 dev eth0")
        self.publish("db", self.address_in_subnet(host))

    def discard(self) -> None:
        self.kill()
        self.stop_dns()
        processes.stop([self.holder, self.application])
