"""Creates the objects of an enabled add-on again when somebody has deleted them.

A prune by Flux or Argo CD may take them, directly or with their CustomResourceDefinition. Only a
missing object is written, so a version that a user or git has put in its place stays. The objects
of a user's own manifest file return only when that file is applied again, as in k3s.
"""

from collections.abc import Callable, Iterable
from typing import Final

import orjson

from wherry.api.errors import NotFoundError, StatusError
from wherry.api.kinds import Kind
from wherry.api.objects import Decoder, Meta, ObjectMeta
from wherry.client.api import Api
from wherry.controllers.manifests.parsing import CustomKinds, ObjectIdentity, parse_manifests
from wherry.kinds.catalogue import BUILT_IN

ADDON_HEADER: Final = b"# `wherry up --enable "
"""How the file of an enabled add-on begins (`machine/addons.py`)."""
IsCached = Callable[[Kind, str], bool]
"""Tells whether an informer has the object with this key, which spares a read."""


async def find_deleted(
    api: Api, objects: Iterable[ObjectIdentity], custom: CustomKinds, is_cached: IsCached
) -> set[ObjectIdentity]:
    """Return those of `objects` whose kind is served, and that a live read does not find."""
    deleted = set()
    for of in objects:
        kind = of.kind if of.kind in BUILT_IN else custom(of.kind.api_version, of.kind.kind)
        if kind and not is_cached(kind, ObjectMeta(name=of.name, namespace=of.namespace).key):
            try:
                await api.get(kind, of.name, of.namespace)
            except NotFoundError:
                deleted.add(of)
    return deleted


async def recreate(
    api: Api, deleted: set[ObjectIdentity], data: bytes, custom: CustomKinds, manager: str
) -> tuple[dict[ObjectIdentity, str], list[str]]:
    """Apply the `deleted` objects of the file `data`; return their new uids, and the refusals."""
    uids = {}
    refusals = []
    for each in parse_manifests(data, custom):
        if (of := each.identity) in deleted and of.kind.plural:
            body = orjson.dumps(each.body)
            try:
                raw = await api.apply(of.kind, of.name, body, of.namespace, manager=manager)
            except StatusError as error:
                refusals.append(f"{of} was deleted, and cannot be created again: {error.message}")
            else:
                uids[of] = Decoder(Meta)(raw).metadata.uid
    return uids, refusals
