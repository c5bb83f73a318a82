"""`Client`: kubectl-like `apply`, `get`, `patch`, `delete` and `wait` for tests, on any cluster.

Every call blocks, and may be made from any thread.
"""

import asyncio
import json
import os
import threading
import time
from collections.abc import Callable, Coroutine, Mapping
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self, TypeVar
from urllib.parse import quote, urlencode

from wherry.api import Object
from wherry.api.discovery import AGGREGATED, PATHS, Served, find_kind, parse_served
from wherry.api.errors import ConfigError, NotFoundError
from wherry.api.exchange import PatchType
from wherry.api.kinds import Kind
from wherry.client import kubeconfig as kubeconfigs
from wherry.client.clock import SystemClock
from wherry.client.rest import RestApi
from wherry.testing import manifests
from wherry.testing.manifests import Source

T = TypeVar("T")
MANAGER: Final = "wherry-test"
"""The field manager of a test's writes."""
WAIT_S: Final = 60.0
_OF_THE_SERVER: Final = ("managedFields", "resourceVersion", "uid")
_POLL_S: Final = (0.005, 0.1)
"""The first and the longest pause between two polls of `wait`."""


class WaitError(AssertionError):
    """`Client.wait` or `Cluster.wait_quiet` timed out, or an operator ended during the wait."""


class Client:
    """An administrator's client for the cluster of a kubeconfig.

    Objects are named as for kubectl: `deployment/web`, `deploy/web`, `widgets.example.com/a`, or
    `pods` for all of a kind. They are dicts. A refusal raises its `wherry.api.errors.StatusError`.
    """

    def __init__(self, kubeconfig: str | os.PathLike[str]) -> None:
        self.kubeconfig = Path(kubeconfig)
        self._served: list[Served] = []
        self._connection: Connection | None = None
        self._lock = threading.Lock()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, _type: object, _error: BaseException | None, _traceback: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Close the HTTP connections to the API server; a later call connects again."""
        self._disconnect()

    def _disconnect(self) -> None:
        with self._lock:
            connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    def _connect(self) -> "Connection":
        with self._lock:
            self._connection = self._connection or Connection(self.kubeconfig)
            return self._connection

    def _ask(self, call: Callable[[RestApi], Coroutine[Any, Any, T]]) -> T:
        connection = self._connect()
        return connection.run(call(connection.api))

    def _namespace(self, given: str | None) -> str:
        return given or self._connect().api.config.namespace

    def served(self) -> list[Kind]:
        """Run API discovery and return the served kinds, each group's preferred version first."""
        self._served = self._ask(_discover)
        return [each.kind for each in self._served]

    def _find(self, find: Callable[[], Kind]) -> Kind:
        try:
            return find()
        except ConfigError:
            self.served()
            return find()

    def _address(self, what: str) -> tuple[Kind, str]:
        word, slash, name = what.partition("/")
        if slash and (name in ("", ".", "..") or "/" in name):
            raise ConfigError(f"cannot read {what!r}: expected TYPE or TYPE/NAME, such as pod/web")
        return self._find(lambda: find_kind(word, self._served)), name

    def _object(self, what: str) -> tuple[Kind, str]:
        kind, name = self._address(what)
        if not name:
            raise ConfigError(f"cannot read {what!r}: expected TYPE/NAME, such as pod/web")
        return kind, name

    def _kind_of(self, obj: Object) -> Kind:
        for each in self._served:
            if (each.kind.api_version, each.kind.kind) == (obj["apiVersion"], obj["kind"]):
                return each.kind
        raise ConfigError(
            f'no matches for kind "{obj["kind"]}" in version "{obj["apiVersion"]}": '
            "apply its CustomResourceDefinition first"
        )

    def apply(self, *sources: Source, namespace: str | None = None) -> list[Object]:
        """Apply objects as `kubectl apply --server-side --force-conflicts`; return them as stored.

        A source is YAML or JSON text, the path of a file or a directory, a dict, or a list of dicts.
        Namespaces and definitions come first and webhook configurations last; a definition is
        served when the call returns. `namespace` is for objects that name none.
        """
        return [self._apply(obj, namespace) for obj in manifests.read(sources)]

    def _apply(self, obj: Object, default: str | None) -> Object:
        kind = self._find(lambda: self._kind_of(obj))
        name = obj["metadata"].get("name")
        namespace = self._namespace(obj["metadata"].get("namespace") or default)
        if "managedFields" in obj["metadata"]:  # `get` has returned it, perhaps in another fork
            kept = {
                key: value for key, value in obj["metadata"].items() if key not in _OF_THE_SERVER
            }
            obj = {**obj, "metadata": kept}
        body = json.dumps(obj).encode()
        if name:
            raw = self._ask(lambda api: api.apply(kind, name, body, namespace, manager=MANAGER))
        else:
            raw = self._ask(lambda api: api.create(kind, body, namespace))
        stored: Object = json.loads(raw)
        if kind.qualified == "customresourcedefinitions.apiextensions.k8s.io":
            stored = self.wait(f"{kind.qualified}/{name}", "condition=Established")
            self._served = [each for each in self._served if each.kind.qualified != name]
        return stored

    def get(
        self,
        what: str,
        *,
        namespace: str | None = None,
        labels: str = "",
        all_namespaces: bool = False,
    ) -> Any:
        """Return one object if `what` is `TYPE/NAME`, or a list of objects if it is `TYPE`.

        `labels` is a label selector, and applies only to a list.
        """
        kind, name = self._address(what)
        if name and (labels or all_namespaces):
            raise ConfigError(f"{what}: a name cannot be given with labels or all_namespaces")
        within = "" if all_namespaces else self._namespace(namespace)
        if name:
            return json.loads(self._ask(lambda api: api.get(kind, name, within)))
        page = self._ask(lambda api: api.list(kind, within, labels=labels))
        return [json.loads(raw) for raw in page.items]

    def patch(
        self,
        what: str,
        patch: Mapping[str, Any],
        *,
        namespace: str | None = None,
        subresource: str = "",
    ) -> Object:
        """Send a JSON merge patch to the object `what` (`TYPE/NAME`); return the result.

        `subresource` may be `status` or `scale`. A value of None in `patch` removes that field.
        """
        (kind, name), within = self._object(what), self._namespace(namespace)
        path = kind.path(quote(within, safe=""), quote(name, safe=""), subresource)
        patched: Object = self.request(
            "PATCH", f"{path}?fieldValidation=Strict", patch, content_type=PatchType.MERGE
        )
        return patched

    def delete(self, what: str, *, namespace: str | None = None) -> None:
        """Delete the object `what` (`TYPE/NAME`) with background propagation, without waiting.

        `wait(what, "delete")` waits until the object is gone.
        """
        (kind, name), within = self._object(what), self._namespace(namespace)
        self._ask(lambda api: api.delete(kind, name, within, propagation="Background"))

    def logs(self, pod: str, *, namespace: str | None = None, container: str = "") -> str:
        """Return the log of a pod, named `NAME` or `pod/NAME`."""
        kind, name = self._object(pod if "/" in pod else f"pod/{pod}")
        path = kind.path(quote(self._namespace(namespace), safe=""), quote(name, safe=""), "log")
        query = urlencode({"container": container} if container else {})
        return self._ask(lambda api: api.request("GET", f"{path}?{query}")).decode(errors="replace")

    def request(
        self, method: str, path: str, body: object = None, *, content_type: str = "application/json"
    ) -> Any:
        """Send a raw API request; return the response as parsed JSON, or as text if not JSON."""
        data = b"" if body is None else json.dumps(body).encode()
        headers = {"Content-Type": content_type} if data else None
        raw = self._ask(lambda api: api.request(method, path, data, headers=headers))
        try:
            return json.loads(raw)
        except ValueError:
            return raw.decode(errors="replace")

    def wait(
        self,
        what: str,
        until: str | Callable[[Any], object] = "create",
        *,
        namespace: str | None = None,
        labels: str = "",
        timeout: float = WAIT_S,
    ) -> Any:
        """Poll `get(what)` until `until` holds, and return the last result (None if deleted).

        `timeout` is in real seconds, not those of the cluster's clock.

        `until` is one of `kubectl wait --for`'s `create`, `delete`, `condition=Ready` and
        `condition=Ready=False`, or a function of what `get` returns. While the function raises
        KeyError or IndexError, as for a status that is not written yet, the state is not reached.

        Raises:
            WaitError: the time is over, or an operator has ended.
        """
        __tracebackhide__ = True
        reached = _state(until) if isinstance(until, str) else until
        clock, pause_s = SystemClock(), _POLL_S[0]
        deadline = clock.monotonic() + timeout
        while True:
            found = None
            try:
                found = self.get(what, namespace=namespace, labels=labels)
                if reached(found):
                    return found
                seen = _describe(found)
            except NotFoundError as error:
                if until == "delete":
                    return None
                seen = error.message
            except LookupError as error:
                seen = f"{error!r} in {_describe(found, with_metadata=True)}"
            trouble = self._hopeless()
            if trouble or clock.monotonic() >= deadline:
                state = until if isinstance(until, str) else "the condition"
                raise WaitError(
                    f"waiting for {state} of {what}: {trouble or f'not within {timeout:g} s'}\n"
                    f"last seen: {seen}"
                )
            time.sleep(pause_s)
            pause_s = min(1.5 * pause_s, _POLL_S[1])

    def _hopeless(self) -> str:
        """Return a reason for `wait` to give up early, or "". `Cluster` overrides this hook."""
        return ""


async def _discover(api: RestApi) -> list[Served]:
    documents = [await api.request("GET", path, headers={"Accept": AGGREGATED}) for path in PATHS]
    return [each for raw in documents for each in parse_served(raw)]


def _state(until: str) -> Callable[[Any], object]:
    """Return the predicate for a `kubectl wait --for` value, such as `condition=Ready`.

    A list of objects meets a condition if it is not empty and every object meets it.
    """
    word, _, rest = until.partition("=")
    type_, _, status = rest.partition("=")
    if until in ("create", "delete"):
        return lambda found: bool(found) == (until == "create")
    if word != "condition" or not type_:
        raise ConfigError(
            f"cannot wait for {until!r}: expected create, delete, condition=TYPE[=STATUS] or a function"
        )

    def has(obj: Object) -> bool:
        generation = obj["metadata"].get("generation", 0)
        observed = obj["status"].get("observedGeneration", generation)
        return any(
            each["type"].lower() == type_.lower()
            and each["status"].lower() == (status or "True").lower()
            and each.get("observedGeneration", observed) >= generation
            for each in obj["status"]["conditions"]
        )

    return lambda found: found and all(map(has, found if isinstance(found, list) else [found]))


def _describe(found: Any, *, with_metadata: bool = False) -> str:
    if isinstance(found, list):
        return f"{len(found)} objects {[obj['metadata']['name'] for obj in found[:20]]}"
    shown = {key: value for key, value in (found or {}).items() if key != "metadata"}
    shown = {"status": shown["status"]} if "status" in shown else shown
    if with_metadata and found:
        shown = {"metadata": found.get("metadata", {}) | {"managedFields": "..."}} | shown
    return json.dumps(shown)[:2000]


class Connection:
    """A `RestApi` on a loop in a thread, so that tests may have a running loop of their own."""

    def __init__(self, kubeconfig: Path) -> None:
        self.api = RestApi(
            kubeconfigs.load(kubeconfig), user_agent=MANAGER, timeout_s=WAIT_S, connect_s=WAIT_S
        )
        self._loop = asyncio.SelectorEventLoop()
        self._thread = threading.Thread(target=self._loop.run_forever, name=MANAGER, daemon=True)
        self._thread.start()

    def run(self, call: Coroutine[Any, Any, T]) -> T:
        """Run the coroutine `call` on the connection's loop, and block until it has a result."""
        future = asyncio.run_coroutine_threadsafe(call, self._loop)
        try:
            return future.result()
        finally:
            future.cancel()

    def close(self) -> None:
        """Close the API client, then stop the event loop and its thread."""
        self.run(self.api.close())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()
