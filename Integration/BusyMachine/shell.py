"""Runs commands in a seed's own network namespaces, and writes each one down as a line of shell."""

import contextlib
import os
import shlex
import signal
import subprocess
from pathlib import Path

from feltlab import processes
from feltlab.namespaces import Namespaces, inside


class Shell(Namespaces):
    def __init__(self, folder: Path, iptables: str) -> None:
        super().__init__()
        self.folder = folder
        self.processes: list[subprocess.Popen[bytes]] = []
        # feltd and the runtimes find this variant of iptables, as after `update-alternatives`.
        links, program = folder / "bin", f"/usr/sbin/xtables-{iptables}-multi"
        links.mkdir(parents=True)
        for name in ("iptables", "ip6tables"):
            for suffix in ("", "-save", "-restore"):
                (links / f"{name}{suffix}").symlink_to(program)
        self.environment = os.environ | {"PATH": f"{links}:{os.environ['PATH']}", "XTABLES_LOCKFILE": f"{links}/lock"}
        self.lines = [
            f"mkdir -p {links} && PATH={links}:$PATH",
            f"for name in ip{{,6}}tables{{,-save,-restore}}; do ln -s {program} {links}/$name; done",
        ]

    def remove(self) -> None:
        for process in list(self.processes):
            self.stop(process)
        super().remove()

    @property
    def transcript(self) -> str:
        return "\n".join(self.lines).replace(self.prefix, "").replace(str(self.folder), "/tmp/busy")

    def note(self, text: str) -> None:
        self.lines.append(f"# {text}")

    def path(self, space: str) -> str:
        return f"/run/netns/{self.space(space)}"

    def add_spaces(self, spaces: list[str], settings: dict[str, int]) -> None:
        self.add(*map(self.space, spaces))
        for space in spaces:
            self.write_settings(space, settings)
        sysctl = f"ip netns exec $space sysctl -q {assignments(settings)}"
        self.lines.append(f"for space in {' '.join(spaces)}; do ip netns add $space; {sysctl}; done")

    def set(self, space: str, settings: dict[str, int]) -> None:
        self.write_settings(space, settings)
        self.lines.append(f"ip netns exec {space} sysctl -q {assignments(settings)}")

    def write_settings(self, space: str, settings: dict[str, int]) -> None:
        with self.inside(space):
            for name, value in settings.items():
                Path("/proc/sys/net", name.replace(".", "/")).write_text(str(value))

    def write(self, path: Path, text: str) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        self.lines.append(f"mkdir -p {path.parent} && printf %s {shlex.quote(text)} >{path}")

    def add_program(self, name: str, script: str) -> None:
        """Puts a script before the machine's own program of that name."""
        path = self.folder / "bin" / name
        self.write(path, script)
        path.chmod(0o755)
        self.lines.append(f"chmod +x {path}")

    def ip(self, space: str, commands: list[str], family: int = 4) -> None:
        """Runs commands of ip(8). `netns NAME` in them means one of these namespaces."""
        batch = "\n".join(commands).replace("netns ", f"netns {self.prefix}")
        self.run(space, "ip", f"-{family}", "-batch", "-", text=batch)

    def restore(self, space: str, family: int, table: str, lines: list[str]) -> None:
        """Applies iptables commands to a table."""
        if lines:
            text = "\n".join([f"*{table}", *lines, "COMMIT"])
            self.run(space, f"{iptables(family)}-restore", "--wait", "--noflush", text=text)

    def run(self, space: str, *words: str, text: str | None = None) -> str:
        document = "" if text is None else f" <<'END'\n{text}\nEND"
        self.lines.append(f"ip netns exec {space} {shlex.join(words)}{document}")
        return self.read(space, *words, text=text)

    def read(self, space: str, *words: str, text: str | None = None) -> str:
        """Like `run`, for a command that changes nothing and is not written down."""
        ended = self.attempt(space, *words, text=text)
        if ended.returncode != 0:
            raise RuntimeError(f"{shlex.join(words)} in {space}: {ended.stderr.strip()} {ended.stdout.strip()}")
        return ended.stdout

    def attempt(self, space: str, *words: str, text: str | None = None) -> subprocess.CompletedProcess[str]:
        with self.inside(space):
            return subprocess.run(
                words,
                input=f"{text or ''}\n",
                env=self.environment,
                capture_output=True,
                text=True,
                timeout=120,
                check=False,
            )

    def start(self, space: str, log: Path, *words: str) -> subprocess.Popen[bytes]:
        self.lines.append(f"ip netns exec {space} {shlex.join(words)} &")
        with self.inside(space):
            process = processes.start(words, log, env=self.environment, start_new_session=True)
        self.processes.append(process)
        return process

    def stop(self, process: subprocess.Popen[bytes]) -> None:
        """Ends a process and its children."""
        self.processes.remove(process)
        process.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(10)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()

    def inside(self, space: str) -> contextlib.AbstractContextManager[None]:
        return inside(self.space(space))


def assignments(settings: dict[str, int]) -> str:
    return " ".join(f"net.{name}={value}" for name, value in settings.items())


def iptables(family: int) -> str:
    return "iptables" if family == 4 else "ip6tables"
