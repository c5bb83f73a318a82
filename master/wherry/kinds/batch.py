"""Defaults, validation and `kubectl get` columns of Job and CronJob.

Source: kubernetes batch `ValidateJob` and `ValidateCronJob`.
"""

import re
from collections.abc import Sequence
from typing import Any, ClassVar
from zoneinfo import ZoneInfo

from wherry.api import Object, kinds
from wherry.api.errors import Cause
from wherry.api.times import parse_time
from wherry.kinds.columns import (
    NONE,
    SELECTOR,
    TEMPLATE,
    UNSET,
    Obj,
    build_columns,
    containers_cell,
    count_cell,
    format_age,
    format_duration,
    has_condition,
    selector_text,
)
from wherry.kinds.cron import schedule_error
from wherry.kinds.job_spec import validate_job
from wherry.kinds.job_status import validate_job_status
from wherry.kinds.pod.defaults import default_template
from wherry.kinds.pod.warnings import pod_template_warnings
from wherry.kinds.resource import ALL, STATUS, Resource
from wherry.kinds.rules import fields, names
from wherry.kinds.rules.defaulting import NOTHING, Defaults
from wherry.kinds.rules.selector import compile_selector, validate_label_selector
from wherry.kinds.rules.validation_table import NOT_NEGATIVE, REQUIRED, RuleTable, one_of
from wherry.kinds.workload import TemplatedStrategy, check_labels_selected

_UID_LABELS = ("controller-uid", "batch.kubernetes.io/controller-uid")
_NAME_LABELS = ("job-name", "batch.kubernetes.io/job-name")
_MAX_NAME = 52
"""A CronJob appends eleven characters to its name; a Job's name has at most 63."""
_MANY = 100_000
_MANY_AT_ONCE = 10_000
_TOO_MUCH = (
    "In Indexed Jobs with a number of completions higher than 10^5 and a parallelism higher than "
    "10^4, Kubernetes might not be able to track completedIndexes when a big number of indexes fail"
)
_ZONE_PART = re.compile(r"(?!\.{1,2}$)(?!-)[A-Za-z._0-9+-]{1,14}")


def _default_job_counts(spec: Object) -> None:
    if "completions" not in spec and "parallelism" not in spec:
        spec["completions"] = spec["parallelism"] = 1
    spec.setdefault("parallelism", 1)
    if "backoffLimit" not in spec:
        spec["backoffLimit"] = (1 << 31) - 1 if "backoffLimitPerIndex" in spec else 6
    failed = "Failed" if "podFailurePolicy" in spec else "TerminatingOrFailed"
    spec.setdefault("podReplacementPolicy", failed)


_PATTERN = Defaults(within={"onPodConditions": Defaults(empty={"status": "True"})})
_FAILURES = {"podFailurePolicy": Defaults(within={"rules": _PATTERN})}


def _check_job_selector(path: str, spec: Object) -> list[Cause]:
    selector = spec.get("selector")
    at = f"{path}.selector"
    if selector is None:
        return [fields.required(at), *check_labels_selected(spec, None)]
    return validate_label_selector(at, selector) or check_labels_selected(spec, selector)


class JobStrategy(TemplatedStrategy):
    """Defaults and validates a Job.

    Its selector matches its uid, unless `manualSelector` is set.
    """

    generation = True
    update_errors_first = False
    first_status: ClassVar[Object] = {}

    def prepare_create(self, obj: Object) -> None:
        """Reset the status, and generate a unique selector unless `manualSelector` is set."""
        super().prepare_create(obj)
        spec = obj.setdefault("spec", {})
        if not spec.get("manualSelector"):
            _generate_selector(obj["metadata"], spec)

    defaults = Defaults(
        made={
            "spec": Defaults(
                absent={"completionMode": "NonIndexed", "suspend": False, "manualSelector": False},
                within=_FAILURES,
                then=_default_job_counts,
            )
        }
    )
    rules = RuleTable(("spec", validate_job, _check_job_selector))

    def default(self, obj: Object) -> None:
        """Apply the Job's defaults; a Job without labels gets those of its pod template."""
        super().default(obj)
        spec = obj["spec"]
        template = spec.setdefault("template", {})
        default_template(template)
        labels = template["metadata"].get("labels")
        if labels and not obj["metadata"].get("labels"):
            obj["metadata"]["labels"] = dict(labels)

    def warnings(self, obj: Object) -> Sequence[str]:
        """Return warnings on a Job's name as a host name, its pod template and its size.

        An Indexed Job gets a warning if both `completions` and `parallelism` are very large.
        """
        spec = obj.get("spec", {})
        of_template = pod_template_warnings("spec.template", spec.get("template", {}))
        return [*names.host_name_warnings(obj), *of_template, *_oversized_job_warnings(spec)]

    def validate_create(self, obj: Object) -> list[Cause]:
        """Check the generated selector, and that an indexed Job's pods get valid host names."""
        spec = obj["spec"]
        meta = obj["metadata"]
        wrong = _check_generated_selector(meta, spec)
        last = f"{meta.get('name', '')}-{spec.get('completions', 0) - 1}"
        indexed = spec["completionMode"] == "Indexed" and spec.get("completions", 0) > 0
        if indexed and names.dns1123_label_errors(last):
            detail = f"will not able to create pod with invalid DNS label: {last}"
            wrong.append(fields.invalid("metadata.name", meta.get("name", ""), detail))
        return wrong

    def validate_update(self, new: Object, old: Object) -> list[Cause]:
        """Refuse changes of immutable fields; a suspended Job may change parts of its template."""
        was = old.get("spec", {})
        is_ = new["spec"]
        wrong = _check_completions_update(is_, was) + _check_fields_unchanged(is_, was, "selector")
        # An earlier release let `manualSelector` be turned off.
        if not _check_generated_selector(old["metadata"], was):
            wrong += _check_generated_selector(new["metadata"], is_)
        resting = was.get("suspend") and not old.get("status", {}).get("active")
        if not resting or _immutable_template_part(is_) != _immutable_template_part(was):
            wrong += _check_fields_unchanged(is_, was, "template")
        return wrong + _check_fields_unchanged(
            is_,
            was,
            "completionMode",
            "podFailurePolicy",
            "backoffLimitPerIndex",
            "managedBy",
            "successPolicy",
        )

    def validate_status(self, new: Object, old: Object) -> list[Cause]:
        """Check a Job's new status against its old status and its spec."""
        return validate_job_status(new, old)


def _check_fields_unchanged(new: Object, old: Object, *names_: str) -> list[Cause]:
    """Refuse changes of these spec fields; 0 and {} count as different from an absent field."""
    return [
        fields.invalid(f"spec.{name}", new.get(name), fields.IMMUTABLE)
        for name in names_
        if new.get(name) != old.get(name)
    ]


def _oversized_job_warnings(spec: Object) -> list[str]:
    much = spec.get("completions", 0) > _MANY and spec.get("parallelism", 0) > _MANY_AT_ONCE
    return [_TOO_MUCH] if much and spec.get("completionMode") == "Indexed" else []


def _check_completions_update(new: Object, old: Object) -> list[Cause]:
    """Let `completions` change only in an indexed Job, and only to equal `parallelism`."""
    if new.get("completionMode") != "Indexed":
        return _check_fields_unchanged(new, old, "completions")
    count = new.get("completions")
    if count in (None, old.get("completions"), new.get("parallelism")):
        return []
    detail = "can only be modified in tandem with spec.parallelism"
    return [fields.invalid("spec.completions", count, detail)]


def _generate_selector(meta: Object, spec: Object) -> None:
    uid = meta.get("uid", "")
    name = meta.get("name", "")
    own = dict.fromkeys(_UID_LABELS, uid) | dict.fromkeys(_NAME_LABELS, name)
    labels = spec.setdefault("template", {}).setdefault("metadata", {}).setdefault("labels", {})
    for label, value in own.items():
        labels.setdefault(label, value)
    selected = spec.setdefault("selector", {}).setdefault("matchLabels", {})
    selected.setdefault(_UID_LABELS[-1], uid)


def _check_generated_selector(meta: Object, spec: Object) -> list[Cause]:
    """Check that a Job's selector and labels are the generated ones, unless `manualSelector`."""
    if spec.get("manualSelector") or "selector" not in spec:
        return []
    labels = spec["template"].get("metadata", {}).get("labels", {})
    wrong: list[Cause] = []
    wanted: dict[str, str] = {}
    for uid_label, name_label in zip(_UID_LABELS, _NAME_LABELS, strict=True):
        wanted |= {uid_label: meta.get("uid", ""), name_label: meta.get("name", "")}
    for label, value in wanted.items():
        path = f"spec.template.metadata.labels[{label}]"
        detail = f"must be '{value}'"
        if label not in labels:
            wrong.append(fields.required(path, detail))
        elif labels[label] != value:
            wrong.append(fields.invalid(path, labels, detail))
    selector = spec["selector"]
    if not validate_label_selector("", selector) and not compile_selector(selector).matches(wanted):
        wrong.append(fields.invalid("spec.selector", selector, "`selector` not auto-generated"))
    return wrong


_STEERING = frozenset({"nodeSelector", "tolerations", "schedulingGates"})
_NOTED = frozenset({"labels", "annotations"})
_CONTAINERS = ("containers", "initContainers")


def _immutable_template_part(spec: Object) -> Any:
    """Return a Job's pod template without the fields that may change while it is suspended.

    Those are labels, annotations, `nodeSelector`, node affinity, tolerations, scheduling gates and
    the containers' `resources`. The result serves only for comparison.
    """
    template = spec.get("template", {})
    meta = {k: v for k, v in template.get("metadata", {}).items() if k not in _NOTED}
    pod = {k: v for k, v in template.get("spec", {}).items() if k not in _STEERING}
    affinity = {k: v for k, v in pod.pop("affinity", {}).items() if k != "nodeAffinity"}
    for field in _CONTAINERS:
        pod[field] = [
            {k: v for k, v in container.items() if k != "resources"}
            for container in pod.get(field, ())
        ]
    return meta, pod, affinity


def _check_schedule(path: str, schedule: str) -> list[Cause]:
    why = schedule_error(schedule)
    return [fields.invalid(path, schedule, why)] if why else []


def _forbid_selector(path: str, spec: Object) -> list[Cause]:
    wrong: list[Cause] = []
    if "selector" in spec:
        detail = "`selector` will be auto-generated"
        wrong.append(fields.invalid(f"{path}.selector", spec["selector"], detail))
    if spec.get("manualSelector"):
        wrong.append(fields.unsupported(f"{path}.manualSelector", True, ("nil", "false")))  # noqa: FBT003
    return wrong


class CronJobStrategy(TemplatedStrategy):
    """Defaults and validates a CronJob."""

    pod_spec = "spec.jobTemplate.spec.template.spec"
    generation = True

    @staticmethod
    def check_name(name: str, /) -> Sequence[str]:
        """Check a CronJob's name, which must leave room for the time suffix of its Jobs' names."""
        wrong = names.dns1123_subdomain_errors(name)
        if len(name) > _MAX_NAME:
            return (*wrong, f"must be no more than {_MAX_NAME} characters")
        return wrong

    first_status: ClassVar[Object] = {}
    defaults = Defaults(
        made={
            "spec": Defaults(
                empty={"concurrencyPolicy": "Allow"},
                absent={
                    "suspend": False,
                    "successfulJobsHistoryLimit": 3,
                    "failedJobsHistoryLimit": 1,
                },
                made={
                    "jobTemplate": Defaults(
                        made={"spec": Defaults(made={"template": NOTHING}, within=_FAILURES)}
                    )
                },
            )
        }
    )
    rules = RuleTable(
        ("spec.schedule", REQUIRED, _check_schedule),
        ("spec.startingDeadlineSeconds", NOT_NEGATIVE),
        ("spec.concurrencyPolicy", REQUIRED, one_of("Allow", "Forbid", "Replace")),
        ("spec.jobTemplate.spec", validate_job, _forbid_selector),
        ("spec.successfulJobsHistoryLimit", NOT_NEGATIVE),
        ("spec.failedJobsHistoryLimit", NOT_NEGATIVE),
    )

    def default(self, obj: Object) -> None:
        """Apply the CronJob's defaults and those of its pod template."""
        super().default(obj)
        template = obj["spec"]["jobTemplate"]
        template.setdefault("metadata", {}).pop("creationTimestamp", None)
        default_template(template["spec"]["template"])

    def warnings(self, obj: Object) -> Sequence[str]:
        """Return warnings on a CronJob's name, and the warnings of a Job for `jobTemplate`."""
        job = obj.get("spec", {}).get("jobTemplate", {}).get("spec", {})
        at = "spec.jobTemplate.spec.template"
        of_template = pod_template_warnings(at, job.get("template", {}))
        return [*names.host_name_warnings(obj), *of_template, *_oversized_job_warnings(job)]

    def validate_create(self, obj: Object) -> list[Cause]:
        """Check `timeZone`, and refuse a time zone inside `schedule`."""
        spec = obj["spec"]
        return _check_zone_in_schedule(spec, {}) + _check_time_zone(spec)

    def validate_update(self, new: Object, old: Object) -> list[Cause]:
        """Check `timeZone` if it changes; allow `TZ=` in `schedule` only if it had one before."""
        spec = new["spec"]
        was = old.get("spec", {})
        wrong = _check_zone_in_schedule(spec, was)
        return (
            wrong + _check_time_zone(spec) if spec.get("timeZone") != was.get("timeZone") else wrong
        )


def _check_zone_in_schedule(spec: Object, was: Object) -> list[Cause]:
    schedule = spec.get("schedule", "")
    if "TZ" not in schedule:
        return []
    if "TZ" not in was.get("schedule", ""):
        detail = "cannot use TZ or CRON_TZ in schedule, use timeZone field instead"
    elif "timeZone" in spec:
        detail = "cannot use both timeZone field and TZ or CRON_TZ in schedule"
    else:
        return []
    return [fields.invalid("spec.schedule", schedule, detail)]


def _check_time_zone(spec: Object) -> list[Cause]:
    zone = spec.get("timeZone")
    at = "spec.timeZone"
    if zone is None:
        return []
    if not zone:
        return [fields.invalid(at, zone, "timeZone must be nil or non-empty string")]
    parts = zone.split("/")  # ZoneInfo imports a package for each, by recursion
    if len(parts) > 10 or not all(map(_ZONE_PART.fullmatch, parts)):
        return [fields.invalid(at, zone, f"unknown time zone {zone}")]
    if zone.lower() == "local":
        detail = (
            "timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones"
        )
        return [fields.invalid(at, zone, detail)]
    try:
        ZoneInfo(zone)  # from the package tzdata, where the system has none
    except (KeyError, ValueError, OSError):
        return [fields.invalid(at, zone, f"unknown time zone {zone}")]
    return []


_JOB_WORDS = (
    ("Complete", "Complete"),
    ("Failed", "Failed"),
    ("", "Terminating"),
    ("Suspended", "Suspended"),
    ("FailureTarget", "FailureTarget"),
    ("SuccessCriteriaMet", "SuccessCriteriaMet"),
)
"""Conditions of a Job and their words in the STATUS column; the first match wins. "" stands for
a Job that is being deleted."""


def _job_status_cell(obj: Obj, _: float) -> str:
    for condition, word in _JOB_WORDS:
        holds = has_condition(obj, condition) or (
            not condition and obj["metadata"].get("deletionTimestamp")
        )
        if holds:
            return word
    return "Running"


def _completions_cell(obj: Obj, _: float) -> str:
    spec = obj.get("spec", {})
    succeeded = obj.get("status", {}).get("succeeded", 0)
    if spec.get("completions") is not None:
        return f"{succeeded}/{spec['completions']}"
    parallelism = spec.get("parallelism") or 0
    return f"{succeeded}/1 of {parallelism}" if parallelism > 1 else f"{succeeded}/1"


def _duration_cell(obj: Obj, now: float) -> str:
    status = obj.get("status", {})
    if not status.get("startTime"):
        return ""
    ended = parse_time(status["completionTime"]) if status.get("completionTime") else now
    return format_duration(ended - parse_time(status["startTime"]))


def _suspend_cell(obj: Obj, _: float) -> str:
    suspend = obj.get("spec", {}).get("suspend")
    return UNSET if suspend is None else str(suspend)


def _last_schedule_cell(obj: Obj, now: float) -> str:
    last = obj.get("status", {}).get("lastScheduleTime")
    return format_age(last, now) if last else NONE


def _job_selector_cell(obj: Obj, _: float) -> str:
    job = (obj.get("spec", {}).get("jobTemplate") or {}).get("spec") or {}
    return selector_text(job.get("selector"))


ROWS = (
    Resource(
        kinds.CRON_JOB,
        CronJobStrategy(),
        build_columns(
            "Name",
            ("Schedule", "spec.schedule", ""),
            ("Timezone", "spec.timeZone", NONE),
            ("Suspend:boolean", _suspend_cell),
            ("Active:integer", count_cell("status.active")),
            ("Last Schedule", _last_schedule_cell),
            "Age",
            ("Containers+", containers_cell("spec.jobTemplate.spec.template", "name")),
            ("Images+", containers_cell("spec.jobTemplate.spec.template", "image")),
            ("Selector+", _job_selector_cell),
        ),
        short_names=("cj",),
        categories=ALL,
        subresources=(STATUS,),
        effect="CronJob controller",
    ),
    Resource(
        kinds.JOB,
        JobStrategy(),
        build_columns(
            "Name",
            ("Status", _job_status_cell),
            ("Completions", _completions_cell),
            ("Duration", _duration_cell),
            "Age",
            *TEMPLATE,
            SELECTOR,
        ),
        categories=ALL,
        subresources=(STATUS,),
        field_selectors=("status.successful",),
        unknown_field_words='field label "{path}" not supported for Job',
        effect="Job controller",
    ),
)
