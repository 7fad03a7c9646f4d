"""Real packets: a datagram a second from one container, which another returns."""

import select
import socket
import threading
import time
from contextlib import suppress

from calls import new_socket
from computer import Computer


class Stream:
    def __init__(self, caller: Computer, callee: Computer) -> None:
        self.callee = callee
        self.sender = new_socket(caller.container, "", socket.SOCK_DGRAM)
        self.echo = new_socket(callee.container, "", socket.SOCK_DGRAM)
        self.echo.bind(("", 0))
        self.start = time.monotonic()
        # When they have arrived.
        self.answers: list[float] = []
        self.is_answered = threading.Event()
        self.is_over = False
        self.thread = threading.Thread(target=self.run)
        self.thread.start()

    def run(self) -> None:
        address, port = "", self.echo.getsockname()[1]
        while not self.is_over:
            # While the callee is off, its last address is called. Errors show as gaps.
            address = self.callee.container_address or address
            with suppress(OSError):
                self.sender.sendto(b"?", (address, port))
            due = time.monotonic() + 1
            while (left := due - time.monotonic()) > 0:
                for ready in select.select([self.sender, self.echo], [], [], left)[0]:
                    with suppress(OSError):
                        self.receive(ready)

    def receive(self, ready: socket.socket) -> None:
        datagram, source = ready.recvfrom(64)
        if ready is self.echo:
            self.echo.sendto(datagram, source)
        else:
            self.answers.append(time.monotonic())
            self.is_answered.set()

    def close(self) -> None:
        self.is_over = True
        self.thread.join()
        self.sender.close()
        self.echo.close()
