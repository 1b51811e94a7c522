"""Replies on TCP and UDP port 7 with the peer's address and its message. A final period closes the connection."""

import socket
import threading


def serve_connection(connection, peer):
    with connection:
        while message := connection.recv(9000):
            connection.sendall(peer[0].encode() + b" " + message)
            if message.endswith(b"."):
                return


def serve_datagrams(udp):
    while True:
        message, peer = udp.recvfrom(9000)
        udp.sendto(peer[0].encode() + b" " + message, peer)


udp = socket.socket(type=socket.SOCK_DGRAM)
udp.bind(("", 7))
threading.Thread(target=serve_datagrams, args=[udp]).start()
listener = socket.create_server(("", 7))
while True:
    threading.Thread(target=serve_connection, args=listener.accept()).start()
