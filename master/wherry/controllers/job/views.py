"""Views of Jobs and CronJobs. Pure."""

from typing import Any, Final

from wherry.api.objects import Condition, LabelSelector, ObjectMeta, ObjectReference, View

JOB_CONTROLLER: Final = "kubernetes.io/job-controller"
"""The value of `.spec.managedBy` that names this controller; so does an empty value."""


class ExitCodes(View, frozen=True):
    """`onExitCodes` of a rule of a pod failure policy; the operator is In or NotIn."""

    container_name: str | None = None
    operator: str = ""
    values: list[int] = []


class PodCondition(View, frozen=True):
    """Entry of `onPodConditions` of a rule of a pod failure policy."""

    type: str = ""
    status: str = "True"


class FailureRule(View, frozen=True):
    """Rule of a pod failure policy; the action is Count, FailIndex, FailJob or Ignore."""

    action: str = ""
    on_exit_codes: ExitCodes | None = None
    on_pod_conditions: list[PodCondition] = []


class PodFailurePolicy(View, frozen=True):
    """`.spec.podFailurePolicy`; the first rule that fits a pod decides."""

    rules: list[FailureRule] = []


class SuccessRule(View, frozen=True):
    """A rule of a Job's `successPolicy`: which indexes, or how many, have to succeed."""

    succeeded_indexes: str | None = None
    succeeded_count: int | None = None


class SuccessPolicy(View, frozen=True):
    """`.spec.successPolicy`; one rule that fits is enough."""

    rules: list[SuccessRule] = []


class JobSpec(View, frozen=True):
    """`.spec` of a Job."""

    parallelism: int = 1
    completions: int | None = None
    completion_mode: str = "NonIndexed"
    active_deadline_seconds: int | None = None
    backoff_limit: int = 6
    backoff_limit_per_index: int | None = None
    max_failed_indexes: int | None = None
    pod_failure_policy: PodFailurePolicy | None = None
    success_policy: SuccessPolicy | None = None
    pod_replacement_policy: str = "TerminatingOrFailed"
    suspend: bool = False
    managed_by: str | None = None
    ttl_seconds_after_finished: int | None = None
    selector: LabelSelector = LabelSelector()
    template: dict[str, Any] = {}


class UncountedPods(View, frozen=True):
    """A Job's `uncountedTerminatedPods`: uids of ended pods not yet in `succeeded` or `failed`."""

    succeeded: list[str] = []
    failed: list[str] = []


class JobStatus(View, frozen=True):
    """`.status` of a Job."""

    active: int = 0
    ready: int | None = None
    terminating: int | None = None
    succeeded: int = 0
    failed: int = 0
    completed_indexes: str = ""
    failed_indexes: str | None = None
    uncounted_terminated_pods: UncountedPods = UncountedPods()
    start_time: str | None = None
    completion_time: str | None = None
    conditions: list[Condition] = []


class Job(View, frozen=True):
    """The fields of a batch/v1 Job that controllers read."""

    metadata: ObjectMeta = ObjectMeta()
    spec: JobSpec = JobSpec()
    status: JobStatus = JobStatus()

    @property
    def is_indexed(self) -> bool:
        """Tell whether the Job's completion mode is Indexed."""
        return self.spec.completion_mode == "Indexed"

    @property
    def is_managed_by_builtin(self) -> bool:
        """Tell whether the built-in controller manages this Job."""
        return self.spec.managed_by in (None, JOB_CONTROLLER)

    @property
    def finished_condition(self) -> Condition | None:
        """Return the Job's true Complete or Failed condition, or None if it is unfinished."""
        return self.true_condition("Complete") or self.true_condition("Failed")

    def true_condition(self, type_: str) -> Condition | None:
        """Return the Job's condition `type_` if its status is True, otherwise None."""
        held = (c for c in self.status.conditions if c.type == type_ and c.status == "True")
        return next(held, None)


class JobTemplate(View, frozen=True):
    """`.spec.jobTemplate` of a CronJob."""

    metadata: ObjectMeta = ObjectMeta()
    spec: dict[str, Any] = {}


class CronJobSpec(View, frozen=True):
    """`.spec` of a CronJob."""

    schedule: str = ""
    time_zone: str | None = None
    starting_deadline_seconds: int | None = None
    concurrency_policy: str = "Allow"
    suspend: bool = False
    job_template: JobTemplate = JobTemplate()
    successful_jobs_history_limit: int | None = None
    failed_jobs_history_limit: int | None = None


class CronJobStatus(View, frozen=True):
    """`.status` of a CronJob."""

    active: list[ObjectReference] = []
    last_schedule_time: str | None = None
    last_successful_time: str | None = None


class CronJob(View, frozen=True):
    """The fields of a batch/v1 CronJob that its controller reads."""

    metadata: ObjectMeta = ObjectMeta()
    spec: CronJobSpec = CronJobSpec()
    status: CronJobStatus = CronJobStatus()
