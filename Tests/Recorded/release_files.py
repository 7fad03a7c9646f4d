"""The files that only some machines have: the settings of `feltd up` and of an import, the data plane's options, a
found path, the roster of a restored admin, and what `leasectl network` and `leasectl alert` keep.

The unit tests read those that no daemon acts on: see `RecordedFileTests` and `AlertDeliveryTests`."""

import json
import os
import shutil
from pathlib import Path
from typing import Any

from feltlab import processes
from feltlab.commands import run
from release_lab import Lab, wait_until
from release_managed import roster

FLANNEL = {
    "Network": "10.80.0.0/16", "Backend": {"Type": "vxlan", "VNI": 9, "MTU": 1400, "GBP": True, "Learning": True},
}
FLAGS = [
    "--name", "shop1", "--network", "10.80.0.0/16", "--subnet", "10.80.1.0/24", "--iface", "eth0",
    "--device", "overlay0", "--ip-masq", "--blackhole", "--no-udp-checksum",
    "--allow-from", "192.0.2.0/24", "--allow-from", "198.51.100.0/24",
]
# Nothing answers there, so shop1 has to find shop2 elsewhere, and stores that path.
PUBLISHED = "203.0.113.2"
FAKES = Path(__file__).resolve().parent.parent / "Runtimes"
# The lab starts feltd itself, once the file `started` exists.
SYSTEMCTL = """#!/bin/sh
case "$*" in
start*feltd.service) touch "${0%/*}/started" ;;
is-active*feltd.service) test -e "${0%/*}/started" ;;
esac
"""
WEB = {
    "Id": "ad6b1cd26eb556dec29e214c5414df98286daf9c1e0e4cfed9d56aef58e3bb67",
    "State": {"Running": True},
    "Config": {"Labels": {
        "com.docker.compose.project": "blog", "com.docker.compose.service": "web",
        "com.docker.compose.project.working_dir": "/srv/blog",
        "com.docker.compose.project.config_files": "/srv/blog/compose.yaml",
    }},
}
# The fake Docker, whose container belongs to a Compose project.
DOCKER = f"""#!/bin/sh
[ "$1 $2" = 'container inspect' ] || exec '{FAKES}/docker' "$@"
echo '{json.dumps([WEB])}'
"""


class Installation:
    """The first machine with a package's folders, so that no file names a folder of the lab. systemd and Docker are
    fakes."""

    def __init__(self, lab: Lab) -> None:
        self.lab, self.etc, self.tools = lab, lab.home(1) / "etc", lab.home(1) / "tools"
        run("cp", "-a", "/etc", str(self.etc))
        (self.etc / "machine-id").write_text("")
        for own in ["felt", "docker"]:
            shutil.rmtree(self.etc / own, ignore_errors=True)
        (self.etc / "default/feltd").unlink(missing_ok=True)
        for folder in [self.tools, lab.state(1), lab.socket(1).parent]:
            folder.mkdir()
        for name, script in {"systemctl": SYSTEMCTL, "systemd-sysusers": "#!/bin/sh\n", "docker": DOCKER}.items():
            (self.tools / name).write_text(script)
            (self.tools / name).chmod(0o700)

    def command(self, program: str, *words: str) -> list[str]:
        lab = self.lab
        script = f"""
            mount --bind {self.etc} /etc
            for folder in /run /var/lib; do mount -t tmpfs none $folder; done
            mkdir -p /run/systemd/system /run/felt /run/flannel /var/lib/felt
            mount --bind {lab.socket(1).parent} /run/felt
            mount --bind {lab.home(1)} /run/flannel
            mount --bind {lab.state(1)} /var/lib/felt
            exec "$@"
        """
        variables = [f"PATH={self.tools}:{os.environ['PATH']}", f"FAKE_RUNTIME={self.tools}"]
        variables.append("DOCKER_HOST=unix:///run/none")
        return lab.on(1, "sh", "-ec", script, "sh", "env", *variables, lab.programs / program, *words)

    def leasectl(self, *words: str, text: str = "") -> str:
        return run(*self.command("leasectl", *words), text=text)

    def up(self, *flags: str) -> None:
        up = processes.start(self.command("feltd", "up", *flags), self.lab.folder / "up.log")
        self.lab.running[1, "up"] = up
        wait_until("feltd up has started the service", (self.tools / "started").exists)
        self.lab.spawn(1, "feltd", "--config", self.etc / "felt/feltd.json")
        assert up.wait(90) == 0, "feltd up has failed"


def start(lab: Lab, settings: Path) -> None:
    lab.spawn(1, "feltd", "--config", settings, "--join-timeout", "1")
    wait_until("shop1 is ready", lambda: lab.is_ready(1))


def copy_state(source: Path, target: Path) -> None:
    shutil.rmtree(target, ignore_errors=True)
    shutil.copytree(source, target, ignore=shutil.ignore_patterns("*lock", "*-shm"))


def applied_settings(lab: Lab) -> dict[str, Any]:
    """What the running feltd has made of feltd.json and imported.json."""
    status = lab.json(1, "status")
    [link] = json.loads(run("ip", "-n", lab.space(1), "-json", "-details", "link", "show", "type", "vxlan"))
    routes = json.loads(run("ip", "-n", lab.space(1), "-json", "route", "show", "type", "blackhole"))
    rules = run(*lab.on(1, "nft", "list", "ruleset"))
    return {key: status[key] for key in ["cluster", "node", "nodeID", "lease"]} | {
        "device": link["ifname"], "mtu": link["mtu"],
        "vxlan": {key: link["linkinfo"]["info_data"].get(key) for key in ["id", "link", "gbp", "learning", "udp_csum"]},
        "blackholes": sorted(route["dst"] for route in routes),
        "admitted": [block for block in ["192.0.2.0/24", "198.51.100.0/24"] if block in rules],
        "masquerades": "FLANNEL_IPMASQ=true" in (lab.home(1) / "subnet.env").read_text(),
    }


def local_recovery(lab: Lab, code: str) -> list[str]:
    """The rules that going back to the backup's roster would add or remove."""
    printed = lab.leasectl(1, "access", "recover", "--local", "--dry-run", "--force", "-", text=code)
    return [line.strip() for line in printed.splitlines() if "`allow " in line]


def record_runtime(machine: Installation, folder: Path) -> None:
    """--compose removes `runtime-network`, so no state directory has all three files."""
    lab = machine.lab
    machine.leasectl("network", "docker", "--name", "shops")
    shutil.copyfile(lab.state(1) / "runtime-network", folder / "files/runtime-network")

    # The MTU changes while a container knows the network by its ID.
    (machine.tools / "containers").write_text("blog-web-1")
    (machine.tools / "mode-blog-web-1").write_text("3da41168385b")
    (lab.home(1) / "later.env").write_text((lab.home(1) / "subnet.env").read_text().replace("MTU=1350", "MTU=1300"))
    machine.leasectl("network", "docker", "--name", "shops", "--subnet-file", "/run/flannel/later.env")
    shutil.move(lab.state(1) / "network-backlog", folder / "network-backlog")

    machine.leasectl("network", "docker", "--compose", "--daemon-file", "/etc/docker/shops.json")
    shutil.move(lab.state(1) / "compose-pool", folder / "files/compose-pool")


def record_alerts(lab: Lab, folder: Path) -> None:
    """shop2 is down, and the message about that cannot be delivered."""
    processes.stop([lab.running[2, "feltd"]])
    wait_until("shop2 is down", lambda: any(one["liveness"] == "unreachable" for one in lab.json(1, "members")))
    file = lab.home(1) / "alerts.json"
    lab.spawn(1, "leasectl", "alert", "--socket", lab.socket(1), "--state-dir", file.parent, "--after", "0",
              "--run", "false")
    wait_until("the message waits", lambda: json.loads(file.read_text())["outbox"])
    processes.stop([lab.running[1, "leasectl"]])
    shutil.copyfile(file, folder / "alerts.json")


def record(lab: Lab, folder: Path) -> None:
    """shop1 has moved from flannel. It is the admin, and was restored from a backup that lacks the last rule."""
    (folder / "files").mkdir(parents=True, exist_ok=True)
    machine = Installation(lab)
    etcd = json.dumps({"/coreos.com/network/config": FLANNEL})
    machine.leasectl("import", "--format", "flannel-etcd", "--settings-only", "-", text=etcd)
    machine.up(*FLAGS)
    settings = Path(shutil.copyfile(machine.etc / "felt/feltd.json", folder / "files/feltd.json"))
    record_runtime(machine, folder)

    token = lab.leasectl(1, "token").strip()
    lab.spawn(2, "feltd", "--name", "shop2", "--join", token, "--gbp", "--public-ip", PUBLISHED)
    wait_until("shop1 has stored its path to shop2", lambda: (lab.state(1) / "paths").read_text())
    code = lab.enable_access(1)
    lab.stop(1)
    copy_state(lab.state(1), lab.home(1) / "backup")
    start(lab, settings)
    lab.leasectl(1, "allow", "shop2", "shop1", "tcp/22", "--wait")
    lab.stop(1)
    copy_state(lab.home(1) / "backup", lab.state(1))
    start(lab, settings)
    wait_until("shop1 has the later roster", lambda: len(roster(lab, 1)["rules"]) == 2)
    wait_until("shop1 keeps the backup's roster", (lab.state(1) / "roster.backup").exists)

    contents = {
        "settings": applied_settings(lab), "roster": roster(lab, 1), "recoveryCode": code,
        "localRecovery": local_recovery(lab, code),
    }
    assert contents["localRecovery"], "the backup's roster lacks a rule"
    (folder / "files/contents.json").write_text(json.dumps(contents, indent=1) + "\n")
    lab.stop(1)
    copy_state(lab.state(1), folder / "files/state")
    start(lab, settings)
    record_alerts(lab, folder)


def check(lab: Lab, folder: Path) -> None:
    contents = json.loads((folder / "files/contents.json").read_text())

    def expect(key: str, found: object) -> None:
        assert found == contents[key], f"{key} of {folder.name}:\nfound    {found}\nrecorded {contents[key]}"

    lab.state(1).mkdir()
    for file in (folder / "files/state").iterdir():
        shutil.copyfile(file, lab.state(1) / file.name)
    start(lab, Path(shutil.copyfile(folder / "files/feltd.json", lab.home(1) / "feltd.json")))
    expect("settings", applied_settings(lab))
    expect("roster", roster(lab, 1))
    expect("localRecovery", local_recovery(lab, contents["recoveryCode"]))
