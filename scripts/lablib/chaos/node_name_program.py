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


def answer_requests(node: bytes, port: int) -> None:
    """Answer one request on each connection.

    On a busy machine, a thread for each would take more than the pod's share of the CPU. Instead,
    the kernel hands a connection over only when its request has arrived.
    """
    answer = b"HTTP/1.0 200 OK\r\ncontent-length: %d\r\n\r\n%s" % (len(node), node)
    with socket.create_server(("", port), backlog=512) as server:
        server.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, 10)
        while True:
            with server.accept()[0] as connection, suppress(OSError):
                connection.recv(4096, socket.MSG_DONTWAIT)
                connection.sendall(answer)


if __name__ == "__main__":
    name = sys.argv[1].encode()
    threading.Thread(target=answer_datagrams, args=(name, int(sys.argv[2])), daemon=True).start()
    answer_requests(name, int(sys.argv[2]))
