#!/usr/bin/env python3
"""Receives HTTPS and SMTPS on localhost, and appends each message to a file in the current folder: inbox.py PEM."""

import email
import json
import ssl
import sys
import threading
from http.server import BaseHTTPRequestHandler
from socketserver import StreamRequestHandler, ThreadingTCPServer


def keep(name: str, text: str) -> None:
    with open(name, "a") as file:
        print(text, file=file)


class Web(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        is_json = self.headers.get("Content-Type") == "application/json"
        keep(self.headers["Host"], json.loads(body)["text"] if is_json else body)
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    do_GET = do_POST


class Mail(StreamRequestHandler):
    def handle(self) -> None:
        self.wfile.write(b"220 inbox\r\n")
        for line in self.rfile:
            if line.startswith(b"DATA"):
                self.wfile.write(b"354 go on\r\n")
                self.receive()
            self.wfile.write(b"221 bye\r\n" if line.startswith(b"QUIT") else b"250 ok\r\n")

    def receive(self) -> None:
        data = b""
        while (line := self.rfile.readline()) not in (b".\r\n", b""):
            assert line.endswith(b"\r\n"), "mail servers refuse a bare line feed"
            data += line
        message = email.message_from_bytes(data)
        assert message["Date"] and message.get_content_charset() == "utf-8", "a mail needs its date and its charset"
        keep("mail", f"{message['Subject']}\n{message.get_payload()}")


context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(sys.argv[1])
ThreadingTCPServer.allow_reuse_address = True
for port, handler in ((443, Web), (465, Mail)):
    server = ThreadingTCPServer(("127.0.0.1", port), handler)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever).start()
