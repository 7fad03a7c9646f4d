"""Prints the address of each name, as aiodns would find it: with one channel of c-ares. Arguments: SERVER NAME…"""

import queue
import socket
import sys

import pycares

channel = pycares.Channel(servers=[sys.argv[1]], timeout=1, tries=1, domains=[], lookups="b")
results: queue.Queue[tuple[pycares.AddrInfoResult, int | None]] = queue.Queue()
for name in sys.argv[2:]:
    channel.getaddrinfo(name, None, family=socket.AF_INET, callback=lambda *result: results.put(result))
    found, error = results.get(timeout=30)
    print("" if error else found.nodes[0].addr[0].decode())
