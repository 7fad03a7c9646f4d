"""Draws a machine from a seed: its networks, how it runs containers and feltd, and its owner's firewall."""

import random
from dataclasses import dataclass, field

import addresses as a

BACKENDS = {
    "vxlan": ["--backend", "vxlan"],
    "direct-routing": ["--backend", "vxlan", "--direct-routing"],
    "host-gw": ["--backend", "host-gw"],
    "auto": ["--backend", "auto"],
    "wireguard": ["--backend", "wireguard"],
}
# The ways of attaching containers, and the bridge of each.
BRIDGES = {"cni": "cni0", "by-hand": "felt0", "docker-20": "felt0", "docker-28": "felt0", "netavark": "podman1"}
TUNNELS = ("flannel.1", "flannel-wg")
ANSWERS = "-m conntrack --ctstate RELATED,ESTABLISHED"
# Marks a rule that nft adds, with sets of its own. iptables-save prints it without them.
BY_NFT = "-m comment --comment nft"


@dataclass
class OwnersRules:
    """Lines for iptables-restore's table `filter`. The late ones are loaded while feltd runs."""

    early: list[str] = field(default_factory=list)
    late: list[str] = field(default_factory=list)
    # Those of the second firewall.
    second: list[str] = field(default_factory=list)
    # Rules that match no packet of any flow, without their chains.
    idle: list[str] = field(default_factory=list)


@dataclass
class Setup:
    seed: int
    backend: str
    attachment: str
    iptables: str
    # Whether the containers have IPv6. All other hosts have it anyway.
    ipv6: bool
    ip_masq: bool
    # Whether the runtime, or the owner's own rule, masquerades the containers.
    masquerades: bool
    # Whether the machine forwards before feltd starts.
    is_router: bool
    # The Docker that serves the default bridge, if any.
    docker: str | None
    ufw: bool
    kube_proxy: bool
    br_netfilter: bool
    # With br0, the VMs are on the LAN. Otherwise they have a bridge of their own.
    uplink: str
    # A VPN that takes all traffic, or only that for its own networks.
    full_vpn: bool
    device: bool
    allow_from: bool
    # Whether the site's DNS server gives cookies.
    cookies: bool
    # Whether the owner loads the late rules by replacing the whole table, as netfilter-persistent does.
    reloads: bool
    # Whether that reload carries DOCKER-USER over as it is, as Shorewall does.
    carries_docker_user: bool = False
    # A firewall that Felt leaves alone: a table of "nftables", or the table "mangle".
    second_firewall: str | None = None
    rules: dict[int, OwnersRules] = field(default_factory=dict)

    @property
    def lists_ports(self) -> bool:
        """Whether the owner lets only some ports pass between containers, and callers keep trying the others."""
        return self.seed % 11 == 10

    @property
    def has_both_ways(self) -> bool:
        """Whether a second peer comes through the tunnel."""
        return self.backend == "auto" and self.seed % 8 == 7

    @property
    def bridge(self) -> str:
        return BRIDGES[self.attachment]

    @property
    def path(self) -> str:
        """The machine's interface towards the peer's containers, once the backend has made its choice."""
        return {"vxlan": "flannel.1", "wireguard": "flannel-wg"}.get(self.backend, self.uplink)

    @property
    def tunnel(self) -> str:
        return "flannel-wg" if self.backend == "wireguard" else "flannel.1"

    @property
    def vm_bridge(self) -> str:
        return "br0" if self.uplink == "br0" else "virbr0"

    @property
    def vms(self) -> tuple[str, str]:
        network = "192.168.50" if self.uplink == "br0" else "192.168.122"
        return f"{network}.11", f"{network}.12"

    @property
    def container_families(self) -> tuple[int, ...]:
        return (4, 6) if self.ipv6 else (4,)

    def __str__(self) -> str:
        switches = [name for name, value in vars(self).items() if value is True]
        words = [self.backend, self.attachment, f"iptables-{self.iptables}", self.uplink, *switches]
        if self.docker and self.docker != self.attachment:
            words.append(f"beside {self.docker}")
        if self.second_firewall:
            words.append(f"behind {self.second_firewall}")
        return " ".join(words).replace("_", "-")


def draw(seed: int, backends: list[str]) -> Setup:
    """The backends take turns. Nothing else depends on which ones are offered."""
    dice = random.Random(seed)

    def chance(share: float) -> bool:
        return dice.random() < share

    attachment = dice.choice(["cni", "cni", "cni", "by-hand", "by-hand", "docker-20", "docker-28", "netavark"])
    docker = attachment if attachment.startswith("docker") else dice.choice([None] * 4 + ["docker-20", "docker-28"])
    # Every runtime turns forwarding on.
    is_router = attachment != "by-hand" or docker is not None or chance(0.6)
    ip_masq = chance(0.5)
    setup = Setup(
        seed=seed,
        backend=backends[seed % len(backends)],
        attachment=attachment,
        iptables=dice.choice(["nft", "nft", "legacy"]),
        ipv6=is_router and chance(0.4),
        ip_masq=ip_masq,
        masquerades={"cni": not ip_masq, "by-hand": chance(0.5)}.get(attachment, True),
        is_router=is_router,
        docker=docker,
        ufw=chance(0.15),
        br_netfilter=chance(0.7),
        uplink=dice.choice(["eth0", "eth0", "br0"]),
        full_vpn=chance(0.25),
        device=chance(0.5),
        allow_from=chance(0.4),
        cookies=chance(0.5),
        kube_proxy=attachment == "cni" and chance(0.25),
        reloads=chance(0.2),
    )
    setup.rules = {family: draw_rules(dice, setup, family) for family in (4, 6)}
    setup.carries_docker_user = docker is not None and chance(0.4)
    setup.reloads |= setup.carries_docker_user
    setup.second_firewall = dice.choice([None] * 7 + ["nftables", "nftables", "mangle"])
    for family, rules in setup.rules.items():
        for edit in draw_rules_with_sets(dice, setup, family):
            lines = dice.choice([rules.early, rules.late])
            place = dice.randint(0, len(lines))
            lines[place:place] = [a.spell(line, family) for line in edit]
        rules.second = [a.spell(line, family) for line in draw_second_firewall(dice, setup, family)]
        rules.idle = [a.spell(draw_idle_rule(dice, setup, family), family) for _ in range(dice.randint(3, 8))]
    if setup.lists_ports:
        setup.rules[4].late += draw_list_of_ports(dice)
    return setup


def draw_condition(dice: random.Random, setup: Setup) -> str:
    """What an owner might single out."""
    bridge, uplink, tunnel = setup.bridge, setup.uplink, setup.tunnel
    outside = [
        f"-s {a.STRANGER}",
        f"-s {a.LAN}",
        f"-d {a.PRINTER}",
        f"-d {a.SECOND_LAN}",
        f"-s {a.VPN}",
        f"-d {a.INTERNET}",
        f"-s {setup.vms[0]}",
        "-o eth1",
        "-i eth1",
        "-i vpn0",
        "-o vpn0",
        f"-i {bridge} -o eth1",
    ]
    # These also match packets between members.
    broad = ["-s 10.0.0.0/8", "-d 10.0.0.0/8", f"-i {uplink}", f"-o {bridge}", f"! -s {a.LAN} -o {bridge}", "-p udp"]
    inside = [f"-s {a.WEB}", f"-d {a.WEB}", f"-d {a.DB}", f"-s {a.PEER_SUBNET}", f"-d {a.PEER_CONTAINER}"]
    inside += [f"-s {a.SUBNET}", f"-d {a.NETWORK}", f"-i {tunnel}", f"-o {tunnel}"]
    condition = dice.choice(dice.choice([outside, outside, broad, inside]))
    if "-p" in condition:
        return condition
    narrower = ["-p tcp --dport 80", "-p tcp -m multiport --dports 80,443", "-p udp", "-m conntrack --ctstate NEW"]
    return dice.choice([condition, f"{condition} {dice.choice(narrower)}"])


def input_policy(family: int) -> list[str]:
    allowed = [ANSWERS, "-i lo", f"-p {'icmp' if family == 4 else 'ipv6-icmp'}", "-p tcp --dport 443"]
    return [f"-A INPUT {condition} -j ACCEPT" for condition in allowed] + ["-P INPUT DROP"]


def draw_rules(dice: random.Random, setup: Setup, family: int) -> OwnersRules:
    chains = (f"OWNER-{number}" for number in range(100))

    def refusal() -> str:
        return dice.choice(["DROP", "REJECT"])

    def rule() -> str:
        comment = dice.choice(["", "", ' -m comment --comment "ask Ann"'])
        return f"{draw_condition(dice, setup)}{comment} -j {dice.choice([refusal(), refusal(), refusal(), 'ACCEPT'])}"

    def edit() -> list[str]:
        place = dice.choice(["-A FORWARD", "-I FORWARD"])
        kinds = ["rule", "rule", "rule", "ban list", "log and drop", "exception", "goto"]
        kinds += (
            ["DOCKER-USER", "DOCKER-USER", "Docker restarts"]
            if setup.docker and family in setup.container_families
            else []
        )
        kinds += ["ufw route"] * 3 if setup.ufw else []
        chain = next(chains)
        match dice.choice(kinds):
            case "ban list":
                rules = [f"-A {chain} {rule()}" for _ in range(dice.randint(1, 2))]
                return [f"-N {chain}", *rules, f"-A {chain} -j RETURN", f"{place} -j {chain}"]
            case "log and drop":
                rules = [f"-A {chain} -m limit --limit 1/hour -j LOG", f"-A {chain} -j {refusal()}"]
                return [f"-N {chain}", *rules, f"{place} {draw_condition(dice, setup)} -j {chain}"]
            case "exception":
                rules = [f"-A {chain} {draw_condition(dice, setup)} -j RETURN", f"-A {chain} {rule()}"]
                return [f"-N {chain}", *rules, f"{place} -j {chain}"]
            case "goto":
                return [f"-N {chain}", f"-A {chain} {rule()}", f"{place} {draw_condition(dice, setup)} -g {chain}"]
            case "Docker restarts":
                return ["-D FORWARD -j DOCKER-USER", "-I FORWARD -j DOCKER-USER"]
            case "DOCKER-USER":
                return [f"-I DOCKER-USER {rule()}"]
            case "ufw route":
                return [f"-A {'ufw' if family == 4 else 'ufw6'}-user-forward {rule()}"]
            case _:
                return [f"{place} {rule()}"]

    def ending() -> list[str]:
        chain = next(chains)
        called = [f"-N {chain}", f"-A {chain} {rule()}", f"-A {chain} -j {refusal()}", f"-A FORWARD -j {chain}"]
        return dice.choice([[], [], ["-P FORWARD DROP"], ["-P FORWARD DROP"], [f"-A FORWARD -j {refusal()}"], called])

    rules = OwnersRules()
    if dice.random() < 0.3:
        rules.early += input_policy(family)
    if dice.random() < 0.6:
        rules.early.append(f"-A FORWARD {ANSWERS} -j ACCEPT")
    for _ in range(dice.randint(0, 4)):
        rules.early += edit()
    for _ in range(dice.randint(0, 3)):
        rules.late += edit()
    dice.choice([rules.early, rules.early, rules.late]).extend(ending())
    return OwnersRules(*([a.spell(line, family) for line in lines] for lines in (rules.early, rules.late)))


def draw_rules_with_sets(dice: random.Random, setup: Setup, family: int) -> list[list[str]]:
    """Edits that may come at any point among the others."""
    has_docker = setup.docker is not None and family in setup.container_families
    edits = []
    for number in range(dice.choice([0, 0, 1, 1, 2, 3])):
        conditions = [
            f"-m set --match-set {dice.choice(list(a.SETS))}{family} {dice.choice(['src', 'src', 'dst'])}",
            f"-m set --match-set banned{family} src",
            dice.choice(["-p tcp -m multiport --dports 25,465", "-p tcp -m multiport --dports 25,443"]),
        ]
        rule = dice.choice(["", "", "", f"-i {setup.uplink} ", f"-o {setup.bridge} "]) + dice.choice(conditions)
        if setup.iptables == "nft" and dice.random() < 0.6:
            rule += f" {BY_NFT}"
        rule += f" -j {dice.choice(['DROP'] * 4 + ['ACCEPT'])}"
        chain = f"OWNER-SETS-{number}"
        places = [[f"-A FORWARD {rule}"], [f"-A FORWARD {rule}"], [f"-I FORWARD {rule}"]]
        places.append([f"-N {chain}", f"-A {chain} {rule}", f"{dice.choice(['-A', '-I'])} FORWARD -j {chain}"])
        edits.append(dice.choice(places + ([[f"-I DOCKER-USER {rule}"]] if has_docker else [])))
    if has_docker and dice.random() < 0.1:
        allowed = [ANSWERS, f"-m set --match-set offices{family} src"]
        edits.append(["-I DOCKER-USER -j DROP", *(f"-I DOCKER-USER {condition} -j RETURN" for condition in allowed)])
    return edits


def draw_list_of_ports(dice: random.Random) -> list[str]:
    allowed = [ANSWERS, f"-p tcp --dport {dice.choice([80, 443])}", "-p udp --dport 500"]
    rules = [f"-A OWNER-PORTS {condition} -j RETURN" for condition in allowed]
    refusal = f"-A OWNER-PORTS -j {dice.choice(['DROP', 'REJECT'])}"
    return ["-N OWNER-PORTS", *rules, refusal, f"-I FORWARD -s {a.NETWORK} -d {a.NETWORK} -j OWNER-PORTS"]


def draw_second_firewall(dice: random.Random, setup: Setup, family: int) -> list[str]:
    if not setup.second_firewall:
        return []
    conditions = [draw_condition(dice, setup), "-p tcp", "-p tcp -m multiport --dports 80,443", "-p udp --dport 500"]
    lines = [f"-A FORWARD {dice.choice(conditions)} -j DROP" for _ in range(dice.randint(0, 1))]
    if dice.random() < 0.6:
        lines += [f"-A FORWARD {ANSWERS} -j ACCEPT", f"-A FORWARD {draw_condition(dice, setup)} -j ACCEPT"]
        if dice.random() < 0.5:
            lines.append(f"-A FORWARD -s {a.NETWORK} -d {a.NETWORK} -j ACCEPT")
        lines.append("-P FORWARD DROP")
    if setup.second_firewall == "nftables" and dice.random() < 0.5:
        ports = [a.GOSSIP_PORT, a.VXLAN_PORT, *dice.choice([[], [a.DNS_PORT]])]
        lines += [f"-A INPUT -p udp --dport {port} -j ACCEPT" for port in ports] + input_policy(family)
    return lines


def draw_idle_rule(dice: random.Random, setup: Setup, family: int) -> str:
    """It may mention anything of Felt's."""
    mentions = [f"{way} {name}" for way in ("-i", "-o") for name in (setup.bridge, setup.tunnel, setup.uplink)]
    mentions += [f"{side} {block}" for side in ("-s", "-d") for block in (a.SUBNET, a.NETWORK)]
    never = ["-p tcp --dport 9", "-p 253", "-m mark --mark 0x77", f"-m set --match-set nobody{family} dst"]
    condition = f"{dice.choice(mentions)} {dice.choice(never)}"
    condition = dice.choice([condition, condition, condition, f"-s {a.NOBODY}", "-i idle0"])
    return f"{condition} {dice.choice(['-j DROP', '-j REJECT', '-j ACCEPT', '-j RETURN', '-j IDLE', '-g IDLE'])}"
