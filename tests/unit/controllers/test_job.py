"""Job decisions: transcripts of single passes, and stories in which every pod counts once."""

from dataclasses import dataclass, field
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from support.controllers.job_story import JobStory, pod_status
from support.objects.workloads import NOW, Json, meta, owner, view
from wherry.api.objects import Pod
from wherry.api.times import format_time
from wherry.control.framework import Action, Create, Delete, Emit, Patch
from wherry.controllers.job.controller import reconcile
from wherry.controllers.job.orphans import is_abandoned
from wherry.controllers.job.pod import INDEX, INDEX_FAILURES, INDEX_IGNORED, TRACKING, new_pod
from wherry.controllers.job.views import Job

START = format_time(NOW - 100)


def job(status: Json | None = None, **spec: Any) -> Job:
    containers = [{"name": "c", "image": "busybox"}]
    template = {
        "metadata": {"labels": {"app": "j"}},
        "spec": {"restartPolicy": "Never", "containers": containers},
    }
    whole = {"parallelism": 1, "completions": 1, "template": template, **spec}
    return view(
        Job,
        {"metadata": meta("j"), "spec": whole, "status": {"startTime": START, **(status or {})}},
    )


def pod(
    name: str,
    phase: str = "Running",
    *,
    age_s: float = 50.0,
    tracked: bool = True,
    index: int | None = None,
    code: int = 1,
    annotations: Json | None = None,
    going: bool = False,
    **status: Any,
) -> Pod:
    notes = {**(annotations or {}), **({INDEX: str(index)} if index is not None else {})}
    said = pod_status(phase, NOW - age_s)
    if phase == "Failed":
        said["containerStatuses"][0]["state"]["terminated"]["exitCode"] = code
    return view(
        Pod,
        {
            "metadata": meta(
                name,
                annotations=notes,
                finalizers=[TRACKING] if tracked else [],
                ownerReferences=[owner("Job", "j")],
                deletionTimestamp=format_time(NOW) if going else None,
            ),
            "spec": {"nodeName": "n1"},
            "status": {**said, **status},
        },
    )


def brief(actions: list[Action]) -> list[object]:
    """Say what the actions do; of a status, what is there besides the start."""
    said: list[object] = []
    for action in actions:
        match action:
            case Create(count=count, body=body):
                index = body["metadata"].get("annotations", {}).get(INDEX)
                said.append(f"create {count}" if index is None else f"create index {index}")
            case Delete(name=name):
                said.append(f"delete {name}")
            case Emit(reason=reason):
                said.append(f"tell {reason}")
            case Patch(body={"status": status}):
                said.append(_status(status))
            case Patch(name=name):
                said.append(f"release {name}")
            case _:
                raise AssertionError(action)
    return said


def _status(status: Json) -> Json:
    plain = {k: v for k, v in status.items() if isinstance(v, int | str) and v and "Time" not in k}
    uncounted = {k: v for k, v in status["uncountedTerminatedPods"].items() if v}
    conditions = [c["type"] for c in status["conditions"] or () if c["status"] == "True"]
    return {**plain, **uncounted, **({"is": conditions} if conditions else {})}


@dataclass(frozen=True)
class Case:
    id: str
    job: Job
    pods: tuple[Pod, ...] = ()
    want: list[object] = field(default_factory=list)


ONE_RUNS = {"active": 1, "ready": 1, "terminating": 0}
NONE_RUNS = {"ready": 0, "terminating": 0}
MET = [{"type": "SuccessCriteriaMet", "status": "True"}]
FAILING = [{"type": "FailureTarget", "status": "True", "reason": "R", "message": "why"}]

CASES = [
    Case("the first pods", job(NONE_RUNS, parallelism=3, completions=5), (), ["create 3"]),
    Case("steady", job(ONE_RUNS), (pod("a"),), []),
    Case(
        "no more pods than completions are missing",
        job({**NONE_RUNS, "succeeded": 4}, parallelism=3, completions=5),
        (),
        ["create 1"],
    ),
    Case(
        "a pod that succeeded is named, then released",
        job(ONE_RUNS),
        (pod("a", "Succeeded"),),
        [{"succeeded": ["uid-a"], "is": ["SuccessCriteriaMet"]}, "release a"],
    ),
    Case(
        "a pod that was named and released is counted",
        job(
            {
                **NONE_RUNS,
                "uncountedTerminatedPods": {"succeeded": ["uid-a"]},
                "conditions": MET,
            }
        ),
        (pod("a", "Succeeded", tracked=False),),
        [{"succeeded": 1, "is": ["SuccessCriteriaMet", "Complete"]}, "tell Completed"],
    ),
    Case(
        "one that is gone, too",
        job({**NONE_RUNS, "uncountedTerminatedPods": {"failed": ["uid-a"]}}, completions=2),
        (),
        [{"failed": 1}, "create 1"],
    ),
    Case(
        "a failed pod is replaced after ten seconds",
        job({**NONE_RUNS, "failed": 1}),
        (pod("a", "Failed", tracked=False, age_s=9),),
        [],
    ),
    Case(
        "and not later",
        job({**NONE_RUNS, "failed": 1}),
        (pod("a", "Failed", tracked=False, age_s=10),),
        ["create 1"],
    ),
    Case(
        "a pod that somebody deletes has failed",
        job(ONE_RUNS),
        (pod("a", going=True),),
        [{"terminating": 1, "failed": ["uid-a"]}, "release a"],
    ),
    Case(
        "unless only ended pods are replaced",
        job({"terminating": 1, "ready": 0}, podReplacementPolicy="Failed"),
        (pod("a", going=True),),
        [],
    ),
    Case(
        "one failure too many",
        job({**ONE_RUNS, "failed": 1}, parallelism=2, completions=2, backoffLimit=1),
        (pod("a"), pod("b", "Failed")),
        [
            {"active": 1, "ready": 1, "failed": ["uid-b"], "is": ["FailureTarget"]},
            "release b",
            "delete a",
        ],
    ),
    Case(
        "what ran when the job failed has failed",
        job({**NONE_RUNS, "terminating": 1, "conditions": FAILING}),
        (pod("a", going=True),),
        [{"terminating": 1, "failed": ["uid-a"], "is": ["FailureTarget"]}, "release a"],
    ),
    Case(
        "failed, once no pod is left",
        job({**NONE_RUNS, "failed": 2, "conditions": FAILING}),
        (),
        [{"failed": 2, "is": ["FailureTarget", "Failed"]}, "tell R"],
    ),
    Case(
        "past its deadline",
        job(ONE_RUNS, activeDeadlineSeconds=100),
        (pod("a"),),
        [{"active": 1, "ready": 1, "is": ["FailureTarget"]}, "delete a"],
    ),
    Case(
        "suspended",
        job(ONE_RUNS, suspend=True),
        (pod("a"),),
        [{"active": 1, "ready": 1, "is": ["Suspended"]}, "tell Suspended", "release a", "delete a"],
    ),
    Case(
        "resumed",
        job({**NONE_RUNS, "conditions": [{"type": "Suspended", "status": "True"}]}),
        (),
        [{}, "tell Resumed", "create 1"],
    ),
    Case(
        "less parallelism",
        job({"active": 2, "ready": 2, "terminating": 0}, completions=5),
        (pod("a", age_s=500), pod("b")),
        ["release b", "delete b"],
    ),
    Case(
        "an earlier pass had begun to remove a pod",
        job({"active": 2, "ready": 2, "terminating": 0}, parallelism=2, completions=5),
        (pod("a", tracked=False), pod("b")),
        ["delete a"],
    ),
    Case(
        "a work queue is done when one pod says so and the others end",
        job({**ONE_RUNS, "succeeded": 1}, parallelism=3, completions=None),
        (pod("a"),),
        [],
    ),
    Case("another controller's", job(managedBy="example.com/kueue")),
    Case("ended", job({"conditions": [{"type": "Complete", "status": "True"}]})),
]


@pytest.mark.parametrize("case", CASES, ids=lambda c: c.id)
def test_job_actions_are_derived_from_spec_and_pods(case: Case) -> None:
    assert brief(list(reconcile(case.job, case.pods, now=NOW).actions)) == case.want


def indexed(status: Json | None = None, **spec: Any) -> Job:
    return job(status, **{"completionMode": "Indexed", "completions": 4, "parallelism": 2, **spec})


TWO_RUN = {"active": 2, "ready": 2, "terminating": 0}
PER_INDEX = {"backoffLimitPerIndex": 1, "backoffLimit": (1 << 31) - 1}
FAILED_ONCE = {INDEX_FAILURES: "1"}


def policy(action: str, **rule: Any) -> Json:
    return {"podFailurePolicy": {"rules": [{"action": action, **rule}]}}


EXIT_42 = {"onExitCodes": {"operator": "In", "values": [42]}}
DISRUPTED = {"onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]}

INDEXED_CASES = [
    Case("the lowest free indexes", indexed(NONE_RUNS), (), ["create index 0", "create index 1"]),
    Case(
        "an index that succeeded is done",
        indexed(TWO_RUN),
        (pod("a", "Succeeded", index=0), pod("b", index=1)),
        [
            {"active": 1, "ready": 1, "succeeded": 1, "completedIndexes": "0"},
            "release a",
            "create index 2",
        ],
    ),
    Case(
        "an index that two pods have, and one that is none",
        indexed({"active": 3, "ready": 3, "terminating": 0}, parallelism=3),
        (pod("old", index=0, age_s=500), pod("young", index=0), pod("none", index=9)),
        ["release young", "release none", "delete young", "delete none"],
    ),
    Case(
        "a failed index is tried again, and the replacement knows of it",
        indexed({**ONE_RUNS, "failedIndexes": ""}, **PER_INDEX),
        (pod("a", "Failed", index=0, age_s=10), pod("b", index=1)),
        ["create index 0"],
    ),
    Case(
        "its back-off does not hold up the others",
        indexed({**ONE_RUNS, "failedIndexes": ""}, **PER_INDEX),
        (pod("a", "Failed", index=0, age_s=9), pod("b", index=1)),
        ["create index 2"],
    ),
    Case(
        "an index that failed too often",
        indexed({**ONE_RUNS, "failedIndexes": ""}, **PER_INDEX),
        (pod("a", "Failed", index=0, annotations=FAILED_ONCE), pod("b", index=1)),
        [
            {"active": 1, "ready": 1, "failed": ["uid-a"], "failedIndexes": "0"},
            "release a",
            "create index 2",
        ],
    ),
    Case(
        "too many failed indexes",
        indexed(
            {"ready": 0, "terminating": 0, "failedIndexes": "0"}, maxFailedIndexes=1, **PER_INDEX
        ),
        (pod("a", "Failed", index=1, annotations=FAILED_ONCE),),
        [{"failed": ["uid-a"], "failedIndexes": "0,1", "is": ["FailureTarget"]}, "release a"],
    ),
    Case(
        "all others succeeded",
        indexed(
            {**NONE_RUNS, "failedIndexes": "0", "completedIndexes": "1-3", "succeeded": 3},
            **PER_INDEX,
        ),
        (),
        [
            {
                "succeeded": 3,
                "failedIndexes": "0",
                "completedIndexes": "1-3",
                "is": ["FailureTarget", "Failed"],
            },
            "tell FailedIndexes",
        ],
    ),
    Case(
        "an exit code that fails the job",
        job(NONE_RUNS, **policy("FailJob", **EXIT_42)),
        (pod("a", "Failed", code=42),),
        [{"failed": ["uid-a"], "is": ["FailureTarget"]}, "release a"],
    ),
    Case(
        "an exit code that fails the index",
        indexed({**NONE_RUNS, "failedIndexes": ""}, **PER_INDEX, **policy("FailIndex", **EXIT_42)),
        (pod("a", "Failed", index=0, code=42),),
        [
            {"failed": ["uid-a"], "failedIndexes": "0"},
            "release a",
            "create index 1",
            "create index 2",
        ],
    ),
    Case(
        "a disruption that does not count",
        job(NONE_RUNS, backoffLimit=0, **policy("Ignore", **DISRUPTED)),
        (pod("a", "Failed", conditions=[{"type": "DisruptionTarget", "status": "True"}]),),
        ["release a", "create 1"],
    ),
    Case(
        "enough indexes for the success policy",
        indexed(TWO_RUN, successPolicy={"rules": [{"succeededIndexes": "0"}]}),
        (pod("a", "Succeeded", index=0), pod("b", index=1)),
        [
            {
                "active": 1,
                "ready": 1,
                "succeeded": 1,
                "completedIndexes": "0",
                "is": ["SuccessCriteriaMet"],
            },
            "release a",
            "release b",
            "delete b",
        ],
    ),
]


@pytest.mark.parametrize("case", INDEXED_CASES, ids=lambda c: c.id)
def test_indexed_jobs_and_job_policies_yield_the_expected_actions(case: Case) -> None:
    assert brief(list(reconcile(case.job, case.pods, now=NOW).actions)) == case.want


def test_indexed_pod_carries_its_completion_index_in_metadata_and_env() -> None:
    last = pod("a", "Failed", index=0, annotations={INDEX_FAILURES: "1", INDEX_IGNORED: "2"})
    wanted = indexed(
        {"failedIndexes": ""}, parallelism=1, **PER_INDEX | {"backoffLimitPerIndex": 5}
    )
    *_, create = reconcile(wanted, [last], now=NOW + 99).actions
    assert isinstance(create, Create)
    body = create.body
    field = "metadata.labels['batch.kubernetes.io/job-completion-index']"
    assert body["metadata"] == {
        "generateName": "j-0-",
        "namespace": "default",
        "labels": {"app": "j", INDEX: "0"},
        "annotations": {INDEX: "0", INDEX_FAILURES: "2", INDEX_IGNORED: "2"},
        "finalizers": [TRACKING],
        "ownerReferences": [{**owner("Job", "j"), "apiVersion": "batch/v1"}],
    }
    assert body["spec"]["hostname"] == "j-0"
    assert body["spec"]["containers"][0]["env"] == [
        {"name": "JOB_COMPLETION_INDEX", "valueFrom": {"fieldRef": {"fieldPath": field}}}
    ]


def test_a_long_name_keeps_room_for_the_index() -> None:
    named = view(Job, {"metadata": meta("n" * 60), "spec": {}})
    assert new_pod(named, 1234)["metadata"]["generateName"] == "n" * 52 + "-1234-"


@pytest.mark.parametrize(
    ("pod", "job", "abandoned"),
    [
        pytest.param(pod("a"), None, True, id="its job is gone"),
        pytest.param(pod("a"), job(), False, id="its job counts it"),
        pytest.param(
            pod("a"), job({"conditions": [{"type": "Failed", "status": "True"}]}), True, id="ended"
        ),
        pytest.param(pod("a", tracked=False), None, False, id="released"),
    ],
)
def test_pod_that_no_job_tracks_is_abandoned(pod: Pod, job: Job | None, abandoned: bool) -> None:
    assert is_abandoned(pod, job) is abandoned


KINDS_OF_JOB: dict[str, Json] = {
    "plain": {"completions": 5, "parallelism": 2, "backoffLimit": 1000},
    "work queue": {"parallelism": 3, "backoffLimit": 1000},
    "indexed": {
        "completions": 6,
        "parallelism": 3,
        "completionMode": "Indexed",
        "backoffLimit": 1000,
    },
    "indexed, each index with its failures": {
        "completions": 6,
        "parallelism": 3,
        "completionMode": "Indexed",
        **PER_INDEX,
    },
    "failing": {"completions": 50, "parallelism": 3, "backoffLimit": 2},
}


@pytest.mark.parametrize("spec", KINDS_OF_JOB.values(), ids=KINDS_OF_JOB)
@settings(max_examples=20)
@given(seed=st.integers(0, 1 << 32))
def test_every_pod_counts_once(spec: Json, seed: int) -> None:
    """Through old caches, passes that are cut off after any write, and pods that people delete."""
    story = JobStory(seed, spec)
    for _ in range(80):
        story.controller()
        assert len(story.running()) <= spec["parallelism"]
        story.nodes()
        story.people()
        story.now += story.rng.choice((0, 1, 5, 20))
    story.finish()
    ends = [*story.truth.ended.values()]
    assert story.status.get("failed", 0) == ends.count("Failed")
    assert story.status.get("succeeded", 0) == ends.count("Succeeded")
    assert not any(story.status["uncountedTerminatedPods"].values())


def written(given_job: Job, now: float = NOW) -> Json:
    """Return the status that a pass without pods writes."""
    patch = reconcile(given_job, [], now=now).actions[0]
    assert isinstance(patch, Patch)
    status: Json = patch.body["status"]
    return status


def test_the_deadline_does_not_run_while_a_job_is_suspended() -> None:
    resting = written(job(suspend=True, activeDeadlineSeconds=200))
    kept = {name: resting[name] for name in ("startTime", "conditions")}
    resumed = written(job(kept, activeDeadlineSeconds=200), NOW + 1000)
    assert [c["reason"] for c in resumed["conditions"]] == ["JobResumed"]
    assert resumed["startTime"] == format_time(NOW + 1000)


@pytest.mark.parametrize("deleted_by_others", [False, True])
def test_pod_that_a_suspension_stops_does_not_fail_the_job(deleted_by_others) -> None:
    suspended = job(suspend=True, **policy("FailJob", **EXIT_42))
    stopped = pod("a", "Failed", code=42, going=True, tracked=deleted_by_others)
    actions = brief(reconcile(suspended, [stopped], now=NOW).actions)
    assert ("FailureTarget" in str(actions)) == deleted_by_others


def test_job_finishing_while_suspended_gets_a_start_time() -> None:
    status = written(job({"startTime": None, "succeeded": 1}, suspend=True))
    assert status["startTime"] == status["completionTime"] == format_time(NOW)


def test_pods_that_a_failing_job_stops_do_not_fail_their_indexes() -> None:
    status = {"conditions": FAILING, "failedIndexes": "1"}
    failing = job(status, completions=3, completionMode="Indexed", backoffLimitPerIndex=0)
    patch = reconcile(failing, [pod("a", index=0, going=True)], now=NOW).actions[0]
    assert isinstance(patch, Patch)
    assert patch.body["status"]["failedIndexes"] == "1"
