"""Defaults, validation and `kubectl get` columns of the CSI kinds in storage.k8s.io.

They are CSIDriver, CSINode, CSIStorageCapacity, VolumeAttachment and VolumeAttributesClass.
"""

from collections.abc import Sequence
from typing import ClassVar

from wherry.api import Object, kinds
from wherry.api.errors import Cause
from wherry.kinds.columns import NONE, UNSET, Obj, boolean_cell, build_columns, count_cell
from wherry.kinds.pod.volume_source import check_driver_name
from wherry.kinds.resource import STATUS, Resource
from wherry.kinds.rules import fields, formats, names
from wherry.kinds.rules.defaulting import Defaults
from wherry.kinds.rules.formats import (
    check_in_range,
    check_token_lifetime,
    quantity_value,
)
from wherry.kinds.rules.selector import validate_label_selector
from wherry.kinds.rules.validation_table import (
    NOT_NEGATIVE,
    REQUIRED,
    STRUCT,
    SUBDOMAIN,
    TEXT,
    UNIQUE,
    Required,
    RuleTable,
    at_least,
    one_of,
)
from wherry.kinds.rules.warnings import (
    node_label_warnings,
    node_selector_term_warnings,
)
from wherry.kinds.strategy import Strategy
from wherry.kinds.volume import check_parameters, check_source
from wherry.kinds.volume_claim_spec import check_access_modes

_LEAST_PERIOD_S = 10
_MAX_NODE_ID = 256
_MAX_NOTES = 256 * 1024
_MAX_MESSAGE = 1024


def _default_lifecycle_modes(spec: Object) -> None:
    if not spec.get("volumeLifecycleModes"):
        spec["volumeLifecycleModes"] = ["Persistent"]


def _check_lifecycle_modes(path: str, modes: Sequence[str]) -> list[Cause]:
    """Check `volumeLifecycleModes`; as in Kubernetes, error paths have no index."""
    allowed = ("Persistent", "Ephemeral")
    return [fields.unsupported(path, mode, allowed) for mode in modes if mode not in allowed]


def _check_token_requests(path: str, requests: Sequence[Object]) -> list[Cause]:
    wrong: list[Cause] = []
    seen: set[str] = set()
    for index, request in enumerate(requests):
        at = f"{path}[{index}]"
        audience = request.get("audience", "")
        if audience in seen:
            wrong.append(fields.duplicate(f"{at}.audience", audience))
            continue
        seen.add(audience)
        if "expirationSeconds" in request:
            seconds = request["expirationSeconds"]
            wrong += check_token_lifetime(f"{at}.expirationSeconds", seconds)
    return wrong


def _check_token_in_secrets(path: str, spec: Object) -> list[Cause]:
    field = "serviceAccountTokenInSecrets"
    if field not in spec or spec.get("tokenRequests"):
        return []
    detail = "serviceAccountTokenInSecrets is set but no tokenRequests are specified"
    return [fields.invalid(f"{path}.{field}", spec[field], detail)]


class CSIDriverStrategy(Strategy):
    """Defaults and validates a CSIDriver, which is named after its driver."""

    generation = True
    starts_at_generation_one = False
    unconditional_update = False
    defaults = Defaults(
        made={
            "spec": Defaults(
                absent={
                    "attachRequired": True,
                    "podInfoOnMount": False,
                    "storageCapacity": False,
                    "fsGroupPolicy": "ReadWriteOnceWithFSType",
                    "requiresRepublish": False,
                    "seLinuxMount": False,
                },
                then=_default_lifecycle_modes,
            )
        }
    )
    rules = RuleTable(
        ("spec.fsGroupPolicy", one_of("File", "None", "ReadWriteOnceWithFSType")),
        ("spec.tokenRequests", _check_token_requests),
        ("spec.volumeLifecycleModes", _check_lifecycle_modes),
        (
            "spec.nodeAllocatableUpdatePeriodSeconds",
            at_least(
                _LEAST_PERIOD_S, f"must be greater than or equal to {_LEAST_PERIOD_S} seconds"
            ),
        ),
        ("spec", _check_token_in_secrets),
    )
    fixed = ("spec.volumeLifecycleModes",)

    def validate_update(self, new: Object, old: Object) -> list[Cause]:
        """Refuse changes of a CSIDriver's `attachRequired` and `volumeLifecycleModes`.

        As in Kubernetes, the error spells the first `attachedRequired`.
        """
        attached = new["spec"]["attachRequired"]
        wrong = super().validate_update(new, old)
        if attached == old.get("spec", {}).get("attachRequired"):
            return wrong
        return [fields.invalid("spec.attachedRequired", attached, fields.IMMUTABLE), *wrong]


def _check_node_id(path: str, node: str) -> list[Cause]:
    if len(node.encode()) <= _MAX_NODE_ID:
        return []
    return [fields.invalid(path, node, f"must be {_MAX_NODE_ID} characters or less")]


def _check_topology_keys(path: str, driver: Object) -> list[Cause]:
    """Check that a driver's `topologyKeys` are valid and unique."""
    wrong: list[Cause] = []
    seen: set[str] = set()
    for key in driver.get("topologyKeys", ()):
        if not key:
            wrong.append(fields.required(path))
        if key in seen:
            wrong.append(fields.duplicate(path, key))
        seen.add(key)
        wrong += names.check(path, key, names.qualified_name_errors)
    return wrong


class CSINodeStrategy(Strategy):
    """Defaults and validates a CSINode, which lists the CSI drivers of one node."""

    unconditional_update = False
    rules = RuleTable(
        ("spec.drivers[].name", REQUIRED),
        ("spec.drivers[].name", TEXT, check_driver_name),
        ("spec.drivers[].nodeID", REQUIRED, _check_node_id),
        ("spec.drivers[].allocatable.count", NOT_NEGATIVE),
        ("spec.drivers[].name", TEXT, UNIQUE),
        ("spec.drivers[]", _check_topology_keys),
    )

    def default(self, obj: Object) -> None:
        obj.setdefault("spec", {}).setdefault("drivers", [])

    def validate_update(self, new: Object, old: Object) -> list[Cause]:
        """Refuse changes to a CSINode's existing drivers, except to `allocatable`."""
        was = old.get("spec", {}).get("drivers", [])
        known = {driver.get("name") for driver in was}
        kept = list(map(_without_allocatable, was))
        return [
            fields.invalid("spec.drivers", _without_allocatable(driver), fields.IMMUTABLE)
            for driver in new["spec"]["drivers"]
            if driver.get("name") in known and _without_allocatable(driver) not in kept
        ]


def _without_allocatable(driver: Object) -> Object:
    return {field: value for field, value in driver.items() if field != "allocatable"}


def _require_one_source(path: str, source: Object) -> list[Cause]:
    kinds = [kind for kind in ("persistentVolumeName", "inlineVolumeSpec") if kind in source]
    if len(kinds) != 1:
        say = fields.forbidden if kinds else fields.required
        return [say(path, "must specify exactly one of inlineVolumeSpec and persistentVolumeName")]
    if source.get("persistentVolumeName") != "":
        return []
    detail = "must specify non empty persistentVolumeName"
    return [fields.required(f"{path}.persistentVolumeName", detail)]


def _check_inline_volume_spec(path: str, source: Object) -> list[Cause]:
    """Check a VolumeAttachment's `inlineVolumeSpec`: a CSI volume without the fields of binding."""
    if source.keys() != {"inlineVolumeSpec"}:
        return []
    spec = source["inlineVolumeSpec"]
    path = f"{path}.inlineVolumeSpec"
    refused = {
        field: "may not be specified"
        for field in ("claimRef", "capacity", "nodeAffinity", "storageClassName")
        if field in spec
    }
    if spec.get("persistentVolumeReclaimPolicy", "Retain") != "Retain":
        refused["persistentVolumeReclaimPolicy"] = "may only be Retain"
    if spec.get("volumeMode", "Filesystem") != "Filesystem":
        refused["volumeMode"] = "may not specify volumeMode other than Filesystem"
    wrong = [
        fields.forbidden(f"{path}.{field}", f"{why} {_INLINE}") for field, why in refused.items()
    ]
    return wrong + _INLINE_SPEC(path, spec)


_INLINE = "in the context of inline volumes"
_INLINE_SPEC = RuleTable(
    ("csi", Required(f"has to be specified {_INLINE}", may_be_empty=True)),
    ("accessModes", REQUIRED, check_access_modes),
    ("", check_source),
)


def _check_attachment_metadata(path: str, notes: dict[str, str]) -> list[Cause]:
    size = sum(len(k.encode()) + len(v.encode()) for k, v in notes.items())
    return [fields.too_long(path, _MAX_NOTES)] if size > _MAX_NOTES else []


def _check_error_message(path: str, text: str) -> list[Cause]:
    """Limit the message of a VolumeAttachment's attach or detach error to 1024 bytes.

    As in Kubernetes, the error names a different limit, 256 KiB.
    """
    return [fields.too_long(path, _MAX_NOTES)] if len(text.encode()) > _MAX_MESSAGE else []


def _check_error_code(path: str, code: int) -> list[Cause]:
    return check_in_range(path, code, 0, (1 << 31) - 1)


class VolumeAttachmentStrategy(Strategy):
    """Validates a VolumeAttachment, whose spec is immutable."""

    unconditional_update = False
    status_metadata = ()
    update_errors_first = False
    first_status: ClassVar[Object] = {"attached": False}
    rules = RuleTable(
        (
            "spec",
            STRUCT,
            RuleTable(
                ("attacher", REQUIRED),
                ("source", STRUCT, _require_one_source),
                ("nodeName", TEXT, SUBDOMAIN),
            ),
        )
    )
    fixed = ("spec",)
    status_rules = RuleTable(
        ("status.attachmentMetadata", _check_attachment_metadata),
        ("status.attachError.message", _check_error_message),
        ("status.attachError.errorCode", _check_error_code),
        ("status.detachError.message", _check_error_message),
        ("status.detachError.errorCode", _check_error_code),
    )

    _when_new = RuleTable(
        ("attacher", TEXT, check_driver_name),
        ("source.persistentVolumeName", SUBDOMAIN),
        ("source", _check_inline_volume_spec),
    )

    def validate_create(self, obj: Object) -> list[Cause]:
        """Apply the checks that only a new VolumeAttachment must pass.

        A stored one may be older than these checks.
        """
        return self._when_new("spec", obj.get("spec", {}))


def _check_amount(path: str, shown: str) -> list[Cause]:
    return (
        []
        if quantity_value(shown) >= 0
        else [fields.invalid(path, shown, formats.NOT_NEGATIVE_TEXT)]
    )


class CSIStorageCapacityStrategy(Strategy):
    """Validates a CSIStorageCapacity: the room that a driver has for a StorageClass."""

    unconditional_update = False
    rules = RuleTable(
        ("nodeTopology", validate_label_selector),
        ("storageClassName", TEXT, SUBDOMAIN),
        ("capacity", _check_amount),
    )
    fixed = ("nodeTopology", "storageClassName")

    def warnings(self, obj: Object) -> Sequence[str]:
        """Warn of deprecated node labels."""
        selector = obj.get("nodeTopology", {})
        of_labels = node_label_warnings(
            "nodeTopology.matchLabels.{key}", selector.get("matchLabels", ())
        )
        return node_selector_term_warnings("nodeTopology", selector) + of_labels


def _check_lowercased_name(path: str, name: str) -> list[Cause]:
    return names.check(path, name.lower(), names.qualified_name_errors)


class VolumeAttributesClassStrategy(Strategy):
    """Validates a VolumeAttributesClass."""

    rules = RuleTable(
        ("driverName", REQUIRED, _check_lowercased_name),
        ("parameters", check_parameters),
        ("parameters", Required("must contain at least one key/value pair")),
    )

    def validate_update(self, new: Object, old: Object) -> list[Cause]:
        """Refuse changes of `driverName` and `parameters`."""
        return [
            fields.forbidden(field, f"updates to {field} are forbidden.")
            for field in ("driverName", "parameters")
            if (new.get(field) or None) != (old.get(field) or None)
        ]


def _audiences_cell(obj: Obj, _: float) -> str:
    requests = obj.get("spec", {}).get("tokenRequests")
    return UNSET if requests is None else ",".join(each.get("audience", "") for each in requests)


ROWS = (
    Resource(
        kinds.CSI_DRIVER,
        CSIDriverStrategy(),
        build_columns(
            "Name",
            (
                "AttachRequired:boolean",
                lambda obj, _: obj.get("spec", {}).get("attachRequired", True),
            ),
            ("PodInfoOnMount:boolean", boolean_cell("spec.podInfoOnMount")),
            ("StorageCapacity:boolean", boolean_cell("spec.storageCapacity")),
            ("TokenRequests", _audiences_cell),
            ("RequiresRepublish:boolean", boolean_cell("spec.requiresRepublish")),
            (
                "Modes",
                lambda obj, _: (
                    ",".join(obj.get("spec", {}).get("volumeLifecycleModes", ())) or NONE
                ),
            ),
            "Age",
        ),
        returns_deleted=True,
        effect="how the agent and the controllers use a CSI driver",
    ),
    Resource(
        kinds.CSI_NODE,
        CSINodeStrategy(),
        build_columns("Name", ("Drivers:integer", count_cell("spec.drivers")), "Age"),
        returns_deleted=True,
        effect="written by the agent; read by scheduler and attacher",
    ),
    Resource(
        kinds.CSI_STORAGE_CAPACITY,
        CSIStorageCapacityStrategy(),
        build_columns(
            "Name", ("StorageClassName", "storageClassName", ""), ("Capacity", "capacity", UNSET)
        ),
        effect="the scheduler chooses nodes with room for new volumes",
    ),
    Resource(
        kinds.VOLUME_ATTACHMENT,
        VolumeAttachmentStrategy(),
        build_columns(
            "Name",
            ("Attacher", "spec.attacher", ""),
            ("PV", "spec.source.persistentVolumeName", ""),
            ("Node", "spec.nodeName", ""),
            ("Attached:boolean", boolean_cell("status.attached")),
            "Age",
        ),
        subresources=(STATUS,),
        returns_deleted=True,
        effect="written by the attach-detach controller; the agent waits for it",
    ),
    Resource(
        kinds.VOLUME_ATTRIBUTES_CLASS,
        VolumeAttributesClassStrategy(),
        build_columns("Name", ("DriverName", "driverName", ""), "Age"),
        short_names=("vac",),
        returns_deleted=True,
        effect="compared in binding; kept while it is in use",
    ),
)
