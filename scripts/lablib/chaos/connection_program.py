"""Opens connections at a fixed rate, and prints which node's pod answers each.

Usage: python3 - NODE WAY=PROTOCOL:HOST:PORT...  It runs in a pod, or outside the cluster. A line is

    {"way": "NodePort", "began_s": 1234.5, "node": "node-1", "error": ""}

with a time of the monotonic clock. Each TCP connection resolves HOST anew, and fails before the
kernel repeats its SYN: one that was sent to a dead pod must not succeed at its second try. A UDP
way keeps one socket, whose flow leads to the pod on NODE until the proxy ends it.
"""

import json
import secrets
import socket
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial

INTERVAL_S = 0.1
CONNECT_S = 0.9
ANSWER_S = 3.0
"""Less than the 5 s after which HAProxy tries another pod."""
INGRESS_HOST = "kill-host.example"

lock = threading.Lock()


def ask(host: str, port: int) -> str:
    """Send one request, to any address of `host`: glibc would put that of this node's pod first."""
    address = secrets.choice(socket.gethostbyname_ex(host)[2])
    with socket.create_connection((address, port), CONNECT_S) as connection:
        connection.settimeout(ANSWER_S)
        connection.sendall(f"GET / HTTP/1.0\r\nhost: {INGRESS_HOST}\r\n\r\n".encode())
        head, _, body = connection.makefile("rb").read().decode().partition("\r\n\r\n")
    if " 200 " not in head:
        raise OSError(head.partition("\r")[0] or "no answer")
    return body


class Flow:
    """One UDP socket, whose flow leads to the pod on `node` at first."""

    def __init__(self, host: str, port: int, node: str) -> None:
        self._count = 0
        self._answers: dict[bytes, str] = {}
        self._answered = threading.Condition()
        while True:
            self._socket = socket.socket(type=socket.SOCK_DGRAM)
            self._socket.settimeout(CONNECT_S)
            with suppress(OSError):  # this node does not know the Service yet
                self._socket.connect((host, port))
                self._socket.send(b"")
                if self._socket.recv(100).decode().strip() == node:
                    break
            self._socket.close()
            time.sleep(INTERVAL_S)
        threading.Thread(target=self._receive, daemon=True).start()

    def _receive(self) -> None:
        while True:
            with suppress(OSError):  # `ask` counts the missing answer
                token, _, node = self._socket.recv(100).partition(b" ")
                with self._answered:
                    self._answers[token] = node.decode()
                    self._answered.notify_all()

    def ask(self) -> str:
        """Send one datagram."""
        with self._answered:
            self._count += 1
            token = b"%d" % self._count
            self._socket.send(token)
            if not self._answered.wait_for(lambda: token in self._answers, ANSWER_S):
                raise TimeoutError("timed out")
            return self._answers.pop(token)


def attempt(way: str, once: Callable[[], str]) -> None:
    """Make one attempt, and print its result."""
    result = {"way": way, "began_s": time.monotonic(), "node": "", "error": ""}  # noqa: TID251
    try:
        result["node"] = once()
    except OSError as error:
        result["error"] = str(error)
    with lock:
        print(json.dumps(result), flush=True)


if __name__ == "__main__":
    ways: dict[str, Callable[[], str]] = {}
    for argument in sys.argv[2:]:
        name, _, target = argument.partition("=")
        protocol, to, number = target.split(":")
        if protocol == "udp":
            ways[name] = Flow(to, int(number), sys.argv[1]).ask
        else:
            ways[name] = partial(ask, to, int(number))
    while True:
        for each in ways.items():
            threading.Thread(target=attempt, args=each, daemon=True).start()
        time.sleep(INTERVAL_S)
