"""The last known Services, in a file from which the proxy makes its rules while no master answers."""

import asyncio
import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress

import msgspec

from wherry.host.file import File
from wherry.host.thread import HostError
from wherry.proxy.portal import Portal

log = logging.getLogger(__name__)


class LastKnown(msgspec.Struct):
    """The addresses of our Node, portals by IP family and Service, and the ranges of ServiceCIDRs."""

    node_addresses: list[str]
    portals: dict[str, dict[str, list[Portal]]]
    service_cidrs: list[str] = []


class Checkpoint:
    """The last known Services on disk; `known` is None until it was read or updated."""

    def __init__(self, file: File) -> None:
        self.known: LastKnown | None = None
        self._file = file
        self._failed = False

    def recall(self) -> None:
        """Read the file; one that cannot be read counts as missing."""
        if raw := self._file.load():
            try:
                self.known = msgspec.json.decode(raw, type=LastKnown)
            except (msgspec.DecodeError, UnicodeDecodeError) as error:
                log.warning("the last known Services cannot be read: %s", error)

    async def update(
        self,
        changes: Mapping[str, Mapping[str, list[Portal]]],
        node_addresses: list[str],
        service_cidrs: Sequence[str] = (),
    ) -> None:
        """Save the portals of the Services that changed; a deleted Service has none."""
        before = self.known or LastKnown([], {})
        self.known = LastKnown(node_addresses, {}, list(service_cidrs))
        for family, changed in changes.items():
            merged = {**before.portals.get(family, {}), **changed}
            self.known.portals[family] = {key: found for key, found in merged.items() if found}
        if self._failed or self.known != before:
            await asyncio.to_thread(self._save, msgspec.json.encode(self.known))

    def _save(self, data: bytes) -> None:
        try:
            self._file.save(data)
            self._failed = False
        except HostError as error:
            if not self._failed:
                log.warning("Services not saved: %s", error)
            self._failed = True
            # An outdated file would undo newer rules, and an empty one fits on a full disk.
            with suppress(HostError):
                self._file.save(b"")
