"""How many replicas usage asks for.

The cases are those of upstream's replica_calculator_test.go.
"""

from dataclasses import dataclass
from typing import Any

import pytest

from support.objects.workloads import NOW, Json, meta, view
from wherry.api.objects import Pod
from wherry.api.times import format_time
from wherry.controllers.autoscaler.replica_calculator import (
    CpuStartupPeriod,
    ReplicaProposal,
    Tolerance,
    UsageSample,
    propose_replicas,
    usage_samples_by_pod,
)
from wherry.controllers.autoscaler.views import PodMetrics, ResourceMetric


def pod(
    name: str,
    *,
    cpu: str = "1",
    phase: str = "Running",
    ready: bool = True,
    age_s: float = 3600,
    changed_s: float = 3000,
    **spec: Any,
) -> Pod:
    """Build a pod of one container; its readiness changed `changed_s` ago."""
    container: Json = {"name": "web", "resources": {"requests": {"cpu": cpu} if cpu else {}}}
    condition = {"type": "Ready", "status": str(ready)}
    condition["lastTransitionTime"] = format_time(NOW - changed_s)
    return view(
        Pod,
        {
            "metadata": meta(name),
            "spec": {"containers": [container], **spec},
            "status": {
                "phase": phase,
                "conditions": [condition],
                "startTime": format_time(NOW - age_s),
            },
        },
    )


def pods(*each: Json, count: int = 0) -> list[Pod]:
    """Build pods `p0`, `p1`, ... by what is special about them."""
    return [pod(f"p{at}", **special) for at, special in enumerate(each or [{}] * count)]


@dataclass(frozen=True)
class Case:
    id: str
    pods: list[Pod]
    used: list[int | None]
    """Thousandths of a CPU by pod, None where nothing is known."""
    target: Json
    want: int | str
    percent: int | None = None


YOUNG = {"ready": False, "age_s": 60, "changed_s": 50}
PENDING = {"phase": "Pending", "ready": False}
THIRTY = {"averageUtilization": 30}
FIFTY = {"averageUtilization": 50}
HUNDRED = {"averageUtilization": 100}

CASES = [
    Case("scale up", pods(count=3), [300, 500, 700], THIRTY, 5, 50),
    Case("scale down", pods(count=5), [100, 300, 500, 250, 250], FIFTY, 3, 28),
    Case("within the tolerance", pods(count=3), [1010, 1030, 1020], HUNDRED, 3, 102),
    Case(
        "an unready pod that starts prevents too much",
        pods({}, {}, YOUNG),
        [300, 500, 700],
        THIRTY,
        3,
        40,
    ),
    Case("a pending one, too", pods({}, PENDING, PENDING), [900, None, None], THIRTY, 3, 90),
    Case(
        "a pod being unready for long counts", pods({}, {"ready": False}), [900, 100], FIFTY, 2, 50
    ),
    Case(
        "one that was never ready does not",
        pods({}, {"ready": False, "changed_s": 3590}),
        [250, 1000],
        FIFTY,
        1,
        25,
    ),
    Case(
        "a sample from before it was ready does not count",
        pods({}, {"age_s": 60, "changed_s": 20}),
        [1000, 1000],
        FIFTY,
        2,
        100,
    ),
    Case("missing: full where fewer are asked for", pods(count=3), [100, 100, None], FIFTY, 3, 10),
    Case(
        "missing: idle where more are asked for", pods(count=4), [800, 800, 800, None], FIFTY, 5, 80
    ),
    Case("missing: no change of direction", pods(count=2), [1000, None], HUNDRED, 2, 100),
    Case("a target above 100 %", pods(count=2), [500, None], {"averageUtilization": 200}, 2, 50),
    Case("a failed pod is nobody", pods({}, {"phase": "Failed"}), [900, None], THIRTY, 3, 90),
    Case("an amount for each pod", pods(count=3), [300, 500, 700], {"averageValue": "250m"}, 6),
    Case(
        "others' usage", pods(count=1), [None, 9], FIFTY, "no metrics returned matched known pods"
    ),
    Case("no pods", [], [], FIFTY, "no pods returned by selector while calculating replica count"),
    Case(
        "all pending",
        pods(PENDING),
        [None],
        FIFTY,
        "did not receive metrics for targeted pods (pods might be unready)",
    ),
    Case(
        "no request",
        pods({}, {"cpu": ""}),
        [100, 100],
        FIFTY,
        "missing request for cpu in container web of Pod p1",
    ),
    Case(
        "nothing requested",
        pods({"cpu": "0"}),
        [5],
        FIFTY,
        "no metrics returned matched known pods",
    ),
    Case(
        "the pod's own request",
        pods({"resources": {"requests": {"cpu": "500m"}}}),
        [500],
        FIFTY,
        2,
        100,
    ),
    Case(
        "the containers' where the pod requests another resource",
        pods({"resources": {"requests": {"memory": "1Gi"}}}),
        [1000],
        FIFTY,
        2,
        100,
    ),
    Case(
        "not of this resource",
        pods({"cpu": "", "resources": {"requests": {"memory": "1Gi"}}}),
        [500],
        FIFTY,
        "missing pod-level request for cpu in Pod p0",
    ),
]


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.id)
def test_replica_proposals_match_upstream_calculator_cases(case: Case) -> None:
    metric = view(ResourceMetric, {"name": "cpu", "target": case.target})
    used = {f"p{at}": UsageSample(u, NOW, 30.0) for at, u in enumerate(case.used) if u is not None}
    answer = propose_replicas(
        metric,
        used,
        case.pods,
        current=len(case.pods),
        tolerance=Tolerance(0.1, 0.1),
        start_up=CpuStartupPeriod(),
        now=NOW,
    )
    if isinstance(answer, ReplicaProposal):
        assert (answer.replicas, answer.percent) == (case.want, case.percent)
    else:
        assert answer == case.want


def test_usage_samples_cover_the_whole_pod_or_one_container() -> None:
    def metrics(name: str, *containers: Json) -> Json:
        time = {"timestamp": format_time(NOW), "window": "1m30s"}
        return {"metadata": {"name": name}, "containers": containers, **time}

    web = {"cpu": "1500001n", "memory": "1Ki"}
    log = {"cpu": "1m"}
    found = [
        view(PodMetrics, each)
        for each in (
            metrics("a", {"name": "web", "usage": web}, {"name": "log", "usage": log}),
            metrics("b", {"name": "log", "usage": log}),
            metrics("c"),
        )
    ]

    def amounts(**metric: str) -> dict[str, int]:
        return {
            n: s.amount
            for n, s in usage_samples_by_pod(view(ResourceMetric, metric), found).items()
        }

    assert amounts(name="cpu") == {"a": 3, "b": 1}
    assert amounts(name="cpu", container="web") == {"a": 2}
    assert amounts(name="memory") == {}
    assert amounts(name="memory", container="web") == {"a": 1024_000}
    assert usage_samples_by_pod(view(ResourceMetric, {"name": "cpu"}), found)["a"].window_s == 90
