"""Evaluates a Job's pod failure policy and success policy. Pure.

Source: kubernetes `pkg/controller/job/pod_failure_policy.go`, `success_policy.go`.
"""

from collections.abc import Iterable
from typing import Final

from wherry.api.objects import ContainerStatus, Pod
from wherry.controllers.job.indexes import IndexSet
from wherry.controllers.job.views import ExitCodes, FailureRule, Job

COUNT: Final = "Count"
FAIL_INDEX: Final = "FailIndex"
FAIL_JOB: Final = "FailJob"
IGNORE: Final = "Ignore"


def failure_policy_action(job: Job, pod: Pod) -> str:
    """Return the pod failure policy's action for a failed pod; Count if no rule matches."""
    return _match_failure_policy(job, pod)[0]


def reason_to_fail(job: Job, failed: Iterable[Pod]) -> str:
    """Return why one of the failed pods fails the whole Job, "" if none does."""
    if job.spec.pod_failure_policy is None:
        return ""
    judged = (_match_failure_policy(job, pod) for pod in failed)
    return next((why for action, why in judged if action == FAIL_JOB), "")


def _match_failure_policy(job: Job, pod: Pod) -> tuple[str, str]:
    policy = job.spec.pod_failure_policy
    for number, rule in enumerate(policy.rules if policy is not None else ()):
        fits = _describe_rule_match(rule, pod)
        if fits:
            return rule.action, f"{fits} matching {rule.action} rule at index {number}"
    return COUNT, ""


def _describe_rule_match(rule: FailureRule, pod: Pod) -> str:
    """Describe how the pod matches the rule; return "" if it does not match."""
    meta = pod.metadata
    status = pod.status
    if rule.on_exit_codes is not None:
        for container in (*status.container_statuses, *status.init_container_statuses):
            code = _exit_code(container)
            if code and _exit_code_matches(rule.on_exit_codes, container.name, code):
                return (
                    f"Container {container.name} for pod {meta.namespace}/{meta.name} failed "
                    f"with exit code {code}"
                )
        return ""
    wanted = {(pattern.type, pattern.status) for pattern in rule.on_pod_conditions}
    for condition in status.conditions:
        if (condition.type, condition.status) in wanted:
            return f"Pod {meta.namespace}/{meta.name} has condition {condition.type}"
    return ""


def _exit_code(container: ContainerStatus) -> int:
    code: int = (container.state.terminated or {}).get("exitCode", 0)
    return code


def _exit_code_matches(codes: ExitCodes, container: str, code: int) -> bool:
    meant = codes.container_name in (None, container)
    return meant and (code in codes.values) == (codes.operator == "In")


def first_met_success_rule(job: Job, succeeded: IndexSet) -> int | None:
    """Return the number of the first rule of the success policy that is met, None if none is."""
    policy = job.spec.success_policy
    completions = job.spec.completions or 0
    for number, rule in enumerate(policy.rules if policy is not None and succeeded else ()):
        if rule.succeeded_indexes is None:
            enough = rule.succeeded_count
            done = len(succeeded)
        else:
            wanted = IndexSet.parse(rule.succeeded_indexes, completions)
            if not wanted:
                continue
            enough = rule.succeeded_count
            done = wanted.intersection_size(succeeded)
            if done == len(wanted):
                return number
        if enough is not None and done >= enough:
            return number
    return None
