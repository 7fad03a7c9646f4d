"""The flows that cross the machine or end there."""

import ipaddress
import itertools
from dataclasses import dataclass, replace
from enum import Enum, auto

import addresses as a
from netfilter import Packet
from setups import Setup

PEERS = frozenset({"peer", "remote", "far-peer", "far"})
# A new guest takes the first address of the subnet's last eighth.
DEVICE_ADDRESS = "10.244.1.224"


class Kind(Enum):
    # Neither end belongs to Felt.
    UNRELATED = auto()
    BETWEEN_MEMBERS = auto()
    BETWEEN_LOCAL_CONTAINERS = auto()
    PUBLISHED_PORT = auto()
    WAY_OUT = auto()
    # From a container to a VM, or to a container on another network of the machine.
    SIDEWAYS = auto()
    DEVICE = auto()
    # From a VM, or from a container on another network of the machine, to the peer's container. Without --allow-from.
    OTHER_NETWORK = auto()
    # From a host outside the cluster to a container's own address, with and without --allow-from.
    ADMITTED = auto()
    OUTSIDER = auto()
    # Between the peer's container and a network that Docker marks `internal`.
    INTERNAL = auto()


@dataclass(frozen=True)
class Host:
    name: str
    space: str
    address: str
    # The machine's interface towards it. Empty for the machine itself.
    interface: str


@dataclass(frozen=True)
class Flow:
    kind: Kind
    client: Host
    server: Host
    family: int
    protocol: str
    port: int
    # The address that the client calls, if the machine translates it.
    alias: str | None = None

    @property
    def source(self) -> str:
        return self.spell(self.client.address)

    @property
    def destination(self) -> str:
        return self.spell(self.server.address)

    @property
    def called(self) -> tuple[str, int]:
        port = a.PUBLISHED[self.protocol, self.port] if self.kind is Kind.PUBLISHED_PORT else self.port
        return self.spell(self.alias or self.server.address), port

    @property
    def is_bridged(self) -> bool:
        return self.client.interface == self.server.interface

    @property
    def needs_felt(self) -> bool:
        return self.kind is Kind.DEVICE or not PEERS.isdisjoint({self.client.space, self.server.space})

    def spell(self, address: str) -> str:
        return str(ipaddress.ip_address(a.spell(address, self.family)))

    def packets(self) -> list[Packet]:
        interfaces = self.client.interface, self.server.interface
        return Packet(*interfaces, self.source, self.destination, self.protocol, self.port).exchange()

    def __str__(self) -> str:
        address, port = self.called
        return f"{self.client.name} ({self.source}) calls {self.server.name} at {address} {self.protocol}/{port}"


def list_flows(setup: Setup) -> list[Flow]:
    machine = Host("the machine", "machine", a.MACHINE, "")
    web, db = Host("web", "web", a.WEB, setup.bridge), Host("db", "db", a.DB, setup.bridge)
    # Through a tunnel, a machine calls from an address of its subnet.
    peer = Host("the peer", "peer", a.PEER if setup.path == setup.uplink else a.PEER_GATEWAY, setup.path)
    remote = Host("the peer's container", "remote", a.PEER_CONTAINER, setup.path)
    visitor = Host("the visitor", "lan", a.VISITOR, setup.uplink)
    stranger = Host("the stranger", "lan", a.STRANGER, setup.uplink)
    printer, office = (
        Host("the printer", "second-lan", a.PRINTER, "eth1"),
        Host("the office", "second-lan", a.OFFICE, "eth1"),
    )
    laptop, branch = Host("the VPN's client", "vpn", a.VPN_CLIENT, "vpn0"), Host("the branch", "vpn", a.BRANCH, "vpn0")
    way_out = ("vpn", "vpn0") if setup.full_vpn else ("router", setup.uplink)
    internet = Host("the Internet", way_out[0], a.INTERNET, way_out[1])
    vm1, vm2 = (Host(f"vm{n}", f"vm{n}", vm, setup.vm_bridge) for n, vm in enumerate(setup.vms, 1))
    pod1, pod2 = (Host(f"vm{n}'s pod", f"vm{n}", pod, setup.vm_bridge) for n, pod in enumerate(a.NESTED, 1))
    other = Host("docker0's container", "other", a.DOCKER_CONTAINER, "docker0")
    flows: list[Flow] = []

    def add(kind: Kind, pairs: list[tuple[Host, Host]], families: tuple[int, ...], alias: str | None = None) -> None:
        services = list(a.PUBLISHED if kind is Kind.PUBLISHED_PORT else a.SERVICES)
        for client, server in pairs:
            flows.extend(Flow(kind, client, server, n, *service, alias) for n in families for service in services)

    both, containers = (4, 6), setup.container_families
    add(Kind.UNRELATED, [(visitor, printer), (stranger, office), (office, visitor), (office, internet)], both)
    add(Kind.UNRELATED, [(laptop, printer), (office, branch), (vm1, office), (vm1, vm2), (vm2, vm1)], both)
    add(Kind.UNRELATED, [(pod1, pod2), (vm1, pod2), (pod2, vm1), (vm1, visitor)], both)
    add(Kind.UNRELATED, [(visitor, machine), (laptop, machine), (machine, internet), (machine, branch)], both)
    add(Kind.BETWEEN_MEMBERS, [(web, remote), (db, remote), (remote, web), (remote, db)], containers)
    add(Kind.BETWEEN_MEMBERS, [(peer, web)], (4,))
    for member, container, protocol in itertools.product((peer, remote), (web, db), ("tcp", "udp")):
        flows.append(Flow(Kind.BETWEEN_MEMBERS, member, container, 4, protocol, a.ARBITRARY_PORT))
    for container, member in itertools.product((web, db), (replace(peer, address=a.PEER_GATEWAY), remote)):
        flows.append(Flow(Kind.BETWEEN_MEMBERS, container, member, 4, "tcp", a.ARBITRARY_PORT))
    if setup.has_both_ways:
        far = Host("the far container", "far", a.FAR_CONTAINER, setup.tunnel)
        far_peer = Host("the far peer", "far-peer", a.FAR_GATEWAY, setup.tunnel)
        add(Kind.BETWEEN_MEMBERS, [(web, far), (far, web), (far, db), (far_peer, web)], (4,))
        for member, container, protocol in itertools.product((far_peer, far), (web, db), ("tcp", "udp")):
            flows.append(Flow(Kind.BETWEEN_MEMBERS, member, container, 4, protocol, a.ARBITRARY_PORT))
    add(Kind.BETWEEN_LOCAL_CONTAINERS, [(web, db), (db, web)], containers)
    add(Kind.PUBLISHED_PORT, [(visitor, web), (stranger, web), (office, web), (laptop, web)], containers, a.MACHINE)
    add(Kind.WAY_OUT, [(web, internet), (db, internet), (web, printer), (db, visitor), (web, branch)], containers)
    add(Kind.OUTSIDER, [(stranger, web), (office, db)], containers)
    add(Kind.ADMITTED if setup.allow_from else Kind.OUTSIDER, [(laptop, web), (laptop, db)], containers)
    if setup.allow_from and setup.ip_masq:
        add(Kind.ADMITTED, [(laptop, remote)], (4,))
    if setup.uplink == "eth0":
        add(Kind.SIDEWAYS, [(web, vm1)], containers)
        add(Kind.OTHER_NETWORK, [(vm1, remote)], containers)
    else:
        add(Kind.UNRELATED, [(pod1, visitor), (visitor, pod2)], both)
    if setup.docker:
        add(Kind.UNRELATED, [(other, internet), (other, printer), (visitor, other)], containers)
        add(Kind.SIDEWAYS, [(web, other)], containers)
        if not setup.allow_from:
            add(Kind.OTHER_NETWORK, [(other, remote)], containers)
        elif setup.ip_masq:
            add(Kind.ADMITTED, [(other, remote)], (4,))
    if setup.attachment == setup.docker:
        internal = Host("the internal container", "internal", a.INTERNAL_CONTAINER, a.INTERNAL_BRIDGE)
        add(Kind.INTERNAL, [(remote, internal), (internal, remote)], containers)
    if setup.device:
        add(Kind.DEVICE, [(remote, printer), (db, printer)], (4,), DEVICE_ADDRESS)
    return flows
