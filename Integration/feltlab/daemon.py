"""The command that starts feltd in every lab, with the privileges of the packaged service."""

import base64
import os
import subprocess
from functools import cache
from pathlib import Path

UNIT = Path(__file__).resolve().parents[2] / "Packaging/systemd/feltd.service"


@cache
def confinement(*added: str) -> list[str]:
    """The unit's CapabilityBoundingSet, with any added capabilities, and NoNewPrivileges, as a call of setpriv(1)."""
    settings = [line.partition("=") for line in UNIT.read_text().splitlines()]
    names = " ".join(value for key, _, value in settings if key == "CapabilityBoundingSet").split()
    capabilities = ",".join(["-all", *(f"+{name.removeprefix('CAP_').lower()}" for name in [*names, *added])])
    words = ["setpriv", "--inh-caps=-all", f"--bounding-set={capabilities}"]
    if ("NoNewPrivileges", "=", "yes") in settings:
        words.append("--no-new-privs")
    return words


@cache
def needs_private_libraries(program: str) -> bool:
    """A debug build loads Swift's libraries from the toolchain, which swiftly keeps in a user's private home."""
    started = subprocess.run([*confinement(), program, "--version"], capture_output=True, check=False)
    return b"error while loading shared libraries" in started.stderr


def command(program: str | Path, *flags: str, home: str | Path | None = None) -> list[str]:
    """With a home, feltd keeps `state`, `run` and `subnet.env` in that folder."""
    added = ["CAP_DAC_READ_SEARCH"] if needs_private_libraries(str(program)) else []
    words = [*confinement(*added), str(program), *flags]
    if home:
        words += ["--state-dir", f"{home}/state", "--run-dir", f"{home}/run", "--subnet-file", f"{home}/subnet.env"]
    return words


def backend_flags(backend: str) -> list[str]:
    """The labs call it `default` if no machine names a backend."""
    return [] if backend == "default" else ["--backend", backend]


def socket_path(home: str | Path) -> str:
    return f"{home}/run/feltd.sock"


def write_key(path: Path) -> None:
    """Writes a new file for --key-file."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.touch(0o600)
    path.write_bytes(base64.b64encode(os.urandom(32)))
