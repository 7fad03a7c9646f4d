"""Real packets: many calls at once. Those over TCP carry packets of the full size in both directions."""

import asyncio
import itertools
import socket
from collections.abc import Iterable
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from functools import partial

from feltlab.world import Space
from model import UDP_PORT

# Two packets of the full size, and part of a third. From four in flight on, TCP always backs off.
BLOCK = bytes(range(256)) * 12
END = b"<end>"
# Nothing listens there. Felt answers its own names, whichever server is asked.
RESOLVER = ("198.18.255.53", 53)
# Of linux/tcp.h. A sender with few packets in flight then repeats them at even intervals.
TCP_THIN_LINEAR_TIMEOUTS = 16
# In seconds. Handshakes then cross only on links with a delay. On the others their repetitions would keep crossing, but
# only because the lab's machines share one kernel, which rounds their timers to the same instant.
CALLER_GAP = 0.001


@dataclass(frozen=True)
class Call:
    caller: Space
    callee: Space
    address: str
    port: int
    description: str
    # If there is one, it must lead to the address.
    name: str = ""


def new_socket(space: Space, address: str, kind: int = socket.SOCK_STREAM) -> socket.socket:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    made: socket.socket = space.inside(lambda: socket.socket(family, kind))
    made.setblocking(False)
    return made


async def answer(callee: Space, pause: float, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with suppress(OSError, EOFError, asyncio.CancelledError):
        block = await reader.readexactly(len(BLOCK))
        await asyncio.sleep(pause)
        writer.write(block + callee.space.encode() + END)
        # A FIN would be the fourth packet.
        await reader.read()
    writer.close()


async def answer_datagrams(callee: Space, listener: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    while True:
        with suppress(OSError):
            _, sender = await loop.sock_recvfrom(listener, 64)
            listener.sendto(callee.space.encode(), sender)


async def ask_by_datagram(call: Call, is_lossy: bool) -> str:
    """Repeats its question as TCP would."""
    loop = asyncio.get_running_loop()
    with new_socket(call.caller, call.address, socket.SOCK_DGRAM) as caller:
        for attempt in itertools.count():
            caller.sendto(b"?", (call.address, call.port))
            pause = min(2**attempt, 4) if is_lossy else 2**attempt
            with suppress(TimeoutError):
                received = await asyncio.wait_for(loop.sock_recv(caller, 64), pause)
                break
    return "" if received == call.callee.space.encode() else "connects, but gets another answer"


async def resolve(call: Call) -> list[str]:
    labels = b"".join(bytes([len(label)]) + label for label in call.name.encode().split(b"."))
    query = bytes.fromhex("0001 0100 0001 0000 0000 0000") + labels + bytes.fromhex("00 0001 0001")
    loop = asyncio.get_running_loop()
    with new_socket(call.caller, RESOLVER[0], socket.SOCK_DGRAM) as asker:
        await loop.sock_sendto(asker, query, RESOLVER)
        records = (await loop.sock_recv(asker, 1500))[len(query) :]
    # Each has a compressed name, and ends with its address.
    return [socket.inet_ntoa(records[end - 4 : end]) for end in range(16, len(records) + 1, 16)]


async def place(call: Call, seconds: float, is_lossy: bool) -> str:
    stage = "gets no connection"
    loop = asyncio.get_running_loop()
    try:
        async with asyncio.timeout(seconds):
            if call.name:
                stage = f"gets no answer for {call.name}"
                if (found := await resolve(call)) != [call.address]:
                    return f"finds {found} for {call.name}"
            stage = "gets no connection"
            if call.port == UDP_PORT:
                return await ask_by_datagram(call, is_lossy)
            with new_socket(call.caller, call.address) as caller:
                caller.setsockopt(socket.IPPROTO_TCP, TCP_THIN_LINEAR_TIMEOUTS, is_lossy)
                await loop.sock_connect(caller, (call.address, call.port))
                stage = "connects, but gets no large answer"
                await loop.sock_sendall(caller, BLOCK)
                received = b""
                while not received.endswith(END) and (part := await loop.sock_recv(caller, 1 << 16)):
                    received += part
    except OSError:
        return stage
    return "" if received == BLOCK + call.callee.space.encode() + END else "connects, but gets another answer"


async def place_all(calls: list[Call], seconds: float, is_lossy: bool, pause: float) -> list[str]:
    async with AsyncExitStack() as stack:
        for callee, wildcard, port in {(call.callee, "::" if ":" in call.address else "", call.port) for call in calls}:
            listener = new_socket(callee, wildcard, socket.SOCK_DGRAM if port == UDP_PORT else socket.SOCK_STREAM)
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if wildcard:
                listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            listener.bind((wildcard, port))
            if port == UDP_PORT:
                stack.enter_context(listener)
                answering = asyncio.create_task(answer_datagrams(callee, listener))
                stack.push_async_callback(asyncio.wait, [answering])
                stack.callback(answering.cancel)
            else:
                listener.setsockopt(socket.IPPROTO_TCP, TCP_THIN_LINEAR_TIMEOUTS, is_lossy)
                stack.callback((await asyncio.start_server(partial(answer, callee, pause), sock=listener)).close)
        limit = 2 * seconds + pause if pause else seconds
        placed: list[asyncio.Task[str]] = []
        for _, own in itertools.groupby(calls, lambda call: call.caller):
            placed += [asyncio.create_task(place(call, limit, is_lossy)) for call in own]
            await asyncio.sleep(CALLER_GAP)
        return await asyncio.gather(*placed)


def outcomes(calls: Iterable[Call], seconds: float, is_lossy: bool, pause: float = 0) -> dict[Call, str]:
    """What went wrong with each call. Empty if it has passed. The callees answer after the pause.

    On lossy links calls do not back off. Otherwise four packets lost by chance would stall one for minutes."""
    listed = sorted(calls, key=lambda call: call.caller.space)
    return dict(zip(listed, asyncio.run(place_all(listed, seconds, is_lossy, pause)), strict=True))
