"""Makes, enters and removes network namespaces."""

import ctypes
import itertools
import os
import re
import signal
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, TYPE_CHECKING

from feltlab.commands import run, try_run

# Ubuntu 22.04 has Python 3.10, which lacks it.
if TYPE_CHECKING:
    from typing import Self

PREFIX = "feltlab"
CLONE_NEWNET = 0x40000000
NUMBERS = itertools.count()

libc = ctypes.CDLL(None, use_errno=True)


class Namespaces:
    """The namespaces of one lab. Their names begin with this process's ID, so that labs can run side by side."""

    def __init__(self) -> None:
        sweep()
        self.prefix = f"{PREFIX}{os.getpid()}-{next(NUMBERS)}-"
        self.made: list[str] = []

    def __enter__(self) -> "Self":
        return self

    def __exit__(self, *_: object) -> None:
        self.remove()

    def space(self, name: str | int) -> str:
        """The full name, which ip(8) and the functions below take."""
        return f"{self.prefix}{name}"

    def add(self, *spaces: str) -> None:
        self.made += spaces
        run("ip", "-batch", "-", text="\n".join(f"netns add {space}" for space in spaces))

    def remove(self) -> None:
        try_run("ip", "-force", "-batch", "-", text="\n".join(f"netns delete {space}" for space in self.made))


def sweep() -> None:
    """Removes what a killed lab has left."""
    for path in Path("/run/netns").glob(f"{PREFIX}*"):
        maker = re.match(rf"{PREFIX}(\d+)-", path.name)
        if maker and not os.path.exists(f"/proc/{maker[1]}"):
            for pid in try_run("ip", "netns", "pids", path.name).split():
                with suppress(ProcessLookupError):
                    os.kill(int(pid), signal.SIGKILL)
            try_run("ip", "netns", "delete", path.name)


def enter(space: str, mounts: str = "") -> list[str]:
    """The words that run the rest of a command in the namespace. `mounts` is a script whose mounts only it sees."""
    private = ["unshare", "--mount", "sh", "-ec", f'{mounts}\nexec "$@"', "sh"] if mounts else []
    return ["nsenter", f"--net=/run/netns/{space}", *private]


def ip(space: str, *lines: str) -> None:
    run("ip", "-n", space, "-batch", "-", text="\n".join(lines))


@contextmanager
def inside(space: str) -> Iterator[None]:
    """Moves this thread into the namespace. Sockets and processes stay in the one where they were created."""

    def move(namespace: IO[str]) -> None:
        if libc.setns(namespace.fileno(), CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), "setns")

    with open("/proc/thread-self/ns/net") as home, open(f"/run/netns/{space}") as there:
        move(there)
        try:
            yield
        finally:
            move(home)


def has_wireguard() -> bool:
    return bool(try_run("unshare", "--net", "sh", "-c", "ip link add probe type wireguard && echo yes"))
