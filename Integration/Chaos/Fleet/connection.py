"""Real packets: a TCP connection between two containers that stays open, and echoes full-size segments every second."""

import select
import socket
import struct
import threading
import time
from contextlib import ExitStack

from calls import BLOCK, TCP_THIN_LINEAR_TIMEOUTS, new_socket
from computer import Computer

# In seconds.
CONNECT_TIMEOUT = 5
# Closing such a socket leaves nothing behind that the kernel would keep sending.
NO_LINGER = struct.pack("ii", 1, 0)


class Connection:
    """It is opened again only after a reset, or when one of the containers has been off or has a new address."""

    def __init__(self, caller: Computer, callee: Computer) -> None:
        self.caller, self.callee = caller, callee
        # When each echo was complete.
        self.answers: list[float] = []
        # When the open connection has failed, and how.
        self.resets: list[tuple[float, OSError]] = []
        self.is_over = threading.Event()
        self.thread = threading.Thread(target=self.run)
        self.thread.start()

    @property
    def addresses(self) -> tuple[str, str]:
        return self.caller.container_address, self.callee.container_address

    def run(self) -> None:
        while not self.is_over.is_set():
            addresses = self.addresses
            with ExitStack() as sockets:
                if all(addresses) and (ends := self.connect(addresses[1], sockets)):
                    self.echo(*ends, addresses)
            self.is_over.wait(1)

    def connect(self, address: str, sockets: ExitStack) -> tuple[socket.socket, socket.socket] | None:
        """The client's and the server's end. A failure shows as a gap."""
        listener = sockets.enter_context(new_socket(self.callee.container, address))
        client = sockets.enter_context(new_socket(self.caller.container, address))
        for end in (listener, client):
            end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, NO_LINGER)
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            end.setsockopt(socket.IPPROTO_TCP, TCP_THIN_LINEAR_TIMEOUTS, 1)
        try:
            listener.bind((address, 0))
            listener.listen()
            client.connect_ex(listener.getsockname())
            listener.settimeout(CONNECT_TIMEOUT)
            return client, sockets.enter_context(listener.accept()[0])
        except OSError:
            return None

    def echo(self, client: socket.socket, server: socket.socket, addresses: tuple[str, str]) -> None:
        try:
            while self.carry(client, server, addresses) and self.carry(server, client, addresses):
                self.answers.append(time.monotonic())
                self.is_over.wait(1)
        except OSError as error:
            self.resets.append((time.monotonic(), error))

    def carry(self, sender: socket.socket, receiver: socket.socket, addresses: tuple[str, str]) -> bool:
        """Sends a block and waits for it. False if the connection is no longer wanted."""
        sender.sendall(BLOCK)
        missing = len(BLOCK)
        while missing:
            if self.is_over.is_set() or self.addresses != addresses:
                return False
            # The sender becomes readable only with an error.
            for ready in select.select([sender, receiver], [], [], 1)[0]:
                part = ready.recv(missing)
                if not part:
                    raise ConnectionError("closed")
                missing -= len(part)
        return True

    def close(self) -> None:
        self.is_over.set()
        self.thread.join()
