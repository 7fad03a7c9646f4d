"""What each step of a story does to real daemons."""

import json
import re
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

from computer import FIREWALLS, STATE, Computer
from feltlab import processes
from feltlab.commands import run
from feltlab.felt import ask
from feltlab.world import WIREGUARD, Host, Router, World, daily_bytes, wait_for
from model import ADMIN, DEVICE_PORT, Model

# Each must be refused, or change nothing.
MISTAKES = {
    "typo": "! leasectl node forget nosuch && ! leasectl node remove nosuch --force",
    "not-admin": "! leasectl allow all all tcp/1",
    "no-force": "! leasectl move",
    "dry-run": "leasectl leave --dry-run || true; leasectl release --dry-run --force || true",
    "second-daemon": "! timeout 20 feltd",
}
# From guide/operating.md.
ROTATION = """old=$(leasectl key list -o name)
new=$(leasectl key add --generate --wait -o name)
leasectl key use "$new" --wait --timeout 30
leasectl key remove "$old" --wait --timeout 30"""
DATABASE = f"{STATE}/felt.db {STATE}/felt.db-wal {STATE}/felt.db-shm"
# For so long after the last packet, a path may still be in use.
IDLE_TIME = 500
# A site's switch notes the cleartext that comes from the ports of machines that must encrypt everything.
LAN_WATCH = """table bridge watch {
    set ports { type ifname; }
    set cleartext { type ipv4_addr . ipv4_addr . inet_proto . inet_service; flags dynamic; counter; }
    chain c {
        type filter hook prerouting priority 0
        iifname != @ports accept
        ip daddr 10.244.0.0/16 add @cleartext { ip saddr . ip daddr . ip protocol . th dport }
        udp dport 8472 add @cleartext { ip saddr . ip daddr . ip protocol . th dport }
    }
}"""


class Failure(Exception):
    """A broken promise. A shorter story must break one of the same kind."""

    def __init__(self, kind: str, text: str) -> None:
        super().__init__(f"{kind}: {text}")
        self.kind = kind


class Lab:
    """The model has taken each step before the lab does."""

    def __init__(self, world: World, model: Model) -> None:
        self.world, self.model = world, model
        self.computers: dict[str, Computer] = {}
        # The router of each site, or the machine of a public one.
        self.edges: dict[str, Host] = {}
        # By the site.
        self.strangers: dict[str, Host] = {}
        # By the machine: the host, and the last byte of its address in the machine's subnet.
        self.devices: dict[str, tuple[Host, int]] = {}
        self.laptops: dict[str, Host] = {}
        self.loops: list[subprocess.Popen[bytes]] = []
        # The names that a removed machine has had before their present one.
        self.inherited: set[str] = set()
        # What the present step has run and measured.
        self.commands: list[str] = []
        world.internet.nft("""table inet watch {
            set cleartext { type ipv4_addr . ipv4_addr . inet_proto . inet_service; flags dynamic; counter; }
            chain c {
                type filter hook prerouting priority -460
                # feltd's empty probes may go beyond a neighbour that has lost its state (reference/limits.md).
                udp dport 8473 udp length 8 accept
                # This router's own errors and answers to containers whose packets were not masqueraded.
                fib saddr type local accept
                ip daddr 10.244.0.0/16 add @cleartext { ip saddr . ip daddr . ip protocol . th dport }
                udp dport 8472 add @cleartext { ip saddr . ip daddr . ip protocol . th dport }
            }
        }""")

    def take(self, words: list[str]) -> None:
        getattr(self, "step_" + words[0].replace("-", "_"))(*words[1:])

    def on(self, name: str, script: str) -> str:
        self.commands += [f"{name}# {line.strip()}" for line in script.splitlines()]
        ended = self.computers[name].attempt(script)
        if ended.returncode:
            output = ended.stdout + ended.stderr
            raise Failure("command", f"`{script}` on {name} exits with {ended.returncode}: {output}")
        return ended.stdout

    def await_daemon(self, name: str) -> None:
        computer = self.computers[name]

        def problem() -> str:
            try:
                computer.node_id = ask(computer.socket, "status", timeout=20)["nodeID"]
            except (OSError, RuntimeError) as error:
                return f"feltd on {name} does not answer: {error}"
            return ""

        wait_for(problem, 60)

    def remove(self) -> None:
        processes.stop(self.loops)
        for computer in self.computers.values():
            computer.discard()
        self.world.remove()

    # The fleet

    def step_backend(self, backend: str) -> None:
        self.world.backend = backend

    def step_site(self, name: str, kind: str) -> None:
        if kind != "public":
            router = Router(self.world, kind, lan="172.31.0" if kind == "cloud" else "192.168.1")
            self.edges[name], self.strangers[name] = router, Host(self.world, router, 99)
            router.nft(LAN_WATCH)

    def step_machine(self, name: str, site: str, *_: str) -> None:
        member, edge = self.model.machines[name], self.edges.get(site)
        router = edge if isinstance(edge, Router) else None
        # Machines of different sites get the same private addresses.
        host = 10 + sum(other.router is router for other in self.computers.values() if router)
        self.computers[name] = Computer(
            self.world, name, *member.flags, router=router, host=host, former=member.is_former
        )
        self.edges.setdefault(site, self.computers[name])
        self.set_public_ip(name)

    def set_public_ip(self, name: str) -> None:
        one = self.model.machines[name]
        values = {"": "", "address": self.edges[one.site].address, "name": f"{name}.felt.example"}
        self.computers[name].public_ip = values[one.publishes]
        self.update_names()

    def update_names(self) -> None:
        """As dynamic DNS would."""
        named = [one for one in self.model.machines.values() if one.publishes == "name"]
        self.world.hosts.write_text("".join(f"{self.edges[one.site].address} {one.name}.felt.example\n" for one in named))

    def step_join(self, name: str) -> None:
        computer, admin = self.computers[name], self.model.machines[ADMIN]
        if name != ADMIN:
            # As the error of a join advises.
            computer.seed = self.edges[admin.site].address if self.model.lacks_public_ip(admin) else ""
            computer.token_file.touch(0o600)
            computer.token_file.write_text(self.on(ADMIN, "leasectl token"))
        if computer.router and self.model.joins_encrypted(self.model.machines[name]):
            computer.router.nft(f"add element bridge watch ports {{ {computer.port} }}")
        self.step_start(name)

    # Time

    def step_cron(self, name: str) -> None:
        """Asks all machines for their status every 20 seconds from now on, as an open page does."""
        computer, script = self.computers[name], "while sleep 20; do leasectl status --all >/dev/null || true; done"
        self.commands.append(f"{name}# {script} &")
        self.loops.append(computer.spawn(f"sh -c '{script}'", "cron.log"))

    def step_sleep(self, seconds: str) -> None:
        limits = {site: limit for site in self.edges if (limit := self.model.daily_bytes(site))}
        counted = int(seconds) - IDLE_TIME
        if counted < 600 or not limits:
            time.sleep(int(seconds))
        # In a few minutes, one lost handshake looks like megabytes a day. An hour shows whether the cost lasts.
        elif self.overspending(limits, counted) and (failure := self.overspending(limits, 3600)):
            raise failure

    step_silence = step_sleep

    def overspending(self, limits: dict[str, float], seconds: int) -> Failure | None:
        time.sleep(IDLE_TIME)
        with ThreadPoolExecutor(len(limits)) as pool:
            counts = pool.map(lambda site: daily_bytes(self.edges[site], seconds), limits)
        costs = dict(zip(limits, counts, strict=True))
        self.commands += [f"{site} uses {cost / 1e6:.1f} MB a day" for site, cost in costs.items()]
        for site, limit in limits.items():
            if (cost := costs[site]) > limit:
                return Failure("budget", f"the silent {site} uses {cost / 1e6:.1f} MB a day, not {limit / 1e6:g}")
        return None

    def step_resting(self, one: str, other: str) -> None:
        """The two routers need no mapping for a resting path."""
        edges = [self.edges[self.model.machines[name].site] for name in (one, other)]
        for edge, far in (edges, edges[::-1]):
            if flows := run(*edge.prefix, "conntrack", "-L", "-d", far.address).strip():
                raise Failure("rest", f"the path between {one} and {other} does not rest: {flows}")

    # Machines

    def step_stop(self, name: str) -> None:
        self.computers[name].stop()

    def step_kill(self, name: str) -> None:
        self.computers[name].kill()

    def step_start(self, name: str) -> None:
        computer = self.computers[name]
        self.commands.append(f"{name}# {computer.daemon}")
        if computer.container_address:
            computer.start()
        else:
            computer.power_on()
            computer.start_container()
        self.await_daemon(name)

    def step_power_off(self, name: str) -> None:
        self.computers[name].power_off()

    def step_suspend(self, name: str, seconds: str) -> None:
        process = self.computers[name].process
        assert process
        process.send_signal(signal.SIGSTOP)
        time.sleep(int(seconds))
        process.send_signal(signal.SIGCONT)

    def step_flush_routes(self, name: str) -> None:
        self.on(name, "ip route flush proto 70 || true")

    def step_flush_ruleset(self, name: str) -> None:
        """As a reload of nftables.service does."""
        self.commands.append(f"{name}# nft flush ruleset")
        self.computers[name].nft(f"flush ruleset\n{self.computers[name].firewall}")
        # Until feltd has restored its rules, cleartext can leave (internals/threat-model.md).
        time.sleep(1)

    def step_delete_tunnels(self, name: str) -> None:
        self.on(name, "ip link del flannel.1 || true; ip link del flannel-wg || true")

    def step_upgrade(self, name: str) -> None:
        self.step_stop(name)
        self.computers[name].programs = self.world.programs
        self.step_start(name)
        # As the upgrade notes say.
        if laptop := self.laptops.get(name):
            peer = run(*laptop.prefix, "wg", "show", "wg0", "peers").strip()
            run(*laptop.prefix, "wg", "set", "wg0", "peer", peer, "persistent-keepalive", "25")

    def step_publish(self, name: str, _what: str) -> None:
        self.step_stop(name)
        self.set_public_ip(name)
        self.step_start(name)

    def step_disk(self, name: str, state: str) -> None:
        self.on(name, f"! cat /dev/zero >{STATE}/filler" if state == "full" else f"rm {STATE}/filler")

    def step_firewall(self, name: str, kind: str) -> None:
        self.computers[name].firewall = FIREWALLS[kind]
        self.on(name, f"nft -f - <<'RULES'\n{FIREWALLS[kind]}\nRULES")

    def step_vpn(self, name: str) -> None:
        self.on(name, """ip link add vpn up type bridge || true
            ip route replace 10.0.0.0/8 dev vpn table 52
            ip rule del pref 1 || true
            ip rule add priority 5270 lookup 52 || true""")

    def step_mtu(self, name: str, mtu: str) -> None:
        self.on(name, f"ip link set eth0 mtu {mtu}")

    def step_arp_ignore(self, name: str) -> None:
        self.on(name, "echo 1 >/proc/sys/net/ipv4/conf/all/arp_ignore")

    def step_cure(self, name: str) -> None:
        """Pastes what doctor prints for this machine, until it is content."""
        computer = self.computers[name]
        for _ in range(3):
            findings = json.loads(computer.attempt("leasectl doctor -o json").stdout)["findings"]
            # The lab has no packages, and `upgrade` is a step of its own.
            findings = [finding for finding in findings if finding["code"] != "versions-differ"]
            cures = [finding["fix"] for finding in findings if not re.match("ssh |#|$", finding.get("fix", ""))]
            for cure in dict.fromkeys(cures):
                self.on(name, cure)
            if not cures:
                break
            time.sleep(30)
        if computer.firewall:
            computer.firewall = run(*computer.prefix, "nft", "list", "table", "inet", "owner")

    # Links

    def step_uplink(self, site: str, state: str) -> None:
        rules = [f"{side} {self.edges[site].port} drop" for side in ("iifname", "oifname")]
        self.set_rules(f"uplink_{site}", rules, state == "down")

    def set_rules(self, table: str, rules: list[str], is_on: bool) -> None:
        """The Internet's rules, which outlast a machine's power cut."""
        chain = f"table ip {table} {{ chain c {{ type filter hook forward priority 0; {'; '.join(rules)}; }}; }}"
        self.world.internet.nft(f"add table ip {table}; delete table ip {table}\n{chain if is_on else ''}")

    def step_link(self, site: str, round_trip: str, loss: str, mtu: str) -> None:
        """Large packets are dropped without a word."""
        edge = self.edges[site]
        edge.slow_down(int(round_trip))
        faults = [f"ip length > {mtu}"] + [f"numgen random mod 100 < {loss}"] * (loss != "0")
        rules = [f"{side} {edge.port} {fault} drop" for side in ("iifname", "oifname") for fault in faults]
        self.set_rules(f"link_{site}", rules, is_on=True)

    def step_new_address(self, site: str) -> None:
        self.edges[site].host += 1
        self.edges[site].configure()
        self.update_names()
        self.step_forget_mappings(site)

    def step_forget_mappings(self, site: str) -> None:
        run(*self.edges[site].prefix, "conntrack", "-F")

    def step_reboot_router(self, site: str, seconds: str) -> None:
        """It forwards for so long before its NAT rule is loaded."""
        router = self.edges[site]
        rules = run(*router.prefix, "nft", "list", "chain", "ip", "nat", "outward")
        router.nft("flush chain ip nat outward")
        self.step_forget_mappings(site)
        time.sleep(int(seconds))
        router.nft(rules)

    def step_renumber(self, site: str) -> None:
        router = self.edges[site]
        assert isinstance(router, Router)
        # A machine forwards the VXLAN packets that a neighbour still sends to its former address (reference/limits.md).
        former = f"{router.lan}.0/24"
        router.nft(f"""table ip renumbered {{ chain c {{
            type filter hook forward priority 0; oifname eth0 ip saddr {former} ip daddr {former} udp dport 8472 drop
        }}; }}""")
        router.lan = f"192.168.{int(router.lan.split('.')[2]) + 1}"
        router.ip("addr flush dev lan", f"addr add {router.lan}.1/24 dev lan")
        for host in [self.strangers[site], *self.computers.values()]:
            if host.router is router:
                host.network = router.lan
                if not isinstance(host, Computer) or host.container_address:
                    host.configure()

    def step_provider(self, one: str, other: str, dropped: str) -> None:
        ports = f"{{ {self.edges[one].port}, {self.edges[other].port} }}"
        rule = f"iifname {ports} oifname {ports} {WIREGUARD if dropped == 'wireguard' else ''} drop"
        self.set_rules("_".join(["provider", *sorted((one, other))]), [rule], dropped != "nothing")

    # The operator

    def step_enable_access(self) -> None:
        self.on(ADMIN, "leasectl access enable")

    def step_group(self, name: str, group: str) -> None:
        self.on(ADMIN, f"leasectl node groups {name} {group}")

    def step_allow(self, *rule: str) -> None:
        self.on(ADMIN, f"leasectl allow {' '.join(rule)}")

    def step_disallow(self, *rule: str) -> None:
        self.on(ADMIN, f"leasectl allow {' '.join(rule)} --remove")

    def step_swap(self, name: str) -> None:
        self.on(name, "rm -f /run/felt/names.d/db")
        time.sleep(1)
        self.computers[name].start_database(self.model.machines[name].database)

    def word_to_remove(self, name: str) -> str:
        """A successor is removed only by its ID (reference/access.md)."""
        return self.computers[name].node_id if name in self.inherited else name

    def step_remove(self, name: str) -> None:
        verb = "remove" if self.model.is_managed else "ban"
        self.on(ADMIN, f"leasectl node {verb} {self.word_to_remove(name)} --force")

    def step_undo_removal(self, name: str) -> None:
        self.on(ADMIN, f"leasectl node approve {self.computers[name].node_id} --undo-removal")

    def step_rotate_key(self) -> None:
        self.on(ADMIN, ROTATION)

    def step_move(self, name: str) -> None:
        self.on(ADMIN, f"leasectl move {name} --wait --force --timeout 60")

    def step_reinstall(self, name: str) -> None:
        computer = self.computers[name]
        computer.power_off()
        self.on(name, f"rm -rf {STATE}/*")
        # The installation takes longer than the others need to miss the machine.
        time.sleep(330 if "--metered" in computer.flags else 70)
        if self.model.is_managed:
            self.step_remove(name)
            self.inherited.add(name)
        else:
            self.on(ADMIN, f"leasectl node forget {name}")
        self.step_join(name)

    def step_backup(self, name: str) -> None:
        backup = self.computers[name].home / "backup.db"
        backup.unlink(missing_ok=True)
        self.on(name, f"leasectl backup {backup}")

    def step_restore(self, name: str) -> None:
        self.step_stop(name)
        self.on(name, f"rm -f {DATABASE}; cp {self.computers[name].home}/backup.db {STATE}/felt.db")
        self.step_start(name)

    def step_lose_database(self, name: str) -> None:
        self.step_kill(name)
        self.on(name, f"rm -f {DATABASE}")
        self.step_start(name)

    def step_device(self, name: str) -> None:
        computer = self.computers[name]
        device = Host(self.world, computer.router, computer.host + 40)
        added = json.loads(self.on(name, f"leasectl device add printer {device.address} tcp/{DEVICE_PORT} -o json"))
        self.devices[name] = (device, int(added["address"].rpartition(".")[2]))

    def step_printer(self, name: str, state: str) -> None:
        device, _ = self.devices[name]
        if state == "off":
            device.ip("link set eth0 down")
        else:
            device.configure()

    def step_laptop(self, name: str, state: str) -> None:
        if state == "removed":
            self.on(name, "leasectl client remove laptop")
            return
        endpoint = self.edges[self.model.machines[name].site].address
        lines = self.on(name, f"leasectl client add laptop --endpoint {endpoint}").splitlines()
        settings = dict(line.split(" = ") for line in lines if " = " in line)
        laptop = self.laptops[name] = Host(self.world, Router(self.world, "filtering"), 10)
        laptop.ip(f"link add wg0 mtu {settings['MTU']} up type wireguard", f"addr add {settings['Address']} dev wg0")
        configuration = "\n".join(line for line in lines if not line.startswith(("Address", "MTU", "DNS")))
        run(*laptop.prefix, "wg", "setconf", "wg0", "/dev/stdin", text=configuration)
        laptop.ip(f"route add {settings['AllowedIPs']} dev wg0")

    def step_mistake(self, name: str, kind: str) -> None:
        self.on(name, MISTAKES[kind])

    # Sabotages, which the judge must notice by itself

    def step_cut(self, caller: str, callee: str, seconds: str, period: str, match: str = "") -> None:
        """Drops the packets from one container to another for the first seconds of each period."""
        source = f"ip saddr {self.computers[caller].container_address}"
        self.computers[callee].container.nft(f"""table ip sabotage {{
            set periods {{ type ipv4_addr; flags dynamic; timeout {period}s; }}
            set cuts {{ type ipv4_addr; flags dynamic; timeout {seconds}s; }}
            chain c {{
                type filter hook input priority 0
                {source} ip saddr != @periods add @periods {{ ip saddr }} add @cuts {{ ip saddr }}
                ip saddr @cuts {match} drop
            }}
        }}""")

    def step_cut_large(self, caller: str, callee: str, seconds: str, period: str) -> None:
        self.step_cut(caller, callee, seconds, period, match="ip length > 200")

    def step_reset(self, name: str) -> None:
        """The container answers TCP with resets for two seconds."""
        container = self.computers[name].container
        rule = "meta l4proto tcp reject with tcp reset"
        container.nft(f"table ip resets {{ chain c {{ type filter hook input priority 0; {rule}; }}; }}")
        time.sleep(2)
        container.nft("delete table ip resets")

    def step_chatter(self, name: str) -> None:
        """The machine spends 16 MB a day on pings to the lab's Internet."""
        address = f"{self.edges[self.model.machines[name].site].network}.1"
        self.loops.append(self.computers[name].spawn(f"ping -q -i 15 -s 1400 {address}", "chatter.log"))
