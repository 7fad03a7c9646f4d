"""Builds the machine and all that surrounds it, without Felt.

router (the LAN's switch, DNS, the Internet)
  ├─ lan (a visitor and a stranger)
  ├─ peer ── remote (its container)
  ├─ far-peer ── far (in some seeds)
  └─ machine ─┬─ eth1 ── second-lan (a printer and an office)
              ├─ vpn0 ── vpn (a client, a branch, the Internet)
              ├─ vm1, vm2
              ├─ other, internal (containers on Docker's other networks)
              └─ web, db (its containers)
"""

import addresses as a
from setups import Setup
from shell import Shell

SPACES = ["router", "lan", "peer", "remote", "machine", "second-lan", "vpn", "vm1", "vm2", "web", "db"]
# Addresses work at once, and every REJECT is answered.
SETTINGS = {
    "ipv4.ip_forward": 0,
    "ipv4.conf.all.rp_filter": 0,
    "ipv4.conf.default.rp_filter": 0,
    "ipv4.icmp_ratemask": 0,
    "ipv6.icmp.ratelimit": 0,
    # Otherwise IPv6's errors also share a burst of 50, which a fast machine exhausts. Type 127 is unused.
    "ipv6.icmp.ratemask": 127,
    "ipv6.conf.all.accept_dad": 0,
    "ipv6.conf.default.accept_dad": 0,
    "bridge.bridge-nf-call-iptables": 0,
    "bridge.bridge-nf-call-ip6tables": 0,
}
FORWARDING = {"ipv4.ip_forward": 1, "ipv6.conf.all.forwarding": 1}


def hardware_address(address: str) -> str:
    return "02:00:" + ":".join(f"{int(part):02x}" for part in address.split("."))


def bridge(name: str) -> str:
    return f"link add {name} up type bridge mcast_snooping 0"


def cable(port: str, space: str, address: str, master: str | None = None, mtu: int = 1500) -> str:
    """A link to the `eth0` of the host with this address."""
    near = f"{port} up mtu {mtu}" + (f" master {master}" if master else "")
    return f"link add {near} type veth peer name eth0 mtu {mtu} address {hardware_address(address)} netns {space}"


def neighbour(address: str) -> str:
    """With br_netfilter, a firewall that drops on a bridge also drops neighbour discovery, and entries would expire in
    the middle of a seed."""
    return f"neigh replace {address} lladdr {hardware_address(address)} dev eth0 nud permanent"


def configure(shell: Shell, space: str, commands: list[str], families: tuple[int, ...] = (4, 6)) -> None:
    for family in families:
        shell.ip(space, [a.spell(command, family) for command in commands], family)


def host(addresses: list[str], gateway: str) -> list[str]:
    own = [f"addr add {address}/24 dev eth0" for address in addresses]
    return ["link set lo up", "link set eth0 up", *own, f"route add default via {gateway}"]


def build(shell: Shell, setup: Setup) -> None:
    shell.add_spaces(SPACES, SETTINGS)
    shell.set("router", FORWARDING)
    if setup.is_router:
        shell.set("machine", FORWARDING)
    if setup.br_netfilter:
        shell.set("machine", {"bridge.bridge-nf-call-iptables": 1, "bridge.bridge-nf-call-ip6tables": 1})
    build_lan(shell, setup)
    if setup.has_both_ways:
        build_far_peer(shell)
    build_machine(shell, setup)
    build_vms(shell, setup)
    configure(shell, "second-lan", host([a.PRINTER, a.OFFICE], a.MACHINE_IN_SECOND_LAN))
    beyond = [f"addr add {address}/32 dev lo" for address in (a.BRANCH, a.INTERNET)]
    configure(shell, "vpn", host([a.VPN_CLIENT], a.MACHINE_IN_VPN) + beyond)


def build_lan(shell: Shell, setup: Setup) -> None:
    hosts = {"machine": a.MACHINE, "peer": a.PEER, "lan": a.VISITOR}
    cables = [cable(f"to-{name}", name, address, "lan") for name, address in hosts.items()]
    shell.ip("router", [bridge("lan"), f"link set lan address {hardware_address(a.ROUTER)}", *cables])
    router = ["link set lo up", f"addr add {a.ROUTER}/24 dev lan", f"addr add {a.INTERNET}/32 dev lo"]
    # The router answers the hosts behind the machine, but passes nobody else's packets on to them.
    router += [
        f"route add default via {a.MACHINE} table 9",
        "rule add iif lo lookup main suppress_prefixlength 0 pref 8",
    ]
    router.append("rule add iif lo lookup 9 pref 9")
    configure(shell, "router", router)
    configure(shell, "lan", host([a.VISITOR, a.STRANGER], a.MACHINE))

    # The kernel follows an ICMP redirect only to a known neighbour.
    configure(shell, "peer", [*host([a.PEER], a.ROUTER), neighbour(a.ROUTER)])
    shell.ip("peer", [bridge("felt0"), cable("to-remote", "remote", a.PEER_CONTAINER, "felt0", mtu=1400)])
    configure(shell, "peer", [f"addr add {a.PEER_GATEWAY}/24 dev felt0"], setup.container_families)
    configure(shell, "remote", host([a.PEER_CONTAINER], a.PEER_GATEWAY), setup.container_families)


def build_far_peer(shell: Shell) -> None:
    shell.add_spaces(["far-peer", "far"], SETTINGS)
    shell.ip("router", [cable("to-far-peer", "far-peer", a.FAR_PEER, "lan")])
    links = [bridge("felt0"), cable("to-far", "far", a.FAR_CONTAINER, "felt0", mtu=1400)]
    shell.ip("far-peer", [*host([a.FAR_PEER], a.ROUTER), *links, f"addr add {a.FAR_GATEWAY}/24 dev felt0"])
    shell.ip("far", host([a.FAR_CONTAINER], a.FAR_GATEWAY))


def build_machine(shell: Shell, setup: Setup) -> None:
    links = ["link set lo up", "link set eth0 up", bridge(setup.vm_bridge)]
    if setup.uplink == "br0":
        links += [f"link set br0 address {hardware_address(a.MACHINE)}", "link set eth0 master br0"]
    links += [cable("eth1", "second-lan", a.PRINTER), cable("vpn0", "vpn", a.VPN_CLIENT)]
    links += [cable(f"vnet{n}", f"vm{n}", vm, setup.vm_bridge) for n, vm in enumerate(setup.vms, 1)]
    shell.ip("machine", links)

    commands = [f"addr add {a.MACHINE}/24 dev {setup.uplink}", f"route add default via {a.ROUTER}"]
    commands += [f"addr add {a.MACHINE_IN_SECOND_LAN}/24 dev eth1", f"addr add {a.MACHINE_IN_VPN}/24 dev vpn0"]
    if setup.uplink != "br0":
        commands.append("addr add 192.168.122.1/24 dev virbr0")
    if setup.full_vpn:
        # As wg-quick does it.
        commands.append(f"route add default via {a.VPN_CLIENT} table 51820")
        commands += ["rule add not fwmark 51820 lookup 51820", "rule add lookup main suppress_prefixlength 0"]
    else:
        commands += [f"route add {a.BRANCH_LAN} via {a.VPN_CLIENT} table 52", "rule add lookup 52 pref 5270"]
    configure(shell, "machine", commands)


def build_vms(shell: Shell, setup: Setup) -> None:
    is_on_lan = setup.uplink == "br0"
    for own, other in ((0, 1), (1, 0)):
        commands = host([setup.vms[own]], a.MACHINE if is_on_lan else "192.168.122.1")
        commands += [neighbour(setup.vms[other]), f"addr add {a.NESTED[own]}/32 dev lo"]
        commands.append(f"route add {a.NESTED[other]}/32 via {setup.vms[other]}")
        if is_on_lan:
            commands.append(neighbour(a.VISITOR))
            configure(shell, "lan", [neighbour(setup.vms[own]), f"route add {a.NESTED[own]}/32 via {setup.vms[own]}"])
        configure(shell, f"vm{own + 1}", commands)
