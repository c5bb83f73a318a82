"""A small HTTPS client of the Kubernetes API for the writers, which reports every error.

Client libraries retry by themselves; a writer that measures an outage must see each attempt.
"""

import asyncio
import ssl
from dataclasses import dataclass
from typing import Any

import orjson

from wherry.api.errors import BadGatewayError, UnavailableError
from wherry.http import client


@dataclass(frozen=True, slots=True)
class Response:
    """A whole answer."""

    status: int
    body: bytes

    def json(self) -> Any:
        """The body as JSON."""
        return orjson.loads(self.body)


class NoAnswerError(Exception):
    """The connection failed or ended before a whole answer: what became of the request is
    unknown.
    """


class Connection:
    """One keep-alive connection to one API server, opened when first needed."""

    def __init__(self, host: str, port: int, tls: ssl.SSLContext, timeout_s: float) -> None:
        self._host = host
        self._port = port
        self._tls = tls
        self._timeout_s = timeout_s
        self._open: client.ClientConnection | None = None

    async def request(
        self, method: str, path: str, body: Any = None, content_type: str = "application/json"
    ) -> Response:
        """Send one request and read its answer.

        Raises:
            NoAnswerError: there was none.
        """
        try:
            async with asyncio.timeout(self._timeout_s):
                return await self._exchange(method, path, body, content_type)
        except (OSError, TimeoutError, UnavailableError, BadGatewayError) as error:
            self.close()
            raise NoAnswerError(f"{self._host}: {error!r}") from error
        except BaseException:
            self.close()  # cancelled in the middle of an answer
            raise

    def close(self) -> None:
        """Drop the connection; the next request opens another."""
        if self._open is not None:
            self._open.writer.transport.abort()
            self._open = None

    async def _exchange(self, method: str, path: str, body: Any, content_type: str) -> Response:
        if self._open is None:
            streams = await asyncio.open_connection(self._host, self._port, ssl=self._tls)
            self._open = client.ClientConnection(*streams)
        data = b"" if body is None else orjson.dumps(body)
        headers = [
            ("Host", self._host),
            ("Accept", "application/json"),
            ("Content-Type", content_type),
            ("Content-Length", str(len(data))),
        ]
        answer = await client.send_request(self._open, method, path, headers, data)
        whole = await answer.read()
        if not answer.keep_alive:
            self.close()
        return Response(answer.status, whole)
