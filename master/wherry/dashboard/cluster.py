"""What all tabs of the dashboard share: the client, the served kinds, the user, and a pulse."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from email.utils import parsedate_to_datetime
from typing import Any, Final

import orjson

from wherry.api.clock import Clock
from wherry.api.discovery import AGGREGATED, PATHS, parse_served
from wherry.api.errors import StatusError, WherryError
from wherry.api.kinds import Kind
from wherry.client.rest import RestApi

PULSE_S: Final = 2.0
_DISCOVERY_PULSES: Final = 5


class Cluster:
    """One cluster as one user sees it.

    Attributes:
        api: The client; it reads and writes the present.
        flags: `--kubeconfig` and `--context` as the user gave them, for commands that are shown.
        kinds: The kinds that can be listed, by `Kind.qualified`, in their preferred versions.
        watchable: Those of them that can be watched.
        short_names: What users may type for each, such as `po`.
        user: The user's name; "" if the server does not tell.
        version: The server's version.
        trouble: Why the API server cannot be used at the moment; "" if it can.
        tasks: For tasks that last as long as the process; set by `server.py`.
    """

    tasks: asyncio.TaskGroup

    def __init__(self, api: RestApi, clock: Clock, flags: Sequence[str] = ()) -> None:
        self.flags = flags
        self.api = api
        self.clock = clock
        self.kinds: dict[str, Kind] = {}
        self.watchable: set[Kind] = set()
        self.short_names: dict[Kind, frozenset[str]] = {}
        self.user = ""
        self.version = ""
        self.trouble = ""
        self._ahead_s = 0.0

    @property
    def now(self) -> float:
        """The date as the API server knows it."""
        return self.clock.now() + self._ahead_s

    def kind_of(self, api_version: str, kind: str) -> Kind | None:
        """Return the kind that a reference names; None if it is not served."""
        group = api_version.rpartition("/")[0]
        return next((k for k in self.kinds.values() if (k.group, k.kind) == (group, kind)), None)

    async def connect(self) -> None:
        """Read what the frame shows. Raises the errors of `RestApi`."""
        await self.discover()
        await self._pulse()
        review = {"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"}
        with suppress(StatusError):  # Kubernetes before 1.28
            status = await self.review("selfsubjectreviews", review)
            self.user = status.get("userInfo", {}).get("username", "")

    async def discover(self) -> None:
        """Read the served kinds again."""
        kinds: dict[str, Kind] = {}
        for path in PATHS:
            document = await self.api.request("GET", path, headers={"Accept": AGGREGATED})
            verbs = _verbs(document)
            for served in parse_served(document):
                kind = served.kind
                if (
                    "list" in verbs[kind.qualified]
                    and kinds.setdefault(kind.qualified, kind) == kind
                ):
                    self.short_names[kind] = served.names
                    if "watch" in verbs[kind.qualified]:
                        self.watchable.add(kind)
        self.kinds = kinds

    async def review(self, plural: str, body: dict[str, Any]) -> dict[str, Any]:
        """Create a review, and return its status."""
        path = f"/apis/{body['apiVersion']}/{plural}"
        answer = await self.api.request("POST", path, orjson.dumps(body))
        return orjson.loads(answer).get("status") or {}

    async def run(self) -> None:
        """Keep `trouble`, the date and the kinds current."""
        while True:
            for pulse in range(_DISCOVERY_PULSES):
                await asyncio.sleep(PULSE_S)
                try:
                    await self._pulse()
                    if not pulse:
                        await self.discover()
                except WherryError as error:
                    self.trouble = str(error)

    async def _pulse(self) -> None:
        self.version = orjson.loads(await self.api.request("GET", "/version")).get("gitVersion", "")
        self.trouble = ""
        with suppress(ValueError):
            # The header has whole seconds: a smaller difference is no difference of the clocks.
            ahead_s = parsedate_to_datetime(self.api.date).timestamp() + 0.5 - self.clock.now()
            self._ahead_s = ahead_s if abs(ahead_s) > 2 else 0.0


def _verbs(document: bytes) -> dict[str, list[str]]:
    """Return the verbs of each resource in aggregated discovery, by its qualified name."""
    return {
        f"{entry['resource']}.{group['metadata'].get('name') or ''}".rstrip("."): entry["verbs"]
        for group in orjson.loads(document).get("items", ())
        for version in reversed(group["versions"])
        for entry in version.get("resources", ())
    }
