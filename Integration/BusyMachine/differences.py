"""What feltd may change, as Documentation/reference/firewalls.md lists it. All else must stay as it was."""

from collections.abc import Callable
from dataclasses import dataclass

import addresses as a
from calls import LOST, STOPPED, answered
from flows import Flow, Kind
from lookups import FELTS_NAME, NO_ADDRESS, Lookup
from netfilter import Filter, Packet, Trail
from setups import Setup
from sitedns import PLAIN


@dataclass(frozen=True)
class Case:
    setup: Setup
    flow: Flow
    firewall: Filter
    before: str

    @property
    def packets(self) -> list[Packet]:
        """Those that pass the machine's chain FORWARD."""
        if self.flow.is_bridged and not self.setup.br_netfilter:
            return []
        return self.flow.packets()

    def stop(self, counts: Callable[[Trail], bool], chain: str = "FORWARD") -> Trail | None:
        return self.firewall.stop(self.packets, chain, counts)

    def arrival(self) -> set[str]:
        return {answered(self.flow.spell(self.seen_as()))}

    def seen_as(self) -> str:
        flow, setup = self.flow, self.setup
        if flow.kind is Kind.ADMITTED and flow.server.space == "remote":
            return a.MACHINE if setup.path == setup.uplink and setup.backend != "auto" else a.SUBNET.split("/")[0]
        is_masqueraded = setup.masquerades or setup.ip_masq or flow.family == 6
        if flow.kind is Kind.DEVICE or (flow.kind in (Kind.WAY_OUT, Kind.SIDEWAYS) and is_masqueraded):
            own = {"eth1": a.MACHINE_IN_SECOND_LAN, "vpn0": a.MACHINE_IN_VPN, setup.uplink: a.MACHINE}
            return (own | {"virbr0": "192.168.122.1", "docker0": a.DOCKER_GATEWAY})[flow.server.interface]
        return flow.client.address

    @property
    def is_opened_by_felt(self) -> bool:
        """Felt opens its own CNI network, and a bridge that no other rule mentions. A runtime opens its own."""
        mentions = self.firewall.owner_names(self.setup.bridge, a.SUBNET, "fd44:0:0:1::/64")
        return self.setup.attachment == "cni" or (self.setup.attachment == "by-hand" and not mentions)


def precedes_felt(trail: Trail) -> bool:
    """Whether the rule is in DOCKER-USER, or comes from `ufw route`."""
    return any(rule.chain in ("DOCKER-USER", "ufw-user-forward", "ufw6-user-forward") for rule in trail)


def cuts_overlay(trail: Trail) -> bool:
    if not trail or not trail[-1].is_owners:
        return False
    return precedes_felt(trail) or any(c.names_cluster for rule in trail if rule.is_owners for c in rule.conditions)


def between_members(case: Case) -> set[str]:
    if case.stop(cuts_overlay) is not None:
        return set(STOPPED)
    # An ACCEPT that comes first in FORWARD hides DOCKER-USER or ufw's chains, but Felt may still consult them.
    for chain in ("DOCKER-USER", "ufw-before-forward", "ufw6-before-forward"):
        if case.stop(cuts_overlay, chain) is not None:
            return case.arrival() | STOPPED
    return case.arrival()


def between_local_containers(case: Case) -> set[str]:
    if case.before not in STOPPED:
        return {case.before}
    return between_members(case) | (set() if case.is_opened_by_felt else STOPPED)


def at_the_edge(case: Case) -> set[str]:
    """For a container's flows that also exist without Felt."""
    rule = case.stop(lambda trail: not case.firewall.is_policy(trail))
    if rule is not None:
        is_same_rule = case.setup.is_router and rule == case.stop(lambda _: True)
        return {case.before} if is_same_rule else set(STOPPED)
    if case.before not in STOPPED or (case.is_opened_by_felt and case.flow.kind is not Kind.SIDEWAYS):
        return case.arrival()
    return case.arrival() | STOPPED


def let_in(case: Case) -> set[str]:
    """For flows that the owner has asked Felt for. Docker's rules do not stop them."""

    def is_owners_rule(trail: Trail) -> bool:
        return not case.firewall.is_policy(trail) and trail[-1].is_owners

    if case.stop(is_owners_rule) is not None:
        return set(STOPPED)
    for chain in ("DOCKER-USER", "ufw-before-forward", "ufw6-before-forward"):
        if case.stop(cuts_overlay, chain) is not None:
            return case.arrival() | STOPPED
    return case.arrival()


@dataclass(frozen=True)
class Difference:
    kinds: tuple[Kind, ...]
    flows: str
    with_felt: str
    results: Callable[[Case], set[str]]


DIFFERENCES = [
    Difference(
        (Kind.BETWEEN_MEMBERS,),
        "between members and their containers",
        "They pass with their own addresses, unless the owner's rule is in DOCKER-USER, comes from `ufw route`, or "
        "names a tunnel of Felt's or a prefix inside the cluster's network.",
        between_members,
    ),
    Difference(
        (Kind.BETWEEN_LOCAL_CONTAINERS,),
        "between this machine's containers",
        "What passed still passes. What was stopped may pass, as between members.",
        between_local_containers,
    ),
    Difference(
        (Kind.PUBLISHED_PORT, Kind.WAY_OUT, Kind.SIDEWAYS),
        "to a published port, and from a container to a host outside the cluster",
        "They may pass where only a policy or `ip_forward` stopped them. --ip-masq and --ipv6 masquerade the way out.",
        at_the_edge,
    ),
    Difference(
        (Kind.DEVICE, Kind.ADMITTED),
        "to a device, and from the hosts of --allow-from to containers",
        "They pass, unless an owner's rule stops them.",
        let_in,
    ),
    Difference(
        (Kind.OUTSIDER,),
        "from other hosts to a container's own address",
        "They are dropped.",
        lambda _: set(STOPPED),
    ),
]


def expect(case: Case) -> tuple[set[str], str]:
    """The results that the flow may have while feltd runs, and the reason."""
    for difference in DIFFERENCES:
        if case.flow.kind in difference.kinds:
            return difference.results(case), f"flows {difference.flows}: {difference.with_felt}"
    return {case.before}, "Felt has no part in this flow."


def expect_lookup(setup: Setup, lookup: Lookup, firewall: Filter, before: str) -> tuple[set[str], str]:
    flow = lookup.flow
    if lookup.name == FELTS_NAME and flow.client.space in ("machine", "web"):
        return {a.DB}, "Felt's names resolve on the machine and in its containers."
    if flow.kind is Kind.UNRELATED:
        return {before}, "Felt has no part in this look-up."
    results, reason = expect(Case(setup, flow, firewall, LOST if before == NO_ADDRESS else answered(flow.source)))
    return {NO_ADDRESS if result in STOPPED else PLAIN for result in results}, reason


def passes_without_felt(setup: Setup, flow: Flow, firewall: Filter) -> bool:
    """The model's prediction, as a control of the model and of the lab."""
    if flow.needs_felt:
        return False
    packets = flow.packets()
    if not flow.client.interface or not flow.server.interface:
        return firewall.stop([packet for packet in packets if not packet.outgoing], "INPUT") is None
    if flow.is_bridged:
        return not setup.br_netfilter or firewall.stop(packets) is None
    # Docker 28 drops in the table `raw` what comes for a container's own address through another interface.
    guarded = ["docker0", setup.bridge] if setup.attachment == setup.docker else ["docker0"]
    is_guarded = setup.docker == "docker-28" and flow.server.interface in guarded and not flow.alias
    return setup.is_router and not is_guarded and firewall.stop(packets) is None
