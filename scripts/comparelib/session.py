"""Sends cases to both servers."""

import http.client
import ssl
import time
from collections.abc import Callable
from itertools import count
from typing import Any

import orjson

from comparelib.case import FRESH, JSON, Case, Object, Request, merged
from comparelib.judge import Answer, Difference, differences
from wherry.pki.tls import TlsFiles
from wherry.testing.virtual_time_loop import REAL

_ANSWER_S = 120
_NO_ANSWER = 599
_TABLE = "application/json;as=Table;v=v1;g=meta.k8s.io"


class Connection:
    """One server, as its administrator."""

    def __init__(self, port: int, admin: TlsFiles, *, policy_version: str = "v1") -> None:
        self._mutating_policies = f"/{policy_version}/mutatingadmissionpolic"
        tls = ssl.create_default_context(cafile=admin.ca)
        tls.load_cert_chain(admin.cert, admin.key)
        self._http = http.client.HTTPSConnection("127.0.0.1", port, timeout=_ANSWER_S, context=tls)
        self.last: Any = None
        """The last object that a request of this case has stored or read."""

    def send(self, request: Request, name: str = FRESH) -> None:
        """Send without waiting, so that both servers work at once."""
        headers = {"User-Agent": "compare", "Accept": _TABLE if request.as_table else JSON}
        if request.user:
            headers["Impersonate-User"] = request.user
        body = merged(self.last, request.body) if request.writes_back else request.body
        data = None
        if body is not None:
            headers["Content-Type"] = request.media
            data = orjson.dumps(body).replace(FRESH.encode(), name.encode())
        path = request.path.replace("/v1/mutatingadmissionpolic", self._mutating_policies)
        self._http.request(request.method, path.replace(FRESH, name), data, headers)

    def receive(self, request: Request, name: str = FRESH) -> Answer:
        """Return the answer. Of a watch that is its first event, if one is due at once."""
        try:
            response = self._http.getresponse()
        except http.client.RemoteDisconnected:  # kube-apiserver does that when a handler panics
            self._http.close()
            return Answer(_NO_ANSWER, {"message": "no answer"})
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
        written = None
        is_object = not (request.as_table or request.probe or "dryRun" in request.path)
        if response.status < http.client.MULTIPLE_CHOICES and is_object:
            if request.method in ("PUT", "PATCH") and self.last is not None:
                written = _revision(body) != _revision(self.last)
            self.last = body
        warnings = frozenset(
            text.removeprefix('299 - "').removesuffix('"').replace('\\"', '"').replace(name, FRESH)
            for text in response.headers.get_all("Warning", ())
        )
        return Answer(response.status, body, data.endswith(b"\n"), warnings, written)

    def ask(self, request: Request) -> Answer:
        self.send(request)
        return self.receive(request)

    def get(self, path: str) -> Any:
        return self.ask(Request("", "GET", path)).body

    def close(self) -> None:
        self._http.close()


def _revision(obj: Object) -> Any:
    return obj.get("metadata", {}).get("resourceVersion")


def _succeeded(answer: Answer) -> bool:
    return answer.status < http.client.MULTIPLE_CHOICES


class Session:
    """The two servers; `sent` counts the requests whose answers were compared."""

    def __init__(
        self, oracle: Connection, wherry: Connection, conversion_webhook: Object | None = None
    ) -> None:
        self.conversion_webhook = conversion_webhook
        self.oracle = oracle
        self.sent = 0
        self._both = (oracle, wherry)
        self._names = count()

    def run(self, case: Case) -> list[Difference]:
        """Return the differences. A case ends where the stored objects may have come apart."""
        name = f"case-{next(self._names):07}"
        found = []
        for server in self._both:
            server.last = None
        for request in case.requests:
            if request.writes_back and self.oracle.last is None:
                break
            self.sent += 1
            if request.later:
                time.sleep(1 - REAL.now() % 1)  # the times in managedFields are whole seconds
            answers = self._ask(request, name)
            new = differences(request, *answers)
            found += new
            if any(each.ends(request) for each in new):
                break
            if request.probe and all(map(_succeeded, answers)):
                self.wait(request.probe, _succeeded)
        if case.leaves:
            self._ask(Request("", "DELETE", f"{case.leaves}?gracePeriodSeconds=0"), name)
        return found

    def prepare(self, request: Request) -> None:
        """Send a request that both servers must take, without comparing the answers."""
        for answer in self._ask(request, FRESH):
            if not _succeeded(answer):
                raise SystemExit(f"{request.method} {request.path} answers {answer}")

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
