"""Stands in for a mail server and a webhook. It records every connection, even one that sends nothing."""

import socket
import socketserver
import threading


class Recorder(socketserver.StreamRequestHandler):
    timeout = 2

    def handle(self):
        line = ""
        try:
            line = self.rfile.readline().decode().strip()
            self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n")
        finally:
            with open("/mnt/received", "a") as log:
                log.write(f"{socket.gethostname()} {self.server.server_address[1]} {line}\n")


mail, webhook = (socketserver.ThreadingTCPServer(("", port), Recorder) for port in (25, 8025))
threading.Thread(target=mail.serve_forever).start()
webhook.serve_forever()
