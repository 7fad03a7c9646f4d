"""Loads the owner's rules into the machine's kernel, and builds their model."""

import itertools
import random

import addresses as a
from netfilter import Condition, Filter, Firewalls, parse
from setups import BY_NFT, Setup
from shell import Shell, iptables

NFT_FAMILIES = {4: "ip", 6: "ip6"}


def nft_condition(condition: Condition, protocol: str | None, family: int) -> str:
    ip, value = NFT_FAMILIES[family], condition.value
    match condition.option:
        case "-s" | "-d":
            field = f"{ip} {condition.option[1]}addr"
        case "-i" | "-o":
            field = f"{condition.option[1]}ifname"
        case "-p":
            field = "meta l4proto"
        case "--dport" | "--dports":
            field, value = f"{protocol} dport", f"{{ {value} }}"
        case "--ctstate":
            field, value = "ct state", value.lower()
        case "--match-set":
            name, side = value.split()
            field, value = f"{ip} {side[0]}addr", f"@{name}"
        case _:
            raise ValueError(f"no translation of {condition.option}")
    return f"{field} {'!= ' if condition.is_negated else ''}{value}"


def nft_commands(line: str, family: int, table: str) -> list[str]:
    """The commands of nft for an iptables command that adds a rule."""
    rule = parse("-A" + line[2:], is_owners=True)
    values = {condition.option: condition.value for condition in rule.conditions}
    place, commands = f"{NFT_FAMILIES[family]} {table}", []
    for name in values.get("--match-set", "").split()[:1]:
        commands.append(f"add set {place} {name} {{ type ipv{family}_addr; flags interval; }}")
        commands += [f"flush set {place} {name}", f"add element {place} {name} {{ {', '.join(a.members(name))} }}"]
    conditions = " ".join(nft_condition(condition, values.get("-p"), family) for condition in rule.conditions)
    verb = "insert" if line.startswith("-I") else "add"
    return [*commands, f"{verb} rule {place} {rule.chain} {conditions} {rule.target.lower()}"]


class Owner:
    """The owner's firewalls for one family."""

    def __init__(self, shell: Shell, setup: Setup, family: int) -> None:
        """Loads all rules but the idle ones. The runtimes have loaded theirs."""
        self.shell, self.setup, self.family, self.rules = shell, setup, family, setup.rules[family]
        self.idle_rules: list[str] = []
        self.generated = self.saved()
        self.create_ipsets()
        # The model reads iptables-save, so at first iptables adds nft's rules, too.
        lines = self.rules.early + self.rules.late
        shell.restore("machine", family, "filter", lines)
        whole = self.saved()
        if any(BY_NFT in line for line in lines):
            self.reload(lines)
        self.firewalls = Firewalls(Filter(whole, self.generated), self.load_second_firewall())

    def saved(self) -> str:
        lines = self.shell.read("machine", f"{iptables(self.family)}-save", "-t", "filter").splitlines()
        return "".join(line.split(" [")[0] + "\n" for line in lines if not line.startswith("#"))

    def take_late_rules_back(self) -> None:
        if self.rules.late:
            self.reload(self.rules.early)

    def load_late_rules(self) -> None:
        if not self.setup.reloads:
            self.load(self.rules.late)
            return
        carried = []
        if self.setup.carries_docker_user:
            carried = [line for line in self.saved().splitlines() if line.startswith("-A DOCKER-USER ")]
        self.reload(self.rules.early + [line for line in carried if "felt-" in line] + self.rules.late)

    def add_idle_rules(self) -> None:
        """Puts them at random places, also among Felt's own rules."""
        dice = random.Random(f"{self.setup.seed} {self.family}")
        lines = self.saved().splitlines()
        chains = [line[1:].split()[0] for line in lines if line.startswith(":")]
        chains = [name for name in chains if name.startswith(("OWNER-", "DOCKER-USER")) or "-user-" in name]
        commands = ["-N IDLE", "-A IDLE -j DROP"]
        for rule in self.rules.idle:
            chain = dice.choice(dice.choice([["FORWARD"], ["FORWARD", *chains]]))
            length = sum(line.startswith(f"-A {chain} ") for line in lines)
            commands.append(f"-I {chain} {dice.randint(1, length + 1)} {rule}")
            self.idle_rules.append(f"{chain} {rule}")
        self.shell.restore("machine", self.family, "filter", commands)

    def remove_idle_rules(self) -> None:
        commands = [f"-D {rule}" for rule in self.idle_rules] + ["-F IDLE", "-X IDLE"]
        self.shell.restore("machine", self.family, "filter", commands)

    def create_ipsets(self) -> None:
        commands = []
        for name in (f"{name}{self.family}" for name in a.SETS):
            commands.append(f"create {name} hash:net family {'inet' if self.family == 4 else 'inet6'}")
            commands += [f"add {name} {member}" for member in a.members(name)]
        self.shell.run("machine", "ipset", "restore", text="\n".join(commands))

    def load(self, lines: list[str]) -> None:
        for is_nfts, group in itertools.groupby(lines, key=lambda line: BY_NFT in line):
            if not is_nfts:
                self.shell.restore("machine", self.family, "filter", list(group))
                continue
            for line in group:
                # iptables-nft makes a built-in chain only when it needs it.
                self.shell.restore("machine", self.family, "filter", ["-I FORWARD -i idle0", "-D FORWARD -i idle0"])
                self.run_nft(nft_commands(line, self.family, "filter"))

    def reload(self, lines: list[str]) -> None:
        """Replaces the table by the runtimes' rules and these. That is atomic up to the first rule that nft adds."""
        first = list(itertools.takewhile(lambda line: BY_NFT not in line, lines))
        generated = self.generated.splitlines()[1:-1]
        text = "\n".join(["*filter", *generated, *first, "COMMIT"])
        self.shell.run("machine", f"{iptables(self.family)}-restore", "--wait", text=text)
        self.load(lines[len(first) :])

    def load_second_firewall(self) -> Filter:
        rules = [line for line in self.rules.second if line.startswith("-A")]
        policies = {line.split()[1]: "DROP" for line in self.rules.second if line.startswith("-P")}
        if self.setup.second_firewall == "mangle":
            self.shell.restore("machine", self.family, "mangle", self.rules.second)
        elif self.setup.second_firewall == "nftables":
            table = f"{NFT_FAMILIES[self.family]} owner"
            commands = [f"add table {table}"]
            for chain in ("INPUT", "FORWARD"):
                # At iptables' own priority, the order of the two would change with each reload.
                hook = f"type filter hook {chain.lower()} priority 5; policy {policies.get(chain, 'ACCEPT').lower()};"
                commands.append(f"add chain {table} {chain} {{ {hook} }}")
            self.run_nft(commands + [command for line in rules for command in nft_commands(line, self.family, "owner")])
        return Filter("\n".join([f":{chain} DROP" for chain in policies] + rules))

    def run_nft(self, commands: list[str]) -> None:
        self.shell.run("machine", "nft", "--file", "-", text="\n".join(commands))
