"""What `AsyncClient` needs of a protocol beyond `Api`, and its implementation over REST."""

import codecs
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from typing import Protocol
from urllib.parse import quote, urlencode

from wherry.api.discovery import AGGREGATED, PATHS, Served, parse_served
from wherry.api.kinds import POD, Kind
from wherry.client.api import Api, PatchType
from wherry.client.rest import RestApi


class Connection(Api, Protocol):
    """`Api` with discovery, strict patches and logs."""

    async def discover(self) -> Sequence[Served]:
        """Return the served kinds, each group's preferred version first."""
        ...

    async def merge_patch(
        self, kind: Kind, name: str, body: bytes, namespace: str, subresource: str
    ) -> bytes:
        """Patch and return an object; an unknown field is refused."""
        ...

    def log(
        self, pod: str, namespace: str, container: str, *, follow: bool
    ) -> AsyncGenerator[str, None]:
        """Yield a container's log in pieces, which may end within a line."""
        ...

    async def close(self) -> None: ...


class RestConnection(RestApi):
    """A `Connection` to the one server of a kubeconfig, which may be any Kubernetes cluster's."""

    async def discover(self) -> Sequence[Served]:
        headers = {"Accept": AGGREGATED}
        documents = [await self.request("GET", path, headers=headers) for path in PATHS]
        return [each for raw in documents for each in parse_served(raw)]

    async def merge_patch(
        self, kind: Kind, name: str, body: bytes, namespace: str, subresource: str
    ) -> bytes:
        path = kind.path(quote(namespace, safe=""), quote(name, safe=""), subresource)
        headers = {"Content-Type": PatchType.MERGE.value}
        return await self.request("PATCH", f"{path}?fieldValidation=Strict", body, headers=headers)

    async def log(
        self, pod: str, namespace: str, container: str, *, follow: bool
    ) -> AsyncGenerator[str, None]:
        path = POD.path(quote(namespace, safe=""), quote(pod, safe=""), "log")
        query = urlencode({"container": container, "follow": str(follow).lower()})
        decoder = codecs.getincrementaldecoder("utf-8")("replace")
        async with (
            self.stream("GET", f"{path}?{query}") as response,
            aclosing(response.pieces()) as pieces,
        ):
            async for piece in pieces:
                yield decoder.decode(piece)
        yield decoder.decode(b"", final=True)
