"""The columns of the matrix. Each outage returns when its fault has ended."""

import random
import time
from collections.abc import Callable

from feltlab.commands import run
from feltlab.world import World, wait_for
from topologies import Topology

Outage = Callable[[World, Topology, float], None]


def uplink(world: World, _: Topology, seconds: float) -> None:
    """The last machine's site loses its uplink, or the machine its cable if all share one LAN."""
    last = world.machines[-1]
    edge = last.router if last.router and last.router is not world.machines[0].router else last
    edge.drop("prerouting", "iifname eth0")
    edge.drop("postrouting", "oifname eth0")
    time.sleep(seconds)
    edge.mend()


def first_off(world: World, topology: Topology, seconds: float) -> None:
    """The first machine loses power. A pair that it does not relay must not notice."""
    first, *_, one, other = world.machines
    first.power_off()
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        if topology.path in ("lan", "direct"):
            wait_for(lambda: "" if one.sends_to(other, b"x") else "the pair needs the first machine", 1)
        time.sleep(1)
    first.power_on()


def new_address(world: World, _: Topology, __: float) -> None:
    """The last machine's router, or the machine itself, gets another public address."""
    edge = world.machines[-1].router or world.machines[-1]
    edge = edge.router or edge
    edge.host += 1
    edge.configure()
    run(*edge.prefix, "conntrack", "-F")


def renumbering(world: World, topology: Topology, seconds: float) -> None:
    """All machines on the last one's LAN get addresses of another network."""
    router = world.machines[-1].router
    if router is None:
        new_address(world, topology, seconds)
        return
    router.lan = f"192.168.{int(router.lan.split('.')[2]) + 1}"
    router.ip("addr flush dev lan", f"addr add {router.lan}.1/24 dev lan")
    for machine in world.machines:
        if machine.router is router:
            machine.network = router.lan
            machine.configure()


def restart(world: World, _: Topology, __: float) -> None:
    """feltd is killed and started again."""
    world.machines[-1].kill()
    world.machines[-1].start()


def blackout(world: World, _: Topology, seconds: float) -> None:
    """All machines lose power. The first one returns last."""
    for machine in world.machines:
        machine.power_off()
    time.sleep(seconds / 2)
    for machine in reversed(world.machines):
        machine.power_on()


def upgrade(world: World, _: Topology, __: float) -> None:
    """The machines of the former release get the new programs."""
    for machine in world.machines:
        if machine.is_former:
            machine.kill()
            machine.programs, machine.is_former = world.programs, False
            machine.start()


def chaos(seed: int) -> Outage:
    """Five outages in a row, with no time to recover, while the Internet loses a tenth of its packets."""

    def storm(world: World, topology: Topology, seconds: float) -> None:
        chance = random.Random(seed)
        world.internet.drop("forward", "numgen random mod 10 0")
        for outage in chance.choices([uplink, first_off, new_address, renumbering, restart, blackout], k=5):
            outage(world, Topology(topology.backend, topology.build), chance.uniform(0, seconds / 2))
            time.sleep(chance.uniform(0, 3))
        world.internet.mend()

    return storm
