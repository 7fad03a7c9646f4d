"""What a release stored in a managed cluster: the state of its admin and of a member, a backup, open invitations and
the recovery code."""

import json
import shutil
import subprocess

from feltlab.field import pod_address
from feltlab.namespaces import enter
from release_lab import wait_until

MACHINES = {1: "admin", 2: "member"}


def roster(lab, node):
    access = lab.json(node, "access")
    return {key: access[key] for key in ["admin", "generation", "version", "rules"]} | {
        "machines": sorted([machine[key] for key in ["node", "nodeID", "state", "groups"]]
                           for machine in access["machines"]),
        "invitations": sorted([invitation[key] for key in ["id", "groups", "uses", "used"]]
                              for invitation in access["invitations"]),
    }


def knowledge(lab, node):
    status = lab.json(node, "status")
    return {key: status[key] for key in ["cluster", "nodeID", "lease"]} | roster(lab, node)


def record(lab, folder):
    """n1 is the admin, n2 a shop that may ping it, and n3 has been removed."""
    lab.start_cluster(3, "--network", "10.78.0.0/16")
    code = lab.enable_access(1)
    for command in ["node groups n1 hq", "node groups n2 shops", "allow shops hq icmp,tcp/5432",
                    "allow all all --remove", "node remove n3 --force"]:
        lab.leasectl(1, *command.split(), "--wait")
    rules = lab.leasectl(1, "access", "export") + "allow shops db.n1 tcp/6379\n"
    lab.leasectl(1, "access", "apply", "-", "--wait", text=rules)
    lab.leasectl(1, "invite", "--needs-approval", "--wait")
    token = lab.json(1, "invite", "--group", "shops", "--uses", "2", "--wait")["token"]
    known = {name: knowledge(lab, node) for node, name in MACHINES.items()}
    folder.mkdir(parents=True, exist_ok=True)
    for node, name in MACHINES.items():
        lab.stop(node)
        shutil.copytree(lab.state(node), folder / name, ignore=shutil.ignore_patterns("*lock", "*-shm"))
    lab.leasectl(1, "backup", folder / "backup.db")
    contents = {"known": known, "invitation": token, "recoveryCode": code}
    (folder / "contents.json").write_text(json.dumps(contents, indent=1) + "\n")


def check(lab, folder):
    contents = json.loads((folder / "contents.json").read_text())

    def restore(node, backup=False):
        shutil.rmtree(lab.state(node), ignore_errors=True)
        lab.state(node).mkdir()
        for file in (folder / MACHINES[node]).iterdir():
            if not (backup and file.name.startswith("felt.db")):
                shutil.copyfile(file, lab.state(node) / file.name)
        if backup:
            shutil.copyfile(folder / "backup.db", lab.state(node) / "felt.db")
        lab.start(node, "--join-timeout", "1")
        found, wanted = knowledge(lab, node), contents["known"][MACHINES[node]]
        assert found == wanted, f"n{node} of {folder}:\nfound    {found}\nrecorded {wanted}"

    def pings(source, target):
        address = pod_address(lab.json(target, "status")["lease"])
        ping = [*enter(lab.pod_space(source)), "ping", "-n", "-c", "1", "-W", "1", address]
        return subprocess.run(ping, capture_output=True, check=False).returncode == 0

    restore(1, backup=True)
    lab.stop(1)
    restore(2)
    restore(1)
    lab.start(4, "--join", contents["invitation"])
    for node in (1, 2, 4):
        lab.wire(node, lab.json(node, "status")["lease"])
    wait_until("both shops reach hq", lambda: pings(2, 1) and pings(4, 1))
    assert not pings(4, 2), "the rules keep the shops apart"
    lab.leasectl(1, "allow", "shops", "shops", "icmp", "--wait")
    wait_until("the admin's new rule is in force", lambda: pings(4, 2))
    lab.leasectl(2, "access", "recover", "-", "--force", "--wait", text=contents["recoveryCode"])
    wait_until("the recovery code has made n2 the admin", lambda: roster(lab, 4)["admin"] == "n2")
