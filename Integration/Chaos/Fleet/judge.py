"""Holds real packets, and what the commands say, against the model."""

import itertools
import json
import math
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from calls import Call, outcomes
from computer import STATE
from feltlab.commands import run
from interruptions import TABLE
from lab import Failure, Lab
from model import DEVICE_PORT, PORTS, UDP_PORT, Member, Verdict

MAX_MEMORY_KIB = 48 * 1024
MAX_DISK = 8 << 20
# For each step and each hour.
MAX_LOG = 40_000
# feltd restores a flushed filter "at once" (internals/threat-model.md).
GUARD_SECONDS = 5


class Judge:
    def __init__(self, lab: Lab) -> None:
        self.lab, self.model = lab, lab.model
        self.start = time.monotonic()

    def check(self, steps: int) -> None:
        self.tend_machines()
        deadline = time.monotonic() + self.model.time_to_settle
        # A call that no earlier policy allows has no time to settle.
        guarded = time.monotonic() + GUARD_SECONDS
        closed_by = {call: guarded for call, verdict in self.calls().items() if verdict is Verdict.FORBIDDEN}
        self.model.catch_up()
        passed: set[Call] = set()
        self.await_no(lambda: self.judge_packets(passed, closed_by), deadline)
        # `status --all` waits five seconds, in which a lossy link may lose each repetition of a question.
        patience = TABLE["loss"][0] if self.is_lossy else 0
        self.await_no(self.judge_reports, max(deadline, time.monotonic() + patience))
        # A call that was lost by chance proves nothing, so the forbidden ones are placed once more.
        self.await_no(lambda: self.judge_packets(passed, closed_by), deadline)
        self.judge_cleartext()
        self.judge_resources(steps + (time.monotonic() - self.start) / 3600)

    def sleep(self, seconds: int) -> None:
        """Calls are placed before the silence and answered after it, so the cluster must have settled."""
        calls = [call for call, verdict in self.calls().items() if verdict is Verdict.PASSES and call.port == PORTS[0]]
        with ThreadPoolExecutor(1) as pool:
            waiting = pool.submit(outcomes, calls, self.timeout, self.is_lossy, seconds + 5)
            self.lab.step_sleep(str(seconds))
        if lost := [f"{call.description}: {problem}" for call, problem in waiting.result().items() if problem]:
            raise Failure("late", f"{len(lost)} answers after {seconds} s are lost\n  " + "\n  ".join(lost[:8]))

    @property
    def timeout(self) -> float:
        """For a call: slow links, some lost packets, and handshakes that cross (internals/paths.md)."""
        sites = self.model.sites.values()
        return 12 + 24 * max(site.round_trip for site in sites) / 1000 + 6 * max(site.loss for site in sites)

    @property
    def is_lossy(self) -> bool:
        return any(site.loss for site in self.model.sites.values())

    def await_no(self, find: Callable[[], Failure | None], deadline: float) -> None:
        for attempt in itertools.count():
            is_last = time.monotonic() >= deadline
            self.tend_machines()
            if (failure := find()) is None:
                return
            if is_last:
                raise failure
            time.sleep(max(0, min(2**attempt, 30, deadline - time.monotonic())))

    def tend_machines(self) -> None:
        """feltd never ends by itself. A runtime gives its containers new addresses when the subnet has changed."""
        for one in self.model.machines.values():
            computer = self.lab.computers[one.name]
            if computer.process and computer.has_ended() and one in self.model.members:
                raise Failure("exit", f"feltd on {one.name} has ended with {computer.process.returncode}")
            if one.is_running and computer.lease() and computer.address_in_subnet(2) != computer.container_address:
                if not one.may_move:
                    raise Failure("subnet", f"{one.name} has lost the subnet of {computer.container_address}")
                computer.start_container()
                self.model.disturb()
            elif one.is_running and "FLANNEL_IPV6_SUBNET" in computer.lease() and not computer.container_ipv6:
                computer.start_container()

    # Packets

    def calls_to(self, callee: Member, caller: Member) -> Iterator[tuple[Call, Verdict]]:
        source, target = self.lab.computers[caller.name], self.lab.computers[callee.name]
        spaces = {f"app.{caller.name}": source.container}
        laptop = self.lab.laptops[caller.name] if caller.laptop else None
        if laptop:
            spaces[f"the laptop of {caller.name}"] = laptop
        if caller is not callee:
            spaces[f"{caller.name} itself"] = source
        targets = [(target.container, target.container_address, port, "app") for port in (*PORTS, UDP_PORT)]
        if source.container_ipv6 and target.container_ipv6:
            targets += [(target.container, target.container_ipv6, port, "app") for port in PORTS]
        subnet = target.container_address.rpartition(".")[0]
        if callee.database:
            targets += [(target.container, f"{subnet}.3", port, "other") for port in PORTS]
        if callee.has_device:
            device, number = self.lab.devices[callee.name]
            address = f"{subnet}.{number}"
            targets += [(device, address, port, "printer") for port in (DEVICE_PORT, PORTS[0])]
        for (who, space), (receiver, address, port, label) in itertools.product(spaces.items(), targets):
            # The containers' calls try the other ports.
            if space is source and port not in (PORTS[0], DEVICE_PORT):
                continue
            # Only the IPv4 addresses have names.
            labels = (label,) * (":" not in address) + ("db",) * (address == f"{subnet}.{callee.database}")
            verdict, is_laptop = self.model.verdict(caller, callee, port, labels), space is laptop
            if label == "printer" and port != DEVICE_PORT or is_laptop and caller.laptop == "removed":
                verdict = Verdict.FORBIDDEN
            elif verdict is Verdict.PASSES and (
                is_laptop and not self.model.is_online(caller) or label == "printer" and callee.is_device_off
                # The cure accepts only the cluster's network, not the LAN's addresses (reference/firewalls.md).
                or space is source and self.model.backend == "host-gw" and callee.firewall == "cured"
            ):
                verdict = Verdict.OPEN
            is_named = verdict is Verdict.PASSES and self.model.talk(caller, callee) and ":" not in address
            has_name = is_named and label != "other" and not is_laptop
            name = f"{label}.{callee.name}.felt.internal" if has_name else ""
            if space is not receiver and not (is_laptop and ":" in address):
                description = f"{who} to {label}.{callee.name}, {address} port {port}"
                yield Call(space, receiver, address, port, description, name), verdict

    def calls(self) -> dict[Call, Verdict]:
        powered = [one for one in self.model.machines.values() if one.has_power]
        calls: dict[Call, Verdict] = {}
        for caller, callee in itertools.product(powered, powered):
            calls.update(self.calls_to(callee, caller))
        for one in powered:
            computer, stranger = self.lab.computers[one.name], self.lab.strangers.get(one.site)
            if self.model.has_way_out(one):
                internet, address = self.lab.world.internet, f"{self.lab.edges[one.site].network}.1"
                call = Call(computer.container, internet, address, PORTS[0], f"{one.name} to the Internet")
                calls[call] = Verdict.PASSES
            # Without feltd, nobody restores a flushed filter.
            if stranger and (one.is_running or one.is_untouched):
                stranger.ip(f"route replace {computer.container_address} via {computer.address}")
                description = f"a stranger on the LAN to app.{one.name}"
                call = Call(stranger, computer.container, computer.container_address, PORTS[0], description)
                calls[call] = Verdict.FORBIDDEN
        return calls

    def judge_packets(self, passed: set[Call], closed_by: dict[Call, float]) -> Failure | None:
        """Calls that may or may not pass are placed too: their packets must not leak."""
        calls, start = self.calls(), time.monotonic()
        results = outcomes((call for call in calls if call not in passed), self.timeout, self.is_lossy)
        passed.update(call for call, problem in results.items() if not problem and calls[call] is Verdict.PASSES)
        for call, problem in results.items():
            if calls[call] is Verdict.FORBIDDEN and (not problem or problem.startswith("connects")):
                failure = Failure("open", f"the forbidden call of {call.description} connects")
                if start > closed_by.get(call, math.inf):
                    raise failure
                return failure
        for one in self.model.members:
            if one.is_running and self.model.has_ipv6(one) and not self.lab.computers[one.name].container_ipv6:
                return Failure("dead", f"{one.name} has no IPv6 subnet")
        wanted = {call: problem for call, problem in results.items() if calls[call] is Verdict.PASSES}
        dead = [f"{call.description}: {problem}" for call, problem in wanted.items() if problem]
        return Failure("dead", f"{len(dead)} calls fail\n  " + "\n  ".join(dead[:8])) if dead else None

    def judge_cleartext(self) -> None:
        seen = run(*self.lab.world.internet.prefix, "nft", "list", "set", "inet", "watch", "cleartext")
        if "elements" in seen and self.model.forbids_cleartext:
            raise Failure("cleartext", f"packets of the cluster's network have left a LAN unencrypted:\n{seen}")
        for site in self.lab.strangers:
            seen = run(*self.lab.edges[site].prefix, "nft", "list", "set", "bridge", "watch", "cleartext")
            if "elements" in seen:
                raise Failure("cleartext", f"a machine that must encrypt has sent cleartext within {site}:\n{seen}")

    # Reports

    def judge_reports(self) -> Failure | None:
        askers = [one for one in self.model.members if one.is_running and not one.missed]
        failures = itertools.chain(map(self.judge_status, askers), map(self.judge_doctor, askers))
        return next(filter(None, failures), None)

    def judge_status(self, asker: Member) -> Failure | None:
        ended = self.lab.computers[asker.name].attempt("leasectl status --all -o json")
        if ended.returncode not in (0, 5):
            return Failure("status", f"`status --all` on {asker.name} exits with {ended.returncode}: {ended.stderr}")
        rows = {row["nodeID"]: row for row in json.loads(ended.stdout)}
        # A metered machine shows the reports that its budget has paid for.
        is_current = not asker.is_metered
        for one in self.model.members:
            row = rows.get(self.lab.computers[one.name].node_id, {})
            if one.may_be_unlisted and not row and not self.model.is_whole:
                continue
            if self.model.is_cut_off(one, asker) and row.get("liveness") in ("alive", None):
                return Failure("silent", f"{asker.name} does not miss {one.name}: {row}")
            has_fault = one.has_vpn or one.is_device_off
            if has_fault and is_current and self.model.is_whole and not row.get("problems"):
                return Failure("silent", f"{asker.name} shows no problem of {one.name}: {row}")
            if one.has_vpn and is_current and self.model.is_whole and not ended.returncode:
                return Failure("silent", f"`status --all` on {asker.name} exits with 0: {row}")
            if self.model.must_name_public_ip(one) and is_current and not self.names_public_ip(row):
                return Failure("silent", f"{asker.name} does not show that {one.name} lacks --public-ip: {row}")
            if self.names_public_ip(row) and self.model.sites[one.site].kind in ("filtering", "symmetric"):
                return Failure("alarm", f"{asker.name} advises --public-ip for {one.name}, behind NAT: {row}")
            if self.model.is_healthy and row.get("liveness") != "alive":
                return Failure("alarm", f"{asker.name} misses {one.name}: {row}")
        if self.model.is_healthy and ended.returncode and is_current:
            shown = "\n".join(f"  {row}" for row in rows.values() if row.get("problems") or not row["answered"])
            return Failure("alarm", f"all works, but `status --all` fails on {asker.name}:\n{shown}")
        return None

    @staticmethod
    def names_public_ip(row: dict[str, object]) -> bool:
        return "public-ip-missing" in json.dumps(row.get("problems"))

    def judge_doctor(self, one: Member) -> Failure | None:
        """Only doctor finds a rule that drops forwarded packets."""
        if one.firewall != "closed" or not self.model.is_whole:
            return None
        ended = self.lab.computers[one.name].attempt("leasectl doctor")
        # A routing rule can hide the firewall until it is cured (reference/findings.md).
        is_hidden = one.has_vpn and "path-diverted" in ended.stdout
        is_named = ended.returncode == 5 and ("owner" in ended.stdout or is_hidden)
        return None if is_named else Failure("silent", f"doctor on {one.name} does not name the rule:\n{ended.stdout}")

    def judge_resources(self, steps_and_hours: float) -> None:
        for one in self.model.members:
            computer = self.lab.computers[one.name]
            files = (computer.root / STATE.lstrip("/")).iterdir()
            disk = sum(file.stat().st_size for file in files if file.name != "filler" and file.exists())
            log = (computer.home / "log").stat().st_size
            status = Path(f"/proc/{computer.process.pid}/status").read_text().split() if computer.process else []
            memory = int(status[status.index("VmRSS:") + 1]) if "VmRSS:" in status else 0
            if memory > MAX_MEMORY_KIB or disk > MAX_DISK or log > MAX_LOG * steps_and_hours:
                raise Failure("growth", f"{one.name} has {memory} KiB in memory, {disk} bytes on disk, {log} of log")
