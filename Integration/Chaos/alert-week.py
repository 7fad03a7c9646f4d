#!/usr/bin/env python3
"""Plays a week of twenty machines that `leasectl alert` watches, without its quiet hours. Run it on the test kernel.

Each lasting fault must give one message and one all-clear, and nothing else may be sent. After each
all-clear, TCP must pass between the containers."""

import argparse
import json
import shutil
import signal
import socket
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from statistics import mean
from tempfile import TemporaryDirectory

from feltlab import processes
from feltlab.commands import run
from feltlab.world import Machine, Router, World, daily_bytes

LOGS = Path(".build/logs/alert-week")


def minutes(count: float) -> None:
    time.sleep(60 * count)


class Week:
    """A hub with a public address watches shops behind NAT. The last two shops are metered.

    The first shop is also the office, and has a second machine. The fourth and the last one have a till."""

    def __init__(self, world: World, size: int, leasectl: str) -> None:
        self.world, self.leasectl = world, leasectl
        self.hub = Machine(world, "hub", former=True)
        self.shops = []
        for number in range(1, size - 1):
            flags = ["--metered"] if number >= size - 3 else []
            router = Router(world, "filtering", f"192.168.{number}")
            self.shops.append(Machine(world, f"shop{number}", *flags, router=router, former=True))
        self.office = self.shops[0]
        Machine(world, "desk", router=self.office.router, host=11, former=True)
        self.tills = [self.shops[3], self.shops[-1]]
        self.inbox = world.folder / "inbox"
        self.inbox.touch()
        self.read = 0
        self.failures = 0
        for machine in world.machines:
            machine.start()
            machine.add_container()
        for shop in self.tills:
            self.start_till(shop)
        self.watch()

    def watch(self, machine: Machine | None = None) -> None:
        self.watching = machine = machine or self.hub
        send = f"cat >>{self.inbox}"
        if machine is self.hub:
            # Delivery needs the hub's uplink.
            send = f"ping -c 1 -W 2 {machine.network}.1 && {send}"
        words = [self.leasectl, "alert", "--socket", machine.socket, "--state-dir", str(machine.home), "-o", "json"]
        words += [f"--expect=till.{shop.name}" for shop in self.tills]
        self.watcher = processes.start([*machine.prefix, *words, "--run", send], LOGS / "watcher.log")

    @staticmethod
    def start_till(shop: Machine) -> None:
        (shop.home / "run/names.d").mkdir(exist_ok=True)
        (shop.home / "run/names.d/till").write_text(f"{shop.container_address} till\n")

    @staticmethod
    def stop_till(shop: Machine) -> None:
        (shop.home / "run/names.d/till").unlink()

    def messages(self) -> list[dict]:
        lines = self.inbox.read_text().splitlines()[self.read :]
        self.read += len(lines)
        messages = [json.loads(line) for line in lines]
        for message in messages:
            print("   ", message["text"].replace("\n", "\n    "), flush=True)
            if len(message["text"].encode()) >= 2000:
                self.check(False, "the text is short")
            cleared = [fault for fault in message["faults"] if fault["event"] == "recovered" and "untested" not in fault]
            if cleared:
                self.check(all(map(self.packets_pass, cleared)), "TCP passes after the all-clear")
        return messages

    def packets_pass(self, fault: dict) -> bool:
        """Between the ends of a path, or between the watcher and the machine."""
        machines = {machine.name: machine for machine in self.world.machines}
        one, other = ([machines[end["node"]] for end in fault["machines"]] + [self.watching])[:2]
        # The first packets may wait for a handshake.
        return any(other.sends_to(one, b"x") for _ in range(10))

    def check(self, holds: bool, what: str) -> None:
        self.failures += not holds
        print(f"{time.strftime('%H:%M')} {'ok' if holds else 'FAILED'}: {what}", flush=True)

    def expect(self, events: list[str], machines: list[Machine], within: int = 0) -> list[dict]:
        """Waits up to so many minutes for one message for each event, about exactly these machines."""
        start = time.monotonic()
        found = self.messages()
        while len(found) < len(events) and time.monotonic() < start + 60 * within:
            time.sleep(5)
            found += self.messages()
        seen = [sorted((fault["event"], fault["machines"][0]["node"]) for fault in each["faults"]) for each in found]
        wanted = [sorted((event, machine.name) for machine in machines) for event in events]
        self.check(seen == wanted, f"{' and '.join(events) or 'no message'} after {time.monotonic() - start:.0f} s")
        return found

    def messages_within(self, count: int) -> list[dict]:
        found = []
        for _ in range(12 * count):
            time.sleep(5)
            found += self.messages()
        return found

    @staticmethod
    def stop(machine: Machine) -> None:
        machine.process.send_signal(signal.SIGTERM)
        machine.process.wait()

    def reboot(self, machines: list[Machine]) -> None:
        tills = [shop for shop in self.tills if shop in machines]
        for shop in tills:
            self.stop_till(shop)
        for machine in machines:
            self.stop(machine)
            machine.power_off()
        time.sleep(45)
        for machine in machines:
            machine.power_on()
        for shop in tills:
            # Longer than the wait for any other fault.
            minutes(4 / len(tills))
            self.start_till(shop)

    def night(self, shops: list[Machine]) -> None:
        self.reboot(shops)
        minutes(3)
        self.expect([], [])

    def skip_quiet_hours(self) -> None:
        """Makes the watcher forget which faults have ended lately, as it would after an hour."""
        file = self.watching.home / "alerts.json"
        entries = json.loads(file.read_text())["tracker"]["entries"].values()
        is_calm = not any(entry["isOpen"] or entry["sightings"] for entry in entries)
        self.check(is_calm and self.watcher.poll() is None, "the watcher runs, and sees no fault")
        processes.stop([self.watcher])
        file.unlink()
        self.watch()

    def cut_power(self, machines: list[Machine], known_within: int) -> None:
        for machine in machines:
            machine.power_off()
        self.expect(["began"], machines, known_within)
        processes.stop([self.watcher])
        self.watch()
        for machine in machines:
            machine.power_on()
        self.expect(["recovered"], machines, 8)

    def daily_megabytes(self) -> list[float]:
        """The mean of the unmetered shops and that of the metered ones, over 15 minutes."""
        with ThreadPoolExecutor(len(self.shops)) as pool:
            used = list(pool.map(lambda shop: daily_bytes(shop.router, 900) / 1e6, self.shops))
        return [mean(used[:-2]), mean(used[-2:])]

    def rest(self) -> None:
        processes.stop([self.watcher])
        # Until the unused paths have gone quiet.
        minutes(20)
        plain_alone, metered_alone = self.daily_megabytes()
        self.watch()
        time.sleep(30)
        pids = [self.watcher.pid, self.hub.process.pid]
        before = [processes.cpu_seconds(pid) for pid in pids]
        plain, metered = self.daily_megabytes()
        watcher, feltd = ((processes.cpu_seconds(pid) - used) * 1000 / 15 for pid, used in zip(pids, before))
        self.check(watcher < feltd, f"the watcher uses {watcher:.0f} ms a minute, and its feltd {feltd:.0f}")
        print(f"A shop uses {plain:.2f} MB a day, and {plain_alone:.2f} unwatched", flush=True)
        self.check(metered < 1, f"a metered shop uses {metered:.2f} MB a day, and {metered_alone:.2f} unwatched")

    def power_cut(self) -> None:
        self.cut_power(self.shops[:2], known_within=5)

    def metered_power_cut(self) -> None:
        self.cut_power(self.shops[-1:], known_within=9)

    def flapping_link(self) -> None:
        shop = self.shops[2]
        for down in (4, 1.5, 1.5):
            shop.router.drop("forward", "")
            minutes(down)
            shop.router.mend()
            minutes(1.5)
        self.expect(["began", "recovered"], [shop], 12)

    def upgrade(self) -> None:
        for machine in self.world.machines:
            self.stop(machine)
            machine.programs = self.world.programs
            machine.start()
            time.sleep(5)

    def hub_reboot(self) -> None:
        processes.stop([self.watcher])
        self.reboot([self.hub])
        self.watch()
        minutes(5)

    def hub_outage(self) -> None:
        self.hub.drop("prerouting", "iifname eth0")
        self.hub.drop("postrouting", "oifname eth0")
        minutes(8)
        self.expect([], [])
        self.hub.mend()
        self.expect(["began", "recovered"], self.world.machines[1:], 12)

    def partial_return(self) -> None:
        *returning, last = self.shops[1:4]
        for shop in self.shops[1:4]:
            shop.power_off()
        self.expect(["began"], self.shops[1:4], 5)
        for shop in returning:
            shop.power_on()
        found = self.expect(["recovered"], returning, 8)
        self.check(all(each["text"].endswith(f" on {last.name}.\n") for each in found), "it names the rest")
        last.power_on()
        self.expect(["recovered"], [last], 8)

    def call_until_reported(self, shop: Machine) -> None:
        found = []
        for _ in range(60):
            with self.hub.container.inside(socket.socket) as caller, suppress(OSError):
                caller.settimeout(5)
                caller.connect((shop.container_address, 80))
            time.sleep(5)
            if found := self.messages():
                break
        self.check(len(found) == 1, f"the cut at {shop.name} is reported")

    def expect_untested(self, shop: Machine, within: int) -> None:
        faults = [fault for message in self.messages_within(within) for fault in message["faults"]]
        self.check([fault.get("untested") for fault in faults] == [True], "its end is called untested")
        self.check(not self.hub.sends_to(shop, b"x"), "TCP is indeed still dead")

    def closing_time(self) -> None:
        """A firewall cuts a shop's containers off. Then the calls stop, but the firewall stays."""
        shop = self.shops[1]
        server = processes.start([*shop.container.prefix, "socat", "TCP-LISTEN:80,fork", "/dev/null"], LOGS / "till.log")
        shop.nft("table ip fault { chain cut { type filter hook forward priority 0; ip protocol { tcp, udp } drop; }; }")
        self.call_until_reported(shop)
        self.expect_untested(shop, 20)
        shop.mend()
        processes.stop([server])

    def idle_path(self) -> None:
        """The same for a metered path, which is tested only while it is in use."""
        shop = self.shops[-2]
        rule = f"to {self.hub.container_address}/24 blackhole priority 10"
        shop.ip(f"rule add {rule}")
        self.call_until_reported(shop)
        self.expect_untested(shop, 20)
        shop.ip(f"rule delete {rule}")
        self.hub.sends_to(shop, b"x")

    def dying_container(self) -> None:
        for shop, wait in zip(self.tills, (4, 14)):
            self.stop_till(shop)
            minutes(1.5)
            self.start_till(shop)
            minutes(3)
            self.expect([], [])
            self.stop_till(shop)
            shop.ip("link set pod down")
            self.expect(["began"], [shop], wait)
            shop.ip("link set pod up")
            self.start_till(shop)
            self.expect(["recovered"], [shop], 14)

    def watch_from_office(self) -> None:
        processes.stop([self.watcher])
        self.watch(self.office)
        minutes(2)

    def office_outage(self) -> None:
        self.watch_from_office()
        self.office.router.drop("prerouting", "iifname eth0")
        self.office.router.drop("postrouting", "oifname eth0")
        found = self.messages_within(12)
        self.check(found != [] and all("Either side" in each["text"] for each in found), "no shop is blamed")
        self.office.router.mend()
        found = self.messages_within(12)
        self.check(found != [] and found[-1]["text"].endswith("Open faults: 0.\n"), "all have recovered")

    def distant_power_cut(self) -> None:
        """The office has not heard the metered shop itself for long, because the hub is its contact."""
        self.watch_from_office()
        shop, cut = self.shops[-1], time.time()
        shop.power_off()
        found = self.expect(["began"], [shop], 12)
        self.check(all(each["faults"][0]["since"] >= cut for each in found), "it is not dated before the cut")
        shop.power_on()
        self.expect(["recovered"], [shop], 8)

    def forgotten_shop(self) -> None:
        leasectl = [*self.hub.prefix, self.leasectl, "--socket", self.hub.socket]
        run(*leasectl, "access", "enable")
        minutes(3)
        shop = self.shops.pop(2)
        shop.power_off()
        self.expect(["began"], [shop], 5)
        run(*leasectl, "node", "forget", shop.name)
        found = self.expect(["expired"], [shop], 5)
        minutes(10)
        self.expect([], [])
        for message in found:
            run(*leasectl, *message["faults"][0]["fix"].split()[2:])


DAYS: list[Callable[[Week], None]] = [
    Week.rest,
    Week.hub_outage,
    Week.power_cut,
    Week.metered_power_cut,
    Week.flapping_link,
    Week.upgrade,
    Week.hub_reboot,
    Week.partial_return,
    Week.closing_time,
    Week.idle_path,
    Week.dying_container,
    Week.office_outage,
    Week.distant_power_cut,
    Week.forgotten_shop,
]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--programs", required=True, help="the folder of feltd and leasectl")
    parser.add_argument("--former", help="the folder of feltd before the upgrade")
    parser.add_argument("--machines", type=int, default=20, help="at least 9")
    parser.add_argument("--days", nargs="+", choices=[day.__name__ for day in DAYS], help="play only these")
    options = parser.parse_args()
    shutil.rmtree(LOGS, ignore_errors=True)
    LOGS.mkdir(parents=True)
    former = options.former or options.programs
    with TemporaryDirectory() as folder, World(Path(folder), "wireguard", options.programs, former) as world:
        week = Week(world, options.machines, f"{options.programs}/leasectl")
        try:
            for number, day in enumerate(DAYS):
                if options.days and day.__name__ not in options.days:
                    continue
                print(f"Day {number + 1}: {day.__name__}", flush=True)
                day(week)
                week.night(week.shops[number :: len(DAYS)])
                week.skip_quiet_hours()
        finally:
            processes.stop([week.watcher])
            for machine in world.machines:
                shutil.copy(machine.home / "log", LOGS / f"{machine.name}.log")
    return 1 if week.failures else 0


if __name__ == "__main__":
    sys.exit(main())
