"""`Api` over REST, for a process in a pod: the gRPC port wants a certificate, and a pod has a token.

The Service `kubernetes` chooses a master for each connection. Nothing is retried here: informers,
the election and the publisher do that.
"""

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager
from pathlib import Path
from typing import Final
from urllib.parse import urlencode

import orjson

from wherry.api.errors import BadGatewayError, ConfigError, UnavailableError, error_from_status
from wherry.api.kinds import Kind
from wherry.client.api import EventType, ObjectList, PatchType, WatchEvent
from wherry.http.client import Answer, Connection, exchange

_JSON: Final = "application/json"
_CONNECT_S: Final = 5.0
_TIMEOUT_S: Final = 30.0
_KEEPALIVE: Final = (
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 5),
    (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 2),
    (socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 10_000),
)
"""A watch notices within ten seconds that its master has lost power."""


class RestApi:
    """`account` is the directory with `ca.crt` and `token`, which the agent renews."""

    def __init__(self, environment: Mapping[str, str], account: Path) -> None:
        self._host = environment.get("KUBERNETES_SERVICE_HOST", "")
        self._port = environment.get("KUBERNETES_SERVICE_PORT", "")
        if not self._host or not self._port.isdecimal():
            raise ConfigError(
                "KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT are not set: this command "
                "runs in a pod, which 'wherry up --ingress' starts"
            )
        self._account = account
        self._idle: list[Connection] = []

    def close(self) -> None:
        """Close the connections that wait for a request."""
        while self._idle:
            _drop(self._idle.pop())

    async def get(
        self, kind: Kind, name: str, namespace: str = "", *, subresource: str = ""
    ) -> bytes:
        """Return the object."""
        return await self._call("GET", kind.path(namespace, name, subresource))

    async def list(
        self,
        kind: Kind,
        namespace: str = "",
        *,
        labels: str = "",
        fields: str = "",
        limit: int = 0,
        continue_token: str = "",
        cached: bool = False,
    ) -> ObjectList:
        """Return a page of objects."""
        query = {"labelSelector": labels, "fieldSelector": fields, "limit": limit}
        query |= {"continue": continue_token, "resourceVersion": "0" if cached else ""}
        page = orjson.loads(await self._call("GET", _url(kind.path(namespace), query)))
        items, meta = [orjson.dumps(each) for each in page["items"]], page["metadata"]
        return ObjectList(items, int(meta["resourceVersion"]), meta.get("continue", ""))

    async def watch(
        self, kind: Kind, namespace: str = "", *, labels: str = "", fields: str = "", revision: int
    ) -> AsyncIterator[Sequence[WatchEvent]]:
        """Yield changes after `revision`."""
        query = {"labelSelector": labels, "fieldSelector": fields, "resourceVersion": revision}
        url = _url(kind.path(namespace), query | {"watch": "true", "allowWatchBookmarks": "true"})
        async with self._request("GET", url) as answer, aclosing(answer.body()) as pieces:
            rest = b""
            async for piece in pieces:
                *lines, rest = (rest + piece).split(b"\n")
                for event in map(orjson.loads, lines):
                    if event["type"] == "ERROR":
                        raise error_from_status(event["object"])
                    reached = int(event["object"]["metadata"]["resourceVersion"])
                    yield [
                        WatchEvent(EventType(event["type"]), orjson.dumps(event["object"]), reached)
                    ]

    async def create(
        self, kind: Kind, body: bytes, namespace: str = "", *, name: str = "", subresource: str = ""
    ) -> bytes:
        """Create the object."""
        return await self._call("POST", kind.path(namespace, name, subresource), body)

    async def update(
        self, kind: Kind, name: str, body: bytes, namespace: str = "", *, subresource: str = ""
    ) -> bytes:
        """Replace the object."""
        return await self._call("PUT", kind.path(namespace, name, subresource), body)

    async def patch(
        self,
        kind: Kind,
        name: str,
        body: bytes,
        namespace: str = "",
        *,
        patch_type: PatchType = PatchType.MERGE,
        subresource: str = "",
    ) -> bytes:
        """Patch the object."""
        return await self._call("PATCH", kind.path(namespace, name, subresource), body, patch_type)

    async def apply(
        self, kind: Kind, name: str, body: bytes, namespace: str = "", *, manager: str
    ) -> bytes:
        """Apply the object, server-side."""
        query = {"fieldManager": manager, "fieldValidation": "Strict", "force": "true"}
        return await self._call(
            "PATCH", _url(kind.path(namespace, name), query), body, PatchType.APPLY
        )

    async def delete(
        self,
        kind: Kind,
        name: str,
        namespace: str = "",
        *,
        uid: str = "",
        revision: str = "",
        grace_s: int | None = None,
        propagation: str = "",
    ) -> bytes:
        """Delete the object."""
        options = {
            "preconditions": {"uid": uid or None, "resourceVersion": revision or None},
            "gracePeriodSeconds": grace_s,
            "propagationPolicy": propagation or None,
        }
        return await self._call("DELETE", kind.path(namespace, name), orjson.dumps(options))

    async def delete_collection(
        self,
        kind: Kind,
        namespace: str = "",
        *,
        limit: int = 0,
        continue_token: str = "",
        propagation: str = "",
    ) -> str:
        """Delete a page of objects; return the token of the next."""
        query = {"limit": limit, "continue": continue_token, "propagationPolicy": propagation}
        page = orjson.loads(await self._call("DELETE", _url(kind.path(namespace), query)))
        return str(page["metadata"].get("continue", ""))

    async def _call(self, method: str, url: str, body: bytes = b"", media: str = _JSON) -> bytes:
        async with self._request(method, url, body, media) as answer, asyncio.timeout(_TIMEOUT_S):
            return await answer.read()

    @asynccontextmanager
    async def _request(
        self, method: str, url: str, body: bytes = b"", media: str = _JSON
    ) -> AsyncIterator[Answer]:
        """Yield a successful answer; its connection is used again if the body was read."""
        answer = None
        try:
            headers = [
                ("Host", "kubernetes.default.svc"),
                ("User-Agent", "wherry-ingress"),
                ("Authorization", f"Bearer {(self._account / 'token').read_text().strip()}"),
                ("Content-Type", media),
                ("Content-Length", str(len(body))),
            ]
            async with asyncio.timeout(_TIMEOUT_S):
                answer = await exchange(await self._connection(), method, url, headers, body)
                if answer.status >= 300:
                    raise error_from_status(orjson.loads(await answer.read()))
            yield answer
        except (OSError, BadGatewayError, orjson.JSONDecodeError) as error:
            raise UnavailableError(f"{self._host}:{self._port}: {error!r}") from error
        finally:
            # After a 5xx, a new connection may lead to a master that still has its store.
            if answer is not None and answer.keep_alive and answer.status < 500:
                self._idle.append(answer.connection)
            elif answer is not None:
                _drop(answer.connection)

    async def _connection(self) -> Connection:
        while self._idle:
            idle = self._idle.pop()
            if not idle.reader.at_eof() and idle.reader.exception() is None:
                return idle
            _drop(idle)
        tls = ssl.create_default_context(cafile=self._account / "ca.crt")
        async with asyncio.timeout(_CONNECT_S):
            reader, writer = await asyncio.open_connection(self._host, int(self._port), ssl=tls)
        for option in _KEEPALIVE:
            writer.get_extra_info("socket").setsockopt(*option)
        return Connection(reader, writer)


def _drop(connection: Connection) -> None:
    """Close without waiting for the server's part of the TLS shutdown."""
    connection.writer.transport.abort()
    connection.writer.close()


def _url(path: str, query: Mapping[str, object]) -> str:
    return f"{path}?{urlencode({name: value for name, value in query.items() if value})}"
