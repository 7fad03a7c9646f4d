"""The configurations of the machine under test."""

import re
from dataclasses import dataclass, replace
from enum import Enum, auto


class Event(Enum):
    """What happens to the machine before the first packet."""

    # While feltd runs.
    UPLINK_LOSES_ADDRESS = auto()
    NETWORKS_COME_AND_GO = auto()
    # The bridge is deleted while feltd runs, and returns after it has stopped.
    UPLINK_RETURNS = auto()
    # After feltd has stopped.
    SECOND_UPLINK_APPEARS = auto()
    NETWORK_APPEARS = auto()
    BOOT = auto()


@dataclass(frozen=True)
class Setup:
    name: str
    # feltd's flags on all machines.
    flags: str
    # The device of the routes to the peers. Empty for the uplink.
    tunnel: str = ""
    has_rules: bool = False
    has_names: bool = False
    # The containers' bridge. Empty if there is only a routed container.
    bridge: str = "cni0"
    # Whether that bridge appears only after feltd has stopped.
    is_bridge_late: bool = False
    foreign_bridge: str = "docker0"
    is_uplink_bridge: bool = False
    # Whether the uplink becomes a bridge of the same name after feltd has stopped.
    is_uplink_replaced: bool = False
    has_br_netfilter: bool = False
    # With auto, whether the third machine declines plain routes.
    is_mixed: bool = False
    # A bridge without an address, with a network card and a virtual machine.
    has_second_bridge: bool = False
    # The bridge that carries a macvlan without an address. Empty for none.
    macvlan_parent: str = ""
    event: Event | None = None
    # The links of the bridges that the filter neither trusts nor knows as uplinks.
    untrusted: tuple[str, ...] = ()
    # Whether hosts there try to get in.
    has_intruders: bool = False
    # The further flags with which the former release does the same.
    former_flags: str = ""
    # Whether the former release lacks the rules against cleartext.
    gains_fence: bool = False

    @property
    def as_former(self) -> "Setup":
        return replace(self, flags=f"{self.flags} {self.former_flags}")

    @property
    def allowed(self) -> list[str]:
        return re.findall(r"--allow-from (\S+)", self.flags)

    @property
    def is_filtered(self) -> bool:
        return self.has_rules or "--no-tunnel-filter" not in self.flags

    @property
    def trusted_bridges(self) -> list[str]:
        bridges = {self.bridge: CONTAINERS, self.foreign_bridge: FOREIGN}
        return [name for name, links in bridges.items() if name and links[0] not in self.untrusted]

    @property
    def untrusted_bridges(self) -> list[str]:
        bridges = {self.bridge: CONTAINERS, self.foreign_bridge: FOREIGN, "vmbr1": SECOND}
        return [name for name, links in bridges.items() if links[0] in self.untrusted]

    @property
    def has_tunnel(self) -> bool:
        return HOST_GW not in self.flags

    @property
    def has_vxlan(self) -> bool:
        return self.has_tunnel and self.tunnel != WIREGUARD

    @property
    def has_ipv6(self) -> bool:
        return "--ipv6" in self.flags

    @property
    def has_wireguard(self) -> bool:
        return "auto" in self.flags or self.tunnel == WIREGUARD

    @property
    def is_steady(self) -> bool:
        """Whether nothing happens to the machine, so that it can go through the transitions instead."""
        return not (self.event or self.is_bridge_late or self.is_uplink_replaced)

    @property
    def uplink(self) -> str:
        return "br0" if self.is_uplink_bridge else "eth0"

    def device_to(self, node: int) -> str:
        return VXLAN if self.is_mixed and node == 3 else self.tunnel or self.uplink


VXLAN = "flannel.1"
WIREGUARD = "flannel-wg"

MASQ = "--ip-masq"
IPV6 = "--ipv6-network fd00::/48"
ALLOW = "--allow-from 172.30.0.64/26 --allow-from 10.244.200.0/24"
# A part of the foreign bridge's network.
ALLOW_FOREIGN = "--allow-from 172.17.0.0/30 --allow-from fd02::/126"
# ip_forward is 0 on a machine with this flag.
NO_ROUTER = "--forward-containers"
PLAIN = "--backend vxlan"
HOST_GW = "--backend host-gw"
DIRECT = "--direct-routing"
AUTO = "--backend auto"
ENCRYPTED = "--backend wireguard"
# What 0.5.1 needs for the behaviour of an encrypted cluster.
LIKE_DEFAULT = f"{AUTO} --require-encryption"

# The links of each bridge.
UPLINK = ("uplink", "vm")
SECOND = ("wan", "guest")
CONTAINERS = ("container", "container2")
FOREIGN = ("foreign", "foreign2")

SETUPS = [
    Setup("vxlan", f"{PLAIN} {MASQ}", VXLAN),
    Setup("vxlan-names", f"{PLAIN} {MASQ} {IPV6} {ALLOW}", VXLAN, has_names=True, has_br_netfilter=True),
    Setup("vxlan-rules", f"{PLAIN} {NO_ROUTER} {ALLOW}", VXLAN, has_rules=True, bridge="pods", foreign_bridge="lxdbr0"),
    Setup("vxlan-rules-names", f"{PLAIN} {MASQ} {IPV6}", VXLAN, has_rules=True, has_names=True, is_uplink_bridge=True,
          has_br_netfilter=True),
    Setup("vxlan-unfiltered", f"{PLAIN} {MASQ} --no-tunnel-filter", VXLAN, has_rules=True, has_names=True),
    Setup("vxlan-late-bridge", f"{PLAIN} {MASQ} --track-tunnel", VXLAN, has_names=True, bridge="pods",
          is_bridge_late=True, untrusted=CONTAINERS),
    Setup("vxlan-new-uplink", f"{PLAIN} {MASQ}", VXLAN, is_uplink_replaced=True),
    Setup("vxlan-foreign", f"{PLAIN} {MASQ} {IPV6} {ALLOW_FOREIGN} --no-names", VXLAN, has_br_netfilter=True),
    Setup("host-gw-foreign", f"{HOST_GW} {MASQ} {IPV6} {ALLOW_FOREIGN}", has_rules=True),
    Setup("host-gw", f"{HOST_GW} {MASQ} {ALLOW}", is_uplink_bridge=True, has_br_netfilter=True),
    Setup("host-gw-names", f"{HOST_GW} {MASQ}", has_names=True, bridge=""),
    Setup("host-gw-rules", f"{HOST_GW} {MASQ} {IPV6}", has_rules=True),
    Setup("direct-names", f"{DIRECT} {MASQ} {IPV6} {NO_ROUTER}", has_names=True, bridge="br-0123456789ab"),
    Setup("direct-rules", f"{DIRECT} {ALLOW}", has_rules=True, has_br_netfilter=True),
    Setup("auto", f"{AUTO} {MASQ}", is_uplink_bridge=True, has_br_netfilter=True),
    Setup("auto-rules-names", f"{AUTO} {MASQ} {IPV6}", has_rules=True, has_names=True, is_mixed=True),
    Setup("auto-vxlan-names", f"{AUTO} --no-plain-routes {ALLOW} {NO_ROUTER}", VXLAN, has_names=True, bridge="pods"),
    Setup("auto-encrypted", f"{AUTO} {MASQ} {IPV6} --require-encryption", WIREGUARD, has_br_netfilter=True),
    Setup("default-names", f"{MASQ} {ALLOW}", WIREGUARD, has_names=True, former_flags=LIKE_DEFAULT),
    Setup("default-rules", f"{MASQ} {IPV6}", WIREGUARD, has_rules=True, is_uplink_bridge=True, has_br_netfilter=True,
          former_flags=LIKE_DEFAULT),
    Setup("default-foreign", f"{MASQ} {IPV6} {ALLOW_FOREIGN}", WIREGUARD, former_flags=LIKE_DEFAULT),
    Setup("default-boot", f"{MASQ} {IPV6} {ALLOW_FOREIGN}", WIREGUARD, has_br_netfilter=True, has_second_bridge=True,
          macvlan_parent="vmbr1", event=Event.BOOT, untrusted=CONTAINERS + FOREIGN + SECOND, former_flags=LIKE_DEFAULT),
    Setup("wireguard-names", f"{ENCRYPTED} {MASQ}", WIREGUARD, has_names=True, gains_fence=True),
    Setup("wireguard-rules", f"{ENCRYPTED} {MASQ} {IPV6}", WIREGUARD, has_rules=True, gains_fence=True),
    Setup("wireguard-unfiltered", f"{ENCRYPTED} --require-encryption --no-tunnel-filter", WIREGUARD,
          is_uplink_bridge=True, has_br_netfilter=True),
    Setup("door-second-bridge", f"{PLAIN} {MASQ} {IPV6}", VXLAN, has_names=True, has_br_netfilter=True,
          has_second_bridge=True, untrusted=SECOND, has_intruders=True),
    Setup("door-second-rules", f"{PLAIN} {MASQ} {IPV6}", VXLAN, has_rules=True, has_second_bridge=True,
          untrusted=SECOND, has_intruders=True),
    Setup("door-uplink-returns", f"{HOST_GW} {MASQ}", is_uplink_bridge=True, event=Event.UPLINK_RETURNS,
          untrusted=UPLINK, has_intruders=True),
    Setup("door-lost-address", f"{HOST_GW} {MASQ}", is_uplink_bridge=True, has_br_netfilter=True,
          event=Event.UPLINK_LOSES_ADDRESS, untrusted=UPLINK, has_intruders=True),
    Setup("door-new-uplink", f"{PLAIN} {MASQ} {IPV6}", VXLAN, has_br_netfilter=True, event=Event.SECOND_UPLINK_APPEARS,
          untrusted=SECOND, has_intruders=True),
    Setup("door-macvlan", f"{PLAIN} {MASQ} {IPV6}", VXLAN, has_br_netfilter=True, has_second_bridge=True,
          macvlan_parent="vmbr1", untrusted=SECOND, has_intruders=True),
    Setup("door-uplink-macvlan", f"{PLAIN} {MASQ} {IPV6}", VXLAN, is_uplink_bridge=True, has_br_netfilter=True,
          macvlan_parent="br0", untrusted=UPLINK, has_intruders=True),
    Setup("healthy-boot", f"{PLAIN} {MASQ} {IPV6}", VXLAN, has_rules=True, bridge="felt0", is_bridge_late=True,
          event=Event.BOOT, untrusted=CONTAINERS + FOREIGN),
    Setup("healthy-vms", f"{HOST_GW} {MASQ} {IPV6}", has_br_netfilter=True, has_second_bridge=True, untrusted=SECOND),
    Setup("healthy-late-network", f"{PLAIN} {MASQ} {IPV6}", VXLAN, has_br_netfilter=True, event=Event.NETWORK_APPEARS,
          untrusted=FOREIGN),
    Setup("healthy-compose", f"{PLAIN} {MASQ} {IPV6}", VXLAN, has_rules=True, has_br_netfilter=True,
          foreign_bridge="br-0123456789ab", event=Event.NETWORKS_COME_AND_GO),
]  # fmt: skip
