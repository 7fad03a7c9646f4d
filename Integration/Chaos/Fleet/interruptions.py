"""How long two containers may wait for each other. The figures are read from the manual's table."""

import re
from pathlib import Path

from model import Member, Model

PAGE = Path(__file__).resolve().parents[3] / "Documentation/reference/interruptions.md"
# By the name in a row's comment: the seconds without a metered machine, and with one.
TABLE = {
    name: (int(plain), int(metered))
    for name, plain, metered in re.findall(r"<!-- (\S+) --> \| (\d+) \| (\d+) \|", PAGE.read_text())
}
# The row of each step that happens to a machine, or to a site.
MACHINE_EVENTS = {
    **dict.fromkeys(("start", "upgrade", "publish", "suspend", "restore", "lose-database"), "start"),
    **dict.fromkeys(("flush-routes", "flush-ruleset", "delete-tunnels", "mtu", "arp-ignore"), "kernel"),
    **dict.fromkeys(("firewall", "vpn", "cure"), "kernel"),
}
SITE_EVENTS = {
    **dict.fromkeys(("uplink", "link", "new-address", "forget-mappings", "renumber"), "uplink"),
    "reboot-router": "router",
}
# These matter only at a relay. At an end, either nothing is promised afterwards, or nothing is interrupted.
DEPARTURES = ("stop", "kill", "power-off", "remove", "reinstall")
ROUND_TRIPS = 12


class Pair:
    """Two machines, as the model sees them now."""

    def __init__(self, model: Model, caller: str, callee: str) -> None:
        self.model = model
        self.ends = (model.machines[caller], model.machines[callee])
        self.sites = {one.site for one in self.ends}

    @property
    def relays(self) -> list[Member]:
        public_ends = sum(map(self.model.is_public, self.ends))
        if len(self.sites) == 1 or public_ends == 2:
            return []
        others = [one for one in self.model.machines.values() if one.has_joined and one not in self.ends]
        return [one for one in others if self.model.is_public(one) or public_ends == 0]

    def row(self, step: list[str]) -> str | None:
        """None if the step does not concern the pair."""
        verb, *arguments = step
        if verb in MACHINE_EVENTS or verb in DEPARTURES:
            if any(one.name == arguments[0] for one in self.ends):
                return MACHINE_EVENTS.get(verb)
            return "relay" if any(one.name == arguments[0] for one in self.relays) else None
        if verb in SITE_EVENTS:
            if arguments[0] in self.sites:
                # A LAN works without its uplink.
                return SITE_EVENTS[verb] if len(self.sites) > 1 or verb == "renumber" else None
            return "relay" if any(one.site == arguments[0] for one in self.relays) else None
        if verb == "provider":
            sites = set(arguments[:2])
            leads_to_relay = bool(sites & self.sites) and any(one.site in sites for one in self.relays)
            return "provider" if sites == self.sites or leads_to_relay else None
        return None

    def seconds(self, row: str) -> float:
        is_metered = any(one.is_metered for one in self.ends)
        seconds: float = TABLE[row][is_metered]
        if len(self.sites) == 1:
            return seconds
        own = [self.model.sites[site] for site in self.sites]
        detours = [self.model.sites[one.site] for one in self.relays if one.site not in self.sites]
        if any(site.loss for site in own + detours):
            seconds += TABLE["loss"][is_metered]
        if row != "steady":
            detour = 2 * max((site.round_trip for site in detours), default=0)
            seconds += ROUND_TRIPS * (sum(site.round_trip for site in own) + detour) / 1000
        return seconds
