"""Sends cases to both servers."""

import http.client
import ssl
import time
from collections.abc import Callable
from itertools import count
from typing import Any

import orjson

from comparelib.case import FRESH, Case, Request, merged
from comparelib.judge import Answer, Difference, differences
from wherry.pki.tls import TlsFiles

_ANSWER_S = 120


class Connection:
    """One server, as its administrator."""

    def __init__(self, port: int, admin: TlsFiles) -> None:
        tls = ssl.create_default_context(cafile=admin.ca)
        tls.load_cert_chain(admin.cert, admin.key)
        self._http = http.client.HTTPSConnection("127.0.0.1", port, timeout=_ANSWER_S, context=tls)
        self.last: Any = None
        """The last object that a request of this case has stored or read."""

    def send(self, request: Request, name: str = FRESH) -> None:
        """Send without waiting, so that both servers work at once."""
        headers = {"User-Agent": "compare", "Accept": "application/json"}
        if request.user:
            headers["Impersonate-User"] = request.user
        body = merged(self.last, request.body) if request.writes_back else request.body
        data = None
        if body is not None:
            headers["Content-Type"] = request.media
            data = orjson.dumps(body).replace(FRESH.encode(), name.encode())
        self._http.request(request.method, request.path.replace(FRESH, name), data, headers)

    def receive(self, request: Request, name: str = FRESH) -> Answer:
        """Return the answer. Of a watch that is its first event, if one is due at once."""
        response = self._http.getresponse()
        if "watch=" in request.path and response.status == http.client.OK:
            data = response.readline() if request.topic.endswith("events") else b"{}"
            response.close()
            self._http.close()
        else:
            data = response.read()
        try:
            body = orjson.loads(data.replace(name.encode(), FRESH.encode()))
        except orjson.JSONDecodeError:
            body = {"message": data.decode(errors="replace")}
        if response.status < http.client.MULTIPLE_CHOICES and "dryRun" not in request.path:
            self.last = body
        return Answer(response.status, body, newline=data.endswith(b"\n"))

    def ask(self, request: Request) -> Answer:
        self.send(request)
        return self.receive(request)

    def get(self, path: str) -> Any:
        return self.ask(Request("", "GET", path)).body

    def close(self) -> None:
        self._http.close()


class Session:
    """The two servers; `sent` counts the requests whose answers were compared."""

    def __init__(self, oracle: Connection, wherry: Connection) -> None:
        self.oracle = oracle
        self.sent = 0
        self._both = (oracle, wherry)
        self._names = count()

    def run(self, case: Case) -> list[Difference]:
        """Return the differences. A case ends where the stored objects may have come apart."""
        name, found = f"case-{next(self._names):07}", []
        for server in self._both:
            server.last = None
        for request in case.requests:
            if request.writes_back and self.oracle.last is None:
                break
            self.sent += 1
            new = differences(request, *self._ask(request, name))
            found += new
            if any(each.ends(request) for each in new):
                break
        if case.leaves:
            self._ask(Request("", "DELETE", f"{case.leaves}?gracePeriodSeconds=0"), name)
        return found

    def wait(self, request: Request, ready: Callable[[Answer], bool]) -> None:
        """Repeat a request until both servers' caches have what was written before."""
        deadline = time.perf_counter() + _ANSWER_S
        for server in self._both:
            while not ready(answer := server.ask(request)):
                if time.perf_counter() > deadline:
                    raise SystemExit(f"{request.path} still answers {answer}")
                time.sleep(0.05)

    def _ask(self, request: Request, name: str) -> list[Answer]:
        for server in self._both:
            server.send(request, name)
        return [server.receive(request, name) for server in self._both]
