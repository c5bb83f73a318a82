"""Binding a pod to a node: a pure decision, as kube-apiserver's `assignPod`."""

from wherry.api import Object
from wherry.api.errors import BadRequestError
from wherry.api.times import format_time
from wherry.apiserver import status_errors
from wherry.apiserver.registry.prepare import check_uid, failed_precondition
from wherry.apiserver.verbs import ApiRequest
from wherry.kinds.rules import fields, names


def bind_pod_to_node(request: ApiRequest, pod: Object, binding: Object, *, now: float) -> Object:
    """Return the pod with `spec.nodeName` set to the Binding's target, and PodScheduled true.

    The pod gets the Binding's labels and annotations, and loses its `nominatedNodeName`.

    Raises:
        ConflictError: the pod has a node or scheduling gates, is being deleted, or has another uid.
        InvalidError: the binding names no node, or has an invalid label.
        BadRequestError: the binding is for another pod.
    """
    meta = binding.get("metadata", {})
    to = binding.get("target", {})
    name = request.name
    if meta.get("name", "") not in ("", name):
        raise BadRequestError("name in URL does not match name in Binding object")
    causes = []
    if to.get("kind", "") not in ("", "Node"):
        causes.append(fields.unsupported("target.kind", to["kind"], ["Node", "<empty>"]))
    if not to.get("name"):
        causes.append(fields.required("target.name"))
    causes += names.check_labels("metadata.labels", meta.get("labels", {}))
    if causes:
        raise status_errors.invalid(request.resource, name, causes)
    check_uid(request, binding, pod["metadata"]["uid"])
    stated = meta.get("resourceVersion")
    actual = pod["metadata"]["resourceVersion"]
    if stated and stated != actual:
        raise failed_precondition(request, "ResourceVersion", stated, actual)
    if why := _why_unbindable(name, pod):
        raise status_errors.conflict(request.resource, name, why, "binding")
    metadata = dict(pod["metadata"])
    for field in ("labels", "annotations"):
        if meta.get(field):
            metadata[field] = {**metadata.get(field, {}), **meta[field]}
    status = dict(pod.get("status", {}))
    status.pop("nominatedNodeName", None)
    scheduled = {"type": "PodScheduled", "status": "True", "lastTransitionTime": format_time(now)}
    conditions = [
        scheduled if c.get("type") == "PodScheduled" else c for c in status.get("conditions", ())
    ]
    if scheduled not in conditions:
        conditions.append(scheduled)
    return {
        **pod,
        "metadata": metadata,
        "spec": {**pod["spec"], "nodeName": to["name"]},
        "status": {**status, "conditions": conditions},
    }


def _why_unbindable(name: str, pod: Object) -> str:
    """Return why a pod cannot be bound to a node, or "" if it can."""
    spec = pod["spec"]
    if pod["metadata"].get("deletionTimestamp"):
        return f"pod {name} is being deleted, cannot be assigned to a host"
    if node := spec.get("nodeName"):
        return f'pod {name} is already assigned to node "{node}"'
    if spec.get("schedulingGates"):
        return f"pod {name} has non-empty .spec.schedulingGates"
    return ""
