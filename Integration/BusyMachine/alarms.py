"""What `leasectl status --all` must say about the packets that pass and those that do not.

It must fail if all TCP or all UDP from other members to the machine's containers is dropped, in the tunnel or on plain
routes. It must not fail if calls pass in both directions, or if other members reach one port on which a container
listens. The reference promises neither result for a firewall in between. feltd counts only IPv4.
"""

import itertools
from dataclasses import dataclass, field, replace

import addresses as a
from calls import STOPPED
from differences import Case, drops_queries, expect
from flows import PEERS, Flow, Kind

DROPS, NO_NAMES, SKIPS_RULE = "forward-drop", "names-not-diverted", "rule-skipped"
REFUSES, DROPS_OTHER_NETWORK = "connections-refused", "other-network-dropped"


@dataclass
class Alarms:
    """The codes of the machine's problems."""

    required: set[str] = field(default_factory=set)
    tolerated: set[str] = field(default_factory=set)
    # Whether all usual calls of one protocol and direction fail, so that feltd has to test.
    are_in_doubt: bool = False

    def complaint(self, codes: set[str], exit_status: int) -> str | None:
        if missing := self.required - codes:
            return f"no fault may be silent: expected {', '.join(sorted(missing))}."
        return self.false_alarm(codes, exit_status)

    def false_alarm(self, codes: set[str], exit_status: int) -> str | None:
        if extra := codes - self.required - self.tolerated:
            return f"nothing gives a reason for {', '.join(sorted(extra))}."
        expected = 5 if codes & {DROPS, NO_NAMES} else 0
        return None if exit_status == expected else f"expected the exit status {expected}."


def is_watched(flow: Flow) -> bool:
    """The usual calls between members, which go on while `status` is watched."""
    return flow.kind is Kind.BETWEEN_MEMBERS and flow.port != a.ARBITRARY_PORT


def is_incoming(flow: Flow) -> bool:
    return flow.client.space in PEERS


def way_of(flow: Flow) -> str:
    """The machine's interface towards the other member."""
    return (flow.client if is_incoming(flow) else flow.server).interface


def is_closed(calls: list[Case]) -> bool:
    """A packet cannot show where it was lost, so the model tells whether the first one has passed."""
    return all(expect(replace(case, is_start=True))[0] <= STOPPED for case in calls)


def is_open(calls: list[Case], results: dict[Flow, str]) -> bool:
    """Whether both the peer and its container reach one port of one of the machine's containers."""
    ports = [(case.flow.server, case.flow.port) for case in calls if results[case.flow] not in STOPPED]
    return any(ports.count(port) == 2 for port in ports)


def is_closed_for_incomplete_rule(case: Case) -> bool:
    """Whether nothing else explains that the flow has stopped."""
    incomplete = case.firewall.incomplete_rules
    if not case.may_stay_closed or any(rule.matches(packet) for rule in incomplete for packet in case.packets):
        return False
    rest = replace(case.firewalls, filter=case.firewall.without(incomplete))
    return not expect(replace(case, firewalls=rest))[0] & STOPPED


def is_barred(space: str, results: dict[Flow, str]) -> bool:
    """Whether the owner's rules stop all of a container's calls to members, over TCP or over UDP."""
    calls = [flow for flow in results if flow.kind is Kind.BETWEEN_MEMBERS and flow.family == 4]
    for protocol in ("tcp", "udp"):
        own = {results[flow] for flow in calls if flow.client.space == space and flow.protocol == protocol}
        if own and own <= STOPPED:
            return True
    return False


def expect_alarms(cases: list[Case], results: dict[Flow, str]) -> Alarms:
    """The results are those with feltd."""
    alarms = Alarms()
    ipv4 = [case for case in cases if case.flow.family == 4]
    between = [case for case in ipv4 if case.flow.kind is Kind.BETWEEN_MEMBERS]
    for protocol, way in itertools.product(("tcp", "udp"), {way_of(case.flow) for case in between}):
        calls = [case for case in between if case.flow.protocol == protocol and way_of(case.flow) == way]
        passed = [case.flow for case in calls if results[case.flow] not in STOPPED]
        directions = {is_incoming(flow) for flow in passed if is_watched(flow) and not flow.client.space.endswith("peer")}
        if len(directions) == 2 and not ipv4[0].setup.lists_ports:
            continue
        alarms.are_in_doubt = True
        alarms.tolerated.add(REFUSES)
        incoming = [case for case in calls if is_incoming(case.flow)]
        if is_closed(incoming):
            alarms.required.add(DROPS)
        elif not is_open(incoming, results):
            alarms.tolerated.add(DROPS)
    # This warning ends a minute after the last such flow.
    if any(case.flow.kind is Kind.OTHER_NETWORK for case in cases):
        alarms.tolerated.add(DROPS_OTHER_NETWORK)
    if drops_queries(ipv4[0].setup, ipv4[0].firewalls):
        alarms.required.add(NO_NAMES)
    if any(case.firewall.incomplete_rules for case in cases):
        alarms.tolerated.add(SKIPS_RULE)
    if any(results[case.flow] in STOPPED and is_closed_for_incomplete_rule(case) for case in cases):
        alarms.required.add(SKIPS_RULE)
    return alarms
