"""Connects an overlay's containers with Felt or with a rival. Each function returns when packets pass."""

import base64
import json
from pathlib import Path

from feltlab.commands import run
from feltlab.felt import Felt
from overlay import ENDS, Overlay
from wireguard_go import DEVICE, WireGuardGo
from wireguard_netlink import translator

# Where unpack-rivals puts nebula, nebula-cert and wireguard-go.
RIVALS = Path(__file__).resolve().parents[1] / ".build/rivals/usr/bin"
# The port that feltd gives WireGuard behind gossip's default port.
WIREGUARD_PORT = 61473
NEBULA_PORT = 4242
# The largest packet that fits Ethernet after IPv4, UDP, and the header and tag of Nebula or WireGuard.
TUNNEL_MTU = 1440
# A second header and tag.
NEBULA_RELAY_OVERHEAD = 32


def subnet(node: int) -> str:
    return f"10.244.{node}.0/24"


def other_end(node: int) -> int:
    return sum(ENDS) - node


def start_felt(overlay: Overlay, programs: dict[int, str], *flags: str) -> Felt:
    """`programs` has each machine's feltd. With relays, wireguard-go stands in for the kernel's WireGuard."""
    felt = Felt(overlay.network, str(overlay.folder), "")
    for node in overlay.network.nodes:
        felt.binary = programs[node]
        environment = replace_wireguard(overlay, node) if overlay.relays else []
        words = ["env", *environment, *felt.words(node), "--subnet", subnet(node), *flags]
        felt.running[node] = overlay.start(node, words)
        overlay.daemons[node] = felt.running[node].pid
    felt.settle(60)
    for node in ENDS:
        lease = dict(line.split("=") for line in (overlay.folder / f"n{node}/subnet.env").read_text().split())
        overlay.pair.add_container(node, int(lease["FLANNEL_MTU"]))
    overlay.await_containers()
    return felt


def replace_wireguard(overlay: Overlay, node: int) -> list[str]:
    """Starts wireguard-go, and returns the environment in which feltd uses it."""
    shim, socket = overlay.folder / "shim.so", overlay.folder / f"translator{node}"
    if not shim.exists():
        run("gcc", "-O2", "-shared", "-fPIC", "-o", str(shim), str(Path(__file__).with_name("wireguard_shim.c")))
    overlay.stack.enter_context(translator(socket, WireGuardGo(overlay, node, RIVALS, WIREGUARD_PORT)))
    # The kernel's WireGuard sends and receives single datagrams. wireguard-go would exchange whole batches with feltd.
    overlay.pair.run(node, "ethtool -K lo tx-udp-segmentation off")
    return [f"LD_PRELOAD={shim}", f"WIREGUARD_TRANSLATOR={socket}"]


def start_wireguard_go(overlay: Overlay) -> None:
    """A direct tunnel between the ends."""
    private_keys = {node: run("wg", "genkey") for node in ENDS}
    for node in ENDS:
        peer = other_end(node)
        device = WireGuardGo(overlay, node, RIVALS, WIREGUARD_PORT)
        device.set(
            [
                ("private_key", base64.b64decode(private_keys[node]).hex()),
                ("public_key", base64.b64decode(run("wg", "pubkey", text=private_keys[peer])).hex()),
                ("endpoint", f"{overlay.network.address(peer)}:{WIREGUARD_PORT}"),
                ("allowed_ip", subnet(peer)),
            ]
        )
        overlay.daemons[node] = device.process.pid
        overlay.pair.ip(node, f"link set {DEVICE} mtu {TUNNEL_MTU}", f"route add {subnet(peer)} dev {DEVICE}")
        overlay.pair.add_container(node, TUNNEL_MTU)
    overlay.await_containers()


def start_nebula(overlay: Overlay) -> None:
    """The relays are also the lighthouses. Without relays, the ends know each other's addresses."""
    folder = overlay.folder
    mtu = TUNNEL_MTU - (NEBULA_RELAY_OVERHEAD if overlay.relays else 0)
    run(f"{RIVALS}/nebula-cert", "ca", "-name", "bench", "-out-crt", f"{folder}/ca.crt", "-out-key", f"{folder}/ca.key")
    for node in reversed(overlay.network.nodes):
        run(
            *(f"{RIVALS}/nebula-cert", "sign", "-ca-crt", f"{folder}/ca.crt", "-ca-key", f"{folder}/ca.key"),
            *("-name", f"n{node}", "-networks", f"{nebula_address(node)}/24", "-unsafe-networks", subnet(node)),
            *("-out-crt", f"{folder}/n{node}.crt", "-out-key", f"{folder}/n{node}.key"),
        )
        # JSON is valid YAML.
        file = folder / f"n{node}.yml"
        file.write_text(json.dumps(nebula_configuration(overlay, node, mtu)))
        overlay.daemons[node] = overlay.start(node, [f"{RIVALS}/nebula", "-config", str(file)]).pid
    for node in ENDS:
        overlay.pair.add_container(node, mtu)
    overlay.await_containers()


def nebula_address(node: int) -> str:
    return f"192.168.100.{node}"


def nebula_configuration(overlay: Overlay, node: int, mtu: int) -> dict[str, object]:
    """Has the larger buffers that Nebula's example suggests. A single flow cannot use more than one routine."""
    folder, is_relay = overlay.folder, node in overlay.relays
    relays = [] if is_relay else [nebula_address(relay) for relay in overlay.relays]
    known = [] if is_relay else list(overlay.relays) or [other_end(node)]
    routes = [] if is_relay else [{"route": subnet(other_end(node)), "via": nebula_address(other_end(node))}]
    everything = [{"port": "any", "proto": "any", "host": "any", "local_cidr": "any"}]
    return {
        "pki": {"ca": f"{folder}/ca.crt", "cert": f"{folder}/n{node}.crt", "key": f"{folder}/n{node}.key"},
        "static_host_map": {nebula_address(peer): [f"{overlay.network.address(peer)}:{NEBULA_PORT}"] for peer in known},
        "lighthouse": {"am_lighthouse": is_relay, "hosts": relays},
        "relay": {"am_relay": is_relay, "relays": relays},
        "listen": {"host": "0.0.0.0", "port": NEBULA_PORT, "read_buffer": 10 << 20, "write_buffer": 10 << 20},
        "punchy": {"punch": True},
        "cipher": "aes",
        "tun": {"mtu": mtu, "tx_queue": 5000, "unsafe_routes": routes},
        "firewall": {"outbound": everything, "inbound": everything},
    }
