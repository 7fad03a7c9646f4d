"""Invents the machines of a large cluster, and writes their signed records and lists of names as feltd stores them."""

import base64
import hashlib
import random
import struct
from collections.abc import Iterator
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

NETWORK = IPv4Network("10.128.0.0/12")
# The lab answers pings for the first block, and drops all packets for the second.
ANSWERING, SILENT = IPv4Network("198.18.0.0/16"), IPv4Network("198.19.0.0/16")
ROLES = ["db", "web", "shop", "edge", "kiosk", "worker", "warehouse", "build-runner", "telemetry-gateway"]
PLACES = ["", "-ams", "-oslo", "-lisbon", "-eu-central", "-san-francisco", "-buenos-aires-north"]
DOMAINS = ["", "", "", ".lan", ".prod.example.com"]
SERVICES = ["db", "api", "till", "redis", "grafana", "postgres", "node-exporter", "checkout-frontend", "queue_worker"]
# The tags of a record's fields (RecordCoding.swift).
NAME, ENDPOINT, PUBLIC_IP, TUNNEL, CLAIM = 1, 5, 6, 7, 8
RECORD_HEADER_BYTES = 65
GOSSIP_PORT = 8473


@dataclass(frozen=True)
class Peer:
    name: str
    role: str
    address: IPv4Address
    subnet: IPv4Network
    containers: list[str]
    key: Ed25519PrivateKey

    @property
    def label(self) -> str:
        return self.name.partition(".")[0]

    @property
    def public_key(self) -> bytes:
        return self.key.public_key().public_bytes(Encoding.Raw, PublicFormat.Raw)

    @property
    def node_id(self) -> bytes:
        return hashlib.sha256(self.public_key).digest()[:16]

    @property
    def hardware_address(self) -> bytes:
        return b"\2" + self.node_id[:5]

    def sign(self, body: bytes, cluster: str) -> bytes:
        return self.key.sign(bytes.fromhex(cluster) + body)


def invent(count: int, names: int, chance: random.Random) -> list[Peer]:
    """Returns peers that have `names` containers among them. The first 16 subnets stay free."""
    subnets = chance.sample(list(NETWORK.subnets(new_prefix=24))[16:], count)
    peers = []
    for number, subnet in enumerate(subnets, 1):
        role = chance.choice(ROLES)
        name = f"{role}{chance.choice(PLACES)}-{number}{chance.choice(DOMAINS)}"
        block = SILENT if chance.random() < 0.1 else ANSWERING
        key = Ed25519PrivateKey.from_private_bytes(chance.randbytes(32))
        peers.append(Peer(name, role, block[number], subnet, [], key))
    for number in range(names):
        containers, service = chance.choice(peers).containers, chance.choice(SERVICES)
        is_common = service not in containers and chance.random() < 0.3
        containers.append(service if is_common else f"{service}-{number}")
    return peers


def fields(record: bytes) -> Iterator[tuple[int, bytes]]:
    rest = record[RECORD_HEADER_BYTES:]
    while rest:
        tag, length = struct.unpack_from("!BH", rest)
        yield tag, rest[3:3 + length]
        rest = rest[3 + length:]


def record(peer: Peer, model: bytes, cluster: str) -> dict[str, object]:
    """An entry for `leasectl import`: a real machine's record, with the peer's identity, name and addresses."""
    values = dict(fields(model))
    values[NAME] = bytes([len(peer.name)]) + peer.name.encode()
    values[PUBLIC_IP] = b"\4" + peer.address.packed
    values[ENDPOINT] = values[PUBLIC_IP] + struct.pack("!H", GOSSIP_PORT)
    values[TUNNEL] = values[TUNNEL][:-6] + peer.hardware_address
    values[CLAIM] = peer.subnet.network_address.packed + values[CLAIM][4:]
    body = model[:1] + peer.node_id + peer.public_key + struct.pack("!QQ", 1, 1)
    body += b"".join(struct.pack("!BH", tag, len(value)) + value for tag, value in values.items())
    signature = base64.b64encode(peer.sign(body, cluster)).decode()
    return {"body": base64.b64encode(body).decode(), "signature": signature, "incarnation": 1}


def checksum(data: bytes) -> int:
    """Folds the bytes with SplitMix64, as NameSnapshot.swift does."""
    value, mask = 0, (1 << 64) - 1
    for byte in data:
        value = ((value ^ byte) + 0x9E3779B97F4A7C15) & mask
        value = (value ^ value >> 30) * 0xBF58476D1CE4E5B9 & mask
        value = (value ^ value >> 27) * 0x94D049BB133111EB & mask
        value ^= value >> 31
    return value


def name_list(peer: Peer, cluster: str) -> bytes:
    """See NameList.swift and SignedDocument.swift."""
    body = b"".join(b"\4" + peer.subnet[2 + index % 250].packed + bytes([len(name)]) + name.encode()
                    for index, name in enumerate(peer.containers)) + b"\0"
    stamp = b"\1" + peer.node_id + struct.pack("!QQII", 1, 1, checksum(body) & 0xFFFFFFFF, len(body))
    return stamp + peer.sign(b"felt document" + stamp + body, cluster) + body


def name_archive(peers: list[Peer], cluster: str) -> bytes:
    """The file in which feltd keeps the peers' names across a boot."""
    lists = [name_list(peer, cluster) for peer in peers if peer.containers]
    content = b"".join(struct.pack("!BI", 1, len(encoded)) + encoded for encoded in lists)
    return struct.pack("!BQ", 1, checksum(content)) + content


def access_file(peers: list[Peer], rules: int, chance: random.Random) -> str:
    """A file for `access apply`, with a group for each role. Half of the rules' ends are single machines."""
    members: dict[str, list[str]] = {"office": ["n1", "n2"]}
    for peer in peers:
        members.setdefault(f"{peer.role}s", []).append(peer.name)

    def end() -> str:
        return chance.choice(peers).name if chance.random() < 0.5 else chance.choice(list(members))

    lines = [f"group {group} = {' '.join(names)}" for group, names in members.items()] + ["allow all office icmp"]
    for _ in range(rules):
        port = chance.randrange(1_024, 30_000)
        services = chance.choice([f"tcp/{port}", f"udp/{port}", f"tcp/{port}-{port + 20}", f"tcp/443,tcp/{port},icmp"])
        receiver = "office" if chance.random() < 0.3 else end()
        lines.append(f"allow {end()} {receiver} {services}")
    return "\n".join(lines) + "\n"
