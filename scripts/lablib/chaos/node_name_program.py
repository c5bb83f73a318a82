"""Runs inside a pod: answers each HTTP request and each datagram on a port with its node's name.

Usage: python3 - NODE PORT
"""

import socket
import sys
import threading
from contextlib import suppress


def answer_datagrams(node: bytes, port: int) -> None:
    """Send each datagram back, followed by the node's name."""
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("", port))
        while True:
            data, client = server.recvfrom(100)
            server.sendto(data + b" " + node, client)


def answer_request(node: bytes, connection: socket.socket) -> None:
    """Answer one request, and close the connection."""
    with connection, suppress(OSError):
        connection.recv(4096)
        connection.sendall(b"HTTP/1.0 200 OK\r\ncontent-length: %d\r\n\r\n%s" % (len(node), node))


if __name__ == "__main__":
    name = sys.argv[1].encode()
    threading.Thread(target=answer_datagrams, args=(name, int(sys.argv[2])), daemon=True).start()
    listener = socket.create_server(("", int(sys.argv[2])), backlog=512)
    while True:
        threading.Thread(target=answer_request, args=(name, listener.accept()[0])).start()
