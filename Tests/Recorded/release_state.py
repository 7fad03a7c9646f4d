"""The files that a release wrote (state directory, backup, export, token), and what it said about their contents."""

import json
import shutil

from feltlab.commands import run
from feltlab.field import pod_address
from feltlab.namespaces import enter
from release_lab import wait_until


def leases(lab):
    keys = ["node", "nodeID", "subnet", "publicIP", "backend", "vtepMAC", "claimEpoch"]
    return sorted([lease[key] for key in keys] + [lease["class"] == "static"] for lease in lab.json(1, "list"))


def knowledge(lab):
    status, ring = lab.json(1, "status"), lab.json(1, "key", "list")
    return {key: status[key] for key in ["cluster", "nodeID", "lease", "backend", "banned"]} | {
        "subnets": status["pool"]["total"], "sealing": ring["sealing"],
        "keys": sorted(key["id"] for key in ring["keys"]), "leases": leases(lab),
    }


def history(lab):
    return [event["message"] for event in lab.json(1, "events")]


def record(lab, folder):
    """n1 has a pinned subnet, a peer, a banned node, two keys, and settings other than the defaults."""
    lab.start_cluster(3, "--network", "10.77.0.0/17", "--vni", "7", "--subnet", "10.77.5.0/24")
    lab.stop(3)
    lab.leasectl(1, "node", "ban", "n3")
    lab.leasectl(1, "key", "add", "--generate")
    folder.mkdir(exist_ok=True)
    (folder / "token").write_text(lab.leasectl(1, "token"))
    known = knowledge(lab)
    lab.stop(1)
    shutil.copytree(lab.state(1), folder / "state", ignore=shutil.ignore_patterns("*lock", "*-shm"))
    lab.leasectl(1, "backup", folder / "backup.db")
    lab.leasectl(1, "export", folder / "export.json")
    (folder / "contents.json").write_text(json.dumps({"known": known, "history": history(lab)}, indent=1) + "\n")


def check(lab, folder):
    contents = json.loads((folder / "contents.json").read_text())
    known = contents["known"]

    def restore(database):
        shutil.rmtree(lab.state(1), ignore_errors=True)
        lab.state(1).mkdir()
        for file in (folder / "state").iterdir():
            if not file.name.startswith("felt.db"):
                shutil.copyfile(file, lab.state(1) / file.name)
        for suffix in ["", "-wal"]:
            if database and (folder / f"{database}{suffix}").exists():
                shutil.copyfile(folder / f"{database}{suffix}", lab.state(1) / f"felt.db{suffix}")

    def expect(what, found, wanted):
        assert found == wanted, f"{what} of {folder.name}:\nfound    {found}\nrecorded {wanted}"

    def expect_daemon(what, keys):
        lab.start(1, "--join-timeout", "1")
        found = knowledge(lab)
        lab.stop(1)
        expect(what, {key: found[key] for key in keys}, {key: known[key] for key in keys})

    restore(None)
    expect_daemon("identity and cluster file", ["cluster", "nodeID", "backend", "subnets", "sealing", "keys"])

    restore(None)
    lab.leasectl(1, "import", folder / "export.json")
    expect("export without feltd", leases(lab), known["leases"])
    # An export describes the cluster. A node learns its own claim from running peers, and there are none here.
    expect_daemon("export", known.keys() - {"lease", "leases"})

    for database in ["backup.db", "state/felt.db"]:
        restore(database)
        lab.leasectl(1, "db", "check")
        expect(f"{database} without feltd", leases(lab), known["leases"])
        expect_daemon(database, known)
        expect(f"history in {database}", history(lab)[:len(contents["history"])], contents["history"])

    lab.start(1)
    lab.start(4, "--join", (folder / "token").read_text().strip())
    expect("token", lab.json(4, "status")["cluster"], known["cluster"])
    for node in (1, 4):
        lab.wire(node, lab.json(node, "status")["lease"])
    ping = [*enter(lab.pod_space(4)), "ping", "-n", "-c", "1", "-W", "1", pod_address(known["lease"])]
    wait_until("the new machine's pod reaches the pod on n1", lambda: run(*ping))
