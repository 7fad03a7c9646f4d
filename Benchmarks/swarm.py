"""Connects an overlay's ends with Docker Swarm's overlay network, without its encryption."""

import os
import shutil
import tarfile
from pathlib import Path

from feltlab.commands import run, try_run
from feltlab.world import wait_for
from overlay import ENDS, RECEIVER, SENDER, Overlay
from pair import NETWORK

# The folders into which dockerd and containerd write. Each machine gets empty ones.
PRIVATE_FOLDERS = ("/run", "/etc/docker", "/opt")
CGROUPS = Path("/sys/fs/cgroup")


class Docker:
    """One machine's dockerd. It is the first process of a PID namespace, so its containers end with it."""

    def __init__(self, overlay: Overlay, node: int) -> None:
        self.overlay, self.node = overlay, node
        self.host = f"unix://{overlay.folder}/docker{node}.sock"
        cgroup = overlay.network.space(node)
        overlay.stack.callback(wait_for, lambda: remove_cgroups(cgroup), 10)
        mounts = "\n".join(f"mount -t tmpfs private {folder}" for folder in PRIVATE_FOLDERS if os.path.isdir(folder))
        words = ["unshare", "--pid", "--kill-child", "--mount-proc", "dockerd", "--host", self.host]
        words += ["--data-root", "/run/data", "--storage-driver", "vfs"]
        words += ["--exec-opt", "native.cgroupdriver=cgroupfs", "--cgroup-parent", f"/{cgroup}"]
        parent = overlay.start(node, words, mounts)
        wait_for(self.start_problem, 30)
        overlay.daemons[node] = int(run("pgrep", "--parent", str(parent.pid)))

    def start_problem(self) -> str:
        answers = try_run("docker", "--host", self.host, "ps")
        return "" if answers else f"dockerd does not answer:\n{self.overlay.logs()}"

    def run(self, line: str) -> str:
        return run("timeout", "60", "docker", "--host", self.host, *line.split()).strip()

    def add_container(self, image: Path) -> None:
        """Gives the container's namespace the name that the other setups' containers have."""
        self.run(f"import {image} bench")
        self.run(f"run --detach --network bench --ip 10.244.{self.node}.2 bench /busybox sleep 86400")
        # The container's parent is containerd's shim, which dockerd has adopted.
        children = run("pgrep", "--delimiter", ",", "--parent", str(self.overlay.daemons[self.node])).strip()
        pid = run("pgrep", "--parent", children, "--exact", "busybox")
        pod = self.overlay.pair.pod(self.node)
        self.overlay.network.made.append(pod)
        run("ip", "netns", "attach", pod, pid.strip())


def remove_cgroups(name: str) -> str:
    """Returns the problem if a cgroup still has processes. Version 2 has one hierarchy, and version 1 has many."""
    try:
        for top in [CGROUPS / name, *CGROUPS.glob(f"*/{name}")]:
            for folder, _, _ in os.walk(top, topdown=False):
                os.rmdir(folder)
    except OSError as error:
        return str(error)
    return ""


def start_swarm(overlay: Overlay) -> None:
    """The sender is the manager. Needs dockerd, and a statically linked busybox."""
    image = overlay.folder / "image.tar"
    with tarfile.open(image, "w", dereference=True) as archive:
        archive.add(shutil.which("busybox") or "busybox", "busybox")
    dockers = {node: Docker(overlay, node) for node in ENDS}
    manager, address = dockers[SENDER], overlay.network.address(SENDER)
    manager.run(f"swarm init --advertise-addr {address}")
    dockers[RECEIVER].run(f"swarm join --token {manager.run('swarm join-token --quiet worker')} {address}")
    manager.run(f"network create --driver overlay --attachable --subnet {NETWORK} bench")
    for docker in dockers.values():
        docker.add_container(image)
    overlay.await_containers()
