"""Gives a field manager to the API server's objects that an earlier release has created.

`own_fields.py` says why. The default roles get theirs in `bootstrap_roles.py`.
"""

import asyncio
import logging
from collections.abc import Iterable, Iterator
from typing import Final

import orjson

from wherry.api import Object, kinds
from wherry.api.errors import NotFoundError, StatusError, UnavailableError
from wherry.api.kinds import Kind
from wherry.apiserver.aggregation.front_proxy import CONFIG_MAP
from wherry.apiserver.serving.own_fields import with_own_manager
from wherry.apiserver.verbs import OWN_MANAGER, Verbs, own_request
from wherry.client.backoff import Backoff
from wherry.kinds import flow_defaults
from wherry.kinds.catalogue import BUILT_IN
from wherry.pki.reserved import NAMES_CONFIG_MAP, NAMES_NAMESPACE

log = logging.getLogger(__name__)
_FLOW_SPECS: Final = {
    kinds.FLOW_SCHEMA: flow_defaults.SCHEMAS,
    kinds.PRIORITY_LEVEL_CONFIGURATION: flow_defaults.LEVELS,
}


async def repair_field_managers(verbs: Verbs, defaults: Iterable[tuple[Kind, str, Object]]) -> None:
    """Repair the field managers of `defaults` and of the API server's other objects.

    Each default is a kind, a namespace and an object. A repair that is refused is tried again.
    """
    left = [*defaults, *_other_objects()]
    backoff = Backoff(None, first_s=1.0, most_s=600.0)
    while left := [each for each in left if not await _try_repair(verbs, *each)]:  # noqa: ASYNC110
        await asyncio.sleep(backoff.next_s())


def _other_objects() -> Iterator[tuple[Kind, str, Object]]:
    for kind, specs in _FLOW_SPECS.items():
        for name, spec in specs.items():
            yield kind, "", {"metadata": {"name": name}, "spec": spec}
    for kind, namespace, name in (
        (kinds.ENDPOINTS, "default", "kubernetes"),
        (kinds.ENDPOINT_SLICE, "default", "kubernetes"),
        (kinds.CONFIG_MAP, NAMES_NAMESPACE, NAMES_CONFIG_MAP),
        (kinds.CONFIG_MAP, "kube-system", CONFIG_MAP),
    ):
        yield kind, namespace, {"metadata": {"name": name}}


async def _try_repair(verbs: Verbs, kind: Kind, namespace: str, default: Object) -> bool:
    row = BUILT_IN[kind]
    name = default["metadata"]["name"]
    manager = flow_defaults.FIELD_MANAGER if kind in _FLOW_SPECS else OWN_MANAGER
    try:
        actual = orjson.loads(await verbs.get(own_request("get", row, namespace, name)))
        created = actual["metadata"]["creationTimestamp"]
        if (repaired := with_own_manager(kind, actual, default, manager, created)) != actual:
            await verbs.update(own_request("update", row, namespace, name), repaired)
    except NotFoundError:
        pass
    except (StatusError, UnavailableError) as error:
        log.info("%s %s has no field manager yet: %s", kind.kind, name, error)
        return False
    return True
