"""Answers WireGuard's generic netlink requests (linux/wireguard.h) for wireguard-go. See wireguard_shim.c."""

import errno
import ipaddress
import socket
import struct
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from wireguard_go import Settings, WireGuardGo

# struct nlmsghdr: length, type, flags, sequence, port.
HEADER = struct.Struct("IHHII")
# struct genlmsghdr: command, version.
GENERIC_HEADER = struct.Struct("BBxx")
NLMSG_ERROR, NLMSG_DONE, GENL_ID_CTRL = 2, 3, 16
NLA_F_NESTED, NLA_TYPE_MASK = 0x8000, 0x3FFF
CTRL_ATTR_FAMILY_ID = 1
# The number of the family "wireguard". The kernel would choose any free one.
FAMILY = 100
GET_DEVICE = 0
PRIVATE_KEY, LISTEN_PORT, PEERS = 3, 6, 8
PUBLIC_KEY, FLAGS, ENDPOINT, KEEPALIVE, LAST_HANDSHAKE, RX_BYTES, TX_BYTES, ALLOWED_IPS = 1, 3, 4, 5, 6, 7, 8, 9
IP_FAMILY, IP_ADDRESS, IP_PREFIX = 1, 2, 3
PEER_FLAGS = {"remove": 1, "replace_allowed_ips": 2}
# The attribute and the layout of each number that a peer reports.
PEER_NUMBERS = {
    "persistent_keepalive_interval": (KEEPALIVE, "H"),
    "last_handshake_time_sec": (LAST_HANDSHAKE, "q8x"),
    "rx_bytes": (RX_BYTES, "Q"),
    "tx_bytes": (TX_BYTES, "Q"),
}


def attribute(kind: int, value: bytes) -> bytes:
    return struct.pack("HH", 4 + len(value), kind) + value + bytes(-len(value) % 4)


def nest(kind: int, parts: list[bytes]) -> bytes:
    return attribute(kind | NLA_F_NESTED, b"".join(parts))


def attributes(data: bytes) -> Iterator[tuple[int, bytes]]:
    while data:
        length, kind = struct.unpack_from("HH", data)
        yield kind & NLA_TYPE_MASK, data[4:length]
        data = data[length + -length % 4 :]


def number(value: bytes) -> int:
    return struct.unpack({1: "B", 2: "H", 4: "I"}[len(value)], value)[0]


def encode_endpoint(text: str) -> bytes:
    """Returns a sockaddr_in or a sockaddr_in6."""
    host, _, port = text.rpartition(":")
    address = ipaddress.ip_address(host.strip("[]"))
    if address.version == 4:
        return struct.pack("H", socket.AF_INET) + struct.pack("!H4s8x", int(port), address.packed)
    return struct.pack("H", socket.AF_INET6) + struct.pack("!H4x16s4x", int(port), address.packed)


def decode_endpoint(value: bytes) -> str:
    port = int.from_bytes(value[2:4], "big")
    if number(value[:2]) == socket.AF_INET:
        return f"{ipaddress.ip_address(value[4:8])}:{port}"
    return f"[{ipaddress.ip_address(value[8:24])}]:{port}"


def encode_subnet(text: str) -> bytes:
    subnet = ipaddress.ip_network(text)
    family = attribute(IP_FAMILY, struct.pack("H", socket.AF_INET if subnet.version == 4 else socket.AF_INET6))
    address = attribute(IP_ADDRESS, subnet.network_address.packed)
    return nest(0, [family, address, attribute(IP_PREFIX, bytes([subnet.prefixlen]))])


def encode_peer(settings: Settings) -> bytes:
    parts = [nest(ALLOWED_IPS, [encode_subnet(value) for key, value in settings if key == "allowed_ip"])]
    for key, value in settings:
        if key == "public_key":
            parts.append(attribute(PUBLIC_KEY, bytes.fromhex(value)))
        elif key == "endpoint":
            parts.append(attribute(ENDPOINT, encode_endpoint(value)))
        elif key in PEER_NUMBERS:
            kind, layout = PEER_NUMBERS[key]
            parts.append(attribute(kind, struct.pack(layout, int(value))))
    return nest(0, parts)


def decode_peer(data: bytes) -> Settings:
    fields = dict(attributes(data))
    settings = [("public_key", fields[PUBLIC_KEY].hex())]
    settings += [(key, "true") for key, bit in PEER_FLAGS.items() if number(fields.get(FLAGS, b"\0")) & bit]
    if ENDPOINT in fields:
        settings.append(("endpoint", decode_endpoint(fields[ENDPOINT])))
    if KEEPALIVE in fields:
        settings.append(("persistent_keepalive_interval", str(number(fields[KEEPALIVE]))))
    for _, entry in attributes(fields.get(ALLOWED_IPS, b"")):
        subnet = dict(attributes(entry))
        settings.append(("allowed_ip", f"{ipaddress.ip_address(subnet[IP_ADDRESS])}/{number(subnet[IP_PREFIX])}"))
    return settings


def encode_device(settings: Settings) -> bytes:
    device = b""
    peers: list[Settings] = []
    for key, value in settings:
        if key == "private_key":
            device += attribute(PRIVATE_KEY, bytes.fromhex(value))
        elif key == "listen_port":
            device += attribute(LISTEN_PORT, struct.pack("H", int(value)))
        elif key == "public_key":
            peers.append([(key, value)])
        elif peers:
            peers[-1].append((key, value))
    return device + nest(PEERS, [encode_peer(peer) for peer in peers])


def decode_device(data: bytes) -> Settings:
    fields = dict(attributes(data))
    settings = []
    if PRIVATE_KEY in fields:
        settings.append(("private_key", fields[PRIVATE_KEY].hex()))
    if LISTEN_PORT in fields:
        settings.append(("listen_port", str(number(fields[LISTEN_PORT]))))
    for _, peer in attributes(fields.get(PEERS, b"")):
        settings += decode_peer(peer)
    return settings


def answer(request: bytes, device: WireGuardGo) -> bytes:
    length, family, _, sequence, _ = HEADER.unpack_from(request)
    command, _ = GENERIC_HEADER.unpack_from(request, HEADER.size)
    generic_header = GENERIC_HEADER.pack(command, 1)

    def message(kind: int, body: bytes) -> bytes:
        return HEADER.pack(HEADER.size + len(body), kind, 0, sequence, 0) + body

    if family == GENL_ID_CTRL:
        return message(family, generic_header + attribute(CTRL_ATTR_FAMILY_ID, struct.pack("H", FAMILY)))
    code = 0
    try:
        if command == GET_DEVICE:
            return message(family, generic_header + encode_device(device.get())) + message(NLMSG_DONE, bytes(4))
        device.set(decode_device(request[HEADER.size + GENERIC_HEADER.size : length]))
    except OSError as error:
        code = error.errno or errno.EIO
    return message(NLMSG_ERROR, struct.pack("i", -code) + request[: HEADER.size])


@contextmanager
def translator(path: Path, device: WireGuardGo) -> Iterator[None]:
    """Listens at the path, in threads of this process."""

    def serve(connection: socket.socket) -> None:
        with connection, suppress(ConnectionError):
            while request := connection.recv(1 << 16):
                connection.send(answer(request, device))

    def accept() -> None:
        with suppress(OSError):  # The listener was shut down.
            while True:
                threading.Thread(target=serve, args=[listener.accept()[0]], daemon=True).start()

    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(str(path))
        listener.listen()
        threading.Thread(target=accept, daemon=True).start()
        try:
            yield
        finally:
            listener.shutdown(socket.SHUT_RDWR)
