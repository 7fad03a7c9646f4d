"""The intended changes since the former release, as rules that it gets before the comparison.

They list the lab's own interfaces and addresses, and use none of feltd's sets, chains or route look-ups. So a packet
differs if feltd drops too much, and also if it drops too little. Counters show that packets have met each change."""

from dataclasses import dataclass
from ipaddress import ip_network

from feltlab.wire import Address
from lab import ADDRESSES, CONNECTED, MACVLAN
from setups import AUTO, WIREGUARD, Event, Setup

OUTSIDER, STRANGER = 'counter name "outsiders" drop', 'counter name "strangers" drop'
# The kernel routes no frame that is for another host.
ONLY_BRIDGED = "meta pkttype set other"
# The packets that are no answers.
CALLS = ["ct state invalid,untracked", "ct state new,established ct direction original"]
IS_VXLAN = "udp dport 8472 @th,96,24 1"
# The ethertype and the start of the destination within VXLAN, for IPv4 and IPv6. Members drop other ethertypes.
FOR_CLUSTER = ["@th,224,16 0x0800 @th,368,16 0x0af4", "@th,224,16 0x86dd @th,432,48 0xfd0000000000"]
# Both priorities lie just before those of Felt's filter.
HOOKS = {
    "prerouting": "prerouting priority dstnat - 11",
    "forward": "forward priority filter - 12",
    "input": "input priority filter - 11",
    "postrouting": "postrouting priority srcnat - 10",
}


@dataclass(frozen=True)
class Family:
    version: int
    ip: str
    network: str
    subnet: str
    # The other members' subnets.
    peers: str
    foreign: str


IPV4 = Family(4, "ip", "10.244.0.0/16", "10.244.1.0/24", "{ 10.244.2.0/24, 10.244.3.0/24 }", "172.17.0.0/24")
IPV6 = Family(6, "ip6", "fd00::/48", "fd00:0:0:1::/64", "{ fd00:0:0:2::/64, fd00:0:0:3::/64 }", "fd02::/64")
MEMBERS = "{ 172.30.0.1, 172.30.0.2, 172.30.0.3 }"


@dataclass(frozen=True)
class Rule:
    change: str
    hook: str
    condition: str
    verdict: str


def names(interfaces: list[str]) -> str:
    return "{ " + ", ".join(f'"{name}"' for name in interfaces) + " }"


def allowed(setup: Setup, family: Family) -> list[str]:
    return [block for block in setup.allowed if ip_network(block).version == family.version]


def tunnelled(setup: Setup, family: Family) -> list[Address]:
    """The subnet's addresses that are routed into a tunnel. In IPv6, the target of the tests of plain routes is."""
    return ADDRESSES["trial"][-1:] if AUTO in setup.flags and not setup.tunnel and family is IPV6 else []


def fence(setup: Setup, family: Family) -> list[Rule]:
    """--backend wireguard lets packets for the peers leave only to the tunnel and to containers, unless they have
    another peer's source, or are answers from outside the cluster's range."""
    if not setup.gains_fence:
        return []
    ip = family.ip
    leaves = f"{ip} daddr {family.network} {ip} daddr != {family.subnet}"
    leaves += f" oifname != {names(['lo', setup.tunnel, *setup.trusted_bridges])}"
    calls = ["ct state invalid,untracked", "ct direction original"]
    sources = [*(f"{ip} saddr != {family.network} {call}" for call in calls), f"{ip} saddr {family.subnet}"]
    drops = [Rule("fence", "postrouting", f"{leaves} {source}", 'counter name "cleartext" drop') for source in sources]
    if family is IPV6:
        return drops
    # Both builds drop a redirect for this machine's subnet first, and do not count it.
    return [Rule("fence", "postrouting", f"{leaves} icmp type redirect @th,192,24 0x0af401", "drop"), *drops]


def other_networks(setup: Setup, family: Family) -> list[Rule]:
    """A bridge reaches other machines only from the cluster's addresses, from a container that is on Felt's network
    too, or with --allow-from. Answers and translated connections pass."""
    if not setup.trusted_bridges:
        return []
    ip = family.ip
    admitted = [family.network, *allowed(setup, family)]
    admitted += [str(address) for address in CONNECTED if address.version == family.version]
    sender = f"iifname {names(setup.trusted_bridges)} oifname != {names(setup.trusted_bridges)}"
    sender += "".join(f" {ip} saddr != {block}" for block in admitted)
    targets = [("other_network", f"{ip} daddr {block}") for block in (family.peers, *tunnelled(setup, family))]
    if family is IPV4 and setup.has_vxlan:
        inner = FOR_CLUSTER if setup.has_ipv6 else FOR_CLUSTER[:1]
        targets += [("own_vxlan", f"{IS_VXLAN} ip saddr != {MEMBERS} {packet}") for packet in inner]
    calls = [CALLS[0], f"{CALLS[1]} ct status & dnat == 0"]
    return [
        Rule(change, "forward", f"{sender} {target} {call}", OUTSIDER) for change, target in targets for call in calls
    ]


def forged_on_bridges(setup: Setup, family: Family) -> list[Rule]:
    """A bridge begins no connection to another machine from an address that is not on that bridge. A container on two
    networks may use either of its addresses on both."""
    ip = family.ip
    connected = "".join(f" {ip} saddr != {address}" for address in CONNECTED if address.version == family.version)
    is_routable = "" if family is IPV4 else " ip6 saddr != fe80::/64"
    # The tunnel has the subnet's first address. In IPv6, a router also has it as an anycast address.
    first = [ip_network(family.subnet)[0]] if setup.has_tunnel or family is IPV6 else []
    elsewhere = first + [each for each in ADDRESSES["gateway"] + ADDRESSES["routed"] if each.version == family.version]
    elsewhere += tunnelled(setup, family)
    forgeries = {
        setup.bridge: [f"{ip} saddr != {family.subnet}{connected}", *(f"{ip} saddr {address}" for address in elsewhere)],
        setup.foreign_bridge: [f"{ip} saddr != {family.foreign}{connected}"],
    }
    call = f"{ip} daddr {family.network} {ip} daddr != {family.subnet} ct state new{is_routable}"
    return [
        Rule("forged_on_bridge", "prerouting", f'iifname "{bridge}" {call} {forgery}', ONLY_BRIDGED)
        for bridge in setup.trusted_bridges
        for forgery in forgeries[bridge]
    ]


def forged_peers(setup: Setup, family: Family) -> list[Rule]:
    """A bridge begins no connection to the machine itself from another part of the cluster's range."""
    if not setup.trusted_bridges:
        return []
    ip = family.ip
    sender = f"iifname {names(setup.trusted_bridges)} {ip} saddr {family.network} {ip} saddr != {family.subnet}"
    return [Rule("forged_peer", "prerouting", f"{sender} ct state new fib daddr type local", ONLY_BRIDGED)]


def forged_errors(setup: Setup, family: Family) -> list[Rule]:
    """An encrypted cluster takes ICMP errors about its connections only from the tunnel and from containers."""
    if setup.tunnel != WIREGUARD or setup.gains_fence:
        return []
    ip, network = family.ip, family.network
    error = f"ct state related ct original {ip} saddr {network} ct original {ip} daddr {network}"
    routed = next(address for address in ADDRESSES["routed"] if address.version == family.version)
    bridged = [f'iifname "{bridge}" {ip} saddr != {network}' for bridge in setup.untrusted_bridges]
    dropped = ['iifname "eth1"', f'iifname "cali0" {ip} saddr != {routed}']
    if setup.is_uplink_bridge:
        bridged.append(f'iifname "{setup.uplink}" {ip} saddr != {network} {ip} daddr {family.subnet}')
        dropped.append(f'iifname "{setup.uplink}" {ip} saddr {network} {ip} daddr {family.subnet}')
    else:
        dropped.append(f'iifname "{setup.uplink}"')
    # Only the errors for the machine itself are counted.
    verdicts = [(sender, ONLY_BRIDGED) for sender in bridged]
    verdicts += [(f"{sender} fib daddr type local", OUTSIDER) for sender in dropped]
    verdicts += [(sender, "drop") for sender in dropped]
    return [Rule("forged_error", "prerouting", f"{sender} {error}", verdict) for sender, verdict in verdicts]


def forged_hosts(setup: Setup, family: Family) -> list[Rule]:
    """--allow-from admits a source only on the interface on which that host is."""
    ip = family.ip
    rules = []
    for block in allowed(setup, family):
        is_inside = ip_network(block).overlaps(ip_network(family.network))
        if ip_network(block).overlaps(ip_network(family.foreign)):
            away = f'iifname != "{setup.foreign_bridge}" {ip} saddr {block}'
        elif is_inside and setup.has_wireguard:
            # The fence takes the place of the default route, so that nothing leads back.
            away = f"{ip} saddr {block}"
        else:
            away = f'iifname != "{setup.uplink}" {ip} saddr {block}'
        if family is IPV4 and setup.has_vxlan:
            rules.append(Rule("forged_vxlan", "prerouting", f"{away} {IS_VXLAN} fib daddr type local", STRANGER))

        if is_inside and setup.tunnel == WIREGUARD:
            # The former release drops these as cleartext.
            continue
        is_for_cluster = f"{ip} daddr {family.network}"
        if is_inside:
            # Auto checks the cluster's sources whatever their destination.
            routed = bridged = [away if AUTO in setup.flags else f"{away} {is_for_cluster}"]
        else:
            routed = [f"{away} {is_for_cluster} {call}" for call in CALLS]
            # On an untrusted bridge, even an answer needs a route back.
            bridged = [f"{away} {is_for_cluster}"]
        places = [([setup.uplink, "eth1", "cali0"], routed, OUTSIDER), (setup.untrusted_bridges, bridged, ONLY_BRIDGED)]
        rules += [
            Rule("forged_host", "prerouting", f"iifname {names(interfaces)} {packet}", verdict)
            for interfaces, packets, verdict in places
            for packet in packets
            if interfaces
        ]
    return rules


def macvlan(setup: Setup, family: Family) -> list[Rule]:
    """A macvlan without an address passes nothing for the cluster or in its name. On an uplink, the former
    release has judged the packets for this machine's subnet, and answers pass."""
    ip, network = family.ip, family.network
    if not setup.macvlan_parent:
        return []
    if setup.macvlan_parent == setup.uplink:
        is_for_peer = f"{ip} daddr {network} {ip} daddr != {family.subnet}"
        packets = [("postrouting", f"{is_for_peer} {call}") for call in (*CALLS, f"{ip} saddr {network}")]
    else:
        packets = [("input", f"{ip} daddr {network}"), ("forward", f"{ip} daddr {network}")]
        packets.append(("forward", f"{ip} saddr {network}"))
    return [Rule("macvlan", hook, f'iifname "{MACVLAN}" {packet}', OUTSIDER) for hook, packet in packets]


def rules(setup: Setup, family: Family) -> list[Rule]:
    # Only WireGuard's filter is loaded at a boot.
    if not setup.is_filtered or (setup.event == Event.BOOT and not setup.has_wireguard):
        return []
    changes = [fence, forged_on_bridges, forged_peers, forged_errors, forged_hosts, macvlan, other_networks]
    return [rule for change in changes for rule in change(setup, family)]


def families(setup: Setup) -> list[Family]:
    return [IPV4, IPV6] if setup.has_ipv6 else [IPV4]


def counters(setup: Setup) -> set[str]:
    return {f"{rule.change}{family.version}" for family in families(setup) for rule in rules(setup, family)}


def required(setup: Setup) -> set[str]:
    """The counters that must grow. Few packets meet the fence's rules, because its routes come first. Few call the
    machine in a peer's name, or are forged errors, and few meet the rules for other networks unless the foreign bridge
    is trusted."""
    rare = ["fence", "forged_peer", "forged_error"]
    if setup.foreign_bridge not in setup.trusted_bridges:
        rare += ["other_network", "own_vxlan"]
    return {name for name in counters(setup) if name[:-1] not in rare}


def script(setup: Setup) -> str:
    """The input for nft."""
    lines = []
    for family in families(setup):
        table = f"{family.ip} intended"
        lines.append(f"add table {table}")
        lines += [f"add counter {table} {name}" for name in ("outsiders", "strangers", "cleartext", *counters(setup))]
        lines += [f"add chain {table} {name} {{ type filter hook {hook}; }}" for name, hook in HOOKS.items()]
        for rule in rules(setup, family):
            counting = f'counter name "{rule.change}{family.version}"'
            lines.append(f"add rule {table} {rule.hook} {rule.condition} {counting} {rule.verdict}")
    return "\n".join(lines) + "\n"
