"""Defaults, validation, warnings and `kubectl get` columns of Pods and pod templates.

Begin with `PodStrategy` in this file, and go on to `spec.py`, which validates a whole pod spec or
template. These modules validate its parts:

    container    one container of any sort
    volume       one volume; `volume_source` has the sources that PersistentVolumes have as well
    resources    requests and limits, and QoS classes
    scheduling   affinity, tolerations and topology spread
    security     security contexts; `windows` has their `windowsOptions`
    annotations  the annotations that have a meaning for pods

The other modules:

    defaults          Kubernetes' `SetDefaults_Pod*`, as tables
    feature_gates     drops the fields whose feature gates are off
    warnings          what is allowed and probably a mistake
    update, status    which changes of an existing pod's spec and status are allowed
    container_status  users and devices in a status
    columns           what `kubectl get pods` shows
"""

from wherry.api import Object, kinds
from wherry.api.errors import Cause
from wherry.kinds.pod import defaults, spec, status, update
from wherry.kinds.pod.annotations import (
    MIRROR,
    copy_app_armor,
    validate_annotations,
    validate_annotations_update,
    validate_profiles,
)
from wherry.kinds.pod.columns import COLUMNS
from wherry.kinds.pod.feature_gates import drop_gated_fields, drop_gated_status
from wherry.kinds.pod.resources import qos_class
from wherry.kinds.pod.scheduling import merge_match_label_keys
from wherry.kinds.pod.warnings import pod_warnings, sent_pod_warnings
from wherry.kinds.resource import ALL, PROXY, STATUS, Resource, Subresource
from wherry.kinds.rules import fields
from wherry.kinds.strategy import Strategy, keep_field

__all__ = ["MIRROR", "PodStrategy"]
_GRACE = "terminationGracePeriodSeconds"


class PodStrategy(Strategy):
    """Defaults and validates a Pod. It begins Pending, and most of its spec is immutable."""

    generation = True
    status_metadata = ("labels", "annotations", "finalizers")

    def default(self, obj: Object) -> None:
        defaults.default_pod(obj.setdefault("spec", {}))

    def prepare_create(self, obj: Object) -> None:
        """Set a new pod's phase and QoS class, drop gated fields, resolve `matchLabelKeys`."""
        spec_ = obj.get("spec", {})
        obj["status"] = {"phase": "Pending", "qosClass": qos_class(spec_)}
        if spec_.get("schedulingGates"):
            obj["status"]["conditions"] = [
                {**status.GATED, **_initial_transition_time(obj["metadata"])}
            ]
        drop_gated_fields(spec_, {})
        merge_match_label_keys(spec_, obj["metadata"].get("labels", {}))
        if annotations := _pod_annotations(obj):
            copy_app_armor(annotations, spec_)
        if spec_.get(_GRACE, 0) < 0:
            spec_[_GRACE] = 1

    def prepare_update(self, new: Object, old: Object) -> None:
        """Keep the stored status; turn a negative `terminationGracePeriodSeconds` into 1.

        Creation does the same, so applying the same manifest again is no change of the spec.
        """
        super().prepare_update(new, old)
        drop_gated_fields(new.get("spec", {}), old["spec"])
        if new.get("spec", {}).get(_GRACE, 0) < 0 < old["spec"].get(_GRACE, 0):
            new["spec"][_GRACE] = 1

    def prepare_status(self, new: Object, old: Object) -> None:
        """Keep `qosClass` and `observedGeneration` if a status update omits them.

        This also fills in the defaults of the pod's IPs.
        """
        new_status = new.setdefault("status", {})
        qos = old.get("status", {}).get("qosClass")
        if qos and not new_status.get("qosClass"):
            new_status["qosClass"] = qos
        drop_gated_status(new_status)
        status.default_pod_ips(new_status)
        status.keep_observed_generations(new_status, old.get("status", {}))
        keep_field(new["metadata"], old["metadata"], "deletionTimestamp")

    def validate(self, obj: Object) -> list[Cause]:
        """Check a Pod's annotations and its whole spec."""
        meta = obj.get("metadata", {})
        wrong: list[Cause] = []
        if "annotations" in meta:
            wrong += validate_annotations("metadata.annotations", meta["annotations"], obj["spec"])
        return wrong + spec.validate_pod("spec", obj["spec"], meta)

    def validate_create(self, obj: Object) -> list[Cause]:
        """Refuse a new pod with ephemeral containers, or `nodeName` with `schedulingGates`.

        Its seccomp and AppArmor annotations must also agree with the `securityContext` fields.
        """
        made = obj["spec"]
        wrong: list[Cause] = []
        if made.get("ephemeralContainers"):
            wrong.append(fields.forbidden("spec.ephemeralContainers", "cannot be set on create"))
        if made.get("nodeName") and made.get("schedulingGates"):
            detail = "cannot be set until all schedulingGates have been cleared"
            wrong.append(fields.forbidden("spec.nodeName", detail))
        if annotations := _pod_annotations(obj):
            wrong += validate_profiles("spec", annotations, made)
        return wrong

    def validate_update(self, new: Object, old: Object) -> list[Cause]:
        """Refuse changes of a pod's immutable spec fields and annotations."""
        now = _pod_annotations(new)
        was = _pod_annotations(old)
        wrong = validate_annotations_update(now, was) if now != was else []
        return wrong + update.validate_update(new["spec"], old.get("spec", {}))

    def validate_status(self, new: Object, old: Object) -> list[Cause]:
        """Check an update of a Pod's status, and any annotations that the update changes."""
        now = _pod_annotations(new)
        was = _pod_annotations(old)
        wrong: list[Cause] = []
        if now != was:
            wrong += validate_annotations_update(now, was)
            wrong += validate_annotations("metadata.annotations", now, new.get("spec", {}))
        return wrong + status.validate_status(new, old)

    def warnings(self, obj: Object) -> list[str]:
        return pod_warnings(obj)

    def update_warnings(self, new: Object, old: Object) -> list[str]:  # noqa: ARG002
        """Return none: what they are about cannot be changed in a pod."""
        return []

    def sent_warnings(self, obj: Object) -> list[str]:
        return sent_pod_warnings(obj)


def _initial_transition_time(meta: Object) -> Object:
    """Return the pod's creation time as `lastTransitionTime`; {} for a static pod (no time)."""
    return {"lastTransitionTime": meta["creationTimestamp"]} if "creationTimestamp" in meta else {}


def _pod_annotations(pod: Object) -> dict[str, str]:
    found: dict[str, str] = pod.get("metadata", {}).get("annotations", {})
    return found


_STREAM = ("create", "get")
ROWS = (
    Resource(
        kinds.POD,
        PodStrategy(),
        COLUMNS,
        short_names=("po",),
        categories=ALL,
        subresources=(
            STATUS,
            Subresource("binding", ("create",), ("", "v1", "Binding")),
            Subresource("eviction", ("create",), ("policy", "v1", "Eviction")),
            Subresource("ephemeralcontainers"),
            Subresource("resize"),
            Subresource("log", ("get",)),
            Subresource("exec", _STREAM, ("", "v1", "PodExecOptions")),
            Subresource("attach", _STREAM, ("", "v1", "PodAttachOptions")),
            Subresource("portforward", _STREAM, ("", "v1", "PodPortForwardOptions")),
            Subresource("proxy", PROXY, ("", "v1", "PodProxyOptions")),
        ),
        field_selectors=(
            "spec.nodeName",
            "spec.host",
            "spec.restartPolicy",
            "spec.schedulerName",
            "spec.serviceAccountName",
            "spec.hostNetwork",
            "status.phase",
            "status.podIP",
            "status.podIPs",
            "status.nominatedNodeName",
        ),
        returns_deleted=True,
        effect="scheduler and agent",
    ),
    Resource(kinds.BINDING, verbs=("create",), stored_as=kinds.POD, effect="binds a pod to a node"),
)
