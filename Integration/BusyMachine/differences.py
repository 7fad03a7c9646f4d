"""What feltd may change, as Documentation/reference/firewalls.md lists it. All else must stay as it was."""

from collections.abc import Callable
from dataclasses import dataclass, replace

import addresses as a
from calls import LOST, STOPPED, answered
from flows import Flow, Kind
from lookups import FELTS_NAME, NO_ADDRESS, Lookup
from netfilter import WINNING_CHAINS, Filter, Firewalls, Packet, Rule, Trail, is_policy
from setups import Setup
from sitedns import PLAIN

Results = set[str] | frozenset[str]


@dataclass(frozen=True)
class Case:
    setup: Setup
    flow: Flow
    firewalls: Firewalls
    before: str
    # Whether to judge only the first packet.
    is_start: bool = False

    @property
    def firewall(self) -> Filter:
        return self.firewalls.filter

    @property
    def packets(self) -> list[Packet]:
        """Those that pass the machine's chain FORWARD."""
        if self.flow.is_bridged and not self.setup.br_netfilter:
            return []
        return self.flow.packets()[: 1 if self.is_start else None]

    def stop(self, counts: Callable[[Trail], bool], chain: str = "FORWARD") -> Trail | None:
        return self.firewall.stop(self.packets, chain, counts)

    @property
    def arrival(self) -> Results:
        return {answered(self.flow.spell(self.seen_as()))}

    def seen_as(self) -> str:
        flow, setup = self.flow, self.setup
        if flow.kind is Kind.ADMITTED and flow.server.space == "remote":
            is_plain = setup.path == setup.uplink and setup.backend != "auto"
            return a.MACHINE if is_plain else a.SUBNET.split("/")[0]
        is_masqueraded = setup.masquerades or setup.ip_masq or flow.family == 6
        if flow.kind is Kind.DEVICE or (flow.kind in (Kind.WAY_OUT, Kind.SIDEWAYS) and is_masqueraded):
            own = {"eth1": a.MACHINE_IN_SECOND_LAN, "vpn0": a.MACHINE_IN_VPN, setup.uplink: a.MACHINE}
            return (own | {"virbr0": "192.168.122.1", "docker0": a.DOCKER_GATEWAY})[flow.server.interface]
        return flow.client.address

    @property
    def is_opened_by_felt(self) -> bool:
        """A runtime opens its own bridge."""
        return self.setup.attachment in ("cni", "by-hand")

    @property
    def is_opened_internal(self) -> bool:
        """Whether the owner accepts this flow of an internal network. Felt's drop may still come first."""
        return self.flow.kind is Kind.INTERNAL and self.stop(lambda _: True) is None

    @property
    def skippable_rules(self) -> list[Rule]:
        """The incomplete rules that match the flow, although Felt's rules may have to stand before them: between
        members, and if a rule that acts as a policy comes first."""
        is_between_members = self.flow.kind in (Kind.BETWEEN_MEMBERS, Kind.BETWEEN_LOCAL_CONTAINERS)
        found = []
        for packet in self.packets:
            first = self.firewall.stop([packet], counts=lambda trail: bool(trail) and trail[-1].is_owners)
            if is_between_members or (first and is_policy(first)):
                found += [rule for rule in self.firewall.incomplete_rules if rule.matches(packet)]
        return found

    @property
    def may_stay_closed(self) -> bool:
        """Whether a runtime drops the flow, and Felt's rules may have to stand behind that for an incomplete rule."""
        is_dropped = self.stop(lambda trail: bool(trail) and not trail[-1].is_owners) is not None
        return self.flow.kind in (Kind.DEVICE, Kind.ADMITTED) and is_dropped and bool(self.firewall.incomplete_rules)


def cuts_overlay(trail: Trail) -> bool:
    if not trail or not trail[-1].is_owners:
        return False
    if any(rule.chain in WINNING_CHAINS for rule in trail):
        return True
    return any(condition.names_cluster for rule in trail if rule.is_owners for condition in rule.conditions)


def has_hidden_refusal(case: Case) -> bool:
    """Whether DOCKER-USER or `ufw route` would stop the flow, had no earlier rule in FORWARD accepted it. The reference
    promises neither result."""
    chains = ("DOCKER-USER", "ufw-before-forward", "ufw6-before-forward")
    return any(case.stop(cuts_overlay, chain) is not None for chain in chains)


def is_sent_to_policy(case: Case) -> bool:
    """Whether the owner's `-g` may take the flow to a policy that drops. That is both a rule and a policy."""
    return case.firewall.has_goto_for(case.packets) and case.firewall.policies["FORWARD"] == "DROP"


def between_members(case: Case) -> Results:
    if case.stop(cuts_overlay) is not None:
        return STOPPED
    meets_incomplete_rule = case.stop(lambda trail: bool(trail) and trail[-1].is_incomplete) is not None
    return case.arrival | STOPPED if meets_incomplete_rule or has_hidden_refusal(case) else case.arrival


def between_local_containers(case: Case) -> Results:
    if case.before not in STOPPED:
        return {case.before}
    return between_members(case) if case.is_opened_by_felt else between_members(case) | STOPPED


def is_accepted_call(case: Case) -> bool:
    """Whether the flow's first packet passes, and none but a runtime's drop is in the way of the others."""
    is_refused = case.stop(lambda trail: not is_policy(trail) and trail[-1].is_owners) is not None
    return not is_refused and replace(case, is_start=True).stop(lambda _: True) is None


def at_the_edge(case: Case) -> Results:
    rule = case.stop(lambda trail: not is_policy(trail))
    if rule is not None:
        if is_accepted_call(case):
            return case.arrival | STOPPED
        is_same_rule = case.setup.is_router and rule == case.stop(lambda _: True)
        return {case.before} if is_same_rule else STOPPED
    if case.before not in STOPPED:
        return case.arrival
    must_open = case.is_opened_by_felt and case.flow.kind is not Kind.SIDEWAYS and not is_sent_to_policy(case)
    return case.arrival if must_open else case.arrival | STOPPED


def let_in(case: Case) -> Results:
    if case.stop(lambda trail: not is_policy(trail) and trail[-1].is_owners) is not None:
        return STOPPED
    if case.before not in STOPPED:
        is_refused_by_ufw = case.flow.kind is Kind.ADMITTED and case.setup.ufw and has_hidden_refusal(case)
        return case.arrival | STOPPED if is_refused_by_ufw else case.arrival
    may_stop = has_hidden_refusal(case) or is_sent_to_policy(case) or case.may_stay_closed
    return case.arrival | STOPPED if may_stop else case.arrival


@dataclass(frozen=True)
class Difference:
    kinds: list[Kind]
    traffic: str
    with_felt: str
    results: Callable[[Case], Results]

    def __str__(self) -> str:
        return f"{self.traffic}: {self.with_felt}"


DIFFERENCES = [
    Difference(
        [Kind.BETWEEN_MEMBERS],
        "between members and their containers",
        "Passes under its own addresses. An owner's rule stops it only if it is in DOCKER-USER, comes from "
        "`ufw route`, or names one of Felt's tunnels or a prefix inside the cluster's network.",
        between_members,
    ),
    Difference(
        [Kind.BETWEEN_LOCAL_CONTAINERS],
        "between this machine's containers",
        "What passed still passes. On a bridge that Felt opens, the rest is treated as between members.",
        between_local_containers,
    ),
    Difference(
        [Kind.PUBLISHED_PORT, Kind.WAY_OUT, Kind.SIDEWAYS],
        "to a published port, or from a container out of the cluster",
        "On a bridge that Felt opens, it passes where only a policy or `ip_forward` stopped it. If the owner accepts "
        "the call, its answers may pass a runtime's drop. `--ip-masq` and `--ipv6` masquerade the way out.",
        at_the_edge,
    ),
    Difference(
        [Kind.DEVICE, Kind.ADMITTED],
        "to a device, or from a host of `--allow-from` to a container",
        "Passes unless an owner's rule stops it.",
        let_in,
    ),
    Difference(
        [Kind.OUTSIDER],
        "from any other host of a LAN or VPN to a container's own address",
        "Is dropped.",
        lambda _: STOPPED,
    ),
    Difference(
        [Kind.OTHER_NETWORK],
        "from a VM or another network of this machine to another machine's container",
        "Is dropped.",
        lambda _: STOPPED,
    ),
]
NAMES = "look-ups of Felt's names on the machine and in its containers: Felt answers them."


def expect(case: Case) -> tuple[Results, str]:
    """The results that the flow may have while feltd runs, and the reason."""
    for difference in DIFFERENCES:
        if case.flow.kind in difference.kinds:
            if case.firewalls.second.stop(case.packets) is not None:
                return STOPPED, f"a rule in the owner's {case.setup.second_firewall} table always wins."
            rest = replace(case.firewalls, filter=case.firewall.without(case.skippable_rules))
            return difference.results(case) | difference.results(replace(case, firewalls=rest)), str(difference)
    if case.flow.kind is Kind.INTERNAL:
        return case.arrival | STOPPED if case.is_opened_internal else STOPPED, "an internal network stays closed."
    return {case.before}, "Felt has no part in this flow."


def drops_queries(setup: Setup, firewalls: Firewalls) -> bool:
    """Whether the second firewall drops the containers' queries for Felt's names, once they are diverted."""
    return firewalls.second.stop([Packet(setup.bridge, "", a.WEB, a.GATEWAY, "udp", a.DNS_PORT)], "INPUT") is not None


def expect_lookup(setup: Setup, lookup: Lookup, firewalls: Firewalls, before: str) -> tuple[Results, str]:
    flow = lookup.flow
    if lookup.name == FELTS_NAME and flow.client.space == "web" and drops_queries(setup, firewalls):
        return {NO_ADDRESS}, "the owner's nftables table drops the diverted query."
    if lookup.name == FELTS_NAME and flow.client.space in ("machine", "web"):
        return {a.DB}, NAMES
    if flow.kind is Kind.UNRELATED:
        return {before}, "Felt has no part in this look-up."
    results, reason = expect(Case(setup, flow, firewalls, LOST if before == NO_ADDRESS else answered(flow.source)))
    return {NO_ADDRESS if result in STOPPED else PLAIN for result in results}, reason


def passes_without_felt(setup: Setup, flow: Flow, firewalls: Firewalls) -> bool:
    """The model's prediction, as a control of the model and of the lab."""
    if flow.needs_felt:
        return False
    packets = flow.packets()
    if not flow.client.interface or not flow.server.interface:
        return firewalls.pass_all([packet for packet in packets if not packet.outgoing], "INPUT")
    if flow.is_bridged:
        return not setup.br_netfilter or firewalls.pass_all(packets)
    # Docker 28 drops in the table `raw` what comes for a container's own address through another interface.
    guarded = ["docker0", setup.bridge] if setup.attachment == setup.docker else ["docker0"]
    is_guarded = setup.docker == "docker-28" and flow.server.interface in guarded and not flow.alias
    return setup.is_router and not is_guarded and firewalls.pass_all(packets)
