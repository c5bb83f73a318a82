"""`Client`: the calls of `AsyncClient`, for programs without `await`."""

import asyncio
import os
import threading
import time
import weakref
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterator, Mapping
from concurrent.futures import CancelledError
from functools import partial
from typing import Any, Literal, Self, TypeVar

from wherry.api import Object
from wherry.api.errors import NotFoundError, UnavailableError, WherryError
from wherry.api.kinds import Kind
from wherry.client.cluster.asynchronous import (
    FIELD_MANAGER,
    TIMEOUT_S,
    AsyncClient,
    Kubeconfig,
    Objects,
)
from wherry.client.cluster.manifests import Source, read
from wherry.client.cluster.wait import POLL_S, WAIT_S, Until, Wait
from wherry.client.cluster.watch import Event

T = TypeVar("T")


class Client:
    """A blocking client of a cluster. `AsyncClient` describes the arguments and each call.

    Calls may come from any thread, also from one with a running event loop. The first one reads the
    kubeconfig.
    """

    _poll_s = POLL_S
    _waits_through: tuple[type[WherryError], ...] = (NotFoundError, UnavailableError)

    def __init__(
        self,
        kubeconfig: Kubeconfig = None,
        *,
        context: str = "",
        protocol: Literal["grpc", "rest"] = "grpc",
        field_manager: str = FIELD_MANAGER,
        timeout: float = TIMEOUT_S,
    ) -> None:
        self._kubeconfig = kubeconfig
        self._make_client = partial(
            AsyncClient,
            context=context,
            protocol=protocol,
            field_manager=field_manager,
            timeout=timeout,
        )
        self._session: _Session | None = None
        self._lock = threading.Lock()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connections; a later call connects again."""
        self._disconnect()

    @property
    def namespace(self) -> str:
        """The namespace of the context or the pod."""
        return self._connect().client.namespace

    def served(self) -> list[Kind]:
        """Return the served kinds."""
        return self._run(AsyncClient.served)

    def apply(self, *sources: Source, namespace: str | None = None) -> Objects:
        """Apply YAML text, files, directories or dicts, server-side; return the stored objects."""
        objects = read(sources)  # in this thread: a generator may call the client
        return self._run(AsyncClient.apply, *objects, namespace=namespace)

    def create(self, *sources: Source, namespace: str | None = None) -> Objects:
        """Like `apply`, but raise `AlreadyExistsError` at the first name that is taken."""
        return self._run(AsyncClient.create, *read(sources), namespace=namespace)

    def get(
        self,
        what: str,
        *,
        namespace: str | None = None,
        labels: str = "",
        all_namespaces: bool = False,
    ) -> Any:
        """Return the object `TYPE/NAME`, or the list of `TYPE`."""
        return self._run(
            AsyncClient.get, what, namespace=namespace, labels=labels, all_namespaces=all_namespaces
        )

    def list(
        self,
        what: str,
        *,
        namespace: str | None = None,
        labels: str = "",
        fields: str = "",
        all_namespaces: bool = False,
    ) -> Objects:
        """Return all objects that match the selectors."""
        return self._run(
            AsyncClient.list,
            what,
            namespace=namespace,
            labels=labels,
            fields=fields,
            all_namespaces=all_namespaces,
        )

    def watch(
        self,
        what: str,
        *,
        namespace: str | None = None,
        labels: str = "",
        fields: str = "",
        all_namespaces: bool = False,
        timeout: float | None = None,
    ) -> Iterator[Event]:
        """Yield ADDED for each existing object, then each change, also across a master's death."""
        session = self._connect()
        events = session.client.watch(
            what,
            namespace=namespace,
            labels=labels,
            fields=fields,
            all_namespaces=all_namespaces,
            timeout=timeout,
        )
        return session.iterate(events)

    def wait(
        self,
        what: str,
        until: Until = "create",
        *,
        namespace: str | None = None,
        labels: str = "",
        timeout: float = WAIT_S,
    ) -> Any:
        """Return `get(what)` once `until` holds: `create`, `delete`, `condition=TYPE` or a function.

        The function runs in the caller's thread, and may call this client.
        """
        __tracebackhide__ = True
        wait = Wait(what, until, timeout, self._poll_s)
        while True:
            try:
                found = self.get(what, namespace=namespace, labels=labels)
                if wait.is_met_by(found):
                    return found
            except self._waits_through as error:
                if wait.is_met_by_error(error):
                    return None
            time.sleep(self._next_pause_s(wait))

    def patch(
        self,
        what: str,
        patch: Mapping[str, Any],
        *,
        namespace: str | None = None,
        subresource: str = "",
    ) -> Object:
        """Send a JSON merge patch to the object `TYPE/NAME`; return the result."""
        return self._run(
            AsyncClient.patch, what, patch, namespace=namespace, subresource=subresource
        )

    def delete(self, what: str, *, namespace: str | None = None) -> None:
        """Delete the object `TYPE/NAME`, without waiting until it is gone."""
        self._run(AsyncClient.delete, what, namespace=namespace)

    def logs(self, pod: str, *, namespace: str | None = None, container: str = "") -> str:
        """Return the log of a pod, named `NAME` or `pod/NAME`."""
        return self._run(AsyncClient.logs, pod, namespace=namespace, container=container)

    def follow_logs(
        self, pod: str, *, namespace: str | None = None, container: str = ""
    ) -> Iterator[str]:
        """Yield the lines of a pod's log until the container ends."""
        session = self._connect()
        lines = session.client.follow_logs(pod, namespace=namespace, container=container)
        return session.iterate(lines)

    def request(
        self, method: str, path: str, body: object = None, *, content_type: str = "application/json"
    ) -> Any:
        """Send a REST request; return the response as parsed JSON, or else as text."""
        return self._run(AsyncClient.request, method, path, body, content_type=content_type)

    def _connect(self) -> "_Session":
        with self._lock:
            if self._session is None or self._session.pid != os.getpid():  # a fork has no threads
                self._session = _Session(self._open_client())
            return self._session

    def _disconnect(self) -> None:
        with self._lock:
            session, self._session = self._session, None
        if session is not None:
            session.close()

    # Steps that the test kit extends

    def _open_client(self) -> AsyncClient:
        return self._make_client(self._kubeconfig)

    def _run(self, method: Callable[..., Coroutine[Any, Any, T]], *args: Any, **options: Any) -> T:
        session = self._connect()
        return session.run(method(session.client, *args, **options))

    def _next_pause_s(self, wait: Wait) -> float:
        return wait.next_pause_s()


class _Session:
    """An `AsyncClient` on an event loop in a thread, which ends at `close` or with this object."""

    def __init__(self, client: AsyncClient) -> None:
        self.client = client
        self.pid = os.getpid()
        self._loop, closing = asyncio.SelectorEventLoop(), asyncio.Event()
        self._thread = threading.Thread(
            target=_run_loop, args=(self._loop, client, closing), name="wherry-client", daemon=True
        )
        self._thread.start()
        self._stop = weakref.finalize(self, self._loop.call_soon_threadsafe, closing.set)
        self._stop.atexit = False

    def run(self, call: Coroutine[Any, Any, T]) -> T:
        if not self._stop.alive or self.pid != os.getpid():
            call.close()
            raise UnavailableError("the client was closed, or belongs to the parent process")
        future = asyncio.run_coroutine_threadsafe(call, self._loop)
        try:
            return future.result()
        except CancelledError:
            raise UnavailableError("the client was closed") from None
        finally:
            future.cancel()

    def iterate(self, items: AsyncGenerator[T, None]) -> Iterator[T]:
        """Yield the items; the event loop closes a generator that the caller has dropped."""

        async def next_item() -> T | None:
            return await anext(items, None)

        while (item := self.run(next_item())) is not None:
            yield item

    def close(self) -> None:
        self._stop()
        self._thread.join()


def _run_loop(loop: asyncio.AbstractEventLoop, client: AsyncClient, closing: asyncio.Event) -> None:
    async def serve() -> None:
        async with client:
            await closing.wait()

    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        runner.run(serve())
