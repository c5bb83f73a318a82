"""Fills a link with four TCP streams: `download.py serve|fetch ADDRESS`, until it is killed."""

import socket
import sys
import threading
from contextlib import suppress

PORT = 19_000
STREAMS = 4


def _send(connection: socket.socket) -> None:
    # BBR, the default of some kernels, would leave the queue empty.
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b"cubic")
    with connection, suppress(OSError):
        while True:
            connection.sendall(bytes(1 << 16))


def _receive(address: str) -> None:
    with socket.create_connection((address, PORT)) as connection, suppress(OSError):
        while connection.recv(1 << 16):
            pass


def main(role: str, address: str) -> None:
    if role == "fetch":
        for _ in range(STREAMS):
            threading.Thread(target=_receive, args=(address,)).start()
        return
    with socket.create_server((address, PORT)) as server:
        while True:
            threading.Thread(target=_send, args=(server.accept()[0],)).start()


if __name__ == "__main__":
    main(*sys.argv[1:])
