"""Draws a story from a seed: a fleet, and a life for it. A story is a list of steps, each a verb and its arguments."""

import itertools
import random
from collections.abc import Callable

from interruptions import Pair
from lab import MISTAKES
from model import ADMIN
from rules import Rules
from story import Story

# A path is quiet or idle at the latest after three minutes without traffic (internals/paths.md).
QUIET_TIME = 240


class Author:
    def __init__(self, seed: int, has_former: bool) -> None:
        self.chance = random.Random(seed)
        # A seed draws the same events whatever traffic is drawn beside them.
        self.traffic = random.Random(f"traffic {seed}")
        self.extras = random.Random(f"extras {seed}")
        self.addresses = random.Random(f"addresses {seed}")
        self.defaults = random.Random(f"encryption {seed}")
        self.has_former = has_former
        self.rules = Rules()
        self.story: Story = []

    def add(self, *words: object) -> bool:
        step = [str(word) for word in words if word != ""]
        applies = self.rules.apply(step)
        if applies:
            self.story.append(step)
        return applies

    def check(self) -> None:
        self.add("check")
        self.rules.catch_up()
        self.rules.note_check()

    def one_in(self, count: int) -> bool:
        return self.chance.randrange(count) == 0

    def draw_fleet(self) -> None:
        pick = self.chance.choice
        backend = pick(["auto"] * 5 + ["wireguard"] * 2 + ["vxlan", "host-gw"])
        if backend == "auto" and self.defaults.randrange(2) == 0:
            backend = "default"
        self.add("backend", backend)
        is_one_lan = backend == "host-gw" or self.one_in(2 if backend == "vxlan" else 8)
        common = ["--require-encryption"] if backend == "wireguard" and self.one_in(2) else []
        has_ipv6, is_mixed, has_metered = self.one_in(3), self.has_former and self.one_in(3), self.one_in(2)
        routed: list[str] = []
        for number in range(self.chance.randint(3, 8)):
            name, flags = f"m{number}" if number else ADMIN, list(common)
            if not is_one_lan and (number == 0 or backend == "vxlan" or number == 1 and self.one_in(3)):
                site = f"net{number}"
                kind, publishes = self.public_site(number)
                self.add("site", site, kind)
                flags.append(publishes)
            elif routed and (is_one_lan or self.one_in(3)):
                site = pick(routed)
            else:
                site = f"site{number}"
                self.add("site", site, pick(["filtering", "filtering", "symmetric"]))
                routed.append(site)
            if has_ipv6 and (number == 0 or not self.one_in(4)):
                flags.append("--ipv6")
            if has_metered and site in routed and not is_one_lan and self.one_in(2):
                flags.append("--metered")
            if is_mixed and number > 0 and (site in routed or backend == "vxlan") and self.one_in(2):
                flags.append("former")
            self.add("machine", name, site, *flags)
        for site in routed:
            if self.one_in(3):
                self.add(*self.link(site))
        for number, name in enumerate(self.rules.machines):
            if number < 3 or not self.one_in(5):
                self.add("join", name)
        self.check()
        if self.one_in(2):
            self.add("enable-access")
            self.check()

    def public_site(self, number: int) -> tuple[str, str]:
        """Its kind, and what its machine publishes. VXLAN needs a fixed address, and all of its port."""
        if not self.rules.encrypts:
            return self.addresses.choice([("public", ""), ("public", ""), ("cloud", "address")])
        kind = self.addresses.choice(["public", "public", "cloud", "forward"])
        # Only the first machine is called without its flag: the others join there.
        may_omit = kind == "public" or number == 0
        return kind, self.addresses.choice(["address", "name"] + [""] * may_omit)

    def link(self, site: str) -> list[object]:
        pick = self.chance.choice
        return ["link", site, pick([0, 60, 260, 700, 2000]), pick([0, 0, 2, 5]), pick([1500, 1500, 1492, 1400])]

    def candidates(self) -> list[tuple[int, Callable[[], list[object]]]]:
        """The steps with their weights. Those that end a fault weigh more, so that faults do not pile up."""
        pick, rules = self.chance.choice, self.rules

        def machine() -> str:
            return pick(list(rules.machines))

        def site() -> str:
            return pick(list(rules.sites))

        def party() -> str:
            return pick(["all", "shops", machine(), machine()])

        def each(verb: str, *last: list[object]) -> Callable[[], list[object]]:
            return lambda: [verb, machine(), *map(pick, last)]

        return [
            *((1, each(verb)) for verb in ("stop", "kill", "flush-routes", "flush-ruleset", "delete-tunnels", "vpn")),
            (1, each("arp-ignore")),
            (1, each("mtu", [1400, 1500])),
            (8, each("printer", ["off", "on"])),
            (6, each("cron")),
            *((2, each(verb)) for verb in ("move", "reinstall", "backup", "lose-database", "remove", "device")),
            *((6, each(verb)) for verb in ("upgrade", "restore", "undo-removal", "join")),
            *((30, each(verb)) for verb in ("start", "cure")),
            (3, each("power-off")),
            (1, each("suspend", [5, 60, 600])),
            (1, each("disk", ["full"])),
            (30, each("disk", ["free"])),
            (2, each("firewall", ["strict", "closed"])),
            (8, each("laptop", ["added", "removed"])),
            (2, each("mistake", list(MISTAKES))),
            (3, each("group", ["shops"])),
            (2, lambda: ["uplink", site(), "down"]),
            (20, lambda: ["uplink", site(), "up"]),
            (3, lambda: self.link(site())),
            (5, lambda: [pick(["new-address", "forget-mappings", "renumber"]), site()]),
            (6, lambda: ["provider", site(), site(), pick(["wireguard", "all"])]),
            (20, lambda: ["provider", site(), site(), "nothing"]),
            (1, lambda: ["enable-access"]),
            (1, lambda: ["rotate-key"]),
            (8, lambda: ["allow", party(), party(), pick(["", "tcp", "tcp/80", "tcp/5432"])]),
            (5, lambda: ["disallow", *pick(sorted(rules.policy.rules) or [("all", "all", "")])]),
        ]

    def pairs(self) -> list[tuple[str, str]]:
        """Callers and callees, in a random order."""
        pairs = list(itertools.permutations(self.rules.machines, 2))
        self.traffic.shuffle(pairs)
        return pairs

    def start_streams(self) -> None:
        """The first one takes a path through NAT, if there is one."""
        pairs = [pair for pair in self.pairs() if self.rules.step_call(*pair)]
        hardest = sorted(pairs, key=lambda pair: -len(Pair(self.rules, *pair).relays))[:1]
        for pair in hardest + pairs:
            if len(self.rules.streams) < min(len(self.rules.members) // 2, 3):
                self.add("stream", *pair, "on")

    def first_calls(self, event: list[str]) -> list[tuple[str, str]]:
        """Up to three silent pairs that the event concerns, each in one direction."""
        calls = {
            frozenset(pair): pair
            for pair in self.pairs()
            if self.rules.step_call(*pair) and Pair(self.rules, *pair).row(event)
        }
        return list(calls.values())[:3]

    def draw_life(self, steps: int) -> None:
        weights, makers = zip(*self.candidates(), strict=True)
        self.start_streams()
        for _ in range(steps):
            was_settled = self.rules.settling == 0
            while not self.add(*self.chance.choices(makers, weights)[0]()):
                continue
            # Some faults overlap, and some hide behind a silence.
            if self.one_in(5):
                self.add("sleep", self.chance.choice([1, 10, 40]))
                continue
            calls = self.first_calls(self.story[-1]) if was_settled and self.traffic.randrange(3) else []
            if calls:
                # The event strikes quiet paths. Time that passes in a settled fleet changes nothing in the model.
                self.story.insert(-1, ["silence", str(QUIET_TIME)])
            if self.one_in(4):
                self.add("silence" if calls else "sleep", self.chance.choice([300, 1300]))
            elif calls:
                self.add("silence", self.traffic.choice([1, 1, 60]))
            for pair in calls:
                self.add("call", *pair)
            self.check()
        self.draw_extras()
        if self.one_in(2):
            self.end_faults()
        last = "silence" if self.rules.settling else "sleep"
        # The streams must outlast the last event, and only a site without one owes its budget.
        if self.rules.streams:
            self.add("silence", 120)
        for pair in sorted(self.rules.streams):
            self.add("stream", *pair, "off")
        self.add(last, 1300)
        self.check()

    def draw_extras(self) -> None:
        """Steps that each take long, or need others before them."""
        pick, rules = self.extras.choice, self.rules
        if self.extras.randrange(4) == 0 and self.add("reboot-router", pick(list(rules.sites)), 15):
            self.check()
        self.draw_new_public_address()
        machine = pick(list(rules.machines))
        receiver = f"{pick(['db', 'db', 'app', 'printer'])}.{pick(['all', machine, machine])}"
        if self.extras.randrange(2) == 0 and self.add("allow", "all", receiver, pick(["", "tcp/5432"])):
            self.add("disallow", "all", "all")
            for _ in range(2):
                self.add("swap", machine)
                self.check()

    def draw_new_public_address(self) -> None:
        one = self.rules.machines[ADMIN]
        if not self.rules.encrypts or self.addresses.randrange(2):
            return
        if self.add("publish", ADMIN, "name"):
            self.check()
        if one.publishes == "name" and self.add("new-address", one.site):
            self.check()

    def end_faults(self) -> None:
        """Only a fleet that has recovered owes a clean `status`."""
        rules = self.rules
        for site in rules.sites:
            self.add("uplink", site, "up")
        for pair in list(rules.providers):
            self.add("provider", *sorted(pair), "nothing")
        for name in rules.machines:
            self.add("start", name)
            self.add("disk", name, "free")
            self.add("printer", name, "on")
            if rules.lacks_public_ip(rules.machines[name]):
                self.add("publish", name, "address")
        for name in rules.machines:
            if rules.settling:
                self.check()
            self.add("cure", name)
        if rules.settling:
            self.check()


def draw(seed: int, steps: int, has_former: bool) -> Story:
    author = Author(seed, has_former)
    author.draw_fleet()
    author.draw_life(steps)
    return author.story
