"""Derives what must go with a write from the old and the new object.

    kind        write     side effect
    ----------  --------  --------------------------------------------------------------
    Service     any       claims the cluster IPs and node ports that only the new one has,
                          and frees those that only the old one has
    Namespace   creation  creates the ServiceAccount `default` and the CA's ConfigMap
    Node        removal   revokes its certificates (`pki/node_record.py`)
    Event       any put   expires by a lease

Verbs and subresources only return the new object, and the writer passes each through here. So none
of them can forget a side effect.
"""

import random
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from wherry.api import Object, kinds
from wherry.api.clock import Clock
from wherry.api.namespace_content import default_account, root_ca
from wherry.api.times import format_time
from wherry.apiserver.cache.entry_codec import decode, encode
from wherry.apiserver.registry import prepare
from wherry.apiserver.registry.allocator import ServiceAllocator, allocation_keys
from wherry.apiserver.registry.config import RegistryConfig
from wherry.apiserver.registry.field_management import only_times_differ, set_initial_managed_fields
from wherry.apiserver.registry.read import RegistryReader
from wherry.apiserver.verbs import OWN_MANAGER, ApiRequest
from wherry.apiserver.write_plan import TxnGuard, WritePlan
from wherry.kinds.catalogue import BUILT_IN
from wherry.pki import node_record
from wherry.store.kv import Compare, CompareTarget, Put
from wherry.system.name import new_uid

_SERVICES: Final = BUILT_IN[kinds.SERVICE].storage_prefix
_NAMESPACES: Final = BUILT_IN[kinds.NAMESPACE].storage_prefix
_NODES: Final = BUILT_IN[kinds.NODE].storage_prefix
_EVENTS: Final = BUILT_IN[kinds.EVENT].storage_prefix


@dataclass(frozen=True, slots=True)
class SideEffects:
    """Turns a verb's new object into a `WritePlan`; see the module."""

    reader: RegistryReader
    services: ServiceAllocator
    config: RegistryConfig
    clock: Clock
    rng: random.Random

    async def plan_write(
        self,
        request: ApiRequest,
        old: bytes,
        new: bytes | None,
        guards: Sequence[TxnGuard],
        *,
        again: bool,
    ) -> WritePlan:
        """Return the plan that replaces the stored value `old` by `new`.

        Args:
            request: Names the kind and the object.
            old: Empty for a creation.
            new: None for a removal.
            guards: What the verb's own decision rests on.
            again: An earlier attempt has failed, so the caches may be behind.
        """
        prefix = request.resource.storage_prefix  # compares faster than the kind
        if prefix == _SERVICES:
            return await self._plan_service(old, new, guards, again=again)
        if prefix == _NAMESPACES and not old and self.config.namespace_content:
            guards = [*guards, *await self._default_objects(request.name, again=again)]
        if new is None and prefix == _NODES and self.config.revokes_nodes:
            guards = [*guards, await self._revocation(request.name)]
        return WritePlan(new, guards, expires=prefix == _EVENTS)

    async def _plan_service(
        self, old: bytes, new: bytes | None, guards: Sequence[TxnGuard], *, again: bool
    ) -> WritePlan:
        before = decode(old) if old else None
        if new is None:
            return WritePlan(None, guards, allocation_keys(before))
        service = decode(new)
        if before is not None and service.get("spec") == before.get("spec"):
            return WritePlan(new, guards)
        if again:
            await self.reader.catch_up_to_now()
        claims = await self.services.allocate(service, before, self.reader)
        if before is not None and only_times_differ(service, before):
            return WritePlan(old, guards)  # the allocator has filled in what the request left out
        kept = allocation_keys(service)
        freed = [key for key in allocation_keys(before) if key not in kept]
        return WritePlan(encode(service), [*guards, *claims], freed)

    async def _default_objects(self, namespace: str, *, again: bool) -> list[TxnGuard]:
        """Return the guards that create a new namespace's default objects, which must be absent.

        So a pod can follow its namespace at once. Upstream's controllers create them a moment
        later, and until then pods are refused or wait for a volume. With `again`, objects that an
        earlier namespace left behind are skipped.
        """
        objects = [(kinds.SERVICE_ACCOUNT, default_account(namespace))]
        if self.config.root_ca:
            objects.append((kinds.CONFIG_MAP, root_ca(namespace, self.config.root_ca)))
        guards: list[TxnGuard] = []
        for kind, obj in objects:
            request = ApiRequest("create", BUILT_IN[kind], namespace, obj["metadata"]["name"])
            if again and await self.reader.find(request.store_key):
                continue
            obj |= {"apiVersion": kind.api_version, "kind": kind.kind}
            # The controller manager creates them upstream.
            guards.append(self._creation(request, obj, "kube-controller-manager"))
        return guards

    async def _revocation(self, node: str) -> TxnGuard:
        """Return the guard that marks the record of `node` as removed."""
        name = node_record.record_name(node)
        request = ApiRequest("create", BUILT_IN[kinds.CONFIG_MAP], node_record.NAMESPACE, name)
        removal = {node_record.REMOVED: format_time(self.clock.now())}
        if (stored := await self.reader.find(request.store_key)) is None:
            return self._creation(request, node_record.new_record(node, removal), OWN_MANAGER)
        record = decode(stored.value)
        record["data"] = (record.get("data") or {}) | removal
        is_unchanged = Compare(stored.key, CompareTarget.MOD, "=", stored.mod_revision)
        return TxnGuard(is_unchanged, put=Put(stored.key, encode(record)))

    def _creation(self, request: ApiRequest, obj: Object, manager: str) -> TxnGuard:
        prepare.prepare_for_create(request, obj, now=self.clock.now(), uid=new_uid(self.rng))
        request.field_manager = manager
        set_initial_managed_fields(request, obj, None, None)
        is_absent = Compare(request.store_key, CompareTarget.CREATE, "=", 0)
        return TxnGuard(is_absent, put=Put(request.store_key, encode(obj)))
