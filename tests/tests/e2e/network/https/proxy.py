"""Forwards ACME requests to Pebble, and injects the faults that files in the working directory request.

limit   New orders are rejected with 429. The content is the value of Retry-After.
hold    The next request whose path starts with the content reaches Pebble, but gets no response. The file is removed.
"""

import ssl
from http.client import HTTPSConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Iterable

LIMIT, HOLD = Path("limit"), Path("hold")


class Proxy(BaseHTTPRequestHandler):
    def forward(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        with open("requests", "a", encoding="utf-8") as log:
            print(self.path, file=log)
        if self.path == "/order-plz" and LIMIT.exists():
            problem = b'{"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many orders"}'
            self.respond(429, [("Retry-After", LIMIT.read_text().strip())], problem)
            return
        pebble = HTTPSConnection("127.0.0.1", 14001, context=ssl.create_default_context(cafile="ca.pem"))
        pebble.request(self.command, self.path, body, dict(self.headers))
        response = pebble.getresponse()
        if HOLD.exists() and self.path.startswith(HOLD.read_text().strip()):
            HOLD.unlink()
            self.rfile.read()
            return
        self.respond(response.status, response.getheaders(), response.read())

    def respond(self, status: int, headers: Iterable[tuple[str, str]], body: bytes) -> None:
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() not in ("content-length", "transfer-encoding"):
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_HEAD = do_POST = forward


context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("acme.pem", "acme.key")
server = ThreadingHTTPServer(("", 14000), Proxy)
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
