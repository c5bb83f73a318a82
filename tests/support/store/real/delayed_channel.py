"""A gRPC channel whose responses arrive late, as from a distant server."""

import contextlib
import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import grpc


@contextlib.contextmanager
def delayed_channel(endpoint: str, delay_s: float) -> Iterator[grpc.Channel]:
    """Yield a connected channel without TLS. Requests reach `endpoint` at once."""
    host, port = endpoint.split(":")
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        grpc.insecure_channel(f"127.0.0.1:{listener.getsockname()[1]}") as channel,
    ):
        ready = grpc.channel_ready_future(channel)
        listener.settimeout(60)
        with (
            listener.accept()[0] as client,
            socket.create_connection((host, int(port))) as server,
            ThreadPoolExecutor(2) as threads,
        ):
            threads.submit(_forward, client, server, 0)
            threads.submit(_forward, server, client, delay_s)
            try:
                ready.result(60)
                yield channel
            finally:
                for end in (client, server):
                    with contextlib.suppress(OSError):
                        end.shutdown(socket.SHUT_RDWR)


def _forward(source: socket.socket, target: socket.socket, delay_s: float) -> None:
    while data := source.recv(1 << 16):
        time.sleep(delay_s)
        target.sendall(data)
