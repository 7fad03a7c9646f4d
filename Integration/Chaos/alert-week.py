#!/usr/bin/env python3
"""Plays a week of twenty machines that `leasectl alert` watches, without its quiet hours. Run it on the test kernel.

Each lasting fault must give one message and one all-clear, and nothing else may be sent."""

import argparse
import json
import shutil
import signal
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import mean
from tempfile import TemporaryDirectory

from feltlab import processes
from feltlab.world import Machine, Router, World, daily_bytes

LOGS = Path(".build/logs/alert-week")


def minutes(count: float) -> None:
    time.sleep(60 * count)


class Week:
    """A hub with a public address watches shops behind NAT. The last two shops are metered."""

    def __init__(self, world: World, size: int, leasectl: str) -> None:
        self.world, self.leasectl = world, leasectl
        self.hub = Machine(world, "hub", "--no-names", former=True)
        self.shops = []
        for number in range(1, size):
            flags = ["--no-names"] + (["--metered"] if number >= size - 2 else [])
            router = Router(world, "filtering", f"192.168.{number}")
            self.shops.append(Machine(world, f"shop{number}", *flags, router=router, former=True))
        self.inbox = world.folder / "inbox"
        self.inbox.touch()
        self.read = 0
        self.failures = 0
        for machine in world.machines:
            machine.start()
            machine.add_container()
        self.watch()

    def watch(self) -> None:
        # Delivery needs the hub's uplink.
        send = f"ping -c 1 -W 2 {self.hub.network}.1 && cat >>{self.inbox}"
        words = [self.leasectl, "alert", "--socket", self.hub.socket, "--state-dir", str(self.hub.home), "-o", "json"]
        self.watcher = processes.start([*self.hub.prefix, *words, "--run", send], LOGS / "watcher.log")

    def messages(self) -> list[dict]:
        lines = self.inbox.read_text().splitlines()[self.read :]
        self.read += len(lines)
        messages = [json.loads(line) for line in lines]
        for message in messages:
            print("   ", message["text"].replace("\n", "\n    "), flush=True)
        return messages

    def check(self, holds: bool, what: str) -> None:
        self.failures += not holds
        print(f"{time.strftime('%H:%M')} {'ok' if holds else 'FAILED'}: {what}", flush=True)

    def expect(self, events: list[str], machines: list[Machine], within: int = 0) -> None:
        """Waits up to so many minutes for one message for each event, about exactly these machines."""
        start = time.monotonic()
        found = self.messages()
        while len(found) < len(events) and time.monotonic() < start + 60 * within:
            time.sleep(5)
            found += self.messages()
        seen = [sorted((fault["event"], fault["machines"][0]["node"]) for fault in each["faults"]) for each in found]
        wanted = [sorted((event, machine.name) for machine in machines) for event in events]
        self.check(seen == wanted, f"{' and '.join(events) or 'no message'} after {time.monotonic() - start:.0f} s")

    @staticmethod
    def stop(machine: Machine) -> None:
        machine.process.send_signal(signal.SIGTERM)
        machine.process.wait()

    def reboot(self, machines: list[Machine]) -> None:
        for machine in machines:
            self.stop(machine)
            machine.power_off()
        time.sleep(45)
        for machine in machines:
            machine.power_on()

    def night(self, shops: list[Machine]) -> None:
        self.reboot(shops)
        minutes(3)
        self.expect([], [])

    def skip_quiet_hours(self) -> None:
        """Makes the watcher forget which faults have ended lately, as it would after an hour."""
        file = self.hub.home / "alerts.json"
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
        self.expect(["began", "recovered"], self.shops, 12)


DAYS: list[Callable[[Week], None]] = [
    Week.rest,
    Week.hub_outage,
    Week.power_cut,
    Week.metered_power_cut,
    Week.flapping_link,
    Week.upgrade,
    Week.hub_reboot,
]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--programs", required=True, help="the folder of feltd and leasectl")
    parser.add_argument("--former", help="the folder of feltd before the upgrade")
    parser.add_argument("--machines", type=int, default=20, help="at least 6")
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
