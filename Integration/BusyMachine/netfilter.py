"""Follows a packet through the output of iptables-save, as the kernel would.

The results before feltd starts must agree with this model, so each seed also tests it.
"""

import copy
import ipaddress
import shlex
from collections.abc import Callable
from dataclasses import dataclass, replace

from addresses import NETWORK, members, spell
from setups import BY_NFT, TUNNELS

REFUSALS = ("DROP", "REJECT")
# All of their rules win, also between members.
WINNING_CHAINS = ("DOCKER-USER", "ufw-user-forward", "ufw6-user-forward")
# Options that decide nothing here. Only LOG rules have a limit.
IGNORED = ("-m", "--comment", "--reject-with", "--limit")


@dataclass(frozen=True)
class Packet:
    """As the filter sees it: after DNAT, and before SNAT."""

    incoming: str
    outgoing: str
    source: str
    destination: str
    protocol: str
    # 0 for the client's port.
    port: int
    state: str = "NEW"

    def exchange(self) -> list["Packet"]:
        """This packet, the answer, and the next packet of a TCP connection."""
        answer = Packet(self.outgoing, self.incoming, self.destination, self.source, self.protocol, 0, "ESTABLISHED")
        return [self, answer] + ([replace(self, state="ESTABLISHED")] if self.protocol == "tcp" else [])


@dataclass(frozen=True)
class Condition:
    option: str
    value: str
    is_negated: bool

    def holds(self, packet: Packet) -> bool:
        match self.option:
            case "-s" | "-d":
                address = packet.source if self.option == "-s" else packet.destination
                found = ipaddress.ip_address(address) in ipaddress.ip_network(self.value, strict=False)
            case "--match-set":
                name, side = self.value.split()
                option = "-s" if side == "src" else "-d"
                found = any(Condition(option, member, False).holds(packet) for member in members(name))
            case "-i" | "-o":
                found = self.value == (packet.incoming if self.option == "-i" else packet.outgoing)
            case "-p":
                found = self.value == packet.protocol
            case "--dport" | "--dports":
                found = str(packet.port) in self.value.split(",")
            case "--ctstate":
                found = packet.state in self.value.split(",")
            case _:
                raise ValueError(f"the model does not know {self.option}")
        return found != self.is_negated

    @property
    def names_cluster(self) -> bool:
        """Whether it names one of Felt's tunnels, or a prefix wholly inside the cluster's network."""
        if self.is_negated:
            return False
        if self.option not in ("-s", "-d"):
            return self.value in TUNNELS
        prefix = ipaddress.ip_network(self.value)
        network = ipaddress.ip_network(spell(NETWORK, prefix.version))
        return prefix.network_address in network and prefix.prefixlen >= network.prefixlen


@dataclass(frozen=True, eq=False)
class Rule:
    chain: str
    conditions: tuple[Condition, ...]
    target: str
    is_goto: bool
    is_owners: bool
    # Whether iptables-save omits some of its conditions.
    is_incomplete: bool

    def matches(self, packet: Packet) -> bool:
        return all(condition.holds(packet) for condition in self.conditions)


def parse(line: str, is_owners: bool) -> Rule:
    words = iter(shlex.split(line))
    values, conditions = {}, []
    for word in words:
        option = next(words) if word == "!" else word
        values[option] = next(words) + (f" {next(words)}" if option == "--match-set" else "")
        if option not in ("-A", "-j", "-g", *IGNORED):
            conditions.append(Condition(option, values[option], is_negated=word == "!"))
    target = values.get("-j") or values["-g"]
    return Rule(values["-A"], tuple(conditions), target, "-g" in values, is_owners, BY_NFT in line)


# The rules that led to a verdict: the jumps, and the rule with the verdict. Empty for a chain's policy.
Trail = tuple[Rule, ...]


def is_policy(trail: Trail) -> bool:
    """Whether it is a policy, or acts as one."""
    return not any(rule.conditions or rule.chain in WINNING_CHAINS for rule in trail)


class Filter:
    """A table of one family. `generated`: the same table before the owner added to it."""

    def __init__(self, saved: str, generated: str = "") -> None:
        others = set(generated.splitlines())
        lines = saved.splitlines()
        self.policies = {words[0][1:]: words[1] for words in (line.split() for line in lines if line.startswith(":"))}
        self.rules = [parse(line, is_owners=line not in others) for line in lines if line.startswith("-A ")]

    def stop(
        self, packets: list[Packet], chain: str = "FORWARD", counts: Callable[[Trail], bool] = lambda _: True
    ) -> Trail | None:
        """What stops the first of these packets that does not pass. A refusal that does not count is skipped."""
        for packet in packets:
            trail = self.walk(packet, chain, (), counts)
            if trail and trail[-1].target in REFUSALS:
                return trail
            if not trail and self.policies.get(chain) == "DROP" and counts(()):
                return ()
        return None

    def walk(self, packet: Packet, chain: str, calls: Trail, counts: Callable[[Trail], bool]) -> Trail:
        for rule in self.rules:
            if rule.chain != chain or not rule.matches(packet):
                continue
            trail = (*calls, rule)
            if rule.target == "RETURN":
                break
            if rule.target == "ACCEPT" or (rule.target in REFUSALS and counts(trail)):
                return trail
            if rule.target in self.policies and (found := self.walk(packet, rule.target, trail, counts)):
                return found
            if rule.is_goto:
                break
        return ()

    def has_goto_for(self, packets: list[Packet]) -> bool:
        return any(rule.is_goto and rule.matches(packet) for rule in self.rules for packet in packets)

    @property
    def incomplete_rules(self) -> list[Rule]:
        """Those that Felt's rules must follow. It calls the winning chains instead of copying them."""
        return [rule for rule in self.rules if rule.is_incomplete and rule.chain not in WINNING_CHAINS]

    def without(self, rules: list[Rule]) -> "Filter":
        rest = copy.copy(self)
        rest.rules = [rule for rule in self.rules if rule not in rules]
        return rest


@dataclass(frozen=True)
class Firewalls:
    """The machine's firewalls for one family."""

    # iptables' table `filter`.
    filter: Filter
    # Felt leaves this one alone.
    second: Filter

    def pass_all(self, packets: list[Packet], chain: str = "FORWARD") -> bool:
        return self.filter.stop(packets, chain) is None and self.second.stop(packets, chain) is None
