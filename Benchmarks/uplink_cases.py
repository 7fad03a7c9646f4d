"""What can happen while uplink.py counts. The office is the last machine but one, and the site the last."""

import http.client
import itertools
import socket
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from feltlab.commands import run
from feltlab.felt import ask
from feltlab.world import Machine, World, wait_for


def repeat(action: Callable[[], object], pause: float, seconds: float) -> None:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        action()
        time.sleep(max(0, min(pause, end - time.monotonic())))


def leasectl(machine: Machine, *words: str) -> str:
    command = [*machine.prefix, f"{machine.programs}/leasectl", *words, "--socket", machine.socket]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False).stdout


def stream(world: World, seconds: float, event: Callable[[], None]) -> None:
    """The office's container exchanges a datagram a second with the site's. The event comes after half a minute."""
    office, site = world.machines[-2:]
    with (office.container.inside(lambda: socket.socket(type=socket.SOCK_DGRAM)) as caller,
          site.container.inside(lambda: socket.socket(type=socket.SOCK_DGRAM)) as echo):
        echo.bind((site.container_address, 0))
        for end in (caller, echo):
            end.settimeout(0.4 + world.round_trip)
        start = time.monotonic()
        answers = [start]
        for second in range(int(seconds)):
            if second == 30:
                event()
            try:
                caller.sendto(b"x", echo.getsockname())
                echo.sendto(*echo.recvfrom(100))
                caller.recv(100)
                answers.append(time.monotonic())
            except OSError:
                pass  # The gap shows it.
            time.sleep(max(0, start + second + 1 - time.monotonic()))
    gap = max(later - earlier for earlier, later in itertools.pairwise([*answers, time.monotonic()]))
    print(f"the longest time between two answers: {gap:.1f} s")


def idle(_world: World, seconds: float) -> None:
    time.sleep(seconds)


def health_check(world: World, seconds: float, pause: float = 60) -> None:
    office, site = world.machines[-2:]
    passed: list[bool] = []
    repeat(lambda: passed.append(office.sends_to(site, b"x")), pause, seconds)
    print(f"{sum(passed)} of {len(passed)} health checks have passed")


def rare_call(world: World, seconds: float) -> None:
    health_check(world, seconds, pause=300)


def page(world: World, seconds: float) -> None:
    """felt-web's page is open at the office."""
    office = world.machines[-2]
    command = [*office.prefix, f"{office.programs}/felt-web", "--socket", office.socket]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as server:
        try:
            time.sleep(2)
            browser = http.client.HTTPConnection("127.0.0.1", 8474, timeout=60)
            office.inside(browser.connect)
            browser.request("GET", "/stream")
            events = browser.getresponse()
            repeat(events.readline, 0, seconds - 2)
        finally:
            server.terminate()


def askers(world: World, seconds: float) -> None:
    """All other machines ask for all reports every second."""
    repeat(lambda: [ask(machine.socket, "fleet", {}, timeout=20) for machine in world.machines[:-1]], 1, seconds)
    print(leasectl(world.machines[-2], "status", "--all"))


def doctor(world: World, seconds: float) -> None:
    """cron runs doctor at the office every five minutes."""
    repeat(lambda: print(f"doctor finds {world.machines[-2].doctor()}"), 300, seconds)


def in_use(world: World, seconds: float) -> None:
    stream(world, seconds, lambda: None)


def public_off(world: World, seconds: float) -> None:
    stream(world, seconds, world.machines[0].power_off)
    world.machines[0].power_on()


def alone(world: World, seconds: float) -> None:
    """All other machines are off."""
    for machine in world.machines[:-1]:
        machine.power_off()
    time.sleep(seconds)
    for machine in world.machines[:-1]:
        machine.power_on()


def move_site(world: World) -> None:
    router = world.machines[-1].router
    assert router
    router.host += 1
    router.configure()
    run(*router.prefix, "conntrack", "-F")


def new_address(world: World, seconds: float) -> None:
    stream(world, seconds, lambda: move_site(world))


def narrower(world: World, seconds: float) -> None:
    """The site fails over to an uplink that drops packets above 1,300 bytes without a word."""
    office, site = world.machines[-2:]

    def fail_over() -> None:
        assert site.router
        for side in ("iifname", "oifname"):
            world.internet.nft(f"""add table ip narrow
                add chain ip narrow f {{ type filter hook forward priority 0; }}
                add rule ip narrow f {side} {site.router.port} ip length > 1300 drop""")
        move_site(world)

    stream(world, 60, fail_over)
    passes = office.sends_to(site, bytes(4_000)) and site.sends_to(office, bytes(4_000))
    print(f"large packets {'pass' if passes else 'are lost'} 30 s after the failover")
    stream(world, seconds - 60, lambda: None)


def names(world: World, seconds: float) -> None:
    """Six containers start at the office, seven seconds apart."""
    office, site = world.machines[-2:]
    start = time.monotonic()
    folder = Path(office.home, "run/names.d")
    for number in range(6):
        time.sleep(7)
        (folder / ".new").write_text(f"{office.container_address} app{number}\n")
        (folder / ".new").rename(folder / f"app{number}")
    changed = time.monotonic()
    wait_for(lambda: "" if "app5" in leasectl(site, "names") else "the last name is missing", seconds)
    print(f"the last name has arrived after {time.monotonic() - changed:.0f} s")
    time.sleep(max(0, start + seconds - time.monotonic()))


CASES: dict[str, Callable[[World, float], None]] = {
    case.__name__.replace("_", "-"): case
    for case in (
        idle, health_check, rare_call, page, askers, doctor, in_use, public_off, alone, new_address, narrower, names
    )
}
