"""The parameters, Secrets and topology of a new CSI volume, from its class and the nodes. Pure.

Source: the documentation of kubernetes-csi's `external-provisioner`.
"""

import re
from collections.abc import Mapping
from typing import Final

from wherry.api.kinds import CSI_NODE, NODE
from wherry.api.objects import ObjectMeta
from wherry.api.objects.storage import SecretReference, StorageClass
from wherry.control.framework import Caches
from wherry.controllers.volume.provisioning.backend import (
    BackendError,
    ProvisionRequest,
    WrongNodeError,
)

_PREFIX: Final = "csi.storage.k8s.io/"
_FS_TYPE: Final = f"{_PREFIX}fstype"
SECRET_FIELDS: Final = {
    "controller-publish": "controllerPublishSecretRef",
    "controller-expand": "controllerExpandSecretRef",
    "node-stage": "nodeStageSecretRef",
    "node-publish": "nodePublishSecretRef",
    "node-expand": "nodeExpandSecretRef",
}
_RESERVED: Final = {_FS_TYPE} | {
    f"{_PREFIX}{use}secret-{part}"
    for use in ("", "provisioner-", *(f"{each}-" for each in SECRET_FIELDS))
    for part in ("name", "namespace")
}


def driver_parameters(order: ProvisionRequest) -> dict[str, str]:
    """Return the StorageClass's parameters without the reserved `csi.storage.k8s.io/` keys."""
    given = {k: v for k, v in order.storage_class.parameters.items() if k not in _RESERVED}
    for key in given:
        if key.startswith(_PREFIX):
            raise BackendError(
                f'found unknown parameter key "{key}" with reserved namespace {_PREFIX}'
            )
    return given


def fs_type(storage_class: StorageClass) -> str:
    """Return the StorageClass's `csi.storage.k8s.io/fstype`, else its `fsType` in any case."""
    given = storage_class.parameters
    older = (value for key, value in given.items() if key.lower() == "fstype")
    return given.get(_FS_TYPE) or next(older, "")


def secret_reference_for(order: ProvisionRequest, use: str) -> SecretReference | None:
    """Return the Secret that the StorageClass names for `use` (such as `node-stage`), or None.

    The namespace template cannot use the claim's name or annotations, so a claim's author cannot
    choose the namespace.
    """
    given = order.storage_class.parameters
    claim = order.claim.metadata
    name, namespace = (given.get(f"{_PREFIX}{use}-secret-{part}") for part in ("name", "namespace"))
    if not name and not namespace:  # the class may have one Secret for all uses
        name, namespace = (given.get(f"{_PREFIX}secret-{part}") for part in ("name", "namespace"))
    if not name and not namespace:
        return None
    if not name or not namespace:
        raise BackendError(f"the {use} secret needs both a name and a namespace")
    fixed = {"pv.name": order.name, "pvc.namespace": claim.namespace}
    chosen = {f"pvc.annotations['{key}']": value for key, value in claim.annotations.items()}
    return SecretReference(
        name=_expand_template(name, {**fixed, **chosen, "pvc.name": claim.name}),
        namespace=_expand_template(namespace, fixed),
    )


def _expand_template(template: str, values: Mapping[str, str]) -> str:
    text = re.sub(r"\$\{([^}]*)\}", lambda found: values.get(found[1], found[0]), template)
    if not re.fullmatch("[a-z0-9]([-.a-z0-9]*[a-z0-9])?", text):
        raise BackendError(f'"{template}" resolved to "{text}", which is not a valid name')
    return text


def candidate_topologies(order: ProvisionRequest, caches: Caches) -> list[dict[str, str]]:
    """Return the topology segments in which a new CSI volume may be created, preferred first.

    They are the selected node's, or without one those of all nodes that `allowedTopologies` admits.
    """
    driver = order.storage_class.provisioner
    nodes = [order.node] if order.node else [node.metadata for node in caches[NODE].values()]
    allowed = (node for node in nodes if _class_allows_node(order.storage_class, node))
    found = sorted({_node_topology_segments(driver, node, caches) for node in allowed} - {()})
    if not found:
        raise WrongNodeError(f"no available topology found for driver {driver}")
    first = sum(order.name.encode()) % len(found)  # spreads volumes, alike in each attempt
    return [dict(each) for each in (*found[first:], *found[:first])]


def _class_allows_node(storage_class: StorageClass, node: ObjectMeta) -> bool:
    return not storage_class.allowed_topologies or any(
        all(node.labels.get(each.key) in each.values for each in term.match_label_expressions)
        for term in storage_class.allowed_topologies
    )


def _node_topology_segments(
    driver: str, node: ObjectMeta, caches: Caches
) -> tuple[tuple[str, str], ...]:
    listed = caches[CSI_NODE].get(node.name)
    entry = listed.driver(driver) if listed is not None else None
    keys = sorted(entry.topology_keys or ()) if entry is not None else []
    return tuple((key, node.labels[key]) for key in keys) if node.labels.keys() >= set(keys) else ()
