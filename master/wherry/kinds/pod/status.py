"""Validates and defaults updates of a pod's status (core `ValidatePodStatusUpdate`)."""

from collections.abc import Mapping
from typing import Final

from wherry.api import Object
from wherry.api.errors import Cause
from wherry.kinds.pod.container_status import validate_extended_claim, validate_user_and_devices
from wherry.kinds.rules import fields, names
from wherry.kinds.rules.formats import check_ip
from wherry.kinds.rules.validation_table import FieldTest, RuleTable, at_least

GATED: Final[Mapping[str, str]] = {
    "type": "PodScheduled",
    "status": "False",
    "reason": "SchedulingGated",
    "message": "Scheduling is blocked due to non-empty scheduling gates",
}
_GENERATION = at_least(0, "must be a non-negative integer")
_TYPE = FieldTest(
    lambda condition: not names.qualified_name_errors(condition.get("type", "")),
    lambda at, condition: names.check(
        f"{at}.Type", condition.get("type", ""), names.qualified_name_errors
    ),
)
"""Checks a pod condition's type; Kubernetes spells its error path `Type`."""
_CONDITIONS = RuleTable(
    ("conditions[].observedGeneration", _GENERATION),
    ("conditions[]", _TYPE),
    ("observedGeneration", _GENERATION),
)


def validate_status(new: Object, old: Object) -> list[Cause]:
    """Return the errors in an update of a pod's status."""
    status = new.get("status", {})
    was = old.get("status", {})
    spec = new.get("spec", {})
    wrong = _CONDITIONS("status", status)
    nominated = status.get("nominatedNodeName")
    if nominated and nominated != was.get("nominatedNodeName"):
        wrong += _check_nominated_node("status.nominatedNodeName", nominated, old.get("spec", {}))
    if was.get("qosClass") and status.get("qosClass") != was["qosClass"]:
        wrong.append(fields.invalid("status.qosClass", status.get("qosClass"), fields.IMMUTABLE))
    for field in ("container", "initContainer", "ephemeralContainer"):
        wrong += _forbid_invalid_restart(field, status, was, spec)
        wrong += validate_user_and_devices(field, status.get(f"{field}Statuses", []), spec)
    if "resourceClaimStatuses" in status:
        wrong += _check_claim_statuses(status["resourceClaimStatuses"], spec)
    if (claim := status.get("extendedResourceClaimStatus")) is not None:
        wrong += validate_extended_claim("status.extendedResourceClaimStatus", claim, spec)
    for field in ("podIPs", "hostIPs"):
        if status.get(field) and status[field] != was.get(field):
            wrong += _check_ips(f"status.{field}", status[field])
    if status.get("hostIPs") and status.get("hostIP", "") != status["hostIPs"][0].get("ip", ""):
        first = status["hostIPs"][0].get("ip", "")
        wrong.append(fields.invalid("status.hostIPs[0].ip", first, "must be equal to `hostIP`"))
    return wrong


def default_pod_ips(status: Object) -> None:
    """Make a pod's `podIP` and `podIPs[0]` agree; if they differ, `podIP` wins."""
    ip = status.get("podIP")
    first = status.get("podIPs", [{}])[0].get("ip")
    if ip and ip != first:
        status["podIPs"] = [{"ip": ip}]
    elif first:
        status["podIP"] = first


def keep_observed_generations(status: Object, was: Object) -> None:
    """Keep `observedGeneration` of a pod's status and conditions if an older client omits it."""
    if not status.get("observedGeneration") and was.get("observedGeneration"):
        status["observedGeneration"] = was["observedGeneration"]
    seen: dict[str, list[int]] = {}
    for condition in was.get("conditions", ()):
        generation = condition.get("observedGeneration", 0)
        seen.setdefault(condition.get("type", ""), []).append(generation)
    for condition in status.get("conditions", ()):
        before = seen.get(condition.get("type", ""))
        generation = before.pop(0) if before else 0
        if generation and not condition.get("observedGeneration"):
            condition["observedGeneration"] = generation


def _check_nominated_node(path: str, node: str, spec: Object) -> list[Cause]:
    wrong = names.check(path, node, names.dns1123_subdomain_errors)
    if spec.get("nodeName"):
        detail = "may not be set on pods that are already bound to a node"
        wrong.append(fields.forbidden(path, detail))
    return wrong


def _check_ips(path: str, addresses: list[Object]) -> list[Cause]:
    """Check a pod's `podIPs` or `hostIPs`: valid addresses, at most one for each IP family."""
    texts = [each.get("ip", "") for each in addresses]
    wrong = [c for index, ip in enumerate(texts) for c in check_ip(f"{path}[{index}]", ip)]
    if not wrong and len({":" in ip for ip in texts}) < len(texts):
        detail = "may specify no more than one IP for each IP family"
        wrong.append(fields.invalid(path, addresses, detail))
    return wrong


def _check_claim_statuses(statuses: list[Object], spec: Object) -> list[Cause]:
    wanted = {claim.get("name") for claim in spec.get("resourceClaims", ())}
    wrong: list[Cause] = []
    seen: set[str] = set()
    for index, each in enumerate(statuses):
        at = f"status.resourceClaimStatuses[{index}].name"
        name = each.get("name", "")
        if name not in wanted:
            detail = "must match the name of an entry in `spec.resourceClaims`"
            wrong.append(fields.invalid(at, name, detail))
        if name in seen:
            wrong.append(fields.duplicate(at, name))
        seen.add(name)
        if "resourceClaimName" in each:
            wrong += names.check(at, each["resourceClaimName"], names.dns1123_subdomain_errors)
    return wrong


def _forbid_invalid_restart(sort: str, status: Object, was: Object, spec: Object) -> list[Cause]:
    """Refuse a status that restarts a terminated container against its restart policy."""
    field = f"{sort}Statuses"
    policy = "Never" if sort == "ephemeralContainer" else spec.get("restartPolicy", "")
    if policy == "Always" or field not in was:
        return []
    detail = "may not be transitioned to non-terminated state"
    running = {
        each.get("name")
        for each in status.get(field, ())
        if "terminated" not in each.get("state", {})
    }
    containers = {each.get("name"): each for each in spec.get(f"{sort}s", ())}
    wrong: list[Cause] = []
    for index, each in enumerate(was[field]):
        ended = each.get("state", {}).get("terminated")
        name = each.get("name")
        if ended is None or name not in running or _has_restart_all_rule(spec):
            continue
        if not _should_restart(containers.get(name, {}), policy, ended.get("exitCode", 0)):
            wrong.append(fields.forbidden(f"status.{field}[{index}].state", detail))
    return wrong


def _should_restart(container: Object, pod_policy: str, exit_code: int) -> bool:
    """Tell whether a container that exited with `exit_code` is to be restarted.

    Its `restartPolicyRules` decide first, then its own `restartPolicy`, and else `pod_policy`.
    """
    for rule in container.get("restartPolicyRules", ()):
        codes = rule.get("exitCodes", {})
        if (exit_code in codes.get("values", ())) == (codes.get("operator") == "In"):
            return True
    policy = container.get("restartPolicy", pod_policy)
    return policy == "Always" or (policy == "OnFailure" and exit_code != 0)


def _has_restart_all_rule(spec: Object) -> bool:
    return any(
        rule.get("action") == "RestartAllContainers"
        for field in ("initContainers", "containers")
        for container in spec.get(field, ())
        for rule in container.get("restartPolicyRules", ())
    )
