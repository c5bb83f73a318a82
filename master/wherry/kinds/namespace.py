"""Defaults, validation and `kubectl get` columns of Namespace."""

from wherry.api import Object, kinds
from wherry.api.errors import Cause
from wherry.kinds.columns import build_columns
from wherry.kinds.resource import ALL_VERBS, STATUS, Resource, Subresource
from wherry.kinds.rules import fields, names
from wherry.kinds.rules.names import check_finalizer
from wherry.kinds.strategy import Strategy, keep_field

NAME_LABEL = "kubernetes.io/metadata.name"
_OURS = "kubernetes"


class NamespaceStrategy(Strategy):
    """Defaults and validates a Namespace, which starts Active with the finalizer `kubernetes`.

    The namespace controller removes that finalizer.
    """

    check_name = staticmethod(names.dns1123_label_errors)

    def default(self, obj: Object) -> None:
        """Label the namespace with its name, so that selectors can choose by it."""
        meta = obj["metadata"]
        if meta.get("name"):
            meta["labels"] = {**meta.get("labels", {}), NAME_LABEL: meta["name"]}

    def prepare_create(self, obj: Object) -> None:
        """Set the phase to Active, and add the finalizer `kubernetes`."""
        asked = obj.get("spec", {}).get("finalizers", [])
        obj["spec"] = {"finalizers": asked if _OURS in asked else [*asked, _OURS]}
        obj["status"] = {"phase": "Active"}

    def prepare_update(self, new: Object, old: Object) -> None:
        """Keep a Namespace's stored spec and status; only `finalize` changes `spec.finalizers`."""
        keep_field(new, old, "spec")
        keep_field(new, old, "status")

    def prepare_status(self, new: Object, old: Object) -> None:  # noqa: ARG002
        """Keep the label `kubernetes.io/metadata.name`, and default the phase to Active."""
        self.default(new)
        new.setdefault("status", {}).setdefault("phase", "Active")

    def validate(self, obj: Object) -> list[Cause]:
        """Check the names in `spec.finalizers`."""
        return [
            cause
            for finalizer in obj.get("spec", {}).get("finalizers", ())
            for cause in check_finalizer("spec.finalizers", finalizer)
        ]

    def validate_status(self, new: Object, old: Object) -> list[Cause]:  # noqa: ARG002
        """Require the phase Terminating if `deletionTimestamp` is set, and Active otherwise."""
        ends = bool(new["metadata"].get("deletionTimestamp"))
        phase = new.get("status", {}).get("phase", "")
        wanted = "Terminating" if ends else "Active"
        if phase == wanted:
            return []
        detail = f"may only be '{wanted}' if `deletionTimestamp` is {'not ' if ends else ''}empty"
        return [fields.invalid("status.Phase", phase, detail)]  # upstream's path


ROWS = (
    Resource(
        kinds.NAMESPACE,
        NamespaceStrategy(),
        build_columns("Name", ("Status", "status.phase", ""), "Age"),
        short_names=("ns",),
        subresources=(STATUS, Subresource("finalize", ("update",))),
        field_selectors=("status.phase",),
        # An empty $NAME in `DELETE /api/v1/namespaces/$NAME` must not delete them all.
        verbs=tuple(verb for verb in ALL_VERBS if verb != "deletecollection"),
        effect="namespace controller deletes the content first: pods, then the rest",
    ),
)
