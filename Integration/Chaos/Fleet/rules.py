"""What each step of a story does to the model. A step that does not apply returns False, and changes nothing."""

from dataclasses import replace

from model import ADMIN, Member, Model, Site, hosts

# These steps give Felt nothing to follow.
CALM = (
    "backend", "site", "machine", "check", "sleep", "silence", "backup", "mistake", "cron", "stream", "call", "resting"
)
SABOTAGES = ("expect", "cut", "cut-large", "reset", "chatter")


class Rules(Model):
    def apply(self, words: list[str]) -> bool:
        verb, *arguments = words
        step = getattr(self, "step_" + verb.replace("-", "_"))
        was_settled = self.settling == 0
        if not step(*arguments):
            return False
        if verb not in CALM + SABOTAGES:
            self.disturb()
        if verb in ("stop", "kill"):
            self.machines[arguments[0]].is_untouched = was_settled
        return True

    def runs(self, name: str) -> bool:
        return any(one.name == name and one.is_running for one in self.members)

    def obeys(self, name: str) -> bool:
        """Whether the machine can store what its operator says."""
        return self.runs(name) and not self.machines[name].has_full_disk

    @property
    def is_ready(self) -> bool:
        """For the commands that the guide gives while all machines are on."""
        return self.settling == 0 and self.is_whole and all(self.obeys(one.name) for one in self.members)

    # The fleet

    def step_backend(self, backend: str) -> bool:
        self.backend = backend
        return True

    def step_site(self, name: str, kind: str) -> bool:
        self.sites[name] = Site(kind)
        return True

    def step_machine(self, name: str, site: str, *flags: str) -> bool:
        publishes = next((word for word in flags if word in ("address", "name")), "")
        if publishes and not self.sites[site].is_reachable:
            return False
        options = tuple(flag for flag in flags if flag not in ("former", publishes))
        self.machines[name] = Member(name, site, options, "former" in flags, publishes)
        return True

    def step_join(self, name: str) -> bool:
        one, admin = self.machines[name], self.machines[ADMIN]
        is_near = one.site == admin.site or self.is_online(admin) and self.sites[one.site].has_uplink
        if one.has_joined or name != ADMIN and not (self.obeys(ADMIN) and is_near):
            return False
        one.keeps_asking, admin.has_been_called = len(self.members) == 1, name != ADMIN
        one.has_joined = one.has_power = one.is_running = one.may_move = True
        self.has_lacked_rules |= one.is_former
        # Those that are away have to hear of the newcomer.
        self.change_policy(self.policy)
        return True

    # Time

    def step_check(self) -> bool:
        return True

    def step_cron(self, name: str) -> bool:
        if not self.runs(name) or self.has_cron or not self.is_public(self.machines[name]):
            return False
        self.has_cron = True
        return True

    def step_sleep(self, seconds: str) -> bool:
        self.settling = max(0, self.settling - float(seconds))
        return True

    step_silence = step_sleep

    def step_resting(self, one: str, other: str) -> bool:
        ends = (self.machines[one], self.machines[other])
        return ends[0].site != ends[1].site and not any(map(self.is_public, ends))

    # Traffic

    def step_call(self, caller: str, callee: str) -> bool:
        is_silent = not self.streams & {(caller, callee), (callee, caller)}
        return caller != callee and is_silent and self.must_flow(self.machines[caller], self.machines[callee])

    def step_stream(self, caller: str, callee: str, state: str) -> bool:
        if not (self.step_call(caller, callee) if state == "on" else (caller, callee) in self.streams):
            return False
        self.streams ^= {(caller, callee)}
        return True

    # Machines

    def step_stop(self, name: str) -> bool:
        if not self.runs(name):
            return False
        self.machines[name].is_running = False
        return True

    step_kill = step_stop

    def step_start(self, name: str) -> bool:
        one = self.machines[name]
        if one not in self.members or one.is_running or one.awaits_disk:
            return False
        one.has_power, one.has_been_called = True, False
        one.is_running, one.awaits_disk = not one.has_full_disk, one.has_full_disk
        return True

    def step_power_off(self, name: str) -> bool:
        one = self.machines[name]
        if one not in self.members or not one.has_power or one.has_full_disk:
            return False
        one.has_power = one.is_running = one.has_vpn = False
        return True

    def step_suspend(self, name: str, _seconds: str = "") -> bool:
        return self.runs(name)

    step_flush_routes = step_delete_tunnels = step_suspend

    def step_flush_ruleset(self, name: str) -> bool:
        self.has_lacked_rules |= self.runs(name)
        return self.runs(name)

    def step_upgrade(self, name: str) -> bool:
        if not self.runs(name) or not self.machines[name].is_former:
            return False
        self.machines[name].is_former = False
        return self.step_stop(name) and self.step_start(name)

    def step_publish(self, name: str, what: str) -> bool:
        one = self.machines[name]
        if not self.obeys(name) or not self.is_public(one) or one.publishes == what:
            return False
        one.publishes = what
        return True

    def step_disk(self, name: str, state: str) -> bool:
        one = self.machines[name]
        if one not in self.members or not (one.is_running or one.awaits_disk) or one.has_full_disk == (state == "full"):
            return False
        one.has_full_disk, one.is_running, one.awaits_disk = state == "full", True, False
        return True

    def step_firewall(self, name: str, kind: str) -> bool:
        one = self.machines[name]
        if not self.runs(name) or one.firewall:
            return False
        one.firewall = kind
        return True

    def step_vpn(self, name: str) -> bool:
        if not self.runs(name) or self.machines[name].has_vpn:
            return False
        self.machines[name].has_vpn = True
        return True

    def step_mtu(self, name: str, mtu: str) -> bool:
        """Of the machine's interface. The ends of a path must find a relay's MTU."""
        one = self.machines[name]
        if not self.runs(name):
            return False
        one.is_narrow_relay = int(mtu) < 1500 and self.is_public(one)
        return True

    def step_arp_ignore(self, name: str) -> bool:
        return self.runs(name)

    def step_cure(self, name: str) -> bool:
        one = self.machines[name]
        if not self.is_ready or not self.runs(name) or not self.is_blocked(one):
            return False
        # doctor needs a peer that works.
        if all(map(self.is_blocked, self.members)):
            return False
        one.has_vpn = False
        one.firewall = "cured" if one.firewall == "closed" else one.firewall
        return True

    # Links

    def step_uplink(self, site: str, state: str) -> bool:
        if self.sites[site].has_uplink == (state == "up"):
            return False
        self.sites[site].has_uplink = state == "up"
        return True

    def step_link(self, name: str, round_trip: str, loss: str, mtu: str) -> bool:
        self.sites[name] = replace(self.sites[name], round_trip=int(round_trip), loss=int(loss), mtu=int(mtu))
        return True

    def step_new_address(self, site: str) -> bool:
        """Sites follow a public machine only by its name. They must have heard of that, and so must a laptop."""
        if not self.sites[site].is_reachable:
            return True
        residents = [one for one in self.machines.values() if one.site == site]
        has_name = all(one.publishes == "name" and one.has_power and not one.laptop for one in residents)
        return has_name and self.is_ready

    def step_forget_mappings(self, site: str) -> bool:
        return self.sites[site].kind != "public"

    def step_reboot_router(self, site: str, seconds: str) -> bool:
        return not self.sites[site].is_reachable

    def step_renumber(self, site: str) -> bool:
        """A device would have to be added again, and a token would name the former addresses."""
        is_plain = all(one.has_joined and not one.has_device for one in self.machines.values() if one.site == site)
        return not self.sites[site].is_reachable and is_plain

    def step_provider(self, one: str, other: str, dropped: str) -> bool:
        pair = frozenset((one, other))
        if len(pair) < 2 or any(self.sites[site].is_reachable for site in pair):
            return False
        if dropped == "nothing":
            return self.providers.pop(pair, None) is not None
        if pair in self.providers:
            return False
        self.providers[pair] = dropped
        self.has_hidden_fault = True
        return True

    # The operator

    def step_enable_access(self) -> bool:
        if self.is_managed or not self.is_ready or self.policy.removed:
            return False
        self.is_managed = True
        return True

    @property
    def has_admin(self) -> bool:
        return self.is_managed and self.obeys(ADMIN)

    def step_group(self, name: str, group: str) -> bool:
        if not self.has_admin or self.machines[name] not in self.members or len(self.policy.names(name)) > 2:
            return False
        self.change_policy(replace(self.policy, groups=self.policy.groups | {(name, group)}))
        return True

    def step_allow(self, source: str, target: str, service: str = "") -> bool:
        known = set().union(*(self.policy.names(one.name) for one in self.members))
        _, host = hosts((source, target, service))
        if not self.has_admin or not {source, host} <= known or source == host and source in self.machines:
            return False
        if any(rule[:2] == (source, target) for rule in self.policy.rules):
            return False
        self.change_policy(replace(self.policy, rules=self.policy.rules | {(source, target, service)}))
        return True

    def step_disallow(self, source: str, target: str, service: str = "") -> bool:
        if not self.has_admin or (source, target, service) not in self.policy.rules:
            return False
        self.change_policy(replace(self.policy, rules=self.policy.rules - {(source, target, service)}))
        return True

    def step_swap(self, name: str) -> bool:
        """The container db restarts, and swaps its address with another container."""
        one = self.machines[name]
        if not one.is_running or one.may_move:
            return False
        one.database = 3 if one.database == 2 else 2
        return True

    def step_remove(self, name: str) -> bool:
        """The machine keeps running, as a stolen one would. A ban holds only if all machines hear of it."""
        one = self.machines[name]
        if name == ADMIN or one not in self.members or len(self.members) < 3 or self.policy.mentions(name):
            return False
        if not (self.has_admin or self.is_ready):
            return False
        self.change_policy(replace(self.policy, removed=self.policy.removed | {name}))
        return True

    def step_undo_removal(self, name: str) -> bool:
        one = self.machines[name]
        if not self.has_admin or name not in self.policy.removed or one.laptop or one.has_device:
            return False
        self.change_policy(replace(self.policy, removed=self.policy.removed - {name}))
        one.missed, one.may_move, one.may_be_unlisted = [self.policy], True, True
        return True

    def step_rotate_key(self) -> bool:
        return not self.is_managed and self.is_ready

    def step_move(self, name: str) -> bool:
        one = self.machines[name]
        if not self.is_ready or not self.runs(name) or one.laptop:
            return False
        one.may_move = True
        self.change_policy(self.policy)
        self.note_device_address(one)
        return True

    def step_reinstall(self, name: str) -> bool:
        one = self.machines[name]
        if name == ADMIN or not self.is_ready or not self.runs(name) or one.laptop or one.has_device:
            return False
        self.change_policy(self.policy.without(name))
        one.has_vpn = one.has_backup = one.keeps_asking = False
        self.machines[ADMIN].has_been_called = True
        one.may_move = True
        return True

    def step_backup(self, name: str) -> bool:
        if not self.obeys(name) or self.machines[name].has_backup:
            return False
        self.machines[name].has_backup = True
        return True

    def step_restore(self, name: str) -> bool:
        return self.machines[name].has_backup and self.step_lose_database(name)

    def step_lose_database(self, name: str) -> bool:
        if not self.is_ready or not self.runs(name):
            return False
        self.machines[name].has_been_called = False
        return True

    def step_device(self, name: str) -> bool:
        one = self.machines[name]
        if not self.obeys(name) or one.has_device or one.may_move or self.is_public(one):
            return False
        one.has_device = True
        self.note_device_address(one)
        return True

    @staticmethod
    def note_device_address(one: Member) -> None:
        """The owner's firewall needs a cure for the devices' addresses (reference/guests.md)."""
        if one.has_device and one.firewall == "cured":
            one.firewall = "closed"

    def step_printer(self, name: str, state: str) -> bool:
        one = self.machines[name]
        if not one.has_device or one.is_device_off == (state == "off"):
            return False
        one.is_device_off = state == "off"
        return True

    def step_laptop(self, name: str, state: str) -> bool:
        one = self.machines[name]
        if not self.obeys(name) or one.may_move or not self.is_public(one):
            return False
        if self.sites[one.site].kind == "forward" or one.laptop != {"added": "", "removed": "added"}[state]:
            return False
        one.laptop = state
        return True

    def step_mistake(self, name: str, kind: str) -> bool:
        return self.runs(name) and (kind != "not-admin" or self.is_managed and name != ADMIN)

    # Sabotages change nothing in the model

    def step_expect(self, _kind: str) -> bool:
        return True

    def step_cut(self, caller: str, callee: str, seconds: str, period: str) -> bool:
        return self.runs(caller) and self.runs(callee) and 0 < int(seconds) <= int(period) <= 86_400

    step_cut_large = step_cut

    def step_chatter(self, name: str) -> bool:
        return self.runs(name)

    step_reset = step_chatter
