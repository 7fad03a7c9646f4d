"""One seed: tries the same flows and look-ups before feltd, with it, and after `leasectl cleanup`."""

import json
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import TypeVar

import addresses as a
import premises
import runtimes
from calls import STOPPED, try_flows
from cluster import Cluster, wait_for
from differences import Case, Results, expect, expect_lookup, passes_without_felt
from flows import Flow, list_flows
from lookups import FELTS_NAME, NO_ADDRESS, Lookup, list_lookups, serve_site, try_lookups
from netfilter import Filter
from setups import Setup
from shell import Shell, iptables
from sitedns import PLAIN, WITH_DNSSEC

# How long a wrong result may last while feltd or the kernel catches up.
SETTLING_SECONDS = 4


@dataclass
class Failure:
    subject: str
    before: str
    with_felt: str
    after: str
    reason: str

    def __str__(self) -> str:
        results = {"before feltd": self.before, "with feltd": self.with_felt, "after cleanup": self.after}
        return "\n".join([self.subject, *(f"    {when + ':':15}{result}" for when, result in results.items())])


Probe = Flow | Lookup
P = TypeVar("P", Flow, Lookup)


def is_restored(probe: Probe, before: str, after: str) -> bool:
    # Without Felt such a flow has no route, and the kernel limits how often it says so.
    return after in STOPPED if isinstance(probe, Flow) and probe.needs_felt else after == before


class Trial:
    def __init__(self, shell: Shell, setup: Setup, programs: str, former: str | None) -> None:
        self.shell, self.setup, self.programs, self.former = shell, setup, programs, former
        self.flows, self.lookups = list_flows(setup), list_lookups(setup)
        premises.build(shell, setup)
        self.cluster = Cluster(shell, setup, programs)
        # By family: the table `filter` without the owner's late rules, with them, and its model.
        self.early_tables: dict[int, str] = {}
        self.whole_tables: dict[int, str] = {}
        self.firewalls: dict[int, Filter] = {}
        # What iptables-save printed while feltd ran.
        self.rules_with_felt = ""

    def run(self) -> list[Failure]:
        shell, cluster = self.shell, self.cluster
        cluster.peer.start()
        runtimes.start(shell, self.setup)
        self.load_rules()
        with serve_site(shell, self.setup):
            shell.note("Before feltd: try the flows and look-ups.")
            before = self.settle(self.is_predicted)
            if wrong := [f"{p}: {result}" for p, result in before.items() if not self.is_predicted(p, result)]:
                raise RuntimeError("the lab is wrong, since its model predicts other results:\n" + "\n".join(wrong))
            state = self.state()

            self.start_felt()
            self.load_late_rules()
            shell.note("With feltd: try them again.")
            expected = {probe: self.expect(probe, result) for probe, result in before.items()}
            with_felt = self.settle(lambda probe, result: result in expected[probe][0])
            self.rules_with_felt = self.saved(4, "filter") + self.saved(6, "filter")

            for member in (cluster.machine, cluster.peer):
                member.stop()
                member.command("cleanup")
            shell.note("After cleanup: try them again.")
            after = self.settle(lambda probe, result: is_restored(probe, before[probe], result))

        failures = []
        for probe, (allowed, reason) in expected.items():
            if with_felt[probe] not in allowed:
                reason = f"expected {' or '.join(sorted(allowed))}; {reason}"
            elif not is_restored(probe, before[probe], after[probe]):
                reason = "cleanup must restore every result."
            else:
                continue
            failures.append(Failure(str(probe), before[probe], with_felt[probe], after[probe], reason))
        for name, left in self.state().items():
            if left != state[name]:
                failures.append(Failure(name, state[name], "not compared", left, "cleanup must restore it."))
        return failures

    def is_predicted(self, probe: Probe, result: str) -> bool:
        if isinstance(probe, Flow):
            return passes_without_felt(self.setup, probe, self.firewalls[probe.family]) == (result not in STOPPED)
        if probe.name == FELTS_NAME or not passes_without_felt(self.setup, probe.flow, self.firewalls[4]):
            return result == NO_ADDRESS
        return result == (WITH_DNSSEC if "DNSSEC" in probe.resolver else PLAIN)

    def expect(self, probe: Probe, before: str) -> tuple[Results, str]:
        if isinstance(probe, Flow):
            return expect(Case(self.setup, probe, self.firewalls[probe.family], before))
        return expect_lookup(self.setup, probe, self.firewalls[4], before)

    def saved(self, family: int, table: str) -> str:
        lines = self.shell.read("machine", f"{iptables(family)}-save", "-t", table).splitlines()
        return "".join(line.split(" [")[0] + "\n" for line in lines if not line.startswith("#"))

    def state(self) -> dict[str, str]:
        state = {}
        for family in (4, 6):
            state[f"{iptables(family)}-save -t filter"] = self.saved(family, "filter")
            state[f"ip -{family} rule"] = self.shell.read("machine", "ip", f"-{family}", "rule")
        return state

    def load_rules(self) -> None:
        """Loads all of the owner's rules, and remembers the table as it was before the late ones."""
        for family, rules in self.setup.rules.items():
            generated = self.saved(family, "filter")
            self.shell.restore("machine", family, "filter", rules.early)
            self.early_tables[family] = self.saved(family, "filter")
            self.shell.restore("machine", family, "filter", rules.late)
            self.whole_tables[family] = self.saved(family, "filter")
            self.firewalls[family] = Filter(self.whole_tables[family], generated)

    def replace_table(self, family: int, saved: str) -> None:
        self.shell.run("machine", f"{iptables(family)}-restore", "--wait", text=saved.strip())

    def start_felt(self) -> None:
        shell, setup, cluster, machine = self.shell, self.setup, self.cluster, self.cluster.machine
        shell.note("Take the late rules back, and start feltd.")
        for family, rules in setup.rules.items():
            if rules.late:
                self.replace_table(family, self.early_tables[family])
        if setup.attachment == "cni":
            runtimes.remove_cni_network(shell, setup)
        wait_for("feltd is ready on the peer", cluster.peer.is_ready)
        machine.programs = self.former or self.programs
        machine.start()
        cluster.wait_until_connected()
        if setup.attachment == "cni" and not self.former:
            shell.note("The peer calls a container before the machine has its bridge.")
            shell.run("peer", "sh", "-c", f"ping -q -c 2 -i 0.1 -W 0.1 {a.WEB} || true")
        if setup.attachment == "cni":
            wait_for("feltd has written the CNI file", cluster.cni_file.exists)
            runtimes.attach_with_cni(shell, setup, json.loads(cluster.cni_file.read_text()))
        machine.serve_names()
        shell.write(machine.home / "run/names.d/lab", f"{a.DB} db\n")
        if setup.device:
            machine.command("device", "add", "printer", a.PRINTER)
        machine.wait_until_idle()
        if self.former:
            machine.stop()
            machine.programs = self.programs
            machine.start()
            machine.serve_names()
            cluster.wait_until_connected()
            machine.wait_until_idle()

    def load_late_rules(self) -> None:
        for family, rules in self.setup.rules.items():
            if self.setup.reloads:
                self.replace_table(family, self.whole_tables[family])
            else:
                self.shell.restore("machine", family, "filter", rules.late)
        if self.setup.iptables == "legacy":
            self.shell.note("iptables-legacy sends no notification. This one saves the wait for feltd's audit.")
            self.shell.run("machine", "nft", "add table ip filter; delete table ip filter")
        self.cluster.machine.wait_until_idle()

    def settle(self, is_right: Callable[[Probe, str], bool]) -> dict[Probe, str]:
        flows = repeat(lambda: try_flows(self.shell, self.flows), is_right)
        lookups = repeat(lambda: try_lookups(self.shell, self.lookups), is_right)
        return dict([*flows.items(), *lookups.items()])


def repeat(attempt: Callable[[], dict[P, str]], is_right: Callable[[P, str], bool]) -> dict[P, str]:
    """Repeats an attempt until all of its results are right at once, or the time is up."""
    deadline = time.monotonic() + SETTLING_SECONDS
    while True:
        is_last = time.monotonic() > deadline
        results = attempt()
        if is_last or all(is_right(probe, result) for probe, result in results.items()):
            return results
        time.sleep(1)
