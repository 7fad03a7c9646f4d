"""One seed: tries the same flows and look-ups before feltd, with it, and after `leasectl cleanup`.

With feltd, it also adds rules that match no flow, and compares `status` with the packets. In the end it follows
doctor's commands.
"""

import json
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import TypeVar

import addresses as a
import premises
import runtimes
from alarms import DROPS, DROPS_OTHER_NETWORK, NO_NAMES, REFUSES, expect_alarms, is_barred, is_watched
from calls import STOPPED, call_nobody, keep_listening, try_flows
from cluster import Cluster, wait_for
from differences import Case, Results, expect, expect_lookup, has_hidden_refusal, passes_without_felt
from flows import Flow, Kind, list_flows
from lookups import FELTS_NAME, NO_ADDRESS, Lookup, list_lookups, serve_site, try_lookups
from netfilter import Firewalls
from owner import Owner
from setups import Setup
from shell import Shell, iptables
from sitedns import PLAIN, WITH_DNSSEC

# How long a wrong result may last while feltd or the kernel catches up.
SETTLING_SECONDS = 4
# `status` must fail within the first time. A false alarm would come within the second.
ALARM_SECONDS, QUIET_SECONDS = 120, 40
# One in so many seeds waits for a false alarm even if calls pass.
PATIENT_SEEDS = 10
# Losses that lie so far apart make feltd test.
REPEAT_SECONDS = 21

NOT_COMPARED = "not compared"
IDLE = "a rule that matches none of a flow's packets must not change that flow."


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
        self.owners: dict[int, Owner] = {}
        # What iptables-save printed while feltd ran.
        self.rules_with_felt = ""
        # The problems that `status` showed in the end.
        self.alarms: set[str] = set()

    def run(self) -> list[Failure]:
        shell, cluster = self.shell, self.cluster
        for peer in cluster.peers:
            peer.start()
        runtimes.start(shell, self.setup)
        self.owners = {family: Owner(shell, self.setup, family) for family in (4, 6)}
        with serve_site(shell, self.setup), keep_listening(shell, self.flows):
            shell.note("Before feltd: try the flows and look-ups.")
            before = self.settle(self.is_predicted)
            if wrong := [f"{p}: {result}" for p, result in before.items() if not self.is_predicted(p, result)]:
                raise RuntimeError("the lab is wrong, since its model predicts other results:\n" + "\n".join(wrong))
            state = self.state()

            self.start_felt()
            for owner in self.owners.values():
                owner.load_late_rules()
            self.wait_until_followed()
            shell.note("With feltd: try them again.")
            expected = {probe: self.expect(probe, result) for probe, result in before.items()}
            with_felt = self.settle(lambda probe, result: result in expected[probe][0])
            cases = [self.case(flow, before[flow]) for flow in self.flows]
            latest = {flow: with_felt[flow] for flow in self.flows}
            failures = self.try_idle_rules(cases, latest)
            self.rules_with_felt = "".join(owner.saved() for owner in self.owners.values())
            failures += self.watch_status(cases, latest)
            failures += self.provoke_alarm(cases, latest)

            for member in (cluster.machine, *cluster.peers):
                member.stop()
                member.command("cleanup")
            for owner in self.owners.values():
                owner.remove_idle_rules()
            shell.note("After cleanup: try them again.")
            after = self.settle(lambda probe, result: is_restored(probe, before[probe], result))
            state_after = self.state()
            failures += self.follow_doctor(cases, latest)

        for probe, (allowed, reason) in expected.items():
            if with_felt[probe] not in allowed:
                reason = f"expected {' or '.join(sorted(allowed))}; {reason}"
            elif not is_restored(probe, before[probe], after[probe]):
                reason = "cleanup must restore every result."
            else:
                continue
            failures.append(Failure(str(probe), before[probe], with_felt[probe], after[probe], reason))
        for name, left in state_after.items():
            if left != state[name]:
                failures.append(Failure(name, state[name], NOT_COMPARED, left, "cleanup must restore it."))
        return failures

    def is_predicted(self, probe: Probe, result: str) -> bool:
        if isinstance(probe, Flow):
            return passes_without_felt(self.setup, probe, self.firewalls(probe.family)) == (result not in STOPPED)
        if probe.name == FELTS_NAME or not passes_without_felt(self.setup, probe.flow, self.firewalls(4)):
            return result == NO_ADDRESS
        return result == (WITH_DNSSEC if "DNSSEC" in probe.resolver else PLAIN)

    def expect(self, probe: Probe, before: str) -> tuple[Results, str]:
        if isinstance(probe, Flow):
            return expect(self.case(probe, before))
        return expect_lookup(self.setup, probe, self.firewalls(4), before)

    def case(self, flow: Flow, before: str) -> Case:
        return Case(self.setup, flow, self.firewalls(flow.family), before)

    def firewalls(self, family: int) -> Firewalls:
        return self.owners[family].firewalls

    def try_idle_rules(self, cases: list[Case], with_felt: dict[Flow, str]) -> list[Failure]:
        """Updates the results in `with_felt`."""
        self.shell.note("Add rules that match no flow, and try the flows again.")
        for owner in self.owners.values():
            owner.add_idle_rules()
        self.wait_until_followed()
        # An idle refusal moves the place at which members pass early, which may then be before such a rule.
        exempt = {case.flow for case in cases if case.skippable_rules or case.is_opened_internal}
        # It may also move the rule for devices before podman's ACCEPT, which hides `ufw route` from a container's call.
        exempt |= {case.flow for case in cases if case.flow.kind is Kind.DEVICE and has_hidden_refusal(case)}

        def is_same(flow: Flow, result: str) -> bool:
            return result == with_felt[flow] or {result, with_felt[flow]} <= STOPPED or flow in exempt

        results = repeat(lambda: try_flows(self.shell, self.flows), is_same)
        failures = []
        for case in cases:
            flow, result = case.flow, results[case.flow]
            if not is_same(flow, result):
                seen = f"{with_felt[flow]}; with the idle rules: {result}"
                failures.append(Failure(str(flow), case.before, seen, NOT_COMPARED, IDLE))
        with_felt.update(results)
        return failures

    def watch_status(self, cases: list[Case], results: dict[Flow, str]) -> list[Failure]:
        """Goes on calling and asking until `status --all` is right, and no false alarm can come any more."""
        self.shell.note("Keep calling between the members, and run `leasectl status --all` on the peer.")
        alarms = expect_alarms(cases, results)
        is_patient = alarms.are_in_doubt or self.setup.seed % PATIENT_SEEDS == 0
        earliest = time.monotonic() + (QUIET_SECONDS if is_patient and not alarms.required else 0)
        latest = earliest + (ALARM_SECONDS if alarms.required else SETTLING_SECONDS)
        flows = [flow for flow in self.flows if is_watched(flow)]
        if self.setup.lists_ports:
            flows = [flow for flow in flows if results[flow] in STOPPED]
        queries = [lookup for lookup in self.lookups if lookup.flow.client.space == "web"]
        wrong_since = None
        while True:
            try_flows(self.shell, flows)
            if NO_NAMES in alarms.required:
                try_lookups(self.shell, queries)
            codes, exit_status = self.cluster.peer.fleet_status()
            now = time.monotonic()
            wrong_since = (wrong_since or now) if alarms.false_alarm(codes, exit_status) else None
            complaint = alarms.complaint(codes, exit_status)
            if not complaint and now >= earliest:
                self.alarms = codes
                return []
            if complaint and (now > latest or (wrong_since and now - wrong_since > SETTLING_SECONDS)):
                seen = f"exit status {exit_status}, problems: {', '.join(sorted(codes)) or 'none'}"
                return [Failure("leasectl status --all", NOT_COMPARED, seen, NOT_COMPARED, complaint)]
            time.sleep(2)

    def provoke_alarm(self, cases: list[Case], results: dict[Flow, str]) -> list[Failure]:
        """Neither doctor's packets nor those for an address that nobody holds may make a healthy machine look ill.
        No other call is made meanwhile, since one that passes would end a doubt."""
        alarms, machine = expect_alarms(cases, results), self.cluster.machine
        if alarms.are_in_doubt or self.alarms - {DROPS_OTHER_NETWORK}:
            return []
        self.shell.note("Twice: call an address that nobody holds, and run doctor. Then ask `status --all --strict`.")
        for pause in (REPEAT_SECONDS, SETTLING_SECONDS):
            call_nobody(self.shell, "web")
            self.shell.attempt("machine", *machine.leasectl, "doctor")
            # feltd reads its counters when it is asked.
            self.shell.attempt("machine", *machine.leasectl, "status")
            time.sleep(pause)
        codes, exit_status = self.cluster.peer.fleet_status("--strict")
        # These backends send such calls by the default route, where the owner's rules may really drop them.
        may_refuse = self.setup.backend in ("host-gw", "direct-routing") and self.setup.full_vpn
        tolerated = alarms.tolerated & {DROPS_OTHER_NETWORK}
        if may_refuse or is_barred("web", results):
            tolerated.add(REFUSES)
        if exit_status == 0 or (codes and codes <= tolerated):
            return []
        seen = f"exit status {exit_status}, problems: {', '.join(sorted(codes)) or 'none'}"
        return [Failure("leasectl status --all --strict", NOT_COMPARED, seen, NOT_COMPARED, "the machine is healthy.")]

    def follow_doctor(self, cases: list[Case], results: dict[Flow, str]) -> list[Failure]:
        """What the owner has closed must stay closed. Only a wall between members may be opened."""
        alarms, machine = expect_alarms(cases, results), self.cluster.machine
        if not alarms.are_in_doubt:
            return []
        self.shell.note("Start feltd again, and follow doctor's commands.")
        for member in (*self.cluster.peers, machine):
            member.start()
        self.cluster.wait_until_connected()
        machine.wait_until_idle()
        before = try_flows(self.shell, self.flows)
        report = self.shell.attempt("machine", *machine.leasectl, "doctor", "--output", "json").stdout
        fixes = [finding["fix"] for finding in json.loads(report)["findings"] if finding["id"] == DROPS]
        for fix in fixes:
            self.shell.attempt("machine", "sh", "-c", fix)
        self.wait_until_followed()
        after = try_flows(self.shell, self.flows)
        is_list = self.setup.lists_ports and DROPS not in alarms.required | alarms.tolerated
        guarded = [flow for flow in self.flows if is_list or flow.kind is not Kind.BETWEEN_MEMBERS]
        opened = [flow for flow in guarded if {results[flow], before[flow]} <= STOPPED and after[flow] not in STOPPED]
        reason = f"it must stay closed after: {'; '.join(fixes)}"
        return [Failure(str(flow), NOT_COMPARED, after[flow], NOT_COMPARED, reason) for flow in opened]

    def state(self) -> dict[str, str]:
        state = {}
        for family, owner in self.owners.items():
            state[f"{iptables(family)}-save -t filter"] = owner.saved()
            state[f"ip -{family} rule"] = self.shell.read("machine", "ip", f"-{family}", "rule")
        return state

    def start_felt(self) -> None:
        shell, setup, cluster, machine = self.shell, self.setup, self.cluster, self.cluster.machine
        shell.note("Take the late rules back, and start feltd.")
        for owner in self.owners.values():
            owner.take_late_rules_back()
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

    def wait_until_followed(self) -> None:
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
