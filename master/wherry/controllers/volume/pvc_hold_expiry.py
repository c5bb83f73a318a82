"""Cleans up after a command that died while its annotation kept pods off a claim. Pure.

`wherry.api.volumes.claim_hold` has the protocol.
"""

from collections.abc import Callable, Iterable
from typing import Any, Final

import msgspec

from wherry.api import local_path
from wherry.api.kinds import PERSISTENT_VOLUME as VOLUME
from wherry.api.kinds import PERSISTENT_VOLUME_CLAIM as CLAIM
from wherry.api.objects.storage import PersistentVolume
from wherry.api.volumes.claim_hold import (
    EXPIRES_S,
    HOLD,
    NEXT,
    annotation_patch,
    next_of,
    record_of,
    volume_move_patch,
)
from wherry.control.framework import NOTHING, Caches, Environment, Result, Source, split_key
from wherry.control.guarded import patch, warning

NAME: Final = "volume-hold-controller"


def _held_claim_keys(_caches: Caches, old: Any, new: Any) -> Iterable[str]:
    return {c.metadata.key for c in (old, new) if c is not None and HOLD in c.metadata.annotations}


def _switching_volume_keys(_caches: Caches, _old: Any, new: Any) -> Iterable[str]:
    return (new.metadata.name,) if new is not None and NEXT in new.metadata.annotations else ()


def _volume_keys_of_held_claim(caches: Caches, old: Any, new: Any) -> Iterable[str]:
    return (
        filter(None, [(new or old).spec.volume_name]) if _held_claim_keys(caches, old, new) else ()
    )


class HoldExpiryController:
    """Removes a claim's hold annotation, which keeps pods off it, when it is no longer renewed.

    A hold expires after `EXPIRES_S` without a change; a new leader starts counting anew.
    """

    name = NAME
    indices = ()
    sources = (Source(CLAIM, _held_claim_keys),)

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._seen: dict[str, tuple[str, float]] = {}
        """By claim: the annotation, and when it was first seen."""

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Remove the hold annotation from the claim `key` if it was not renewed in time."""
        claim = env.caches[CLAIM].get(key)
        now = self._monotonic()
        seen, since = self._seen.pop(key, (None, now))
        if claim is None or (record := record_of(claim.metadata)) is None:
            return NOTHING
        meta = claim.metadata
        since = since if meta.annotations[HOLD] == seen else now
        self._seen[key] = (meta.annotations[HOLD], since)
        if now < since + EXPIRES_S:
            return Result(again_s=since + EXPIRES_S - now)
        message = (
            f"The hold for {record.reason} was not renewed for {EXPIRES_S:g} s; pods may start"
        )
        event = warning(CLAIM, meta, "HoldExpired", message)
        return Result([patch(CLAIM, meta, annotation_patch(HOLD, None)), event])


class DirectorySwitchController:
    """Finishes or cancels a volume's interrupted switch to a new directory.

    It acts on a PersistentVolume whose annotation announces the switch, once the hold on its claim
    is gone. A volume that follows its files is switched at once.
    """

    name = f"{NAME}-switch"
    indices = ()
    sources = (Source(VOLUME, _switching_volume_keys), Source(CLAIM, _volume_keys_of_held_claim))

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Finish or cancel the announced directory switch of the volume `key`.

        Nothing is done while the process that announced the switch still holds the claim.
        """
        volume = env.caches[VOLUME].get(key)
        if volume is None or (place := next_of(volume.metadata)) is None:
            return NOTHING
        if place.follows is not None:
            return Result([patch(VOLUME, volume.metadata, volume_move_patch(volume, place))])
        namespace, name = split_key(volume.claim_key)
        claim = await env.fetch(CLAIM, name, namespace) if name else None
        record = record_of(claim.metadata) if claim is not None else None
        if record is not None and record.id == place.id:
            return Result(again_s=EXPIRES_S)
        body = annotation_patch(NEXT, None)
        if place.first not in ("", key) and await env.fetch(VOLUME, place.first):
            raw = await env.fetch_object(VOLUME, place.first, "")
            first = msgspec.convert(raw, PersistentVolume)
            if (its := next_of(first.metadata)) is not None and its.id == place.id:
                return Result(again_s=1.0)
            if local_path.path_of(first).endswith(f".{place.id}"):
                body = volume_move_patch(volume, place)
        return Result([patch(VOLUME, volume.metadata, body)])
