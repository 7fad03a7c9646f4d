"""The site's DNS server. It knows every name in `test`, and its answer tells whether the query asked for DNSSEC."""

import socket
import struct
import threading

PLAIN, WITH_DNSSEC = "192.0.2.1", "192.0.2.2"
TYPE_A, TYPE_OPT, OPTION_COOKIE, DNSSEC_OK = 1, 41, 10, 0x8000
NO_SUCH_NAME = 3


def client_cookie(options: bytes) -> bytes:
    while options:
        code, length = struct.unpack_from("!HH", options)
        if code == OPTION_COOKIE:
            return options[4:12]
        options = options[4 + length :]
    return b""


def answer(query: bytes, gives_cookies: bool) -> bytes:
    """RFC 1035, with EDNS (RFC 6891) and, as BIND does by default, cookies (RFC 7873)."""
    end = query.index(0, 12) + 5
    question, edns = query[12:end], query[end:]
    wants_dnssec = bool(edns) and struct.unpack_from("!H", edns, 7)[0] & DNSSEC_OK != 0
    is_known = question[:-4].lower().endswith(b"\4test\0")

    record = b""
    if is_known and struct.unpack("!HH", question[-4:])[0] == TYPE_A:
        address = socket.inet_aton(WITH_DNSSEC if wants_dnssec else PLAIN)
        record = struct.pack("!HHHIH4s", 0xC00C, TYPE_A, 1, 0, 4, address)
    if edns:
        cookie = client_cookie(edns[11:]) if gives_cookies else b""
        options = struct.pack("!HH8s16s", OPTION_COOKIE, 24, cookie, b"\1\0\0\0site's token") if cookie else b""
        edns = struct.pack("!BHHIH", 0, TYPE_OPT, 1232, DNSSEC_OK if wants_dnssec else 0, len(options)) + options
    flags = 0x8180 if is_known else 0x8180 | NO_SUCH_NAME
    return query[:2] + struct.pack("!5H", flags, 1, bool(record), 0, bool(edns)) + question + record + edns


class SiteDNS:
    """Answers on a bound socket while the `with` block lasts."""

    def __init__(self, server: socket.socket, gives_cookies: bool) -> None:
        self.server, self.gives_cookies = server, gives_cookies
        self.thread = threading.Thread(target=self.serve)

    def __enter__(self) -> None:
        self.thread.start()

    def __exit__(self, *_: object) -> None:
        self.server.sendto(b"", self.server.getsockname())
        self.thread.join()
        self.server.close()

    def serve(self) -> None:
        while True:
            query, client = self.server.recvfrom(1500)
            if not query:
                return
            self.server.sendto(answer(query, self.gives_cookies), client)
