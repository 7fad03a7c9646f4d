"""Asks real resolvers for two outside names, and for one of Felt's in between."""

import socket
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import addresses as a
from flows import Flow, Host, Kind
from setups import Setup
from shell import Shell
from sitedns import SiteDNS

HERE = Path(__file__).resolve().parent
# `make busy-machine-deps` fills these folders.
RESOLVED = HERE.parent.parent / ".build/resolved"
PYCARES = HERE.parent.parent / ".build/pycares"

FELTS_NAME = "db.felt.internal"
NAMES = ("first.test", FELTS_NAME, "second.test")
NO_ADDRESS = "no address"

NSS = [f"{HERE}/ask-nss", a.ROUTER]
RESOLVERS = {
    "glibc": [*NSS, "dns"],
    "nss-resolve with DNSSEC=allow-downgrade": [*NSS, str(RESOLVED)],
    "c-ares": [f"{PYCARES}/bin/python", f"{HERE}/ask-c-ares.py", a.ROUTER],
}
# On a shared socket, glibc's second query is a new flow only if it overtakes the first one's answer. The model of the
# forward chain knows only new flows and their answers.
SOCKET_FOR_EACH_QUERY = ["env", "RES_OPTIONS=single-request-reopen"]


@dataclass(frozen=True)
class Lookup:
    resolver: str
    # The way of its query to the site's server.
    flow: Flow
    name: str

    def __str__(self) -> str:
        return f"{self.flow.client.name} asks {self.resolver} for {self.name}"


def list_lookups(setup: Setup) -> list[Lookup]:
    server = Host("the DNS server", "router", a.ROUTER, setup.uplink)
    machine = Flow(Kind.UNRELATED, Host("the machine", "machine", a.MACHINE, ""), server, 4, "udp", 53)
    printer = Flow(Kind.UNRELATED, Host("the printer", "second-lan", a.PRINTER, "eth1"), server, 4, "udp", 53)
    web = Flow(Kind.WAY_OUT, Host("web", "web", a.WEB, setup.bridge), server, 4, "udp", 53)
    askers = [(resolver, machine) for resolver in RESOLVERS] + [("glibc", web), ("glibc", printer)]
    return [Lookup(resolver, flow, name) for resolver, flow in askers for name in NAMES]


def serve_site(shell: Shell, setup: Setup) -> SiteDNS:
    shell.note(f"The router answers DNS at {a.ROUTER}, {'with' if setup.cookies else 'without'} cookies.")
    with shell.inside("router"):
        server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    server.bind((a.ROUTER, 53))
    return SiteDNS(server, setup.cookies)


def try_lookups(shell: Shell, lookups: list[Lookup]) -> dict[Lookup, str]:
    """Each resolver asks for its names in turn, since an answer may change how it treats the next."""

    def ask(resolver: str, flow: Flow) -> dict[Lookup, str]:
        prefix = [] if flow.client.space == "machine" else SOCKET_FOR_EACH_QUERY
        lines = shell.read(flow.client.space, *prefix, *RESOLVERS[resolver], *NAMES).splitlines()
        return {Lookup(resolver, flow, name): line or NO_ADDRESS for name, line in zip(NAMES, lines, strict=True)}

    askers = {(lookup.resolver, lookup.flow) for lookup in lookups}
    with ThreadPoolExecutor(len(askers)) as pool:
        futures = [pool.submit(ask, *asker) for asker in askers]
    return {lookup: result for future in futures for lookup, result in future.result().items()}
