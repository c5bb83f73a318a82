"""Cross-origin requests from web pages (`--cors-allowed-origins`).

Pure. Requests are authenticated as always: a page has no rights of its own, only its user's
credentials. Source: apiserver `filters.WithCORS`.
"""

import re
from collections.abc import Sequence
from typing import Final

from wherry.api.errors import ConfigError
from wherry.http.message import Handler, Reply, Request, Response, StreamingResponse

_HEADERS: Final = (
    ("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE, PATCH"),
    (
        "Access-Control-Allow-Headers",
        "Content-Type, Content-Length, Accept-Encoding, X-CSRF-Token, Authorization, "
        "X-Requested-With, If-Modified-Since",
    ),
    ("Access-Control-Expose-Headers", "Date"),
    ("Access-Control-Allow-Credentials", "true"),
    ("Vary", "Origin"),
)
_ANCHORED: Final = re.compile(r"(?:\^|.*//).*[$:].*")


def parse_origins(text: str) -> list[re.Pattern[str]]:
    """Parse the comma-separated regular expressions of `--cors-allowed-origins`.

    Raises:
        ConfigError: an expression is invalid, or is not anchored at both ends of the host name.
    """
    patterns = []
    for each in filter(None, text.split(",")):
        try:
            patterns.append(re.compile(each))
        except re.error as error:
            raise ConfigError(f"--cors-allowed-origins: {each!r}: {error}") from error
        if _ANCHORED.fullmatch(each) is None:
            raise ConfigError(
                f"--cors-allowed-origins: {each!r} does not pin to the start and the end of a "
                "host: begin with ^ or //, end with $ or :, as '//example.com(:|$)'"
            )
    return patterns


class CorsMiddleware:
    """Wraps an HTTP handler, adding CORS headers to the responses for allowed origins."""

    def __init__(self, handler: Handler, origins: Sequence[re.Pattern[str]]) -> None:
        self._handler = handler
        self._origins = origins

    async def __call__(self, request: Request) -> Reply:
        """Answer a CORS preflight, or pass the request on and add CORS headers to the reply."""
        origin = request.headers.get("origin", "")
        if not origin or not any(pattern.search(origin) for pattern in self._origins):
            return await self._handler(request)
        allowed = [("Access-Control-Allow-Origin", origin), *_HEADERS]
        if request.method == "OPTIONS":
            return Response(204, b"", "", allowed)
        reply = await self._handler(request)
        if isinstance(reply, Response | StreamingResponse):
            reply.headers = [*reply.headers, *allowed]
        return reply
