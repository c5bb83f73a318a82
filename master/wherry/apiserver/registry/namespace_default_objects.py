"""Creates a namespace with its ServiceAccount `default` and ConfigMap `kube-root-ca.crt`.

All three are written in one transaction, so a pod can follow its namespace at once. Upstream's
controllers create the ServiceAccount and the ConfigMap a moment later, and until then pods are
refused or wait for a volume. Wherry's controller only restores them when they were deleted.
"""

from collections.abc import Sequence

from wherry.api import kinds
from wherry.api.namespace_content import default_account, root_ca
from wherry.apiserver.cache.entry_codec import encode
from wherry.apiserver.registry import prepare
from wherry.apiserver.registry.dependencies import RegistryDependencies
from wherry.apiserver.registry.field_management import set_initial_managed_fields
from wherry.apiserver.verbs import ApiRequest
from wherry.apiserver.write_plan import TxnGuard
from wherry.kinds.catalogue import BUILT_IN
from wherry.store.kv import Compare, CompareTarget, Op, Put
from wherry.system.name import new_uid


async def default_object_writes(
    parts: RegistryDependencies, namespace: str, *, again: bool
) -> tuple[Sequence[TxnGuard], Sequence[Op]]:
    """Return the guards and writes that create a new namespace's default objects.

    These are the ServiceAccount `default` and the ConfigMap `kube-root-ca.crt`. The guards require
    that neither exists.

    Args:
        parts: The registry's shared dependencies.
        namespace: The name of the new namespace.
        again: The first attempt failed: skip objects that an earlier namespace left behind.
    """
    objects = [(kinds.SERVICE_ACCOUNT, default_account(namespace))]
    if parts.root_ca:
        objects.append((kinds.CONFIG_MAP, root_ca(namespace, parts.root_ca)))
    guards: list[TxnGuard] = []
    ops: list[Op] = []
    for kind, obj in objects:
        request = ApiRequest("create", BUILT_IN[kind], namespace, obj["metadata"]["name"])
        if again and await parts.find(request.resource, namespace, request.name, fresh=True):
            continue
        obj |= {"apiVersion": kind.api_version, "kind": kind.kind}
        prepare.prepare_for_create(request, obj, now=parts.clock.now(), uid=new_uid(parts.rng))
        request.field_manager = "kube-controller-manager"  # which creates them upstream
        set_initial_managed_fields(request, obj, None, None)
        key = request.resource.storage_key(namespace, request.name)
        guards.append(TxnGuard(Compare(key, CompareTarget.CREATE, "=", 0)))
        ops.append(Put(key, encode(obj)))
    return guards, ops
