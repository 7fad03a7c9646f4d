"""Builds and reads IP packets."""

import struct
from dataclasses import dataclass, replace
from ipaddress import IPv4Address, IPv6Address, ip_address

Address = IPv4Address | IPv6Address

ICMP, IGMP, TCP, UDP, ICMPV6 = 1, 2, 6, 17, 58
HOP_BY_HOP, FRAGMENT, DESTINATION_OPTIONS = 0, 44, 60
FIN, SYN, RST, ACK = 1, 2, 4, 16
ETHERTYPES = {4: 0x0800, 6: 0x86DD}
VXLAN_PORT = 8472
CHECKSUM_OFFSETS = {ICMP: 2, TCP: 16, UDP: 6, ICMPV6: 2}


@dataclass(frozen=True)
class Packet:
    source: Address
    destination: Address
    protocol: int
    # All that follows the IP header and its extensions.
    body: bytes
    hops: int = 64
    dscp: int = 0
    # IPv4 options, or an IPv6 extension header of this type.
    extension: int | None = None
    # A fragment's identifier, its offset in bytes, and whether more follow.
    fragment: tuple[int, int, bool] | None = None

    @property
    def ports(self) -> tuple[int, ...]:
        """Empty if the packet has none."""
        is_first = self.fragment is None or self.fragment[1] == 0
        has_ports = self.protocol in (TCP, UDP) and is_first and len(self.body) >= 4
        return struct.unpack("!HH", self.body[:4]) if has_ports else ()


def checksum(data: bytes) -> bytes:
    """RFC 1071."""
    return (0xFFFF - int.from_bytes(data + bytes(len(data) % 2)) % 0xFFFF).to_bytes(2)


def with_checksum(packet: Packet) -> Packet:
    offset = CHECKSUM_OFFSETS.get(packet.protocol)
    if offset is None:
        return packet
    pseudo = packet.source.packed + packet.destination.packed + struct.pack("!HH", packet.protocol, len(packet.body))
    before, after = packet.body[:offset], packet.body[offset + 2 :]
    covered = before + after if packet.protocol == ICMP else pseudo + before + after
    return replace(packet, body=before + checksum(covered) + after)


def tcp(ports: tuple[int, ...], flags: int, sequence: int, acknowledged: int, data: bytes = b"") -> bytes:
    """A SYN announces a segment size of 1460."""
    options = b"\x02\x04\x05\xb4" if flags & SYN else b""
    words = 5 + len(options) // 4
    return struct.pack("!HHIIBBHI", *ports, sequence, acknowledged, words << 4, flags, 60_000, 0) + options + data


def udp(ports: tuple[int, ...], data: bytes) -> bytes:
    return struct.pack("!HHHH", *ports, 8 + len(data), 0) + data


def query(name: str) -> bytes:
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    return struct.pack("!6H", 1, 0x0100, 1, 0, 0, 0) + labels + b"\0\0\1\0\1"


def encode(packet: Packet) -> bytes:
    addresses = packet.source.packed + packet.destination.packed
    identifier, offset, has_more = packet.fragment or (1, 0, False)
    if packet.source.version == 4:
        options = b"" if packet.extension is None else b"\1\1\1\0"
        size = 20 + len(options)
        fields = (size + len(packet.body), identifier, has_more << 13 | offset // 8, packet.hops, packet.protocol)
        start = struct.pack("!BBHHHBB", 0x40 | size // 4, 0, *fields)
        return start + checksum(start + addresses + options) + addresses + options + packet.body
    protocol, rest = packet.protocol, packet.body
    if packet.fragment:
        rest = struct.pack("!BxHI", protocol, offset | has_more, identifier) + rest
        protocol = FRAGMENT
    if packet.extension is not None:
        rest = bytes([protocol, 0, 1, 4, 0, 0, 0, 0]) + rest
        protocol = packet.extension
    return struct.pack("!IHBB", 6 << 28, len(rest), protocol, packet.hops) + addresses + rest


def decode(data: bytes) -> Packet:
    """Leaves out options and extension headers, and a fragment's identifier."""
    if data[0] >> 4 == 4:
        length, position, hops, protocol = struct.unpack("!2xH2xHBB", data[:10])
        fragment = (0, (position & 0x1FFF) * 8, bool(position & 0x2000)) if position & 0x3FFF else None
        body = data[(data[0] & 15) * 4 : length]
        source, destination = ip_address(data[12:16]), ip_address(data[16:20])
        return Packet(source, destination, protocol, body, hops, dscp=data[1] >> 2, fragment=fragment)
    protocol, body, fragment = data[6], data[40:], None
    while protocol in (HOP_BY_HOP, FRAGMENT, DESTINATION_OPTIONS) and len(body) >= 8:
        if protocol == FRAGMENT:
            fragment = (0, int.from_bytes(body[2:4]) & ~7, bool(body[3] & 1))
        protocol, body = body[0], body[8:]
    source, destination = ip_address(data[8:24]), ip_address(data[24:40])
    dscp = int.from_bytes(data[:2]) >> 6 & 63
    return Packet(source, destination, protocol, body, hops=data[7], dscp=dscp, fragment=fragment)


def frame(destination: str, ethertype: int, payload: bytes) -> bytes:
    return bytes.fromhex(destination.replace(":", "") + "0200000000aa") + ethertype.to_bytes(2) + payload
