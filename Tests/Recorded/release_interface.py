"""What other programs can rely on, one line each, as the running programs show it.

Only the last release has such a list. A line that the release did not document may be removed from it."""

import contextlib
import http.client
import json
import re
import socket
import socketserver
import subprocess
import threading
import time

from feltlab.commands import run
from feltlab.felt import VXLAN, ask
from release_lab import wait_until

COMMANDS = [
    "list", "list n2", "get n2", "members", "status", "events", "explain n2", "routes", "trace n2", "ping n2",
    "doctor", "token", "version", "key list", "db check", "export", "reserve --dry-run self any", "release --dry-run --force",
    "leave --dry-run --force", "revoke --dry-run --force n2", "node ban --dry-run n2", "key add --generate --dry-run",
    "access", "access enable --dry-run", "names",
]
MANAGED_COMMANDS = [
    "status", "access", "invite --dry-run", "allow n3 n4 udp/53 --dry-run", "node groups n4 spares --dry-run",
    "node remove n4 --dry-run --force", "trace n4", "access export", "invite --needs-approval --dry-run",
]
# Those of `client` that have more to say need a kernel with WireGuard.
GUEST_COMMANDS = [
    "device", "device add scanner 172.30.0.51 tcp/80 --calls --dry-run", "device add printer 172.30.0.52 --dry-run",
    "device remove printer --dry-run", "device resume printer --dry-run", "client", "status --all", "status n2",
]
METHODS = ["hello", "list", "members", "status", "token", "keyList"]
ROUTES = [
    "/", "/felt.css", "/felt.js", "/felt.svg", "/favicon.ico", "/healthz", "/readyz", "/metrics", "/stream",
    "/trace?address=10.244.2.1", "/api/status", "/api/leases", "/api/members", "/api/events",
    "/api/trace?address=10.244.2.1",
]
VARIABLES = {
    "LEASECTL_SOCKET": ["leasectl", "token"],
    "LEASECTL_DATABASE": ["leasectl", "db", "check"],
    "LEASECTL_INSTANCE": ["leasectl", "token"],
    "FELT_WEB_LISTEN": ["felt-web"],
    "FELT_WEB_INSTANCE": ["felt-web"],
}
TYPES = {bool: "boolean", int: "number", float: "number", str: "string", list: "array", dict: "object"}


def commands(command, parent=()):
    for name in [command["commandName"], *command.get("aliases", [])]:
        path = (*parent, name)
        yield f"command {' '.join(path)}"
        for argument in command.get("arguments", []):
            for spelling in argument.get("names", []):
                dashes = "--" if spelling["kind"] == "long" else "-"
                yield f"{argument['kind']} {' '.join(path)} {dashes}{spelling['name']}"
        for inner in command.get("subcommands", []):
            yield from commands(inner, path)


def settings(lab, names):
    def is_known(name):
        # No setting takes an object, so feltd refuses the file either way.
        file = lab.folder / "settings.json"
        file.write_text(json.dumps({name: {}}))
        command = lab.on(3, lab.programs / "feltd", "--config", file, "--state-dir", lab.state(3))
        return b"unknown" not in subprocess.run(command, capture_output=True, timeout=30, check=False).stderr

    assert not is_known("no-such-setting"), 'feltd no longer calls a wrong key of --config "unknown"'
    return {f"setting {name}" for name in names if is_known(name)}


def variables(lab, names):
    """Each program gets one wrong variable, and names it or its value in the error."""

    def error(variable, program, *words):
        command = lab.on(3, "env", f"{variable}={wrong}", lab.programs / program, *words)
        return subprocess.run(command, capture_output=True, text=True, timeout=30, check=False).stderr

    wrong, absent = lab.folder / "wrong", lab.folder / "absent"
    assert "unknown" in error("FELTD_NO_SUCH_SETTING", "feltd", "--config", absent)
    for variable in ("FELTD_" + name.upper().replace("-", "_") for name in names):
        if "unknown" not in error(variable, "feltd", "--config", absent):
            yield f"variable {variable}"
    for variable, words in VARIABLES.items():
        if str(wrong) in error(variable, *words):
            yield f"variable {variable}"


def keys(place, value):
    """The path and type of each value. A null has no type."""
    yield place if value is None else f"{place}: {TYPES[type(value)]}"
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from keys(f"{place}.{key}", inner)
    elif isinstance(value, list):
        for inner in value:
            yield from keys(f"{place}[]", inner)


def answers(lab):
    for command in COMMANDS:
        try:
            yield from keys(f"json leasectl {command} $", lab.json(1, *command.split()))
        except (RuntimeError, ValueError) as error:
            # `check` asks again, and reports the keys that stay missing.
            print(f"no JSON from {command}: {error}")
    path = str(lab.socket(1))
    yield from (f"method {name}" for name in ask(path, "hello", timeout=30)["methods"])
    for method in METHODS:
        yield from keys(f"json socket {method} $", ask(path, method, timeout=30))
    yield from (f"subnet.env {name}" for name in re.findall(r"(?m)^(\w+)=", (lab.home(1) / "subnet.env").read_text()))


def start_managed_cluster(lab):
    for node in (3, 4):
        run(*lab.on(node, "sysctl", "-qw", "net.ipv6.conf.all.disable_ipv6=0", "net.ipv6.conf.default.disable_ipv6=0"))
    lab.start(3, *VXLAN, "--network", "10.245.0.0/16", "--ipv6")
    lab.enable_access(3)
    lab.start(4, "--join", lab.json(3, "invite", "--group", "shops", "--uses", "2")["token"], "--ipv6")
    for command in ["allow shops all tcp/80", "allow all all --remove"]:
        lab.leasectl(3, *command.split(), "--wait")


def managed_answers(lab):
    for command in MANAGED_COMMANDS:
        yield from keys(f"json managed leasectl {command} $", lab.json(3, *command.split()))
    applied = lab.leasectl(3, "access", "apply", "-", "--dry-run", "-o", "json", text="allow n3 db.n4 tcp/80\n")
    yield from keys("json managed leasectl access apply --dry-run $", json.loads(applied))


def up_answers(lab):
    folders = [f"FELTD_RUN_DIR={lab.socket(1).parent}", f"FELTD_STATE_DIR={lab.state(1)}"]
    answer = run(*lab.on(1, "env", *folders, lab.programs / "feltd", "up", "--dry-run", "-o", "json"))
    return keys("json feltd up $", json.loads(answer))


def guest_answers(lab):
    for command in GUEST_COMMANDS:
        yield from keys(f"json leasectl {command} $", lab.json(1, *command.split()))
    yield from keys("json socket guests $", ask(str(lab.socket(1)), "guests", timeout=30))
    yield from keys("json managed leasectl access recovery-line $", lab.json(3, "access", "recovery-line"))


def get(lab, route, node=1):
    connection = http.client.HTTPConnection("localhost")
    connection.sock = lab.connect(node, 8474)
    connection.sock.settimeout(30)
    connection.request("GET", route)
    return connection.getresponse()


def routes(lab):
    for route in ROUTES:
        with get(lab, route) as response:
            if response.status != 200:
                continue
            yield f"route {route} {response.headers.get_content_type()}"
            if route.startswith("/api/"):
                yield from keys(f"json {route} $", json.load(response))
            elif route == "/metrics":
                text = response.read().decode()
                yield from (f"metric {typed}" for typed in re.findall(r"(?m)^# TYPE (.*)", text))
                for name, labels in re.findall(r"(?m)^(\w+)\{(.*)\}", text):
                    yield from (f"label {name} {label}" for label in re.findall(r'(\w+)="', labels))


def with_wireguard(path):
    """A second control socket, whose answers show WireGuard in use. This kernel may not have it."""
    peer = {"publicKey": "", "endpoint": "192.0.2.1:8473", "subnets": [], "handshakeSeconds": 1}
    peer.update(receivedBytes=1, sentBytes=1)

    def extend(value):
        if "inSync" in value:
            value["unencrypted"] = 0
        if "claimEpoch" in value and value.get("self") is False:
            value["wireGuard"] = peer
        return value

    class Proxy(socketserver.StreamRequestHandler):
        def handle(self):
            with socket.socket(socket.AF_UNIX) as feltd, contextlib.suppress(OSError):
                feltd.connect(str(path))
                threading.Thread(target=self.answer, args=[feltd], daemon=True).start()
                for line in self.rfile:
                    feltd.sendall(line)
                feltd.shutdown(socket.SHUT_RDWR)

        def answer(self, feltd):
            with contextlib.suppress(OSError):
                for line in feltd.makefile("rb"):
                    self.request.sendall(json.dumps(json.loads(line, object_hook=extend)).encode() + b"\n")

    server = socketserver.ThreadingUnixStreamServer(f"{path}.proxy", Proxy)
    server.daemon_threads = True
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server.server_address


def observe(lab):
    lines = set()
    for program in ["feltd", "leasectl", "felt-web"]:
        lines.update(commands(json.loads(run(str(lab.programs / program), "--experimental-dump-help"))["command"]))
    names = re.findall(r"(?m)^\w+ feltd --(.*)", "\n".join(lines))
    lines.update(settings(lab, names), variables(lab, names))
    lab.start(1, *VXLAN, "--network", "10.244.0.0/16", "--subnet", "10.244.1.0/24")
    lab.start(2, "--join", lab.leasectl(1, "token").strip(), "--subnet", "10.244.2.0/24")
    for node in (1, 2):
        lab.wire(node, f"10.244.{node}.0/24")
    wait_until("n1 has probed n2", lambda: any(member.get("rttMilliseconds") for member in lab.json(1, "members")))
    wait_until("n1 has stored n2", lambda: lab.json(1, "db", "check")["records"] == 2)
    lab.leasectl(1, "device", "add", "printer", "172.30.0.50", "tcp/9100")
    wait_until("subnet.env names the guests", lambda: "FELT_GUESTS" in (lab.home(1) / "subnet.env").read_text())
    lab.spawn(1, "felt-web", "--socket", with_wireguard(lab.socket(1)))
    wait_until("felt-web is ready", lambda: get(lab, "/readyz").status == 200)
    lines.update(routes(lab))
    lab.spawn(2, "felt-web", variables=[f"FELT_WEB_SOCKET={lab.socket(2)}"])
    wait_until("felt-web reads FELT_WEB_SOCKET", lambda: get(lab, "/readyz", node=2).status == 200)
    lines.add("variable FELT_WEB_SOCKET")
    (lab.socket(1).parent / "names.d").mkdir(exist_ok=True)
    (lab.socket(1).parent / "names.d/script").write_text("10.244.1.2 db\n")
    wait_until("n1 has the name", lambda: "db" in lab.leasectl(1, "names"))
    start_managed_cluster(lab)
    lines.update(guest_answers(lab), up_answers(lab))
    # So that doctor has a finding.
    run(*lab.on(1, "sysctl", "-qw", "net.ipv4.ip_forward=0"))
    return lines.union(answers(lab), managed_answers(lab))


def record(lab, folder):
    # What doctor cannot find out depends on the host.
    lines = {line for line in observe(lab) if not line.startswith("json leasectl doctor $.unknown[]")}
    folder.mkdir(exist_ok=True)
    (folder / "interface").write_text("".join(f"{line}\n" for line in sorted(lines)))


def missing(wanted, lines):
    """A key that was null may have any type. `preferred` is empty if a random identity prefers its pinned subnet."""
    untyped = {line.split(": ")[0] for line in lines}
    return {line for line in wanted - lines - untyped if ".preferred[]" not in line}


def check(lab, folder):
    wanted = set((folder / "interface").read_text().splitlines())
    lines = observe(lab)
    deadline = time.monotonic() + 60
    # Some keys appear only once feltd has noticed something.
    while (gone := missing(wanted, lines)) and time.monotonic() < deadline:
        time.sleep(2)
        lines.update(answers(lab), managed_answers(lab), routes(lab), guest_answers(lab))
    assert not gone, f"{folder.name} had these, and programs may rely on them:\n" + "\n".join(sorted(gone))
