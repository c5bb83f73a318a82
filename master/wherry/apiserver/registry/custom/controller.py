"""Writes the status of CustomResourceDefinitions, and deletes the objects of terminating ones.

Every API server runs this controller, without leader election: each write is conditional on the
resourceVersion that it was based on. Definitions are taken in the order of their revisions, so that
servers agree on which of two gets a name that both want.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import suppress
from typing import Final

from wherry.api import Object
from wherry.api.errors import ConflictError, NotFoundError, StatusError
from wherry.apiserver.cache.entry_codec import CacheEntry
from wherry.apiserver.registry import update
from wherry.apiserver.registry.custom.converting_storage import DEFINITIONS
from wherry.apiserver.registry.custom.crd_tracker import RETRY_S, CrdTracker, TrackedCrd
from wherry.apiserver.registry.delete import value_after_deletion
from wherry.apiserver.registry.dependencies import RegistryDependencies
from wherry.apiserver.verbs import ApiRequest, DeleteOptions, User
from wherry.apiserver.write_plan import CurrentObject, TxnGuard
from wherry.kinds.catalogue import BUILT_IN
from wherry.kinds.custom import status
from wherry.kinds.resource import Resource
from wherry.store.kv import Compare, CompareTarget

log = logging.getLogger(__name__)
_SELF: Final = User("system:apiserver", ("system:masters",))
_FAILED_S: Final = 5.0


class CrdController:
    """The control loop of CustomResourceDefinitions, inside the API server."""

    def __init__(self, definitions: CrdTracker, parts: RegistryDependencies) -> None:
        self._definitions = definitions
        self._parts = parts

    async def run(self) -> None:
        """Reconcile CRDs until cancelled; status and deletion run in separate loops.

        So a long deletion does not delay a new CRD.
        """
        await self._definitions.synced.wait()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._loop_over_crds(self._write_status))
            tasks.create_task(self._loop_over_crds(self._finalize_crd))

    async def _loop_over_crds(self, step: Callable[[TrackedCrd], Awaitable[float | None]]) -> None:
        """Call `step` for every CRD after each change, or after the seconds that `step` returns."""
        changed = asyncio.Event()
        self._definitions.listeners.append(changed.set)
        while True:
            changed.clear()
            waits_s = []
            for known in sorted(self._definitions.known.values(), key=lambda each: each.revision):
                name = known.object["metadata"]["name"]
                try:
                    waits_s.append(await step(known))
                except (ConflictError, NotFoundError):  # another server came first
                    waits_s.append(RETRY_S)
                    break
                except Exception as error:  # one must not stop the others
                    log.warning("%s: %s", name, error, exc_info=not isinstance(error, StatusError))
                    waits_s.append(_FAILED_S)
            with suppress(TimeoutError):
                async with asyncio.timeout(min(filter(None, waits_s), default=None)):
                    await changed.wait()

    async def _write_status(self, known: TrackedCrd) -> None:
        crd = known.object
        others = (each.object for each in self._definitions.known.values() if each is not known)
        wanted = status.reconcile(
            crd, _names_in_use(crd["spec"]["group"], others), now=self._parts.clock.now()
        )
        if wanted != crd["status"]:
            await self._update_crd(crd | {"status": wanted}, "status")
            await self._parts.wait_for_cache_sync()
            await self._definitions.sync_crds()  # the next one must find these names taken

    async def _finalize_crd(self, known: TrackedCrd) -> float | None:
        """Delete a terminating CRD's custom resources, then remove its cleanup finalizer.

        Return the seconds after which to retry, None if nothing is left to do. No custom resource
        can be created once its CRD is terminating.
        """
        meta = known.object["metadata"]
        if "deletionTimestamp" not in meta or status.CLEANUP not in meta.get("finalizers", ()):
            return None
        if known.follower is not None:
            cache = known.follower.cache
            current = self._parts.get_cached(DEFINITIONS, "", meta["name"])
            if current is None or current.revision != known.revision:
                return RETRY_S  # what the cache has may belong to a successor
            unchanged = TxnGuard(
                Compare(current.key, CompareTarget.MOD, "=", current.revision), _crd_changed_error
            )
            for entry in cache.entries.all():
                if not entry.index.metadata.deletion_timestamp:
                    await self._delete_custom_resource(cache.resource, entry, unchanged)
            await self._parts.wait_for_cache_sync()
            if cache.count():
                return RETRY_S
        meta = known.object["metadata"]
        kept = [name for name in meta.get("finalizers", ()) if name != status.CLEANUP]
        await self._update_crd(known.object | {"metadata": meta | {"finalizers": kept}})
        return None

    async def _delete_custom_resource(
        self, stored: Resource, entry: CacheEntry, unchanged: TxnGuard
    ) -> None:
        """Delete a custom resource without admission or conversion, whose webhooks may be gone.

        The guard `unchanged` fails if the CRD has changed, so that removing the CRD's finalizer
        stops the deletion of its objects.
        """
        meta = entry.index.metadata
        request = ApiRequest("delete", stored, meta.namespace, meta.name)
        options = DeleteOptions(uid=meta.uid)

        async def transform(current: CurrentObject, guards: list[TxnGuard]) -> bytes | None:
            old = current.decode()
            guards.append(unchanged)
            return value_after_deletion(self._parts, request, old, old, current, options)

        with suppress(NotFoundError):
            await self._parts.writer.update_or_delete(request, transform)

    async def _update_crd(self, crd: Object, subresource: str = "") -> None:
        request = ApiRequest(
            "update",
            DEFINITIONS,
            "",
            crd["metadata"]["name"],
            subresource,
            _SELF,
            field_manager="kube-apiserver",
        )
        await update.update(self._parts, request, crd)


def _crd_changed_error() -> ConflictError:
    return ConflictError("the CustomResourceDefinition has changed")


def _names_in_use(group: str, others: Iterable[Object]) -> Iterator[Object]:
    """Yield the names in use in an API group: of built-in kinds, and of the CRDs in `others`."""
    yield from ({"plural": k.plural, "kind": k.kind} for k in BUILT_IN if k.group == group)
    yield from (o["status"]["acceptedNames"] for o in others if o["spec"]["group"] == group)
