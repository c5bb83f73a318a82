"""A forward proxy on loopback that speaks HTTP's CONNECT and SOCKS5, and leads only to one port."""

import base64
import select
import socket
import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress


@contextmanager
def forward_proxy(port: int, login: str) -> Iterator[tuple[str, list[str]]]:
    """Yield the proxy's `HOST:PORT`, and the host names that clients with `USER:PASSWORD` ask
    for.
    """
    asked: list[str] = []

    class Handler(socketserver.StreamRequestHandler):
        rbufsize = 0

        def counted(self) -> str:
            return self.rfile.read(self.rfile.read(1)[0]).decode()

        def socks(self) -> bool:
            self.counted()
            self.wfile.write(b"\5\2")
            self.rfile.read(1)
            is_known = f"{self.counted()}:{self.counted()}" == login
            self.wfile.write(b"\1\0" if is_known else b"\1\1")
            if is_known and self.rfile.read(4) == b"\5\1\0\3":
                asked.append(self.counted())
                self.rfile.read(2)
                self.wfile.write(b"\5\0\0\1" + bytes(6))
            return is_known

        def http(self) -> bool:
            head = b"".join(iter(self.rfile.readline, b"\r\n")).decode()
            is_known = base64.b64encode(login.encode()).decode() in head
            asked.append(head.split()[1].partition(":")[0])
            self.wfile.write(b"HTTP/1.1 %d \r\n\r\n" % (200 if is_known else 407))
            return is_known

        def handle(self) -> None:
            if self.socks() if self.rfile.read(1) == b"\5" else self.http():
                with suppress(OSError), socket.create_connection(("127.0.0.1", port)) as server:
                    other = {self.connection: server, server: self.connection}
                    while data := (ready := select.select(list(other), [], [])[0][0]).recv(65536):
                        other[ready].sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as proxy:
        threading.Thread(target=proxy.serve_forever, args=(0.05,)).start()
        try:
            yield f"127.0.0.1:{proxy.server_address[1]}", asked
        finally:
            proxy.shutdown()
