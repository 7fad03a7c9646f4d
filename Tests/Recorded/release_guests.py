"""What a release stored in a managed cluster with guests and a metered machine, and that cluster's recovery line.

Recording needs a kernel with WireGuard, for the clients and the metered machine's contact. Checking does not."""

import json
import shutil
import socket

from feltlab.commands import run
from feltlab.namespaces import enter, ip
from release_lab import wait_until

MACHINES = {1: "admin", 2: "shop", 3: "metered"}
FLAGS = {1: [], 2: [], 3: ["--metered"]}
# This machine runs no feltd. It is the printer on the shop's LAN.
PRINTER = 4
KEYS = {
    "device": ["name", "address", "target", "interface", "gateway", "services", "calls", "suspended"],
    "client": ["name", "address", "publicKey", "dns", "outdated", "suspended"],
}


def put_beyond_lan(lab, node):
    """A metered machine takes no contact on its own LAN."""
    run("ip", "-n", lab.switch, "addr", "add", "198.51.100.254/24", "dev", "br0")
    run(*enter(lab.switch), "sysctl", "-qw", "net.ipv4.conf.all.send_redirects=0",
        "net.ipv4.conf.br0.send_redirects=0")
    ip(lab.space(node),
       "addr flush dev eth0", f"addr add 198.51.100.{node}/24 dev eth0", "route replace default via 198.51.100.254")


def knowledge(lab, node):
    status = lab.json(node, "status")
    guests = {kind: [{key: guest.get(key) for key in keys} for guest in lab.json(node, kind)]
              for kind, keys in KEYS.items()}
    return {key: status[key] for key in ["cluster", "nodeID", "lease"]} | guests | {
        "metered": status["uplink"]["metered"], "admin": lab.json(node, "access")["admin"],
        "leases": sorted([lease["node"], lease["subnet"]] for lease in lab.json(node, "list")),
    }


def names(lab, node):
    return sorted([entry["name"], entry["node"], entry["address"]] for entry in lab.json(node, "names"))


def record(lab, folder):
    """n1 is the admin and has clients, n2 has devices, and n3 is metered. The first guest of each kind is removed."""
    put_beyond_lan(lab, 3)
    lab.start(1, "--network", "10.79.0.0/16", "--backend", "auto")
    token = lab.leasectl(1, "token").strip()
    for node in (2, 3):
        lab.start(node, "--join", token, *FLAGS[node])
    wait_until("n1 knows all leases", lambda: len(lab.json(1, "list")) == 3)
    code = lab.enable_access(1)
    line = lab.json(1, "access", "recovery-line")["recoveryLine"]
    till = lab.json(2, "device", "add", "till", "172.30.0.50")["address"]
    lab.leasectl(2, "device", "add", "printer", lab.address(PRINTER), "tcp/9100,icmp")
    lab.leasectl(2, "device", "add", "camera", "172.30.0.51", "udp/5000-5100", "--calls")
    lab.leasectl(2, "device", "remove", "till")
    for client in ["stolen", "laptop", "phone --dns 10.79.0.53"]:
        lab.leasectl(1, "client", "add", *client.split(), "--endpoint", lab.address(1))
    lab.leasectl(1, "client", "remove", "stolen")
    wait_until("all machines know the guests' names", lambda: all(
        [name for name, *_ in names(lab, node)] == ["camera", "laptop", "phone", "printer"] for node in MACHINES))
    wait_until("n3 has a contact", lambda: lab.json(3, "status")["uplink"].get("contact"))
    contents = {
        "known": {name: knowledge(lab, node) for node, name in MACHINES.items()}, "names": names(lab, 1),
        "removed": {"till": till}, "recoveryLine": line, "recoveryCode": code,
    }
    folder.mkdir(parents=True, exist_ok=True)
    for node, name in reversed(MACHINES.items()):
        lab.stop(node)
        shutil.copytree(lab.state(node), folder / name, ignore=shutil.ignore_patterns("*lock", "*-shm"))
    (folder / "contents.json").write_text(json.dumps(contents, indent=1) + "\n")


def check(lab, folder):
    contents = json.loads((folder / "contents.json").read_text())
    known = contents["known"]

    def expect_known(node):
        found, wanted = knowledge(lab, node), known[MACHINES[node]]
        assert found == wanted, f"n{node} of {folder}:\nfound    {found}\nrecorded {wanted}"

    def connects(node, port):
        """From the node's pod to the printer's address in the cluster."""
        address = next(device["address"] for device in known["shop"]["device"] if device["name"] == "printer")
        with lab.inside(lab.pod_space(node), socket.socket) as connection:
            connection.settimeout(2)
            return connection.connect_ex((address, port)) == 0

    def listen(port):
        return lab.inside(lab.space(PRINTER), lambda: socket.create_server((lab.address(PRINTER), port)))

    def address_for(name):
        return lab.json(2, "device", "add", name, "172.30.0.50", "--dry-run")["address"]

    put_beyond_lan(lab, 3)
    for node, name in MACHINES.items():
        lab.state(node).mkdir()
        for file in (folder / name).iterdir():
            shutil.copyfile(file, lab.state(node) / file.name)
        lab.start(node, "--join-timeout", "1", *FLAGS[node])
        expect_known(node)
        lab.wire(node, known[name]["lease"])
    wait_until("all machines know the guests' names",
               lambda: all(names(lab, node) == contents["names"] for node in MACHINES))
    # Only a kernel with WireGuard lets a metered machine have a contact.
    wait_until("n3 has a contact", lambda: (uplink := lab.json(3, "status")["uplink"]).get("contact")
               or uplink.get("obstacle") == "no-wireguard")
    with listen(9100), listen(9101):
        wait_until("the admin's pod reaches the printer", lambda: connects(1, 9100))
        assert not connects(1, 9101), "the printer offers only its recorded ports"
    for name, address in contents["removed"].items():
        assert address_for(name) == address, f"{name} gets its address back"
        assert address_for("newcomer") != address, f"the address of {name} is kept for it"
    # A machine that misreads the mark of a removal suspends its guests once it has met its peers.
    for node in MACHINES:
        expect_known(node)

    # The admin is lost, and a fresh machine has its address. `feltd up` would install a service, and pass the token on.
    lab.stop(1)
    shutil.rmtree(lab.state(1))
    echo, token, *command = contents["recoveryLine"].split()
    assert [echo, *command] == ["echo", "|", "sudo", "feltd", "up", "--join", "-"], contents["recoveryLine"]
    lab.spawn(1, "feltd", "--name", "hq", "--join", token)
    code = contents["recoveryCode"]
    wait_until("the members hand over their roster",
               lambda: lab.leasectl(1, "access", "recover", "-", "--dry-run", text=code))
    lab.leasectl(1, "access", "recover", "-", text=code)
    wait_until("the recovery line has made hq the admin",
               lambda: all(lab.json(node, "access")["admin"] == "hq" for node in MACHINES))
    wait_until("hq has the former admin's subnet", lambda: lab.json(1, "status")["lease"] == known["admin"]["lease"])
    with listen(9100):
        wait_until("the pod of hq reaches the printer", lambda: connects(1, 9100))
