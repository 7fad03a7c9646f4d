"""What the manual promises: who may reach what, and by when. It knows nothing of Felt's code, and sends no packet."""

from dataclasses import dataclass, field, replace
from enum import Enum

ADMIN = "hq"
PORTS = (80, 5432)
# A strict firewall of the owner's drops this one, on its way to the containers.
CLOSED_PORT = 5432
DEVICE_PORT = 9100
UDP_PORT = 5683
# Streams take any free port of UDP, and their connections any of TCP. All others are ports of TCP.
STREAM_PORT = 0
CONNECTION_PORT = -1
# In milliseconds (reference/limits.md). The lab's links add a tenth as jitter.
MAX_ROUND_TRIP = 3000 / 1.1


class Verdict(Enum):
    PASSES = "must pass"
    FORBIDDEN = "must not pass"
    # The network may or may not permit it, or a machine may not have heard of a change yet.
    OPEN = "may pass"


def hosts(rule: tuple[str, str, str]) -> tuple[str, str]:
    """A rule's machines or groups, without the container."""
    return rule[0], rule[1].rpartition(".")[2]


@dataclass(frozen=True)
class Policy:
    """A version of the roster, or the bans of an open cluster (guide/allow-rules.md)."""

    # From, to, and a service or "". The receiver may be a container: "db.hq".
    rules: frozenset[tuple[str, str, str]] = frozenset({("all", "all", "")})
    # Machine and group.
    groups: frozenset[tuple[str, str]] = frozenset()
    removed: frozenset[str] = frozenset()

    def names(self, machine: str) -> set[str]:
        return {"all", machine} | {group for member, group in self.groups if member == machine}

    def mentions(self, machine: str) -> bool:
        return len(self.names(machine)) > 2 or any(machine in hosts(rule) for rule in self.rules)

    def allows(self, caller: str, callee: str, port: int, labels: tuple[str, ...] = ("app",)) -> bool:
        """The labels are the names of the receiving address."""
        if caller == callee:
            return True
        if {caller, callee} & self.removed:
            return False
        transport = "udp" if port in (UDP_PORT, STREAM_PORT) else "tcp"
        services = ("", transport, f"{transport}/{port}")
        targets = self.names(callee) | {f"{label}.{name}" for label in labels for name in self.names(callee)}
        return any(
            source in self.names(caller) and target in targets and service in services
            for source, target, service in self.rules
        )

    def without(self, machine: str) -> "Policy":
        rules = frozenset(rule for rule in self.rules if machine not in hosts(rule))
        return replace(self, rules=rules, groups=frozenset(pair for pair in self.groups if pair[0] != machine))


@dataclass
class Site:
    """A site that others can call has one machine. It has no router, or a cloud's, or one with a port forward."""

    kind: str
    has_uplink: bool = True
    round_trip: int = 0
    loss: int = 0
    mtu: int = 1500

    @property
    def is_reachable(self) -> bool:
        return self.kind in ("public", "cloud", "forward")


@dataclass
class Member:
    name: str
    site: str
    flags: tuple[str, ...]
    is_former: bool
    # What it gives to --public-ip: "", "address" or "name".
    publishes: str = ""
    # Whether a machine has joined here since its feltd has started.
    has_been_called: bool = False
    # It was the first to join, so its token lacked the address that it has in --join.
    keeps_asking: bool = False
    has_joined: bool = False
    # Its removal is undone, but not all machines may have heard from it since (reference/access.md).
    may_be_unlisted: bool = False
    has_power: bool = False
    is_running: bool = False
    # Whether nothing has happened since its feltd has stopped.
    is_untouched: bool = False
    # The earlier policies that it may still follow.
    missed: list[Policy] = field(default_factory=list)
    # The owner's: "", "strict" or "closed".
    firewall: str = ""
    has_vpn: bool = False
    is_narrow_relay: bool = False
    has_full_disk: bool = False
    # Its feltd has started on a full disk, and may wait for space (internals/store.md). It does not count as running.
    awaits_disk: bool = False
    has_device: bool = False
    is_device_off: bool = False
    # "", "added" or "removed".
    laptop: str = ""
    has_backup: bool = False
    may_move: bool = False
    # The host part of the address that has the name db: that of app, or a second one. 0 until the first swap.
    database: int = 0

    @property
    def is_metered(self) -> bool:
        return "--metered" in self.flags


class Model:
    def __init__(self) -> None:
        self.backend = "auto"
        # Whether a machine has run without rules against cleartext: with the former release, or after a flush.
        self.has_lacked_rules = False
        self.sites: dict[str, Site] = {}
        self.machines: dict[str, Member] = {}
        self.is_managed = False
        # Whether a public machine keeps asking all others for their status.
        self.has_cron = False
        self.policy = Policy()
        # Two sites between which a provider drops packets, and which: "wireguard" or "all".
        self.providers: dict[frozenset[str], str] = {}
        # The caller and the callee of each steady stream.
        self.streams: set[tuple[str, str]] = set()
        # The seconds that Felt may still take to follow the steps so far.
        self.settling = 0.0
        # Whether a path may have come to cross a small MTU since the last calls.
        self.has_narrowed = False
        # Whether a path may have died since then, while it was unused.
        self.has_hidden_fault = False

    @property
    def members(self) -> list[Member]:
        return [one for one in self.machines.values() if one.has_joined and one.name not in self.policy.removed]

    @property
    def encrypts(self) -> bool:
        return self.backend in ("default", "auto", "wireguard")

    @property
    def forbids_cleartext(self) -> bool:
        """Beyond a LAN. With only --backend wireguard, nothing but the rules keeps packets for an unknown subnet from
        following the default route."""
        if self.backend in ("default", "auto") or self.backend == "wireguard" and not self.has_lacked_rules:
            return True
        return all("--require-encryption" in one.flags for one in self.machines.values())

    def joins_encrypted(self, one: Member) -> bool:
        """Whether a machine that joins now sends no cleartext within its LAN either. The former release joins an
        encrypted cluster as with auto, and an upgrade does not change that."""
        return "--require-encryption" in one.flags or self.backend == "default" and not one.is_former

    def is_public(self, one: Member) -> bool:
        return self.sites[one.site].is_reachable

    def lacks_public_ip(self, one: Member) -> bool:
        """It is called at an address that it does not know for its own."""
        return self.sites[one.site].kind in ("cloud", "forward") and not one.publishes

    def must_name_public_ip(self, one: Member) -> bool:
        """feltd knows that it is reached unasked once a site has asked to join."""
        others = [other for other in self.members if other is not one]
        is_called = one.has_been_called or any(other.keeps_asking for other in others)
        return self.lacks_public_ip(one) and self.is_whole and is_called and not any(map(self.is_public, others))

    def is_online(self, one: Member) -> bool:
        return one.is_running and self.sites[one.site].has_uplink

    def talk(self, one: Member, other: Member) -> bool:
        """Whether the two daemons must be in touch: NAT needs one machine that all others can reach."""
        if one.site == other.site:
            return one.is_running and other.is_running
        has_relay = any(self.is_public(relay) and self.is_online(relay) for relay in self.members)
        return self.is_online(one) and self.is_online(other) and has_relay and not self.is_too_slow(one, other)

    def is_too_slow(self, one: Member, other: Member) -> bool:
        """Two sites may need a relay, whose link their packets cross twice."""
        if one.site == other.site:
            return False
        relays = [self.sites[relay.site].round_trip for relay in self.members if self.is_public(relay)]
        detour = 0 if self.is_public(one) or self.is_public(other) else 2 * max(relays, default=0)
        return self.sites[one.site].round_trip + self.sites[other.site].round_trip + detour > MAX_ROUND_TRIP

    def is_cut_off(self, one: Member, asker: Member) -> bool:
        if one.awaits_disk:
            return False
        return not one.is_running or one.site != asker.site and not (self.is_online(one) and self.is_online(asker))

    @property
    def is_whole(self) -> bool:
        return all(self.talk(one, other) for one in self.members for other in self.members)

    @property
    def is_healthy(self) -> bool:
        return self.is_whole and not any(map(self.has_fault, self.members))

    def has_fault(self, one: Member) -> bool:
        return self.is_blocked(one) or one.has_full_disk or one.is_device_off or self.lacks_public_ip(one)

    @staticmethod
    def is_blocked(one: Member) -> bool:
        return one.firewall == "closed" or one.has_vpn

    def verdict(self, caller: Member, callee: Member, port: int, labels: tuple[str, ...]) -> Verdict:
        # Neither may have heard of the other's removal, and no member lies on their path.
        if {caller.name, callee.name} <= self.policy.removed and caller is not callee:
            return Verdict.OPEN
        policies = [self.policy, *caller.missed, *callee.missed]
        if not any(policy.allows(caller.name, callee.name, port, labels) for policy in policies):
            return Verdict.FORBIDDEN
        # The owner's rule wins.
        if callee.firewall == "strict" and port == CLOSED_PORT:
            return Verdict.FORBIDDEN
        return Verdict.PASSES if len(policies) == 1 and self.has_path(caller, callee) else Verdict.OPEN

    def has_path(self, caller: Member, callee: Member) -> bool:
        if any(self.is_blocked(one) or one.name in self.policy.removed for one in (caller, callee)):
            return False
        return self.talk(caller, callee) or self.keep_routes(caller, callee)

    def must_flow(self, caller: Member, callee: Member, port: int = STREAM_PORT) -> bool:
        """Whether the table of interruptions holds for the pair."""
        if any(not one.has_joined or one.may_move for one in (caller, callee)):
            return False
        policies = [self.policy, *caller.missed, *callee.missed]
        is_allowed = all(policy.allows(caller.name, callee.name, port) for policy in policies)
        return is_allowed and self.has_path(caller, callee)

    def has_way_out(self, one: Member) -> bool:
        """doctor's cure for a closed firewall opens only the cluster's network."""
        return one in self.members and one.is_running and one.firewall in ("", "strict") and not one.has_vpn

    def has_ipv6(self, one: Member) -> bool:
        return "--ipv6" in one.flags and "--ipv6" in self.machines[ADMIN].flags

    def keep_routes(self, one: Member, other: Member) -> bool:
        """While feltd is stopped, only relayed and idle paths pause."""
        is_direct = one.site == other.site or all(
            self.is_public(end) and self.sites[end.site].has_uplink for end in (one, other)
        )
        return is_direct and all(end.is_running or end.is_untouched for end in (one, other))

    def daily_bytes(self, name: str) -> float | None:
        """What the site's uplink may carry while its containers are silent. None if the manual promises nothing."""
        site = self.sites[name]
        if site.is_reachable or not site.has_uplink or self.providers:
            return None
        streaming = [end for stream in self.streams if self.machines[stream[0]].has_power for end in stream]
        if any(self.machines[end].site == name for end in streaming):
            return None
        # Machines that are off, stopped or without an uplink excuse nothing.
        if any(map(self.has_fault, self.members)):
            return None
        if any(self.is_too_slow(one, other) for one in self.members for other in self.members):
            return None
        if any(one.name in self.policy.removed for one in self.machines.values() if one.has_joined):
            return None
        # A metered machine's budget does not hold back the records with which all machines renew their leases.
        budgets = [3e6 if one.is_metered else 15e6 for one in self.members if one.site == name and one.has_power]
        # Loss costs bytes on every path that it lies on (performance.md).
        is_lossy = site.loss or any(self.sites[one.site].loss for one in self.members if self.is_public(one))
        return sum(budgets) * (2 if is_lossy else 1) or None

    def disturb(self) -> None:
        """Searches repeat every minute, and a narrower path takes up to a minute for each peer. A metered machine is
        missed after five minutes, and hears of that two minutes later."""
        seconds = 150
        if any(site.mtu < 1500 for site in self.sites.values()) or any(one.is_narrow_relay for one in self.members):
            seconds += 60 * len(self.members)
            self.has_narrowed = True
        if any(one.is_metered for one in self.members):
            seconds += 420
        self.settling = seconds
        for one in self.machines.values():
            one.is_untouched = False

    @property
    def time_to_settle(self) -> float:
        """An unused path may be tested and measured only at its next use, so a silence does not count
        (guide/backends.md, internals/paths.md)."""
        measuring = 300 if any(one.is_metered for one in self.members) else 60
        return max(self.settling, measuring if self.has_narrowed else 0, 30 if self.has_hidden_fault else 0)

    def change_policy(self, policy: Policy) -> None:
        for one in self.members:
            one.missed.append(self.policy)
        self.policy = policy

    def catch_up(self) -> None:
        """The settling time is over."""
        admin = self.machines[ADMIN]
        for one in self.machines.values():
            if one.name in self.policy.removed or not admin.missed and self.talk(admin, one) or one is admin:
                one.missed = []

    def note_check(self) -> None:
        """All that had to happen has happened."""
        self.settling = 0
        self.has_narrowed = self.has_hidden_fault = False
        for one in self.machines.values():
            one.may_move = one.may_move and not self.is_whole
            one.may_be_unlisted = one.may_be_unlisted and not self.is_whole
