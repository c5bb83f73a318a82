"""Defaults, validation and `kubectl get` columns of StatefulSet and ControllerRevision."""

from collections.abc import Sequence
from typing import ClassVar

from wherry.api import Object, kinds
from wherry.api.errors import Cause
from wherry.kinds.columns import NONE, TEMPLATE, Obj, build_columns
from wherry.kinds.pod.defaults import CLAIM_SPEC
from wherry.kinds.pod.spec import validate_long_running_template
from wherry.kinds.pod.warnings import pod_template_warnings
from wherry.kinds.resource import ALL, SCALE, STATUS, Resource
from wherry.kinds.rules import fields, names
from wherry.kinds.rules.defaulting import Defaults
from wherry.kinds.rules.formats import (
    check_int_or_percent,
    check_not_negative,
)
from wherry.kinds.rules.validation_table import LABEL, NOT_NEGATIVE, Required, RuleTable, one_of
from wherry.kinds.rules.warnings import (
    claim_spec_warnings,
)
from wherry.kinds.strategy import Strategy
from wherry.kinds.volume_claim_spec import validate_claim_spec
from wherry.kinds.workload import (
    WorkloadStrategy,
    is_zero_or_invalid,
    ready_replicas_cell,
    validate_workload_selector,
)

_UPDATES = ("OnDelete", "RollingUpdate")
_REPLICAS = (
    "replicas",
    "readyReplicas",
    "currentReplicas",
    "updatedReplicas",
    "availableReplicas",
)
_CLAIM_POLICY = "persistentVolumeClaimRetentionPolicy"
_MAY_CHANGE = frozenset(
    {
        "minReadySeconds",
        "ordinals",
        _CLAIM_POLICY,
        "replicas",
        "revisionHistoryLimit",
        "template",
        "updateStrategy",
    }
)
_FIXED = (
    "updates to statefulset spec for fields other than 'replicas', 'ordinals', 'template', "
    "'updateStrategy', 'revisionHistoryLimit', 'persistentVolumeClaimRetentionPolicy' and "
    "'minReadySeconds' are forbidden"
)
_ALL_REVISIONS = (
    "spec.revisionHistoryLimit: a negative value retains all historical revisions; a value >= 0 is "
    "recommended"
)
_CLAIM = Defaults(
    empty={"apiVersion": "v1", "kind": "PersistentVolumeClaim"},
    made={"spec": CLAIM_SPEC, "status": Defaults(empty={"phase": "Pending"})},
)


def _default_update_strategy(strategy: Object) -> None:
    """Default a StatefulSet's `updateStrategy`; only one without a type gets a `rollingUpdate`."""
    if not strategy.get("type"):
        strategy["type"] = "RollingUpdate"
        strategy.setdefault("rollingUpdate", {})
    if strategy["type"] == "RollingUpdate" and "rollingUpdate" in strategy:
        strategy["rollingUpdate"].setdefault("partition", 0)


def _effective_spec(spec: Object) -> Object:
    """Return a StatefulSet's spec with the effective defaults of `rollingUpdate` filled in."""
    strategy = spec.get("updateStrategy", {})
    rolling = {"partition": 0, "maxUnavailable": 1} | strategy.get("rollingUpdate", {})
    return spec | {"updateStrategy": strategy | {"rollingUpdate": rolling}}


_RETENTION = one_of("Retain", "Delete")


def _check_pod_management_policy(path: str, order: str) -> list[Cause]:
    detail = "must be 'OrderedReady' or 'Parallel'"
    return [] if order in ("OrderedReady", "Parallel") else [fields.invalid(path, order, detail)]


def _check_template(path: str, spec: Object) -> list[Cause]:
    wrong, readable = validate_workload_selector(spec, "statefulset", "")
    if not readable:
        return wrong
    template = _template_for_validation(spec["template"], spec.get("volumeClaimTemplates", ()))
    return wrong + validate_long_running_template(f"{path}.template", template, "StatefulSet")


def _template_for_validation(template: Object, claims: Sequence[Object]) -> Object:
    """Return a StatefulSet's pod template in the form in which it is validated.

    The `volumeClaimTemplates` become volumes, and `hostname` and `subdomain` are left out, since
    the controller sets them.
    """
    pod = {k: v for k, v in template["spec"].items() if k not in ("hostname", "subdomain")}
    claimed = dict.fromkeys(claim.get("metadata", {}).get("name", "") for claim in claims)
    made = [{"name": name, "persistentVolumeClaim": {"claimName": name}} for name in claimed]
    own = [volume for volume in pod.get("volumes", ()) if volume.get("name", "") not in claimed]
    return template | {"spec": pod | {"volumes": made + own}}


def _check_update_strategy(path: str, strategy: Object) -> list[Cause]:
    kind = strategy["type"]
    rolling = strategy.get("rollingUpdate")
    at = f"{path}.rollingUpdate"
    if kind not in _UPDATES:
        return [fields.invalid(path, strategy, "must be 'RollingUpdate' or 'OnDelete'")]
    if kind == "OnDelete":
        if rolling is None:
            return []
        detail = "only allowed for updateStrategy 'RollingUpdate'"
        return [fields.invalid(at, rolling, detail)]
    wrong = check_not_negative(at, rolling or {}, "partition")
    if rolling and "maxUnavailable" in rolling:
        most = rolling["maxUnavailable"]
        wrong += check_int_or_percent(f"{at}.maxUnavailable", most, most_percent=100)
        if is_zero_or_invalid(most):
            wrong.append(fields.invalid(f"{at}.maxUnavailable", most, "cannot be 0"))
    return wrong


class StatefulSetStrategy(WorkloadStrategy):
    """Defaults and validates a StatefulSet."""

    first_status: ClassVar[Object] = {"replicas": 0, "availableReplicas": 0}
    defaults = Defaults(
        made={
            "spec": Defaults(
                empty={"podManagementPolicy": "OrderedReady"},
                absent={"replicas": 1, "revisionHistoryLimit": 10},
                made={
                    "updateStrategy": Defaults(then=_default_update_strategy),
                    _CLAIM_POLICY: Defaults(
                        empty={"whenDeleted": "Retain", "whenScaled": "Retain"}
                    ),
                },
                within={"volumeClaimTemplates": _CLAIM},
            )
        }
    )
    counts = _REPLICAS
    shares = _REPLICAS[1:]
    ready_path = "status.readyReplicas"

    check_name = staticmethod(names.dns1123_label_errors)

    rules = RuleTable(
        ("spec.podManagementPolicy", _check_pod_management_policy),
        ("spec.updateStrategy", _check_update_strategy),
        (f"spec.{_CLAIM_POLICY}.whenDeleted", _RETENTION),
        (f"spec.{_CLAIM_POLICY}.whenScaled", _RETENTION),
        ("spec.replicas", NOT_NEGATIVE),
        ("spec.minReadySeconds", NOT_NEGATIVE),
        ("spec.ordinals.start", NOT_NEGATIVE),
        ("spec", _check_template),
    )

    _once = RuleTable(("serviceName?", LABEL), ("volumeClaimTemplates[].spec", validate_claim_spec))

    def bumps_generation(self, new: Object, old: Object) -> bool:
        """Tell whether the spec has changed, which starts a new generation.

        Adding or removing a `rollingUpdate` with default values does not count as a change.
        """
        return _effective_spec(new["spec"]) != _effective_spec(old.get("spec", {}))

    def validate_create(self, obj: Object) -> list[Cause]:
        """Check the fields that are immutable later: `serviceName` and `volumeClaimTemplates`."""
        return self._once("spec", obj["spec"])

    def warnings(self, obj: Object) -> Sequence[str]:
        """Warn of the templates of pods and PVCs, and of a negative `revisionHistoryLimit`."""
        spec = obj.get("spec", {})
        of_template = pod_template_warnings("spec.template", spec.get("template", {}))
        for index, claim in enumerate(spec.get("volumeClaimTemplates", ())):
            of_template += claim_spec_warnings(
                f"spec.volumeClaimTemplates[{index}].spec", claim.get("spec", {})
            )
        kept = spec.get("revisionHistoryLimit", 0)
        return [*of_template, _ALL_REVISIONS] if kept < 0 else of_template

    def validate_update(self, new: Object, old: Object) -> list[Cause]:
        """Refuse changes of the immutable fields of a StatefulSet's spec."""
        was = old.get("spec", {})
        is_ = new["spec"]
        changed = {k for k in {*was, *is_} - _MAY_CHANGE if was.get(k) != is_.get(k)}
        return [fields.forbidden("spec", _FIXED)] if changed else []


def _check_revision_data(path: str, data: object) -> list[Cause]:
    detail = "data must be a valid JSON object"
    return [] if isinstance(data, dict) else [fields.required(path, detail)]


class ControllerRevisionStrategy(Strategy):
    """Validates a ControllerRevision, whose `data` is immutable."""

    rules = RuleTable(("revision", NOT_NEGATIVE))
    fixed = ("data",)
    _once = RuleTable(
        ("data", Required("data is mandatory", may_be_empty=True), _check_revision_data)
    )

    def validate_create(self, obj: Object) -> list[Cause]:
        return self._once("", obj)


def _controller_cell(obj: Obj, _: float) -> str:
    owners = obj["metadata"].get("ownerReferences") or ()
    owner = next((each for each in owners if each.get("controller")), None)
    if owner is None:
        return NONE
    group = owner.get("apiVersion", "").rpartition("/")[0]
    return f"{owner.get('kind', '').lower()}{group and f'.{group}'}/{owner.get('name')}"


ROWS = (
    Resource(
        kinds.CONTROLLER_REVISION,
        ControllerRevisionStrategy(),
        build_columns("Name", ("Controller", _controller_cell), ("Revision", "revision", 0), "Age"),
        effect="pod templates that DaemonSets and StatefulSets have had",
    ),
    Resource(
        kinds.STATEFUL_SET,
        StatefulSetStrategy(),
        build_columns("Name", ("Ready", ready_replicas_cell), "Age", *TEMPLATE),
        short_names=("sts",),
        categories=ALL,
        subresources=(STATUS, SCALE),
        effect="StatefulSet controller",
    ),
)
