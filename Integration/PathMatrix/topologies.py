"""The rows of the matrix. The last two machines are the pair that is watched, and outages hit the last one."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

import trials
from feltlab.world import NAME, Machine, Router, Space, World


@dataclass
class Topology:
    backend: str
    build: Callable[[World], None]
    # The path that the pair must end up on.
    path: str = ""
    # If the pair can have no path: the finding with which doctor must fail.
    finding: str = ""
    trial: trials.Trial | None = None
    # Seconds in which the containers must connect again. Longer than the pause between two searches.
    limit: float = 100


def lan(world: World, former: str = "") -> None:
    router = Router(world, "filtering")
    for host, name in enumerate(["first", "a", "b"], 10):
        Machine(world, name, router=router, host=host, former=name == former)


def unkind_lan(world: World, rules: str, former: str = "") -> None:
    """The switch applies these rules. $port is the last machine's, $first the first one's, and $others all but $port."""
    lan(world, former)
    *others, last = world.machines
    assert last.router
    last.router.nft(f"""define port = {last.port}
        define first = {others[0].port}
        define others = {{ {", ".join(machine.port for machine in others)} }}
        table bridge switch {{
            set spoken {{ type ipv4_addr; flags dynamic; }}
            chain c {{ type filter hook forward priority 0; {rules}; }}
        }}""")


def bridged_lan(world: World) -> None:
    """The last machine's address is on a bridge. A guest's port keeps the bridge's carrier up without the cable."""
    lan(world)
    last, guest = world.machines[-1], Space(world)
    last.ip(
        "link set eth0 down",
        "addr flush dev eth0",
        "link set eth0 name cable",
        "link add eth0 address 02:00:00:00:00:12 type bridge",
        "link set cable up master eth0",
        f"link add guest up master eth0 type veth peer name eth0 netns {guest.space}",
    )
    guest.ip("link set eth0 up")
    last.configure()


def strict_lan(world: World) -> None:
    lan(world)
    for machine in world.machines:
        for device in ("all", "eth0"):
            machine.set(f"ipv4/conf/{device}/rp_filter", 1)


def named(world: World) -> None:
    """Only the first machine can be reached, through a port forward. The others know only its first address."""
    router = Router(world, "cloud", lan="10.0.0")
    world.seed = router.address
    world.name(router.address)
    Machine(world, "first", "--public-ip", NAME, router=router)
    homes(world, "symmetric")


def public(world: World) -> None:
    for name in ["first", "a", "b"]:
        Machine(world, name)


def routed(world: World) -> None:
    """Each machine is in a private subnet of its own. A router without NAT connects them."""
    world.address_range = "172.20"
    public(world)


def homes(world: World, kind: str = "filtering", host: int = 20, flags: str = "", former: str = "") -> None:
    for name, router, last in [("a", "filtering", 10), ("b", kind, host)]:
        Machine(world, name, *flags.split(), router=Router(world, router), host=last, former=name == former)


def sites(
    world: World, kind: str = "filtering", host: int = 20, first: str = "", flags: str = "", former: str = ""
) -> None:
    Machine(world, "first", *first.split(), former=former == "first")
    homes(world, kind, host, flags, former)


def metered_sites(world: World, kind: str = "filtering", former: str = "") -> None:
    """Two machines can be contacts. Both sites are metered, unless the first of them runs the former release."""
    Machine(world, "first")
    Machine(world, "second")
    Machine(world, "a", *([] if former else ["--metered"]), router=Router(world, "filtering"), former=bool(former))
    Machine(world, "b", "--metered", router=Router(world, kind), host=20)


def server_and_shops(world: World) -> None:
    """All of the server's paths are on demand."""
    Machine(world, "first")
    Machine(world, "a", "--metered", router=Router(world, "filtering"))
    Machine(world, "b", "--metered", router=Router(world, "filtering"), host=20)


def site_and_shop(world: World, kind: str = "filtering") -> None:
    """If the site's router is symmetric, the metered shop reaches it only through its contact."""
    Machine(world, "first")
    Machine(world, "a", router=Router(world, kind))
    Machine(world, "b", "--metered", router=Router(world, "filtering"), host=20)


def fleet(world: World) -> None:
    """Two relays, and so many sites that their paths rest."""
    Machine(world, "first")
    Machine(world, "second")
    for number in range(13):
        Machine(world, f"shop{number}", router=Router(world, "filtering"), host=10 + number)


def neighbours(world: World, flags: str = "") -> None:
    """Several machines behind one router want the same port (k3s-io/k3s#2701)."""
    Machine(world, "first")
    router = Router(world, "filtering")
    Machine(world, "a", *flags.split(), router=router)
    Machine(world, "b", *flags.split(), router=router, host=20)


def cloud(world: World, kind: str = "filtering") -> None:
    """The first machine does not know its public address (k3s-io/k3s#5717, alexellis/k3sup#136)."""
    router = Router(world, "cloud", lan="10.0.0")
    world.seed = router.address
    Machine(world, "first", router=router)
    homes(world, kind)


def carrier(world: World) -> None:
    """A home router behind the provider's."""
    Machine(world, "first")
    Machine(world, "a", router=Router(world, "filtering"))
    Machine(world, "b", router=Router(world, "filtering", behind=Router(world, "symmetric", lan="100.64.0")))


def narrow(world: World, build: Callable[[World], None]) -> None:
    """PPPoE, at a provider that drops fragments and sends no ICMP."""
    build(world)
    last = world.machines[-1]
    world.internet.nft("""table ip narrow {
        chain c { type filter hook prerouting priority -450; ip frag-off & 0x3fff != 0 drop; }
        chain f { type filter hook forward priority 0; }
    }""")
    for side in ("iifname", "oifname"):
        world.internet.nft(f"add rule ip narrow f {side} {(last.router or last).port} ip length > 1492 drop")


def slow(world: World, build: Callable[[World], None]) -> None:
    """The last site is behind a satellite."""
    build(world)
    last = world.machines[-1]
    (last.router or last).slow_down(700)


def blocked(world: World) -> None:
    """A security group that opens only gossip's port."""
    public(world)
    rule = f"oifname {world.machines[-1].port} jump {{ udp dport 8473 accept; udp sport 8473 accept; drop; }}"
    world.internet.nft(f"table ip group {{ chain c {{ type filter hook forward priority 0; {rule}; }}; }}")


def diverted(world: World) -> None:
    """A VPN's rule takes all of 10.0.0.0/8."""
    public(world)
    world.machines[-1].ip(
        "link add vpn up type bridge", "route add 10.0.0.0/8 dev vpn table 52", "rule add priority 5270 lookup 52"
    )


# A firewall that passes Felt's two ports and ping, and a wifi repeater.
FILTER = "iifname $others oifname $others accept; udp dport { 8472, 8473 } accept; meta l4proto { tcp, udp } drop"
REPEATER = "iifname $port add @spoken { ip saddr }; oifname $port ip daddr 10.244.0.0/16 ip daddr != @spoken drop"
# Only a plain route or WireGuard passes this one, and no proof of the plain route does.
NO_VXLAN = "iifname $first accept; oifname $first accept; udp dport 8472 drop; meta l4proto icmp drop"
# A metered machine calls its contact only every two minutes.
metered = partial(Topology, limit=200)
one_contact = partial(sites, flags="--metered")
TOPOLOGIES = {
    "default-lan": Topology("default", lan, "lan", trial=trials.encrypted),
    "default-routed": Topology("default", routed, "direct", trial=trials.encrypted),
    "default-sites": Topology("default", sites, "direct", trial=trials.encrypted),
    "vxlan-lan": Topology("vxlan", lan, "lan", trial=trials.exposed),
    "host-gw-lan": Topology("host-gw", lan, "lan", trial=trials.exposed),
    "vxlan-routed": Topology("vxlan", routed, "direct", trial=trials.exposed),
    "vxlan-public": Topology("vxlan", public, "direct", trial=trials.exposed),
    "vxlan-pppoe": Topology("vxlan", partial(narrow, build=public), "direct"),
    "vxlan-nat": Topology("vxlan", sites, finding="path-nat"),
    "vxlan-blocked": Topology("vxlan", blocked, finding="vxlan-blocked"),
    "vxlan-diverted": Topology("vxlan", diverted, finding="path-diverted"),
    "wg-lan": Topology("wireguard", lan, "lan"),
    "wg-sites": Topology("wireguard", sites, "direct"),
    "wg-same-address": Topology("wireguard", partial(sites, host=10), "direct"),
    "wg-neighbours": Topology("wireguard", neighbours, "lan"),
    "wg-symmetric": Topology("wireguard", partial(sites, kind="symmetric"), "relayed"),
    "wg-strained-relay": Topology("wireguard", partial(sites, kind="symmetric"), "relayed", trial=trials.strained_relay),
    "wg-busy-uplink": Topology("wireguard", sites, "direct", trial=trials.busy_uplink),
    "wg-cloud": Topology("wireguard", cloud, "direct"),
    "wg-cloud-relay": Topology("wireguard", partial(cloud, kind="symmetric"), "relayed"),
    "wg-double-nat": Topology("wireguard", carrier, "relayed"),
    "wg-own-port": Topology("wireguard", partial(sites, flags="--wireguard-port 51820"), "direct"),
    "wg-pppoe": Topology("wireguard", partial(narrow, build=sites), "direct"),
    "wg-pppoe-relay": Topology("wireguard", partial(narrow, build=partial(sites, kind="symmetric")), "relayed"),
    "wg-no-relay": Topology("wireguard", partial(sites, kind="symmetric", first="--no-relay"), finding="no-path"),
    "auto-lan": Topology("auto", lan, "lan"),
    "auto-lan-filter": Topology("auto", partial(unkind_lan, rules=FILTER), "lan", trial=trials.stays_in_tunnel),
    "auto-lan-repeater": Topology("auto", partial(unkind_lan, rules=REPEATER), "lan", trial=trials.stays_in_tunnel),
    "auto-lan-carried": Topology("auto", lan, "lan", trial=trials.carried),
    "auto-lan-bridged": Topology("auto", bridged_lan, "lan", trial=trials.carried),
    "auto-lan-replaced": Topology("auto", lan, "lan", trial=trials.replaced),
    "auto-lan-stopped": Topology("auto", strict_lan, "lan", trial=trials.stopped_neighbour),
    "auto-lan-flushed": Topology("auto", lan, "lan", trial=trials.flushed),
    "auto-same-range": Topology("auto", sites, "direct", trial=trials.twin),
    "auto-idle": Topology("auto", sites, "direct", trial=trials.idle),
    "auto-dropped": Topology("auto", sites, trial=partial(trials.unkind_provider, share=100)),
    "auto-lossy": Topology("auto", sites, trial=partial(trials.unkind_provider, share=30)),
    "auto-named": Topology("auto", named, "relayed", trial=trials.dynamic_address),
    "auto-sites": Topology("auto", sites, "direct"),
    "auto-slow": Topology("auto", partial(slow, build=sites), "direct", trial=trials.calm),
    "auto-quiet": Topology("auto", sites, "direct", trial=trials.quiet),
    "auto-neighbours": Topology("auto", neighbours, "lan"),
    "metered-sites": metered("auto", metered_sites, "direct", trial=trials.silence),
    "metered-symmetric": metered("wireguard", partial(metered_sites, kind="symmetric"), "relayed", trial=trials.silence),
    "metered-flaky-peer": metered("auto", partial(site_and_shop, kind="symmetric"), "relayed", trial=trials.flaky_peer),
    "metered-polled-peer": metered("auto", site_and_shop, "direct", trial=trials.polled_peer),
    "metered-blocked": metered("auto", server_and_shops, "direct", trial=trials.blocked_beside_busy),
    "metered-failover": metered("auto", metered_sites, "direct", trial=trials.contact_off),
    "metered-narrowed": metered("auto", metered_sites, "direct", trial=trials.narrower_uplink),
    "metered-one-contact": metered("auto", one_contact, "direct", trial=trials.restart_under_calls),
    "metered-dropped": metered("auto", one_contact, trial=trials.lost_relay),
    "metered-neighbours": metered("auto", partial(neighbours, flags="--metered"), "lan"),
    "metered-no-contact": metered("auto", partial(sites, first="--no-relay", flags="--metered"), "direct"),
    "fleet-resting": Topology("auto", fleet, "direct", trial=trials.resting),
    "former-auto": Topology("auto", partial(lan, former="a"), "lan"),
    "former-default": Topology("default", partial(lan, former="a"), "lan", trial=trials.encrypted),
    "former-no-vxlan": Topology("auto", partial(unkind_lan, rules=NO_VXLAN, former="a")),
    "former-peer": Topology("wireguard", partial(sites, former="a")),
    "former-quiet": Topology("wireguard", partial(sites, former="a"), trial=trials.stays_alive),
    "former-first": Topology("wireguard", partial(sites, former="first"), "direct"),
    "former-metered": metered("wireguard", partial(metered_sites, former="a")),
    "former-peer-relayed": Topology("wireguard", partial(sites, kind="symmetric", former="a"), "relayed"),
    "former-last-relayed": Topology("wireguard", partial(sites, kind="symmetric", former="b"), "relayed"),
    "former-first-relays": Topology("wireguard", partial(sites, kind="symmetric", former="first"), "relayed"),
}
