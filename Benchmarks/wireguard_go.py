"""Runs wireguard-go, and talks to it in its text protocol (wireguard.com/xplatform)."""

import socket
from pathlib import Path

from feltlab.namespaces import ip
from feltlab.world import wait_for
from overlay import Overlay

DEVICE = "flannel-wg"
# Keys and values in the protocol's order: first the device's, then each peer's, beginning with `public_key`.
Settings = list[tuple[str, str]]


class WireGuardGo:
    """One machine's device. It is up, and ends with the overlay."""

    def __init__(self, overlay: Overlay, node: int, rivals: Path, port: int) -> None:
        # The control socket has a fixed path, so each process gets its own /run.
        private = overlay.folder / f"run{node}"
        private.mkdir()
        self.socket = private / "wireguard" / f"{DEVICE}.sock"
        words = [f"{rivals}/wireguard-go", "--foreground", DEVICE]
        self.process = overlay.start(node, words, mounts=f"mount --bind {private} /run")
        wait_for(lambda: "" if self.socket.exists() else "wireguard-go has not started", 10)
        self.set([("listen_port", str(port))])
        ip(overlay.network.space(node), f"link set {DEVICE} up")

    def get(self) -> Settings:
        return self.ask([("get", "1")])

    def set(self, settings: Settings) -> None:
        self.ask([("set", "1"), *settings])

    def ask(self, request: Settings) -> Settings:
        """Raises OSError if wireguard-go refuses."""
        answer = []
        with socket.socket(socket.AF_UNIX) as connection, connection.makefile() as lines:
            connection.settimeout(10)
            connection.connect(str(self.socket))
            connection.sendall("".join(f"{key}={value}\n" for key, value in request).encode() + b"\n")
            while line := lines.readline().strip():
                key, _, value = line.partition("=")
                answer.append((key, value))
        if not answer:
            raise ConnectionResetError("wireguard-go has ended")
        if code := abs(int(answer.pop()[1])):
            raise OSError(code, "wireguard-go refuses the request")
        return answer
