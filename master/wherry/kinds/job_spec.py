"""Validates a Job's spec, also in a CronJob's `jobTemplate`.

Source: kubernetes batch `validateJobSpec`.
"""

from typing import Final

from wherry.api import Object
from wherry.api.errors import Cause
from wherry.kinds.job_policy import validate_failure_policy, validate_success_policy
from wherry.kinds.pod.spec import validate_template
from wherry.kinds.rules import fields
from wherry.kinds.rules.formats import check_domain_path
from wherry.kinds.rules.validation_table import NOT_NEGATIVE, RuleTable

_MAX_INDEXED = 100_000
"""The bound of an indexed Job's `parallelism` and `maxFailedIndexes`. Above this many
`completions`, stricter bounds apply."""
_MAX_AT_MANY = 10_000
"""The stricter bound of `parallelism` and `maxFailedIndexes`, for a Job with
`backoffLimitPerIndex` and very many completions."""


def _check_max_failed_indexes(path: str, spec: Object) -> list[Cause]:
    if "maxFailedIndexes" not in spec or "backoffLimitPerIndex" in spec:
        return []
    return [fields.required(f"{path}.backoffLimitPerIndex", "when maxFailedIndexes is specified")]


def _check_managed_by(path: str, manager: str) -> list[Cause]:
    if not manager:
        return [fields.required(path)]
    too_long = [fields.too_long(path, 63)] if len(manager) > 63 else []
    return check_domain_path(path, manager) + too_long


def _check_completion_mode(path: str, spec: Object) -> list[Cause]:
    mode = spec.get("completionMode", "NonIndexed")
    if mode == "Indexed":
        return _check_indexed_job(path, spec)
    if mode != "NonIndexed":
        return [fields.unsupported(f"{path}.completionMode", mode, ("NonIndexed", "Indexed"))]
    return [
        fields.invalid(f"{path}.{field}", spec[field], "requires indexed completion mode")
        for field in ("backoffLimitPerIndex", "maxFailedIndexes")
        if field in spec
    ]


def _check_indexed_job(path: str, spec: Object) -> list[Cause]:
    completions = spec.get("completions")
    parallel = spec.get("parallelism", 0)
    failed = spec.get("maxFailedIndexes")
    at = f"{path}.maxFailedIndexes"
    wrong: list[Cause] = []
    if completions is None:
        wrong.append(fields.required(f"{path}.completions", "when completion mode is Indexed"))
    if parallel > _MAX_INDEXED:
        detail = f"must be less than or equal to {_MAX_INDEXED} when completion mode is Indexed"
        wrong.append(fields.invalid(f"{path}.parallelism", parallel, detail))
    if failed is not None:
        if completions is not None and failed > completions:
            detail = "must be less than or equal to completions"
            wrong.append(fields.invalid(at, failed, detail))
        if failed > _MAX_INDEXED:
            detail = f"must be less than or equal to {_MAX_INDEXED}"
            wrong.append(fields.invalid(at, failed, detail))
    if (completions or 0) <= _MAX_INDEXED or "backoffLimitPerIndex" not in spec:
        return wrong
    if failed is None:
        detail = f"must be specified when completions is above {_MAX_INDEXED}"
        wrong.append(fields.required(at, detail))
    detail = (
        f"must be less than or equal to {_MAX_AT_MANY} when completions are above {_MAX_INDEXED} "
        "and used with backoff limit per index"
    )
    if parallel > _MAX_AT_MANY:
        wrong.append(fields.invalid(f"{path}.parallelism", parallel, detail))
    if failed is not None and failed > _MAX_AT_MANY:
        wrong.append(fields.invalid(at, failed, detail))
    return wrong


def _check_policies(path: str, spec: Object) -> list[Cause]:
    """Check a Job's `podFailurePolicy`, `podReplacementPolicy` and `successPolicy`."""
    wrong: list[Cause] = []
    allowed = ["Failed", "TerminatingOrFailed"]
    if "podFailurePolicy" in spec:
        wrong += validate_failure_policy(f"{path}.podFailurePolicy", spec)
        allowed.pop()
    at = f"{path}.successPolicy"
    policy = spec.get("podReplacementPolicy")
    if "successPolicy" in spec and spec.get("completionMode") == "Indexed":
        wrong += validate_success_policy(at, spec)
    elif "successPolicy" in spec:
        detail = "requires indexed completion mode"
        wrong.append(fields.invalid(at, spec["successPolicy"], detail))
    if policy is None or policy in allowed:
        return wrong
    return [*wrong, fields.unsupported(f"{path}.podReplacementPolicy", policy, allowed)]


def _check_restart_policy(path: str, spec: Object) -> list[Cause]:
    policy = spec["template"].get("spec", {}).get("restartPolicy", "")
    at = f"{path}.template.spec.restartPolicy"
    if policy in ("", "Always"):  # what nobody chose is "Always" by then
        return [fields.required(at, 'valid values: "OnFailure", "Never"')]
    if policy not in ("OnFailure", "Never"):
        return [fields.unsupported(at, policy, ("OnFailure", "Never"))]
    if "podFailurePolicy" in spec and policy != "Never":
        detail = 'only "Never" is supported when podFailurePolicy is specified'
        return [fields.invalid(at, policy, detail)]
    return []


validate_job: Final = RuleTable(
    ("parallelism", NOT_NEGATIVE),
    ("completions", NOT_NEGATIVE),
    ("activeDeadlineSeconds", NOT_NEGATIVE),
    ("backoffLimit", NOT_NEGATIVE),
    ("ttlSecondsAfterFinished", NOT_NEGATIVE),
    ("backoffLimitPerIndex", NOT_NEGATIVE),
    ("maxFailedIndexes", NOT_NEGATIVE),
    ("", _check_max_failed_indexes),
    ("managedBy", _check_managed_by),
    ("", _check_completion_mode, _check_policies),
    ("template", validate_template),
    ("", _check_restart_policy),
)
"""Checks all of a Job's spec except the selector."""
