"""Applies the manifests of a directory, at the start and when a file changes.

Like the deploy controller of k3s: an object that a file no longer names is deleted; the objects of
a file that is removed stay. For each file, a ConfigMap in kube-system records what was applied from
it, and Events about that ConfigMap tell the outcome.

A file is applied once it has stayed the same from one look to the next, because editors may save in
several steps, and an empty file would delete all its objects. What fails is tried again later.
"""

import asyncio
import hashlib
import logging
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import orjson

from wherry.api.clock import Clock
from wherry.api.errors import ConflictError, NotFoundError, StatusError, UnavailableError
from wherry.api.kinds import CONFIG_MAP
from wherry.api.objects import Decoder, Meta
from wherry.client.api import Api
from wherry.client.events import EventRecorder
from wherry.controllers.framework import Json, reference
from wherry.controllers.manifest_file import (
    CustomKinds,
    Identity,
    Manifest,
    ManifestError,
    from_text,
    no_custom_kinds,
    no_matches,
    parse,
    to_text,
)
from wherry.kinds.catalogue import BUILT_IN

log = logging.getLogger(__name__)
NAME: Final = "deploy"
"""In events and `managedFields`."""
NAMESPACE: Final = "kube-system"
PERIOD_S: Final = 2.0
RETRY_S: Final = 15.0
_SUBDOMAIN: Final = re.compile(r"[a-z0-9]+(-+[a-z0-9]+)*(\.[a-z0-9]+(-+[a-z0-9]+)*)*")
_LONGEST: Final = 200
_SUFFIXES: Final = (".yaml", ".yml", ".json")
_decode = Decoder(Meta)
Stamp = tuple[int, int]
"""Modification time in nanoseconds, and size."""


class Manifests:
    """See the module.

    Args:
        directory: Where the files are; it may be missing.
        api: Where they are applied.
        clock: When to try again.
        events: Where outcomes are told.
        custom: Finds the kinds of CustomResourceDefinitions.
    """

    def __init__(
        self,
        directory: Path,
        api: Api,
        *,
        clock: Clock,
        events: EventRecorder,
        custom: CustomKinds = no_custom_kinds,
    ) -> None:
        self._custom = custom
        self._directory = directory
        self._api = api
        self._clock = clock
        self._events = events
        self._files: dict[str, Stamp] = {}
        self._done: dict[str, Stamp] = {}
        self._retry_s: dict[str, float] = {}
        self._named: dict[str, frozenset[Identity]] = {}
        """The objects that each file names."""
        self._applied: dict[str, dict[Identity, str]] = {}
        """The objects that were applied from each file, with their uids."""
        self._told: dict[str, str] = {}

    async def run(self) -> None:
        """Look at the directory until cancelled."""
        while True:
            await self.look()
            await asyncio.sleep(PERIOD_S)

    async def look(self) -> None:
        """Apply each file that has changed, and then stayed the same since the last look."""
        before, self._files = self._files, dict(_files(self._directory))
        for known in (self._named, self._applied, self._done):
            for name in known.keys() - self._files.keys():
                del known[name]
        now_s = self._clock.monotonic()
        for name, stamp in sorted(self._files.items()):
            if before.get(name) != stamp:
                self._retry_s.pop(name, None)
                continue
            if self._is_newly_served(name):
                self._retry_s.pop(name, None)
            if self._done.get(name) == stamp or now_s < self._retry_s.get(name, 0.0):
                continue
            if await self._deploy(name):
                self._done[name] = stamp
            else:
                self._retry_s[name] = now_s + RETRY_S
        if before == self._files and self._named.keys() == self._files.keys():
            await self._prune()

    def _is_newly_served(self, name: str) -> bool:
        """Tell whether a kind that a file waits for has come."""
        waiting = {each.kind for each in self._named.get(name, ()) if not each.kind.plural}
        found = ((kind, self._custom(kind.api_version, kind.kind)) for kind in waiting)
        return any(now is not None and now.version == kind.version for kind, now in found)

    async def _deploy(self, name: str) -> bool:
        """Apply one file; tell whether nothing is left to do before it changes."""
        path = self._directory / name
        try:
            applied, ref = await self._record(name)
            self._applied[name] = applied
            try:
                manifests = parse(path.read_bytes(), self._custom)
            except (OSError, ManifestError) as error:
                self._named[name] = frozenset(applied)  # whatever it is to say, they stay
                unreadable = isinstance(error, OSError)
                reason = "ReadManifestFailed" if unreadable else "ParseManifestFailed"
                self._fail(ref, name, reason, str(error))
                return not unreadable
            self._named[name] = frozenset(each.identity for each in manifests)
            failures = await self._apply(manifests, applied)
            await self._write_record(name, applied)
        except (StatusError, UnavailableError) as error:
            log.warning("%s: %s", path, error)
            return False
        except Exception:  # a bug that one file meets must not stop the others
            log.exception("%s: not applied", path)
            return False
        if failures:
            self._fail(ref, name, "ApplyManifestFailed", "; ".join(failures))
            return False
        self._told.pop(name, None)
        self._events.event(ref, "Normal", "AppliedManifest", f'Applied manifest at "{path}"')
        log.info("applied", extra={"manifest": path, "objects": len(manifests)})
        return True

    async def _apply(
        self, manifests: Sequence[Manifest], applied: dict[Identity, str]
    ) -> list[str]:
        """Apply all objects of a file, add them to `applied`, and return what was refused."""
        failures = []
        for each in manifests:
            of, body = each.identity, orjson.dumps(each.body)
            if not of.kind.plural:
                failures.append(no_matches(each.line, of.kind.api_version, of.kind.kind))
                continue
            try:
                raw = await self._api.apply(of.kind, of.name, body, of.namespace, manager=NAME)
            except StatusError as error:
                failures.append(f"line {each.line}: {of}: {error.message}")
            else:
                applied[of] = _decode(raw).metadata.uid
        return failures

    async def _prune(self) -> None:
        """Delete what was applied from a file that no longer names it, if no other file does."""
        named = frozenset[Identity]().union(*self._named.values())
        for name, applied in self._applied.items():
            gone = applied.keys() - self._named[name]
            if not gone or self._done.get(name) != self._files[name]:
                continue
            try:
                for identity in gone:
                    if identity not in named:
                        await self._delete(identity, applied[identity])
                    del applied[identity]
                await self._write_record(name, applied)
            except (StatusError, UnavailableError) as error:
                log.warning("%s: %s", self._directory / name, error)

    async def _delete(self, of: Identity, uid: str) -> None:
        kind = of.kind if of.kind in BUILT_IN else self._custom(of.kind.api_version, of.kind.kind)
        if kind is None:
            return  # its definition is gone, and has taken it along
        try:
            await self._api.delete(kind, of.name, of.namespace, uid=uid, propagation="Background")
        except (NotFoundError, ConflictError):
            return  # gone, or another object of that name

    async def _record(self, name: str) -> tuple[dict[Identity, str], Json]:
        """Return what was applied from a file, and the reference of the ConfigMap that says so."""
        try:
            raw = await self._api.get(CONFIG_MAP, record_name(name), NAMESPACE)
        except NotFoundError:
            raw = await self._write_record(name, {})
        objects = (orjson.loads(raw).get("data") or {}).get("objects", "")
        return from_text(objects, self._custom), reference(CONFIG_MAP, _decode(raw).metadata)

    async def _write_record(self, name: str, applied: Mapping[Identity, str]) -> bytes:
        record = {
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": record_name(name)},
            "data": {"source": name, "objects": to_text(applied)},
        }
        body = orjson.dumps(record)
        return await self._api.apply(CONFIG_MAP, record_name(name), body, NAMESPACE, manager=NAME)

    def _fail(self, ref: Json, name: str, reason: str, why: str) -> None:
        """Tell why a file is not applied; once, however often it is tried."""
        if self._told.get(name) == why:
            return
        self._told[name] = why
        message = f"{self._directory / name}: {why}"
        log.error("%s", message)
        self._events.event(ref, "Warning", reason, message)


def record_name(name: str) -> str:
    """Return the name of a file's ConfigMap: `manifest-web.yaml`, if that is a valid name."""
    if len(name) <= _LONGEST and _SUBDOMAIN.fullmatch(name):
        return f"manifest-{name}"
    safe = re.sub("[^a-z0-9]+", "-", name.lower())[:_LONGEST].strip("-")
    return f"manifest-{safe}-{hashlib.sha256(name.encode()).hexdigest()[:8]}"


def _files(directory: Path) -> Iterator[tuple[str, Stamp]]:
    """Yield manifests below a directory: no hidden files, none beside which stands NAME.skip."""
    found = {name for name in _walk(directory) if not Path(name).name.startswith(".")}
    for name in found:
        if name.endswith(_SUFFIXES) and f"{name}.skip" not in found:
            try:
                status = (directory / name).stat()
            except OSError:
                continue  # it went meanwhile, or is a broken link
            yield name, (status.st_mtime_ns, status.st_size)


def _walk(directory: Path) -> Iterator[str]:
    """Yield all files, as paths from `directory`; of links to directories only those in it are followed."""
    links = (entry for entry in directory.glob("*") if entry.is_symlink() and entry.is_dir())
    for top in (directory, *links):
        for parent, _, names in os.walk(top):
            for name in names:
                path = Path(parent, name)
                if path.is_file():
                    yield path.relative_to(directory).as_posix()
